//! The warning tone before `max-duration` ends a call, as a service of a call. It has no component beside the shard.
//!
//! The tone is due `max-duration-warning` before the end of the call. The call's record has that end, so the time is
//! the same on every node and needs no replicated state. A party hears the tone once, also if its call moves:
//!
//! | after the tone was due | the tone is played |
//! |---|---|
//! | another node takes the call over | only if the former node had failed before that time |
//! | a transfer makes a new call | only to a party that was not connected at that time |
//!
//! The second rule assumes that the tone was due at the same time in the call before the transfer.

use std::time::Duration;

use hashbrown::HashSet;
use sbc_b2bua::service::{
    AdoptedRecord, CallKey, CallService, Command, Progress, ServedCall, ServiceContext,
};
use sbc_contract::Config;
use sbc_contract::media::{Play, PlayMode, Side};
use sbc_contract::routing::TrunkConfig;

/// The service that warns the parties of a call.
#[derive(Debug, Default)]
pub struct DurationWarning {
    /// The calls whose tone is over, or has begun.
    warned: HashSet<CallKey>,
    /// The call that is being adopted, and the last time at which its former node served it.
    adopted: Option<(CallKey, u64)>,
}

impl CallService for DurationWarning {
    fn follows_calls(&self, config: &Config) -> bool {
        config.routing.trunks().any(|trunk| trunk.config.max_duration_warning.is_some())
    }

    fn is_idle(&self) -> bool {
        self.warned.is_empty()
    }

    fn adopted(&mut self, cx: &dyn ServiceContext, call: CallKey, record: AdoptedRecord<'_>) {
        if let AdoptedRecord::Answered(record) = record {
            // A call that is handed over has had no outage.
            self.adopted = Some((call, record.served_ms.unwrap_or(cx.unix_ms())));
        }
    }

    fn after_event(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) -> Vec<Command> {
        let adopted = self.adopted.take_if(|(key, _)| *key == call.key());
        if call.progress() != Progress::Up {
            self.warned.remove(&call.key());
            return Vec::new();
        }
        let Some(due_ms) = due_ms(call) else { return Vec::new() };
        // The former node has played the tone if it still served the call then.
        if adopted.is_some_and(|(_, served_ms)| due_ms <= served_ms) {
            self.warned.insert(call.key());
        }
        // Until a transfer has connected both parties, the limit may still change, and one of them hears nothing.
        let is_connected = call.is_present(Side::A) && !call.is_joining();
        if !is_connected || self.warned.contains(&call.key()) {
            return Vec::new();
        }
        let now_ms = cx.unix_ms();
        if now_ms < due_ms {
            return vec![Command::WakeAt(cx.now() + Duration::from_millis(due_ms - now_ms))];
        }
        self.warned.insert(call.key());
        // The tone would be over before re-INVITEs had brought the media back to the relay.
        if call.has_direct_media() {
            return Vec::new();
        }
        let sound = TrunkConfig::WARNING_TONE.into();
        let tone = Play { sound, began_ms: now_ms, repeat: false, mode: PlayMode::Replace };
        let sides = Side::BOTH.into_iter().filter(|side| is_to_be_warned(call, *side, due_ms));
        sides.map(|side| Command::Play(side, tone.clone())).collect()
    }
}

/// The time of the tone; `None` unless the call has a limit, and one of its trunks asks for a warning.
/// If both do, the earlier warning counts.
fn due_ms(call: ServedCall<'_>) -> Option<u64> {
    let ends_by_ms = call.ends_by_ms()?;
    let legs = Side::BOTH.into_iter().filter_map(|side| call.leg(side));
    let warning = legs.filter_map(|leg| leg.trunk().max_duration_warning).max()?;
    Some(ends_by_ms.saturating_sub(u64::try_from(warning.as_millis()).unwrap_or(u64::MAX)))
}

/// Whether the party on a side gets the tone that is due since `due_ms`.
fn is_to_be_warned(call: ServedCall<'_>, side: Side, due_ms: u64) -> bool {
    let (Some(leg), Some(answered_ms)) = (call.leg(side), call.answered_ms()) else { return false };
    // The tone would end the prompt of an application or the music of a queue. A queue itself hears nothing.
    if call.playing(side).is_some() || leg.trunk().is_waiting_room() {
        return false;
    }
    // A transferred party has had the tone in its former call, if it was connected then.
    let connected_ms = leg.history().map_or(0, |history| history.connected_ms);
    let time_before_transfer = answered_ms.saturating_sub(connected_ms)..answered_ms;
    !time_before_transfer.contains(&due_ms)
}
