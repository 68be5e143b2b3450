//! `format = "json"`: an array with an object for each message.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use crate::message::Message;

pub(crate) fn body(node: &str, messages: &[Arc<Message>]) -> Value {
    messages.iter().map(|message| object(node, message)).collect()
}

fn object(node: &str, message: &Message) -> Value {
    let details = message.details.iter().map(|(name, value)| ((*name).to_owned(), json!(value)));
    json!({
        "id": message.id,
        "at_ms": message.at_ms,
        "node": node,
        "kind": message.kind,
        "key": message.key,
        "severity": message.severity.name(),
        "subject": message.subject,
        "text": message.text,
        "details": details.collect::<Map<_, _>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::samples::alarm;

    #[test]
    fn the_end_of_an_alarm_has_its_key_and_both_times() {
        let expected = json!([{
            "id": "1f", "at_ms": 3000, "node": "n1", "kind": "alarm.ended", "key": "trunk/trunk t",
            "severity": "critical", "subject": "trunk t", "text": "trunk t: all peers are down",
            "details": { "alarm": "trunk", "began-ms": "1000", "ended-ms": "3000" },
        }]);
        assert_eq!(body("n1", &[Arc::new(alarm("t", Some(3_000)))]), expected);
    }
}
