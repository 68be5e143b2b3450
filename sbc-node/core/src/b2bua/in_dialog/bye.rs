//! BYE from a peer (RFC 3261 §15.1.2).

use crate::b2bua::call::{
    Call, DialogRef, ExchangeKind, FORK_OVER, PendingRequest, Phase, Request,
};
use crate::b2bua::env::Cx;
use crate::b2bua::setup::targets::Dialer;
use crate::media::Side;
use crate::sip::Method;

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
                // The caller ends one of several early dialogs (RFC 3261 §15). The others ring on.
                let bye = Request::own(Side::B, Method::Bye, ExchangeKind::Bye);
                let bye = Request { fork, crossing: Some(&pending.request), ..bye };
                self.start_exchange(cx, bye, |_| None);
                self.refuse_pending(cx, |exchange| exchange.fork == fork);
                if let Some(setup) = self.phase.setup_mut() {
                    setup.leave_fork(cx, fork);
                }
            }
            (Phase::Setup(_) | Phase::Up(_), _) => self.end_by_peer(cx, side, &pending.request),
        }
    }
}
