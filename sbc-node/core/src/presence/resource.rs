//! What is known of one user, and the documents about it.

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
use super::pidf::{self, Seen};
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

/// The parts of a document that a watcher has seen, each by its name and what it said.
pub(super) type Told = SmallVec<[(Box<str>, u64); 1]>;

/// A document for a watcher, and what it tells.
pub(super) struct Composed {
    pub(super) content_type: Box<str>,
    pub(super) body: Bytes,
    pub(super) told: Told,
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

    /// Writes the document for a watcher that has seen `told`, or the whole one. `None` if nothing
    /// has changed.
    pub(super) fn document(
        &self,
        aor: &str,
        package: Package,
        version: u32,
        told: Option<&Told>,
    ) -> Option<Composed> {
        match package {
            Package::Dialog => self.dialog_info(aor, version, told),
            Package::Presence => whole(package, self.presence(aor), told),
            Package::Summary => whole(package, self.waiting.write(aor), told),
        }
    }

    fn dialog_info(&self, aor: &str, version: u32, told: Option<&Told>) -> Option<Composed> {
        let all = self.calls.all();
        let now: Told = all.iter().map(|call| (call.id.clone(), fingerprint(call))).collect();
        let is_new = |id: &str| {
            let said = now.iter().find(|(known, _)| **known == *id);
            told.is_none_or(|told| said.is_none_or(|said| !told.contains(said)))
        };
        let mut ended: Vec<&str> = told
            .into_iter()
            .flatten()
            .filter(|(id, _)| !now.iter().any(|(known, _)| known == id))
            .map(|(id, _)| &**id)
            .collect();
        let calls: Vec<_> = all.iter().copied().filter(|call| is_new(&call.id)).collect();
        if told.is_some() && calls.is_empty() && ended.is_empty() {
            return None;
        }
        if all.is_empty() && ended.is_empty() {
            // Some phones switch a lamp off only for a dialog that has ended.
            ended.push("none");
        }
        let body = DialogInfo { aor, version, full: told.is_none(), calls, ended }.write();
        Some(Composed {
            content_type: Package::Dialog.media_type().into(),
            body: body.into(),
            told: now,
        })
    }

    fn presence(&self, aor: &str) -> String {
        let on_the_phone = self.calls.all().iter().any(|c| c.phase == CallPhase::Confirmed);
        let seen = Seen { registered: self.registered, on_the_phone };
        let published: Vec<_> = self.publications.iter().map(|p| &p.document).collect();
        pidf::write(aor, seen, &published)
    }
}

/// A document that is always sent whole, unless the watcher has seen it.
fn whole(package: Package, body: String, told: Option<&Told>) -> Option<Composed> {
    let now: Told = [("".into(), fingerprint(&body))].into_iter().collect();
    let content_type = package.media_type().into();
    (told != Some(&now)).then_some(Composed { content_type, body: body.into(), told: now })
}

pub(super) fn fingerprint(of: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    hasher.finish()
}

impl Presence {
    /// Tells everybody who watches a user.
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
            self.tell_followers(aor, package);
        }
    }

    /// The name of a user as the table has it, shared.
    pub(super) fn name_of(&self, aor: &str) -> Arc<str> {
        let known = self.resources.get_key_value(aor).map(|(name, _)| name.clone());
        known.unwrap_or_else(|| aor.into())
    }
}
