//! All that the phones and the centre have seen of each text, and the checks of it.
//!
//! A text has a number, with which each of its parts begins. It may arrive twice after a fault, as the manual says.

use std::collections::{BTreeMap, BTreeSet};

/// A situation that some run must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mark {
    Accepted,
    Unavailable,
    Received,
    Reported,
    Doubled,
    NewHolder,
    KilledWithSubmits,
    LateWrite,
    AllRowsAgain,
    RunWithoutFaults,
}

impl Mark {
    pub(super) const ALL: [Mark; 10] = [
        Mark::Accepted,
        Mark::Unavailable,
        Mark::Received,
        Mark::Reported,
        Mark::Doubled,
        Mark::NewHolder,
        Mark::KilledWithSubmits,
        Mark::LateWrite,
        Mark::AllRowsAgain,
        Mark::RunWithoutFaults,
    ];
}

/// The octets of a part of a long text.
const PART_BYTES: usize = 153;

/// The centre's treatment of a text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Fate {
    #[default]
    Delivered,
    /// The receipt of its last part says so.
    Undeliverable,
    /// Its last part is refused.
    Refused,
}

/// A text from a phone to the centre.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Sent {
    pub(super) parts: usize,
    pub(super) fate: Fate,
    pub(super) is_accepted: bool,
    /// The numbers of the parts in the order in which the centre has taken them.
    pub(super) taken: Vec<usize>,
    /// Whether each report has called it delivered.
    pub(super) reports: Vec<bool>,
    /// The row with the id of a part was not written, or a late write has replaced its tally.
    pub(super) may_lack_report: bool,
}

/// A text from the centre to a phone.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Came {
    pub(super) parts: usize,
    /// The bodies that a phone has accepted.
    pub(super) bodies: Vec<String>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    pub(super) sent: Vec<Sent>,
    pub(super) came: Vec<Came>,
    /// The highest number of a text that the centre has begun to take, for each recipient.
    newest: BTreeMap<usize, usize>,
    pub(super) marks: BTreeMap<Mark, u64>,
    pub(super) violations: Vec<String>,
}

pub(super) fn part_of(text: usize, number: usize) -> String {
    format!("#{text} {number} ")
}

/// The body of a MESSAGE that needs this many parts. The filler is the character that is quickest to encode.
pub(super) fn body_of(text: usize, parts: usize) -> String {
    let full = (1..parts).map(|number| format!("{:@<PART_BYTES$}", part_of(text, number)));
    full.chain([part_of(text, parts) + "the end"]).collect()
}

/// The numbers of the text and of the part with which a body begins.
pub(super) fn numbers_in(body: &str) -> (usize, usize) {
    let mut numbers =
        body.split_once('#').expect("a text").1.split(' ').map_while(|it| it.parse().ok());
    (numbers.next().expect("its number"), numbers.next().expect("that of its part"))
}

pub(super) fn recipient_of(text: usize) -> usize {
    text % 3
}

impl Ledger {
    pub(super) fn mark(&mut self, mark: Mark) {
        *self.marks.entry(mark).or_default() += 1;
    }

    pub(super) fn violation(&mut self, text: String) {
        self.violations.push(text);
    }

    /// The centre has taken a part. Without faults, the texts for one recipient keep their order.
    pub(super) fn take(&mut self, text: usize, number: usize, has_faults: bool) {
        self.sent[text].taken.push(number);
        let newest = self.newest.insert(recipient_of(text), text);
        if !has_faults && newest > Some(text) {
            self.violation(format!("text {text} was overtaken"));
        }
    }

    /// The log does not fence a write of a former holder. The name of a tally ends with its recipient.
    pub(super) fn overwrite_tally(&mut self, name: &str) {
        for (text, sent) in self.sent.iter_mut().enumerate() {
            sent.may_lack_report |= name.ends_with(&recipient_of(text).to_string());
        }
    }

    /// A phone has accepted a MESSAGE. All senders have one number, and each text a return path of its own.
    pub(super) fn read(&mut self, body: &str, return_path: Option<&str>) {
        let (text, _) = numbers_in(body);
        if body.contains(": #") && return_path != Some(format!("phones:{text}").as_str()) {
            self.violation(format!("the report of text {text} goes to {return_path:?}"));
        }
        match body.split_once(": #") {
            Some((word, _)) => self.sent[text].reports.push(word == "Delivered"),
            None => self.came[text].bodies.push(body.to_owned()),
        }
    }

    /// Call it when all has come to rest.
    pub(super) fn judge(&mut self, has_faults: bool) {
        let mut harms = Vec::new();
        let mut marks = Vec::from_iter((!has_faults).then_some(Mark::RunWithoutFaults));
        for (text, sent) in self.sent.iter().enumerate() {
            let due = sent.parts - usize::from(sent.fate == Fate::Refused);
            let taken: BTreeSet<_> = sent.taken.iter().collect();
            let is_delivered = sent.fate == Fate::Delivered;
            let needs_report =
                sent.is_accepted && (sent.fate == Fate::Refused || !sent.may_lack_report);
            let is_doubled = sent.taken.len() > taken.len() || sent.reports.len() > 1;
            let checks = [
                (sent.is_accepted && taken.len() < due, "to the centre is lost"),
                (needs_report && sent.reports.is_empty(), "is not reported"),
                (sent.reports.contains(&!is_delivered), "has a false report"),
                (!has_faults && !sent.is_accepted, "is refused without a fault"),
                (!has_faults && is_doubled, "is doubled without a fault"),
            ];
            let failed = checks.into_iter().filter(|(has_failed, _)| *has_failed);
            harms.extend(failed.map(|(_, harm)| format!("text {text} {harm}: {sent:?}")));
            marks.extend(is_doubled.then_some(Mark::Doubled));
            marks.extend(sent.reports.first().map(|_| Mark::Reported));
        }
        for (text, came) in self.came.iter().enumerate() {
            let whole: String = (1..=came.parts).map(|number| part_of(text, number)).collect();
            if !came.bodies.contains(&whole) {
                harms.push(format!("text {text} from the centre is lost: {came:?}"));
            } else if !has_faults && came.bodies.len() > 1 {
                harms.push(format!("text {text} from the centre is doubled without a fault"));
            }
            marks.push(Mark::Received);
        }
        self.violations.extend(harms);
        marks.into_iter().for_each(|mark| self.mark(mark));
    }
}
