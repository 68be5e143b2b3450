//! The interface between a call and its features: recording, BLF, media services and replication.
//!
//! A feature keeps its own state and reads the call through [`CallView`]. To change the call, it
//! returns [`FeatureCommand`]s, which `calls/follow_up.rs` carries out.

use std::sync::Arc;
use std::time::Duration;

use super::call::{
    Awaited, CallKey, CallRecording, ConnectedIdentity, DialogRef, Exchanges, Facts, Leg, Phase,
    Recipient, Setup, Taps, slot, swap_in_message,
};
use super::env::Cx;
use super::offer_answer::Media;
use crate::call_id::CallId;
use crate::contract::{
    AgentAssignment, EndCause, EndedBy, QueueOutcome, RecordingState, ScreenedAs,
};
use crate::ids::ShardHint;
use crate::media::{Digit, Encryption, Side};
use crate::net::InterfaceId;
use crate::routing::Trunk;
use crate::sip::{Message, Method};
use crate::user_id::UserId;

/// A call, for reading only.
#[derive(Clone, Copy)]
pub struct CallView<'a> {
    pub(crate) key: CallKey,
    pub(crate) hint: ShardHint,
    pub(crate) phase: &'a Phase,
    pub(crate) a: &'a Leg,
    pub(crate) media: &'a Media,
    pub(crate) recordings: &'a CallRecording,
    pub(crate) exchanges: &'a Exchanges,
    pub(crate) identities: &'a [ConnectedIdentity; 2],
    pub(crate) facts: &'a Facts,
}

/// The calls of a shard, for reading only.
pub trait CallViews {
    fn len(&self) -> usize;

    fn is_empty(&self) -> bool {
        self.len() == 0
    }
    fn iter(&self) -> impl Iterator<Item = CallView<'_>>;
    fn get(&self, key: CallKey) -> Option<CallView<'_>>;
    fn key_of(&self, id: CallId) -> Option<CallKey>;
}

/// The progress of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// No callee has answered.
    Calling,
    /// A callee has answered, and the caller does not know yet.
    Answering,
    Up,
    Ending,
}

/// A change that a feature wants made to its call.
#[derive(Debug)]
pub(crate) enum FeatureCommand {
    /// The relay shall copy the audio to these destinations, or to none.
    Tap(Option<Box<Taps>>),
    /// Recording-aware sides shall know this state (RFC 7866 §7.1.2).
    Indicate(RecordingState),
    /// The answer that has waited for the recording may go to the caller.
    ReleaseAnswer,
    /// The required recording has no destination, so the call is refused or ended.
    EndUnrecorded,
    /// The feature has a change that the next node must know.
    Replicate,
    /// A re-INVITE to a recorder waits for a commit of the call.
    Commit,
    SendInfo {
        to: Side,
        digit: Digit,
    },

    /// The announcement before a refusal is over.
    Refuse,
    /// The call ends by the BYE of this side, which has waited for DTMF.
    HangUp {
        side: Side,
        bye: Message,
        at_ms: u64,
    },
}

/// An INVITE of the SBC that has no final response yet, or that waits for its phone to wake.
pub(crate) struct Invitation<'a> {
    pub(crate) leg: &'a Leg,
    /// Its first early dialog, and the tag by which the caller knows that dialog.
    pub(crate) early: Option<(&'a Leg, &'a Arc<str>)>,
}

impl<'a> CallView<'a> {
    pub(crate) fn progress(self) -> Progress {
        match self.phase {
            Phase::Setup(_) if self.phase.b().is_none() => Progress::Calling,
            Phase::Setup(_) => Progress::Answering,
            Phase::Up(_) => Progress::Up,
            Phase::Ending(_) => Progress::Ending,
        }
    }

    /// The leg of a side; leg B exists only after a callee has answered.
    pub(crate) fn leg(self, side: Side) -> Option<&'a Leg> {
        if side == Side::A { Some(self.a) } else { self.phase.b() }
    }

    /// The leg of a side. Before the answer, leg B is that of early dialog n.
    pub(crate) fn leg_at(self, side: Side, fork: u8) -> Option<&'a Leg> {
        if side == Side::A { Some(self.a) } else { self.phase.b_at(fork) }
    }

    /// Leg B, or before the answer the early dialog that the caller hears.
    pub(crate) fn callee(self) -> Option<&'a Leg> {
        self.phase.b_at(self.media.fork())
    }

    pub(crate) fn identity(self, side: Side) -> &'a ConnectedIdentity {
        &self.identities[slot(side)]
    }

    /// Whether a side withholds its identity (RFC 3323).
    pub(crate) fn is_private(self, side: Side) -> bool {
        self.leg(side).is_some_and(|leg| leg.screened_as == Some(ScreenedAs::Withheld))
            || self.identity(side).is_private(self.leg(side.other()))
    }

    /// The receiver of a message that we send on a leg.
    pub(crate) fn recipient(self, side: Side) -> Recipient<'a> {
        match self.leg(side) {
            Some(leg) => Recipient::leg(leg),
            None => self.trunk(side).map(Recipient::trunk).unwrap_or_default(),
        }
    }

    /// The trunk of a leg; for leg B during set-up, that of the current target.
    pub(crate) fn trunk(self, side: Side) -> Option<&'a Trunk> {
        if let Some(leg) = self.leg(side) {
            return Some(&leg.trunk);
        }
        let Phase::Setup(setup) = self.phase else { return None };
        setup.current_hop().map(|hop| &*hop.trunk)
    }

    /// Applies the rules of a side's trunk to its message, and gives its `m=` lines the call's order.
    pub(crate) fn receive(self, cx: &mut Cx<'_>, side: Side, message: &mut Message) {
        if let Some(trunk) = self.trunk(side) {
            cx.apply_inbound_rules(trunk, message);
        }
        if let Some(positions) = self.leg(side).and_then(|leg| leg.sdp.history().swapped_lines)
            && let Some(swapped) = swap_in_message(message, positions)
        {
            *message = swapped;
        }
    }

    /// Whether a cloud may have kept the call's packets from this node in the last `time`.
    pub(crate) fn was_undelivered(self, cx: &Cx<'_>, time: Duration) -> bool {
        let mut legs = self.phase.b().into_iter().chain([self.a]);
        legs.any(|leg| cx.env.config.elsewhere.was_undelivered(leg.group, cx.now, time))
    }

    /// Whether a cloud may be the reason why a transaction of the call has timed out.
    pub(crate) fn excuses_silence(self, cx: &Cx<'_>) -> bool {
        self.was_undelivered(cx, cx.env.txn.config().timers.f)
    }

    /// Whether another node may carry on this call, which has ended here, from its record.
    pub(crate) fn may_have_moved(self, cx: &Cx<'_>) -> bool {
        let has_left =
            matches!(self.facts.ended_by(), None | Some(EndedBy::Sbc(EndCause::AddressMoved)));
        has_left || cx.env.node.lacks_majority()
    }

    /// The encryption of each stream on both legs; empty until a callee has answered.
    pub(crate) fn encryptions(self) -> Vec<[Encryption; 2]> {
        self.media.encryptions(self.a, self.phase.b())
    }

    /// Whether an offer inside the dialog is open, so that the SDPs of the legs are not in force.
    pub(crate) fn has_open_offer(self) -> bool {
        self.media.is_renegotiating()
    }

    /// Whether an INFO to a side has no final response yet.
    pub(crate) fn has_open_info(self, to: Side) -> bool {
        self.exchanges
            .iter()
            .any(|exchange| exchange.to == to && *exchange.request.method() == Method::Info)
    }

    /// The leg to the queue or park slot in which side A waits. Its user is that queue.
    pub(crate) fn waiting_room(self) -> Option<&'a Leg> {
        self.phase.up().map(|up| &*up.b).filter(|b| b.trunk.config.is_waiting_room())
    }

    /// The name of the caller that waits. An attended transfer changes it.
    pub(crate) fn waiting_name(self) -> Option<&'a str> {
        let room = self.waiting_room()?;
        Some(self.identity(Side::A).shown.as_deref().unwrap_or(&room.dialog.local))
    }

    /// The beginning of the caller's wait, which may have been that of its transferor.
    pub(crate) fn waits_since_ms(self) -> Option<u64> {
        Some(self.facts.billing().queue.as_ref()?.since_ms(self.facts.answered_ms()?))
    }

    /// The key that an agent who has answered has yet to press.
    pub(crate) fn awaited_key(self) -> Option<char> {
        let Awaited::Acceptance(key) = self.setup()?.committing()?.awaits else { return None };
        Some(key)
    }

    /// Whether a queue or a park slot has made this call, to an agent or to the parker.
    pub(crate) fn is_offer(self) -> bool {
        self.facts.billing().is_offer()
    }

    /// The queue that the party on a side serves as an agent, in this call or since before a transfer.
    pub(crate) fn assignment(self, side: Side) -> Option<AgentAssignment> {
        let own = self.facts.billing().queue.as_ref().and_then(|entry| {
            let agent = match (entry.outcome, side) {
                (QueueOutcome::Offer, Side::B) | (QueueOutcome::CalledBack, Side::A) => {
                    entry.agent.clone()?
                }
                _ => return None,
            };
            Some(AgentAssignment { queue: entry.queue.clone(), agent })
        });
        own.or_else(|| self.leg(side)?.history.as_ref()?.assignment.clone())
    }

    /// The ring group whose members are being called.
    pub(crate) fn ring_group(self) -> Option<&'a UserId> {
        let group = self.setup()?.search.redirections.group()?;
        if self.is_offer() { None } else { Some(group) }
    }

    /// Whether the SBC is carrying out a transfer for a side.
    pub(crate) fn is_transferring(self) -> bool {
        self.phase.transfer().is_some()
    }

    /// Whether the call began before `until_ms` and has a leg on an interface, or may yet get one.
    pub fn uses(self, interface: InterfaceId, until_ms: u64) -> bool {
        let on = |leg: &Leg| leg.hop.interface == interface;
        let may_get_one = self.progress() == Progress::Calling;
        let has_one = on(self.a) || self.leg(Side::B).is_some_and(on);
        self.facts.started_ms() <= until_ms && (has_one || may_get_one)
    }

    /// Whether nothing is left to wait for and the call can be forgotten.
    pub(crate) fn is_over(self) -> bool {
        match self.phase {
            Phase::Setup(_) | Phase::Up(_) => false,
            Phase::Ending(ending) => {
                self.exchanges.is_empty()
                    && self.exchanges.bye_answer.is_none()
                    && self.phase.unconfirmed_transfer().is_none()
                    && !self.a.is_busy()
                    && !ending.b.as_deref().is_some_and(Leg::is_busy)
            }
        }
    }

    /// Whether the call has a dialog with these identifiers.
    pub(crate) fn has_dialog(self, dialog: &DialogRef, call_id: &str, remote_tag: &str) -> bool {
        match (dialog.side, self.phase) {
            (Side::A, _) => self.a.dialog.is(call_id, remote_tag),
            (Side::B, Phase::Setup(setup)) => {
                let forks = setup.forks();
                let answered = setup.committing().map(|committing| &committing.b);
                forks.map(|f| &f.leg).chain(answered).any(|l| l.dialog.is(call_id, remote_tag))
            }
            (Side::B, Phase::Up(_) | Phase::Ending(_)) => {
                self.phase.b().is_some_and(|b| b.dialog.is(call_id, remote_tag))
            }
        }
    }

    /// `None` if the caller has its final response.
    pub(crate) fn setup(self) -> Option<&'a Setup> {
        match self.phase {
            Phase::Setup(setup) => Some(setup),
            Phase::Up(_) | Phase::Ending(_) => None,
        }
    }

    /// Whether this is an emergency call that is being set up.
    pub(crate) fn is_emergency(self) -> bool {
        self.setup().is_some_and(|setup| setup.is_emergency())
    }

    /// Whether the call goes to the target of a transfer, and has no side A of its own yet.
    pub(crate) fn is_referred(self) -> bool {
        self.setup().is_some_and(|setup| setup.referred.is_some())
    }

    /// The Request-URI by which the call is being routed.
    pub(crate) fn request_uri(self) -> Option<&'a str> {
        self.setup().map(|setup| setup.invite().request_uri_str())
    }

    pub(crate) fn invitations(self) -> impl Iterator<Item = Invitation<'a>> {
        self.setup().into_iter().flat_map(|setup| {
            setup.attempts().filter_map(move |attempt| {
                let stand_in = attempt.stand_in.as_deref();
                let early = attempt.forks.first().map(|fork| (&*fork.leg, &fork.a_tag));
                let early = early.or(stand_in.map(|leg| (leg, &setup.a_tag)));
                Some(Invitation { leg: attempt.leg.as_deref().or(stand_in)?, early })
            })
        })
    }
}
