//! The script of a call with a webhook or with the Calls resource. This file keeps its status and its row,
//! `verbs.rs` runs it with `dial.rs` and `gather.rs`, and `streams.rs` has the streams of `<Start>` and the
//! callbacks of all streams.
//!
//! The script follows the session: after each input it looks at the states of the call and of the bot. A verb
//! stays first in the row until it is done, so the next node begins with that verb.

mod dial;
mod gather;
mod streams;
mod verbs;

use std::time::{Duration, Instant};

use sbc_bot_types::{AnsweredBy, HttpMethod, Parameters};
use sbc_sip::sip::{Message, Method};

use self::streams::Started;
use super::dialling::Dialling;
use super::report::milliseconds;
use super::{CallState, CloseCode, Output, ScriptCommand, ScriptEvent, Session, invite};
use crate::protocol::Role;
use crate::script::ledger::LIVE_FOR;
use crate::script::row::{CallRow, Request, Status, StatusCallback, Update};
use crate::script::verb::{Target, Verb};

const REJOIN_WITHIN: Duration = Duration::from_secs(5);

/// The state of the first verb.
enum Step {
    /// The outgoing call has no answer yet.
    Dialling,
    /// It is about to begin.
    Next,
    Fetching,
    Loading,
    /// The audio is queued again `times` times.
    Playing {
        audio: Vec<u8>,
        times: u32,
    },
    Pausing {
        until: Instant,
    },
    /// The prompts of a `<Gather>` are over, and the next digit must come by `until`.
    Gathering {
        until: Instant,
        digits: String,
    },
    /// The stream of `<Start>` opens, so that it gets the next verb's audio from its beginning.
    Starting {
        until: Instant,
    },
    /// With the number of its connection, once that has opened.
    Streaming(Option<u32>),
    Transferring {
        is_taken: bool,
    },
    /// After a takeover, the second call of a bridged `<Dial>` is expected. Without it the verb begins again.
    Rejoining {
        until: Instant,
    },
    /// The call ends, unless an update comes.
    Over,
}

pub(super) struct Script {
    row: CallRow,
    step: Step,
    /// The time at which the row was last written.
    saved: Option<Instant>,
    has_changed: bool,
    /// An instant, and its time of day.
    origin: (Instant, u64),
    /// The callee of an outgoing call is alerted.
    rings: bool,
    /// The status if the call ends without an answer, where the SIP status does not say it.
    end: Option<Status>,
    documents: verbs::Documents,
    started: Vec<Started>,
    /// The DTMF digits of the current input.
    keys: Vec<char>,
}

impl Script {
    fn unix_ms(&self, now: Instant) -> u64 {
        let elapsed_ms = now.saturating_duration_since(self.origin.0).as_millis();
        self.origin.1 + u64::try_from(elapsed_ms).unwrap_or(0)
    }

    /// The time since the answer.
    fn talked(&self, now: Instant) -> Option<Duration> {
        Some(Duration::from_millis(self.unix_ms(now).saturating_sub(self.row.answered_ms?)))
    }

    fn forget_bridge(&mut self) {
        self.row.is_bridged = false;
        self.row.bridged_ms = None;
    }

    fn replace_verbs(&mut self, verbs: Vec<Verb>) {
        self.row.verbs = verbs.into();
        self.forget_bridge();
        self.step = Step::Next;
        self.has_changed = true;
    }

    fn next_verb(&mut self) {
        self.row.verbs.pop_front();
        self.forget_bridge();
        self.step = Step::Next;
        self.has_changed = true;
    }
}

impl Session {
    /// Runs `work` if the call has a script. Returns whether it has one.
    fn with_script(&mut self, work: impl FnOnce(&mut Session, &mut Script)) -> bool {
        let Some(mut script) = self.script.take() else { return false };
        work(self, &mut script);
        if !script.row.status.is_final() {
            self.script = Some(script);
        }
        true
    }

    fn command_script(&mut self, command: ScriptCommand) {
        self.out.push_back(Output::Script(Box::new(command)));
    }

    /// A request with the fields of the call.
    fn request_to(&self, script: &Script, target: Target, fields: Parameters) -> Request {
        let mut request = script.row.request(target, &self.setup.settings, &self.setup.call);
        request.fields.extend(fields);
        request
    }

    fn notify(&mut self, script: &Script, target: Target, fields: Parameters) {
        let request = self.request_to(script, target, fields);
        self.command_script(ScriptCommand::Notify(request));
    }

    fn create_script(&mut self, now: Instant) {
        let Some((row, unix_ms)) = self.setup.script.take() else { return };
        let is_dialling = matches!(self.call, CallState::Dialling(_));
        let update = row.as_ref().map_or(0, |row| row.update);
        // The row of a call that comes to its trunk a second time is that of the first attempt.
        let row = row.filter(|row| (is_dialling || self.is_resumed) && !row.status.is_final());
        let number = |name: &str| self.dialog.parameters.get(name).cloned().unwrap_or_default();
        let callback = self.setup.settings.script.status_callback.clone();
        let invite = match (&self.call, self.role) {
            (CallState::Ringing(invite), Role::Party) => Some(&**invite),
            (_, _) => None,
        };
        let row = row.unwrap_or_else(|| CallRow {
            from: number("from_number"),
            to: number("to_number"),
            forwarded_from: invite.and_then(invite::forwarded_from),
            caller_name: invite.and_then(invite::caller_name),
            is_withheld: invite.is_some_and(invite::is_withheld),
            is_outgoing: is_dialling,
            created_ms: unix_ms,
            callback: callback
                .map(|url| StatusCallback::at_the_end(Target { url, method: HttpMethod::Post })),
            verbs: [Verb::first(&self.setup.settings)].into(),
            update,
            ..CallRow::default()
        });
        self.script = Some(Box::new(Script {
            row,
            step: Step::Dialling,
            saved: None,
            has_changed: true,
            origin: (now, unix_ms),
            rings: false,
            end: None,
            documents: verbs::Documents::default(),
            started: Vec::new(),
            keys: Vec::new(),
        }));
    }

    /// Sends the INVITE of an outgoing call, unless the trunk's `url` is to be probed first. Returns whether it has.
    pub(super) fn dial_by_script(&mut self, now: Instant) -> bool {
        self.create_script(now);
        let dials = self.script.as_ref().is_some_and(|it| !it.row.verbs.contains(&Verb::Bot));
        if dials {
            self.send_invite(now);
        }
        self.follow_script(now);
        dials
    }

    /// Returns whether the call has a script, which then decides about its streams.
    pub(super) fn begin_script(&mut self, now: Instant) -> bool {
        self.create_script(now);
        let has_script = self.with_script(|session, script| {
            script.step = Step::Next;
            if session.is_resumed {
                // The first words of the callee have passed the former node.
                session.conclude_detection(now, script, AnsweredBy::Unknown);
                for stream in std::mem::take(&mut script.row.started) {
                    session.start_stream(script, stream, true);
                }
                if script.row.is_bridged {
                    script.step = Step::Rejoining { until: now + REJOIN_WITHIN };
                }
                let is_in_stream =
                    matches!(script.row.verbs.front(), Some(Verb::Bot | Verb::Connect(_)));
                session.is_resumed = is_in_stream || session.role == Role::Listener;
            } else if script.row.detection.is_some() {
                session.detect();
            }
        });
        self.follow_script(now);
        has_script
    }

    /// Notes what a message says about the end of the call or of a `<Dial>`.
    pub(super) fn note_for_script(&mut self, message: &Message) {
        let Some(script) = &mut self.script else { return };
        let is_to_invite = message.cseq().is_ok_and(|cseq| cseq.method == "INVITE");
        match (message.method(), message.status(), &mut script.step) {
            (None, Some(180..200), Step::Dialling) if is_to_invite => script.rings = true,
            (None, Some(status @ 200..), Step::Dialling) if is_to_invite => {
                script.row.sip_status = Some(status);
            }
            (Some(Method::Cancel), _, _) => script.end = Some(Status::NoAnswer),
            (Some(Method::Notify), _, Step::Transferring { is_taken }) => {
                *is_taken |= message.body().starts_with(b"SIP/2.0 2");
            }
            (_, _, _) => {}
        }
    }

    pub(super) fn note_move(&mut self) {
        if let Some(script) = self.script.as_mut().filter(|it| it.row.moved_to != self.moved_to) {
            script.row.moved_to.clone_from(&self.moved_to);
            script.has_changed = true;
        }
    }

    pub(super) fn take_script_event(&mut self, now: Instant, event: ScriptEvent) {
        self.with_script(|session, script| match event {
            ScriptEvent::Fetched(verbs, cookies) => {
                script.row.cookies = cookies;
                session.take_document(now, script, verbs);
            }
            ScriptEvent::Loaded(audio) => session.take_clip(now, script, audio),
            ScriptEvent::Update(update) => session.take_update(now, script, *update),
            ScriptEvent::Link(id, event) => session.follow_started(script, id, &event),
        });
    }

    /// Another node goes on with the script, or else a sweep reports the end of the call.
    pub(super) fn leave_script(&mut self) {
        if let Some(mut script) = self.script.take() {
            self.close_started(&mut script, CloseCode::Restart);
            self.command_script(ScriptCommand::Leave);
        }
    }

    /// Call it after each input.
    pub(super) fn follow_script(&mut self, now: Instant) {
        self.with_script(|session, script| {
            session.follow_status(now, script);
            session.follow_detection(now, script);
            session.limit_times(now, script);
            session.run_verbs(now, script);
            session.follow_status(now, script);
            session.save(now, script);
        });
    }

    fn save(&mut self, now: Instant, script: &mut Script) {
        let is_old = script.saved.is_none_or(|at| at + LIVE_FOR / 2 <= now);
        // The Calls resource has no listeners, and after a takeover their webhook is asked again.
        if (script.has_changed || is_old) && self.role == Role::Party {
            script.has_changed = false;
            script.saved = Some(now);
            self.command_script(ScriptCommand::Save(Box::new(script.row.clone())));
        }
    }

    fn status(&self, script: &Script) -> Status {
        match self.call {
            CallState::Dialling(Dialling::Connecting(_)) => Status::Queued,
            CallState::Dialling(_) if !script.rings => Status::Initiated,
            CallState::Dialling(_) | CallState::Ringing(_) => Status::Ringing,
            CallState::Answered | CallState::Up(_) => Status::InProgress,
            CallState::Ending | CallState::Over if script.row.answered_ms.is_some() => {
                Status::Completed
            }
            CallState::Ending | CallState::Over => script
                .end
                .or(script.row.sip_status.map(|status| Status::of_failure(status, script.rings)))
                .unwrap_or(Status::Failed),
        }
    }

    fn follow_status(&mut self, now: Instant, script: &mut Script) {
        let status = self.status(script);
        if status == script.row.status {
            return;
        }
        if status.is_final() {
            script.row.status = status;
            self.report_last_dial(now, script);
            self.report_last_connect(script);
            self.interrupt(script);
            self.close_started(script, CloseCode::Normal);
        }
        script.has_changed = true;
        let now_ms = script.unix_ms(now);
        let request = script.row.enter(status, now_ms, &self.setup.settings, &self.setup.call);
        if let (Some(request), Role::Party) = (request, self.role) {
            self.command_script(ScriptCommand::Notify(request));
        }
    }

    fn follow_detection(&mut self, now: Instant, script: &mut Script) {
        let (Some(detection), Some(talked)) = (&script.row.detection, script.talked(now)) else {
            return;
        };
        let is_late = talked.as_secs() >= u64::from(detection.timeout_s);
        let verdict = match self.reporter.current.answered_by {
            Some(AnsweredBy::MachineStart) if detection.awaits_beep => {
                is_late.then_some(AnsweredBy::MachineEndOther)
            }
            None => is_late.then_some(AnsweredBy::Unknown),
            // Without `DetectMessageEnd`, Twilio has one word for all machines.
            Some(
                AnsweredBy::MachineEndBeep
                | AnsweredBy::MachineEndSilence
                | AnsweredBy::MachineEndOther,
            ) if !detection.awaits_beep => Some(AnsweredBy::MachineStart),
            verdict => verdict,
        };
        if let Some(verdict) = verdict {
            self.conclude_detection(now, script, verdict);
        }
    }

    fn conclude_detection(&mut self, now: Instant, script: &mut Script, verdict: AnsweredBy) {
        let Some(detection) = script.row.detection.take() else { return };
        script.row.answered_by = Some(verdict.as_str().to_owned());
        script.has_changed = true;
        if let (Some(target), true) = (detection.callback, detection.is_async) {
            let duration_ms = milliseconds(script.talked(now).unwrap_or_default());
            let fields = [("MachineDetectionDuration".to_owned(), duration_ms.to_string())];
            self.notify(script, target, fields.into());
        }
    }

    /// `Timeout` and `TimeLimit`.
    fn limit_times(&mut self, now: Instant, script: &mut Script) {
        let seconds = |seconds: u32| Duration::from_secs(seconds.into());
        if let Some(ring) = script.row.ring_s.map(seconds) {
            self.ring_until(script.origin.0 + ring);
        }
        let limit = script.row.limit_s.map(seconds);
        if limit.zip(script.talked(now)).is_some_and(|(limit, talked)| limit <= talked) {
            script.row.limit_s = None;
            self.replace_script(now, script, vec![Verb::Hangup]);
        }
    }

    fn ring_until(&mut self, end: Instant) {
        if let CallState::Dialling(Dialling::Calling { until }) = &mut self.call {
            *until = end.min(*until);
        }
    }

    fn take_update(&mut self, now: Instant, script: &mut Script, update: Update) {
        if std::mem::replace(&mut script.row.update, update.id) == update.id {
            return;
        }
        script.has_changed = true;
        let row = &mut script.row;
        row.limit_s = update.limit_s.or(row.limit_s);
        row.fallback = update.fallback.or(row.fallback.take());
        match (update.callback, &mut row.callback) {
            (Some(target), Some(callback)) => callback.target = target,
            (Some(target), None) => row.callback = Some(StatusCallback::at_the_end(target)),
            (None, _) => {}
        }
        match (&self.call, update.cancels, update.verbs) {
            (CallState::Dialling(_), true, _) => {
                script.end = Some(Status::Canceled);
                self.ring_until(now);
            }
            (CallState::Ringing(_), true, _) => {
                script.end = Some(Status::Canceled);
                self.refuse(603, "");
            }
            (CallState::Dialling(_), false, Some(verbs)) => row.verbs = verbs.into(),
            (_, _, Some(verbs)) => self.replace_script(now, script, verbs),
            (_, _, None) => {}
        }
    }

    fn replace_script(&mut self, now: Instant, script: &mut Script, verbs: Vec<Verb>) {
        if verbs == [Verb::Hangup] {
            self.report_last_dial(now, script);
        }
        self.interrupt(script);
        self.stop_bot();
        self.playout.discard();
        self.voice.release();
        self.cancel_transfer(now);
        // The bot has decided without the verdict.
        script.row.detection.take_if(|detection| !detection.is_async);
        script.documents.in_a_row = 0;
        script.replace_verbs(verbs);
    }

    /// Gives up the first verb.
    fn interrupt(&mut self, script: &mut Script) {
        self.report_stream_end(script, None);
        self.command_script(ScriptCommand::Abandon);
        script.step = Step::Over;
    }
}
