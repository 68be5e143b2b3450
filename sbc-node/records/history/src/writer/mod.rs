//! Fills the history, keeps it within its limits, and hands out copies for another node.

mod batch;
mod erased;
mod erasure;
mod files;
mod outbox;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use prost::Message;
use rusqlite::{Connection, OptionalExtension, params};
use sbc_proto::admin::v1 as pb;

use crate::day::{self, Day};
use crate::event::Event;
use crate::pack::Packer;
use crate::record::Record;
use crate::totals::STEPS_MS;
use crate::{Error, Reader};
use batch::{Batch, Tally};
use erased::ErasedCalls;
pub use erasure::Erasure;
use files::Files;

/// CDRs are written roughly in the order of their end times. A larger step back resets [`Pace`].
const DISORDER_S: u64 = 5;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub directory: PathBuf,
    /// The name of this node, under which its calls are counted.
    pub node: String,
    /// Whole days that are kept before today.
    pub days: u32,
    /// Above this size the oldest days are removed.
    pub max_bytes: u64,
    /// Calls a second above which those without trouble are only counted; 0 for no limit.
    pub rate: u32,
    /// Whether [`Writer::outgoing`] is used.
    pub copies: bool,
}

/// The numbers of CDRs by their result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Added {
    pub stored: u64,
    /// Only counted, because of the rate or the size.
    pub omitted: u64,
    /// Known already, or erased.
    pub repeated: u64,
    /// Not of the days that are kept.
    pub skipped: u64,
}

/// The treatment of a CDR that is new to its day. Each one is counted in the totals.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Treatment {
    Stored,
    /// Not stored, because of the rate or the size.
    Omitted,
    /// Not stored, because an operator has erased the call.
    Erased,
}

/// Rows for another node.
#[derive(Debug)]
pub struct Outgoing {
    pub copy: pb::HistoryCopy,
    /// For [`Writer::confirm`].
    pub receipt: Receipt,
}

/// Names the rows of an [`Outgoing`].
#[derive(Clone, Copy, Debug)]
pub struct Receipt {
    day: Day,
    serial: u64,
    generation: u64,
}

/// The position up to which the CDRs have been read.
struct Position {
    /// Grows with each position, so that the last one can be found among the files.
    serial: u64,
    value: Vec<u8>,
    /// The file that has it.
    day: Day,
}

/// Counts the calls that ended in the same second. It uses the time in the CDR, not the clock, so
/// that catching up on a backlog omits no additional calls.
#[derive(Clone, Copy, Default)]
struct Pace {
    second: u64,
    calls: u32,
}

impl Pace {
    fn admits(&mut self, ended_ms: u64, rate: u32) -> bool {
        let second = ended_ms / 1_000;
        if second > self.second || second + DISORDER_S < self.second {
            *self = Pace { second, calls: 0 };
        }
        self.calls = self.calls.saturating_add(1);
        rate == 0 || self.calls <= rate
    }
}

/// The only writer of a directory.
///
/// After an error, the same call may be made again: nothing is stored or counted twice.
pub struct Writer {
    settings: Settings,
    files: Files,
    erased: ErasedCalls,
    packer: Packer,
    reader: Reader,
    position: Option<Position>,
    pace: Pace,
    /// Days before this one were removed for their size.
    first_day: Day,
    /// The days whose outbox may have rows.
    unsent: BTreeSet<Day>,
}

impl Writer {
    /// # Errors
    /// The directory cannot be made or read.
    pub fn open(settings: Settings, now_ms: u64) -> Result<Writer, Error> {
        // The parties of calls are personal data.
        DirBuilder::new().recursive(true).mode(0o750).create(&settings.directory)?;
        let mut writer = Writer {
            files: Files::new(settings.directory.clone()),
            erased: ErasedCalls::open(&settings.directory)?,
            packer: Packer::new()?,
            reader: Reader::new(settings.directory.clone()),
            position: None,
            pace: Pace::default(),
            first_day: Day(0),
            unsent: day::days(&settings.directory)?,
            settings,
        };
        for day in writer.unsent.clone() {
            match writer.stored_position(day) {
                Ok(position) => {
                    let known = writer.position.take().into_iter().chain(position);
                    writer.position = known.max_by_key(|position| position.serial);
                }
                Err(error @ Error::Damaged(_)) => writer.files.set_aside(day, &error)?,
                // Keep the file for the later release, unless this release has to write that day.
                Err(Error::LaterFormat(_)) => drop(writer.unsent.remove(&day)),
                Err(error) => return Err(error),
            }
        }
        writer.maintain(now_ms)?;
        Ok(writer)
    }

    fn stored_position(&self, day: Day) -> Result<Option<Position>, Error> {
        let Some(file) = day.open_to_read(&self.settings.directory)? else { return Ok(None) };
        let sql = "SELECT serial, value FROM state WHERE name = 'position'";
        let position = file.query_row(sql, [], |row| {
            Ok(Position { serial: row.get(0)?, value: row.get(1)?, day })
        });
        Ok(position.optional()?)
    }

    /// A reader whose reports of damage [`Writer::maintain`] acts on.
    pub fn reader(&self) -> Reader {
        self.reader.clone()
    }

    /// The position of the last [`Writer::add_records`] that succeeded, also in an earlier process.
    pub fn position(&self) -> Option<&[u8]> {
        self.position.as_ref().map(|position| position.value.as_slice())
    }

    /// The size of all files at the last [`Writer::maintain`].
    pub fn bytes(&self) -> u64 {
        self.files.bytes
    }

    /// Whether today alone takes more room than is allowed.
    fn is_too_large(&self) -> bool {
        self.files.bytes > self.settings.max_bytes
    }

    fn oldest_day(&self, now_ms: u64) -> Day {
        Day(Day::of(now_ms).0.saturating_sub(self.settings.days.into()))
    }

    /// The day of a time, if it is kept. Tomorrow is, because the clocks of nodes differ.
    fn kept_day(&self, at_ms: u64, now_ms: u64) -> Option<Day> {
        let day = Day::of(at_ms);
        let first = self.oldest_day(now_ms).max(self.first_day.min(Day::of(now_ms)));
        (first <= day && day.0 <= Day::of(now_ms).0 + 1).then_some(day)
    }

    /// Stores and counts the CDRs of this node, and notes how far they have been read.
    ///
    /// # Errors
    /// A file cannot be written. The position then stays as it was.
    pub fn add_records(
        &mut self,
        now_ms: u64,
        records: &[Record<'_>],
        position: &[u8],
    ) -> Result<Added, Error> {
        let mut added = Added::default();
        let mut by_day: BTreeMap<Day, Vec<(&Record<'_>, Treatment)>> = BTreeMap::new();
        let mut pace = self.pace;
        for record in records {
            if let Some(day) = self.kept_day(record.key.started_ms, now_ms) {
                let is_wanted =
                    pace.admits(record.ended_ms(), self.settings.rate) || record.had_trouble();
                let treatment = if self.erased.has(record.id()) {
                    Treatment::Erased
                } else if is_wanted && !self.is_too_large() {
                    Treatment::Stored
                } else {
                    Treatment::Omitted
                };
                by_day.entry(day).or_default().push((record, treatment));
            } else {
                added.skipped += 1;
            }
        }
        // Today's file is written last, with the position, so the position never runs ahead of the
        // rows.
        let today = Day::of(now_ms);
        let of_today = by_day.remove(&today).unwrap_or_default();
        let serial = self.position.as_ref().map_or(0, |position| position.serial + 1);
        let node = self.settings.node.clone();
        for (day, records) in by_day.into_iter().chain([(today, of_today)]) {
            added = self.write(day, self.settings.copies, |batch| {
                if day == today {
                    put_position(batch.file, serial, position)?;
                }
                put_records(batch, &node, &records, added)
            })?;
        }
        self.position = Some(Position { serial, value: position.to_vec(), day: today });
        self.pace = pace;
        Ok(added)
    }

    /// Stores ladders and events of this node. An alarm is added when it begins and when it ends.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn add(&mut self, now_ms: u64, rows: &pb::HistoryCopy) -> Result<(), Error> {
        self.put_rows(now_ms, rows, self.settings.copies)
    }

    /// Adds the load that this node had at a time: that of each trunk, and under `""` its own.
    /// Unlike the other methods, it counts twice if it is called twice.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn add_load(
        &mut self,
        at_ms: u64,
        trunks: &[(impl AsRef<str>, pb::LoadSums)],
    ) -> Result<(), Error> {
        let node = self.settings.node.clone();
        let rows = trunks.iter().map(|row| (at_ms, row));
        self.put_each(at_ms, rows, self.settings.copies, |batch, row| {
            batch.add_load(&node, at_ms, row.0.as_ref(), &row.1)
        })
    }

    /// Stores what another node has sent. It is not counted again, and not passed on.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn add_copy(&mut self, now_ms: u64, copy: &pb::HistoryCopy) -> Result<(), Error> {
        let has_room = !self.is_too_large();
        if has_room {
            let records = copy.records.iter().filter_map(|json| Record::parse(json.as_bytes()));
            let records = records.filter(|record| !self.erased.has(record.id()));
            let records: Vec<_> = records.map(|record| (record.key.started_ms, record)).collect();
            self.put_each(now_ms, records.into_iter(), false, |batch, record| {
                if batch.knows(record)? { Ok(()) } else { batch.put_call(record) }
            })?;
        }
        let node = self.settings.node.clone();
        let sums = copy.sums.iter();
        let sums = sums.filter(|part| STEPS_MS.contains(&part.step_ms) && part.node != node);
        let sums = sums.map(|part| (part.at_ms, part));
        self.put_each(now_ms, sums, false, |batch, part| batch.put_totals(part))?;
        self.put_rows(now_ms, copy, false)
    }

    fn put_rows(
        &mut self,
        now_ms: u64,
        rows: &pb::HistoryCopy,
        is_copied: bool,
    ) -> Result<(), Error> {
        self.put_events(now_ms, &rows.alarms, is_copied)?;
        self.put_events(now_ms, &rows.audit, is_copied)?;
        // Peers control the number of registrations and ladders, so these are dropped when space is
        // short.
        if self.is_too_large() {
            return Ok(());
        }
        self.put_events(now_ms, &rows.registrations, is_copied)?;
        let mut ladders: Vec<&pb::StoredLadder> = rows.ladders.iter().collect();
        ladders.retain(|ladder| !self.erased.has(&ladder.call));
        let ladders = ladders.into_iter();
        let ladders = ladders.filter_map(|ladder| Some((ladder.events.first()?.at_ms, ladder)));
        self.put_each(now_ms, ladders, is_copied, |batch, ladder| batch.put_ladder(ladder))
    }

    fn put_events<E: Event>(
        &mut self,
        now_ms: u64,
        events: &[E],
        is_copied: bool,
    ) -> Result<(), Error> {
        let events = events.iter().map(|event| (event.at_ms(), event));
        self.put_each(now_ms, events, is_copied, |batch, event| batch.put_event(*event))
    }

    /// Puts each row into the file of its time.
    fn put_each<T>(
        &mut self,
        now_ms: u64,
        rows: impl Iterator<Item = (u64, T)>,
        is_copied: bool,
        put: impl Fn(&mut Batch<'_>, &T) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut by_day: BTreeMap<Day, Vec<T>> = BTreeMap::new();
        for (at_ms, row) in rows {
            if let Some(day) = self.kept_day(at_ms, now_ms) {
                by_day.entry(day).or_default().push(row);
            }
        }
        for (day, rows) in by_day {
            self.write(day, is_copied, |batch| rows.iter().try_for_each(|row| put(batch, row)))?;
        }
        Ok(())
    }

    fn write<T>(
        &mut self,
        day: Day,
        is_copied: bool,
        mut work: impl FnMut(&mut Batch<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if is_copied {
            self.unsent.insert(day);
        }
        let packer = &mut self.packer;
        self.files.write(day, |file| work(&mut Batch::new(file, day, packer, is_copied)))
    }

    /// Ends the open alarms that no process is going to end: those that `is_orphan` chooses.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn end_open_alarms(
        &mut self,
        now_ms: u64,
        is_orphan: impl Fn(&pb::AlarmEntry) -> bool,
    ) -> Result<(), Error> {
        let mut alarms = Vec::new();
        for day in day::days(&self.settings.directory)? {
            // Searches report the files that cannot be read.
            alarms.extend(self.open_alarms(day).unwrap_or_default());
        }
        alarms.retain(is_orphan);
        for alarm in &mut alarms {
            alarm.ended_ms = now_ms;
        }
        self.put_events(now_ms, &alarms, self.settings.copies)
    }

    fn open_alarms(&self, day: Day) -> Result<Vec<pb::AlarmEntry>, Error> {
        let Some(file) = day.open_to_read(&self.settings.directory)? else { return Ok(Vec::new()) };
        let mut open = file.prepare("SELECT body FROM event WHERE kind = ? AND ended = 0")?;
        let bodies = open.query_map([pb::AlarmEntry::KIND], |row| row.get::<_, Vec<u8>>(0))?;
        bodies.map(|body| Ok(Message::decode(body?.as_slice())?)).collect()
    }

    /// Removes days by age and size, and sets aside the files that readers have found damaged.
    ///
    /// # Errors
    /// A file cannot be removed or renamed.
    pub fn maintain(&mut self, now_ms: u64) -> Result<(), Error> {
        for (day, damage) in self.reader.take_damaged() {
            // The writer may have met the damage itself, and begun a new file.
            if day.inode(&self.settings.directory) == Some(damage.inode) {
                self.files.set_aside(day, &damage.error)?;
            }
        }
        let today = Day::of(now_ms);
        let oldest = self.oldest_day(now_ms);
        let kept = self.files.trim(oldest, today, self.settings.max_bytes)?;
        if kept > oldest {
            self.first_day = kept;
        }
        let directory = &self.settings.directory;
        if let Some(position) = &mut self.position
            && !position.day.path(directory).exists()
        {
            self.files.write(today, |file| put_position(file, position.serial, &position.value))?;
            position.day = today;
        }
        Ok(())
    }

    /// Sentences for alarms. One about a damaged file stays until that file is deleted.
    pub fn problems(&self, now_ms: u64) -> Vec<String> {
        let mut problems = self.files.problems();
        if self.is_too_large() {
            let today = Day::of(now_ms);
            problems.push(format!(
                "history of {today} alone is larger than allowed: calls are only counted"
            ));
        }
        problems
    }

    /// The next rows for the node `holder`, the latest day first; less than 1 MiB. They come again
    /// until [`Writer::confirm`] gets their receipt.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn outgoing(&mut self, holder: &str) -> Result<Option<Outgoing>, Error> {
        while let Some(&day) = self.unsent.last() {
            if day.path(&self.settings.directory).exists() {
                let node = &self.settings.node;
                let first = self.files.write(day, |file| {
                    let has_rows = outbox::address_to(file, holder, node)?;
                    has_rows.then(|| outbox::first(file)).transpose()
                })?;
                if let Some((copy, serial)) = first {
                    let receipt = Receipt { day, serial, generation: self.files.generation };
                    return Ok(Some(Outgoing { copy, receipt }));
                }
            }
            self.unsent.remove(&day);
        }
        Ok(None)
    }

    /// Notes that the holder has stored a copy.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn confirm(&mut self, receipt: Receipt) -> Result<(), Error> {
        // The file may be another one by now. Sending rows twice does no harm.
        if receipt.generation != self.files.generation {
            return Ok(());
        }
        self.files.write(receipt.day, |file| outbox::remove_until(file, receipt.serial))
    }
}

fn put_position(file: &Connection, serial: u64, value: &[u8]) -> Result<(), Error> {
    let sql = "INSERT OR REPLACE INTO state VALUES ('position', ?, ?)";
    file.prepare_cached(sql)?.execute(params![serial, value])?;
    Ok(())
}

/// Counts the records that are new, and stores those of them that are wanted.
fn put_records(
    batch: &mut Batch<'_>,
    node: &str,
    records: &[(&Record<'_>, Treatment)],
    mut added: Added,
) -> Result<Added, Error> {
    let mut tally = Tally::default();
    for (record, treatment) in records {
        if batch.knows(record)? {
            added.repeated += 1;
            continue;
        }
        match treatment {
            Treatment::Stored => {
                batch.put_call(record)?;
                added.stored += 1;
            }
            Treatment::Omitted => {
                batch.omit(record)?;
                added.omitted += 1;
            }
            Treatment::Erased => {
                batch.omit(record)?;
                added.repeated += 1;
            }
        }
        tally.count(record, *treatment == Treatment::Omitted);
    }
    batch.add_totals(node, tally)?;
    Ok(added)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_797_847_300_000;

    fn limit_pages(writer: &mut Writer, pages: u32) {
        let pragma = format!("PRAGMA max_page_count = {pages}");
        writer.files.write(Day::of(NOW_MS), |file| Ok(file.execute_batch(&pragma)?)).unwrap();
    }

    #[test]
    fn on_a_full_disk_the_position_waits_and_nothing_is_lost() {
        let directory = tempfile::tempdir().unwrap();
        let settings = Settings {
            directory: directory.path().to_owned(),
            node: "sbc1".to_owned(),
            days: 30,
            max_bytes: u64::MAX,
            rate: 0,
            copies: false,
        };
        let mut writer = Writer::open(settings, NOW_MS).unwrap();
        let record = |n| format!(r#"{{"call":"{n}","started":"2026-12-21T10:00:00.000Z"}}"#);
        let lines: Vec<String> = (0..500).map(record).collect();
        let records = Record::parse_all(&lines);
        writer.add_records(NOW_MS, &records[..1], b"1").unwrap();

        // SQLite answers as it does for a full disk. The limit ends with the connection.
        limit_pages(&mut writer, 1);
        assert!(matches!(writer.add_records(NOW_MS, &records[1..], b"500"), Err(Error::Full)));
        assert_eq!(writer.position(), Some(&b"1"[..]));
        assert!(writer.problems(NOW_MS)[0].ends_with("the disk is full"));

        assert_eq!(writer.add_records(NOW_MS, &records[1..], b"500").unwrap().stored, 499);
        assert_eq!(writer.problems(NOW_MS), [""; 0]);
    }
}
