//! The streams of a call as the relay has them: ports, addresses and protection of each side.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use media_types::{Keys, Protection};
use smallvec::SmallVec;

use super::encryption::LegSdp;
use super::media::Media;
use super::passing::{Refusal, Rewrite, Securities};
use super::protections::protections;
use super::settings::{AudioServices, relay_settings};
use crate::call::{Leg, SettingsBasis, StreamSide, StreamState};
use crate::contract::{note_encryptions, note_transcodings};
use crate::env::Cx;
use crate::media::{
    Latch, Local, MAX_STREAMS, Remote, Side, SideSpec, SrtpKeys, StreamKind, StreamStats,
};
use crate::sdp::{Stream, StreamAnchor};

impl Media {
    /// Opens the relay's session, unless it is open.
    pub(crate) fn open_session(&mut self, cx: &mut Cx<'_>) -> Result<(), Refusal> {
        if !self.open {
            cx.anchor.open(self.id, cx.env.config.calls.media_timeout)?;
            self.open = true;
        }
        Ok(())
    }

    /// Closes the relay's session, and returns its last counters.
    pub(crate) fn close_session(
        &mut self,
        cx: &mut Cx<'_>,
        a: &Leg,
        b: Option<&Leg>,
    ) -> Vec<StreamStats> {
        let mut stats = if self.open { cx.anchor.close(self.id) } else { Vec::new() };
        // The counters would describe a call without audio.
        if self.direct.is_on {
            stats.clear();
        }
        self.bandwidth = None;
        if let Some(msrp) = self.msrp.take().filter(|msrp| !msrp.settings.is_empty()) {
            cx.anchor.relay_msrp(self.id, &[]);
            // A call of text alone has no RTP to describe.
            if self.streams.iter().filter(|s| s.is_running()).count() <= msrp.settings.len() {
                stats.clear();
            }
        }
        note_encryptions(&self.encryptions(a, b), &mut stats);
        note_transcodings(self.transcodings(), &mut stats);
        let was_two_way = b.into_iter().chain([a]).any(|leg| leg.sdp.history().was_two_way);
        self.note_receive_only_sides(&mut stats, was_two_way);
        if b.is_some() {
            self.note_unused_streams(&mut stats);
        }
        self.open = false;
        self.streams.clear();
        stats
    }

    /// Marks the streams that an SDP has rejected or removed before they had media, such as the audio of a fax.
    fn note_unused_streams(&self, stats: &mut [StreamStats]) {
        for (stream, stats) in self.streams.iter().zip(stats) {
            if !stream.is_running() && stats.a.packets == 0 && stats.b.packets == 0 {
                stats.a.is_receive_only = true;
                stats.b.is_receive_only = true;
            }
        }
    }

    /// Marks the silent sides from which the last SDPs expect no media, so that their silence is not taken for a
    /// fault. They may have been paged, or put on hold right at the answer.
    fn note_receive_only_sides(&self, stats: &mut [StreamStats], was_two_way: bool) {
        let is_blocked = |sender: &StreamSide, receiver: &StreamSide| {
            sender.remote.as_ref().is_some_and(|remote| !remote.sends)
                || receiver.remote.as_ref().is_some_and(|remote| !remote.receives)
        };
        for (stream, stats) in self.streams.iter().zip(stats) {
            let is_a_blocked = is_blocked(&stream.a, &stream.b);
            let is_b_blocked = is_blocked(&stream.b, &stream.a);
            // The side that holds a call may send music, but need not.
            let is_held = was_two_way && (is_a_blocked || is_b_blocked);
            stats.a.is_receive_only = stats.a.packets == 0 && (is_a_blocked || is_held);
            stats.b.is_receive_only = stats.b.packets == 0 && (is_b_blocked || is_held);
        }
    }

    /// Adds the next stream of another node's call.
    pub(crate) fn stream_restored(&mut self, stream: StreamState) {
        self.streams.push(stream);
    }

    /// Side A of a stream has got the ports that it had in another call. Its peer's address stays.
    pub(crate) fn caller_rebound(&mut self, index: usize, bound: StreamSide) {
        if let Some(stream) = self.streams.get_mut(index) {
            stream.a = StreamSide { remote: stream.a.remote, ..bound };
        }
    }

    /// The state of stream `index`; `None` beyond the limit of a session.
    pub(super) fn stream(&mut self, index: usize, kind: StreamKind) -> Option<&mut StreamState> {
        while self.streams.len() <= index.min(MAX_STREAMS - 1) {
            self.streams.push(StreamState::off(kind));
        }
        self.streams.get_mut(index)
    }

    pub(super) fn bind(
        &mut self,
        cx: &mut Cx<'_>,
        index: usize,
        kind: StreamKind,
        side: Side,
        spec: SideSpec,
    ) -> Result<Local, Refusal> {
        let local = cx.anchor.bind(self.id, index, kind, side, spec)?;
        if let Some(state) = self.streams.get_mut(index) {
            let side = state.side(side);
            side.spec = Some(spec);
            side.local = Some(local);
        }
        Ok(local)
    }

    /// Ends a stream. Its position in the list stays.
    pub(super) fn drop_stream(&mut self, cx: &mut Cx<'_>, index: usize) {
        let Some(state) = self.streams.get_mut(index) else { return };
        if state.a.local.is_some() || state.b.local.is_some() {
            cx.anchor.drop_stream(self.id, index);
            *state = StreamState::off(state.kind);
        }
    }

    /// Reports a side's address and direction to the anchor. The anchor latches again if the
    /// address has changed, or if `again` is set because the side may have a new NAT mapping.
    pub(super) fn set_remote(
        &mut self,
        cx: &mut Cx<'_>,
        index: usize,
        side: Side,
        mut remote: Remote,
        again: bool,
    ) -> Result<(), Refusal> {
        let Some(state) = self.streams.get_mut(index) else { return Ok(()) };
        let known = state.side(side).remote.as_ref();
        // After a takeover, only the record may know that the peer owns the host.
        let host = |remote: &Remote| remote.rtp.map(|addr| addr.ip());
        let is_owned =
            known.is_some_and(|k| k.latch == Latch::ForceOwnHost && host(k) == host(&remote));
        if is_owned && remote.latch == Latch::Force {
            remote.latch = Latch::ForceOwnHost;
        }
        if known == Some(&remote) && !again {
            return Ok(());
        }
        // A side that does not send keeps its latch. The report only lets its next keepalive move it.
        let again = again && remote.sends;
        let relearn = again || known.is_none_or(|k| k.rtp != remote.rtp || k.rtcp != remote.rtcp);
        cx.anchor.remote(self.id, index, side, &self.gated(side, remote), relearn)?;
        if let Some(state) = self.streams.get_mut(index) {
            state.side(side).remote = Some(remote);
        }
        Ok(())
    }

    /// Sets whether our answer has accepted a side's offer of `rtcp-mux` (RFC 5761 §5.1.1). The answer of
    /// another fork may have decided otherwise.
    pub(super) fn settle_mux(
        &mut self,
        cx: &mut Cx<'_>,
        index: usize,
        side: Side,
        mux: bool,
    ) -> Result<(), Refusal> {
        let Some(state) = self.streams.get_mut(index) else { return Ok(()) };
        match state.side(side).remote {
            Some(remote) if remote.rtcp_mux != mux => {
                self.set_remote(cx, index, side, Remote { rtcp_mux: mux, ..remote }, false)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Names the hosts of a leg's signalling to the relay if the peer may be behind NAT, so that its
    /// keepalives can latch a stream in which it sends no media.
    pub(crate) fn prove_hosts(&self, cx: &mut Cx<'_>, side: Side, leg: &Leg) {
        let remotes = || self.streams.iter().filter_map(|stream| stream.of(side).remote);
        let may_be_nat = |host: &IpAddr| {
            remotes().any(|remote| match remote.latch {
                Latch::Auto => remote.rtp.is_some_and(|rtp| rtp.ip() != *host),
                Latch::Force | Latch::ForceOwnHost => true,
                Latch::Off | Latch::Internal => false,
            })
        };
        cx.anchor.prove_hosts(self.id, side, own_hosts(leg).map(|host| host.filter(may_be_nat)));
    }

    /// Sets the relay's protection of the packets between us and a side's endpoint.
    pub(super) fn protect(
        &mut self,
        cx: &mut Cx<'_>,
        index: usize,
        side: Side,
        mut protection: Protection,
    ) -> Result<(), Refusal> {
        let Some(stream) = self.streams.get_mut(index).map(|stream| stream.side(side)) else {
            return Ok(());
        };
        if let Keys::Dtls { agreed, theirs, .. } = &mut protection.keys {
            stream.know(theirs);
            agreed.clone_from(&stream.agreed);
        }
        let is_protected = protection != Protection::default();
        if stream.local.is_some() && (is_protected || stream.is_protected) {
            cx.anchor.protect(self.id, index, side, &protection)?;
            stream.is_protected = is_protected;
            stream.takes_key_frame_requests = protection.feedback.has_key_frame_requests();
        }
        Ok(())
    }

    /// Gives the relay the protection that the SDPs in force demand. It gets their processing when the
    /// event is handled.
    pub(super) fn protect_all(&mut self, cx: &mut Cx<'_>, a: &Leg, b: &Leg) -> Result<(), Refusal> {
        self.applied_basis = Some(SettingsBasis::default());
        self.place_transport(cx, Side::A, a);
        self.place_transport(cx, Side::B, b);
        let legs = [a, b].map(|leg| LegSdp::of(leg.sdp.in_force()));
        let all = relay_settings(&legs, self.streams.len(), &AudioServices::default());
        let mut result = Ok(());
        for (index, settings) in all.into_iter().enumerate() {
            for (side, protection) in Side::BOTH.into_iter().zip(settings.protections) {
                result = result.and(self.protect(cx, index, side, protection));
            }
        }
        result
    }

    /// Like [`Media::protect_all`], where no SDP can be refused.
    pub(crate) fn protect_again(&mut self, cx: &mut Cx<'_>, a: &Leg, b: Option<&Leg>) {
        let result = match b {
            Some(b) => self.protect_all(cx, a, b),
            None => self.protect_caller(cx, a),
        };
        if result.is_err() {
            cx.env.stats.media_errors += 1;
        }
    }

    /// Gives the relay the addresses in the peer's SDP again, after a session that never reached the peer.
    pub(super) fn return_to_remotes(&mut self, cx: &mut Cx<'_>, side: Side, leg: &Leg) {
        let sdps = LegSdp::new(&leg.sdp);
        for (index, stream) in sdps.theirs().into_iter().flat_map(|sdp| sdp.streams()).enumerate() {
            if stream.active && self.streams.get(index).is_some_and(StreamState::is_running) {
                let mut remote = remote_of(&stream, leg, sdps.has_checks(index));
                // RFC 5761 §5.1.1: our answer may have declined the peer's `rtcp-mux`.
                let ours = sdps.ours().and_then(|ours| ours.stream(index));
                remote.rtcp_mux &= ours.is_some_and(|ours| ours.rtcp_mux);
                if self.set_remote(cx, index, side, remote, false).is_err() {
                    cx.env.stats.media_errors += 1;
                }
            }
        }
    }

    /// Protects side A of a call without a leg B. The caller may hear ringback or an announcement.
    fn protect_caller(&mut self, cx: &mut Cx<'_>, a: &Leg) -> Result<(), Refusal> {
        let legs = [a.sdp.in_force(), (None, None)].map(LegSdp::of);
        (0..self.streams.len()).try_for_each(|index| {
            let [protection, _] = protections(&legs, index);
            self.protect(cx, index, Side::A, protection)
        })
    }

    /// Our ports for one side of each stream.
    pub(crate) fn anchors(&self, side: Side) -> SmallVec<StreamAnchor, 2> {
        let anchor = |stream: &StreamState| match stream.of(side).local {
            Some(Local { rtp, rtcp }) => StreamAnchor::Relay { rtp, rtcp },
            None => StreamAnchor::Off,
        };
        self.streams.iter().map(anchor).collect()
    }

    /// The changes to an SDP for a side that keeps its ports.
    pub(super) fn rewrite_in_place(
        &self,
        side: Side,
        leg: &Leg,
        securities: Securities,
    ) -> Rewrite {
        let transport = self.group_ports(side, leg);
        Rewrite { anchors: self.anchors(side), securities, direct: None, transport }
    }

    /// A DTLS handshake with an endpoint has agreed on SRTP keys.
    pub(crate) fn agreed(&mut self, index: usize, side: Side, keys: Box<SrtpKeys>) {
        if let Some(stream) = self.streams.get_mut(index) {
            stream.side(side).agreed = Some(keys);
        }
    }

    /// The offer has its final answer. Frees the ports of other address families and interfaces
    /// that were bound for phones that rang together.
    pub(crate) fn free_spares(&mut self, cx: &mut Cx<'_>) {
        if self.open {
            cx.anchor.settle(self.id);
        }
    }

    /// Whether either side has put a live stream on hold. Silence then does not mean
    /// that a side is dead.
    pub(crate) fn is_held(&self) -> bool {
        let both = |side: &StreamSide| side.remote.as_ref().is_none_or(|r| r.sends && r.receives);
        self.streams.iter().any(|s| s.a.local.is_some() && !(both(&s.a) && both(&s.b)))
    }

    /// Whether the relay may get no packets although the call is up.
    pub(crate) fn may_be_silent(&self) -> bool {
        self.is_held() || self.is_direct()
    }
}

/// The binding of a leg's media: the interface of its signalling, the address family that its trunk
/// or its own SDP asks for, and the address group of the call.
pub(crate) fn side_spec(leg: &Leg) -> SideSpec {
    let ipv6 = leg.trunk.config.media_ipv6.or(leg.sdp.ipv6());
    SideSpec {
        interface: leg.hop.interface,
        ipv6: ipv6.unwrap_or(leg.hop.target.addr.is_ipv6()),
        group: leg.group,
    }
}

/// The writer's address as its SDP states it. With `by_checks`, ICE finds it instead.
pub(crate) fn remote_of(stream: &Stream<'_>, writer: &Leg, by_checks: bool) -> Remote {
    // The waiting room has no socket, so the relay drops the audio for it. MSRP has a relay of its own.
    let is_msrp = stream.protocol.is_msrp();
    let is_named = !by_checks && !is_msrp && !writer.trunk.config.is_waiting_room();
    let real = |addr: &SocketAddr| !addr.ip().is_unspecified() && is_named;
    let own_hosts = own_hosts(writer);
    let mut latch = if is_msrp { Latch::Off } else { writer.trunk.config.latch };
    let mut rtp = stream.rtp.filter(real);
    // `c=` has a host name instead of an address. We do not resolve it.
    if !by_checks
        && !is_msrp
        && let Some(port) = stream.named_port()
    {
        let host = own_hosts.into_iter().flatten().next().unwrap_or(writer.hop.target.addr.ip());
        rtp = Some(SocketAddr::new(host_for_name(latch, host), port));
    }
    if latch == Latch::Force && rtp.is_some_and(|rtp| own_hosts.contains(&Some(rtp.ip()))) {
        latch = Latch::ForceOwnHost;
    }
    Remote {
        rtp,
        rtcp: stream.rtcp.filter(real),
        rtcp_mux: stream.rtcp_mux,
        sends: stream.direction.sends() && !writer.sdp.history().is_held_untold,
        // A transferee hears the call that has its leg, and no second source beside it.
        receives: stream.direction.receives() && !writer.sdp.is_stand_in(),
        latch,
    }
}

/// The hosts that have exchanged messages with us. Only these are the peer's own: a Contact may name any host.
fn own_hosts(leg: &Leg) -> [Option<IpAddr>; 2] {
    [leg.hop.flow.map(|flow| flow.remote.ip()), leg.origin]
}

/// A host name in `c=` stands for the host of the signalling, until latching finds the real one.
/// Without latching that guess could leave the call silent, so the name is an address that the relay
/// refuses.
fn host_for_name(latch: Latch, signalling: IpAddr) -> IpAddr {
    match latch {
        Latch::Auto | Latch::Force | Latch::ForceOwnHost => signalling,
        Latch::Off | Latch::Internal => Ipv4Addr::UNSPECIFIED.into(),
    }
}
