//! Recognises the late copy of a REGISTER that its phone has taken back since.
//!
//! Most REGISTERs get no transaction, and a removed binding can show no CSeq (RFC 3261 §10.3, step 7). So
//! the copy would bring the binding back.

use std::hash::BuildHasher as _;
use std::time::Instant;

use super::Bindings;
use super::generations::Generations;
use crate::sip::Message;

/// Removals in one generation.
const REMOVALS_MAX: usize = 8_192;
/// The longest time that a datagram stays in the network: T4 (RFC 3261 §17.1.2.2).
const COPIES_S: u32 = 5;

/// A REGISTER that has removed a contact.
#[derive(Clone, Copy, Debug)]
pub(super) struct Removal {
    at_s: u32,
    cseq: u32,
}

/// The last removal of each sender, by its hash.
pub(super) type Removals = Generations<u64, Removal, REMOVALS_MAX>;

impl Bindings {
    /// The sender of a REGISTER, and the CSeq. A phone that restarts with a fixed Call-ID has another tag.
    fn sender(&self, aor: &str, register: &Message) -> Option<(u64, u32)> {
        let sender = (aor, register.call_id().ok()?, register.from_tag());
        Some((self.hasher.hash_one(sender), register.cseq().ok()?.number))
    }

    pub(in crate::registrar) fn note_removal(
        &mut self,
        now: Instant,
        aor: &str,
        register: &Message,
    ) {
        let Some((sender, cseq)) = self.sender(aor, register) else { return };
        let at_s = self.seconds(now);
        self.removals.insert(sender, Removal { at_s, cseq });
    }

    /// Whether the sender of a REGISTER has just removed a contact by a later one.
    pub(in crate::registrar) fn is_overtaken(
        &self,
        now: Instant,
        aor: &str,
        register: &Message,
    ) -> bool {
        let Some((sender, cseq)) = self.sender(aor, register) else { return false };
        let removal = self.removals.get(&sender);
        removal.is_some_and(|it| cseq < it.cseq && self.seconds(now) <= it.at_s + COPIES_S)
    }
}
