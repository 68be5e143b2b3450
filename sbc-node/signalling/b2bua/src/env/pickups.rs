//! The state of a pickup on the picker's shard, and its messages to other shards.

use super::Cx;
use crate::call::{PickerAnswer, Recipient};
use crate::contract::{
    CallerDialog, FoundCall, Input, Output, PickupMessage, PickupQuery, PickupStep, ResolveId,
    ShardAddress,
};

/// An INVITE that picks up a call.
#[derive(Debug)]
pub(crate) struct Pickup {
    pub(crate) query: PickupQuery,
    /// The number of searches so far: another phone may be faster for the call that one has found.
    pub(crate) searches: u8,
    pub(crate) stage: PickupStage,
}

/// The progress of a [`Pickup`].
#[derive(Debug)]
pub(crate) enum PickupStage {
    /// The shards are asked. Holds the call that has rung longest of those found so far.
    Searching(Option<(ShardAddress, FoundCall)>),
    /// The picker's rules decide whether it gets this call.
    Found(ShardAddress, FoundCall),
    /// The INVITE becomes a call to the caller, who replaces the one that rings.
    ToCaller(CallerDialog),
    /// The slot is empty, and the INVITE becomes a call to it: the picker means to park the call that it holds.
    Reserves,
    /// The shard of the call decides. A CANCEL comes too late now.
    Claimed,
}

impl Cx<'_> {
    pub(crate) fn shard_address(&self) -> ShardAddress {
        ShardAddress { node: None, shard: self.env.node.shard() }
    }

    /// Sends one step of the pickup `id` to a shard, which may be this one.
    pub(crate) fn send_pickup(&mut self, to: ShardAddress, id: ResolveId, step: PickupStep) {
        let message = Box::new(PickupMessage { from: self.shard_address(), id, step });
        self.env.out.push_back(match to.node {
            None => Output::Shard { shard: to.shard, input: Box::new(Input::Pickup(message)) },
            Some(_) => Output::Pickup { to: Some(to), message },
        });
    }

    /// Asks all other shards of the cluster for their calls that ring.
    pub(crate) fn search_shards(&mut self, id: ResolveId, query: &PickupQuery) {
        let own = self.env.node.shard();
        let shards = self.env.node.shards();
        for shard in (0..shards).filter(|shard| *shard != own) {
            let to = ShardAddress { node: None, shard };
            self.send_pickup(to, id, PickupStep::Search(query.clone()));
        }
        if self.env.config.node.is_some() {
            let step = PickupStep::Search(query.clone());
            let message = Box::new(PickupMessage { from: self.shard_address(), id, step });
            self.env.out.push_back(Output::Pickup { to: None, message });
        }
    }

    /// Sends the 2xx for a picker by the shard that has the transaction of its INVITE.
    pub(crate) fn answer_picker(&mut self, whom: Recipient<'_>, answer: &PickerAnswer) {
        let mut data = answer.ok.clone();
        self.finish(whom, &mut data);
        self.send_pickup(answer.shard, answer.id, PickupStep::Answer(data));
    }
}
