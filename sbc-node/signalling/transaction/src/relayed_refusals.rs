//! The refusals of INVITEs that this node has sent for other nodes.
//!
//! A copy of such an INVITE may cross its refusal. It must not become a new request here, or the peer
//! would get two final responses. A transaction cannot absorb it, because it would also take the ACK that
//! the other node waits for.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::Bytes;

use super::matching::Fingerprint;

/// A further refusal displaces the oldest one.
const REFUSALS_MAX: usize = 1_024;

#[derive(Debug)]
struct Refusal {
    invite: Fingerprint,
    response: Bytes,
    until: Instant,
}

/// Oldest first.
#[derive(Debug, Default)]
pub(super) struct RelayedRefusals(VecDeque<Refusal>);

impl RelayedRefusals {
    pub(super) fn note(&mut self, invite: Fingerprint, response: &[u8], until: Instant) {
        if self.0.len() == REFUSALS_MAX {
            self.0.pop_front();
        }
        // A copy, because the response is part of a larger buffer.
        self.0.push_back(Refusal { invite, response: Bytes::copy_from_slice(response), until });
    }

    /// The response that an INVITE has had.
    pub(super) fn find(&mut self, now: Instant, invite: Fingerprint) -> Option<Bytes> {
        while self.0.front().is_some_and(|oldest| oldest.until <= now) {
            self.0.pop_front();
        }
        let found = self.0.iter().find(|refusal| refusal.invite == invite)?;
        Some(found.response.clone())
    }
}
