//! SIP messages as the model peers read and write them.

use std::fmt::{self, Display};

/// A request or response. Headers have their full names, as the SBC and the peers write them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    start: String,
    headers: Vec<(String, String)>,
    pub(crate) body: String,
}

impl Message {
    pub(crate) fn request(method: &str, uri: &str) -> Message {
        Message {
            start: format!("{method} {uri} SIP/2.0"),
            headers: Vec::new(),
            body: String::new(),
        }
    }

    /// A response with the headers of RFC 3261 §8.2.6.2. `tag` is used if To has none.
    pub(crate) fn response(&self, status: u16, tag: &str) -> Message {
        let is_copied = |name: &str| matches!(name, "Via" | "From" | "Call-ID" | "CSeq");
        let headers = self.headers.iter().filter(|(name, _)| is_copied(name)).cloned().collect();
        let start = format!("SIP/2.0 {status} Status");
        let response = Message { start, headers, body: String::new() };
        match self.tag("To") {
            Some(_) => response.with("To", self.value("To")),
            None => response.with("To", format_args!("{};tag={tag}", self.value("To"))),
        }
    }

    /// The ACK of a failure response to this INVITE (RFC 3261 §17.1.1.3), or its CANCEL (§9.1).
    pub(crate) fn sibling(&self, method: &str, to: &str) -> Message {
        let mut sibling = Message::request(method, self.uri());
        for name in ["Via", "Max-Forwards", "From", "Call-ID"] {
            sibling.add(name, self.value(name));
        }
        sibling.with("To", to).with("CSeq", format_args!("{} {method}", self.seq()))
    }

    pub(crate) fn read(text: &str) -> Option<Message> {
        let (head, body) = text.split_once("\r\n\r\n")?;
        let mut lines = head.lines();
        let start = lines.next()?.to_owned();
        let mut headers = Vec::new();
        for line in lines {
            let (name, value) = line.split_once(':')?;
            if name != "Content-Length" {
                headers.push((name.to_owned(), value.trim().to_owned()));
            }
        }
        Some(Message { start, headers, body: body.to_owned() })
    }

    pub(crate) fn add(&mut self, name: &str, value: impl Display) {
        self.headers.push((name.to_owned(), value.to_string()));
    }

    pub(crate) fn with(mut self, name: &str, value: impl Display) -> Message {
        self.add(name, value);
        self
    }

    pub(crate) fn with_body(mut self, kind: &str, body: String) -> Message {
        self.body = body;
        self.with("Content-Type", kind)
    }

    pub(crate) fn with_sdp(self, sdp: Option<String>) -> Message {
        match sdp {
            Some(sdp) => self.with_body("application/sdp", sdp),
            None => self,
        }
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// The value of a header; empty if the message has none.
    pub(crate) fn value(&self, name: &str) -> &str {
        self.header(name).unwrap_or_default()
    }

    /// The number with which the value of a header begins.
    pub(crate) fn number(&self, name: &str) -> Option<u32> {
        self.header(name)?.split([' ', ';']).next()?.parse().ok()
    }

    /// Whether a header with a list, such as Supported, has this item.
    pub(crate) fn lists(&self, name: &str, item: &str) -> bool {
        let mut values = self.headers.iter().filter(|(known, _)| known == name);
        values.any(|(_, value)| value.split(',').any(|listed| listed.trim() == item))
    }

    pub(crate) fn begins_call(&self) -> bool {
        self.status().is_none() && self.method() == "INVITE" && self.tag("To").is_none()
    }

    pub(crate) fn supports(&self, option: &str) -> bool {
        self.lists("Supported", option) || self.lists("Require", option)
    }

    pub(crate) fn tag(&self, name: &str) -> Option<&str> {
        parameter(self.header(name)?, "tag")
    }

    /// The URI in the angle brackets of a header.
    pub(crate) fn uri_of(&self, name: &str) -> Option<&str> {
        self.header(name)?.split(['<', '>']).nth(1)
    }

    pub(crate) fn uri(&self) -> &str {
        self.start.split(' ').nth(1).unwrap_or_default()
    }

    /// `None` for a request.
    pub(crate) fn status(&self) -> Option<u16> {
        self.start.strip_prefix("SIP/2.0 ")?.get(..3)?.parse().ok()
    }

    pub(crate) fn reason(&self) -> &str {
        self.start.splitn(3, ' ').nth(2).unwrap_or_default()
    }

    /// The method in CSeq.
    pub(crate) fn method(&self) -> &str {
        self.value("CSeq").split_once(' ').map_or("", |(_, method)| method)
    }

    pub(crate) fn seq(&self) -> u32 {
        self.number("CSeq").unwrap_or_default()
    }

    pub(crate) fn branch(&self) -> &str {
        parameter(self.value("Via"), "branch").unwrap_or_default()
    }

    /// The SDP that is the body, or a part of it.
    pub(crate) fn sdp(&self) -> Option<&str> {
        if self.body.starts_with("v=0") {
            return Some(&self.body);
        }
        let (_, part) = self.body.split_at(self.body.find("\r\n\r\nv=0")? + 4);
        part.split("\r\n--").next()
    }

    /// The method or status, and CSeq, for a ladder.
    pub(crate) fn title(&self) -> String {
        match self.status() {
            Some(status) => format!("{status} ({})", self.value("CSeq")),
            None => format!("{} {}", self.method(), self.seq()),
        }
    }
}

/// The value of a parameter after `;`.
pub(crate) fn parameter<'a>(value: &'a str, name: &str) -> Option<&'a str> {
    value.split(';').skip(1).find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
}

impl Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\r\n", self.start)?;
        for (name, value) in &self.headers {
            write!(f, "{name}: {value}\r\n")?;
        }
        write!(f, "Content-Length: {}\r\n\r\n{}", self.body.len(), self.body)
    }
}
