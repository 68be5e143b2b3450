//! A room and its members, as the cluster stores them.

use sbc_table::item_kinds::CHAT_ROOMS;
use sbc_table::{JsonRow, Kind};
use serde::{Deserialize, Serialize};

/// The key of its row is `DOMAIN/NAME`, so the rooms of a tenant stand together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Room {
    /// Nobody joins without an invitation, and only members see the room in a list.
    pub(crate) is_private: bool,
    /// Includes the owner, and the users that are only invited.
    pub(crate) members: Vec<Member>,
}

impl JsonRow for Room {
    const KIND: &'static Kind = &CHAT_ROOMS;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    /// The user's name in the room's domain.
    pub(crate) name: String,
    pub(crate) role: Role,
    pub(crate) holder: Holder,
}

/// Tells a member from a later user with the same name, by the rules for all data of users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holder {
    /// A hash of the user's credentials.
    pub(crate) credentials: Option<u64>,
    /// The Unix time at which a node missed the user.
    pub(crate) absent_since_ms: Option<u64>,
}

/// Each role has the rights of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Role {
    /// Gets no texts until it accepts.
    Invited,
    Member,
    /// Invites, adds and removes members.
    Admin,
    /// Appoints admins, and destroys the room. A room has exactly one.
    Owner,
}

impl Role {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Role::Invited => "invited",
            Role::Member => "member",
            Role::Admin => "admin",
            Role::Owner => "owner",
        }
    }
}

impl Room {
    pub(crate) fn new(owner: &str, is_private: bool) -> Room {
        let mut room = Room { is_private, members: Vec::new() };
        room.set_role(owner, Role::Owner);
        room
    }

    pub(crate) fn key(domain: &str, name: &str) -> String {
        format!("{domain}/{name}")
    }

    pub(crate) fn role_of(&self, user: &str) -> Option<Role> {
        self.members.iter().find(|member| member.name == user).map(|member| member.role)
    }

    /// Whether a user takes part, and is not only invited.
    pub(crate) fn has(&self, user: &str) -> bool {
        self.role_of(user) >= Some(Role::Member)
    }

    /// The names of the users that have at least this role.
    pub(crate) fn names(&self, least: Role) -> impl Iterator<Item = &str> {
        self.members.iter().filter(move |it| it.role >= least).map(|it| it.name.as_str())
    }

    pub(crate) fn set_role(&mut self, user: &str, role: Role) {
        match self.members.iter_mut().find(|member| member.name == user) {
            Some(member) => member.role = role,
            None => {
                self.members.push(Member { name: user.to_owned(), role, holder: Holder::default() })
            }
        }
    }

    pub(crate) fn remove(&mut self, user: &str) {
        self.members.retain(|member| member.name != user);
    }

    /// The room with the `next` holder of each member, and without the members that have none. If the owner is among
    /// those, the first admin or else the first member becomes the owner. `None` if no member is left.
    pub(crate) fn reviewed(mut self, next: impl Fn(&Member) -> Option<Holder>) -> Option<Room> {
        self.members.retain_mut(|member| next(member).map(|it| member.holder = it).is_some());
        let highest = self.members.iter().map(|member| member.role).max()?;
        let heir =
            self.members.iter_mut().find(|it| it.role == highest && highest > Role::Invited)?;
        heir.role = Role::Owner;
        Some(self)
    }
}
