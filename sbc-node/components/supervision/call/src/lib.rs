//! A third party as a service of a call: the part that runs in the shard. `sbc-supervision` has the design.
//!
//! The service derives a [`Watch`] from the record of the third party's call, at that call's first event. So a call
//! that was taken over is connected like a new one. After each event of either call, the service compares that call
//! with the watch, and asks for an event of the other call if the watch has changed.
//!
//! | file | |
//! |---|---|
//! | `requests.rs` | invitations, changes of the mode and dismissals; the feature code |
//! | `rights.rs` | the sides of a call that a supervisor's rights cover |
//! | `watched.rs` | the events of the watched call |
//! | `third_party.rs` | the events of the third party's call |
//! | `watch.rs` | the state that links the two |

mod requests;
mod rights;
mod third_party;
mod watch;
mod watched;

use hashbrown::HashMap;
use sbc_b2bua::service::{
    CallService, Command, ControlOutcome, FindCall, IncomingInvite, Rejection, ServedCall,
    ServiceContext, ShardCommand,
};
use sbc_contract::call_id::CallId;
use sbc_contract::media::Digit;
use sbc_contract::{
    ComponentCommand, Config, Control, PickupQuery, Requester, SupervisionMode, SupervisionRequest,
};

use crate::watch::Watch;

/// The service that connects third parties with calls.
#[derive(Debug, Default)]
pub struct ThirdParties {
    /// By the id of the watched call.
    watches: HashMap<CallId, Watch>,
    /// For each call to a third party, the id of the call that it watches now.
    watched_by: HashMap<CallId, CallId>,
}

impl CallService for ThirdParties {
    fn follows_calls(&self, config: &Config) -> bool {
        config.calls.supervision.is_some()
    }

    fn is_idle(&self) -> bool {
        self.watches.is_empty() && self.watched_by.is_empty()
    }

    /// The rights may have changed.
    fn configure(&mut self, cx: &mut dyn ServiceContext, _: &Config) {
        self.watches.keys().for_each(|watched| cx.revisit(*watched));
    }

    fn take_command(
        &mut self,
        cx: &mut dyn ServiceContext,
        find: FindCall<'_, '_>,
        command: &ComponentCommand,
    ) -> Option<Vec<ShardCommand>> {
        let ComponentCommand::ThirdParty(tag, action) = command else { return None };
        // The dialog may have ended while the bot's message was on its way.
        let (key, side) = cx.dialog(tag)?;
        let request =
            SupervisionRequest { by: Requester::Bot(side), action: action.clone(), side: None };
        Some(self.take_request(cx, find(key.id())?, &request).commands)
    }

    fn control(
        &mut self,
        cx: &mut dyn ServiceContext,
        call: ServedCall<'_>,
        control: &Control,
    ) -> Option<ControlOutcome> {
        let Control::ThirdParty(request) = control else { return None };
        Some(self.take_request(cx, call, request))
    }

    fn pickup(
        &self,
        cx: &dyn ServiceContext,
        invite: IncomingInvite<'_>,
    ) -> Option<Result<PickupQuery, Rejection>> {
        requests::query_of_code(cx, invite)
    }

    fn invite_rejected(&mut self, cx: &mut dyn ServiceContext, invite: IncomingInvite<'_>) {
        requests::audit_refused_code(cx, invite);
    }

    fn after_event(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) -> Vec<Command> {
        match call.billing().third_party() {
            Some(third_party) => self.follow_third_party(cx, call, third_party),
            None => self.follow_watched(cx, call),
        }
    }

    /// Only the callee of a third party's call sends digits: its caller is the waiting room.
    fn digit(&mut self, call: ServedCall<'_>, digit: Digit) {
        let mode = match digit.key() {
            '4' => SupervisionMode::Listen,
            '5' => SupervisionMode::Whisper,
            '6' => SupervisionMode::Join,
            _ => return,
        };
        let watched = self.watched_by.get(&call.id());
        if let Some(watch) = watched.and_then(|watched| self.watches.get_mut(watched)) {
            watch.asked_by_key = Some(mode);
        }
    }
}
