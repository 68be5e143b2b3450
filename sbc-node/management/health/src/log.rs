//! Gives each alarm an id, a beginning and an end, by comparing the alarms that the components
//! report with the open ones.
//!
//! An alarm that is no longer reported has not always lost its cause: after a restart, no peer has
//! failed a probe yet. Such an alarm stays open until its cause has been checked.

use std::collections::{BTreeMap, VecDeque};

use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_proto::admin::v1 as pb;
use serde::{Deserialize, Serialize};

/// The ended alarms that are kept, for a node without history.
const ENDED_MAX: usize = 200;

/// An alarm with its times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedAlarm {
    pub id: String,
    pub alarm: Alarm,
    pub began_ms: u64,
    pub ended_ms: Option<u64>,
    /// False while only an earlier process of this node has reported it.
    #[serde(skip)]
    pub is_confirmed: bool,
}

impl LoggedAlarm {
    pub fn text(&self) -> String {
        if self.is_confirmed || self.ended_ms.is_some() {
            return self.alarm.text.clone();
        }
        format!("{} (not checked since the node started)", self.alarm.text)
    }

    pub fn entry(&self, node: &str) -> pb::AlarmEntry {
        pb::AlarmEntry {
            id: self.id.clone(),
            node: node.to_owned(),
            severity: self.alarm.kind.severity().to_owned(),
            subject: self.alarm.subject.clone(),
            text: self.text(),
            began_ms: self.began_ms,
            ended_ms: self.ended_ms.unwrap_or(0),
        }
    }
}

/// The text of an alarm without its subject.
pub fn problem_in<'a>(text: &'a str, subject: &str) -> &'a str {
    text.strip_prefix(subject).and_then(|rest| rest.strip_prefix(": ")).unwrap_or(text)
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AlarmLog {
    /// By id.
    open: BTreeMap<String, LoggedAlarm>,
    /// The latest end first.
    ended: VecDeque<LoggedAlarm>,
}

impl AlarmLog {
    /// The open alarms: the critical ones first, and then by age.
    pub fn open(&self) -> Vec<LoggedAlarm> {
        let mut open: Vec<_> = self.open.values().cloned().collect();
        open.sort_by_key(|open| (!open.alarm.kind.is_critical(), open.began_ms));
        open
    }

    pub fn ended(&self) -> impl Iterator<Item = &LoggedAlarm> {
        self.ended.iter()
    }

    pub fn has_open(&self, kind: AlarmKind) -> bool {
        self.open.values().any(|open| open.alarm.kind == kind)
    }

    /// The problem in the open alarm of a subject.
    pub fn problem_of(&self, subject: &str) -> Option<&str> {
        let open = self.open.values().find(|open| open.alarm.subject == subject)?;
        Some(problem_in(&open.alarm.text, subject))
    }

    /// An alarm that is shown, but not logged.
    pub fn unlogged(&self, alarm: Alarm, now_ms: u64) -> LoggedAlarm {
        let id = self.free_id(&alarm);
        LoggedAlarm { id, alarm, began_ms: now_ms, ended_ms: None, is_confirmed: true }
    }

    /// Opens the `reported` alarms, and ends the others unless they are undecided. Returns those
    /// that have begun or ended.
    pub fn update(
        &mut self,
        now_ms: u64,
        reported: Vec<Alarm>,
        is_undecided: impl Fn(&LoggedAlarm) -> bool,
    ) -> Vec<LoggedAlarm> {
        let mut changes = Vec::new();
        let mut unreported = std::mem::take(&mut self.open);
        // Only their texts tell the alarms of one subject apart, so the unchanged ones go first.
        let mut others = Vec::new();
        for alarm in reported {
            let id = find_id(&unreported, &alarm, |before| *before == alarm);
            match id.and_then(|id| unreported.remove_entry(&id)) {
                Some((id, before)) => {
                    self.open.insert(id, LoggedAlarm { is_confirmed: true, ..before });
                }
                None => others.push(alarm),
            }
        }
        for alarm in others {
            let id = find_id(&unreported, &alarm, |before| first_id(before) == first_id(&alarm));
            let id = id.unwrap_or_else(|| self.free_id(&alarm));
            let before = unreported.remove(&id);
            let began_ms = before.as_ref().map_or(now_ms, |before| before.began_ms);
            let logged = LoggedAlarm { id, alarm, began_ms, ended_ms: None, is_confirmed: true };
            if before.is_none() {
                changes.push(logged.clone());
            }
            self.open.insert(logged.id.clone(), logged);
        }
        for (id, logged) in unreported {
            if is_undecided(&logged) {
                self.open.insert(id, logged);
                continue;
            }
            let ended = LoggedAlarm { ended_ms: Some(now_ms.max(logged.began_ms)), ..logged };
            self.ended.push_front(ended.clone());
            changes.push(ended);
        }
        self.ended.truncate(ENDED_MAX);
        changes
    }

    /// Adds an alarm that is only known after its end.
    pub fn add_ended(&mut self, alarm: Alarm, began_ms: u64, now_ms: u64) -> LoggedAlarm {
        let (id, began_ms) = (self.free_id(&alarm), began_ms.min(now_ms));
        let ended = LoggedAlarm { id, alarm, began_ms, ended_ms: Some(now_ms), is_confirmed: true };
        self.ended.push_front(ended.clone());
        self.ended.truncate(ENDED_MAX);
        ended
    }

    fn free_id(&self, alarm: &Alarm) -> String {
        let first = first_id(alarm);
        let mut id = first.clone();
        let mut number = 1;
        while self.open.contains_key(&id) {
            number += 1;
            id = format!("{first}/{number}");
        }
        id
    }
}

/// The id of the first alarm of this kind, subject and part. Further ones add a number to it.
fn first_id(alarm: &Alarm) -> String {
    let id = format!("{}/{}", alarm.kind.name(), alarm.subject);
    match &alarm.part {
        Some(part) => format!("{id}/{part}"),
        None => id,
    }
}

/// Searches those of `open` whose ids begin like that of `alarm`.
fn find_id(
    open: &BTreeMap<String, LoggedAlarm>,
    alarm: &Alarm,
    is_wanted: impl Fn(&Alarm) -> bool,
) -> Option<String> {
    let first = first_id(alarm);
    let mut alike = open.range(first.clone()..).take_while(|(id, _)| id.starts_with(&first));
    alike.find(|(_, logged)| is_wanted(&logged.alarm)).map(|(id, _)| id.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(changes: &[LoggedAlarm]) -> Vec<String> {
        let entries = changes.iter().map(|logged| logged.entry("n1"));
        entries.map(|entry| format!("{} {} {}", entry.id, entry.began_ms, entry.ended_ms)).collect()
    }

    #[test]
    fn an_alarm_begins_once_and_ends_once_although_its_text_changes() {
        let mut log = AlarmLog::default();
        let mut at = |now_ms, texts: &[&str]| {
            let alarms = texts.iter().map(|text| Alarm::new(AlarmKind::Certificate, "a.pem", text));
            lines(&log.update(now_ms, alarms.collect(), |_| false))
        };
        assert_eq!(at(1, &["expires in 2 days"]), ["certificate/a.pem 1 0"]);
        assert_eq!(at(2, &["expires in 1 days"]), [""; 0]);
        assert_eq!(at(3, &["expired", "unreadable"]), ["certificate/a.pem/2 3 0"]);
        assert_eq!(at(4, &[]), ["certificate/a.pem 1 4", "certificate/a.pem/2 3 4"]);
    }

    #[test]
    fn alarms_of_one_subject_begin_and_end_with_their_own_texts() {
        let mut log = AlarmLog::default();
        let mut at = |now_ms, texts: &[&str]| -> Vec<String> {
            let alarms = texts.iter().map(|text| Alarm::new(AlarmKind::Billing, "s", text));
            let changes = log.update(now_ms, alarms.collect(), |_| false);
            changes.iter().map(|logged| format!("{} {}", logged.id, logged.text())).collect()
        };
        assert_eq!(at(1, &["refused"]), ["billing/s s: refused"]);
        assert_eq!(at(2, &["1 waits", "refused"]), ["billing/s/2 s: 1 waits"]);
        assert_eq!(at(3, &["1 waits"]), ["billing/s s: refused"]);
        assert_eq!(at(4, &["2 wait"]), [""; 0]);
        assert_eq!(at(5, &[]), ["billing/s/2 s: 2 wait"]);
    }

    #[test]
    fn of_two_alarms_about_a_trunk_the_one_ends_whose_cause_has_ended() {
        let lost = |aor| Alarm::of_trunk(AlarmKind::Registration, "t", "not registered").part(aor);
        let mut log = AlarmLog::default();
        log.update(1, vec![lost("a")], |_| false);
        log.update(2, vec![lost("a"), lost("b")], |_| false);
        let changes = log.update(3, vec![lost("b")], |_| false);
        assert_eq!(lines(&changes), ["registration/trunk t/a 1 3"]);
    }

    #[test]
    fn an_alarm_outlasts_a_restart_until_its_cause_is_checked() {
        let down = || vec![Alarm::of_trunk(AlarmKind::Trunk, "t", "all peers are down")];
        let mut log = AlarmLog::default();
        log.update(1, down(), |_| false);
        let mut log: AlarmLog = serde_json::from_value(serde_json::json!(log)).unwrap();
        assert_eq!(log.update(2, Vec::new(), |open| !open.is_confirmed), []);
        assert!(log.open()[0].text().ends_with("down (not checked since the node started)"));
        assert_eq!(log.update(3, down(), |_| false), []);
        assert_eq!(log.open()[0].text(), "trunk t: all peers are down");
        let changes = log.update(4, Vec::new(), |open| !open.is_confirmed);
        assert_eq!(lines(&changes), ["trunk/trunk t 1 4"]);
    }

    #[test]
    fn the_worst_alarm_comes_first_and_ended_ones_are_bounded() {
        let mut log = AlarmLog::default();
        let rates = || Alarm::new(AlarmKind::Rates, "rates", "invalid");
        for now_ms in 1..=1_000 {
            let other = Alarm::of_node(&now_ms.to_string(), "down");
            log.update(now_ms, vec![rates(), other], |_| false);
        }
        assert_eq!(lines(&log.open()), ["node/node 1000 1000 0", "rates/rates 1 0"]);
        assert_eq!(log.ended().count(), ENDED_MAX);
    }
}
