//! The response for a caller whose call waits for a phone to wake. `phones.rs` wakes it.

use super::progress::keep_tag;
use crate::b2bua::call::{FORK_OVER, Referred, Step};
use crate::b2bua::env::Cx;
use crate::b2bua::message::wire;
use crate::b2bua::parts::Responder;
use crate::media::Side;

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
        let mut tag = self.setup.a_tag.clone();
        if self.setup.a_tag_spent {
            tag = cx.ids().tag(self.hint).as_str().into();
            keep_tag(cx, self.early_tags, tag.clone());
            cx.env.dialogs.begun(tag.clone(), self.key, Side::A, FORK_OVER);
        }
        let setup = &*self.setup;
        let mut out = cx.response(&setup.received, &setup.flow, 180, "", Some(&tag));
        wire::write_dialog(cx, &mut out, setup.invite(), &self.a.hop, self.a.dialog.secure);
        self.respond(cx, 180, out, None, setup.requires_100rel.then_some(&tag));
        self.ring_back(cx);
    }
}
