//! Shares bans across the cluster: all nodes enforce what one node has banned, also nodes that
//! start later.
//!
//! The guard decides whom to ban. This module writes bans to the log and reports those that were
//! applied. It neither proposes nor reports a ban of a network that this node trusts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prost::Message as _;
use sbc_base::cidr::{Cidr, Networks};
use sbc_cluster::{Ban as Row, BanKey, Command, Handle};
use sbc_proto::record::v1 as wire;

/// The time that a ban may take to be committed. No reply is expected.
const WITHIN: Duration = Duration::from_secs(5);
/// A ban without an end lasts this long.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);

/// A ban as the cluster holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterBan {
    pub net: Cidr,
    /// The guard's name for the reason (`flood`, `manual`, …).
    pub reason: String,
    /// The origin of the ban: `pike`, `admin` or the name of a list.
    pub by: String,
    /// The remaining time by the cluster's clock; `None` if the ban lasts until it is lifted.
    pub left: Option<Duration>,
}

/// A change of the bans that the log has applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BanChange {
    Added(ClusterBan),
    /// Lifted or expired.
    Removed(Cidr),
    /// All current bans; they replace those known before.
    All(Vec<ClusterBan>),
}

/// The reason why a ban was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BanRefused {
    #[error("the network overlaps the trusted network {0}")]
    Trusted(Cidr),
}

/// Counters for metrics.
#[derive(Debug, Default)]
pub struct BanStats {
    pub written: AtomicU64,
    /// Not committed in time, or the table is full.
    pub failed: AtomicU64,
    /// Bans not proposed or not reported because they would hit a trusted network.
    pub trusted: AtomicU64,
}

/// Called on the task that follows the log, so it must return at once.
type Sink = Box<dyn Fn(&BanChange) + Send + Sync>;

/// The bans of the cluster. Cheap to clone; no method blocks.
#[derive(Clone)]
pub struct ClusterBans {
    handle: Handle,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    trusted: RwLock<Networks>,
    /// Locked from the reading of a change until its report, so that no older one follows a newer one.
    sinks: Mutex<Vec<Sink>>,
    stats: BanStats,
}

impl ClusterBans {
    pub fn new(handle: Handle) -> ClusterBans {
        ClusterBans { handle, shared: Arc::default() }
    }

    /// Sets the networks that are never banned: trunks and the allow list. Must be called at the
    /// start and with each new configuration.
    pub fn set_trusted(&self, nets: Vec<Cidr>) {
        *self.shared.trusted.write() = Networks::new(nets);
        self.reload();
    }

    /// Bans `net` on every node; without `ttl` until the ban is lifted. Replaces a ban of the same
    /// network. The result is only reported through [`ClusterBans::on_applied`].
    ///
    /// # Errors
    /// [`BanRefused::Trusted`]: nothing was proposed.
    pub fn propose_ban(
        &self,
        net: Cidr,
        reason: &str,
        by: &str,
        ttl: Option<Duration>,
    ) -> Result<(), BanRefused> {
        if let Some(trusted) = self.trusted(&net) {
            self.shared.stats.trusted.fetch_add(1, Ordering::Relaxed);
            return Err(BanRefused::Trusted(trusted));
        }
        let value = encode(reason, by, ttl.is_none());
        let ttl = ttl.unwrap_or(FOREVER).min(FOREVER);
        self.submit(Command::put_ban(net.to_string().as_bytes(), ttl, value));
        Ok(())
    }

    /// Lifts a ban on every node.
    pub fn propose_unban(&self, net: Cidr) {
        self.submit(Command::delete_ban(net.to_string().as_bytes()));
    }

    fn submit(&self, command: Command) {
        let shared = Arc::clone(&self.shared);
        self.handle.submit(command, WITHIN, move |result| {
            let applied = result.is_ok_and(|committed| committed.outcome.is_applied());
            let counter = if applied { &shared.stats.written } else { &shared.stats.failed };
            counter.fetch_add(1, Ordering::Relaxed);
        });
    }

    /// All current bans, except those that would hit a trusted network.
    pub fn current(&self) -> Vec<ClusterBan> {
        self.handle.read(|tables| {
            let now_ms = tables.clock_ms();
            tables.bans().filter_map(|(key, row)| self.ban(key, row, now_ms)).collect()
        })
    }

    /// Calls `sink` with all current bans, then with every change. `sink` runs on the task that
    /// follows the log, so it must return at once, and must not call `set_trusted`.
    pub fn on_applied(&self, sink: impl Fn(&BanChange) + Send + Sync + 'static) {
        let mut sinks = self.shared.sinks.lock();
        sink(&BanChange::All(self.current()));
        sinks.push(Box::new(sink));
    }

    pub fn stats(&self) -> &BanStats {
        &self.shared.stats
    }

    pub(crate) fn applied(&self, key: &BanKey, added: bool) {
        self.notify(|| match added {
            true => self.handle.read(|tables| {
                self.ban(key, tables.ban(key)?, tables.clock_ms()).map(BanChange::Added)
            }),
            false => net_of(key).map(BanChange::Removed),
        });
    }

    pub(crate) fn reload(&self) {
        self.notify(|| Some(BanChange::All(self.current())));
    }

    fn notify(&self, read: impl FnOnce() -> Option<BanChange>) {
        let sinks = self.shared.sinks.lock();
        if let Some(change) = read() {
            sinks.iter().for_each(|sink| sink(&change));
        }
    }

    fn trusted(&self, net: &Cidr) -> Option<Cidr> {
        let trusted = self.shared.trusted.read();
        trusted.overlapping(net)
    }

    /// Decodes a row; `None` if it is unreadable or would hit a trusted network.
    fn ban(&self, key: &BanKey, row: &Row, now_ms: u64) -> Option<ClusterBan> {
        let net = net_of(key)?;
        if self.trusted(&net).is_some() {
            self.shared.stats.trusted.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        let said = wire::Ban::decode(&*row.value).ok()?;
        let left = Duration::from_millis(row.expires_ms.saturating_sub(now_ms));
        let left = (!said.endless).then_some(left);
        Some(ClusterBan { net, reason: said.reason, by: said.by, left })
    }
}

fn encode(reason: &str, by: &str, endless: bool) -> Bytes {
    let (reason, by) = (reason.to_owned(), by.to_owned());
    wire::Ban { version: 1, reason, by, endless }.encode_to_vec().into()
}

fn net_of(key: &BanKey) -> Option<Cidr> {
    std::str::from_utf8(key).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table_follower::TableFollower;
    use sbc_cluster::{Cluster, Config};
    use sbc_contract::ids::HintKey;
    use sbc_edge::shard::delivery::Delivery;
    use std::sync::mpsc::channel;

    fn net(text: &str) -> Cidr {
        text.parse().expect("a network")
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn proposed_bans_are_applied_except_for_trusted_networks() {
        let dir = tempfile::tempdir().expect("directory");
        let handle = Cluster::start(Config::new(dir.path(), "n1")).expect("starts");
        let bans = ClusterBans::new(handle.clone());
        bans.set_trusted(vec![net("192.0.2.0/28")]);
        let (sender, applied) = channel();
        bans.on_applied(move |change| drop(sender.send(change.clone())));
        let follow = TableFollower {
            handle: handle.clone(),
            bans: bans.clone(),
            delivery: Arc::new(Delivery::new(vec![])),
            names: Arc::default(),
            hints: HintKey::default(),
            stats: Arc::default(),
        };
        let task = tokio::spawn(follow.run());
        let next = || applied.recv_timeout(Duration::from_secs(60)).expect("a change");
        // `on_applied` and the start of `follow` each report all bans. No change can be missed
        // after that, but all bans may be reported again at any time.
        assert_eq!([next(), next()], [BanChange::All(vec![]), BanChange::All(vec![])]);
        let last_of_all = || {
            let reports = applied.try_iter().filter_map(|change| match change {
                BanChange::All(all) => Some(all.iter().map(|ban| ban.net).collect::<Vec<_>>()),
                BanChange::Added(_) | BanChange::Removed(_) => None,
            });
            reports.last()
        };
        let trusted = Err(BanRefused::Trusted(net("192.0.2.0/28")));
        assert_eq!(bans.propose_ban(net("192.0.2.7"), "flood", "pike", None), trusted);
        assert_eq!(bans.propose_ban(net("192.0.0.0/16"), "flood", "pike", None), trusted);
        bans.propose_ban(net("198.51.100.7"), "flood", "pike", Some(Duration::from_secs(60)))
            .expect("nobody trusts it");
        let added = std::iter::repeat_with(next)
            .find_map(|change| match change {
                BanChange::Added(ban) => Some(ban),
                BanChange::Removed(_) | BanChange::All(_) => None,
            })
            .expect("it is applied");
        assert_eq!((added.net, &*added.reason, &*added.by), (net("198.51.100.7"), "flood", "pike"));
        assert!(added.left.is_some_and(|left| left <= Duration::from_secs(60)));
        // Now trusted: the existing ban is no longer reported.
        bans.set_trusted(vec![net("198.51.100.0/24")]);
        assert_eq!(last_of_all(), Some(vec![]));
        bans.set_trusted(vec![]);
        assert_eq!(last_of_all(), Some(vec![added.net]));
        bans.propose_unban(added.net);
        let change = std::iter::repeat_with(next).find(|c| !matches!(c, BanChange::All(_)));
        assert_eq!(change, Some(BanChange::Removed(added.net)));
        task.abort();
        handle.stop();
    }
}
