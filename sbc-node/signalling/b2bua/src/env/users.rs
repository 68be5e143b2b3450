//! One shard's state for its users: their bindings, their presence, and the phones that are being
//! woken. The operations are in `served/` and `outside/cache.rs`.

use std::sync::Arc;

use hashbrown::HashMap;
use smallvec::SmallVec;

use super::held_registers::HeldRegisters;

use super::push::Push;

use super::registers::Cache;

use crate::call_id::CallId;
use crate::presence::{Presence, UserCall};
use crate::registrar::{LocatedContact, Registrar};

#[derive(Default)]
pub struct Users {
    pub registrar: Option<Registrar>,
    pub held_registers: HeldRegisters,
    /// REGISTERs under way to core registrars.
    pub cache: Cache,
    /// BLF, presence and stored messages of this shard's users.
    pub presence: Option<Presence>,
    /// Stored messages that are on their way, by the id of their transaction.
    pub deliveries: HashMap<u64, PendingDelivery>,
    /// Unsolicited NOTIFYs that wait for their response, by the id of their transaction.
    pub unsolicited_mwi: HashMap<u64, PendingMwi>,
    pub blf: HashMap<CallId, BlfState>,

    pub push: Push,
}

/// A stored message on its way to one phone.
pub struct PendingDelivery {
    pub(crate) aor: Arc<str>,
    /// The id of the message.
    pub(crate) id: u64,
    pub(crate) contact: LocatedContact,
    /// The phone has not just registered, so a push notification may help if it stays silent.
    pub(crate) may_wake: bool,
    pub(crate) is_fragmented: bool,
}

/// An unsolicited NOTIFY on its way to the phone on a flow.
pub struct PendingMwi {
    pub(crate) aor: Box<str>,
    pub(crate) flow: crate::net::Flow,
    /// The number of times that the phone has refused it before.
    pub(crate) retries: u8,
}

impl Users {
    pub fn is_idle(&self) -> bool {
        self.cache.is_idle()
            && self.held_registers.is_empty()
            && self.deliveries.is_empty()
            && self.unsolicited_mwi.is_empty()
            && self.blf.is_empty()
            && !self.push.has_sleepers()
    }
}

/// Calls of users, with the address of record of each.
pub(crate) type UserCalls = SmallVec<(Arc<str>, UserCall), 2>;

/// The state of a call as last reported to the shards of its parties.
#[derive(Debug, Default)]
pub struct BlfState {
    /// A fingerprint of everything that BLF shows. Most messages of a call do not change it.
    pub(crate) mark: u64,
    /// The addresses of record that were called, by the Call-ID of the leg.
    pub(crate) called: SmallVec<(Arc<str>, Arc<str>), 1>,
    pub(crate) reported: UserCalls,
}
