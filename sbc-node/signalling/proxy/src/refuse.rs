//! The refusal of a request: its response, its counter, its CDR and its report.

use bytes::Bytes;

use super::cx::{Cx, Refusal, RefusalReport};
use super::records;
use crate::net::Flow;
use crate::sip::{Message, Method};

impl Cx<'_> {
    /// Refuses a request that has no transaction.
    pub(super) fn refuse(&mut self, flow: &Flow, request: &Message, refusal: Box<Refusal>) {
        if let Some(response) = self.note_refusal(flow, request, refusal) {
            self.answer_statelessly(flow, request, response);
        }
    }

    /// Counts and reports a refusal. Returns its response, unless it is silent.
    pub(super) fn note_refusal(
        &mut self,
        flow: &Flow,
        request: &Message,
        refusal: Box<Refusal>,
    ) -> Option<Bytes> {
        self.outbox.stats.refused += 1;
        if request.method() == Some(&Method::Ack) {
            return None;
        }
        let mut out = self.own_response(flow, request, refusal.status, refusal.reason);
        if let Some((name, value)) = &refusal.header {
            out.header(*name, value);
        }
        let response = (!refusal.is_silent).then(|| out.finish());
        if let Some(source) = self.routing.identify(flow).cloned() {
            records::refused(self, flow, request, &source, &refusal);
            self.report_outcome(
                request,
                &source,
                refusal.about.route.clone(),
                None,
                refusal.status,
            );
        }
        let request = request.clone();
        let report = RefusalReport { flow: *flow, request, refusal, response: response.clone() };
        self.outbox.refusals.push_back(report);
        response
    }
}
