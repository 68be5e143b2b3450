//! A caller's stay in a queue or a slot: the transfers into it, and the call to its agent.

use std::time::Duration;

use sbc_queue_types::{Acceptance, Queue, QueueOutcome, RingGroup, RingOrder};
use sbc_queues::AgentState;

use super::basic::{SDP_B, sdp};
use super::centre::*;
use super::hoster::*;
use super::prepaid::{pending_ends, readopt};
use super::world::*;
use crate::contract::{Input, MediaReport, ShardCore};
use crate::media::{Digit, MediaId, Side};
use crate::routing::Transfers;
use crate::sip::{HeaderName, Message};

const MOBILE: &str = "+4915112345";

fn queue(agents: &[&str]) -> Queue {
    Queue::new("music".into(), addresses(agents))
}

/// The phones' trunk has the default, which passes a REFER on.
fn with(queues: Vec<(&'static str, Queue)>) -> Centre {
    with_transfers(Transfers::Pass, queues)
}

/// Only the carrier's trunk accepts `X-Case`, and only that of the phones passes it.
fn with_transfers(transfers: Transfers, queues: Vec<(&'static str, Queue)>) -> Centre {
    let mut settings = hoster();
    settings.one.transfers = transfers;
    settings.one.headers.pass = vec!["X-*".into()];
    settings.pbx.headers.accept = vec!["X-Case".into()];
    let ring = Duration::from_secs(20);
    let members = addresses(&["102", MOBILE]);
    let groups = vec![("500", RingGroup { members, order: RingOrder::All, ring, fallback: None })];
    Centre::begin_with(settings, Services { groups, queues, ..Services::default() })
}

fn with_slot() -> Centre {
    with(vec![("701", Queue::slot("music".into()))])
}

/// One end of a dialog with the SBC.
struct End {
    who: Who,
    target: String,
    /// From, To and Call-ID of its requests.
    names: String,
    /// The value of Replaces that names it.
    replaces: String,
    call_id: String,
    seq: u32,
}

impl End {
    /// The peer has answered this INVITE with the tag `phone`.
    fn called(who: Who, invite: &Message) -> End {
        let to = format!("{};tag=phone", invite.header(HeaderName::To).unwrap());
        End::new(who, invite, [&to, invite.header(HeaderName::From).unwrap()], invite.from_tag())
    }

    /// The last call that a phone of `a.example` has made.
    fn calling(c: &Centre) -> End {
        let is_ok =
            |it: &Message| it.status() == Some(200) && it.cseq().unwrap().method == "INVITE";
        let ok = received(&c.h.w, Who::B).into_iter().rfind(is_ok).unwrap();
        let names = [HeaderName::From, HeaderName::To].map(|name| ok.header(name).unwrap());
        End::new(Who::B, &ok, names, ok.to_tag().unwrap())
    }

    fn new(who: Who, of_sbc: &Message, [from, to]: [&str; 2], tag: &str) -> End {
        let call_id = of_sbc.call_id().unwrap().to_owned();
        End {
            who,
            target: of_sbc.contact().unwrap().unwrap().uri_str.to_owned(),
            names: format!("From: {from}\nTo: {to}\nCall-ID: {call_id}"),
            replaces: format!(
                "{}%3Bto-tag%3D{tag}%3Bfrom-tag%3Dphone",
                call_id.replace('@', "%40")
            ),
            call_id,
            seq: 10,
        }
    }

    fn sends(&mut self, c: &mut Centre, method: &str, rest: &str) {
        self.seq += 1;
        let End { who, target, names, seq, .. } = self;
        let (address, branch) = (who.addr(), c.h.w.branch());
        let text = format!(
            "{method} {target} SIP/2.0\nVia: SIP/2.0/UDP {address};branch={branch};rport\n\
             Max-Forwards: 70\n{names}\nCSeq: {seq} {method}\nContact: <sip:phone@{address}>\n{rest}"
        );
        c.h.w.says(*who, &text);
        c.settle();
    }

    /// Returns the status of the last NOTIFY.
    fn transfers(&mut self, c: &mut Centre, name: &str, replaced: Option<&End>) -> String {
        let replaces = replaced.map(|it| format!("?Replaces={}", it.replaces)).unwrap_or_default();
        self.sends(c, "REFER", &format!("Refer-To: <sip:{name}@a.example{replaces}>\n"));
        c.wait_s(1);
        self.notified(c)
    }

    fn notified(&self, c: &Centre) -> String {
        let notify = c.got(self.who, &self.call_id, "NOTIFY").pop();
        let notify = notify.unwrap_or_else(|| panic!("no NOTIFY\n{}", c.h.w.ladder));
        String::from_utf8_lossy(notify.body()).split(' ').nth(1).unwrap().to_owned()
    }

    fn has_ended(&self, c: &Centre) -> bool {
        !c.got(self.who, &self.call_id, "BYE").is_empty()
    }
}

/// User 100 takes a call of the carrier. Returns the caller, and the user's end.
fn reception(c: &mut Centre) -> (String, End) {
    let caller = c.caller("100");
    let invite = c.takes(A100, &caller);
    (caller, End::called(Who::B, &invite))
}

/// It holds that call, and dials a queue or a slot.
fn consults(c: &mut Centre, first: &mut End, name: &str) -> End {
    first.sends(c, "INVITE", &sdp(&format!("{}a=sendonly\n", SDP_B.replace("bob 1 1", "bob 1 2"))));
    assert_eq!(c.dials(A100, name), Some(200), "{}", c.h.w.ladder);
    c.wait_s(1);
    End::calling(c)
}

/// The REFER goes to the transferee (RFC 5589 §7.1), or to the target (§7.2).
fn completes(c: &mut Centre, [first, second]: [&mut End; 2], name: &str, is_to_target: bool) {
    let status = match is_to_target {
        false => first.transfers(c, name, Some(second)),
        true => second.transfers(c, "+4989555", Some(first)),
    };
    assert_eq!(status, "200", "{}", c.h.w.ladder);
    assert!(first.has_ended(c) && second.has_ended(c), "{}", c.h.w.ladder);
}

#[test]
fn rfc5589_7_an_attended_transfer_gives_the_caller_the_place_and_the_wait_of_its_transferor() {
    for is_to_target in [false, true] {
        let mut c = with(vec![("600", Queue { size: 2, ..queue(&["101"]) })]);
        c.dials(A101, "*46%23");
        let (caller, mut first) = reception(&mut c);
        let mut second = consults(&mut c, &mut first, "600");
        c.wait_s(10);
        let later = c.caller("600");
        c.wait_s(10);
        completes(&mut c, [&mut first, &mut second], "600", is_to_target);
        c.wait_s(4);
        c.assert_hears(&caller, Some("music"));
        c.dials(A101, "%2346%23");
        c.wait_s(1);
        let offer = c.takes(A101, &caller);
        assert!(offer.header(HeaderName::From).unwrap().contains("+4989555"));
        assert_eq!(c.visit(&second.call_id), (QueueOutcome::Transferred, None, 21));
        let (outcome, _, waited_s) = c.visit(&caller);
        assert!(outcome == QueueOutcome::Answered && waited_s >= 26, "{outcome:?} {waited_s}");
        c.hangs_up(&later);
        c.hangs_up(&caller);
        c.assert_empty();
    }
}

#[test]
fn an_attended_transfer_while_the_agent_rings_is_no_missed_call() {
    for is_to_target in [false, true] {
        let mut c =
            with(vec![("600", Queue { greeting: Some("hello".into()), ..queue(&["101"]) })]);
        let (caller, mut first) = reception(&mut c);
        let mut second = consults(&mut c, &mut first, "600");
        c.sound_ends(&second.call_id);
        let former = c.responds(A101, 180);
        let later = c.caller("600");
        c.sound_ends(&later);
        completes(&mut c, [&mut first, &mut second], "600", is_to_target);
        let cancel = c.got(Who::B, former.call_id().unwrap(), "CANCEL").pop().unwrap();
        assert!(cancel.header(HeaderName::Reason).unwrap().contains("cause=200"));
        assert_eq!((c.state(A101), c.offers(A101)), (AgentState::Ringing, 2));
        c.takes(A101, &caller);
        c.hangs_up(&later);
        c.hangs_up(&caller);
        c.assert_empty();
    }
}

#[test]
fn a_carrier_gets_no_refer_to_a_group_a_queue_or_the_colleague_of_an_agent() {
    let mut c = with(vec![("600", queue(&["101"]))]);
    let (caller, mut end) = reception(&mut c);
    assert_eq!(end.transfers(&mut c, "+4930111600", None), "200");
    let mut end = End::called(Who::B, &c.takes(A101, &caller));
    end.transfers(&mut c, "+4930111100", None);
    let mut end = End::called(Who::B, &c.takes(A100, &caller));
    end.transfers(&mut c, "+4930111500", None);
    End::called(Who::B, &c.takes(A102, &caller)).transfers(&mut c, "+4930111101", None);
    c.takes(A101, &caller);
    assert!(c.got(Who::A, &caller, "REFER").is_empty());
}

#[test]
fn a_user_that_holds_a_call_parks_it_by_an_attended_transfer_to_an_empty_slot() {
    for is_to_target in [false, true] {
        let mut c = with_slot();
        let (caller, mut first) = reception(&mut c);
        assert_eq!(c.dials(A100, "701"), Some(404), "it holds no call");
        let mut second = consults(&mut c, &mut first, "701");
        completes(&mut c, [&mut first, &mut second], "701", is_to_target);
        c.assert_hears(&caller, Some("music"));
        c.wait_s(121);
        c.takes(A100, &caller);
        assert_eq!(c.visit(&caller).0, QueueOutcome::Returned);
    }
}

#[test]
fn rfc5359_2_15_a_phone_of_the_tenant_retrieves_a_parked_call_by_replaces() {
    let mut c = with_slot();
    c.watches(A102, "701");
    let (caller, mut end) = reception(&mut c);
    end.transfers(&mut c, "701", None);
    assert!(c.shows("confirmed"));
    let is_blf = |it: &Message| it.header(HeaderName::Event) == Some("dialog") && it.is_request();
    let notify = received(&c.h.w, Who::B).into_iter().rfind(is_blf).unwrap();
    let document = String::from_utf8_lossy(notify.body()).into_owned();
    let [id, to, from] = ["call-id=\"", "remote-tag=\"", "local-tag=\""]
        .map(|name| document.split(name).nth(1).unwrap().split('"').next().unwrap());
    let rest = format!("Replaces: {id};to-tag={to};from-tag={from}\n{}", sdp(SDP_B));
    for (phone, may) in [(B100, false), (A102, true)] {
        phone.sends(&mut c.h.w, "INVITE", "sip:701@a.example", &rest);
        c.wait_s(2);
        assert_eq!(c.partner(&caller).is_some(), may, "{}", c.h.w.ladder);
    }
    assert_eq!(c.visit(&caller).0, QueueOutcome::Retrieved);
}

#[test]
fn the_agent_gets_the_name_of_the_queue_and_the_headers_of_the_caller_also_after_transfers() {
    let (wait_max, fallback) = (Duration::from_secs(2), Some(address("601")));
    let mut c = with(vec![
        ("600", Queue { wait_max, fallback, ..queue(&["103"]) }),
        ("601", Queue { label: Some("\"Sales\"".into()), ..queue(&["100"]) }),
        ("602", queue(&["101"])),
    ]);
    let caller = c.h.carrier_dials("sip:+4930111600@10.0.0.9", "X-Case: 17\nX-Secret: 1\n");
    c.wait_s(4);
    let first = c.takes(A100, &caller);
    assert_eq!(first.from().unwrap().display_name(), "\"Sales\": +4989555");
    End::called(Who::B, &first).transfers(&mut c, "602", None);
    let second = c.takes(A101, &caller);
    for (invite, to) in [(first, "sip:601@a.example"), (second, "sip:602@a.example")] {
        assert_eq!(invite.to().unwrap().uri_str, to);
        assert_eq!([invite.other("X-Case"), invite.other("X-Secret")], [Some("17"), None]);
    }
}

#[test]
fn no_header_of_a_caller_reaches_another_tenant_or_a_trunk_that_does_not_pass_it() {
    let queues = vec![("600", queue(&["100"])), ("601", queue(&[MOBILE]))];
    let mut c = with_transfers(Transfers::CarryOut, queues);
    let caller = c.h.carrier_dials("sip:+4930111600@10.0.0.9", "X-Case: 17\n");
    c.settle();
    End::called(Who::B, &c.takes(A100, &caller)).transfers(&mut c, "+4940222100", None);
    assert_eq!(c.invite(B100).other("X-Case"), None);
    c.h.carrier_dials("sip:+4930111601@10.0.0.9", "X-Case: 17\n");
    c.settle();
    let invite = c.h.carrier_got().unwrap();
    assert!(invite.other("X-Case").is_none() && invite.to().unwrap().uri_str.contains(MOBILE));
}

#[test]
fn the_cdr_names_the_queues_that_have_turned_the_call_away() {
    let full = Queue { size: 1, fallback: Some(address("601")), ..queue(&["103"]) };
    let mut c = with(vec![("600", full), ("601", queue(&["100"]))]);
    let [_, second] = ["600"; 2].map(|name| c.caller(name));
    c.takes(A100, &second);
    let (visit, _) = c.h.w.cdrs.iter().find_map(|cdr| cdr.queue()).unwrap();
    assert_eq!((visit.queue, visit.outcome), (address("601"), QueueOutcome::Answered));
    assert_eq!(visit.turned_away, [(address("600"), QueueOutcome::Full)]);
}

#[test]
fn the_attempts_of_a_group_are_its_members() {
    let mut c = with(Vec::new());
    let caller = c.caller("500");
    let invite = c.h.carrier_got().unwrap();
    c.h.w.answer(Who::A, &invite, 486, "mobile", "");
    c.takes(A102, &caller);
    c.hangs_up(&caller);
    let attempts = c.h.w.cdrs[0].attempts.iter().map(|it| (it.member.as_deref(), it.status));
    assert_eq!(attempts.collect::<Vec<_>>(), [(Some(MOBILE), 486), (Some("102"), 200)]);
}

fn asking(agent: &str) -> Centre {
    let timeout = Duration::from_secs(10);
    let acceptance = Some(Acceptance { sound: "press-1".into(), key: '1', timeout });
    with(vec![("600", Queue { acceptance, ..queue(&[agent]) })])
}

fn media_of_offer(c: &Centre) -> Option<MediaId> {
    let mut offers = c.h.w.core.calls();
    offers
        .find_map(|call| call.queue.filter(|it| it.outcome == QueueOutcome::Offer).and(call.media))
}

/// The outside agent answers, and hears the question while its caller hears the music.
fn is_asked(c: &mut Centre, caller: &str) -> End {
    let invite = c.h.carrier_got().unwrap();
    c.h.w.answer(Who::A, &invite, 200, "phone", &sdp(SDP_B));
    c.wait_s(1);
    let port = c.h.w.anchor.port((media_of_offer(c).unwrap(), 0, Side::B)).unwrap();
    assert_eq!(port.processing.play.as_ref().map(|play| &*play.sound), Some("press-1"));
    assert_eq!(c.got(Who::A, invite.call_id().unwrap(), "ACK").len(), 1);
    assert_eq!(c.state(Phone("+4915112345@a.example")), AgentState::Ringing);
    c.assert_hears(caller, Some("music"));
    End::called(Who::A, &invite)
}

fn presses(c: &mut Centre, key: char) {
    let session = media_of_offer(c).unwrap();
    let report = MediaReport::Digit { side: Side::B, digit: Digit::new(key, 100).unwrap() };
    c.h.w.input(Input::MediaReport { session, report });
    c.settle();
}

#[test]
fn an_outside_agent_is_not_asked_again_for_a_call_that_replaces_the_one_it_has_accepted() {
    let mut c = asking(MOBILE);
    let caller = c.caller("600");
    let agent = is_asked(&mut c, &caller);
    presses(&mut c, '1');
    let first = c.h.carrier_got().unwrap();
    let dialog = format!("{};to-tag=phone;from-tag={}", agent.call_id, first.from_tag());
    let rest = format!("Replaces: {dialog}\n{}", sdp(SDP_B));
    A101.sends(&mut c.h.w, "INVITE", "sip:600@a.example", &rest);
    c.settle();
    let invite = c.h.carrier_got().unwrap();
    assert_eq!(invite.header(HeaderName::Replaces), Some(&*dialog), "{}", c.h.w.ladder);
    c.h.w.answer(Who::A, &invite, 200, "again", &sdp(SDP_B));
    c.settle();
    let is_ok = |it: &Message| it.status() == Some(200) && it.cseq().unwrap().method == "INVITE";
    assert!(received(&c.h.w, Who::B).iter().any(is_ok), "{}", c.h.w.ladder);
}

#[test]
fn an_outside_agent_gets_the_caller_by_its_key_in_the_media_or_by_info() {
    for is_by_info in [false, true] {
        let mut c = asking(MOBILE);
        let caller = c.caller("600");
        let mut agent = is_asked(&mut c, &caller);
        match is_by_info {
            true => {
                let key = "Content-Type: application/dtmf-relay\n\nSignal=1\nDuration=100\n";
                agent.sends(&mut c, "INFO", key);
            }
            false => presses(&mut c, '1'),
        }
        assert_eq!(c.partner(&caller), Some(agent.call_id.clone()), "{}", c.h.w.ladder);
        assert_eq!(c.got(Who::A, &agent.call_id, "ACK").len(), 1);
        c.assert_hears(&caller, None);
        c.wait_s(30);
        assert!(!agent.has_ended(&c));
        c.hangs_up(&caller);
        c.assert_empty();
    }
}

#[test]
fn a_mailbox_gets_no_caller() {
    let ways: [fn(&mut Centre, &mut End); 3] =
        [|c, _| c.wait_s(10), |c, _| presses(c, '2'), |c, agent| agent.sends(c, "BYE", "")];
    for way in ways {
        let mut c = asking(MOBILE);
        let caller = c.caller("600");
        let mut mailbox = is_asked(&mut c, &caller);
        way(&mut c, &mut mailbox);
        assert_eq!(media_of_offer(&c), None);
        c.assert_hears(&caller, Some("music"));
        c.wait_s(6);
        let agent = is_asked(&mut c, &caller);
        assert_ne!(agent.call_id, mailbox.call_id);
        c.hangs_up(&caller);
        assert!(agent.has_ended(&c));
        assert_eq!(c.visit(&caller).0, QueueOutcome::Abandoned);
        c.assert_empty();
    }
}

#[test]
fn the_end_of_a_wait_is_pending_for_its_charging_while_an_agent_is_asked() {
    let mut c = asking(MOBILE);
    let caller = c.caller("600");
    let mut mailbox = is_asked(&mut c, &caller);
    mailbox.sends(&mut c, "BYE", "");
    let wait = readopt(&mut c.h.w, &caller);
    c.wait_s(6);
    c.h.w.watched.clear();
    is_asked(&mut c, &caller);
    assert_eq!(pending_ends(&mut c.h.w, wait), [true]);
    presses(&mut c, '2');
    assert_eq!(pending_ends(&mut c.h.w, wait), [false]);
}

#[test]
fn a_user_needs_no_key() {
    let mut c = asking("100");
    let caller = c.caller("600");
    c.takes(A100, &caller);
}
