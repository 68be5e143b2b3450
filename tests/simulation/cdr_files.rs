//! The stand-ins for the copies of CDR files and for the search in them. Like the shipped ones, they reach
//! only nodes that run and are connected.

use std::collections::BTreeSet;
use std::time::Duration;

use sbc_contract::call_id::CallId;
use serde_json::Value;

use crate::clock::{self, ms, now};
use crate::node::Node;
use crate::plan::Bug;
use crate::world::World;

const COPY_EVERY: Duration = ms(300);
/// The time for which CDRs stay in the replicated state for lack of a copy.
const COPY_WITHIN: Duration = ms(10_000);

/// The CDR file of a node, by the node and the number of disks that it has lost before.
pub(crate) type FileId = (usize, u32);

/// The progress of the copy of one node's file.
#[derive(Default)]
pub(crate) struct Copying {
    round_at: Duration,
    /// The mark of the CDRs that wait for their copy, and the time since which they wait.
    waiting: Option<(u64, Duration)>,
}

fn parse(text: &str) -> impl Iterator<Item = Value> {
    text.lines().map(|line| serde_json::from_str(line).expect("a CDR"))
}

impl World {
    /// The other machines that answer a machine's requests, from the next one on.
    pub(crate) fn connected(&self, node: usize) -> impl Iterator<Item = usize> {
        let others = (1..self.nodes.len()).map(move |step| (node + step) % self.nodes.len());
        let answers = move |other: &usize| {
            let is_cut = self.ailments.is_cut(node, *other) || self.ailments.is_cut(*other, node);
            !is_cut && self.running(*other).is_some()
        };
        others.filter(answers)
    }

    /// Those of them that keep CDRs, and the node itself.
    fn reachable(&self, node: usize) -> impl Iterator<Item = usize> {
        self.connected(node).filter(|other| !self.nodes[*other].is_witness).chain([node])
    }

    pub(crate) fn copy_cdrs(&mut self, node: usize) {
        let Some(mark) = self.running(node).map(|process| process.synced_mark()) else { return };
        if now() < self.nodes[node].copying.round_at {
            return;
        }
        let partner = self.reachable(node).find(|other| *other != node);
        let own = &mut self.nodes[node];
        own.copying.round_at = now() + COPY_EVERY;
        let (waiting_mark, since) = *own.copying.waiting.get_or_insert((mark, now()));
        if partner.is_none() && now() < since + COPY_WITHIN {
            return;
        }
        own.copying.waiting = None;
        let (id, text) = (own.file_id(), own.cdr_text());
        let process = own.process().expect("it runs");
        process.set_copied_mark(if partner.is_some() { mark } else { waiting_mark });
        if let Some(partner) = partner {
            self.nodes[partner].copies.insert(id, text);
            self.copy_lone_copies(node, partner);
        }
    }

    /// A copy whose original is lost, or has left with its machine, is copied again.
    fn copy_lone_copies(&mut self, node: usize, partner: usize) {
        // While a member has been away for less than 10 minutes, the product copies only files that have
        // changed in the last 10. In a run, only a long outage makes a file older than that.
        let is_member_away = self.connected(node).count() + 1 < self.members().count();
        if is_member_away && !clock::skipped().is_zero() {
            return;
        }
        let is_lone = |(id, text): &(&FileId, &String)| {
            let has_it = |other: &Node| {
                other.file_id() == **id
                    || other.copies.get(id).is_some_and(|copy| copy.len() >= text.len())
            };
            !self.reachable(node).any(|other| other != node && has_it(&self.nodes[other]))
        };
        let lone = self.nodes[node].copies.iter().filter(is_lone);
        let lone: Vec<_> = lone.map(|(id, text)| (*id, text.clone())).collect();
        self.nodes[partner].copies.extend(lone);
    }

    /// Answers a node's search for CDRs. Dropping the request sends the answer.
    pub(crate) fn answer_search(&mut self, node: usize) {
        let process = self.nodes[node].process_mut().filter(|process| !process.is_stalled);
        let Some(mut search) = process.and_then(|process| process.searches.try_recv().ok()) else {
            return;
        };
        let handle = self.nodes[node].process().expect("it runs").handle();
        let members = handle.read(|tables| tables.nodes().count());
        search.unread = members.saturating_sub(self.reachable(node).count());
        for other in self.reachable(node).map(|other| &self.nodes[other]) {
            for text in other.copies.values().chain([&other.cdr_text()]) {
                let calls =
                    parse(text).filter_map(|cdr| cdr["call"].as_str()?.parse::<CallId>().ok());
                search.found.extend(calls);
            }
        }
    }

    /// The CDRs in the files of all nodes, and in the longest copy of each file that is lost.
    pub(crate) fn all_cdrs(&self) -> Vec<Value> {
        let mut text: String = self.nodes.iter().map(|node| node.cdr_text()).collect();
        let copies = || self.nodes.iter().flat_map(|node| &node.copies);
        let ids: BTreeSet<FileId> = copies().map(|(id, _)| *id).collect();
        for lost in ids.into_iter().filter(|id| self.nodes[id.0].file_id() != *id) {
            let of_file = copies().filter(|(id, _)| **id == lost).map(|(_, copy)| copy.as_str());
            text += of_file.max_by_key(|copy| copy.len()).unwrap_or_default();
        }
        match self.plan.bug {
            Some(Bug::LosesCdrs) => Vec::new(),
            Some(Bug::DoublesCdrs) => parse(&text.repeat(2)).collect(),
            _ => parse(&text).collect(),
        }
    }
}
