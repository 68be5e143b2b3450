//! The relay's reports about the audio of a call: DTMF, end of playback, quality, damaged packets.

use super::CallTable;
use crate::call_id::CallId;
use crate::contract::{AudioEventKind, Event, MediaReport};
use crate::env::Cx;
use crate::media::{MediaId, Side};
use crate::media_services::raise;
use crate::view::CallViews;

/// The relay reports the quality of a call at this interval.
const REPORT_MS: u64 = 10_000;
/// The most calls of a shard that are replicated for their counters in one such interval.
const TALLIES_MAX: usize = 250;

/// Whether a report of quality writes the call, so that another node can continue its counters.
/// The calls of a busy shard take turns.
fn is_tally_due(unix_ms: u64, call: CallId, calls: usize) -> bool {
    let turns = calls.div_ceil(TALLIES_MAX).max(1) as u64;
    let mixed = call.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    (unix_ms / REPORT_MS + mixed).is_multiple_of(turns)
}

impl CallTable {
    pub fn media_report(&mut self, cx: &mut Cx<'_>, session: MediaId, report: MediaReport) {
        let Some(key) = self.key_of(CallId(session.0)) else { return };
        let calls = self.len();
        self.with(cx, key, |call, cx| {
            // The report was in flight when the call ended.
            if !call.media.is_open() {
                return;
            }
            match report {
                MediaReport::Digit { side, digit } => {
                    call.with_services(|services, call| {
                        services.digit_in_media(cx, call, side, digit)
                    });
                }
                MediaReport::KeyFrameNeeded { side } => call.bridge().ask_for_key_frame(cx, side),
                MediaReport::Played { .. } if call.media.all_services().is_none() => {}
                MediaReport::Played { side, began_ms } => {
                    let command = call
                        .with_services(|services, call| services.played(cx, call, side, began_ms));
                    call.obey(cx, command);
                }
                MediaReport::BadPayload { side, codec } => {
                    raise(cx, key.id, side, AudioEventKind::BadPayload(codec));
                }
                MediaReport::Quality(intervals) => {
                    if is_tally_due(cx.unix_ms(), key.id, calls) {
                        call.replica.outdate();
                    }
                    for (side, interval) in Side::BOTH.into_iter().zip(intervals) {
                        if let (Some(interval), Some(trunk)) = (interval, call.view().trunk(side)) {
                            let limit = trunk.config.audio.min_mos;
                            let trunk = trunk.name().clone();
                            cx.event(Event::Quality { trunk, mos: interval.mos, limit });
                        }
                    }
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_calls_of_a_busy_shard_take_turns_to_write_their_counters() {
        let due = |round: u64, id: u64| is_tally_due(round * REPORT_MS, CallId(id << 8), 5_000);
        for round in 0..20 {
            assert!((200..300).contains(&(0..5_000).filter(|id| due(round, *id)).count()));
        }
        assert!((0..5_000).all(|id| (0..20).filter(|round| due(*round, id)).count() == 1));
    }
}
