//! Compressed bodies: the shard reads them from any trunk, and sends them to the trunks that ask for it.

use bytes::Bytes;

use super::basic::{SDP_A, SDP_B, invite_text, sdp};
use super::world::*;
use crate::contract::Input;
use crate::routing::Compression;
use crate::sip::{HeaderName, Limits, Message};

/// Further attributes, so that an SDP becomes shorter by compression.
fn padded(body: &str, lines: usize) -> String {
    format!("{body}{}", "a=x-padding:abcdefghijklmnopqrstuvwxyz\n".repeat(lines))
}

/// Sends a message with its body compressed.
fn says_compressed(w: &mut World, who: Who, text: &str, coding: Compression) {
    let (head, body) = text.split_once("\n\n").unwrap();
    let body = body.replace('\n', "\r\n");
    let head = head.replace('\n', "\r\n");
    let plain = Bytes::from(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()));
    let data = sbc_compression::compress(&plain, coding).unwrap();
    w.input(Input::Message { flow: who.flow(), data });
}

fn plain_body(message: &Message) -> String {
    let plain = sbc_compression::inflate(message, &Limits::default()).unwrap().unwrap();
    String::from_utf8(plain.body().to_vec()).unwrap()
}

#[test]
fn a_compressed_offer_is_anchored_and_each_trunk_gets_its_own_coding() {
    let mut settings = Settings::new();
    settings.pbx.compression = Some(Compression::Deflate);
    let mut w = settings.begin();
    let text = invite_text(&mut w, &sdp(&padded(SDP_A, 8)));
    says_compressed(&mut w, Who::A, &text, Compression::Gzip);
    let invite = w.expect(Who::B, "INVITE");
    assert!(!invite.has(HeaderName::ContentEncoding));
    assert!(invite.body().starts_with(b"v=0\r\n"));

    let ok = response_text(Who::B, &invite, 200, "b", &sdp(&padded(SDP_B, 8)));
    says_compressed(&mut w, Who::B, &ok, Compression::Deflate);
    let ok = w.expect(Who::A, "200");
    assert_eq!(ok.header(HeaderName::ContentEncoding), Some("deflate"));
    assert!(plain_body(&ok).contains("\r\nm=audio "));
    // A retransmission is not compressed a second time.
    w.ms(600);
    assert_eq!(w.expect(Who::A, "200").as_bytes(), ok.as_bytes());
}

#[test]
fn an_sdp_that_inflates_beyond_the_limit_gets_413() {
    let mut w = World::new();
    let text = invite_text(&mut w, &sdp(&padded(SDP_A, 2_000)));
    says_compressed(&mut w, Who::A, &text, Compression::Gzip);
    w.expect(Who::A, "413");
    w.nothing(Who::B);
    w.assert_clean();
}
