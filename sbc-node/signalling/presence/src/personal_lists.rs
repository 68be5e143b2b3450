//! The resource lists that users define themselves, by `rls-services` (RFC 4826 §4).
//!
//! A user has two at most, under the names that Blink subscribes to: `bob+presence@example.com` and
//! `bob+dialog@example.com`. Only that user may subscribe to them. Otherwise they work like the lists of the
//! configuration, and every shard has all of them.

use std::time::Instant;

use hashbrown::HashSet;

use super::Presence;

const SUFFIXES: [&str; 2] = ["+presence", "+dialog"];

type Members = Vec<Box<str>>;

/// Each name that a list of one user may have, with its members if the user has defined it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PersonalLists([(Box<str>, Option<Members>); 2]);

impl PersonalLists {
    /// `members_of` is asked for each name of the user with this address.
    pub fn of(aor: &str, members_of: impl Fn(&str) -> Option<Members>) -> PersonalLists {
        let (user, domain) = aor.rsplit_once('@').unwrap_or((aor, ""));
        PersonalLists(SUFFIXES.map(|suffix| {
            let name = format!("{user}{suffix}@{domain}");
            let members = members_of(&name);
            (name.into(), members)
        }))
    }
}

impl Presence {
    /// The members of the list with this address; `None` if it is no list.
    pub fn members_of(&self, list: &str) -> Option<&Members> {
        self.policy.lists.get(list).or_else(|| self.personal_list(list))
    }

    /// A user or a configured list with the same address goes first.
    pub(super) fn personal_list(&self, list: &str) -> Option<&Members> {
        let members = self.personal_lists.get(list)?;
        let is_taken = self.policy.lists.contains_key(list) || self.rulebook.knows(list);
        (!is_taken).then_some(members)
    }

    /// Whether `list` is the personal list of another user than `subscriber`.
    pub(super) fn is_list_of_another(&self, list: &str, subscriber: Option<&str>) -> bool {
        let (Some(_), Some((name, domain))) = (self.personal_list(list), list.rsplit_once('@'))
        else {
            return false;
        };
        let user = SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name);
        let owner = format!("{user}@{domain}");
        let book = &self.rulebook;
        subscriber.is_none_or(|it| book.main_address(it) != book.main_address(&owner))
    }

    /// Takes the lists of some users. With `are_all`, no other user has any.
    pub(super) fn personal_lists_changed(
        &mut self,
        now: Instant,
        users: &[PersonalLists],
        are_all: bool,
    ) {
        let changes = || users.iter().flat_map(|PersonalLists(lists)| lists);
        if are_all {
            let named: HashSet<&Box<str>> = changes().map(|(name, _)| name).collect();
            let mut gone: Vec<Box<str>> = self.personal_lists.keys().cloned().collect();
            gone.retain(|name| !named.contains(name));
            gone.iter().for_each(|name| self.set_personal_list(now, name, None));
        }
        for (name, members) in changes() {
            self.set_personal_list(now, name, members.as_ref());
        }
    }

    fn set_personal_list(&mut self, now: Instant, name: &str, members: Option<&Members>) {
        let before = self.members_of(name).cloned();
        match members {
            Some(members) => self.personal_lists.insert(name.into(), members.clone()),
            None => self.personal_lists.remove(name),
        };
        self.list_changed(now, name, before.as_ref());
    }
}
