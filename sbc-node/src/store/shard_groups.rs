//! Keeps the shards in step with the address groups: reads the tables for [`GroupMoves`], and carries
//! out its orders. It never waits, because its thread also refreshes the floating addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::{Duration, Instant};

use sbc_cluster::{Handle, NodeId, Tables};
use sbc_core::call_id::CallId;
use sbc_core::contract::{Command, GroupChange, Input};

use super::cluster::call_of;
use super::delivery::Delivery;
use super::group_moves::{GroupMoves, Order, Tenure};
use crate::config::FloatingConfig;

/// The address groups of this node's configuration.
pub(super) struct ShardGroups {
    handle: Handle,
    delivery: Arc<Delivery>,
    /// The addresses of each group.
    groups: BTreeMap<u32, Vec<IpAddr>>,
    moves: GroupMoves,
    /// The shards' answers to the last order, and their sum so far.
    answers: Option<(Receiver<usize>, usize)>,
}

impl ShardGroups {
    pub(super) fn new(handle: Handle, delivery: Arc<Delivery>, all: &[FloatingConfig]) -> Self {
        let mut groups: BTreeMap<u32, Vec<IpAddr>> = BTreeMap::new();
        for floating in all {
            groups.entry(floating.group).or_default().push(floating.address);
        }
        ShardGroups { handle, delivery, groups, moves: GroupMoves::default(), answers: None }
    }

    /// Takes the next steps. With `drains`, all groups are to be released. Returns the addresses to
    /// take again.
    pub(super) fn step(&mut self, drains: bool, patience: Duration) -> Vec<String> {
        let tenures = self.tenures(drains);
        let answer = self.answer();
        self.moves.handle(Instant::now(), &tenures, answer, patience);
        let mut retake = Vec::new();
        while let Some(order) = self.moves.poll() {
            match order {
                Order::Held(group) => self.notify(group, &GroupChange::Held),
                Order::Retake(group) => {
                    retake.extend(self.addresses(&[group]).iter().map(IpAddr::to_string));
                }
                Order::Lost(group) => self.notify(group, &GroupChange::Lost),
                Order::Moved(group) => {
                    self.notify(group, &GroupChange::Moved { calls: self.calls_of_others(group) });
                    // Close connections that were opened at the last moment, or whose address left
                    // without a move.
                    self.delivery.disconnect(&self.addresses(&[group]), &channel().0);
                }
                Order::HandOver(groups, round) => {
                    let (done, answers) = channel();
                    self.delivery.hand_over(&groups, round, &done);
                    self.answers = Some((answers, 0));
                }
                Order::Disconnect(groups) => {
                    let (done, answers) = channel();
                    self.delivery.disconnect(&self.addresses(&groups), &done);
                    self.answers = Some((answers, 0));
                }
            }
        }
        retake
    }

    /// Whether [`ShardGroups::step`] is due again within milliseconds.
    pub(super) fn is_busy(&self) -> bool {
        self.moves.is_busy()
    }

    /// Whether no call needs these addresses on this node any more.
    pub(super) fn may_release<'a>(&self, addresses: impl IntoIterator<Item = &'a String>) -> bool {
        let mut ips = addresses.into_iter().filter_map(|address| address.parse::<IpAddr>().ok());
        ips.all(|ip| {
            let mut groups = self.groups.iter().filter(|(_, addresses)| addresses.contains(&ip));
            groups.all(|(group, _)| self.moves.may_release(*group))
        })
    }

    fn tenures(&self, drains: bool) -> BTreeMap<u32, Tenure> {
        let id = self.handle.id();
        let has_lease = self.handle.lease_valid();
        self.handle.read(|tables| {
            let of = |addresses: &[IpAddr]| match tenure(tables, id, addresses) {
                Tenure::Held | Tenure::Asked if !has_lease => Tenure::Vacant,
                Tenure::Held if drains => Tenure::Asked,
                tenure => tenure,
            };
            self.groups.iter().map(|(group, addresses)| (*group, of(addresses))).collect()
        })
    }

    /// The sum of the shards' answers, once all of them have dropped their sender.
    fn answer(&mut self) -> Option<usize> {
        let (answers, sum) = self.answers.as_mut()?;
        loop {
            match answers.try_recv() {
                Ok(waiting) => *sum += waiting,
                Err(TryRecvError::Empty) => return None,
                Err(TryRecvError::Disconnected) => return self.answers.take().map(|(_, sum)| sum),
            }
        }
    }

    fn notify(&self, group: u32, change: &GroupChange) {
        self.delivery
            .broadcast(|| Input::Command(Command::Group { group, change: change.clone() }));
    }

    fn addresses(&self, groups: &[u32]) -> Arc<[IpAddr]> {
        groups.iter().filter_map(|group| self.groups.get(group)).flatten().copied().collect()
    }

    /// The calls of a group that other nodes own, sorted.
    fn calls_of_others(&self, group: u32) -> Arc<[CallId]> {
        let id = self.handle.id();
        let mut calls: Vec<CallId> = self.handle.read(|tables| {
            let rows = tables.dialogs().filter(|(_, row)| row.group == group && row.owner != id);
            rows.map(|(key, _)| call_of(*key)).collect()
        });
        calls.sort_unstable();
        calls.into()
    }
}

/// The right of node `id` to the group with these addresses, by the tables alone.
fn tenure(tables: &Tables, id: NodeId, addresses: &[IpAddr]) -> Tenure {
    let rows: Vec<_> = addresses.iter().filter_map(|ip| tables.address(&ip.to_string())).collect();
    if rows.iter().any(|row| row.is_asked_of(id).is_some()) {
        Tenure::Asked
    } else if rows.iter().any(|row| row.is_held_by(id)) {
        Tenure::Held
    } else if rows.iter().any(|row| row.holder.is_some()) {
        Tenure::Elsewhere
    } else {
        Tenure::Vacant
    }
}
