//! Notes on disk of answered calls that have not ended. After a crash of the process, the next one
//! writes their records, with cause `crash`. In a cluster, another node takes such calls over and
//! writes their records.
//!
//! The journal is `FILE.answered` beside the file of records. A note is `ANSWERED RECORD`, with the
//! record as it would be written at the answer.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use hashbrown::HashSet;
use sbc_contract::call_id::CallId;
use sbc_contract::{Cdr, billable_s};
use sbc_files::time::Utc;

use crate::{journal, json};

/// The number of bytes of the newest CDRs that are searched for calls written just before a crash.
const RECENT_BYTES: u64 = 1 << 20;
/// The text before the call's id in a record.
const CALL: &str = "\"call\":\"";

/// The journal beside a file of records.
pub(crate) fn path(records: &Path) -> PathBuf {
    let mut path = records.as_os_str().to_owned();
    path.push(".answered");
    path.into()
}

/// Appends the note of an answered call; `cdr` is its record as known so far.
pub(crate) fn note(out: &mut Vec<u8>, cdr: &Cdr, node: &str, objects: Option<&str>) {
    let answered_ms = cdr.answered_ms.unwrap_or(cdr.ended_ms);
    // Writing to a vector cannot fail.
    let _ = write!(out, "{answered_ms} ");
    json::write(out, cdr, node, objects);
}

/// The time of the answer in Unix milliseconds, and the record.
fn read_note(rest: &[u8]) -> Option<(u64, String)> {
    let (answered_ms, record) = str::from_utf8(rest).ok()?.strip_prefix(' ')?.split_once(' ')?;
    Some((answered_ms.parse().ok()?, record.to_owned()))
}

/// The record of a note, for a call that has lasted so long; `None` if it is torn.
pub(crate) fn with_end(record: &str, answered_ms: u64, duration_ms: u64) -> Option<String> {
    let mut record: serde_json::Value = serde_json::from_str(record).ok()?;
    let map = record.as_object_mut()?;
    map.insert("ended".to_owned(), Utc(answered_ms.saturating_add(duration_ms)).to_string().into());
    map.insert("duration_ms".to_owned(), duration_ms.into());
    map.insert("billable_s".to_owned(), billable_s(duration_ms).into());
    Some(record.to_string())
}

/// The records of the calls that were up when the process ended, one a line. The time of the file
/// counts as their end: the writer renews it while calls are up.
pub(crate) fn recover(records: &Path) -> io::Result<Vec<u8>> {
    let path = path(records);
    let mut up = Vec::new();
    let mut ended = HashSet::new();
    journal::read(&path, |sign, call, rest| match (sign, rest) {
        (b'+', _) => up.extend(read_note(rest).map(|note| (call, note))),
        (b'-', []) => _ = ended.insert(call),
        _ => {}
    })?;
    up.retain(|(id, _)| !ended.contains(id));
    if up.is_empty() {
        return Ok(Vec::new());
    }
    let noted = path.metadata()?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    let noted_ms = u64::try_from(noted.as_millis()).unwrap_or(u64::MAX);
    let recorded = recent_records(records)?;
    let mut lines = Vec::new();
    for (id, (answered_ms, record)) in up {
        // A crash may have cut off the last line. Its call is treated as not answered.
        if !recorded.contains(&id)
            && let Some(record) =
                with_end(&record, answered_ms, noted_ms.saturating_sub(answered_ms))
        {
            lines.extend_from_slice(record.as_bytes());
            lines.push(b'\n');
        }
    }
    let calls = lines.iter().filter(|b| **b == b'\n').count();
    tracing::warn!(calls, "the previous process ended during calls: writing their records now");
    Ok(lines)
}

/// The calls in the last part of the file of records, of which [`RECENT_BYTES`] are read.
fn recent_records(records: &Path) -> io::Result<HashSet<CallId>> {
    let mut file = match File::open(records) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(HashSet::new()),
        Err(error) => return Err(error),
    };
    let len = file.metadata()?.len();
    file.seek(SeekFrom::Start(len.saturating_sub(RECENT_BYTES)))?;
    let mut text = Vec::new();
    file.read_to_end(&mut text)?;
    let text = String::from_utf8_lossy(&text);
    let ids = text.split(CALL).skip(1).filter_map(|rest| rest.get(..16)?.parse().ok());
    Ok(ids.collect())
}

#[cfg(test)]
mod tests {
    use std::fs::{self, OpenOptions};
    use std::time::Duration;

    use super::*;
    use crate::journal::Journal;
    use crate::tests::{answer, calls};
    use crate::writer::{Settings, Writer};

    #[test]
    fn an_answered_call_without_a_record_gets_one_record() {
        let dir = tempfile::tempdir().unwrap();
        let records = dir.path().join("cdr.jsonl");
        assert!(recover(&records).unwrap().is_empty());
        let mut unfinished = Journal::create(path(&records)).unwrap();
        for id in 1..=4 {
            answer(&mut unfinished, id);
        }
        unfinished.remove(CallId(2));
        unfinished.remove(CallId(9));
        unfinished.flush().unwrap();
        drop(unfinished);
        // A record that was written, whose end was not noted; and half a line at the end.
        fs::write(&records, "{\"call\":\"0000000000000003\"}\n").unwrap();
        let notes = dir.path().join("cdr.jsonl.answered");
        let half = b"+0000000000000005 1000 {\"call\":";
        OpenOptions::new().append(true).open(&notes).unwrap().write_all(half).unwrap();
        assert_eq!(calls(&recover(&records).unwrap()), ["1", "4"]);
        Journal::create(path(&records)).unwrap();
        assert!(recover(&records).unwrap().is_empty());
    }

    #[test]
    fn the_stored_format_is_written_and_read() {
        let dir = tempfile::tempdir().unwrap();
        let records = dir.path().join("cdr.jsonl");
        let notes = dir.path().join("cdr.jsonl.answered");
        let settings = Settings { path: Some(records.clone()), ..Settings::default() };
        let (sink, mut writer) = Writer::open(settings.clone(), "n1").unwrap();
        let call = crate::tests::cdr(0xab);
        sink.answered(&call);
        writer.step();
        sink.push(&call);
        writer.step();
        let record = String::from_utf8(sink.line(&call)).unwrap();
        let written = format!("+00000000000000ab 2000 {record}-00000000000000ab\n");
        assert_eq!(fs::read_to_string(&notes).unwrap(), written);

        let stored = "+0000000000000001 1000 {\"call\":\"0000000000000001\"}\n\
                      +0000000000000002 2000 {\"call\":\"0000000000000002\"}\n\
                      -0000000000000001\n";
        fs::write(&notes, stored).unwrap();
        fs::File::open(&notes).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(5)).unwrap();
        fs::remove_file(&records).unwrap();
        Writer::open(settings, "n1").unwrap();
        let found: serde_json::Value = serde_json::from_slice(&fs::read(records).unwrap()).unwrap();
        let expected = serde_json::json!({
            "call": "0000000000000002",
            "ended": "1970-01-01T00:00:05.000Z",
            "duration_ms": 3_000,
            "billable_s": 3,
        });
        assert_eq!(found, expected);
        assert_eq!(fs::read(&notes).unwrap(), b"");
    }
}
