//! The fields of a CDR by which it is found.

use sbc_contract::call_id::CallId;
use sbc_files::time::Utc;
use sbc_proto::admin::v1 as pb;
use serde::Deserialize;

/// The call of a CDR and its times, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordKey {
    pub(crate) call: CallId,
    pub(crate) started_ms: u64,
    pub(crate) ended_ms: u64,
}

#[derive(Deserialize)]
struct Fields<'a> {
    call: &'a str,
    started: &'a str,
    ended: &'a str,
}

impl RecordKey {
    /// `None` for a line that is not a whole CDR.
    pub(crate) fn of(line: &[u8]) -> Option<RecordKey> {
        let fields: Fields<'_> = serde_json::from_str(str::from_utf8(line).ok()?).ok()?;
        Some(RecordKey {
            call: fields.call.parse().ok()?,
            started_ms: Utc::parse(fields.started)?.0,
            ended_ms: Utc::parse(fields.ended)?.0,
        })
    }

    pub(crate) fn passes(&self, filter: &pb::CdrFilter) -> bool {
        self.ended_ms >= filter.since_ms
            && (filter.until_ms == 0 || self.ended_ms < filter.until_ms)
            && (filter.calls.is_empty() || filter.calls.binary_search(&self.call.0).is_ok())
    }
}

/// The lines of a text, each with its line end if it has one.
pub(crate) fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|byte| *byte == b'\n')
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn line(call: u64, ended_ms: u64) -> String {
        let (call, at) = (CallId(call), Utc(ended_ms));
        format!("{{\"call\":\"{call}\",\"started\":\"{at}\",\"ended\":\"{at}\"}}\n")
    }

    #[test]
    fn a_period_includes_its_start_and_not_its_end() {
        let filter = pb::CdrFilter { since_ms: 10, until_ms: 20, calls: Vec::new() };
        let passes = |ms| RecordKey::of(line(1, ms).as_bytes()).unwrap().passes(&filter);
        assert_eq!([9, 10, 19, 20].map(passes), [false, true, true, false]);
    }

    proptest! {
        #[test]
        fn only_a_whole_line_is_a_record(call: u64, ms in 0..1_u64 << 42, cut in 2..80_usize) {
            let line = line(call, ms);
            let key = RecordKey { call: CallId(call), started_ms: ms, ended_ms: ms };
            prop_assert_eq!(RecordKey::of(line.as_bytes()), Some(key));
            prop_assert_eq!(RecordKey::of(&line.as_bytes()[..line.len() - cut]), None);
        }
    }
}
