//! Takes the place of `spans.rs` in a build without the feature `full`, which refuses `[trace]`.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::SystemTime;

use sbc_contract::call_id::CallId;
use sbc_contract::sip::Message;
use sbc_contract::{Cdr, Trace};

use super::tap::{TapStats, TraceConfig};
use super::trace::Note;

/// It has no value.
pub(super) struct Spans(Infallible);

impl Spans {
    pub(super) fn open(_: &str, _: &TraceConfig, _: Arc<TapStats>) -> anyhow::Result<Spans> {
        anyhow::bail!("this build has no client for OTLP")
    }

    pub(super) fn ended(&mut self, _: SystemTime, _: Box<Cdr>) {}

    pub(super) fn message(&mut self, _: SystemTime, _: &Trace, _: &Message) {}

    pub(super) fn note(&mut self, _: SystemTime, _: CallId, _: Note) {}

    pub(super) fn turn(&mut self, _: SystemTime) {}
}

/// No call is traced, so nothing shows this id.
pub(super) fn trace_id(call: u64) -> impl ToString {
    call
}
