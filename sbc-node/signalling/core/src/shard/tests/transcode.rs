//! Calls between sides that share no codec.

use super::audio::*;
use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::contract::{AdoptMode, Input, MediaReport, ShardCore};
use crate::media::AudioCodec::{self, G722, G729, Opus, Pcma, Pcmu};
use crate::media::{Interval, Keys, Mos, Processing, Side};
use crate::routing::{AudioPolicy, FaxMode, MediaSecurity};

fn settings(transcode: &[AudioCodec]) -> Settings {
    let of_b = AudioPolicy { transcode: transcode.to_vec(), ..AudioPolicy::default() };
    with_audio(AudioPolicy::default(), of_b)
}

/// A has only Opus, B only G.729.
fn transcoded(w: &mut World) -> UpCall {
    let invite = offer(w, &audio(Who::A, "96 101", &format!("{OPUS}{EVENTS}")));
    answer(w, invite, &audio(Who::B, "18 101", EVENTS))
}

#[test]
fn sides_without_a_common_codec_each_get_their_own() {
    let mut w = settings(&[Pcma, G729]).begin();
    let call = transcoded(&mut w);
    assert_eq!(formats(&call.invite), "96 8 18 101");
    assert!(body(&call.invite).contains("a=fmtp:18 annexb=no\n"));
    assert_eq!(formats(&call.ok), "96 101");
    assert!(body(&call.ok).contains("a=fmtp:96 useinbandfec=1;maxplaybackrate=8000"));
    assert_eq!(transcodings(&w), [[(96, 18)], [(18, 96)]]);
    hang_up(&mut w, &call);
    let media = w.cdrs[0].media[0];
    assert_eq!(media.a.converted.unwrap().to_string(), "opus to G729");
    assert_eq!(media.b.converted.unwrap().to_string(), "G729 to opus");
}

#[test]
fn every_pair_of_codecs_is_transcoded_only_if_it_differs() {
    let line = |codec: AudioCodec| codec.static_payload_type().unwrap_or(96);
    for (of_a, of_b) in
        AudioCodec::BUILT_IN.into_iter().flat_map(|a| AudioCodec::BUILT_IN.map(|b| (a, b)))
    {
        let mut w = settings(&AudioCodec::BUILT_IN).begin();
        let invite = offer(&mut w, &audio(Who::A, &line(of_a).to_string(), OPUS));
        let offered = crate::sdp::Sdp::parse(invite.body()).unwrap().into_owned();
        let codecs = offered.media()[0].codecs();
        let chosen = codecs.iter().find(|codec| codec.audio_codec() == Some(of_b)).unwrap().payload;
        let map = OPUS.replace("96", if of_b == Opus && chosen != 96 { "111" } else { "96" });
        let call = answer(&mut w, invite, &audio(Who::B, &chosen.to_string(), &map));
        assert_eq!(formats(&call.ok), line(of_a).to_string());
        let expected = match of_a == of_b {
            true => [vec![], vec![]],
            false => [vec![(line(of_a), chosen)], vec![(chosen, line(of_a))]],
        };
        assert_eq!(transcodings(&w), expected, "{of_a:?} and {of_b:?}");
    }
}

#[test]
fn a_common_codec_wins_and_added_ones_do_not_reach_the_caller() {
    let mut settings = settings(&[G729, G722]);
    settings.one.codecs.prefer = vec!["G729".into()];
    let mut w = settings.begin();
    let invite = offer(&mut w, &audio(Who::A, "8 101", EVENTS));
    assert_eq!(formats(&invite), "8 18 9 101", "whatever the trunk prefers");
    let call = answer(&mut w, invite, &audio(Who::B, "8 18 101", EVENTS));
    assert_eq!(formats(&call.ok), "8 101");
    assert_eq!(transcodings(&w), [vec![], vec![(18, 8)]], "the callee may send both");
}

#[test]
fn a_callee_that_prefers_an_added_codec_is_understood() {
    let mut w = settings(&[G729]).begin();
    let invite = offer(&mut w, &audio(Who::A, "8", ""));
    let call = answer(&mut w, invite, &audio(Who::B, "18 8", ""));
    assert_eq!(formats(&call.ok), "8");
    assert_eq!(transcodings(&w), [vec![], vec![(18, 8)]]);
}

#[test]
fn a_codec_that_the_callers_trunk_denies_is_not_answered() {
    let mut settings = settings(&[Pcmu]);
    settings.pbx.codecs.deny = vec!["PCMU".into()];
    let mut w = settings.begin();
    let invite = offer(&mut w, &audio(Who::A, "0 8", ""));
    let call = answer(&mut w, invite, &audio(Who::B, "0", ""));
    assert_eq!(formats(&call.ok), "8");
    assert_eq!(transcodings(&w), [[(8, 0)], [(0, 8)]]);
}

#[test]
fn nothing_is_added_to_an_offer_that_cannot_be_transcoded() {
    let mut w = settings(&[Pcma]).begin();
    let invite = offer(&mut w, &audio(Who::A, "97", "a=rtpmap:97 iLBC/8000\n"));
    assert_eq!(formats(&invite), "97");
}

#[test]
fn transcoding_ends_and_begins_with_new_offers_of_either_side() {
    let mut w = settings(&[G729]).begin();
    let call = transcoded(&mut w);
    // A's trunk has no `transcode`, and A keeps its codec and its payload type all the same.
    let of_a = audio(Who::A, "96", OPUS);
    let (invite, ok) = b_offers(&mut w, &call, 1, (&audio(Who::B, "8", "a=sendonly\n"), &of_a));
    assert_eq!((formats(&invite), formats(&ok)), ("8 96".into(), "8".into()));
    assert_eq!(transcodings(&w), [[(96, 8)], [(8, 96)]]);
    b_offers(&mut w, &call, 2, (&audio(Who::B, "96", OPUS), &of_a));
    assert_eq!(transcodings(&w), [[], []]);
    hang_up(&mut w, &call);
}

#[test]
fn rfc3264_8_an_open_or_refused_offer_changes_no_transcoding() {
    let mut w = settings(&[G729]).begin();
    let call = transcoded(&mut w);
    let before = transcodings(&w);
    w.b_sends(&call.invite, "bobtag", "INVITE", 1, &audio(Who::B, "0", ""));
    let invite = w.expect(Who::A, "INVITE");
    let listen = crate::contract::Control::Prompt(Side::A, crate::contract::Prompt::Listen);
    assert_eq!(w.control(call_id(&w), &listen), Ok(()));
    assert_eq!(transcodings(&w), before);
    w.answer(Who::A, &invite, 488, "", "");
    assert_eq!(transcodings(&w), before);
}

#[test]
fn a_fax_ends_transcoding() {
    let mut w = settings(&[G729]).begin();
    let call = transcoded(&mut w);
    let fax = |who| audio(who, "t38", "").replace("audio 40000 RTP/AVP", "image 40000 udptl");
    b_offers(&mut w, &call, 1, (&fax(Who::B), &fax(Who::A)));
    assert_eq!(Side::BOTH.map(|side| processing(&w, side)), <[Processing; 2]>::default());
}

/// A's offer of T.38 in a call whose side B has only G.711. Returns the offer as B gets it.
fn t38_offered(w: &mut World, call: &UpCall) -> crate::sip::Message {
    let t38 = audio(Who::A, "t38", "a=T38MaxBitRate:33600\na=T38FaxMaxDatagram:200\n");
    let t38 = t38.replace("audio 40000 RTP/AVP", "image 40000 udptl");
    w.a_sends(&call.ok, "INVITE", 102, &t38);
    w.expect(Who::B, "INVITE")
}

fn without_t38() -> World {
    let of_b = AudioPolicy { fax: FaxMode::G711, ..AudioPolicy::default() };
    with_audio(AudioPolicy::default(), of_b).begin()
}

#[test]
fn t38_reaches_a_trunk_without_it_as_g711_until_the_call_is_audio_again() {
    let mut w = without_t38();
    let call = set_up(&mut w, "", "");
    let invite = t38_offered(&mut w, &call);
    assert!(body(&invite).contains(" RTP/AVP 8 0\n") && !body(&invite).contains("T38"));
    w.answer(Who::B, &invite, 200, "", &audio(Who::B, "0", ""));
    let ok = body(&w.expect(Who::A, "200"));
    assert!(ok.contains(" udptl t38\n") && ok.contains("a=T38MaxBitRate:9600\n"), "{ok}");
    w.a_sends(&call.ok, "ACK", 102, "");
    w.expect(Who::B, "ACK");
    let t38 = media_types::T38 { max_bit_rate: 9_600, max_datagram: 200 };
    assert_eq!(processing(&w, Side::A).t38, Some(t38));
    assert_eq!(processing(&w, Side::B).formats[0].codec, Pcmu);
    assert!(
        sbc_b2bua::standby_settings(w.records.last().unwrap())[0].converts(),
        "not for the standby kernel"
    );

    b_offers(&mut w, &call, 1, (&sdp(SDP_B), &sdp(SDP_A)));
    assert_eq!(processing(&w, Side::A).t38, None);
    hang_up(&mut w, &call);
}

#[test]
fn without_a_gateway_t38_crosses_as_it_is() {
    let mut w = without_t38();
    let call = set_up(&mut w, "", "");
    w.anchor.can_transcode = false;
    assert_eq!(formats(&t38_offered(&mut w, &call)), "t38");
}

#[test]
fn early_media_is_transcoded_too() {
    let mut w = settings(&[G729]).begin();
    let invite = offer(&mut w, &audio(Who::A, "8", ""));
    w.answer(Who::B, &invite, 183, "bobtag", &audio(Who::B, "18", ""));
    assert_eq!(formats(&w.expect(Who::A, "183")), "8");
    assert_eq!(transcodings(&w), [[(8, 18)], [(18, 8)]]);
}

#[test]
fn at_the_limit_the_next_trunk_is_tried_or_the_caller_learns_why() {
    let mut settings = settings(&[G729]);
    settings.one.codecs.allow = vec!["G729".into()];
    let mut w = settings.begin();
    w.anchor.can_transcode = false;
    w.a_invites(&audio(Who::A, "8", ""));
    w.nothing(Who::B);
    assert_eq!(formats(&w.expect(Who::C, "INVITE")), "8");
    assert_eq!(w.core.stats().transcoding_limited, 1);

    let mut settings = self::settings(&[G729]);
    settings.one.codecs.allow = vec!["G729".into()];
    settings.two.enabled = false;
    let mut w = settings.begin();
    w.anchor.can_transcode = false;
    w.a_invites(&audio(Who::A, "8", ""));
    let refusal = w.expect(Who::A, "488");
    assert!(refusal.as_bytes().starts_with(b"SIP/2.0 488 Transcoding Limit"));
}

#[test]
fn sdes_ends_at_the_sbc_unless_a_trunk_forbids_it() {
    let mut w = settings(&[G729]).begin();
    let invite = offer(&mut w, &audio(Who::A, "8", KEY));
    assert!(body(&invite).contains("RTP/SAVP 8 18") && !body(&invite).contains(KEY));
    answer(&mut w, invite, &audio(Who::B, "18", &KEY.replace("d0Rm", "AAAA")));
    assert!(matches!(w.anchor.side(0, Side::A).protection.keys, Keys::Sdes(_)));
    assert_eq!(transcodings(&w), [[(8, 18)], [(18, 8)]]);

    let mut settings = settings(&[G729]);
    settings.one.media_security = Some(MediaSecurity::EndToEnd);
    let invite = offer(&mut settings.begin(), &audio(Who::A, "8", KEY));
    assert_eq!(formats(&invite), "8");
}

#[test]
fn the_next_node_transcodes_alike_and_notes_the_takeover() {
    let mut w = settings(&[G729]).begin();
    let call = transcoded(&mut w);
    let before = Side::BOTH.map(|side| processing(&w, side));
    let record = w.records[0].clone();
    let prepared = sbc_b2bua::standby_settings(&record).remove(0).processings;
    assert_eq!(prepared.map(|side| side.convert), before.clone().map(|side| side.convert));

    let mut w = Settings { seed: 2, ..settings(&[G729]) }.begin();
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    assert_eq!(Side::BOTH.map(|side| processing(&w, side)), before);
    w.forget(Who::A);
    hang_up(&mut w, &call);
    assert_eq!(w.cdrs[0].billing.takeovers, [1_000_000]);
}

#[test]
fn the_relay_gets_no_processing_for_a_plain_call_and_its_mos_names_the_trunk() {
    let mut w = World::new();
    set_up(&mut w, "", "");
    assert_eq!(processing(&w, Side::A), Processing::default());
    assert_eq!(sbc_b2bua::standby_settings(&w.records[0]), [Default::default()]);
    let interval = Interval { at_ms: 1, loss: 0, jitter_us: 0, round_trip_ms: None, mos: Mos(300) };
    report(&mut w, MediaReport::Quality([None, Some(interval)]));
    assert_eq!(w.mos_reports, [("one".into(), Mos(300))]);

    let record = Box::new(w.records[0].clone());
    let mut w = Settings { seed: 2, ..Settings::new() }.begin();
    w.input(Input::Adopt { record, mode: AdoptMode::Address });
    assert_eq!(processing(&w, Side::A), Processing::default(), "nor on the next node");
}

#[test]
fn the_cdr_has_the_counters_of_the_nodes_before_two_takeovers() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    let tally = crate::media::Tally { packets: 500, bytes: 86_000, lost: 3, ..Default::default() };
    w.anchor.side_mut(0, Side::A).tally = tally;
    for seed in [2, 3] {
        report(&mut w, MediaReport::Quality([None, None]));
        let record = Box::new(w.records.last().unwrap().clone());
        w = Settings { seed, ..Settings::new() }.begin();
        w.input(Input::Adopt { record, mode: AdoptMode::Address });
    }
    w.forget(Who::A);
    hang_up(&mut w, &call);
    assert_eq!(w.cdrs[0].media[0].a.tally(), Some(tally));
}
