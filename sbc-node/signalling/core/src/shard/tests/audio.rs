//! Helpers for the tests of transcoding, DTMF and announcements.

use super::basic::*;
use super::world::*;
use crate::call_id::CallId;
use crate::contract::{Input, MediaReport, ShardCore};
use crate::media::{MediaId, Processing, Side};
use crate::routing::AudioPolicy;
use crate::sip::Message;

pub(super) const OPUS: &str = "a=rtpmap:96 opus/48000/2\n";
pub(super) const EVENTS: &str = "a=rtpmap:101 telephone-event/8000\n";
pub(super) const KEY: &str =
    "a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:d0RmdmcmVCspeEc3QGZiNWpVLFJhQX1cfHAwJSoj\n";

/// An SDP of `who` with these payload types and attributes.
pub(super) fn audio(who: Who, formats: &str, attributes: &str) -> String {
    let ip = if who == Who::A { "10.0.0.77" } else { "192.0.2.55" };
    let protocol = if attributes.contains("a=crypto") { "RTP/SAVP" } else { "RTP/AVP" };
    sdp(&format!(
        "v=0\no=x 1 1 IN IP4 {ip}\ns=-\nc=IN IP4 {ip}\nt=0 0\n\
        m=audio 40000 {protocol} {formats}\n{attributes}"
    ))
}

pub(super) fn body(message: &Message) -> String {
    String::from_utf8_lossy(message.body()).replace('\r', "")
}

/// The payload types in the first `m=` line of a message.
pub(super) fn formats(message: &Message) -> String {
    let body = body(message);
    let line = body.lines().find(|line| line.starts_with("m=")).unwrap();
    line.split(' ').skip(3).collect::<Vec<_>>().join(" ")
}

/// Settings with these policies for the trunks of A and B.
pub(super) fn with_audio(of_a: AudioPolicy, of_b: AudioPolicy) -> Settings {
    let mut settings = Settings::new();
    settings.pbx.audio = of_a;
    settings.one.audio = of_b;
    settings
}

/// The transcodings of the audio that A and B send, as payload types.
pub(super) fn transcodings(w: &World) -> [Vec<(u8, u8)>; 2] {
    Side::BOTH.map(|side| {
        let convert = processing(w, side).convert;
        convert.iter().map(|c| (c.from.payload_type, c.to.payload_type)).collect()
    })
}

/// A calls. Returns the INVITE as B gets it.
pub(super) fn offer(w: &mut World, offer: &str) -> Message {
    w.a_calls(offer)
}

/// B answers the call.
pub(super) fn answer(w: &mut World, invite: Message, answer: &str) -> UpCall {
    w.answer(Who::B, &invite, 200, "bobtag", answer);
    let ok = w.a_confirms();
    UpCall { invite, ok }
}

/// B makes a new offer and A answers it. Returns the offer as A gets it and the answer as B gets it.
pub(super) fn b_offers(
    w: &mut World,
    call: &UpCall,
    seq: u32,
    (offer, answer): (&str, &str),
) -> (Message, Message) {
    w.b_sends(&call.invite, "bobtag", "INVITE", seq, offer);
    let invite = w.expect(Who::A, "INVITE");
    w.answer(Who::A, &invite, 200, "", answer);
    let ok = w.expect(Who::B, "200");
    w.b_sends(&call.invite, "bobtag", "ACK", seq, "");
    w.expect(Who::A, "ACK");
    (invite, ok)
}

pub(super) fn processing(w: &World, side: Side) -> Processing {
    w.anchor.side(0, side).processing
}

pub(super) fn call_id(w: &World) -> CallId {
    w.core.calls().next().unwrap().id
}

/// The relay reports something about the only call.
pub(super) fn report(w: &mut World, report: MediaReport) {
    let session = MediaId(call_id(w).0);
    w.input(Input::MediaReport { session, report });
}
