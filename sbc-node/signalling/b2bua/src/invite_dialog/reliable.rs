//! Reliable provisional responses (RFC 3262): ours until their PRACK, and the order of the peer's.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{DialogDue, InviteDialog, InviteResponse};
use crate::transaction::TimerConfig;

/// The responses that may wait for their PRACK or their turn. A target that sends more before the
/// caller's PRACK only repeats itself.
const QUEUE_MAX: usize = 4;
/// The early dialogs whose RSeq is remembered.
const EARLY_DIALOGS_MAX: usize = 32;

/// Our reliable provisional responses to the INVITE, in all of its early dialogs.
#[derive(Clone, Debug, Default)]
pub(super) struct Provisionals {
    /// The highest RSeq so far.
    highest: u32,
    /// The last RSeq in the early dialog with each of our tags.
    by_tag: Vec<(Arc<str>, u32)>,
    /// Only the first one is sent: the next has to wait for its PRACK (§3).
    queue: VecDeque<Provisional>,
}

#[derive(Clone, Debug)]
struct Provisional {
    rseq: u32,
    has_sdp: bool,
    response: InviteResponse,
    /// The time of the next transmission, and the wait after it; `None` before the first.
    next: Instant,
    interval: Option<Duration>,
    give_up: Instant,
}

impl Provisionals {
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.queue.front().map(|first| first.next)
    }

    pub(super) fn poll(&mut self, now: Instant, timers: &TimerConfig) -> Option<DialogDue> {
        let first = self.queue.front_mut().filter(|first| first.next <= now)?;
        // §3: the interval begins at T1 and doubles, for 64·T1.
        let interval = match first.interval {
            None => {
                first.give_up = now + timers.t1 * 64;
                timers.t1
            }
            Some(_) if now >= first.give_up => {
                self.queue.clear();
                return Some(DialogDue::NoPrack);
            }
            Some(interval) => interval * 2,
        };
        first.interval = Some(interval);
        first.next = (now + interval).min(first.give_up);
        Some(DialogDue::Send(first.response.clone()))
    }
}

impl InviteDialog {
    /// The RSeq of our next reliable response in the early dialog with our tag `tag`. `None` if too
    /// many responses wait.
    pub(crate) fn next_rseq(&mut self, tag: &Arc<str>) -> Option<u32> {
        let sent = self.provisionals.get_or_insert_default();
        if sent.queue.len() >= QUEUE_MAX {
            return None;
        }
        // A caller drops a response whose RSeq leaves a gap in its early dialog (§4). A new dialog
        // begins above all others, for callers that count only once for the INVITE.
        let known = sent.by_tag.iter().position(|(known, _)| known == tag);
        let last = known.map_or(sent.highest, |at| sent.by_tag.remove(at).1);
        let rseq = last.saturating_add(1);
        if sent.by_tag.len() >= EARLY_DIALOGS_MAX {
            sent.by_tag.remove(0);
        }
        sent.by_tag.push((tag.clone(), rseq));
        sent.highest = sent.highest.max(rseq);
        Some(rseq)
    }

    /// Queues a reliable response. [`InviteDialog::poll`] returns it once all earlier ones have their
    /// PRACK, and then again until its own.
    pub(crate) fn queue_provisional(
        &mut self,
        rseq: u32,
        has_sdp: bool,
        response: InviteResponse,
        now: Instant,
    ) {
        let queued =
            Provisional { rseq, has_sdp, response, next: now, interval: None, give_up: now };
        self.provisionals.get_or_insert_default().queue.push_back(queued);
    }

    /// Takes a PRACK. Returns whether the response that it acknowledges had an SDP, or `None` if no
    /// response with this RSeq waits for one.
    pub(crate) fn prack_received(&mut self, rseq: u32) -> Option<bool> {
        let queue = &mut self.provisionals.as_mut()?.queue;
        // Only the first response can have been sent, and it has an interval from then on.
        let first = queue.front()?;
        if first.rseq != rseq || first.interval.is_none() {
            return None;
        }
        queue.pop_front().map(|acknowledged| acknowledged.has_sdp)
    }

    /// The response that waits for its PRACK.
    pub(crate) fn awaited_prack(&self) -> Option<&InviteResponse> {
        self.provisionals.as_ref()?.queue.front().map(|first| &first.response)
    }

    /// The INVITE gets its final response. Returns the RSeq for which a PRACK may still come.
    pub(crate) fn end_provisionals(&mut self) -> Option<u32> {
        self.provisionals.take()?.queue.front().map(|first| first.rseq)
    }

    /// The RSeq after which another node continues; 0 before the first.
    pub(crate) fn last_rseq(&self) -> u32 {
        let Some(sent) = &self.provisionals else { return 0 };
        sent.queue.front().map_or(sent.highest, |first| first.rseq)
    }

    /// Continues after the [`InviteDialog::last_rseq`] of another node. `awaited` is the response
    /// with that RSeq if it has no PRACK yet, and whether it has an SDP.
    pub(crate) fn resume_provisionals(
        &mut self,
        rseq: u32,
        awaited: Option<(InviteResponse, bool)>,
        now: Instant,
        timers: &TimerConfig,
    ) {
        self.provisionals.get_or_insert_default().highest = rseq;
        if let Some((response, has_sdp)) = awaited {
            self.queue_provisional(rseq, has_sdp, response, now);
            // The other node has made the first transmission.
            self.poll(now, super::DialogState::Early, timers);
        }
    }

    /// Takes the RSeq of a response of the peer. `false` for one that is repeated or out of order: it
    /// is dropped, and the peer repeats it if it lacks its PRACK (§4).
    pub(crate) fn take_rseq(&mut self, rseq: u32) -> bool {
        let is_next = self.remote_rseq.is_none_or(|last| rseq == last.wrapping_add(1));
        if is_next {
            self.remote_rseq = Some(rseq);
        }
        is_next
    }

    /// Undoes [`InviteDialog::take_rseq`], so that the next repetition of that response counts.
    pub(crate) fn return_rseq(&mut self) {
        self.remote_rseq = self.remote_rseq.and_then(|rseq| rseq.checked_sub(1));
    }

    /// The last RSeq that the peer sent in order.
    pub(crate) fn remote_rseq(&self) -> Option<u32> {
        self.remote_rseq
    }
}
