//! The phases of a call. Each owns the data that exists only while it lasts.

use bytes::Bytes;
use smallvec::SmallVec;

use super::leg::Leg;
use super::setup::Setup;
use super::transfer::Transfer;
use crate::contract::{Destination, EndCause};
use crate::media::Side;
use crate::net::Flow;
use crate::sip::Message;
use crate::timer::TimerKey;
use crate::transaction::{OkRetransmit, ServerId};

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
    /// Leg B once a fork has answered.
    pub(crate) fn b(&self) -> Option<&Leg> {
        match self {
            Phase::Setup(setup) => setup.committing().map(|committing| &committing.b),
            Phase::Up(up) => Some(&up.b),
            Phase::Ending(ending) => ending.b.as_ref(),
        }
    }

    pub(crate) fn b_mut(&mut self) -> Option<&mut Leg> {
        match self {
            Phase::Setup(setup) => setup.committing_mut().map(|committing| &mut committing.b),
            Phase::Up(up) => Some(&mut up.b),
            Phase::Ending(ending) => ending.b.as_mut(),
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

    /// The 2xx that waits for its ACK.
    pub(crate) fn ok_wait_mut(&mut self) -> Option<&mut Option<Box<OkWait>>> {
        match self {
            Phase::Setup(_) => None,
            Phase::Up(up) => Some(&mut up.ok_wait),
            Phase::Ending(ending) => Some(&mut ending.ok_wait),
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
    pub(crate) b: Leg,
    pub(crate) timers: EstablishedTimers,
    pub(crate) ok_wait: Option<Box<OkWait>>,
    /// The 2xx that is retransmitted after a takeover, because its ACK may not have come.
    pub(crate) repeat: Option<Box<Repeat>>,
    /// A hang-up by the SBC, deferred until a majority of the cluster confirms this node again.
    pub(crate) put_off: Option<Box<PutOff>>,
    /// The relayed REFERs: the referrer's side, the CSeq on its leg, and the CSeq on the other leg.
    pub(crate) refers: SmallVec<[(Side, u32, u32); 0]>,
    /// A REFER that we are carrying out.
    pub(crate) transfer: Option<Box<Transfer>>,
}

impl Established {
    pub(crate) fn new(b: Leg) -> Self {
        Established {
            b,
            timers: EstablishedTimers::default(),
            ok_wait: None,
            repeat: None,
            put_off: None,
            refers: SmallVec::new(),
            transfer: None,
        }
    }
}

/// Timers of a call that is up; those of a leg are indexed by [`slot`](super::call::slot).
#[derive(Debug, Default)]
pub(crate) struct EstablishedTimers {
    pub(crate) session: [Option<TimerKey>; 2],
    pub(crate) retry: [Option<TimerKey>; 2],
    pub(crate) duration: Option<TimerKey>,
    pub(crate) reinvite: [Option<TimerKey>; 2],
}

/// A 2xx to an INVITE that waits for its ACK on the side that sent the INVITE.
#[derive(Debug)]
pub(crate) struct OkWait {
    /// The side that sent the INVITE and owes the ACK.
    pub(crate) side: Side,
    pub(crate) server: ServerId,
    pub(crate) flow: Flow,
    pub(crate) status: u16,
    /// CSeq of the INVITE on that side.
    pub(crate) server_seq: u32,
    /// CSeq of our INVITE on the other side; `None` if we answered without involving that side.
    pub(crate) client_seq: Option<u32>,
    pub(crate) ok: Bytes,
    pub(crate) schedule: OkRetransmit,
    pub(crate) timer: TimerKey,
    /// The 2xx carried an offer: the ACK carries the answer.
    pub(crate) offer_in_ok: bool,
    /// The INVITE was a re-INVITE.
    pub(crate) in_dialog: bool,
}

/// The arguments of a deferred [`Call::end`](super::call::Call::end).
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
    pub(crate) b: Option<Leg>,
    /// The peer still waits for the final response to its INVITE, which may have been lost.
    pub(crate) ok_wait: Option<Box<OkWait>>,
    /// The side that transferred the call still gets the result by NOTIFY.
    pub(crate) transfer: Option<Box<Transfer>>,
    /// The BYE or CANCEL by which a peer ended the call. Its headers cross to the other side.
    pub(crate) request: Option<Message>,
}

/// A 2xx that is retransmitted without a server transaction.
#[derive(Debug)]
pub(crate) struct Repeat {
    pub(crate) ok: Bytes,
    pub(crate) dest: Destination,
    /// CSeq of the INVITE.
    pub(crate) seq: u32,
    pub(crate) schedule: OkRetransmit,
    pub(crate) timer: TimerKey,
}
