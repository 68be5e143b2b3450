//! The properties that hold for any uploaded file.

use std::sync::Arc;

use sbc_routing::zone::Zone;
use sbc_sip::sip::{self, Limits};

use crate::markup::ELEMENTS_MAX;
use crate::{Action, Direction, Location, ProxyResult, Request, Run, compile, decode};

/// A call with these further header lines, from `sip:alice@a.example` to `sip:bob@b.example`, who has no phone.
pub(crate) fn request(headers: &str) -> Request {
    let text = format!(
        "INVITE sip:bob@b.example SIP/2.0\r\nVia: SIP/2.0/UDP 192.0.2.1;branch=z9hG4bK1\r\n\
         From: <sip:alice@a.example>;tag=1\r\nTo: <sip:bob@b.example>\r\nCall-ID: 1\r\n\
         CSeq: 1 INVITE\r\n{headers}Content-Length: 0\r\n\r\n"
    );
    Request {
        invite: sip::parse(text.into(), &Limits::default()).expect("an INVITE"),
        origin: "<sip:alice@a.example>;tag=1".into(),
        destination: "sip:bob@b.example".into(),
        original_destination: "<sip:bob@b.example>".into(),
        registrations: Vec::new(),
        zone: Arc::default(),
    }
}

/// Nothing panics, the stored text can be uploaded again, every run ends, and no text of the script can begin a
/// line in a message.
pub fn fuzz_cpl(file: &[u8]) {
    let Ok(text) = decode(file) else { return };
    let compiled = match compile(&text, &mut |_| Ok(Arc::new(Zone::default()))) {
        Ok(compiled) => compiled,
        Err(fault) => return assert!(!fault.cause.contains(char::is_control), "{fault:?}"),
    };
    let again = decode(text.as_bytes()).expect("the stored text");
    assert_eq!(again.trim_start_matches('\u{feff}'), text.trim_start_matches('\u{feff}'));
    let script = Arc::new(compiled.script);
    let results = [
        ProxyResult::NoAnswer,
        ProxyResult::Status(486),
        ProxyResult::Status(500),
        ProxyResult::Redirected(vec![Location::new("sip:carol@c.example")]),
    ];
    let registrations = vec![Location::new("sip:bob@192.0.2.2")];
    let request = Request { registrations, ..request("Subject: Hello\r\nAccept-Language: en\r\n") };
    for direction in [Direction::Incoming, Direction::Outgoing] {
        for result in &results {
            play(Run::new(Arc::clone(&script), direction, request.clone()), result);
        }
    }
}

/// Ends every proxy operation with the same result.
fn play(mut run: Run, result: &ProxyResult) {
    const NOW_S: u64 = 1_800_000_000;
    let mut action = run.start(NOW_S);
    // Each node is passed once, and tries each location once.
    for _ in 0..32 * ELEMENTS_MAX {
        match &action {
            Action::Default | Action::BestResponse => return,
            Action::Reject { reason, .. } => return assert!(!reason.contains(char::is_control)),
            Action::Redirect { locations, .. } => return check(locations),
            Action::Proxy { locations, .. } => check(locations),
        }
        action = run.resume(NOW_S, result.clone());
    }
    panic!("the run does not end");
}

fn check(locations: &[Location]) {
    assert!(!locations.is_empty());
    assert!(locations.iter().all(|it| it.uri.bytes().all(|byte| byte.is_ascii_graphic())));
}
