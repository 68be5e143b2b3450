//! `<Gather>`: collects the caller's DTMF digits during and after its prompts, and sends them to its `action`.

use std::time::{Duration, Instant};

use media_dsp::DtmfEvent;
use sbc_bot_types::Parameters;

use super::{Script, Step};
use crate::script::verb::{Gather, Verb};
use crate::session::{ScriptCommand, Session};

/// The `<Gather>` that the first verb belongs to.
struct Current {
    gather: Gather,
    timeout: Duration,
    prompts_left: usize,
}

impl Script {
    fn current_gather(&self) -> Option<Current> {
        self.row.verbs.iter().enumerate().find_map(|(index, verb)| match verb {
            Verb::Pause { seconds, gather: Some(gather) } if index <= gather.prompts => {
                let timeout = Duration::from_secs((*seconds).into());
                Some(Current { gather: gather.clone(), timeout, prompts_left: index })
            }
            _ => None,
        })
    }

    pub(super) fn is_in_gather(&self) -> bool {
        self.current_gather().is_some()
    }

    /// Keeps a digit until [`Session::follow_gather`] runs, which is after the same input.
    pub(in crate::session) fn hear_key(&mut self, event: DtmfEvent) {
        if let DtmfEvent::Down(digit) = event {
            self.keys.push(digit.key());
        }
    }

    /// Asks `action` for the next document, or goes on with the next verb if there is nothing to report.
    fn end_gather(&mut self, gather: Gather, digits: String, finished_on: Option<char>) {
        if digits.is_empty() && !gather.reports_empty {
            return self.next_verb();
        }
        let key = finished_on.map(String::from).unwrap_or_default();
        let fields = Parameters::from([("Digits".into(), digits), ("FinishedOnKey".into(), key)]);
        self.replace_verbs(vec![Verb::Redirect { target: gather.action, fields }]);
    }
}

impl Session {
    /// Takes the new digits, and ends a `<Gather>` whose time is up. Digits outside a `<Gather>` are dropped.
    pub(super) fn follow_gather(&mut self, now: Instant, script: &mut Script) {
        for key in std::mem::take(&mut script.keys) {
            self.gather_key(now, script, key);
        }
        if let Step::Gathering { until, digits } = &script.step
            && *until <= now
            && let Some(current) = script.current_gather()
        {
            script.end_gather(current.gather, digits.clone(), None);
        }
    }

    fn gather_key(&mut self, now: Instant, script: &mut Script, key: char) {
        let Some(Current { gather, timeout, prompts_left }) = script.current_gather() else {
            return;
        };
        let mut digits = match &mut script.step {
            Step::Gathering { digits, .. } => std::mem::take(digits),
            Step::Loading | Step::Playing { .. } | Step::Pausing { .. } => {
                self.command_script(ScriptCommand::Abandon);
                self.playout.discard();
                self.voice.release();
                (0..prompts_left).for_each(|_| script.next_verb());
                String::new()
            }
            // The `<Gather>` has not begun.
            Step::Dialling
            | Step::Next
            | Step::Fetching
            | Step::Starting { .. }
            | Step::Streaming(_)
            | Step::Transferring { .. }
            | Step::Rejoining { .. }
            | Step::Over => return,
        };
        // A caller who presses keys is in no loop of documents, however fast the menus follow each other.
        script.documents.in_a_row = 0;
        if gather.finish_key == Some(key) {
            return script.end_gather(gather, digits, Some(key));
        }
        digits.push(key);
        if digits.len() >= gather.digits_max {
            return script.end_gather(gather, digits, None);
        }
        script.step = Step::Gathering { until: now + timeout, digits };
    }
}
