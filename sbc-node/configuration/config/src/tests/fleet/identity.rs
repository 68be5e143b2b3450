//! Blocks, signatures and their record in the CDR, in calls through a front.

use sbc_contract::net::Transport;
use sbc_contract::sip::{HeaderName, Message};
use sbc_contract::{CdrIdentity, ShardCore};

use super::lab::{Lab, Party};
use super::*;

const CARRIER: Party = Party(Transport::Udp, "198.51.100.1:5060");
const PBX: Party = Party(Transport::Tcp, "198.51.100.2:5060");
const SERVICE: Party = Party(Transport::Udp, "198.51.100.3:5060");
const NUMBERS: [&str; 2] = ["+4940123456@carrier.example", "+4930999999@sip.example.com"];
/// A PASSporT for these numbers with the `origid` "one". It can be read, though not verified.
const PASSPORT: &str = "eyJhbGciOiJFUzI1NiIsInBwdCI6InNoYWtlbiIsInR5cCI6InBhc3Nwb3J0IiwieDV1IjoidSJ9.eyJ\
    hdHRlc3QiOiJBIiwiZGVzdCI6eyJ0biI6WyI0OTMwOTk5OTk5Il19LCJpYXQiOjEsIm9yaWciOnsidG4\
    iOiI0OTQwMTIzNDU2In0sIm9yaWdpZCI6Im9uZSJ9.AA;info=<u>;alg=ES256;ppt=shaken";

/// The fleet, with further keys for its two trunks and further tables.
fn fleet(carrier: &str, pbx: &str, rest: &str) -> Lab {
    let shared = SHARED
        .replace("name = \"carrier\"", &format!("name = \"carrier\"\n{carrier}"))
        .replace("name = \"pbx\"", &format!("name = \"pbx\"\n{pbx}"));
    Lab::new(&format!("{shared}{rest}"))
}

/// Sends a final response with this status and phrase, and one further header line.
fn refuse(lab: &mut Lab, from: Party, invite: &Message, status: &str, header: &str) {
    let mut text = format!("SIP/2.0 {status}\r\n{header}\r\n");
    for name in [HeaderName::Via, HeaderName::From, HeaderName::CallId, HeaderName::CSeq] {
        text.extend(invite.lines(name).map(|value| format!("{name}: {value}\r\n")));
    }
    let to = invite.header(HeaderName::To).unwrap();
    lab.send(from, format!("{text}To: {to};tag=b\r\nContent-Length: 0\r\n\r\n"));
}

/// Lets the callee refuse the call. Returns the `identity` of its only CDR.
fn recorded(lab: &mut Lab, callee: Party, invite: &Message) -> CdrIdentity {
    lab.answer(callee, invite, 486);
    lab.wait(40);
    let cdrs: Vec<_> = lab.nodes.iter().flat_map(|node| &node.cdrs).collect();
    assert_eq!(cdrs.len(), 1);
    *cdrs[0].billing.identity.clone().unwrap()
}

#[test]
fn a_block_reaches_the_caller_with_its_phrase_and_reason() {
    let reason = "SIP;cause=603;text=\"v=analytics1;url=https://example.com/r\";location=RLN";
    for (caller, callee) in [(CARRIER, PBX), (PBX, CARRIER)] {
        let mut lab = Lab::new(SHARED);
        lab.request(caller, "INVITE", NUMBERS, "");
        let invite = lab.take(callee, "INVITE");
        refuse(&mut lab, callee, &invite, "603 Network Blocked", &format!("Reason: {reason}"));
        let response = lab.take(caller, "SIP/2.0 603 Network Blocked\r\n");
        assert_eq!(response.header(HeaderName::Reason), Some(reason));
        assert_eq!(lab.nodes.iter().map(|node| node.core.stats().attempts).sum::<u64>(), 1);
    }
}

#[test]
fn a_signature_crosses_between_trusted_trunks_and_is_recorded() {
    let mut lab = fleet("trusted = true", "trusted = true", "");
    lab.request(CARRIER, "INVITE", NUMBERS, &format!("Identity: {PASSPORT}\r\n"));
    let invite = lab.take(PBX, "INVITE");
    assert_eq!(invite.lines(HeaderName::Identity).collect::<Vec<_>>(), [PASSPORT]);
    let identity = recorded(&mut lab, PBX, &invite);
    assert_eq!(identity.sent, identity.received);
    assert_eq!(identity.sent.unwrap().origid.as_deref(), Some("one"));
}

#[test]
fn a_signing_service_is_asked_for_an_a_only_for_an_own_number() {
    let service = "[[trunk]]\nname = \"service\"\ninterface = \"outside\"\n\
                   peers = \"198.51.100.3\"\nthrough-front = true\n";
    for (own, level) in [("+4940123456", "A"), ("+4940123457", "B")] {
        let pbx = format!("attestation = \"auto\"\ncallers = [\"{own}\"]");
        let mut lab = fleet("signed-by = \"service\"", &pbx, service);
        lab.request(PBX, "INVITE", NUMBERS, "");
        let request = lab.take(SERVICE, "INVITE");
        let asked = request.headers().find(|header| header.name == "Attestation-Info");
        assert_eq!(asked.map(|header| header.value), Some(level));
        refuse(&mut lab, SERVICE, &request, "302 Moved", &format!("Identity: {PASSPORT}"));
        // RFC 3261 §18.1.1: with its signature, the INVITE is too large for UDP.
        let carrier = Party(Transport::Tcp, CARRIER.1);
        let invite = lab.take(carrier, "INVITE");
        assert_eq!(invite.header(HeaderName::Identity), Some(PASSPORT));
        let sent = recorded(&mut lab, carrier, &invite).sent.unwrap();
        assert_eq!(sent.origid.as_deref(), Some("one"));
    }
}
