//! The trait of a service: the points at which the B2BUA informs or asks it.

use super::command::{
    Command, Confirmation, Consultation, ControlOutcome, Destination, Rejection, ShardCommand,
    SubscriptionStep, TextStep,
};
use super::context::ServiceContext;
use super::view::{
    CallToService, CallToSteer, IncomingInvite, IncomingText, OutgoingInvite, ServedCall, ServedLeg,
};
use crate::call::{CallKey, Steering, SteeringStep};
use crate::call_id::CallId;
use crate::consult::{Reply, ServiceQuery};
use crate::contract::{
    AttemptCause, ComponentCommand, Config, Control, EndCause, Obstacle, PickupQuery,
    ReplicatedCall,
};
use crate::media::{Digit, Side};
use crate::presence::{Ask, PresenceReply};
use crate::sip::{Builder, Message};
use crate::user_id::UserId;

/// Finds a call of the shard by its id.
pub type FindCall<'f, 'c> = &'f dyn Fn(CallId) -> Option<ServedCall<'c>>;

/// A feature that takes part in calls. Most hooks do nothing by default.
///
/// Services are called in the order of their list. Of a hook that returns an `Option`, the first `Some` counts.
#[expect(unused_variables, reason = "the names document the parameters")]
pub trait CallService: Send {
    // The service as a whole.

    /// Whether ordinary calls concern the service under this configuration. Until that is so for the first time,
    /// or the service has dialled a call, the B2BUA skips it in the hooks that calls and REGISTERs cause.
    fn follows_calls(&self, config: &Config) -> bool;

    /// Whether the service keeps nothing about any call. Tests check this once all calls are over.
    fn is_idle(&self) -> bool;

    /// A new configuration is about to replace that of `cx`.
    fn configure(&mut self, cx: &mut dyn ServiceContext, new: &Config) {}

    /// Takes a command of a component. `None` if it is for another service.
    fn take_command(
        &mut self,
        cx: &mut dyn ServiceContext,
        find: FindCall<'_, '_>,
        command: &ComponentCommand,
    ) -> Option<Vec<ShardCommand>> {
        None
    }

    /// Takes an application's command for an established call, if the B2BUA does not carry it out itself. `None`
    /// if it is for another service.
    fn control(
        &mut self,
        cx: &mut dyn ServiceContext,
        call: ServedCall<'_>,
        control: &Control,
    ) -> Option<ControlOutcome> {
        None
    }

    // An INVITE arrives.

    /// Recognises an INVITE of a peer inside this process as a consultation call.
    fn consultation(
        &self,
        cx: &dyn ServiceContext,
        invite: &Message,
    ) -> Option<Result<Consultation, Rejection>> {
        None
    }

    /// Turns an INVITE into a pickup, or rejects it, before it is routed.
    fn pickup(
        &self,
        cx: &dyn ServiceContext,
        invite: IncomingInvite<'_>,
    ) -> Option<Result<PickupQuery, Rejection>> {
        None
    }

    /// Finds the established call that such a pickup may take, and the side that the picker replaces.
    fn call_to_pick_up(
        &self,
        cx: &dyn ServiceContext,
        find: FindCall<'_, '_>,
        query: &PickupQuery,
    ) -> Option<(CallKey, Side)> {
        None
    }

    /// The picker on side B of `call` replaces the phone of the dialog with this Call-ID and remote tag.
    fn picked_up(&mut self, cx: &dyn ServiceContext, call: CallKey, former: (&str, &str)) {}

    /// Carries out a feature code that is not about a user's settings. The B2BUA answers the call and hangs up.
    fn feature_code(
        &mut self,
        cx: &mut dyn ServiceContext,
        user: Option<&UserId>,
        dialled: &str,
    ) -> Option<Result<(), Rejection>> {
        None
    }

    /// An INVITE was rejected before it became a call.
    fn invite_rejected(&mut self, cx: &mut dyn ServiceContext, invite: IncomingInvite<'_>) {}

    /// An INVITE has become a call.
    fn call_began(
        &mut self,
        cx: &dyn ServiceContext,
        call: CallKey,
        caller: ServedLeg<'_>,
        invite: &Message,
    ) {
    }

    // The call is sent to its targets.

    /// Decides where a call goes whose target is an address of this service.
    fn destination(&self, cx: &dyn ServiceContext, call: CallToService<'_>) -> Option<Destination> {
        None
    }

    /// Whether [`CallService::steer`] may return something under this configuration.
    fn steers_calls(&self, config: &Config) -> bool {
        false
    }

    /// Takes over the choice of targets for a call that a user dials, or that is about to ring a user's phones.
    /// Returns the state for the further steps, and the first step. It comes before the user's forwarding, and is not
    /// asked for an emergency call or a call that replaces another. For a user that rings together with others, such
    /// as the member of a ring group, only a [`SteeringStep::Reject`] counts.
    fn steer(
        &self,
        cx: &dyn ServiceContext,
        call: CallToSteer<'_>,
    ) -> Option<(Box<dyn Steering>, SteeringStep)> {
        None
    }

    /// Whether the queue or park slot at this address has no room for a further caller.
    fn is_full(&self, aor: &str) -> bool {
        false
    }

    /// The text that an agent's phone shows before the caller's name, such as `Support` for a call from that queue.
    fn caller_label(&self, cx: &dyn ServiceContext, aor: &str) -> Option<Box<str>> {
        None
    }

    /// Lets the phones of a user wait for the reply to a query. Not asked for an emergency call, for a call that
    /// replaces another, or for a phone that is called again.
    fn before_ringing(
        &self,
        cx: &dyn ServiceContext,
        call: CallKey,
        user: &UserId,
    ) -> Option<ServiceQuery> {
        None
    }

    /// Takes that reply. An error fails the attempt at this user with a status; other targets may follow.
    fn ringing_reply(&self, reply: &Reply) -> Result<(), (u16, AttemptCause)> {
        Ok(())
    }

    /// Holds all INVITEs of a call back until a query has its reply. The hook then runs again.
    fn before_invite(
        &mut self,
        cx: &dyn ServiceContext,
        invite: OutgoingInvite<'_>,
    ) -> Option<ServiceQuery> {
        None
    }

    /// Takes that reply. An error rejects the whole call with a status.
    fn invite_reply(&self, call: CallKey, reply: &Reply) -> Result<(), (u16, EndCause)> {
        Ok(())
    }

    /// Adds headers to our INVITE on a leg.
    fn write_invite(
        &self,
        cx: &dyn ServiceContext,
        call: CallKey,
        callee: ServedLeg<'_>,
        out: &mut Builder,
    ) {
    }

    /// A response to one of our INVITEs was handled. Its call may have ended before.
    fn after_invite_response(&mut self, cx: &mut dyn ServiceContext) {}

    /// The DTMF digit that a callee who has answered a transfer must press before it is connected.
    fn confirmation(
        &self,
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
        callee: ServedLeg<'_>,
    ) -> Option<Confirmation> {
        None
    }

    // Any time in a call.

    /// Runs after every event of a call, also after its last one. Most services need no other hook: they compare
    /// the call with what they know, so no operation of the B2BUA has to tell them about a change.
    fn after_event(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) -> Vec<Command> {
        Vec::new()
    }

    /// The commands of [`CallService::after_event`] were carried out. Not called if there were none.
    fn after_commands(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) {}

    /// Called for each answered call that is still paused when the node regains its majority after an outage. The
    /// outage may have stopped the call's billing, which prepaid charging must learn before it reports again.
    fn after_outage(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) {}

    /// A call of another node continues here. Its first event follows.
    fn adopted(&mut self, cx: &dyn ServiceContext, call: CallKey, record: AdoptedRecord<'_>) {}

    /// A side has sent a re-INVITE or UPDATE. Its leg still has the former SDP.
    fn session_request(
        &mut self,
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
        side: Side,
        request: &Message,
    ) {
    }

    /// A side has sent a DTMF digit that no application collects.
    fn digit(&mut self, call: ServedCall<'_>, digit: Digit) {}

    // Transfers, and calls that the SBC begins. `call` is the call that is transferred.

    /// The result of this service's [`Command::TransferWaiting`]: whether the target is being called.
    fn transfer_begun(&mut self, call: CallKey, result: Result<(), Obstacle>) {}

    /// The target of a transfer has sent a provisional response or a failure.
    fn transfer_response(&mut self, cx: &dyn ServiceContext, call: CallKey, response: &Message) {}

    /// The call to the target is about to be cancelled, because the waiting caller leaves in another way.
    fn transfer_withdrawn(&mut self, call: CallKey) {}

    /// A transfer has failed with this status. The commands are carried out before the call learns of it.
    fn transfer_failed(
        &mut self,
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
        status: u16,
    ) -> Vec<Command> {
        Vec::new()
    }

    /// The result of this service's [`ShardCommand::Dial`] for `command`; `None` if the node makes no calls now.
    fn dial_begun(
        &mut self,
        cx: &mut dyn ServiceContext,
        command: &ComponentCommand,
        call: Option<CallKey>,
    ) {
    }

    /// The first party of a call that the SBC has begun has answered. `None` if the call is not this service's.
    /// The call ends unless the commands contain a [`Command::DialSecond`] that succeeds.
    fn dial_answered(
        &mut self,
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
    ) -> Option<Vec<Command>> {
        None
    }

    // The users of the shard, outside calls.

    /// The address at which a request for `aor` is served, if that is another one.
    fn served_address(
        &self,
        cx: &dyn ServiceContext,
        request: &Message,
        aor: &str,
    ) -> Option<Box<str>> {
        None
    }

    /// Takes a phone's MESSAGE whose addressee belongs to this service.
    fn take_text(&self, cx: &dyn ServiceContext, text: IncomingText<'_>) -> Option<TextStep> {
        None
    }

    /// The status and the reason phrase for a MESSAGE that has waited. `None` if the reply is for another service.
    fn text_reply(&self, reply: &Reply) -> Option<(u16, &'static str)> {
        None
    }

    /// Rejects a SUBSCRIBE, or lets it wait for the reply to a query.
    fn before_subscription(&self, cx: &dyn ServiceContext, ask: &Ask) -> Option<SubscriptionStep> {
        None
    }

    /// Takes that reply. An error is the response; otherwise presence serves the request.
    fn subscription_reply(&self, reply: &Reply) -> Result<(), PresenceReply> {
        Ok(())
    }

    /// Presence has served a SUBSCRIBE that has waited. The service may add to the response.
    fn subscription_served(
        &mut self,
        cx: &mut dyn ServiceContext,
        ask: &Ask,
        reply: &Reply,
        response: &mut PresenceReply,
    ) {
    }

    /// Whether the BLF key with this address is lit; `None` unless the address is a key of this service.
    fn is_blf_on(&self, cx: &dyn ServiceContext, aor: &str) -> Option<bool> {
        None
    }

    /// The users or their settings may have changed.
    fn users_changed(&mut self, cx: &mut dyn ServiceContext) {}

    /// A user of this shard has gained or lost a binding.
    fn bindings_changed(&mut self, cx: &mut dyn ServiceContext, aor: &str) {}

    /// A REGISTER was accepted, also if it only refreshes a binding.
    fn phone_registered(&mut self, cx: &mut dyn ServiceContext, register: &Message) {}
}

/// The record from which a call is adopted.
#[derive(Clone, Copy)]
pub enum AdoptedRecord<'a> {
    /// The call continues to ring.
    Unanswered,
    /// The call is restored as an answered one, if only to be ended.
    Answered(&'a ReplicatedCall),
}
