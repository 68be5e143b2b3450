//! From bytes to an index of lines: one pass, no copy, header values are not parsed.
//!
//! `validate.rs` checks the values.

use bytes::{Bytes, BytesMut};

use super::index::{Index, Line};
use super::message::{Message, Start};
use super::method::Method;
use super::name::HeaderName;
use super::scan::{is_token, is_token_byte, number_in};
use crate::lines::{LineSpan, Lines, any, equal, position, position2};

/// Bounds on what is parsed at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Start line and headers together, in bytes.
    pub head_bytes_max: usize,
    /// Header lines.
    pub headers_max: usize,
    /// Body, in bytes.
    pub body_bytes_max: usize,
}

impl Limits {
    /// For messages that this node has written itself.
    pub const NONE: Limits =
        Limits { head_bytes_max: 1 << 24, headers_max: 1 << 16, body_bytes_max: 1 << 24 };
}

impl Default for Limits {
    fn default() -> Self {
        Limits { head_bytes_max: 32 * 1024, headers_max: 256, body_bytes_max: 64 * 1024 }
    }
}

/// The reason why bytes are not a SIP message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ParseErrorKind {
    #[error("empty message")]
    Empty,
    #[error("bad start line")]
    BadStartLine,
    #[error("SIP version not supported")]
    BadVersion,
    #[error("bad header line")]
    BadHeaderLine,
    #[error("control character in header")]
    ControlCharacter,
    #[error("headers do not end")]
    NoEndOfHeaders,
    #[error("headers too large")]
    HeadTooLarge,
    #[error("too many headers")]
    TooManyHeaders,
    #[error("body too large")]
    BodyTooLarge,
}

impl ParseErrorKind {
    /// The status that answers a request with this defect.
    pub fn status(self) -> u16 {
        match self {
            ParseErrorKind::BadVersion => 505,
            ParseErrorKind::HeadTooLarge
            | ParseErrorKind::TooManyHeaders
            | ParseErrorKind::BodyTooLarge => 513,
            ParseErrorKind::Empty
            | ParseErrorKind::BadStartLine
            | ParseErrorKind::BadHeaderLine
            | ParseErrorKind::ControlCharacter
            | ParseErrorKind::NoEndOfHeaders => 400,
        }
    }
}

/// The kind of the error, and the byte of the input at which it was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind} at byte {offset}")]
pub struct ParseError {
    pub kind: ParseErrorKind,
    pub offset: usize,
}

/// Parses one whole message: a datagram, or a frame cut out of a stream.
///
/// Lenient on purpose: line ends may be bare LF, and values are not checked. Folded lines are
/// unfolded, and a head that is not UTF-8 is read as Latin-1, both into a copy. Otherwise nothing
/// is copied. Call [`validate`](super::validate) before acting on the message.
///
/// # Errors
/// [`ParseError`] if the start line or a header line is malformed, or a limit is exceeded.
/// [`salvage`] then finds out whether the message can still be answered.
pub fn parse(mut data: Bytes, limits: &Limits) -> Result<Message, ParseError> {
    parse_from(&mut data, limits)
}

/// As [`parse`], but input that is refused stays in `data`, for [`salvage`].
///
/// # Errors
/// As [`parse`].
pub fn parse_from(data: &mut Bytes, limits: &Limits) -> Result<Message, ParseError> {
    index(data, limits, Mode::Strict)
}

/// Reads as much as possible of a request that [`parse`] refused, so that it can be answered. Bad
/// lines are skipped, and reading stops at the limits. `None` for responses, ACKs, and requests
/// without a usable Via.
pub fn salvage(mut data: Bytes, limits: &Limits) -> Option<Message> {
    let message = index(&mut data, limits, Mode::Salvage).ok()?;
    let answerable = message.method().is_some_and(|m| *m != Method::Ack);
    (answerable && message.via().is_ok()).then_some(message)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Strict,
    Salvage,
}

fn fail<T>(kind: ParseErrorKind, offset: usize) -> Result<T, ParseError> {
    Err(ParseError { kind, offset })
}

/// A `u32` offset into the head; the head limit keeps it in range.
pub(super) fn at(offset: usize) -> u32 {
    u32::try_from(offset).unwrap_or(u32::MAX)
}

/// Parses a message line by line. After an error, `data` is unchanged.
fn index(data: &mut Bytes, limits: &Limits, mode: Mode) -> Result<Message, ParseError> {
    let head_max = limits.head_bytes_max.min(u32::MAX as usize - 4);
    let text: &[u8] = data;
    let begin = text.iter().position(|b| !matches!(b, b'\r' | b'\n')).unwrap_or(text.len());
    if begin == text.len() {
        return fail(ParseErrorKind::Empty, 0);
    }
    let mut scan = Lines::new(text, begin);
    let (line_end, mut next) = match scan.next_line() {
        Some(found) => (found.end, found.next),
        None if text.len() > head_max => return fail(ParseErrorKind::HeadTooLarge, head_max),
        None => return fail(ParseErrorKind::NoEndOfHeaders, text.len()),
    };
    // No SIP message has a NUL or CR in its first line.
    if scan.odd() && text.get(begin..line_end).and_then(|line| position2(line, b'\r', 0)).is_some()
    {
        return fail(ParseErrorKind::BadStartLine, begin);
    }
    let start = start_line(text, begin, line_end, mode)?;

    let mut headers = Index::new();
    let mut folded = false;
    let body_at = loop {
        let line_start = next;
        let Some(LineSpan { mut end, next: mut after }) = scan.next_line() else {
            match (mode, text.len() > head_max) {
                (Mode::Salvage, _) => break text.len(),
                (Mode::Strict, true) => return fail(ParseErrorKind::HeadTooLarge, head_max),
                (Mode::Strict, false) => return fail(ParseErrorKind::NoEndOfHeaders, text.len()),
            }
        };
        if end == line_start {
            break after;
        }
        while matches!(text.get(after), Some(b' ' | b'\t')) {
            let Some(fold) = scan.next_line() else { break };
            end = fold.end;
            after = fold.next;
            folded = true;
        }
        next = after;
        if after > head_max || headers.lines().len() >= limits.headers_max {
            if mode == Mode::Salvage {
                break text.len();
            }
            let too_large = after > head_max;
            let kind = if too_large {
                ParseErrorKind::HeadTooLarge
            } else {
                ParseErrorKind::TooManyHeaders
            };
            return fail(kind, line_start);
        }
        if let Some(line) = usual_header_line(text, line_start, end) {
            headers.push(line);
            continue;
        }
        match any_header_line(text, line_start, end) {
            Ok(line) => headers.push(line),
            Err(_) if mode == Mode::Salvage => {}
            Err(error) => return Err(error),
        }
    };

    let head_end = body_at.min(data.len());
    let head = data.get(..head_end).unwrap_or_default();
    // The head needs a second look only if the scan saw unusual bytes.
    let odd = scan.odd();
    if odd && std::str::from_utf8(head).is_err() {
        // The copy is longer than the input, so the offset is capped.
        return index(&mut latin1(data, head_end), limits, mode)
            .map_err(|e| ParseError { offset: e.offset.min(data.len()), ..e });
    }
    if odd {
        let stray = |line: &Line| {
            let value = head.get(line.value as usize..line.end as usize).unwrap_or_default();
            misplaced_control(value).map(|offset| line.value as usize + offset)
        };
        match (mode, headers.lines().iter().find_map(stray)) {
            (_, None) => {}
            (Mode::Strict, Some(offset)) => return fail(ParseErrorKind::ControlCharacter, offset),
            (Mode::Salvage, Some(_)) => headers.retain(|line| stray(line).is_none()),
        }
    }
    let unfolded = folded.then(|| unfold(data, headers.lines()));
    let body_end = body_end(unfolded.as_ref().unwrap_or(data), &headers, head_end);
    if body_end - head_end > limits.body_bytes_max && mode == Mode::Strict {
        return fail(ParseErrorKind::BodyTooLarge, head_end);
    }
    let data = unfolded.unwrap_or_else(|| std::mem::take(data));
    Ok(Message::new(data, head_end, body_end, start, headers))
}

fn start_line(data: &[u8], begin: usize, end: usize, mode: Mode) -> Result<Start, ParseError> {
    let bad = ParseError { kind: ParseErrorKind::BadStartLine, offset: begin };
    let text = data.get(begin..end).ok_or(bad)?;
    let space = position(text, b' ').ok_or(bad)?;
    let first = text.get(..space).ok_or(bad)?;
    if first == b"SIP/2.0" {
        return status_line(text, begin, space, bad);
    }
    let method = match Method::known(first) {
        Some(method) => method,
        None if first.contains(&b'/') => return status_line(text, begin, space, bad),
        None => Method::new(std::str::from_utf8(first).ok().filter(|m| is_token(m)).ok_or(bad)?),
    };
    let last = text.trim_ascii_end().iter().rposition(|b| *b == b' ');
    let last = last.filter(|last| *last > space).ok_or(bad)?;
    let version = text.get(last + 1..).ok_or(bad)?.trim_ascii_end();
    let known = version == b"SIP/2.0" || version.eq_ignore_ascii_case(b"SIP/2.0");
    if !known && mode == Mode::Strict {
        let sip = version.get(..4).is_some_and(|v| v.eq_ignore_ascii_case(b"SIP/"));
        let kind = if sip { ParseErrorKind::BadVersion } else { ParseErrorKind::BadStartLine };
        return fail(kind, begin + last + 1);
    }
    let uri = (at(begin + space + 1), at(begin + last));
    // Exactly one SP around the URI and none after the version (§7.1); `validate` answers 400.
    let well_formed = text.len() == last + 1 + version.len()
        && text.get(space + 1..last).is_some_and(|u| !u.is_empty() && !any(u, |b| b <= b' '));
    Ok(Start::Request { method, uri, well_formed })
}

fn status_line(
    text: &[u8],
    begin: usize,
    space: usize,
    bad: ParseError,
) -> Result<Start, ParseError> {
    let version = text.get(..space).ok_or(bad)?;
    if version != b"SIP/2.0" && !version.eq_ignore_ascii_case(b"SIP/2.0") {
        let sip = version.get(..4).is_some_and(|v| v.eq_ignore_ascii_case(b"SIP/"));
        let kind = if sip { ParseErrorKind::BadVersion } else { ParseErrorKind::BadStartLine };
        return fail(kind, begin);
    }
    let code = text.get(space + 1..space + 4).ok_or(bad)?;
    let status = number_in(code).and_then(|c| u16::try_from(c).ok()).ok_or(bad)?;
    let reason = match text.get(space + 4) {
        None => text.len(),
        Some(b' ') => space + 5,
        Some(_) => return Err(bad),
    };
    if !(100..=699).contains(&status) {
        return Err(bad);
    }
    Ok(Start::Response { status, reason: (at(begin + reason), at(begin + text.len())) })
}

/// A line that reads `Name: value`, with a short and known name. `None` for all others, right or wrong.
#[inline]
fn usual_header_line(data: &[u8], start: usize, end: usize) -> Option<Line> {
    let chunk = data.get(start..)?.first_chunk()?;
    let name_len = equal(chunk, b':').trailing_zeros();
    let id = HeaderName::at_start_of(chunk, name_len)?;
    let colon = start + name_len as usize;
    let [_, b' ', value @ ..] = data.get(colon..end)? else { return None };
    if *value.first()? <= b' ' || *value.last()? <= b' ' {
        return None;
    }
    let name_len = u16::try_from(name_len).ok()?;
    Some(Line { id, name_len, name: at(start), value: at(colon + 2), end: at(end) })
}

#[inline(never)]
fn any_header_line(data: &[u8], start: usize, end: usize) -> Result<Line, ParseError> {
    let bad = ParseError { kind: ParseErrorKind::BadHeaderLine, offset: start };
    let line = data.get(start..end).ok_or(bad)?;
    let colon = start + position(line, b':').ok_or(bad)?;
    let mut name = data.get(start..colon).ok_or(bad)?;
    // `Name  : value` is legal (§7.3.1, HCOLON).
    while let [rest @ .., b' ' | b'\t'] = name {
        name = rest;
    }
    let id = HeaderName::from_bytes(name);
    // Known names are tokens; others have to be checked.
    if id == HeaderName::Other && (name.is_empty() || !name.iter().all(|b| is_token_byte(*b))) {
        return Err(bad);
    }
    let mut value = data.get(colon + 1..end).ok_or(bad)?;
    while let [b' ' | b'\t' | b'\r' | b'\n', rest @ ..] = value {
        value = rest;
    }
    let value_at = end - value.len();
    while let [rest @ .., b' ' | b'\t' | b'\r' | b'\n'] = value {
        value = rest;
    }
    Ok(Line {
        id,
        name_len: u16::try_from(name.len()).map_err(|_| bad)?,
        name: at(start),
        value: at(value_at),
        end: at(value_at + value.len()),
    })
}

/// Offset of a CR that is not part of a fold, or of a NUL that is not a quoted pair of a quoted
/// string.
fn misplaced_control(value: &[u8]) -> Option<usize> {
    let mut quoted = false;
    let mut escaped = false;
    for (i, b) in value.iter().enumerate() {
        let legal = match b {
            b'\r' => value.get(i + 1) == Some(&b'\n'),
            0 => quoted && escaped,
            _ => true,
        };
        if !legal {
            return Some(i);
        }
        quoted ^= *b == b'"' && !escaped;
        escaped = quoted && *b == b'\\' && !escaped;
    }
    None
}

/// Blanks the line ends inside folded values, so that no value holds CR or LF (§7.3.1).
fn unfold(data: &Bytes, lines: &[Line]) -> Bytes {
    let mut copy = BytesMut::from(data.as_ref());
    for line in lines {
        if let Some(value) = copy.get_mut(line.value as usize..line.end as usize) {
            for b in value.iter_mut().filter(|b| matches!(b, b'\r' | b'\n')) {
                *b = b' ';
            }
        }
    }
    copy.freeze()
}

/// The head read as Latin-1 and written as UTF-8; the body as it is.
fn latin1(data: &Bytes, head_end: usize) -> Bytes {
    let (head, body) = data.split_at_checked(head_end).unwrap_or((data, &[]));
    let text: String = head.iter().map(|b| char::from(*b)).collect();
    let mut out = BytesMut::with_capacity(text.len() + body.len());
    out.extend_from_slice(text.as_bytes());
    out.extend_from_slice(body);
    out.freeze()
}

/// The end of the body: at Content-Length if that is valid and enough bytes are there, else at the
/// end of the input.
fn body_end(data: &[u8], headers: &Index, head_end: usize) -> usize {
    headers
        .first(HeaderName::ContentLength)
        .and_then(|l| data.get(l.value as usize..l.end as usize))
        .and_then(number_in)
        .and_then(|n| usize::try_from(n).ok())
        .and_then(|n| head_end.checked_add(n))
        .filter(|end| *end <= data.len())
        .unwrap_or(data.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_usual_header_line_reads_the_same_either_way() {
        let names = [
            "To",
            "tO",
            "t",
            "",
            "X",
            "Q",
            "To ",
            "To\0",
            "To\r\nTo",
            "Session-Expires",
            "Content-Language",
        ];
        let values =
            [": a", ": a b", ":a", ":  a", ":\ta", ": a ", ": ", ":", "", ": a\r\n b", ": ä"];
        let parts = |line: Line| (line.id, line.name, line.name_len, line.value, line.end);
        let mut usual = 0;
        for line in names.iter().flat_map(|name| values.map(|value| format!("{name}{value}"))) {
            let data = format!("\n{line}\r\nt: the following line\r\n").into_bytes();
            let end = 1 + line.len();
            if let Some(found) = usual_header_line(&data, 1, end) {
                assert_eq!(any_header_line(&data, 1, end).map(parts), Ok(parts(found)), "{line:?}");
                usual += 1;
            }
        }
        assert_eq!(usual, 5 * 4, "X is the compact form of Session-Expires");
    }
}
