//! The relay's reports about the audio of a call: DTMF, end of playback, quality, damaged packets.

use crate::b2bua::calls::Calls;
use crate::b2bua::env::Cx;
use crate::b2bua::media_services::raise;
use crate::call_id::CallId;
use crate::contract::{AudioEventKind, Event, MediaReport};
use crate::media::{MediaId, Side};

impl Calls {
    pub(crate) fn media_report(&mut self, cx: &mut Cx<'_>, session: MediaId, report: MediaReport) {
        let Some(key) = self.key_of(CallId(session.0)) else { return };
        self.with(cx, key, |call, cx| {
            // The report was in flight when the call ended.
            if !call.media.open {
                return;
            }
            match report {
                MediaReport::Digit { side, digit } => {
                    call.with_services(|services, call| {
                        services.digit_in_media(cx, call, side, digit)
                    });
                }
                MediaReport::Played { .. } if call.media.services.is_none() => {}
                MediaReport::Played { side, began_ms } => {
                    let order = call
                        .with_services(|services, call| services.played(cx, call, side, began_ms));
                    call.obey(cx, order);
                }
                MediaReport::BadPayload { side, codec } => {
                    raise(cx, key.id, side, AudioEventKind::BadPayload(codec));
                }
                MediaReport::Quality(intervals) => {
                    for (side, interval) in Side::BOTH.into_iter().zip(intervals) {
                        if let (Some(interval), Some(trunk)) = (interval, call.trunk(side)) {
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
