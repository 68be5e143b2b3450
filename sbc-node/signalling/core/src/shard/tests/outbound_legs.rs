//! A user's call to an outside number stays in its limits when it is parked, fetched or transferred.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_queue_types::Queue;

use super::basic::{SDP_A, sdp};
use super::centre::*;
use super::hoster::*;
use super::world::*;
use crate::guard::{FraudProfile, Guard, GuardConfig, OverLimit, Threshold};
use crate::routing::{CallLimits, CallerLimit, CallsBy};
use crate::sip::{HeaderName, Message, Method};

/// The ways in which user 100 passes its call on.
#[derive(Clone, Copy, Debug)]
enum TransferKind {
    Park,
    ParkAndFetch,
    BlindToOutside,
    AttendedToOutside,
    /// The call is the consultation call of an attended transfer.
    AsTarget,
}

const TRANSFER_KINDS: [TransferKind; 5] = [
    TransferKind::Park,
    TransferKind::ParkAndFetch,
    TransferKind::BlindToOutside,
    TransferKind::AttendedToOutside,
    TransferKind::AsTarget,
];

/// A call of user 100: the INVITE that the carrier has answered, and the 200 that the phone has got.
struct Outbound {
    invite: Message,
    ok: Message,
}

fn begin(settings: Settings) -> Centre {
    let queues = vec![("701", Queue::slot("music".into()))];
    Centre::begin_with(settings, Services { queues, address_group: 1, ..Services::default() })
}

fn carrier_answers(c: &mut Centre) -> Message {
    let is_new = |it: &Message| it.method() == Some(&Method::Invite) && it.to_tag().is_none();
    let invite = received(&c.h.w, Who::A).into_iter().rfind(is_new).unwrap();
    c.h.w.answer(Who::A, &invite, 200, "carrier", &sdp(SDP_A));
    c.settle();
    invite
}

fn calls_out(c: &mut Centre, number: &str) -> Outbound {
    c.dials(A100, number);
    let invite = carrier_answers(c);
    let ok = received(&c.h.w, Who::B).into_iter().rfind(|it| it.status() == Some(200)).unwrap();
    Outbound { invite, ok }
}

fn refers(c: &mut Centre, call: &Outbound, uri: &str) {
    in_dialog(&mut c.h.w, Who::B, &call.ok, "REFER", &format!("Refer-To: <{uri}>\n"));
    c.wait_s(1);
}

fn joins(c: &mut Centre, transferee: &Outbound, target: &Outbound) {
    let (call_id, tag) = (target.ok.call_id().unwrap(), target.ok.to_tag().unwrap());
    let uri = format!("sip:x@a.example?Replaces={call_id}%3Bto-tag%3D{tag}%3Bfrom-tag%3Dphone");
    refers(c, transferee, &uri);
}

fn passes_on(c: &mut Centre, call: &Outbound, kind: TransferKind) {
    match kind {
        TransferKind::Park => refers(c, call, "sip:701@a.example"),
        TransferKind::ParkAndFetch => {
            refers(c, call, "sip:701@a.example");
            assert_eq!(c.dials(A101, "701"), Some(200));
        }
        TransferKind::BlindToOutside => {
            refers(c, call, "sip:+4989222@a.example");
            carrier_answers(c);
        }
        TransferKind::AttendedToOutside => {
            let other = calls_out(c, "+4989222");
            joins(c, call, &other);
        }
        TransferKind::AsTarget => {
            let other = calls_out(c, "+4989222");
            joins(c, &other, call);
        }
    }
    c.wait_s(1);
    let has_left = !c.got(Who::B, call.ok.call_id().unwrap(), "BYE").is_empty();
    assert!(has_left && is_up(c, &call.invite), "{kind:?}\n{}", c.h.w.ladder);
}

fn is_up(c: &Centre, invite: &Message) -> bool {
    c.got(Who::A, invite.call_id().unwrap(), "BYE").is_empty()
}

fn carrier_hangs_up(c: &mut Centre, invite: &Message) {
    let text = format!(
        "BYE {} SIP/2.0\nVia: SIP/2.0/UDP {};branch={}\nMax-Forwards: 70\n\
         From: {};tag=carrier\nTo: {}\nCall-ID: {}\nCSeq: 1 BYE\n",
        invite.contact().unwrap().unwrap().uri_str,
        Who::A.addr(),
        c.h.w.branch(),
        invite.header(HeaderName::To).unwrap(),
        invite.header(HeaderName::From).unwrap(),
        invite.call_id().unwrap(),
    );
    c.h.w.says(Who::A, &text);
    c.wait_s(1);
}

/// Whether a further call of user 100 to +1 reaches the carrier.
fn may_call_again(c: &mut Centre) -> bool {
    c.h.w.ms(5);
    let before = received(&c.h.w, Who::A).len();
    c.dials(A100, "+1212999");
    received(&c.h.w, Who::A).len() > before
}

fn with_prefix_limit(max_calls: u32) -> Settings {
    let mut settings = hoster();
    settings.admission.callers.push(CallerLimit {
        name: "abroad".into(),
        by: CallsBy::Prefix(vec!["+1".into()]),
        limits: CallLimits { max_calls: Some(max_calls), max_cps: None },
        over: OverLimit::Forbidden,
        retry_after_s: 1,
    });
    settings
}

#[test]
fn the_leg_counts_once_in_the_limit_of_its_prefix_until_it_ends() {
    for kind in TRANSFER_KINDS {
        for (is_moved, max_calls) in [(false, 1), (true, 1), (false, 2), (true, 2)] {
            let mut c = begin(with_prefix_limit(max_calls));
            let call = calls_out(&mut c, "+1212555");
            passes_on(&mut c, &call, kind);
            if is_moved {
                c.moves();
            }
            assert_eq!(may_call_again(&mut c), max_calls == 2, "{kind:?} {is_moved}");
            carrier_hangs_up(&mut c, &call.invite);
            assert!(may_call_again(&mut c), "{kind:?} {is_moved}\n{}", c.h.w.ladder);
        }
    }
}

#[test]
fn the_leg_counts_in_the_fraud_profile_of_its_caller_until_it_ends() {
    for kind in TRANSFER_KINDS {
        let concurrent = Threshold { warning: None, critical: Some(2) };
        let prefixes = vec!["+1".into()];
        let fraud = vec![FraudProfile { block: true, prefixes, concurrent, ..Default::default() }];
        let guard = Guard::new(GuardConfig { fraud, ..GuardConfig::default() }, Instant::now());
        let mut c = begin(Settings { guard: Some(Arc::new(guard)), ..hoster() });
        let call = calls_out(&mut c, "+1212555");
        passes_on(&mut c, &call, kind);
        assert!(!may_call_again(&mut c), "{kind:?}");
        carrier_hangs_up(&mut c, &call.invite);
        assert!(may_call_again(&mut c), "{kind:?}\n{}", c.h.w.ladder);
    }
}

fn with_a_minute_for_phones() -> Settings {
    let mut settings = hoster();
    settings.one.max_duration = Some(Duration::from_secs(60));
    settings
}

#[test]
fn the_leg_keeps_the_max_duration_of_its_caller_unless_it_is_an_emergency_call() {
    for kind in TRANSFER_KINDS {
        for (is_moved, is_emergency) in [(false, false), (true, false), (false, true)] {
            let mut settings = with_a_minute_for_phones();
            if is_emergency {
                settings.admission.emergency = vec!["+1212555".into()];
            }
            let mut c = begin(settings);
            let call = calls_out(&mut c, "+1212555");
            let answered_ms = c.now_ms();
            c.wait_s(20);
            passes_on(&mut c, &call, kind);
            if is_moved {
                c.moves();
            }
            c.wait_s((answered_ms + 59_000 - c.now_ms()) / 1_000);
            assert!(is_up(&c, &call.invite), "{kind:?}");
            c.wait_s(if is_emergency { 40 } else { 2 });
            assert_eq!(is_up(&c, &call.invite), is_emergency, "{kind:?}\n{}", c.h.w.ladder);
        }
    }
}

#[test]
fn the_outside_target_of_a_blind_transfer_has_the_max_duration_of_the_transferor() {
    let mut c = begin(with_a_minute_for_phones());
    let caller = c.caller("100");
    let invite = c.takes(A100, &caller);
    c.wait_s(20);
    A100.refers(&mut c.h.w, &invite, "sip:+1212555@a.example");
    c.wait_s(1);
    let target = carrier_answers(&mut c);
    c.wait_s(59);
    assert!(is_up(&c, &target));
    c.wait_s(2);
    assert!(!is_up(&c, &target), "{}", c.h.w.ladder);
}
