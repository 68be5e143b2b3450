//! The checked section `[cluster]`, by which the store and the guardian work.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use sbc_base::secret::Secret;
use serde::Deserialize;

/// `[cluster]`.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// Directory of the log, the snapshots and the certificates.
    pub data: PathBuf,
    /// `None` for a cluster of one, which opens no socket.
    pub listen: Option<SocketAddr>,
    /// `host:port` at which the other nodes reach this one, if it is not the listening address.
    pub advertise: Option<String>,
    /// Whether this member only votes and stores the log.
    pub witness: bool,
    /// The settings by which a node without data joins a cluster. Without this, it begins a new
    /// one.
    pub join: Option<JoinConfig>,
    /// The store in which the node registers its address, for nodes that join and for members that
    /// moved; etcd only.
    pub register: Option<sbc_cluster::Discovery>,
    /// `propose` is the time that a 2xx may wait for its dialog to be committed.
    pub timing: sbc_cluster::Timing,
    pub on_quorum_loss: OnQuorumLoss,
    pub failover: FailoverMode,
    pub early_dialogs: bool,
    /// Calls re-INVITEd per second after a takeover without addresses.
    pub reinvite_rate: u32,
    /// Whether the leader spreads the address groups over the nodes.
    pub balance: bool,
    /// Whether the node makes sure that no other machine answers for a floating address.
    pub probes_addresses: bool,
    pub addresses: Vec<FloatingConfig>,
    pub cloud: Option<sbc_cloud::CloudConfig>,
}

/// `[cluster.join]`.
#[derive(Clone, Debug)]
pub struct JoinConfig {
    pub token: JoinToken,
    pub seeds: sbc_cluster::Discovery,
    /// Number of nodes without data that begin a new cluster together; only with a join key.
    pub begin: Option<usize>,
    /// The time for which the node tries to join.
    pub within: Duration,
}

/// The credential that admits a node to the cluster. A token file is read when it is needed.
#[derive(Clone, Debug)]
pub enum JoinToken {
    Text(Secret),
    File(PathBuf),
    /// The join key that all nodes share, instead of a token.
    Key(Secret),
}

/// `[[cluster.address]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FloatingConfig {
    pub address: IpAddr,
    pub device: String,
    /// Addresses of one group move together.
    pub group: u32,
    /// The name of the node at which the group should be.
    pub prefer: Option<String>,
    /// A neighbour that must answer on the device.
    pub gateway: Option<IpAddr>,
}

/// The treatment of new calls while the cluster has no quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnQuorumLoss {
    /// They are served, and counted as unprotected.
    #[default]
    Serve,
    /// They are rejected with 503.
    Reject,
}

/// The method by which traffic follows calls to another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailoverMode {
    /// Acts like `Reinvite`.
    #[default]
    None,
    /// The survivor takes the addresses over.
    Address,
    /// The survivor re-INVITEs both legs from its own addresses.
    Reinvite,
}
