//! The phases of a call. Each owns the data that exists only while it lasts.

use std::sync::Arc;

use smallvec::SmallVec;

use super::key::DialogRef;
use super::leg::Leg;
use super::setup::Setup;
use super::transfer::{Joining, RelayedRefer, Transfer, TransferTarget};
use crate::contract::EndCause;
use crate::invite_dialog::{DialogState, OpenOffer};
use crate::media::Side;
use crate::sip::Message;
use crate::timer::TimerKey;

/// The phase of a call.
#[derive(Debug)]
pub(crate) enum Phase {
    /// The caller has no final response yet.
    Setup(Box<Setup>),
    /// Answered.
    Up(Box<Established>),
    /// Over for the peers; our own transactions are still running.
    Ending(Box<Ending>),
}

impl Phase {
    pub(crate) fn setup_mut(&mut self) -> Option<&mut Setup> {
        match self {
            Phase::Setup(setup) => Some(setup),
            Phase::Up(_) | Phase::Ending(_) => None,
        }
    }

    /// The state that the call has only while it is up.
    pub(crate) fn up(&self) -> Option<&Established> {
        match self {
            Phase::Up(up) => Some(up),
            Phase::Setup(_) | Phase::Ending(_) => None,
        }
    }

    pub(crate) fn up_mut(&mut self) -> Option<&mut Established> {
        match self {
            Phase::Up(up) => Some(up),
            Phase::Setup(_) | Phase::Ending(_) => None,
        }
    }

    /// Whether a side has hung up while its transfer goes on.
    pub(crate) fn has_left(&self, side: Side) -> bool {
        self.transfer().is_some_and(|t| t.has_left && t.by == side)
    }

    /// Whether a side cannot get requests in this call: it has hung up, or its leg is still in the call
    /// that will hand it over.
    pub(crate) fn is_absent(&self, side: Side) -> bool {
        let is_elsewhere =
            matches!(self, Phase::Setup(setup) if setup.referred.is_some()) && side == Side::A;
        is_elsewhere || self.has_left(side)
    }

    /// Adds the fork that a request belongs to. On leg A the tag has identified the fork already;
    /// on leg B it is found by the dialog ID.
    pub(crate) fn forked(&self, dialog: DialogRef, request: &Message) -> DialogRef {
        match (dialog.side, self) {
            (Side::B, Phase::Setup(setup)) => {
                let call_id = request.call_id().unwrap_or("");
                let tag = request.from_tag();
                let mut forks = setup.forks();
                let fork = forks.find(|f| f.leg.dialog.is(call_id, tag)).map_or(0, |f| f.number);
                DialogRef { fork, ..dialog }
            }
            // The caller's one dialog stands for the fork that it hears.
            (Side::A, Phase::Setup(setup)) if setup.has_one_dialog => {
                let heard = setup.forks().filter(|fork| fork.offer_answer.described).last();
                let fork = heard.or_else(|| setup.forks().next()).map_or(0, |fork| fork.number);
                DialogRef { fork, ..dialog }
            }
            (_, _) => dialog,
        }
    }

    /// Leg B once a fork has answered.
    pub(crate) fn b(&self) -> Option<&Leg> {
        match self {
            Phase::Setup(setup) => setup.committing().map(|committing| &*committing.b),
            Phase::Up(up) => Some(&up.b),
            Phase::Ending(ending) => ending.b.as_deref(),
        }
    }

    pub(crate) fn b_mut(&mut self) -> Option<&mut Leg> {
        match self {
            Phase::Setup(setup) => setup.committing_mut().map(|committing| &mut *committing.b),
            Phase::Up(up) => Some(&mut up.b),
            Phase::Ending(ending) => ending.b.as_deref_mut(),
        }
    }

    /// Leg B, or the leg of fork n while no fork has answered.
    pub(crate) fn b_at(&self, fork: u8) -> Option<&Leg> {
        match self {
            Phase::Setup(setup) => setup.leg(fork),
            Phase::Up(_) | Phase::Ending(_) => self.b(),
        }
    }

    pub(crate) fn b_at_mut(&mut self, fork: u8) -> Option<&mut Leg> {
        match self {
            Phase::Setup(setup) => setup.leg_mut(fork),
            Phase::Up(_) | Phase::Ending(_) => self.b_mut(),
        }
    }

    /// The state of the call's dialogs.
    pub(crate) fn dialog_state(&self) -> DialogState {
        match self {
            Phase::Setup(_) => DialogState::Early,
            Phase::Up(_) => DialogState::Confirmed,
            Phase::Ending(_) => DialogState::Terminated,
        }
    }

    /// The tag by which A knows the early dialog of a fork; `None` for any other dialog.
    pub(crate) fn early_tag(&self, side: Side, fork: u8) -> Option<Arc<str>> {
        let (Phase::Setup(setup), Side::A) = (self, side) else { return None };
        setup.fork(fork).map(|fork| fork.a_tag.clone())
    }

    /// Whether a request belongs to an early dialog that the caller has with the SBC alone.
    pub(crate) fn is_own_early_dialog(&self, request: &Message) -> bool {
        let Phase::Setup(setup) = self else { return false };
        // Once a target has answered, the dialog is no longer with the SBC alone.
        if setup.committing().is_some() {
            return false;
        }
        let tag = setup.own_dialog.as_deref();
        self.has_one_early_dialog() || (tag.is_some() && tag == request.to_tag())
    }

    /// Whether no target has answered a caller that gets one early dialog.
    pub(crate) fn has_one_early_dialog(&self) -> bool {
        matches!(self, Phase::Setup(setup) if setup.has_one_dialog && setup.committing().is_none())
    }

    /// The sender of the call's first INVITE or of its offer, as `side` sees it, if that keeps the
    /// side from sending another INVITE or, without `is_invite`, an UPDATE with an offer.
    pub(crate) fn open_invite(&self, side: Side, fork: u8, is_invite: bool) -> Option<OpenOffer> {
        let Phase::Setup(setup) = self else { return None };
        let of = |sender| if sender == side { OpenOffer::Theirs } else { OpenOffer::Ours };
        if is_invite {
            return Some(of(Side::A));
        }
        if setup.committing().is_some() {
            // The 2xx is held back. The session is settled once A has it.
            return Some(OpenOffer::Ours);
        }
        // An answer in an unreliable response suffices, because both sides act on it.
        let offer_answer = setup.fork(fork)?.offer_answer;
        match setup.offered {
            true => (!offer_answer.described).then(|| of(Side::A)),
            false => (!offer_answer.acknowledged).then(|| of(Side::B)),
        }
    }

    /// The transfer that the SBC carries out for a side of the call.
    pub(crate) fn transfer(&self) -> Option<&Transfer> {
        match self {
            Phase::Setup(_) => None,
            Phase::Up(up) => up.transfer.as_deref(),
            Phase::Ending(ending) => ending.transfer.as_deref(),
        }
    }

    /// The transfer that has ended the call, while the transferor does not know it.
    pub(crate) fn unconfirmed_transfer(&self) -> Option<&Transfer> {
        self.transfer().filter(|transfer| transfer.target == TransferTarget::Unconfirmed)
    }

    pub(crate) fn transfer_mut(&mut self) -> Option<&mut Transfer> {
        match self {
            Phase::Setup(_) => None,
            Phase::Up(up) => up.transfer.as_deref_mut(),
            Phase::Ending(ending) => ending.transfer.as_deref_mut(),
        }
    }
}

/// The state of a call that was answered.
#[derive(Debug)]
pub(crate) struct Established {
    pub(crate) b: Box<Leg>,
    /// The timer of the call duration limit.
    pub(crate) duration: Option<TimerKey>,
    /// A hang-up by the SBC, deferred until a majority of the cluster confirms this node again.
    pub(crate) put_off: Option<Box<PutOff>>,
    pub(crate) refers: SmallVec<RelayedRefer, 0>,
    /// A REFER that we are carrying out.
    pub(crate) transfer: Option<Box<Transfer>>,
    pub(crate) joining: Option<Box<Joining>>,
    /// Bounds `joining`, and the wait of `transfer` for a leg that it has claimed.
    pub(crate) transfer_timer: Option<TimerKey>,
}

impl Established {
    pub(crate) fn new(b: Box<Leg>) -> Self {
        Established {
            b,
            duration: None,
            put_off: None,
            refers: SmallVec::new(),
            transfer: None,
            joining: None,
            transfer_timer: None,
        }
    }
}

/// The arguments of a deferred `Call::end`.
#[derive(Debug)]
pub(crate) struct PutOff {
    pub(crate) cause: EndCause,
    pub(crate) gone: Option<Side>,
    pub(crate) reason: Option<Box<str>>,
}

/// The state that a call still needs after its end, until its last transaction is over.
#[derive(Debug, Default)]
pub(crate) struct Ending {
    /// `None` if no fork answered.
    pub(crate) b: Option<Box<Leg>>,
    /// The side that transferred the call still gets the result by NOTIFY.
    pub(crate) transfer: Option<Box<Transfer>>,
    /// The BYE or CANCEL by which a peer ended the call. Its headers cross to the other side.
    pub(crate) request: Option<Message>,
}
