//! A user's rules on who sees its presence (RFC 5025), as `sbc-xcap` has compiled them.

use std::collections::BTreeSet;

use crate::registrar::Users;

/// The name of a watcher that gives none.
pub(super) const NAMELESS: &str = "anonymous@anonymous.invalid";

/// The treatment of a watcher. Of several, the later variant wins (RFC 5025 §3.2.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Handling {
    Block,
    /// The subscription is pending until the user decides.
    Confirm,
    /// The watcher is accepted, and the user always seems offline.
    PoliteBlock,
    Allow,
}

/// The parts of a presence document that a watcher gets (RFC 5025 §3.3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    pub services: bool,
    pub person: bool,
    pub activities: bool,
    pub notes: bool,
}

impl Permissions {
    pub const ALL: Permissions =
        Permissions { services: true, person: true, activities: true, notes: true };

    fn or(self, other: Permissions) -> Permissions {
        Permissions {
            services: self.services || other.services,
            person: self.person || other.person,
            activities: self.activities || other.activities,
            notes: self.notes || other.notes,
        }
    }
}

/// Watchers by their addresses, `user@host`, and by their domains. A user has its main address here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    pub addresses: BTreeSet<Box<str>>,
    pub domains: Vec<Box<str>>,
}

/// All watchers of a domain, or of any, with exceptions (RFC 4745 §7.1.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Many {
    pub domain: Option<Box<str>>,
    pub except: Names,
}

/// A condition on the watcher. All but `Identity` are those of OMA's XDM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    Anonymous,
    Identity {
        one: Names,
        many: Vec<Many>,
    },
    /// The entries of some of the user's resource lists.
    Listed(Names),
    /// No other rule names the watcher.
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// All of them must hold.
    pub conditions: Vec<Condition>,
    pub handling: Option<Handling>,
    pub permissions: Permissions,
}

/// The rules of one user that are valid now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules(pub Vec<Rule>);

/// A watcher, as rules and watcher info name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// `user@host`; of a user, its main address.
    pub(super) name: Box<str>,
    /// It has subscribed as a user of the registrar, and not through a trunk.
    pub(super) is_user: bool,
}

impl Identity {
    /// A user is in the domains of all its addresses.
    fn is_in(&self, domain: &str, users: &Users) -> bool {
        let further = users.owner(&self.name).map_or(&[][..], |user| &user.aors);
        further.iter().chain([&self.name]).any(|aor| aor.rsplit('@').next() == Some(domain))
    }
}

impl Names {
    fn has(&self, watcher: &Identity, users: &Users) -> bool {
        self.addresses.contains(&watcher.name)
            || self.domains.iter().any(|domain| watcher.is_in(domain, users))
    }
}

impl Condition {
    fn holds(&self, watcher: &Identity, users: &Users) -> bool {
        if *watcher.name == *NAMELESS {
            return *self == Condition::Anonymous;
        }
        let covers = |many: &Many| {
            many.domain.as_ref().is_none_or(|domain| watcher.is_in(domain, users))
                && !many.except.has(watcher, users)
        };
        match self {
            Condition::Anonymous => false,
            Condition::Identity { one, many } => one.has(watcher, users) || many.iter().any(covers),
            Condition::Listed(names) => names.has(watcher, users),
            Condition::Other => true,
        }
    }

    /// OMA's XDM lets a rule that names a watcher hide those that list it, and both hide those for others.
    fn rank(&self) -> u8 {
        match self {
            Condition::Anonymous | Condition::Identity { .. } => 0,
            Condition::Listed(_) => 1,
            Condition::Other => 2,
        }
    }
}

impl Rule {
    /// `None` for a rule about all watchers, which is never hidden.
    fn rank(&self) -> Option<u8> {
        self.conditions.iter().map(Condition::rank).min()
    }
}

impl Rules {
    /// Combines the rules that match: each can only grant more (RFC 4745 §10).
    pub(super) fn decide(&self, watcher: &Identity, users: &Users) -> (Handling, Permissions) {
        let matches = |rule: &&Rule| rule.conditions.iter().all(|it| it.holds(watcher, users));
        let mut matching: Vec<&Rule> = self.0.iter().filter(matches).collect();
        let best = matching.iter().filter_map(|rule| rule.rank()).min();
        matching.retain(|rule| rule.rank().is_none() || rule.rank() == best);
        let permissions = matching.iter().map(|rule| rule.permissions);
        let handling = matching.iter().filter_map(|rule| rule.handling).max();
        // Clients that list only the watchers which the user has judged expect to be asked about the rest.
        (
            handling.unwrap_or(Handling::Confirm),
            permissions.fold(Permissions::default(), Permissions::or),
        )
    }
}
