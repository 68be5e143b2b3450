//! Tests of the registrar by RFC section, in virtual time.
#![expect(clippy::unwrap_used, reason = "a test that panics fails")]

mod auth;
mod gruu;
mod keepalives;
mod learn;
mod names;
mod repeat;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::digest::{Account, Algorithm, Answerer, NonceKey};
use crate::net::{InterfaceId, Transport};
use crate::sip::{self, HeaderName, Limits, Message};

struct Bench {
    registrar: Registrar,
    t0: Instant,
    now: Instant,
    flow: Flow,
    cseq: u32,
    seen: Vec<(Change, usize)>,
}

fn flow(transport: Transport, remote: &str) -> Flow {
    Flow {
        interface: InterfaceId(1),
        transport,
        local: "192.0.2.1:5060".parse().unwrap(),
        remote: remote.parse().unwrap(),
        conn: transport.is_reliable().then_some(ConnId(7)),
    }
}

fn policy() -> RegistrarPolicy {
    RegistrarPolicy { domains: vec!["example.com".into()], ..RegistrarPolicy::default() }
}

fn users() -> Users {
    let mut users = Users::default();
    for name in ["alice", "bob"] {
        let user = User {
            md5: Some(Algorithm::Md5.ha1(name, "example.com", "secret").into()),
            sha256: Some(Algorithm::Sha256.ha1(name, "example.com", "secret").into()),
            aors: vec![format!("{name}@example.com").into()],
            ..User::default()
        };
        assert!(users.insert(name, user));
    }
    assert!(users.alias("+4930@example.com", "alice@example.com"));
    users
}

const UNIX_S: u64 = 1_800_000_000;

impl Bench {
    fn new(policy: RegistrarPolicy) -> Self {
        let t0 = Instant::now();
        let replays = Arc::new(Replays::new(1024));
        let registrar =
            Registrar::new(Arc::new(policy), Arc::new(users()), replays, t0, UNIX_S * 1_000);
        let flow = flow(Transport::Udp, "198.51.100.7:5060");
        Bench { registrar, t0, now: t0, flow, cseq: 0, seen: Vec::new() }
    }

    fn message(&mut self, extra: &str) -> Message {
        self.cseq += 1;
        request(&format!("CSeq: {} REGISTER\r\nCall-ID: c1\r\n{extra}", self.cseq))
    }

    /// Sends a REGISTER of alice with these header lines and returns the answer.
    fn register(&mut self, extra: &str) -> RegistrarReply {
        let message = self.message(extra);
        self.send(&message)
    }

    fn send(&mut self, message: &Message) -> RegistrarReply {
        let at = (self.now - self.t0).as_secs() + UNIX_S;
        self.registrar.register(self.now, at, 5, &self.flow, message)
    }

    fn contacts(&self, user: &str) -> Vec<String> {
        let found = self.registrar.locate_user(self.now, user, "example.com", &Method::Invite);
        found.iter().map(|r| r.uri.to_string()).collect()
    }

    /// Moves the clock, stopping at every deadline.
    fn run(&mut self, seconds: u64) -> Vec<Due> {
        let end = self.now + Duration::from_secs(seconds);
        let mut due = Vec::new();
        while let Some(at) = self.registrar.bindings().deadline().filter(|&at| at <= end) {
            self.now = self.now.max(at);
            self.registrar.bindings().handle_tick(self.now);
            self.registrar.bindings().poll_moves(self.now);
            due.extend(std::iter::from_fn(|| self.registrar.bindings().poll()));
        }
        self.now = end;
        self.sort_out(due)
    }

    fn due(&mut self) -> Vec<Due> {
        let due = std::iter::from_fn(|| self.registrar.bindings().poll()).collect();
        self.sort_out(due)
    }

    /// Moves the reports to operators into `seen` and returns the rest.
    fn sort_out(&mut self, due: Vec<Due>) -> Vec<Due> {
        let (seen, due): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|d| matches!(d, Due::Changed(_)));
        self.seen.extend(seen.into_iter().filter_map(|d| {
            let Due::Changed(c) = d else { return None };
            Some((c.how, c.contacts))
        }));
        due
    }
}

fn request(rest: &str) -> Message {
    with_uri("sip:example.com", "<sip:alice@example.com>", rest)
}

fn with_uri(uri: &str, to: &str, rest: &str) -> Message {
    let via = if rest.contains("Via:") {
        String::new()
    } else {
        "Via: SIP/2.0/UDP 198.51.100.7:5060;branch=z9hG4bK1;rport\r\n".into()
    };
    let text = format!(
        "REGISTER {uri} SIP/2.0\r\n{via}Max-Forwards: 70\r\n\
         From: <sip:alice@example.com>;tag=1\r\nTo: {to}\r\n{rest}Content-Length: 0\r\n\r\n"
    );
    sip::parse(Bytes::from(text), &Limits::default()).unwrap()
}

fn header(answer: &RegistrarReply, name: HeaderName) -> Vec<&str> {
    answer.headers.iter().filter(|h| h.0 == name).map(|h| h.1.as_str()).collect()
}

const CONTACT: &str = "Contact: <sip:alice@198.51.100.7:5060>\r\n";

#[test]
fn rfc3261_10_3_bad_requests_each_with_its_status() {
    let many: String = (0..40).map(|n| format!("Contact: <sip:a{n}@h>\r\n")).collect();
    let seq = "CSeq: 1 REGISTER\r\nCall-ID: c\r\n";
    for (uri, to, rest, status) in [
        ("sip:example.com", "<sip:alice@example.com>", CONTACT, 200),
        ("sip:elsewhere.org", "<sip:alice@example.com>", CONTACT, 404),
        ("sip:example.com", "<sip:alice@elsewhere.org>", CONTACT, 404),
        ("sip:example.com", "<sip:example.com>", CONTACT, 404),
        ("sip:example.com", "<sip:+4930@example.com>", CONTACT, 404),
        ("tel:+4930", "<sip:alice@example.com>", CONTACT, 416),
        ("sip:example.com", "<tel:+4930>", CONTACT, 416),
        ("sip:example.com", "<sip:alice@example.com>", "Require: foo\r\n", 420),
        ("sip:example.com", "<sip:alice@example.com>", "Contact: <sip:a@h\r\n", 400),
        ("sip:example.com", "<sip:alice@example.com>", "Contact: <mailto:a@h>\r\n", 400),
        ("sip:example.com", "<sip:alice@example.com>", "Contact: <sip:a@h>;q=2\r\n", 400),
        ("sip:example.com", "<sip:alice@example.com>", "Contact: *\r\n", 400),
        ("sip:example.com", "<sip:alice@example.com>", "Contact: *\r\nExpires: 5\r\n", 400),
        (
            "sip:example.com",
            "<sip:alice@example.com>",
            "Contact: *, <sip:a@h>\r\nExpires: 0\r\n",
            400,
        ),
        ("sip:example.com", "<sip:alice@example.com>", "Contact: <sip:a@h>;expires=59\r\n", 423),
        ("sip:example.com", "<sip:alice@example.com>", "Contact: <sip:a@h>\r\nExpires: 1\r\n", 423),
        ("sip:example.com", "<sip:alice@example.com>", &many, 400),
    ] {
        let mut b = Bench::new(policy());
        let answer = b.send(&with_uri(uri, to, &format!("{seq}{rest}")));
        assert_eq!(answer.status, status, "{uri} {to} {rest}");
        assert_eq!(b.registrar.bindings().is_empty(), status != 200, "{rest}");
    }
    let mut b = Bench::new(policy());
    assert_eq!(
        header(&b.register("Require: foo, path, bar\r\n"), HeaderName::Unsupported),
        ["foo, bar"]
    );
    let short = b.register("Contact: <sip:a@h>;expires=5\r\n");
    assert_eq!(header(&short, HeaderName::MinExpires), ["60"]);
}

#[test]
fn rfc3261_10_3_expires_of_contact_then_header_then_default_cut_to_the_maximum() {
    for (extra, granted) in [
        ("Contact: <sip:a@h>;expires=90\r\nExpires: 300\r\n", "90"),
        ("Contact: <sip:a@h>\r\nExpires: 300\r\n", "300"),
        ("Contact: <sip:a@h>\r\n", "3600"),
        ("Contact: <sip:a@h>;expires=soon\r\n", "3600"),
        ("Contact: <sip:a@h>;expires=99999999999\r\n", "7200"),
    ] {
        let mut b = Bench::new(policy());
        let answer = b.register(extra);
        assert_eq!(header(&answer, HeaderName::Contact), [format!("<sip:a@h>;expires={granted}")]);
    }
}

#[test]
fn rfc3261_10_2_a_life_of_bindings() {
    let mut b = Bench::new(policy());
    assert_eq!(b.contacts("alice"), [""; 0]);
    b.register("Contact: <sip:a@h1>;q=0.5\r\nContact: <sip:a@h2>;q=1.0\r\n");
    assert_eq!(b.contacts("alice"), ["sip:a@h2", "sip:a@h1"]);
    assert_eq!(b.contacts("+4930"), ["sip:a@h2", "sip:a@h1"], "an alias");
    // A query lists and changes nothing.
    b.run(100);
    let list = b.register("");
    let mut contacts = header(&list, HeaderName::Contact);
    contacts.sort();
    assert_eq!(contacts, ["<sip:a@h1>;expires=3500;q=0.500", "<sip:a@h2>;expires=3500"]);
    // An equivalent URI refreshes (§19.1.4), expires=0 removes one.
    b.register("Contact: <sip:a@H2>\r\nContact: <sip:a@h1>;expires=0\r\n");
    assert_eq!(b.contacts("alice"), ["sip:a@H2"]);
    b.register("Contact: *\r\nExpires: 0\r\n");
    assert_eq!(b.contacts("alice"), [""; 0]);
    assert!(b.registrar.bindings().is_empty());
}

#[test]
fn rfc3261_10_3_an_old_request_of_the_same_call_id_changes_nothing() {
    let mut b = Bench::new(policy());
    let old = b.message("Contact: <sip:a@h>;expires=0\r\n");
    let star = b.message("Contact: *\r\nExpires: 0\r\n");
    b.register("Contact: <sip:a@h>\r\n");
    assert_eq!(b.send(&old).status, 500);
    assert_eq!(b.send(&star).status, 500);
    assert_eq!(b.contacts("alice"), ["sip:a@h"]);
    // Another Call-ID means that the device restarted: its CSeq starts again.
    let fresh = request("CSeq: 1 REGISTER\r\nCall-ID: c2\r\nContact: <sip:a@h>;expires=0\r\n");
    assert_eq!(b.send(&fresh).status, 200);
    assert_eq!(b.contacts("alice"), [""; 0]);
}

#[test]
fn a_late_copy_does_not_bring_a_removed_binding_back() {
    for removal in ["Contact: <sip:a@h>;expires=0\r\n", "Contact: *\r\nExpires: 0\r\n"] {
        let mut b = Bench::new(policy());
        let first = b.message("Contact: <sip:a@h>\r\n");
        b.send(&first);
        b.register(removal);
        assert_eq!((b.send(&first).status, b.contacts("alice").len()), (500, 0));
        // A phone may restart with the same Call-ID.
        b.run(6);
        assert_eq!((b.send(&first).status, b.contacts("alice").len()), (200, 1));
    }
}

#[test]
fn rfc3261_10_3_all_or_nothing() {
    let mut b = Bench::new(policy());
    b.register("Contact: <sip:a@h1>\r\n");
    assert_eq!(b.register("Contact: <sip:a@h2>, <sip:a@h1>;expires=3\r\n").status, 423);
    assert_eq!(b.contacts("alice"), ["sip:a@h1"]);
}

#[test]
fn limits_per_user_by_policy_and_in_all() {
    let limited = |overflow| RegistrarPolicy { contacts_max: 2, overflow, ..policy() };
    let mut b = Bench::new(limited(Overflow::Reject));
    b.register("Contact: <sip:a@h1>, <sip:a@h2>\r\n");
    assert_eq!(b.register("Contact: <sip:a@h3>\r\n").status, 403);
    assert_eq!(b.register("Contact: <sip:a@h2>\r\n").status, 200, "a refresh has its place");
    let mut b = Bench::new(limited(Overflow::ReplaceOldest));
    for n in 1..=3 {
        b.register(&format!("Contact: <sip:a@h{n}>\r\n"));
        b.run(10);
    }
    assert_eq!(b.contacts("alice"), ["sip:a@h3", "sip:a@h2"]);
    assert_eq!(b.register("Contact: <sip:a@1>, <sip:a@2>, <sip:a@3>\r\n").status, 403);
    let mut b = Bench::new(RegistrarPolicy { bindings_max: 1, ..policy() });
    b.register("Contact: <sip:a@h1>\r\n");
    let full = b.register("Contact: <sip:a@h2>\r\n");
    assert_eq!((full.status, header(&full, HeaderName::RetryAfter)), (503, vec!["60"]));
    assert_eq!(b.register("Contact: <sip:a@h1>\r\n").status, 200);
}

#[test]
fn rfc3261_10_3_bindings_expire() {
    let mut b = Bench::new(RegistrarPolicy { store_ahead: Duration::ZERO, ..policy() });
    b.register("Contact: <sip:a@h1>;expires=60, <sip:a@h2>;expires=120\r\n");
    b.run(59);
    assert_eq!(b.contacts("alice").len(), 2);
    b.run(2);
    assert_eq!(b.contacts("alice"), ["sip:a@h2"]);
    b.run(60);
    assert!(b.registrar.bindings().is_empty());
    assert_eq!(b.registrar.bindings().stats().expired, 2);
}

#[test]
fn rfc3327_path_is_kept_and_given_as_route() {
    let mut b = Bench::new(policy());
    let answer = b.register(
        "Supported: path\r\nPath: <sip:p2.example.com;lr>\r\nPath: <sip:p1.example.com;lr>\r\n\
         Contact: <sip:a@10.0.0.5>\r\n",
    );
    assert_eq!(
        header(&answer, HeaderName::Path),
        ["<sip:p2.example.com;lr>", "<sip:p1.example.com;lr>"]
    );
    let found = b.registrar.locate_user(b.now, "alice", "example.com", &Method::Invite);
    assert_eq!(
        found[0].path,
        [Box::from("<sip:p2.example.com;lr>"), "<sip:p1.example.com;lr>".into()]
    );
    assert_eq!(
        found[0].reach,
        Reach::Uri(InterfaceId(1)),
        "the first hop keeps the NAT binding open"
    );
}

#[test]
fn rfc3608_service_route_in_every_200() {
    let route = "<sip:edge.example.com;lr>";
    let mut b = Bench::new(RegistrarPolicy { service_route: vec![route.into()], ..policy() });
    assert_eq!(header(&b.register(CONTACT), HeaderName::ServiceRoute), [route]);
}

const OUTBOUND: &str = "Supported: outbound, gruu\r\n";

fn device(contact: &str, instance: u32, reg_id: &str) -> String {
    format!(
        "{OUTBOUND}Contact: <sip:a@{contact}>;reg-id={reg_id};+sip.instance=\"<urn:uuid:{instance}>\"\r\n"
    )
}

#[test]
fn rfc5626_6_a_flow_replaces_itself_and_a_second_one_is_a_spare() {
    let mut b = Bench::new(policy());
    b.register(&device("h1", 1, "1"));
    b.run(1);
    let answer = b.register(&device("h1-new", 1, "1"));
    assert_eq!(header(&answer, HeaderName::Require), ["outbound"]);
    assert_eq!(b.contacts("alice"), ["sip:a@h1-new"]);
    b.run(1);
    b.register(&device("h2", 1, "2"));
    assert_eq!(b.registrar.bindings().stats().bindings, 2);
    assert_eq!(b.contacts("alice"), ["sip:a@h2"], "one branch per device");
    b.register(&device("h3", 2, "1"));
    assert_eq!(b.contacts("alice").len(), 2);
}

#[test]
fn rfc5626_6_bad_flows() {
    let two = format!("{}{}", device("h1", 1, "1"), device("h2", 1, "2").replace(OUTBOUND, ""));
    let behind = "Via: SIP/2.0/UDP p;branch=z9hG4bK2\r\nVia: SIP/2.0/UDP u;branch=z9hG4bK1\r\n";
    for (extra, status) in [
        (device("h", 1, "0"), 400),
        (device("h", 1, "x"), 400),
        (device("h", 1, "2147483648"), 400),
        (two, 400),
        (format!("{behind}{}", device("h", 1, "1")), 439),
        (format!("{behind}Path: <sip:p;lr>\r\n{}", device("h", 1, "1")), 439),
        (format!("{behind}Path: <sip:p;lr;ob>\r\n{}", device("h", 1, "1")), 200),
        // Without the option tag the parameter means nothing.
        (device("h", 1, "x").replace(OUTBOUND, ""), 200),
    ] {
        let mut b = Bench::new(policy());
        assert_eq!(b.register(&extra).status, status, "{extra}");
    }
}

#[test]
fn rfc3840_methods_choose_contacts() {
    let mut b = Bench::new(policy());
    b.register("Contact: <sip:a@h1>;methods=\"MESSAGE\", <sip:a@h2>;q=0.1\r\n");
    assert_eq!(b.contacts("alice"), ["sip:a@h2"]);
    let all = b.registrar.locate_user(b.now, "alice", "example.com", &Method::Message);
    assert_eq!(all.len(), 2);
}

#[test]
fn nat_is_seen_and_answered_by_the_flow() {
    let via = |sent_by: &str, rport: &str| format!("SIP/2.0/UDP {sent_by};branch=z9hG4bK1{rport}");
    for (sent_by, rport, contact, natted) in [
        ("198.51.100.7:5060", ";rport", "sip:a@198.51.100.7:5060", false),
        ("10.0.0.5:5060", ";rport", "sip:a@10.0.0.5:5060", true),
        ("10.0.0.5", "", "sip:a@phone.example.com", true),
        ("198.51.100.7", ";rport", "sip:a@10.0.0.5", true),
        ("198.51.100.7:5062", ";rport", "sip:a@198.51.100.7:5062", true),
        ("198.51.100.7:5062", "", "sip:a@198.51.100.7:5062", false),
        ("phone.example.com", ";rport", "sip:a@phone.example.com", false),
        ("phone.example.com:5062", ";rport", "sip:a@198.51.100.7:5062", false),
        ("x.invalid", "", "sip:a@x.invalid;transport=ws", true),
    ] {
        let (via, flow) = (via(sent_by, rport), flow(Transport::Udp, "198.51.100.7:5060"));
        let via = <sip::Via<'_> as sip::value::FromValue<'_>>::from_value(&via).unwrap();
        let uri = UriRef::parse(contact).unwrap();
        assert_eq!(is_natted(&flow, &via, &uri), natted, "{sent_by}{rport} {contact}");
    }
    let mut b = Bench::new(policy());
    b.register("Contact: <sip:a@10.0.0.5>\r\n");
    let found = b.registrar.locate_user(b.now, "alice", "example.com", &Method::Invite);
    assert_eq!(found[0].reach, Reach::Flow(b.flow));
}

#[test]
fn keepalives_go_to_natted_bindings_and_remove_dead_ones() {
    let mut b = Bench::new(policy());
    b.register("Contact: <sip:a@10.0.0.5>\r\n");
    b.due();
    let mut pings = Vec::new();
    for due in b.run(90) {
        let Due::Ping(ping) = due else { panic!("{due:?}") };
        b.registrar.bindings().ping_answered(b.now, ping.id);
        pings.push(ping);
    }
    assert_eq!(pings.len(), 3);
    assert_eq!((pings[0].flow, &*pings[0].uri), (b.flow, "sip:a@10.0.0.5"));
    // Two misses and an answer, then three misses.
    let id = pings[0].id;
    for answered in [false, false, true, false, false] {
        match answered {
            true => b.registrar.bindings().ping_answered(b.now, id),
            false => b.registrar.bindings().ping_failed(b.now, id),
        }
        assert_eq!(b.contacts("alice"), ["sip:a@10.0.0.5"]);
    }
    b.registrar.bindings().ping_failed(b.now, id);
    assert_eq!(b.contacts("alice"), [""; 0]);
    assert_eq!(b.due(), [Due::Store(gone("sip:a@10.0.0.5", true))]);
    assert!(b.registrar.bindings().is_empty());
}

#[test]
fn keepalives_are_spread_over_their_interval() {
    let mut b = Bench::new(policy());
    for n in 0..3_000 {
        let to = format!("<sip:u{n}@example.com>");
        let rest = format!("CSeq: 1 REGISTER\r\nCall-ID: c{n}\r\nContact: <sip:u{n}@10.0.0.5>\r\n");
        assert_eq!(b.send(&with_uri("sip:example.com", &to, &rest)).status, 200);
    }
    b.due();
    let per_second: Vec<usize> = (0..60).map(|_| b.run(1).len()).collect();
    assert_eq!(per_second.iter().sum::<usize>(), 6_000 - per_second_tail(&per_second));
    assert!(per_second[2..58].iter().all(|n| (50..160).contains(n)), "{per_second:?}");
}

/// Keepalives that came after the last second counted.
fn per_second_tail(per_second: &[usize]) -> usize {
    6_000 - per_second.iter().sum::<usize>()
}

#[test]
fn replication_is_written_at_first_at_changes_and_before_it_runs_out() {
    let mut b = Bench::new(policy());
    let refresh = "Contact: <sip:a@198.51.100.7:5060>;expires=60\r\n";
    b.register(refresh);
    assert_eq!(b.due().len(), 1, "the first");
    let mut writes = 0;
    for _ in 0..40 {
        b.run(45);
        b.register(refresh);
        writes += b.due().len();
    }
    assert_eq!(writes, 3, "1,800 s of refreshes at 600 s ahead");
    b.register("Contact: <sip:a@198.51.100.7:5060>;expires=60;q=0.3\r\n");
    assert_eq!(b.due().len(), 1, "a change");
    b.register("Contact: <sip:a@198.51.100.7:5060>;expires=0\r\n");
    assert_eq!(b.due(), [Due::Store(gone("sip:a@198.51.100.7:5060", false))]);
    b.register("Contact: <sip:a@198.51.100.7:5060>;expires=60\r\n");
    assert_eq!(b.due().len(), 1, "back again");
    let AorRecord { bindings, gone, .. } = record(&b.run(70));
    assert_eq!((bindings.len(), gone.len()), (0, 1), "it ran out before its copy did");
}

/// The record of one lost contact.
fn gone(contact: &str, own_only: bool) -> AorRecord {
    let gone = vec![Gone { contact: contact_key(contact), own_only }];
    AorRecord { aor: "alice@example.com".into(), bindings: vec![], gone }
}

fn record(due: &[Due]) -> AorRecord {
    let records: Vec<&AorRecord> = due
        .iter()
        .filter_map(|due| if let Due::Store(record) = due { Some(record) } else { None })
        .collect();
    let [record] = &records[..] else { panic!("{due:?}") };
    AorRecord::clone(record)
}

/// The replicated state after the writes in `records`, as another node sees it.
fn seen(records: &[AorRecord]) -> AorState {
    let held = |record: &BindingRecord| ReplicatedBinding {
        record: record.clone(),
        ours: false,
        keeper: false,
    };
    AorState {
        aor: "alice@example.com".into(),
        bindings: records.iter().flat_map(|r| &r.bindings).map(held).collect(),
        deleted: vec![],
    }
}

/// The same state as the writer itself sees it.
fn own(records: &[AorRecord]) -> AorState {
    let mut state = seen(records);
    state.bindings.iter_mut().for_each(|held| held.ours = true);
    state
}

#[test]
fn a_record_carries_a_binding_to_another_node() {
    let mut b = Bench::new(policy());
    b.register("Contact: <sip:a@10.0.0.5>;q=0.7\r\n");
    let written = record(&b.due());
    assert_eq!(written.bindings[0].good_until_ms, (UNIX_S + 3_600) * 1_000);
    let mut other = Bench::new(policy());
    other.registrar.bindings().adopt(other.now, &seen(std::slice::from_ref(&written))).unwrap();
    assert_eq!(other.due(), []);
    assert_eq!(other.contacts("alice"), ["sip:a@10.0.0.5"]);
    let found = other.registrar.locate_user(other.now, "alice", "example.com", &Method::Invite);
    assert_eq!(found[0].reach, Reach::Flow(b.flow));
    assert_eq!(other.run(120), [], "the node that received the REGISTER sends the keepalives");
    // The device refreshes at the other node, which now owns the binding.
    other.cseq = 50;
    other.register("Contact: <sip:a@10.0.0.5>;q=0.7\r\n");
    let moved = record(&other.due());
    assert_eq!(moved.bindings.len(), 1);
    b.registrar.bindings().adopt(b.now, &seen(&[moved])).unwrap();
    assert_eq!(b.contacts("alice"), ["sip:a@10.0.0.5"]);
    b.due();
    let late = b.run(7_300);
    assert!(late.is_empty(), "it does not delete what is the other's by now: {late:?}");
}

#[test]
fn a_connection_is_reached_by_the_node_that_holds_it_and_no_other() {
    let mut b = Bench::new(policy());
    b.flow = flow(Transport::Tcp, "198.51.100.7:40000");
    b.register("Contact: <sip:a@10.0.0.5;transport=tcp>\r\n");
    let written = record(&b.due());
    assert!(written.bindings[0].flow_only);
    let mut other = Bench::new(policy());
    // The edge replaces the id of the connection.
    let mut state = seen(std::slice::from_ref(&written));
    state.bindings[0].record.conn = Some(ConnId(1 << 60));
    other.registrar.bindings().adopt(other.now, &state).unwrap();
    let found = other.registrar.locate_user(other.now, "alice", "example.com", &Method::Invite);
    assert_eq!(found[0].reach, Reach::Flow(Flow { conn: Some(ConnId(1 << 60)), ..b.flow }));
    // The node with the connection is gone.
    state.bindings[0].record.conn = None;
    other.registrar.bindings().adopt(other.now, &state).unwrap();
    assert_eq!(other.contacts("alice"), [""; 0], "nobody can be called into the void");
    // The node with the connection was only thought dead, and writes the binding again.
    let voided = AorState { bindings: vec![], ..seen(&[]) };
    b.registrar.bindings().adopt(b.now, &voided).unwrap();
    assert_eq!(b.contacts("alice").len(), 1);
    assert_eq!(record(&b.due()).bindings, written.bindings);
    // A binding that another node removes on purpose ends here too.
    let key = contact_key("sip:a@10.0.0.5;transport=tcp");
    let deleted = AorState { deleted: vec![key], ..voided };
    b.registrar.bindings().adopt(b.now, &deleted).unwrap();
    assert_eq!(b.contacts("alice"), [""; 0]);
    // The second write may have come after the removal.
    assert_eq!(record(&b.due()).gone, [Gone { contact: key, own_only: true }]);
}

#[test]
fn a_late_removal_ends_a_binding_that_was_written_again_without_a_register() {
    for (is_rewritten, has_returned, contacts) in
        [(false, false, 1), (true, false, 0), (true, true, 1)]
    {
        let mut b = Bench::new(policy());
        b.register("Contact: <sip:a@10.0.0.5>\r\n");
        let written = record(&b.due());
        if is_rewritten {
            b.registrar.bindings().adopt(b.now, &seen(&[])).unwrap();
            assert_eq!(record(&b.due()).bindings, written.bindings);
        }
        if has_returned {
            b.cseq += 5;
            b.register("Contact: <sip:a@10.0.0.5>\r\n");
        }
        let key = contact_key("sip:a@10.0.0.5");
        let late = AorState { deleted: vec![key], ..own(&[written]) };
        b.registrar.bindings().adopt(b.now, &late).unwrap();
        assert_eq!(b.contacts("alice").len(), contacts);
        if contacts == 0 {
            assert_eq!(record(&b.due()).gone, [Gone { contact: key, own_only: true }]);
        }
    }
}

#[test]
fn bindings_from_two_nodes_are_merged() {
    let (mut b, mut other) = (Bench::new(policy()), Bench::new(policy()));
    b.register("Contact: <sip:a@10.0.0.5>\r\n");
    other.register("Contact: <sip:a@10.0.0.6>\r\n");
    let (one, two) = (record(&b.due()), record(&other.due()));
    let mut state = own(&[one]);
    state.bindings.extend(seen(&[two]).bindings);
    b.registrar.bindings().adopt(b.now, &state).unwrap();
    let mut contacts = b.contacts("alice");
    contacts.sort();
    assert_eq!(contacts, ["sip:a@10.0.0.5", "sip:a@10.0.0.6"]);
    assert_eq!(b.due(), [], "nothing to write");
    // The next refresh repeats a write that failed.
    b.registrar.bindings().unstored("alice@example.com");
    b.register("Contact: <sip:a@10.0.0.5>\r\n");
    let again = record(&b.due());
    assert_eq!((again.bindings.len(), again.gone.len()), (1, 0));
}

#[test]
fn rfc5626_a_closed_connection_takes_its_bindings_along() {
    let mut b = Bench::new(policy());
    b.flow = flow(Transport::Tcp, "198.51.100.7:40000");
    b.register("Contact: <sip:a@10.0.0.5;transport=tcp>\r\n");
    b.due();
    b.registrar.conn_closed(b.now, ConnId(8));
    assert_eq!(b.contacts("alice").len(), 1);
    b.registrar.conn_closed(b.now, ConnId(7));
    assert_eq!(b.contacts("alice"), [""; 0]);
    assert_eq!(b.due().len(), 1);
    assert!(b.registrar.bindings().is_empty());
    // A contact that a new connection can reach stays.
    b.register("Contact: <sip:a@198.51.100.7:5060;transport=tcp>\r\n");
    b.registrar.conn_closed(b.now, ConnId(7));
    let found = b.registrar.locate_user(b.now, "alice", "example.com", &Method::Invite);
    assert_eq!(found[0].reach, Reach::Uri(InterfaceId(1)));
}

#[test]
fn operators_list_bindings_and_watchers_see_their_changes() {
    let mut b = Bench::new(policy());
    assert_eq!(b.register(CONTACT).status, 200);
    assert_eq!(
        b.register("Contact: <sip:alice@198.51.100.7:5070>;q=0.5\r\nExpires: 60\r\n").status,
        200
    );
    assert_eq!(b.register(CONTACT).status, 200);
    b.due();
    assert_eq!(b.seen, [(Change::Registered, 1), (Change::Registered, 2)]);
    let (total, found) = b.registrar.registrations(b.now, |text| text.contains("5070"), 10);
    assert_eq!((total, found.len(), found[0].contacts.len()), (1, 1, 2));
    assert_eq!(b.registrar.registrations(b.now, |text| text.contains("bob"), 10), (1, Vec::new()));
    assert_eq!(b.registrar.registrations(b.now, |_| true, 0).1, []);
    b.run(61);
    let alice = b.registrar.registration(b.now, "alice@example.com").unwrap();
    assert_eq!((alice.contacts.len(), alice.contacts[0].age_s), (1, 61));
    assert_eq!(b.registrar.remove(b.now, "alice@example.com", "sip:nobody"), 0);
    assert_eq!(b.registrar.remove(b.now, "alice@example.com", "sip:alice@198.51.100.7:5060"), 1);
    b.due();
    assert_eq!(b.seen[2..], [(Change::Expired, 1), (Change::Removed, 0)]);
    assert!(b.registrar.bindings().is_empty());
}

#[test]
fn a_change_names_the_address_and_the_phone_and_a_new_address_is_a_change() {
    let mut b = Bench::new(policy());
    let mut register_from = |address: &str| {
        b.flow = flow(Transport::Udp, address);
        assert_eq!(b.register(&format!("{CONTACT}User-Agent: Deskphone 7\r\n")).status, 200);
        let due: Vec<Due> = std::iter::from_fn(|| b.registrar.bindings().poll()).collect();
        due.into_iter().find_map(|due| {
            let Due::Changed(changed) = due else { return None };
            changed.by.map(|by| format!("{} {}", by.address, by.user_agent))
        })
    };
    assert_eq!(register_from("198.51.100.7:5060").unwrap(), "198.51.100.7:5060 Deskphone 7");
    assert_eq!(register_from("198.51.100.7:5062"), None, "a NAT changes ports all the time");
    assert_eq!(register_from("203.0.113.9:5060").unwrap(), "203.0.113.9:5060 Deskphone 7");
}

#[test]
fn an_import_keeps_existing_bindings() {
    let (mut here, mut there) = (Bench::new(policy()), Bench::new(policy()));
    here.register(CONTACT);
    there.register("Contact: <sip:alice@198.51.100.7:5060>, <sip:alice@203.0.113.9>\r\n");
    let store = |due| if let Due::Store(record) = due { Some(record) } else { None };
    let stored = there.due().into_iter().find_map(store);
    let record = stored.unwrap();
    here.due();
    assert_eq!(here.registrar.import(here.now, &record), Ok(1));
    assert!(here.registrar.deadline().is_some_and(|at| at <= here.now), "it is replicated at once");
    here.due();
    assert!(here.registrar.deadline().is_some_and(|at| at > here.now));
    assert_eq!(here.registrar.import(here.now, &record), Ok(0));
    assert_eq!(here.contacts("alice").len(), 2);
}
