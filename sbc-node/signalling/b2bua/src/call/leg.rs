//! A leg of a call: the dialog with one side, the path to its peer, and the SDP exchanged.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use super::negotiation::Negotiation;
use crate::contract::{CdrLeg, MovedDialog, ScreenedAs};
use crate::invite_dialog::{DialogState, InviteDialog, earlier};
use crate::media::Side;
use crate::net::{ConnId, Flow, InterfaceId, Target, Transport};
use crate::routing::{MediaSecurity, Trunk};
use crate::sdp::{Direction, first_address};
use crate::sip::{Message, Method};
use crate::user_id::UserId;

/// The capabilities that the far end of a leg has announced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Peer {
    /// Bits of [`method_bit`]; 0 when it never sent an Allow.
    pub(crate) allow: u32,
    pub(crate) rel100: bool,
    pub(crate) timer: bool,
    pub(crate) replaces: bool,
    /// The peer is recording-aware: it wants recording indications (RFC 7866 §6.3).
    pub(crate) record_aware: bool,
    /// The peer accepts another From in our requests (RFC 4916).
    pub(crate) from_change: bool,
    pub(crate) preconditions: PeerPreconditions,
    /// Its last request by P-Early-Media.
    pub(crate) early_media: Option<Direction>,
    /// The peer has rejected our INFO with a key frame request. After a takeover it is asked once more.
    pub(crate) refuses_key_frame_info: bool,
}

/// The knowledge of a peer's preconditions (RFC 3312).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PeerPreconditions {
    /// Those of the other side pass as they are.
    #[default]
    Unknown,
    /// The peer gets none.
    Lacking,
    /// The peer expects them, so the SBC writes them if the other side does not.
    Expected,
    /// Like `Expected`, and the peer has reserved the resources for its audio.
    Met,
}

impl PeerPreconditions {
    /// In the order of their numbers in [`Peer::bits`].
    const ALL: [Self; 4] = [Self::Unknown, Self::Lacking, Self::Expected, Self::Met];

    pub(crate) fn are_expected(self) -> bool {
        matches!(self, Self::Expected | Self::Met)
    }
}

impl Peer {
    /// The flags as a number, for the replicated call.
    pub(crate) fn bits(&self) -> u32 {
        u32::from(self.rel100)
            | u32::from(self.timer) << 1
            | u32::from(self.replaces) << 2
            | u32::from(self.record_aware) << 3
            | u32::from(self.from_change) << 4
            | (self.preconditions as u32) << 5
            | self.early_media.map_or(0, |direction| {
                4 | u32::from(direction.sends()) << 1 | u32::from(direction.receives())
            }) << 16
    }

    pub(crate) fn from_bits(allow: u32, bits: u32) -> Self {
        Peer {
            allow,
            rel100: bits & 1 != 0,
            timer: bits & 2 != 0,
            replaces: bits & 4 != 0,
            record_aware: bits & 8 != 0,
            from_change: bits & 16 != 0,
            refuses_key_frame_info: false,
            preconditions: PeerPreconditions::ALL[(bits >> 5 & 3) as usize],
            early_media: (bits >> 16 & 4 != 0)
                .then(|| Direction::new(bits >> 16 & 2 != 0, bits >> 16 & 1 != 0)),
        }
    }
}

/// The bit of a method in [`Peer::allow`].
pub(crate) fn method_bit(method: &Method) -> u32 {
    Method::KNOWN.iter().position(|m| m == method).map_or(0, |at| 1 << at)
}

/// The path by which requests of a leg reach its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerPath {
    pub(crate) interface: InterfaceId,
    pub(crate) target: Target,
    /// The connection or source address of the peer's last message, if requests go back to it.
    pub(crate) flow: Option<Flow>,
    /// The host at the far end of a lost connection: see `rebind.rs`.
    pub(crate) lost: Option<IpAddr>,
}

/// One side of a call.
#[derive(Clone, Debug)]
pub(crate) struct Leg {
    pub(crate) trunk: Arc<Trunk>,
    /// The registered user at the far end; `None` for the peer of a trunk.
    pub(crate) user: Option<UserId>,
    /// The peer was admitted for an emergency call by its IP address alone, so it may cause no other call.
    pub(crate) is_unproven: bool,
    /// If set, `dialog.remote` has a number that no other party may see: use [`Leg::presented_name`].
    pub(crate) screened_as: Option<ScreenedAs>,
    pub(crate) dialog: InviteDialog,
    /// Changes only by [`Leg::move_to`].
    pub(crate) hop: PeerPath,
    /// The leg began with TLS, so our Contact has never named another transport to its peer.
    pub(crate) began_secure: bool,
    pub(crate) peer: Peer,
    pub(crate) recovery: FlowRecovery,
    pub(crate) sdp: Negotiation,
    /// The call was taken over and the peer does not know our addresses yet.
    pub(crate) moved: bool,
    /// The address that the leg's first request went to or came from; `None` after a takeover.
    pub(crate) origin: Option<IpAddr>,
    /// The address group of the leg's media: the call's group, or the leg's own if the caller's
    /// address does not float.
    pub(crate) group: u32,
    /// The media encryption that this peer demands, unlike other peers of its trunk.
    pub(crate) media_security: Option<MediaSecurity>,
    /// Leads the peer's requests to this shard, if our tag has the hint of another call.
    pub(crate) detour: Option<Arc<MovedDialog>>,
    /// `None` unless the leg has come into its call by a transfer.
    pub(crate) history: Option<Box<crate::contract::LegHistory>>,
}

/// The search for a new flow to a peer whose connection is lost.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FlowRecovery {
    pub(crate) attempts: u8,
    pub(crate) search_at: Option<Instant>,
    /// Our BYE waits for the new flow, or for the first ACK.
    pub(crate) holds_bye: bool,
    /// Our BYE has been held at least once. Since then `attempts` counts the searches for its flow.
    pub(crate) has_held_bye: bool,
    /// The CSeq of the peer's last request since a takeover; 0 before the first, and `None` without a takeover.
    pub(crate) last_seq: Option<u32>,
}

impl Leg {
    /// Takes another path, unless that would lose TLS or the transport of the trunk. Returns whether it did.
    /// Every change of the path of a dialog passes here, whichever message or DNS record has named the new one.
    pub(crate) fn move_to(&mut self, next: PeerPath) -> bool {
        let to = next.target.transport;
        let keeps_trunk = to.is_secure() || self.fixed_transport().is_none_or(|fixed| fixed == to);
        let is_allowed = keeps_trunk && self.hop.target.transport.may_change_to(to);
        if is_allowed {
            self.hop = next;
        }
        is_allowed
    }

    /// TCP or SCTP, if the leg has it and its trunk names it for all peers.
    pub(crate) fn fixed_transport(&self) -> Option<Transport> {
        let now = self.hop.target.transport;
        if !matches!(now, Transport::Tcp | Transport::Sctp) {
            return None;
        }
        let peers = &self.trunk.config.peers;
        let is_named = !peers.is_empty() && peers.iter().all(|peer| peer.transport == Some(now));
        (is_named && !self.trunk.config.users).then_some(now)
    }

    /// Notes a request over a connection, and says whether it has come before: to this node, or, if it has
    /// outlived its connection, to any. Its transaction has ended with its response.
    pub(crate) fn is_repeated(&mut self, flow: &Flow, seq: u32) -> bool {
        if !flow.transport.is_reliable() {
            return false;
        }
        let Some(last_seq) = self.recovery.last_seq.as_mut() else { return false };
        let is_known = flow.conn.is_none() && self.dialog.remote_seq == Some(seq);
        let is_last = *last_seq == seq;
        *last_seq = seq.max(*last_seq);
        (is_last || is_known) && seq > 0
    }

    /// A leg with the peer of a trunk, of which nothing else is known yet.
    pub(crate) fn new(trunk: Arc<Trunk>, dialog: impl Into<InviteDialog>, hop: PeerPath) -> Leg {
        Leg {
            trunk,
            user: None,
            dialog: dialog.into(),
            hop,
            began_secure: hop.target.transport.is_secure(),
            peer: Peer::default(),
            recovery: FlowRecovery::default(),
            sdp: Default::default(),
            moved: false,
            origin: Some(hop.target.addr.ip()),
            group: 0,
            media_security: None,
            history: None,
            is_unproven: false,
            screened_as: None,
            detour: None,
        }
    }

    /// The terms that the leg has brought from an earlier call, in which the SBC called it on a trunk.
    pub(crate) fn outbound(&self) -> Option<&crate::contract::OutboundLeg> {
        self.history.as_ref()?.outbound.as_ref()
    }

    /// Whether the peer is, or was, reached by a connection that it opened.
    pub(crate) fn by_connection(&self) -> bool {
        self.hop.lost.is_some() || self.connection().is_some()
    }

    /// The peer's connection by which requests are sent.
    pub(crate) fn connection(&self) -> Option<ConnId> {
        self.hop.flow?.conn
    }

    /// Whether the leg has taken a new connection since it sent a request by `former`. The failure of
    /// that request then says nothing about the new one.
    pub(crate) fn is_rebound_since(&self, former: Option<ConnId>) -> bool {
        self.connection().is_some_and(|conn| Some(conn) != former)
    }

    /// The time at which the dialog or the search for a flow has something to do.
    pub(crate) fn deadline(&self, state: DialogState) -> Option<Instant> {
        earlier(self.dialog.deadline(state), self.recovery.search_at)
    }

    /// Whether the leg keeps a call that has ended: for an ACK, or for its BYE.
    pub(crate) fn is_busy(&self) -> bool {
        self.dialog.awaits_ack() || self.recovery.holds_bye
    }

    /// See [`InviteDialog::refreshed_by_us`].
    pub(crate) fn refreshed_by_us(&mut self, ok: &Message, now: Instant) {
        self.dialog.refreshed_by_us(&self.trunk.config.session_timer, ok, now);
    }

    /// See [`InviteDialog::refreshed_by_peer`].
    pub(crate) fn refreshed_by_peer(&mut self, request: &Message, now: Instant) {
        let policy = &self.trunk.config.session_timer;
        self.dialog.refreshed_by_peer(policy, request, self.peer.timer, now);
    }
}

/// The index of a side in a pair.
pub(crate) fn slot(side: Side) -> usize {
    match side {
        Side::A => 0,
        Side::B => 1,
    }
}

impl From<&Leg> for CdrLeg {
    fn from(leg: &Leg) -> Self {
        CdrLeg {
            trunk: leg.trunk.config.name.clone(),
            call_id: str::to_owned(&leg.dialog.call_id),
            local_tag: str::to_owned(&leg.dialog.local_tag),
            remote_tag: str::to_owned(&leg.dialog.remote_tag),
            peer: Some(leg.hop.target.addr),
            media: leg.sdp.remote().and_then(|sdp| first_address(sdp)),
            our_media: leg.sdp.local().and_then(|sdp| first_address(sdp)),
            repeated_answers: leg.dialog.repeated_acks(),
        }
    }
}

/// Whether a leg's peer listed a method in Allow, and its trunk does not rule it out.
pub(crate) fn allows(leg: &Leg, method: &Method) -> bool {
    leg.peer.allow & method_bit(method) != 0 && !(*method == Method::Update && leg.sdp.is_fixed())
}
