//! Bodies in each format that peers send, bodies that must stay as they are, and generated ones.

use std::io::Write as _;

use bytes::Bytes;
use flate2::write::{DeflateEncoder, GzEncoder, ZlibEncoder};
use proptest::prelude::*;
use sbc_routing::routing::Compression;
use sbc_sip::sip::{self, HeaderName, Limits, Message};

use super::{InflateError, compress, inflate};

const REQUEST: &str = "MESSAGE sip:b@example.com SIP/2.0";

fn message(first_line: &str, headers: &str, body: &[u8]) -> Message {
    let head = format!(
        "{first_line}\r\nVia: SIP/2.0/UDP a.example;branch=z9hG4bK1\r\nf: <sip:a@example.com>;tag=1\r\n\
         To: <sip:b@example.com>\r\nCall-ID: 1\r\nCSeq: 1 MESSAGE\r\nX-Kept: yes\r\nc: text/plain\r\n{headers}\
         l: {}\r\n\r\n",
        body.len()
    );
    sip::parse([head.as_bytes(), body].concat().into(), &Limits::NONE).unwrap()
}

/// The formats gzip, zlib and bare deflate.
fn formats(plain: &[u8]) -> [Vec<u8>; 3] {
    let level = flate2::Compression::fast();
    let mut gzip = GzEncoder::new(Vec::new(), level);
    let mut zlib = ZlibEncoder::new(Vec::new(), level);
    let mut bare = DeflateEncoder::new(Vec::new(), level);
    gzip.write_all(plain).unwrap();
    zlib.write_all(plain).unwrap();
    bare.write_all(plain).unwrap();
    [gzip.finish().unwrap(), zlib.finish().unwrap(), bare.finish().unwrap()]
}

fn inflated(headers: &str, body: &[u8]) -> Result<Option<Vec<u8>>, InflateError> {
    let plain = inflate(&message(REQUEST, headers, body), &Limits::default())?;
    Ok(plain.map(|plain| plain.body().to_vec()))
}

#[test]
fn each_format_is_read_under_each_name() {
    let names = ["Content-Encoding: gzip", "e: DEFLATE", "content-encoding: identity, x-gzip"];
    for body in formats(b"hello") {
        for name in names {
            assert_eq!(inflated(&format!("{name}\r\n"), &body), Ok(Some(b"hello".to_vec())));
        }
    }
}

#[test]
fn the_plain_message_keeps_its_first_line_and_its_other_headers() {
    let [body, ..] = formats(b"hello");
    let response = message("SIP/2.0 183 Early Media", "e: gzip\r\n", &body);
    let plain = inflate(&response, &Limits::default()).unwrap().unwrap();
    assert!(plain.as_bytes().starts_with(b"SIP/2.0 183 Early Media\r\n"));
    assert_eq!(plain.other("X-Kept"), Some("yes"));
    assert_eq!(plain.header(HeaderName::ContentType), Some("text/plain"));
    assert_eq!(plain.header(HeaderName::ContentLength), Some("5"));
    assert!(!plain.has(HeaderName::ContentEncoding));
}

#[test]
fn plain_bodies_and_unknown_codings_are_left_alone() {
    assert_eq!(inflated("", b"hello"), Ok(None));
    assert_eq!(inflated("e: identity\r\n", b"hello"), Ok(None));
    assert_eq!(inflated("e: gzip\r\n", b""), Ok(None));
    let [body, ..] = formats(b"hello");
    for codings in ["e: br\r\n", "e: gzip, gzip\r\n", "e: gzip\r\ne: deflate\r\n"] {
        assert_eq!(inflated(codings, &body), Err(InflateError::UnknownCoding));
    }
}

#[test]
fn a_body_may_inflate_to_the_limit_and_no_further() {
    let limit = Limits::default().body_bytes_max;
    for (length, wanted) in [
        (limit, Ok(limit)),
        (limit + 1, Err(InflateError::TooLarge)),
        (16 * limit, Err(InflateError::TooLarge)),
    ] {
        for body in formats(&vec![b'a'; length]) {
            assert_eq!(inflated("e: deflate\r\n", &body).map(|it| it.unwrap().len()), wanted);
        }
    }
}

#[test]
fn text_and_streams_that_are_cut_short_are_damaged() {
    for text in
        [&b"hi"[..], b"v=0\r\no=- 1 1 IN IP4 192.0.2.1\r\ns=-\r\n", b"<?xml version=\"1.0\"?>"]
    {
        assert_eq!(inflated("e: deflate\r\n", text), Err(InflateError::Damaged));
    }
    for body in formats(b"one two three four five six seven eight nine ten") {
        for length in 1..body.len() {
            let result = inflated("e: gzip\r\n", &body[..length]);
            assert_eq!(result, Err(InflateError::Damaged), "{length} of {body:?}");
        }
    }
}

#[test]
fn only_a_plain_body_that_becomes_shorter_is_compressed() {
    let long = "a=rtpmap\r\n".repeat(30);
    let compressed = |headers, body: &str| {
        compress(message(REQUEST, headers, body.as_bytes()).as_bytes(), Compression::Gzip)
    };
    assert!(compressed("", &long).is_some());
    assert_eq!(compressed("", ""), None);
    assert_eq!(compressed("", "hi"), None);
    assert_eq!(compressed("Authorization: Digest qop=auth-int\r\n", &long), None);
    assert_eq!(compressed("e: br\r\n", &long), None);
    assert_eq!(compress(&Bytes::from_static(b"\r\n\r\n"), Compression::Gzip), None);
}

proptest! {
    #[test]
    fn a_compressed_body_inflates_to_itself(word in prop::collection::vec(any::<u8>(), 1..20)) {
        let body = word.repeat(200);
        for (coding, name) in [(Compression::Gzip, "gzip"), (Compression::Deflate, "deflate")] {
            let data = compress(message(REQUEST, "", &body).as_bytes(), coding).unwrap();
            let sent = sip::parse(data, &Limits::default()).unwrap();
            prop_assert_eq!(sent.header(HeaderName::ContentEncoding), Some(name));
            let plain = inflate(&sent, &Limits::default()).unwrap().unwrap();
            prop_assert_eq!(plain.body(), &body[..]);
        }
    }

    #[test]
    fn no_changed_stream_gives_a_body_beyond_the_limit(
        format in 0..3_usize,
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4),
    ) {
        let mut body = formats(&[b'a'; 60_000])[format].clone();
        for (at, byte) in changes {
            *at.get_mut(&mut body) = byte;
        }
        if let Ok(Some(plain)) = inflated("e: deflate\r\n", &body) {
            prop_assert!(plain.len() <= Limits::default().body_bytes_max);
        }
    }
}
