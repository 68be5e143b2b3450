//! `<Dial>`. The gateway normally stays between the caller and the target (see `bridge.rs`), so the script
//! keeps the call: its time limit, its updates and its later verbs still apply.

use std::time::{Duration, Instant};

use sbc_bot_types::Parameters;

use super::{Script, Step};
use crate::protocol::Transfer;
use crate::script::fault::Fault;
use crate::script::row::{CallRow, Status};
use crate::script::verb::{Dial, Verb};
use crate::session::Session;
use crate::session::dialog::Caller;

impl Session {
    pub(super) fn begin_dial(&mut self, now: Instant, script: &mut Script, dial: Dial) {
        let is_bridge = self.needs_bridge(&script.row, &dial);
        let Dial { to, headers, timeout_s, ignored, .. } = dial;
        if let Some(name) = ignored {
            self.note_minor_fault(&Fault::Ignored(name));
        }
        let timeout = Some(Duration::from_secs(timeout_s.into()));
        let Ok(transfer) =
            Transfer { to, headers, timeout, consultation: None, is_bridge }.checked()
        else {
            return self.fail_script(script, &Fault::Bad("Dial"));
        };
        self.transfers.caller = if script.row.is_withheld {
            Some(Caller::anonymous())
        } else {
            self.dialog.other_party()
        };
        script.step = Step::Transferring { is_taken: false };
        self.transfer(now, transfer);
    }

    /// Whether the script has any use for the call after the target's answer. If it has none, a transfer
    /// spares the parties the gateway's 8 kHz, and frees the call's place on the bot's trunk.
    fn needs_bridge(&self, row: &CallRow, dial: &Dial) -> bool {
        // The gateway has no TLS, which a `sips:` URI demands of each hop (RFC 5630 §5.3).
        if dial.to.get(..5).is_some_and(|scheme| scheme.eq_ignore_ascii_case("sips:")) {
            return false;
        }
        let is_last_number = |verb: &Verb| matches!(verb, Verb::Dial(dial) if dial.is_last);
        let next = row.verbs.iter().skip_while(|verb| !is_last_number(verb)).nth(1);
        next.is_some_and(|verb| *verb != Verb::Hangup)
            || dial.action.is_some()
            || !row.started.is_empty()
            || row.callback.is_some()
            || row.limit_s.is_some()
            || self.setup.settings.credentials().is_some()
    }

    /// The target has not answered, or a bridged one has hung up.
    pub(super) fn end_dial(&mut self, now: Instant, script: &mut Script, is_taken: bool) {
        let sip_status = if is_taken { 200 } else { self.transfers.last_failure.unwrap_or(500) };
        let status = if is_taken {
            Status::Completed
        } else {
            Status::of_failure(sip_status, self.transfers.has_rung)
        };
        let mut fields = dial_fields(now, script, status);
        fields.insert("DialSipResponseCode".to_owned(), sip_status.to_string());
        // The other numbers of a `<Dial>` are not tried after an answer.
        while is_taken && matches!(script.row.verbs.front(), Some(Verb::Dial(it)) if !it.is_last) {
            script.next_verb();
        }
        match script.row.verbs.front() {
            Some(Verb::Dial(Dial { action: Some(action), is_last: true, .. })) => {
                script.replace_verbs(vec![Verb::Redirect { target: action.clone(), fields }]);
            }
            Some(_) | None => script.next_verb(),
        }
    }

    /// The call ends during a `<Dial>`, so the reply of its `action` has no effect.
    pub(super) fn report_last_dial(&mut self, now: Instant, script: &Script) {
        if let (Step::Transferring { is_taken }, Some(Verb::Dial(Dial { action: Some(to), .. }))) =
            (&script.step, script.row.verbs.front())
        {
            let status = if *is_taken { Status::Completed } else { Status::Canceled };
            self.notify(script, to.clone(), dial_fields(now, script, status));
        }
    }
}

fn dial_fields(now: Instant, script: &Script, status: Status) -> Parameters {
    let mut fields = Parameters::new();
    fields.insert("DialCallStatus".to_owned(), status.as_str().to_owned());
    fields.insert("DialBridged".to_owned(), (status == Status::Completed).to_string());
    if let Some(since_ms) = script.row.bridged_ms {
        let duration_s = script.unix_ms(now).saturating_sub(since_ms).div_ceil(1_000);
        fields.insert("DialCallDuration".to_owned(), duration_s.to_string());
    }
    fields
}
