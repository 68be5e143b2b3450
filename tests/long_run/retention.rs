//! Checks that a node has deleted all that is due on a morning, and nothing else.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::ops::Range;

use sbc_tests::node::Node;
use serde_json::Value;

use crate::config::{self, CDR_FILES_KEPT, HISTORY_DAYS, RECORDING_DAYS};
use crate::levels::files_in;
use crate::metrics::Metrics;
use crate::operator::banned_address;
use crate::{holder_on, traffic, wait_equal};

/// The gauges that must be zero after a day without traffic.
const EMPTY_TABLES: [&str; 11] = [
    "sbc_calls",
    "sbc_transactions_client",
    "sbc_transactions_server",
    "sbc_registered_contacts",
    "sbc_presence_subscriptions",
    "sbc_stream_connections",
    "sbc_media_sessions",
    "sbc_kernel_flows",
    "sbc_recording_files_open",
    "sbc_cluster_cdrs_unsettled",
    "sbc_history_ladder_bytes",
];

/// Each call involves a user, whose name contains the day.
pub(crate) fn cdrs_of_day(cdrs: &[Value], day: u64) -> impl Iterator<Item = &Value> {
    let prefix = config::user_prefix(day);
    cdrs.iter().filter(move |cdr| cdr.to_string().contains(&prefix))
}

/// One node before the traffic of `day`. Days count from 0.
pub(crate) struct Morning<'a> {
    pub(crate) node: &'a Node,
    pub(crate) number: usize,
    pub(crate) day: u64,
    pub(crate) phones: u64,
}

impl Morning<'_> {
    /// Returns the node's metrics, once it has cleaned up.
    pub(crate) fn check(&self) -> Metrics {
        self.check_cdrs();
        self.check_recordings();
        if self.number == holder_on(self.day) {
            self.check_history();
            let bans = self.node.ctl("bans list").to_string();
            assert!(bans.contains(&banned_address(self.day - 1)), "{bans}");
        }
        self.check_metrics()
    }

    #[track_caller]
    fn expect<T: PartialEq + Debug>(&self, what: &str, expected: T, read: impl Fn() -> T) {
        wait_equal(&format!("{what} of n{} on day {}", self.number, self.day), &expected, read);
    }

    /// The days in a range on which this node carried the traffic.
    fn own_days(&self, days: Range<u64>) -> Vec<u64> {
        days.filter(|day| holder_on(*day) == self.number).collect()
    }

    fn check_metrics(&self) -> Metrics {
        let deleted = self.own_days(0..self.first_recorded_day()).len() as u64 * self.phones;
        let mut expected = Vec::from([
            // Yesterday's ban and message are left.
            ("sbc_cluster_bans", 1),
            ("sbc_kept_messages", 1),
            ("sbc_recording_files_deleted_total", deleted),
            ("sbc_cdr_written_total", self.own_days(0..self.day).len() as u64 * self.daily_cdrs()),
        ]);
        // Yesterday's node still repeats the last NOTIFY of each expired subscription, for 32 s.
        if self.number != holder_on(self.day - 1) {
            expected.extend(EMPTY_TABLES.map(|gauge| (gauge, 0)));
        }
        Metrics::wait(&format!("n{} on day {}", self.number, self.day), self.node, &expected)
    }

    fn daily_cdrs(&self) -> u64 {
        traffic::expected_cdrs(self.phones).values().sum()
    }

    /// A day with traffic leaves one or two rotated files: the empty file is already due for rotation
    /// when the day's first CDR arrives.
    fn check_cdrs(&self) {
        self.expect("the size of the current CDR file", 0, || {
            std::fs::metadata(self.node.dir.join("cdr.jsonl")).map_or(1, |file| file.len())
        });
        let days = self.own_days(0..self.day);
        self.expect("whether the number of rotated CDR files is right", true, || {
            let files = files_in(&self.node.dir);
            let rotated = files.iter().filter(|(path, _)| path.starts_with("cdr.jsonl.2")).count();
            (days.len().min(CDR_FILES_KEPT)..=CDR_FILES_KEPT).contains(&rotated)
        });
        let cdrs = self.node.cdrs();
        for (newer_days, day) in days.into_iter().rev().enumerate() {
            let count = cdrs_of_day(&cdrs, day).count() as u64;
            if newer_days < CDR_FILES_KEPT / 2 {
                assert_eq!(count, self.daily_cdrs(), "the CDRs of day {day} must be kept");
            } else if newer_days >= CDR_FILES_KEPT {
                assert_eq!(count, 0, "the CDRs of day {day} must be deleted");
            }
        }
    }

    /// The first day whose recordings are kept. They are always a few seconds older than whole days.
    fn first_recorded_day(&self) -> u64 {
        (self.day + 1).saturating_sub(RECORDING_DAYS)
    }

    fn check_recordings(&self) {
        let kept = self.own_days(self.first_recorded_day()..self.day).len() as u64 * self.phones;
        self.expect("the recordings", kept, || {
            let files = files_in(&self.node.dir.join("recordings"));
            files.iter().filter(|(path, _)| path.ends_with(".wav")).count() as u64
        });
    }

    /// A search of the whole cluster finds the calls of the kept days, and no older ones.
    fn check_history(&self) {
        let first_kept = self.day.saturating_sub(HISTORY_DAYS);
        self.expect("the days in the history", BTreeSet::from_iter(first_kept..self.day), || {
            // The last digits are those of each day's first recorded call.
            let found = self.node.ctl("calls search 0000").to_string();
            (0..self.day).filter(|day| found.contains(&traffic::recorded_number(*day, 0))).collect()
        });
    }
}
