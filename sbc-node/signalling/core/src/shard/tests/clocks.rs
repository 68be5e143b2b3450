//! The time of day steps, or differs between nodes.

use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::contract::{AdoptMode, Cdr, Input, ShardCore, WallClock};

const HOUR_MS: i64 = 3_600_000;
/// The time of day at which a `World` begins.
const BEGIN_MS: u64 = 1_000_000;
/// The time that `set_up` takes until the answer.
const SET_UP_MS: u64 = 1_020;

/// Lets the clock show `unix_ms`, which is `offset_ms` ahead of the cluster's clock.
fn set_clock(w: &mut World, unix_ms: u64, offset_ms: Option<i64>) {
    w.core.follow_clock(WallClock { at: w.now, unix_ms, offset_ms });
}

fn duration_ms(cdr: &Cdr) -> u64 {
    cdr.ended_ms - cdr.answered_ms.expect("an answered call")
}

#[test]
fn a_step_during_a_call_changes_its_times_but_not_its_duration() {
    let begin_ms = BEGIN_MS.saturating_add_signed(3 * HOUR_MS);
    for step_ms in [2 * HOUR_MS, -2 * HOUR_MS, 60] {
        let mut w = World::new();
        set_clock(&mut w, begin_ms, None);
        let call = set_up(&mut w, "", "");
        w.ms(2_000);
        let stepped_ms = (begin_ms + SET_UP_MS + 2_000).saturating_add_signed(step_ms);
        set_clock(&mut w, stepped_ms, None);
        w.ms(3_000);
        hang_up(&mut w, &call);
        let cdr = &w.cdrs[0];
        assert_eq!(duration_ms(cdr), 5_000);
        assert_eq!(
            (cdr.started_ms, cdr.ended_ms),
            (stepped_ms - 2_000 - SET_UP_MS, stepped_ms + 3_000)
        );
    }
}

#[test]
fn a_call_from_a_node_with_another_time_keeps_its_duration() {
    for (first_ms, next_ms) in [(2 * HOUR_MS, 0), (0, 2 * HOUR_MS)] {
        let mut first = World::new();
        set_clock(&mut first, BEGIN_MS.saturating_add_signed(first_ms), Some(first_ms));
        let call = set_up(&mut first, "", "");
        let mut settings = Settings::new();
        settings.seed = 2;
        let mut next = settings.begin();
        set_clock(&mut next, BEGIN_MS.saturating_add_signed(next_ms), Some(next_ms));
        next.ms(SET_UP_MS + 40_000);
        let record = Box::new(first.records[0].clone());
        next.input(Input::Adopt { record, mode: AdoptMode::Address });
        next.ms(3_000);
        hang_up(&mut next, &call);
        assert_eq!(duration_ms(&next.cdrs[0]), 43_000);
    }
}
