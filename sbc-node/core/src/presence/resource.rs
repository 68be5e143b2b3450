//! The state of one user, and the documents about it.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use smallvec::SmallVec;

use super::calls::Calls;
use super::dialog_info::{CallPhase, DialogInfo};
use super::inbox::Inbox;
use super::list::{Follower, Member};
use super::mwi::Mwi;
use super::pidf::{self, UserStatus};
use super::publication::Publication;
use super::{Package, Presence};

/// The state of one user, or of a list.
#[derive(Debug, Default)]
pub(super) struct Resource {
    pub(super) registered: bool,
    pub(super) calls: Calls,
    /// The newest first.
    pub(super) publications: Vec<Publication>,
    pub(super) waiting: Mwi,
    pub(super) inbox: Inbox,
    /// Indexes of the subscriptions to it.
    pub(super) watchers: SmallVec<[u32; 2]>,
    /// Lists on shards of this node that have the user as a member.
    pub(super) followers: Vec<Follower>,
    /// The members, if this is a list.
    pub(super) members: Vec<Member>,
}

/// The parts of a document that a watcher was notified of, each by its name and a fingerprint of
/// its content.
pub(super) type NotifiedState = SmallVec<[(Box<str>, u64); 1]>;

/// A document for a watcher, and the state that it conveys.
pub(super) struct Composed {
    pub(super) content_type: Box<str>,
    pub(super) body: Bytes,
    pub(super) notified: NotifiedState,
}

impl Resource {
    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
            && self.publications.is_empty()
            && self.waiting == Mwi::default()
            && self.inbox.is_empty()
            && self.watchers.is_empty()
            && self.followers.is_empty()
    }

    /// Writes the document for a watcher that has the state `notified`, or the whole one. `None` if
    /// nothing has changed.
    pub(super) fn document(
        &self,
        aor: &str,
        package: Package,
        version: u32,
        notified: Option<&NotifiedState>,
    ) -> Option<Composed> {
        match package {
            Package::Dialog => self.dialog_info(aor, version, notified),
            Package::Presence => whole(package, self.presence(aor), notified),
            Package::Summary => whole(package, self.waiting.write(aor), notified),
        }
    }

    fn dialog_info(
        &self,
        aor: &str,
        version: u32,
        notified: Option<&NotifiedState>,
    ) -> Option<Composed> {
        let all = self.calls.all();
        let now: NotifiedState =
            all.iter().map(|call| (call.id.clone(), fingerprint(call))).collect();
        let is_new = |id: &str| {
            let said = now.iter().find(|(known, _)| **known == *id);
            notified.is_none_or(|notified| said.is_none_or(|said| !notified.contains(said)))
        };
        let mut ended: Vec<&str> = notified
            .into_iter()
            .flatten()
            .filter(|(id, _)| !now.iter().any(|(known, _)| known == id))
            .map(|(id, _)| &**id)
            .collect();
        let calls: Vec<_> = all.iter().copied().filter(|call| is_new(&call.id)).collect();
        if notified.is_some() && calls.is_empty() && ended.is_empty() {
            return None;
        }
        if all.is_empty() && ended.is_empty() {
            // Some phones clear their BLF only for a dialog that has ended.
            ended.push("none");
        }
        let body = DialogInfo { aor, version, full: notified.is_none(), calls, ended }.write();
        Some(Composed {
            content_type: Package::Dialog.media_type().into(),
            body: body.into(),
            notified: now,
        })
    }

    fn presence(&self, aor: &str) -> String {
        let on_the_phone = self.calls.all().iter().any(|c| c.phase == CallPhase::Confirmed);
        let user_status = UserStatus { registered: self.registered, on_the_phone };
        let published: Vec<_> = self.publications.iter().map(|p| &p.document).collect();
        pidf::write(aor, user_status, &published)
    }
}

/// A document that is always sent whole, unless the watcher has seen it.
fn whole(package: Package, body: String, notified: Option<&NotifiedState>) -> Option<Composed> {
    let now: NotifiedState = [("".into(), fingerprint(&body))].into_iter().collect();
    let content_type = package.media_type().into();
    (notified != Some(&now)).then_some(Composed { content_type, body: body.into(), notified: now })
}

pub(super) fn fingerprint(of: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    hasher.finish()
}

impl Presence {
    /// Notifies all watchers of a user.
    pub(super) fn changed(&mut self, now: Instant, aor: &str, package: Package) {
        let Some(resource) = self.resources.get(aor) else { return };
        let watchers = resource.watchers.clone();
        let has_followers = !resource.followers.is_empty();
        for index in watchers {
            if self.watchers.get(index as usize).is_some_and(|w| w.package == package) {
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
