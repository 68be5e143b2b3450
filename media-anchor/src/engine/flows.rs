//! Decides which flows belong in the kernel.
//!
//! The kernel relay itself is behind the interface in `offload.rs`.

use std::net::SocketAddr;
use std::time::Instant;

use media_types::{Renumbering, Side, StreamKind};

use super::flow_state::FlowState;
use super::inherited::InheritedFlow;
use super::session::{SideState, Stream};
use super::work::Work;
use super::{Engine, KernelStats, NO_SHARD, Output, feedback};
use crate::config::OffloadConfig;
use crate::events::Event;
use crate::ids::{Component, SessionId, rtcp_of};
use crate::offload::{
    Flow, FlowChange, FlowCounters, FlowId, FlowOutcome, Path, Tuple, UserspaceReason,
};

/// The most DTMF digits that are reported for one reading of a flow.
const READING_DIGITS_MAX: u64 = 32;

const DIRECTIONS: [(Side, Component); 4] = [
    (Side::A, Component::Rtp),
    (Side::B, Component::Rtp),
    (Side::A, Component::Rtcp),
    (Side::B, Component::Rtcp),
];

impl Engine {
    /// Compares the flows in the kernel with the wanted ones. Installs missing flows only if
    /// `install`.
    pub(super) fn plan(&mut self, now: Instant, id: SessionId, install: bool) {
        let (offload, insight) = (self.offload, self.insight);
        let Some(slot) = self.slot(id) else { return };
        let Some(session) = self.sessions.get_mut(slot as usize) else { return };
        // The kernel has the flows of other nodes' calls already, in `standby.rs`.
        if session.closing || session.shard == NO_SHARD || !self.kernel {
            return;
        }
        let is_captured = session.capture.is_some();
        let mut requested = false;
        for (index, stream) in (0u8..).zip(session.slots_mut()) {
            let Some(stream) = stream.filter(|stream| !stream.dropped) else { continue };
            let is_signalled = Side::BOTH.iter().all(|side| stream.side(*side).has_remote());
            for (from, component) in DIRECTIONS {
                let flow_id = FlowId { session: id, stream: index, from, component };
                let wanted = if is_captured {
                    Err(UserspaceReason::Capture)
                } else {
                    wanted(stream, flow_id, &offload, insight)
                };
                if component == Component::Rtp && (is_signalled || install) {
                    let inherited = &mut stream.side_mut(from).inherited;
                    if inherited.is_outdated_by(wanted.as_ref().ok()) {
                        self.outputs.push_back(Output::Flow(FlowChange::Remove(flow_id.standby())));
                    } else if install {
                        // The kernel relay replaces the standby flow by the flow that is installed
                        // below.
                        inherited.end();
                    }
                }
                let flow = stream.side_mut(from).flow_mut(component);
                let (change, path) = flow.steer(now, flow_id, wanted, install);
                let total = flow.total();
                stream.cell.side(from).set_path(component, path);
                if let Some(FlowChange::Install(flow)) = change
                    && flow.is_audio()
                {
                    stream.side_mut(from.other()).source.enter_kernel(now, total);
                }
                if let Some(change) = change {
                    requested |= matches!(change, FlowChange::Install(_));
                    self.outputs.push_back(Output::Flow(change));
                }
            }
        }
        session.had_kernel_flows |= requested;
    }

    /// Removes all flows of a session, or of one stream, from the kernel.
    pub(super) fn withdraw(&mut self, id: SessionId, only: Option<u8>) {
        let Some(slot) = self.slot(id) else { return };
        let Some(session) = self.sessions.get_mut(slot as usize) else { return };
        for (index, stream) in (0u8..).zip(session.slots_mut()) {
            let Some(stream) = stream.filter(|_| only.is_none_or(|only| only == index)) else {
                continue;
            };
            for (from, component) in DIRECTIONS {
                let flow_id = FlowId { session: id, stream: index, from, component };
                let side = stream.side_mut(from);
                if side.flow_mut(component).withdraw() {
                    self.outputs.push_back(Output::Flow(FlowChange::Remove(flow_id)));
                }
                if component == Component::Rtp && side.inherited.end() {
                    self.outputs.push_back(Output::Flow(FlowChange::Remove(flow_id.standby())));
                }
            }
        }
    }

    /// Makes a session responsible for the standby flows of a stream that it takes over.
    pub(super) fn inherit(&mut self, id: SessionId, index: u8) {
        if !self.kernel || self.is_dormant(id) {
            return;
        }
        let Some(stream) = self.session_mut(id).and_then(|s| s.stream_mut(index)) else { return };
        for side in Side::BOTH {
            stream.side_mut(side).inherited = InheritedFlow::Restoring;
        }
    }

    /// Handles the outcome of a change.
    pub(crate) fn outcome(&mut self, now: Instant, outcome: &FlowOutcome) {
        let flow_id = outcome.id();
        let retry_after = self.offload.retry_after;
        let (unix_ms, insight) = (self.clock.unix_ms_at(now), self.insight);
        let Some(session) = self.session_mut(flow_id.session) else { return };
        let Some(stream) = session.stream_mut(flow_id.stream) else { return };
        let cell = stream.cell.clone();
        let flow = stream.side_mut(flow_id.from).flow_mut(flow_id.component);
        let before = flow.total();
        let path = flow.outcome(outcome, now + retry_after);
        let counted = flow.owner().unwrap_or(&cell);
        counted.side(flow_id.from).kernel(flow_id.component, flow.total());
        if flow.owner().is_none() && flow_id.component == Component::Rtp {
            stream.read_kernel(now, unix_ms, flow_id.from, before, insight);
            if path == Some(Path::Kernel) {
                stream.enter_kernel(now, flow_id.from, insight);
            }
        }
        let Some(path) = path else { return };
        let flow = stream.side(flow_id.from).flow(flow_id.component);
        if flow_id.component == Component::Rtp && !flow.is_in_kernel() {
            let total = flow.total();
            stream.side_mut(flow_id.from.other()).source.leave_kernel(now, total);
        }
        let side = stream.side_mut(flow_id.from);
        let flow = side.flow_mut(flow_id.component);
        if flow.owner().is_some() && !flow.is_in_kernel() {
            *flow = FlowState::default();
        }
        cell.side(flow_id.from).set_path(flow_id.component, path);
        if flow_id.component == Component::Rtp {
            side.reception.interrupt();
        }
        if path != Path::Kernel {
            session.active_at = now;
            self.resume_work(now, flow_id.session, flow_id.stream);
        }
        self.report_digits(flow_id);
        match outcome {
            FlowOutcome::Installed(_) => {}
            FlowOutcome::Refused(..) | FlowOutcome::Evicted(..) => {
                self.retrying.push_back((now + retry_after, flow_id.session));
            }
            FlowOutcome::Removed(..) => {
                self.finish_streams(flow_id.session);
                self.changed(now, flow_id.session);
                self.finish(flow_id.session);
            }
        }
    }

    /// The kernel relay has ended: all flows return to userspace.
    pub(crate) fn kernel_gone(&mut self, now: Instant) {
        self.kernel = false;
        let mut outcomes = Vec::new();
        for (_, session) in &self.sessions {
            for (index, stream) in session.indexed() {
                for (from, component) in DIRECTIONS {
                    let id = FlowId { session: session.id, stream: index, from, component };
                    outcomes.extend(stream.side(from).flow(component).lost(id));
                }
            }
        }
        for outcome in &outcomes {
            self.outcome(now, outcome);
            let FlowId { session, stream, from, component } = outcome.id();
            if let Some(stream) = self.session_mut(session).and_then(|s| s.stream_mut(stream)) {
                stream.cell.side(from).set_path(component, Path::Userspace(UserspaceReason::Off));
            }
        }
    }

    /// Handles the counters of a flow, which count from its installation.
    pub(crate) fn counters(&mut self, now: Instant, id: FlowId, counters: FlowCounters) {
        let (unix_ms, insight) = (self.clock.unix_ms_at(now), self.insight);
        let Some(session) = self.session_mut(id.session) else { return };
        let Some(stream) = session.stream_mut(id.stream) else { return };
        let cell = stream.cell.clone();
        let flow = stream.side_mut(id.from).flow_mut(id.component);
        let before = flow.total();
        if !flow.count(counters) {
            return;
        }
        let total = flow.total();
        cell.side(id.from).kernel(id.component, total);
        if id.component == Component::Rtp {
            stream.side_mut(id.from.other()).source.read_kernel(total);
            stream.side_mut(id.from).latch.confirm();
            stream.read_kernel(now, unix_ms, id.from, before, insight);
        }
        if stream.shows_life(id.from) {
            session.active_at = now;
        }
        self.report_digits(id);
    }

    /// Reports the DTMF digits that the kernel has counted since the last reading of a flow.
    fn report_digits(&mut self, id: FlowId) {
        let Some(session) = self.session_mut(id.session) else { return };
        let shard = session.shard;
        let Some(stream) = session.stream_mut(id.stream) else { return };
        let digits = stream.side_mut(id.from).flow_mut(id.component).take_new_digits();
        for _ in 0..digits.min(READING_DIGITS_MAX) {
            let event = Event::DtmfSeen { session: id.session, side: id.from };
            self.outputs.push_back(Output::Event { shard, event });
        }
    }
}

/// The flow of a direction if its packets need only new addresses and numbers, else the reason why
/// it stays in userspace.
pub(super) fn wanted(
    stream: &Stream,
    id: FlowId,
    config: &OffloadConfig,
    insight: KernelStats,
) -> Result<Flow, UserspaceReason> {
    let (from, to) = (stream.side(id.from), stream.side(id.from.other()));
    let bound = from.bound.ok_or(UserspaceReason::NoPeer)?;
    if let Some(userspace_reason) = stream.audio_work().and_then(Work::userspace_reason) {
        return Err(userspace_reason);
    }
    if from.is_in_process() || to.is_in_process() {
        return Err(UserspaceReason::InProcess);
    }
    if from.is_internal() || to.is_internal() {
        return Err(UserspaceReason::Internal);
    }
    if from.is_transformed() || to.is_transformed() {
        return Err(UserspaceReason::Transform);
    }
    let src = match id.component {
        Component::Rtp => rtp_source(from, to)?,
        // The kernel cannot remove feedback.
        Component::Rtcp if feedback::is_filtered(from, to) => return Err(UserspaceReason::Rtcp),
        Component::Rtcp if stream.is_renumbered() => return Err(UserspaceReason::Rtcp),
        Component::Rtcp if stream.audio_work().is_some_and(Work::has_reporter) => {
            return Err(UserspaceReason::Rtcp);
        }
        Component::Rtcp => rtcp_source(from, config)?,
    };
    let endpoint = match id.component {
        Component::Rtp => to.latch.destination(),
        Component::Rtcp => to.rtcp_destination(),
    }
    .ok_or(UserspaceReason::NoPeer)?;
    let (_, local) = to.sending_port(id.component).ok_or(UserspaceReason::NoPeer)?;
    let egress = to.bound.ok_or(UserspaceReason::NoPeer)?;
    if src.is_ipv4() != endpoint.is_ipv4() {
        return Err(UserspaceReason::Family);
    }
    let entry = match id.component {
        Component::Rtp => bound.rtp,
        Component::Rtcp => rtcp_of(bound.rtp),
    };
    let tap = match id.component {
        Component::Rtp => stream.audio_work().and_then(|work| work.tap(id.from)),
        Component::Rtcp => None,
    };
    let is_audio = stream.kind == StreamKind::Audio && id.component == Component::Rtp;
    let renumbering = if is_audio { renumbering(to, insight)? } else { None };
    // The reports of both endpoints name a renumbered source, whichever of them hears it.
    let leaves_rtcp = from.rtcp_mux() && stream.is_renumbered();
    if leaves_rtcp && insight == KernelStats::Counts {
        return Err(UserspaceReason::Renumber);
    }
    Ok(Flow {
        id,
        kind: stream.kind,
        arrives: Tuple { src, dst: entry },
        leaves: Tuple { src: local, dst: endpoint },
        dscp: egress.dscp,
        tap,
        renumbering,
        leaves_rtcp,
    })
}

/// The kernel's change of the audio to an endpoint.
fn renumbering(
    to: &SideState,
    insight: KernelStats,
) -> Result<Option<Renumbering>, UserspaceReason> {
    if to.source.is_freshly_spliced() {
        return Err(UserspaceReason::Renumber);
    }
    match (to.source.renumbering(), insight) {
        (Some(renumbering), KernelStats::Packets) => Ok(Some(renumbering)),
        // nftables cannot add to a field.
        (Some(_), KernelStats::Counts) | (None, _) if to.source.is_renumbered() => {
            Err(UserspaceReason::Renumber)
        }
        (Some(_), KernelStats::Counts) | (None, _) => Ok(None),
    }
}

fn rtp_source(from: &SideState, to: &SideState) -> Result<SocketAddr, UserspaceReason> {
    if !from.sends_to(to) {
        return Err(UserspaceReason::Direction);
    }
    // The kernel cannot distinguish RTCP from RTP, and would send both to the RTP port.
    if from.rtcp_mux() && !to.rtcp_mux() {
        return Err(UserspaceReason::Rtcp);
    }
    from.latch.settled().ok_or(UserspaceReason::NotLatched)
}

fn rtcp_source(from: &SideState, config: &OffloadConfig) -> Result<SocketAddr, UserspaceReason> {
    if config.rtcp_in_userspace || from.rtcp_mux() {
        return Err(UserspaceReason::Rtcp);
    }
    from.latch.settled().and(from.rtcp_learnt).ok_or(UserspaceReason::NotLatched)
}
