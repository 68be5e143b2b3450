//! Encrypted media: each leg has its own protection, and the SBC translates between them.

use media_crypto::ice::Mode;
use media_crypto::{Fingerprint, MasterKey, Suite};
use media_types::{Keys, Protection, SrtpKeys};

use super::audio::b_offers;
use super::basic::*;
use super::negotiation::take_over;
use super::session::hang_up;
use super::world::*;
use crate::contract::{AdoptMode, EndCause, EndedBy, Input, ReplicatedCall, ShardCore};
use crate::media::Side;
use crate::routing::MediaSecurity::{self, *};
use crate::sip::{HeaderName, Message};

const HEAD: &str = "v=0\no=x 1 1 IN IP4 192.0.2.55\ns=-\nc=IN IP4 192.0.2.55\nt=0 0\n";
const KEY: &str = "d0RmdmcmVCspeEc3QGZiNWpVLFJhQX1cfHAwJSoj";
const OTHER_KEY: &str = "WVNfX19zZW1jdGwgKCkgewkyMjA7fQp9CnVubGVz";

fn body(message: &Message) -> String {
    String::from_utf8_lossy(message.body()).replace('\r', "")
}

fn line<'b>(body: &'b str, start: &str) -> &'b str {
    body.lines().find(|l| l.starts_with(start)).unwrap_or_else(|| panic!("no {start} in {body}"))
}

fn world(pbx: Option<MediaSecurity>, one: Option<MediaSecurity>) -> World {
    let mut settings = Settings::new();
    (settings.pbx.media_security, settings.one.media_security) = (pbx, one);
    settings.begin()
}

fn sdes(key: &str) -> String {
    format!("{HEAD}m=audio 50000 RTP/SAVP 8\na=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:{key}\n")
}

fn browser(setup: &str) -> String {
    let fingerprint = Fingerprint::of(b"a browser");
    format!(
        "v=0\no=- 1 1 IN IP4 127.0.0.1\ns=-\nt=0 0\na=group:BUNDLE 0\n\
        m=audio 9 UDP/TLS/RTP/SAVPF 111 8\nc=IN IP4 0.0.0.0\na=mid:0\na=rtcp-mux\n\
        a=rtpmap:111 opus/48000/2\na=ice-ufrag:brow\na=ice-pwd:0123456789012345678901\n\
        a=fingerprint:{fingerprint}\na=setup:{setup}\na=sendrecv\n"
    )
}

/// A calls B with `offer`. Returns the INVITE as B gets it.
fn call(w: &mut World, offer: &str) -> Message {
    w.a_calls(&sdp(offer))
}

/// B answers. Returns the call.
fn answered(w: &mut World, invite: Message, answer: &str) -> UpCall {
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(answer));
    let ok = w.a_confirms();
    UpCall { invite, ok }
}

fn protection(w: &World, side: Side) -> Protection {
    w.anchor.side(0, side).protection
}

#[test]
fn rfc4568_a_plain_pbx_calls_an_encrypted_trunk() {
    let mut w = world(None, Some(Sdes));
    let invite = call(&mut w, SDP_A);
    let offer = body(&invite);
    assert_eq!(line(&offer, "m="), "m=audio 30000 RTP/SAVP 8 0 101");
    let ours = line(&offer, "a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:").to_owned();
    let up = answered(&mut w, invite, &sdes(KEY));
    let answer = body(&up.ok);
    assert!(!answer.contains("crypto") && answer.contains("RTP/AVP"), "{answer}");
    assert_eq!(protection(&w, Side::A), Protection::default());
    let Keys::Sdes(keys) = protection(&w, Side::B).keys else { panic!("no keys") };
    let key = |key: &media_crypto::MasterKey| data_encoding::BASE64.encode(key.expose());
    assert_eq!(key(&keys.theirs), KEY);
    assert!(ours.ends_with(&key(&keys.ours)));

    // A re-INVITE of A repeats the key, and one of B is answered with it.
    w.a_sends(&up.ok, "INVITE", 102, &sdp(&format!("{SDP_A}a=ptime:30\n")));
    let re = w.expect(Who::B, "INVITE");
    assert!(body(&re).contains(&ours), "{}", body(&re));
    w.answer(Who::B, &re, 200, "", &sdp(&sdes(KEY)));
    w.expect(Who::A, "200");
    w.a_sends(&up.ok, "ACK", 102, "");
    w.expect(Who::B, "ACK");
    for offer in [sdes(KEY), sdes(KEY).replace("audio 50000", "audio 50002")] {
        w.b_sends(&up.invite, "bobtag", "INVITE", 7, &sdp(&offer));
        if offer != sdes(KEY) {
            let re = w.expect(Who::A, "INVITE");
            w.answer(Who::A, &re, 200, "", &sdp(SDP_A));
        }
        let ok = w.expect(Who::B, "200");
        assert_eq!(body(&ok).matches("a=crypto").count(), 1, "an answer has one key");
        assert!(body(&ok).contains(&ours), "{}", body(&ok));
        w.b_sends(&up.invite, "bobtag", "ACK", 7, "");
        w.all(Who::A);
    }
    hang_up(&mut w, &up);
}

#[test]
fn rfc4568_an_encrypted_trunk_calls_a_plain_pbx() {
    let mut w = world(Some(Sdes), Some(Plain));
    let offer =
        sdes(KEY).replace("a=crypto:1", "a=crypto:9 F8_128_HMAC_SHA1_80 inline:x\na=crypto:3");
    let invite = call(&mut w, &offer);
    assert!(!body(&invite).contains("crypto"), "{}", body(&invite));
    assert_eq!(line(&body(&invite), "m="), "m=audio 30000 RTP/AVP 8");
    let up = answered(&mut w, invite, SDP_B);
    let answer = body(&up.ok);
    assert_eq!(line(&answer, "m="), "m=audio 30002 RTP/SAVP 8 101");
    line(&answer, "a=crypto:3 AES_CM_128_HMAC_SHA1_80 inline:");
    assert!(matches!(protection(&w, Side::A).keys, Keys::Sdes(_)));
}

#[test]
fn srtp_keys_pass_end_to_end_without_a_setting() {
    for setting in [None, Some(EndToEnd)] {
        let mut w = world(setting, setting);
        let invite = call(&mut w, &sdes(KEY));
        assert!(body(&invite).contains(KEY));
        let up = answered(&mut w, invite, &sdes(OTHER_KEY));
        assert!(body(&up.ok).contains(OTHER_KEY));
        for side in Side::BOTH {
            assert_eq!(protection(&w, side), Protection::default());
        }
    }
}

#[test]
fn the_relay_has_the_srtp_keys_of_a_call_with_a_duration_warning() {
    let mut settings = Settings::new();
    settings.one.max_duration_warning = Some(std::time::Duration::from_secs(10));
    let mut w = settings.begin();
    let invite = call(&mut w, &sdes(KEY));
    assert!(!body(&invite).contains(KEY));
    answered(&mut w, invite, &sdes(OTHER_KEY));
    for side in Side::BOTH {
        assert!(matches!(protection(&w, side).keys, Keys::Sdes(_)));
    }
}

#[test]
fn rfc5763_a_browser_calls_a_plain_trunk() {
    let mut w = World::new();
    let invite = call(&mut w, &browser("actpass"));
    let offer = body(&invite);
    assert_eq!(line(&offer, "m="), "m=audio 30000 RTP/AVP 111 8");
    for gone in ["fingerprint", "setup", "ice", "mid", "BUNDLE", "mux", "inactive", "recvonly"] {
        assert!(!offer.contains(gone), "{gone} in {offer}");
    }
    w.answer(Who::B, &invite, 183, "bobtag", &sdp(SDP_B));
    let early = body(&w.expect(Who::A, "183"));
    let up = answered(&mut w, invite, SDP_B);
    let answer = body(&up.ok);
    assert_eq!(line(&answer, "m="), "m=audio 30002 UDP/TLS/RTP/SAVPF 8 101");
    for wanted in
        ["a=setup:passive", "a=mid:0", "a=rtcp-mux", "a=ice-lite", "a=fingerprint:sha-256"]
    {
        line(&answer, wanted);
    }
    assert_eq!(
        line(&answer, "a=candidate:"),
        "a=candidate:1 1 UDP 2130706431 10.0.0.9 30002 typ host"
    );
    for kept in ["a=ice-ufrag", "a=ice-pwd"] {
        assert_eq!(line(&answer, kept), line(&early, kept), "RFC 8839: the same in 183 and 200");
    }
    let a = protection(&w, Side::A);
    assert!(matches!(a.keys, Keys::Dtls { role: media_crypto::Role::Server, .. }));
    assert_eq!(&*a.ice.unwrap().theirs[0].credentials.ufrag, "brow");
    assert_eq!(protection(&w, Side::B), Protection::default());
    assert_eq!(w.anchor.side(0, Side::A).remote.unwrap().rtp, None, "found by checks");

    // ICE restart: the browser sends new credentials, and gets new ones from us.
    let restarted = browser("actpass").replace("brow", "next");
    w.a_sends(&up.ok, "INVITE", 102, &sdp(&restarted));
    let re = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &re, 200, "", &sdp(SDP_B));
    let again = body(&w.expect(Who::A, "200"));
    assert_ne!(line(&again, "a=ice-ufrag"), line(&answer, "a=ice-ufrag"));
    assert_eq!(line(&again, "a=fingerprint"), line(&answer, "a=fingerprint"));
}

#[test]
fn rfc5763_a_plain_pbx_calls_a_browser() {
    let mut w = world(None, Some(Dtls));
    let invite = call(&mut w, SDP_A);
    let offer = body(&invite);
    assert_eq!(line(&offer, "m="), "m=audio 30000 UDP/TLS/RTP/SAVPF 8 0 101");
    for wanted in ["a=setup:actpass", "a=mid:0", "a=rtcp-mux", "a=ice-lite", "a=ice-pwd"] {
        line(&offer, wanted);
    }
    assert!(protection(&w, Side::B).ice.is_some(), "checks may come before the answer");
    let up = answered(&mut w, invite, &browser("active"));
    assert_eq!(line(&body(&up.ok), "m="), "m=audio 30002 RTP/AVP 111 8");
    let Keys::Dtls { theirs, .. } = protection(&w, Side::B).keys else { panic!("no handshake") };
    assert_eq!(theirs[..], [Fingerprint::of(b"a browser")]);
}

#[test]
fn rfc8445_full_ice_works_with_full_and_lite_peers() {
    let candidates = "a=candidate:1 1 udp 100 192.0.2.55 5004 typ host\n\
        a=candidate:2 1 tcp 900 192.0.2.55 9 typ host tcptype active\n\
        a=candidate:3 1 udp 900 5b0e.local 5004 typ host\n\
        a=candidate:4 1 UDP 200 203.0.113.5 41000 typ srflx raddr 0.0.0.0 rport 0\n";
    let lite = |sdp: &str| sdp.replace("t=0 0\n", "t=0 0\na=ice-lite\n");
    let full = |w: &World, side: Side| {
        let ice = protection(w, side).ice.unwrap();
        let theirs = ice.theirs.iter().flat_map(|peer| &peer.candidates);
        (ice.mode, theirs.map(|c| c.address.to_string()).collect::<Vec<_>>())
    };
    for peer_is_lite in [false, true] {
        let browser = |setup: &str| {
            let sdp = browser(setup) + candidates;
            if peer_is_lite { lite(&sdp) } else { sdp }
        };
        let mut settings = Settings::new();
        (settings.full_ice, settings.one.media_security) = (true, Some(Dtls));
        let mut w = settings.begin();
        let invite = call(&mut w, &browser("actpass"));
        let offer = body(&invite);
        assert!(!offer.contains("ice-lite") && !offer.contains("41000"), "{offer}");
        line(&offer, "a=candidate:1 1 UDP 2130706431 203.0.113.9 30000 typ host");
        assert_eq!(full(&w, Side::B), (Mode::Full { controls: true }, vec![]));
        let up = answered(&mut w, invite, &browser("active"));
        let answer = body(&up.ok);
        assert!(answer.contains("ice-pwd") && !answer.contains("ice-lite"), "{answer}");
        let addresses = vec!["203.0.113.5:41000".to_owned(), "192.0.2.55:5004".to_owned()];
        let controls = peer_is_lite;
        assert_eq!(full(&w, Side::A), (Mode::Full { controls }, addresses.clone()));
        assert_eq!(full(&w, Side::B), (Mode::Full { controls: true }, addresses));

        // After a takeover the call keeps its ICE mode, even if the new node's interface has
        // another.
        let record = ReplicatedCall { answered_ms: 0, ..w.records.last().unwrap().clone() };
        let mut w = world(None, Some(Dtls));
        w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
        assert_eq!(full(&w, Side::B).0, Mode::Full { controls: true });
    }
}

#[test]
fn the_cdr_blames_the_encryption_also_if_the_trunk_has_a_codec_list() {
    let mut settings = Settings::new();
    settings.pbx.media_security = Some(Sdes);
    settings.one.codecs.allow = vec!["PCMA".into()];
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    w.expect(Who::A, "488");
    w.advance(std::time::Duration::from_secs(40));
    let why = w.cdrs[0].attempts[0].failure();
    assert_eq!(why.as_deref(), Some("the offer is not usable: SRTP With SDES Required"));
}

#[test]
fn nothing_falls_back_to_plain_media() {
    let dtls = browser("actpass");
    for (setting, offer, reason) in [
        (Sdes, SDP_A, "SRTP With SDES Required"),
        (Dtls, SDP_A, "SRTP With DTLS Required"),
        (Plain, &*sdes(KEY), "Encrypted Media Not Allowed"),
        (Plain, &*dtls, "Encrypted Media Not Allowed"),
    ] {
        let mut w = world(Some(setting), None);
        w.a_invites(&sdp(offer));
        w.expect(Who::A, &format!("488 {reason}"));
        w.nothing(Who::B);
    }
    // A callee that answers without a key, or with one that nobody asked for, gets no media, and the
    // call ends.
    for (setting, answer) in [
        (Some(Sdes), SDP_B.replace("AVP", "SAVP")),
        (Some(Dtls), SDP_B.to_owned()),
        (None, sdes(KEY)),
    ] {
        let mut w = world(None, setting);
        let invite = call(&mut w, SDP_A);
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(&answer));
        w.expect(Who::A, "488");
        w.expect(Who::B, "ACK");
        let bye = w.expect(Who::B, "BYE");
        w.answer(Who::B, &bye, 200, "", "");
        w.ms(100);
        let by = w.cdrs.last().unwrap().ended_by;
        assert_eq!(by, EndedBy::Sbc(EndCause::Media));
    }
}

#[test]
fn no_offer_or_answer_takes_the_encryption_off_a_session() {
    let plain = format!("{HEAD}m=audio 50000 RTP/AVP 8\n");
    let encrypted_call = |setting| {
        let mut w = world(None, setting);
        let invite = call(&mut w, &sdes(KEY));
        let call = answered(&mut w, invite, &sdes(OTHER_KEY));
        (w, call)
    };
    for setting in [None, Some(EndToEnd), Some(Sdes)] {
        let (mut w, call) = encrypted_call(setting);
        w.b_sends(&call.invite, "bobtag", "INVITE", 1, &sdp(&plain));
        w.expect(Who::B, "488");
        w.nothing(Who::A);

        // The offer in a 2xx, and the answer to the caller's offer, can only be refused by ending the call.
        for offer in [String::new(), sdp(&sdes(KEY).replace("50000", "50002"))] {
            let (mut w, call) = encrypted_call(setting);
            w.a_sends(&call.ok, "INVITE", 102, &offer);
            let reinvite = w.expect(Who::B, "INVITE");
            w.answer(Who::B, &reinvite, 200, "", &sdp(&plain));
            w.expect(Who::A, "488");
        }
    }
    let (mut w, call) = encrypted_call(Some(Optional));
    w.b_sends(&call.invite, "bobtag", "INVITE", 1, &sdp(&plain));
    w.expect(Who::A, "INVITE");
}

#[test]
fn the_encryption_stays_on_each_stream_and_a_key_beside_plain_rtp_does_not_replace_it() {
    let video = |key| {
        format!("m=video 50010 RTP/SAVP 31\na=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:{key}\n")
    };
    let (audio, plain_video) = (sdes(OTHER_KEY), "m=video 50010 RTP/AVP 31\n");
    let second_audio = video(OTHER_KEY).replace("video", "audio").replace(" 31", " 8");
    for offer in [
        audio.replace("SAVP", "AVP") + &video(OTHER_KEY),
        audio.clone() + plain_video,
        format!("{HEAD}m=audio 50000 RTP/AVP 8\n{}{second_audio}", video(OTHER_KEY)),
    ] {
        let mut w = World::new();
        let invite = call(&mut w, &(sdes(KEY) + &video(KEY)));
        let call = answered(&mut w, invite, &(audio.clone() + &video(OTHER_KEY)));
        w.b_sends(&call.invite, "bobtag", "INVITE", 1, &sdp(&offer));
        w.expect(Who::B, "488");
        w.nothing(Who::A);
    }
}

#[test]
fn a_stream_that_was_removed_comes_back_only_with_its_encryption_also_on_the_next_node() {
    let video =
        format!("m=video 50010 RTP/SAVP 31\na=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:{KEY}\n");
    let with_audio = |audio: &str| sdp(&format!("{HEAD}m=audio {audio} RTP/AVP 8\n{video}"));
    let without_video = |port: u16| sdp(&format!("{}m=video {port} RTP/AVP 31\n", sdes(KEY)));
    for (removed, plain) in [
        (with_audio("0"), with_audio("50000")),
        (with_audio("0"), with_audio("0") + "m=audio 50020 RTP/AVP 8\n"),
        (without_video(0), without_video(50010)),
    ] {
        let mut w = World::new();
        let invite = call(&mut w, &(sdes(KEY) + &video));
        let call = answered(&mut w, invite, &(sdes(KEY) + &video));
        b_offers(&mut w, &call, 1, (&removed, &removed));
        let record = ReplicatedCall { answered_ms: 0, ..w.records.last().unwrap().clone() };
        for mut w in [take_over(Settings::new(), &record), w] {
            w.b_sends(&call.invite, "bobtag", "INVITE", 2, &plain);
            w.expect(Who::B, "488");
            w.nothing(Who::A);
        }
    }
}

#[test]
fn a_plain_side_brings_a_stream_back_with_the_encryption_that_the_other_side_had() {
    for (offer, protocol) in [(sdes(KEY), "RTP/SAVP"), (browser("actpass"), "UDP/TLS/RTP/SAVPF")] {
        let mut w = world(None, Some(Plain));
        let invite = call(&mut w, &offer);
        let call = answered(&mut w, invite, SDP_B);
        let removed = |protocol| sdp(&format!("{HEAD}m=audio 0 {protocol} 8\n"));
        b_offers(&mut w, &call, 1, (&removed("RTP/AVP"), &removed(protocol)));
        w.b_sends(&call.invite, "bobtag", "INVITE", 2, &sdp(SDP_B));
        let again = body(&w.expect(Who::A, "INVITE"));
        assert_eq!(line(&again, "m=").split(' ').nth(2), Some(protocol));
    }
}

#[test]
fn the_other_side_cannot_choose_a_plain_line_beside_the_encrypted_audio() {
    let mut w = World::new();
    let invite = call(&mut w, &sdes(KEY));
    let call = answered(&mut w, invite, &sdes(OTHER_KEY));
    let both = sdp(&format!("{}m=audio 50020 RTP/AVP 8\n", sdes(OTHER_KEY)));
    w.b_sends(&call.invite, "bobtag", "INVITE", 1, &both);
    assert!(body(&w.expect(Who::A, "INVITE")).contains("m=audio 0 RTP/AVP"));
}

/// Teams, Webex and others renumber the lines of their answers.
#[test]
fn the_suite_of_an_answer_selects_the_srtp_key_if_its_tag_does_not() {
    let suite = "AES_CM_128_HMAC_SHA1_80";
    let line = |tag: u32, suite: &str, key: &str| format!("a=crypto:{tag} {suite} inline:{key}\n");
    for (lines, key) in [
        (line(1, suite, KEY), KEY),
        (line(3, suite, KEY), KEY),
        (line(2, suite, KEY), KEY),
        (line(3, suite, KEY) + &line(4, suite, OTHER_KEY), KEY),
        (line(3, suite, OTHER_KEY) + &line(1, suite, KEY), KEY),
        (line(2, suite, &format!("{OTHER_KEY}|2^31|1:1")) + &line(3, suite, KEY), KEY),
    ] {
        let mut w = world(None, Some(Sdes));
        let invite = call(&mut w, SDP_A);
        let answer = format!("{HEAD}m=audio 50000 RTP/SAVP 8\n{lines}");
        answered(&mut w, invite, &answer);
        let Keys::Sdes(keys) = protection(&w, Side::B).keys else { panic!("no keys: {lines}") };
        assert_eq!(data_encoding::BASE64.encode(keys.theirs.expose()), key, "{lines}");
        assert_eq!(keys.ours.suite(), keys.theirs.suite());
    }
}

/// We encrypt RTP only. No other stream leaves readable where audio is encrypted.
#[test]
fn fax_and_other_streams_do_not_cross_an_encrypted_leg_in_the_clear() {
    let fax = "m=image 50002 udptl t38\n";
    let slides = "m=application 50004 UDP/BFCP *\n";
    let by_endpoints = "m=image 50002 UDP/TLS/UDPTL t38\na=setup:actpass\n\
        a=fingerprint:sha-1 4A:AD:B9:B1:3F:82:18:3B:54:02:12:DF:3E:5D:49:6B:19:E5:7C:AB\n";
    for (one, stream, passes) in [
        (None, fax, true),
        (Some(Plain), fax, true),
        (Some(Optional), fax, true),
        (Some(EndToEnd), fax, true),
        (Some(Sdes), fax, false),
        (Some(Dtls), fax, false),
        (Some(Sdes), slides, false),
        (Some(Sdes), by_endpoints, true),
    ] {
        // A stream offered beside the audio is declined.
        let mut w = world(None, one);
        let invite = call(&mut w, &format!("{SDP_A}{stream}"));
        let offer = body(&invite);
        let second = offer.lines().filter(|l| l.starts_with("m=")).nth(1).unwrap().to_owned();
        assert_eq!(!second.contains(" 0 "), passes, "{one:?}: {second}");
        // If T.38 is to replace the audio, the fax machine gets 488 and sends the page as audio.
        let mut w = world(None, one);
        let invite = call(&mut w, SDP_A);
        let answer = match one {
            Some(Sdes) => sdes(KEY),
            Some(Dtls) => browser("active"),
            _ => SDP_B.to_owned(),
        };
        let up = answered(&mut w, invite, &answer);
        w.a_sends(&up.ok, "INVITE", 102, &sdp(&format!("{HEAD}{stream}")));
        if passes {
            assert!(body(&w.expect(Who::B, "INVITE")).contains(" t38\n"));
        } else {
            w.expect(Who::A, "488");
            w.nothing(Who::B);
        }
    }
    // The encrypted trunk itself may not offer T.38 either.
    let mut w = world(Some(Sdes), None);
    w.a_invites(&sdp(&format!("{HEAD}{fax}")));
    w.expect(Who::A, "488 Stream Cannot Be Encrypted");
    // A browser's leg is encrypted without a setting.
    let mut w = World::new();
    let invite = call(&mut w, &browser("actpass"));
    let up = answered(&mut w, invite, SDP_B);
    let offer = sdp(&format!("{HEAD}{fax}"));
    w.b_sends(&up.invite, "bobtag", "INVITE", 7, &offer);
    w.expect(Who::B, "488");
    w.nothing(Who::A);
}

#[test]
fn rfc8643_encryption_is_used_if_the_peer_can() {
    for (answer, encrypted) in [(SDP_B.to_owned(), false), (sdes(KEY).replace("SAVP", "AVP"), true)]
    {
        let mut w = world(None, Some(Optional));
        let invite = call(&mut w, SDP_A);
        let offer = body(&invite);
        assert!(offer.contains("RTP/AVP") && offer.contains("a=crypto:1"), "{offer}");
        let up = answered(&mut w, invite, &answer);
        assert!(!body(&up.ok).contains("crypto"));
        assert_eq!(matches!(protection(&w, Side::B).keys, Keys::Sdes(_)), encrypted);
    }
}

/// A call of a browser with a trunk that has SDES, whose node dies. The handshake had given SRTP
/// keys.
fn lost_call() -> (ReplicatedCall, UpCall) {
    let mut w = world(None, Some(Sdes));
    let invite = call(&mut w, &browser("actpass"));
    let up = answered(&mut w, invite, &sdes(KEY));
    let session = *w.anchor.sessions.keys().next().unwrap();
    let key = |n| MasterKey::new(Suite::AeadAes128Gcm, &[n; 28]).unwrap();
    let keys =
        Box::new(SrtpKeys { ours: key(1), theirs: key(2), mki_len: 0, has_plain_rtcp: false });
    w.input(Input::MediaSecured { session, stream: 0, side: Side::A, keys });
    (ReplicatedCall { answered_ms: 0, ..w.records.last().unwrap().clone() }, up)
}

#[test]
fn a_record_gives_another_node_the_protection_of_the_packets() {
    let agreed = |protection: &Protection| match &protection.keys {
        Keys::Dtls { agreed, .. } => agreed.is_some(),
        _ => false,
    };
    let [a, b] = &sbc_b2bua::standby_settings(&lost_call().0).remove(0).protections;
    assert!(agreed(a), "{a:?}");
    assert!(matches!(b.keys, Keys::Sdes(_)), "{b:?}");
    let mut w = World::new();
    let invite = call(&mut w, &sdes(KEY));
    answered(&mut w, invite, &sdes(OTHER_KEY));
    assert_eq!(sbc_b2bua::standby_settings(&w.records[0]), [Default::default()]);
}

#[test]
fn another_node_goes_on_with_the_srtp_keys_of_both_sides() {
    let (record, up) = lost_call();
    let mut w = world(None, Some(Sdes));
    w.input(Input::Adopt { record: Box::new(record.clone()), mode: AdoptMode::Address });
    w.nothing(Who::A);
    w.nothing(Who::B);
    let a = protection(&w, Side::A);
    let Keys::Dtls { agreed: Some(keys), .. } = a.keys else { panic!("{a:?}") };
    assert_eq!(keys.theirs.expose(), [2; 28]);
    assert!(a.ice.is_some());
    let Keys::Sdes(keys) = protection(&w, Side::B).keys else { panic!("no keys") };
    let ours = data_encoding::BASE64.encode(keys.ours.expose());
    assert!(body(&up.invite).contains(&ours));

    // At other addresses, the browser is offered the same certificate and credentials.
    let mut w = world(None, Some(Sdes));
    w.anchor.next_port = 30_500;
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Reinvite });
    let (again, before) = (body(&w.expect(Who::A, "INVITE")), body(&up.ok));
    assert!(
        line(&again, "m=").starts_with("m=audio 305") && again.contains("RTP/SAVPF"),
        "{again}"
    );
    assert!(line(&again, "a=candidate").contains(" 10.0.0.9 305"), "{again}");
    for same in ["a=fingerprint", "a=ice-ufrag", "a=mid"] {
        assert_eq!(line(&again, same), line(&before, same));
    }
    assert!(body(&w.expect(Who::B, "INVITE")).contains(&ours));
}

#[test]
fn a_wrong_certificate_ends_the_call_with_its_cause() {
    let mut w = World::new();
    let invite = call(&mut w, &browser("actpass"));
    answered(&mut w, invite, SDP_B);
    let session = *w.anchor.sessions.keys().next().unwrap();
    w.input(Input::MediaInsecure { session, reason: "Wrong Certificate" });
    for who in [Who::A, Who::B] {
        let bye = w.expect(who, "BYE");
        assert!(bye.header(HeaderName::Reason).unwrap().contains("Wrong Certificate"));
        w.answer(who, &bye, 200, "", "");
    }
    let by = w.cdrs.last().unwrap().ended_by;
    assert_eq!(by, EndedBy::Sbc(EndCause::MediaSecurity));
}

#[test]
fn a_call_says_how_each_leg_is_encrypted() {
    let shown = |w: &mut World| {
        let call = w.core.calls().next().unwrap();
        let [a, b] = call.encryptions.first().unwrap().map(|encryption| encryption.to_string());
        (a, b)
    };
    let sdes_suite = "AES_CM_128_HMAC_SHA1_80";
    for (setting, offer, answer, a, b) in [
        (None, SDP_A.to_owned(), SDP_B.to_owned(), "none".to_owned(), "none".to_owned()),
        (Some(Sdes), SDP_A.to_owned(), sdes(KEY), "none".to_owned(), format!("sdes {sdes_suite}")),
        (
            None,
            sdes(KEY),
            sdes(OTHER_KEY),
            format!("end-to-end {sdes_suite}"),
            format!("end-to-end {sdes_suite}"),
        ),
        (None, browser("actpass"), SDP_B.to_owned(), "dtls".to_owned(), "none".to_owned()),
    ] {
        let mut w = world(None, setting);
        let invite = call(&mut w, &offer);
        assert!(w.core.calls().next().unwrap().encryptions.is_empty(), "not known yet");
        let up = answered(&mut w, invite, &answer);
        assert_eq!(shown(&mut w), (a.clone(), b.clone()));
        if a == "dtls" {
            let session = *w.anchor.sessions.keys().next().unwrap();
            let key = MasterKey::new(Suite::AeadAes128Gcm, &[1; 28]).unwrap();
            let keys = Box::new(SrtpKeys {
                ours: key.clone(),
                theirs: key,
                mki_len: 0,
                has_plain_rtcp: false,
            });
            w.input(Input::MediaSecured { session, stream: 0, side: Side::A, keys });
            assert_eq!(shown(&mut w).0, "dtls AEAD_AES_128_GCM");
        }
        let last = shown(&mut w);
        hang_up(&mut w, &up);
        let media = &w.cdrs[0].media[0];
        let recorded = [&media.a, &media.b].map(|side| side.encryption.unwrap().to_string());
        assert_eq!((recorded[0].clone(), recorded[1].clone()), last);
    }
}

#[test]
fn rfc4568_6_3_2_unencrypted_rtcp_is_accepted_and_repeated() {
    let mut w = world(Some(Sdes), Some(Plain));
    let invite = call(&mut w, &sdes(&format!("{KEY} UNENCRYPTED_SRTCP")));
    let answer = body(&answered(&mut w, invite, SDP_B).ok);
    assert!(line(&answer, "a=crypto:1 ").ends_with(" UNENCRYPTED_SRTCP"), "{answer}");
    assert!(matches!(
        protection(&w, Side::A).keys,
        Keys::Sdes(SrtpKeys { has_plain_rtcp: true, .. })
    ));
}

#[test]
fn rfc5761_5_1_1_rtcp_has_its_own_port_unless_both_offer_and_answer_have_rtcp_mux() {
    for (offered, accepted) in [(true, false), (false, true), (true, true)] {
        let with = |port: u16, has_mux: bool| {
            let mux = if has_mux { "a=rtcp-mux\n" } else { "" };
            format!("{HEAD}m=audio {port} RTP/AVP 8\n{mux}")
        };
        let mut w = world(None, None);
        let invite = call(&mut w, &with(40_000, offered));
        answered(&mut w, invite, &with(50_000, accepted));
        for (side, port) in [(Side::A, 40_001), (Side::B, 50_001)] {
            let remote = w.anchor.side(0, side).remote.unwrap();
            assert_eq!((remote.rtcp_mux, remote.rtcp.unwrap().port()), (offered && accepted, port));
        }
    }
}

#[test]
fn the_relay_learns_the_host_of_the_signalling_if_sdp_names_another_one() {
    let mut w = world(None, None);
    let invite = call(&mut w, &format!("{HEAD}m=audio 40000 RTP/AVP 8\n"));
    let own = HEAD.replace("192.0.2.55", &Who::B.addr().ip().to_string());
    answered(&mut w, invite, &format!("{own}m=audio 50000 RTP/AVP 8\n"));
    let hosts =
        Side::BOTH.map(|side| w.anchor.side(0, side).proved_hosts.into_iter().flatten().next());
    assert_eq!(hosts, [Some(Who::A.addr().ip()), None]);
}
