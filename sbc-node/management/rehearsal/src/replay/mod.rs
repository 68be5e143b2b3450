//! Plays past calls and emergency calls through two configurations, and reports the differences.
//!
//! ```text
//!                 ┌─ sandbox ─▶ player ─▶ limits ─┐
//! sample ─▶ calls ┤      old and new, alike       ├─▶ difference ─▶ report
//!                 └─ sandbox ─▶ player ─▶ limits ─┘
//! ```
//!
//! A call is compared with its own run through the old configuration, never with its CDR. So all that
//! a CDR lacks is missing from both runs, and makes no difference.

mod calls;
mod cells;
mod difference;
mod emergency;
mod hours;
mod limits;
mod outcome;
mod player;
mod report;
mod sandbox;

use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Instant;

use calls::Call;
use cells::Moves;
use emergency::Emergencies;
use limits::Limits;
use outcome::CallOutcome;
use player::Player;
use report::Report;
use sandbox::{Node, Sandbox};
use sbc_config::Config;
use sbc_proto::admin::v1 as pb;
use sbc_runtime::replay::{Replay, UNFINISHED};

/// The calls by which one configuration may be ahead of the other.
const AHEAD_MAX: usize = 256;
/// The most emergency calls before the past ones. With thousands of trunks, they could use all the time.
const EMERGENCY_FIRST_MAX: usize = 10_000;

/// Blocks. Its two threads have the priority of the calling one.
///
/// # Errors
/// A configuration or its script does not start.
pub fn run(replay: &Replay<'_>, sample: &pb::SampleCallsReply) -> Result<pb::ReplayReport, String> {
    let (calls, planned) = calls_to_play(replay, sample);
    if calls.is_empty() && replay.edited.is_some() {
        return Ok(pb::ReplayReport::default());
    }
    let mut report = Report::new(replay.running, replay.new, replay.edited);
    thread::scope(|scope| {
        let start = |config| {
            let (sender, outcomes) = sync_channel(AHEAD_MAX);
            let calls = &calls;
            let player = thread::Builder::new().name("sbc-replay".to_owned());
            let player = player.spawn_scoped(scope, move || play(replay, config, calls, &sender));
            player.map(|player| (player, outcomes)).map_err(|error| error.to_string())
        };
        let (old, before) = start(replay.old)?;
        let (new, after) = start(replay.new)?;
        for (call, (before, after)) in calls.iter().zip(before.into_iter().zip(after)) {
            report.add(call, &before, after);
        }
        for player in [old, new] {
            player.join().map_err(|_| "the replay has failed".to_owned())??;
        }
        Ok::<(), String>(())
    })?;
    let mut report = report.finish(planned);
    report.gaps.extend(sandbox::unresolved_names(replay.old, replay.new));
    if replay.old.has_proxy() && replay.old.routing.fleet.is_none() {
        let gap = "calls through the proxy leave no CDR, so only its emergency calls were played";
        report.gaps.push(gap.to_owned());
    }
    report.gaps.extend(Moves::of(replay.old, replay.new).map(|_| cells::GAP.to_owned()));
    Ok(report)
}

/// The calls to play, and their number together with those beyond the bound. The most important
/// come first, in case the time runs out: emergency calls now, past calls, other emergency calls.
fn calls_to_play(replay: &Replay<'_>, sample: &pb::SampleCallsReply) -> (Vec<Call>, usize) {
    let Replay { old, new, running, edited, now_ms, .. } = *replay;
    let past = calls::past(old, new, running, sample);
    let (mut calls, beyond) = Emergencies { old, new, running, edited }.calls(&past, now_ms);
    let first = calls.partition_point(|call| call.at_ms == now_ms).min(EMERGENCY_FIRST_MAX);
    calls.splice(first..first, past);
    let planned = calls.len() + beyond;
    (calls, planned)
}

fn play(
    replay: &Replay<'_>,
    config: &Config,
    calls: &[Call],
    outcomes: &SyncSender<CallOutcome>,
) -> Result<(), String> {
    let node = Node {
        config: replay.old,
        table: replay.running,
        keys: replay.keys,
        scripts: replay.scripts,
    };
    let mut player = Player::new(config, Sandbox::new(config, &node, calls, replay.now_ms)?);
    let mut limits = Limits::new(&config.routing)?;
    let moves = Moves::of(replay.old, replay.new);
    for call in calls.iter().take_while(|_| Instant::now() < replay.deadline) {
        let mut outcome = player.play(call);
        outcome.judge_wait(config);
        if moves.as_ref().is_some_and(|moves| moves.may_move(call, &outcome)) {
            cells::judge_shares(config, call, &mut outcome);
        } else {
            limits.apply(call, &mut outcome);
        }
        if outcomes.send(outcome).is_err() {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
