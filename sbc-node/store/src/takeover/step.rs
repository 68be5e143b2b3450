//! The facts on which one step of the machine decides, and the outputs that its parts share.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use sbc_cluster::{Address, Command, NodeId, NodeState, Tables};
use sbc_contract::Command as CoreCommand;

use super::contract::{Host, Output, Purpose, Status};
use super::version_gate::Fitness;

/// The pause before a command is proposed again.
const PROPOSE_AGAIN: Duration = Duration::from_millis(50);

/// The lease and the small tables at one moment.
pub(super) struct Facts {
    /// The age of the lease's last confirmation; `None` without a lease.
    pub(super) lease_age: Option<Duration>,
    /// The term of the lease, if there is one.
    pub(super) term: u64,
    /// This node's state; `None` if it is not a member.
    pub(super) state: Option<NodeState>,
    /// Rises each time this node loses its addresses and calls.
    pub(super) epoch: u64,
    /// The number of this node's latest drain.
    pub(super) drains: u64,
    /// Whether the leader has begun that drain, because of this node's condition.
    pub(super) is_drain_automatic: bool,
    /// Whether the leader has suspended an operator's drain, because the other nodes have failed.
    pub(super) is_last_resort: bool,
    /// Whether another node can take over calls and addresses.
    pub(super) others_serve: bool,
    pub(super) addresses: BTreeMap<IpAddr, Address>,
    /// The number of the configuration's version in force.
    pub(super) version: u64,
    /// The gate of versions sets this.
    pub(super) fitness: Fitness,
    /// Whether this node has a provider. The cloud's gate sets this and the following facts.
    pub(super) has_cloud: bool,
    /// Whether a drain would have to go on serving, until the cloud has moved this node's groups.
    pub(super) awaits_cloud: bool,
    /// Whether the cloud refuses this node, so that others should serve.
    pub(super) is_refused: bool,
}

impl Facts {
    pub(super) fn read(id: NodeId, host: &impl Host) -> Facts {
        // The lease comes first: it is granted only once the tables have every change of an owner.
        let term = host.lease_term();
        let lease_age = term.and_then(|_| host.lease_age());
        host.read(|tables| Facts {
            lease_age,
            term: term.unwrap_or(0),
            state: tables.node(id).map(|node| node.state),
            epoch: tables.node(id).map_or(0, |node| node.epoch),
            drains: tables.node(id).map_or(0, |node| node.drains),
            is_drain_automatic: tables.automatic_drain(id).is_some(),
            is_last_resort: tables.is_last_resort(id),
            others_serve: tables.nodes().any(|(n, node)| n != id && node.is_eligible()),
            addresses: addresses(tables),
            version: tables.versions().number(),
            fitness: Fitness::Fit,
            has_cloud: false,
            awaits_cloud: false,
            is_refused: false,
        })
    }

    pub(super) fn has_lease(&self) -> bool {
        self.lease_age.is_some()
    }
}

fn addresses(tables: &Tables) -> BTreeMap<IpAddr, Address> {
    tables.addresses().filter_map(|(address, row)| Some((address.parse().ok()?, *row))).collect()
}

/// The latest proposal for a purpose.
enum Proposal {
    Pending(Command),
    Answered { command: Command, at: Instant },
}

/// The outputs that wait for the driver, and the proposals that wait for the cluster.
#[derive(Default)]
pub(super) struct Outbox {
    outputs: VecDeque<Output>,
    proposals: BTreeMap<Purpose, Proposal>,
}

impl Outbox {
    pub(super) fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(super) fn note_answer(&mut self, now: Instant, purpose: Purpose) {
        if let Some(Proposal::Pending(command)) = self.proposals.remove(&purpose) {
            self.proposals.insert(purpose, Proposal::Answered { command, at: now });
        }
    }
}

/// One step of the machine.
pub(super) struct Step<'a, H> {
    pub(super) now: Instant,
    pub(super) id: NodeId,
    pub(super) host: &'a H,
    pub(super) facts: &'a Facts,
    pub(super) outbox: &'a mut Outbox,
    pub(super) status: &'a mut Status,
}

impl<H: Host> Step<'_, H> {
    pub(super) fn push(&mut self, output: Output) {
        self.outbox.outputs.push_back(output);
    }

    pub(super) fn broadcast(&mut self, command: CoreCommand) {
        self.push(Output::Broadcast(command));
    }

    /// Proposes a command. A proposal may be lost, so callers ask at every step until the tables show
    /// its effect. Returns false, and proposes nothing, without a lease, while the last proposal for
    /// this purpose is unanswered, or if the same command was answered a moment ago.
    pub(super) fn propose(&mut self, purpose: Purpose, command: Command) -> bool {
        let must_wait = match self.outbox.proposals.get(&purpose) {
            None => false,
            Some(Proposal::Pending(_)) => true,
            Some(Proposal::Answered { command: last, at }) => {
                *last == command && self.now < *at + PROPOSE_AGAIN
            }
        };
        if must_wait || !self.facts.has_lease() {
            return false;
        }
        self.outbox.proposals.insert(purpose, Proposal::Pending(command.clone()));
        self.push(Output::Propose(purpose, command));
        true
    }

    /// Whether the tables give this node any call. It may visit every row.
    pub(super) fn owns_calls(&self) -> bool {
        self.host.read(|tables| tables.dialogs_of(self.id).next().is_some())
    }
}
