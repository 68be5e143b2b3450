//! Carries on a call of another node.
//!
//! The cluster decides which node adopts a record, and says so by `Input::Adopt`.

use std::time::Duration;

use smallvec::SmallVec;

use super::call::Call;
use super::hand_over::end_without_address;
use super::silence::PATIENCE_MS;
use super::{CallTable, join};
use crate::call::{
    CallKey, CallTimer, Established, Facts, Leg, Phase, Redirections, Replica, Setup, slot,
};
use crate::contract::{
    AdoptMode, EndCause, EndedBy, Event, Input, ReplicatedCall, ReplicatedEnd, ReplicatedSetup,
};
use crate::dialogs::UserAgent;
use crate::env::{Cx, Deferred, Purpose};
use crate::ids::ShardHint;
use crate::inbound::originator::Originator;
use crate::inbound::permission;
use crate::inbound::tenancy::user_in_record;
use crate::invite_dialog::{InviteResponse, ResponsePath};
use crate::media::Side;
use crate::message::reason::EndHeaders;
use crate::message::{body, wire};
use crate::offer_answer::msrp::has_msrp;
use crate::restore::side::{age_step, restore_dialog, restore_transfers, restored_identity};
use crate::restore::{group_here, knows_our_contact, renew_sdp, restored_leg};
use crate::routing::RouteQuery;
use crate::service::{self, AdoptedRecord};
use crate::setup::progress::keep_tag;
use crate::sip;
use crate::takeover::early::{ParsedRecord, restored_setup};
use crate::takeover::successors::LocalRecord;
use crate::transaction::AdoptedServer;

/// The causes for which an adopted call ends, each with the Reason header of its BYEs.
const KEYLESS: (EndCause, &str) =
    (EndCause::MediaSecurity, "SIP;cause=500;text=\"the keys of the media are lost\"");
const ADDRESS_GONE: (EndCause, &str) =
    (EndCause::AddressMoved, "SIP;cause=503;text=\"Address moved\"");
const ABANDONED: (EndCause, &str) = (EndCause::SetupTimeout, "SIP;cause=408;text=\"Outage\"");
const NO_PORTS: (EndCause, &str) = (EndCause::Media, "SIP;cause=503;text=\"No media port\"");

impl CallTable {
    /// Carries on a call of another node.
    pub fn adopt(&mut self, cx: &mut Cx<'_>, record: Box<ReplicatedCall>, mode: AdoptMode) {
        let Some((mut record, mode)) = join::adopt_at_its_shard(cx, record, mode) else { return };
        if self.find(record.id).is_some() || self.has_ended(record.id) {
            return;
        }
        if cx.env.node.groups.is_in_transit(record.group()) {
            cx.env.node.gate.adoptions.insert(record.id, (record, mode));
            return;
        }
        if cx.env.tracer.traces(record.id) {
            cx.event(Event::TakenOver(record.id));
        }
        record.convert_times(cx.env.clock.offset_ms);
        let LocalRecord { record, is_cut_off } = LocalRecord::of(cx, &record);
        let unserved_ms = record.served_ms.map_or(0, |at_ms| cx.unix_ms().saturating_sub(at_ms));
        let obstacle = match (&record.early, mode) {
            (_, AdoptMode::End) => Some(KEYLESS),
            (None, _) if !is_cut_off => None,
            // The callee would be called again for a caller that has long hung up.
            (Some(_), _) if unserved_ms > PATIENCE_MS => Some(ABANDONED),
            (Some(early), AdoptMode::Address) if !is_cut_off => {
                self.adopt_early(cx, &record, early);
                if self.find(record.id).is_some() || self.has_ended(record.id) {
                    return;
                }
                Some(ADDRESS_GONE)
            }
            // The peer's messages would go to an address that this node does not have.
            (_, AdoptMode::Address | AdoptMode::Reinvite) => {
                cx.env.stats.adopt_failed += 1;
                Some(ADDRESS_GONE)
            }
        };
        self.undo_transfer(cx, &record);
        self.restore(cx, &record, mode, obstacle);
    }

    /// Carries on an unanswered call of another node, whose addresses have moved to this node.
    fn adopt_early(&mut self, cx: &mut Cx<'_>, record: &ReplicatedCall, early: &ReplicatedSetup) {
        let adopted = ParsedRecord::read(cx, record, early).and_then(|found| {
            let server = AdoptedServer {
                flow: found.flow,
                request: found.received.clone(),
                provisional: early.provisional.clone(),
            };
            let redirections = Redirections::restored(cx, &record.billing, &found.a);
            let forwarder = redirections.forwarder.as_ref();
            let by = Originator::of_call(cx, &found.a, &redirections, forwarder);
            let query = by.query(cx, &found.invite).ok()?;
            let dialled = found.received.request_uri().ok()?.user().unwrap_or("");
            let emergency = query.emergency || cx.env.routing.table().is_emergency(dialled);
            let query = RouteQuery { emergency, ..query };
            let tried: SmallVec<&str, 4> = early.failed.iter().map(|f| &*f.trunk).collect();
            let target = &found.targets.first()?.leg.trunk;
            let mut plan = cx.env.routing.route_on(cx.now, by.trunk(), &query, target, &tried);
            // An earlier release does not say which of several trunks of phones has the forwarder's routes.
            let trunks = cx.env.config.registrar.as_ref().map_or(0, |config| config.trunks.len());
            if forwarder.is_some() && record.billing.user_trunk.is_none() && trunks > 1 {
                plan.targets.truncate(1);
            }
            // `None` if a retransmission of the INVITE came first and has become a new call.
            let server = cx.env.txn.adopt_server(cx.now, server)?;
            let branches: Vec<_> = found.targets.iter().map(|p| (p.branch, p.by_tcp)).collect();
            let key = self.insert(cx, record.id, |cx, key| {
                let mut setup = restored_setup(cx, key, record, early, (server, plan), &found);
                setup.search.redirections =
                    Redirections { members: early.members as usize, ..redirections };
                setup.restore_called_users(cx);
                if let Some(progress) = &early.group {
                    setup.resume_group(cx, progress);
                }
                restored_early_call(cx, key, record, early, setup, found)
            })?;
            cx.own_server(server, Purpose::Invite { call: key, attempt: 0 });
            Some((key, branches))
        });
        let Some((key, branches)) = adopted else {
            cx.env.stats.adopt_failed += 1;
            return;
        };
        cx.env.stats.adopted += 1;
        service::each_of_calls(cx, |service, cx| {
            service.adopted(cx, key, AdoptedRecord::Unanswered)
        });
        self.with(cx, key, |call, cx| {
            let plan = call.with_recording(|new, call| {
                if let Some(recording) = &record.recording {
                    new.restore(cx, call, recording, AdoptMode::Address);
                }
                call.invitations().next().map(|invitation| new.plan(cx, call, invitation.leg))
            });
            if let Some(plan) = plan {
                plan.apply_to(&mut call.media);
            }
            call.facts.taken_over(cx.unix_ms());
            let mode = AdoptMode::Address;
            let moved = call.media.reopen(cx, record, mode, &call.a, &call.phase, &call.facts);
            call.choose_dialogs(cx);
            for ((number, attempt), (branch, by_tcp)) in (1..).zip(&early.attempts).zip(branches) {
                if let Some(mut dialer) = call.dialer() {
                    dialer.resume_attempt(cx, number, attempt, branch, by_tcp);
                }
            }
            // An offer cannot be corrected before its answer (RFC 3264 §4).
            if moved.contains(&true) {
                end_without_address(call, cx);
            }
        });
    }

    /// Sends the BYEs of a call that another process has ended. The call is not restored, because a write
    /// would bring its record back.
    pub fn repeat_byes(&self, cx: &mut Cx<'_>, record: Box<ReplicatedCall>) {
        if record.early.is_some() || self.find(record.id).is_some() {
            return;
        }
        if cx.env.node.groups.is_in_transit(record.group()) {
            return cx.env.node.gate.defer(Deferred::Input(Input::RepeatByes(record)));
        }
        for known in [&record.a, &record.b] {
            let Some(mut leg) = restored_leg(cx, known) else { continue };
            leg.dialog.inherit(age_step(cx, &record), None, None);
            let mut agent = UserAgent::without_call(&mut leg, ShardHint(record.shard_hash));
            if known.connection {
                agent.lose_connection(cx);
            }
            agent.repeat_bye(cx);
        }
    }

    /// Restores a call as an answered one, and continues it. With an obstacle it ends at once, so
    /// that its peers get a BYE, its CDR is written, and its record is deleted.
    fn restore(
        &mut self,
        cx: &mut Cx<'_>,
        record: &ReplicatedCall,
        mode: AdoptMode,
        obstacle: Option<(EndCause, &str)>,
    ) {
        let leg = |side, leg| {
            let restored = restored_leg(cx, leg)?;
            let user = user_in_record(cx, record, side, &restored);
            let detour = join::detour(cx, record, side);
            Some(Leg { user, group: group_here(cx, record, leg), detour, ..restored })
        };
        let (Some(a), Some(b)) = (leg(Side::A, &record.a), leg(Side::B, &record.b)) else {
            // This node has no interface at all.
            return;
        };
        let key = self.insert(cx, record.id, |cx, key| restored_call(cx, key, record, a, b));
        let Some(key) = key else { return };
        service::each_of_calls(cx, |service, cx| {
            service.adopted(cx, key, AdoptedRecord::Answered(record))
        });
        if obstacle.is_none() {
            let age = Duration::from_millis(cx.unix_ms().saturating_sub(record.started_ms));
            self.answered_elsewhere.note(cx.now, &record.a.dialog, age);
        }
        cx.env.stats.adopted += u64::from(obstacle != Some(ADDRESS_GONE));
        cx.env.stats.calls_up += 1;
        self.with(cx, key, |call, cx| {
            for (side, leg) in [(Side::A, &record.a), (Side::B, &record.b)] {
                call.party_joined(side, restored_identity(&record.sides[slot(side)]));
                let Some(mut agent) = call.agent(side) else { continue };
                if leg.connection {
                    agent.lose_connection(cx);
                }
                for pending in restore_dialog(&mut agent, cx, record, side) {
                    call.exchanges.note_answered(side, pending);
                }
                if let Some(up) = call.phase.up_mut() {
                    restore_transfers(up, cx, record, (key, side));
                }
            }
            // A further node would restore the same CSeqs, so our first request needs a write.
            let seqs =
                Side::BOTH.map(|side| call.view().leg(side).map_or(0, |leg| leg.dialog.local_seq));
            call.replica.seq_limits = Some(seqs);
            if let Some(recording) = &record.recording {
                let mode = if obstacle.is_some() { AdoptMode::End } else { mode };
                call.with_recording(|new, call| new.restore(cx, call, recording, mode));
                call.recordings.skip_numbers(age_step(cx, record));
            }
            if let Some((gone, end)) = record.end() {
                // The CDR needs the media. The ports of a leg that is handed over are another call's.
                if obstacle.is_none() && !end.is_handed_over() {
                    restore_media(call, cx, record, mode);
                }
                return complete_end(call, cx, gone, end);
            }
            if let Some(obstacle) = obstacle {
                return call.end_adopted(cx, obstacle, record.early.is_some());
            }
            // The record describes the 2xx that the caller may have received.
            if mode == AdoptMode::Address
                && let Some(mut caller) = call.agent(Side::A)
            {
                caller.inherit_ok(cx, record);
            }
            let moved = restore_media(call, cx, record, mode);
            call.inherit_silence(cx, record);
            call.await_media(cx, record.served_ms.unwrap_or(cx.unix_ms()));
            let has_hung_up = |side: &Side| record.sides[slot(*side)].has_hung_up;
            if let Some(side) = Side::BOTH.into_iter().find(has_hung_up) {
                return call.end(cx, EndedBy::side(side), Some(side), None);
            }
            if has_lost_its_ports(call, record) {
                return call.end_adopted(cx, NO_PORTS, false);
            }
            let cannot_follow = |side: Side| {
                call.view().leg(side).is_some_and(|leg| call.media.has_left_fixed(side, leg))
            };
            if Side::BOTH.into_iter().any(cannot_follow) {
                return call.end_adopted(cx, ADDRESS_GONE, false);
            }
            // Peers whose address has moved to this node need no re-INVITE.
            let mut at = None;
            for side in Side::BOTH.into_iter().filter(|side| moved[slot(*side)]) {
                let Some(leg) = call.leg_mut(side) else { continue };
                leg.moved = true;
                leg.dialog.refresh_at(*at.get_or_insert_with(|| match mode {
                    AdoptMode::Address => cx.move_turn(),
                    // The edge already spreads these calls over time.
                    AdoptMode::Reinvite | AdoptMode::End => cx.now,
                }));
            }
        });
    }
}

/// Opens the media of an answered call of another node. Returns for each side whether its peer
/// needs a re-INVITE; our SDP for such a peer has the new ports.
fn restore_media(
    call: &mut Call,
    cx: &mut Cx<'_>,
    record: &ReplicatedCall,
    mode: AdoptMode,
) -> [bool; 2] {
    call.facts.taken_over(cx.unix_ms());
    let mut moved = call.media.reopen(cx, record, mode, &call.a, &call.phase, &call.facts);
    for (side, leg) in [(Side::A, &record.a), (Side::B, &record.b)] {
        moved[slot(side)] |= mode != AdoptMode::Address || !knows_our_contact(cx, leg);
        // A connection of MSRP has ended with the other node, also if its address has moved here.
        moved[slot(side)] |= call.view().leg(side).is_some_and(has_msrp);
        if moved[slot(side)] {
            let streams = call.media.anchors(side);
            if let Some(leg) = call.leg_mut(side) {
                renew_sdp(cx, &mut leg.sdp, &streams);
            }
        }
    }
    moved
}

/// Sends the BYE and writes the CDR of a call that has ended on the other node.
fn complete_end(call: &mut Call, cx: &mut Cx<'_>, gone: Side, end: ReplicatedEnd) {
    call.facts.hung_up(end.at_ms);
    call.replica.has_end = true;
    let by = end.cause.map_or(EndedBy::side(gone), EndedBy::Sbc);
    let gone = (end.cause.is_none() || end.is_handed_over()).then_some(gone);
    call.hang_up(cx, by, gone, EndHeaders::default());
}

/// Whether the call had a relayed stream, and this node has found ports for none.
fn has_lost_its_ports(call: &Call, record: &ReplicatedCall) -> bool {
    let had_ports = record.streams.iter().any(|s| s.a.local.is_some() && s.b.local.is_some());
    had_ports && !call.media.streams().iter().any(|s| s.a.local.is_some() && s.b.local.is_some())
}

fn restored_call(
    cx: &mut Cx<'_>,
    key: CallKey,
    record: &ReplicatedCall,
    a: Leg,
    b: Leg,
) -> Box<Call> {
    for (leg, side) in [(&a, Side::A), (&b, Side::B)] {
        if !record.has_handed_over(side) {
            cx.env.dialogs.begun(leg.dialog.local_tag.clone(), key, side, 0);
        }
    }
    // The limits count the call but never refuse it: it was admitted where it began.
    let source = cx.env.routing.admit(cx.now, &a.trunk, true).ok();
    let target = cx.env.routing.carry_on(cx.now, &b.trunk);
    let number = wire::uri_of(&b.dialog.remote);
    let number = crate::sip::UriRef::parse(number).ok().and_then(|u| u.user()).unwrap_or("");
    let caller = permission::count_payer(cx, &record.billing, &b, number);
    let picker = permission::count_picker(cx, &record.billing, &b);
    let facts = Facts::restored(record);
    let mut up = Established::new(Box::new(b));
    if let Some(ends_by_ms) = record.ends_by_ms {
        let left = Duration::from_millis(ends_by_ms.saturating_sub(cx.unix_ms()));
        up.duration = Some(cx.arm(cx.now + left, key, CallTimer::Duration));
    }
    let phase = Phase::Up(Box::new(up));
    let mut call = Call::new(key, ShardHint(record.shard_hash), phase, a, facts);
    call.replica = Replica::restored(record.revision);
    call.admitted(source.into_iter().chain(target).chain(caller).chain(picker));
    call.admitted(permission::count_transferee(cx, &call.a));
    call
}

fn restored_early_call(
    cx: &mut Cx<'_>,
    key: CallKey,
    record: &ReplicatedCall,
    early: &ReplicatedSetup,
    setup: Box<Setup>,
    mut found: ParsedRecord,
) -> Box<Call> {
    let facts = Facts::restored_early(record, early);
    // The limits count the call but never refuse it: it was admitted where it began.
    let source = cx.env.routing.admit(cx.now, &found.a.trunk, true).ok();
    let caller = permission::count(cx, record.billing.user.as_deref(), setup.search.plan.called());
    let awaited = early.unacknowledged.then(|| {
        let data = early.provisional.clone();
        let parsed = sip::parse(data.clone(), &cx.env.config.limits).ok();
        let status = parsed.as_ref().and_then(|m| m.status()).unwrap_or(183);
        let path = ResponsePath::Transaction(setup.server);
        (InviteResponse { status, data, path }, parsed.is_some_and(|m| body::sdp(&m).is_some()))
    });
    found.a.dialog.resume_provisionals(early.rseq, awaited, cx.now, &cx.env.txn.config().timers);
    let phase = Phase::Setup(setup);
    let mut call = Call::new(key, ShardHint(record.shard_hash), phase, found.a, facts);
    call.replica = Replica::restored(record.revision);
    call.admitted(source.into_iter().chain(caller));
    let forks = early.attempts.iter().flat_map(|attempt| &attempt.forks);
    for tag in forks.map(|f| f.a_tag.as_str()).filter(|tag| **tag != *record.a.dialog.local_tag) {
        if let Some(responder) = call.responder() {
            keep_tag(cx, responder.early_tags, tag.into());
        }
    }
    call
}
