//! The CDR of a call.

use std::sync::Arc;

use crate::call::Leg;
use crate::contract::{Cdr, CdrAttempt, CdrLeg, EndCause, EndedBy, Event};
use crate::env::Cx;
use crate::inbound::tenancy::note_secrets;
use crate::media::StreamStats;
use crate::message::wire;
use crate::redact;
use crate::view::CallView;

impl Cx<'_> {
    /// Reports the trunks of a call that the trunk `to` has just answered.
    pub(crate) fn report_connected(&mut self, call: CallView<'_>, to: Arc<str>) {
        let facts = call.facts;
        let from = facts.billing().transfer_of.is_none().then(|| call.a.trunk.name().clone());
        let others = facts.attempts().iter().filter(|tried| tried.trunk != to).cloned().collect();
        self.event(Event::Connected { from, to, others });
    }

    /// Reports a call that was just answered, with the CDR to be written if this process dies.
    pub(crate) fn report_answered(&mut self, call: CallView<'_>) {
        self.event(Event::Answered(self.crash_cdr(call)));
    }

    /// The same for a call in a cluster that no other node may know.
    pub(crate) fn report_unprotected(&mut self, call: CallView<'_>) {
        self.event(Event::Unprotected(self.crash_cdr(call)));
    }

    fn crash_cdr(&self, call: CallView<'_>) -> Box<Cdr> {
        let attempts = call.facts.attempts().to_vec();
        let b = call.phase.b().map(CdrLeg::from);
        Box::new(cdr_of(call, self, EndedBy::Sbc(EndCause::Crash), Vec::new(), attempts, b))
    }
}

pub(crate) fn cdr_of(
    call: CallView<'_>,
    cx: &Cx<'_>,
    by: EndedBy,
    media: Vec<StreamStats>,
    attempts: Vec<CdrAttempt>,
    b: Option<CdrLeg>,
) -> Cdr {
    let (from, to) = call.a.parties();
    let mut cdr = Cdr {
        from: redact::uri(from).into_owned(),
        to: redact::uri(to).into_owned(),
        from_name: call.a.caller_name(),
        b,
        attempts,
        codecs: call.media.codecs(call.a.sdp.local()),
        recordings: call.recordings.parts(),
        media,
        ..call.facts.cdr(call.key.id, call.a, by, cx.unix_ms())
    };
    note_secrets(cx, &mut cdr.billing, call, call.phase.b().and_then(|b| b.user.as_ref()));
    cdr
}

impl Leg {
    /// The URIs in From and To of the INVITE that the peer sent.
    pub(crate) fn parties(&self) -> (&str, &str) {
        (wire::uri_of(&self.dialog.remote), wire::uri_of(&self.dialog.local))
    }

    /// The display name in From of the INVITE that the peer sent.
    pub(crate) fn caller_name(&self) -> String {
        wire::display_name_of(&self.dialog.remote)
    }
}
