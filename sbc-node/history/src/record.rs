//! The history's view of a CDR: the outcome of the call, its search terms, and its share of the
//! totals.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use sbc_files::story::{self, Finding};
use sbc_files::time::Utc;
use sbc_files::{names, printable};
use sbc_proto::admin::v1 as pb;
use serde_json::Value;

use crate::key::Key;
use crate::pack::UNPACKED_MAX;
use crate::term::{self, Party};
use crate::totals::{INBOUND, OUTBOUND};

/// A MOS below this is bad, in hundredths.
const BAD_MOS: u64 = 350;

/// The outcome of a call. ASR counts the answered calls; NER also the missed ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposition {
    Answered,
    /// The called party was busy, declined or did not answer, or the caller gave up.
    Missed,
    Failed,
}

impl Disposition {
    /// The outcome of a call by its record.
    pub fn of(record: &Value) -> Disposition {
        if record["answered"].is_string() {
            return Disposition::Answered;
        }
        if record["cause"] == "refused" {
            return Disposition::Failed;
        }
        if record["ended_by"] == "caller" {
            return Disposition::Missed;
        }
        let mut attempts = attempts(record).iter().rev();
        match attempts.find(|attempt| attempt["cause"] != "cancelled") {
            Some(attempt) if attempt["failure"].is_string() => Disposition::of_unanswered(attempt),
            // The SBC has ended the call while it rang.
            _ if record["cause"] == "setup-timeout" && record["ringing"].is_string() => {
                Disposition::Missed
            }
            _ => Disposition::of_unanswered(record),
        }
    }

    /// The outcome by `cause` and `status` of an attempt or a call.
    fn of_unanswered(attempt: &Value) -> Disposition {
        match (text(attempt, "cause"), status(attempt)) {
            ("no-answer" | "cancelled" | "do-not-disturb" | "forwarded" | "feature-code", _)
            | ("", 480 | 486 | 487 | 600 | 603 | 607 | 608) => Disposition::Missed,
            _ => Disposition::Failed,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Disposition::Answered => "answered",
            Disposition::Missed => "missed",
            Disposition::Failed => "failed",
        }
    }
}

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value[key].as_str().unwrap_or_default()
}

fn count(value: &Value, key: &str) -> u64 {
    value[key].as_u64().unwrap_or(0)
}

fn status(value: &Value) -> u32 {
    u32::try_from(count(value, "status")).unwrap_or(0)
}

fn time(value: &Value, key: &str) -> Option<u64> {
    value[key].as_str().and_then(Utc::parse).map(|at| at.0)
}

fn attempts(record: &Value) -> &[Value] {
    record["attempts"].as_array().map_or(&[], Vec::as_slice)
}

/// A MOS in hundredths.
#[expect(clippy::cast_possible_truncation, reason = "the value is between 0 and 1,000")]
pub(crate) fn hundredths(score: f64) -> u64 {
    (score.clamp(0.0, 10.0) * 100.0).round() as u64
}

/// The properties of a call that have few values, as in the table `shape`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Shape {
    pub(crate) outcome: &'static str,
    pub(crate) status: u32,
    /// The MOS in tenths, rounded down; 0 if it is not known.
    pub(crate) score: u64,
    pub(crate) trunks: String,
    pub(crate) causes: String,
}

/// A CDR that has an id and a beginning.
pub(crate) struct Record<'a> {
    pub(crate) json: &'a str,
    pub(crate) key: Key,
    value: Value,
    outcome: Disposition,
    finding: Option<Finding>,
}

impl<'a> Record<'a> {
    pub(crate) fn parse(line: &'a [u8]) -> Option<Record<'a>> {
        if line.len() > UNPACKED_MAX {
            return None;
        }
        let json = str::from_utf8(line).ok()?.trim();
        let value: Value = serde_json::from_str(json).ok()?;
        let key = Key::new(time(&value, "started")?, value["call"].as_str()?);
        let outcome = Disposition::of(&value);
        let finding = story::finding(&value);
        Some(Record { json, key, value, outcome, finding })
    }

    pub(crate) fn ended_ms(&self) -> u64 {
        time(&self.value, "ended").unwrap_or(self.key.started_ms)
    }

    /// Whether somebody is likely to ask what went wrong.
    pub(crate) fn had_trouble(&self) -> bool {
        match self.outcome {
            Disposition::Answered => self.finding.is_some(),
            Disposition::Missed => false,
            Disposition::Failed => true,
        }
    }

    /// The call's id, and the Call-IDs of its legs.
    pub(crate) fn ids(&self) -> [&str; 3] {
        let record = &self.value;
        [text(record, "call"), text(&record["a"], "call_id"), text(&record["b"], "call_id")]
    }

    fn caller(&self) -> &str {
        names::user_part(text(&self.value, "from"))
    }

    fn dialled(&self) -> &str {
        match text(&self.value, "dialled_number") {
            "" => names::user_part(text(&self.value, "dialled")),
            number => number,
        }
    }

    /// Both legs and all attempts: each has `trunk` and `peer`.
    fn ends(&self) -> impl Iterator<Item = &Value> {
        [&self.value["a"], &self.value["b"]].into_iter().chain(attempts(&self.value))
    }

    /// The media that a side sent in the first stream that has a MOS, or else in the first one.
    fn media(&self, side: &str) -> &Value {
        let streams = &self.value["media"];
        let mut sent = streams.as_array().into_iter().flatten().map(|stream| &stream[side]);
        sent.find(|sent| sent["mos"].is_number()).unwrap_or(&streams[0][side])
    }

    /// The worst MOS of these sides, in hundredths.
    fn score(&self, sides: &[&str]) -> Option<u64> {
        sides.iter().filter_map(|side| self.media(side)["mos"].as_f64()).map(hundredths).min()
    }

    pub(crate) fn shape(&self) -> Shape {
        let record = &self.value;
        let trunks = self.ends().map(|end| text(end, "trunk"));
        let finding = self.finding.as_ref().map_or("", |finding| finding.kind);
        let causes = attempts(record).iter().map(|attempt| text(attempt, "cause"));
        let causes = causes.chain([text(record, "cause"), text(record, "refusal"), finding]);
        Shape {
            outcome: self.outcome.as_str(),
            status: status(record),
            score: self.score(&["a", "b"]).unwrap_or(0) / 10,
            trunks: term::list(distinct(trunks)),
            causes: term::list(distinct(causes)),
        }
    }

    /// The terms that filters of a search ask for.
    pub(crate) fn filter_terms(&self) -> BTreeSet<String> {
        let record = &self.value;
        let mut terms = BTreeSet::from_iter(term::party(Party::Caller, self.caller()));
        terms.extend(term::display_name(text(record, "from_name")));
        for number in distinct([self.dialled(), text(record, "called_number")]) {
            terms.extend(term::party(Party::Called, number));
        }
        for user in distinct([text(record, "user"), text(record, "called_user")]) {
            terms.insert(term::user(user));
        }
        let peers = self.ends().filter_map(|end| text(end, "peer").parse::<SocketAddr>().ok());
        terms.extend(peers.map(|peer| term::address(peer.ip())));
        terms
    }

    /// The terms that find this call by an id, by the call that it continues, or by a trunk at
    /// which it failed.
    pub(crate) fn link_terms(&self) -> BTreeSet<String> {
        let mut terms: BTreeSet<String> = distinct(self.ids()).into_iter().map(term::id).collect();
        terms.extend(self.value["transfer_of"].as_str().map(term::transfer_of));
        terms.extend(self.failed_attempts().map(|attempt| term::error_at(text(attempt, "trunk"))));
        terms
    }

    fn failed_attempts(&self) -> impl Iterator<Item = &Value> {
        attempts(&self.value).iter().filter(|attempt| {
            attempt["failure"].is_string()
                && Disposition::of_unanswered(attempt) == Disposition::Failed
        })
    }

    /// The last failure of this call on its way to `trunk`.
    pub(crate) fn error_at(&self, trunk: &str) -> Option<pb::TrunkError> {
        let attempt = self.failed_attempts().filter(|attempt| attempt["trunk"] == trunk).last()?;
        let failure = text(attempt, "failure");
        Some(pb::TrunkError {
            at_ms: self.key.started_ms,
            call: text(&self.value, "call").to_owned(),
            status: status(attempt),
            peer: text(attempt, "peer").to_owned(),
            text: match text(attempt, "said") {
                "" => failure.to_owned(),
                said => format!("{failure} ({said})"),
            },
        })
    }

    /// The call's share of the totals of all calls and of its trunks, by trunk and direction.
    pub(crate) fn sums(&self) -> BTreeMap<(&str, &'static str), pb::CallSums> {
        let record = &self.value;
        let mut sums = BTreeMap::from([(("", ""), self.sums_with_media(&["a", "b"]))]);
        let source = text(&record["a"], "trunk");
        if !source.is_empty() {
            sums.insert((source, INBOUND), self.sums_with_media(&["a"]));
        }
        // A trunk counts a call once, however many of its peers were tried: the last one decides.
        for attempt in attempts(record) {
            let trunk = text(attempt, "trunk");
            if !trunk.is_empty() && attempt["cause"] != "forwarded" {
                let outcome = Disposition::of_unanswered(attempt);
                sums.insert((trunk, OUTBOUND), counted(outcome, status(attempt)));
            }
        }
        let target = text(&record["b"], "trunk");
        if !target.is_empty() {
            let whole = self.sums_with_media(&["b"]);
            let tried = sums.entry((target, OUTBOUND)).or_insert(whole);
            if self.outcome == Disposition::Answered {
                *tried = whole;
            } else {
                tried.delay_ms = whole.delay_ms;
                tried.delays = whole.delays;
            }
        }
        sums
    }

    /// The totals of the call as its caller saw it, with the media that came from `sides`.
    fn sums_with_media(&self, sides: &[&str]) -> pb::CallSums {
        let record = &self.value;
        let mut sums = counted(self.outcome, status(record));
        if let Some(heard_ms) = time(record, "ringing").or(time(record, "answered")) {
            sums.delay_ms = heard_ms.saturating_sub(self.key.started_ms);
            sums.delays = 1;
        }
        sums.duration_ms = count(record, "duration_ms");
        if let Some(score) = self.score(sides) {
            sums.score_hundredths = score;
            sums.scores = 1;
            sums.bad_scores = u64::from(score < BAD_MOS);
        }
        for sent in sides.iter().map(|side| self.media(side)) {
            sums.packets = sums.packets.saturating_add(count(sent, "packets"));
            sums.lost = sums.lost.saturating_add(count(sent, "lost"));
            sums.jitter_us = sums.jitter_us.max(count(sent, "jitter_us"));
        }
        sums.jitters = u64::from(sums.packets > 0);
        sums
    }

    pub(crate) fn summary(&self) -> pb::PastCall {
        let record = &self.value;
        let owned = |key: &str| text(record, key).to_owned();
        let mut summary = pb::PastCall {
            id: owned("call"),
            node: owned("node"),
            started_ms: self.key.started_ms,
            caller: names::readable(self.caller()),
            caller_name: printable::line(text(record, "from_name")).into_owned(),
            called: names::readable(self.dialled()),
            trunk_a: text(&record["a"], "trunk").to_owned(),
            trunk_b: record["trunk"].as_str().unwrap_or(text(&record["b"], "trunk")).to_owned(),
            outcome: self.outcome.as_str().to_owned(),
            status: status(record),
            reason: owned("reason"),
            duration_ms: count(record, "duration_ms"),
            score: self.score(&["a", "b"]).unwrap_or(0) as f64 / 100.0,
            hangup: owned("hangup"),
            transfer_of: owned("transfer_of"),
            ..pb::PastCall::default()
        };
        if let Some(finding) = self.finding.clone() {
            summary.cause = finding.kind.to_owned();
            summary.finding = finding.what;
            summary.advice = finding.advice;
        }
        summary
    }
}

/// The words that are not empty, each once.
fn distinct<'a>(words: impl IntoIterator<Item = &'a str>) -> BTreeSet<&'a str> {
    words.into_iter().filter(|word| !word.is_empty()).collect()
}

fn counted(outcome: Disposition, status: u32) -> pb::CallSums {
    let class = |class: u32| u64::from(status / 100 == class);
    pb::CallSums {
        attempts: 1,
        answered: u64::from(outcome == Disposition::Answered),
        effective: u64::from(outcome != Disposition::Failed),
        status_3xx: class(3),
        status_4xx: class(4),
        status_5xx: class(5),
        status_6xx: class(6),
        ..pb::CallSums::default()
    }
}
