//! The subsystems that show the events of the shards to operators: as ladders, metrics, live events and
//! lines of the log.

use std::sync::Arc;

use anyhow::Context as _;
use sbc_contract::call_id::CallId;
use sbc_contract::routing::RegistrationState;
use sbc_contract::sip::reason_phrase;
use sbc_contract::{Event, RecordingEvent, RefusedRequest, Trace};
use sbc_edge::telemetry::events::EventHub;
use sbc_edge::telemetry::metrics::CallMetrics;
use sbc_edge::telemetry::refusals::Refusals;
use sbc_edge::telemetry::tap::Tap;
use sbc_edge::telemetry::trace::{Note, TraceHub, Watched};
use sbc_files::time::unix_ms;
use sbc_runtime::Assembly;

/// All that shows the messages of calls.
#[derive(Clone, Default)]
pub(super) struct Ladders {
    traces: TraceHub,
    /// `None` without HEP, traces and history.
    tap: Option<Tap>,
}

impl Ladders {
    pub(super) fn message(&self, trace: Arc<Trace>) {
        if let Some(tap) = &self.tap {
            tap.message(&trace);
        }
        self.publish(Watched::Message(trace));
    }

    pub(super) fn proxied(&self, trace: Arc<Trace>) {
        if let Some(tap) = &self.tap {
            tap.proxied(&trace);
        }
        self.publish(Watched::Message(trace));
    }

    pub(super) fn note(&self, call: CallId, note: Note) {
        if let Some(tap) = &self.tap {
            tap.note(call, note);
        }
        self.publish(Watched::Note(call, note));
    }

    fn publish(&self, watched: Watched) {
        if self.traces.watched() {
            self.traces.publish(watched);
        }
    }

    fn event(&self, event: &Event) {
        match (event, &self.tap) {
            (Event::TakenOver(call), _) => self.note(*call, Note::TakenOver),
            (Event::Cdr(cdr), tap) => {
                self.publish(Watched::Ended(cdr.call));
                tap.iter().for_each(|tap| tap.ended(cdr));
            }
            (Event::Registration(changed), Some(tap)) => tap.registration(changed),
            (Event::Refused(refused), Some(tap)) => tap.refused(refused),
            _ => {}
        }
    }
}

pub(crate) fn ladders(node: &mut Assembly) -> anyhow::Result<()> {
    let history = node.take().ok();
    let config = &node.config;
    let tap = Tap::start(&config.node.name, config.hep.as_ref(), config.trace.as_ref(), history)
        .context("HEP and traces")?;
    if let Some(tap) = &tap {
        node.metrics.register(Arc::clone(&tap.stats));
        node.put(tap.clone());
    }
    let ladders = Ladders { traces: node.metrics.with(TraceHub::default()), tap };
    node.put(ladders.traces.clone());
    node.put(ladders.clone());
    node.on_event(move |event| ladders.event(event));
    Ok(())
}

pub(crate) fn call_metrics(node: &mut Assembly) -> anyhow::Result<()> {
    let calls: Arc<CallMetrics> = node.get()?;
    let tap: Option<Tap> = node.find();
    let events = node.events.clone();
    node.on_event(move |event| match event {
        Event::Cdr(cdr) => calls.ended(cdr, tap.as_ref().and_then(|tap| tap.trace_id(cdr.call))),
        Event::Proxied(invite) => calls.proxied(invite),
        Event::Quality { trunk, mos, limit } => {
            if let Some(turn) = calls.scores.add(unix_ms(), trunk.clone(), *mos, *limit) {
                events.trunk_quality(trunk, turn);
            }
        }
        _ => {}
    });
    Ok(())
}

pub(crate) fn events(node: &mut Assembly) -> anyhow::Result<()> {
    let refusals = Refusals::default();
    node.put(refusals.clone());
    let events = node.events.clone();
    node.on_event(move |event| publish(event, &events, &refusals));
    Ok(())
}

fn publish(event: &Event, events: &EventHub, refusals: &Refusals) {
    match event {
        Event::Answered(cdr) => events.answered(cdr),
        Event::Cdr(cdr) => events.ended(cdr),
        Event::Registration(changed) => events.registration(changed),
        Event::Audio(event) => events.audio(event),
        Event::Proxied(invite) => events.proxied(invite),
        Event::Recording(event) => {
            if let RecordingEvent::Failed { call, failure, .. } = &**event {
                tracing::warn!(%call, "a recording has failed: {failure}");
            }
            events.recording(event);
        }
        Event::Refused(refused) => {
            let RefusedRequest { method, from, source, status, why, left_out, .. } = &**refused;
            let others = match left_out {
                0 => String::new(),
                left_out => format!("; {left_out} more refusals were not logged"),
            };
            tracing::warn!(%method, %from, %source, status, "refused: {why}{others}");
            refusals.add(refused);
            events.refused(refused);
        }
        Event::TrunkRegistration { trunk, aor, state, failure, problem } => {
            match state {
                RegistrationState::Failed => {
                    let status = failure.unwrap_or_default();
                    let why = if problem.is_empty() { reason_phrase(status) } else { problem };
                    tracing::warn!(%trunk, %aor, status, "not registered with the trunk: {why}");
                }
                _ => tracing::info!(%trunk, %aor, state = state.as_str(), "registration"),
            }
            events.publish("trunk.registration", || {
                let mut details =
                    vec![("aor", aor.to_string()), ("state", state.as_str().to_owned())];
                details.extend(failure.map(|status| ("failure", status.to_string())));
                details
                    .extend(Some(("problem", problem.to_string())).filter(|(_, p)| !p.is_empty()));
                (trunk.to_string(), details)
            });
        }
        Event::Peer { trunk, host, up: true, .. } => {
            tracing::info!(%trunk, %host, "peer is up");
            let peer = || (trunk.to_string(), vec![("host", host.to_string())]);
            events.publish("peer.up", peer);
        }
        Event::Peer { trunk, host, up: false, problem } => {
            let why = problem.as_ref().map_or_else(String::new, ToString::to_string);
            tracing::warn!(%trunk, %host, "peer is down: {why}");
            events.publish("peer.down", || {
                (trunk.to_string(), vec![("host", host.to_string()), ("problem", why)])
            });
        }
        _ => {}
    }
}
