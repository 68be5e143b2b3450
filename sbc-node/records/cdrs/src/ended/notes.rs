//! The journal of CDRs that wait for the cluster, so that a restart does not lose them.
//!
//! A note is the record, or empty on a node that writes none. `!ID` follows if the end is final.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use sbc_contract::call_id::CallId;

use super::ledger::{Doubt, End};
use crate::journal::{self, Journal};

/// The file in the cluster's data directory.
const FILE: &str = "unsettled";

/// Also returns the notes of an earlier run.
pub(super) fn open(directory: &Path) -> io::Result<(Journal, Vec<End>)> {
    let path = directory.join(FILE);
    let mut ends = BTreeMap::new();
    journal::read(&path, |sign, call, rest| read(sign, call, rest, &mut ends))?;
    let journal = Journal::resume(path, ends.keys().copied().collect());
    Ok((journal, ends.into_values().collect()))
}

pub(super) fn add(journal: &mut Journal, end: &End) {
    journal.add(end.call, end.line.trim_ascii_end());
    if end.is_final {
        journal.mark(b'!', end.call);
    }
}

fn read(sign: u8, call: CallId, rest: &[u8], ends: &mut BTreeMap<CallId, End>) {
    match (sign, rest) {
        (b'+', [_, record @ ..]) => {
            let line = match serde_json::from_slice::<serde::de::IgnoredAny>(record) {
                Ok(_) => Bytes::from([record, b"\n"].concat()),
                Err(_) if record.is_empty() => Bytes::new(),
                Err(_) => return,
            };
            ends.insert(call, End { call, line, is_final: false, doubt: Doubt::Always });
        }
        (b'!', _) => _ = ends.entry(call).and_modify(|end| end.is_final = true),
        (b'-', _) => _ = ends.remove(&call),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;
    use std::io::Write;

    use super::*;

    fn end(id: u64) -> End {
        let line = format!("{{\"call\":{id}}}\n").into();
        End { call: CallId(id), line, is_final: id > 2, doubt: Doubt::Always }
    }

    fn append(directory: &Path, text: &str) {
        let file = OpenOptions::new().create(true).append(true).open(directory.join(FILE));
        file.unwrap().write_all(text.as_bytes()).unwrap();
    }

    #[test]
    fn notes_survive_a_restart_and_the_file_goes_with_the_last_one() {
        let dir = tempfile::tempdir().unwrap();
        let (mut notes, _) = open(dir.path()).unwrap();
        (1..=3).for_each(|id| add(&mut notes, &end(id)));
        notes.remove(CallId(2));
        notes.commit().unwrap();
        let (mut notes, ends) = open(dir.path()).unwrap();
        assert_eq!(ends, [end(1), end(3)]);
        notes.remove(CallId(1));
        notes.remove(CallId(3));
        notes.commit().unwrap();
        assert!(!dir.path().join(FILE).exists());
    }

    #[test]
    fn a_half_line_spoils_no_later_record() {
        let dir = tempfile::tempdir().unwrap();
        let (mut notes, _) = open(dir.path()).unwrap();
        // The second one ends with a closing brace.
        for (id, half) in [(4, " {\"ca"), (6, " {\"legs\":[{\"a\":1}"), (8, "")] {
            append(dir.path(), &format!("+{id:016x}{half}"));
            add(&mut notes, &end(id + 1));
            notes.commit().unwrap();
        }
        assert_eq!(open(dir.path()).unwrap().1, [end(5), end(7), end(9)]);
    }

    #[test]
    fn the_stored_format_is_written_and_read() {
        let dir = tempfile::tempdir().unwrap();
        let without_cdr = End { line: Bytes::new(), ..end(2) };
        let (mut notes, _) = open(dir.path()).unwrap();
        add(&mut notes, &end(1));
        add(&mut notes, &end(3));
        notes.commit().unwrap();
        add(&mut notes, &without_cdr);
        notes.remove(CallId(1));
        notes.commit().unwrap();
        let stored = "\n+0000000000000001 {\"call\":1}\n+0000000000000003 {\"call\":3}\n\
                      !0000000000000003\n\n+0000000000000002 \n-0000000000000001\n";
        assert_eq!(std::fs::read_to_string(dir.path().join(FILE)).unwrap(), stored);
        assert_eq!(open(dir.path()).unwrap().1, [without_cdr, end(3)]);
    }

    #[test]
    fn the_file_of_an_earlier_release_is_read() {
        let dir = tempfile::tempdir().unwrap();
        append(dir.path(), "\n+0000000000000001 {\"call\":1}\n?0000000000000001\n");
        assert_eq!(open(dir.path()).unwrap().1, [end(1)]);
    }
}
