//! Reads the few parts of a SIP message that a phone needs, without the product's parser.

/// A whole message as text.
#[derive(Clone)]
pub(crate) struct Message(pub(crate) String);

impl Message {
    /// Takes the first message from the bytes of a connection, if it is complete.
    pub(crate) fn take(stream: &mut Vec<u8>) -> Option<Message> {
        let keepalives = stream.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
        stream.drain(..keepalives);
        let head = stream.windows(4).position(|bytes| bytes == b"\r\n\r\n")? + 4;
        let text = |bytes: &[u8]| Message(String::from_utf8_lossy(bytes).into_owned());
        let body: usize = text(&stream[..head]).header("Content-Length").parse().expect("a length");
        let message = text(stream.get(..head + body)?);
        stream.drain(..head + body);
        Some(message)
    }

    /// The value of the first header of that name; empty without one.
    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.unwrap_or_default().trim()
    }

    pub(crate) fn status(&self) -> Option<u16> {
        self.0.strip_prefix("SIP/2.0 ")?.get(..3)?.parse().ok()
    }

    pub(crate) fn cseq(&self) -> (u32, &str) {
        let (number, method) = self.header("CSeq").split_once(' ').expect("a CSeq");
        (number.parse().expect("a number"), method)
    }

    pub(crate) fn branch(&self) -> &str {
        let (_, rest) = self.header("Via").split_once("branch=").expect("a branch");
        rest.split([';', ',']).next().unwrap_or(rest)
    }

    /// The URI in Contact.
    pub(crate) fn contact(&self) -> Option<&str> {
        self.header("Contact").split(['<', '>']).nth(1)
    }

    pub(crate) fn body(&self) -> &str {
        self.0.split_once("\r\n\r\n").map_or("", |(_, body)| body)
    }
}

/// The rest of the first line of an SDP that begins with `start`.
pub(crate) fn sdp_line<'a>(sdp: &'a str, start: &str) -> Option<&'a str> {
    sdp.lines().find_map(|line| line.strip_prefix(start))
}
