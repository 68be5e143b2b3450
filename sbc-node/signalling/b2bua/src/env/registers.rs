//! REGISTERs that wait for a core registrar. `outside/cache.rs` sends them and handles the answers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use slab::Slab;

use crate::contract::{CacheStats, Locate, ResolveId};
use crate::net::{Flow, Target};
use crate::registrar::{CheckedRegister, UpstreamPolicy};
use crate::routing::Trunk;
use crate::sip::Message;
use crate::transaction::ServerId;

const SERIAL: u32 = (1 << 26) - 1;
/// Lookups that may wait for the REGISTERs of one user. Further ones are answered at once.
const LOOKUPS_MAX: usize = 8;

/// The reason why a REGISTER goes to the core.
pub(crate) enum RegisterOrigin {
    /// A phone waits for the answer.
    Phone { server: ServerId, flow: Flow, message: Message, checked: CheckedRegister },
    /// This node sends it by itself, for one of our Contacts.
    Own { contact: Box<str>, what: Own },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Own {
    /// Remove the contact: its binding has ended.
    Withdraw,
    /// Register the contact again: the core may have lost it.
    Renew,
    /// Ask whether the core still holds the contact.
    Ask,
}

pub(crate) struct Pending {
    pub(crate) origin: RegisterOrigin,
    pub(crate) aor: Box<str>,
    pub(crate) policy: Arc<UpstreamPolicy>,
    pub(crate) trunk: Arc<Trunk>,
    pub(crate) peer: usize,
    /// Number of peers asked so far.
    pub(crate) asked: usize,
    pub(crate) rest: Vec<Target>,
    pub(crate) target: Option<Target>,
    pub(crate) call_id: Box<str>,
    pub(crate) cseq: u32,
    /// The expiry requested from the core.
    pub(crate) expires_s: u32,
    pub(crate) challenges: u8,
    pub(crate) serial: u32,
}

impl Pending {
    /// A REGISTER that has not been sent to any peer yet.
    pub(crate) fn new(
        origin: RegisterOrigin,
        aor: Box<str>,
        policy: Arc<UpstreamPolicy>,
        trunk: Arc<Trunk>,
        call_id: Box<str>,
        cseq: u32,
        expires_s: u32,
    ) -> Pending {
        Pending {
            origin,
            aor,
            policy,
            trunk,
            peer: 0,
            asked: 0,
            rest: Vec::new(),
            target: None,
            call_id,
            cseq,
            expires_s,
            challenges: 0,
            serial: 0,
        }
    }
}

/// A lookup that has found no contact while the core was asked to register one.
pub struct EarlyLookup {
    /// The shard that asks.
    pub from: u32,
    pub id: ResolveId,
    pub ask: Locate,
    /// The number of REGISTERs whose end it still waits for.
    pub registers: usize,
}

/// The REGISTERs of one user's phones that wait for the core, and the lookups that wait for them.
#[derive(Default)]
struct Registering {
    registers: usize,
    lookups: Vec<EarlyLookup>,
}

/// The REGISTERs of one shard that wait for the core.
#[derive(Default)]
pub struct Cache {
    pub(crate) pending: Slab<Pending>,
    /// By address of record.
    registering: HashMap<Box<str>, Registering>,
    /// Lookups for which a REGISTER has just ended.
    pub(crate) due: Vec<EarlyLookup>,
    pub(crate) serial: u32,
    pub renewals: Renewals,
    pub stats: CacheStats,
}

impl Cache {
    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// The time at which to call [`tick`] next.
    pub fn deadline(&self) -> Option<Instant> {
        self.renewals.deadline()
    }

    pub(crate) fn index(&self, name: u64) -> Option<usize> {
        let index = usize::try_from(name & u64::from(u32::MAX)).ok()?;
        let current = |p: &&Pending| u64::from(p.serial) == name >> 32;
        self.pending.get(index).filter(current).map(|_| index)
    }

    pub(crate) fn insert(&mut self, pending: Pending) -> usize {
        if matches!(pending.origin, RegisterOrigin::Phone { .. }) {
            self.registering.entry(pending.aor.clone()).or_default().registers += 1;
        }
        self.pending.insert(pending)
    }

    /// The number of REGISTERs of a user's phones that wait for the core.
    pub fn registers_of(&self, aor: &str) -> usize {
        self.registering.get(aor).map_or(0, |user| user.registers)
    }

    /// Keeps a lookup until the next REGISTER of its user ends. Gives it back if it cannot wait.
    pub fn park(&mut self, lookup: EarlyLookup) -> Option<EarlyLookup> {
        match self.registering.get_mut(&*lookup.ask.aor) {
            Some(user) if user.lookups.len() < LOOKUPS_MAX => user.lookups.push(lookup),
            Some(_) | None => return Some(lookup),
        }
        None
    }

    fn register_ended(&mut self, aor: &str) {
        let Some(user) = self.registering.get_mut(aor) else { return };
        // They leave `due` from its end, and must keep their order.
        for lookup in user.lookups.drain(..).rev() {
            self.due.push(EarlyLookup { registers: lookup.registers.saturating_sub(1), ..lookup });
        }
        user.registers -= 1;
        if user.registers == 0 {
            self.registering.remove(aor);
        }
    }

    pub(crate) fn take(&mut self, index: usize) -> Pending {
        let pending = self.pending.remove(index);
        if matches!(pending.origin, RegisterOrigin::Phone { .. }) {
            self.register_ended(&pending.aor);
        }
        if matches!(pending.origin, RegisterOrigin::Own { what: Own::Renew | Own::Ask, .. }) {
            self.renewals.under_way = self.renewals.under_way.saturating_sub(1);
        }
        pending
    }

    pub(crate) fn next_serial(&mut self) -> u32 {
        self.serial = self.serial.wrapping_add(1) & SERIAL;
        self.serial
    }
}

/// The state of one shard's renewals.
#[derive(Default)]
pub struct Renewals {
    pub(crate) look_at: Option<Instant>,
    /// The counts of recoveries and missed probes already handled for each peer, by its trunk and
    /// its index there.
    pub(crate) seen: HashMap<(Arc<str>, usize), (u32, u32)>,
    /// The time at which a peer of a trunk last missed a probe, in Unix milliseconds.
    pub(crate) missed_ms: HashMap<Arc<str>, u64>,
    pub(crate) rounds: Vec<Round>,
    /// The time at which the rounds resume after a pause.
    pub(crate) paused_until: Option<Instant>,
    /// Our own REGISTERs that wait for an answer.
    pub(crate) under_way: usize,
    /// The time at which the core's denial of a user last started a round.
    pub(crate) denied_at: Option<Instant>,
    /// The latest proof of each core, by its trunk.
    pub proofs: HashMap<Arc<str>, Proof>,
    /// The number of consecutive contacts that a core did not list although there was a round
    /// recently.
    pub(crate) unlisted: u32,
}

impl Renewals {
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.look_at.into_iter().chain(self.paused_until).min()
    }
}

pub(crate) struct Round {
    pub(crate) trunk: Arc<str>,
    /// The next index in the table of users.
    pub(crate) next: usize,
}

/// A period in which a core has not lost its contacts: at `until_ms` it still had a contact that it
/// accepted at `since_ms`. Both are Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proof {
    pub(crate) since_ms: u64,
    pub(crate) until_ms: u64,
}
