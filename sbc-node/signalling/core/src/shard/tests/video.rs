//! Video between a browser and a plain phone: BUNDLE, payload types and requests for key frames.

use media_crypto::Fingerprint;
use media_types::Feedback;

use super::basic::*;
use super::world::*;
use crate::contract::{AdoptMode, Input, MediaReport, ReplicatedCall};
use crate::media::Side;
use crate::routing::MediaSecurity;
use crate::sdp::Sdp;
use crate::sip::{HeaderName, Message, picture_update};

const AUDIO: &str = "m=audio 9 UDP/TLS/RTP/SAVPF 8\na=mid:a\n";
const VIDEO: &str = "m=video 9 UDP/TLS/RTP/SAVPF 96\na=mid:v\na=rtpmap:96 VP8/90000\na=rtcp-fb:96 nack\n\
    a=rtcp-fb:96 nack pli\na=rtcp-fb:96 ccm fir\na=rtcp-fb:96 transport-cc\na=ssrc:77 cname:x\n";
const PHONE_AUDIO: &str = "m=audio 50000 RTP/AVP 8\n";
const PHONE_VIDEO: &str = "m=video 50002 RTP/AVP 96\na=rtpmap:96 VP8/90000\n";

/// The SDP of a browser. Each active section gets the attributes of the transport.
fn browser(setup: &str, group: &str, sections: &[&str]) -> String {
    let fingerprint = Fingerprint::of(b"a browser");
    let mut text = format!(
        "v=0\no=- 1 1 IN IP4 127.0.0.1\ns=-\nc=IN IP4 0.0.0.0\nt=0 0\na=group:BUNDLE {group}\n"
    );
    for section in sections {
        text += section;
        text += "a=extmap:4 urn:ietf:params:rtp-hdrext:sdes:mid\n";
        if !section.contains(" 0 UDP") {
            text += &format!(
                "a=rtcp-mux\na=ice-ufrag:brow\na=ice-pwd:0123456789012345678901\n\
                a=fingerprint:{fingerprint}\na=setup:{setup}\n"
            );
        }
    }
    sdp(&text)
}

fn phone(sections: &[&str]) -> String {
    sdp(&format!(
        "v=0\no=x 1 1 IN IP4 192.0.2.55\ns=-\nc=IN IP4 192.0.2.55\nt=0 0\n{}",
        sections.concat()
    ))
}

fn body(message: &Message) -> String {
    String::from_utf8_lossy(message.body()).replace('\r', "")
}

fn ports(message: &Message) -> Vec<u16> {
    Sdp::parse(message.body()).unwrap().media().iter().map(|media| media.port()).collect()
}

fn world(pbx: MediaSecurity, one: MediaSecurity) -> World {
    let mut settings = Settings::new();
    (settings.pbx.media_security, settings.one.media_security) = (Some(pbx), Some(one));
    settings.begin()
}

fn connect(w: &mut World, offer: &str, answer: &str) -> UpCall {
    let invite = w.a_calls(offer);
    w.answer(Who::B, &invite, 200, "bobtag", answer);
    UpCall { invite, ok: w.a_confirms() }
}

/// A browser has called a phone with audio and video.
fn video_call(phone_video: &str) -> (World, UpCall) {
    let mut w = world(MediaSecurity::Dtls, MediaSecurity::Plain);
    let up = connect(
        &mut w,
        &browser("actpass", "a v", &[AUDIO, VIDEO]),
        &phone(&[PHONE_AUDIO, phone_video]),
    );
    (w, up)
}

/// Side A makes an offer, and side B answers it. Returns our answer to A.
fn a_offers(w: &mut World, up: &UpCall, number: u32, offer: &str, answer: &str) -> Message {
    w.a_sends(&up.ok, "INVITE", number, offer);
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "", answer);
    let ok = w.expect(Who::A, "200");
    w.a_sends(&up.ok, "ACK", number, "");
    w.expect(Who::B, "ACK");
    ok
}

/// The stream that has the transport for a side of stream `index`.
fn transport(w: &World, index: usize, side: Side) -> Option<u8> {
    w.anchor.side(index, side).protection.bundle.map(|bundle| bundle.transport)
}

#[test]
fn rfc9143_7_3_a_browser_gets_one_transport_and_a_phone_a_port_for_each_stream() {
    let bundle_only = VIDEO.replace(" 9 UDP", " 0 UDP") + "a=bundle-only\n";
    for video in [VIDEO, &bundle_only] {
        let mut w = world(MediaSecurity::Dtls, MediaSecurity::Plain);
        let up = connect(
            &mut w,
            &browser("actpass", "a v", &[AUDIO, video]),
            &phone(&[PHONE_AUDIO, PHONE_VIDEO]),
        );
        let (offer, answer) = (body(&up.invite), body(&up.ok));
        assert_eq!(ports(&up.invite), [30_000, 30_002]);
        assert!(
            ["BUNDLE", "bundle", "mid", "transport-cc"].iter().all(|it| !offer.contains(it)),
            "{offer}"
        );
        assert_eq!(ports(&up.ok), [30_004, 30_004]);
        assert!(answer.contains("a=group:BUNDLE a v\n"), "{answer}");
        assert_eq!(answer.matches("a=extmap:4 urn:ietf:params:rtp-hdrext:sdes:mid").count(), 2);
        let ours = Sdp::parse(up.ok.body()).unwrap();
        assert_eq!(ours.security(0).unwrap().ice, ours.security(1).unwrap().ice);
        let terms = w.anchor.side(1, Side::A).protection.bundle.unwrap();
        assert_eq!((terms.transport, &*terms.mid, terms.mid_extension), (0, "v", Some(4)));
        assert_eq!((&terms.payload_types[..], &terms.ssrcs[..]), (&[96][..], &[77][..]));
        assert_eq!(transport(&w, 1, Side::B), None);
    }
}

#[test]
fn rfc9143_7_5_3_the_transport_outlasts_the_stream_that_had_it() {
    let mut w = world(MediaSecurity::Dtls, MediaSecurity::Plain);
    let up = connect(
        &mut w,
        &browser("actpass", "v a", &[VIDEO, AUDIO]),
        &phone(&[PHONE_VIDEO, PHONE_AUDIO]),
    );
    let shared = ports(&up.ok)[0];
    let offer = browser("actpass", "a", &[&VIDEO.replace(" 9 UDP", " 0 UDP"), AUDIO]);
    let ok = a_offers(&mut w, &up, 102, &offer, &phone(&["m=video 0 RTP/AVP 96\n", PHONE_AUDIO]));
    assert_eq!(ports(&ok), [0, shared]);
    assert!(body(&ok).contains("m=video 0 UDP/TLS/RTP/SAVPF 96\na=mid:v\n"), "{}", body(&ok));
    assert_eq!(w.anchor.side(1, Side::A).local.unwrap().rtp.port(), shared);
    assert_eq!(transport(&w, 1, Side::A), Some(1));

    // The browser uses the free line for new video, which joins the group.
    let offer = browser("actpass", "a w", &[&VIDEO.replace("mid:v", "mid:w"), AUDIO]);
    let ok = a_offers(&mut w, &up, 103, &offer, &phone(&[PHONE_VIDEO, PHONE_AUDIO]));
    assert_eq!(ports(&ok), [shared, shared]);
    assert!(body(&ok).contains("a=group:BUNDLE a w\n"), "{}", body(&ok));

    let record = ReplicatedCall { answered_ms: 0, ..w.records.last().unwrap().clone() };
    let mut next = world(MediaSecurity::Dtls, MediaSecurity::Plain);
    next.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    next.nothing(Who::A);
    assert_eq!([0, 1].map(|index| transport(&next, index, Side::A)), [Some(1); 2]);
    assert_eq!(next.anchor.side(1, Side::A).local.unwrap().rtp.port(), shared);
}

#[test]
fn rfc9143_9_1_1_video_gets_another_number_than_the_audio_of_its_group() {
    let opus = "m=audio 50000 RTP/AVP 96\na=rtpmap:96 opus/48000/2\n";
    let mut w = world(MediaSecurity::Plain, MediaSecurity::Dtls);
    let offer = phone(&[opus, PHONE_VIDEO]);
    let audio = "m=audio 9 UDP/TLS/RTP/SAVPF 96\na=mid:0\na=rtpmap:96 opus/48000/2\n";
    let video = "m=video 9 UDP/TLS/RTP/SAVPF 97\na=mid:1\na=rtpmap:97 VP8/90000\n";
    let answer = browser("active", "0 1", &[audio, video]);
    let up = connect(&mut w, &offer, &answer);
    assert_eq!(ports(&up.invite), [30_000, 30_002], "the browser might decline the group");
    assert!(body(&up.invite).contains("a=rtpmap:97 VP8/90000"), "{}", body(&up.invite));
    assert!(body(&up.ok).contains("a=rtpmap:96 VP8/90000"), "{}", body(&up.ok));
    let renumbered = |side| w.anchor.side(1, side).protection.video.unwrap().renumbered.to_vec();
    assert_eq!(Side::BOTH.map(renumbered), [[(97, 96)], [(96, 97)]]);

    w.a_sends(&up.ok, "INVITE", 102, &phone(&[opus, "a=sendonly\n", PHONE_VIDEO]));
    let hold = w.expect(Who::B, "INVITE");
    assert_eq!(ports(&hold), [30_000, 30_000]);
    assert!(body(&hold).contains("a=rtpmap:97 VP8/90000"), "{}", body(&hold));
}

#[test]
fn rfc4585_4_2_feedback_follows_the_attributes_under_any_profile() {
    let (w, up) = video_call(&format!("{PHONE_VIDEO}a=rtcp-fb:* nack pli\n"));
    for kind in ["nack", "nack pli", "ccm fir"] {
        assert!(
            body(&up.invite).contains(&format!("a=rtcp-fb:96 {kind}\n")),
            "{}",
            body(&up.invite)
        );
    }
    assert_eq!(
        w.anchor.side(1, Side::B).protection.feedback,
        Feedback { pli: true, ..Feedback::NONE }
    );
    assert_eq!(w.anchor.side(1, Side::A).protection.feedback, Feedback::ALL);
}

#[test]
fn rfc5168_key_frame_requests_are_converted_for_a_phone_without_feedback() {
    let (mut w, up) = video_call(PHONE_VIDEO);
    assert!(
        body(&up.ok).contains("a=rtcp-fb:96 nack pli\n"),
        "the browser may ask: {}",
        body(&up.ok)
    );
    let request =
        format!("Content-Type: {}\n\n{}", picture_update::CONTENT_TYPE, picture_update::REQUEST);
    w.b_sends(&up.invite, "bobtag", "INFO", 7, &request.replace('\r', ""));
    w.expect(Who::B, "200");
    w.nothing(Who::A);
    assert_eq!(w.anchor.side(1, Side::A).key_frame_requests, 1);

    let session = *w.anchor.sessions.keys().next().unwrap();
    let needed =
        || Input::MediaReport { session, report: MediaReport::KeyFrameNeeded { side: Side::B } };
    for status in [200, 415] {
        w.input(needed());
        w.input(needed());
        let info = w.expect(Who::B, "INFO");
        w.nothing(Who::B);
        assert_eq!(info.header(HeaderName::ContentType), Some(picture_update::CONTENT_TYPE));
        assert!(picture_update::is_request(&info));
        w.answer(Who::B, &info, status, "", "");
    }
    w.input(needed());
    w.nothing(Who::B);
}

#[test]
fn an_offer_that_would_outgrow_our_parser_is_not_sent() {
    let formats: String = (0..128).map(|format| format!(" {format}")).collect();
    let video = format!("m=video 50002 RTP/AVP{formats}\n");
    for (streams, is_offered) in [(3, true), (4, false)] {
        let mut w = world(MediaSecurity::Plain, MediaSecurity::Sdes);
        w.a_invites(&phone(&[PHONE_AUDIO, &video.repeat(streams)]));
        assert_eq!(w.has_message(Who::B), is_offered);
    }
}
