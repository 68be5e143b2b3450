//! The steps of a change: each thing that it sets or removes, with its former value.

use std::fmt;
use std::io::Read as _;

use bytes::Bytes;
use prost::Message as _;
use sbc_proto::record::v1 as wire;

/// The most uncompressed bytes of one part of an entry.
const PART_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The kind of thing that a step changes. It decides the form of key and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The key is the number of the version before. A value is a [`document_id`](crate::former_documents::document_id).
    Document,
    /// A value is the provisioned text, with its secrets.
    Trunk,
    Group,
    /// A value is that of the [row](crate::rows::bucket).
    Number,
    BlockedCaller,
    /// The key is `name@realm`, and a value the user's line in a users file.
    User,
    /// The key is an address of record, and a value the [stored settings](crate::users::settings_out).
    Settings,
}

impl Subject {
    const ALL: [Subject; 7] = [
        Subject::Document,
        Subject::Trunk,
        Subject::Group,
        Subject::Number,
        Subject::BlockedCaller,
        Subject::User,
        Subject::Settings,
    ];

    /// Its word in messages and in the journal.
    pub fn as_str(self) -> &'static str {
        match self {
            Subject::Document => "document",
            Subject::Trunk => "trunk",
            Subject::Group => "group",
            Subject::Number => "number",
            Subject::BlockedCaller => "blocked caller",
            Subject::User => "user",
            Subject::Settings => "settings of",
        }
    }
}

/// The change of one thing. A value is `None` while the thing does not exist.
#[derive(Clone, PartialEq, Eq)]
pub struct Step {
    pub subject: Subject,
    pub key: String,
    pub old: Option<Bytes>,
    pub new: Option<Bytes>,
}

impl Step {
    /// `None` if the two values are equal.
    pub fn of<V: AsRef<[u8]>>(
        subject: Subject,
        key: &str,
        old: Option<V>,
        new: Option<V>,
    ) -> Option<Step> {
        let (old, new) = (old.as_ref().map(V::as_ref), new.as_ref().map(V::as_ref));
        (old != new).then(|| Step {
            subject,
            key: key.to_owned(),
            old: old.map(Bytes::copy_from_slice),
            new: new.map(Bytes::copy_from_slice),
        })
    }

    /// The former value, of a subject whose values are texts.
    pub fn old_text(&self) -> Option<&str> {
        self.old.as_deref().map(|value| str::from_utf8(value).unwrap_or_default())
    }

    pub fn new_text(&self) -> Option<&str> {
        self.new.as_deref().map(|value| str::from_utf8(value).unwrap_or_default())
    }
}

impl fmt::Debug for Step {
    /// Leaves out the values, which may hold secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.subject.as_str(), self.key)
    }
}

pub(super) fn pack(steps: &[Step]) -> std::io::Result<Bytes> {
    let steps = steps.iter().map(|step| wire::JournalStep {
        subject: step.subject.as_str().to_owned(),
        key: step.key.clone(),
        old: step.old.clone(),
        new: step.new.clone(),
    });
    let part = wire::JournalPart { steps: steps.collect() }.encode_to_vec();
    zstd::bulk::compress(&part, zstd::DEFAULT_COMPRESSION_LEVEL).map(Bytes::from)
}

/// The part was written by a later release, which has a further subject.
#[derive(Debug, PartialEq, Eq)]
pub struct UnknownSubject;

/// A part that was not written to its end has no steps, because its change was never proposed.
pub(super) fn unpack(packed: &[u8]) -> Result<Vec<Step>, UnknownSubject> {
    let mut data = Vec::new();
    let read =
        zstd::Decoder::new(packed).and_then(|it| it.take(PART_BYTES_MAX).read_to_end(&mut data));
    let part = read.ok().and_then(|_| wire::JournalPart::decode(Bytes::from(data)).ok());
    let steps = part.unwrap_or_default().steps.into_iter();
    steps
        .map(|wire::JournalStep { subject, key, old, new }| {
            let subject = Subject::ALL.into_iter().find(|known| known.as_str() == subject);
            Ok(Step { subject: subject.ok_or(UnknownSubject)?, key, old, new })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn step() -> impl Strategy<Value = Step> {
        let value = || prop::option::of(any::<Vec<u8>>().prop_map(Bytes::from));
        (prop::sample::select(&Subject::ALL[..]), ".{0,9}", value(), value())
            .prop_map(|(subject, key, old, new)| Step { subject, key, old, new })
    }

    proptest! {
        #[test]
        fn a_part_is_read_whole_or_not_at_all(steps in vec(step(), 1..5), cut: prop::sample::Index) {
            let packed = pack(&steps).unwrap();
            prop_assert_eq!(unpack(&packed), Ok(steps));
            prop_assert_eq!(unpack(&packed[..cut.index(packed.len())]), Ok(Vec::new()));
        }

        #[test]
        fn no_bytes_make_steps_by_chance(packed: Vec<u8>) {
            prop_assert_eq!(unpack(&packed), Ok(Vec::new()));
        }
    }
}
