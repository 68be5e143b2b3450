//! Compressed bodies of SIP messages: `Content-Encoding: gzip` and `deflate` (RFC 3261 §20.12, RFC 9110 §8.4.1).
//!
//! The shard inflates a body once the guard has admitted its message, and compresses one after the rules of its
//! trunk. So rules, scripts, the B2BUA and the components see only plain bodies. Ladders get an inflated copy of
//! their own, of any packet that the flood limits have let through. A proxy changes no body.

#[cfg(test)]
mod tests;

use std::io::{Read, Write as _};

use bytes::Bytes;
use flate2::read::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use flate2::write::{GzEncoder, ZlibEncoder};
use sbc_routing::routing::Compression;
use sbc_sip::sip::{self, Builder, HeaderName, Limits, Message, StartLine};

/// RFC 1952 §2.3.1.
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// The reason why a body stays as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InflateError {
    /// Another coding, or several.
    UnknownCoding,
    Damaged,
    /// The plain body would exceed [`Limits::body_bytes_max`].
    TooLarge,
}

/// The message with its plain body; `None` if the body is plain already.
///
/// # Errors
/// See [`InflateError`]. The work and the memory are bounded by the limit, whatever the body expands to.
pub fn inflate(message: &Message, limits: &Limits) -> Result<Option<Message>, InflateError> {
    let is_named =
        |coding: &str, names: &[&str]| names.iter().any(|name| coding.eq_ignore_ascii_case(name));
    let mut codings =
        message.values(HeaderName::ContentEncoding).filter(|it| !is_named(it, &["identity"]));
    let Some(coding) = codings.next() else { return Ok(None) };
    if message.body().is_empty() {
        return Ok(None);
    }
    if !is_named(coding, &["gzip", "x-gzip", "deflate"]) || codings.next().is_some() {
        return Err(InflateError::UnknownCoding);
    }
    let body = decode(message.body(), limits.body_bytes_max)?;
    // The head has passed the limits already, and the new Content-Length may be a few digits longer.
    let plain = sip::parse(with_body(message, None, &body), &Limits::NONE);
    plain.map(Some).map_err(|_| InflateError::Damaged)
}

/// The message with a compressed body; `None` if it has no plain body, or would not become shorter.
pub fn compress(data: &Bytes, coding: Compression) -> Option<Bytes> {
    let message = sip::parse(data.clone(), &Limits::NONE).ok()?;
    if message.body().is_empty() || message.has(HeaderName::ContentEncoding) {
        return None;
    }
    // RFC 7616 §3.4.3: these credentials cover the body as it is.
    let credentials = [HeaderName::Authorization, HeaderName::ProxyAuthorization];
    if credentials
        .into_iter()
        .flat_map(|name| message.lines(name))
        .any(|it| it.contains("auth-int"))
    {
        return None;
    }
    let level = flate2::Compression::default();
    let (name, body) = match coding {
        Compression::Gzip => {
            let mut encoder = GzEncoder::new(Vec::new(), level);
            encoder.write_all(message.body()).ok()?;
            ("gzip", encoder.finish().ok()?)
        }
        Compression::Deflate => {
            let mut encoder = ZlibEncoder::new(Vec::new(), level);
            encoder.write_all(message.body()).ok()?;
            ("deflate", encoder.finish().ok()?)
        }
    };
    let compressed = with_body(&message, Some(name), &body);
    (compressed.len() < data.len()).then_some(compressed)
}

/// The bytes decide about the format, and not the header. Kamailio's `gzcompress` sends the zlib format under any
/// name, and some senders of `deflate` leave out the zlib wrapper.
fn decode(body: &[u8], bytes_max: usize) -> Result<Vec<u8>, InflateError> {
    if body.starts_with(&GZIP_MAGIC) {
        return read_bounded(MultiGzDecoder::new(body), bytes_max);
    }
    if has_zlib_header(body) {
        return read_bounded(ZlibDecoder::new(body), bytes_max);
    }
    // Without a wrapper there is no checksum. Text that happens to begin like a stream leaves bytes unread.
    let mut decoder = DeflateDecoder::new(body);
    let plain = read_bounded(&mut decoder, bytes_max)?;
    if decoder.total_in() != body.len() as u64 || plain.is_empty() {
        return Err(InflateError::Damaged);
    }
    Ok(plain)
}

/// RFC 1950 §2.2: the method is 8, and the first two bytes are a multiple of 31.
fn has_zlib_header(body: &[u8]) -> bool {
    body.first_chunk().is_some_and(|head: &[u8; 2]| {
        head[0] & 0x0f == 8 && u16::from_be_bytes(*head).is_multiple_of(31)
    })
}

fn read_bounded(decoder: impl Read, bytes_max: usize) -> Result<Vec<u8>, InflateError> {
    let mut plain = Vec::new();
    let read = decoder.take(bytes_max as u64 + 1).read_to_end(&mut plain);
    if plain.len() > bytes_max {
        return Err(InflateError::TooLarge);
    }
    read.map(|_| plain).map_err(|_| InflateError::Damaged)
}

/// The text of a message with another body, in this coding.
fn with_body(message: &Message, coding: Option<&str>, body: &[u8]) -> Bytes {
    let mut out = match message.start_line() {
        StartLine::Request { method, uri } => Builder::request(method, uri),
        StartLine::Response { status, reason } => Builder::response(status, reason),
    };
    for header in message.headers() {
        use HeaderName::{ContentEncoding, ContentLength, ContentType};
        if !matches!(header.id, ContentEncoding | ContentLength | ContentType) {
            out.line(header);
        }
    }
    if let Some(coding) = coding {
        out.header(HeaderName::ContentEncoding, coding);
    }
    // RFC 3261 §7.4.1 demands the header, and RFC 9110 §8.3 gives the meaning of its absence.
    out.finish_with(
        message.header(HeaderName::ContentType).unwrap_or("application/octet-stream"),
        body,
    )
}
