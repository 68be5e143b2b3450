//! Calls with several branches that ring while another node takes over.

use sbc_core::sip::{HeaderName, Method};

use crate::text::{Dialog, Text};
use crate::world::{APP1, APP2, CARRIER, Sent, Setup, World, invite};

/// A call that rings at all three servers, and whose node is gone.
fn forked_with(text: &Text, change: impl FnOnce(&mut Setup)) -> (World, Vec<Sent>) {
    let mut w = World::with(|setup| {
        setup.options().parallel = true;
        change(setup);
    });
    let forks = w.send(CARRIER, text).is("INVITE>app1 INVITE>app2 INVITE>app3");
    for fork in &forks {
        w.reply(fork, 180).is("180>carrier");
    }
    w.take_over();
    (w, forks)
}

fn forked() -> (World, Vec<Sent>) {
    forked_with(&invite(), |_| {})
}

/// A call whose node has cancelled the first server, has called the second, and is gone.
fn given_up() -> (World, Sent, Sent) {
    let mut w = World::new();
    let first = w.send(CARRIER, &invite()).one("INVITE>app1");
    w.reply(&first, 100).is("");
    let second = w.wait_ms(20_001).one("100>carrier CANCEL>app1 INVITE>app2");
    w.take_over();
    w.reply(&first, 487).is("ACK>app1");
    (w, first, second)
}

/// RFC 3261 §9.1 and §17.1.1.3.
#[track_caller]
fn assert_follows(request: &Sent, invite: &Sent) {
    assert_eq!(request.branch(), invite.branch());
    assert_eq!(request.request_uri_str(), invite.request_uri_str());
    for name in [HeaderName::From, HeaderName::CallId] {
        assert_eq!(request.header(name), invite.header(name));
    }
    let tag = if request.method() == Some(&Method::Ack) { ";tag=b" } else { "" };
    let to = format!("{}{tag}", invite.header(HeaderName::To).expect("To"));
    assert_eq!(request.header(HeaderName::To), Some(&*to));
}

#[test]
fn a_failure_waits_for_the_other_branches_and_a_2xx_cancels_them() {
    for text in [invite(), invite().to("sip:+4930;npdi@example.com;user=phone")] {
        let (mut w, forks) =
            forked_with(&text, |setup| setup.trunk("app3").domain = Some("three.example".into()));
        assert_follows(&w.reply(&forks[0], 486).one("ACK>app1"), &forks[0]);
        w.reply(&forks[0], 486).is("ACK>app1");
        w.wait_ms(100_000).is("");
        w.reply(&forks[1], 183).is("183>carrier");
        w.wait_ms(100_000).is("");
        let step = w.reply(&forks[1], 200).is("200>carrier CANCEL>app3");
        assert_follows(&step[1], &forks[2]);
        assert!(step[1].header(HeaderName::Reason).is_some_and(|it| it.contains("cause=200")));
        w.reply(&forks[1], 200).is("200>carrier");
        w.reply(&step[1], 200).is("");
        assert_follows(&w.reply(&forks[2], 487).one("ACK>app3"), &forks[2]);
        w.in_dialog(&Dialog::of_caller(&step[0], CARRIER), "ACK", 1).is("ACK>app2");
        w.settle().is("");
    }
}

#[test]
fn every_2xx_passes_and_only_the_first_cancels() {
    let (mut w, forks) = forked();
    w.reply(&forks[1], 200).is("200>carrier CANCEL>app1 CANCEL>app3");
    w.reply(&forks[0], 200).is("200>carrier");
}

#[test]
fn the_best_failure_is_repeated_until_its_ack_once_all_branches_have_ended() {
    let (mut w, forks) = forked();
    w.reply(&forks[0], 500).is("ACK>app1");
    w.reply(&forks[1], 486).is("ACK>app2");
    let failure = w.reply(&forks[2], 503).is("486>carrier ACK>app3").remove(0);
    w.wait_ms(600).is("486>carrier");
    w.send(CARRIER, &invite().ack(&failure)).is("");
    w.settle().is("");
}

#[test]
fn a_6xx_ends_the_call_and_its_other_branches() {
    let (mut w, forks) = forked();
    w.reply(&forks[0], 603).is("603>carrier ACK>app1 CANCEL>app2 CANCEL>app3");
    w.reply(&forks[1], 487).is("ACK>app2");
}

#[test]
fn a_failure_waits_until_timer_c_for_a_branch_that_had_ended_before() {
    let (mut w, forks) = forked();
    w.reply(&forks[1], 486).is("ACK>app2");
    w.wait_ms(179_000).is("");
    w.wait_ms(1_100).is("486>carrier");
}

#[test]
fn a_cancel_gets_its_487_before_and_after_a_failure() {
    let cancel = invite().cancel();
    let (mut w, forks) = forked();
    w.send(CARRIER, &cancel).is("200>carrier CANCEL>app1 CANCEL>app2 CANCEL>app3");
    w.reply(&forks[1], 487).is("487>carrier");
    let (mut w, forks) = forked();
    w.reply(&forks[0], 486).is("ACK>app1");
    let step = w.send(CARRIER, &cancel).is("200>carrier 487>carrier CANCEL>app2 CANCEL>app3");
    w.send(CARRIER, &invite().ack(&step[1])).is("");
    w.reply(&forks[1], 487).is("ACK>app2");
}

#[test]
fn the_487_of_a_target_that_was_given_up_does_not_end_the_call() {
    for (status, ladder) in [(200, "200>carrier"), (486, "486>carrier ACK>app2")] {
        let (mut w, first, second) = given_up();
        w.reply(&second, 180).is("180>carrier");
        w.reply(&first, 487).is("ACK>app1");
        w.reply(&second, status).is(ladder);
    }
    let (mut w, ..) = given_up();
    w.wait_ms(180_100).is("408>carrier");
}

#[test]
fn any_other_failure_of_a_search_in_turn_passes_at_once() {
    let mut w = World::new();
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    w.take_over();
    w.reply(&sent, 486).is("486>carrier");
    assert!(w.core.is_idle());
}

#[test]
fn a_second_takeover_loses_no_call_either() {
    let (mut w, forks) = forked();
    w.reply(&forks[0], 486).is("ACK>app1");
    w.take_over();
    w.reply(&forks[1], 480).is("ACK>app2");
    w.reply(&forks[2], 200).is("200>carrier CANCEL>app1");
}

#[test]
fn a_target_steers_neither_the_cancel_nor_the_response() {
    let (mut w, forks) = forked();
    let forged = forks[0].response(200).with("To: <sip:other@example.com>;tag=b");
    let forged = forged.replace("192.0.2.1:5060;", "192.0.2.1:5060;maddr=10.6.6.6;");
    assert_eq!(w.send(APP1, &forged).one("200>carrier").flow, CARRIER);
    let forged = forks[1].response(200).replace("192.0.2.1:5060;", "192.0.2.1:6379;");
    assert_eq!(w.send(APP2, &forged).one("200>carrier").flow, CARRIER);
}

#[test]
fn one_token_opens_one_call_and_a_full_table_none() {
    let (mut w, forks) = forked();
    for n in 0..10 {
        w.send(APP2, &forks[1].response(486).replace("z9hG4bK1", &format!("z9hG4bK1-{n}")));
    }
    assert!(w.core.is_idle());
    w.configure(|config| config.transactions.max_servers = 1);
    w.send(CARRIER, &invite().numbered(1));
    w.reply(&forks[0], 486).is("486>carrier");
}

#[test]
fn a_487_after_the_answer_of_the_next_target_opens_no_call() {
    let mut w = World::new();
    let first = w.send(CARRIER, &invite()).one("INVITE>app1");
    w.reply(&first, 100).is("");
    let second = w.wait_ms(20_001).one("100>carrier CANCEL>app1 INVITE>app2");
    w.take_over();
    w.reply(&second, 200).is("200>carrier");
    w.reply(&first, 487);
    assert!(w.core.is_idle());
}
