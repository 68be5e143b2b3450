//! The counters of a bot, and their metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use sbc_base::metrics::{Sample, samples};

#[derive(Debug, Default)]
pub(crate) struct Stats {
    pub(crate) open: AtomicU64,
    pub(crate) connected: AtomicU64,
    pub(crate) failed: AtomicU64,
    pub(crate) lost: AtomicU64,
    pub(crate) ignored: AtomicU64,
    pub(crate) not_played: AtomicU64,
    pub(crate) not_sent: AtomicU64,
    pub(crate) script_faults: AtomicU64,
    pub(crate) callbacks_failed: AtomicU64,
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Stats {
    pub(crate) fn samples(&self, trunk: &str, out: &mut Vec<Sample>) {
        samples! { out;
            /// Open WebSockets to the bot of a trunk.
            gauge "sbc_bot_connections" {trunk} = &self.open;
            /// WebSockets that were opened.
            counter "sbc_bot_connects" {trunk} = &self.connected;
            /// WebSocket connections that failed, or that the bot closed before accepting the call.
            counter "sbc_bot_connect_failures" {trunk} = &self.failed;
            /// WebSockets that ended during their call, other than by the bot's hang-up.
            counter "sbc_bot_connections_lost" {trunk} = &self.lost;
            /// Messages of the bot that were not understood.
            counter "sbc_bot_ignored_messages" {trunk} = &self.ignored;
            /// Bot messages dropped because the queue was full.
            counter "sbc_bot_overflowed_messages" {trunk} = &self.not_played;
            /// Frames of 20 ms that were dropped because the bot did not read.
            counter "sbc_bot_unsent_frames" {trunk} = &self.not_sent;
            /// TwiML documents that failed, and verbs that were skipped.
            counter "sbc_bot_script_faults" {trunk} = &self.script_faults;
            /// Callbacks that did not reach the bot.
            counter "sbc_bot_callback_failures" {trunk} = &self.callbacks_failed;
        }
    }
}
