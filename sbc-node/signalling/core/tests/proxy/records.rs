//! The CDRs of calls through the proxy.

use sbc_core::contract::{AttemptCause, Cdr, Command, EndCause, EndedBy, Event, Input};

use crate::text::Text;
use crate::world::{CARRIER, OTHER, PHONE, World, invite};

const NO_BYE: EndedBy = EndedBy::Sbc(EndCause::NoBye);

fn world() -> World {
    World::with(|setup| setup.interfaces.iter_mut().for_each(|it| it.proxy_cdrs = true))
}

fn cdrs(w: &mut World) -> Vec<Cdr> {
    let of_event = |event| if let Event::Cdr(cdr) = event { Some(*cdr) } else { None };
    w.events.drain(..).filter_map(of_event).collect()
}

#[track_caller]
fn only_cdr(w: &mut World) -> Cdr {
    let [cdr] = cdrs(w).try_into().expect("one CDR");
    cdr
}

#[test]
fn an_answered_call_is_recorded_until_the_bye_of_either_party() {
    for by in [EndedBy::Caller, EndedBy::Callee] {
        let mut w = world();
        let (caller, callee) = w.call(CARRIER, &invite());
        w.wait_ms(60_000);
        let bye = w
            .in_dialog(if by == EndedBy::Caller { &caller } else { &callee }, "BYE", 2)
            .0
            .remove(0);
        w.wait_ms(100);
        w.reply(&bye, 200);
        let cdr = only_cdr(&mut w);
        assert_eq!((cdr.status, cdr.duration_ms(), cdr.ended_by), (200, 60_000, by));
        assert_eq!((&*cdr.a.trunk, cdr.last_trunk()), ("carrier", Some("app1")));
        assert_eq!(
            (&*cdr.a.call_id, &*cdr.billing.route, &*cdr.billing.number),
            ("call", "in", "bob")
        );
    }
}

#[test]
fn a_bye_that_the_other_party_rejects_ends_no_record() {
    let mut w = world();
    let (caller, _) = w.call(CARRIER, &invite());
    let bye = w.in_dialog(&caller, "BYE", 0).one("BYE>app1");
    w.reply(&bye, 500);
    w.wait_ms(9_000);
    let bye = w.in_dialog(&caller, "BYE", 2).one("BYE>app1");
    w.reply(&bye, 481);
    assert_eq!(only_cdr(&mut w).duration_ms(), 9_000);
}

#[test]
fn a_failed_call_lists_its_attempts_and_a_challenge_has_no_record() {
    let mut w = world();
    let first = w.send(CARRIER, &invite()).one("INVITE>app1");
    let second = w.reply(&first, 503).one("ACK>app1 INVITE>app2");
    w.reply(&second, 486);
    let cdr = only_cdr(&mut w);
    let attempts: Vec<_> = cdr.attempts.iter().map(|it| (&*it.trunk, it.status)).collect();
    assert_eq!((attempts, cdr.ended_by), (vec![("app1", 503), ("app2", 486)], EndedBy::Callee));
    let challenged = w.send(CARRIER, &invite().numbered(1)).one("INVITE>app1");
    w.reply(&challenged, 407);
    assert_eq!(cdrs(&mut w), []);
}

#[test]
fn cancelled_and_refused_calls_are_recorded_but_no_flood_of_strangers() {
    let mut w = world();
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    w.reply(&sent, 180);
    w.send(CARRIER, &invite().cancel());
    w.reply(&sent, 487);
    let cdr = only_cdr(&mut w);
    assert_eq!((cdr.status, cdr.ended_by, cdr.ringing_ms), (487, EndedBy::Caller, Some(0)));
    assert_eq!(cdr.attempts[0].cause, Some(AttemptCause::Cancelled));
    w.send(OTHER, &Text::request("INVITE", OTHER)).is("404>other");
    assert_eq!(only_cdr(&mut w).ended_by, EndedBy::Sbc(EndCause::Refused));
    w.send(PHONE, &Text::request("INVITE", PHONE).with("Max-Forwards: 0")).is("483>phone");
    assert_eq!(cdrs(&mut w), []);
}

#[test]
fn a_call_without_a_bye_is_recorded_until_its_last_request() {
    let mut w = world();
    let (caller, _) = w.call(CARRIER, &invite());
    w.wait_ms(90_000);
    let update = w.in_dialog(&caller, "UPDATE", 2).one("UPDATE>app1");
    w.reply(&update, 200);
    w.wait_ms(12 * 3_600_000 - 1);
    assert_eq!(cdrs(&mut w), []);
    w.wait_ms(1);
    let cdr = only_cdr(&mut w);
    assert_eq!((cdr.ended_by, cdr.duration_ms()), (NO_BYE, 90_000));
}

#[test]
fn a_full_table_a_stop_and_a_route_without_record_route_lose_no_record() {
    let mut w = world();
    w.configure(|config| config.calls.max_calls = 1);
    w.call(CARRIER, &invite().numbered(1));
    w.call(CARRIER, &invite().numbered(2));
    assert_eq!(only_cdr(&mut w).a.call_id, "call-1");
    w.wait_ms(5_000);
    w.input(Input::Command(Command::HangupAll)).is("");
    let stopped = only_cdr(&mut w);
    assert_eq!((&*stopped.a.call_id, stopped.duration_ms()), ("call-2", 5_000));
    w.reload(|setup| setup.options().record_route = false);
    w.call(CARRIER, &invite().numbered(3));
    assert_eq!(only_cdr(&mut w).ended_by, NO_BYE);
}

#[test]
fn a_call_that_goes_on_after_a_failed_bye_gets_a_record_for_the_rest() {
    for (talked_ms, status, rest) in
        [(600_000, 200, vec![600_000]), (600_000, 481, vec![600_000]), (100, 200, vec![])]
    {
        let mut w = world();
        let (caller, callee) = w.call(CARRIER, &invite());
        w.wait_ms(1_000);
        let spoilt = w.in_dialog(&caller, "BYE", 2).one("BYE>app1");
        w.reply(&spoilt, 481);
        assert_eq!(only_cdr(&mut w).duration_ms(), 1_000);
        w.wait_ms(talked_ms);
        let bye = w.in_dialog(&callee, "BYE", 1).one("BYE>carrier");
        w.reply(&bye, status);
        assert_eq!(cdrs(&mut w).iter().map(Cdr::duration_ms).collect::<Vec<_>>(), rest);
    }
}

#[test]
fn the_two_records_of_a_call_bill_no_second_twice() {
    let mut w = world();
    let (caller, callee) = w.call(CARRIER, &invite());
    w.wait_ms(1_200);
    let spoilt = w.in_dialog(&caller, "BYE", 2).one("BYE>app1");
    w.reply(&spoilt, 481);
    w.wait_ms(60_300);
    let bye = w.in_dialog(&callee, "BYE", 1).one("BYE>carrier");
    w.reply(&bye, 200);
    assert_eq!(cdrs(&mut w).iter().map(Cdr::billable_s).collect::<Vec<_>>(), [2, 60]);
}

#[test]
fn an_accepted_bye_after_a_failed_one_ends_the_call_for_good() {
    let mut w = world();
    let (caller, callee) = w.call(CARRIER, &invite());
    for (cseq, status) in [(2, 481), (3, 200)] {
        let bye = w.in_dialog(&caller, "BYE", cseq).one("BYE>app1");
        w.reply(&bye, status);
    }
    w.wait_ms(60_000);
    let late = w.in_dialog(&callee, "BYE", 1).one("BYE>carrier");
    w.reply(&late, 481);
    assert_eq!(cdrs(&mut w).len(), 1);
}
