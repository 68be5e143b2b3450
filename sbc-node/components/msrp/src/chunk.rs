//! MSRP requests and responses (RFC 4975 §7, §9). Only their paths are rewritten; the rest stays as it came.

use bytes::{Bytes, BytesMut};
use memchr::memmem;
use sbc_contract::sdp::MsrpEnd;

/// The limit for the start line and the headers.
pub(crate) const HEAD_BYTES_MAX: usize = 8 * 1024;
const END_DASHES: &str = "-------";

/// The reason why a connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Malformed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    pub(crate) transaction: String,
    /// The method, or the status with its comment.
    pub(crate) kind: String,
    /// The session that To-Path names.
    pub(crate) session_id: String,
    /// The other header lines, each with its line end.
    headers: Vec<u8>,
    /// `None` without a body. It has the line end before the end-line.
    body: Option<Bytes>,
    flag: u8,
}

impl Chunk {
    /// The request by which the end that has connected names its session (RFC 4975 §5.4).
    pub(crate) fn empty_send(transaction: String) -> Chunk {
        let headers = format!("Message-ID: {transaction}\r\nByte-Range: 1-0/0\r\n").into_bytes();
        Chunk {
            transaction,
            kind: "SEND".to_owned(),
            session_id: String::new(),
            headers,
            body: None,
            flag: b'$',
        }
    }

    /// The response to this request; `None` if it gets none (RFC 4975 §7.2).
    pub(crate) fn response(&self, status: u16) -> Option<Chunk> {
        let is_unwanted = match self.header("Failure-Report") {
            Some("no") => true,
            Some("partial") => status == 200,
            Some(_) | None => false,
        };
        (!self.is_response() && self.kind != "REPORT" && !is_unwanted).then(|| Chunk {
            kind: status.to_string(),
            headers: Vec::new(),
            body: None,
            flag: b'$',
            ..self.clone()
        })
    }

    /// This response without any text of its sender.
    pub(crate) fn status_alone(self) -> Chunk {
        let kind = self.kind.chars().take_while(char::is_ascii_digit).take(3).collect();
        Chunk { kind, headers: Vec::new(), body: None, ..self }
    }

    pub(crate) fn is_response(&self) -> bool {
        self.kind.starts_with(|c: char| c.is_ascii_digit())
    }

    /// Whether it only opens or keeps the connection. An empty chunk may also end a longer message.
    pub(crate) fn is_empty_send(&self) -> bool {
        let is_first = self.header("Byte-Range").is_none_or(|range| range.starts_with("1-"));
        self.kind == "SEND" && self.body.is_none() && is_first
    }

    fn header(&self, name: &str) -> Option<&str> {
        header(&self.headers, name)
    }

    /// The least size of the message that this request is a part of.
    pub(crate) fn message_bytes(&self) -> usize {
        let number = |text: &str| match text {
            "*" => 0,
            _ => text.parse().unwrap_or(usize::MAX),
        };
        let Some(body) = &self.body else { return 0 };
        let range = self.header("Byte-Range").unwrap_or("1-*/*");
        let first = number(range.split('-').next().unwrap_or(""));
        let last = first.saturating_add(body.len()).saturating_sub(3);
        last.max(number(range.rsplit('/').next().unwrap_or("")))
    }

    /// The chunk on its way from the URI `from` to the peer with the path `to`.
    pub(crate) fn encode(&self, to: &str, from: &str) -> Vec<u8> {
        // RFC 4975 §7.2: a response goes only to the next hop.
        let to = if self.is_response() { to.split(' ').next().unwrap_or(to) } else { to };
        let Chunk { transaction, kind, .. } = self;
        let mut bytes =
            format!("MSRP {transaction} {kind}\r\nTo-Path: {to}\r\nFrom-Path: {from}\r\n")
                .into_bytes();
        bytes.extend(&self.headers);
        if let Some(body) = &self.body {
            bytes.extend(b"\r\n");
            bytes.extend(body);
        }
        bytes.extend(
            [END_DASHES.as_bytes(), transaction.as_bytes(), &[self.flag], b"\r\n"].concat(),
        );
        bytes
    }
}

fn lines(head: &[u8]) -> impl Iterator<Item = &[u8]> {
    head.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"))
}

fn header<'h>(head: &'h [u8], name: &str) -> Option<&'h str> {
    lines(head).find_map(|line| {
        let (key, value) = str::from_utf8(line).ok()?.split_once(':')?;
        key.eq_ignore_ascii_case(name).then(|| value.trim())
    })
}

fn session_id(head: &[u8]) -> Option<&str> {
    header(head, "To-Path")?.split(' ').next().map(MsrpEnd::session_id_of)
}

/// Cuts the bytes of a connection into chunks.
#[derive(Debug, Default)]
pub(crate) struct Framer {
    pub(crate) buffer: BytesMut,
    /// No end-line begins before this position.
    searched: usize,
}

impl Framer {
    /// The session of the first chunk, as soon as its To-Path has come.
    pub(crate) fn first_session_id(&self) -> Result<Option<&str>, Fault> {
        self.start_line()?;
        match session_id(&self.buffer) {
            None if self.buffer.len() > HEAD_BYTES_MAX => Err(Fault::Malformed),
            found => Ok(found),
        }
    }

    /// Whether the end that we have connected to takes the session: it confirms our request `opening`, or
    /// sends one of its own. `None` until it has said enough.
    pub(crate) fn confirms(&self, opening: &str) -> Result<Option<bool>, Fault> {
        let Some((transaction, kind, _)) = self.start_line()? else { return Ok(None) };
        Ok(Some(match transaction == opening {
            true => kind.split(' ').next() == Some("200"),
            false => kind == "SEND",
        }))
    }

    /// The transaction, the kind and the length of the first line; `None` until it is complete.
    fn start_line(&self) -> Result<Option<(&str, &str, usize)>, Fault> {
        let head = self.buffer.get(..HEAD_BYTES_MAX).unwrap_or(&self.buffer);
        let Some(end) = memmem::find(head, b"\r\n") else {
            let may_begin = head.iter().zip(b"MSRP ").all(|(got, wanted)| got == wanted);
            return if may_begin && head.len() < HEAD_BYTES_MAX {
                Ok(None)
            } else {
                Err(Fault::Malformed)
            };
        };
        let line = head.get(..end).and_then(|line| str::from_utf8(line).ok());
        let parts = line.and_then(|line| line.strip_prefix("MSRP ")?.split_once(' '));
        let is_valid = |(transaction, kind): &(&str, &str)| {
            let is_ident = |byte: u8| byte.is_ascii_alphanumeric() || b".-+%=".contains(&byte);
            let has_kind = !kind.is_empty() && !kind.contains(char::is_control);
            (1..=32).contains(&transaction.len()) && transaction.bytes().all(is_ident) && has_kind
        };
        let (transaction, kind) = parts.filter(is_valid).ok_or(Fault::Malformed)?;
        Ok(Some((transaction, kind, end + 2)))
    }

    /// The next complete chunk. A body far above `max_bytes` loses its middle, and is still too large.
    pub(crate) fn next(&mut self, max_bytes: usize) -> Result<Option<Chunk>, Fault> {
        let Some((transaction, kind, start)) = self.start_line()? else { return Ok(None) };
        let (transaction, kind) = (transaction.to_owned(), kind.to_owned());
        let end_line = format!("\r\n{END_DASHES}{transaction}");
        let from = self.searched.max(start - 2);
        let rest = self.buffer.get(from..).unwrap_or_default();
        let end = memmem::find_iter(rest, &end_line).find_map(|at| {
            match rest.get(at + end_line.len()..)? {
                [flag @ (b'$' | b'+' | b'#'), b'\r', b'\n', ..] => Some((from + at + 2, *flag)),
                _ => None,
            }
        });
        let Some((end, flag)) = end else {
            let tail = end_line.len() + 3;
            let kept = max_bytes + 2 * HEAD_BYTES_MAX;
            if self.buffer.len() > kept + tail {
                let from = self.buffer.len() - tail;
                self.buffer.copy_within(from.., kept);
                self.buffer.truncate(kept + tail);
            }
            self.searched = self.buffer.len().saturating_sub(tail);
            return Ok(None);
        };
        self.searched = 0;
        let whole = self.buffer.split_to(end + end_line.len() + 1).freeze().slice(start - 2..end);
        let blank = memmem::find(&whole, b"\r\n\r\n");
        let head = whole.get(2..blank.map_or(whole.len(), |at| at + 2)).unwrap_or_default();
        // A bare line feed would be the end of a header only for some readers.
        if head.len() > HEAD_BYTES_MAX || lines(head).any(|line| !line.ends_with(b"\r\n")) {
            return Err(Fault::Malformed);
        }
        let is_path =
            |line: &[u8]| ["To-Path", "From-Path"].iter().any(|name| header(line, name).is_some());
        Ok(Some(Chunk {
            transaction,
            kind,
            session_id: session_id(head).ok_or(Fault::Malformed)?.to_owned(),
            headers: lines(head).filter(|line| !is_path(line)).flatten().copied().collect(),
            body: blank.map(|at| whole.slice(at + 4..)),
            flag,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEND: &str = "MSRP a786 SEND\r\nTo-Path: msrp://sbc:9/ours;tcp\r\nFrom-Path: msrp://inside:7/x;tcp\r\n\
        Byte-Range: 11-27/40\r\nContent-Type: text/plain\r\n\r\nhi\r\n-------a7860$\r\n-------a786+\r\n";

    fn read(text: &str, max_bytes: usize) -> Result<Vec<Chunk>, Fault> {
        let mut framer = Framer::default();
        let mut chunks = Vec::new();
        for byte in text.bytes() {
            framer.buffer.extend([byte]);
            chunks.extend(framer.next(max_bytes)?);
        }
        Ok(chunks)
    }

    #[test]
    fn a_chunk_gets_new_paths_and_keeps_the_rest() {
        let chunks = read(&SEND.repeat(2), 100).unwrap();
        let [chunk, again] = &chunks[..] else { panic!("{chunks:?}") };
        assert_eq!((&*chunk.session_id, chunk.message_bytes(), chunk), ("ours", 40, again));
        let sent = SEND
            .replace("msrp://sbc:9/ours;tcp", "relay peer")
            .replace("msrp://inside:7/x;tcp", "sbc");
        assert_eq!(chunk.encode("relay peer", "sbc"), sent.as_bytes());
        let response = chunk.response(413).unwrap().encode("relay peer", "sbc");
        assert_eq!(
            response,
            b"MSRP a786 413\r\nTo-Path: relay\r\nFrom-Path: sbc\r\n-------a786$\r\n"
        );
    }

    #[test]
    fn a_message_of_unknown_size_counts_as_far_as_it_has_come() {
        let chunks = read(&SEND.replace("11-27/40", "1001-*/*"), 100).unwrap();
        assert_eq!(chunks.first().map(Chunk::message_bytes), Some(1_017));
    }

    #[test]
    fn other_protocols_and_chunks_without_a_path_are_refused() {
        assert_eq!(read("GET / HTTP/1.1\r\n", 100), Err(Fault::Malformed));
        assert_eq!(read("MSRP a786 SEND\r\n-------a786$\r\n", 100), Err(Fault::Malformed));
    }

    #[test]
    fn only_an_end_of_msrp_confirms_a_connection() {
        for (said, wanted) in [
            ("MSRP own.1 200 OK\r\n", Ok(Some(true))),
            (SEND, Ok(Some(true))),
            ("MSRP own.1 20", Ok(None)),
            ("MSRP own.1 481 No Such Session\r\n", Ok(Some(false))),
            ("MSRP own.1 SEND\r\n", Ok(Some(false))),
            ("220 mail.example ESMTP\r\n", Err(Fault::Malformed)),
        ] {
            let framer = Framer { buffer: said.into(), ..Framer::default() };
            assert_eq!(framer.confirms("own.1"), wanted, "{said}");
        }
    }

    #[test]
    fn a_huge_chunk_is_not_kept_and_the_next_one_is_read() {
        let chunks = read(&(SEND.replace("hi", &"x".repeat(90_000)) + SEND), 100).unwrap();
        assert!((101..20_000).contains(&chunks[0].message_bytes()));
        assert_eq!(chunks[1].message_bytes(), 40);
    }
}
