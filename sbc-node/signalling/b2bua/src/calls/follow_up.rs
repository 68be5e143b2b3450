//! The steps after each event of a call: its features catch up with it, and it carries out their
//! commands.
//!
//! No operation reports its changes to a feature, so none can forget to.

use std::time::{Duration, Instant};

use hashbrown::DefaultHashBuilder;

use super::CallTable;
use super::call::Call;
use crate::call::{Awaited, CallKey, ExchangeKind, Leg, Phase, Request};
use crate::contract::{EndCause, EndedBy, Record};
use crate::ending::last_record;
use crate::env::Cx;
use crate::in_dialog::commit;
use crate::invite_dialog::{DialogDue, earlier};
use crate::media::Side;
use crate::message::reason::{EndHeaders, cause};
use crate::recording::UNAVAILABLE;
use crate::served::blf;
use crate::sip::{Method, dtmf_relay};
use crate::view::FeatureCommand;

/// The Reason with which a call ends without its required recording.
const UNRECORDED: &str = "SIP;cause=503;text=\"Recording failed\"";

/// The timeout for the write of an unanswered call.
const EARLY_WRITE_WAIT: Duration = Duration::from_secs(5);

/// Larger than the number of calls that end on a shard before their end is written.
const ENDED_MAX: usize = 4_096;

impl CallTable {
    /// Follows up an event, and removes the call if that was its end.
    pub(super) fn after_event(&mut self, cx: &mut Cx<'_>, key: CallKey) {
        let Some(call) = self.slots.get_mut(key.index as usize) else { return };
        call.follow_up(cx, &self.hasher);
        if call.view().is_over() {
            call.forget(cx);
            if let Some(by) = call.facts.end_of_record() {
                if self.ended.len() >= ENDED_MAX {
                    self.ended.pop_front();
                }
                self.ended.push_back((key.id, by));
            }
            self.slots.remove(key.index as usize);
            // A call that moved to another node may have come back while its last
            // transaction ended here.
            if self.by_id.get(&key.id) == Some(&key.index) {
                self.by_id.remove(&key.id);
            }
            cx.env.stats.calls = self.slots.len() as u64;
        }
        self.take_steps(cx);
    }

    /// Carries out what calls and services have left for other calls.
    pub fn take_steps(&mut self, cx: &mut Cx<'_>) {
        while let Some(step) = cx.env.transfers.pop_front() {
            self.transfer(cx, step);
        }
    }
}

impl Call {
    /// Runs after every event.
    fn follow_up(&mut self, cx: &mut Cx<'_>, hasher: &DefaultHashBuilder) {
        self.follow_setup(cx);
        if cx.env.bugs.is_call_broken() {
            let reason = "SIP;cause=500;text=\"Internal error\"";
            self.end(cx, EndedBy::Sbc(EndCause::InternalError), None, Some(reason));
        }
        self.bridge().follow_held_ack(cx);
        let failure = self.bridge().review_if_due(cx);
        self.end_if_failed(cx, failure);
        if self.media.all_services().is_some() {
            self.follow_acceptance(cx);
        }
        // The features need to know which audio the relay can read.
        self.process_media(cx);
        if self.media.may_be_recorded() {
            self.update_recording(cx);
            self.process_media(cx);
        }
        if self.media.all_services().is_some_and(|services| services.has_work()) {
            let commands = self.with_services(|services, call| services.update(cx, call));
            self.obey(cx, commands);
        }
        self.bridge().follow_transfer(cx);
        let was_direct = self.media.is_direct();
        self.bridge().place_media_if_due(cx);
        if self.media.is_direct() != was_direct {
            self.process_media(cx);
        }
        self.media.gate_early_media(cx, &self.a, &self.phase);
        self.media.configure_msrp(cx, &self.a, &self.phase);
        self.media.count_bandwidth(&self.a, &self.phase);
        self.follow_silence(cx);
        self.follow_media_wait(cx);
        self.update_dialogs(cx);
        self.watch_connections(cx);
        blf::update(cx, self.view(), hasher);
        let was_ending = matches!(self.phase, Phase::Ending(_));
        self.follow_services(cx);
        // A service has ended the call. An unanswered call has no further event, at which the others would learn it.
        if !was_ending && matches!(self.phase, Phase::Ending(_)) {
            return self.follow_up(cx, hasher);
        }
        if self.may_be_captured(cx) {
            self.follow_capture(cx, hasher);
        }
        last_record::release_if_done(&mut self.bridge(), cx);

        if self.bridge().replicator().needs_write(cx, hasher) {
            match &self.phase {
                Phase::Setup(_) => self.store_early(cx),
                Phase::Up(_) => _ = self.bridge().replicator().write(cx, None),
                Phase::Ending(_) => {}
            }
            self.replica.is_new = false;
        }
    }

    fn update_recording(&mut self, cx: &mut Cx<'_>) {
        let commands = self.with_recording(|recording, call| recording.update(cx, call));
        self.obey(cx, commands);
    }

    /// Writes a call without a final response, if that is configured.
    fn store_early(&mut self, cx: &mut Cx<'_>) {
        let Some(record) = self.bridge().replicator().due_early_record(cx) else { return };
        if let Some(setup) = self.phase.setup_mut() {
            setup.early_writes += 1;
        }
        self.facts.write_begun();
        cx.store(self.key(), Record::Call(record), Some(EARLY_WRITE_WAIT));
    }

    /// Does what is due in the dialogs, and arms the timer for the next deadline. It runs after each
    /// event, so no operation arms or disarms a timer of a dialog.
    pub(super) fn update_dialogs(&mut self, cx: &mut Cx<'_>) {
        let mut deadline = dialogs_deadline(self);
        if deadline.is_some_and(|at| at <= cx.now) && !cx.env.node.gate.holds_deadlines {
            while let Some(number) = self.exchanges.overdue(cx.now) {
                self.bridge().cancel_reinvite(cx, number, None);
            }
            for side in Side::BOTH {
                let call_side = (self.key(), side);
                let is_ending = matches!(self.phase, Phase::Ending(_));
                let is_due = |leg: &Leg| leg.recovery.search_at.is_some_and(|at| at <= cx.now);
                let searches = self.view().leg(side).is_some_and(is_due);
                let flow =
                    self.leg_mut(side).and_then(|leg| leg.search_flow(cx, call_side, is_ending));
                self.bridge().rebind(cx, side, |_| flow);
                // Without a connection of the peer's, a BYE that waits goes to its Contact.
                if searches && self.view().leg(side).is_some_and(Leg::is_reachable) {
                    self.bridge().send_held_bye(cx, side);
                }
                self.poll_dialog(cx, side);
            }
            deadline = dialogs_deadline(self);
        }
        let check_at = self.silence.as_ref().and_then(|silence| silence.check_at);
        let check_at = earlier(check_at, self.media_wait.as_ref().map(|wait| wait.check_at));
        self.arm_dialogs(cx, earlier(deadline, check_at));
    }

    fn poll_dialog(&mut self, cx: &mut Cx<'_>, side: Side) {
        loop {
            let state = self.phase.dialog_state();
            let Some(due) = self.agent(side).and_then(|mut agent| agent.poll(cx, state)) else {
                return;
            };
            match due {
                DialogDue::Send(_) => {}
                DialogDue::NoAck if self.phase.up().is_none() => {
                    self.bridge().send_held_bye(cx, side)
                }
                DialogDue::NoAck if self.phase.has_left(side) => {}
                DialogDue::NoAck if self.view().excuses_silence(cx) => {}
                DialogDue::SessionExpired | DialogDue::RefreshesFailed
                    if self.view().excuses_silence(cx) =>
                {
                    if let Some(leg) = self.leg_mut(side) {
                        leg.dialog.postpone_session_refresh(cx.now);
                    }
                }
                DialogDue::NoAck => {
                    cx.env.stats.no_ack += 1;
                    let reason = "SIP;cause=408;text=\"ACK not received\"";
                    self.end(cx, EndedBy::Sbc(EndCause::NoAck), None, Some(reason));
                }
                DialogDue::NoPrack => {
                    self.abandon(cx, EndHeaders::default());
                    self.fail(cx, 504, "", None, None, EndedBy::Sbc(EndCause::NoAck));
                }
                DialogDue::SessionExpired => {
                    cx.env.stats.session_timeouts += 1;
                    let reason = "SIP;cause=408;text=\"Session timer expired\"";
                    self.end(cx, EndedBy::Sbc(EndCause::SessionExpired), None, Some(reason));
                }
                DialogDue::RefreshesFailed => {
                    self.end(cx, EndedBy::Sbc(EndCause::PeerGone), Some(side), Some(&cause(408)));
                }
                DialogDue::SessionRefresh if self.view().pending_offer(side, false).is_some() => {
                    if let Some(leg) = self.leg_mut(side) {
                        leg.dialog.postpone_session_refresh(cx.now);
                    }
                }
                DialogDue::SessionRefresh | DialogDue::Refresh => {
                    self.bridge().refresh(cx, side, 0)
                }
            }
        }
    }

    /// Carries out commands in turn, until one of them ends the call.
    pub(super) fn obey(
        &mut self,
        cx: &mut Cx<'_>,
        commands: impl IntoIterator<Item = FeatureCommand>,
    ) {
        for command in commands {
            match command {
                _ if matches!(self.phase, Phase::Ending(_)) => return,
                FeatureCommand::Tap(taps) => {
                    self.media.taps_changed(taps);
                    // A file must begin even if the next command ends the call.
                    self.process_media(cx);
                }
                FeatureCommand::Indicate(state) => {
                    self.media.indication_changed(Some(state));
                    for side in Side::BOTH {
                        let is_free = self.phase.up().is_some()
                            && !self.phase.has_left(side)
                            && self.view().pending_offer(side, true).is_none();
                        let theirs =
                            self.view().leg(side.other()).and_then(|leg| leg.sdp.remote().cloned());
                        if is_free
                            && let Some(leg) = self.leg_mut(side)
                            && leg.indicate(state, theirs.as_deref())
                        {
                            self.bridge().refresh(cx, side, 0);
                        }
                    }
                }
                FeatureCommand::ReleaseAnswer => {
                    let Some(setup) = self.phase.setup_mut() else { continue };
                    let Some(held) = setup.release(Awaited::Recorder) else { continue };
                    self.recordings.note_replicated();
                    self.commit(cx, held.b, held.answered);
                }
                FeatureCommand::EndUnrecorded if self.phase.up().is_some() => {
                    self.end(cx, EndedBy::Sbc(EndCause::RecordingLost), None, Some(UNRECORDED));
                }
                FeatureCommand::EndUnrecorded => {
                    self.abandon(cx, EndHeaders::reason(UNRECORDED));
                    let retry = Some(cx.env.config.calls.retry_after_s);
                    let by = EndedBy::Sbc(EndCause::NotRecorded);
                    self.fail(cx, 503, UNAVAILABLE, None, retry, by);
                }
                FeatureCommand::Replicate => self.replica.outdate(),
                FeatureCommand::Commit => {
                    let store = commit::write_before_invite(&mut self.bridge(), cx);
                    self.recordings.commit_begun(store);
                    if store.is_none() {
                        self.update_recording(cx);
                    }
                }
                FeatureCommand::SendInfo { to, digit } => {
                    let fork = if self.phase.up().is_some() { 0 } else { self.media.fork() };
                    let info = Request::own(to, Method::Info, ExchangeKind::Plain);
                    let info = Request { fork, ..info };
                    let kind = dtmf_relay::CONTENT_TYPE.to_owned();
                    let body = Some((kind, dtmf_relay::write(digit).into()));
                    if !self.bridge().start_exchange(cx, info, |_| body) {
                        cx.env.stats.digits_dropped += 1;
                    }
                }

                FeatureCommand::Refuse => self.announced(cx),
                FeatureCommand::HangUp { side, bye, at_ms } => {
                    self.facts.hung_up(at_ms);
                    self.end_by_peer(cx, side, &bye);
                }
            }
        }
    }
}

/// The time at which [`Call::update_dialogs`] has something to do.
fn dialogs_deadline(call: &Call) -> Option<Instant> {
    let state = call.phase.dialog_state();
    let b = call.phase.b().and_then(|b| b.deadline(state));
    earlier(earlier(call.a.deadline(state), b), call.exchanges.deadline())
}
