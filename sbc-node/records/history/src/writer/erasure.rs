//! Erases the calls and events of a person from the files, one day at a time. The totals stay.

use prost::Message;
use rusqlite::{Connection, params};
use sbc_proto::admin::v1 as pb;
use sbc_record::CallRecord;

use super::{Writer, outbox};
use crate::day::{self, Day};
use crate::event::Event;
use crate::pack::Unpacker;
use crate::{Error, PersonalNumber, term};

/// Takes the place of the parts of an audit entry that may have the number.
const ERASED: &str = "(erased)";
/// The parts of an audited action that name nobody: `POST `, `v1` and `users`.
const FIXED_SEGMENTS: usize = 3;

/// An erasure under way. Give it to [`Writer::erase`] until it [is done](Erasure::is_done).
pub struct Erasure {
    number: PersonalNumber,
    calls: Vec<String>,
    is_dry_run: bool,
    /// The days that are left; `None` before the first step.
    days: Option<Vec<Day>>,
    /// The rows so far, and the files that may still have some.
    pub report: pb::NodeErasure,
}

impl Erasure {
    /// Erases the `calls` with these ids, and the events that have the `number`.
    pub fn new(number: PersonalNumber, calls: Vec<String>, is_dry_run: bool) -> Erasure {
        Erasure { number, calls, is_dry_run, days: None, report: pb::NodeErasure::default() }
    }

    pub fn is_done(&self) -> bool {
        self.days.as_ref().is_some_and(Vec::is_empty)
    }
}

/// The ids of the rows that one day has about a person.
#[derive(Default)]
struct Rows {
    calls: Vec<u64>,
    ladders: Vec<u64>,
    events: Vec<u64>,
    /// Audit entries stay, without their subject: an erasure must not hide who has done something.
    audit: Vec<(u64, pb::AuditEntry)>,
    /// An earlier erasure has deleted rows, but has not finished rewriting the file.
    has_remnants: bool,
}

impl Writer {
    /// Does the next step of an erasure, which may rewrite the file of one day.
    ///
    /// # Errors
    /// The directory cannot be read or written. The failure of one day is in the report instead.
    pub fn erase(&mut self, erasure: &mut Erasure) -> Result<(), Error> {
        let Some(days) = &mut erasure.days else {
            if !erasure.is_dry_run {
                self.erased.add(&erasure.calls)?;
            }
            erasure.days = Some(day::days(&self.settings.directory)?.into_iter().collect());
            return Ok(());
        };
        if let Some(day) = days.pop()
            && let Err(error) = self.erase_day(day, erasure)
        {
            let path = day.path(&self.settings.directory);
            erasure.report.problems.push(format!("{}: {error}", path.display()));
        }
        Ok(())
    }

    fn erase_day(&mut self, day: Day, erasure: &mut Erasure) -> Result<(), Error> {
        // Opening a file of a later release for writing would set it aside.
        let rows = match day.open_to_read(&self.settings.directory)? {
            Some(file) => Rows::find(&file, erasure)?,
            None => return Ok(()),
        };
        let events = rows.events.len() + rows.audit.len();
        erasure.report.calls += rows.calls.len() as u64;
        erasure.report.ladders += rows.ladders.len() as u64;
        erasure.report.events += events as u64;
        let is_clean = rows.calls.len() + rows.ladders.len() + events == 0 && !rows.has_remnants;
        if erasure.is_dry_run || is_clean {
            return Ok(());
        }
        self.files.write(day, |file| rows.delete(file))?;
        self.files.rewrite(day)?;
        let sql = "DELETE FROM state WHERE name = 'remnants'";
        self.files.write(day, |file| Ok(file.execute_batch(sql)?))
    }
}

impl Rows {
    fn find(file: &Connection, erasure: &Erasure) -> Result<Rows, Error> {
        let has_remnants =
            file.prepare("SELECT 1 FROM state WHERE name = 'remnants'")?.exists([])?;
        let mut rows = Rows { has_remnants, ..Rows::default() };
        let mut unpacker = Unpacker::new()?;
        let mut calls = file.prepare(
            "SELECT id, record FROM call
             WHERE id IN (SELECT call FROM term WHERE term = ? AND shape = 0)",
        )?;
        let mut ladders = file.prepare("SELECT id FROM ladder WHERE call = ?")?;
        for call in &erasure.calls {
            let candidates = calls.query_map([term::id(call)], |row| row.try_into())?;
            for candidate in candidates {
                let (id, packed): (u64, Vec<u8>) = candidate?;
                if CallRecord::parse(unpacker.text(&packed)?).is_some_and(|r| r.call == *call) {
                    rows.calls.push(id);
                }
            }
            for id in ladders.query_map([call], |row| row.get(0))? {
                rows.ladders.push(id?);
            }
        }
        let mut events = file.prepare("SELECT id, kind, body FROM event")?;
        for event in events.query_map([], |row| row.try_into())? {
            let (id, kind, body): (u64, u8, Vec<u8>) = event?;
            rows.check_event(&erasure.number, id, kind, &body)?;
        }
        Ok(rows)
    }

    fn check_event(
        &mut self,
        number: &PersonalNumber,
        id: u64,
        kind: u8,
        body: &[u8],
    ) -> Result<(), Error> {
        match kind {
            pb::RegistrationChange::KIND => {
                let change = pb::RegistrationChange::decode(body)?;
                if number.is(&change.aor) || number.is_in_uris(&change.contact) {
                    self.events.push(id);
                }
            }
            pb::AlarmEntry::KIND => {
                let alarm = pb::AlarmEntry::decode(body)?;
                if number.is_in_text(&alarm.subject) || number.is_in_text(&alarm.text) {
                    self.events.push(id);
                }
            }
            pb::AuditEntry::KIND => {
                let entry = pb::AuditEntry::decode(body)?;
                self.audit.extend(without_number(number, entry).map(|entry| (id, entry)));
            }
            _ => {}
        }
        Ok(())
    }

    fn delete(&self, file: &Connection) -> Result<(), Error> {
        for (sql, ids) in [
            // The calls stay in the totals, and must not be counted again.
            ("INSERT OR IGNORE INTO omitted SELECT value FROM json_each(?)", &self.calls),
            ("DELETE FROM call WHERE id IN (SELECT value FROM json_each(?))", &self.calls),
            ("DELETE FROM term WHERE call IN (SELECT value FROM json_each(?))", &self.calls),
            ("DELETE FROM ladder WHERE id IN (SELECT value FROM json_each(?))", &self.ladders),
            ("DELETE FROM event WHERE id IN (SELECT value FROM json_each(?))", &self.events),
        ] {
            file.execute(sql, [serde_json::json!(ids).to_string()])?;
        }
        for (id, entry) in &self.audit {
            file.execute(
                "UPDATE OR REPLACE event SET key = ?, words = ?, body = ? WHERE id = ?",
                params![entry.key(), entry.words().to_lowercase(), entry.encode_to_vec(), id],
            )?;
        }
        outbox::remove_deleted(file)?;
        file.execute("INSERT OR REPLACE INTO state VALUES ('remnants', 0, x'')", [])?;
        Ok(())
    }
}

/// An audit entry without the number; `None` if it does not have it.
fn without_number(number: &PersonalNumber, entry: pb::AuditEntry) -> Option<pb::AuditEntry> {
    // A subject is like `from=201 to=0301234567`, and an action may be `POST /v1/users/201`.
    let mut values = entry.subject.split(' ').filter_map(|word| word.split_once('='));
    let is_named = values.any(|(field, value)| names_a_party(field) && number.is(value))
        || entry.action.split('/').skip(FIXED_SEGMENTS).any(|segment| number.is(segment))
        || number.is_in_text(&entry.subject)
        || number.is_in_text(&entry.error);
    if !is_named {
        return None;
    }
    let segments = entry.action.split('/').map(|part| if number.is(part) { ERASED } else { part });
    let action = segments.collect::<Vec<_>>().join("/");
    let error = if entry.error.is_empty() { String::new() } else { ERASED.to_owned() };
    Some(pb::AuditEntry { action, subject: ERASED.to_owned(), error, ..entry })
}

/// Whether a field of an audit entry's subject may be a person. `ring_s=20` is not the extension 20.
fn names_a_party(field: &str) -> bool {
    matches!(field, "name" | "user" | "aor" | "from" | "to" | "party")
        || field.starts_with("forward")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_audit_entry_keeps_its_subject_unless_the_number_is_a_party() {
        let is_erased = |number: &str, action: &str, subject: &str| {
            let (action, subject) = (action.to_owned(), subject.to_owned());
            let entry = pb::AuditEntry { action, subject, ..Default::default() };
            without_number(&number.parse().unwrap(), entry).is_some()
        };
        assert!(is_erased("20", "users.set", "name=ada forward_busy=20"));
        assert!(is_erased("20", "POST /v1/users/20", ""));
        assert!(!is_erased("20", "users.set", "name=ada ring_s=20"));
        assert!(!is_erased("users", "POST /v1/users/20", ""));
    }
}
