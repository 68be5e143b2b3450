//! Reads and writes SIP messages as text. Header names must be spelled as the SBC writes them.

use std::fmt::Display;
use std::io::{self, Read};
use std::net::SocketAddr;

use sbc_sip::digest::{Account, Answerer};

use crate::again;

/// The values of all headers with this name.
pub fn headers<'m>(message: &'m str, name: &str) -> impl Iterator<Item = &'m str> {
    let head = message.split_once("\r\n\r\n").map_or(message, |(head, _)| head);
    head.lines().filter_map(move |line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
}

/// The value of the first header with this name, which must be there.
#[track_caller]
pub fn header<'m>(message: &'m str, name: &str) -> &'m str {
    let Some(value) = headers(message, name).next() else { panic!("no {name} in:\n{message}") };
    value
}

/// The status of a response; `None` for a request.
pub fn status(message: &str) -> Option<u16> {
    message.strip_prefix("SIP/2.0 ")?.get(..3)?.parse().ok()
}

pub fn is_final(message: &str) -> bool {
    status(message).is_some_and(|status| status >= 200)
}

/// The number and the method in CSeq.
pub fn cseq(message: &str) -> (u32, &str) {
    let (number, method) = header(message, "CSeq").split_once(' ').expect(message);
    (number.parse().expect(message), method)
}

/// The URI in Contact. Without brackets, that is the whole value.
pub fn contact(message: &str) -> &str {
    let value = header(message, "Contact");
    value.split(['<', '>']).nth(1).unwrap_or(value)
}

/// The address of the first audio stream, if the message has SDP with one.
pub fn find_media(message: &str) -> Option<SocketAddr> {
    let after = |prefix: &str| message.lines().find_map(|line| line.strip_prefix(prefix));
    let port = after("m=audio ")?.split(' ').next()?;
    let (_, ip) = after("c=IN IP")?.split_once(' ')?;
    Some(SocketAddr::new(ip.trim().parse().expect(message), port.parse().expect(message)))
}

/// The address of the first audio stream, which must be there.
pub fn media_of(message: &str) -> SocketAddr {
    find_media(message).unwrap_or_else(|| panic!("no audio in:\n{message}"))
}

/// Reads the next message of a connection. `buffer` keeps the bytes behind it for the next call.
pub fn read_message(stream: &mut impl Read, buffer: &mut Vec<u8>) -> io::Result<String> {
    loop {
        if let Some(end) = buffer.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
            let head = String::from_utf8_lossy(&buffer[..end]);
            let body = headers(&head, "Content-Length").next().map_or(Ok(0), str::parse);
            let length = end + 4 + body.expect(&head);
            if length <= buffer.len() {
                return Ok(String::from_utf8_lossy(buffer.drain(..length).as_slice()).into_owned());
            }
        }
        let mut part = [0; 4_096];
        match again(|| stream.read(&mut part))? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => buffer.extend_from_slice(&part[..count]),
        }
    }
}

/// A message up to its last header. `end`, `sdp` or `body` completes it.
#[must_use]
pub struct Head(pub(crate) String);

/// Begins the response to a request. `status` has the reason; To gets `tag` unless it has one.
pub fn response(request: &str, status: &str, tag: &str) -> Head {
    let head = Head(format!("SIP/2.0 {status}\r\n")).copy(request, &["Via", "From"]);
    head.header("To", tagged(header(request, "To"), tag)).copy(request, &["Call-ID", "CSeq"])
}

pub(crate) fn tagged(name: &str, tag: &str) -> String {
    if name.contains(";tag=") { name.to_owned() } else { format!("{name};tag={tag}") }
}

impl Head {
    /// Adds whole lines, each with its CRLF.
    pub fn lines(self, lines: &str) -> Head {
        Head(self.0 + lines)
    }

    pub fn header(self, name: &str, value: impl Display) -> Head {
        self.lines(&format!("{name}: {value}\r\n"))
    }

    pub fn contact(self, uri: &str) -> Head {
        self.header("Contact", format!("<{uri}>"))
    }

    /// Adds all headers of `message` that have one of these names.
    pub fn copy(mut self, message: &str, names: &[&str]) -> Head {
        for name in names {
            self = headers(message, name).fold(self, |head, value| head.header(name, value));
        }
        self
    }

    pub fn end(self) -> String {
        self.body("")
    }

    /// Ends the message with this SDP, or without a body if it is empty.
    pub fn sdp(self, sdp: &str) -> String {
        if sdp.is_empty() {
            return self.end();
        }
        self.header("Content-Type", "application/sdp").body(sdp)
    }

    /// Ends the message with a body whose Content-Type the head has already.
    pub fn body(self, body: &str) -> String {
        format!("{}Content-Length: {}\r\n\r\n{body}", self.0, body.len())
    }
}

/// The header line that answers a challenge, which must have the header of `status`: 401 or 407.
pub fn credentials(
    challenge: &str,
    status: u16,
    (user, password): (&str, &str),
    (method, uri, body): (&str, &str, &str),
) -> String {
    let (asked, given) = match status {
        407 => ("Proxy-Authenticate", "Proxy-Authorization"),
        _ => ("WWW-Authenticate", "Authorization"),
    };
    let account = Account { username: user.into(), realm: None, password: password.into() };
    let mut answerer = Answerer::choose(headers(challenge, asked), &account).expect(challenge);
    format!("{given}: {}\r\n", answerer.authorize(method, uri, body.as_bytes(), "c0ffee"))
}
