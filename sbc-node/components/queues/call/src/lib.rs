//! Ring groups, queues and park slots as a service of a call: the part that runs in the shard.
//!
//! The registrar knows a queue or a slot as a user without a password, so routes, tenants, aliases and BLF need
//! nothing new. A caller that waits has an ordinary answered call with the waiting room, a stateless peer inside its
//! shard, and reaches its agent by a transfer. So the replicated record, the takeover and the gates for users apply
//! as they are. The only replicated data of a stay is the `QueueEntry` in the call's billing.
//!
//! `sbc-queues`, the dispatcher, decides who gets which agent. This service reports the calls to it, plays the
//! sounds, and turns the dispatcher's commands into those of a call. The call that a queue makes to an agent is
//! called an offer.
//!
//! | file | |
//! |---|---|
//! | `destination.rs` | the order of a ring group's members, and the admission to a queue |
//! | `commands.rs` | the dispatcher's commands for a call |
//! | `reports.rs` | the reports about calls |
//! | `callbacks.rs` | the DTMF digits of a waiting caller, and the calls of a callback |
//! | `sounds.rs` | the greeting, the music and the last announcement |
//! | `agents.rs` | the phones, feature codes and BLF keys of agents |
//! | `state.rs` | the knowledge of a shard about its calls, and about the cluster's queues and agents |

mod agents;
mod callbacks;
mod commands;
mod destination;
mod reports;
mod sounds;
mod state;

use sbc_b2bua::service::{
    AdoptedRecord, CallKey, CallService, CallToService, Command, Confirmation, Destination,
    FindCall, Rejection, ServedCall, ServedLeg, ServiceContext, ShardCommand,
};
use sbc_contract::media::{Digit, Latch};
use sbc_contract::sip::Message;
use sbc_contract::user_id::UserId;
use sbc_contract::{ComponentCommand, Config, Obstacle};
use sbc_queue_types::{Acceptance, Miss, QueueCommand, QueueOutcome, QueueSign};

pub use crate::state::Queues;
use crate::state::{ReportedCall, plan_of, queue_of};

impl CallService for Queues {
    fn follows_calls(&self, config: &Config) -> bool {
        config.registrar.as_ref().is_some_and(|registrar| registrar.queues.needs_dispatcher())
    }

    fn is_idle(&self) -> bool {
        self.calls.is_empty() && self.cancelled.is_empty()
    }

    fn take_command(
        &mut self,
        cx: &mut dyn ServiceContext,
        find: FindCall<'_, '_>,
        command: &ComponentCommand,
    ) -> Option<Vec<ShardCommand>> {
        let result = match command {
            ComponentCommand::Queue(id, command) => self.take_queue_command(cx, find, *id, command),
            ComponentCommand::Sign(sign) => {
                self.note_sign(sign);
                match sign {
                    QueueSign::Agent(agent, _) => agents::refresh_keys(cx, agent),
                    QueueSign::Survey(all) => {
                        agents::report_absences(cx, all);
                        // The survey comes once a second, so it also serves as the timer of cancelled calls.
                        self.free_agents(cx);
                        agents::report_readiness(cx);
                        None
                    }
                    QueueSign::Full { .. } | QueueSign::Unattended { .. } => None,
                }
            }
            _ => return None,
        };
        Some(Vec::from_iter(result))
    }

    fn feature_code(
        &mut self,
        cx: &mut dyn ServiceContext,
        user: Option<&UserId>,
        dialled: &str,
    ) -> Option<Result<(), Rejection>> {
        let (switch, code) = cx.config().registrar.as_ref()?.policy.codes.read_agent(dialled)?;
        Some(self.change_agent(cx, user, switch, &code))
    }

    fn destination(&self, cx: &dyn ServiceContext, call: CallToService<'_>) -> Option<Destination> {
        self.destination_of(cx, call)
    }

    fn is_full(&self, aor: &str) -> bool {
        self.full.contains(aor)
    }

    fn caller_label(&self, cx: &dyn ServiceContext, aor: &str) -> Option<Box<str>> {
        plan_of(cx)?.queue(aor)?.label.clone()
    }

    /// The response may be the 487 for which the end of a cancelled call waits.
    fn after_invite_response(&mut self, cx: &mut dyn ServiceContext) {
        self.free_agents(cx);
    }

    /// An agent at an outside number accepts a caller by a DTMF digit, because a mailbox presses none.
    fn confirmation(
        &self,
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
        callee: ServedLeg<'_>,
    ) -> Option<Confirmation> {
        // With Replaces, the agent has accepted the call that this one replaces.
        if !call.billing().is_offer() || call.replaced().is_some() {
            return None;
        }
        // A registered phone and a bot are connected at once.
        if callee.trunk().users || callee.trunk().latch == Latch::Internal {
            return None;
        }
        let queue = plan_of(cx)?.queue(&call.billing().queue.as_ref()?.queue)?;
        let Acceptance { key, sound, timeout } = queue.acceptance.clone()?;
        Some(Confirmation { key, sound, timeout })
    }

    fn after_event(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) -> Vec<Command> {
        let commands = self.next_sound(cx, call);
        // The report says whether the caller hears its greeting, so it follows any command.
        if commands.is_empty() {
            self.update(cx, call);
        }
        commands
    }

    fn after_commands(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) {
        self.update(cx, call);
    }

    /// The call is reported even if it has no agent, because the rows of the former node may still name it.
    fn adopted(&mut self, cx: &dyn ServiceContext, call: CallKey, record: AdoptedRecord<'_>) {
        if matches!(record, AdoptedRecord::Answered(_)) && self.is_in_use(cx) {
            self.cancelled.retain(|cancelled| cancelled.id != call.id());
            self.calls.insert(call.id(), ReportedCall::default());
        }
    }

    fn digit(&mut self, call: ServedCall<'_>, digit: Digit) {
        if call.waiting_room().is_some()
            && let Some(known) = self.calls.get_mut(&call.id())
        {
            known.pressed = Some(digit.key());
        }
    }

    fn transfer_begun(&mut self, call: CallKey, result: Result<(), Obstacle>) {
        let Some(known) = self.calls.get_mut(&call.id()) else { return };
        let Some(serial) = known.next_serial.take() else { return };
        match result {
            Ok(()) => known.serial = Some(serial),
            // The party's address is unusable, so trying it again at once would not help.
            Err(Obstacle::Target) => known.failed = Some((serial, Miss::Declined)),
            Err(_) => known.failed = Some((serial, Miss::NotCalled)),
        }
    }

    fn transfer_response(&mut self, cx: &dyn ServiceContext, call: CallKey, response: &Message) {
        if let Some(offer) = self.calls.get_mut(&call.id()).and_then(|it| it.offer.as_mut()) {
            offer.note_response(cx.now(), response);
        }
    }

    fn transfer_withdrawn(&mut self, call: CallKey) {
        if let Some(known) = self.calls.get_mut(&call.id())
            && let Some(serial) = known.serial.take()
        {
            known.failed = Some((serial, Miss::NotCalled));
        }
    }

    /// If the transfer was one out of a queue, the caller waits on, and the next report says why.
    fn transfer_failed(
        &mut self,
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
        status: u16,
    ) -> Vec<Command> {
        if queue_of(call).is_none() {
            return Vec::new();
        }
        if let Some(known) = self.calls.get_mut(&call.id())
            && let Some(serial) = known.serial.take()
        {
            if cx.is_moving(call.address_group()) {
                // The move of the caller's address has ended the call, and not the party.
                known.failed = Some((serial, Miss::NotCalled));
            } else {
                known.refusal = Some(status);
                known.failed = Some((serial, known.miss(cx.now(), status)));
            }
        }
        // The CDR must not name an agent that has not answered.
        vec![Command::SetOutcome { agent: None, outcome: QueueOutcome::Other }]
    }

    fn dial_begun(
        &mut self,
        cx: &mut dyn ServiceContext,
        command: &ComponentCommand,
        call: Option<CallKey>,
    ) {
        if let ComponentCommand::Queue(ticket, QueueCommand::CallBack(command)) = command {
            self.callback_begun(cx, *ticket, command, call);
        }
    }

    fn dial_answered(
        &mut self,
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
    ) -> Option<Vec<Command>> {
        let (_, command) = self.calls.get(&call.id())?.callback.as_deref()?;
        Some(callbacks::call_caller(cx, call, command))
    }

    fn is_blf_on(&self, cx: &dyn ServiceContext, aor: &str) -> Option<bool> {
        self.state_of_key(cx, aor)
    }

    fn bindings_changed(&mut self, cx: &mut dyn ServiceContext, aor: &str) {
        if let Some(agent) = plan_of(cx).and_then(|plan| plan.agent(aor)).cloned() {
            agents::report_absences(cx, &[agent]);
        }
    }

    fn phone_registered(&mut self, cx: &mut dyn ServiceContext, register: &Message) {
        agents::report_registration(cx, register);
    }
}
