//! The lines of a story about a voice bot. The finding names only the worst of these facts.

use super::span;
use crate::shown::ShownCall;

/// `once`, `3 times`.
pub(super) fn times(count: u64) -> String {
    if count == 1 { "once".to_owned() } else { format!("{count} times") }
}

pub(super) fn course(record: &ShownCall) -> Vec<String> {
    let Some(bot) = &record.bot else { return Vec::new() };
    let mut lines = Vec::new();
    if let Some(ms) = bot.connect_ms {
        let audio = match bot.first_audio_ms {
            Some(ms) => format!("its first audio came {} later", span(ms)),
            None => "it sent no audio".to_owned(),
        };
        lines.push(format!("The bot's WebSocket opened in {}, and {audio}.", span(ms)));
    }
    if let Some(by) = &bot.answered_by {
        lines.push(format!("Answering machine detection result: {by}."));
    }
    if let Some(fault) = &bot.script_fault {
        lines.push(format!("The bot's TwiML had a fault: {fault}."));
    }
    if let Some(mistake) = &bot.mistake {
        lines.push(format!("The bot's first bad message: {mistake}."));
    }
    if bot.dropped_ms > 0 {
        lines.push(format!("{} of audio to or from the bot was dropped.", span(bot.dropped_ms)));
    }
    if bot.reconnections > 0 {
        lines.push(format!("The SBC connected to the bot again, {}.", times(bot.reconnections)));
    }
    match bot.close_code {
        Some(1_006) => lines.push("A WebSocket of the bot ended without a close frame.".to_owned()),
        Some(code) => lines.push(format!("A WebSocket of the bot ended with code {code}.")),
        None => {}
    }
    if bot.lost {
        lines.push("The SBC gave up on the bot.".to_owned());
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::record::tests::read;
    use crate::story::describe;

    #[test]
    fn the_story_has_each_fault_of_a_bot_and_the_words_of_the_one_that_refused() {
        let full = json!({ "trunk": "full", "status": 503, "failure": "f", "said": "It Is Full" });
        let record = json!({
            "answered": "2026-12-21T10:00:05.000Z", "attempts": [full, { "trunk": "spare", "status": 200 }],
            "bot": {
                "connect_ms": 8, "first_audio_ms": 40, "reconnections": 2, "dropped_ms": 5_040,
                "close_code": 1_011, "lost": true, "mistake": "it is not JSON",
            },
        });
        let story = describe(&read(&record).into(), None);
        for part in ["It Is Full", "8 ms", "40 ms", "2 times", "5.0 s", "1011", "gave", "not JSON"]
        {
            assert!(story.contains(part), "{part}: {story}");
        }
    }
}
