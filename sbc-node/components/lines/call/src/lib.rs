//! Shared lines as a service of a call: the part that runs in the shard.
//!
//! A shared line is a user whose phones show the same line keys. An appearance is one such key while it is in use.
//! After each event of a call, the service reports the appearances that the call needs. `sbc-lines` keeps one row
//! for each line, and changes it by compare-and-set, so an appearance has one holder without a leader. It sends the
//! committed rows to every shard, whose presence shows them to the phones.
//!
//! An appearance belongs to a phone's dialog, and so stays through transfers and takeovers; the call and its record
//! have no field for it. Taking a held call is a pickup that ends in a transfer, as that from a park slot does.
//!
//! | file | |
//! |---|---|
//! | `calls.rs` | the report about a call, and the holds of its phones |
//! | `invites.rs` | INVITEs from and to the phones of a line; taking a held call |
//! | `seizures.rs` | subscriptions to a line |
//! | `line.rs` | the line of a user, and the state of a connected phone's appearance |

mod calls;
mod invites;
mod line;
mod seizures;

use hashbrown::HashMap;
use sbc_b2bua::service::{
    CallKey, CallService, Command, FindCall, IncomingInvite, Progress, Rejection, ServedCall,
    ServedLeg, ServiceContext, ShardCommand, SubscriptionStep,
};
use sbc_contract::consult::{Reply, ServiceQuery};
use sbc_contract::media::Side;
use sbc_contract::presence::{Ask, PresenceReply, index_in};
use sbc_contract::sip::{Builder, Message};
use sbc_contract::user_id::UserId;
use sbc_contract::{AttemptCause, ComponentCommand, Config, PickupQuery, WatchReport};
use sbc_line_types::{LineQuery, LineReply, LineReport};

use crate::calls::CallLines;
use crate::line::{line_of, ringing};

/// The calls of a shard that have a phone of a shared line.
#[derive(Debug, Default)]
pub struct SharedLines {
    calls: HashMap<CallKey, CallLines>,
}

impl CallService for SharedLines {
    fn follows_calls(&self, config: &Config) -> bool {
        config.has_shared_lines()
    }

    fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }

    fn configure(&mut self, cx: &mut dyn ServiceContext, new: &Config) {
        // With its first line, the shard needs the state of all.
        if new.has_shared_lines() && !cx.config().has_shared_lines() {
            cx.report(WatchReport::Line(LineReport::Configured));
        }
    }

    fn take_command(
        &mut self,
        cx: &mut dyn ServiceContext,
        _: FindCall<'_, '_>,
        command: &ComponentCommand,
    ) -> Option<Vec<ShardCommand>> {
        let ComponentCommand::Line(line, appearances) = command else { return None };
        let now = cx.now();
        cx.presence_mut()?.line_changed(now, line, appearances.clone());
        Some(Vec::new())
    }

    fn pickup(
        &self,
        cx: &dyn ServiceContext,
        invite: IncomingInvite<'_>,
    ) -> Option<Result<PickupQuery, Rejection>> {
        invites::pickup_query(cx, invite)
    }

    fn call_to_pick_up(
        &self,
        cx: &dyn ServiceContext,
        find: FindCall<'_, '_>,
        query: &PickupQuery,
    ) -> Option<(CallKey, Side)> {
        invites::held_call(cx, &self.calls, find, query)
    }

    /// The picker continues at the appearance of the phone that has held the call.
    fn picked_up(&mut self, cx: &dyn ServiceContext, call: CallKey, (call_id, tag): (&str, &str)) {
        if let Some(presence) = cx.presence() {
            let holder = presence.holder_of_dialog(call_id, tag);
            self.calls.entry(call).or_default().predecessors.push(holder);
        }
    }

    fn invite_rejected(&mut self, cx: &mut dyn ServiceContext, invite: IncomingInvite<'_>) {
        invites::release_seizure_of(cx, invite);
    }

    /// Notes the appearance that the caller names. Its INVITE never waits for it.
    fn call_began(
        &mut self,
        cx: &dyn ServiceContext,
        call: CallKey,
        caller: ServedLeg<'_>,
        invite: &Message,
    ) {
        if caller.user().is_some_and(|user| line_of(cx.config(), user.aor()).is_some()) {
            self.calls.entry(call).or_default().wanted = index_in(invite);
        }
    }

    /// A call to a line waits for its appearance, because the INVITE to each phone names it.
    fn before_ringing(
        &self,
        cx: &dyn ServiceContext,
        call: CallKey,
        user: &UserId,
    ) -> Option<ServiceQuery> {
        let line = line_of(cx.config(), user.aor())?.name.into();
        Some(ServiceQuery::Line(LineQuery::Index { line, holder: ringing(call.id()) }))
    }

    /// Without a decision of the cluster, the phones ring at appearances of their own choice.
    fn ringing_reply(&self, reply: &Reply) -> Result<(), (u16, AttemptCause)> {
        if *reply == Reply::Line(LineReply::Busy) {
            return Err((486, AttemptCause::LineBusy));
        }
        Ok(())
    }

    fn write_invite(
        &self,
        cx: &dyn ServiceContext,
        call: CallKey,
        callee: ServedLeg<'_>,
        out: &mut Builder,
    ) {
        invites::name_appearance(cx, call, callee, out);
    }

    fn after_event(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) -> Vec<Command> {
        // The last line may have been removed from the configuration.
        if !cx.config().has_shared_lines() && self.calls.is_empty() {
            return Vec::new();
        }
        let known = self.calls.remove(&call.key());
        if call.progress() == Progress::Ending {
            if let Some(lines) = known {
                lines.report_end(cx, call);
            }
            return Vec::new();
        }
        let was_known = known.is_some();
        let mut lines = known.unwrap_or_default();
        lines.update(cx, call);
        // A call without a phone of a line needs no entry.
        if was_known || lines.is_needed() {
            self.calls.insert(call.key(), lines);
        }
        Vec::new()
    }

    fn session_request(
        &mut self,
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
        side: Side,
        request: &Message,
    ) {
        if let Some(lines) = self.calls.get_mut(&call.key()) {
            lines.note_offer(cx, call, side, request);
        }
    }

    /// All addresses of a user have one line, so their subscriptions are served at its first address.
    fn served_address(
        &self,
        cx: &dyn ServiceContext,
        request: &Message,
        aor: &str,
    ) -> Option<Box<str>> {
        let line = line_of(cx.config(), aor)?;
        seizures::is_for_line(request).then(|| line.name.into())
    }

    fn before_subscription(&self, cx: &dyn ServiceContext, ask: &Ask) -> Option<SubscriptionStep> {
        seizures::check(cx, ask)
    }

    fn subscription_reply(&self, reply: &Reply) -> Result<(), PresenceReply> {
        if *reply == Reply::Line(LineReply::Busy) {
            return Err(seizures::not_granted());
        }
        Ok(())
    }

    fn subscription_served(
        &mut self,
        cx: &mut dyn ServiceContext,
        ask: &Ask,
        reply: &Reply,
        response: &mut PresenceReply,
    ) {
        // Only an appearance that the phone holds is named, and only such a one has to be freed.
        if *reply == Reply::Line(LineReply::Granted) {
            seizures::complete(cx, ask, response);
        }
    }

    /// Ends the subscriptions to lines that a change of the users has removed or renamed.
    fn users_changed(&mut self, cx: &mut dyn ServiceContext) {
        let config = cx.config().clone();
        let now = cx.now();
        if let Some(presence) = cx.presence_mut() {
            presence.keep_lines(now, |aor| line_of(&config, aor).is_some_and(|it| it.name == aor));
        }
    }
}
