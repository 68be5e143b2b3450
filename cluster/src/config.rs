//! Configuration of a node. The defaults make a cluster of one that opens no socket.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::error::StartError;
use crate::join_key::JoinKey;
use crate::raft_node::DEFAULT_HANDOVER;

/// Configuration of one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// Directory for log, snapshots and certificates. Created if missing.
    pub dir: PathBuf,
    /// The node's name, unique in the cluster (host name, ordinal). A node that lost its disk keeps
    /// it.
    pub name: String,
    /// The origin of the node's state if `dir` holds no node yet.
    pub origin: Origin,
    /// Whether the node joins as a witness. From then on its row in the tables says what it is.
    pub witness: bool,
    /// The listening address of the peer channel; `None` for a cluster of one.
    pub listen: Option<SocketAddr>,
    /// `host:port` at which peers reach the node; the listening address if not set.
    pub advertise: Option<String>,
    /// The secret with which nodes let each other join.
    pub key: Option<JoinKey>,
    /// The service in which the node registers itself for nodes that want to join. Only
    /// [`Discovery::Etcd`] supports this.
    pub register: Option<Discovery>,
    /// The software version shown to other nodes.
    pub software: String,
    pub timing: Timing,
    /// Whether this node, as leader, balances address groups: it moves each to its preferred node,
    /// and groups without one to the nodes with the fewest.
    pub balance: bool,
    /// The time for which a joining node retries. A node that lost its disk must wait until the
    /// cluster has declared its former id down.
    pub join_within: Duration,
    pub limits: Limits,
    /// The time between two checks of the log and the snapshot for damage.
    pub scrub_every: Duration,
    /// The highest format version of commands and snapshots that the node reads. Only tests of
    /// rolling updates override the build's version.
    #[doc(hidden)]
    pub format: u32,
}

/// The source of the first state of a node without data.
#[derive(Clone, Debug)]
pub enum Origin {
    /// Begin a new cluster of one.
    New,
    /// Begin a new cluster of one, unless the members of another call this node as one of theirs. A
    /// node that listens waits a few seconds for them.
    First,
    /// Join the cluster that made `token`, reached by any of the addresses found.
    Join { token: String, seeds: Discovery },
    /// Join any discovered member with the join key. With `begin` set, once that many nodes are
    /// found and none has data, the first of them by name begins a new cluster. `None` only joins.
    Bootstrap { begin: Option<usize>, seeds: Discovery },
}

impl Origin {
    pub(crate) fn seeds(&self) -> Option<&Discovery> {
        match self {
            Origin::New | Origin::First => None,
            Origin::Join { seeds, .. } | Origin::Bootstrap { seeds, .. } => Some(seeds),
        }
    }
}

/// The method of finding the members' addresses.
#[derive(Clone, Debug)]
pub enum Discovery {
    /// `host:port` each.
    Static(Vec<String>),
    /// Every address of a name (a headless service).
    Dns { name: String, port: u16 },
    /// The addresses that members registered there.
    Etcd(Etcd),
}

/// An etcd in which members register below a prefix. The files are read for each connection.
#[derive(Clone, Debug, Default)]
pub struct Etcd {
    pub endpoints: Vec<String>,
    pub prefix: String,
    /// The authority that signed the servers' certificates. It is needed for TLS.
    pub ca: Option<PathBuf>,
    /// The node's certificate and its private key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The name of a user and the file with the password.
    pub user: Option<(String, PathBuf)>,
}

/// Time limits of the cluster. Nodes may differ in `lease` and `handover`.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The time for which a node may use its floating addresses after a majority confirmed it.
    pub lease: Duration,
    /// The time for which a node must be silent before it is declared down: `lease` plus the time
    /// that it takes to remove an address.
    pub handover: Duration,
    pub heartbeat: Duration,
    /// The election timeout. A follower without contact to a leader starts an election after 1 to
    /// 1.5 times this time.
    pub election: Duration,
    /// The time for which [`Handle::propose`](crate::Handle::propose) waits.
    pub propose: Duration,
}

impl Timing {
    /// `handover` covers the time that the kernel takes to drop an address of a stopped node
    /// (`floating` in `sbc-node` asserts it). `lease` ends well before.
    pub const DEFAULT: Timing = Timing {
        lease: Duration::from_millis(1_050),
        handover: DEFAULT_HANDOVER,
        heartbeat: Duration::from_millis(100),
        election: Duration::from_millis(400),
        propose: Duration::from_millis(500),
    };

    /// The shortest `handover` for which [`Timing::with_handover`] has the other times.
    pub const HANDOVER_MIN: Duration = Duration::from_millis(150);

    /// The times that fit a hand-over delay. An election ends within half of it, so that the death of
    /// the leader costs no other node its lease. Only the delay itself grows beyond the default.
    pub fn with_handover(handover: Duration) -> Timing {
        const LEASE_ENDS_BEFORE: Duration = Duration::from_millis(30);
        let usual = Timing::DEFAULT;
        Timing {
            lease: usual.lease.min(handover.saturating_sub(LEASE_ENDS_BEFORE)),
            handover,
            heartbeat: usual.heartbeat.min(handover / 12).max(Duration::from_millis(10)),
            election: usual.election.min(handover / 3),
            propose: usual.propose,
        }
    }

    /// Whether the delay is too short for the lifetime of an address, which then needs a fence.
    pub fn is_short(&self) -> bool {
        self.handover < DEFAULT_HANDOVER
    }

    /// The times of a node that has no fence. Its elections keep pace with the other nodes.
    pub fn without_fence(self) -> Timing {
        if !self.is_short() {
            return self;
        }
        let lease = self.lease.max(Timing::DEFAULT.lease);
        Timing { lease, handover: DEFAULT_HANDOVER, ..self }
    }
}

impl Default for Timing {
    fn default() -> Self {
        Timing::DEFAULT
    }
}

/// Limits of the queues and of the log.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most proposals that may wait. More are refused as overloaded.
    pub pending: usize,
    /// The least growth of the log between two snapshots. Large ones come less often.
    pub snapshot_log_bytes: u64,
    /// Log kept behind a snapshot, so that a follower that is slightly behind needs no snapshot.
    pub keep_log_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            pending: 65_536,
            snapshot_log_bytes: 64 * 1024 * 1024,
            keep_log_bytes: 16 * 1024 * 1024,
        }
    }
}

impl Config {
    /// A cluster of one in `dir`.
    pub fn new(dir: impl Into<PathBuf>, name: impl Into<String>) -> Self {
        Config {
            dir: dir.into(),
            name: name.into(),
            origin: Origin::New,
            witness: false,
            listen: None,
            advertise: None,
            key: None,
            register: None,
            software: String::new(),
            timing: Timing::default(),
            balance: false,
            join_within: Duration::from_secs(60),
            limits: Limits::default(),
            scrub_every: Duration::from_secs(900),
            format: crate::state::FORMAT_VERSION,
        }
    }

    /// The address under which peers reach this node.
    pub(crate) fn address(&self) -> String {
        match (&self.advertise, self.listen) {
            (Some(address), _) => address.clone(),
            (None, Some(listen)) => listen.to_string(),
            (None, None) => "none".to_owned(),
        }
    }

    pub(crate) fn check(&self) -> Result<(), StartError> {
        let timing = &self.timing;
        let wrong = |what: &str| Err(StartError::Config(what.to_owned()));
        if matches!(self.origin, Origin::Bootstrap { .. }) && self.key.is_none() {
            return wrong("nodes that bootstrap a cluster need a join key");
        }
        if self.witness && matches!(self.origin, Origin::New | Origin::First) {
            return wrong("a witness joins a cluster, and founds none");
        }
        if self.name.is_empty() || self.name.len() > 128 {
            return wrong("the node's name must have 1 to 128 bytes");
        }
        if timing.lease >= timing.handover {
            return wrong("lease must be shorter than handover");
        }
        if timing.heartbeat < Duration::from_millis(10) {
            return wrong("heartbeat must be 10 ms or more");
        }
        if timing.election < timing.heartbeat * 2 || timing.lease < timing.heartbeat * 3 {
            return wrong("election needs two heartbeats, lease three");
        }
        Ok(())
    }
}
