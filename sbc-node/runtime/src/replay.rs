//! The replay of past calls as management requests it. `sbc-rehearsal` plays the calls through real cores, and
//! the process passes its function in, so that management does not depend on the core.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use sbc_config::{Config, Keys};
use sbc_contract::routing::Table;
use sbc_policy::script::Shared;
use sbc_proto::admin::v1 as pb;

/// Plays a sample of calls, and blocks meanwhile. Fails if a configuration or its script does not start.
pub type Replayer = fn(&Replay<'_>, &pb::SampleCallsReply) -> Result<pb::ReplayReport, String>;

/// The loss of a replay that has left calls out.
pub const UNFINISHED: &str = "the replay did not finish, so it cannot vouch for the change";

/// Two configurations, and the state of the node. A replay only reads them.
pub struct Replay<'a> {
    pub old: &'a Config,
    pub new: &'a Config,
    /// The table in force: its numbers, blocked callers, resolved peers and health.
    pub running: &'a Arc<Table>,
    pub keys: &'a Keys,
    /// The state of the running scripts.
    pub scripts: &'a Shared,
    /// For provisioning: the trunks and groups that change. Only the emergency calls that may come from
    /// them or go to them are played.
    pub edited: Option<&'a BTreeSet<String>>,
    pub now_ms: u64,
    /// Calls that are left at this time are a loss.
    pub deadline: Instant,
}
