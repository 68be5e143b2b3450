//! The dialog of an INVITE, as one of its two user agents keeps it: a leg of a call, or a dialog with
//! a recorder.
//!
//! [`InviteDialog`] decides and remembers, but sends nothing and arms no timer. Its owner reports each
//! message to it, then calls [`InviteDialog::poll`] until that returns `None`, then asks for
//! [`InviteDialog::deadline`]. All state is plain data with absolute times.
//!
//! | file | |
//! |---|---|
//! | `mod.rs` | identifiers, CSeq, glare, deadlines |
//! | `ack.rs` | our 2xx until its ACK, and our ACK for a 2xx |
//! | `reliable.rs` | reliable provisional responses and PRACK |
//! | `request.rs` | our requests, and their repetition after 401, 407 and 422 |
//! | `session.rs` | the session timer |

mod ack;
mod reliable;
mod request;
mod session;
#[cfg(test)]
mod tests;

use std::mem::replace;
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::{Rng, RngExt};

pub(crate) use ack::{AcceptedInvite, OwedAck};
pub use request::{CHALLENGES_MAX, ChallengeAnswer, answer_for};
pub(crate) use request::{Retries, SentRequest, rewrite};
pub(crate) use session::interval_too_small;

use crate::contract::{Destination, ReplicatedSessionTimer};
use crate::dialog::{Dialog, OutOfOrder};
use crate::transaction::{ServerId, TimerConfig};

/// The state of a user agent in one dialog. Its identifiers are read through [`Deref`].
#[derive(Clone, Debug)]
pub(crate) struct InviteDialog {
    dialog: Dialog,
    session: session::Session,
    /// The time at which our own re-INVITE or UPDATE is due, apart from the session timer.
    refresh_at: Option<Instant>,
    ok: Option<Box<ack::UnacknowledgedOk>>,
    owed_ack: Option<OwedAck>,
    last_ack: Option<ack::SentAck>,
    inherited: Option<ack::InheritedInvites>,
    /// The CSeq of the peer's last request that the node before us has had.
    inherited_remote_seq: Option<u32>,
    moving: Option<Box<ack::MovingInvites>>,
    provisionals: Option<Box<reliable::Provisionals>>,
    /// The last RSeq that the peer sent in order.
    remote_rseq: Option<u32>,
}

/// The state of a dialog (RFC 3261 §12). It follows from the phase of the owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DialogState {
    Early,
    Confirmed,
    Terminated,
}

/// The reason why [`InviteDialog::deadline`] has passed.
#[derive(Debug)]
pub(crate) enum DialogDue {
    /// This response has to be sent, for the first time or again.
    Send(InviteResponse),
    /// Our 2xx got no ACK, so the dialog has to end (RFC 3261 §13.3.1.4).
    NoAck,
    /// Our reliable provisional response got no PRACK, so the INVITE has to fail (RFC 3262 §3).
    NoPrack,
    /// Half of the session interval has passed, and we are the refresher (RFC 4028 §7.2).
    SessionRefresh,
    /// The peer has not refreshed the session (RFC 4028 §10).
    SessionExpired,
    /// The session has expired although we have tried to refresh it.
    RefreshesFailed,
    /// The time given to [`InviteDialog::refresh_at`] has come.
    Refresh,
}

/// Our response to an INVITE, kept until the peer acknowledges it.
#[derive(Clone, Debug)]
pub(crate) struct InviteResponse {
    pub(crate) status: u16,
    pub(crate) data: Bytes,
    pub(crate) path: ResponsePath,
}

/// The path of a response to the sender of its request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ResponsePath {
    Transaction(ServerId),
    /// The transaction was lost with the node that had the call before us.
    Direct(Destination),
    /// The transaction sends the response only the first time: it is on another shard, or its client has
    /// moved.
    Apart(Destination),
    /// The transaction was restored from the record of that node.
    Adopted(ServerId),
}

/// The sender of an open offer or INVITE, from the point of view of one dialog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenOffer {
    /// The peer.
    Theirs,
    /// The SBC, on its own or on behalf of the other side.
    Ours,
}

impl OpenOffer {
    /// The status, and the seconds of Retry-After, for an offer that crosses this one (RFC 3261 §14.2,
    /// RFC 3311 §5.2).
    pub(crate) fn refusal(self, rng: &mut impl Rng) -> (u16, Option<u32>) {
        match self {
            OpenOffer::Ours => (491, None),
            OpenOffer::Theirs => (500, Some(rng.random_range(0..=10))),
        }
    }
}

impl From<Dialog> for InviteDialog {
    fn from(dialog: Dialog) -> Self {
        InviteDialog {
            dialog,
            session: session::Session::default(),
            refresh_at: None,
            ok: None,
            owed_ack: None,
            last_ack: None,
            inherited: None,
            inherited_remote_seq: None,
            moving: None,
            provisionals: None,
            remote_rseq: None,
        }
    }
}

impl Deref for InviteDialog {
    type Target = Dialog;

    fn deref(&self) -> &Dialog {
        &self.dialog
    }
}

impl InviteDialog {
    /// Continues the dialog of another node. Our CSeq jumps by `step`, because that node may have
    /// sent requests without writing them.
    pub(crate) fn restored(
        dialog: &Dialog,
        step: u32,
        timer: Option<ReplicatedSessionTimer>,
        now: Instant,
    ) -> Self {
        let local_seq = dialog.local_seq.saturating_add(step);
        InviteDialog {
            session: session::Session::restored(timer, now),
            // A 2xx to any INVITE of that node may still come. It gets an ACK, not a BYE.
            last_ack: Some(ack::SentAck { seq: local_seq, has_sdp: false, repeats: 0 }),
            inherited: Some(ack::InheritedInvites::after(dialog.local_seq)),
            ..Dialog { local_seq, ..dialog.clone() }.into()
        }
    }

    /// The CSeq number of our next request.
    pub(crate) fn next_seq(&mut self) -> u32 {
        self.dialog.next_seq()
    }

    /// Whether the node before us has had the peer's request with this CSeq.
    pub(crate) fn has_inherited_request(&self, seq: u32) -> bool {
        self.inherited_remote_seq == Some(seq)
    }

    /// See [`Dialog::take_remote_seq`].
    pub(crate) fn take_remote_seq(&mut self, seq: u32) -> Result<(), OutOfOrder> {
        self.dialog.take_remote_seq(seq)
    }

    /// Takes the peer's tag and the route set from a response to our INVITE (RFC 3261 §12.1.2).
    pub(crate) fn establish(&mut self, remote_tag: Arc<str>, routes: Vec<Box<str>>) {
        self.dialog.remote_tag = remote_tag;
        self.dialog.routes = routes;
    }

    /// Continues as the one of our early dialogs that the 2xx confirms: the one with our tag `tag`,
    /// in which the peer's last CSeq was `remote_seq`. Returns our former tag.
    pub(crate) fn choose_early(&mut self, tag: Arc<str>, remote_seq: Option<u32>) -> Arc<str> {
        self.dialog.remote_seq = remote_seq;
        replace(&mut self.dialog.local_tag, tag)
    }

    /// A target refresh (RFC 3261 §12.2).
    pub(crate) fn set_target(&mut self, target: Arc<str>) {
        self.dialog.target = target;
    }

    /// Replaces the route set, which only the front of a fleet may be in.
    pub(crate) fn set_routes(&mut self, routes: Vec<Box<str>>) {
        self.dialog.routes = routes;
    }

    /// Changes our From (RFC 4916).
    pub(crate) fn set_local(&mut self, name: Arc<str>) {
        self.dialog.local = name;
    }

    /// Replaces the remote target, our name and the peer's name. Returns the old ones.
    pub(crate) fn rename(&mut self, [target, local, remote]: [Arc<str>; 3]) -> [Arc<str>; 3] {
        [
            replace(&mut self.dialog.target, target),
            replace(&mut self.dialog.local, local),
            replace(&mut self.dialog.remote, remote),
        ]
    }

    /// Asks for [`DialogDue::Refresh`] at this time, in place of any earlier time.
    pub(crate) fn refresh_at(&mut self, at: Instant) {
        self.refresh_at = Some(at);
    }

    /// Cancels the time set by [`InviteDialog::refresh_at`], because the request is sent now.
    pub(crate) fn begin_refresh(&mut self) {
        self.refresh_at = None;
    }

    /// Whether the time given to [`InviteDialog::refresh_at`] is still to come.
    pub(crate) fn is_backing_off(&self) -> bool {
        self.refresh_at.is_some()
    }

    /// Repeats our request later, after glare. The side that chose the Call-ID waits longer (RFC 3261
    /// §14.1).
    pub(crate) fn back_off(&mut self, now: Instant, owns_call_id: bool, rng: &mut impl Rng) {
        let wait_ms = rng.random_range(if owns_call_id { 2_100..=4_000 } else { 1..=2_000 });
        self.refresh_at(now + Duration::from_millis(wait_ms));
    }

    /// The time at which [`InviteDialog::poll`] has something to return.
    pub(crate) fn deadline(&self, state: DialogState) -> Option<Instant> {
        match state {
            DialogState::Early => self.provisionals.as_ref()?.deadline(),
            DialogState::Confirmed => {
                let ok = self.ok.as_ref().map(|ok| ok.deadline());
                earlier(ok, earlier(self.session.deadline(), self.refresh_at))
            }
            // The peer's INVITE transaction ends only with a final response, which may be lost.
            DialogState::Terminated if self.awaits_ack() => Some(self.ok.as_ref()?.deadline()),
            DialogState::Terminated => None,
        }
    }

    /// The next thing that is due at `now`. Each is returned once.
    pub(crate) fn poll(
        &mut self,
        now: Instant,
        state: DialogState,
        timers: &TimerConfig,
    ) -> Option<DialogDue> {
        match state {
            DialogState::Early => self.provisionals.as_mut()?.poll(now, timers),
            DialogState::Confirmed => self
                .poll_ok(now, timers)
                .or_else(|| self.session.poll(now))
                .or_else(|| self.refresh_at.take_if(|at| *at <= now).map(|_| DialogDue::Refresh)),
            DialogState::Terminated if self.awaits_ack() => self.poll_ok(now, timers),
            DialogState::Terminated => None,
        }
    }
}

/// The earlier of two deadlines.
pub(crate) fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}
