//! Each leg has its own negotiation: changes are absorbed or offered on, and a leg remembers.

use super::audio::*;
use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::contract::{AdoptMode, Input, ReplicatedCall};
use crate::media::AudioCodec::Pcma;
use crate::media::{Keys, Processing, Protection, Side};
use crate::routing::{AudioPolicy, FaxMode, MediaSecurity, Transfers};
use crate::sip::Message;

fn is_in_kernel(w: &World) -> bool {
    let is_plain = |side| w.anchor.side(0, side).protection == Protection::default();
    Side::BOTH.into_iter().all(is_plain) && transcodings(w) == [[], []]
}

fn version(message: &Message) -> u64 {
    crate::sdp::Sdp::parse(message.body()).unwrap().origin().unwrap().version.parse().unwrap()
}

/// An `a=crypto` line whose key begins with `name`, four characters.
fn key(name: &str) -> String {
    KEY.replace("d0Rm", name)
}

/// The key that the relay expects from a side, if it decrypts.
fn key_from(w: &World, side: Side) -> Option<String> {
    let Keys::Sdes(keys) = w.anchor.side(0, side).protection.keys else { return None };
    Some(data_encoding::BASE64.encode(keys.theirs.expose())[..4].to_owned())
}

fn transcoding() -> Settings {
    with_audio(AudioPolicy::default(), AudioPolicy { transcode: vec![Pcma], ..Default::default() })
}

fn call(w: &mut World, of_a: &str, of_b: &str) -> UpCall {
    let invite = offer(w, of_a);
    answer(w, invite, of_b)
}

/// A call whose leg B the SBC refreshes by re-INVITE.
fn refreshed_call(w: &mut World, of_a: &str, of_b: &str) -> UpCall {
    call(w, of_a, &format!("Require: timer\nSession-Expires: 200;refresher=uac\n{of_b}"))
}

/// `who` has a re-INVITE from the SBC, and answers it.
fn reinvited(w: &mut World, who: Who, answer: &str) -> Message {
    let invite = w.expect(who, "INVITE");
    let interval = if who == Who::B { 200 } else { 1800 };
    w.answer(
        who,
        &invite,
        200,
        "",
        &format!("Session-Expires: {interval};refresher=uac\n{answer}"),
    );
    w.expect(who, "ACK");
    invite
}

fn refresh(w: &mut World, answer: &str) -> Message {
    w.until(Who::B);
    reinvited(w, Who::B, answer)
}

fn is_quiet(w: &mut World) {
    w.ms(20_000);
    w.nothing(Who::A);
    w.nothing(Who::B);
}

pub(super) fn take_over(settings: Settings, record: &ReplicatedCall) -> World {
    let mut w = Settings { seed: 2, ..settings }.begin();
    w.input(Input::Adopt { record: Box::new(record.clone()), mode: AdoptMode::Address });
    w
}

#[test]
fn rfc3264_6_1_every_codec_of_an_answer_may_arrive() {
    for answered in ["0 8", "8 0"] {
        let mut w = transcoding().begin();
        let call = call(&mut w, &audio(Who::A, "0", ""), &audio(Who::B, answered, ""));
        assert_eq!(formats(&call.ok), "0");
        assert_eq!(transcodings(&w), [vec![], vec![(8, 0)]], "{answered}");
        hang_up(&mut w, &call);
        assert_eq!(w.cdrs[0].media[0].b.converted.is_some(), answered == "8 0");
    }
}

#[test]
fn a_peer_may_turn_to_a_codec_that_the_sbc_has_added() {
    let mut w = transcoding().begin();
    let of_a = audio(Who::A, "0", "");
    let call = call(&mut w, &of_a, &audio(Who::B, "0", ""));
    assert!(is_in_kernel(&w));
    let (invite, ok) = b_offers(&mut w, &call, 1, (&audio(Who::B, "8", ""), &of_a));
    assert_eq!((formats(&invite), formats(&ok)), ("8 0".into(), "8".into()));
    assert_eq!(transcodings(&w), [[(0, 8)], [(8, 0)]]);
    b_offers(&mut w, &call, 2, (&audio(Who::B, "0", ""), &of_a));
    assert!(is_in_kernel(&w));
}

#[test]
fn an_answer_cannot_bring_back_a_codec_that_a_trunk_denies() {
    let mut settings = Settings::new();
    settings.one.codecs.deny = vec!["PCMU".into()];
    let mut w = settings.begin();
    let call = call(&mut w, &audio(Who::A, "0 8", ""), &audio(Who::B, "8 0", ""));
    assert_eq!(formats(&call.ok), "8");
}

#[test]
fn the_packet_time_of_a_peer_reaches_the_relay() {
    let mut w = transcoding().begin();
    call(&mut w, &audio(Who::A, "0", "a=ptime:20.0\n"), &audio(Who::B, "8", "a=ptime:30\n"));
    assert_eq!(Side::BOTH.map(|side| processing(&w, side).packet_ms), [Some(20), Some(30)]);
}

#[test]
fn a_new_codec_in_the_answer_to_a_refresh_is_absorbed_where_a_trunk_transcodes() {
    let mut w = transcoding().begin();
    refreshed_call(&mut w, &audio(Who::A, "0", ""), &audio(Who::B, "0", ""));
    refresh(&mut w, &audio(Who::B, "8", ""));
    assert_eq!(transcodings(&w), [[(0, 8)], [(8, 0)]]);
    is_quiet(&mut w);
}

#[test]
fn a_new_codec_in_the_answer_to_a_refresh_is_offered_to_the_other_leg() {
    for (chosen, converted) in [("0", [vec![], vec![]]), ("8", [vec![(8, 0)], vec![(0, 8)]])] {
        let mut w = World::new();
        let call = refreshed_call(&mut w, &audio(Who::A, "8 0", ""), &audio(Who::B, "8", ""));
        refresh(&mut w, &audio(Who::B, "0", ""));
        let invite = reinvited(&mut w, Who::A, &audio(Who::A, chosen, ""));
        assert_eq!((formats(&invite), version(&invite)), ("0 8".into(), version(&call.ok) + 1));
        if chosen == "8" {
            // A has had PCMU, so B gets one chance to return to PCMA.
            reinvited(&mut w, Who::B, &audio(Who::B, "0", "a=sendrecv\n"));
        }
        assert_eq!(transcodings(&w), converted);
        is_quiet(&mut w);
    }
}

#[test]
fn the_relay_absorbs_a_change_that_the_other_leg_refuses() {
    let mut w = World::new();
    refreshed_call(&mut w, &audio(Who::A, "8 0", ""), &audio(Who::B, "8 0", ""));
    refresh(&mut w, &audio(Who::B, "8", ""));
    let invite = w.expect(Who::A, "INVITE");
    w.answer(Who::A, &invite, 488, "", "");
    w.expect(Who::A, "ACK");
    assert_eq!(transcodings(&w), [vec![(0, 8)], vec![]]);
    is_quiet(&mut w);
}

#[test]
fn rfc3264_10_2_a_leg_with_more_codecs_than_the_other_is_offered_fewer() {
    for (first, then, who) in [("8 0", "8", Who::A), ("8", "8 0", Who::B)] {
        let mut w = World::new();
        refreshed_call(&mut w, &audio(Who::A, "8 0", ""), &audio(Who::B, first, ""));
        refresh(&mut w, &audio(Who::B, then, ""));
        assert_eq!(formats(&reinvited(&mut w, who, &audio(who, "8", ""))), "8");
        assert!(is_in_kernel(&w));
        is_quiet(&mut w);
    }
}

#[test]
fn a_new_direction_in_the_answer_to_a_refresh_is_offered_to_the_other_leg() {
    let mut w = World::new();
    refreshed_call(&mut w, &audio(Who::A, "8", ""), &audio(Who::B, "8", ""));
    for (of_b, of_a) in [("a=sendonly\n", "a=recvonly\n"), ("a=sendrecv\n", "a=sendrecv\n")] {
        refresh(&mut w, &audio(Who::B, "8", of_b));
        assert!(body(&reinvited(&mut w, Who::A, &audio(Who::A, "8", of_a))).contains(of_b));
        is_quiet(&mut w);
    }
}

#[test]
fn a_new_address_in_the_answer_to_a_refresh_concerns_only_the_relay() {
    let mut w = World::new();
    let call = refreshed_call(&mut w, &audio(Who::A, "8", ""), &audio(Who::B, "8", ""));
    let invite = refresh(&mut w, &audio(Who::B, "8", "").replace("40000", "41000"));
    assert_eq!(invite.body(), call.invite.body());
    assert_eq!(w.anchor.side(0, Side::B).remote.unwrap().rtp.unwrap().port(), 41_000);
    is_quiet(&mut w);
}

#[test]
fn rfc4568_7_1_4_a_new_key_in_the_answer_to_a_refresh_reaches_the_other_endpoint() {
    let mut w = World::new();
    let of_a = audio(Who::A, "8", &key("AAAA"));
    let call = refreshed_call(&mut w, &of_a, &audio(Who::B, "8", &key("BBB1")));
    refresh(&mut w, &audio(Who::B, "8", &key("BBB2")));
    assert!(is_in_kernel(&w));
    let invite = reinvited(&mut w, Who::A, &of_a);
    assert!(body(&invite).contains(&key("BBB2")) && !body(&invite).contains("BBB1"));
    assert_eq!(version(&invite), version(&call.ok) + 1);
    assert!(is_in_kernel(&w));
    is_quiet(&mut w);
}

#[test]
fn the_sbc_takes_over_srtp_between_peers_that_make_a_key_for_every_answer() {
    let mut w = World::new();
    refreshed_call(&mut w, &audio(Who::A, "8", &key("AAA1")), &audio(Who::B, "8", &key("BBB1")));
    refresh(&mut w, &audio(Who::B, "8", &key("BBB2")));
    reinvited(&mut w, Who::A, &audio(Who::A, "8", &key("AAA2")));
    for (who, name) in [(Who::A, "AAA3"), (Who::B, "BBB3")] {
        let invite = reinvited(&mut w, who, &audio(who, "8", &key(name)));
        assert!(!body(&invite).contains(&KEY[KEY.len() - 30..]), "a key of the SBC");
    }
    assert_eq!(Side::BOTH.map(|side| key_from(&w, side).unwrap()), ["AAA3", "BBB3"]);
    is_quiet(&mut w);
}

#[test]
fn the_answer_to_a_refresh_changes_the_relays_key_but_cannot_end_encryption() {
    let mut settings = Settings::new();
    settings.one.media_security = Some(MediaSecurity::Sdes);
    let mut w = settings.begin();
    refreshed_call(&mut w, &audio(Who::A, "8", ""), &audio(Who::B, "8", &key("BBB1")));
    refresh(&mut w, &audio(Who::B, "8", &key("BBB2")));
    refresh(&mut w, &audio(Who::B, "8", ""));
    assert_eq!(key_from(&w, Side::B).unwrap(), "BBB2");
    is_quiet(&mut w);
}

/// B refuses the call. Returns the INVITE to the next target.
fn fail_over(w: &mut World, invite: &Message) -> Message {
    w.answer(Who::B, invite, 503, "bobtag", "");
    w.expect(Who::B, "ACK");
    w.expect(Who::C, "INVITE")
}

#[test]
fn a_plain_target_does_not_inherit_the_dtls_of_the_one_before() {
    let mut settings = Settings::new();
    settings.one.media_security = Some(MediaSecurity::Dtls);
    let mut w = settings.begin();
    let first = offer(&mut w, &audio(Who::A, "8", ""));
    assert!(!is_in_kernel(&w));
    let second = fail_over(&mut w, &first);
    w.answer(Who::C, &second, 200, "caroltag", &audio(Who::C, "8", ""));
    w.expect(Who::A, "200");
    assert!(is_in_kernel(&w));
}

#[test]
fn ringback_stays_encrypted_on_the_next_node_after_a_failover() {
    let settings = |node| {
        let of_a = AudioPolicy { ringback: Some("ring".into()), ..AudioPolicy::default() };
        let mut settings = with_audio(of_a, AudioPolicy::default());
        settings.node = Some(node);
        settings.calls.early_records = true;
        settings
    };
    let mut w = settings(1).begin();
    let first = offer(&mut w, &audio(Who::A, "8", &key("AAAA")));
    w.answer(Who::B, &first, 180, "bobtag", "");
    let second = fail_over(&mut w, &first);
    w.answer(Who::C, &second, 180, "caroltag", "");
    w.ms(250);
    let next = take_over(settings(2), w.records.last().unwrap());
    assert!(processing(&next, Side::A).play.is_some());
    assert_eq!(key_from(&next, Side::A).as_deref(), Some("AAAA"));
    assert_eq!(next.anchor.side(0, Side::A).protection, w.anchor.side(0, Side::A).protection);
}

#[test]
fn rfc3264_8_the_version_counts_on_after_a_refused_offer() {
    let mut w = World::new();
    let of_b = audio(Who::B, "8", "");
    let call = refreshed_call(&mut w, &audio(Who::A, "8", ""), &of_b);
    w.a_sends(&call.ok, "INVITE", 102, &audio(Who::A, "0", ""));
    let refused = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &refused, 488, "", "");
    w.expect(Who::A, "488");
    w.forget(Who::B);
    let again = [refresh(&mut w, &of_b), refresh(&mut w, &of_b)];
    let first = version(&call.invite);
    assert_eq!([&refused, &again[0], &again[1]].map(version), [first + 1, first + 2, first + 2]);
    assert_eq!(formats(&again[0]), "8");
}

#[test]
fn rfc3264_6_1_our_last_offer_becomes_an_answer_for_a_refresh() {
    let mut w = World::new();
    let keys = format!("{}{}", key("AAA1").replace("_80", "_32"), key("AAA2").replace(":1", ":2"));
    let of_b = audio(Who::B, "8", &format!("{}a=recvonly\n", key("BBBB").replace(":1", ":2")));
    let call = call(&mut w, &audio(Who::A, "8", &keys), &of_b);
    w.b_sends(&call.invite, "bobtag", "INVITE", 1, &of_b);
    let ok = w.expect(Who::B, "200");
    assert!(body(&ok).contains("a=sendonly\n") && !body(&ok).contains("AAA1"), "{}", body(&ok));
    assert_eq!(version(&ok), version(&call.invite) + 1);
    assert!(is_in_kernel(&w));
    w.nothing(Who::A);
}

#[test]
fn rfc3264_8_3_2_payload_types_keep_their_meaning_on_a_leg_also_after_a_takeover() {
    let mut w = World::new();
    let first = format!("{OPUS}{EVENTS}");
    let call = call(&mut w, &audio(Who::A, "96 101", &first), &audio(Who::B, "96 101", &first));
    b_offers(&mut w, &call, 1, (&audio(Who::B, "8", ""), &audio(Who::A, "8", "")));
    let mut w = take_over(Settings::new(), w.records.last().unwrap());

    // B has reused both numbers, and one for a codec that the relay cannot rewrite.
    let opus = "a=rtpmap:101 opus/48000/2\n";
    let reused = audio(Who::B, "101 96", &format!("{opus}a=rtpmap:96 iLBC/8000\n"));
    let (invite, ok) =
        b_offers(&mut w, &call, 2, (&reused, &audio(Who::A, "97", &OPUS.replace("96", "97"))));
    assert_eq!(formats(&invite), "97");
    assert_eq!(formats(&ok), "97");
    assert_eq!(transcodings(&w)[0], [(97, 101)]);
}

#[test]
fn a_hold_keeps_payload_types_that_differ_by_direction() {
    let mut w = World::new();
    let of_a = |way: &str| audio(Who::A, "96 8 101", &format!("{OPUS}{EVENTS}{way}"));
    let of_b = |way: &str| audio(Who::B, "8 96", &format!("{}{way}", EVENTS.replace("101", "96")));
    let call = call(&mut w, &of_a(""), &of_b(""));
    assert_eq!(formats(&call.ok), "8 96");

    w.a_sends(&call.ok, "INVITE", 102, &of_a("a=sendonly\n"));
    let invite = w.expect(Who::B, "INVITE");
    assert_eq!(formats(&invite), "96 8 101");
    w.answer(Who::B, &invite, 200, "", &of_b("a=recvonly\n"));
    assert_eq!(formats(&w.expect(Who::A, "200")), "8 96");
    let held = Processing { rtcp: media_types::OwnRtcp::InUserspace, ..Processing::default() };
    assert_eq!(Side::BOTH.map(|side| processing(&w, side)), [held.clone(), held]);
}

#[test]
fn dtmf_is_translated_on_the_next_node_too() {
    let mut w = World::new();
    let wide = format!("{OPUS}a=rtpmap:101 telephone-event/48000\n");
    let narrow = format!("{OPUS}a=rtpmap:97 telephone-event/8000\n");
    call(&mut w, &audio(Who::A, "96 101", &wide), &audio(Who::B, "96 97", &narrow));
    let live = Side::BOTH.map(|side| processing(&w, side));
    assert_eq!(live.each_ref().map(|side| side.events.unwrap().clock_hz), [48_000, 8_000]);
    let record = w.records.last().unwrap();
    let standby = sbc_b2bua::standby_settings(record).remove(0);
    assert!(standby.converts() && standby.processings == live);
    let w = take_over(Settings::new(), record);
    assert_eq!(Side::BOTH.map(|side| processing(&w, side)), live);
}

#[test]
fn a_one_way_call_gets_no_music_on_hold_on_the_next_node_either() {
    let music = || {
        let of_b = AudioPolicy { hold_music: Some("music".into()), ..AudioPolicy::default() };
        with_audio(AudioPolicy::default(), of_b)
    };
    let mut w = music().begin();
    call(&mut w, &audio(Who::A, "8", "a=sendonly\n"), &audio(Who::B, "8", "a=recvonly\n"));
    let mut record = w.records.last().unwrap().clone();
    assert_eq!(processing(&take_over(music(), &record), Side::B).play, None);
    // An earlier release does not say whether the call is on hold.
    record.b.sdp_history = None;
    assert!(processing(&take_over(music(), &record), Side::B).play.is_some());
}

fn t38(who: Who) -> String {
    audio(who, "t38", "").replace("audio 40000 RTP/AVP", "image 40000 udptl")
}

fn without_t38() -> World {
    let of_b = AudioPolicy { fax: FaxMode::G711, ..AudioPolicy::default() };
    with_audio(AudioPolicy::default(), of_b).begin()
}

#[test]
fn rfc4028_7_4_a_refresh_during_a_fax_stays_on_its_side_of_the_gateway() {
    let mut w = without_t38();
    let call = set_up(&mut w, "", "");
    w.a_sends(&call.ok, "INVITE", 102, &t38(Who::A));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "", &audio(Who::B, "8", ""));
    w.expect(Who::A, "200");
    w.a_sends(&call.ok, "ACK", 102, "");
    w.expect(Who::B, "ACK");
    let gateway = processing(&w, Side::A).t38.unwrap();

    let all = audio(Who::B, "0 8 101", EVENTS);
    let moved = audio(Who::B, "8", "").replace("40000", "41000");
    for (seq, (offer, answer)) in (1..).zip([(&*all, ""), ("", &*moved)]) {
        w.b_sends(&call.invite, "bobtag", "INVITE", seq, offer);
        assert_eq!(formats(&w.expect(Who::B, "200")), "8");
        w.b_sends(&call.invite, "bobtag", "ACK", seq, answer);
    }
    assert_eq!(w.anchor.side(0, Side::B).remote.unwrap().rtp.unwrap().port(), 41_000);
    let again = t38(Who::A).replace("o=x 1 1", "o=x 1 2");
    for (seq, (offer, answer)) in (103..).zip([(&*again, ""), ("", &*again)]) {
        w.a_sends(&call.ok, "INVITE", seq, offer);
        assert_eq!(formats(&w.expect(Who::A, "200")), "t38");
        w.a_sends(&call.ok, "ACK", seq, answer);
    }
    is_quiet(&mut w);
    assert_eq!(processing(&w, Side::A).t38, Some(gateway));
    assert_eq!(processing(&w, Side::B).formats[0].codec, Pcma);
}

#[test]
fn t38_beside_audio_is_declined_for_a_trunk_without_it() {
    let invite = offer(&mut without_t38(), &audio(Who::A, "8", "m=image 40002 udptl t38\n"));
    assert!(body(&invite).contains("m=image 0 udptl t38\n"), "{}", body(&invite));
}

fn transferring() -> Settings {
    let mut settings = Settings::new();
    settings.pbx.transfers = Transfers::CarryOut;
    settings
}

/// A transfers B to a target that answers `of_target`. Returns the INVITE to the target.
fn transfer(w: &mut World, call: &UpCall, of_target: &str) -> Message {
    let refer_to = "Refer-To: <sip:+4940777@pbx.inside.example>\nRefer-Sub: false\n";
    w.a_sends(&call.ok, "REFER", 102, refer_to);
    w.expect(Who::A, "202");
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "caroltag", of_target);
    w.expect(Who::B, "ACK");
    let bye = w.expect(Who::A, "BYE");
    w.answer(Who::A, &bye, 200, "", "");
    invite
}

#[test]
fn rfc5589_6_the_target_is_offered_all_that_the_transferee_has_named_also_after_a_takeover() {
    let mut w = transferring().begin();
    let opus = |who| audio(who, "96", OPUS);
    let call = call(&mut w, &opus(Who::A), &opus(Who::B));
    b_offers(&mut w, &call, 1, (&audio(Who::B, "96 3", OPUS), &opus(Who::A)));
    b_offers(&mut w, &call, 2, (&opus(Who::B), &opus(Who::A)));
    let mut w = take_over(transferring(), w.records.last().unwrap());
    assert_eq!(formats(&transfer(&mut w, &call, &audio(Who::C, "3", ""))), "96 3");
    assert_eq!(formats(&reinvited(&mut w, Who::B, &audio(Who::B, "3", ""))), "3");
    assert_eq!(Side::BOTH.map(|side| processing(&w, side)), <[Processing; 2]>::default());
    is_quiet(&mut w);
}

#[test]
fn a_callee_that_has_answered_with_one_codec_reaches_a_target_without_it() {
    for has_pcma in [true, false] {
        let mut w = transferring().begin();
        let of_target = audio(Who::C, "8", "");
        let call = call(&mut w, &audio(Who::A, "96 8", OPUS), &audio(Who::B, "96", OPUS));
        assert_eq!(formats(&transfer(&mut w, &call, &of_target)), "96 8");
        let answer = if has_pcma { audio(Who::B, "8", "") } else { audio(Who::B, "96", OPUS) };
        let invite = reinvited(&mut w, Who::B, &answer);
        assert_eq!(
            (formats(&invite), version(&invite)),
            ("8 96".into(), version(&call.invite) + 1)
        );
        if has_pcma {
            assert!(is_in_kernel(&w));
        } else {
            reinvited(&mut w, Who::B, &of_target);
            assert_eq!(transcodings(&w), [[(96, 8)], [(8, 96)]]);
        }
        is_quiet(&mut w);
    }
}

#[test]
fn rfc4568_6_4_1_after_a_transfer_each_side_has_a_new_key_from_the_sbc() {
    let mut w = transferring().begin();
    let call = call(&mut w, &audio(Who::A, "8", &key("AAAA")), &audio(Who::B, "8", &key("BBB1")));
    assert!(is_in_kernel(&w));
    let to_target = transfer(&mut w, &call, &audio(Who::C, "8", &key("CCCC")));
    let to_transferee = reinvited(&mut w, Who::B, &audio(Who::B, "8", &key("BBB2")));
    for sent in [body(&to_target), body(&to_transferee)] {
        assert!(sent.contains("a=crypto:1 ") && !sent.contains(&KEY[KEY.len() - 30..]), "{sent}");
    }
    assert_eq!(Side::BOTH.map(|side| key_from(&w, side).unwrap()), ["BBB2", "CCCC"]);
    is_quiet(&mut w);
}

#[test]
fn the_transferees_new_key_reaches_the_target_where_keys_must_pass_end_to_end() {
    let mut settings = transferring();
    settings.one.media_security = Some(MediaSecurity::EndToEnd);
    let mut w = settings.begin();
    let of_target = audio(Who::C, "8", &key("CCCC"));
    let call = call(&mut w, &audio(Who::A, "8", &key("AAAA")), &audio(Who::B, "8", &key("BBB1")));
    let first = transfer(&mut w, &call, &of_target);
    assert!(body(&reinvited(&mut w, Who::B, &audio(Who::B, "8", &key("BBB2")))).contains("CCCC"));
    let again = reinvited(&mut w, Who::B, &of_target);
    assert_eq!(again.call_id(), first.call_id());
    assert!(body(&again).contains("BBB2") && is_in_kernel(&w));
    is_quiet(&mut w);
}

#[test]
fn an_offer_beyond_the_limits_is_refused_with_that_cause() {
    let mut w = World::new();
    w.a_invites(&audio(Who::A, &["8"; 129].join(" "), ""));
    w.expect(Who::A, "488 SDP Too Large");
    w.nothing(Who::B);
}
