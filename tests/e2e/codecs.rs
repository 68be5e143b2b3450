//! Calls between sides that share no codec or no DTMF mode, and the MOS of calls. Audio is compared
//! by its frequency.

pub(crate) mod dtmf;
pub(crate) mod ear;
mod fax;
mod handset;
pub(crate) mod lines;
mod peers;
pub(crate) mod softphone;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use media_types::AudioCodec::{self, G722, G729, Opus, Pcma};
use sbc_tests::three::{Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::Value;

use self::lines::{ANY_CODEC, CALLEE_HZ, CALLER_HZ, Call, Lines};
use self::softphone::Softphone;

pub(crate) const LONG: Duration = Duration::from_secs(40);

/// Asserts that a CDR names the transcoding of each side.
#[track_caller]
fn assert_transcoded(record: &Value, [caller, callee]: [AudioCodec; 2]) {
    let stream = &record["media"][0];
    let (caller, callee) = (caller.name(), callee.name());
    assert_eq!(stream["a"]["converted"], format!("{caller} to {callee}"), "{record}");
    assert_eq!(stream["b"]["converted"], format!("{callee} to {caller}"), "{record}");
}

/// Asserts that a phone has received one stream, whose timestamps count 20 ms for each sequence
/// number at the clock of its codec.
#[track_caller]
fn assert_even(phone: &Softphone, codec: AudioCodec) {
    let headers = phone.handset.state().headers.clone();
    for pair in headers.windows(2) {
        let packets = i32::from(pair[1].sequence.wrapping_sub(pair[0].sequence).cast_signed());
        let ticks = pair[1].timestamp.wrapping_sub(pair[0].timestamp).cast_signed();
        assert_eq!(ticks, packets * codec.clock_hz().cast_signed() / 50, "{codec:?}: {pair:?}");
        assert_eq!(pair[0].ssrc, pair[1].ssrc);
    }
}

#[test]
fn each_codec_calls_each_other_one_and_both_sides_hear_an_even_stream() {
    if !can_make_namespaces("pairs of codecs") {
        return;
    }
    let lines = Lines::new(&[["", ANY_CODEC]; 4]);
    let mut ended = 0;
    for from in AudioCodec::BUILT_IN {
        let others = AudioCodec::BUILT_IN.into_iter().filter(|to| *to != from).enumerate();
        let calls: Vec<_> =
            others.map(|(line, to)| (to, lines.phones(line, [from, to]).connect())).collect();
        for (to, mut call) in calls {
            call.caller.handset.wait_heard(0, CALLEE_HZ);
            call.callee.handset.wait_heard(0, CALLER_HZ);
            call.end();
            assert_even(&call.caller, from);
            assert_even(&call.callee, to);
            assert_transcoded(&lines.record(ended), [from, to]);
            ended += 1;
        }
    }
    assert_eq!(lines.node().metric("sbc_media_bad_payloads", ""), 0);
    lines.bed.finish();
}

#[test]
fn a_shared_codec_is_not_transcoded_and_a_transcoded_call_survives_hold() {
    if !can_make_namespaces("shared codec") {
        return;
    }
    let lines = Lines::new(&[["", ANY_CODEC]; 2]);
    let mut shared = lines.phones(0, [G722, G722]).connect();
    shared.wait_both_hear();
    lines.wait_in_kernel(0);
    shared.end();
    assert_eq!(lines.record(0)["media"][0]["a"]["converted"], Value::Null);

    // The caller's trunk has no `transcode`, and still keeps its codec in the callee's offers.
    let mut call = lines.phones(1, [G729, Opus]).connect();
    call.change_by_callee("sendonly");
    call.change_by_callee("sendrecv");
    call.wait_both_hear();
    call.end();
    assert_transcoded(&lines.record(1), [G729, Opus]);
    lines.bed.finish();
}

#[test]
fn a_transcoded_call_goes_on_without_a_jump_when_its_node_is_killed() {
    if !can_make_namespaces("transcoded call after a failover") {
        return;
    }
    let edit = |_: &Path, config: String| {
        let inside = "name = \"inside\"\n";
        config.replacen(inside, &format!("{inside}{ANY_CODEC}\n"), 1)
    };
    let mut three = Three::with(Plan { edit, ..Plan::default() });
    let owner = three.holder();
    let phone = |ns, network, codec, hz| {
        let [own, sbc] = [10, 100].map(|host| SocketAddr::from(([10, network, 0, host], 5_060)));
        Softphone::new(&three.net.ns(ns), own, sbc, codec, hz)
    };
    let caller = phone("out", 1, Opus, CALLER_HZ);
    let callee = phone("in", 2, G729, CALLEE_HZ);
    let mut call = Call { caller, callee }.connect();
    call.wait_both_hear();
    three.node(owner).wait_committed();

    three.kill(owner);
    let next = three.survivor(owner);
    three.wait_carried(&[next], 1);
    call.wait_both_hear();
    call.end();
    assert_even(&call.caller, Opus);
    assert_even(&call.callee, G729);
    assert_transcoded(&three.node(next).wait_cdrs(1)[0], [Opus, G729]);
}

/// The caller loses every fifth packet, for which the E-model gives a MOS of 2.6.
#[test]
fn calls_without_rtcp_have_a_mos_in_the_kernel_and_when_transcoded() {
    if !can_make_namespaces("scores") {
        return;
    }
    let lines = Lines::new(&[["", ""], ["", ANY_CODEC]]);
    for (line, codecs) in [[Pcma, Pcma], [Pcma, G722]].into_iter().enumerate() {
        let mut call = lines.phones(line, codecs).connect();
        if line == 0 {
            lines.wait_in_kernel(line);
        }
        // Continue until most of the call had loss, however long the set-up took.
        let packets = || call.caller.handset.frames().len();
        let before = packets();
        call.caller.handset.state().lose_every = Some(5);
        let enough = || (packets() > 150.max(3 * before)).then_some(());
        wait_for("three seconds of audio", LONG, enough);
        call.end();
        let record = lines.record(line);
        let score = |side: &str, name: &str| {
            let score = record["media"][0][side][name].as_f64();
            score.unwrap_or_else(|| panic!("no {name} of {side} in {record}"))
        };
        assert!((1.0..3.7).contains(&score("a", "mos_worst")), "{record}");
        assert!(score("a", "mos") < score("b", "mos") && score("b", "mos") <= 4.41, "{record}");
        assert_eq!(record["media"][0]["a"]["round_trip_ms"], Value::Null);
    }
    lines.bed.finish();
}
