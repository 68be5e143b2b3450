//! Reads the SIP URIs and bare addresses that the tables hold.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use sbc_contract::net::Transport;

use crate::plan::is_literal;

/// A server that requests go to. It is displayed as `peers` of a trunk takes it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    /// An address without brackets, or a name in lower case.
    pub host: String,
    pub port: Option<u16>,
    pub transport: Option<Transport>,
}

impl Peer {
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// The port, or else that of its transport (RFC 3261 §19.1.2).
    pub fn port_or_default(&self) -> u16 {
        self.port.unwrap_or(self.default_port())
    }

    pub fn transport_or_udp(&self) -> Transport {
        self.transport.unwrap_or(Transport::Udp)
    }

    fn default_port(&self) -> u16 {
        if self.transport == Some(Transport::Tls) { 5061 } else { 5060 }
    }

    /// The one spelling of a literal address: without the default port and transport.
    pub fn normalized(mut self) -> Peer {
        if self.ip().is_some() {
            let default = self.default_port();
            self.port = self.port.filter(|port| *port != default);
            self.transport = self.transport.filter(|transport| *transport != Transport::Udp);
        }
        self
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(transport) = self.transport {
            write!(f, "{}://", transport.as_str())?;
        }
        match self.host.contains(':') {
            true => write!(f, "[{}]", self.host)?,
            false => f.write_str(&self.host)?,
        }
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

/// `[sip:][USER@]HOST[:PORT][;PARAMETERS]`, with or without angle brackets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Uri {
    /// As written, but without a password; empty if there is none.
    pub user: String,
    pub peer: Peer,
    /// The URI has parameters besides `transport` and `lr`, which a peer cannot hold.
    pub has_parameters: bool,
}

impl Uri {
    /// The error is a reason for the report.
    pub fn parse(text: &str) -> Result<Uri, &'static str> {
        let text = text.trim();
        let text = text.strip_prefix('<').and_then(|t| t.strip_suffix('>')).unwrap_or(text);
        let (is_secure, rest) = match text.split_once(':') {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("sip") => (false, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("sips") => (true, rest),
            _ => (false, text),
        };
        let (user, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let mut parts = rest.split(';');
        let (host, port) = host_port(parts.next().unwrap_or("")).ok_or(NOT_A_SERVER)?;
        let mut peer = Peer { host, port, transport: None };
        let mut has_parameters = false;
        for parameter in parts.map(str::to_ascii_lowercase) {
            match parameter.split_once('=').unwrap_or((&parameter, "")) {
                ("transport", name) => peer.transport = Some(transport(name)?),
                ("lr" | "", _) => {}
                _ => has_parameters = true,
            }
        }
        if is_secure {
            peer.transport = Some(Transport::Tls);
        }
        if matches!(peer.transport, Some(Transport::Ws | Transport::Wss)) {
            return Err("the SBC opens no WebSocket connections");
        }
        let user = user.split(':').next().unwrap_or("").to_owned();
        Ok(Uri { user, peer, has_parameters })
    }
}

const NOT_A_SERVER: &str = "not a SIP URI, address or host name";

/// A transport by its name, in upper or lower case.
pub fn transport(name: &str) -> Result<Transport, &'static str> {
    let known = Transport::ALL.into_iter().find(|known| known.as_str().eq_ignore_ascii_case(name));
    // The import makes no listener for SCTP, which a node without that module could not open.
    known.filter(|known| *known != Transport::Sctp).ok_or("the import does not have this transport")
}

fn host_port(text: &str) -> Option<(String, Option<u16>)> {
    let ends_with_host = text.ends_with(']') || text.parse::<Ipv6Addr>().is_ok();
    match text.rsplit_once(':').filter(|_| !ends_with_host) {
        Some((name, port)) => Some((host(name)?, Some(port.parse().ok().filter(|p| *p != 0)?))),
        None => Some((host(text)?, None)),
    }
}

/// The one spelling of an address or a host name; `None` if the text is neither.
pub fn host(text: &str) -> Option<String> {
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
    if let Ok(ip) = bare.parse::<IpAddr>() {
        let ip = ip.to_canonical();
        return (!ip.is_unspecified() && !ip.is_multicast()).then(|| ip.to_string());
    }
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_label = |label: &str| {
        let is_plain = label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
        is_plain && (1..=63).contains(&label.len()) && label.trim_matches('-') == label
    };
    let ends_in_number = name.rsplit('.').next()?.bytes().all(|b| b.is_ascii_digit());
    let is_name = name.len() <= 253 && name.split('.').all(is_label) && !ends_in_number;
    is_name.then(|| name.to_ascii_lowercase())
}

/// The one spelling of a domain that the registrar can serve.
pub fn domain(text: &str) -> Option<String> {
    host(text).filter(|host| !host.contains(':'))
}

/// Whether a text can stand in a quoted string of a digest as it is.
pub fn is_realm(text: &str) -> bool {
    let is_plain = |c: char| (c.is_ascii_graphic() || c == ' ') && c != '"' && c != '\\';
    !text.is_empty() && text.chars().all(is_plain) && is_literal(text)
}

/// Whether a text is the user part of a SIP URI that needs no escapes (RFC 3261 §25.1), or a code
/// with `#`.
pub fn is_user(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.!~*'()&=+$#".contains(c);
    !text.is_empty() && text.chars().all(is_plain)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_spellings_of_the_tables_become_peers() {
        for (text, peer) in [
            ("sip:192.0.2.1:5060;transport=UDP", "192.0.2.1"),
            (" 192.0.2.1:5070 ", "192.0.2.1:5070"),
            ("<SIP:gw@Gw.Example.com.:5060;lr>", "gw.example.com:5060"),
            ("sips:[2001:DB8::1]:5061", "tls://[2001:db8::1]"),
            ("2001:db8::1", "[2001:db8::1]"),
        ] {
            assert_eq!(Uri::parse(text).unwrap().peer.normalized().to_string(), peer);
        }
        for text in ["", "sip:", "192.0.2", "a:0", "a:70000", "a b", "a;transport=sctp", "${HOME}"]
        {
            assert!(Uri::parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_peer_reads_back_as_it_is_displayed(text in "(sip:|[a1.:@;\\[\\]ä-]|::1|192.0.2.1){0,6}") {
            if let Ok(Uri { peer, .. }) = Uri::parse(&text) {
                // Without the scheme, the host `sip` with a port would be read as one.
                prop_assert_eq!(Uri::parse(&format!("sip:{peer}")).unwrap().peer, peer);
            }
        }
    }
}
