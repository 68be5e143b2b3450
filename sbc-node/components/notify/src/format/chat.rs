//! `format = "chat"`: the field `text` of an incoming webhook, with a line for each message.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::message::{ALARM_ENDED, Message};

/// With [`LINE_BYTES_MAX`], a post stays below 4,000 characters, which chat services take.
pub(crate) const LINES_MAX: usize = 10;
const LINE_BYTES_MAX: usize = 380;

pub(crate) fn body(node: &str, messages: &[Arc<Message>]) -> Value {
    let lines: Vec<String> = messages.iter().map(|message| line(node, message)).collect();
    json!({ "text": lines.join("\n") })
}

fn line(node: &str, message: &Message) -> String {
    let label = if message.kind == ALARM_ENDED { "resolved" } else { message.severity.name() };
    let text = format!("{node}: {}", message.text);
    // A caller chooses parts of some texts. Markdown shows a code span literally, but Slack reads
    // mentions and links between angle brackets even there.
    let text =
        text[..text.floor_char_boundary(LINE_BYTES_MAX)].chars().map(|letter| match letter {
            '`' => '\'',
            '<' => '‹',
            '>' => '›',
            other => other,
        });
    format!("{} `{}`", label.to_uppercase(), text.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::samples::{alarm, refusal};

    #[test]
    fn each_message_is_a_line_in_which_a_callers_text_stays_text() {
        let messages = [alarm("t", None), alarm("t", Some(3_000)), refusal("`<!channel>\n@all")];
        let text = "CRITICAL `n1: trunk t: all peers are down`\n\
                    RESOLVED `n1: trunk t: all peers are down`\n\
                    INFO `n1: request.refused '‹!channel› @all status=403`";
        assert_eq!(body("n1", &messages.map(Arc::new)), json!({ "text": text }));
    }

    #[test]
    fn a_full_post_has_fewer_than_4000_characters() {
        let one = Arc::new(alarm(&"x".repeat(5_000), None));
        let long = vec![one; LINES_MAX];
        assert!(body("n1", &long)["text"].as_str().unwrap().chars().count() < 4_000);
    }
}
