//! CPL as a service of a call: runs the script of the calling or the called user, and turns its actions into steps
//! of the B2BUA. `sbc-cpl` describes the design.

use std::sync::Arc;

use sbc_b2bua::service::{
    CallService, CallToSteer, FindCall, RoundResult, ServiceContext, ShardCommand, SteeredSide,
    Steering, SteeringStep, SteeringTarget, uri_in,
};
use sbc_base::printable;
use sbc_contract::call_id::CallId;
use sbc_contract::presence::uri_of;
use sbc_contract::sip::HeaderName;
use sbc_contract::user_id::UserId;
use sbc_contract::{ComponentCommand, Config, RegistrarConfig};
use sbc_cpl_script::{
    Action, Direction, Location, Note, ProxyResult, Request, Run, Script, ScriptTable,
};

/// The service that runs the scripts of users.
#[derive(Debug, Default)]
pub struct Cpl {
    /// `None` until the component has shared it.
    scripts: Option<Arc<ScriptTable>>,
}

impl CallService for Cpl {
    /// A script's run belongs to its call, so the service needs no events.
    fn follows_calls(&self, _: &Config) -> bool {
        false
    }

    fn is_idle(&self) -> bool {
        true
    }

    fn take_command(
        &mut self,
        _: &mut dyn ServiceContext,
        _: FindCall<'_, '_>,
        command: &ComponentCommand,
    ) -> Option<Vec<ShardCommand>> {
        let ComponentCommand::Share(state) = command else { return None };
        self.scripts = Some(state.get()?);
        Some(Vec::new())
    }

    fn steers_calls(&self, config: &Config) -> bool {
        config.calls.cpl_zone.is_some()
    }

    fn steer(
        &self,
        cx: &dyn ServiceContext,
        call: CallToSteer<'_>,
    ) -> Option<(Box<dyn Steering>, SteeringStep)> {
        let config = cx.config();
        let zone = config.calls.cpl_zone.clone()?;
        let script = self.script_of(config.registrar.as_ref()?, call.user)?;
        let direction = match call.side {
            SteeredSide::Caller => Direction::Outgoing,
            SteeredSide::Callee => Direction::Incoming,
        };
        if !script.has_action(direction) {
            return None;
        }
        let registrations = match call.side {
            // Another shard has the phones of a caller, so its address stands for them.
            SteeredSide::Caller => vec![Location::new(uri_of(call.user.aor()))],
            SteeredSide::Callee => call.phones.iter().map(location_of).collect(),
        };
        let request = Request {
            invite: call.invite.clone(),
            origin: call.from.into(),
            destination: call.invite.request_uri_str().split('?').next()?.into(),
            original_destination: call.to.into(),
            registrations,
            zone,
        };
        let run = Run::new(script, direction, request);
        let mut steering = ScriptRun { run, user: call.user.clone(), call: call.id };
        let action = steering.run.start(cx.unix_ms() / 1_000);
        let step = steering.step_of(action)?;
        Some((Box::new(steering), step))
    }
}

impl Cpl {
    fn script_of(&self, registrar: &RegistrarConfig, user: &UserId) -> Option<Arc<Script>> {
        let scripts = self.scripts.as_ref()?;
        match registrar.users.owner(user.aor()) {
            // The main address may have been another one when the script was stored.
            Some(owner) => owner.aors.iter().find_map(|aor| scripts.get(aor)),
            // The script of a missing user stays stored, because the user may come back.
            None if registrar.knows_all_users() || registrar.settings.is_absent(user.aor()) => None,
            None => scripts.get(user.aor()),
        }
    }
}

#[derive(Debug)]
struct ScriptRun {
    run: Run,
    user: UserId,
    call: CallId,
}

impl Steering for ScriptRun {
    fn next_step(&mut self, unix_ms: u64, result: RoundResult) -> SteeringStep {
        let result = match result {
            RoundResult::TimedOut => ProxyResult::NoAnswer,
            RoundResult::Redirected(contacts) => {
                ProxyResult::Redirected(contacts.iter().map(location_of).collect())
            }
            RoundResult::Failed(status) => ProxyResult::Status(status),
        };
        let action = self.run.resume(unix_ms / 1_000, result);
        self.step_of(action).unwrap_or(SteeringStep::GiveUp)
    }
}

impl ScriptRun {
    /// `None` if the call is handled as usual.
    fn step_of(&mut self, action: Action) -> Option<SteeringStep> {
        self.write_notes();
        let targets = |locations: Vec<Location>| {
            locations.into_iter().map(|it| SteeringTarget { uri: it.uri, q: it.priority }).collect()
        };
        Some(match action {
            Action::Default => return None,
            Action::Proxy { locations, timeout, recurses } => SteeringStep::Ring {
                targets: targets(locations),
                timeout,
                follows_redirects: recurses,
            },
            Action::Redirect { locations, is_permanent } => {
                SteeringStep::Redirect { targets: targets(locations), is_permanent }
            }
            Action::Reject { status, reason } => SteeringStep::Reject { status, reason },
            Action::BestResponse => SteeringStep::GiveUp,
        })
    }

    fn write_notes(&mut self) {
        for note in self.run.take_notes() {
            let request = self.run.request();
            let call = self.call.to_string();
            let [user, from, to] =
                [self.user.aor(), uri_in(&request.origin), &request.destination].map(log_value);
            match note {
                Note::Log { name, comment } => {
                    let [log, comment] = [&*name, &*comment].map(log_value);
                    tracing::info!(call, user, from, to, log, comment, "CPL log");
                }
                Note::Mail { url } => {
                    let subject = request.invite.header(HeaderName::Subject).unwrap_or("");
                    let [url, subject] = [&*url, subject].map(log_value);
                    tracing::info!(call, user, from, to, url, subject, "CPL mail");
                }
            }
        }
    }
}

/// A text of a user or a caller for the log. A double quote would end the value, and let the rest pass for fields.
fn log_value(text: &str) -> String {
    const BYTES_MAX: usize = 1_024;
    let text = text.get(..text.floor_char_boundary(BYTES_MAX)).unwrap_or_default();
    printable::line(text).replace('"', "'")
}

fn location_of(target: &SteeringTarget) -> Location {
    Location { uri: target.uri.clone(), priority: target.q }
}
