//! Metrics of the recordings of one shard's calls. Those of the relay's files are in `media_metrics.rs`.

use sbc_base::metrics::{Sample, samples};
use sbc_contract::{RecordingFailure, RecordingStats};

pub(super) fn of_shard(stats: &RecordingStats, shard: usize, out: &mut Vec<Sample>) {
    for (failure, count) in RecordingFailure::ALL.iter().zip(stats.failures) {
        samples! { out;
            /// Recording files and SIPREC sessions that failed to start or were interrupted, by
            /// [cause](recording.md#failures).
            counter "sbc_recording_failures" {shard, cause: failure.as_str()} = count;
        }
    }
    samples! { out;
        /// Recording files started.
        counter "sbc_recording_files_begun" {shard} = stats.files;
        /// SIPREC sessions that recorders accepted.
        counter "sbc_recorder_sessions" {shard} = stats.sessions;
        /// Re-INVITEs that recorders rejected.
        counter "sbc_recorder_changes_refused" {shard} = stats.changes_refused;
        /// Calls rejected because their required recording could not begin.
        counter "sbc_recording_calls_refused" {shard} = stats.calls_refused;
        /// Calls ended because their required recording broke off.
        counter "sbc_recording_calls_ended" {shard} = stats.calls_ended;
    }
}
