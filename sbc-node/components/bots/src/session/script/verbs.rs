//! Runs the verbs of a script, one after the other.

use std::time::{Duration, Instant};

use sbc_bot_types::{Parameters, Phrase};

use super::{Script, Step};
use crate::protocol::Role;
use crate::script::fault::Fault;
use crate::script::row::Status;
use crate::script::verb::{Target, Verb};
use crate::session::placeholders::TextContext;
use crate::session::stream::{StreamEnd, StreamPlan};
use crate::session::{BotState, CallState, ScriptCommand, Session, voice};
use crate::stats::count;

/// More documents in a row are a loop. One that has kept an answered call for [`DOCUMENT_MIN`] ends the row.
const IN_A_ROW_MAX: u32 = 10;
const DOCUMENT_MIN: Duration = Duration::from_millis(500);
const DOCUMENTS_MAX: u32 = 1_000;
/// The longest wait for the stream of a `<Start>`. It may still open later.
const START_WITHIN: Duration = Duration::from_millis(500);

/// The documents that a call has asked for on this node.
#[derive(Default)]
pub(super) struct Documents {
    all: u32,
    pub(super) in_a_row: u32,
    last_at: Option<Instant>,
}

impl Session {
    /// Each turn but the last takes a verb or leaves [`Step::Next`], so a document bounds them.
    pub(super) fn run_verbs(&mut self, now: Instant, script: &mut Script) {
        self.follow_gather(now, script);
        self.follow_verb(now, script);
        while matches!(script.step, Step::Next) && self.may_begin_verb(now, script) {
            self.begin_verb(now, script);
        }
    }

    fn follow_verb(&mut self, now: Instant, script: &mut Script) {
        let is_quiet = self.playout.is_empty() && !self.voice.is_dialling();
        match &mut script.step {
            Step::Playing { times: 0, .. } if is_quiet => script.next_verb(),
            Step::Playing { audio, times } if is_quiet => {
                *times -= 1;
                self.queue_audio(audio);
            }
            Step::Pausing { until } | Step::Starting { until } if *until <= now => {
                script.next_verb();
            }
            Step::Streaming(None) if matches!(self.bot, BotState::Open { .. }) => {
                self.report_stream_start(script);
            }
            &mut Step::Transferring { is_taken } if !self.is_transferring() => {
                self.end_dial(now, script, is_taken);
            }
            Step::Transferring { is_taken: false } | Step::Rejoining { .. }
                if self.bridge.is_some() =>
            {
                script.step = Step::Transferring { is_taken: true };
                script.row.is_bridged = true;
                script.row.bridged_ms = script.row.bridged_ms.or(Some(script.unix_ms(now)));
                script.has_changed = true;
            }
            Step::Rejoining { until } if *until <= now => {
                script.step = Step::Next;
                script.forget_bridge();
            }
            Step::Dialling
            | Step::Next
            | Step::Fetching
            | Step::Loading
            | Step::Playing { .. }
            | Step::Pausing { .. }
            | Step::Gathering { .. }
            | Step::Starting { .. }
            | Step::Streaming(_)
            | Step::Transferring { .. }
            | Step::Rejoining { .. }
            | Step::Over => {}
        }
    }

    /// Answers the call if the verb needs a caller that has sent its ACK.
    fn may_begin_verb(&mut self, now: Instant, script: &Script) -> bool {
        let awaits_verdict = script.row.detection.as_ref().is_some_and(|it| !it.is_async);
        if awaits_verdict || self.is_transferring() {
            return false;
        }
        let needs_caller = matches!(script.row.verbs.front(), Some(Verb::Dial(_) | Verb::Keys(_)))
            || script.is_in_gather();
        if needs_caller {
            self.accept(now);
        }
        match self.call {
            CallState::Up(_) => true,
            CallState::Ringing(_) | CallState::Answered => !needs_caller,
            CallState::Dialling(_) | CallState::Ending | CallState::Over => false,
        }
    }

    fn begin_verb(&mut self, now: Instant, script: &mut Script) {
        let Some(verb) = script.row.verbs.front().cloned() else {
            return self.finish_script(now, script);
        };
        match verb {
            Verb::Bot => {
                let url = self.fill_in(&self.setup.settings.url, TextContext::Url);
                self.connect_stream(now, script, url, Parameters::new());
            }
            Verb::Connect(stream) => {
                self.connect_stream(now, script, stream.target.url, stream.parameters);
            }
            Verb::Start(stream) => {
                self.accept(now);
                script.step = Step::Starting { until: now + START_WITHIN };
                self.start_stream(script, stream, false);
            }
            Verb::Stop(name) => {
                self.stop_started(script, &name);
                script.next_verb();
            }
            Verb::Play { clip, .. } => {
                script.step = Step::Loading;
                self.command_script(ScriptCommand::Load(clip));
            }
            Verb::Keys(keys) => match voice::keys(&keys) {
                Some(keys) => {
                    self.voice.press(keys);
                    script.step = Step::Playing { audio: Vec::new(), times: 0 };
                }
                None => self.skip_verb(script, &Fault::Bad("Digit")),
            },
            Verb::Pause { seconds, gather } => {
                let until = now + Duration::from_secs(seconds.into());
                script.step = match gather {
                    Some(_) => Step::Gathering { until, digits: String::new() },
                    None => Step::Pausing { until },
                };
            }
            Verb::Dial(dial) => self.begin_dial(now, script, dial),
            Verb::Redirect { target, fields } => self.fetch_document(now, script, target, fields),
            Verb::Reject { is_busy } if matches!(self.call, CallState::Ringing(_)) => {
                script.end = Some(if is_busy { Status::Busy } else { Status::NoAnswer });
                script.step = Step::Over;
                self.refuse(if is_busy { 486 } else { 603 }, "");
            }
            Verb::Reject { .. } | Verb::Hangup => self.finish_script(now, script),
            Verb::Unsupported(name) => self.fail_script(script, &Fault::Unsupported(name)),
        }
    }

    fn finish_script(&mut self, now: Instant, script: &mut Script) {
        script.step = Step::Over;
        // The verbs that would have answered the call were skipped, so the next target may take it.
        if let (Some(fault), CallState::Ringing(_)) =
            (self.reporter.current.script_fault, &self.call)
        {
            return self.refuse(503, fault.as_str());
        }
        self.accept(now);
        self.end_call(self.reporter.current.is_lost);
    }

    fn note_fault(&mut self, fault: &Fault) -> Phrase {
        count(&self.setup.stats.script_faults);
        let (trunk, call, cause) = (&self.setup.settings.trunk, &self.setup.call, fault.in_full());
        if self.reporter.current.script_fault.is_none() {
            tracing::warn!(%trunk, %call, %cause, "the script of a call has a fault");
        }
        Phrase::new(&fault.to_string())
    }

    /// Logs a fault that the script survives, and keeps the first one for the CDR.
    pub(super) fn note_minor_fault(&mut self, fault: &Fault) {
        let phrase = self.note_fault(fault);
        self.reporter.current.script_fault.get_or_insert(phrase);
    }

    pub(super) fn skip_verb(&mut self, script: &mut Script, fault: &Fault) {
        self.note_minor_fault(fault);
        script.next_verb();
    }

    /// Fails the target, or loses the bot of an answered call.
    pub(super) fn fail_script(&mut self, script: &mut Script, fault: &Fault) {
        let phrase = self.note_fault(fault);
        self.reporter.current.script_fault = Some(phrase);
        script.step = Step::Over;
        if matches!(self.call, CallState::Ringing(_)) {
            return self.refuse(503, phrase.as_str());
        }
        self.reporter.current.is_lost = true;
        self.bot = BotState::Ended(StreamEnd::Lost);
    }

    fn fetch_document(
        &mut self,
        now: Instant,
        script: &mut Script,
        target: Target,
        mut fields: Parameters,
    ) {
        let documents = &mut script.documents;
        let has_lasted = documents.last_at.is_some_and(|at| at + DOCUMENT_MIN <= now);
        if has_lasted && matches!(self.call, CallState::Up(_)) {
            documents.in_a_row = 0;
        }
        documents.in_a_row += 1;
        documents.all += 1;
        if documents.in_a_row > IN_A_ROW_MAX || documents.all > DOCUMENTS_MAX {
            return self.fail_script(script, &Fault::Loop);
        }
        let headers = self.dialog.parameters.iter().filter(|(name, _)| name.contains('-'));
        fields.extend(headers.map(|(name, value)| (format!("SipHeader_{name}"), value.clone())));
        script.step = Step::Fetching;
        let request = self.request_to(script, target, fields);
        self.command_script(ScriptCommand::Fetch(request));
    }

    pub(super) fn take_document(
        &mut self,
        now: Instant,
        script: &mut Script,
        verbs: Result<Vec<Verb>, Fault>,
    ) {
        script.documents.last_at = Some(now);
        let verbs = match (verbs, self.role) {
            (Ok(verbs), Role::Listener) => self.verbs_of_listener(verbs),
            (verbs, _) => verbs,
        };
        match (verbs, script.row.fallback.take()) {
            (Ok(verbs), _) => script.replace_verbs(verbs),
            (Err(fault), Some(fallback)) => {
                self.note_minor_fault(&fault);
                let fields = error_fields(&fault, script.row.verbs.front());
                script.replace_verbs(vec![Verb::Redirect { target: fallback, fields }]);
            }
            (Err(fault), None) => self.fail_script(script, &fault),
        }
    }

    /// A listener cannot change its call, so it only follows a document to its first stream.
    fn verbs_of_listener(&mut self, verbs: Vec<Verb>) -> Result<Vec<Verb>, Fault> {
        for verb in verbs {
            match verb {
                Verb::Start(stream) | Verb::Connect(stream) => {
                    self.setup.settings.tracks = stream.tracks;
                    return Ok(vec![Verb::Connect(stream)]);
                }
                Verb::Redirect { .. } | Verb::Reject { .. } => return Ok(vec![verb]),
                _ => {}
            }
        }
        Err(Fault::Bad("Stream"))
    }

    pub(super) fn take_clip(
        &mut self,
        now: Instant,
        script: &mut Script,
        audio: Result<Vec<u8>, Fault>,
    ) {
        let (Step::Loading, Some(&Verb::Play { times, .. })) =
            (&script.step, script.row.verbs.front())
        else {
            return;
        };
        match audio {
            Ok(audio) => {
                self.accept(now);
                // A copy is kept only for audio that the node's budget has had room for.
                let times = if self.queue_audio(&audio) { times.saturating_sub(1) } else { 0 };
                let audio = if times > 0 { audio } else { Vec::new() };
                script.step = Step::Playing { audio, times };
            }
            Err(fault) => self.skip_verb(script, &fault),
        }
    }

    fn connect_stream(
        &mut self,
        now: Instant,
        script: &mut Script,
        url: String,
        parameters: Parameters,
    ) {
        script.step = Step::Streaming(None);
        self.reporter.current.is_lost = false;
        self.connects_since = now;
        self.open_stream(now, StreamPlan { url, parameters });
    }

    /// The stream has failed before the answer. Returns whether the document has its own way to serve the
    /// caller, and goes on. Verbs that only say goodbye must not keep the call from the group's next trunk.
    pub(in crate::session) fn skip_refused_stream(&mut self, reason: &str) -> bool {
        let is_alternative =
            |verb: &Verb| matches!(verb, Verb::Dial(_) | Verb::Connect(_) | Verb::Redirect { .. });
        let goes_on = self.script.as_ref().is_some_and(|script| {
            let verbs = &script.row.verbs;
            let mut later = verbs.iter().skip(1).take_while(|verb| **verb != Verb::Hangup);
            matches!(verbs.front(), Some(Verb::Connect(stream)) if stream.action.is_none())
                && later.any(is_alternative)
        });
        if goes_on {
            self.bot = BotState::Idle;
            self.reporter.current.script_fault.get_or_insert(Phrase::new(reason));
            self.with_script(|session, script| {
                session.report_stream_end(script, None);
                script.next_verb();
            });
        }
        goes_on
    }

    /// The stream is over. Returns whether the script goes on, and so decides about the call.
    pub(in crate::session) fn script_goes_on(&mut self, end: StreamEnd) -> bool {
        let is_lost = end == StreamEnd::Lost;
        // The operator's `on-loss` comes before the bot's own verbs.
        let goes_on = !is_lost || self.setup.settings.on_loss.is_none();
        let mut was_streaming = false;
        self.with_script(|session, script| {
            was_streaming = matches!(script.step, Step::Streaming(_));
            session.report_stream_end(script, is_lost.then_some("the connection is lost"));
            script.step = Step::Over;
            if was_streaming && goes_on {
                script.next_verb();
            }
        });
        was_streaming && goes_on
    }
}

/// The fields that tell a fallback URL why the document of `failed` could not be used.
fn error_fields(fault: &Fault, failed: Option<&Verb>) -> Parameters {
    let mut fields = Parameters::from([("ErrorCode".to_owned(), fault.error_code().to_string())]);
    if let Some(Verb::Redirect { target, .. }) = failed {
        // The fallback may be another host, which must not learn the credentials in this URL.
        fields.insert("ErrorUrl".to_owned(), sbc_base::redact::url(&target.url));
    }
    fields
}
