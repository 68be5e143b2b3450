//! Gives each alarm an id, a start time and an end time, by comparing the active alarms once a
//! second with the previous ones. Each change goes to the log, the event stream and history.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use tokio::time::{MissedTickBehavior, interval};

use super::Context;
use super::alarms::{Alarm, AlarmKind};
use crate::history::History;

const COMPARE_EVERY: Duration = Duration::from_secs(1);

impl Context {
    /// The active alarms, as of the latest comparison.
    pub fn open_alarms(&self) -> Vec<pb::AlarmEntry> {
        self.open_alarms.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Runs as long as the runtime.
    pub(crate) async fn log_alarms(self: Arc<Self>, history: History) {
        let mut tick = interval(COMPARE_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            let answering = self.shards.ask(|_, _, _| ()).await.len();
            let now = entries(self.alarms(answering), &self.node(), unix_ms());
            let changes = {
                let mut open = self.open_alarms.lock().unwrap_or_else(PoisonError::into_inner);
                update(&mut open, now, unix_ms())
            };
            changes.iter().for_each(|alarm| self.report_alarm(alarm));
            if !changes.is_empty() {
                history.add(pb::HistoryCopy { alarms: changes, ..pb::HistoryCopy::default() });
            }
        }
    }

    fn report_alarm(&self, alarm: &pb::AlarmEntry) {
        let kind = if alarm.ended_ms == 0 {
            tracing::warn!(id = %alarm.id, "alarm: {}", alarm.text);
            "alarm.raised"
        } else {
            tracing::info!(id = %alarm.id, "alarm has ended: {}", alarm.text);
            "alarm.ended"
        };
        self.events.publish(kind, || {
            (
                alarm.id.clone(),
                vec![("severity", alarm.severity.clone()), ("text", alarm.text.clone())],
            )
        });
    }
}

/// `critical` if calls fail or go unbilled now, `warning` if they may do so later.
fn severity(kind: AlarmKind) -> &'static str {
    match kind {
        AlarmKind::Records
        | AlarmKind::Quorum
        | AlarmKind::Link
        | AlarmKind::Registration
        | AlarmKind::Trunk
        | AlarmKind::Shard => "critical",
        _ => "warning",
    }
}

/// Converts alarms to entries that begin now. An alarm's text has its subject before the first
/// colon; the rest may change while the alarm lasts.
fn entries(alarms: Vec<Alarm>, node: &str, now_ms: u64) -> Vec<pb::AlarmEntry> {
    let mut entries: Vec<pb::AlarmEntry> = Vec::new();
    for Alarm { kind, text } in alarms {
        let subject = text.split_once(": ").map_or(kind.name(), |(subject, _)| subject).to_owned();
        let first = format!("{}/{subject}", kind.name());
        let mut id = first.clone();
        let mut number = 1;
        while entries.iter().any(|other| other.id == id) {
            number += 1;
            id = format!("{first}/{number}");
        }
        let severity = severity(kind).to_owned();
        entries.push(pb::AlarmEntry {
            id,
            node: node.to_owned(),
            severity,
            subject,
            text,
            began_ms: now_ms,
            ended_ms: 0,
        });
    }
    entries
}

/// Replaces the open alarms. Returns those that have begun or ended.
fn update(
    open: &mut Vec<pb::AlarmEntry>,
    mut now: Vec<pb::AlarmEntry>,
    now_ms: u64,
) -> Vec<pb::AlarmEntry> {
    let mut changes = Vec::new();
    for alarm in &mut now {
        match open.iter().position(|before| before.id == alarm.id) {
            Some(at) => alarm.began_ms = open.swap_remove(at).began_ms,
            None => changes.push(alarm.clone()),
        }
    }
    let ended = std::mem::replace(open, now);
    changes.extend(ended.into_iter().map(|alarm| pb::AlarmEntry { ended_ms: now_ms, ..alarm }));
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_begins_once_and_ends_once_although_its_text_changes() {
        let mut open = Vec::new();
        let mut at = |now_ms, texts: &[&str]| {
            let alarms = texts
                .iter()
                .map(|text| Alarm { kind: AlarmKind::Certificate, text: (*text).to_owned() });
            let changes = update(&mut open, entries(alarms.collect(), "n1", now_ms), now_ms);
            let lines = changes.iter().map(|a| format!("{} {} {}", a.id, a.began_ms, a.ended_ms));
            lines.collect::<Vec<_>>()
        };
        assert_eq!(at(1, &["a.pem: expires in 2 days"]), ["certificate/a.pem 1 0"]);
        assert_eq!(at(2, &["a.pem: expires in 1 days"]), [""; 0]);
        assert_eq!(at(3, &["a.pem: expired", "a.pem: unreadable"]), ["certificate/a.pem/2 3 0"]);
        assert_eq!(at(4, &[]), ["certificate/a.pem 1 4", "certificate/a.pem/2 3 4"]);
    }
}
