//! Accounting packets (RFC 2866): writes Accounting-Requests, and checks their confirmations.
//!
//! The facts of a call that RADIUS has no attributes for go into those of Cisco's voice gateways,
//! which billing systems know.

use std::net::IpAddr;

use md5::{Digest as _, Md5};
use sbc_diameter::{Cause, Vector};
use sbc_files::time::Utc;

const HEADER: usize = 20;
const ACCOUNTING_REQUEST: u8 = 4;
const ACCOUNTING_RESPONSE: u8 = 5;

const USER_NAME: u8 = 1;
const NAS_IP_ADDRESS: u8 = 4;
const SERVICE_TYPE: u8 = 6;
const VENDOR_SPECIFIC: u8 = 26;
const CALLED_STATION_ID: u8 = 30;
const CALLING_STATION_ID: u8 = 31;
const NAS_IDENTIFIER: u8 = 32;
const ACCT_STATUS_TYPE: u8 = 40;
const ACCT_INPUT_OCTETS: u8 = 42;
const ACCT_OUTPUT_OCTETS: u8 = 43;
const ACCT_SESSION_ID: u8 = 44;
const ACCT_SESSION_TIME: u8 = 46;
const ACCT_INPUT_PACKETS: u8 = 47;
const ACCT_OUTPUT_PACKETS: u8 = 48;
const ACCT_TERMINATE_CAUSE: u8 = 49;
const ACCT_INPUT_GIGAWORDS: u8 = 52;
const ACCT_OUTPUT_GIGAWORDS: u8 = 53;
const EVENT_TIMESTAMP: u8 = 55;
const NAS_PORT_TYPE: u8 = 61;
const CONNECT_INFO: u8 = 77;
const NAS_IPV6_ADDRESS: u8 = 95;

const CISCO: u32 = 9;
const AV_PAIR: u8 = 1;
const H323_REMOTE_ADDRESS: u8 = 23;
const H323_CONF_ID: u8 = 24;
const H323_SETUP_TIME: u8 = 25;
const H323_CALL_ORIGIN: u8 = 26;
const H323_CALL_TYPE: u8 = 27;
const H323_CONNECT_TIME: u8 = 28;
const H323_DISCONNECT_TIME: u8 = 29;
const H323_DISCONNECT_CAUSE: u8 = 30;
const H323_GW_ID: u8 = 33;

/// Service-Type of a SIP session.
const SIP_SESSION: u32 = 15;
/// NAS-Port-Type: Virtual.
const VIRTUAL: u32 = 5;
/// Longest text that is sent; longer ones are cut.
const TEXT_MAX: usize = 253;
/// Longest text in a vendor-specific attribute, which has a header of its own.
const VENDOR_TEXT_MAX: usize = 247;

/// The kind of a report (Acct-Status-Type).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Status {
    #[default]
    Start,
    Stop,
    Interim,
}

/// A call as a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub status: Status,
    /// The id of the call.
    pub session: String,
    /// Address of record of the registered user; empty for calls of trunks, which have the caller's
    /// number.
    pub user: String,
    pub caller: String,
    pub called: String,
    /// Unix seconds.
    pub at_s: u64,
    pub seconds: u64,
    /// Bytes and packets that came from the caller, and that went to it; only in a Stop.
    pub received: (u64, u64),
    pub sent: (u64, u64),
    /// Acct-Terminate-Cause; only in a Stop.
    pub cause: u32,
    /// NAS-IP-Address. Servers distinguish sessions by it, so it stays when another node carries
    /// the call on.
    pub nas: Option<IpAddr>,
    /// The trunks of the caller and of the called side; may be empty.
    pub trunks: [String; 2],
    /// Call-ID of the caller's side; may be empty.
    pub call_id: String,
    /// The address to which the call was sent.
    pub remote: Option<IpAddr>,
    /// The times of the INVITE, the answer and the end, Unix milliseconds.
    pub times_ms: [Option<u64>; 3],
    /// The final response that the caller got, and the cause of the end (ITU-T Q.850); only in a
    /// Stop.
    pub response: Option<(u16, String)>,
    pub q850: u8,
    /// These four are for Diameter. Without a first node, this one has answered the call.
    pub first_node: Option<String>,
    /// A node of an earlier release has answered it, and has not left its name.
    pub is_of_earlier_release: bool,
    pub vector: Vector,
    pub ending: Option<Cause>,
}

impl Report {
    /// The attributes of Cisco's voice gateways. Each value repeats its name.
    fn of_cisco(&self, gateway: &str) -> Vec<(u8, String)> {
        let id = format!("{:0>16}", self.session);
        let (high, low) = id.split_at_checked(8).unwrap_or_default();
        let mut all = vec![
            (H323_CONF_ID, format!("h323-conf-id=00000000 00000000 {high} {low}")),
            (H323_GW_ID, format!("h323-gw-id={gateway}")),
            (H323_CALL_ORIGIN, "h323-call-origin=proxy".to_owned()),
            (H323_CALL_TYPE, "h323-call-type=VoIP".to_owned()),
        ];
        let times = [
            (H323_SETUP_TIME, "setup"),
            (H323_CONNECT_TIME, "connect"),
            (H323_DISCONNECT_TIME, "disconnect"),
        ];
        for ((kind, name), at_ms) in times.into_iter().zip(self.times_ms) {
            all.extend(at_ms.map(|ms| (kind, format!("h323-{name}-time={}", Utc(ms).ntp()))));
        }
        all.extend(
            self.remote.map(|ip| (H323_REMOTE_ADDRESS, format!("h323-remote-address={ip}"))),
        );
        if let Some((status, _)) = &self.response {
            all.push((H323_DISCONNECT_CAUSE, format!("h323-disconnect-cause={:x}", self.q850)));
            all.push((AV_PAIR, format!("sip-response-code={status}")));
        }
        let [from, to] = &self.trunks;
        let pairs = [
            ("in-trunkgroup-label", from),
            ("out-trunkgroup-label", to),
            ("call-id", &self.call_id),
        ];
        let known = pairs.into_iter().filter(|(_, value)| !value.is_empty());
        all.extend(known.map(|(name, value)| (AV_PAIR, format!("{name}={value}"))));
        all
    }
}

/// An Accounting-Request as it is sent.
pub(super) struct Request {
    pub bytes: Vec<u8>,
}

impl Request {
    pub(super) fn new(
        report: &Report,
        nas_identifier: &str,
        secret: &[u8],
        identifier: u8,
    ) -> Request {
        let mut all = Vec::with_capacity(256);
        let mut text = |kind: u8, text: &str| {
            if !text.is_empty() {
                put(&mut all, kind, text.as_bytes());
            }
        };
        text(USER_NAME, if report.user.is_empty() { &report.caller } else { &report.user });
        text(ACCT_SESSION_ID, &report.session);
        text(NAS_IDENTIFIER, nas_identifier);
        text(CALLING_STATION_ID, &report.caller);
        text(CALLED_STATION_ID, &report.called);
        if let Some((status, reason)) = &report.response {
            text(CONNECT_INFO, &format!("{status} {reason}"));
        }
        match report.nas {
            Some(IpAddr::V4(v4)) => put(&mut all, NAS_IP_ADDRESS, &v4.octets()),
            Some(IpAddr::V6(v6)) => put(&mut all, NAS_IPV6_ADDRESS, &v6.octets()),
            None => {}
        }
        for (kind, text) in report.of_cisco(nas_identifier) {
            let text = text.as_bytes().get(..VENDOR_TEXT_MAX).unwrap_or(text.as_bytes());
            // RFC 2865 §5.26: the vendor, then its attribute with type and length.
            let mut value = CISCO.to_be_bytes().to_vec();
            value.extend([kind, u8::try_from(text.len() + 2).unwrap_or(u8::MAX)]);
            value.extend_from_slice(text);
            put(&mut all, VENDOR_SPECIFIC, &value);
        }
        let status = match report.status {
            Status::Start => 1,
            Status::Stop => 2,
            Status::Interim => 3,
        };
        let low = |number: u64| u32::try_from(number & u64::from(u32::MAX)).unwrap_or(0);
        let mut numbers = vec![
            (ACCT_STATUS_TYPE, status),
            (SERVICE_TYPE, SIP_SESSION),
            (NAS_PORT_TYPE, VIRTUAL),
            (EVENT_TIMESTAMP, low(report.at_s)),
        ];
        if report.status != Status::Start {
            numbers.push((ACCT_SESSION_TIME, low(report.seconds)));
        }
        if report.status == Status::Stop {
            numbers.extend([
                (ACCT_INPUT_OCTETS, low(report.received.0)),
                (ACCT_INPUT_GIGAWORDS, low(report.received.0 >> 32)),
                (ACCT_INPUT_PACKETS, low(report.received.1)),
                (ACCT_OUTPUT_OCTETS, low(report.sent.0)),
                (ACCT_OUTPUT_GIGAWORDS, low(report.sent.0 >> 32)),
                (ACCT_OUTPUT_PACKETS, low(report.sent.1)),
                (ACCT_TERMINATE_CAUSE, report.cause),
            ]);
        }
        for (kind, number) in numbers {
            put(&mut all, kind, &number.to_be_bytes());
        }
        // The longest packet, with 22 texts, has less than 4,000 bytes.
        let length = u16::try_from(HEADER + all.len()).unwrap_or(u16::MAX);
        let mut bytes = vec![ACCOUNTING_REQUEST, identifier];
        bytes.extend(length.to_be_bytes());
        let proof = proof(&bytes, &[0; 16], &all, secret);
        bytes.extend(proof);
        bytes.append(&mut all);
        Request { bytes }
    }

    /// Whether a datagram confirms this request, and its sender has the secret.
    pub(super) fn is_confirmed_by(&self, datagram: &[u8], secret: &[u8]) -> bool {
        let Some((head, rest)) = datagram.split_first_chunk::<4>() else { return false };
        let [code, identifier, high, low] = *head;
        let length = usize::from(u16::from_be_bytes([high, low]));
        let Some(rest) = length.checked_sub(4).and_then(|length| rest.get(..length)) else {
            return false;
        };
        let Some((theirs, attributes)) = rest.split_first_chunk::<16>() else { return false };
        let Some(ours) = self.bytes.get(4..HEADER) else { return false };
        // As numbers they compare in constant time, which hides the place of the first difference.
        let [made, given] =
            [proof(head, ours, attributes, secret), *theirs].map(u128::from_ne_bytes);
        code == ACCOUNTING_RESPONSE && self.bytes.get(1) == Some(&identifier) && made == given
    }
}

/// Appends an attribute, and cuts a value that is too long.
fn put(attributes: &mut Vec<u8>, kind: u8, value: &[u8]) {
    let value = value.get(..TEXT_MAX).unwrap_or(value);
    attributes.extend([kind, u8::try_from(value.len() + 2).unwrap_or(u8::MAX)]);
    attributes.extend_from_slice(value);
}

/// The authenticator of a packet (RFC 2866 §3).
fn proof(head: &[u8], before: &[u8], attributes: &[u8], secret: &[u8]) -> [u8; 16] {
    let hash = Md5::new().chain_update(head).chain_update(before).chain_update(attributes);
    hash.chain_update(secret).finalize().into()
}

/// The confirmation that a server sends for a request.
#[cfg(test)]
pub(super) fn answer(request: &[u8], secret: &[u8]) -> Vec<u8> {
    let head = [ACCOUNTING_RESPONSE, request[1], 0, 20];
    let mut answer = head.to_vec();
    answer.extend(proof(&head, &request[4..HEADER], &[], secret));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_with_the_secret_confirms() {
        let report = Report { session: "c1".to_owned(), ..Report::default() };
        let request = Request::new(&report, "sbc", b"key", 7);
        let good = answer(&request.bytes, b"key");
        assert!(request.is_confirmed_by(&good, b"key"));
        assert!(!request.is_confirmed_by(&answer(&request.bytes, b"other"), b"key"));
        let other = Request::new(&report, "sbc", b"key", 8);
        assert!(!other.is_confirmed_by(&good, b"key"));
        for length in 0..good.len() {
            assert!(!request.is_confirmed_by(&good[..length], b"key"), "{length} bytes");
        }
    }

    #[test]
    fn rfc2866_3_the_authenticator_covers_the_packet_and_the_secret() {
        let request = Request::new(&Report::default(), "sbc", b"key", 7);
        let (head, rest) = request.bytes.split_at(4);
        let (given, attributes) = rest.split_at(16);
        assert_eq!(usize::from(u16::from_be_bytes([head[2], head[3]])), request.bytes.len());
        assert_eq!(proof(head, &[0; 16], attributes, b"key"), given);
    }
}
