//! The configuration of a shard, converted from the file format by the edge.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use hashbrown::HashSet;
use sbc_queue_types::QueuePlan;

use super::{CallPolicy, MovedDialogs, ProxyKey};
use crate::consult::Consulting;
use crate::elsewhere::Elsewhere;
use crate::guard::{Guard, Overload};
use crate::ids::HintKey;
use crate::net::Interface;
use crate::registrar::{
    ChangedSettings, Flows, RegistrarPolicy, Replays, Revocation, UserSettings, Users,
};
use crate::routing::Table;
use crate::rules::Rules;
use crate::servers::Server;
use crate::sip::Method;
use crate::stir::Signer;
use crate::user_id::UserId;
use crate::{presence, script, sip, transaction};

/// The whole configuration of a shard's core. `Input::Configure` replaces it as a whole.
#[derive(Clone, Debug)]
pub struct Config {
    /// Value of our `Server` and `User-Agent` headers; none is written when empty.
    pub product: Arc<str>,
    /// All signalling interfaces, including those being retired; `InterfaceId` is the index.
    pub interfaces: Vec<Interface>,
    /// The floating addresses of other nodes. Kept across configuration reloads.
    pub elsewhere: Arc<Elsewhere>,
    pub calls: CallPolicy,
    /// Trunks, groups, routes and limits, shared by all shards.
    pub routing: Arc<Table>,
    /// Changes of the messages of trunks.
    pub rules: Arc<Rules>,
    /// Selects the calls for which external services are queried.
    pub consulting: Arc<Consulting>,
    /// Signs PASSporTs (STIR/SHAKEN). `None`: nothing is signed.
    pub signer: Option<Arc<dyn Signer>>,
    /// The script of the operator.
    pub script: Option<Arc<dyn script::Source>>,
    /// Timer values and table sizes of the transaction layer.
    pub transactions: transaction::Config,
    /// Bounds on messages.
    pub limits: sip::Limits,
    /// The key for shard hints, the same on all nodes of a cluster. Read only when the shard
    /// starts.
    pub hint_key: HintKey,
    /// It never changes while the node runs.
    pub proxy_key: ProxyKey,
    /// Shared by the shards of a node. Read only when the shard starts.
    pub moved_dialogs: Arc<MovedDialogs>,
    /// This node's number in its cluster; `None` on a standalone node. Read only when the shard
    /// starts.
    pub node: Option<u16>,
    /// The guard shared by the whole node; it outlives configurations. `None`: no protection (call
    /// tests).
    pub guard: Option<Arc<Guard>>,
    /// The node's load, measured by the edge. `None`: no load shedding.
    pub overload: Option<Arc<Overload>>,
    /// `None`: no registrar.
    pub registrar: Option<RegistrarConfig>,
    /// BLF, presence, MWI and stored messages; needs a registrar. `None` turns them off.
    pub presence: Option<Arc<presence::Policy>>,
}

impl Config {
    /// Whether any user has a shared line in force.
    pub fn has_shared_lines(&self) -> bool {
        self.presence.is_some()
            && self.registrar.as_ref().is_some_and(|it| it.users.has_shared_lines())
    }

    /// Lets all shards know that a server has not answered a request from an address of `group`. That proves
    /// nothing while the cloud may have dropped the packets of the group.
    pub fn note_silence(&self, now: Instant, server: Server, group: u32) {
        if !self.elsewhere.was_undelivered(group, now, self.transactions.timers.f) {
            self.routing.servers().note_silence(now, server);
        }
    }
}

/// The registrar of a node, shared by its shards.
#[derive(Clone)]
pub struct RegistrarConfig {
    pub policy: Arc<RegistrarPolicy>,
    pub users: Arc<Users>,
    /// Kept across configuration reloads.
    pub replays: Arc<Replays>,
    /// The call settings that users have changed. Kept across configuration reloads.
    pub settings: Arc<ChangedSettings>,
    /// Phones that a core registrar has accepted. Kept across configuration reloads.
    pub flows: Arc<Flows>,
    /// The trunks with the rules for phones (`users` is set in them), one for each interface on which
    /// phones register.
    pub trunks: Vec<Arc<str>>,
    /// Ring groups, pickup groups, queues and park slots. The B2BUA reads them only through `service_addresses.rs`.
    pub queues: Arc<QueuePlan>,
}

impl RegistrarConfig {
    /// The settings for calls to a user: those that it has changed, or else the configured ones.
    pub fn settings_of(&self, aor: &str) -> Option<Arc<UserSettings>> {
        // The settings of a missing user stay stored, because the user may come back.
        if !self.users.has(aor) && (self.knows_all_users() || self.settings.is_absent(aor)) {
            return None;
        }
        let changed = self.settings.get(self.users.main_address(aor));
        changed.or_else(|| self.users.owner(aor)?.settings.clone())
    }

    /// The address by which groups and queues know a user, whichever of its addresses was used.
    pub fn main_address<'a>(&'a self, user: &'a UserId) -> &'a str {
        self.users.main_address(self.users.resolve(user.aor()))
    }

    /// The rule that ends subscriptions and publications, for these users.
    pub fn revocation(&self) -> Revocation {
        Revocation::new(self.policy.clone(), self.users.clone())
    }

    /// Whether nobody but the configured users can register.
    pub fn knows_all_users(&self) -> bool {
        self.policy
            .auth
            .as_ref()
            .is_some_and(|auth| auth.remote.is_none() && auth.ephemeral.is_none())
    }

    /// Whether the configuration shows that this user cannot exist.
    pub fn rules_out(&self, user: &UserId) -> bool {
        self.knows_all_users()
            && !self.users.knows(user.aor())
            && self.policy.upstream_of(user.domain()).is_none()
    }

    /// Whether a user is gone when it loses its entry. Without authentication, or with a user
    /// directory or a core registrar, a user needs none.
    pub fn needs_entry(&self, user: &UserId) -> bool {
        self.policy.auth.as_ref().is_some_and(|auth| auth.remote.is_none())
            && self.policy.upstream_of(user.domain()).is_none()
    }

    /// The addresses of record that `before` had and this configuration lacks, if they need an entry.
    pub fn removed_since(&self, before: &RegistrarConfig) -> HashSet<UserId> {
        if Arc::ptr_eq(&self.users, &before.users) {
            return HashSet::new();
        }
        let aors = before.users.iter().flat_map(|(_, user)| &user.aors);
        let gone = aors.filter(|aor| !self.users.has(aor)).map(|aor| UserId::new(&**aor));
        gone.filter(|user| self.needs_entry(user)).collect()
    }

    /// Whether a user may cause a request: it is neither locked nor removed. A method that is not challenged
    /// needs no entry.
    pub fn may_act(&self, user: &UserId, method: &Method) -> bool {
        let is_open = self.policy.auth.as_ref().is_some_and(|auth| auth.open.contains(method));
        if is_open {
            return !self.locks_out(user);
        }
        if self.locks_out(user) {
            // Users may share an address, and only one of them be locked.
            let mut open = self.users.iter().filter(|(_, entry)| !entry.is_locked());
            return open.any(|(_, entry)| entry.aors.iter().any(|aor| **aor == *user.aor()));
        }
        !self.policy.serves(user.domain()) || !self.rules_out(user)
    }

    /// Whether a user may not log in. A core registrar authenticates its users itself.
    fn locks_out(&self, user: &UserId) -> bool {
        self.policy.auth.is_some()
            && self.users.is_locked(user.aor())
            && self.policy.upstream_of(user.domain()).is_none()
    }

    /// The addresses of record that were open in `before`, and are locked in this configuration.
    pub fn locked_since(&self, before: &RegistrarConfig) -> HashSet<UserId> {
        if Arc::ptr_eq(&self.users, &before.users) {
            return HashSet::new();
        }
        let locked = self.users.iter().filter(|(_, user)| user.is_locked());
        let aors = locked.flat_map(|(_, user)| &user.aors);
        let new = aors.filter(|aor| !before.users.is_locked(aor)).map(|aor| UserId::new(&**aor));
        new.filter(|user| self.locks_out(user)).collect()
    }
}

impl fmt::Debug for RegistrarConfig {
    /// Policy and users hold secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistrarConfig").field("trunks", &self.trunks).finish_non_exhaustive()
    }
}
