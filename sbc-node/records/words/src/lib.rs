//! The words of CDRs: why a call ended, was refused or was not recorded.
//!
//! `sets.rs` declares each word once. The core, the writer and the readers of CDRs, and
//! `docs/reference/call-records.md` all take it from there.

mod declare;
mod sets;

use std::fmt;

use media_types::{RecordingFault, Side};
pub use sets::*;

/// The time after the answer in which a side may not have begun to send audio, while the other one has.
pub const ONE_WAY_AFTER_MS: u64 = 1_000;
/// The time after the answer in which neither side may have begun to send audio.
pub const NO_MEDIA_AFTER_MS: u64 = 3_000;
/// The MOS with which missing audio counts in totals: the lowest of the scale, as for the loss of all packets.
pub const MISSING_AUDIO_MOS: f64 = 1.0;

/// A set of words, for the manual.
pub struct Vocabulary {
    /// The name of its enum.
    pub name: &'static str,
    /// Each word with its doc comment.
    pub meanings: &'static [(&'static str, &'static str)],
}

/// A limit of the configuration that a call has met.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LimitReached {
    /// The key in the configuration, such as `max-calls`.
    pub setting: &'static str,
    pub value: String,
    /// The part of the value that this node could use, if the cluster had given it less than all.
    pub share: Option<String>,
    /// The owner of the key, such as `trunk carrier`.
    pub of: String,
}

impl LimitReached {
    pub fn new(setting: &'static str, value: impl ToString, of: String) -> LimitReached {
        LimitReached { setting, value: value.to_string(), share: None, of }
    }
}

impl EndedBy {
    /// A side hung up.
    pub fn side(side: Side) -> EndedBy {
        match side {
            Side::A => EndedBy::Caller,
            Side::B => EndedBy::Callee,
        }
    }

    /// `None` if a side ended the call.
    pub fn cause(self) -> Option<EndCause> {
        let EndedBy::Sbc(cause) = self else { return None };
        Some(cause)
    }
}

impl RejectCause {
    /// Whether the guard refused the call to protect the node from too many calls.
    pub fn is_of_guard(self) -> bool {
        matches!(self, RejectCause::Access | RejectCause::RateLimit | RejectCause::Overload)
    }
}

impl AttemptCause {
    pub fn full(limit: Option<LimitReached>) -> AttemptCause {
        AttemptCause::Full(limit.map(Box::new))
    }

    pub fn limit(&self) -> Option<&LimitReached> {
        let AttemptCause::Full(limit) = self else { return None };
        limit.as_deref()
    }

    pub fn tls_fault(&self) -> Option<TlsFault> {
        let AttemptCause::Tls(fault) = self else { return None };
        Some(*fault)
    }
}

impl TlsFault {
    /// The end or the beginning of the certificate's validity in Unix milliseconds, if that is the fault.
    pub fn certificate_time_ms(self) -> Option<u64> {
        let (TlsFault::Expired(at_ms) | TlsFault::NotYetValid(at_ms)) = self else { return None };
        at_ms
    }
}

impl fmt::Display for RecordingFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.words())
    }
}

impl From<RecordingFault> for RecordingFailure {
    fn from(fault: RecordingFault) -> Self {
        match fault {
            RecordingFault::DiskFull => RecordingFailure::DiskFull,
            RecordingFault::TooSlow => RecordingFailure::TooSlow,
            RecordingFault::Unwritable => RecordingFailure::Unwritable,
            RecordingFault::Codec => RecordingFailure::Codec,
            RecordingFault::Takeover => RecordingFailure::Takeover,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_set_has_a_word_twice() {
        for Vocabulary { name, meanings } in VOCABULARIES {
            let words: BTreeSet<&str> = meanings.iter().map(|(word, _)| *word).collect();
            assert_eq!(words.len(), meanings.len(), "{name}");
        }
    }

    #[test]
    fn a_reader_keeps_the_word_of_a_later_release() {
        assert_eq!(read::EndCause::from("no-ack".to_owned()), read::EndCause::NoAck);
        assert_eq!(read::EndCause::from("eclipse".to_owned()).as_str(), "eclipse");
        assert_eq!(EndCause::named("eclipse"), None);
    }
}
