//! The configuration of recording: which calls are recorded, and where their recordings go.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use serde::Deserialize;

use super::{Hop, Numbers, Table};
use crate::servers::{Availability, Precedence};

/// Maximum number of recorders of one call at a time. Each takes two of the relay's streams for
/// copies.
pub const RECORDERS_MAX: usize = 4;

/// The condition for recording the calls of a trunk or route, the weakest demand first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RecordMode {
    /// If an application or one of the two sides asks for it.
    #[default]
    Offered,
    /// From the answer on. A call goes on if its recording fails.
    Always,
    /// From the answer on. A call that cannot be recorded is refused or ended.
    Required,
}

/// The recording that a trunk or route demands for its calls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordPolicy {
    pub mode: RecordMode,
    /// Whether the node writes a file.
    pub file: bool,
    /// Names of [`RecorderConfig`]s.
    pub recorders: Vec<Arc<str>>,
}

impl RecordPolicy {
    /// Merges the policy of another trunk or route of the same call. The destinations of an
    /// `Offered` policy are dropped if the other one is `Always` or `Required`.
    pub fn join(&mut self, other: &RecordPolicy) {
        match (self.mode, other.mode) {
            (RecordMode::Offered, RecordMode::Always | RecordMode::Required) => {
                self.clone_from(other);
            }
            (RecordMode::Always | RecordMode::Required, RecordMode::Offered) => {}
            (_, _) => {
                self.mode = self.mode.max(other.mode);
                self.file |= other.file;
                for name in &other.recorders {
                    if !self.recorders.contains(name) {
                        self.recorders.push(name.clone());
                    }
                }
            }
        }
    }
}

/// A recording server (RFC 7866) and its spares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecorderConfig {
    pub name: Arc<str>,
    /// Names of trunks, in the order in which they are tried.
    pub trunks: Vec<Arc<str>>,
    /// The user part of the Request-URI.
    pub user: Box<str>,
}

/// The recording settings of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordingConfig {
    /// The name of this node, which identifies the node that holds a file.
    pub node: Arc<str>,
    /// Whether the node has a directory for files.
    pub files: bool,
    pub recorders: Vec<RecorderConfig>,
    /// The policies of routes, by their names.
    pub routes: HashMap<Arc<str>, RecordPolicy>,
    /// The timeout of a request to a recorder.
    pub timeout: Duration,
    /// The interval at which a recorder is asked whether it still has a recording.
    pub keepalive: Duration,
}

impl Default for RecordingConfig {
    fn default() -> Self {
        RecordingConfig {
            node: "".into(),
            files: false,
            recorders: Vec::new(),
            routes: HashMap::new(),
            timeout: Duration::from_secs(4),
            keepalive: Duration::from_secs(30),
        }
    }
}

impl RecordingConfig {
    /// A policy with every destination of the node.
    pub fn everywhere(&self, mode: RecordMode) -> RecordPolicy {
        let recorders = self.recorders.iter().map(|recorder| recorder.name.clone()).collect();
        RecordPolicy { mode, file: self.files, recorders }
    }

    pub fn recorder(&self, name: &str) -> Option<&RecorderConfig> {
        self.recorders.iter().find(|recorder| *recorder.name == *name)
    }
}

impl Table {
    /// The peers that may take a recording now, in the order in which they are tried. Those that did not
    /// answer lately come last.
    pub fn recorder_hops(&self, now: Instant, recorder: &RecorderConfig) -> Vec<Hop> {
        let trunks = recorder.trunks.iter().filter_map(|name| self.trunk_by_name(name));
        let mut hops = Vec::new();
        for trunk in trunks.filter(|trunk| trunk.is_enabled()) {
            for (availability, peer) in self.peers(now, trunk, Precedence::OrdinaryCall) {
                let hop = Hop {
                    trunk: trunk.clone(),
                    peer,
                    numbers: Numbers::default(),
                    plain: None,
                    chosen: None,
                    together: false,
                    affinity: None,
                    ims: None,
                    callee: None,
                };
                hops.push((availability != Availability::Open, hop));
            }
        }
        hops.sort_by_key(|(is_silent, _)| *is_silent);
        hops.into_iter().map(|(_, hop)| hop).collect()
    }
}
