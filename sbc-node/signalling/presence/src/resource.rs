//! The state of one user, and the form of the documents about it.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use smallvec::SmallVec;

use super::authorization::Withheld;
use super::calls::Calls;
use super::inbox::Inbox;
use super::list::{Follower, Member};
use super::mwi::Mailbox;
use super::publication::Publication;
use super::view::View;
use super::watchers::Watcher;
use super::{Package, Presence};
use crate::registrar::UserSettings;

/// The state of one user, or of a list.
#[derive(Debug, Default)]
pub(super) struct Resource {
    pub(super) registered: bool,
    pub(super) do_not_disturb: bool,
    /// Up to date only while the user is watched.
    pub(super) settings: Option<Arc<UserSettings>>,
    pub(super) calls: Calls,
    /// The newest first.
    pub(super) publications: Vec<Publication>,
    pub(super) mailbox: Mailbox,
    pub(super) inbox: Inbox,
    /// Indexes of the subscriptions to it.
    pub(super) watchers: SmallVec<u32, 4>,
    /// Lists on shards of this node that have the user as a member.
    pub(super) followers: Vec<Follower>,
    /// The members, if this is a list.
    pub(super) members: Vec<Member>,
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

/// The user that a document is about, and its reader.
pub(super) struct Subject<'a> {
    pub(super) resource: &'a Resource,
    pub(super) view: View<'a>,
    pub(super) version: u32,
    pub(super) now: Instant,
    /// `None` if the document is for a list.
    pub(super) watcher: Option<&'a Watcher>,
}

impl Subject<'_> {
    /// The state that the reader has; `None` if it needs the whole state.
    pub(super) fn notified(&self) -> Option<&NotifiedState> {
        self.watcher?.known_state()
    }
}

impl Resource {
    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
            && self.publications.is_empty()
            && self.mailbox.is_empty()
            && self.inbox.is_empty()
            && self.watchers.is_empty()
            && self.followers.is_empty()
    }
}

pub(super) fn fingerprint(of: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    hasher.finish()
}

impl Presence {
    /// The users of whom this shard has any state.
    pub fn users(&self) -> impl Iterator<Item = &Arc<str>> {
        self.resources.keys()
    }

    /// Whether a subscription or a list watches a user.
    pub fn is_watched(&self, aor: &str) -> bool {
        self.resources.get(aor).is_some_and(|r| !r.watchers.is_empty() || !r.followers.is_empty())
    }

    /// Shows the watchers of a user whether it has turned on do not disturb.
    pub fn set_do_not_disturb(&mut self, now: Instant, aor: &str, is_on: bool) {
        let Some(resource) = self.resources.get_mut(aor) else { return };
        if std::mem::replace(&mut resource.do_not_disturb, is_on) != is_on {
            self.changed(now, aor, Package::Dialog);
            self.changed(now, aor, Package::Presence);
        }
    }

    /// Notifies all watchers of a user.
    pub(super) fn changed(&mut self, now: Instant, aor: &str, package: Package) {
        let Some(resource) = self.resources.get(aor) else { return };
        let watchers = resource.watchers.clone();
        let has_followers = !resource.followers.is_empty();
        for index in watchers {
            if self.watchers.get(index).is_some_and(|w| w.package == package) {
                self.touch(now, index);
            }
        }
        if has_followers {
            self.notify_followers(now, aor, package);
        }
    }

    /// The address of record as a shared string: the table's key if the user has an entry.
    pub(super) fn name_of(&self, aor: &str) -> Arc<str> {
        let known = self.resources.get_key_value(aor).map(|(name, _)| name.clone());
        known.unwrap_or_else(|| aor.into())
    }
}
