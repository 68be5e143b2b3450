//! A parsed message: start line, headers in order, body. Values are parsed on demand.
//!
//! `write.rs` and `reply.rs` build messages.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::index::{Index, Line};
use super::method::Method;
use super::name::{HeaderName, Repeat};
use super::scan::{List, Params, number, number_u32, trim};
use super::uri::{UriRef, is_sips};
use super::value::{CSeq, ContentType, FromValue, NameAddr, ValueError, Via};
use crate::lines::{any, position};

#[derive(Debug)]
pub(super) enum Start {
    Request { method: Method, uri: (u32, u32), well_formed: bool },
    Response { status: u16, reason: (u32, u32) },
}

pub(super) struct Inner {
    data: Bytes,
    /// The sender's text, if `data` is a repaired copy of it.
    unrepaired: Option<Bytes>,
    head_end: usize,
    body_end: usize,
    start: Start,
    index: Index,
    /// Parsed once, because nearly every message needs them several times.
    from: Result<Address, HeaderError>,
    to: Result<Address, HeaderError>,
    via: Result<ViaSpans, HeaderError>,
    /// The number and the method.
    cseq: Result<(u32, Span), HeaderError>,
}

/// A piece of the head.
#[derive(Clone, Copy, Debug, Default)]
struct Span {
    from: u32,
    to: u32,
}

/// Positions of the parts of a From or To.
#[derive(Clone, Copy, Debug)]
struct Address {
    display: Span,
    uri: Span,
    params: Span,
    /// Empty if absent.
    tag: Span,
}

/// Positions of the parts of the topmost Via.
#[derive(Clone, Copy, Debug)]
struct ViaSpans {
    transport: Span,
    host: Span,
    params: Span,
    /// Empty if absent.
    branch: Span,
    port: Option<u16>,
}

/// The head of a message: `data[..end]`, which is UTF-8.
#[derive(Clone, Copy)]
struct Head<'a> {
    data: &'a [u8],
    end: usize,
}

impl<'a> Head<'a> {
    #[inline]
    fn slice(self, from: u32, to: u32) -> &'a str {
        let text = self.data.get(from as usize..to as usize).unwrap_or_default();
        debug_assert!(to as usize <= self.end && std::str::from_utf8(text).is_ok());
        // SAFETY: every offset that `parse::index` keeps lies in the head, which is UTF-8 (see
        // `Inner::new`), and beside an ASCII byte, so no character is cut.
        unsafe { std::str::from_utf8_unchecked(text) }
    }

    /// The position of a slice of the head.
    #[inline]
    fn span(self, text: &str) -> Span {
        if text.is_empty() {
            return Span::default();
        }
        let from = (text.as_ptr() as usize).wrapping_sub(self.data.as_ptr() as usize);
        // The slice lies in the head, so both offsets fit into 32 bits.
        let at = |offset: usize| u32::try_from(offset & 0xffff_ffff).unwrap_or(0);
        let span = Span { from: at(from), to: at(from.wrapping_add(text.len())) };
        debug_assert_eq!(self.slice(span.from, span.to), text);
        span
    }

    fn hop(self, index: &Index) -> Result<ViaSpans, HeaderError> {
        let line = index.first(HeaderName::Via).ok_or(HeaderError::Missing(HeaderName::Via))?;
        let line = self.slice(line.value, line.end);
        let first = match position(line.as_bytes(), b',') {
            Some(_) => List::new(line).next().unwrap_or(""),
            None => line,
        };
        let via = Via::from_value(first).map_err(|e| HeaderError::Bad(HeaderName::Via, e))?;
        Ok(ViaSpans {
            transport: self.span(via.transport),
            host: self.span(via.host),
            params: self.span(via.params.0),
            branch: self.span(via.branch()),
            port: via.port,
        })
    }

    #[inline]
    fn cseq(self, index: &Index) -> Result<(u32, Span), HeaderError> {
        let line = index.only(HeaderName::CSeq)?;
        let cseq = CSeq::from_value(self.slice(line.value, line.end))
            .map_err(|e| HeaderError::Bad(HeaderName::CSeq, e))?;
        Ok((cseq.number, self.span(cseq.method)))
    }

    fn address(self, index: &Index, name: HeaderName) -> Result<Address, HeaderError> {
        let line = index.only(name)?;
        let value = NameAddr::from_value(self.slice(line.value, line.end))
            .map_err(|e| HeaderError::Bad(name, e))?;
        Ok(Address {
            display: self.span(value.display_raw),
            uri: self.span(value.uri_str),
            params: self.span(value.params.0),
            tag: self.span(value.tag().unwrap_or("")),
        })
    }
}

impl Message {
    /// `data[..head_end]` must be valid UTF-8, or a copy of valid UTF-8 with ASCII blanks
    /// in place of ASCII line ends. Every offset must lie next to an ASCII byte.
    /// `Head::slice` relies on both.
    pub(super) fn new(
        data: Bytes,
        head_end: usize,
        body_end: usize,
        start: Start,
        index: Index,
    ) -> Self {
        let head = Head { data: &data, end: head_end };
        let via = head.hop(&index);
        let from = head.address(&index, HeaderName::From);
        let to = head.address(&index, HeaderName::To);
        let cseq = head.cseq(&index);
        let unrepaired = None;
        Message(Arc::new(Inner {
            data,
            unrepaired,
            head_end,
            body_end,
            start,
            index,
            from,
            to,
            via,
            cseq,
        }))
    }
}

/// A SIP message. Clones share one buffer.
#[derive(Clone)]
pub struct Message(Arc<Inner>);

/// The first line of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartLine<'a> {
    Request { method: &'a Method, uri: &'a str },
    Response { status: u16, reason: &'a str },
}

/// One header line. `value` is trimmed and unfolded, and holds neither CR nor LF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header<'a> {
    pub id: HeaderName,
    pub name: &'a str,
    pub value: &'a str,
}

/// A header line that can be copied as it is, or its parts. See [`Message::whole_lines`].
pub(super) enum WholeLine<'a> {
    Text(&'a [u8]),
    Parts(Header<'a>),
}

/// A header that is missing, repeated, or not in its grammar.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    #[error("missing {0}")]
    Missing(HeaderName),
    #[error("repeated {0}")]
    Repeated(HeaderName),
    #[error("bad {0}: {1}")]
    Bad(HeaderName, ValueError),
}

impl HeaderError {
    pub fn name(self) -> HeaderName {
        match self {
            HeaderError::Missing(name)
            | HeaderError::Repeated(name)
            | HeaderError::Bad(name, _) => name,
        }
    }
}

impl Message {
    #[inline]
    fn slice(&self, from: u32, to: u32) -> &str {
        Head { data: &self.0.data, end: self.0.head_end }.slice(from, to)
    }

    #[inline]
    fn view(&self, line: &Line) -> Header<'_> {
        Header {
            id: line.id,
            name: self.slice(line.name, line.name + u32::from(line.name_len)),
            value: self.slice(line.value, line.end),
        }
    }

    pub fn start_line(&self) -> StartLine<'_> {
        match &self.0.start {
            Start::Request { method, uri, .. } => {
                StartLine::Request { method, uri: self.slice(uri.0, uri.1) }
            }
            Start::Response { status, reason } => {
                StartLine::Response { status: *status, reason: self.slice(reason.0, reason.1) }
            }
        }
    }

    #[inline]
    pub fn is_request(&self) -> bool {
        matches!(self.0.start, Start::Request { .. })
    }

    /// The request's method; `None` for responses (see [`Message::cseq`]).
    #[inline]
    pub fn method(&self) -> Option<&Method> {
        match &self.0.start {
            Start::Request { method, .. } => Some(method),
            Start::Response { .. } => None,
        }
    }

    /// The response's status code; `None` for requests.
    #[inline]
    pub fn status(&self) -> Option<u16> {
        match &self.0.start {
            Start::Request { .. } => None,
            Start::Response { status, .. } => Some(*status),
        }
    }

    /// The Request-URI as written; empty for responses.
    #[inline]
    pub fn request_uri_str(&self) -> &str {
        match &self.0.start {
            Start::Request { uri, .. } => self.slice(uri.0, uri.1),
            Start::Response { .. } => "",
        }
    }

    /// The Request-URI, parsed.
    #[inline]
    pub fn request_uri(&self) -> Result<UriRef<'_>, ValueError> {
        UriRef::parse(self.request_uri_str())
    }

    /// Whether it is a request for a `sips:` URI (RFC 5630).
    #[inline]
    pub fn wants_tls(&self) -> bool {
        is_sips(self.request_uri_str())
    }

    /// Whether the request line has exactly one SP around its URI and nothing else blank.
    pub(super) fn start_is_well_formed(&self) -> bool {
        match &self.0.start {
            Start::Request { well_formed, .. } => *well_formed,
            Start::Response { .. } => true,
        }
    }

    /// All header lines in order.
    #[inline]
    pub fn headers(&self) -> impl Iterator<Item = Header<'_>> + Clone {
        self.0.index.lines().iter().map(|line| self.view(line))
    }

    /// A header line by its position among all lines.
    pub fn header_at(&self, position: usize) -> Option<Header<'_>> {
        self.0.index.lines().get(position).map(|line| self.view(line))
    }

    /// All lines of one header in order.
    #[inline]
    pub fn headers_named(&self, name: HeaderName) -> impl Iterator<Item = Header<'_>> + Clone {
        self.0.index.named(name).map(|line| self.view(line))
    }

    /// The first header that occurs more than once although it may not (RFC 3261 §7.3.1).
    pub(super) fn repeated_once(&self) -> Option<HeaderName> {
        self.0.index.repeated_once()
    }

    /// Whether a header is present. Do not use it with `Other`.
    #[inline]
    pub fn has(&self, name: HeaderName) -> bool {
        self.0.index.has(name)
    }

    /// Whether a header occurs on more than one line.
    #[inline]
    pub fn is_repeated(&self, name: HeaderName) -> bool {
        self.0.index.is_repeated(name)
    }

    /// Value of the first line of that name, unsplit.
    #[inline]
    pub fn header(&self, name: HeaderName) -> Option<&str> {
        self.0.index.first(name).map(|l| self.slice(l.value, l.end))
    }

    /// Values of all lines of that name, unsplit.
    #[inline]
    pub fn lines(&self, name: HeaderName) -> impl Iterator<Item = &str> + Clone {
        self.0.index.named(name).map(|l| self.slice(l.value, l.end))
    }

    /// All lines of one header in order. A line that already reads `Name: value` and CRLF comes as
    /// its bytes, with the line end, ready to be copied.
    #[inline]
    pub(super) fn whole_lines(&self, name: HeaderName) -> impl Iterator<Item = WholeLine<'_>> {
        self.0.index.named(name).map(|line| {
            let text = self.0.data.get(line.name as usize..line.end as usize + 2);
            let plain = |text: &&[u8]| {
                let value = text.get(usize::from(line.name_len)..).unwrap_or_default();
                let begins = line.value == line.name + u32::from(line.name_len) + 2;
                begins && value.starts_with(b": ") && value.ends_with(b"\r\n")
            };
            text.filter(plain).map_or_else(|| WholeLine::Parts(self.view(line)), WholeLine::Text)
        })
    }

    /// Each value of that name: list headers are split at commas, the others are one per line.
    #[inline]
    pub fn values(&self, name: HeaderName) -> impl Iterator<Item = &str> + Clone {
        let split = name.repeat() == Repeat::List;
        let mut lines = self.lines(name);
        let mut list = List::end();
        std::iter::from_fn(move || {
            loop {
                if let Some(value) = list.next() {
                    return Some(value);
                }
                let line = lines.next()?;
                if !split {
                    return Some(line);
                }
                list = List::new(line);
            }
        })
    }

    /// Value of the first header called `name`, in any case. For names without an id.
    pub fn other(&self, name: &str) -> Option<&str> {
        self.headers().find(|h| h.name.eq_ignore_ascii_case(name)).map(|h| h.value)
    }

    /// The first value of a header, parsed; `None` when absent.
    pub fn first<'a, T: FromValue<'a>>(
        &'a self,
        name: HeaderName,
    ) -> Result<Option<T>, HeaderError> {
        match self.values(name).next() {
            None => Ok(None),
            Some(text) => T::from_value(text).map(Some).map_err(|e| HeaderError::Bad(name, e)),
        }
    }

    /// Every value of a header, parsed.
    pub fn all<'a, T: FromValue<'a>>(
        &'a self,
        name: HeaderName,
    ) -> impl Iterator<Item = Result<T, HeaderError>> {
        self.values(name)
            .map(move |text| T::from_value(text).map_err(|e| HeaderError::Bad(name, e)))
    }

    /// Whether a list header of tokens (Require, Supported, Allow, …) holds `token`, in any case.
    pub fn lists(&self, name: HeaderName, token: &str) -> bool {
        let split = name.repeat() == Repeat::List;
        self.lines(name).any(|line| match split {
            true => List::new(line).any(|v| v.eq_ignore_ascii_case(token)),
            false => line.eq_ignore_ascii_case(token),
        })
    }

    #[inline]
    fn only(&self, name: HeaderName) -> Result<&str, HeaderError> {
        self.0.index.only(name).map(|l| self.slice(l.value, l.end))
    }

    /// The topmost Via.
    #[inline]
    pub fn via(&self) -> Result<Via<'_>, HeaderError> {
        let ViaSpans { transport, host, params, port, .. } = self.0.via?;
        let transport = self.text(transport);
        let host = self.text(host);
        Ok(Via { transport, host, port, params: Params(self.text(params)) })
    }

    /// Whether a Via follows the topmost one.
    pub fn has_further_via(&self) -> bool {
        let line = self.header(HeaderName::Via).unwrap_or("");
        self.is_repeated(HeaderName::Via)
            || (position(line.as_bytes(), b',').is_some() && List::new(line).nth(1).is_some())
    }

    /// The branch of the topmost Via; empty where there is none.
    #[inline]
    pub fn branch(&self) -> &str {
        self.0.via.as_ref().map_or("", |hop| self.text(hop.branch))
    }

    #[inline]
    pub fn from(&self) -> Result<NameAddr<'_>, HeaderError> {
        self.0.from.as_ref().map(|from| self.name_addr(from)).map_err(|e| *e)
    }

    #[inline]
    pub fn to(&self) -> Result<NameAddr<'_>, HeaderError> {
        self.0.to.as_ref().map(|to| self.name_addr(to)).map_err(|e| *e)
    }

    /// From tag; empty where there is none (RFC 2543 peers).
    #[inline]
    pub fn from_tag(&self) -> &str {
        self.0.from.as_ref().map_or("", |from| self.text(from.tag))
    }

    /// To tag, `None` before a dialog exists.
    #[inline]
    pub fn to_tag(&self) -> Option<&str> {
        let to = self.0.to.as_ref().ok()?;
        Some(self.text(to.tag)).filter(|tag| !tag.is_empty())
    }

    #[inline]
    fn text(&self, span: Span) -> &str {
        self.slice(span.from, span.to)
    }

    #[inline]
    fn name_addr(&self, address: &Address) -> NameAddr<'_> {
        let Address { display, uri, params, .. } = *address;
        NameAddr::new(self.text(display), self.text(uri), self.text(params))
    }

    pub fn call_id(&self) -> Result<&str, HeaderError> {
        let value = self.only(HeaderName::CallId)?;
        // The writer removes control characters, so we could not repeat a Call-ID that has one.
        if value.is_empty() || any(value.as_bytes(), |b| (b <= b' ') | (b == 0x7f)) {
            return Err(HeaderError::Bad(HeaderName::CallId, ValueError::Syntax));
        }
        Ok(value)
    }

    #[inline]
    pub fn cseq(&self) -> Result<CSeq<'_>, HeaderError> {
        self.0.cseq.map(|(number, method)| CSeq { number, method: self.text(method) })
    }

    /// Max-Forwards, where present (RFC 3261 §20.22: 0–255).
    pub fn max_forwards(&self) -> Result<Option<u8>, HeaderError> {
        let Some(value) = self.header(HeaderName::MaxForwards) else { return Ok(None) };
        if self.is_repeated(HeaderName::MaxForwards) {
            return Err(HeaderError::Repeated(HeaderName::MaxForwards));
        }
        let value = number(value).and_then(|n| u8::try_from(n).ok());
        value.map(Some).ok_or(HeaderError::Bad(HeaderName::MaxForwards, ValueError::Number))
    }

    /// Content-Length, where present.
    pub fn content_length(&self) -> Result<Option<u64>, HeaderError> {
        let length = |text| {
            number(text).ok_or(HeaderError::Bad(HeaderName::ContentLength, ValueError::Number))
        };
        if !self.is_repeated(HeaderName::ContentLength) {
            return self.header(HeaderName::ContentLength).map(length).transpose();
        }
        let mut value = None;
        for line in self.lines(HeaderName::ContentLength) {
            let n = length(line)?;
            match value {
                Some(before) if before != n => {
                    return Err(HeaderError::Repeated(HeaderName::ContentLength));
                }
                _ => value = Some(n),
            }
        }
        Ok(value)
    }

    /// A header that is one decimal number (Expires, Min-Expires, RSeq, …).
    #[inline]
    pub fn number(&self, name: HeaderName) -> Result<Option<u32>, HeaderError> {
        match self.header(name) {
            None => Ok(None),
            Some(text) => {
                number_u32(trim(text)).map(Some).ok_or(HeaderError::Bad(name, ValueError::Number))
            }
        }
    }

    /// The time in Retry-After, an hour at most. Whatever follows its number is ignored.
    pub fn retry_after(&self) -> Option<Duration> {
        let digits =
            self.header(HeaderName::RetryAfter)?.split(|c: char| !c.is_ascii_digit()).next()?;
        Some(Duration::from_secs(digits.parse::<u64>().ok()?.min(3_600)))
    }

    /// The first Contact; `None` when absent. `*` gives an error: see [`super::value::Contact`].
    pub fn contact(&self) -> Result<Option<NameAddr<'_>>, HeaderError> {
        self.first(HeaderName::Contact)
    }

    /// The body up to Content-Length; bytes after it in a datagram are ignored (RFC 3261 §18.3).
    #[inline]
    pub fn body(&self) -> &[u8] {
        self.0.data.get(self.0.head_end..self.0.body_end).unwrap_or_default()
    }

    /// Whether the whole body is an SDP. Old peers send one without a Content-Type.
    pub fn is_sdp(&self) -> bool {
        match self.header(HeaderName::ContentType) {
            None | Some("application/sdp" | "") => true,
            Some(kind) => ContentType::from_value(kind).is_ok_and(|kind| kind.is_sdp()),
        }
    }

    /// The body as a slice that keeps the message's buffer alive.
    pub fn body_bytes(&self) -> Bytes {
        self.0.data.slice(self.0.head_end..self.0.body_end)
    }

    pub(super) fn index_lines(&self) -> &[Line] {
        self.0.index.lines()
    }

    /// The length of the head, with its blank line.
    pub(super) fn head_len(&self) -> usize {
        self.0.head_end
    }

    /// Bytes present after the head, whatever Content-Length says.
    pub(super) fn bytes_after_head(&self) -> usize {
        self.0.data.len() - self.0.head_end
    }

    /// The whole message as parsed (unfolded where it was folded).
    pub fn as_bytes(&self) -> &Bytes {
        &self.0.data
    }

    /// Like [`Message::as_bytes`], but with the display names as their sender has written them.
    pub fn as_written(&self) -> &Bytes {
        self.0.unrepaired.as_ref().unwrap_or(&self.0.data)
    }

    /// Marks a message that has no clone yet as the repaired copy of another.
    pub(super) fn in_place_of(mut self, original: &Message) -> Option<Message> {
        Arc::get_mut(&mut self.0)?.unrepaired = Some(original.as_written().clone());
        Some(self)
    }
}

impl fmt::Debug for Message {
    /// Start line only: headers and bodies hold personal data.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.start_line() {
            StartLine::Request { method, .. } => write!(f, "Message({method})"),
            StartLine::Response { status, reason } => write!(f, "Message({status} {reason})"),
        }
    }
}
