//! A document for a watcher, in the form that all event packages share.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;

/// The reason why a watcher gets no document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Withheld {
    Pending,
    Rejected,
}

/// The parts of a document that a watcher was notified of, each by its name and a fingerprint of
/// its content.
pub(super) type NotifiedState = Box<[(Arc<str>, u64)]>;

/// A document for a watcher, and the state that it conveys.
pub(super) struct Composed {
    pub(super) content_type: Box<str>,
    pub(super) body: Bytes,
    /// Shared lines have their state in this header.
    pub(super) call_info: Option<String>,
    pub(super) notified: NotifiedState,
    /// A part of the state is left for the next NOTIFY.
    pub(super) has_more: bool,
    /// The user's rules leave the watcher without a document.
    pub(super) withheld: Option<Withheld>,
}

impl Composed {
    pub(super) fn new(
        media_type: &str,
        body: impl Into<Bytes>,
        notified: NotifiedState,
    ) -> Composed {
        Composed {
            content_type: media_type.into(),
            body: body.into(),
            call_info: None,
            notified,
            has_more: false,
            withheld: None,
        }
    }

    /// A document that has no parts: any change of its text is reported.
    pub(super) fn whole(media_type: &str, body: String) -> Composed {
        let notified = [(Arc::default(), fingerprint(&body))].into();
        Composed::new(media_type, body, notified)
    }
}

pub(super) fn fingerprint(of: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    hasher.finish()
}
