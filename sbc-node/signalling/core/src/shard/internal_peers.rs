//! The questions of components beside the core: the gateway to bots, and accounting.

use super::Core;
use crate::accounts::Accounts;
use crate::b2bua::internal_call_id;
use crate::call_id::CallId;
use crate::consult::Payer;
use crate::ids::ShardHint;
use crate::net::{INTERNAL, InterfaceId};
use crate::user_id::UserId;

/// The names of a call that a peer inside the process is about to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InternalCall {
    /// The shard and the interface that must get its INVITE.
    pub shard: u32,
    pub interface: InterfaceId,
    /// The Call-ID of that INVITE, from which the call gets `id`.
    pub call_id: String,
    pub id: CallId,
}

impl Core {
    /// The calling party for the accounting record of a call from `trunk`, by the CDR's `user` and the user
    /// part of its From.
    pub fn calling_party(&self, trunk: &str, user: Option<&UserId>, from: &str) -> Payer {
        let registrar = self.env.config.registrar.as_ref().zip(self.users.registrar.as_ref());
        Accounts { table: self.env.routing.table(), registrar }.of_record(trunk, user, from)
    }

    /// Whether a call between these trunks enters the operator's network, or reaches one of its users.
    pub fn is_terminating(&self, [from, to]: [&str; 2]) -> bool {
        let depth = |name: &str| {
            let trunk = self.env.routing.table().trunk_of_call(name);
            trunk.map_or((false, false), |trunk| (trunk.config.users, trunk.config.trusted))
        };
        depth(to) > depth(from)
    }

    /// `None` if the configuration has no internal interface.
    pub fn name_internal_call(&mut self) -> Option<InternalCall> {
        let hint = rand::Rng::next_u32(self.env.txn.ids().rng());
        self.name_internal_call_at(hint)
    }

    /// The same for a call on the shard with this index.
    pub fn name_internal_call_at(&mut self, shard: u32) -> Option<InternalCall> {
        let mut interfaces = self.env.config.interfaces.iter();
        let interface = interfaces.find(|it| it.listeners.iter().any(|l| l.local == INTERNAL))?.id;
        let ids = self.env.txn.ids();
        let hint = ShardHint(shard);
        let call_id = ids.call_id(hint).as_str().to_owned();
        let id = internal_call_id(ids.hints(), &call_id);
        Some(InternalCall { shard: hint.shard(self.env.node.shards()), interface, call_id, id })
    }
}
