//! Answers to bad input, and refusals before a call exists.

use std::sync::Arc;
use std::time::Instant;

use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::contract::{Command, Input, ShardCore};
use crate::guard::{Guard, GuardConfig, OverLimit};
use crate::routing::{CallLimits, CallerLimit, CallsBy};
use crate::sip::{Defect, HeaderName};

fn invite_with(w: &mut World, from: &str, to: &str) -> String {
    let text = invite_text(w, &sdp(SDP_A));
    assert!(text.contains(from));
    text.replace(from, to)
}

#[test]
fn each_defect_has_its_answer() {
    for (from, to, status) in [
        ("Max-Forwards: 70", "Max-Forwards: 0", "483"),
        ("Subject: hello", "Require: 100rel, nosuch, other", "420"),
        ("Subject: hello", "Content-Encoding: br", "415"),
        ("Subject: hello", "Content-Encoding: gzip", "400"),
        ("application/sdp", "application/isup", "415"),
        ("m=audio", "m=audio x", "488"),
        ("c=IN IP4 10.0.0.77\n", "", "488"),
        ("Contact: <sip:alice@10.0.0.1:5060>", "X-No: contact", "400"),
        ("CSeq: 101 INVITE", "CSeq: 101 BYE", "400"),
        ("Call-ID:", "X-Call-ID:", "400"),
        ("SIP/2.0\n", "SIP/3.0\n", "505"),
        ("sip:+4930123@10.0.0.9 SIP", "urn:x:y SIP", "416"),
        ("From: ", "From: <<", "400"),
    ] {
        let mut w = World::new();
        let text = invite_with(&mut w, from, to);
        w.says(Who::A, &text);
        w.expect(Who::A, status);
        w.nothing(Who::B);
    }
}

#[test]
fn malformed_messages_are_counted_by_what_is_wrong() {
    let long = format!("Subject: {}", "x".repeat(40_000));
    for (from, to, defect) in [
        ("INVITE sip:", "INVITE  sip:", Defect::StartLine),
        ("SIP/2.0\n", "SIP/3.0\n", Defect::Version),
        ("Subject: hello", "no colon", Defect::Framing),
        ("Subject: hello", &long, Defect::TooLarge),
        ("Call-ID:", "X-Call-ID:", Defect::Missing),
        ("Subject: hello", "Max-Forwards: 69", Defect::Repeated),
        ("CSeq: 101", "CSeq: one", Defect::Value),
        ("CSeq: 101 INVITE", "CSeq: 101 BYE", Defect::Method),
        ("sip:+4930123@10.0.0.9 SIP", "sip:+4930123@ SIP", Defect::RequestUri),
    ] {
        let mut w = World::new();
        let text = invite_with(&mut w, from, to);
        w.says(Who::A, &text);
        let counts = w.core.stats().malformed;
        let found: Vec<_> = Defect::ALL.iter().zip(counts).filter(|(_, n)| *n > 0).collect();
        assert_eq!(found, [(&defect, 1)], "{to}");
    }
    let mut w = World::new();
    let text = wire_form(&invite_text(&mut w, &sdp(SDP_A)));
    let data = bytes::Bytes::from(text.replace("Content-Length: ", "Content-Length: 9"));
    w.input(Input::Message { flow: Who::A.flow(), data });
    w.expect(Who::A, "400");
    assert_eq!(w.core.stats().malformed[Defect::Length as usize], 1);
}

#[test]
fn unsupported_extensions_are_named() {
    let mut w = World::new();
    let text = invite_with(&mut w, "Subject: hello", "Require: 100rel, nosuch, other");
    w.says(Who::A, &text);
    let refused = w.expect(Who::A, "420");
    assert_eq!(refused.header(HeaderName::Unsupported), Some("nosuch, other"));
}

#[test]
fn too_large_is_513() {
    let mut w = World::new();
    let long = format!("Subject: {}", "x".repeat(40_000));
    let text = invite_with(&mut w, "Subject: hello", &long);
    w.says(Who::A, &text);
    w.expect(Who::A, "513");
}

#[test]
fn methods_outside_a_dialog() {
    for (method, status) in [
        ("OPTIONS", "200"),
        ("NEWMETHOD", "501"),
        ("REGISTER", "405"),
        // The SUBSCRIBE has no Event, and the REFER no Refer-To.
        ("SUBSCRIBE", "489"),
        ("REFER", "400"),
        ("NOTIFY", "481"),
        ("BYE", "481"),
        ("INFO", "481"),
        ("UPDATE", "481"),
    ] {
        let mut w = World::new();
        let text = invite_text(&mut w, "").replace("INVITE", method);
        w.says(Who::A, &text);
        let answer = w.expect(Who::A, status);
        if status == "405" || status == "501" {
            assert!(answer.has(HeaderName::Allow));
        }
        w.nothing(Who::B);
        w.assert_clean();
    }
}

#[test]
fn an_unknown_dialog_is_481() {
    let mut w = World::new();
    let text = invite_text(&mut w, "")
        .replace("INVITE", "BYE")
        .replace("To: <sip:+4930123@10.0.0.9>", "To: <sip:+4930123@10.0.0.9>;tag=gone");
    w.says(Who::A, &text);
    w.expect(Who::A, "481");
    assert_eq!(w.core.stats().unknown_dialogs, 1);
}

#[test]
fn rfc3261_8_2_2_2_a_merged_request_is_482() {
    let mut w = World::new();
    let text = invite_text(&mut w, &sdp(SDP_A));
    w.says(Who::A, &text);
    w.expect(Who::B, "INVITE");
    let again = text.replace("branch=z9hG4bKpeer1", "branch=z9hG4bKother");
    w.says(Who::A, &again);
    w.expect(Who::A, "482");
    w.nothing(Who::B);
}

#[test]
fn strangers_get_403() {
    let mut w = World::new();
    let text = invite_text(&mut w, &sdp(SDP_A));
    let mut flow = Who::B.flow();
    flow.remote = Who::A.addr();
    let data = bytes::Bytes::from(wire_form(&text));
    w.input(Input::Message { flow, data });
    w.expect(Who::A, "403");
    assert!(w.cdrs.is_empty(), "without a guard nothing limits the records");
}

#[test]
fn calls_of_strangers_leave_records_and_ladders_up_to_a_limit() {
    let mut settings = Settings::new();
    settings.guard = Some(Arc::new(Guard::new(GuardConfig::default(), Instant::now())));
    let mut w = settings.begin();
    w.input(Input::Command(Command::Trace { call: None, on: true }));
    let mut flow = Who::B.flow();
    flow.remote = Who::A.addr();
    for _ in 0..20 {
        let text = invite_text(&mut w, &sdp(SDP_A));
        w.input(Input::Message { flow, data: bytes::Bytes::from(wire_form(&text)) });
        w.expect(Who::A, "403");
    }
    assert_eq!(w.cdrs.len(), 5);
    let cdr = &w.cdrs[0];
    assert_eq!((cdr.status, &*cdr.a.trunk, cdr.a.peer), (403, "", Some(flow.remote)));
    assert_eq!(cdr.hangup(), "refused here: no trunk has the source 10.0.0.1");
    assert!(w.traces[0].starts_with("A Received INVITE "), "{:?}", w.traces);
    assert_eq!((w.traces.len(), &*w.traces[1]), (10, "A Sent SIP/2.0 403 Forbidden"));
}

#[test]
fn a_record_says_that_the_sbc_kept_silent() {
    let mut settings = Settings::new();
    settings.admission.callers = vec![CallerLimit {
        name: "dear".into(),
        by: CallsBy::Prefix(vec!["+49".into()]),
        limits: CallLimits { max_calls: Some(0), max_cps: None },
        over: OverLimit::Silence,
        retry_after_s: 7,
    }];
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    let cdr = &w.cdrs[0];
    assert_eq!((cdr.status, &*cdr.reason), (403, "Forbidden (not sent)"));
    assert_eq!(cdr.hangup(), "refused here: the limit of calls is reached (limit dear)");
}

#[test]
fn a_full_table_is_503_with_retry_after() {
    let mut settings = Settings::new();
    settings.calls.max_calls = 1;
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    let second = invite_text(&mut w, &sdp(SDP_A)).replace("inside-call-1", "inside-call-2");
    w.says(Who::A, &second);
    let refused = w.expect(Who::A, "503");
    assert!(refused.has(HeaderName::RetryAfter));
    hang_up(&mut w, &call);
}

#[test]
fn a_drain_refuses_the_new_and_keeps_the_old() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    w.input(Input::Command(Command::Drain(true)));
    let second = invite_text(&mut w, &sdp(SDP_A)).replace("inside-call-1", "inside-call-2");
    w.says(Who::A, &second);
    assert!(w.expect(Who::A, "503").has(HeaderName::RetryAfter));
    let options = invite_text(&mut w, "").replace("INVITE", "OPTIONS");
    w.says(Who::A, &options);
    w.expect(Who::A, "503");
    w.a_sends(&call.ok, "INFO", 102, "");
    let info = w.expect(Who::B, "INFO");
    w.answer(Who::B, &info, 200, "", "");
    w.expect(Who::A, "200");
    assert!(!w.drained);
    hang_up(&mut w, &call);
    assert!(w.drained);
}

#[test]
fn codec_policy_decides_what_is_offered() {
    let mut settings = Settings::new();
    settings.one.codecs.allow = vec!["PCMU".into()];
    let mut w = settings.begin();
    let invite = w.a_calls(&sdp(SDP_A));
    let body = String::from_utf8_lossy(invite.body()).into_owned();
    assert!(body.contains("RTP/AVP 0 101\r\n"), "{body}");

    let mut settings = Settings::new();
    settings.pbx.codecs.allow = vec!["opus".into()];
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    w.expect(Who::A, "488");
    w.nothing(Who::B);
    w.assert_clean();
}

#[test]
fn a_multipart_body_yields_its_sdp() {
    let mut w = World::new();
    let body = format!(
        "Content-Type: multipart/mixed;boundary=b1\n\n--b1\nContent-Type: application/sdp\n\n{SDP_A}\n--b1\nContent-Type: application/isup\n\nsecret\n--b1--\n"
    );
    let invite = w.a_calls(&body);
    assert_eq!(invite.header(HeaderName::ContentType), Some("application/sdp"));
    assert!(!String::from_utf8_lossy(invite.body()).contains("secret"));
}
