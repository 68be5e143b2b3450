//! Writes users' contacts to the bindings table, and has failed writes repeated.
//!
//! A failed write is not simply proposed again: the phone may have registered or unregistered since,
//! here or at another node. Once this node has a lease and has caught up, the user's shard writes
//! what it knows then.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use sbc_base::supervisor::supervised;
use sbc_cluster::{
    AorKey, Binding, Command, CommandResult, Committed, Handle, ProposeError, Rejection, Tables,
};
use sbc_contract::registrar::{AorRecord, Gone, contact_key};
use sbc_contract::{Input, StoreId};
use sbc_edge::shard::delivery::Delivery;
use tokio::sync::mpsc;

use super::{Names, aor_key, encode};
use crate::row_clock::RowClock;
use crate::stats::StoreStats;

/// The time that a write may take when no response waits for it.
const BACKGROUND: Duration = Duration::from_secs(5);
/// The interval at which failed writes are repeated. After a new lease the shards have this long to
/// learn what other nodes wrote.
const REPEAT_EVERY: Duration = Duration::from_millis(500);
/// The most users whose writes are repeated at a time. None are while as many proposals are pending.
const REPEAT_AT_ONCE: usize = 4_096;
/// The most users with failed writes. The contacts of further ones wait for their next refresh.
const FAILED_MAX: usize = 262_144;
/// The most failed deletions of one user. Further contacts stay until they expire.
const DELETIONS_MAX: usize = 64;

/// Writes the contacts of all shards.
pub(crate) struct BindingWriter {
    handle: Handle,
    delivery: Arc<Delivery>,
    names: Arc<Names>,
    stats: Arc<StoreStats>,
    failed: Mutex<BTreeMap<Box<str>, Failed>>,
    /// Wakes the task that repeats failed writes.
    failures: mpsc::Sender<()>,
    /// The number of the next write.
    writes: AtomicU64,
}

/// The failed writes of a user.
struct Failed {
    shard: usize,
    deletions: Vec<Deletion>,
}

#[derive(Clone, Copy)]
struct Deletion {
    gone: Gone,
    /// The log index of the row that was to be deleted.
    row: Option<u64>,
    /// The number of its write.
    write: u64,
}

impl Deletion {
    /// Whether a committed write has registered the contact again. The shard's own check is not
    /// enough: after a failure of the disk, its contacts no longer count as its own.
    fn is_undone_by(&self, write: &Write) -> bool {
        self.write < write.number && write.contacts.contains(&self.gone.contact)
    }
}

/// The commands of one record, until all of them are answered.
struct Write {
    number: u64,
    shard: usize,
    aor: Box<str>,
    /// The id by which the shard waits for the result.
    waiter: Option<StoreId>,
    /// The contacts that it registers.
    contacts: Vec<u64>,
    deletions: Vec<Deletion>,
    /// The number of commands without an answer, and the worst answer so far.
    progress: Mutex<(usize, WriteOutcome)>,
}

/// The result of a write, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WriteOutcome {
    Committed,
    /// Repeating it would not help, as with a full table.
    Refused,
    Failed,
}

impl WriteOutcome {
    fn of(result: Result<Committed, ProposeError>) -> WriteOutcome {
        match result.map(|committed| committed.outcome) {
            Ok(CommandResult::Done { .. } | CommandResult::Node(_)) => WriteOutcome::Committed,
            // A node is fenced until it is up again.
            Ok(CommandResult::Rejected(Rejection::Fenced)) | Err(_) => WriteOutcome::Failed,
            Ok(CommandResult::Rejected(_)) => WriteOutcome::Refused,
        }
    }
}

fn row(tables: &Tables, aor: AorKey, contact: u64) -> Option<&Binding> {
    tables.bindings(aor).find(|(key, _)| *key == contact).map(|(_, row)| row)
}

impl BindingWriter {
    /// Must be called inside a tokio runtime.
    pub(crate) fn start(
        handle: Handle,
        delivery: Arc<Delivery>,
        names: Arc<Names>,
        stats: Arc<StoreStats>,
    ) -> Arc<BindingWriter> {
        let (failed, writes) = (Mutex::default(), AtomicU64::default());
        let (failures, signals) = mpsc::channel(1);
        let writer =
            Arc::new(BindingWriter { handle, delivery, names, stats, failed, failures, writes });
        let repeating = repeat_failed(Arc::downgrade(&writer), signals);
        tokio::spawn(supervised("writes of bindings", repeating));
        writer
    }

    /// Writes the changed contacts of a user. With `wait`, the shard gets the result under `id`.
    pub(crate) fn write(
        self: &Arc<Self>,
        shard: usize,
        id: StoreId,
        wait: Option<Duration>,
        record: AorRecord,
    ) {
        let key = aor_key(&record.aor);
        let commands = self.commands(key, &record);
        let number = self.writes.fetch_add(1, Ordering::Relaxed);
        let contacts: Vec<u64> =
            record.bindings.iter().map(|it| contact_key(&it.contact)).collect();
        let write = Arc::new(Write {
            number,
            shard,
            waiter: wait.map(|_| id),
            deletions: self.deletions(key, number, &record.gone, &contacts),
            contacts,
            aor: record.aor,
            progress: Mutex::new((commands.len(), WriteOutcome::Committed)),
        });
        if commands.is_empty() {
            self.finish(&write, WriteOutcome::Committed);
        }
        for command in commands {
            // Without a majority, waiting is pointless.
            if !self.handle.lease_valid() {
                self.answered(&write, WriteOutcome::Failed);
                continue;
            }
            let writer = Arc::clone(self);
            let write = Arc::clone(&write);
            let done = move |result| writer.answered(&write, WriteOutcome::of(result));
            self.handle.submit(command, wait.unwrap_or(BACKGROUND), done);
        }
    }

    /// The deletions to offer to the shard if the write `number` fails.
    ///
    /// They include the contacts that have no row yet: a write that has timed out may still be committed, after the
    /// shard has dropped such a contact. The shard deletes none that it has.
    fn deletions(
        &self,
        key: AorKey,
        number: u64,
        gone: &[Gone],
        contacts: &[u64],
    ) -> Vec<Deletion> {
        self.handle.read(|tables| {
            let new = contacts.iter().filter(|contact| row(tables, key, **contact).is_none());
            let new = new.map(|contact| Gone { contact: *contact, own_only: true });
            let deletion = |gone: Gone| {
                let row = row(tables, key, gone.contact).map(Binding::index);
                Deletion { gone, row, write: number }
            };
            gone.iter().copied().chain(new).map(deletion).collect()
        })
    }

    fn commands(&self, key: AorKey, record: &AorRecord) -> Vec<Command> {
        let now_ms = self.handle.unix_ms();
        let clock = RowClock::of(&self.handle);
        let puts = record.bindings.iter().map(|contact| {
            let value = encode(&record.aor, contact, &self.names, clock);
            let ttl = Duration::from_millis(contact.good_until_ms.saturating_sub(now_ms));
            Command::put_binding(key, contact_key(&contact.contact), ttl, contact.flow_only, value)
        });
        let deletes = record.gone.iter().map(|gone| match gone.own_only {
            true => Command::delete_own_binding(key, gone.contact),
            false => Command::delete_binding(key, gone.contact),
        });
        puts.chain(deletes).collect()
    }

    /// Takes the result of one command.
    fn answered(&self, write: &Write, outcome: WriteOutcome) {
        let counter = match outcome {
            WriteOutcome::Committed => &self.stats.bindings,
            WriteOutcome::Refused | WriteOutcome::Failed => &self.stats.bindings_failed,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        let (left, worst) = {
            let mut progress = write.progress.lock();
            *progress = (progress.0 - 1, progress.1.max(outcome));
            *progress
        };
        if left == 0 {
            self.finish(write, worst);
        }
    }

    fn finish(&self, write: &Write, outcome: WriteOutcome) {
        let is_settled = match outcome {
            WriteOutcome::Committed => {
                if let Some(failed) = self.failed().get_mut(&write.aor) {
                    failed.deletions.retain(|deletion| !deletion.is_undone_by(write));
                }
                true
            }
            WriteOutcome::Refused => false,
            WriteOutcome::Failed => self.keep_failed(write),
        };
        if !is_settled {
            self.delivery.deliver(write.shard, Input::BindingsUnstored(write.aor.clone()));
        }
        let Some(id) = write.waiter else { return };
        let replicated = outcome == WriteOutcome::Committed;
        let result = if replicated || self.handle.lease_valid() {
            Input::Stored { id, replicated }
        } else {
            Input::StoredWithoutLease(id)
        };
        self.delivery.deliver(write.shard, result);
    }

    fn failed(&self) -> MutexGuard<'_, BTreeMap<Box<str>, Failed>> {
        self.failed.lock()
    }

    /// Notes a write that must be repeated; false if there are too many.
    fn keep_failed(&self, write: &Write) -> bool {
        let mut failed = self.failed();
        if failed.len() >= FAILED_MAX && !failed.contains_key(&write.aor) {
            return false;
        }
        let new = Failed { shard: write.shard, deletions: Vec::new() };
        let deletions = &mut failed.entry(write.aor.clone()).or_insert(new).deletions;
        let is_repeated = |contact| write.deletions.iter().any(|d| d.gone.contact == contact);
        deletions.retain(|earlier| !is_repeated(earlier.gone.contact));
        deletions.extend(&write.deletions);
        deletions.truncate(DELETIONS_MAX);
        // One signal that waits is enough.
        let _ = self.failures.try_send(());
        true
    }

    /// Asks the shards to write again, for some of the users with failed writes.
    fn repeat_some(&self) {
        let count = self.failed().len().min(REPEAT_AT_ONCE);
        if count == 0 || self.handle.status().core.pending >= REPEAT_AT_ONCE {
            return;
        }
        for _ in 0..count {
            let Some((aor, failed)) = self.failed().pop_first() else { return };
            let key = aor_key(&aor);
            let open = failed.deletions.iter().filter(|deletion| self.is_open(key, deletion));
            let gone = open.map(|deletion| deletion.gone).collect();
            self.delivery.deliver(failed.shard, Input::RewriteBindings { aor, gone });
        }
    }

    /// Whether the contact is still there, and has not registered at another node since.
    fn is_open(&self, key: AorKey, deletion: &Deletion) -> bool {
        let own = self.handle.id();
        self.handle.read(|tables| {
            row(tables, key, deletion.gone.contact)
                .is_some_and(|row| row.writer().0 == own || Some(row.index()) == deletion.row)
        })
    }
}

/// Runs as long as the writer exists.
async fn repeat_failed(writer: Weak<BindingWriter>, mut failures: mpsc::Receiver<()>) {
    while failures.recv().await.is_some() {
        let mut had_lease = false;
        while let Some(writer) = writer.upgrade().filter(|writer| !writer.failed().is_empty()) {
            let has_lease = writer.handle.lease_valid();
            if had_lease && has_lease {
                writer.repeat_some();
            }
            had_lease = has_lease;
            drop(writer);
            tokio::time::sleep(REPEAT_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use sbc_cluster::{Cluster, Config};

    use super::*;

    const AOR: &str = "alice@example.com";

    fn write(number: u64, contacts: &[u64], gone: &[u64]) -> Write {
        let deletion = |contact: &u64| Deletion {
            gone: Gone { contact: *contact, own_only: false },
            row: None,
            write: number,
        };
        Write {
            number,
            shard: 0,
            aor: AOR.into(),
            waiter: None,
            contacts: contacts.to_vec(),
            deletions: gone.iter().map(deletion).collect(),
            progress: Mutex::new((0, WriteOutcome::Committed)),
        }
    }

    #[tokio::test]
    async fn a_failed_deletion_is_dropped_when_its_contact_has_registered_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let handle = Cluster::start(Config::new(dir.path(), "n1")).expect("starts");
        let delivery = Arc::new(Delivery::new(Vec::new()));
        let writer = BindingWriter::start(handle.clone(), delivery, Arc::default(), Arc::default());
        writer.finish(&write(1, &[], &[7, 8, 9]), WriteOutcome::Failed);
        writer.finish(&write(0, &[7], &[]), WriteOutcome::Committed);
        writer.finish(&write(2, &[8], &[]), WriteOutcome::Committed);
        writer.finish(&write(3, &[9], &[]), WriteOutcome::Failed);
        let open: Vec<u64> =
            writer.failed()[AOR].deletions.iter().map(|it| it.gone.contact).collect();
        assert_eq!(open, [7, 9]);
        handle.stop();
    }

    #[tokio::test]
    async fn a_failed_write_of_a_new_contact_leaves_a_deletion_of_only_our_own_row() {
        let dir = tempfile::tempdir().expect("a directory");
        let handle = Cluster::start(Config::new(dir.path(), "n1")).expect("starts");
        let delivery = Arc::new(Delivery::new(Vec::new()));
        let writer = BindingWriter::start(handle.clone(), delivery, Arc::default(), Arc::default());
        let deletions = writer.deletions(aor_key(AOR), 1, &[], &[7]);
        writer.finish(&Write { deletions, ..write(1, &[7], &[]) }, WriteOutcome::Failed);
        let open = || writer.failed()[AOR].deletions.iter().map(|it| it.gone).collect::<Vec<_>>();
        assert_eq!(open(), [Gone { contact: 7, own_only: true }]);
        writer.finish(&write(2, &[7], &[]), WriteOutcome::Committed);
        assert_eq!(open(), []);
        handle.stop();
    }
}
