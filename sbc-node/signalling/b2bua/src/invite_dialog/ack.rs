//! The 2xx to an INVITE and its ACK, which the user agents repeat without the help of a transaction
//! (RFC 3261 §13.3.1.4, §13.2.2.4).

use std::time::Instant;

use bytes::Bytes;

use super::request::RETRIES_MAX;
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
        matches!(self.response.path, ResponsePath::Direct(_) | ResponsePath::Adopted(..))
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
    /// The number of times that it was sent again, because the peer has repeated its 2xx.
    pub(super) repeats: u8,
}

/// The INVITEs that the node before us may have sent, until one of our own is accepted.
#[derive(Clone, Copy, Debug)]
pub(super) struct InheritedInvites {
    /// Our CSeq in that node's record, which lacks the outcome of later INVITEs.
    recorded_seq: u32,
    offerless_seq: Option<u32>,
    /// The number of times that this INVITE may have been repeated, each time with the next CSeq.
    repetitions_max: u8,
    /// An INVITE without SDP that has had its ACK.
    answered_seq: Option<u32>,
}

impl InheritedInvites {
    pub(super) fn after(recorded_seq: u32) -> Self {
        InheritedInvites {
            recorded_seq,
            offerless_seq: None,
            repetitions_max: RETRIES_MAX,
            answered_seq: None,
        }
    }
}

/// The CSeqs of re-INVITEs that announce a fixed address after a takeover, until one is acknowledged.
/// The 2xx goes to that address, so a further node never sees it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MovingInvites {
    /// The CSeq of the INVITE that the node before us has sent: its re-INVITE, or the one that began the call.
    former: Option<u32>,
    own: Option<u32>,
}

impl InviteDialog {
    /// The node before us may have failed before it acknowledged the 2xx to its INVITE `seq`.
    pub(crate) fn inherit_move(&mut self, seq: Option<u32>) {
        self.moving = seq.map(|seq| Box::new(MovingInvites { former: Some(seq), own: None }));
    }

    /// Our re-INVITE `seq` announces a fixed address. Returns the INVITE of the node before us, whose
    /// 2xx may lack its ACK.
    pub(crate) fn begin_move(&mut self, seq: u32) -> Option<u32> {
        let moving = self.moving.get_or_insert_default();
        moving.own = Some(seq);
        moving.former
    }

    /// The 2xx to the INVITE `seq` is acknowledged. If that completes a move, returns the same as
    /// [`InviteDialog::begin_move`].
    pub(crate) fn end_move(&mut self, seq: u32) -> Option<u32> {
        self.moving.take_if(|moving| moving.own.is_some_and(|own| own <= seq))?.former
    }

    /// The INVITE that a further node would have to acknowledge.
    pub(crate) fn moving_seq(&self) -> Option<u32> {
        self.moving.as_ref().and_then(|moving| moving.own.or(moving.former))
    }

    /// Completes a restored dialog. Our CSeq jumps by a further `step`. `offerless_seq` and `answered_seq` are
    /// INVITEs that the previous node sent without SDP; it has already sent the ACK for `answered_seq`.
    pub(crate) fn inherit(
        &mut self,
        step: u32,
        offerless_seq: Option<u32>,
        answered_seq: Option<u32>,
    ) {
        self.dialog.local_seq = self.dialog.local_seq.saturating_add(step);
        self.inherited_remote_seq = self.dialog.remote_seq;
        self.last_ack = Some(SentAck { seq: self.dialog.local_seq, has_sdp: false, repeats: 0 });
        if let Some(inherited) = &mut self.inherited {
            inherited.offerless_seq = offerless_seq;
            inherited.answered_seq = answered_seq;
        }
    }

    /// The other node's INVITEs had their final responses, so none was repeated after its record.
    pub(crate) fn note_inherited_settled(&mut self) {
        if let Some(inherited) = &mut self.inherited {
            inherited.repetitions_max = 0;
        }
    }

    /// The CSeq of our last INVITE, if its ACK had the SDP answer. That ACK may be lost.
    pub(crate) fn answered_offerless_seq(&self) -> Option<u32> {
        let own = self.last_ack.filter(|ack| ack.has_sdp).map(|ack| ack.seq);
        own.or_else(|| self.inherited?.answered_seq)
    }

    /// The CSeq of an INVITE without SDP whose 2xx may come from before a takeover.
    pub(crate) fn inherited_offerless_seq(&self) -> Option<u32> {
        self.inherited?.offerless_seq
    }

    /// Whether the 2xx to the INVITE `seq` of another node has an offer. Each repetition after a
    /// challenge has taken the next CSeq.
    pub(crate) fn is_inherited_offer(&self, seq: u32) -> bool {
        let Some(inherited) = self.inherited else { return false };
        let repetitions = inherited.offerless_seq.and_then(|first| seq.checked_sub(first));
        repetitions.is_some_and(|count| count <= u32::from(inherited.repetitions_max))
            || inherited.answered_seq == Some(seq)
    }

    /// Whether the peer may have changed its session for the INVITE `seq` of another node.
    pub(crate) fn is_outcome_unknown(&self, seq: u32) -> bool {
        self.inherited.is_some_and(|inherited| seq > inherited.recorded_seq)
    }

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

    /// Our 2xx to this INVITE, while it has no ACK.
    pub(crate) fn unacknowledged_ok(&self, seq: u32) -> Option<Bytes> {
        let ok = self.ok.as_ref().filter(|ok| ok.invite.seq == seq)?;
        Some(ok.response.data.clone())
    }

    /// Whether that INVITE is the one that created the dialog.
    pub(crate) fn awaits_first_ack(&self) -> bool {
        self.ok.as_ref().is_some_and(|ok| ok.invite.is_initial && !ok.is_inherited())
    }

    /// Whether our 2xx to a re-INVITE has an offer, whose answer is due in the ACK.
    pub(crate) fn awaits_answer_in_ack(&self) -> bool {
        self.ok.as_ref().is_some_and(|ok| ok.invite.is_offerless && !ok.invite.is_initial)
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

    /// Repeats our 2xx at once and from now on to another place, if it has no ACK.
    pub(crate) fn move_ok(&mut self, now: Instant, dest: crate::net::Destination) {
        let Some(ok) = &mut self.ok else { return };
        ok.response.path =
            if ok.is_inherited() { ResponsePath::Direct(dest) } else { ResponsePath::Apart(dest) };
        ok.schedule.send_now(now);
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
            // The previous node may have received the ACK for an inherited 2xx, so a missing ACK does not end
            // the dialog. The guard clears `ok` for both arms.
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
        // The peer has accepted a newer INVITE, so the previous node's INVITEs no longer matter.
        if self.last_ack.is_some_and(|last| last.seq < seq) {
            self.inherited = None;
        }
        // The ACK of an older INVITE may be repeated too.
        if self.last_ack.is_none_or(|last| last.seq <= seq) {
            let same = self.last_ack.filter(|last| last.seq == seq);
            let repeats = same.map_or(0, |last| last.repeats.saturating_add(1));
            self.last_ack = Some(SentAck { seq, has_sdp, repeats });
        }
    }

    /// The number of times that the peer has repeated its last 2xx after our ACK.
    pub(crate) fn repeated_acks(&self) -> u8 {
        self.last_ack.map_or(0, |last| last.repeats)
    }

    /// The peer repeats its 2xx to the INVITE `seq`. Returns whether our ACK had an SDP, or `None` if
    /// that ACK is not due yet.
    pub(crate) fn repeated_ack(&self, seq: u32) -> Option<bool> {
        let last = self.last_ack.filter(|last| seq <= last.seq)?;
        // Only the SDP of the latest ACK is still known.
        Some(last.has_sdp && last.seq == seq)
    }
}
