//! Applies transactions to the kernel: batching, and recovery from refused commits.
//!
//! `plan.rs` decides which elements there should be, and the backend writes the commits.
//!
//! A transaction contains the changes of one call and is applied completely or not at all. Many
//! transactions share a commit. If the kernel refuses a commit, it has applied nothing of it. The
//! applier then repairs the refused operation or removes its transaction, until the rest succeeds:
//!
//! | fault | what is done |
//! |---|---|
//! | `Missing` at a deletion | the element is already gone: skip the deletion, count it |
//! | `Exists` at an addition | delete the stale element in the same commit, count it |
//! | `NoSpace` | halve the commit, down to one transaction |
//! | `TableGone`, `Permission` | fail all remaining transactions; the caller rebuilds or gives up |
//! | others | fail the transaction, or halve the commit to find it |

use hashbrown::HashSet;
use smallvec::SmallVec;

use super::backend::{Backend, CommitError, Fault, Op};
use super::element::Counters;

/// The changes of one call, usually for both directions.
pub(crate) type Tx = SmallVec<Op, 4>;

/// The final counters of each operation in a transaction. Only deletions that found their element
/// have them.
pub(crate) type TxDone = SmallVec<Option<Counters>, 4>;

/// Maximum number of operations in a commit. More than a hundred bring no gain, and the replies to
/// two hundred deletions fit into the smallest default receive buffer.
const OPS_PER_COMMIT: usize = 200;

/// Number of repairs since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RepairCounts {
    /// Deletions that found no element.
    pub(crate) missing: u64,
    /// Additions that found a stale element with the same key.
    pub(crate) stale: u64,
    /// Commits that were split.
    pub(crate) split: u64,
}

/// Applies transactions to a backend.
#[derive(Default)]
pub(crate) struct Applier {
    pub(crate) repairs: RepairCounts,
}

/// The result of one commit.
enum Attempt {
    Done,
    /// The transaction at this index fails. Try the others again.
    Fail(usize, Fault),
    /// All transactions fail.
    FailAll(Fault),
    /// Try with fewer transactions.
    Split,
}

impl Applier {
    /// Applies the transactions in order, and returns one result for each.
    pub(crate) fn run(
        &mut self,
        backend: &mut dyn Backend,
        txs: &[Tx],
    ) -> Vec<Result<TxDone, Fault>> {
        let mut results = Vec::with_capacity(txs.len());
        let mut ops_max = OPS_PER_COMMIT;
        let mut dead = None;
        while let Some(rest) = txs.get(results.len()..).filter(|rest| !rest.is_empty()) {
            if let Some(fault) = dead {
                results.push(Err(fault));
                continue;
            }
            let batch = &rest[..fitting(rest, ops_max)];
            let mut done: Vec<Result<TxDone, Fault>> =
                batch.iter().map(|tx| Ok(smallvec::from_elem(None, tx.len()))).collect();
            match self.settle(backend, batch, &mut done) {
                Settled::Done => results.extend(done),
                Settled::Smaller => {
                    self.repairs.split += 1;
                    ops_max = (batch.iter().map(|tx| tx.len()).sum::<usize>() / 2).max(1);
                }
                Settled::Dead(fault) => dead = Some(fault),
            }
        }
        results
    }

    /// Commits a batch. Repairs or fails single operations until the rest succeeds.
    fn settle(
        &mut self,
        backend: &mut dyn Backend,
        batch: &[Tx],
        done: &mut [Result<TxDone, Fault>],
    ) -> Settled {
        let mut fixes = Fixes::default();
        loop {
            match self.attempt(backend, batch, done, &mut fixes) {
                None => {}
                Some(Attempt::Done) => return Settled::Done,
                Some(Attempt::Fail(tx, fault)) => done[tx] = Err(fault),
                Some(Attempt::FailAll(fault)) => return Settled::Dead(fault),
                Some(Attempt::Split) => return Settled::Smaller,
            }
        }
    }

    /// Tries one commit. `None` if an operation was repaired and the commit should be tried again.
    fn attempt(
        &mut self,
        backend: &mut dyn Backend,
        batch: &[Tx],
        done: &mut [Result<TxDone, Fault>],
        fixes: &mut Fixes,
    ) -> Option<Attempt> {
        let mut ops = Vec::new();
        // The transaction and index of each operation in the commit; `None` for an inserted
        // deletion.
        let mut positions = Vec::new();
        for (t, tx) in batch.iter().enumerate().filter(|(t, _)| done[*t].is_ok()) {
            for (o, op) in tx.iter().enumerate() {
                if fixes.gone.contains(&(t, o)) {
                    continue;
                }
                if let (Op::Add(element), true) = (op, fixes.stale.contains(&(t, o))) {
                    ops.push(Op::Delete(element.key));
                    positions.push(None);
                }
                ops.push(*op);
                positions.push(Some((t, o)));
            }
        }
        let mut counters = Vec::with_capacity(ops.len());
        let error = match backend.commit(&ops, &mut counters) {
            Ok(()) => {
                for (position, counted) in positions.iter().zip(counters) {
                    if let Some((t, o)) = position
                        && let Ok(tx_done) = &mut done[*t]
                    {
                        tx_done[*o] = counted;
                    }
                }
                return Some(Attempt::Done);
            }
            Err(error) => error,
        };
        let alone = (ops.len() == 1).then_some(0);
        let Some(at) = error.at.or(alone).and_then(|at| Some((*ops.get(at)?, *positions.get(at)?)))
        else {
            return Some(unlocated(error, done));
        };
        self.mend(error.fault, at, done, fixes)
    }

    fn mend(
        &mut self,
        fault: Fault,
        (op, position): (Op, Option<(usize, usize)>),
        done: &[Result<TxDone, Fault>],
        fixes: &mut Fixes,
    ) -> Option<Attempt> {
        let Some((t, o)) = position else {
            // The stale element has disappeared meanwhile, so check again.
            fixes.stale.clear();
            fixes.rounds += 1;
            return (fixes.rounds > 3).then_some(Attempt::Split);
        };
        match (fault, op) {
            (Fault::Missing, Op::Delete(_)) => {
                self.repairs.missing += 1;
                fixes.gone.insert((t, o));
                None
            }
            (Fault::Exists, Op::Add(_)) if fixes.stale.insert((t, o)) => {
                self.repairs.stale += 1;
                None
            }
            (Fault::TableGone | Fault::Permission, _) => Some(Attempt::FailAll(fault)),
            (Fault::NoSpace, _) if done.iter().filter(|d| d.is_ok()).count() > 1 => {
                Some(Attempt::Split)
            }
            _ => Some(Attempt::Fail(t, fault)),
        }
    }
}

enum Settled {
    Done,
    Smaller,
    Dead(Fault),
}

#[derive(Default)]
struct Fixes {
    /// Deletions to skip.
    gone: HashSet<(usize, usize)>,
    /// Additions that need a deletion of the same key first.
    stale: HashSet<(usize, usize)>,
    rounds: u32,
}

/// The number of transactions that fit into a commit of `ops_max` operations; at least one.
fn fitting(txs: &[Tx], ops_max: usize) -> usize {
    let mut ops = 0;
    let fits = |tx: &&Tx| {
        ops += tx.len();
        ops <= ops_max
    };
    txs.iter().take_while(fits).count().max(1)
}

/// Handles a refusal that does not name an operation.
fn unlocated(error: CommitError, done: &[Result<TxDone, Fault>]) -> Attempt {
    let mut living = done.iter().enumerate().filter(|(_, d)| d.is_ok()).map(|(t, _)| t);
    match (error.fault, living.next(), living.next()) {
        (Fault::TableGone | Fault::Permission, _, _) | (_, None, _) => {
            Attempt::FailAll(error.fault)
        }
        (fault, Some(only), None) => Attempt::Fail(only, fault),
        (_, Some(_), Some(_)) => Attempt::Split,
    }
}
