//! Gives the calls that the cluster has assigned to this node to their shards.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use sbc_cluster::{Dialog, DialogKey, NodeId, SealError};
use sbc_contract::{AdoptMode, ClockStep};
use sbc_edge::cluster::config::FailoverMode;
use sbc_edge::cluster::keys::call_of;
use sbc_edge::shard::delivery::EndElsewhere;

use super::contract::{Host, Output, Settings};
use super::outage::{Outage, OutageProgress};
use super::rate_limit::RateLimit;
use super::step::Step;
use crate::replicated_call::{LostAt, RecordError, cdr_of_lost, clock_of};

/// Calls adopted before events and the lease are checked again.
const BATCH: usize = 256;
/// The time for which a call waits for its SRTP keys, which another member may have.
const KEYS_WITHIN: Duration = Duration::from_secs(2);

/// A call as it has come to this node. Its CDR may be settled, and its row gone, before its turn.
struct Arrival {
    key: DialogKey,
    /// A copy for an owed BYE; `None` if this process had ended the call.
    row: Option<Dialog>,
    end: Option<EndElsewhere>,
}

/// The calls on their way to the shards. The dialogs table bounds the queues.
pub(super) struct Adoptions {
    mode: AdoptMode,
    /// Oldest first.
    queue: VecDeque<Arrival>,
    reinvite_rate: RateLimit,
    /// Dialogs whose record cannot be opened, each with the deadline for another member to bring
    /// the key.
    keyless: VecDeque<(Instant, DialogKey)>,
    keyless_rate: RateLimit,
    outage: Outage,
}

impl Adoptions {
    pub(super) fn new(settings: &Settings) -> Adoptions {
        Adoptions {
            mode: match settings.failover {
                FailoverMode::Address => AdoptMode::Address,
                FailoverMode::None | FailoverMode::Reinvite => AdoptMode::Reinvite,
            },
            queue: VecDeque::new(),
            reinvite_rate: RateLimit::new(settings.reinvite_rate),
            keyless: VecDeque::new(),
            keyless_rate: RateLimit::new(settings.reinvite_rate),
            outage: Outage::new(settings.handover),
        }
    }

    /// Queues calls that the node `from` has served until now.
    pub(super) fn add(
        &mut self,
        step: &Step<'_, impl Host>,
        from: NodeId,
        dialogs: Vec<DialogKey>,
    ) {
        self.outage.begin(step, from, !self.is_idle());
        for key in dialogs {
            let row = step.host.read(|tables| tables.dialog(&key).cloned());
            let end = step.host.end_elsewhere(call_of(key));
            let row = row.filter(|_| end.is_some() || !step.host.has_ended(call_of(key)));
            self.queue.push_back(Arrival { key, row, end });
        }
    }

    /// Notes that the process of a node has just died.
    pub(super) fn note_death(&mut self, step: &Step<'_, impl Host>, node: NodeId) {
        self.outage.note_death(step, node);
    }

    /// Tells the shards if an outage has turned out longer.
    pub(super) fn follow_corrections(&mut self, step: &mut Step<'_, impl Host>) {
        self.outage.follow_corrections(step);
    }

    pub(super) fn outage_progress(&self) -> OutageProgress {
        self.outage.progress(!self.is_idle())
    }

    /// Whether calls have come with addresses, and wait for nothing else.
    pub(super) fn has_batch(&self) -> bool {
        self.mode == AdoptMode::Address && !self.queue.is_empty()
    }

    /// Whether calls wait for their turn to get a re-INVITE.
    pub(super) fn has_paced(&self) -> bool {
        self.mode == AdoptMode::Reinvite && !self.queue.is_empty()
    }

    /// Adopts some of the calls that came with addresses. The calls of the groups in `passing` are
    /// left for the node to which these groups move on.
    pub(super) fn adopt_batch(&mut self, step: &mut Step<'_, impl Host>, passing: &BTreeSet<u32>) {
        if self.has_batch() {
            self.adopt_queued(step, passing, BATCH);
        }
    }

    /// Adopts calls that need a re-INVITE, as many as the pace allows. Records whose key was missing
    /// are retried at the same pace, because a call ends if its key is still missing at its deadline.
    pub(super) fn adopt_paced(&mut self, step: &mut Step<'_, impl Host>, passing: &BTreeSet<u32>) {
        if self.mode == AdoptMode::Reinvite {
            let due = self.reinvite_rate.due(step.now, self.queue.len());
            self.adopt_queued(step, passing, due);
        }
        for _ in 0..self.keyless_rate.due(step.now, self.keyless.len()) {
            let Some((until, key)) = self.keyless.pop_front() else { return };
            self.adopt(step, passing, key, until);
        }
    }

    fn adopt_queued(
        &mut self,
        step: &mut Step<'_, impl Host>,
        passing: &BTreeSet<u32>,
        max: usize,
    ) {
        for _ in 0..max {
            let Some(Arrival { key, row, end }) = self.queue.pop_front() else {
                return;
            };
            let end = end.max(step.host.end_elsewhere(call_of(key)));
            let is_settled = step.host.has_ended(call_of(key))
                || step.host.read(|tables| tables.dialog(&key).is_none());
            match row.filter(|row| is_settled && !passing.contains(&row.group)) {
                Some(row) => self.send_owed_bye(step, &row, end),
                None => self.adopt(step, passing, key, step.now + KEYS_WITHIN),
            }
        }
    }

    /// Has the BYEs of an ended call sent, because a peer may lack one. A last record is adopted for that.
    /// This makes no second CDR: only the node whose delete finds the dialog writes one.
    fn send_owed_bye(
        &self,
        step: &mut Step<'_, impl Host>,
        row: &Dialog,
        end: Option<EndElsewhere>,
    ) {
        let Ok(record) = step.host.read_call(row.value()).map(Box::new) else { return };
        if record.end().is_some() {
            step.push(Output::Adopt { record, mode: self.mode });
        } else if end == Some(EndElsewhere::Final) {
            step.push(Output::RepeatByes(record));
        }
    }

    /// Gives a call to its shard. If its SRTP keys are still missing at `keys_by`, it ends.
    fn adopt(
        &mut self,
        step: &mut Step<'_, impl Host>,
        passing: &BTreeSet<u32>,
        key: DialogKey,
        keys_by: Instant,
    ) {
        let call = call_of(key);
        let Some(row) = step.host.read(|tables| tables.dialog(&key).cloned()) else { return };
        // Since it was queued, the call may have ended or moved to another node.
        if row.owner != step.id || passing.contains(&row.group) || step.host.has_ended(call) {
            return;
        }
        let (mut record, mode) = match step.host.read_call(row.value()) {
            Ok(record) => (Box::new(record), self.mode),
            Err(RecordError::Sealed { why: SealError::NoKey, .. }) if step.now < keys_by => {
                return self.keyless.push_back((keys_by, key));
            }
            Err(RecordError::Sealed { why, rest }) => {
                step.status.keyless += 1;
                tracing::error!(%call, %why, "a call ends: its SRTP keys are lost");
                (rest, AdoptMode::End)
            }
            Err(error) => {
                step.status.unreadable += 1;
                tracing::error!(%call, %error, "cannot take over a call: its record is unreadable");
                let since_ms = self.outage.unserved_since(step, clock_of(row.value()));
                return give_up(step, key, since_ms.map_or(LostAt::Takeover, LostAt::Outage));
            }
        };
        self.outage.note_in(step, &mut record);
        step.status.adopted += 1;
        step.push(Output::Adopt { record, mode });
    }

    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.keyless.is_empty()
    }
}

/// Ends a call that cannot be continued. Its peers get no BYE.
pub(super) fn give_up(step: &mut Step<'_, impl Host>, key: DialogKey, at: LostAt) {
    let Some(row) = step.host.read(|tables| tables.dialog(&key).cloned()) else { return };
    let mut now_ms = step.host.unix_ms();
    // The CDR has the times of the record, so its end must be from the same clock.
    let (_, offset_ms) = clock_of(row.value());
    if let Some(back) = ClockStep::between(step.host.clock_offset_ms(), offset_ms) {
        back.apply(&mut now_ms);
    }
    let cdr = cdr_of_lost(call_of(key), row.value(), at, now_ms);
    step.push(Output::Lost(Box::new(cdr)));
}
