//! `o=` and `c=` (RFC 8866 §5.2, §5.7), and classes of addresses.

use std::net::IpAddr;

use crate::lines::{line_starts, position};
use crate::text::{parse_ip, parse_ipv4, push_ip};

/// The originator of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin<'a> {
    pub username: &'a str,
    pub session_id: &'a str,
    pub version: &'a str,
    /// `IP4` or `IP6` as written.
    pub address_type: &'a str,
    pub address: &'a str,
}

impl<'a> Origin<'a> {
    pub(super) fn parse(value: &'a str) -> Option<Self> {
        let mut fields = fields(value);
        let mut next = || fields.next();
        let username = next()?;
        let session_id = next()?;
        let version = next()?;
        let _net_type = next()?;
        let address_type = next()?;
        let address = next()?;
        Some(Origin { username, session_id, version, address_type, address })
    }
}

/// The address at which a stream is received, from `c=`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connection<'a> {
    Ip(IpAddr),
    /// A host name: legal, never resolved by the SBC.
    Name(&'a str),
}

impl<'a> Connection<'a> {
    /// A fast path for one IPv4 address; `None` for anything else.
    fn usual(value: &[u8]) -> Option<Self> {
        Some(Connection::Ip(parse_ipv4(value.strip_prefix(b"IN IP4 ")?)?.into()))
    }

    pub(super) fn parse(value: &'a str) -> Option<Self> {
        if let Some(usual) = Connection::usual(value.as_bytes()) {
            return Some(usual);
        }
        let mut fields = fields(value);
        let net = fields.next()?;
        let kind = fields.next()?;
        let address = fields.next()?;
        if !net.eq_ignore_ascii_case("IN") {
            return None;
        }
        // Multicast carries `/ttl` and `/count`.
        let end = address.bytes().position(|b| b == b'/').unwrap_or(address.len());
        let host = address.get(..end).unwrap_or("");
        match parse_ip(host) {
            Some(ip) if ip.is_ipv4() == kind.eq_ignore_ascii_case("IP4") => {
                Some(Connection::Ip(ip))
            }
            Some(_) => None,
            None if kind.eq_ignore_ascii_case("IP4") || kind.eq_ignore_ascii_case("IP6") => {
                let legal = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_');
                let name = host.bytes().any(|b| b.is_ascii_alphabetic()) && host.bytes().all(legal);
                name.then_some(Connection::Name(host))
            }
            None => None,
        }
    }

    pub fn ip(self) -> Option<IpAddr> {
        match self {
            Connection::Ip(ip) => Some(ip),
            Connection::Name(_) => None,
        }
    }
}

/// `IN IP4 192.0.2.1`.
pub(super) fn net_address(ip: IpAddr) -> String {
    let mut text = String::with_capacity(24);
    push_net_address(&mut text, ip);
    text
}

/// Appends an address in the form `IN IP4 192.0.2.1`.
pub(super) fn push_net_address(out: &mut String, ip: IpAddr) {
    out.push_str(if ip.is_ipv4() { "IN IP4 " } else { "IN IP6 " });
    push_ip(out, ip);
}

/// The fields of a value, separated by one or more blanks.
#[inline]
pub(super) fn fields(value: &str) -> impl Iterator<Item = &str> {
    divided(value, |text| position(text, b' '))
}

/// The fields of a value, separated by one or more of the bytes that `find` finds.
#[inline]
pub(super) fn divided(
    value: &str,
    find: impl Fn(&[u8]) -> Option<usize>,
) -> impl Iterator<Item = &str> {
    let mut rest = value;
    std::iter::from_fn(move || {
        loop {
            if rest.is_empty() {
                return None;
            }
            let end = find(rest.as_bytes()).unwrap_or(rest.len());
            let field = rest.get(..end)?;
            rest = rest.get(end + 1..).unwrap_or("");
            if !field.is_empty() {
                return Some(field);
            }
        }
    })
}

/// The address at which an SDP's first stream is received: from its `c=`, or else from that of the
/// session. `None` for a name or without a stream.
pub fn first_address(sdp: &[u8]) -> Option<IpAddr> {
    // The first `c=` of the session, and that of the stream.
    let mut connections = [None, None];
    let mut streams = 0;
    for start in line_starts(sdp) {
        match sdp.get(start..)? {
            [b'm', b'=', ..] if streams == 1 => break,
            [b'm', b'=', ..] => streams = 1,
            [b'c', b'=', rest @ ..] if connections[streams].is_none() => {
                let value = rest.get(..position(rest, b'\n').unwrap_or(rest.len()))?;
                connections[streams] = match Connection::usual(value.trim_ascii_end()) {
                    None => Connection::parse(str::from_utf8(value).ok()?.trim_end()),
                    usual => usual,
                };
            }
            _ => {}
        }
    }
    let [session, own] = connections;
    if streams == 0 { None } else { own.or(session)?.ip() }
}

/// The kind of an address. Whether media may go there is policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AddressClass {
    /// A public or private unicast address.
    Unicast,
    /// `0.0.0.0` or `::`: hold in old offers (RFC 3264 §8.4), never a destination.
    Unspecified,
    Loopback,
    Multicast,
    /// `169.254/16`, `fe80::/10`: among them cloud metadata services.
    LinkLocal,
    /// `255.255.255.255`, `0/8`, `240/4`.
    Reserved,
}

/// Classifies an address; IPv4-mapped IPv6 counts as the IPv4 address that it is.
pub fn address_class(ip: IpAddr) -> AddressClass {
    match ip.to_canonical() {
        ip if ip.is_unspecified() => AddressClass::Unspecified,
        ip if ip.is_loopback() => AddressClass::Loopback,
        ip if ip.is_multicast() => AddressClass::Multicast,
        IpAddr::V4(v4) if v4.is_link_local() => AddressClass::LinkLocal,
        IpAddr::V4(v4) if matches!(v4.octets(), [0 | 240..=255, ..]) => AddressClass::Reserved,
        IpAddr::V6(v6) if v6.is_unicast_link_local() => AddressClass::LinkLocal,
        IpAddr::V4(_) | IpAddr::V6(_) => AddressClass::Unicast,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes() {
        for (ip, class) in [
            ("192.0.2.1", AddressClass::Unicast),
            ("10.0.0.1", AddressClass::Unicast),
            ("2001:db8::1", AddressClass::Unicast),
            ("0.0.0.0", AddressClass::Unspecified),
            ("::", AddressClass::Unspecified),
            ("::ffff:127.0.0.1", AddressClass::Loopback),
            ("::1", AddressClass::Loopback),
            ("239.1.1.1", AddressClass::Multicast),
            ("ff02::1", AddressClass::Multicast),
            ("169.254.169.254", AddressClass::LinkLocal),
            ("fe80::1", AddressClass::LinkLocal),
            ("255.255.255.255", AddressClass::Reserved),
            ("0.1.2.3", AddressClass::Reserved),
        ] {
            assert_eq!(address_class(ip.parse().expect(ip)), class, "{ip}");
        }
    }

    #[test]
    fn the_address_of_the_first_stream_is_its_own_or_that_of_the_session() {
        let own = "c=IN IP4 192.0.2.2\r\n";
        for (session, stream, expected) in [
            ("c=IN IP4 192.0.2.1\r\n", "", Some("192.0.2.1")),
            ("c=IN IP4 192.0.2.1\r\n", own, Some("192.0.2.2")),
            ("", own, Some("192.0.2.2")),
            ("", "", None),
        ] {
            let text =
                format!("v=0\r\n{session}m=audio 9 RTP/AVP 0\r\n{stream}m=video 9 RTP/AVP 9\r\n");
            assert_eq!(first_address(text.as_bytes()), expected.map(|ip| ip.parse().expect("ip")));
        }
        assert_eq!(first_address(b"\xff"), None);
        assert_eq!(first_address(b"v=0\nc=IN IP4 192.0.2.1\n"), None, "no stream");
        let second = b"v=0\nm=audio 9 RTP/AVP 0\nm=video 9 RTP/AVP 9\nc=IN IP4 192.0.2.1";
        assert_eq!(first_address(second), None);
    }

    #[test]
    fn connections() {
        for (value, expected) in [
            ("IN IP4 192.0.2.1", Some(Connection::Ip("192.0.2.1".parse().expect("ip")))),
            ("IN IP4 224.2.1.1/127", Some(Connection::Ip("224.2.1.1".parse().expect("ip")))),
            ("IN IP6 ::1", Some(Connection::Ip("::1".parse().expect("ip")))),
            ("IN IP4 host.example.com", Some(Connection::Name("host.example.com"))),
            ("IN IP4 ::1", None),
            ("IN IP4 999.1.1.1", None),
            ("IN IP4", None),
            ("ATM NSAP 47", None),
        ] {
            assert_eq!(Connection::parse(value), expected, "{value}");
        }
    }
}
