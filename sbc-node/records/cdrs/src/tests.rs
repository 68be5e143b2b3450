//! The notes of CDRs for tests.

use sbc_contract::call_id::CallId;
pub(crate) use sbc_contract::fixtures::cdr;
use sbc_contract::{Cdr, EndCause, EndedBy};

use crate::journal::Journal;
use crate::unfinished::note;

pub(crate) fn answer(unfinished: &mut Journal, id: u64) {
    let ended_by = EndedBy::Sbc(EndCause::Crash);
    let cdr = *cdr(id);
    let mut line = Vec::new();
    note(&mut line, &Cdr { answered_ms: Some(1_000), ended_by, ..cdr }, "n1", None);
    unfinished.add(CallId(id), &line);
}

pub(crate) fn calls(lines: &[u8]) -> Vec<String> {
    let text = String::from_utf8(lines.to_vec()).unwrap();
    let id = |line: &str| {
        let record: serde_json::Value = serde_json::from_str(line).unwrap();
        assert_eq!((&record["status"], &record["cause"]), (&200.into(), &"crash".into()));
        assert!(record["duration_ms"].as_u64().unwrap() > 0);
        record["call"].as_str().unwrap().trim_start_matches('0').to_owned()
    };
    text.lines().map(id).collect()
}
