//! The state of one user, and the documents about it.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use smallvec::SmallVec;

use super::calls::Calls;
use super::dialog_info::{CallPhase, DialogInfo, UserCall};
use super::inbox::Inbox;
use super::list::{Follower, Member};
use super::mwi::Mailbox;
use super::pidf::{self, Document, UserStatus};
use super::publication::Publication;
use super::view::View;
use super::{Package, Presence};

/// The state of one user, or of a list.
#[derive(Debug, Default)]
pub(super) struct Resource {
    pub(super) registered: bool,
    pub(super) do_not_disturb: bool,
    pub(super) calls: Calls,
    /// The newest first.
    pub(super) publications: Vec<Publication>,
    pub(super) mailbox: Mailbox,
    pub(super) inbox: Inbox,
    /// Indexes of the subscriptions to it.
    pub(super) watchers: SmallVec<[u32; 4]>,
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
    pub(super) notified: NotifiedState,
    /// A part of the state is left for the next NOTIFY.
    pub(super) has_more: bool,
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

    /// Writes the document for a watcher that has the state `notified`, or for a new one. `None` if
    /// nothing has changed.
    pub(super) fn document(
        &self,
        view: &View<'_>,
        package: Package,
        version: u32,
        notified: Option<&NotifiedState>,
    ) -> Option<Composed> {
        let (body, now) = match package {
            Package::Dialog => self.dialog_info(view, version, notified),
            Package::Presence => with_fingerprint(self.presence(view)),
            Package::Summary => with_fingerprint(self.mailbox.waiting.write(&view.name)),
        };
        (notified != Some(&now)).then(|| Composed {
            content_type: package.media_type().into(),
            body: body.into(),
            notified: now,
            has_more: false,
        })
    }

    fn dialog_info(
        &self,
        view: &View<'_>,
        version: u32,
        notified: Option<&NotifiedState>,
    ) -> (String, NotifiedState) {
        let do_not_disturb = self.do_not_disturb.then(UserCall::do_not_disturb);
        let mut calls = self.calls.all();
        calls.extend(&do_not_disturb);
        // A call that moves between nodes keeps its place.
        calls.sort_by_key(|call| &call.id);
        let now = calls.iter().map(|call| (Arc::from(&*call.id), fingerprint(call))).collect();
        let before = notified.into_iter().flatten().map(|(id, _)| &**id);
        let ended = before.filter(|id| !calls.iter().any(|call| *call.id == **id)).collect();
        (DialogInfo { view, version, calls, ended }.write(), now)
    }

    fn presence(&self, view: &View<'_>) -> String {
        let on_the_phone = self.calls.all().iter().any(|c| c.phase == CallPhase::Confirmed);
        let Resource { registered, do_not_disturb, .. } = *self;
        let user_status = UserStatus { registered, on_the_phone, do_not_disturb };
        let mut shown: Vec<Document> =
            self.publications.iter().map(|p| p.document.clone()).collect();
        for tuple in shown.iter_mut().flat_map(|document| &mut document.tuples) {
            tuple.contact = view.address(&tuple.contact).into();
        }
        pidf::write(&view.name, user_status, &shown.iter().collect::<Vec<_>>())
    }
}

/// A document that has no parts, with the state that it conveys.
fn with_fingerprint(body: String) -> (String, NotifiedState) {
    let state = [(Arc::default(), fingerprint(&body))].into();
    (body, state)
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
            self.notify_followers(aor, package);
        }
    }

    /// The address of record as a shared string: the table's key if the user has an entry.
    pub(super) fn name_of(&self, aor: &str) -> Arc<str> {
        let known = self.resources.get_key_value(aor).map(|(name, _)| name.clone());
        known.unwrap_or_else(|| aor.into())
    }
}
