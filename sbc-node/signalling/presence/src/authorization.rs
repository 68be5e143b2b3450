//! Applies the presence rules of users to their watchers.
//!
//! Every presence document passes [`Presence::disclose`] on its way into a NOTIFY, and no subscription
//! keeps a decision. So a refresh, a takeover and the last NOTIFY obey the rules of that moment. Each
//! shard has the rules of all users, because the members of its lists belong to other shards.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use hashbrown::{HashMap, HashSet};

use super::composed::{Composed, Withheld, fingerprint};
use super::pidf::{self, Document, UserStatus};
use super::rules::{Handling, Identity, NAMELESS, Permissions, Rules};
use super::watchers::Watcher;
use super::{Package, PersonalLists, Presence};
use crate::registrar::Users;
use crate::sip::value::FromValue;
use crate::sip::{NameAddr, percent_decode};

/// Stands for the IP address in the From of a trunk's watcher, which users must not see.
const TRUNK_HOST: &str = "trunk.invalid";
/// A watcher with a longer address counts as anonymous.
const NAME_BYTES_MAX: usize = 256;

/// New rules of users, each by one of its addresses; `None` if it has no document.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleChanges {
    pub users: Vec<(Arc<str>, Option<Arc<Rules>>)>,
    pub lists: Vec<PersonalLists>,
    /// No other user has rules or lists.
    pub are_all: bool,
}

/// The rules of all users, and the users by whose names they are read.
#[derive(Default)]
pub(super) struct Rulebook {
    /// `None` until the node has read the documents.
    rules: Option<HashMap<Arc<str>, Arc<Rules>>>,
    users: Arc<Users>,
}

/// The restricted forms of one document that watchers have needed, so that each is written once.
pub(super) type Excerpts = RefCell<Vec<(Permissions, Bytes)>>;

impl Rulebook {
    pub(super) fn knows(&self, address: &str) -> bool {
        self.users.knows(address)
    }

    pub(super) fn main_address<'a>(&'a self, address: &'a str) -> &'a str {
        self.users.main_address(self.users.resolve(address))
    }

    /// The watcher that has subscribed as this user, or else with this From.
    pub(super) fn identify(&self, subscriber: Option<&str>, from: &str) -> Identity {
        let name = subscriber.map(str::to_owned).or_else(|| address_in(from));
        let name = name.filter(|name| name.len() <= NAME_BYTES_MAX);
        let name = name.as_deref().filter(|name| !name.ends_with("@anonymous.invalid"));
        let name = self.main_address(name.unwrap_or(NAMELESS));
        Identity { name: name.into(), is_user: subscriber.is_some() }
    }

    pub(super) fn identity_of(&self, watcher: &Watcher) -> Identity {
        self.identify(watcher.dialog.subscriber(), watcher.dialog.remote())
    }
}

/// The `user@host` in a From value, as rules name a watcher.
fn address_in(from: &str) -> Option<String> {
    let uri = NameAddr::from_value(from).ok()?.uri().ok()?;
    // Only a `;` that is not escaped begins parameters. Otherwise the JID `10;x` would be the user 10.
    let user = percent_decode(uri.user()?.split(';').next()?);
    let host = if uri.ip().is_some() || !uri.is_sip() { TRUNK_HOST } else { uri.host() };
    Some(format!("{user}@{}", host.to_ascii_lowercase()))
}

impl Presence {
    /// Sets the users by whose addresses and aliases watchers and members of lists are known.
    pub fn set_users(&mut self, users: Arc<Users>) {
        self.rulebook.users = users;
    }

    /// The decision of the user with this address on a watcher.
    pub(super) fn decide(&self, address: &str, watcher: &Identity) -> (Handling, Permissions) {
        let book = &self.rulebook;
        let user = book.main_address(address);
        let is_self = watcher.is_user && *watcher.name == *user;
        // A ring group or a queue cannot store rules.
        let is_service = book.users.owner_key(user).is_some_and(|key| book.users.is_service(key));
        if is_self || is_service {
            return (Handling::Allow, Permissions::ALL);
        }
        // `without_rules` is `None` if presence rules are turned off.
        let Some(default) = self.policy.without_rules else {
            return (Handling::Allow, Permissions::ALL);
        };
        // Until the node has read the users' rules, every watcher is pending.
        let Some(all) = &book.rules else { return (Handling::Confirm, Permissions::default()) };
        // The document is under the address that was the user's first when it was stored.
        let further = book.users.owner(user).into_iter().flat_map(|owner| &owner.aors);
        match [user].into_iter().chain(further.map(|aor| &**aor)).find_map(|aor| all.get(aor)) {
            Some(rules) => rules.decide(watcher, &book.users),
            None => (default, Permissions::ALL),
        }
    }

    /// The identity of a watcher, if rules apply to it.
    pub(super) fn judged(&self, watcher: &Watcher) -> Option<Identity> {
        let applies = watcher.package == Package::Presence && self.policy.without_rules.is_some();
        applies.then(|| self.rulebook.identity_of(watcher))
    }

    /// Whether a user refuses a new subscription to its presence.
    pub(super) fn blocks(&self, aor: &str, subscriber: Option<&str>, from: &str) -> bool {
        self.policy.without_rules.is_some()
            && self.decide(aor, &self.rulebook.identify(subscriber, from)).0 == Handling::Block
    }

    /// The part of a user's presence that a watcher may see. The watcher knows the user as `name`.
    pub(super) fn disclose(
        &self,
        (address, name): (&str, &str),
        watcher: &Identity,
        document: &Bytes,
        excerpts: &Excerpts,
    ) -> Result<Bytes, Withheld> {
        let permissions = match self.decide(address, watcher) {
            (Handling::Block, _) => return Err(Withheld::Rejected),
            (Handling::Confirm, _) => return Err(Withheld::Pending),
            // The shard of a list's member has not answered yet.
            _ if document.is_empty() => return Err(Withheld::Pending),
            (Handling::Allow, Permissions::ALL) => return Ok(document.clone()),
            (Handling::Allow, permissions) => permissions,
            (Handling::PoliteBlock, _) => Permissions::default(),
        };
        let mut excerpts = excerpts.borrow_mut();
        if let Some((_, known)) = excerpts.iter().find(|(of, _)| *of == permissions) {
            return Ok(known.clone());
        }
        let excerpt = restricted(document, name, permissions);
        excerpts.push((permissions, excerpt.clone()));
        Ok(excerpt)
    }

    /// Applies the rules to the document of a subscription to one user. A change that the watcher may not
    /// see leaves the result as it was, and so causes no NOTIFY.
    pub(super) fn apply_rules(&self, watcher: &Watcher, name: &str, full: Composed) -> Composed {
        let Some(identity) = self.judged(watcher) else { return full };
        let disclosed =
            self.disclose((&watcher.aor, name), &identity, &full.body, &Excerpts::default());
        let notified = [(Arc::default(), fingerprint(&disclosed))].into();
        let withheld = disclosed.as_ref().err().copied();
        Composed { body: disclosed.unwrap_or_default(), notified, withheld, ..full }
    }

    /// Stores the new rules and personal lists of users, and notifies the watchers whom they affect.
    pub(super) fn rules_changed(&mut self, now: Instant, changes: &RuleChanges) {
        self.personal_lists_changed(now, &changes.lists, changes.are_all);
        if changes.are_all {
            self.rulebook.rules = Some(HashMap::new());
        }
        let Some(all) = &mut self.rulebook.rules else { return };
        for (user, rules) in &changes.users {
            match rules {
                Some(rules) => all.insert(user.clone(), rules.clone()),
                None => all.remove(user),
            };
        }
        if changes.are_all {
            return self.judge_all_again(now);
        }
        let users = self.rulebook.users.clone();
        for (user, _) in &changes.users {
            match users.owner(user) {
                Some(owner) => owner.aors.iter().for_each(|aor| self.judge_again(now, aor)),
                None => self.judge_again(now, user),
            }
        }
        // A watched list shows its members' presence, so their rules affect it too.
        let changed: HashSet<&str> =
            changes.users.iter().map(|(user, _)| users.main_address(user)).collect();
        let is_changed = |member: &str| changed.contains(users.main_address(users.resolve(member)));
        let lists = self.policy.lists.iter().chain(&self.personal_lists);
        let affected = lists.filter(|(list, members)| {
            self.resources.contains_key(&***list) && members.iter().any(|it| is_changed(it))
        });
        for list in affected.map(|(list, _)| list.clone()).collect::<Vec<_>>() {
            self.changed(now, &list, Package::Presence);
        }
    }

    /// Notifies the watchers for whom a new default, or the first rules, make a difference.
    pub(super) fn judge_all_again(&mut self, now: Instant) {
        match (self.policy.without_rules, &self.rulebook.rules) {
            // No changes arrive while the rules are off.
            (None, _) => {
                self.rulebook.rules = None;
                self.personal_lists_changed(now, &[], true);
            }
            // They have just been turned on, and arrive in a moment.
            (Some(_), None) => return,
            (Some(_), Some(_)) => {}
        }
        for aor in self.users().cloned().collect::<Vec<_>>() {
            self.judge_again(now, &aor);
            self.note_watcher(&aor, Package::Presence);
        }
    }

    fn judge_again(&mut self, now: Instant, aor: &str) {
        self.changed(now, aor, Package::Presence);
        self.changed(now, aor, Package::WatcherInfo);
    }
}

/// One of our presence documents with only the permitted parts. Without any, the user seems offline.
fn restricted(document: &[u8], name: &str, permissions: Permissions) -> Bytes {
    let Permissions { services, person, activities, notes } = permissions;
    let mut document = Document::read(document).unwrap_or_default();
    if !services {
        document.tuples.clear();
    }
    if !(person && activities) {
        document.activities.clear();
    }
    if !(person && notes) {
        document.note = Box::default();
    }
    // The SBC's own note on a tuple tells the activity.
    if !(notes && activities) {
        document.tuples.iter_mut().for_each(|tuple| tuple.note = Box::default());
    }
    pidf::write(name, UserStatus::default(), &[&document]).into()
}
