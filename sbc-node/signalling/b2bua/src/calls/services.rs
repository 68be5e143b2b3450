//! Runs the services of a call after its events, and carries out their commands. `service/` has the interface.

use super::CallTable;
use super::call::Call;
use crate::call::{CallKey, Member, Step, Taker, TargetKind};
use crate::call_id::CallId;
use crate::contract::{CdrBot, ComponentCommand, Control, EndedBy, Obstacle};
use crate::env::{Cx, Deferred, ServiceId, new_call_id};
use crate::media::Side;
use crate::served;
use crate::service::{self, Command, ControlOutcome, Dial, RingTarget, ServedCall, ShardCommand};
use crate::setup::answered::ELSEWHERE;
use crate::setup::callback::AgentCall;
use crate::user_id::UserId;
use crate::view::CallViews;

impl CallTable {
    /// Passes the command of a component to its service, and carries out the result.
    pub fn component_command(&mut self, cx: &mut Cx<'_>, command: ComponentCommand) {
        // Any component may watch a dialog or send a text, also one without a service.
        if let ComponentCommand::WatchDialog(tag) = command {
            return cx.env.watch_dialog(tag);
        }
        if let ComponentCommand::Text(text) = command {
            return served::send_text(cx, text);
        }
        let find = |id: CallId| self.find(id).map(ServedCall);
        let taken = service::find_mut(cx, |service, cx| service.take_command(cx, &find, &command));
        if let Some((by, commands)) = taken {
            // A component learns the outcome from the reports about its calls.
            _ = self.carry_out_all(cx, by, commands, Some(&command));
        }
    }

    /// Passes an application's command to its service. `None` if this build has no such service.
    pub(super) fn control_by_service(
        &mut self,
        cx: &mut Cx<'_>,
        key: CallKey,
        control: &Control,
    ) -> Option<Result<(), Obstacle>> {
        let call = ServedCall(self.get(key)?);
        let (by, ControlOutcome { result, commands }) =
            service::find_mut(cx, |service, cx| service.control(cx, call, control))?;
        let carried_out = self.carry_out_all(cx, by, commands, None);
        Some(result.and(carried_out))
    }

    /// Gives a call an event in which nothing happens, so that the services catch up with it.
    pub(super) fn revisit(&mut self, cx: &mut Cx<'_>, id: CallId) {
        let Some(key) = self.key_of(id) else { return };
        if cx.env.node.gate.is_paused(key) {
            return cx.env.node.gate.defer(Deferred::Transfer(Step::Revisit(id)));
        }
        self.with(cx, key, |_, _| {});
    }

    /// Carries out the commands of a service, and then the events that it has asked for. `cause` is the command of
    /// its component, if they answer one.
    fn carry_out_all(
        &mut self,
        cx: &mut Cx<'_>,
        by: ServiceId,
        commands: Vec<ShardCommand>,
        cause: Option<&ComponentCommand>,
    ) -> Result<(), Obstacle> {
        let mut result = Ok(());
        for shard_command in commands {
            match shard_command {
                ShardCommand::Call(key, commands) => {
                    self.with(cx, key, |call, cx| call.obey_service(cx, by, commands));
                }
                ShardCommand::WithdrawTransfer(key) => self.withdraw_offer(cx, key),
                ShardCommand::Dial(dial) => match cause {
                    Some(command) => self.dial_for_service(cx, by, *dial, command),
                    None => cx.bug("only a component's command can dial two parties"),
                },
                ShardCommand::CallFromRoom(beside, order) => {
                    result = self.call_from_room(cx, beside, *order);
                }
                ShardCommand::WithdrawDial(key) => self.withdraw_own_call(cx, key),
                ShardCommand::SetBotRecord(key, bot) => self.set_bot_record(key, *bot),
                ShardCommand::RefreshKeys(keys) => {
                    keys.iter().for_each(|key| served::note_settings(cx, key));
                }
            }
        }
        self.take_steps(cx);
        result
    }

    /// Calls the first party of a [`Dial`]. `calls/transfer.rs` goes on when it answers.
    fn dial_for_service(
        &mut self,
        cx: &mut Cx<'_>,
        by: ServiceId,
        dial: Dial,
        command: &ComponentCommand,
    ) {
        let key = AgentCall::new(cx, dial).and_then(|first| {
            let id = new_call_id(cx);
            self.insert(cx, id, |cx, key| Call::opened(first.open(cx, key), cx, key))
        });
        // The service learns the key before the call's first event, which may already be its last.
        service::follow_calls(cx, by);
        service::with(cx, by, |service, cx| service.dial_begun(cx, command, key));
        if let Some(key) = key {
            self.with_dialer(cx, key, |dialer, cx| dialer.try_next(cx));
        }
    }

    /// Ends a call that has no caller of its own. Its leg A is only a copy, and needs no BYE.
    pub(super) fn withdraw_own_call(&mut self, cx: &mut Cx<'_>, key: CallKey) {
        if cx.env.node.gate.is_paused(key) {
            return self.transfer(cx, Step::Abandoned { call: Taker::Target(key) });
        }
        // RFC 3326: with this Reason, the phones do not list a missed call.
        self.with(cx, key, |call, cx| {
            call.end(cx, EndedBy::Caller, Some(Side::A), Some(ELSEWHERE))
        });
    }

    fn set_bot_record(&mut self, key: CallKey, bot: CdrBot) {
        if let Some(call) = self.slots.get_mut(key.index as usize)
            && call.key() == key
            && call.phase.up().is_some()
        {
            call.facts.bot_reported(bot);
        }
    }
}

impl Call {
    /// Lets each service catch up with the call. A service sees the results of the commands of those before it.
    pub(super) fn follow_services(&mut self, cx: &mut Cx<'_>) {
        let mut last = None;
        loop {
            let call = ServedCall(self.view());
            let next = service::find_of_calls(cx, last, |service, cx| {
                let commands = service.after_event(cx, call);
                (!commands.is_empty()).then_some(commands)
            });
            let Some((by, commands)) = next else { return };
            self.obey_service(cx, by, commands);
            let call = ServedCall(self.view());
            service::with(cx, by, |service, cx| service.after_commands(cx, call));
            last = Some(by);
        }
    }

    /// Carries out the commands of a service, and gives the relay the sounds among them.
    pub(super) fn obey_service(&mut self, cx: &mut Cx<'_>, by: ServiceId, commands: Vec<Command>) {
        let changes_audio = commands
            .iter()
            .any(|it| matches!(it, Command::Play(..) | Command::Listen(_) | Command::Mix(..)));
        // `transfer_begun` tells the service if the transfer cannot begin.
        _ = commands.into_iter().try_for_each(|command| self.carry_out(cx, by, command));
        if changes_audio {
            self.process_media(cx);
        }
    }

    /// Lets a service continue a call that it has begun, whose first party has answered. Returns whether the second
    /// party is being called; `None` if no service has begun the call.
    pub(super) fn continue_dial(&mut self, cx: &mut Cx<'_>) -> Option<bool> {
        let call = ServedCall(self.view());
        let (by, commands) = service::find_mut(cx, |service, cx| service.dial_answered(cx, call))?;
        let result = commands.into_iter().try_for_each(|command| self.carry_out(cx, by, command));
        Some(result.is_ok() && self.view().is_transferring())
    }

    /// Tells the services that a transfer of this call has failed.
    pub(super) fn report_failed_transfer(&mut self, cx: &mut Cx<'_>, status: u16) {
        let mut last = None;
        loop {
            let call = ServedCall(self.view());
            let next = service::find_of_calls(cx, last, |service, cx| {
                Some(service.transfer_failed(cx, call, status))
            });
            let Some((by, commands)) = next else { return };
            self.obey_service(cx, by, commands);
            last = Some(by);
        }
    }

    fn carry_out(
        &mut self,
        cx: &mut Cx<'_>,
        by: ServiceId,
        command: Command,
    ) -> Result<(), Obstacle> {
        match command {
            Command::Play(side, play) => self.media.playback_began(side, play),
            Command::Listen(side) => self.media.listening_began(side),
            Command::Mix(side, mixing) => self.media.mixing_changed(side, mixing),
            Command::SetThirdParty(third_party) => {
                self.facts.third_party_changed(*third_party);
                self.replica.outdate();
            }
            Command::LogThirdParty(entry) => {
                if self.facts.third_party_stepped(*entry) {
                    self.replica.outdate();
                }
            }
            Command::HangUp { by, reason } => self.end(cx, by, None, reason),
            Command::TransferWaiting { to, target } => {
                let target = target.map_or(TargetKind::Dialled, member_of);
                let result = self.transfer_waiting(cx, &to, target);
                let key = self.key();
                service::with(cx, by, |service, _| service.transfer_begun(key, result));
                return result;
            }
            Command::DialSecond { owner, to, target } => {
                self.bridge().connect_callback(cx, UserId::new(&*owner), &to, member_of(target))?;
                // The call to the second party takes the place of this one in the owner's limits.
                self.give_up_permits();
            }
            Command::SetOutcome { agent, outcome } => self.facts.queue_result(agent, outcome),
            Command::WakeAt(at) => self.wake_by(cx, at),
        }
        Ok(())
    }
}

fn member_of(RingTarget { ring, entry }: RingTarget) -> TargetKind {
    TargetKind::Member(Member { ring, is_together: false }, entry)
}
