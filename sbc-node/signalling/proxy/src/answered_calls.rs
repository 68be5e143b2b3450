//! The table of answered calls whose CDRs wait for a BYE.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use hashbrown::HashMap;

use crate::contract::Cdr;

/// An answered call whose parties send no request for this long is taken to have ended without a BYE.
const SILENCE_MAX: Duration = Duration::from_secs(12 * 3_600);

pub(super) struct AnsweredCall {
    /// Their `ended_ms` is the last time at which the call was known to be up.
    pub(super) cdrs: Vec<Cdr>,
    expires: Instant,
}

/// Answered calls, by the fingerprint of their dialog.
#[derive(Default)]
pub(super) struct CallTable {
    pub(super) calls: HashMap<u64, AnsweredCall>,
    by_expiry: BTreeSet<(Instant, u64)>,
}

/// The calls whose CDRs are open, and those that may have outlasted their CDRs.
#[derive(Default)]
pub(super) struct AnsweredCalls {
    pub(super) open: CallTable,
    /// The written CDRs of calls whose BYE the other party has not accepted.
    pub(super) unconfirmed: CallTable,
}

impl AnsweredCalls {
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.open.deadline()
    }
}

impl CallTable {
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.by_expiry.first().map(|(at, _)| *at)
    }

    pub(super) fn insert(&mut self, now: Instant, dialog: u64, cdrs: Vec<Cdr>) {
        let expires = now + SILENCE_MAX;
        self.calls.insert(dialog, AnsweredCall { cdrs, expires });
        self.by_expiry.insert((expires, dialog));
    }

    pub(super) fn remove(&mut self, dialog: u64) -> Vec<Cdr> {
        let Some(call) = self.calls.remove(&dialog) else { return Vec::new() };
        self.by_expiry.remove(&(call.expires, dialog));
        call.cdrs
    }

    /// Removes the call that has been silent longest.
    pub(super) fn remove_oldest(&mut self) -> Vec<Cdr> {
        let Some((_, dialog)) = self.by_expiry.pop_first() else { return Vec::new() };
        self.remove(dialog)
    }
}
