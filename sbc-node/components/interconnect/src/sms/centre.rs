//! The state of one message centre on this node, and the names of its rows.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sbc_config::interconnect::CentreConfig;
use sbc_edge::shard::shards::Shards;
use sbc_files::time::{now_in_clock, offset_ms, unix_ms};
use sbc_stream::Tls;
use serde::Serialize;
use tokio::sync::{Notify, oneshot};

use crate::rows::Rows;

/// The time for which a row waits for the centre, its user or a receipt.
pub(super) const ROW_TTL: Duration = Duration::from_secs(3 * 24 * 3_600);
/// An older message is not submitted, and its sender learns that.
const SUBMIT_WITHIN_MS: u64 = 24 * 3_600_000;
/// A count of rows is used for this long. Each further row adds to it.
const COUNT_FOR: Duration = Duration::from_secs(1);

/// A kind of row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Folder {
    Outgoing,
    Incoming,
    /// Long messages that lack parts.
    Parts,
    /// Messages that wait for their receipt.
    Submitted,
    /// Messages that have had it lately.
    Closed,
    /// Long messages of which only some parts have had it.
    Tallies,
    /// Receipts of the centre that fit several messages.
    Unmatched,
    /// Receipts on their way to the sender. They are apart from [`Folder::Incoming`], which a holder of an
    /// earlier release routes by number.
    Receipts,
}

impl Folder {
    fn rows_max(self) -> usize {
        match self {
            Folder::Submitted | Folder::Closed | Folder::Tallies => 100_000,
            Folder::Outgoing | Folder::Incoming | Folder::Parts | Folder::Receipts => 10_000,
            Folder::Unmatched => 1_000,
        }
    }
}

/// The fate of a message, for the metrics.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fate {
    Submitted,
    Delivered,
    Failed,
    Received,
    Dropped,
}

pub(super) struct Centre {
    pub(super) config: CentreConfig,
    pub(super) tls: Option<Tls>,
    pub(super) rows: Arc<Rows>,
    pub(super) shards: Arc<Shards>,
    /// This node has added a message.
    pub(super) has_news: Notify,
    /// The gateway's requests that wait for their status, by Call-ID.
    pub(super) requests: Mutex<HashMap<String, oneshot::Sender<u16>>>,
    /// The reason why this node has lost the bind or has not got it.
    pub(super) fault: Mutex<Option<String>>,
    /// Held while the state of a submitted text changes, so that it is reported once.
    pub(super) reporting: tokio::sync::Mutex<()>,
    /// By [`Fate`].
    pub(super) fates: [AtomicU64; 5],
    counts: Mutex<HashMap<Folder, (usize, Instant)>>,
    added: AtomicU64,
}

impl Centre {
    pub(super) fn new(
        config: &CentreConfig,
        rows: Arc<Rows>,
        shards: Arc<Shards>,
    ) -> anyhow::Result<Centre> {
        let tls = || anyhow::Ok(Tls::new(sbc_files::tls::authorities(config.ca.as_deref())?)?);
        Ok(Centre {
            tls: config.has_tls.then(tls).transpose()?,
            config: config.clone(),
            rows,
            shards,
            has_news: Notify::new(),
            requests: Mutex::default(),
            fault: Mutex::default(),
            reporting: tokio::sync::Mutex::default(),
            fates: Default::default(),
            counts: Mutex::default(),
            added: AtomicU64::new(0),
        })
    }

    /// The beginning of the names in a folder. The gateway's address stands for its trunk.
    pub(super) fn path(&self, folder: Folder) -> String {
        let kind = match folder {
            Folder::Outgoing => "out",
            Folder::Incoming => "in",
            Folder::Parts => "parts",
            Folder::Submitted => "submitted",
            Folder::Closed => "closed",
            Folder::Tallies => "tallies",
            Folder::Unmatched => "unmatched",
            Folder::Receipts => "receipts",
        };
        format!("sms/{kind}/{}/", self.config.peer.ip())
    }

    pub(super) fn bind_row(&self) -> String {
        format!("sms/bind/{}", self.config.peer.ip())
    }

    pub(super) fn bases_row(&self) -> String {
        format!("sms/bases/{}", self.config.peer.ip())
    }

    pub(super) fn count(&self, fate: Fate) {
        if let Some(count) = self.fates.get(fate as usize) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes the room for a further row; `false` if the folder is full.
    pub(super) fn take_room(&self, folder: Folder) -> bool {
        let mut counts = self.counts.lock();
        let known = counts.get(&folder).copied().filter(|(_, at)| at.elapsed() < COUNT_FOR);
        let (count, at) =
            known.unwrap_or_else(|| (self.rows.count(&self.path(folder)), Instant::now()));
        counts.insert(folder, (count + 1, at));
        count < folder.rows_max()
    }

    /// The name for a new message. Names sort by time, and end with the recipient, whose messages keep
    /// their order. If the clock's offset is known, it follows the node's id, after an `@`.
    pub(super) fn next_name(&self, folder: Folder, to: &str) -> String {
        let serial = self.added.fetch_add(1, Ordering::Relaxed) % 1_000_000;
        let clock = offset_ms().map(|offset_ms| format!("@{offset_ms}")).unwrap_or_default();
        let node = self.rows.node();
        format!("{}{:013}-{serial:06}-{node}{clock} {to}", self.path(folder), unix_ms())
    }

    /// Whether the outgoing message of this name has waited too long.
    pub(super) fn is_overdue(&self, name: &str) -> bool {
        let rest = name.strip_prefix(&self.path(Folder::Outgoing));
        let Some((added_ms, offset_ms)) = rest.and_then(time_in_name) else { return false };
        now_in_clock(offset_ms) > added_ms + SUBMIT_WITHIN_MS
    }

    /// Adds a message; `false` if the folder is full or the cluster has not confirmed it.
    pub(super) async fn add(&self, folder: Folder, name: &str, message: &impl Serialize) -> bool {
        let is_added = self.take_room(folder) && self.rows.put(name, message, ROW_TTL).await;
        self.has_news.notify_waiters();
        is_added
    }
}

/// The time in the name of a message, and the offset of its clock.
fn time_in_name(name: &str) -> Option<(u64, Option<i64>)> {
    let stem = name.split(' ').next()?;
    let offset_ms = stem.split_once('@').and_then(|(_, offset)| offset.parse().ok());
    Some((stem.split('-').next()?.parse().ok()?, offset_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_of_an_earlier_release_has_a_time_without_an_offset() {
        assert_eq!(time_in_name("0000000009000-000001-2 +49301"), Some((9_000, None)));
        assert_eq!(time_in_name("0000000009000-000001-2@-70 +49301"), Some((9_000, Some(-70))));
    }
}
