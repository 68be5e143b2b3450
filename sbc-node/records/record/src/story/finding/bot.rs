//! Findings for calls with a voice bot.

use super::Finding;
use crate::record::{CallRecord, Side};
use crate::story::span;

/// The bot was lost, sent a bad message, or did not keep up.
pub(super) fn misbehaved(record: &CallRecord) -> Option<Finding> {
    let bot = record.bot.as_ref()?;
    let side = if bot.side == "a" { Side::Caller } else { Side::Callee };
    let trunk = &record.leg(side)?.trunk;
    let mistake = bot.mistake.as_ref().map(|mistake| format!("sent a bad message: {mistake}."));
    if bot.lost {
        let before = mistake.map(|mistake| format!(" It had {mistake}")).unwrap_or_default();
        let end = bot.close_code.map(|code| format!(" Its WebSocket had ended with code {code}."));
        return Finding::new(
            "bot-lost",
            format!(
                "The bot of trunk {trunk} was lost for good.{}{before}",
                end.unwrap_or_default()
            ),
            "See the bot's log; 1006 is a connection that broke or fell silent. `on-loss` sends the caller \
             to a person.",
        );
    }
    if let Some(mistake) = mistake {
        return Finding::new(
            "bot-message",
            format!("The bot of trunk {trunk} {mistake}"),
            "Check that the bot speaks the `protocol` of its trunk.",
        );
    }
    if bot.dropped_ms == 0 {
        return None;
    }
    Finding::new(
        "bot-audio",
        format!(
            "{} of the audio between the SBC and the bot of trunk {trunk} was dropped.",
            span(bot.dropped_ms)
        ),
        "Either the bot did not read in time, or it sent more than two minutes ahead. The metrics `sbc_bot_*` say \
         which.",
    )
}
