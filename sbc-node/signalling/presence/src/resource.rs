//! The state of one user or list, from which the event packages write their documents.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use smallvec::SmallVec;

use super::authorization::Excerpts;
use super::calls::Calls;
use super::composed::NotifiedState;
use super::inbox::Inbox;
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

/// A list that wants the documents about a user.
#[derive(Debug)]
pub(super) struct Follower {
    pub(super) shard: u32,
    pub(super) list: Arc<str>,
    /// The name of the user in the list, which may be an alias.
    pub(super) member: Arc<str>,
    pub(super) package: Package,
    pub(super) version: u32,
    pub(super) until: Instant,
}

/// One member of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub(super) name: Arc<str>,
    pub(super) package: Package,
    /// Empty until the shard of the member has answered.
    pub(super) document: Bytes,
    pub(super) excerpts: Excerpts,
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
