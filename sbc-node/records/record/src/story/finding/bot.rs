//! Findings for calls with a voice bot, and for calls to an SMSC.

use super::Finding;
use super::target::last_failure;
use crate::peers::PeerKind;
use crate::record::Side;
use crate::shown::{CallEndpoint, ShownCall};
use crate::story::bot::times;
use crate::story::span;

/// The gateway has refused the call. Its status is the SBC's own, and says nothing about the bot.
pub(super) fn not_reached(record: &ShownCall) -> Option<Finding> {
    let attempt = last_failure(record).filter(|attempt| attempt.cause.is_none())?;
    let endpoint = record.endpoint(&attempt.trunk, attempt.peer);
    let CallEndpoint::Internal(peer) = endpoint else { return None };
    let name = endpoint.to_string().replacen("the", "The", 1);
    match peer.kind {
        PeerKind::Bot => {
            let why = attempt.said.as_ref().or(attempt.failure.as_ref())?;
            let mut what = format!("{name} did not take the call: {why}.");
            if !peer.problem.is_empty() {
                what.push_str(&format!(" Its alarm said: {}.", peer.problem));
            }
            Finding::new(
                "bot-unreachable",
                what,
                "Check that the bot runs, and `url` or `webhook`, `ca` and `token` of its trunk. `sbcctl alarms` has the \
                 cause of a failed connection. A second trunk in the route takes over such calls.",
            )
        }
        PeerKind::Smsc => Finding::new(
            "not-for-calls",
            format!("{name} takes only messages."),
            "Give its route `methods = \"MESSAGE\"`.",
        ),
        PeerKind::Xmpp => Finding::new(
            "not-for-calls",
            format!("{name} takes only messages and subscriptions."),
            "Give its route `methods = [\"MESSAGE\", \"SUBSCRIBE\"]`.",
        ),
        PeerKind::Queue | PeerKind::Slot | PeerKind::Mixer => Finding::new(
            "codec",
            format!("The caller offered no audio in which {endpoint} can play its music."),
            "Allow G.711, G.722 or Opus in `[trunk.codecs]` of the caller's trunk, or on the phone.",
        ),
    }
}

/// The bot was lost, sent a bad message, or did not keep up.
pub(super) fn misbehaved(record: &ShownCall) -> Option<Finding> {
    let bot = record.bot.as_ref()?;
    let side = if bot.side == "a" { Side::Caller } else { Side::Callee };
    let trunk = &record.leg(side)?.trunk;
    if let Some(fault) = &bot.script_fault {
        return Finding::new(
            "bot-script",
            format!("The TwiML of trunk {trunk} did not run as written: {fault}."),
            "The log has the details. Check the webhook's reply, `hosts` of the trunk, and `[speech]`.",
        );
    }
    let mistake = bot.mistake.as_ref().map(|mistake| format!("sent a bad message: {mistake}."));
    if bot.lost {
        let before = mistake.map(|mistake| format!(" It had {mistake}")).unwrap_or_default();
        let end = bot.close_code.map(|code| format!(" Its WebSocket had ended with code {code}."));
        return Finding::new(
            "bot-lost",
            format!(
                "The bot of trunk {trunk} was lost and did not reconnect.{}{before}",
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
    if bot.reconnections > 0 {
        return Finding::new(
            "bot-reconnected",
            format!(
                "The connection to the bot of trunk {trunk} was lost {}.",
                times(bot.reconnections)
            ),
            "See the bot's log. A bot that hangs up by dropping its connection needs `reconnect = false`.",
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
        "The metrics `sbc_bot_*` show a bot that does not read in time, or sends more than two minutes ahead. \
         Otherwise the other side's packets came too late, or the bot left during a hold.",
    )
}
