//! Delivers inputs to the shards, also when their queues are full for a moment.

use std::collections::{HashMap, HashSet, VecDeque};
use std::net::IpAddr;
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use sbc_contract::call_id::CallId;
use sbc_contract::ids::ShardHint;
use sbc_contract::media::Anchor;
use sbc_contract::net::Flow;
use sbc_contract::{Census, Command as CoreCommand, DynCore, HandOverRound, Input};
use tokio::sync::oneshot;

use super::command::Command;
use super::queue::{Handle, Parcel};
use crate::transport::tcp::AddressLoss;

/// Slots of a shard's table of users that are read at a time.
const PAGE: usize = 2_000;

/// Calls that several threads look up.
pub type CallSet = Arc<RwLock<HashSet<CallId>>>;

/// The end of a call in another process: on another node, or before a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EndElsewhere {
    /// Only the call's record says whether its legs have ended.
    Tentative,
    /// The call is over for its peers, which may lack a BYE.
    Final,
}

/// Gives inputs to shards. If a queue is full, the input waits here and goes before anything newer:
/// without the result of its commit a 2xx would never be sent. The number of proposals that may be
/// pending in the cluster bounds the backlog.
pub struct Delivery {
    shards: Vec<Handle<DynCore>>,
    /// Calls that have ended here but are still in the tables; they are not adopted.
    ended_calls: OnceLock<CallSet>,
    /// Those of them that another process has ended. They may be adopted for an owed BYE.
    ends_elsewhere: Mutex<HashMap<CallId, EndElsewhere>>,
    backlog: Mutex<VecDeque<(usize, Input)>>,
}

impl Delivery {
    pub fn new(shards: Vec<Handle<DynCore>>) -> Delivery {
        Delivery {
            shards,
            ended_calls: OnceLock::new(),
            ends_elsewhere: Mutex::default(),
            backlog: Mutex::default(),
        }
    }

    /// Sets the calls that must not be adopted.
    pub fn skip_ended(&self, ended_calls: CallSet) {
        // Called once, before any input is given.
        let _ = self.ended_calls.set(ended_calls);
    }

    /// Whether a call has ended here but is still in the tables.
    pub fn has_ended(&self, call: CallId) -> bool {
        let ended_calls = self.ended_calls.get().map(|ended_calls| ended_calls.read());
        ended_calls.is_some_and(|ended_calls| ended_calls.contains(&call))
    }

    /// Has the shards drop a call that another process has ended.
    pub fn note_end_elsewhere(&self, call: CallId, end: EndElsewhere) {
        self.ends_elsewhere.lock().insert(call, end);
        let command = match end {
            EndElsewhere::Tentative => CoreCommand::Forget,
            EndElsewhere::Final => CoreCommand::EndedElsewhere,
        };
        self.broadcast(|| Input::Command(command(call)));
    }

    /// The CDR of an ended call is settled.
    pub fn note_settled(&self, call: CallId) {
        self.ends_elsewhere.lock().remove(&call);
    }

    /// The end of a call in another process, until its CDR is settled.
    pub fn end_elsewhere(&self, call: CallId) -> Option<EndElsewhere> {
        self.ends_elsewhere.lock().get(&call).copied()
    }

    /// The shard that carries a call with this hint.
    pub fn shard_of(&self, hint: u32) -> usize {
        let shards = u32::try_from(self.shards.len()).unwrap_or(u32::MAX);
        usize::try_from(ShardHint(hint).shard(shards)).unwrap_or(0)
    }

    /// Gives `input` to a shard, now or at the next [`Delivery::flush`].
    pub fn deliver(&self, shard: usize, input: Input) {
        if let Input::Adopt { record, .. } = &input
            && self.has_ended(record.id)
            && (record.end().is_none() || self.end_elsewhere(record.id).is_none())
        {
            return;
        }
        let mut backlog = self.backlog.lock();
        backlog.push_back((shard, input));
        self.offer(&mut backlog);
    }

    /// Gives every shard an input.
    pub fn broadcast(&self, input: impl Fn() -> Input) {
        for shard in 0..self.shards.len() {
            self.deliver(shard, input());
        }
    }

    pub fn shards(&self) -> usize {
        self.shards.len()
    }

    /// The users with contacts in a part of a shard's table, and where the next part begins; `None`
    /// if the shard is gone.
    pub async fn users(&self, shard: usize, from: usize) -> Option<(Option<usize>, Vec<Box<str>>)> {
        let handle = self.shards.get(shard)?;
        let (sender, receiver) = oneshot::channel();
        let job = Command::Job(Box::new(move |core: &mut DynCore, now, _: &mut dyn Anchor| {
            let page = core.registrar().map(|registrar| registrar.page(now, from, PAGE));
            let (next, users) = page.unwrap_or_default();
            // The caller may have gone away.
            let _ = sender.send((next, users.into_iter().map(|user| user.aor).collect()));
        }));
        handle.put(job).await;
        receiver.await.ok()
    }

    /// Starts a round of [`ShardCore::hand_over`] on every shard. Each sends its result to a clone of `done`.
    pub fn hand_over(&self, groups: &[u32], round: HandOverRound, done: &Sender<usize>) {
        for handle in &self.shards {
            let groups = groups.to_vec();
            let answer = done.clone();
            let job = Box::new(move |core: &mut DynCore, now, anchor: &mut dyn Anchor| {
                // The move may have gone on without this answer.
                let _ = answer.send(core.hand_over(now, anchor, &groups, round));
            });
            if handle.command(Command::Job(job)).is_err() {
                // A shard with a full queue needs another round.
                let _ = done.send(1);
            }
        }
    }

    /// Has every shard send its [`ShardCore::census`] to a clone of `done`. A shard with a full queue sends
    /// none, and no shard does while earlier inputs wait: the census must include their effects.
    pub fn census(&self, done: &Sender<Census>) {
        if self.waiting() > 0 {
            return;
        }
        for handle in &self.shards {
            let answer = done.clone();
            let job = Box::new(move |core: &mut DynCore, _, _: &mut dyn Anchor| {
                // The receiver is gone if the node stops.
                let _ = answer.send(core.census());
            });
            let _ = handle.command(Command::Job(job));
        }
    }

    /// Makes every shard close its connections at these addresses. Each shard drops its clone of
    /// `done` when it has finished.
    pub fn disconnect(&self, addresses: &Arc<[IpAddr]>, loss: AddressLoss, done: &Sender<usize>) {
        for handle in &self.shards {
            let reset = Command::Reset(addresses.clone());
            if loss == AddressLoss::Certain && handle.command(reset).is_ok() {
                continue;
            }
            let parcel =
                Parcel::Disconnect { addresses: addresses.clone(), loss, done: done.clone() };
            // If the queue is full, the connections stay open until they time out, but are not used
            // for sending.
            let _ = handle.parcel(parcel);
            handle.wake();
        }
    }

    /// Gives `input` to a shard. Drops it if the queue is full, as a datagram may be lost.
    pub fn offer_now(&self, shard: usize, input: Input) -> bool {
        let handle = self.shards.get(shard);
        handle.is_some_and(|handle| handle.command(Command::Input(input)).is_ok())
    }

    /// Sends a message on a flow of this node; false if the shard's queue is full.
    pub fn transmit(&self, flow: Flow, data: Bytes) -> bool {
        let shard = flow.conn.map_or(0, crate::transport::tcp::owner);
        let Some(handle) = self.shards.get(shard) else { return false };
        let from = u8::try_from(shard).unwrap_or(0);
        let queued = handle.parcel(Parcel::Transmit { flow, data, token: None, from }).is_ok();
        handle.wake();
        queued
    }

    /// The number of inputs that wait for a full queue.
    pub fn waiting(&self) -> usize {
        self.backlog.lock().len()
    }

    /// Offers the waiting inputs again; must be called regularly.
    pub fn flush(&self) {
        self.offer(&mut self.backlog.lock());
    }

    fn offer(&self, backlog: &mut VecDeque<(usize, Input)>) {
        while let Some((shard, input)) = backlog.pop_front() {
            // Inputs for a shard that does not exist are dropped.
            let Some(handle) = self.shards.get(shard) else { continue };
            if let Err(Command::Input(input)) = handle.command(Command::Input(input)) {
                backlog.push_front((shard, input));
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::queue::mailbox_with;

    #[test]
    fn the_connections_of_a_lost_address_end_before_the_inputs_that_follow() {
        let (handle, mailbox) = mailbox_with(2, 2).expect("queues");
        let delivery = Delivery::new(vec![handle]);
        delivery.disconnect(&Arc::from([]), AddressLoss::Certain, &std::sync::mpsc::channel().0);
        delivery.deliver(0, Input::Tick);
        assert!(matches!(mailbox.next_command(), Some(Command::Reset(_))));
    }

    #[test]
    fn inputs_for_a_full_queue_arrive_later_and_in_order() {
        let (handle, mailbox) = mailbox_with::<DynCore>(2, 2).expect("mailbox");
        let delivery = Delivery::new(vec![handle]);
        for id in 0..5 {
            let id = sbc_contract::StoreId(id);
            delivery.deliver(0, Input::Stored { id, replicated: true });
        }
        let mut seen = Vec::new();
        while seen.len() < 5 {
            while let Some(Command::Input(Input::Stored { id, .. })) = mailbox.next_command() {
                seen.push(id.0);
            }
            delivery.flush();
        }
        assert_eq!(seen, [0, 1, 2, 3, 4]);
    }

    #[test]
    fn an_unknown_shard_does_not_block_the_others() {
        let (handle, mailbox) = mailbox_with::<DynCore>(2, 2).expect("mailbox");
        let delivery = Delivery::new(vec![handle]);
        delivery.deliver(7, Input::Tick);
        delivery.deliver(0, Input::Tick);
        assert!(mailbox.next_command().is_some());
    }

    #[tokio::test]
    async fn a_shard_that_has_ended_names_no_users() {
        let (handle, mailbox) = mailbox_with::<DynCore>(2, 2).expect("mailbox");
        drop(mailbox);
        assert_eq!(Delivery::new(vec![handle]).users(0, 0).await, None);
    }
}
