//! Parties of dialogs that are bound to a flow, and have changed it: by a new NAT port or connection.
//!
//! A Record-Route cannot change, so only this node knows. The table has a fixed size.

use super::recent::slot_of;
use super::token::{FlowMark, Signer};
use crate::sip::Message;

/// A party replaces an earlier one with the same slot, which the token then leads to its first flow again.
const SLOTS: usize = 1 << 14;

/// The fingerprint of each party's dialog, and its last flow. Empty until the first one moves. The tags do not choose
/// the slot, or one token could take all.
#[derive(Default)]
pub(super) struct MovedParties(Vec<Option<(u64, FlowMark)>>);

impl MovedParties {
    /// A request has come by `flow` from the party whose token has `first`.
    pub(super) fn note(
        &mut self,
        signer: &Signer,
        request: &Message,
        first: &FlowMark,
        flow: FlowMark,
    ) {
        // A dialog never loses TLS.
        if first.transport.is_secure() && !flow.transport.is_secure() {
            return;
        }
        // One forged datagram must not point a dialog at another host.
        if flow.conn.is_none() && flow.remote.ip() != first.remote.ip() {
            return;
        }
        let has_moved = flow != *first;
        if has_moved {
            self.0.resize(SLOTS, None);
        } else if self.0.is_empty() {
            return;
        }
        let party = signer.party_fingerprint(request, first);
        let fingerprint = signer.dialog_fingerprint(request, party);
        let Some(slot) = self.0.get_mut(slot_of(party, SLOTS)) else { return };
        if has_moved {
            *slot = Some((fingerprint, flow));
        } else {
            slot.take_if(|(own, _)| *own == fingerprint);
        }
    }

    /// The last flow of the party whose token has `first`, if that is another one.
    pub(super) fn flow(
        &self,
        signer: &Signer,
        request: &Message,
        first: &FlowMark,
    ) -> Option<FlowMark> {
        if self.0.is_empty() {
            return None;
        }
        let party = signer.party_fingerprint(request, first);
        let fingerprint = signer.dialog_fingerprint(request, party);
        let (own, flow) = (*self.0.get(slot_of(party, SLOTS))?)?;
        (own == fingerprint).then_some(flow)
    }
}
