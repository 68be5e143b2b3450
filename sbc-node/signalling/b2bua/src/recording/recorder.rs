//! The recorders of a call. Each works on its own, and tries its peers in turn until one accepts. A peer
//! that fails later is replaced by the next one.

use std::sync::Arc;
use std::time::Instant;

use super::parts::{Failed, RETRY, Scope};
use crate::call::{
    Leg, Negotiation, PeerPath, Recorder, RecorderSession, RecorderState, Recording,
};
use crate::contract::{RecordingFailure, RecordingState, RecordingTarget, ResolveError, ResolveId};
use crate::env::{Cx, PendingAdmission, ResolveFor};
use crate::message::wire;
use crate::net::{Host, NextHop, Target};
use crate::routing::{Claims, Hop, Plan, RECORDERS_MAX, RecordMode};
use crate::servers::{Precedence, Server};
use crate::sip::escape_user;
use crate::siprec::{Metadata, Snapshot};

/// Addresses of one name that are tried at most.
const ADDRESSES_MAX: usize = 4;

impl Recorder {
    pub(super) fn new(name: Arc<str>, copy_slot: u8, state: RecorderState) -> Recorder {
        let tried = Default::default();
        let claims = Claims::default();
        Recorder {
            name,
            copy_slot,
            tried,
            addresses: Vec::new(),
            may_recover: false,
            claims,
            state,
        }
    }

    pub(super) fn session(&self) -> Option<&RecorderSession> {
        match &self.state {
            RecorderState::Session(session) => Some(session),
            RecorderState::Idle
            | RecorderState::Resolving { .. }
            | RecorderState::Waiting(_)
            | RecorderState::Failed { .. } => None,
        }
    }

    pub(super) fn session_mut(&mut self) -> Option<&mut RecorderSession> {
        if let RecorderState::Session(session) = &mut self.state { Some(session) } else { None }
    }

    /// The dialog, once the recorder has accepted it.
    pub(super) fn confirmed(&self) -> Option<&RecorderSession> {
        self.session().filter(|session| session.confirmed_at.is_some())
    }

    /// The recorder as the CDR names it.
    pub(super) fn target(&self) -> RecordingTarget {
        let (trunk, call_id) = match &self.state {
            RecorderState::Session(session) => {
                (session.leg.trunk.name().clone(), session.leg.dialog.call_id.clone())
            }
            RecorderState::Resolving { hop, .. } => (hop.trunk.name().clone(), "".into()),
            RecorderState::Idle | RecorderState::Waiting(_) | RecorderState::Failed { .. } => {
                ("".into(), "".into())
            }
        };
        RecordingTarget::Recorder { name: self.name.clone(), trunk, call_id }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        match &self.state {
            RecorderState::Session(session) => Some(session.deadline()),
            RecorderState::Failed { retry_at } => *retry_at,
            // The resolver and the cluster answer in a bounded time.
            RecorderState::Idle | RecorderState::Resolving { .. } | RecorderState::Waiting(_) => {
                None
            }
        }
    }

    /// Goes on to the next address or peer, or gives up for now.
    fn try_next(&mut self, cx: &mut Cx<'_>, scope: Scope) -> Result<(), Failed> {
        // The trunk's limits may need capacity from the cluster before the next address is tried.
        if let Some((hop, _)) = self.addresses.last()
            && let Some(request) =
                cx.env.routing.claim_hop(cx.now, &Plan::default(), (0, hop), &mut self.claims)
        {
            if cx.may_wait_for_capacity() {
                let id = cx.wait_for_capacity(request, PendingAdmission::Recorder(scope.call));
                self.state = RecorderState::Waiting(id);
            }
            return Ok(());
        }
        if let Some((hop, target)) = self.addresses.pop() {
            return self.open(cx, scope, &hop, target);
        }
        let is_new = |hop: &Hop| !self.tried.contains(&(hop.trunk.id, hop.peer));
        let Some(hop) = hops(cx, &self.name).into_iter().find(is_new) else {
            let is_first = self.tried.is_empty();
            // No peer is left. Start over later, unless every peer has refused the recording for good.
            let retry_at = (is_first || self.may_recover).then(|| cx.now + RETRY);
            self.state = RecorderState::Failed { retry_at };
            return if is_first {
                Err(RecordingFailure::RecorderUnreachable.into())
            } else {
                Ok(())
            };
        };
        self.tried.push((hop.trunk.id, hop.peer));
        match hop.next_hop(false) {
            NextHop::Address(target) => self.take_addresses(cx, &hop, vec![target]),
            NextHop::Name(query) => {
                let id = cx.resolve(query, ResolveFor::Recorder { call: scope.call });
                self.state = RecorderState::Resolving { id, hop: Box::new(hop) };
                Ok(())
            }
            NextHop::Unusable => Err(RecordingFailure::RecorderUnreachable.into()),
        }
    }

    fn take_addresses(
        &mut self,
        cx: &Cx<'_>,
        hop: &Hop,
        mut targets: Vec<Target>,
    ) -> Result<(), Failed> {
        cx.env.routing.arrange(cx.now, hop, Precedence::OrdinaryCall, &mut targets);
        if targets.is_empty() {
            return Err(RecordingFailure::RecorderUnreachable.into());
        }
        let best = targets.into_iter().take(ADDRESSES_MAX);
        self.addresses = best.rev().map(|target| (hop.clone(), target)).collect();
        self.state = RecorderState::Idle;
        Ok(())
    }

    /// Makes the dialog and its ports. The next update sends the INVITE.
    fn open(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        hop: &Hop,
        target: Target,
    ) -> Result<(), Failed> {
        let unreachable = RecordingFailure::RecorderUnreachable;
        let claims = &mut std::mem::take(&mut self.claims);
        let permit = cx.env.routing.admit_hop(cx.now, &Plan::default(), hop, claims);
        let permit = permit.map_err(|_| unreachable)?;
        let leg = new_leg(cx, scope, &self.name, hop, target).ok_or(unreachable)?;
        let mut session = RecorderSession::new(cx, leg, Some(permit)).ok_or(unreachable)?;
        cx.env.dialogs.recorder_begun(session.id, scope.call);
        let bound = session.bind(cx, scope, self.copy_slot);
        self.state = RecorderState::Session(Box::new(session));
        Ok(bound?)
    }
}

/// The peers of a recorder that may be tried now.
pub(super) fn hops(cx: &Cx<'_>, name: &str) -> Vec<Hop> {
    let recorder = cx.env.config.calls.recording.recorder(name);
    recorder.map_or_else(Vec::new, |r| cx.env.routing.table().recorder_hops(cx.now, r))
}

/// `None` if the trunk's interface cannot reach `target` from the addresses of the call.
fn new_leg(cx: &mut Cx<'_>, scope: Scope, name: &str, hop: &Hop, target: Target) -> Option<Leg> {
    let config = &hop.trunk.config;
    let interface = cx.env.config.interfaces.get(usize::from(config.interface.0))?;
    if !interface.has_media_for(scope.group) {
        return None;
    }
    // The dialog moves to another node together with the call.
    let target = interface.from_group(target, scope.group);
    let path = PeerPath { interface: config.interface, target, flow: None, lost: None };
    let own_host = wire::named_host(cx, &path, config)?;
    let user = escape_user(&cx.env.config.calls.recording.recorder(name)?.user);
    let host = match &config.domain {
        Some(domain) => Host::Name(domain.clone()),
        None => hop.ip().map_or_else(|| Host::Name(hop.peer().host.clone()), Host::Ip),
    };
    let remote = format!("sip:{user}@{host}");
    let mut uri = remote.clone();
    if config.domain.is_none() {
        uri.extend(hop.peer().port.map(|port| format!(":{port}")));
        uri.extend(target.transport.uri_param().map(|param| format!(";transport={param}")));
    }
    let local = format!("<sip:src@{own_host}>");
    let dialog =
        wire::uac_dialog(cx, scope.hint, [local, format!("<{remote}>"), uri].map(Into::into));
    Some(Leg {
        sdp: Negotiation::new(cx.sdp_session()),
        group: scope.group,
        ..Leg::new(hop.trunk.clone(), dialog, path)
    })
}

impl Recording {
    /// The tracks and metadata that a recorder should have now. With `is_trusted`, it may see the identity of
    /// people who withhold it.
    pub(super) fn snapshot(&self, scope: Scope, is_trusted: bool) -> Snapshot {
        let mut tracks = self.tracks.clone();
        for track in &mut tracks {
            track.is_active &= self.state == RecordingState::On && self.audio.is_ok();
        }
        let Recording { id, began_ms, ref participants, ref call_ids, ref former, .. } = *self;
        let metadata =
            Metadata { id, began_ms, call: scope.call.id, participants, call_ids, former };
        Snapshot::new(&metadata, tracks, is_trusted)
    }

    /// Brings every recorder of the policy up to date.
    pub(super) fn update_recorders(&mut self, cx: &mut Cx<'_>, scope: Scope) {
        for name in &self.policy.recorders {
            let is_missing = self.recorders.iter().all(|recorder| recorder.name != *name);
            if is_missing && let Some(copy_slot) = free_copy_slot(&self.recorders) {
                self.recorders.push(Recorder::new(name.clone(), copy_slot, RecorderState::Idle));
            }
        }
        for mut recorder in std::mem::take(&mut self.recorders) {
            self.update_recorder(cx, scope, &mut recorder);
            self.recorders.push(recorder);
        }
    }

    /// Runs until the recorder waits for something. Every failure uses up an address or a peer.
    fn update_recorder(&mut self, cx: &mut Cx<'_>, scope: Scope, recorder: &mut Recorder) {
        loop {
            let step = match &mut recorder.state {
                RecorderState::Failed { retry_at: Some(at) } if *at <= cx.now => {
                    *recorder = Recorder::new(
                        recorder.name.clone(),
                        recorder.copy_slot,
                        RecorderState::Idle,
                    );
                    Ok(())
                }
                RecorderState::Failed { .. }
                | RecorderState::Resolving { .. }
                | RecorderState::Waiting(_) => return,
                // An offer needs the codecs of the call.
                RecorderState::Idle if self.audio.is_err() => return,
                RecorderState::Idle => recorder.try_next(cx, scope),
                RecorderState::Session(session) => {
                    let snapshot = self.snapshot(scope, session.leg.trunk.config.trusted);
                    let digest = snapshot.digest();
                    let tracks = snapshot.tracks.clone();
                    let mut step = session.bind_carried(cx, scope, recorder.copy_slot);
                    // The recorder has answered the offer for these tracks.
                    if step.is_ok() && session.known == Some(digest) {
                        let is_required = self.policy.mode == RecordMode::Required;
                        let checked =
                            session.check_tracks(recorder.copy_slot, &tracks, is_required);
                        step = checked.map_err(Failed::from);
                    }
                    match step.and_then(|()| session.update(cx, scope, snapshot)) {
                        Ok(()) => return,
                        Err(failed) => Err(failed),
                    }
                }
            };
            if let Err(failed) = step {
                self.recorder_failed(cx, scope, recorder, failed);
            }
        }
    }

    /// Ends the dialog with a peer that has failed. The next update tries another one.
    pub(super) fn recorder_failed(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        recorder: &mut Recorder,
        failed: Failed,
    ) {
        self.fail_part(cx, scope, recorder.target(), failed);
        let is_absent = matches!(
            failed.failure,
            RecordingFailure::RecorderSilent | RecordingFailure::RecorderUnreachable
        );
        if let RecorderState::Session(session) = &mut recorder.state {
            // Peers that failed before this one worked may be back.
            if session.confirmed_at.is_some_and(|at| at + RETRY <= cx.now) {
                let earlier = recorder.tried.len().saturating_sub(1);
                recorder.tried.drain(..earlier);
            }
            if is_absent {
                let server = Server::new(session.leg.hop.interface, &session.leg.hop.target);
                cx.env.routing.servers().note_silence(cx.now, server);
            }
            session.hang_up(cx, scope, recorder.copy_slot);
        }
        // A recorder that has refused the call, or ended it by BYE, does not want it.
        let is_passing = matches!(failed.status, Some(408 | 480 | 481 | 486 | 500..=599));
        recorder.may_recover |=
            is_absent || is_passing || failed.failure == RecordingFailure::NoPorts;
        if !matches!(recorder.state, RecorderState::Failed { .. }) {
            recorder.state = RecorderState::Idle;
        }
    }

    /// The name of a recorder's peer is resolved.
    pub(super) fn recorder_resolved(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        id: ResolveId,
        result: Result<Vec<Target>, ResolveError>,
    ) {
        let asked = self.recorders.iter().enumerate().find_map(|(at, r)| match &r.state {
            RecorderState::Resolving { id: asked, hop } if *asked == id => Some((at, hop.clone())),
            _ => None,
        });
        let Some((at, hop)) = asked else { return };
        let mut recorder = self.recorders.remove(at);
        if let Err(failed) = recorder.take_addresses(cx, &hop, result.unwrap_or_default()) {
            self.recorder_failed(cx, scope, &mut recorder, failed);
        }
        self.recorders.insert(at, recorder);
    }

    /// A request for capacity is answered. The next update goes on with its recorder.
    pub(super) fn end_wait(&mut self, id: ResolveId) {
        for recorder in &mut self.recorders {
            if matches!(recorder.state, RecorderState::Waiting(asked) if asked == id) {
                recorder.state = RecorderState::Idle;
            }
        }
    }

    /// Ends the dialogs with all recorders.
    pub(super) fn end_recorders(&mut self, cx: &mut Cx<'_>, scope: Scope) {
        for mut recorder in std::mem::take(&mut self.recorders) {
            self.end_part(cx, &recorder.target());
            if let RecorderState::Session(session) = &mut recorder.state {
                session.hang_up(cx, scope, recorder.copy_slot);
            }
        }
    }
}

/// `None` if all streams for copies are in use.
pub(super) fn free_copy_slot(recorders: &[Recorder]) -> Option<u8> {
    let mut copy_slots = (0..).take(RECORDERS_MAX);
    copy_slots.find(|copy_slot| recorders.iter().all(|recorder| recorder.copy_slot != *copy_slot))
}
