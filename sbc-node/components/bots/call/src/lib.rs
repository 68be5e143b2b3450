//! Voice bots as a service of a call: the part that runs in the shard.
//!
//! To the B2BUA a bot is the peer of a trunk, so a call has no second kind of leg, and this service keeps no state.
//! The gateway (`sbc-bots`) needs two things that SIP between peers does not give it:
//!
//! - **Consultation calls.** For a warm transfer the bot first calls the person, and then makes an attended
//!   transfer. That INVITE names the bot's dialog with its caller in Target-Dialog (RFC 4538), so it is routed and
//!   charged as the transfer of that call. A `<Dial>` makes the same call without the transfer.
//! - **The CDR.** The gateway reports each change of the CDR's `bot` at once, because the other side may hang up at
//!   any time. That report is not replicated.

use sbc_b2bua::service::{
    CallService, Consultation, FindCall, Rejection, ServiceContext, ShardCommand,
};
use sbc_contract::sip::value::DialogRef;
use sbc_contract::sip::{HeaderName, Message};
use sbc_contract::{CdrBot, ComponentCommand, Config};

/// The service for the calls of bots.
#[derive(Debug)]
pub struct Bots;

impl CallService for Bots {
    fn follows_calls(&self, _: &Config) -> bool {
        false
    }

    fn is_idle(&self) -> bool {
        true
    }

    fn take_command(
        &mut self,
        cx: &mut dyn ServiceContext,
        _: FindCall<'_, '_>,
        command: &ComponentCommand,
    ) -> Option<Vec<ShardCommand>> {
        let ComponentCommand::Bot(tag, report) = command else { return None };
        // The dialog may have ended while the report was on its way.
        let (call, side) = cx.dialog(tag)?;
        let bot = CdrBot { side, report: *report };
        Some(vec![ShardCommand::SetBotRecord(call, Box::new(bot))])
    }

    fn consultation(
        &self,
        cx: &dyn ServiceContext,
        invite: &Message,
    ) -> Option<Result<Consultation, Rejection>> {
        // Any other INVITE of the gateway is an outgoing call of its own.
        if !invite.has(HeaderName::TargetDialog) {
            return None;
        }
        Some(read_consultation(cx, invite).ok_or(Rejection(403, "")))
    }
}

/// `None` unless the Target-Dialog of the INVITE names a dialog of this shard.
fn read_consultation(cx: &dyn ServiceContext, invite: &Message) -> Option<Consultation> {
    let named = invite.first::<DialogRef<'_>>(HeaderName::TargetDialog).ok()??;
    let (call, side) = cx.dialog(named.to_tag)?;
    // The gateway marks the call of a `<Dial>` in its Contact. That call shows the caller, and not the bot.
    let contact = invite.contact().ok().flatten().and_then(|contact| contact.uri().ok());
    let presents_caller = contact.is_some_and(|uri| uri.params().get("bridge").is_some());
    Some(Consultation { call, side, presents_caller })
}
