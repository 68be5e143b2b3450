//! The list of a recording's gaps.

use media_types::{Gap, RecordingFault};

/// Later gaps are not listed.
const GAPS_MAX: usize = 64;
/// Gaps with the same fault that are no further apart than this are listed as one.
const MERGE_MS: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct Gaps(Vec<Gap>);

impl Gaps {
    /// Notes a gap between two times of the file. Without a fault it is a pause.
    pub(super) fn note(&mut self, from_ms: u64, to_ms: u64, fault: Option<RecordingFault>) {
        if to_ms <= from_ms {
            return;
        }
        let end_ms = |gap: &Gap| gap.at_ms + gap.duration_ms;
        let near_ms = if fault.is_some() { MERGE_MS } else { 0 };
        let adjoining = self.0.iter_mut().rfind(|gap| {
            gap.fault == fault
                && from_ms <= end_ms(gap).saturating_add(near_ms)
                && gap.at_ms <= to_ms.saturating_add(near_ms)
        });
        if let Some(gap) = adjoining {
            let to_ms = to_ms.max(end_ms(gap));
            gap.at_ms = gap.at_ms.min(from_ms);
            gap.duration_ms = to_ms - gap.at_ms;
        } else if self.0.len() < GAPS_MAX {
            self.0.push(Gap { at_ms: from_ms, duration_ms: to_ms - from_ms, fault });
        }
    }

    pub(super) fn into_sorted(mut self) -> Vec<Gap> {
        self.0.sort_by_key(|gap| gap.at_ms);
        self.0
    }
}
