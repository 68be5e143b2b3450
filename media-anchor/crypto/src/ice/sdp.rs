//! The ICE attributes of SDP (RFC 8839).

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use zeroize::Zeroizing;

/// ICE credentials: `a=ice-ufrag` and `a=ice-pwd`.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub ufrag: Box<str>,
    pub password: Zeroizing<String>,
}

impl Credentials {
    /// `None` if a length or character violates RFC 8839 §5.4.
    pub fn new(ufrag: &str, password: &str) -> Option<Credentials> {
        let valid = |text: &str, least: usize| {
            let fits = (least..=256).contains(&text.len());
            fits && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'+' || b == b'/')
        };
        (valid(ufrag, 4) && valid(password, 22)).then(|| Credentials {
            ufrag: ufrag.into(),
            password: Zeroizing::new(password.to_owned()),
        })
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({}, <secret>)", self.ufrag)
    }
}

/// An address that the peer describes with `a=candidate`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub priority: u32,
    /// 1 for RTP, 2 for RTCP.
    pub component: u8,
    pub address: SocketAddr,
}

impl Candidate {
    /// Reads the value of `a=candidate` (RFC 8839 §5.1). `None` for TCP and for names, which are those
    /// of hosts in the peer's own network (mDNS).
    pub fn parse(value: &str) -> Option<Candidate> {
        let mut words = value.split_ascii_whitespace().skip(1);
        let component = words.next()?.parse().ok()?;
        words.next().filter(|transport| transport.eq_ignore_ascii_case("udp"))?;
        let priority = words.next()?.parse().ok()?;
        let ip: IpAddr = words.next()?.parse().ok()?;
        let address = SocketAddr::new(ip.to_canonical(), words.next()?.parse().ok()?);
        Some(Candidate { priority, component, address })
    }
}

/// The ICE attributes in the peer's SDP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub credentials: Credentials,
    /// The preferred ones first. A lite agent does not need them.
    pub candidates: Vec<Candidate>,
}

/// The value of `a=candidate` for one of our ports, its only (host) candidate.
pub fn candidate(component: u8, address: SocketAddr) -> String {
    // RFC 8445 §5.1.2.1: type preference 126, local preference 65535.
    let priority = (126u32 << 24) + (65_535 << 8) + (256 - u32::from(component));
    let (ip, port) = (address.ip().to_canonical(), address.port());
    format!("1 {component} UDP {priority} {ip} {port} typ host")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc8839_5_1_the_candidate_line() {
        let line = candidate(1, "203.0.113.9:30000".parse().unwrap());
        assert_eq!(line, "1 1 UDP 2130706431 203.0.113.9 30000 typ host");
        assert!(Credentials::new("abc", &"x".repeat(22)).is_none());
        assert!(Credentials::new("abcd", "has a blank and 22 bytes").is_none());
    }
}
