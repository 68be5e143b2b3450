//! BYE from a peer (RFC 3261 §15.1.2).
//!
//! The call ends at once, but at a floating address the 200 waits for a commit, for longer than a lease.
//! So the next node either finds the end in the record, or the sender repeats the BYE.

use std::time::Duration;

use super::call::Call;
use crate::call::{ByeAnswer, DialogRef, ExchangeKind, FORK_OVER, PendingRequest, Phase, Request};
use crate::contract::StoreId;
use crate::env::Cx;
use crate::in_dialog::commit;
use crate::media::Side;
use crate::parts::Bridge;
use crate::replica;
use crate::sip::Method;

/// Answers a BYE, and lets `act` draw its consequences.
pub(super) fn accept(
    call: &mut Call,
    cx: &mut Cx<'_>,
    (side, pending): (Side, &PendingRequest),
    act: impl FnOnce(&mut Call, &mut Cx<'_>),
) {
    let Some(wait) = commit_wait(&call.bridge(), cx) else {
        call.bridge().answer(cx, side, pending, 200, &[]);
        return act(call, cx);
    };
    let answer = ByeAnswer { to: side, pending: pending.again(), wait, store: None };
    call.exchanges.bye_answer = Some(Box::new(answer));
    act(call, cx);
    let Some(mut answer) = call.exchanges.bye_answer.take() else { return };
    // A call that stays up for DTMF or for a transfer has no last record yet.
    answer.store = answer.store.or_else(|| call.bridge().replicator().write(cx, Some(wait)));
    match answer.store {
        Some(_) => call.exchanges.bye_answer = Some(answer),
        None => call.bridge().answer(cx, side, pending, 200, &[]),
    }
}

/// The longest wait of the 200 to a BYE; `None` if the 200 leaves at once.
fn commit_wait(call: &Bridge<'_>, cx: &Cx<'_>) -> Option<Duration> {
    let waits = commit::is_needed(call, cx)
        && commit::has_floating_address(call)
        && replica::is_writable(call.view(), cx)
        && call.exchanges.bye_answer.is_none();
    if waits { Some(cx.env.config.calls.commit_wait?.max(commit::LEASE_WAIT)) } else { None }
}

/// Sends the 200 that has waited for a write. If that has failed, the CDR on this node's disk ends the
/// call when the node has a majority again.
pub(super) fn answer_stored(call: &mut Call, cx: &mut Cx<'_>, store: StoreId) {
    if let Some(answer) = call.exchanges.bye_answer.take_if(|answer| answer.store == Some(store)) {
        call.bridge().answer(cx, answer.to, &answer.pending, 200, &[]);
    }
}

impl Call {
    /// A side hangs up. The other side gets a BYE with the same reason.
    pub(super) fn bye(&mut self, cx: &mut Cx<'_>, dialog: DialogRef, pending: &PendingRequest) {
        let DialogRef { side, fork, .. } = dialog;
        if self.bridge().leaves_transfer(cx, side) {
            return;
        }
        match (&self.phase, side) {
            _ if fork == FORK_OVER => {}
            (Phase::Ending(_), _) => {}
            (Phase::Setup(setup), Side::B) if setup.committing().is_none() => {
                self.bridge().refuse_pending(cx, |exchange| exchange.fork == fork);
                if let Some(mut dialer) = self.dialer() {
                    dialer.fork_hangs_up(cx, fork, &pending.request);
                }
            }
            (Phase::Setup(_), Side::B) if self.view().awaited_key().is_some() => {
                self.agent_hung_up(cx);
            }
            (Phase::Setup(setup), Side::A)
                if setup.forks().count() > 1 && !setup.has_one_dialog =>
            {
                // The caller ends one of several early dialogs (RFC 3261 §15). The others ring on.
                let bye = Request::own(Side::B, Method::Bye, ExchangeKind::Bye);
                let bye = Request { fork, crossing: Some(&pending.request), ..bye };
                self.bridge().start_exchange(cx, bye, |_| None);
                self.bridge().refuse_pending(cx, |exchange| exchange.fork == fork);
                if let Some(setup) = self.phase.setup_mut() {
                    setup.leave_fork(cx, fork);
                }
            }
            (Phase::Setup(_) | Phase::Up(_), _) => self.end_by_peer(cx, side, &pending.request),
        }
    }
}
