//! The dispatcher's commands for a call. Each becomes a sound, a hang-up, or a transfer by the queue.

use sbc_b2bua::service::{Command, FindCall, RingTarget, ServedCall, ServiceContext, ShardCommand};
use sbc_contract::call_id::CallId;
use sbc_contract::{EndCause, EndedBy, QueueEntry};
use sbc_queue_types::{CallReport, QueueCommand, QueueOutcome};

use crate::callbacks::call_agent;
use crate::sounds::announce;
use crate::state::{OfferProgress, Queues, queue_of, report};

impl Queues {
    /// Takes a command for the call `id`. For a callback, `id` is its ticket and no call.
    pub(crate) fn take_queue_command(
        &mut self,
        cx: &mut dyn ServiceContext,
        find: FindCall<'_, '_>,
        id: CallId,
        command: &QueueCommand,
    ) -> Option<ShardCommand> {
        if let QueueCommand::CallBack(callback) = command {
            return Some(call_agent(callback));
        }
        if *command == QueueCommand::CallOff {
            let call = find(self.call_of_ticket(id)?)?;
            return Some(ShardCommand::WithdrawDial(call.key()));
        }
        let call = match find(id) {
            Some(call) if self.calls.contains_key(&id) => call,
            Some(_) | None => {
                // The dispatcher may have missed the last report about the call.
                report(cx, id, CallReport::Moved);
                return None;
            }
        };
        if *command == QueueCommand::Withdraw {
            return Some(ShardCommand::WithdrawTransfer(call.key()));
        }
        Some(ShardCommand::Call(call.key(), self.commands_for(cx, call, command)))
    }

    fn commands_for(
        &mut self,
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
        command: &QueueCommand,
    ) -> Vec<Command> {
        match (command, queue_of(call)) {
            // Another caller has this one's position by an attended transfer, so this call ends even if it has just
            // reached an agent.
            (QueueCommand::GiveWay, queue) => {
                let mut commands = Vec::new();
                if queue.is_some() {
                    let outcome = QueueOutcome::Transferred;
                    commands.push(Command::SetOutcome { agent: None, outcome });
                }
                let by = EndedBy::Sbc(EndCause::Transferred);
                commands.push(Command::HangUp { by, reason: None });
                commands
            }
            // The caller has left the queue while the command was on its way.
            (_, None) => Vec::new(),
            (QueueCommand::Announce(sound), Some(_)) => announce(cx, call, sound.clone()),
            (QueueCommand::HangUp(outcome), Some(_)) => {
                let mut commands = vec![Command::SetOutcome { agent: None, outcome: *outcome }];
                commands.extend(self.dismiss(cx, call, *outcome));
                commands
            }
            (QueueCommand::Call { serial, to, ring, outcome }, Some(queue)) => {
                let known = self.calls.entry(call.id()).or_default();
                known.next_serial = Some(*serial);
                // Only an agent or a parker has a ring time. A fallback is called like any dialled number.
                known.offer = ring.map(|ring| OfferProgress::new(cx, to, ring));
                let agent = if ring.is_some() { Some(to.clone()) } else { None };
                let target = ring.map(|ring| {
                    let offer = QueueEntry::new(queue.into(), QueueOutcome::Offer);
                    RingTarget {
                        ring,
                        entry: Box::new(QueueEntry { agent: agent.clone(), ..offer }),
                    }
                });
                // The outcome is set only if the transfer begins, and is taken back if it fails later.
                vec![
                    Command::TransferWaiting { to: to.clone(), target },
                    Command::SetOutcome { agent, outcome: *outcome },
                ]
            }
            // `take_command` has handled these.
            (
                QueueCommand::Withdraw | QueueCommand::CallBack(_) | QueueCommand::CallOff,
                Some(_),
            ) => Vec::new(),
        }
    }
}
