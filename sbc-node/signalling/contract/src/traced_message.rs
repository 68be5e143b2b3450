//! The text of a traced message, which nobody can read with its secrets.

use std::fmt;

use bytes::Bytes;

use crate::redact;

/// A message as it was on the wire. Its secrets are removed when it is read, and not before: no shard
/// spends its time on that, and most ladders of short calls are never read.
#[derive(Clone, PartialEq, Eq)]
pub struct TracedMessage {
    data: Bytes,
    is_redacted: bool,
}

impl From<Bytes> for TracedMessage {
    fn from(data: Bytes) -> TracedMessage {
        TracedMessage { data, is_redacted: false }
    }
}

impl TracedMessage {
    /// The message without its secrets; see [`redact::message`].
    pub fn redacted(&self) -> Bytes {
        if self.is_redacted { self.data.clone() } else { redact::message(&self.data) }
    }

    /// Changes the message without its secrets.
    pub fn edit(&mut self, edit: impl FnOnce(&Bytes) -> Bytes) {
        *self = TracedMessage { data: edit(&self.redacted()), is_redacted: true };
    }

    /// Copies the text, which may be part of a much larger buffer of the shard.
    pub fn detach(&mut self) {
        self.data = Bytes::copy_from_slice(&self.data);
    }

    /// Redaction keeps the size.
    pub fn size_bytes(&self) -> usize {
        self.data.len()
    }
}

impl fmt::Debug for TracedMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.redacted().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_way_of_reading_shows_a_secret() {
        let mut message = TracedMessage::from(Bytes::from_static(b"a=ice-pwd:hush\r\n"));
        message.detach();
        assert_eq!(message.redacted(), "a=ice-pwd:xxxx\r\n");
        assert_eq!(format!("{message:?}"), r#"b"a=ice-pwd:xxxx\r\n""#);
        message.edit(|text| text.slice(10..14));
        assert_eq!(message.redacted(), "xxxx");
    }
}
