//! Bodies (RFC 5621): which part is the SDP, and which other parts cross.
//!
//! `answer.rs` rewrites the SDP. Every other part crosses byte for byte, with the headers that
//! describe it, or not at all.

use bytes::Bytes;

use crate::sip::value::{ContentType, Disposition, FromValue};
use crate::sip::{Builder, HeaderName, Message, Method, Part, read_multipart};

/// The maximum depth to which nested multiparts are opened.
const DEPTH_MAX: usize = 3;

/// Headers that describe a part (RFC 2045, RFC 2183, RFC 2392).
const DESCRIBING: [HeaderName; 6] = [
    HeaderName::ContentType,
    HeaderName::ContentDisposition,
    HeaderName::ContentId,
    HeaderName::ContentEncoding,
    HeaderName::ContentTransferEncoding,
    HeaderName::ContentLanguage,
];

fn content_type(message: &Message) -> Option<ContentType<'_>> {
    ContentType::from_value(message.header(HeaderName::ContentType)?).ok()
}

pub(crate) fn is_multipart(message: &Message) -> bool {
    content_type(message).is_some_and(|kind| kind.is_multipart() && kind.params.has("boundary"))
}

/// The SDP that a message carries, if any.
pub(crate) fn sdp(message: &Message) -> Option<Bytes> {
    if message.body().is_empty() {
        return None;
    }
    if message.is_sdp() {
        return Some(message.body_bytes());
    }
    let body = message.body_bytes();
    let parts = parts(&content_type(message)?, &body, DEPTH_MAX);
    let found = parts.iter().find(|part| is_session(part))?;
    Some(body.slice_ref(found.body))
}

/// Whether a message belongs to a session, so that its body is an offer or answer with possible
/// additions. Other requests exist for their body, which crosses whole.
pub(crate) fn is_of_session(message: &Message) -> bool {
    let named;
    let method = match message.method() {
        Some(method) => method,
        None => {
            named = Method::new(message.cseq().map_or("", |c| c.method));
            &named
        }
    };
    matches!(
        method,
        Method::Invite
            | Method::Update
            | Method::Prack
            | Method::Ack
            | Method::Bye
            | Method::Cancel
    )
}

/// Whether a body of this type crosses without a policy, because the body is the purpose of the
/// message. In INFO this holds for the types that phones use (DTMF, picture update requests), but
/// not for those of carrier networks.
pub(crate) fn is_free(message: &Message, kind: &str) -> bool {
    const OF_NETWORKS: [&str; 3] = ["application/isup", "application/qsig", "application/pidf+xml"];
    let of_networks = OF_NETWORKS.iter().any(|one| kind.eq_ignore_ascii_case(one));
    let is_foreign = message.method() == Some(&Method::Info) && of_networks;
    !(is_of_session(message) || is_foreign)
}

/// Whether a session's message has body parts other than SDP.
pub(crate) fn has_others(message: &Message) -> bool {
    !message.body().is_empty() && !message.is_sdp() && is_of_session(message)
}

pub(crate) fn part(head: &str) -> Part<'_> {
    Part { head, body: b"" }
}

/// A body part other than SDP, with the lines that describe it.
pub(crate) struct Other<'b> {
    pub(crate) head: String,
    pub(crate) body: &'b [u8],
}

/// The body parts other than SDP. SDP for other sessions (`early-session`, RFC 3959) is left out as
/// well: it names addresses that nobody would relay.
pub(crate) fn others<'b>(message: &Message, body: &'b [u8]) -> Vec<Other<'b>> {
    let Some(kind) = content_type(message) else { return Vec::new() };
    if !kind.is_multipart() {
        return vec![Other { head: describing(|name| message.header(name)), body }];
    }
    let parts = parts(&kind, body, DEPTH_MAX).into_iter();
    parts
        .filter(|part| !part.content_type().is_some_and(|kind| kind.is_sdp()))
        .map(|part| Other { head: describing(|name| part.header(name.as_str())), body: part.body })
        .collect()
}

/// The header lines that describe a part.
fn describing<'m>(value: impl Fn(HeaderName) -> Option<&'m str>) -> String {
    let mut head = String::new();
    for name in DESCRIBING {
        if let Some(value) = value(name) {
            head.push_str(&format!("{name}: {}\r\n", value.replace(['\r', '\n'], " ")));
        }
    }
    head
}

/// The parts of a multipart body. Nested multiparts are replaced by their own parts.
fn parts<'b>(kind: &ContentType<'_>, body: &'b [u8], depth: usize) -> Vec<Part<'b>> {
    let mut found = Vec::new();
    for part in read_multipart(kind, body).unwrap_or_default() {
        match part.content_type().filter(|kind| kind.is_multipart() && depth > 0) {
            Some(inner) => found.extend(parts(&inner, part.body, depth - 1)),
            None => found.push(part),
        }
    }
    found
}

/// Whether a part is the offer or answer of this session.
fn is_session(part: &Part<'_>) -> bool {
    let session = |d: Disposition<'_>| d.kind.eq_ignore_ascii_case("session");
    part.content_type().is_some_and(|kind| kind.is_sdp())
        && part
            .header("Content-Disposition")
            .is_none_or(|value| Disposition::from_value(value).is_ok_and(session))
}

/// A body and its type.
pub(crate) type Body = Option<(String, Bytes)>;

/// An SDP as the body of a request.
pub(crate) fn of_sdp(sdp: Option<Bytes>) -> Body {
    sdp.map(|sdp| ("application/sdp".to_owned(), sdp))
}

/// Finishes a message with an SDP, or without a body.
pub(crate) fn finish(out: Builder, sdp: Option<&[u8]>) -> Bytes {
    match sdp {
        Some(sdp) => out.finish_with("application/sdp", sdp),
        None => out.finish(),
    }
}

/// The body of a message, whatever its type.
pub(crate) fn any_body(message: &Message) -> Body {
    if message.body().is_empty() {
        return None;
    }
    let kind = message.header(HeaderName::ContentType).unwrap_or("application/octet-stream");
    Some((kind.to_owned(), message.body_bytes()))
}

/// Reduces a `message/sipfrag` body (RFC 3420) to its start line, the only one that does not
/// describe its side.
pub(crate) fn mapped_body(message: &Message) -> Body {
    let kind = message.header(HeaderName::ContentType)?;
    let main = kind.split(';').next().unwrap_or("").trim();
    if !main.eq_ignore_ascii_case("message/sipfrag") {
        return None;
    }
    let end = memchr::memchr(b'\n', message.body()).unwrap_or(message.body().len());
    let line = message.body().get(..end).unwrap_or_default().trim_ascii_end();
    // The NOTIFY of a REFER carries a status line (RFC 3515 §2.4.5). A request line
    // would name hosts.
    let line: &[u8] = if line.starts_with(b"SIP/2.0 ") { line } else { b"SIP/2.0 100 Trying" };
    let mut body = line.to_vec();
    body.extend_from_slice(b"\r\n");
    Some(("message/sipfrag;version=2.0".to_owned(), Bytes::from(body)))
}

/// Completes a message with a body of any type, or with none.
pub(crate) fn finish_with_body(out: Builder, body: Body) -> Bytes {
    match body {
        Some((kind, body)) => out.finish_with(&kind, &body),
        None => out.finish(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(kind: &str, body: &str) -> Option<String> {
        let text = format!(
            "INVITE sip:a@b SIP/2.0\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let message = crate::sip::parse(Bytes::from(text), &Default::default()).unwrap();
        sdp(&message).map(|sdp| String::from_utf8(sdp.to_vec()).unwrap())
    }

    #[test]
    fn rfc5621_the_sdp_is_found_among_other_parts() {
        let mixed = "multipart/mixed;boundary=b1";
        for (kind, body, wanted) in [
            (
                mixed,
                "preamble\r\n--b1\r\nContent-Type: application/isup\r\n\r\n\x01\r\n--b1\r\n\
                content-type: application/sdp\r\nContent-Disposition: session\r\n\r\nv=0\r\no=x\r\n\r\n--b1--\r\n",
                Some("v=0\r\no=x\r\n"),
            ),
            // Nested multipart, without the closing delimiter of the outer one.
            (
                mixed,
                "--b1\r\nContent-Type: multipart/alternative;\r\n boundary=\"b 2\"\r\n\r\n--b 2\r\n\
                Content-Type: application/sdp\r\n\r\nv=0\r\n--b 2--\r\n--b1",
                Some("v=0"),
            ),
            // An early-session SDP is skipped (RFC 3959).
            (
                mixed,
                "--b1\r\nContent-Type: application/sdp\r\nContent-Disposition: early-session\r\n\r\nv=1\r\n\
                --b1\r\nContent-Type: application/sdp\r\n\r\nv=0\r\n--b1--",
                Some("v=0"),
            ),
            (mixed, "--b1--\r\n", None),
            (
                "multipart/mixed;boundary=b2",
                "--b1\r\nContent-Type: application/sdp\r\n\r\nv=0\r\n--b1--",
                None,
            ),
            (mixed, "--b1\r\nContent-Type: text/plain\r\n\r\nx\r\n--b1--", None),
            ("Application/SDP ;x=y", "v=0", Some("v=0")),
        ] {
            assert_eq!(found(kind, body).as_deref(), wanted, "{body}");
        }
    }
}
