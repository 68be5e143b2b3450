//! The SBC as the end of a leg's media: the codec that it chooses, the bandwidth that it states and obeys,
//! and its own RTCP.

use media_types::OwnRtcp::{self, Always, InUserspace, Never, WithAudio};

use super::audio::*;
use super::basic::UpCall;
use super::negotiation::take_over;
use super::world::*;
use crate::media::AudioCodec::{self, Amr, G722, G729, Opus, Pcma, Pcmu};
use crate::media::{AmrBand, Side};
use crate::routing::AudioPolicy;
use crate::sip::Message;

const DYNAMIC: &str = "a=rtpmap:96 opus/48000/2\na=rtpmap:97 AMR-WB/16000\na=rtpmap:98 AMR/8000\n";

fn transcoding(codec: AudioCodec) -> Settings {
    AmrBand::BOTH.into_iter().for_each(AmrBand::declare_installed);
    let of_b = AudioPolicy { transcode: vec![codec], ..AudioPolicy::default() };
    with_audio(AudioPolicy::default(), of_b)
}

/// A call in which the callee takes the last codec of its offer, and has `of_callee` in its answer.
fn transcoded(w: &mut World, formats_of_a: &str, of_caller: &str, of_callee: &str) -> UpCall {
    let invite = offer(w, &audio(Who::A, formats_of_a, &format!("{of_caller}{DYNAMIC}")));
    let last = formats(&invite).rsplit(' ').next().unwrap().to_owned();
    answer(w, invite, &audio(Who::B, &last, of_callee))
}

fn figures(message: &Message) -> String {
    let body = body(message);
    body.lines().filter_map(|line| line.strip_prefix("b=")).collect::<Vec<_>>().join(" ")
}

fn reports(w: &World) -> [OwnRtcp; 2] {
    Side::BOTH.map(|side| processing(w, side).rtcp)
}

#[test]
fn the_caller_gets_the_cheapest_codec_that_loses_no_quality() {
    for (offered, of_callee, chosen) in [
        ("97 98 8", Pcmu, "8"),
        ("96 9 0", G729, "0"),
        ("18 96 9", Pcma, "9"),
        ("97 98 18", Pcma, "97"),
        ("18 98", Pcma, "18"),
        ("8 97 96", G722, "96"),
        ("8 98 97", G722, "97"),
        ("98 18 8", G722, "8"),
    ] {
        let call = transcoded(&mut transcoding(of_callee).begin(), offered, "", "");
        assert_eq!(formats(&call.ok), chosen, "{offered} to {of_callee:?}");
    }
}

#[test]
fn the_answer_for_ringback_has_the_best_codec_for_those_that_the_called_trunk_names() {
    let mut denying = Settings::new();
    denying.one.codecs.deny = vec!["opus".into()];
    for (mut settings, offered, chosen) in [
        (transcoding(Pcmu), "97 98 8", "8"),
        (transcoding(G729), "97 8 18", "18"),
        (transcoding(G722), "8 97", "97"),
        (denying, "96 9 8", "9"),
        (Settings::new(), "96 8", "96"),
    ] {
        settings.pbx.audio.ringback = Some("ringback".into());
        settings.pbx.takes_reinvites = false;
        let mut w = settings.begin();
        let invite = offer(&mut w, &audio(Who::A, offered, DYNAMIC));
        w.answer(Who::B, &invite, 180, "bobtag", "");
        let early = w.all(Who::A).into_iter().find(|it| !it.body().is_empty()).unwrap();
        assert_eq!(formats(&early), chosen, "{offered}");
    }
}

#[test]
fn a_preference_and_a_lack_of_bandwidth_come_before_the_cost() {
    let mut preferring = transcoding(Pcmu);
    preferring.pbx.codecs.prefer = vec!["G729".into()];
    let mut narrow = transcoding(Pcmu);
    narrow.pbx.max_kbps = Some(50);
    for (settings, lines, chosen) in [
        (preferring, "", "18"),
        (narrow, "", "18"),
        (transcoding(Pcmu), "b=AS:41\n", "18"),
        (transcoding(Pcmu), "b=AS:64\n", "8"),
    ] {
        assert_eq!(formats(&transcoded(&mut settings.begin(), "8 18", lines, "").ok), chosen);
    }
}

#[test]
fn each_leg_is_told_the_bandwidth_of_its_own_codecs() {
    for of_callee in ["", "b=AS:80\n", "b=TIAS:64000\n"] {
        let mut w = transcoding(Pcma).begin();
        let call = transcoded(&mut w, "97", "b=AS:41\nb=RS:600\nb=RR:2000\n", of_callee);
        assert_eq!(figures(&call.invite), "AS:80 RS:600 RR:2000");
        assert_eq!(figures(&call.ok), "AS:41 RS:600 RR:2000");
    }
    let mut settings = Settings::new();
    settings.one.states_bandwidth = true;
    let mut w = settings.begin();
    let invite = offer(&mut w, &audio(Who::A, "18 8", ""));
    assert_eq!(figures(&invite), "AS:80 RS:1000 RR:3000");
    assert_eq!(figures(&answer(&mut w, invite, &audio(Who::B, "8", "b=AS:64\n")).ok), "AS:64");
}

#[test]
fn the_encoder_keeps_to_the_bandwidth_of_its_receiver_also_after_a_takeover() {
    for (lines, mode) in [("", 8), ("b=AS:41\n", 8), ("b=AS:30\n", 2), ("b=TIAS:1000\n", 0)] {
        let mut w = transcoding(Pcma).begin();
        transcoded(&mut w, "97", lines, "");
        for w in [&take_over(transcoding(Pcma), w.records.last().unwrap()), &w] {
            let played = processing(w, Side::A).formats[0].codec;
            assert_eq!(processing(w, Side::B).convert[0].to.codec, played);
            assert!(matches!(played, Amr(format) if format.highest_mode() == mode), "{lines}");
        }
    }
    let asking = "a=fmtp:96 maxaveragebitrate=9000\n";
    for (lines, bit_rate) in
        [("b=AS:80\n", None), ("b=AS:28\n", Some(12_000)), (asking, Some(9_000))]
    {
        let mut w = transcoding(Pcma).begin();
        transcoded(&mut w, "96", lines, "");
        assert_eq!(processing(&w, Side::A).formats[0].codec, Opus);
        assert_eq!(processing(&w, Side::A).opus_bit_rate, bit_rate);
    }
}

#[test]
fn a_transcoded_leg_gets_rtcp_unless_it_declines_that() {
    let mut w = transcoding(Pcma).begin();
    transcoded(&mut w, "18", "", "b=RS:0\nb=RR:0\n");
    assert_eq!(reports(&w), [WithAudio, Never]);
    assert_eq!(reports(&take_over(transcoding(Pcma), w.records.last().unwrap())), reports(&w));
}

#[test]
fn a_relayed_call_gets_rtcp_on_hold_unless_its_keys_pass_from_end_to_end() {
    for (needs_rtcp, key, talking, held) in [
        (false, "", [Never, Never], [InUserspace, InUserspace]),
        (false, KEY, [Never, Never], [Never, Never]),
        (true, KEY, [Never, Always], [InUserspace, Always]),
    ] {
        let of_b = AudioPolicy { needs_rtcp, ..AudioPolicy::default() };
        let mut w = with_audio(AudioPolicy::default(), of_b).begin();
        let sdp = |who, way: &str| audio(who, "3", &format!("{key}a={way}\n"));
        let invite = offer(&mut w, &sdp(Who::A, "sendrecv"));
        let call = answer(&mut w, invite, &sdp(Who::B, "sendrecv"));
        assert_eq!(reports(&w), talking);
        b_offers(&mut w, &call, 1, (&sdp(Who::B, "inactive"), &sdp(Who::A, "inactive")));
        assert_eq!(reports(&w), held);
        b_offers(&mut w, &call, 2, (&sdp(Who::B, "sendrecv"), &sdp(Who::A, "sendrecv")));
        assert_eq!(reports(&w), talking);
    }
}
