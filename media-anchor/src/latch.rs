//! Finds the source of a side's media and the destination for media to it (symmetric RTP, RFC
//! 4961).
//!
//! ```text
//!   Closed ◀── remote(None) ── (any) ── remote(Some) ──▶ Learning
//!
//!             the signalled address, or N consistent packets
//!   Learning ───────────────────────────────────────────────▶ Latched ──┐ the signalled address, or
//!            ◀───────────────────────────────────────────────    ▲      │ the newest packet of an
//!             an offer/answer, or the answer after early media   └──────┘ SRTP source
//! ```
//!
//! After `Latched`, `Learning` has an [`Incumbent`], and lasts until the signalled address sends, or
//! a source has sent for the whole window.
//!
//! A peer may send from another port than it receives on (RFC 3264 §5.1): if its host is the
//! signalled one, media to it goes to the port in SDP. This is a pure state machine without counters
//! or sockets.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use media_types::{Latch, ProvedHosts};

use crate::config::Learning;

/// Maximum number of candidate sources. A flood of single packets cannot displace a source that has
/// made progress.
const CANDIDATES: usize = 4;

/// Number of packets that make a source consistent if its media has no RTP header (T.38).
const RAW_PACKETS: u8 = 2;

/// Sequence numbers of a consistent source advance by less than this.
const MAX_ADVANCE: u16 = 100;

/// After this silence, keepalives from another port mean a new NAT binding. Phones send one every 15 to 30 s.
const KEEPALIVE_LOST: Duration = Duration::from_secs(40);

/// SSRC and sequence number of a packet; `None` if the media has no RTP header.
pub(crate) type Ident = Option<(u32, u16)>;

/// The source of a completed handshake needs no probation.
pub(crate) const NO_PROBATION: Learning =
    Learning { packets: 1, grace: Duration::ZERO, window: Duration::ZERO };

/// The latch of one side of one stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct SideLatch {
    state: State,
    signalled: Option<SocketAddr>,
    /// The mode of the last signalling; `None` before the first one.
    mode: Option<Mode>,
    /// The latch was restored from another node. The address in the next `signal` is therefore not
    /// a change.
    restored: bool,
    /// SRTP has proved that the endpoint has another address than before, as after a new NAT binding.
    has_moved: bool,
    /// The source of early media. If a third party has replaced it during a pause, it gets its place back.
    early: Option<SocketAddr>,
    direction: Direction,
}

/// Whether SDP lets the endpoint send media.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Direction {
    #[default]
    Sends,
    /// Only keepalives show its address. With `may_have_moved`, none has come since the last offer/answer.
    Silent { may_have_moved: bool },
}

/// The method of finding the endpoint of a side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// As [`Latch`] says.
    Off,
    Auto,
    Force,
    ForceOwnHost,
    /// Only the signalled address, because SDP names a media port of another session of this node.
    Exact,
}

impl From<Latch> for Mode {
    fn from(latch: Latch) -> Mode {
        match latch {
            Latch::Off | Latch::Internal => Mode::Off,
            Latch::Auto => Mode::Auto,
            Latch::Force => Mode::Force,
            Latch::ForceOwnHost => Mode::ForceOwnHost,
        }
    }
}

impl Mode {
    /// Whether media returns to its source, even if that has the signalled host.
    pub(crate) fn is_forced(self) -> bool {
        matches!(self, Mode::Force | Mode::ForceOwnHost)
    }
}

#[derive(Clone, Debug, Default)]
enum State {
    /// No endpoint is known: all packets are refused.
    #[default]
    Closed,
    Learning(Box<Probation>),
    Latched {
        addr: SocketAddr,
    },
}

#[derive(Clone, Debug, Default)]
struct Probation {
    incumbent: Option<Incumbent>,
    /// No source on another host is learnt, except the signalled address.
    only_host: Option<IpAddr>,
    /// The source of keepalives, and the time of its last one. It receives media until a source of media is
    /// found.
    keepalive: Option<(SocketAddr, Instant)>,
    candidates: Vec<Candidate>,
    /// An offer/answer has cut a probation short. Its source may be about to leave, like an incumbent.
    is_repeated: bool,
}

/// A source that is relayed, but whose packets may be the last ones from its port. A peer that changes
/// its port sends from the former one until it has the answer (RFC 3264 §8.3.1).
#[derive(Clone, Copy, Debug)]
struct Incumbent {
    addr: SocketAddr,
    status: EndpointStatus,
    /// The times of its first and of its latest packet since the offer/answer.
    heard: Option<(Instant, Instant)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndpointStatus {
    /// The endpoint before an offer/answer that has kept the signalled address.
    Kept,
    /// The endpoint before the signalled address changed.
    Outdated,
    /// Learnt since the offer/answer, in place of one of those.
    Successor,
    /// The source of early media. The conversation may come from another one.
    Early,
}

#[derive(Clone, Copy, Debug)]
struct Candidate {
    addr: SocketAddr,
    ident: Ident,
    since: Instant,
    count: u8,
}

/// The verdict on a packet's source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Judgement {
    /// The source is the endpoint.
    Accept,
    /// The source is the endpoint, and was latched by this packet.
    Latched,
    /// The source is on probation: the packet is not relayed.
    Probation,
    /// The source is not the endpoint.
    Stranger,
}

impl SideLatch {
    /// Sets what SDP says. Learning starts again if `relearn` is set or the address has changed.
    pub(crate) fn signal(&mut self, rtp: Option<SocketAddr>, mode: Mode, relearn: bool) {
        let restored = std::mem::take(&mut self.restored) && rtp.is_some();
        let moved = rtp != self.signalled && (relearn || !restored);
        let other_mode = self.mode.is_some_and(|known| known != mode);
        let incumbent = self.incumbent(moved).filter(|known| may_be(mode, rtp, known.addr));
        let is_repeated =
            matches!(&self.state, State::Learning(probation) if probation.has_begun());
        (self.signalled, self.mode) = (rtp, Some(mode));
        self.has_moved &= !moved;
        self.early = self.early.filter(|_| !moved && !relearn);
        self.state = match (std::mem::take(&mut self.state), rtp) {
            // A hold by c=0.0.0.0 keeps the learnt address, unless `relearn` is set.
            (state @ State::Latched { .. }, None) if !relearn => state,
            (_, None) => State::Closed,
            (state @ State::Learning(_), Some(_)) if !(moved || relearn || other_mode) => state,
            (state @ State::Latched { .. }, Some(_))
                if !(moved || relearn || other_mode) && incumbent.is_some() =>
            {
                state
            }
            (State::Closed | State::Learning(_) | State::Latched { .. }, Some(_)) => {
                let probation = Probation { incumbent, is_repeated, ..Probation::default() };
                State::Learning(Box::new(probation))
            }
        };
    }

    /// Sets whether the endpoint sends media, after each offer/answer. If it does not, the next keepalive
    /// may show a new NAT binding. Learning from media does not start again then, because a third party
    /// would have no rival.
    pub(crate) fn set_sending(&mut self, sends: bool) {
        self.direction =
            if sends { Direction::Sends } else { Direction::Silent { may_have_moved: true } };
    }

    /// The call is answered, so the source of early media may give way to another one. If SDP or SIP has
    /// named its host, only the signalled address or that host may follow it: the callee may just be muted.
    pub(crate) fn answered(&mut self, proved: ProvedHosts) {
        let Some(addr) = self.learnt().filter(|_| self.signalled.is_some()) else { return };
        let is_heard = match &self.state {
            State::Learning(probation) => probation.sender().is_some(),
            State::Closed | State::Latched { .. } => true,
        };
        if is_heard {
            self.early = Some(addr);
            let incumbent = Some(Incumbent { addr, status: EndpointStatus::Early, heard: None });
            let host = Some(addr.ip());
            let is_named = proved.contains(&host) || self.signalled.map(|it| it.ip()) == host;
            let only_host = if is_named { host } else { None };
            let probation = Probation { incumbent, only_host, ..Probation::default() };
            self.state = State::Learning(Box::new(probation));
        }
    }

    /// The present endpoint, as the incumbent after the next offer/answer.
    fn incumbent(&self, moved: bool) -> Option<Incumbent> {
        let signalled = self.signalled.filter(|_| self.mode != Some(Mode::Exact));
        let (addr, status) = match (&self.state, self.learnt()) {
            // Without a former address, as after a takeover, there is no change of port.
            (_, learnt) if moved => (learnt.unwrap_or(signalled?), EndpointStatus::Outdated),
            (_, Some(learnt)) => (learnt, EndpointStatus::Kept),
            (State::Learning(probation), None) => return probation.incumbent,
            (State::Closed | State::Latched { .. }, None) => return None,
        };
        Some(Incumbent { addr, status, heard: None })
    }

    /// Restores the source that another node had latched. The next [`SideLatch::signal`] keeps it
    /// unless `relearn` is set.
    pub(crate) fn restore(&mut self, addr: SocketAddr) {
        self.state = State::Latched { addr };
        self.restored = true;
    }

    /// Judges the source of a packet with a valid header. `usable` says whether an address may be
    /// latched.
    pub(crate) fn packet(
        &mut self,
        now: Instant,
        src: SocketAddr,
        ident: Ident,
        config: &Learning,
        usable: impl Fn(SocketAddr) -> bool,
    ) -> Judgement {
        let from_signalled = self.signalled == Some(src);
        if from_signalled && self.trusts_sdp() && !matches!(self.state, State::Closed) {
            self.confirm();
            return Judgement::Accept;
        }
        let is_replaced = |known| known != src && Some(known) != self.signalled;
        if self.early == Some(src) && self.learnt().is_some_and(is_replaced) {
            return self.latch(src);
        }
        let by_host = self.is_signalled_host(src);
        let mode = self.mode.unwrap_or(Mode::Off);
        match &mut self.state {
            State::Closed => Judgement::Stranger,
            State::Latched { addr } if *addr == src => Judgement::Accept,
            // The gateway sends from two ports.
            State::Latched { addr } if from_signalled && addr.ip() == src.ip() => Judgement::Accept,
            // A private address in SDP is easy to guess and to forge.
            State::Latched { .. } if from_signalled && mode == Mode::Force => Judgement::Accept,
            // The address in SDP replaces a learnt source, such as a media server that played music.
            State::Latched { .. } if from_signalled => self.latch(src),
            State::Latched { .. } => Judgement::Stranger,
            State::Learning(probation) => {
                let early =
                    probation.incumbent.filter(|known| known.status == EndpointStatus::Early);
                let may_be_ringback = early.is_some_and(|known| known.addr == src);
                if from_signalled && !may_be_ringback && (mode == Mode::Auto || early.is_some()) {
                    return self.latch(src);
                }
                if let Some(known) = probation.incumbent.as_mut().filter(|known| known.addr == src)
                {
                    // Without NAT, a peer that changes its port says so in SDP.
                    let has_stayed = (from_signalled && !may_be_ringback)
                        || (by_host && known.status == EndpointStatus::Kept);
                    let has_lasted = known.hear(now) >= config.window;
                    return if has_stayed || has_lasted {
                        self.latch(src)
                    } else {
                        Judgement::Accept
                    };
                }
                let rival = probation.incumbent.filter(|_| !from_signalled);
                let is_excluded = !from_signalled && probation.excludes(src, self.direction);
                if is_excluded || !usable(src) || !may_be(mode, self.signalled, src) {
                    return Judgement::Stranger;
                }
                let waits = early.is_some() || (mode == Mode::Auto && !by_host);
                let grace = if waits { config.grace } else { Duration::ZERO };
                if !probation.is_consistent(now, src, ident, config, grace) {
                    return Judgement::Probation;
                }
                if rival.is_some_and(|known| known.was_heard_within(now, config.grace)) {
                    return Judgement::Probation;
                }
                let may_leave = rival.is_some() || (probation.is_repeated && !from_signalled);
                if may_leave && !config.window.is_zero() {
                    probation.succeed(now, src);
                    return Judgement::Latched;
                }
                self.latch(src)
            }
        }
    }

    /// Takes a keepalive from the IP address of the SIP peer: STUN, RTCP or any other datagram that is not media
    /// (RFC 6263 §4). An endpoint that only receives opens its NAT with these. Returns whether it was learnt.
    pub(crate) fn keepalive(&mut self, now: Instant, src: SocketAddr) -> bool {
        if self.trusts_sdp() || self.is_signalled_host(src) {
            return false;
        }
        let may_have_moved = self.direction == Direction::Silent { may_have_moved: true };
        if may_have_moved {
            self.direction = Direction::Silent { may_have_moved: false };
        }
        // An endpoint that has latched by its media keeps its stream during a hold.
        let State::Learning(probation) = &mut self.state else { return false };
        let former = probation.keepalive;
        let is_taken = !may_have_moved
            && former.is_some_and(|(addr, at)| addr != src && now < at + KEEPALIVE_LOST);
        if is_taken || probation.sender().is_some() {
            return false;
        }
        probation.keepalive = Some((src, now));
        former.is_none_or(|(addr, _)| addr != src)
    }

    /// Forgets the source of keepalives, because the side has another peer now.
    pub(crate) fn forget_keepalive(&mut self) {
        if let State::Learning(probation) = &mut self.state {
            probation.keepalive = None;
        }
    }

    /// Whether `src` would become the endpoint if SRTP proved it, although learning refuses it.
    pub(crate) fn may_move_to(&self, src: SocketAddr, usable: impl Fn(SocketAddr) -> bool) -> bool {
        let is_other = match &self.state {
            State::Closed => false,
            State::Learning(probation) => probation.excludes(src, self.direction),
            State::Latched { addr } => *addr != src,
        };
        is_other && may_be(self.mode.unwrap_or(Mode::Off), self.signalled, src) && usable(src)
    }

    /// The endpoint has sent the newest packet of its SRTP source from `src`.
    pub(crate) fn move_to(&mut self, src: SocketAddr) {
        // An endpoint that has received where it sent from does so at its new address too.
        self.has_moved = !self.trusts_sdp() && self.destination() == self.learnt();
        self.early = None;
        self.state = State::Latched { addr: src };
    }

    /// Whether a packet from `src` may be accepted, now or after learning.
    pub(crate) fn may_accept(&self, src: SocketAddr, usable: impl Fn(SocketAddr) -> bool) -> bool {
        match &self.state {
            State::Closed => false,
            State::Learning(probation) => {
                let is_incumbent = probation.incumbent.is_some_and(|known| known.addr == src);
                let known = self.signalled == Some(src) || is_incumbent;
                let mode = self.mode.unwrap_or(Mode::Off);
                known || (usable(src) && may_be(mode, self.signalled, src))
            }
            State::Latched { addr } => *addr == src || self.signalled == Some(src),
        }
    }

    /// The signalled address has sent media. If SDP is trusted, no other port is learnt any more.
    pub(crate) fn confirm(&mut self) {
        if let (State::Learning(_), Some(addr), true) =
            (&self.state, self.signalled, self.trusts_sdp())
        {
            self.state = State::Latched { addr };
        }
    }

    /// Whether `src` is the endpoint. Never latches anything, for RTCP with rtcp-mux.
    pub(crate) fn is_endpoint(&self, src: SocketAddr) -> bool {
        let signalled = self.signalled == Some(src);
        match &self.state {
            State::Closed => false,
            State::Learning(probation) => {
                let is_early =
                    |known: Incumbent| known.status == EndpointStatus::Early && known.addr == src;
                (signalled && self.trusts_sdp())
                    || probation.sender().or(probation.keepalive.map(|(addr, _)| addr)) == Some(src)
                    || probation.incumbent.is_some_and(is_early)
            }
            State::Latched { addr } => *addr == src || signalled,
        }
    }

    /// Whether `src` is the signalled or the learnt address.
    pub(crate) fn is_known(&self, src: SocketAddr) -> bool {
        self.signalled == Some(src) || self.learnt() == Some(src)
    }

    /// The destination for media to this side; `None` if nothing may be sent yet.
    pub(crate) fn destination(&self) -> Option<SocketAddr> {
        match (&self.state, self.mode, self.learnt()) {
            (State::Closed, _, _) => None,
            (_, Some(Mode::Force | Mode::ForceOwnHost), Some(addr)) => Some(addr),
            (_, _, Some(addr)) if self.has_moved => Some(addr),
            (State::Learning(probation), Some(Mode::Force), None) => probation.sender(),
            // If the learnt host is the signalled one, the peer listens on the signalled port.
            (_, _, Some(addr)) if !self.trusts_sdp() && !self.is_signalled_host(addr) => Some(addr),
            (_, _, learnt) => self.signalled.or(learnt),
        }
    }

    /// The address learnt from packets, if any.
    pub(crate) fn learnt(&self) -> Option<SocketAddr> {
        match &self.state {
            _ if self.mode == Some(Mode::Exact) => None,
            State::Closed => None,
            State::Learning(probation) => {
                let keepalive = probation.keepalive.filter(|_| probation.sender().is_none());
                let known = probation.incumbent.filter(|it| it.status != EndpointStatus::Outdated);
                keepalive.map(|(addr, _)| addr).or(known.map(|known| known.addr))
            }
            State::Latched { addr } => Some(*addr),
        }
    }

    /// The source that a kernel flow may match. Packets of other sources still reach userspace.
    pub(crate) fn settled(&self) -> Option<SocketAddr> {
        match &self.state {
            State::Closed => None,
            State::Learning(_) => self.signalled.filter(|_| self.trusts_sdp()),
            State::Latched { addr } => Some(*addr),
        }
    }

    /// Whether the signalled address is accepted without learning.
    fn trusts_sdp(&self) -> bool {
        matches!(self.mode, Some(Mode::Off | Mode::Exact))
    }

    /// Whether `addr` has the signalled host, in modes that use the signalled address.
    fn is_signalled_host(&self, addr: SocketAddr) -> bool {
        !self.mode.is_some_and(Mode::is_forced)
            && self.signalled.is_some_and(|s| s.ip() == addr.ip())
    }

    fn latch(&mut self, addr: SocketAddr) -> Judgement {
        self.state = State::Latched { addr };
        Judgement::Latched
    }
}

/// Whether `addr` may become the endpoint.
fn may_be(mode: Mode, signalled: Option<SocketAddr>, addr: SocketAddr) -> bool {
    match mode {
        Mode::Auto | Mode::Force | Mode::ForceOwnHost => true,
        Mode::Off => signalled.is_some_and(|s| s.ip() == addr.ip()),
        Mode::Exact => false,
    }
}

impl Incumbent {
    /// Notes a packet. Returns the time since the first one.
    fn hear(&mut self, now: Instant) -> Duration {
        let first = self.heard.map_or(now, |(first, _)| first);
        self.heard = Some((first, now));
        now.saturating_duration_since(first)
    }

    fn was_heard_within(self, now: Instant, time: Duration) -> bool {
        self.heard.is_some_and(|(_, latest)| now < latest + time)
    }

    /// Whether `src` cannot take its place. An endpoint that has sent under the SDP in force can only
    /// have got another port of its NAT.
    fn excludes(self, src: SocketAddr) -> bool {
        let is_current = matches!(self.status, EndpointStatus::Kept | EndpointStatus::Successor);
        is_current && self.heard.is_some() && src.ip() != self.addr.ip()
    }
}

impl Probation {
    /// Whether a source has sent.
    fn has_begun(&self) -> bool {
        self.is_repeated || !self.candidates.is_empty()
    }

    /// Whether media from `src` is not learnt, because the endpoint is known to be on another host.
    fn excludes(&self, src: SocketAddr, direction: Direction) -> bool {
        let is_other = |host: IpAddr| host != src.ip();
        // An endpoint that sends no media stays on probation for the whole call.
        let is_silent = direction != Direction::Sends;
        self.incumbent.is_some_and(|known| known.excludes(src))
            || self.only_host.is_some_and(is_other)
            || (is_silent && self.keepalive.is_some_and(|(addr, _)| is_other(addr.ip())))
    }

    /// Makes a consistent source the incumbent.
    fn succeed(&mut self, now: Instant, addr: SocketAddr) {
        self.incumbent =
            Some(Incumbent { addr, status: EndpointStatus::Successor, heard: Some((now, now)) });
        self.candidates.clear();
    }

    /// The incumbent, if it has sent since the offer/answer.
    fn sender(&self) -> Option<SocketAddr> {
        self.incumbent.filter(|known| known.heard.is_some()).map(|known| known.addr)
    }

    /// Counts a packet of a candidate. Returns whether it is consistent and the grace period is over.
    fn is_consistent(
        &mut self,
        now: Instant,
        src: SocketAddr,
        ident: Ident,
        config: &Learning,
        grace: Duration,
    ) -> bool {
        let fresh = Candidate { addr: src, ident, since: now, count: 1 };
        let known = self.candidates.iter().position(|candidate| candidate.addr == src);
        let candidate = match known.and_then(|at| self.candidates.get_mut(at)) {
            Some(candidate) => {
                if follows(candidate.ident, ident) {
                    candidate.ident = ident;
                    candidate.count = candidate.count.saturating_add(1);
                } else if !follows(ident, candidate.ident) {
                    // A packet that is only out of order keeps the count. Any other resets it.
                    *candidate = fresh;
                }
                *candidate
            }
            None => {
                self.admit(fresh);
                fresh
            }
        };
        let needed = if ident.is_some() { config.packets } else { RAW_PACKETS };
        let waited = now.saturating_duration_since(candidate.since) >= grace;
        candidate.count >= needed && waited
    }

    /// Adds a candidate. If there is no space, it replaces the oldest of those with the fewest
    /// packets.
    fn admit(&mut self, fresh: Candidate) {
        if self.candidates.len() >= CANDIDATES {
            let least = self.candidates.iter().enumerate().min_by_key(|(_, c)| (c.count, c.since));
            if let Some((at, _)) = least {
                self.candidates.remove(at);
            }
        }
        self.candidates.push(fresh);
    }
}

/// Whether a packet continues its source: same SSRC and a slightly higher sequence number.
fn follows(last: Ident, next: Ident) -> bool {
    match (last, next) {
        (None, None) => true,
        (Some((ssrc, seq)), Some((next_ssrc, next_seq))) => {
            ssrc == next_ssrc && (1..MAX_ADVANCE).contains(&next_seq.wrapping_sub(seq))
        }
        (None, Some(_)) | (Some(_), None) => false,
    }
}

#[cfg(test)]
#[path = "latch_tests.rs"]
mod tests;
