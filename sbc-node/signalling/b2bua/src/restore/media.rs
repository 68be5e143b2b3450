//! The media of a call in its record, and on the node that takes the call over.

use media_types::Keys;

use super::leg::{group_here, interface_by_name, interface_name};
use crate::call::{Facts, Leg, Negotiation, Phase, Revision, StreamSide, StreamState, slot};
use crate::contract::{
    AdoptMode, ReplicatedCall, ReplicatedLeg, ReplicatedStream, ReplicatedStreamSide,
};
use crate::env::Cx;
use crate::media::{Latch, MediaId, Side, SideSpec, SideStats, StreamKind, StreamSettings, Taken};
use crate::offer_answer::encryption::LegSdp;
use crate::offer_answer::passing::Rewrite;
use crate::offer_answer::settings::{AudioServices, relay_settings};
use crate::offer_answer::{Media, bundle, msrp};
use crate::sdp::{Anchoring, Scheme, Sdp, Security, Setup, StreamAnchor, first_address};
use crate::view::CallView;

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
                if let Some(checkpoint) = old.source {
                    let continued = cx.anchor.continue_source(id, index, side, checkpoint);
                    bound.continues_source = continued.is_ok();
                }
            }
            Err(_) => cx.env.stats.media_errors += 1,
        }
    }
    (bound, relearn)
}

/// The ports of each stream on this node, and the addresses of its peers.
pub(crate) fn stream_records(
    call: CallView<'_>,
    cx: &mut Cx<'_>,
    revision: u32,
) -> Vec<ReplicatedStream> {
    // Before the first write, nothing of note is latched, but ringback may have played.
    let known = call.media.is_open() && (revision > 0 || call.media.may_renumber());
    let stats = if known { cx.anchor.stats(call.media.id()) } else { Vec::new() };
    let side = |side: &StreamSide, stats: Option<&SideStats>| ReplicatedStreamSide {
        local: side.local,
        interface: side.spec.map_or_else(String::new, |s| interface_name(cx, s.interface)),
        ipv6: side.spec.is_some_and(|s| s.ipv6),
        remote: side.remote,
        latched: stats.and_then(|stats| stats.latched),
        source: stats.and_then(|stats| stats.source),
        agreed: side.agreed.clone(),
        tally: stats.and_then(SideStats::tally).map(Box::new),
    };
    let record = |(index, s): (usize, &StreamState)| {
        let stats = stats.get(index);
        let a = side(&s.a, stats.map(|s| &s.a));
        let b = side(&s.b, stats.map(|s| &s.b));
        ReplicatedStream { kind: s.kind, a, b, is_plain: call.media.is_plain() }
    };
    call.media.streams().iter().enumerate().map(record).collect()
}

impl Media {
    /// Opens the media of another node's call. Returns for each side whether its peer sends to an
    /// address or port that we do not have.
    pub(crate) fn reopen(
        &mut self,
        cx: &mut Cx<'_>,
        record: &ReplicatedCall,
        mode: AdoptMode,
        a: &Leg,
        phase: &Phase,
        facts: &Facts,
    ) -> [bool; 2] {
        let mut moved = [false; 2];
        if record.streams.is_empty() || !cx.env.config.calls.anchor_media {
            return moved;
        }
        if self.open_session(cx).is_err() {
            cx.env.stats.media_errors += 1;
            return moved;
        }
        if has_direct_media(record) {
            self.direct_media_restored();
        }
        let id = self.id();
        let mut remotes = Vec::new();
        // The record stores `Latch::Internal` as `Off`, so that earlier releases can read it. The trunk's
        // setting restores it.
        let is_internal = [Some(a), phase.b_at(self.fork())]
            .map(|leg| leg.is_some_and(|leg| leg.trunk.config.latch == Latch::Internal));
        for (index, stream) in record.streams.iter().enumerate() {
            let stream_id = (id, index, stream.kind);
            let sides = [(Side::A, &record.a, &stream.a), (Side::B, &record.b, &stream.b)];
            let [a, b] = sides.map(|(side, leg, old)| {
                let group = group_here(cx, record, leg);
                let (mut bound, relearn) = bind_side(cx, stream_id, (side, group), old, mode);
                if is_internal[slot(side)]
                    && let Some(remote) = &mut bound.remote
                {
                    remote.latch = Latch::Internal;
                }
                if let Some(tally) = &old.tally {
                    cx.anchor.continue_tally(id, index, side, **tally);
                }
                moved[slot(side)] |= bound.local != old.local;
                remotes.extend(bound.remote.map(|remote| (index, side, remote, relearn)));
                bound
            });
            self.stream_restored(StreamState { kind: stream.kind, a, b });
        }
        self.restore_services(cx, &record.services, a, phase);
        self.protect_again(cx, a, phase.b_at(self.fork()));
        self.process(cx, a, phase, facts);
        self.prove_hosts(cx, Side::A, a);
        if let Some(b) = phase.b_at(self.fork()) {
            self.prove_hosts(cx, Side::B, b);
        }
        // The addresses are set last, so that no packet passes unprotected or in the wrong codec.
        for (index, side, remote, relearn) in remotes {
            if cx.anchor.remote(id, index, side, &remote, relearn).is_err() {
                cx.env.stats.media_errors += 1;
            }
        }
        moved
    }

    /// Gives leg A the ports that it had in another call, so that its peer sees no change, and writes
    /// them into our SDP. `former` is its session in that call, and `old` has one entry per stream.
    pub(crate) fn take_ports(
        &mut self,
        cx: &mut Cx<'_>,
        a: &mut Leg,
        b: Option<&Leg>,
        (former, old): (&Negotiation, &[ReplicatedStreamSide]),
    ) {
        let id = self.id();
        let goes_on =
            |index: usize| self.streams().get(index).is_some_and(|it| it.a.local.is_some());
        let old = keep_transport(former, old, goes_on);
        let mut remotes = Vec::new();
        for (index, old) in old.iter().enumerate() {
            let Some(stream) = self.streams().get(index).filter(|s| s.a.local.is_some()) else {
                continue;
            };
            let stream_id = (id, index, stream.kind);
            let (bound, relearn) =
                bind_side(cx, stream_id, (Side::A, a.group), old, AdoptMode::Address);
            remotes.extend(stream.a.remote.map(|remote| (index, remote, relearn)));
            self.caller_rebound(index, bound);
        }
        self.protect_again(cx, a, b);
        for (index, remote, relearn) in remotes {
            if cx.anchor.remote(id, index, Side::A, &remote, relearn).is_err() {
                cx.env.stats.media_errors += 1;
            }
        }
        renew_sdp(cx, &mut a.sdp, &self.anchors(Side::A));
    }

    /// Opens the media of two legs from other calls, at the ports that they had there. `kinds` has `None`
    /// for a stream that ends.
    pub(crate) fn take_both_ports(
        &mut self,
        cx: &mut Cx<'_>,
        [a, b]: [&mut Leg; 2],
        old: [&[ReplicatedStreamSide]; 2],
        kinds: &[Option<StreamKind>],
    ) {
        if self.open_session(cx).is_err() {
            cx.env.stats.media_errors += 1;
        }
        let id = self.id();
        let mut remotes = Vec::new();
        let goes_on = |index: usize| kinds.get(index).is_some_and(Option::is_some);
        let old =
            [keep_transport(&a.sdp, old[0], goes_on), keep_transport(&b.sdp, old[1], goes_on)];
        for (index, (kind, (old_a, old_b))) in
            kinds.iter().zip(old[0].iter().zip(&old[1])).enumerate()
        {
            let Some(kind) = *kind else {
                self.stream_restored(StreamState::off(StreamKind::Audio));
                continue;
            };
            let sides = [(Side::A, a.group, old_a), (Side::B, b.group, old_b)];
            let [a, b] = sides.map(|(side, group, old)| {
                let (bound, relearn) =
                    bind_side(cx, (id, index, kind), (side, group), old, AdoptMode::Address);
                remotes.extend(old.remote.map(|remote| (index, side, remote, relearn)));
                bound
            });
            self.stream_restored(StreamState { kind, a, b });
        }
        self.protect_again(cx, a, Some(b));
        for (index, side, remote, relearn) in remotes {
            if cx.anchor.remote(id, index, side, &remote, relearn).is_err() {
                cx.env.stats.media_errors += 1;
            }
        }
        renew_sdp(cx, &mut a.sdp, &self.anchors(Side::A));
        renew_sdp(cx, &mut b.sdp, &self.anchors(Side::B));
    }
}

/// The sides of a leg's streams. If the stream with the transport of its BUNDLE group ends, the next stream of the
/// group gets those ports and keys.
fn keep_transport(
    leg: &Negotiation,
    sides: &[ReplicatedStreamSide],
    goes_on: impl Fn(usize) -> bool,
) -> Vec<ReplicatedStreamSide> {
    let mut sides = sides.to_vec();
    let group = bundle::group_of(leg);
    let successor = group.iter().find(|index| goes_on(**index));
    if let (Some(&transport), Some(&successor)) = (group.first(), successor)
        && let Ok([former, next]) = sides.get_disjoint_mut([transport, successor])
    {
        next.local = former.local;
        next.latched = former.latched;
        next.agreed = former.agreed.take();
    }
    sides
}

/// Whether our SDP on a leg names another host than the relay.
fn has_direct_media(record: &ReplicatedCall) -> bool {
    let is_foreign = |leg: &ReplicatedLeg, side: Side| {
        let sides = record.streams.iter().map(|s| if side == Side::A { &s.a } else { &s.b });
        let mut own = sides.filter_map(|side| side.local).map(|local| local.rtp.ip()).peekable();
        let named = leg.sdp_local.as_deref().and_then(first_address);
        own.peek().is_some() && named.is_some_and(|named| own.all(|host| host != named))
    };
    is_foreign(&record.a, Side::A) || is_foreign(&record.b, Side::B)
}

/// The relay's settings for each stream of another node's call, without those of trunks and applications.
pub fn standby_settings(record: &ReplicatedCall) -> Vec<StreamSettings> {
    let legs = [&record.a, &record.b].map(|leg| (leg.sdp_local.as_ref(), leg.sdp_remote.as_ref()));
    let mut all =
        relay_settings(&legs.map(LegSdp::of), record.streams.len(), &AudioServices::default());
    for (index, settings) in all.iter_mut().enumerate() {
        for (protection, side) in settings.protections.iter_mut().zip(Side::BOTH) {
            let transport = record.streams.get(bundle::transport(protection, index));
            if let (Keys::Dtls { agreed, .. }, Some(stream)) = (&mut protection.keys, transport) {
                agreed.clone_from(if side == Side::A {
                    &stream.a.agreed
                } else {
                    &stream.b.agreed
                });
            }
        }
    }
    all.into_vec()
}

/// Puts the current addresses of our streams into our last SDP on a leg. Without anchored media it
/// stays as it is.
pub(crate) fn renew_sdp(cx: &mut Cx<'_>, state: &mut Negotiation, streams: &[StreamAnchor]) {
    let ours = streams.iter().find_map(|stream| match stream {
        StreamAnchor::Relay { rtp, .. } => Some(rtp.ip()),
        StreamAnchor::Off => None,
    });
    let (Some(address), Some(said)) = (ours, state.local()) else { return };
    let Ok(mut sdp) = Sdp::parse(said) else { return };
    msrp::renew(cx, &mut sdp);
    // The peer may have a handshake to repeat, so it may choose its role again.
    let setup = Some(Setup::ActPass);
    let again = |index| {
        let was = sdp.security(index).filter(|was| was.scheme == Scheme::Dtls)?;
        Some(Box::new(Security { setup, ..was }))
    };
    let securities = (0..streams.len()).map(again).collect();
    let rewrite = Rewrite { anchors: streams.into(), securities, ..Rewrite::default() };
    let layout = bundle::Layout::new(&sdp, &rewrite, state);
    sdp.anchor(&Anchoring {
        username: "-",
        session_id: state.session(),
        version: state.version(),
        address,
        streams: layout.anchors(),
        rtcp_mux: true,
        crypto: true,
        dtls: true,
    });
    layout.secure(&mut sdp);
    let renewed = state.draft(&mut sdp, address);
    state.revise(renewed, Revision::Own);
}
