//! Writing a call as a record, and restoring it, so that another node can carry it on.
//!
//! The cluster decides which node adopts a record, and says so by `Input::Adopt`.

mod leg;
mod media;
mod services;

use std::time::{Duration, Instant};

use bytes::Bytes;
use smallvec::SmallVec;

use self::leg::group_here;
pub(crate) use self::leg::{knows_our_contact, leg_record, restored_leg};
pub(crate) use self::media::bind_side;
use super::call::{Call, CallKey, CallTimer, DialogRef, Established, Facts, Leg, Phase, slot};
use super::env::Cx;
use super::wire;
use crate::b2bua::calls::Calls;
use crate::b2bua::dialogs::UserAgent;
use crate::b2bua::inbound::tenancy::user_in_record;
use crate::contract::Destination;
use crate::contract::{AdoptMode, ReplicatedAnswer, ReplicatedCall, ReplicatedLeg, Written};
use crate::ids::ShardHint;
use crate::invite_dialog::{AcceptedInvite, InviteResponse, ResponsePath};
use crate::media::Side;
use crate::net::Target;
use crate::net::{Flow, Transport};
use crate::routing::Caller;

impl Call {
    /// The record of an answered call, with everything that another node needs to carry it on. `b` is
    /// the record of leg B.
    pub(crate) fn record(&mut self, cx: &mut Cx<'_>, b: ReplicatedLeg) -> ReplicatedCall {
        let a = leg_record(cx, &self.a);
        let streams = self.stream_records(cx);
        let services = self.services_record(cx, &b);
        self.revision += 1;
        ReplicatedCall {
            id: self.key.id,
            shard_hash: self.hint.0,
            a,
            b,
            early: None,
            streams,
            started_ms: self.facts.started_ms,
            answered_ms: self.facts.answered_ms.unwrap_or(self.facts.started_ms),
            ends_by_ms: self.facts.ends_by_ms,
            dialled: str::to_owned(&self.facts.dialled),
            billing: self.facts.billing.clone(),
            recording: self.recordings.record(cx),
            services,
            answer: None,
            revision: self.revision,
        }
    }
}

impl Calls {
    /// Carries on a call of another node.
    pub(crate) fn adopt(&mut self, cx: &mut Cx<'_>, record: &ReplicatedCall, mode: AdoptMode) {
        let is_here = self.find(record.id).is_some() || cx.env.groups.is_suspended(record.id);
        if is_here || self.has_ended(record.id) {
            return;
        }
        match (&record.early, mode) {
            (Some(early), AdoptMode::Address) => {
                return self.adopt_early(cx, record, early, Written::Committed);
            }
            // The phone's answer would go to the dead node's address.
            (Some(_), AdoptMode::Reinvite) => {
                cx.env.stats.adopt_failed += 1;
                return;
            }
            (Some(_), AdoptMode::End) | (None, _) => {}
        }
        let leg = |side, leg| {
            let restored = restored_leg(cx, leg)?;
            let user = user_in_record(cx, record, side, &restored);
            Some(Leg { user, group: group_here(cx, record, leg), ..restored })
        };
        let (Some(a), Some(b)) = (leg(Side::A, &record.a), leg(Side::B, &record.b)) else {
            // The call's trunk or interface is not configured here.
            cx.env.stats.adopt_failed += 1;
            return;
        };
        let key = self.insert(cx, record.id, |cx, key| restored_call(cx, key, record, a, b));
        let Some(key) = key else { return };
        cx.env.stats.adopted += 1;
        cx.env.stats.calls_up += 1;
        self.with(cx, key, |call, cx| {
            for (side, leg) in [(Side::A, &record.a), (Side::B, &record.b)] {
                if leg.connection
                    && let Some(mut agent) = call.agent(side, 0)
                {
                    agent.lose_connection(cx);
                }
            }
            if let Some(recording) = &record.recording {
                call.with_recording(|new, call| new.restore(cx, call, recording, mode));
            }
            if mode == AdoptMode::End {
                return call.end_keyless(cx, record.early.is_some());
            }
            let mut moved = call.open_media(cx, record, mode);
            match mode {
                AdoptMode::Address => {
                    moved[slot(Side::A)] |= !knows_our_contact(cx, &record.a);
                    moved[slot(Side::B)] |= !knows_our_contact(cx, &record.b);
                    // The record describes the 2xx that the caller may have received.
                    if let Some(mut caller) = call.agent(Side::A, 0) {
                        caller.inherit_ok(cx, record);
                    }
                }
                AdoptMode::Reinvite | AdoptMode::End => moved = [true; 2],
            }
            call.announce_move(cx, moved, mode);
        });
    }
}

fn restored_call(cx: &mut Cx<'_>, key: CallKey, record: &ReplicatedCall, a: Leg, b: Leg) -> Call {
    for (leg, side) in [(&a, Side::A), (&b, Side::B)] {
        let dialog = DialogRef { call: key, side, fork: 0 };
        cx.env.tags.insert(leg.dialog.local_tag.clone(), dialog);
    }
    // The limits count the call but never refuse it: it was admitted where it began.
    let source = cx.env.routing.admit(cx.now, &a.trunk, true).ok();
    let target = cx.env.routing.carry_on(cx.now, &b.trunk);
    let user = record.billing.user.clone();
    let number = wire::uri_of(&b.dialog.remote);
    let number = crate::sip::UriRef::parse(number).ok().and_then(|u| u.user()).unwrap_or("");
    let caller =
        cx.env.routing.admit_caller(cx.now, &Caller::of(user.as_deref()), number, true).ok();
    let facts = Facts {
        started_ms: record.started_ms,
        ringing_ms: None,
        answered_ms: Some(record.answered_ms),
        ends_by_ms: record.ends_by_ms,
        dialled: record.dialled.as_str().into(),
        attempts: SmallVec::new(),
        tried: None,
        status: 200,
        reason: "OK".into(),
        ended_by: None,
        end_reason: None,
        replicated: true,
        written: Written::Committed,
        billing: record.billing.clone(),
        refused: None,
    };
    let mut up = Established::new(b);
    if let Some(ends_by_ms) = record.ends_by_ms {
        let left = Duration::from_millis(ends_by_ms.saturating_sub(cx.unix_ms()));
        up.duration = Some(cx.arm(cx.now + left, key, CallTimer::Duration));
    }
    let phase = Phase::Up(Box::new(up));
    let mut call =
        Call::new(key, ShardHint(record.shard_hash), phase, a, facts, cx.is_traced(key.id));
    call.permits.extend(source.into_iter().chain(target).chain(caller));
    call.revision = record.revision;
    call
}

impl Call {
    /// Sends re-INVITEs with our Contact and ports to the peers of the legs in `moved`. Legs whose
    /// address moved to this node need none.
    fn announce_move(&mut self, cx: &mut Cx<'_>, moved: [bool; 2], mode: AdoptMode) {
        if moved == [false; 2] {
            return;
        }
        let sides = || [Side::A, Side::B].into_iter().filter(|side| moved[slot(*side)]);
        for side in sides() {
            self.renew_sdp(side);
            if let Some(leg) = self.leg_mut(side) {
                leg.moved = true;
            }
        }
        let at = match mode {
            AdoptMode::Address => turn(cx),
            // The edge already spreads these calls over time.
            AdoptMode::Reinvite | AdoptMode::End => cx.now,
        };
        for side in sides() {
            if let Some(leg) = self.leg_mut(side) {
                leg.dialog.refresh_at(at);
            }
        }
    }
}

/// The time at which the re-INVITEs of one more call may be sent. Calls that move with a floating
/// address arrive all at once, so their re-INVITEs are spread over time.
pub(crate) fn turn(cx: &mut Cx<'_>) -> Instant {
    let (_, shards) = cx.env.place;
    let step = Duration::from_secs(1) * shards.max(1) / cx.env.config.calls.reinvite_rate.max(1);
    let at = cx.env.next_move.map_or(cx.now, |next| next.max(cx.now));
    cx.env.next_move = Some(at + step);
    at
}

impl UserAgent<'_> {
    /// Retransmits the 2xx of a call that was answered shortly before the takeover: the caller may not
    /// have received it before its node died (RFC 3261 §13.3.1.4).
    ///
    /// The record does not say whether the ACK came, because that would double the writes of every
    /// call. A caller that has sent its ACK sends it again (§13.2.2.4). One that sends none keeps its
    /// call; if it is dead, the media timeout ends the call.
    fn inherit_ok(&mut self, cx: &mut Cx<'_>, record: &ReplicatedCall) {
        let Some(answer) = &record.answer else { return };
        let age = Duration::from_millis(cx.unix_ms().saturating_sub(record.answered_ms));
        if age >= cx.env.txn.config().timers.t1 * 64 {
            return;
        }
        // The bytes are the same, so a caller that has the 2xx takes this for a retransmission.
        let body = self.leg.sdp.local().filter(|_| wants_body(&answer.head));
        let data = [&answer.head[..], body.map_or(&[], |body| &body[..])].concat().into();
        let hop = self.leg.hop;
        let target =
            Target { local: hop.target.local, ..Target::new(Transport::Udp, answer.source) };
        let path = ResponsePath::Direct(Destination::Target { interface: hop.interface, target });
        let invite = AcceptedInvite { seq: answer.seq, is_initial: true, is_offerless: false };
        self.accept(cx, invite, InviteResponse { status: 200, data, path });
    }
}

/// The data that another node needs to retransmit this 2xx. `None` if it could not do so: a
/// connection dies with its node, and an offer in the 2xx has its answer in the ACK. `body` is the
/// SDP that the 2xx usually ends with.
pub(crate) fn answer_record(
    ok: &[u8],
    body: &[u8],
    flow: &Flow,
    offered: bool,
    seq: u32,
) -> Option<ReplicatedAnswer> {
    if flow.transport != Transport::Udp || !offered {
        return None;
    }
    let head = ok.strip_suffix(body).filter(|head| !body.is_empty() && wants_body(head));
    let head = Bytes::copy_from_slice(head.unwrap_or(ok));
    Some(ReplicatedAnswer { head, source: flow.remote, seq })
}

/// Whether a message ends before the body that its Content-Length announces.
fn wants_body(head: &[u8]) -> bool {
    head.ends_with(b"\r\n\r\n") && !head.ends_with(b"\r\nContent-Length: 0\r\n\r\n")
}
