//! The parts of a call that an operation borrows. Their methods are in the files of the operations.

use std::ops::Deref;
use std::sync::Arc;

use smallvec::SmallVec;

use super::call::{
    CallAccount, CallKey, CallRecording, ConnectedIdentity, Established, Exchanges, Facts, Fork,
    Leg, OwedPrack, Phase, Replica, Setup, Transfer,
};
use super::offer_answer::{Media, Negotiator};
use super::view::CallView;
use crate::ids::ShardHint;
use crate::media::Side;

/// Tries the targets of an unanswered call. It can change neither the caller's leg, nor the media,
/// nor the phase: new legs wait for [`Dialer::next_leg`], and a refusal in `Stage::Refused`.
pub struct Dialer<'a> {
    pub(crate) hint: ShardHint,
    pub(crate) setup: &'a mut Setup,
    pub(crate) account: CallAccount<'a>,
}

/// Turns the responses of the targets into those for the caller. It sends no request, and can
/// change neither the phase of the call nor its limits.
pub(crate) struct Responder<'a> {
    pub(crate) key: CallKey,
    pub(crate) hint: ShardHint,
    pub(crate) setup: &'a mut Setup,
    pub(crate) a: &'a mut Leg,
    pub(crate) media: &'a mut Media,
    pub(crate) facts: &'a mut Facts,
    pub(crate) callee: &'a mut ConnectedIdentity,
    pub(crate) owed_prack: &'a mut Option<OwedPrack>,
    pub(crate) early_tags: &'a mut SmallVec<Arc<str>, 0>,
}

/// The identities of both sides, and the legs that show them in our From. It sends no message.
pub(crate) struct Parties<'a> {
    pub(crate) a: &'a mut Leg,
    /// Leg B, or before the answer that of one fork.
    pub(crate) b: Option<&'a mut Leg>,
    pub(crate) identities: &'a mut [ConnectedIdentity; 2],
}

/// Writes the records of a call. It changes nothing but the state of their replication.
pub(crate) struct Replicator<'a> {
    pub(crate) call: CallView<'a>,
    pub(crate) replica: &'a mut Replica,
}

/// Passes requests and responses between the legs, and sends our own. It can neither answer nor end
/// the call, nor change its facts, its recording or its limits.
pub(crate) struct Bridge<'a> {
    pub(crate) key: CallKey,
    pub(crate) hint: ShardHint,
    pub(crate) phase: FixedPhase<'a>,
    pub(crate) a: &'a mut Leg,
    pub(crate) media: &'a mut Media,
    pub(crate) exchanges: &'a mut Exchanges,
    pub(crate) identities: &'a mut [ConnectedIdentity; 2],
    pub(crate) owed_prack: &'a mut Option<OwedPrack>,
    pub(crate) replica: &'a mut Replica,
    pub(crate) facts: &'a Facts,
    pub(crate) recordings: &'a CallRecording,
}

impl Bridge<'_> {
    pub(crate) fn view(&self) -> CallView<'_> {
        let Bridge { key, hint, facts, recordings, .. } = *self;
        let Bridge { phase, a, media, exchanges, identities, .. } = self;
        CallView { key, hint, phase, a, media, recordings, exchanges, identities, facts }
    }

    pub(crate) fn replicator(&mut self) -> Replicator<'_> {
        let Bridge { key, hint, facts, recordings, .. } = *self;
        let Bridge { phase, a, media, exchanges, identities, replica, .. } = self;
        let call =
            CallView { key, hint, phase, a, media, recordings, exchanges, identities, facts };
        Replicator { call, replica }
    }

    pub(crate) fn leg(&self, side: Side) -> Option<&Leg> {
        self.view().leg(side)
    }

    pub(crate) fn leg_at(&self, side: Side, fork: u8) -> Option<&Leg> {
        self.view().leg_at(side, fork)
    }

    pub(crate) fn leg_mut(&mut self, side: Side) -> Option<&mut Leg> {
        if side == Side::A { Some(self.a) } else { self.phase.0.b_mut() }
    }

    pub(crate) fn leg_at_mut(&mut self, side: Side, fork: u8) -> Option<&mut Leg> {
        if side == Side::A { Some(self.a) } else { self.phase.0.b_at_mut(fork) }
    }

    /// The media and the legs, for an offer or an answer; see [`CallView::leg_at`].
    pub(crate) fn negotiator(&mut self, fork: u8) -> Negotiator<'_> {
        let state = self.phase.dialog_state();
        Negotiator { media: self.media, a: self.a, b: self.phase.0.b_at_mut(fork), fork, state }
    }

    /// See [`CallView::leg_at`].
    pub(crate) fn parties(&mut self, fork: u8) -> Parties<'_> {
        Parties { a: self.a, b: self.phase.0.b_at_mut(fork), identities: self.identities }
    }
}

/// The phase of a call, for a borrower that may change its dialogs but not begin another phase.
pub(crate) struct FixedPhase<'a>(&'a mut Phase);

impl Deref for FixedPhase<'_> {
    type Target = Phase;

    fn deref(&self) -> &Phase {
        self.0
    }
}

impl<'a> FixedPhase<'a> {
    pub(crate) fn of(phase: &'a mut Phase) -> Self {
        FixedPhase(phase)
    }

    pub(crate) fn setup_mut(&mut self) -> Option<&mut Setup> {
        self.0.setup_mut()
    }

    pub(crate) fn fork_mut(&mut self, fork: u8) -> Option<&mut Fork> {
        self.setup_mut()?.fork_mut(fork)
    }

    pub(crate) fn up_mut(&mut self) -> Option<&mut Established> {
        self.0.up_mut()
    }

    pub(crate) fn transfer_mut(&mut self) -> Option<&mut Transfer> {
        self.0.transfer_mut()
    }
}
