//! The delivery policy of our own NOTIFY and MESSAGE requests. B is bob's phone, and C carol's.

use super::hoster::{last_status, route, to};
use super::presence::{has, notified, office, register, says};
use super::world::*;
use crate::contract::{Input, ShardCore};
use crate::net::{Flow, INTERNAL, InterfaceId, Transport};
use crate::presence::{Mwi, Policy, PresenceUpdate};
use crate::routing::RouteMatch;
use crate::sip::Message;

/// A request of a user for bob's address, by a phone behind NAT.
fn says_behind_nat(w: &mut World, (who, user): (Who, &str), method: &str, rest: &str) {
    let branch = w.branch();
    let private = if who == Who::B { "192.168.1.5:5062" } else { "192.168.1.6:5062" };
    let text = format!(
        "{method} sip:bob@example.com SIP/2.0\nVia: SIP/2.0/UDP {private};branch={branch};rport\n\
         Max-Forwards: 70\nFrom: <sip:{user}@example.com>;tag=nat\nTo: <sip:bob@example.com>\n\
         Call-ID: {branch}\nCSeq: 1 {method}\nContact: <sip:{user}@{private}>\n{rest}"
    );
    w.says(who, &text);
    w.expect(who, "200");
}

fn set_mailbox(w: &mut World, new: u32) {
    let update = Box::new(PresenceUpdate::Mwi(Mwi { new, old: 0 }));
    w.input(Input::PresenceUpdate { aor: "bob@example.com".into(), update });
}

fn store(w: &mut World, text: &str) {
    says(w, Who::C, "MESSAGE", "bob", &format!("Content-Type: text/plain\n\n{text}"));
    w.expect(Who::C, "202");
}

/// Refuses a request of the SBC, and returns its repetition, which has to come after `wait_ms`.
fn refuse(
    w: &mut World,
    request: &Message,
    (status, headers): (u16, &str),
    wait_ms: u64,
) -> Message {
    w.answer(Who::B, request, status, "t", headers);
    w.ms(wait_ms - 100);
    w.nothing(Who::B);
    w.ms(200);
    let again = w.got(Who::B);
    assert_eq!((again.method(), again.body()), (request.method(), request.body()));
    again
}

#[test]
fn rfc3261_21_5_each_kind_of_request_is_repeated_five_times_after_500_or_503() {
    for kind in ["subscription", "unsolicited", "stored"] {
        let mut w = office(Policy::default()).begin();
        match kind {
            "subscription" => {
                says(&mut w, Who::B, "SUBSCRIBE", "bob", "Event: message-summary\n");
                w.expect(Who::B, "200");
                notified(&mut w, Who::B);
                set_mailbox(&mut w, 1);
            }
            "unsolicited" => {
                register(&mut w, Who::B);
                set_mailbox(&mut w, 1);
            }
            _ => {
                store(&mut w, "one");
                register(&mut w, Who::B);
            }
        }
        let mut request = w.got(Who::B);
        for (refusal, wait_ms) in [
            ((500, ""), 1_000),
            ((503, ""), 2_000),
            ((500, "Retry-After: 7\n"), 7_000),
            ((503, "Retry-After: 0\n"), 1_000),
            ((503, "Retry-After: 3600\n"), 30_000),
        ] {
            request = refuse(&mut w, &request, refusal, wait_ms);
        }
        w.answer(Who::B, &request, 500, "t", "");
        w.ms(120_000);
        w.nothing(Who::B);
    }
}

#[test]
fn a_change_does_not_wait_for_the_retry_of_a_notify() {
    let mut w = office(Policy::default()).begin();
    says(&mut w, Who::B, "SUBSCRIBE", "bob", "Event: message-summary\n");
    w.expect(Who::B, "200");
    w.until(Who::B);
    let first = w.expect(Who::B, "NOTIFY");
    w.answer(Who::B, &first, 503, "", "Retry-After: 30\n");
    set_mailbox(&mut w, 2);
    w.ms(2_000);
    let next = w.all(Who::B).remove(0);
    has(&String::from_utf8_lossy(next.body()), &["Voice-Message: 2/0"]);
}

#[test]
fn stored_messages_keep_their_order_through_a_retry() {
    let mut w = office(Policy::default()).begin();
    store(&mut w, "one");
    store(&mut w, "two");
    register(&mut w, Who::B);
    let first = w.expect(Who::B, "MESSAGE");
    let again = refuse(&mut w, &first, (503, ""), 1_000);
    w.answer(Who::B, &again, 200, "t", "");
    assert_eq!(w.expect(Who::B, "MESSAGE").body(), b"two");
}

#[test]
fn rfc3261_18_1_1_a_large_stored_message_goes_by_tcp_to_a_phone_without_nat() {
    let mut w = Settings { tcp: true, ..office(Policy::default()) }.begin();
    store(&mut w, &"x".repeat(2_000));
    register(&mut w, Who::B);
    w.expect(Who::B, "MESSAGE");
    assert_eq!(w.sent_by.last().map(|(_, by)| *by), Some(Transport::Tcp));
}

#[test]
fn a_stored_message_that_is_lost_in_fragments_does_not_block_the_next() {
    let mut w = Settings { tcp: true, ..office(Policy::default()) }.begin();
    store(&mut w, &"x".repeat(2_000));
    store(&mut w, "short");
    says_behind_nat(&mut w, (Who::B, "bob"), "REGISTER", "");
    assert_eq!(w.sent_by.last().map(|(_, by)| *by), Some(Transport::Udp));
    w.ms(5_100);
    let short = w.all(Who::B).into_iter().find(|it| it.body() == b"short").unwrap();
    w.answer(Who::B, &short, 200, "t", "");
    w.ms(10_000);
    assert!(w.all(Who::B).iter().all(|it| it.method() != short.method()));
    // The phone may be on another network by its next REGISTER.
    says_behind_nat(&mut w, (Who::B, "bob"), "REGISTER", "");
    assert_eq!(w.expect(Who::B, "MESSAGE").body().len(), 2_000);
}

#[test]
fn a_notify_that_is_lost_in_fragments_does_not_stop_later_ones() {
    let mut w = office(Policy::default()).begin();
    says_behind_nat(&mut w, (Who::B, "bob"), "SUBSCRIBE", "Event: reg\n");
    notified(&mut w, Who::B);
    // One contact cannot be divided, and XML needs five bytes for each of these characters.
    let contact = format!("Contact: <sip:{}@{}>", "&".repeat(250), Who::B.addr());
    super::users::register(&mut w, Who::B, 1, &format!("{contact}\n"));
    w.expect(Who::B, "200");
    w.ms(7_000);
    let lost = w.all(Who::B);
    assert!(!lost.is_empty() && lost.iter().all(|it| it.as_bytes().len() > 1_300));
    super::users::register(&mut w, Who::B, 2, &format!("{contact};expires=0\n"));
    w.ms(1_100);
    let next = w.all(Who::B).into_iter().find(Message::is_request).unwrap();
    has(&String::from_utf8_lossy(next.body()), &["state=\"terminated\""]);
    assert_eq!(w.core.presence_stats().subscriptions_lost, 0);
}

#[test]
fn rfc3858_watcher_info_for_a_phone_behind_nat_comes_in_parts_that_fit_a_datagram() {
    let mut w = office(Policy::default()).begin();
    let names: Vec<String> = (0..10).map(|n| format!("colleague{n}")).collect();
    for name in &names {
        says_behind_nat(&mut w, (Who::C, name), "SUBSCRIBE", "Event: presence\n");
        notified(&mut w, Who::C);
    }
    says_behind_nat(&mut w, (Who::B, "bob"), "SUBSCRIBE", "Event: presence.winfo\n");
    let mut all = String::new();
    for state in ["full", "partial", "partial", "partial"] {
        let (notify, body) = notified(&mut w, Who::B);
        assert!(notify.as_bytes().len() <= 1_300, "{body}");
        has(&body, &[&format!("state=\"{state}\"")]);
        all += &body;
    }
    for name in &names {
        let element = format!("status=\"active\" event=\"subscribe\">sip:{name}@");
        assert_eq!(all.matches(&element).count(), 1, "{all}");
    }
    w.ms(10_000);
    w.nothing(Who::B);
}

#[test]
fn a_long_text_for_a_silent_phone_is_stored_unless_its_gateway_can_tell_the_sender() {
    for (reports_failed_texts, status) in [(true, 513), (false, 202)] {
        let mut settings = office(Policy::default());
        settings.two.interface = InterfaceId(2);
        settings.two.peers = vec![peer("192.0.2.2")];
        settings.two.enabled = true;
        settings.two.reports_failed_texts = reports_failed_texts;
        settings.routes = vec![route(RouteMatch::default(), to("one"))];
        let mut w = settings.begin();
        says_behind_nat(&mut w, (Who::B, "bob"), "REGISTER", "");
        let text = format!(
            "MESSAGE sip:bob@example.com SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.2:5060;branch=z9hG4bKt\n\
             Max-Forwards: 70\nFrom: <sip:+4915100001@192.0.2.2>;tag=1\nTo: <sip:bob@example.com>\n\
             Call-ID: t\nCSeq: 1 MESSAGE\nContent-Type: text/plain\n\n{}",
            "x".repeat(2_000)
        );
        let flow = Flow { interface: InterfaceId(2), local: INTERNAL, ..Who::C.flow() };
        w.input(Input::Here { flow, data: wire_form(&text).into() });
        w.ms(40_000);
        assert_eq!(last_status(&w, Who::C), Some(status), "{}", w.ladder);
        w.forget(Who::B);
        says_behind_nat(&mut w, (Who::B, "bob"), "REGISTER", "");
        let is_delivered = w.all(Who::B).iter().any(|it| it.body().len() == 2_000);
        assert_eq!(is_delivered, !reports_failed_texts, "{}", w.ladder);
    }
}

#[test]
fn rfc3261_18_1_1_a_large_message_falls_back_to_udp_if_the_phone_ignores_tcp() {
    let mut w = Settings { tcp: true, ..office(Policy::default()) }.begin();
    store(&mut w, &"x".repeat(2_000));
    register(&mut w, Who::B);
    w.expect(Who::B, "MESSAGE");
    w.ms(600);
    let message = w.expect(Who::B, "MESSAGE");
    assert_eq!(w.sent_by.last().map(|(_, by)| *by), Some(Transport::Udp));
    w.answer(Who::B, &message, 200, "t", "");
    assert_eq!(w.core.presence_stats().messages_delivered, 1);
}

#[test]
fn a_change_during_a_refused_notify_does_not_wait_for_its_retry() {
    let mut w = office(Policy::default()).begin();
    says(&mut w, Who::B, "SUBSCRIBE", "bob", "Event: message-summary\n");
    w.expect(Who::B, "200");
    w.until(Who::B);
    let first = w.expect(Who::B, "NOTIFY");
    set_mailbox(&mut w, 2);
    w.ms(1_100);
    w.forget(Who::B);
    w.answer(Who::B, &first, 503, "", "Retry-After: 30\n");
    w.ms(2_000);
    let next = w.all(Who::B).remove(0);
    has(&String::from_utf8_lossy(next.body()), &["Voice-Message: 2/0"]);
}

#[test]
fn a_document_in_parts_is_given_up_if_the_phone_always_refuses_one_part() {
    for status in [500, 400] {
        for refused in ["DoNotDisturbEvent", "forwardImmediate", "forwardBusy"] {
            let mut w = office(Policy::default()).begin();
            says(&mut w, Who::B, "SUBSCRIBE", "bob", "Event: as-feature-event\n");
            w.expect(Who::B, "200");
            let mut refusals = 0;
            for _ in 0..2_000 {
                let Some(notify) = w.next(Who::B) else {
                    w.ms(100);
                    continue;
                };
                let is_refused = String::from_utf8_lossy(notify.body()).contains(refused);
                refusals += u32::from(is_refused);
                w.answer(Who::B, &notify, if is_refused { status } else { 200 }, "", "");
            }
            assert_eq!(refusals, 6, "{status} for {refused}");
        }
    }
}

#[test]
fn the_contacts_of_a_user_reach_a_phone_behind_nat_in_datagrams() {
    let mut w = office(Policy::default()).begin();
    let registers = |w: &mut World, seq: u32, line: u32, expires: u32| {
        let contact = format!("Contact: <sip:bob@192.0.2.1;line={line}>;expires={expires}\n");
        super::users::register(w, Who::B, seq, &contact);
        w.expect(Who::B, "200");
    };
    (1..=5).for_each(|line| registers(&mut w, line, line, 600));
    says_behind_nat(&mut w, (Who::B, "bob"), "SUBSCRIBE", "Event: reg\n");
    let mut all = String::new();
    for state in ["full", "partial", "partial"] {
        let (notify, body) = notified(&mut w, Who::B);
        assert!(notify.as_bytes().len() <= 1_300, "{body}");
        has(&body, &[&format!("state=\"{state}\"")]);
        all += &body;
    }
    assert!((1..=5).all(|line| all.matches(&format!("line={line}<")).count() == 1), "{all}");
    registers(&mut w, 6, 3, 0);
    let (_, body) = notified(&mut w, Who::B);
    has(&body, &["state=\"partial\"", "event=\"unregistered\"", "line=3<"]);
    w.ms(10_000);
    w.nothing(Who::B);
}
