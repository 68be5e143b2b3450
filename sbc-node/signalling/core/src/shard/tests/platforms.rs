//! Trunks that accept only one form of hold, offer or DTMF, and the SBC's translation of the other
//! forms.

use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::media::Side;
use crate::routing::{Hold, MediaSecurity};
use crate::sip::Message;

fn body(message: &Message) -> String {
    String::from_utf8_lossy(message.body()).replace('\r', "")
}

fn early_offer() -> Settings {
    let mut settings = Settings::new();
    settings.one.early_offer = true;
    settings
}

#[test]
fn music_on_hold_becomes_inactive_for_a_trunk_that_knows_no_other_hold() {
    let mut settings = Settings::new();
    settings.one.hold = Hold::Inactive;
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    let port = |body: &str| body.lines().find(|l| l.starts_with("m=")).unwrap().to_owned();
    let before = port(&body(&call.invite));
    let holds =
        [("a=sendonly", "a=inactive"), ("a=inactive", "a=inactive"), ("a=sendrecv", "a=sendrecv")];
    for (seq, (said, heard)) in (102..).zip(holds) {
        let offer = SDP_A.replace("a=sendrecv", said);
        w.a_sends(&call.ok, "INVITE", seq, &sdp(&offer));
        let re = w.expect(Who::B, "INVITE");
        let text = body(&re);
        assert!(text.contains(heard) && !text.contains("0.0.0.0"), "{said}: {text}");
        assert_eq!(port(&text), before, "the media address stays");
        w.answer(Who::B, &re, 200, "", &sdp(&format!("{SDP_B}{heard}\n")));
        let ok = w.expect(Who::A, "200");
        assert!(body(&ok).contains(heard), "{}", body(&ok));
        w.a_sends(&call.ok, "ACK", seq, "");
        w.expect(Who::B, "ACK");
    }
    // The old form of a hold.
    let offer = SDP_A.replace("c=IN IP4 10.0.0.77", "c=IN IP4 0.0.0.0");
    w.a_sends(&call.ok, "INVITE", 110, &sdp(&offer));
    let text = body(&w.expect(Who::B, "INVITE"));
    assert!(text.contains("a=inactive") && !text.contains("0.0.0.0"), "{text}");
}

#[test]
fn an_invite_without_offer_gets_one_for_a_trunk_that_needs_it() {
    let mut w = early_offer().begin();
    let invite = w.a_calls("");
    let offer = body(&invite);
    assert!(offer.contains("m=audio 30000 RTP/AVP 8 0 101\n"), "{offer}");
    assert!(offer.contains("c=IN IP4 203.0.113.9\n"), "{offer}");
    for gone in ["0.0.0.0", "ice", "inactive", "sendonly"] {
        assert!(!offer.contains(gone), "{gone}: {offer}");
    }
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    assert!(body(&ok).contains("m=audio 30002 RTP/AVP 8 0 101\n"), "{}", body(&ok));
    w.a_sends(&ok, "ACK", 101, &sdp(SDP_A));
    let ack = w.expect(Who::B, "ACK");
    assert!(ack.body().is_empty(), "its answer was in the 200");
    let remote = |w: &World, side| w.anchor.side(0, side).remote.unwrap();
    assert_eq!(remote(&w, Side::A).rtp, "10.0.0.77:40000".parse().ok());
    assert_eq!(remote(&w, Side::B).rtp, "192.0.2.55:50000".parse().ok());
    assert!(remote(&w, Side::A).receives && remote(&w, Side::B).receives);

    // A re-INVITE without offer resumes the session.
    let call = UpCall { invite, ok };
    w.a_sends(&call.ok, "INVITE", 102, "");
    let re = w.expect(Who::B, "INVITE");
    assert!(body(&re).contains("m=audio 30000 RTP/AVP 8 0 101\n"), "{}", body(&re));
    w.answer(Who::B, &re, 200, "", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    assert!(body(&ok).contains("m=audio 30002"), "{}", body(&ok));
    w.a_sends(&call.ok, "ACK", 102, &sdp(SDP_A));
    assert!(w.expect(Who::B, "ACK").body().is_empty());
    hang_up(&mut w, &call);
}

#[test]
fn our_own_offer_follows_the_codec_policies_and_is_encrypted_as_the_trunk_wants() {
    let mut settings = early_offer();
    settings.one.codecs.allow = vec!["G722".into(), "PCMA".into()];
    settings.one.codecs.prefer = vec!["G722".into()];
    settings.one.media_security = Some(MediaSecurity::Sdes);
    settings.pbx.media_security = Some(MediaSecurity::Plain);
    let mut w = settings.begin();
    let invite = w.a_calls("");
    let offer = body(&invite);
    assert!(offer.contains("m=audio 30000 RTP/SAVP 9 8 101\n"), "{offer}");
    let key = "d0RmdmcmVCspeEc3QGZiNWpVLFJhQX1cfHAwJSoj";
    let crypto = format!("a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:{key}\n");
    let answer = format!("{}{crypto}", SDP_B.replace("RTP/AVP", "RTP/SAVP"));
    w.answer(Who::B, &invite, 183, "bobtag", &sdp(&answer));
    assert!(w.expect(Who::A, "183").body().is_empty());
    // The answer is not repeated in the 200.
    w.answer(Who::B, &invite, 200, "bobtag", "");
    let ok = w.expect(Who::A, "200");
    assert!(
        body(&ok).contains("RTP/AVP 8 9 101\n") && !body(&ok).contains("crypto"),
        "{}",
        body(&ok)
    );
    w.a_sends(&ok, "ACK", 101, &sdp(SDP_A));
    w.expect(Who::B, "ACK");
    let media_types::Keys::Sdes(keys) = w.anchor.side(0, Side::B).protection.keys else {
        panic!("no keys")
    };
    let base64 = |key: &media_crypto::MasterKey| data_encoding::BASE64.encode(key.expose());
    assert_eq!(base64(&keys.theirs), key);
    assert!(offer.contains(&base64(&keys.ours)), "the key that we offered");
    hang_up(&mut w, &UpCall { invite, ok });
}

/// A browser that answers or offers Opus, with telephone-event at these rates.
fn browser(setup: &str, events: &[(u8, u32)]) -> String {
    let fingerprint = media_crypto::Fingerprint::of(b"a browser");
    let formats: String = events.iter().map(|(pt, _)| format!(" {pt}")).collect();
    let maps: String =
        events.iter().map(|(pt, hz)| format!("a=rtpmap:{pt} telephone-event/{hz}\n")).collect();
    format!(
        "v=0\no=- 1 1 IN IP4 127.0.0.1\ns=-\nt=0 0\n\
        m=audio 9 UDP/TLS/RTP/SAVPF 111 8{formats}\nc=IN IP4 0.0.0.0\na=mid:0\na=rtcp-mux\n\
        a=rtpmap:111 opus/48000/2\n{maps}a=ice-ufrag:brow\na=ice-pwd:0123456789012345678901\n\
        a=fingerprint:{fingerprint}\na=setup:{setup}\n"
    )
}

/// A phone with Opus that knows events at 8 kHz only.
fn phone(event: u8) -> String {
    format!(
        "v=0\no=x 1 1 IN IP4 192.0.2.55\ns=-\nc=IN IP4 192.0.2.55\nt=0 0\n\
        m=audio 50000 RTP/AVP 111 {event}\na=rtpmap:111 opus/48000/2\n\
        a=rtpmap:{event} telephone-event/8000\n"
    )
}

fn dtmf(w: &World, side: Side) -> Option<[(u8, u32); 2]> {
    let [from, to] = [side, side.other()].map(|side| w.anchor.side(0, side).processing.events);
    let formats = [from?, to?].map(|format| (format.payload_type, format.clock_hz));
    (from != to).then_some(formats)
}

#[test]
fn rfc4733_a_browser_with_opus_sends_digits_to_a_phone_that_counts_at_8_khz() {
    let mut settings = Settings::new();
    settings.pbx.media_security = Some(MediaSecurity::Dtls);
    let mut w = settings.begin();
    let offer = browser("actpass", &[(110, 48_000), (126, 8_000)]);
    let invite = w.a_calls(&sdp(&offer));
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(&phone(126)));
    let ok = w.expect(Who::A, "200");
    let answer = body(&ok);
    assert!(answer.contains("SAVPF 111 110\n"), "{answer}");
    assert!(answer.contains("a=rtpmap:110 telephone-event/48000\n"), "{answer}");
    assert!(!answer.contains("126"), "{answer}");
    assert_eq!(dtmf(&w, Side::A), Some([(110, 48_000), (126, 8_000)]));
    assert_eq!(dtmf(&w, Side::B), Some([(126, 8_000), (110, 48_000)]));
    a_acks(&mut w, &ok);
    w.expect(Who::B, "ACK");
    // Another node translates them, too.
    assert!(sbc_b2bua::standby_settings(w.records.last().unwrap())[0].converts());
    hang_up(&mut w, &UpCall { invite, ok });
}

#[test]
fn rfc4733_a_phone_that_counts_at_8_khz_calls_a_browser_with_opus() {
    let mut settings = Settings::new();
    settings.one.media_security = Some(MediaSecurity::Dtls);
    let mut w = settings.begin();
    let invite = w.a_calls(&sdp(&phone(101)));
    let offer = body(&invite);
    assert!(offer.contains("a=rtpmap:96 telephone-event/48000\n"), "{offer}");
    let answer = browser("active", &[(96, 48_000), (101, 8_000)]).replace("111 8", "111");
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(&answer));
    let ok = w.expect(Who::A, "200");
    let answer = body(&ok);
    assert!(answer.contains("RTP/AVP 111 101\n") && !answer.contains("48000\n"), "{answer}");
    assert_eq!(dtmf(&w, Side::A), Some([(101, 8_000), (96, 48_000)]));
    assert_eq!(dtmf(&w, Side::B), Some([(96, 48_000), (101, 8_000)]));
}

#[test]
fn digits_pass_unchanged_where_both_sides_count_alike() {
    let mut settings = Settings::new();
    settings.pbx.media_security = Some(MediaSecurity::Dtls);
    let mut w = settings.begin();
    let offer = browser("actpass", &[(110, 48_000), (126, 8_000)]);
    let invite = w.a_calls(&sdp(&offer));
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(&SDP_B.replace("101", "126")));
    let answer = body(&w.expect(Who::A, "200"));
    assert!(answer.contains("SAVPF 8 126\n"), "{answer}");
    assert_eq!((dtmf(&w, Side::A), dtmf(&w, Side::B)), (None, None));
}

#[test]
fn a_plain_softphone_with_events_at_48_khz_only_reaches_a_phone() {
    let mut w = World::new();
    let offer = phone(101).replace("telephone-event/8000", "telephone-event/48000");
    let invite = w.a_calls(&sdp(&offer));
    assert!(body(&invite).contains("a=rtpmap:96 telephone-event/8000\n"), "{}", body(&invite));
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(&phone(96)));
    let answer = body(&w.expect(Who::A, "200"));
    assert!(answer.contains("RTP/AVP 111 101\n"), "{answer}");
    assert_eq!(dtmf(&w, Side::A), Some([(101, 48_000), (96, 8_000)]));
}

#[test]
fn a_caller_without_an_offer_reaches_a_bot_with_the_other_law() {
    let mut settings = Settings::new();
    settings.one.lead_to_bot(Who::B.addr(), crate::media::AudioCodec::Pcma);
    let mut w = settings.begin();
    let invite = w.a_calls("");
    w.answer(Who::B, &invite, 200, "bot", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    assert!(body(&ok).contains("a=rtpmap:0 PCMU/8000\n"), "{}", body(&ok));
    let answer = SDP_A.replace("AVP 8 0 ", "AVP 0 ").replace("a=rtpmap:8 PCMA/8000\n", "");
    w.a_sends(&ok, "ACK", 101, &sdp(&answer));
    w.expect(Who::B, "ACK");
    let processing = w.anchor.side(0, Side::A).processing.clone();
    assert!(!processing.convert.is_empty(), "{processing:?}");
}
