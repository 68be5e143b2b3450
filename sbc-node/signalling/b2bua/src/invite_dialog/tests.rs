//! The deadlines of a dialog, without a call around it.

use super::*;
use crate::net::{InterfaceId, Target, Transport};

fn dialog() -> InviteDialog {
    InviteDialog::from(Dialog {
        call_id: "c".into(),
        local_tag: "l".into(),
        remote_tag: "r".into(),
        local: "<sip:us@sbc>".into(),
        remote: "<sip:them@peer>".into(),
        local_seq: 5,
        remote_seq: None,
        target: "sip:them@192.0.2.7".into(),
        routes: Vec::new(),
        secure: false,
    })
}

/// A response without a transaction, like the 2xx of another node.
fn response(status: u16) -> InviteResponse {
    let target = Target::new(Transport::Udp, ([192, 0, 2, 7], 5060).into());
    let path = ResponsePath::Direct(Destination::Target { interface: InterfaceId(0), target });
    InviteResponse { status, data: Bytes::new(), path }
}

/// All that becomes due, each with its milliseconds after `start`.
fn run(dialog: &mut InviteDialog, state: DialogState, start: Instant) -> String {
    let mut seen = Vec::new();
    while let Some(now) = dialog.deadline(state) {
        let ms = (now - start).as_millis();
        match dialog.poll(now, state, &TimerConfig::default()) {
            Some(DialogDue::Send(response)) => seen.push(format!("{ms}:{}", response.status)),
            Some(due) => seen.push(format!("{ms}:{due:?}")),
            None => {}
        }
    }
    seen.join(" ")
}

#[test]
fn rfc3262_3_only_one_reliable_response_is_under_way() {
    let now = Instant::now();
    let mut dialog = dialog();
    for status in [180, 183] {
        let rseq = dialog.next_rseq(&"l".into()).unwrap();
        dialog.queue_provisional(rseq, status == 183, response(status), now);
    }
    dialog.poll(now, DialogState::Early, &TimerConfig::default());
    assert_eq!(dialog.prack_received(2), None, "it was not sent yet");
    assert_eq!(dialog.prack_received(1), Some(false));
    assert_eq!(dialog.prack_received(1), None);
    assert_eq!(
        run(&mut dialog, DialogState::Early, now),
        "0:183 500:183 1500:183 3500:183 7500:183 15500:183 31500:183 32000:NoPrack"
    );
}

#[test]
fn the_queue_of_reliable_responses_is_bounded() {
    let mut dialog = dialog();
    for rseq in 1..=4 {
        assert_eq!(dialog.next_rseq(&"l".into()), Some(rseq));
        dialog.queue_provisional(rseq, false, response(180), Instant::now());
    }
    assert_eq!(dialog.next_rseq(&"l".into()), None);
}

#[test]
fn rfc3262_4_a_response_out_of_order_is_dropped() {
    let mut dialog = dialog();
    assert_eq!([7, 7, 9, 8].map(|rseq| dialog.take_rseq(rseq)), [true, false, false, true]);
}

#[test]
fn the_2xx_of_another_node_blocks_nothing_and_needs_no_ack() {
    let now = Instant::now();
    let mut dialog = InviteDialog::restored(&dialog(), 100, None, now);
    let invite = AcceptedInvite { seq: 1, is_initial: true, is_offerless: false };
    dialog.ok_sent(invite, response(200), now, &TimerConfig::default());
    assert!(!dialog.awaits_ack());
    assert_eq!(dialog.deadline(DialogState::Terminated), None);
    assert!(run(&mut dialog, DialogState::Confirmed, now).ends_with(" 31500:200"));
    assert_eq!(dialog.next_seq(), 106);
    assert_eq!([5, 6, 106].map(|seq| dialog.repeated_ack(seq)), [Some(false), Some(false), None]);
    assert_eq!([5, 6].map(|seq| dialog.is_outcome_unknown(seq)), [false, true]);
}

#[test]
fn rfc4028_10_a_failed_refresh_is_repeated_as_long_as_the_session_lasts() {
    let start = Instant::now();
    let timer = ReplicatedSessionTimer { expires_s: 90, we_refresh: true };
    let mut dialog = InviteDialog::restored(&dialog(), 0, Some(timer), start);
    assert_eq!(run(&mut dialog, DialogState::Confirmed, start), "45000:SessionRefresh");
    for (failed_s, next) in [(80, "90000:Refresh"), (90, "90000:RefreshesFailed")] {
        dialog.refresh_failed(start + Duration::from_secs(failed_s));
        assert_eq!(run(&mut dialog, DialogState::Confirmed, start), next);
    }
}
