//! Writing a call as a record, and restoring it, so that another node can carry it on.
//!
//! The cluster decides which node adopts a record, and says so by `Input::Adopt`.

use bytes::Bytes;
use media_types::{Keys, Protection};
use smallvec::SmallVec;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use super::call::{
    Call, CallKey, CallTimer, DialogRef, Established, Facts, Leg, Peer, PeerPath, Phase, SdpState,
    StreamSide, StreamState, slot,
};
use super::encryption::{self, LegSdp};
use super::env::Cx;
use super::streams::family;
use super::wire;
use crate::b2bua::calls::Calls;
use crate::b2bua::inbound::tenancy::user_in_record;
use crate::contract::{
    AdoptMode, Record, ReplicatedAnswer, ReplicatedCall, ReplicatedLeg, ReplicatedSessionTimer,
    ReplicatedStream, ReplicatedStreamSide, TAKEOVERS_MAX, Written,
};
use crate::dialog::{Dialog, SessionTimer};
use crate::ids::ShardHint;
use crate::media::{MediaId, Side, SideSpec, StreamKind, Taken};
use crate::net::{Flow, InterfaceId, Listener, Target, Transport};
use crate::routing::Caller;
use crate::sdp::{Anchoring, Media, Scheme, Sdp, Security, Setup, StreamAnchor};
use crate::sip::NameAddr;
use crate::sip::value::FromValue;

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
            recording: self.recording_record(cx),
            services,
            answer: None,
            revision: self.revision,
        }
    }

    /// The ports of each stream on this node, and the addresses of its peers.
    pub(crate) fn stream_records(&self, cx: &mut Cx<'_>) -> Vec<ReplicatedStream> {
        // Nothing can be latched before the first write.
        let known = self.revision > 0 && self.media.open;
        let latched = if known { cx.anchor.stats(self.media.id) } else { Vec::new() };
        let side = |side: &StreamSide, latched: Option<SocketAddr>| ReplicatedStreamSide {
            local: side.local,
            interface: side.spec.map_or_else(String::new, |s| interface_name(cx, s.interface)),
            ipv6: side.spec.is_some_and(|s| s.ipv6),
            remote: side.remote,
            latched,
            agreed: side.agreed.clone(),
        };
        let record = |(index, s): (usize, &StreamState)| {
            let stats = latched.get(index);
            let a = side(&s.a, stats.and_then(|s| s.a.latched));
            let b = side(&s.b, stats.and_then(|s| s.b.latched));
            ReplicatedStream { kind: s.kind, a, b }
        };
        self.media.streams.iter().enumerate().map(record).collect()
    }

    /// Writes the call again after a change that another node needs to know.
    pub(crate) fn store_change(&mut self, cx: &mut Cx<'_>) {
        if cx.env.config.calls.commit_wait.is_none() {
            return;
        }
        match &self.phase {
            Phase::Setup(_) => self.store_early(cx),
            Phase::Up(up) => {
                let b = leg_record(cx, &up.b);
                let record = self.record(cx, b);
                cx.store(self.key, Record::Call(Box::new(record)), None);
            }
            // The record is deleted already.
            Phase::Ending(_) => {}
        }
    }
}

fn interface_name(cx: &Cx<'_>, id: InterfaceId) -> String {
    let found = cx.env.config.interfaces.get(usize::from(id.0));
    found.map_or_else(String::new, |i| str::to_owned(&i.name))
}

/// Our Contact as the peer of a leg knows it.
fn contact_of(cx: &Cx<'_>, leg: &Leg) -> String {
    if leg.moved {
        return UNANNOUNCED.to_owned();
    }
    let names = cx.listener(&leg.hop).and_then(|listener| cx.names(&leg.hop, listener));
    names.map_or_else(String::new, |names| names.contact(leg.dialog.secure).to_owned())
}

/// The placeholder for our Contact in a record while the peer still has the Contact of a former
/// node.
const UNANNOUNCED: &str = "-";

pub(crate) fn leg_record(cx: &Cx<'_>, leg: &Leg) -> ReplicatedLeg {
    ReplicatedLeg {
        trunk: str::to_owned(&leg.trunk.config.name),
        user: leg.user.clone(),
        interface: interface_name(cx, leg.hop.interface),
        group: leg.group,
        our_address: cx.listener(&leg.hop).map(|listener| listener.local),
        contact: contact_of(cx, leg),
        dialog: leg.dialog.clone(),
        transport: leg.hop.target.transport,
        next_hop: Some(leg.hop.target.addr),
        connection: leg.by_connection(),
        allow: leg.peer.allow,
        supported: leg.peer.bits(),
        session_timer: leg
            .timer
            .map(|t| ReplicatedSessionTimer { expires_s: t.expires_s, we_refresh: t.we_refresh }),
        sdp_session: leg.sdp.session,
        sdp_version: leg.sdp.version,
        sdp_local: leg.sdp.local.clone(),
        sdp_remote: leg.sdp.remote.clone(),
    }
}

/// The jump of the version in our `o=` at a takeover: beyond any version that the other node may
/// have sent without writing it.
const VERSION_STEP: u64 = 100;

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
                if leg.connection {
                    call.lose_connection(cx, side);
                }
            }
            if let Some(recording) = &record.recording {
                call.restore_recording(cx, recording, mode);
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
                    call.repeat_answer(cx, record);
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
        up.timers.duration = Some(cx.arm(cx.now + left, key, CallTimer::Duration));
    }
    let phase = Phase::Up(Box::new(up));
    let mut call =
        Call::new(key, ShardHint(record.shard_hash), phase, a, facts, cx.is_traced(key.id));
    call.permits.extend(source.into_iter().chain(target).chain(caller));
    call.revision = record.revision;
    for side in [Side::A, Side::B] {
        call.arm_session(cx, side);
    }
    call
}

/// Restores a leg from its record; `None` if its trunk or interface does not exist here.
pub(crate) fn restored_leg(cx: &Cx<'_>, record: &ReplicatedLeg) -> Option<Leg> {
    let trunk = cx.env.routing.table().trunk_by_name(&record.trunk)?.clone();
    let interface = interface_by_name(cx, &record.interface)?;
    let transport = record.transport;
    let unknown = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), transport.default_port());
    let local = expected_at(cx, interface, record);
    let target = Target { local, ..Target::new(transport, record.next_hop.unwrap_or(unknown)) };
    let lost = record.connection.then(|| target.addr.ip());
    let timer = record.session_timer.map(|t| SessionTimer {
        expires_s: t.expires_s,
        we_refresh: t.we_refresh,
        since: cx.now,
    });
    let local_seq = record.dialog.local_seq;
    Some(Leg {
        trunk,
        user: record.user.clone(),
        dialog: Dialog {
            // The other node may have sent requests without writing them.
            local_seq: local_seq.saturating_add(cx.env.config.calls.adopt_cseq_step),
            ..record.dialog.clone()
        },
        hop: PeerPath { interface, target, flow: None, lost },
        peer: Peer::from_bits(record.allow, record.supported),
        timer,
        sdp: SdpState {
            session: record.sdp_session,
            version: record.sdp_version.saturating_add(VERSION_STEP),
            local: record.sdp_local.clone(),
            remote: record.sdp_remote.clone(),
            ipv6: family(record.sdp_remote.as_ref()),
        },
        // A 2xx to the INVITE in the record may still come. It gets an ACK, not a BYE.
        acked: Some((local_seq, false)),
        moved: false,
        group: record.group,
        media_security: None,
        origin: None,
    })
}

/// The address group for the media of a leg. After a transfer, the legs of a call may have belonged to
/// different groups, of which another node may hold one by now.
fn group_here(cx: &Cx<'_>, call: &ReplicatedCall, leg: &ReplicatedLeg) -> u32 {
    if cx.env.config.elsewhere.has(leg.group) { call.group() } else { leg.group }
}

fn interface_by_name(cx: &Cx<'_>, name: &str) -> Option<InterfaceId> {
    cx.env.config.interfaces.iter().find(|i| *i.name == *name).map(|i| i.id)
}

/// Whether the Contact that a leg's peer knows points to this node. Records of earlier releases
/// lack the Contact; for them this is `true`, and only the media decides.
pub(crate) fn knows_our_contact(cx: &Cx<'_>, record: &ReplicatedLeg) -> bool {
    let Some(id) = interface_by_name(cx, &record.interface) else { return false };
    record.contact.is_empty() || listener_of(cx, id, record).is_some()
}

/// Our address from which a leg's peer expects requests. If this node has another address than the
/// former node, the listener with the same port is used.
fn expected_at(cx: &Cx<'_>, id: InterfaceId, record: &ReplicatedLeg) -> Option<SocketAddr> {
    let listeners = &cx.env.config.interfaces.get(usize::from(id.0))?.listeners;
    // Several listeners may advertise one name.
    let is_former = |l: &&Listener| {
        l.group != 0 && l.transport == record.transport && Some(l.local) == record.our_address
    };
    if let Some(former) = listeners.iter().find(is_former) {
        return Some(former.local);
    }
    if let Some(listener) = listener_of(cx, id, record) {
        return Some(listener.local);
    }
    let contact = NameAddr::from_value(&record.contact).ok()?;
    let port = contact.uri().ok()?.port()?;
    let same =
        listeners.iter().find(|l| l.transport == record.transport && l.advertise_port == port);
    same.map(|listener| listener.local)
}

/// The listener behind our Contact as a leg's peer knows it.
fn listener_of<'a>(
    cx: &'a Cx<'_>,
    id: InterfaceId,
    record: &ReplicatedLeg,
) -> Option<&'a Listener> {
    let interfaces = &cx.env.config.interfaces;
    interfaces.get(usize::from(id.0))?.listeners.iter().find(|listener| {
        let names = cx.env.names.of(interfaces, id, listener);
        names.is_some_and(|names| names.contact(record.dialog.secure) == record.contact)
    })
}

/// Binds one side of a stream of another node's call. If its address moved here, it uses the port
/// that the peer sends to, or another one if that is taken. Also returns whether the relay has to learn
/// the peer's address again.
pub(crate) fn bind_side(
    cx: &mut Cx<'_>,
    (id, index, kind): (MediaId, usize, StreamKind),
    (side, group): (Side, u32),
    old: &ReplicatedStreamSide,
    mode: AdoptMode,
) -> (StreamSide, bool) {
    let mut bound =
        StreamSide { remote: old.remote, agreed: old.agreed.clone(), ..StreamSide::default() };
    let mut relearn = true;
    if let (Some(advertised), Some(interface)) = (old.local, interface_by_name(cx, &old.interface))
    {
        let spec = SideSpec { interface, ipv6: old.ipv6, group };
        let taken = Taken { spec, local: advertised, latched: old.latched };
        let kept = match mode {
            AdoptMode::Address => cx.anchor.rebind(id, index, kind, side, &taken).is_ok(),
            AdoptMode::Reinvite | AdoptMode::End => false,
        };
        // If the port is bound already, this only returns its advertised address.
        match cx.anchor.bind(id, index, kind, side, spec) {
            Ok(here) => {
                bound.spec = Some(spec);
                bound.local = Some(here);
                // Behind a NAT, the peer may reach our new port from another port of its own.
                relearn = !kept || here != advertised || old.latched.is_none();
            }
            Err(_) => cx.env.stats.media_errors += 1,
        }
    }
    (bound, relearn)
}

impl Call {
    /// Opens the media of another node's call whose addresses moved to this node. Returns false if
    /// it did not get the addresses and ports that the peers know.
    pub(crate) fn take_media(&mut self, cx: &mut Cx<'_>, record: &ReplicatedCall) -> bool {
        self.open_media(cx, record, AdoptMode::Address) == [false; 2]
    }

    /// Opens the media of another node's call. Returns for each side whether its peer sends to an
    /// address or port that we do not have.
    fn open_media(
        &mut self,
        cx: &mut Cx<'_>,
        record: &ReplicatedCall,
        mode: AdoptMode,
    ) -> [bool; 2] {
        let mut moved = [false; 2];
        if self.facts.billing.takeovers.len() < TAKEOVERS_MAX {
            self.facts.billing.takeovers.push(cx.unix_ms());
        }
        if record.streams.is_empty() || !cx.env.config.calls.anchor_media {
            return moved;
        }
        let id = self.media.id;
        if cx.anchor.open(id, cx.env.config.calls.media_timeout).is_err() {
            cx.env.stats.media_errors += 1;
            return moved;
        }
        self.media.open = true;
        let mut remotes = Vec::new();
        for (index, stream) in record.streams.iter().enumerate() {
            let place = (id, index, stream.kind);
            let sides = [(Side::A, &record.a, &stream.a), (Side::B, &record.b, &stream.b)];
            let [a, b] = sides.map(|(side, leg, old)| {
                let group = group_here(cx, record, leg);
                let (bound, relearn) = bind_side(cx, place, (side, group), old, mode);
                moved[slot(side)] |= bound.local != old.local;
                remotes.extend(old.remote.map(|remote| (index, side, remote, relearn)));
                bound
            });
            self.media.streams.push(StreamState { kind: stream.kind, a, b });
        }
        self.media.secured = [&record.a, &record.b].into_iter().any(is_secured);
        self.media.protect_again(cx, &self.a, self.phase.b());
        self.restore_services(cx, &record.services);
        // The addresses are set last, so that no packet passes unprotected or in the wrong codec.
        for (index, side, remote, relearn) in remotes {
            if cx.anchor.remote(id, index, side, &remote, relearn).is_err() {
                cx.env.stats.media_errors += 1;
            }
        }
        moved
    }

    /// Gives one side the ports that it had in another call, so that its peer sees no change, and
    /// writes them into our SDP. `old` has one entry per stream.
    pub(crate) fn take_side(&mut self, cx: &mut Cx<'_>, side: Side, old: &[ReplicatedStreamSide]) {
        let id = self.media.id;
        let group = self.leg_mut(side).map_or(0, |leg| leg.group);
        let mut remotes = Vec::new();
        for (index, (stream, old)) in self.media.streams.iter_mut().zip(old).enumerate() {
            let place = (id, index, stream.kind);
            let now = stream.side(side);
            if now.local.is_none() {
                continue;
            }
            let (bound, relearn) = bind_side(cx, place, (side, group), old, AdoptMode::Address);
            remotes.extend(now.remote.map(|remote| (index, remote, relearn)));
            *now = StreamSide { remote: now.remote, ..bound };
        }
        self.media.protect_again(cx, &self.a, self.phase.b());
        self.media.stale = true;
        for (index, remote, relearn) in remotes {
            if cx.anchor.remote(id, index, side, &remote, relearn).is_err() {
                cx.env.stats.media_errors += 1;
            }
        }
        let streams: SmallVec<[StreamAnchor; 2]> =
            self.media.streams.iter().map(|stream| anchor_of(stream, side)).collect();
        if let Some(leg) = self.leg_mut(side) {
            renew(&mut leg.sdp, &streams);
        }
    }

    /// Sends re-INVITEs with our Contact and ports to the peers of the legs in `moved`. Legs whose
    /// address moved to this node need none.
    fn announce_move(&mut self, cx: &mut Cx<'_>, moved: [bool; 2], mode: AdoptMode) {
        if moved == [false; 2] {
            return;
        }
        let sides = || [Side::A, Side::B].into_iter().filter(|side| moved[slot(*side)]);
        for side in sides() {
            let streams: SmallVec<[StreamAnchor; 2]> =
                self.media.streams.iter().map(|stream| anchor_of(stream, side)).collect();
            let Some(leg) = self.leg_mut(side) else { continue };
            leg.moved = true;
            renew(&mut leg.sdp, &streams);
        }
        let at = match mode {
            AdoptMode::Address => turn(cx),
            // The edge already spreads these calls over time.
            AdoptMode::Reinvite | AdoptMode::End => cx.now,
        };
        for side in sides() {
            if at > cx.now {
                self.retry_after(cx, side, at - cx.now);
            } else {
                self.retry_reinvite(cx, side);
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

fn anchor_of(stream: &StreamState, side: Side) -> StreamAnchor {
    stream
        .of(side)
        .local
        .map_or(StreamAnchor::Off, |l| StreamAnchor::Relay { rtp: l.rtp, rtcp: l.rtcp })
}

impl ReplicatedCall {
    /// The protection of each stream on both legs. If that is the default, its packets pass
    /// unchanged.
    pub fn protections(&self) -> Vec<[Protection; 2]> {
        if ![&self.a, &self.b].into_iter().any(is_secured) {
            return vec![<[Protection; 2]>::default(); self.streams.len()];
        }
        let [a, b] = [&self.a, &self.b].map(|leg| LegSdp::of(&leg.sdp_local, &leg.sdp_remote));
        let protections = self.streams.iter().enumerate().map(|(index, stream)| {
            let mut protections = encryption::protections(&a, &b, index);
            for (protection, side) in protections.iter_mut().zip([&stream.a, &stream.b]) {
                if let Keys::Dtls { agreed, .. } = &mut protection.keys {
                    agreed.clone_from(&side.agreed);
                }
            }
            protections
        });
        protections.collect()
    }
}

/// Whether an SDP of a leg is for more than plain RTP.
fn is_secured(leg: &ReplicatedLeg) -> bool {
    let sdp = [&leg.sdp_local, &leg.sdp_remote].into_iter().flatten();
    sdp.filter_map(|sdp| Sdp::parse(sdp).ok())
        .any(|sdp| sdp.media().iter().any(Media::may_be_secured))
}

/// Puts the current addresses of our streams into our last SDP on a leg. Without anchored media it
/// stays as it is.
fn renew(state: &mut SdpState, streams: &[StreamAnchor]) {
    let ours = streams.iter().find_map(|stream| match stream {
        StreamAnchor::Relay { rtp, .. } => Some(rtp.ip()),
        StreamAnchor::Off => None,
    });
    let (Some(address), Some(said)) = (ours, &state.local) else { return };
    let Ok(mut sdp) = Sdp::parse(said) else { return };
    // The peer may have a handshake to repeat, so it may choose its role again.
    let setup = Some(Setup::ActPass);
    let again = |index| {
        let was = sdp.security(index).filter(|was| was.scheme == Scheme::Dtls)?;
        Some(Box::new(Security { setup, ..was }))
    };
    let securities: Vec<_> = (0..streams.len()).map(again).collect();
    sdp.anchor(&Anchoring {
        username: "-",
        session_id: state.session,
        version: state.version + 1,
        address,
        streams,
        rtcp_mux: true,
        crypto: true,
        dtls: true,
    });
    sdp.secure(&securities, streams);
    let renewed = sdp.to_bytes();
    state.version += 1;
    state.local = Some(renewed);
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
pub(crate) fn wants_body(head: &[u8]) -> bool {
    head.ends_with(b"\r\n\r\n") && !head.ends_with(b"\r\nContent-Length: 0\r\n\r\n")
}
