//! Nodes whose work takes time, as on a busy machine: inputs that arrive meanwhile wait in the same
//! queues as in a real node.

use std::time::Duration;

use super::world::{Happening, World};
use super::{ADDRESSES, Plant};
use crate::command::Command;
use crate::mailbox::{Burst, Inbox, Mailbox, Message};
use crate::raft_node::Input;
use crate::types::{AorKey, NodeId};

/// The time that a node needs for one round of work without entries.
const ROUND_US: u64 = 50;

/// The input queues of a busy node.
pub(super) struct Desk {
    mailbox: Mailbox,
    inbox: Inbox,
    works: bool,
    /// The time needed to apply one entry.
    entry_us: u64,
}

/// The effect of a registration storm on the leases.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Storm {
    /// Nodes that lost their lease.
    pub(super) lapsed: Vec<NodeId>,
    /// Whether the first address was always with the same node.
    pub(super) stayed: bool,
}

impl World {
    pub(super) fn put_on_desk(&mut self, id: NodeId, input: Input) -> Result<(), String> {
        let one_queue = self.plant == Plant::OneQueue;
        let Some(desk) = &self.host(id).desk else { return Ok(()) };
        if one_queue {
            desk.mailbox.input(input);
        } else {
            desk.mailbox.try_input(input);
        }
        self.work(id)
    }

    /// Lets an idle node process its queued inputs. The outputs are sent when the work is done.
    fn work(&mut self, id: NodeId) -> Result<(), String> {
        let now = self.now;
        let host = self.host(id);
        let (local, life) = (host.local(now), host.life);
        let (Some(core), Some(desk)) = (&mut host.core, &mut host.desk) else { return Ok(()) };
        if desk.works {
            return Ok(());
        }
        let Ok(first) = desk.inbox.try_recv() else { return Ok(()) };
        let before = core.applied();
        let mut burst = Burst::new(first);
        while let Some(message) = burst.next(&desk.inbox) {
            if let Message::Input(input) = message {
                core.handle(local, input).map_err(|e| e.to_string())?;
            }
        }
        core.flush().map_err(|e| e.to_string())?;
        desk.works = true;
        let us = ROUND_US + (core.applied() - before) * desk.entry_us;
        self.at(now + Duration::from_micros(us), Happening::Worked(id, life));
        Ok(())
    }

    pub(super) fn worked(&mut self, id: NodeId, life: u64) -> Result<(), String> {
        let host = self.host(id);
        let Some(desk) = host.desk.as_mut().filter(|_| host.life == life) else { return Ok(()) };
        desk.works = false;
        self.drain(id)?;
        self.schedule_wake(id);
        self.work(id)
    }

    /// Each node gets a registration every 50 us, `phones` in all, and needs `entry_us` for each that
    /// is applied.
    pub(super) fn register_at_once(&mut self, phones: u64, entry_us: u64) -> Result<Storm, String> {
        let (holder, _) = self.settle(false)?;
        for id in self.ids() {
            let (mailbox, inbox) = Mailbox::new();
            self.host(id).desk = Some(Desk { mailbox, inbox, works: false, entry_us });
        }
        let begun = self.now;
        let mut storm = Storm { lapsed: Vec::new(), stayed: true };
        let ids = self.ids();
        let mut sent = 0;
        while self.now < begun + Duration::from_secs(8) {
            let next = (sent + 100).min(phones);
            for phone in sent..next {
                let id = ids[usize::try_from(phone).expect("small") % ids.len()];
                let aor = AorKey(u128::from(phone).to_be_bytes());
                let ttl = Duration::from_secs(600);
                let value = b"sip:phone@192.0.2.9".as_slice().into();
                let command = Command::put_binding(aor, 1, ttl, false, value);
                self.propose(id, command, None)?;
            }
            sent = next;
            let look = self.now + Duration::from_millis(5);
            self.run_until(look, |_| false)?;
            self.now = look;
            for id in &ids {
                let host = &self.hosts[id];
                let leased = host.core.as_ref().is_some_and(|c| c.leased(host.local(look)));
                if !leased && !storm.lapsed.contains(id) {
                    storm.lapsed.push(*id);
                }
            }
            let (address, _) = ADDRESSES[0];
            let host = &self.hosts[&holder];
            storm.stayed &= host.core.as_ref().is_some_and(|c| c.holds(host.local(look), address));
        }
        Ok(storm)
    }
}
