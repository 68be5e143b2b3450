//! From bytes to lines and sections. Line ends may be LF; the order within a section is kept.

use std::borrow::Cow;

use super::line::Line;
use super::media::{FORMATS_MAX, Media};
use super::session::Sdp;
use crate::lines::{Lines, any, position2};

/// Maximum number of `m=` lines.
pub(super) const STREAMS_MAX: usize = 32;
/// Maximum number of lines.
const LINES_MAX: usize = 1000;
/// Maximum number of damaged lines that are skipped.
const DAMAGED_MAX: usize = 16;

/// The reason why an SDP is refused; all of these answer an offer with 488 (RFC 3261 §21.4.26).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum SdpErrorKind {
    #[error("not SDP")]
    NoVersion,
    #[error("bad line")]
    BadLine,
    #[error("no usable o= line")]
    BadOrigin,
    #[error("bad m= line")]
    BadMedia,
    #[error("bad c= line")]
    BadConnection,
    #[error("stream without c= line")]
    NoConnection,
    #[error("too many lines, streams or formats")]
    TooMany,
    #[error("the answer's streams do not match the offer's")]
    AnswerMismatch,
    #[error("no stream is acceptable")]
    NothingAcceptable,
}

/// The kind of the error and its line (from 1; 0 if it concerns no single line).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("SDP: {kind} (line {line})")]
pub struct SdpError {
    pub kind: SdpErrorKind,
    pub line: usize,
}

impl SdpError {
    pub(super) fn new(kind: SdpErrorKind, line: usize) -> Self {
        SdpError { kind, line }
    }

    /// The status that answers an offer with this defect.
    pub fn status(&self) -> u16 {
        488
    }
}

/// Control characters that become blanks. NUL is not one of them: it is refused.
fn is_control(b: u8) -> bool {
    b.is_ascii_control() && !matches!(b, b'\r' | b'\n' | b'\t' | 0)
}

/// Parses a whole SDP. Control characters become blanks, so that nothing crosses that a terminal or
/// a careless parser on the other side would act on.
pub(super) fn parse(body: &[u8]) -> Result<Sdp<'_>, SdpError> {
    let mut sdp = Sdp { session: Vec::with_capacity(8), media: Vec::with_capacity(1) };
    // Some peers send the end of their C string.
    let body = body.strip_suffix(b"\0").filter(|text| text.ends_with(b"\n")).unwrap_or(body);
    let mut lines = Lines::new(body, 0);
    let mut odd = false;
    let mut number = 0;
    let mut damaged = 0;
    let mut next = 0;
    while next < body.len() {
        number += 1;
        let start = next;
        let end = match lines.next_line() {
            Some(found) => {
                next = found.next;
                found.end
            }
            // The last line needs no end.
            None => {
                next = body.len();
                body.len() - usize::from(body.ends_with(b"\r"))
            }
        };
        if lines.odd() && !odd {
            odd = true;
            // Earlier lines have no control characters, so they parse the same again.
            if any(body, is_control) {
                let blanked = body.iter().map(|b| if is_control(*b) { b' ' } else { *b });
                return parse(&blanked.collect::<Vec<_>>()).map(Sdp::into_owned);
            }
        }
        let raw = body.get(start..end).unwrap_or_default();
        if raw.is_empty() {
            // Many bodies end in blank lines.
            continue;
        }
        if number > LINES_MAX {
            return Err(SdpError::new(SdpErrorKind::TooMany, number));
        }
        let bad = SdpError::new(SdpErrorKind::BadLine, number);
        if odd && position2(raw, b'\r', 0).is_some() {
            return Err(bad);
        }
        let first = sdp.session.is_empty() && sdp.media.is_empty();
        let (kind, value) = match unindented(raw).split_first_chunk::<2>() {
            Some(([kind, b'='], value)) if kind.is_ascii_lowercase() => (*kind, value),
            // Middleboxes damage lines. Without an `m=` line, its attributes would join another stream.
            _ if !first && damaged < DAMAGED_MAX && !resembles_media(raw) => {
                damaged += 1;
                continue;
            }
            _ => return Err(bad),
        };
        if first && !(kind == b'v' && value.trim_ascii() == b"0") {
            return Err(SdpError::new(SdpErrorKind::NoVersion, number));
        }
        let value = match lines.text(end - value.len(), end) {
            Some(value) => Cow::Borrowed(value),
            None => String::from_utf8_lossy(value),
        };
        if kind == b'm' {
            if sdp.media.len() >= STREAMS_MAX {
                return Err(SdpError::new(SdpErrorKind::TooMany, number));
            }
            let media = media(&value).map_err(|kind| SdpError::new(kind, number))?;
            sdp.media.push(media);
        } else {
            let section = match sdp.media.last_mut() {
                Some(media) => &mut media.lines,
                None => &mut sdp.session,
            };
            section.push(Line::clean(kind, value));
        }
    }
    if sdp.session.is_empty() {
        return Err(SdpError::new(SdpErrorKind::NoVersion, 0));
    }
    sdp.check()?;
    sdp.share_group_port();
    sdp.read_placeholders();
    Ok(sdp)
}

impl Sdp<'_> {
    /// Whether our additions have made the SDP too long to be parsed again.
    pub fn is_too_long(&self) -> bool {
        let in_streams: usize = self.media.iter().map(|media| 1 + media.lines.len()).sum();
        self.session.len() + in_streams > LINES_MAX
    }
}

/// A line without the blanks before it. Those before `v=` and `m=` stay, because [`formats`] and other quick
/// readers must find the same streams.
fn unindented(line: &[u8]) -> &[u8] {
    match line.trim_ascii_start() {
        [b'v' | b'm', ..] => line,
        rest => rest,
    }
}

/// Whether a damaged line has the port and the protocol of an `m=` line.
fn resembles_media(line: &[u8]) -> bool {
    let text = String::from_utf8_lossy(line).to_ascii_uppercase();
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let is_port = |word: &str| word.starts_with(|c: char| c.is_ascii_digit());
    let is_protocol = |word: &str| ["RTP/", "UDP", "TCP"].iter().any(|name| word.starts_with(name));
    words.windows(2).any(|pair| matches!(pair, [port, next] if is_port(port) && is_protocol(next)))
}

/// The streams of an SDP that was parsed or written before, with their `a=rtpmap` lines only. That
/// is enough to name the codecs, and much cheaper than a full parse.
pub fn formats(description: &[u8]) -> Vec<Media<'_>> {
    let mut media: Vec<Media<'_>> = Vec::new();
    for line in std::str::from_utf8(description).unwrap_or_default().lines() {
        if let Some(value) = line.strip_prefix("m=") {
            media.extend(Media::parse(value));
        } else if let (Some(stream), Some(value)) = (media.last_mut(), line.strip_prefix("a=")) {
            let line = Line::clean(b'a', Cow::Borrowed(value));
            if line.is_attribute("rtpmap") {
                stream.lines.push(line);
            }
        }
    }
    media
}

fn media<'a>(text: &Cow<'a, str>) -> Result<Media<'a>, SdpErrorKind> {
    let media = match text {
        Cow::Borrowed(text) => Media::parse(text),
        Cow::Owned(text) => Media::parse(text).map(Media::into_owned),
    };
    // The formats follow the kind, the port and the protocol.
    media.ok_or_else(|| match text.split_ascii_whitespace().nth(3 + FORMATS_MAX) {
        Some(_) => SdpErrorKind::TooMany,
        None => SdpErrorKind::BadMedia,
    })
}
