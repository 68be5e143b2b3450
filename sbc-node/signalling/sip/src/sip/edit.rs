//! Copies a message with a few edits, as a proxy forwards it (RFC 3261 §16.6, §16.7).
//!
//! The edits are noted as cuts in the received bytes. [`Edit::finish`] then copies the message once, into
//! a buffer of its exact size.

use std::net::SocketAddr;
use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use super::message::Message;
use super::method::reason_phrase;
use super::name::HeaderName;
use super::reply::TopVia;
use super::scan::List;
use super::write::{Out, WriteValue, buffer, clean, give_back};

/// A piece of the message, which may be empty, and the piece of the new text that replaces it.
#[derive(Debug)]
struct Cut {
    old: Range<usize>,
    new: Range<usize>,
}

/// The edits of one message. Lines that are added at the same position appear in the order of the calls.
#[derive(Debug)]
pub struct Edit<'a> {
    message: &'a Message,
    text: Vec<u8>,
    cuts: SmallVec<Cut, 8>,
}

impl<'a> Edit<'a> {
    pub fn of(message: &'a Message) -> Self {
        Edit { message, text: buffer(), cuts: SmallVec::new() }
    }

    /// Replaces the Request-URI of a request. `uri` must have no blanks.
    pub fn request_uri(&mut self, uri: &str) -> &mut Self {
        debug_assert!(self.message.is_request() && !uri.contains(' '));
        self.replace(self.range_of(self.message.request_uri_str()), uri)
    }

    /// Replaces the status line of a response.
    pub fn status(&mut self, status: u16) -> &mut Self {
        let old = self.begin()..self.line_start(0);
        self.line(old, ("SIP/2.0 ", status, " ", reason_phrase(status)))
    }

    /// Adds a header above all that the message has.
    pub fn prepend(&mut self, name: HeaderName, value: impl WriteValue) -> &mut Self {
        let at = self.line_start(0);
        self.line(at..at, (name.as_str(), ": ", value))
    }

    /// Adds a header below all that the message has.
    pub fn append(&mut self, name: HeaderName, value: impl WriteValue) -> &mut Self {
        let at = self.blank_line();
        self.line(at..at, (name.as_str(), ": ", value))
    }

    /// Replaces the value of a header's first line, or appends the header.
    pub fn set(&mut self, name: HeaderName, value: impl WriteValue) -> &mut Self {
        match self.message.header(name) {
            Some(old) => self.replace(self.range_of(old), value),
            None => self.append(name, value),
        }
    }

    /// Replaces all lines of a header that has no id by a single one.
    pub fn set_other(&mut self, name: &'static str, value: impl WriteValue) -> &mut Self {
        let message = self.message;
        for (index, header) in message.headers().enumerate() {
            if header.name.eq_ignore_ascii_case(name) {
                self.remove(self.line_start(index)..self.line_start(index + 1));
            }
        }
        let at = self.blank_line();
        self.line(at..at, (name, ": ", value))
    }

    /// Removes the first `count` values of a list header, on however many lines they stand.
    pub fn remove_first(&mut self, name: HeaderName, mut count: usize) -> &mut Self {
        let message = self.message;
        for (index, line) in message.index_lines().iter().enumerate() {
            if count == 0 {
                break;
            }
            if line.id != name {
                continue;
            }
            let mut values = List::new(message.header_at(index).map_or("", |header| header.value));
            count -= values.by_ref().take(count).count();
            match values.next() {
                Some(kept) => self.remove(line.value as usize..self.range_of(kept).start),
                None => self.remove(self.line_start(index)..self.line_start(index + 1)),
            }
        }
        self
    }

    /// Writes the source of a request into its topmost Via (RFC 3261 §18.2.1, RFC 3581 §4).
    pub fn note_source(&mut self, source: SocketAddr) -> &mut Self {
        let message = self.message;
        let (Some(line), Ok(via)) = (message.header(HeaderName::Via), message.via()) else {
            return self;
        };
        self.replace(self.range_of(line), TopVia { line, via, source })
    }

    /// The edited message. It ends where its Content-Length says, and has that header, which streams need
    /// (RFC 3261 §16.6, step 9).
    pub fn finish(mut self) -> Bytes {
        let message = self.message;
        let body = message.body();
        if !message.has(HeaderName::ContentLength) {
            self.append(HeaderName::ContentLength, body.len() as u64);
        }
        self.cuts.sort_by_key(|cut| cut.old.start);
        let data: &[u8] = message.as_bytes();
        let mut done = self.begin();
        let end = message.head_len() + body.len();
        let removed: usize = self.cuts.iter().map(|cut| cut.old.len()).sum();
        let mut out = Vec::with_capacity((end - done + self.text.len()).saturating_sub(removed));
        for cut in &self.cuts {
            out.extend_from_slice(data.get(done..cut.old.start).unwrap_or_default());
            out.extend_from_slice(self.text.get(cut.new.clone()).unwrap_or_default());
            done = done.max(cut.old.end);
        }
        out.extend_from_slice(data.get(done..end).unwrap_or_default());
        if self.has_bare_line_feed() {
            out = with_full_line_ends(&out, body.len());
        }
        give_back(self.text);
        out.into()
    }

    fn replace(&mut self, old: Range<usize>, value: impl WriteValue) -> &mut Self {
        let new = self.write(value)..self.text.len();
        self.cuts.push(Cut { old, new });
        self
    }

    fn line(&mut self, old: Range<usize>, line: impl WriteValue) -> &mut Self {
        let begin = self.write(line);
        self.text.extend_from_slice(b"\r\n");
        self.cuts.push(Cut { old, new: begin..self.text.len() });
        self
    }

    fn remove(&mut self, old: Range<usize>) {
        self.cuts.push(Cut { old, new: 0..0 });
    }

    /// Adds to the new text, and returns the start of the addition.
    fn write(&mut self, value: impl WriteValue) -> usize {
        let begin = self.text.len();
        value.write_value(&mut Out(&mut self.text));
        clean(&mut self.text, begin);
        begin
    }

    /// The position of a slice of the message.
    fn range_of(&self, part: &str) -> Range<usize> {
        let start = part.as_ptr().addr().saturating_sub(self.message.as_bytes().as_ptr().addr());
        start..start + part.len()
    }

    /// The start of the first line, which line ends may precede.
    fn begin(&self) -> usize {
        self.message.as_bytes().iter().position(|b| !matches!(b, b'\r' | b'\n')).unwrap_or(0)
    }

    /// The start of a header line, or of the blank line if there are fewer.
    fn line_start(&self, index: usize) -> usize {
        match self.message.index_lines().get(index) {
            Some(line) => line.name as usize,
            None => self.blank_line(),
        }
    }

    fn blank_line(&self) -> usize {
        let head = self.head();
        head.len().saturating_sub(if head.ends_with(b"\r\n") { 2 } else { 1 })
    }

    fn head(&self) -> &[u8] {
        self.message.as_bytes().get(..self.message.head_len()).unwrap_or_default()
    }

    /// Whether a line ends without CR. The next hop might then see other headers than we do.
    fn has_bare_line_feed(&self) -> bool {
        let head = self.head();
        let lacks_return = |start: u32| head.get((start as usize).wrapping_sub(2)) != Some(&b'\r');
        !head.ends_with(b"\r\n\r\n")
            || self.message.index_lines().iter().any(|line| lacks_return(line.name))
    }
}

#[cold]
fn with_full_line_ends(message: &[u8], body_len: usize) -> Vec<u8> {
    let (head, body) = message.split_at(message.len().saturating_sub(body_len));
    let mut out = Vec::with_capacity(message.len() + 32);
    for &byte in head {
        if byte == b'\n' && out.last() != Some(&b'\r') {
            out.push(b'\r');
        }
        out.push(byte);
    }
    out.extend_from_slice(body);
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sip::{Limits, parse};

    fn edited(text: &str, change: impl FnOnce(&mut Edit<'_>)) -> String {
        let message = parse(Bytes::from(text.to_owned()), &Limits::default()).expect("a message");
        let mut edit = Edit::of(&message);
        change(&mut edit);
        String::from_utf8(edit.finish().to_vec()).expect("text")
    }

    #[test]
    fn all_other_bytes_stay() {
        let text = "BYE sip:a@b SIP/2.0\r\nv:SIP/2.0/UDP h;rport\r\nX  :\ty \r\nMax-Forwards: 070\r\nl: 2\r\n\r\nab";
        assert_eq!(edited(text, |_| {}), text);
        let out = edited(&format!("\r\n{text}junk"), |edit| {
            edit.set(HeaderName::MaxForwards, 69u8).request_uri("sip:c@d");
            edit.note_source("192.0.2.1:7".parse().expect("an address"));
            edit.prepend(HeaderName::Path, "<sip:p>").prepend(HeaderName::Via, "own\r\nY: z");
            edit.set_other("x", 1u8);
        });
        assert_eq!(
            out,
            "BYE sip:c@d SIP/2.0\r\nPath: <sip:p>\r\nVia: own  Y: z\r\n\
             v:SIP/2.0/UDP h;received=192.0.2.1;rport=7\r\nMax-Forwards: 69\r\nl: 2\r\nx: 1\r\n\r\nab"
        );
    }

    #[test]
    fn values_are_removed_across_lines() {
        let with = |routes: &str| format!("BYE sip:a SIP/2.0\r\n{routes}l: 0\r\n\r\n");
        let text = with("Route: <sip:1>\r\nRoute: \"a,b\" <sip:2>,\r\n <sip:3>\r\n");
        let without = |count| edited(&text, |edit| _ = edit.remove_first(HeaderName::Route, count));
        assert_eq!(without(1), with("Route: \"a,b\" <sip:2>,   <sip:3>\r\n"));
        assert_eq!(without(2), with("Route: <sip:3>\r\n"));
        assert_eq!(without(3), with(""));
        assert_eq!(without(usize::MAX), with(""));
    }

    #[test]
    fn line_ends_and_content_length_are_completed() {
        let out = edited("SIP/2.0 503 Busy\nVia: a, b\n\nx\ny", |edit| {
            edit.status(500).remove_first(HeaderName::Via, 1);
        });
        assert_eq!(
            out,
            "SIP/2.0 500 Server Internal Error\r\nVia: b\r\nContent-Length: 3\r\n\r\nx\ny"
        );
    }
}
