//! The response for a caller whose call waits for a phone to wake. `phones.rs` wakes it.

use crate::call::{Referred, Step};
use crate::env::Cx;
use crate::message::wire;
use crate::parts::Responder;

impl Responder<'_> {
    /// A phone is being woken. The caller gets a 180 of our own, unless another target has responded.
    pub(crate) fn ring_while_waking(&mut self, cx: &mut Cx<'_>) {
        if self.setup.forks().next().is_some() {
            return;
        }
        self.facts.rang(cx.unix_ms());
        if let Some(Referred { by, .. }) = self.setup.referred {
            return cx.env.transfers.push_back(Step::Progress { by, status: 180 });
        }
        // RFC 3262 §5: the first reliable response to an INVITE without an offer must have one.
        if self.setup.requires_100rel && !self.setup.offered {
            return;
        }
        let is_spent = self.setup.a_tag_spent;
        let tag = if is_spent { self.tag_of_own_dialog(cx) } else { self.setup.a_tag.clone() };
        let setup = &*self.setup;
        let mut out = cx.response(&setup.received, &setup.flow, 180, "", Some(&tag));
        wire::write_dialog(cx, &mut out, setup.invite(), self.a);
        self.respond(cx, 180, out, None, setup.requires_100rel.then_some(&tag));
        self.ring_back(cx);
    }
}
