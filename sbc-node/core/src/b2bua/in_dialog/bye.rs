//! BYE from a peer (RFC 3261 §15.1.2).

use crate::b2bua::call::{
    Call, DialogRef, ExchangeKind, FORK_OVER, PendingRequest, Phase, Request,
};
use crate::b2bua::env::Cx;
use crate::b2bua::targets::Dialer;
use crate::media::Side;
use crate::sip::{Message, Method};

impl Call {
    /// A side hangs up. It gets its 200 at once, and the other side gets a BYE with the
    /// same reason.
    pub(crate) fn bye(&mut self, cx: &mut Cx<'_>, dialog: DialogRef, pending: &PendingRequest) {
        let DialogRef { side, fork, .. } = dialog;
        self.answer(cx, side, pending, 200, &[]);
        if self.leaves_transfer(cx, side) {
            return;
        }
        match (&self.phase, side) {
            _ if fork == FORK_OVER => {}
            (Phase::Ending(_), _) => {}
            (Phase::Setup(setup), Side::B) if setup.committing().is_none() => {
                self.refuse_pending(cx, |exchange| exchange.fork == fork);
                if let Some(mut dialer) = Dialer::of(self) {
                    dialer.fork_hangs_up(cx, fork, &pending.request);
                }
            }
            (Phase::Setup(setup), Side::A) if setup.forks().count() > 1 => {
                self.leave_fork(cx, fork, &pending.request);
            }
            (Phase::Setup(_) | Phase::Up(_), _) => self.end_by_peer(cx, side, &pending.request),
        }
    }

    /// The caller ends one of several early dialogs (RFC 3261 §15). The others ring on.
    fn leave_fork(&mut self, cx: &mut Cx<'_>, fork: u8, request: &Message) {
        let bye = Request { fork, ..Request::own(Side::B, Method::Bye, ExchangeKind::Bye) };
        let theirs = self.cross_to(cx, Side::B, fork, request);
        self.start_exchange(cx, bye, |out| {
            theirs.write(out);
            None
        });
        self.refuse_pending(cx, |exchange| exchange.fork == fork);
        if let Some(setup) = self.setup_mut() {
            setup.leave_fork(cx, fork);
        }
    }
}
