//! `format = "alertmanager"`: the body of `POST /api/v2/alerts`.
//!
//! Alertmanager identifies an alert by its labels. They include the node, because the end of an alarm
//! on one node would otherwise resolve the same alarm of another. `group_by` merges the nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use sbc_files::time::Utc;
use serde_json::{Value, json};

use crate::message::{ALARM_RAISED, AlarmState, Message};

/// The time for which something that is already over stays firing. Alertmanager notifies nobody of an
/// alert that resolves within `group_wait`, by default 30 s.
const SHOWN_MS: u64 = 60_000;

pub(crate) fn body(node: &str, messages: &[Arc<Message>], now_ms: u64) -> Value {
    let mut alerts = Vec::new();
    // Only the latest change of an alarm counts, together with whether its beginning is new too.
    let mut alarms = BTreeMap::new();
    for message in messages {
        let Some(state) = &message.alarm else {
            alerts.push(event(node, message, now_ms));
            continue;
        };
        let had_beginning = alarms.get(&message.key).is_some_and(|(_, _, is_new)| *is_new);
        alarms
            .insert(&message.key, (message, state, had_beginning || message.kind == ALARM_RAISED));
    }
    for (message, state, is_new) in alarms.into_values() {
        alerts.push(alarm(node, message, state, is_new.then_some(now_ms + SHOWN_MS)));
    }
    Value::Array(alerts)
}

/// An open alarm has no `endsAt`: Alertmanager then times it out by its own clock.
fn alarm(node: &str, message: &Message, state: &AlarmState, shown_until_ms: Option<u64>) -> Value {
    let mut alert = common(node, message, state.kind.alert(), state.began_ms);
    alert["labels"]["kind"] = json!(state.kind.name());
    if let Some(name) = &state.about {
        alert["labels"]["name"] = json!(name);
    }
    if let Some(ended_ms) = state.ended_ms {
        alert["endsAt"] = json!(Utc(ended_ms.max(shown_until_ms.unwrap_or(0))));
        alert["annotations"]["ended"] = json!(Utc(ended_ms));
    }
    alert
}

/// The id is a label, so that two events with one key are two alerts.
fn event(node: &str, message: &Message, now_ms: u64) -> Value {
    let mut alert = common(node, message, "SbcEvent", message.at_ms);
    alert["labels"]["kind"] = json!(message.kind);
    alert["labels"]["id"] = json!(message.id);
    alert["endsAt"] = json!(Utc(now_ms.max(message.at_ms) + SHOWN_MS));
    for (name, value) in &message.details {
        // The name of an annotation has only letters, digits and underscores.
        let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
        alert["annotations"][name] = json!(value);
    }
    alert
}

fn common(node: &str, message: &Message, name: &str, began_ms: u64) -> Value {
    json!({
        "labels": {
            "alertname": name,
            "severity": message.severity.name(),
            "node": node,
            "key": message.key,
        },
        "annotations": { "summary": message.text },
        "startsAt": Utc(began_ms),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::samples::{alarm, refusal};

    fn alerts<const N: usize>(messages: [Message; N]) -> Vec<Value> {
        serde_json::from_value(body("n1", &messages.map(Arc::new), 10_000)).unwrap()
    }

    #[test]
    fn the_beginning_and_the_end_of_an_alarm_have_the_same_labels() {
        let raised = json!({
            "labels": {
                "alertname": "SbcTrunkDown", "severity": "critical", "node": "n1",
                "key": "trunk/trunk t", "kind": "trunk", "name": "t",
            },
            "annotations": { "summary": "trunk t: all peers are down" },
            "startsAt": "1970-01-01T00:00:01.000Z",
        });
        let ended = alerts([alarm("t", Some(3_000))]).remove(0);
        assert_eq!(ended["labels"], raised["labels"]);
        assert_eq!(ended["endsAt"], "1970-01-01T00:00:03.000Z");
        assert_eq!(alerts([alarm("t", None)]), [raised]);
    }

    #[test]
    fn an_alarm_that_ended_before_it_was_sent_fires_for_a_minute() {
        let over = alerts([alarm("t", None), alarm("t", Some(3_000))]);
        assert_eq!(over.len(), 1);
        assert_eq!(over[0]["endsAt"], "1970-01-01T00:01:10.000Z");
        assert_eq!(over[0]["annotations"]["ended"], "1970-01-01T00:00:03.000Z");
        assert_eq!(alerts([alarm("t", Some(3_000)), alarm("t", None)]), alerts([alarm("t", None)]));
    }

    #[test]
    fn an_event_fires_for_a_minute_and_has_valid_annotations() {
        let event = Message { details: vec![("trunk-a", "in".to_owned())], ..refusal("a") };
        let alert = alerts([event]).remove(0);
        assert_eq!(alert["labels"]["id"], "2e");
        assert_eq!(alert["annotations"]["trunk_a"], "in");
        assert_eq!(alert["endsAt"], "1970-01-01T00:01:10.000Z");
    }
}
