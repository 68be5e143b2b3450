//! Requests too large for UDP: RFC 3261 §18.1.1.
//!
//! The switch to TCP rewrites transport and sent-by of the topmost Via, so the TU need not know of
//! it. The TU decides whether a request may switch.

use bytes::Bytes;

use crate::net::{Destination, Target, Transport};

/// Largest request in bytes that may be sent by UDP while the path MTU is unknown.
pub const UDP_LIMIT: usize = 1300;

/// The same request for TCP, with our TCP listener in its Via. `None` if the destination is a flow
/// or not UDP, or if the topmost Via does not say UDP.
pub(super) fn switch(
    dest: &Destination,
    data: &Bytes,
    sent_by: &str,
) -> Option<(Destination, Bytes)> {
    let Destination::Target { interface, target } = *dest else { return None };
    if target.transport != Transport::Udp {
        return None;
    }
    let data = by_tcp(data, sent_by)?;
    let target = Target { transport: Transport::Tcp, ..target };
    Some((Destination::Target { interface, target }, data))
}

/// Whether the topmost Via of a request by UDP has this sent-by. The peer then takes a copy by TCP
/// and one by UDP for the same request (RFC 3261 §17.2.3).
pub(super) fn is_sent_by(data: &[u8], sent_by: &str) -> bool {
    udp_via(data).is_some_and(|(_, own, _)| own == sent_by.as_bytes())
}

/// Replaces transport and sent-by in the first Via line.
fn by_tcp(data: &Bytes, sent_by: &str) -> Option<Bytes> {
    let (before, _, after) = udp_via(data)?;
    let mut copy = Vec::with_capacity(data.len() + sent_by.len());
    copy.extend_from_slice(before);
    copy.extend_from_slice(b"TCP ");
    copy.extend_from_slice(sent_by.as_bytes());
    copy.extend_from_slice(after);
    Some(copy.into())
}

/// The sent-by of the first Via line, with the text before its transport and the text after it.
/// Works only on messages that we wrote.
fn udp_via(data: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    const BEFORE: &[u8] = b"\r\nVia: SIP/2.0/";
    const UDP: &[u8] = b"UDP ";
    let at = memchr::memmem::find(data, BEFORE)? + BEFORE.len();
    let (before, rest) = data.split_at_checked(at)?;
    let rest = rest.strip_prefix(UDP)?;
    let end = rest.iter().position(|b| matches!(b, b';' | b',' | b'\r'))?;
    let (sent_by, after) = rest.split_at_checked(end)?;
    Some((before, sent_by, after))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::InterfaceId;

    const REQUEST: &[u8] =
        b"INVITE sip:UDP@h SIP/2.0\r\nVia: SIP/2.0/UDP h:5060;branch=z9hG4bK1\r\nTo: <sip:UDP@h>\r\n\r\n";

    fn dest(transport: Transport) -> Destination {
        let addr = "192.0.2.9:5060".parse().expect("addr");
        Destination::Target { interface: InterfaceId(0), target: Target::new(transport, addr) }
    }

    #[test]
    fn rfc3261_18_1_1_the_via_names_the_listener_of_the_transport() {
        let data = Bytes::from_static(REQUEST);
        let (to, tcp) = switch(&dest(Transport::Udp), &data, "h:5070").expect("switch");
        assert_eq!(to, dest(Transport::Tcp));
        let text = std::str::from_utf8(&tcp).expect("utf-8");
        assert_eq!(
            text,
            String::from_utf8_lossy(REQUEST).replace("2.0/UDP h:5060", "2.0/TCP h:5070")
        );
    }

    #[test]
    fn both_copies_are_one_request_where_both_listeners_have_one_name() {
        assert!(is_sent_by(REQUEST, "h:5060"));
        assert!(!is_sent_by(REQUEST, "h:5070"));
    }

    #[test]
    fn leaves_other_transports_alone() {
        let data = Bytes::from_static(REQUEST);
        assert!(switch(&dest(Transport::Tls), &data, "h").is_none());
        assert!(switch(&dest(Transport::Tcp), &data, "h").is_none());
        let tcp = Bytes::from(String::from_utf8_lossy(REQUEST).replace("2.0/UDP", "2.0/TCP"));
        assert!(switch(&dest(Transport::Udp), &tcp, "h").is_none());
    }
}
