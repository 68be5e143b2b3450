//! Requests that wait for the lookup of a dialog that they refer to, and the latest results.
//! `waiting/dialog_lookup.rs` starts the lookups.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use hashbrown::HashMap;

use super::incoming::InboundRequest;
use crate::contract::{Replaced, ResolveId};
use crate::transaction::ServerId;

/// The time for which an answer is kept for its request, which may have to wait for something else
/// before it uses the answer.
const KEEP: Duration = Duration::from_secs(8);

/// Answers remembered at a time.
const ANSWERS_MAX: usize = 256;

/// The order and the deadlines of the pending lookups of one shard, and the latest answers.
#[derive(Debug, Default)]
pub(crate) struct DialogLookups {
    /// The lookups for requests inside dialogs, by our tag of the dialog.
    pub(crate) by_tag: HashMap<Box<str>, ResolveId>,
    /// Deadlines in order of time; requests already answered are skipped.
    pub(crate) due: VecDeque<(Instant, ResolveId)>,
    pub(crate) answers: VecDeque<FoundDialog>,
}

/// A request that waits for a dialog, and later requests of its own dialog.
#[derive(Debug)]
pub(crate) struct PendingLookup {
    pub(crate) request: InboundRequest,
    pub(crate) behind: Vec<InboundRequest>,
}

/// The result of the lookup for one request. It is not reused for other requests, because the
/// dialog may have been answered or have ended since.
#[derive(Debug)]
pub(crate) struct FoundDialog {
    pub(crate) until: Instant,
    pub(crate) server: ServerId,
    pub(crate) found: Option<Replaced>,
}

impl DialogLookups {
    /// The dialog that a request refers to, if the request has waited for a lookup that found it.
    pub(crate) fn answer(&self, now: Instant, server: ServerId) -> Option<Replaced> {
        self.get(now, server)?.found.clone()
    }

    pub(crate) fn get(&self, now: Instant, server: ServerId) -> Option<&FoundDialog> {
        self.answers.iter().rev().find(|answer| answer.until > now && answer.server == server)
    }

    /// A lookup is over, so later requests of its dialog do not wait for it.
    pub(super) fn forget(&mut self, id: ResolveId, lookup: &PendingLookup) {
        if let Some(tag) = lookup.request.message.to_tag()
            && self.by_tag.get(tag) == Some(&id)
        {
            self.by_tag.remove(tag);
        }
    }

    pub(crate) fn remember(&mut self, now: Instant, server: ServerId, found: Option<Replaced>) {
        while self.answers.len() >= ANSWERS_MAX
            || self.answers.front().is_some_and(|answer| answer.until <= now)
        {
            self.answers.pop_front();
        }
        self.answers.push_back(FoundDialog { until: now + KEEP, server, found });
    }

    /// The time at which the next waiting request times out.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.due.front().map(|(at, _)| *at)
    }
}
