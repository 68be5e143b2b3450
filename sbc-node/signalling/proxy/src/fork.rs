//! One target of a request: its next hops, its open branch, and the timer that limits the wait for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::cx::{Cx, Ticket};
use super::failure::Failure;
use super::next_hop::{HopCandidates, Pick, is_bound_to_flow};
use super::token::{Reach, TrunkMark};
use crate::net::{Destination, SendError, Target, Transport};
use crate::routing::Trunk;
use crate::servers::Server;
use crate::timer::TimerKey;
use crate::transaction::{ClientId, Large, UDP_LIMIT};

/// A cell sends its 100 to other requests than INVITE only after 3.5 s (RFC 4320 §4.1), and they cannot be cancelled.
const CELL_TRYING: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Fork {
    /// `None` if a reload has removed the trunk of a token.
    pub(super) trunk: Option<Arc<Trunk>>,
    pub(super) mark: TrunkMark,
    pub(super) reach: Reach,
    /// Its position in the plan; `None` for the party of a token.
    pub(super) hop: Option<usize>,
    /// Its part of the request's Max-Breadth.
    pub(super) breadth: Option<u32>,
    /// The next hops that are still untried.
    pub(super) candidates: HopCandidates,
    stage: Stage,
    timer: Option<TimerKey>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Stage {
    /// It has not begun, or waits for a share of a limit.
    Claiming,
    Resolving(Pick),
    Sent(OpenBranch),
    /// It went without a transaction by a connection that may be gone.
    Unconfirmed,
    Ended,
}

/// A copy of the request that has no final response.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenBranch {
    pub(super) client: ClientId,
    pub(super) dest: Destination,
    pub(super) sent_at: Instant,
    pub(super) progress: Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    None,
    /// A 100 has come.
    Trying,
    /// The first response above 100 came at this time.
    Ringing(Instant),
}

impl Fork {
    pub(super) fn new(trunk: Option<Arc<Trunk>>, mark: TrunkMark, reach: Reach) -> Fork {
        let stage = Stage::Claiming;
        Fork {
            trunk,
            mark,
            reach,
            hop: None,
            breadth: None,
            candidates: HopCandidates::new(),
            stage,
            timer: None,
        }
    }

    pub(super) fn stage(&self) -> &Stage {
        &self.stage
    }

    /// Stops the timer of the stage before.
    pub(super) fn enter(&mut self, cx: &mut Cx<'_>, stage: Stage) {
        if let Some(timer) = self.timer.take() {
            cx.timers.cancel(timer);
        }
        self.stage = stage;
    }

    pub(super) fn arm(&mut self, cx: &mut Cx<'_>, ticket: Ticket, at: Instant) {
        debug_assert!(self.timer.is_none());
        self.timer = Some(cx.timers.insert(at, ticket));
    }

    pub(super) fn open_branch(&self) -> Option<OpenBranch> {
        match self.stage {
            Stage::Sent(branch) => Some(branch),
            Stage::Claiming | Stage::Resolving(_) | Stage::Unconfirmed | Stage::Ended => None,
        }
    }

    /// The trunk, if a route has chosen it. Its policy and its health do not concern the party of a token.
    pub(super) fn routed_trunk(&self) -> Option<&Trunk> {
        self.hop.and(self.trunk.as_deref())
    }

    /// Whether a request goes by TCP because it is too large for UDP (RFC 3261 §18.1.1).
    pub(super) fn large(&self, cx: &Cx<'_>, dest: &Destination, data: &[u8]) -> Large {
        let Destination::Target { interface, target } = *dest else { return Large::Udp };
        if data.len() <= UDP_LIMIT
            || target.transport != Transport::Udp
            || is_bound_to_flow(self.reach, self.trunk.as_deref())
            || !cx.directory.interface(interface).is_some_and(|it| it.large_by_tcp)
        {
            return Large::Udp;
        }
        let target = Target { transport: Transport::Tcp, ..target };
        match cx.directory.socket_to(&Destination::Target { interface, target }) {
            Some(socket) => Large::Tcp { sent_by: socket.address.clone() },
            None => Large::Udp,
        }
    }

    /// The time at which the proxy gives a branch up. `None` leaves that to its transaction.
    pub(super) fn deadline(
        &self,
        cx: &Cx<'_>,
        branch: &OpenBranch,
        is_invite: bool,
        has_next_target: bool,
    ) -> Option<Instant> {
        let trunk = self.routed_trunk().map(|trunk| &trunk.config);
        let no_answer = trunk.and_then(|trunk| trunk.failover.no_answer);
        let may_go_on = has_next_target || !self.candidates.is_empty();
        // A front does not give up early on its last cell, which may be in a takeover or only slow.
        let no_answer = if cx.directory.is_front() && !may_go_on { None } else { no_answer };
        if !is_invite {
            if branch.progress != Progress::None {
                return None;
            }
            if may_go_on && let Some(wait) = no_answer {
                let least = if cx.directory.is_front() { CELL_TRYING } else { Duration::ZERO };
                return Some(branch.sent_at + wait.max(least));
            }
            // A front speaks for its cells, so its 504 must arrive before the sender gives up (RFC 4320 §4.2).
            let is_cell = |trunk: &Arc<Trunk>| cx.routing.table().is_link(trunk.config.interface);
            let wait = cx.txn.config().timers.f * 3 / 4;
            return self.trunk.as_ref().is_some_and(is_cell).then(|| branch.sent_at + wait);
        }
        let no_progress = trunk.and_then(|trunk| trunk.failover.no_progress.time(has_next_target));
        let timer_c = cx.directory.config.calls.ring_timeout;
        match branch.progress {
            Progress::None => {
                Some(branch.sent_at + no_answer.into_iter().chain(no_progress).min()?)
            }
            Progress::Trying => Some(branch.sent_at + no_progress.unwrap_or(timer_c)),
            // Each provisional response starts timer C again (RFC 3261 §16.7, step 2).
            Progress::Ringing(since) => match trunk.and_then(|trunk| trunk.ring_timeout) {
                Some(limit) => Some(since + limit),
                None => Some(cx.now + timer_c),
            },
        }
    }

    /// Lets all shards know that the server of a branch does not answer, or has asked for a pause (RFC 3261
    /// §21.5.4).
    pub(super) fn note_trouble(&self, cx: &Cx<'_>, branch: &OpenBranch, failure: &Failure) {
        if self.routed_trunk().is_none() {
            return;
        }
        let server = Server::at(&branch.dest);
        match failure {
            Failure::Silent
            | Failure::Unsent(SendError::Unreachable | SendError::Timeout | SendError::Tls(_)) => {
                let group = cx.directory.socket_to(&branch.dest).map_or(0, |it| it.listener.group);
                cx.directory.config.note_silence(cx.now, server, group);
            }
            // The 503 of a cell may concern only one of its trunks.
            Failure::Response(response) if !cx.directory.is_front() => {
                cx.routing.servers().note_failure(cx.now, server, response);
            }
            Failure::Response(_) | Failure::Timeout | Failure::Unsent(_) | Failure::Own(_) => {}
        }
    }
}
