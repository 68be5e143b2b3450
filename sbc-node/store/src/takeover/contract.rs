//! The types that the takeover machine and its driver exchange.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_cloud::steward::Verdict;
use sbc_cluster::{
    Admission, Command, CommandResult, Condition, Event, NodeId, NodeState, ProposeError, Tables,
    Timing,
};
use sbc_contract::call_id::CallId;
use sbc_contract::{AdoptMode, Cdr, Census, Command as CoreCommand, HandOverRound, ReplicatedCall};
use sbc_edge::cluster::config::{ClusterConfig, FailoverMode, FloatingConfig, OnQuorumLoss};
use sbc_edge::floating::{Gateway, Mac, Placed};
use sbc_edge::shard::delivery::EndElsewhere;
use sbc_edge::transport::tcp::AddressLoss;

use super::outage::OutageProgress;
use super::version_gate::OwnVersion;
use crate::replicated_call::RecordError;

/// The part of the configuration that the machine uses.
#[derive(Clone, Debug)]
pub struct Settings {
    pub addresses: Vec<FloatingConfig>,
    pub failover: FailoverMode,
    pub on_quorum_loss: OnQuorumLoss,
    /// Calls per second that are adopted by re-INVITE.
    pub reinvite_rate: u32,
    /// The time for which a node is silent before the others take over.
    pub handover: Duration,
    pub has_cloud: bool,
    pub probes_addresses: bool,
}

impl Settings {
    /// Whether the addresses have a fence, because the delay is too short for their lifetime.
    pub(super) fn is_fenced(&self) -> bool {
        self.handover < Timing::DEFAULT.handover
    }

    pub fn of(config: &ClusterConfig) -> Settings {
        Settings {
            addresses: config.addresses.clone(),
            failover: config.failover,
            on_quorum_loss: config.on_quorum_loss,
            reinvite_rate: config.reinvite_rate,
            handover: config.timing.handover,
            has_cloud: config.cloud.is_some(),
            probes_addresses: config.probes_addresses,
        }
    }
}

/// The node as the machine reads it. No method waits or changes anything.
pub trait Host {
    /// The age of the lease's last confirmation; `None` without a lease.
    fn lease_age(&self) -> Option<Duration>;
    /// See [`sbc_cluster::Handle::lease_term`].
    fn lease_term(&self) -> Option<u64>;
    fn read<R>(&self, look: impl FnOnce(&Tables) -> R) -> R;
    /// The states of the members as operators see them.
    fn member_states(&self) -> BTreeMap<NodeId, NodeState> {
        self.read(|tables| tables.members().map(|(id, node)| (id, node.state)).collect())
    }
    /// Decodes the value of a row of the dialogs table.
    ///
    /// # Errors
    /// If the value is not a call, or its key is missing.
    fn read_call(&self, value: &[u8]) -> Result<ReplicatedCall, RecordError>;
    /// Whether a call has ended here, and its row waits to be deleted.
    fn has_ended(&self, call: CallId) -> bool;
    /// Its end, if that was in another process.
    fn end_elsewhere(&self, call: CallId) -> Option<EndElsewhere>;
    fn link(&self, device: &str) -> Link;
    /// Whether the channel to another member is open.
    fn is_connected(&self, node: NodeId) -> bool;
    /// Whether an operator or the stop of the process has closed the node to new calls.
    fn admission(&self) -> Admission;
    /// The latest verdict of the steward. Read only on a node with a provider.
    fn cloud(&self) -> Arc<Verdict>;
    /// The node's progress with the versions of the configuration.
    fn own_version(&self) -> OwnVersion;
    fn unix_ms(&self) -> u64;
    /// That time minus the cluster's clock, if it is known.
    fn clock_offset_ms(&self) -> Option<i64> {
        None
    }
}

/// The state of a network device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    Up,
    /// The device is down, or its cable or switch port is.
    NoCarrier,
    /// No device has the name.
    Missing,
}

/// A device of floating addresses whose link is not up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkFault {
    pub device: String,
    pub is_missing: bool,
}

impl fmt::Display for LinkFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let problem = if self.is_missing { "is missing" } else { "has no carrier" };
        write!(f, "a device of floating addresses {problem}: {}", self.device)
    }
}

/// Something that has happened.
#[derive(Debug)]
pub enum Input {
    /// The deadline has come.
    Tick,
    Event(Event),
    /// The answer to [`Output::Device`].
    Device(DeviceReport),
    /// Another machine has answered an earlier [`Output::Probe`].
    InUse(IpAddr, Mac),
    /// The answer to [`Output::ReadClaims`], if another machine has claimed the address.
    Claimed(IpAddr, Mac),
    /// The answer to [`Output::AskGateway`]: whether the gateway has answered the previous request.
    Gateway(Gateway, bool),
    /// The answer to [`Output::Propose`].
    Proposed(Purpose, Result<CommandResult, ProposeError>),
    /// All shards have done a step of a hand-over. `waiting` calls need another round.
    Answered {
        step: u64,
        waiting: usize,
    },
    /// The answer to [`Output::Census`]; `None` if a shard could not be asked.
    Census(Option<Vec<Census>>),
    /// An operator has ended the drain of this node.
    DrainUndone,
}

/// Something to do, in this order.
#[derive(Debug)]
pub enum Output {
    /// The next one comes only after this one is answered.
    Device(DeviceCommand),
    /// Ask on the network whether another machine has the address.
    Probe(Placed),
    /// No more answers for the address are needed.
    EndProbe(IpAddr),
    /// Listen for other machines that claim a held address, and report one that has done so.
    ReadClaims(Placed),
    /// Stop listening, and discard the unread claims.
    EndClaims(IpAddr),
    /// Send a request to a gateway.
    AskGateway(Gateway),
    /// Write a command to the log. At most one is unanswered for each purpose.
    Propose(Purpose, Command),
    /// Give a command to every shard.
    Broadcast(CoreCommand),
    /// Give a call to the shard of its hash.
    Adopt { record: Box<ReplicatedCall>, mode: AdoptMode },
    /// Have a shard send the BYEs of a call that another process has ended.
    RepeatByes(Box<ReplicatedCall>),
    /// End a call that cannot be continued. As for any call, its dialog is deleted with this CDR.
    Lost(Box<Cdr>),
    /// Run [`ShardCore::hand_over`](sbc_contract::ShardCore::hand_over) on every shard.
    HandOver { step: u64, groups: Vec<u32>, round: HandOverRound },
    /// Close the connections at these addresses. Answered only if it is a step of a hand-over.
    Disconnect { step: Option<u64>, addresses: Arc<[IpAddr]>, loss: AddressLoss },
    /// Run [`ShardCore::census`](sbc_contract::ShardCore::census) on every shard.
    Census,
}

/// A change of the addresses on the devices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeviceCommand {
    /// The addresses that are taken or refreshed from now on may answer until then. Only a node with
    /// a fence gets this command.
    Permit(Instant),
    /// Add the address for one lifetime, and announce it.
    Take(Placed),
    /// Give every address that was taken another lifetime, and add those that have failed.
    Refresh,
    Release(Placed),
    /// Announce every address that is on its device.
    Announce,
}

/// The result of a [`DeviceCommand`]. The default reports success.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeviceReport {
    /// The addresses for which the command has failed.
    pub failing: Vec<IpAddr>,
    /// The addresses that a refresh had to add again.
    pub back: Vec<IpAddr>,
}

/// The subject of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// Begins or ends a drain of this node.
    Drain,
    /// Confirms the hand-over of a drain.
    HandOver,
    /// Confirms the release of an address group.
    Release(u32),
    /// Brings the addresses table in line with the members' configurations.
    Declaration,
    /// Says whether this node has found an address in use.
    Conflict,
    /// Changes nothing; its answer shows that this node's earlier proposals are applied.
    Barrier,
}

/// Counters and states for status and metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub adopted: u64,
    pub lost: u64,
    /// Records that could not be read.
    pub unreadable: u64,
    /// Calls that ended because no member has their SRTP keys any more.
    pub keyless: u64,
    /// Calls in which the shards differed from the tables.
    pub repaired: u64,
    pub addresses_taken: u64,
    pub addresses_released: u64,
    pub address_errors: u64,
    /// Addresses kept or taken although the confirmation of the lease was older than it should be.
    pub address_late: u64,
    /// Whether a device of a floating address is missing or has no carrier.
    pub is_link_lost: bool,
    /// The devices that have failed last. They count only while `is_link_lost`.
    pub link_faults: Vec<LinkFault>,
    pub lost_gateways: Vec<Gateway>,
    /// The driver passes it to the cluster, which reports it with each lease request.
    pub condition: Condition,
    /// Whether no other node could take the calls of a drain: this node has them back, and accepts
    /// no new ones.
    pub is_stranded: bool,
    /// The node has returned, and applies the version in force before it serves.
    pub is_behind: bool,
    /// The floating addresses that are on their devices.
    pub placed: Vec<IpAddr>,
    pub address_problems: Vec<AddressProblem>,
    pub outage: OutageProgress,
}

/// A floating address that this node cannot serve as the cluster expects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressProblem {
    /// This node holds the address, and cannot put it on its device.
    Failing(Placed),
    /// This node is to hold the address, and another machine answers for it.
    InUse(Placed, Mac),
    /// This node has the address on its device, and another machine uses it too.
    Contested(Placed, Mac),
    /// Another member is configured with the address, and this node is not.
    Lacking { address: String, member: String },
    /// This node is configured with another group than the cluster has.
    Regrouped { address: String, configured: u32, declared: u32 },
}

impl fmt::Display for AddressProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AddressProblem::Failing(Placed { address, device }) => {
                write!(f, "floating address {address} cannot be put on {device}")
            }
            AddressProblem::InUse(Placed { address, device }, mac) => {
                write!(f, "floating address {address} is in use by {mac} on {device}")
            }
            AddressProblem::Contested(Placed { address, device }, mac) => {
                write!(f, "floating address {address} is also claimed by {mac} on {device}")
            }
            AddressProblem::Lacking { address, member } => {
                write!(f, "floating address {address} is configured on {member}, but not here")
            }
            AddressProblem::Regrouped { address, configured, declared } => write!(
                f,
                "floating address {address} has group {configured} here, but group {declared} in \
                 the cluster"
            ),
        }
    }
}
