//! The files of CDRs on disk: the one being written, and older ones that were rotated.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use serde_json::Value;

/// The files that were rotated away from `file`, the oldest first.
///
/// # Errors
/// If the folder cannot be read.
pub fn rotated(file: &Path) -> io::Result<Vec<PathBuf>> {
    let (Some(name), Some(folder)) = (file.file_name(), file.parent()) else { return Ok(vec![]) };
    // Their names end in a time. `FILE.answered` is not a file of records.
    let prefix = format!("{}.2", name.to_string_lossy());
    let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
    let mut all: Vec<PathBuf> = fs::read_dir(folder)?
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
        .map(|entry| entry.path())
        .collect();
    // Several files of one second have numbers, which do not sort as text.
    let written = |path: &PathBuf| fs::metadata(path).and_then(|data| data.modified()).ok();
    all.sort_by_cached_key(|path| (written(path), path.clone()));
    Ok(all)
}

/// The record of a call, by its id or by the Call-ID of a leg. Searches `file`, then those that
/// were rotated away from it, the latest first.
///
/// # Errors
/// If a file cannot be read.
pub fn find(id: &str, file: &Path) -> io::Result<Option<Value>> {
    if let Some(record) = find_in(id, file)? {
        return Ok(Some(record));
    }
    for older in rotated(file)?.iter().rev() {
        match find_in(id, older) {
            Ok(None) => {}
            // It was deleted in the meantime.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            found => return found,
        }
    }
    Ok(None)
}

/// The record of a call in one file.
///
/// # Errors
/// If the file cannot be read.
pub fn find_in(id: &str, file: &Path) -> io::Result<Option<Value>> {
    // Search for the id in its JSON form: a Call-ID may contain quotes.
    let quoted = Value::from(id).to_string();
    let finder = memchr::memmem::Finder::new(&quoted);
    let mut lines = BufReader::new(File::open(file)?);
    let mut line = Vec::new();
    while lines.read_until(b'\n', &mut line)? > 0 {
        if finder.find(&line).is_some()
            && let Ok(record) = serde_json::from_slice::<Value>(&line)
            && is_of(&record, id)
        {
            return Ok(Some(record));
        }
        line.clear();
    }
    Ok(None)
}

fn is_of(record: &Value, id: &str) -> bool {
    record["call"] == id || ["a", "b"].iter().any(|leg| record[leg]["call_id"] == id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_found_by_either_id_also_in_rotated_files() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cdr.jsonl");
        let record = |call: &str, leg: &str| {
            let leg = serde_json::json!({ "call_id": leg });
            format!("{{\"call\":\"{call}\",\"to\":\"c3\",\"a\":{leg},\"b\":null}}\n")
        };
        let torn = "{\"half a li\n";
        fs::write(&file, record("c1", "x\"\\@a") + torn + &record("c2", "y@a")).unwrap();
        fs::write(dir.path().join("cdr.jsonl.20261221T100000"), record("c3", "z@a")).unwrap();
        fs::write(dir.path().join("cdr.jsonl.answered"), record("c4", "n@a")).unwrap();
        assert_eq!(rotated(&file).unwrap().len(), 1);
        let found = |id| find(id, &file).unwrap().map(|r| r["call"].clone());
        assert_eq!(found("c2"), Some("c2".into()));
        assert_eq!(found("x\"\\@a"), Some("c1".into()));
        // The text "c3" stands in every record, as To.
        assert_eq!(found("c3"), Some("c3".into()));
        assert_eq!((found("c4"), found("")), (None, None));
    }
}
