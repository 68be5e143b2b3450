//! Requests that wait for the lookup of a dialog that they refer to, and the latest results.
//! `waiting/dialog_lookup.rs` starts the lookups.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use hashbrown::HashMap;

use super::incoming::InboundRequest;
use crate::contract::{Replaced, ResolveId};
use crate::sip::Message;
use crate::transaction::ServerId;

/// The time for which an answer is kept for its request, which may have to wait for something else
/// before it uses the answer.
const KEEP: Duration = Duration::from_secs(8);

/// Answers remembered at a time.
const ANSWERS_MAX: usize = 256;

/// Requests that may wait behind one that is held; further ones overtake it.
const BEHIND_MAX: usize = 16;

/// The lookups of one shard that have no answer yet, and the latest answers.
#[derive(Debug, Default)]
pub(crate) struct DialogLookups {
    pub(crate) pending: HashMap<ResolveId, PendingLookup>,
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
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// The dialog that a request refers to, if the request has waited for a lookup that found it.
    pub(crate) fn answer(&self, now: Instant, server: ServerId) -> Option<Replaced> {
        self.get(now, server)?.found.clone()
    }

    pub(crate) fn get(&self, now: Instant, server: ServerId) -> Option<&FoundDialog> {
        self.answers.iter().rev().find(|answer| answer.until > now && answer.server == server)
    }

    /// Removes a lookup from the tables.
    pub(crate) fn take(&mut self, id: ResolveId) -> Option<PendingLookup> {
        let lookup = self.pending.remove(&id)?;
        if let Some(tag) = lookup.request.message.to_tag()
            && self.by_tag.get(tag) == Some(&id)
        {
            self.by_tag.remove(tag);
        }
        Some(lookup)
    }

    /// The pending lookup of an earlier request in the same dialog, if its queue has room for one
    /// more request.
    pub(crate) fn before(&mut self, message: &Message) -> Option<&mut PendingLookup> {
        let id = self.by_tag.get(message.to_tag()?)?;
        self.pending.get_mut(id).filter(|lookup| lookup.behind.len() < BEHIND_MAX)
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
