//! The addresses at which a service takes calls in place of phones: ring groups, queues and park slots.
//!
//! The B2BUA knows only these facts about them, which its rules for pickups, transfers, messages and limits need.
//! The service decides where a call to such an address goes.

use std::sync::Arc;

use crate::RegistrarConfig;
use crate::registrar::{UserSettings, is_public_number};

impl RegistrarConfig {
    /// Whether a service takes the calls to this address. No phone can register for it.
    pub fn is_service_address(&self, aor: &str) -> bool {
        self.queues.serves(aor)
    }

    pub fn is_park_slot(&self, aor: &str) -> bool {
        self.queues.is_slot(aor)
    }

    pub fn has_park_slots(&self) -> bool {
        self.queues.has_slots()
    }

    /// The members of the ring group at this address; empty for any other address.
    pub fn group_members(&self, aor: &str) -> &[Arc<str>] {
        self.queues.group(aor).map_or(&[], |group| &group.members)
    }

    /// Whether one of two users, given by their main addresses, may pick up the calls of the other.
    pub fn share_pickup_group(&self, one: &str, other: &str) -> bool {
        self.queues.share_pickup_group(one, other)
    }

    /// Whether a member of a group is a number in another network.
    pub fn is_outside_number(&self, member: &str) -> bool {
        let name = member.rsplit_once('@').map_or(member, |(name, _)| name);
        !self.users.knows(member) && is_public_number(name)
    }

    /// Whether unconditional forwarding takes a user out of its ring groups and queues.
    pub fn is_forwarded_away(&self, aor: &str, settings: &UserSettings) -> bool {
        let (Some(to), Some((_, domain))) = (settings.always.as_deref(), aor.rsplit_once('@'))
        else {
            return false;
        };
        let to = if to.contains('@') { to.to_owned() } else { format!("{to}@{domain}") };
        let to = self.users.resolve(&to);
        // An agent may forward its number to its own queue, so that all callers wait in one line.
        let own_queues = self.queues.queues_of(self.users.main_address(aor));
        own_queues.iter().all(|queue| **queue != *to)
    }
}
