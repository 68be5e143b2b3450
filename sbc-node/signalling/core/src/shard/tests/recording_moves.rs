//! A recording goes on after a transfer, and on the node that takes its call over.

use std::sync::Arc;

use super::audio::{answer, offer};
use super::basic::*;
use super::recorders::*;
use super::recording::{call_id, file, record, to_files};
use super::session::hang_up;
use super::world::*;
use crate::contract::{
    AdoptMode, Command, Control, Gap, Input, RecordingAction, RecordingFailure, RecordingFault,
    ReplicatedCall,
};
use crate::media::Side;
use crate::routing::{MediaSecurity, RecordMode};
use crate::sip::Message;

/// The node `node` records to a file and to the recorder.
fn to_both(node: &str, seed: u8) -> Settings {
    let mut settings = to_recorder(RecordMode::Always);
    let config = Arc::make_mut(&mut settings.calls.recording);
    config.files = true;
    config.node = node.into();
    settings.pbx.record = Some(config.everywhere(RecordMode::Always));
    settings.seed = seed;
    settings
}

/// Gives the last record of a call to another node, ten seconds later.
fn take_over(from: &World, settings: Settings, mode: AdoptMode) -> World {
    // The answer is too old for its 2xx to be repeated.
    let record = ReplicatedCall { answered_ms: 0, ..from.records.last().unwrap().clone() };
    let mut w = settings.begin();
    w.anchor.next_port = 30_100;
    w.ms(10_000);
    w.input(Input::Adopt { record: Box::new(record), mode });
    w
}

/// Replaces the side other than `stays` by +4940777.
fn transfer(w: &mut World, stays: Side) {
    let (near, far) = if stays == Side::A { (Who::A, Who::B) } else { (Who::B, Who::A) };
    let (staying, target) = if stays == Side::A { (SDP_A, SDP_B) } else { (SDP_B, SDP_A) };
    w.control(call_id(w), &Control::Connect { stays, to: "+4940777".into() }).unwrap();
    let invite = w.expect(far, "INVITE sip:+4940777@");
    w.answer(far, &invite, 200, "caroltag", &sdp(target));
    w.expect(far, "ACK");
    let bye = w.expect(far, "BYE");
    w.answer(far, &bye, 200, "", "");
    let again = w.expect(near, "INVITE");
    w.answer(near, &again, 200, "", &sdp(staying));
    w.expect(near, "ACK");
}

fn port_line(invite: &Message) -> String {
    bodies(invite).0.lines().find(|line| line.starts_with("m=")).unwrap().to_owned()
}

#[test]
fn after_a_transfer_the_party_that_stays_keeps_its_stream() {
    let (alice, bob) = ("sip:+4989555@pbx.inside.example", "sip:+4930123@192.0.2.1");
    for (stays, wanted, streams) in [
        (
            Side::A,
            [format!("{alice} 1"), "sip:+4940777@192.0.2.1 2".into(), format!("{bob} left")],
            [[8], [9]],
        ),
        (
            Side::B,
            ["sip:+4940777@10.0.0.1 1".into(), format!("{bob} 2"), format!("{alice} left")],
            [[9], [8]],
        ),
    ] {
        let mut w = to_both("n1", 1).begin();
        let (_, invite) = recorded(&mut w);
        let first_file = file(&w).unwrap().0;
        transfer(&mut w, stays);
        let reinvite = w.expect(Who::C, "INVITE");
        assert_eq!(
            (reinvite.call_id(), port_line(&reinvite)),
            (invite.call_id(), port_line(&invite))
        );
        assert_eq!(senders(&reinvite), wanted);
        assert_eq!(copies(&w), streams, "the copies do not wait for the answer");
        assert_eq!(copy_port(&w, 8), Some(60_000));
        accept(&mut w, &reinvite, SDP_RECORDER);
        assert_ne!(file(&w).unwrap().0, first_file);
        recorder_says(&mut w, &invite, "OPTIONS", 1, "");
        w.expect(Who::C, "200");
        w.input(Input::Command(Command::HangupAll));
        w.expect(Who::C, "BYE");
        for cdr in &w.cdrs {
            let ends: Vec<_> =
                cdr.recordings.iter().map(|part| (part.to_ms.is_some(), part.failure)).collect();
            assert_eq!(ends, [(true, None); 2], "a file and the recorder in each record");
        }
        assert_eq!(w.cdrs.len(), 2);
        w.assert_clean();
    }
}

#[test]
fn a_pause_outlasts_a_transfer_and_a_takeover() {
    let mut w = to_both("n1", 1).begin();
    recorded(&mut w);
    record(&mut w, RecordingAction::Pause).unwrap();
    transfer(&mut w, Side::A);
    let next = take_over(&w, to_both("n2", 2), AdoptMode::Address);
    for w in [&w, &next] {
        assert_eq!((file(w).unwrap().1, copies(w)), (true, [vec![], vec![]]));
    }
}

#[test]
fn with_its_addresses_the_next_node_goes_on_without_a_message() {
    let mut first = to_both("n1", 1).begin();
    let (call, invite) = recorded(&mut first);
    let mut w = take_over(&first, to_both("n2", 2), AdoptMode::Address);
    w.nothing(Who::C);
    assert_eq!((copies(&w), copy_port(&w, 9)), ([vec![8], vec![9]], Some(60_002)));
    assert_eq!(w.anchor.side(9, Side::B).local, first.anchor.side(9, Side::B).local);
    assert!(file(&w).unwrap().0.ends_with("-2.wav"));
    assert_eq!(w.records.last().unwrap().recording.as_ref().unwrap().parts.len(), 4);
    // The ACK was lost with the first node.
    accept(&mut w, &invite, SDP_RECORDER);
    w.nothing(Who::C);
    record(&mut w, RecordingAction::Pause).unwrap();
    let reinvite = w.expect(Who::C, "INVITE");
    assert_eq!((reinvite.call_id(), reinvite.to_tag()), (invite.call_id(), Some("srstag")));
    assert!(reinvite.cseq().unwrap().number > 1_000);
    accept(&mut w, &reinvite, SDP_RECORDER);
    end(&mut w, &call);
    let parts: Vec<_> =
        w.cdrs[0].recordings.iter().map(|part| (&*part.node, part.failure)).collect();
    let lost = ("n1", Some(RecordingFailure::Takeover));
    assert_eq!(parts, [lost, lost, ("n2", None), ("n2", None)]);

    // The first node learns that it has lost the call.
    first.input(Input::Command(Command::Forget(call_id(&first))));
    first.assert_clean();
    first.nothing(Who::C);
}

#[test]
fn without_its_addresses_the_next_node_reinvites_the_recorder() {
    let mut first = to_both("n1", 1).begin();
    let (_, invite) = recorded(&mut first);
    let mut w = take_over(&first, to_both("n2", 2), AdoptMode::Reinvite);
    let reinvite = w.expect(Who::C, "INVITE");
    assert_eq!(reinvite.call_id(), invite.call_id());
    assert_ne!(port_line(&reinvite), port_line(&invite));
    assert_eq!(bodies(&reinvite).1, bodies(&invite).1);
    accept(&mut w, &reinvite, SDP_RECORDER);
    w.nothing(Who::C);
    assert_eq!(copies(&w), [[8], [9]]);
}

#[test]
fn encrypted_copies_wait_for_new_srtp_keys_and_none_is_replicated() {
    let settings = |node, seed| {
        let mut settings = to_both(node, seed);
        settings.two.media_security = Some(MediaSecurity::Sdes);
        settings
    };
    let answer = secured_answer();
    let mut first = settings("n1", 1).begin();
    set_up(&mut first, "", "");
    let invite = first.expect(Who::C, "INVITE");
    accept(&mut first, &invite, &answer);
    assert!(!format!("{:?}", first.records).contains("inline:"));
    let mut w = take_over(&first, settings("n2", 2), AdoptMode::Address);
    assert_eq!((copies(&w), copy_port(&w, 8)), ([vec![], vec![]], None));
    let reinvite = w.expect(Who::C, "INVITE");
    let key =
        |invite| bodies(invite).0.lines().find(|l| l.starts_with("a=crypto")).unwrap().to_owned();
    assert_ne!(key(&reinvite), key(&invite));
    accept(&mut w, &reinvite, &answer);
    assert_eq!(copies(&w), [[8], [9]]);
}

#[test]
fn srtp_keys_offered_before_a_transfer_are_not_used_after_it() {
    let mut settings = to_both("n1", 1);
    settings.two.media_security = Some(MediaSecurity::Sdes);
    let mut w = settings.begin();
    set_up(&mut w, "", "");
    let invite = w.expect(Who::C, "INVITE");
    transfer(&mut w, Side::A);
    accept(&mut w, &invite, &secured_answer());
    assert_eq!(copies(&w), NO_COPIES);
    let reinvite = w.expect(Who::C, "INVITE");
    accept(&mut w, &reinvite, &secured_answer());
    assert_eq!(copies(&w), [[8], [9]]);
}

#[test]
fn a_recorder_that_had_not_answered_gets_a_new_dialog() {
    let mut first = to_both("n1", 1).begin();
    set_up(&mut first, "", "");
    let invite = first.expect(Who::C, "INVITE");
    let mut w = take_over(&first, to_both("n2", 2), AdoptMode::Address);
    assert_ne!(w.expect(Who::C, "INVITE").call_id(), invite.call_id());
}

#[test]
fn a_call_that_cannot_go_on_ends_the_dialog_with_its_recorder() {
    let mut first = to_both("n1", 1).begin();
    recorded(&mut first);
    let mut w = take_over(&first, to_both("n2", 2), AdoptMode::End);
    w.expect(Who::C, "BYE");
    assert_eq!(w.cdrs[0].recordings.len(), 2);
    w.assert_clean();
}

#[test]
fn the_next_node_knows_the_formats_of_the_recorder_or_asks_again() {
    let mut first = to_both("n1", 1).begin();
    let invite = agree_on(&mut first, "9 8", "");
    accept(&mut first, &invite, SDP_RECORDER);
    let mut w = take_over(&first, to_both("n2", 2), AdoptMode::Address);
    w.nothing(Who::C);
    assert_eq!(copy_of_a(&w), "8>8 PCMA/8");

    // Earlier releases wrote no SDP of the recorder, and other metadata.
    let recording = first.records.last_mut().unwrap().recording.as_mut().unwrap();
    recording.recorders[0].leg.sdp_remote = None;
    recording.recorders[0].known ^= 1;
    let mut w = take_over(&first, to_both("n2", 2), AdoptMode::Address);
    assert_eq!(copy_of_a(&w), "9>9 8>8");
    let reinvite = w.expect(Who::C, "INVITE");
    accept(&mut w, &reinvite, SDP_RECORDER);
    assert_eq!(copy_of_a(&w), "8>8 PCMA/8");
}

#[test]
fn the_cdr_has_the_gap_between_two_nodes() {
    let mut first = to_both("n1", 1).begin();
    let (call, _) = recorded(&mut first);
    let recording = first.records.last_mut().unwrap().recording.as_mut().unwrap();
    let began_ms = recording.began_ms;
    recording.note_outage(began_ms + 7_000, began_ms + 8_300);
    let mut w = take_over(&first, to_both("n2", 2), AdoptMode::Address);
    end(&mut w, &call);
    let gap = Gap { at_ms: 7_000, duration_ms: 1_300, fault: Some(RecordingFault::Takeover) };
    let gaps: Vec<_> = w.cdrs[0].recordings.iter().map(|part| &part.gaps[..]).collect();
    assert_eq!(gaps, [&[gap][..], &[gap], &[], &[]]);
}

#[test]
fn a_ringing_call_keeps_the_file_of_its_early_media_on_the_next_node() {
    let settings = |node: &str, seed| {
        let mut settings = to_files(Some(RecordMode::Required));
        Arc::make_mut(&mut settings.calls.recording).node = node.into();
        settings.calls.early_records = true;
        Settings { seed, ..settings }
    };
    for has_early_media in [true, false] {
        let mut first = settings("n1", 1).begin();
        let invite = offer(&mut first, &sdp(SDP_A));
        if has_early_media {
            first.answer(Who::B, &invite, 183, "bobtag", &sdp(SDP_B));
        }
        let mut w = take_over(&first, settings("n2", 2), AdoptMode::Address);
        if !has_early_media {
            w.answer(Who::B, &invite, 183, "bobtag", &sdp(SDP_B));
        }
        let early = file(&w).expect("the next node records before the answer");
        w.forget(Who::A);
        w.forget(Who::B);
        let call = answer(&mut w, invite, &sdp(SDP_B));
        assert_eq!(file(&w), Some(early));
        hang_up(&mut w, &call);
        let parts: Vec<_> =
            w.cdrs[0].recordings.iter().map(|part| (&*part.node, part.failure)).collect();
        let all = [("n1", Some(RecordingFailure::Takeover)), ("n2", None)];
        assert_eq!(parts, all[usize::from(!has_early_media)..]);
    }
}

#[test]
fn the_next_node_gets_beyond_the_cseq_of_all_keepalives() {
    let mut settings = to_both("n1", 1);
    settings.calls.adopt_cseq_step = 10;
    let mut w = settings.begin();
    recorded(&mut w);
    for _ in 0..15 {
        w.until(Who::C);
        let keepalive = w.expect(Who::C, "OPTIONS");
        w.answer(Who::C, &keepalive, 200, "", "");
        let recording = w.records.last().unwrap().recording.as_ref().unwrap();
        let written = recording.recorders[0].leg.dialog.local_seq;
        assert!(keepalive.cseq().unwrap().number < written + 10);
    }
}
