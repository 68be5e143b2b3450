//! One notification, before it has a format. Every text in it is one printable line of bounded length.

use sbc_base::alarm::AlarmKind;
use sbc_base::printable;
use sbc_config::notify::AUDIT;
use sbc_edge::telemetry::events::LiveEvent;
use sbc_health::log::LoggedAlarm;
use sbc_proto::admin::v1 as pb;
use sbc_record::peers::{WAITING_ROOM_TRUNK, without_addresses};

pub(crate) const ALARM_RAISED: &str = "alarm.raised";
pub(crate) const ALARM_ENDED: &str = "alarm.ended";
pub(crate) const MISSED: &str = "missed";
const TEXT_BYTES_MAX: usize = 1_000;

/// The origins of messages, from the most urgent to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    Alarm,
    Audit,
    Event,
}

impl Class {
    pub(crate) fn of(kind: &str) -> Class {
        match kind {
            ALARM_RAISED | ALARM_ENDED => Class::Alarm,
            AUDIT => Class::Audit,
            _ => Class::Event,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Severity {
    Critical,
    Warning,
    Info,
}

impl Severity {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Info => "info",
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Message {
    /// Random. A repeated message keeps it, so that a receiver can discard the repetition.
    pub(crate) id: String,
    pub(crate) at_ms: u64,
    pub(crate) kind: &'static str,
    /// Equal on all nodes that report the same thing, and for the beginning and end of an alarm.
    pub(crate) key: String,
    pub(crate) severity: Severity,
    pub(crate) subject: String,
    /// The whole message in words.
    pub(crate) text: String,
    pub(crate) details: Vec<(&'static str, String)>,
    pub(crate) alarm: Option<AlarmState>,
}

/// The part of a message that only alarms have.
#[derive(Clone, Debug)]
pub(crate) struct AlarmState {
    pub(crate) kind: AlarmKind,
    /// The name of the trunk or node.
    pub(crate) about: Option<String>,
    pub(crate) began_ms: u64,
    pub(crate) ended_ms: Option<u64>,
}

impl Message {
    fn new(at_ms: u64, kind: &'static str, subject: &str, text: &str) -> Message {
        Message {
            id: format!("{:016x}", rand::random::<u64>()),
            at_ms,
            kind,
            key: line(&format!("{kind}/{subject}")),
            severity: Severity::Info,
            subject: line(subject),
            text: line(text),
            details: Vec::new(),
            alarm: None,
        }
    }

    /// The end of an alarm that has ended, and otherwise its beginning.
    pub(crate) fn of_alarm(logged: &LoggedAlarm) -> Message {
        let LoggedAlarm { alarm, began_ms, ended_ms, .. } = logged;
        let kind = if ended_ms.is_some() { ALARM_ENDED } else { ALARM_RAISED };
        let mut details =
            vec![("alarm", alarm.kind.name().to_owned()), ("began-ms", began_ms.to_string())];
        details.extend(ended_ms.map(|at_ms| ("ended-ms", at_ms.to_string())));
        Message {
            key: line(&logged.id),
            severity: if alarm.kind.is_critical() { Severity::Critical } else { Severity::Warning },
            details,
            alarm: Some(AlarmState {
                kind: alarm.kind,
                about: alarm.about.as_deref().map(line),
                began_ms: *began_ms,
                ended_ms: *ended_ms,
            }),
            ..Message::new(ended_ms.unwrap_or(*began_ms), kind, &alarm.subject, &logged.text())
        }
    }

    pub(crate) fn of_audit(entry: &pb::AuditEntry) -> Message {
        let pb::AuditEntry { account, source, via, action, subject, outcome, error, .. } = entry;
        let change = format!("{action} {subject}");
        let colon = if error.is_empty() { "" } else { ": " };
        let text = format!("{account} ({via}): {}: {outcome}{colon}{error}", change.trim_end());
        let details = [
            ("account", account),
            ("source", source),
            ("via", via),
            ("action", action),
            ("outcome", outcome),
            ("error", error),
        ];
        Message {
            key: line(&format!("{AUDIT}/{action}")),
            details: details.map(|(name, value)| (name, line(value))).into(),
            ..Message::new(entry.at_ms, AUDIT, subject, &text)
        }
    }

    /// Like the event stream, it omits the placeholders of bots, SMSCs and queues.
    pub(crate) fn of_event(event: &LiveEvent) -> Message {
        let subject = without_addresses(&event.subject);
        let mut text = format!("{} {subject}", event.kind);
        let mut details = Vec::new();
        for (name, value) in &event.details {
            if value != WAITING_ROOM_TRUNK {
                let value = line(&without_addresses(value));
                text += &format!(" {name}={value}");
                details.push((*name, value));
            }
        }
        Message { details, ..Message::new(event.at_ms, event.kind, &subject, &text) }
    }

    /// Tells a receiver of the gap in its messages.
    pub(crate) fn missed(at_ms: u64, receiver: &str, count: u64) -> Message {
        let text = format!("messages lost on the way to receiver {receiver}: {count}");
        Message {
            severity: Severity::Warning,
            details: vec![("missed", count.to_string())],
            ..Message::new(at_ms, MISSED, receiver, &text)
        }
    }

    pub(crate) fn test(at_ms: u64, receiver: &str) -> Message {
        Message::new(at_ms, "test", receiver, &format!("test of receiver {receiver}"))
    }
}

/// Texts may quote peers, and end up in the terminals and logs of other systems.
fn line(text: &str) -> String {
    printable::line(&text[..text.floor_char_boundary(TEXT_BYTES_MAX)]).into_owned()
}

#[cfg(test)]
pub(crate) mod samples {
    use sbc_base::alarm::Alarm;

    use super::*;

    pub(crate) fn trunk_down(trunk: &str, ended_ms: Option<u64>) -> LoggedAlarm {
        LoggedAlarm {
            id: format!("trunk/trunk {trunk}"),
            alarm: Alarm::of_trunk(AlarmKind::Trunk, trunk, "all peers are down"),
            began_ms: 1_000,
            ended_ms,
            is_confirmed: true,
        }
    }

    pub(crate) fn alarm(trunk: &str, ended_ms: Option<u64>) -> Message {
        Message { id: "1f".to_owned(), ..Message::of_alarm(&trunk_down(trunk, ended_ms)) }
    }

    pub(crate) fn refusal(from: &str) -> Message {
        let event = LiveEvent {
            id: String::new(),
            at_ms: 2_000,
            kind: "request.refused",
            subject: from.to_owned(),
            details: vec![("status", "403".to_owned())],
        };
        Message { id: "2e".to_owned(), ..Message::of_event(&event) }
    }
}
