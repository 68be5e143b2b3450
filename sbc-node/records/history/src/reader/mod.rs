//! Answers requests from the files of this node.

mod call;
mod events;
mod person;
mod sample;
mod search;
mod totals;

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use rusqlite::Connection;
use sbc_proto::admin::v1 as pb;

use crate::Error;
use crate::day::{self, Day, END_OF_TIME_MS};
use crate::pack::Unpacker;
use crate::record::Record;
use crate::view::TenantView;

pub use person::PersonalCalls;

/// SQLite looks at the clock after this many of its instructions.
const INSTRUCTIONS_PER_CHECK: i32 = 10_000;

/// Damage that a reader has met.
pub(crate) struct Damage {
    pub(crate) inode: u64,
    pub(crate) error: Error,
}

/// Answers `local` requests. It opens the files for each request.
///
/// An unreadable file and a passed deadline are not errors: the reply has what was found, and its
/// `coverage` says what it lacks.
#[derive(Clone)]
pub struct Reader {
    directory: PathBuf,
    damaged: Arc<Mutex<BTreeMap<Day, Damage>>>,
    tenant: Option<TenantView>,
}

impl Reader {
    pub fn new(directory: PathBuf) -> Reader {
        Reader { directory, damaged: Arc::default(), tenant: None }
    }

    /// A reader whose [`Reader::search`] and [`Reader::registrations`] find only what a tenant sees. Its
    /// other answers are not confined.
    #[must_use]
    pub fn for_tenant(self, tenant: Option<TenantView>) -> Reader {
        Reader { tenant, ..self }
    }

    pub(crate) fn take_damaged(&self) -> BTreeMap<Day, Damage> {
        std::mem::take(&mut self.damaged.lock())
    }

    /// Visits the files of a period, the latest first, until `visit` breaks or the time is over.
    fn each_day(
        &self,
        period: &Range<u64>,
        deadline: Instant,
        mut visit: impl FnMut(Day, &Connection) -> Result<ControlFlow<()>, Error>,
    ) -> Result<pb::Coverage, Error> {
        let mut coverage = pb::Coverage::default();
        for day in day::days(&self.directory)?.into_iter().rev() {
            if day.start_ms() >= period.end || day.end_ms() <= period.start {
                continue;
            }
            let inode = day.inode(&self.directory);
            let visited = self.open(day, deadline).and_then(|file| match file {
                Some(file) => visit(day, &file),
                None => Ok(ControlFlow::Continue(())),
            });
            match visited {
                Ok(ControlFlow::Continue(())) => {}
                Ok(ControlFlow::Break(())) => break,
                Err(Error::Deadline) => {
                    coverage.covered_from_ms = day.end_ms().min(period.end);
                    break;
                }
                Err(error @ Error::Request(_)) => return Err(error),
                Err(error) => {
                    coverage
                        .problems
                        .push(format!("{}: {error}", day.path(&self.directory).display()));
                    if let (Error::Damaged(_), Some(inode)) = (&error, inode) {
                        let mut damaged = self.damaged.lock();
                        damaged.insert(day, Damage { inode, error });
                    }
                }
            }
        }
        Ok(coverage)
    }

    fn open(&self, day: Day, deadline: Instant) -> Result<Option<Connection>, Error> {
        let is_late = move || Instant::now() >= deadline;
        if is_late() {
            return Err(Error::Deadline);
        }
        let Some(mut file) = day.open_to_read(&self.directory)? else { return Ok(None) };
        file.progress_handler(INSTRUCTIONS_PER_CHECK, Some(is_late))?;
        // All statements see the same state, and share one lock.
        file.execute_batch("BEGIN")?;
        Ok(Some(file))
    }
}

/// The period of a request, in which 0 leaves an end open.
fn period(from_ms: u64, to_ms: u64) -> Range<u64> {
    let to_ms = if to_ms == 0 { END_OF_TIME_MS } else { to_ms.min(END_OF_TIME_MS) };
    from_ms.min(to_ms)..to_ms
}

/// Reads what `read` wants from the record with a row id.
fn with_record<T>(
    file: &Connection,
    unpacker: &mut Unpacker,
    id: u64,
    read: impl FnOnce(&Record<'_>) -> T,
) -> Result<T, Error> {
    let mut find = file.prepare_cached("SELECT record FROM call WHERE id = ?")?;
    let packed: Vec<u8> = find.query_row([id], |row| row.get(0))?;
    match Record::parse(unpacker.unpack(&packed)?) {
        Some(record) => Ok(read(&record)),
        None => Err(Error::Damaged("a call is not a record".to_owned())),
    }
}

/// The row ids of the last calls that have a linking term.
fn last_with_term(
    file: &Connection,
    term: &str,
    ids: &Range<u64>,
    limit: usize,
) -> Result<Vec<u64>, Error> {
    let mut find = file.prepare_cached(
        "SELECT call FROM term WHERE term = ? AND shape = 0 AND call >= ? AND call < ?
         ORDER BY call DESC LIMIT ?",
    )?;
    let found = find.query_map((term, ids.start, ids.end, limit), |row| row.get(0))?;
    Ok(found.collect::<Result<_, _>>()?)
}
