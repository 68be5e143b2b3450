//! The 2xx to an INVITE and its ACK, which the user agents repeat without the help of a transaction
//! (RFC 3261 §13.3.1.4, §13.2.2.4).

use std::time::Instant;

use super::{DialogDue, InviteDialog, InviteResponse, ResponsePath};
use crate::transaction::{OkDue, OkRetransmit, TimerConfig};

/// An INVITE of the peer that we have answered with 2xx.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AcceptedInvite {
    pub(crate) seq: u32,
    /// It created the dialog.
    pub(crate) is_initial: bool,
    /// It had no offer, so our 2xx has one, and the ACK has the answer.
    pub(crate) is_offerless: bool,
}

/// Our 2xx to an INVITE, until its ACK.
#[derive(Clone, Debug)]
pub(super) struct UnacknowledgedOk {
    invite: AcceptedInvite,
    response: InviteResponse,
    schedule: OkRetransmit,
}

impl UnacknowledgedOk {
    pub(super) fn deadline(&self) -> Instant {
        self.schedule.deadline()
    }

    /// Another node sent it first, and may have got its ACK.
    fn is_inherited(&self) -> bool {
        matches!(self.response.path, ResponsePath::Direct(_))
    }
}

/// The ACK for a 2xx of the peer, while it waits for the ACK of the other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwedAck {
    /// CSeq of our INVITE.
    pub(crate) seq: u32,
    /// The 2xx carried an offer, so the ACK carries the answer.
    pub(crate) needs_answer: bool,
}

/// Our ACK for the latest INVITE.
#[derive(Clone, Copy, Debug)]
pub(super) struct SentAck {
    pub(super) seq: u32,
    pub(super) has_sdp: bool,
}

impl InviteDialog {
    /// Our 2xx to an INVITE was sent at `now`, and is repeated until its ACK.
    pub(crate) fn ok_sent(
        &mut self,
        invite: AcceptedInvite,
        response: InviteResponse,
        now: Instant,
        timers: &TimerConfig,
    ) {
        let schedule = OkRetransmit::new(now, timers);
        self.ok = Some(Box::new(UnacknowledgedOk { invite, response, schedule }));
    }

    /// Whether the peer's INVITE is still open, because the ACK for our 2xx is missing.
    pub(crate) fn awaits_ack(&self) -> bool {
        self.ok.as_ref().is_some_and(|ok| !ok.is_inherited())
    }

    /// Whether that INVITE is the one that created the dialog.
    pub(crate) fn awaits_first_ack(&self) -> bool {
        self.ok.as_ref().is_some_and(|ok| ok.invite.is_initial && !ok.is_inherited())
    }

    /// Whether we repeat the 2xx of another node to the INVITE `seq`.
    pub(crate) fn has_inherited_ok(&self, seq: u32) -> bool {
        self.ok.as_ref().is_some_and(|ok| ok.invite.seq == seq && ok.is_inherited())
    }

    /// Takes an ACK of the peer. Returns the open INVITE that it completes; `None` for a repeated
    /// or late ACK.
    pub(crate) fn ack_received(&mut self, seq: u32) -> Option<AcceptedInvite> {
        let ok = self.ok.take_if(|ok| ok.invite.seq == seq)?;
        (!ok.is_inherited()).then_some(ok.invite)
    }

    /// Stops repeating our 2xx.
    pub(crate) fn forget_ok(&mut self) {
        self.ok = None;
    }

    pub(super) fn poll_ok(&mut self, now: Instant, timers: &TimerConfig) -> Option<DialogDue> {
        let ok = self.ok.as_mut()?;
        match ok.schedule.due(now, timers) {
            OkDue::Wait => None,
            OkDue::Send => Some(DialogDue::Send(ok.response.clone())),
            OkDue::GiveUp if self.ok.take()?.is_inherited() => None,
            OkDue::GiveUp => Some(DialogDue::NoAck),
        }
    }

    /// Holds back the ACK for a 2xx of the peer.
    pub(crate) fn owe_ack(&mut self, owed: OwedAck) {
        self.owed_ack = Some(owed);
    }

    pub(crate) fn owed_ack(&self) -> Option<OwedAck> {
        self.owed_ack
    }

    /// Our ACK for the INVITE `seq` is sent.
    pub(crate) fn ack_sent(&mut self, seq: u32, has_sdp: bool) {
        self.owed_ack.take_if(|owed| owed.seq == seq);
        // The ACK of an older INVITE may be repeated too.
        if self.last_ack.is_none_or(|last| last.seq <= seq) {
            self.last_ack = Some(SentAck { seq, has_sdp });
        }
    }

    /// The peer repeats its 2xx to the INVITE `seq`. Returns whether our ACK had an SDP, or `None` if
    /// that ACK is not due yet.
    pub(crate) fn repeated_ack(&self, seq: u32) -> Option<bool> {
        let last = self.last_ack.filter(|last| seq <= last.seq)?;
        // Only the SDP of the latest ACK is still known.
        Some(last.has_sdp && last.seq == seq)
    }
}
