//! Video between a browser and a plain phone: BUNDLE, payload types and requests for key frames.

use media_crypto::Fingerprint;
use media_types::Feedback;

use super::basic::*;
use super::world::*;
use crate::contract::{AdoptMode, Control, Input, MediaReport, ReplicatedCall};
use crate::media::Side;
use crate::routing::{AudioPolicy, MediaSecurity};
use crate::sdp::Sdp;
use crate::sip::{HeaderName, Message, picture_update};

const AUDIO: &str = "m=audio 9 UDP/TLS/RTP/SAVPF 8\na=mid:a\n";
const VIDEO: &str = "m=video 9 UDP/TLS/RTP/SAVPF 96\na=mid:v\na=rtpmap:96 VP8/90000\na=rtcp-fb:96 nack\n\
    a=rtcp-fb:96 nack pli\na=rtcp-fb:96 ccm fir\na=rtcp-fb:96 transport-cc\na=ssrc:77 cname:x\n";
const NO_VIDEO: &str = "m=video 0 RTP/AVP 96\n";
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

/// The ports in the text, which are those that a peer sees.
fn ports(message: &Message) -> Vec<u16> {
    let port = |line: &str| line.strip_prefix("m=")?.split(' ').nth(1)?.parse().ok();
    body(message).lines().filter_map(port).collect()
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

/// Side B makes an offer, and side A answers it. Returns our offer to A and our answer to B.
fn b_offers(w: &mut World, up: &UpCall, number: u32, offer: &str, answer: &str) -> [Message; 2] {
    w.b_sends(&up.invite, "bobtag", "INVITE", number, offer);
    let invite = w.expect(Who::A, "INVITE");
    w.answer(Who::A, &invite, 200, "", answer);
    let ok = w.expect(Who::B, "200");
    w.b_sends(&up.invite, "bobtag", "ACK", number, "");
    w.expect(Who::A, "ACK");
    [invite, ok]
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
    let ok = a_offers(&mut w, &up, 102, &offer, &phone(&[NO_VIDEO, PHONE_AUDIO]));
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

/// Checks that the video `v` before the audio `a` is inactive and tagged, and has the transport of the audio.
/// Returns the port of the group.
#[track_caller]
fn assert_placeholder(message: &Message) -> u16 {
    let text = body(message);
    let [session, video, audio] = text.split("\nm=").collect::<Vec<_>>()[..] else {
        panic!("{text}")
    };
    let has = |section: &str, line: &str| section.lines().any(|own| own == line);
    assert!(has(session, "a=group:BUNDLE v a"), "{text}");
    for line in ["a=mid:v", "a=inactive", "a=rtpmap:96 VP8/90000"] {
        assert!(has(video, line), "{line}: {text}");
    }
    for name in
        ["a=rtcp-mux", "a=fingerprint", "a=setup", "a=ice-ufrag", "a=ice-pwd", "a=candidate"]
    {
        assert!(has(video, audio.lines().find(|line| line.starts_with(name)).unwrap()), "{text}");
    }
    let ports = ports(message);
    assert_eq!(ports[0], ports[1]);
    ports[0]
}

/// Checks that the relay has ports only for the audio, with the browser's group at `port`.
#[track_caller]
fn assert_only_audio(w: &World, port: u16) {
    assert_eq!(Side::BOTH.map(|side| w.anchor.side(0, side).local), [None; 2]);
    assert_eq!(w.anchor.side(1, Side::A).local.unwrap().rtp.port(), port);
    assert_eq!(transport(w, 1, Side::A), Some(1));
}

/// A browser with its video first has called a phone without video.
fn declined_video_call(w: &mut World) -> UpCall {
    connect(w, &browser("actpass", "v a", &[VIDEO, AUDIO]), &phone(&[NO_VIDEO, PHONE_AUDIO]))
}

/// The browser's answer to an offer with a placeholder.
fn with_inactive_video() -> String {
    browser("active", "v a", &[&format!("{VIDEO}a=inactive\n"), AUDIO])
}

#[test]
fn rfc9143_7_3_a_declined_tagged_stream_stays_inactive_in_its_group() {
    let mut w = world(MediaSecurity::Dtls, MediaSecurity::Plain);
    let up = declined_video_call(&mut w);
    let port = assert_placeholder(&up.ok);
    assert_only_audio(&w, port);

    let refresh = browser("actpass", "v a", &[VIDEO, AUDIO]);
    w.a_sends(&up.ok, "UPDATE", 102, &refresh);
    assert_eq!(body(&w.expect(Who::A, "200")), body(&up.ok));

    let directions = [(103, "a=sendonly\n", "a=recvonly\n"), (104, "a=sendrecv\n", "a=sendrecv\n")];
    for (number, offered, answered) in directions {
        let offer = browser("actpass", "v a", &[VIDEO, &format!("{AUDIO}{offered}")]);
        let ok = a_offers(&mut w, &up, number, &offer, &phone(&[NO_VIDEO, PHONE_AUDIO, answered]));
        assert_eq!(assert_placeholder(&ok), port);
        assert_only_audio(&w, port);
    }
    for (number, offered, answered) in directions {
        let offer = phone(&[NO_VIDEO, PHONE_AUDIO, offered]);
        let [invite, ok] =
            b_offers(&mut w, &up, number, &offer, &(with_inactive_video() + answered));
        assert_eq!(assert_placeholder(&invite), port);
        assert_eq!(ports(&ok)[0], 0);
        assert_only_audio(&w, port);
    }

    // The placeholder ends when the browser itself gives up the stream.
    let offer = browser("actpass", "a", &[&VIDEO.replace(" 9 UDP", " 0 UDP"), AUDIO]);
    let ok = a_offers(&mut w, &up, 105, &offer, &phone(&[NO_VIDEO, PHONE_AUDIO]));
    assert_eq!(ports(&ok), [0, port]);
    assert!(body(&ok).contains("a=group:BUNDLE a\n"), "{}", body(&ok));
}

#[test]
fn video_takes_the_place_of_a_placeholder_and_leaves_it_again() {
    for is_from_browser in [true, false] {
        let mut w = world(MediaSecurity::Dtls, MediaSecurity::Plain);
        let up = declined_video_call(&mut w);
        let port = assert_placeholder(&up.ok);
        let ice = |message: &Message| Sdp::parse(message.body()).unwrap().security(1).unwrap().ice;
        let change = |w: &mut World, number: u32, video: &str| {
            let of_phone = phone(&[video, PHONE_AUDIO]);
            let of_browser = |setup| {
                browser(setup, "v a", &[VIDEO, AUDIO])
                    .replace("o=- 1 1", &format!("o=- 1 {number}"))
            };
            if is_from_browser {
                return a_offers(w, &up, number, &of_browser("actpass"), &of_phone);
            }
            let [invite, _] = b_offers(w, &up, number, &of_phone, &of_browser("active"));
            invite
        };
        let added = change(&mut w, 102, PHONE_VIDEO);
        let text = body(&added);
        assert!(text.contains("a=group:BUNDLE v a\n") && !text.contains("inactive"), "{text}");
        assert_eq!((ports(&added), ice(&added)), (vec![port; 2], ice(&up.ok)));
        assert_eq!([0, 1].map(|index| transport(&w, index, Side::A)), [Some(0); 2]);
        assert_eq!(w.anchor.side(0, Side::A).local.unwrap().rtp.port(), port);

        let removed = change(&mut w, 103, NO_VIDEO);
        assert_eq!((assert_placeholder(&removed), ice(&removed)), (port, ice(&up.ok)));
        assert_only_audio(&w, port);
    }
}

#[test]
fn a_placeholder_survives_a_takeover() {
    let mut w = world(MediaSecurity::Dtls, MediaSecurity::Plain);
    let up = declined_video_call(&mut w);
    let adopt = |mode| {
        let record = ReplicatedCall { answered_ms: 0, ..w.records.last().unwrap().clone() };
        let mut next = world(MediaSecurity::Dtls, MediaSecurity::Plain);
        next.input(Input::Adopt { record: Box::new(record), mode });
        next
    };
    let mut next = adopt(AdoptMode::Address);
    next.nothing(Who::A);
    let offer = phone(&[NO_VIDEO, PHONE_AUDIO, "a=inactive\n"]);
    let [invite, _] =
        b_offers(&mut next, &up, 7, &offer, &(with_inactive_video() + "a=inactive\n"));
    assert_eq!(assert_placeholder(&invite), ports(&up.ok)[0]);
    assert_only_audio(&next, ports(&up.ok)[0]);

    let mut next = adopt(AdoptMode::Reinvite);
    let invite = next.expect(Who::A, "INVITE");
    next.answer(Who::A, &invite, 200, "", &with_inactive_video());
    assert_only_audio(&next, assert_placeholder(&invite));
}

#[test]
fn a_placeholder_survives_a_transfer() {
    for video in [NO_VIDEO, PHONE_VIDEO] {
        let mut w = world(MediaSecurity::Dtls, MediaSecurity::Plain);
        let offer = browser("actpass", "v a", &[VIDEO, AUDIO]);
        let up = connect(&mut w, &offer, &phone(&[video, PHONE_AUDIO]));
        let call = w.records.last().unwrap().id;
        w.control(call, &Control::Connect { stays: Side::A, to: "+4940777".into() }).unwrap();
        let invite = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &invite, 200, "caroltag", &phone(&[NO_VIDEO, PHONE_AUDIO]));
        assert_eq!(assert_placeholder(&w.expect(Who::A, "INVITE")), ports(&up.ok)[0]);
    }
}

#[test]
fn our_own_answer_for_ringback_has_a_placeholder() {
    let mut settings = Settings::new();
    settings.pbx.audio = AudioPolicy { ringback: Some("ring".into()), ..AudioPolicy::default() };
    let mut w = settings.begin();
    let invite = w.a_calls(&browser("actpass", "v a", &[VIDEO, AUDIO]));
    w.answer(Who::B, &invite, 180, "bobtag", "");
    let early = w.all(Who::A).into_iter().find(|message| !message.body().is_empty()).unwrap();
    assert_eq!(w.anchor.side(1, Side::A).local.unwrap().rtp.port(), assert_placeholder(&early));
    assert_eq!(transport(&w, 1, Side::A), Some(1));
}

#[test]
fn the_group_keeps_its_port_when_the_answer_to_our_own_offer_ends_the_tagged_stream() {
    let mut w = world(MediaSecurity::Dtls, MediaSecurity::Plain);
    let offer = browser("actpass", "v a", &[VIDEO, AUDIO]);
    connect(&mut w, &offer, &phone(&[PHONE_VIDEO, PHONE_AUDIO]));
    let record = ReplicatedCall { answered_ms: 0, ..w.records.last().unwrap().clone() };
    let mut next = world(MediaSecurity::Dtls, MediaSecurity::Plain);
    next.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Reinvite });
    let [to_a, to_b] = [Who::A, Who::B].map(|who| next.expect(who, "INVITE"));
    next.answer(Who::A, &to_a, 200, "", &browser("active", "v a", &[VIDEO, AUDIO]));
    next.expect(Who::A, "ACK");
    next.answer(Who::B, &to_b, 200, "", &phone(&[NO_VIDEO, PHONE_AUDIO]));
    next.until(Who::A);
    assert_eq!(assert_placeholder(&next.expect(Who::A, "INVITE")), ports(&to_a)[0]);
    assert_only_audio(&next, ports(&to_a)[0]);
}

#[test]
fn rfc9143_7_1_3_only_the_tagged_stream_of_an_answer_needs_transport_attributes() {
    let mut w = world(MediaSecurity::Dtls, MediaSecurity::Plain);
    let up = declined_video_call(&mut w);
    let answer = browser("active", "v a", &[VIDEO]) + AUDIO + "a=recvonly\n";
    b_offers(&mut w, &up, 7, &phone(&[NO_VIDEO, PHONE_AUDIO, "a=sendonly\n"]), &answer);
    assert_only_audio(&w, ports(&up.ok)[0]);
}

#[test]
fn rfc9143_7_3_1_a_stream_with_its_own_transport_needs_no_placeholder() {
    let mut w = world(MediaSecurity::Dtls, MediaSecurity::Plain);
    let offer = browser("actpass", "v a", &[VIDEO, AUDIO]).replacen("ufrag:brow", "ufrag:else", 1);
    let up = connect(&mut w, &offer, &phone(&[NO_VIDEO, PHONE_AUDIO]));
    assert_eq!(ports(&up.ok)[0], 0);
    assert!(body(&up.ok).contains("a=group:BUNDLE a\n"), "{}", body(&up.ok));
}

#[test]
fn transport_wide_feedback_crosses_only_between_peers_that_both_bundle() {
    let extension =
        "a=extmap:3 http://www.ietf.org/id/draft-holmer-rmcat-transport-wide-cc-extensions-01\n";
    let video = format!("{VIDEO}{extension}");
    let mentions = |message: &Message| {
        ["transport-cc", "transport-wide-cc"].map(|name| body(message).contains(name))
    };
    let offer = browser("actpass", "a v", &[AUDIO, &video]);
    let answered = [AUDIO.replace("mid:a", "mid:0"), video.replace("mid:v", "mid:1")];
    let bundled = browser("active", "0 1", &[&answered[0], &answered[1]]);
    for (answer, crosses) in
        [(bundled.replace("a=group:BUNDLE", "a=group:LS"), false), (bundled, true)]
    {
        let up = connect(&mut world(MediaSecurity::Dtls, MediaSecurity::Dtls), &offer, &answer);
        assert_eq!([&up.invite, &up.ok].map(mentions), [[true; 2], [crosses; 2]]);
    }

    // A phone with AVPF has a port for each stream.
    let mut w = world(MediaSecurity::Plain, MediaSecurity::Dtls);
    let of_phone = format!(
        "{}a=rtcp-fb:* nack\na=rtcp-fb:* transport-cc\n{extension}",
        PHONE_VIDEO.replace("AVP", "AVPF")
    );
    let answer = browser("active", "0 1", &[&answered[0], &answered[1]]);
    let up = connect(&mut w, &phone(&[PHONE_AUDIO, &of_phone]), &answer);
    assert_eq!([&up.invite, &up.ok].map(mentions), [[false; 2]; 2]);
    assert!(body(&up.ok).contains("a=rtcp-fb:96 nack\n"), "{}", body(&up.ok));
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
