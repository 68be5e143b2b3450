//! All that the phones and the SMSC have seen of each text, and the checks of it.
//!
//! A text has a number, with which each of its parts begins. It may arrive twice after a harsh fault, as the manual says.

use std::collections::{BTreeMap, BTreeSet};

use sbc_contract::{Cdr, DeliveryStatus};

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
    GentleRun,
    NextTarget,
    Moved,
    PassingError,
    SlowResponse,
    Unconfirmed,
    Expired,
    Refunded,
    Unbound,
    RestartedAloneWithTexts,
}

impl Mark {
    pub(super) const ALL: [Mark; 20] = [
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
        Mark::GentleRun,
        Mark::NextTarget,
        Mark::Moved,
        Mark::PassingError,
        Mark::SlowResponse,
        Mark::Unconfirmed,
        Mark::Expired,
        Mark::Refunded,
        Mark::Unbound,
        Mark::RestartedAloneWithTexts,
    ];
}

/// The worst fault of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Weather {
    #[default]
    Calm,
    /// Nodes stop in good order, and SMSCs are slow or fail.
    Gentle,
    Harsh,
}

/// The octets of a part of a long text.
const PART_BYTES: usize = 153;

/// The SMSC's treatment of a text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Fate {
    #[default]
    Delivered,
    /// The receipt of its last part says so.
    Undeliverable,
    /// Its last part is refused.
    Refused,
}

/// A text from a phone to the SMSC.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Sent {
    pub(super) parts: usize,
    pub(super) fate: Fate,
    pub(super) is_accepted: bool,
    /// The numbers of the parts in the order in which the SMSC has taken them.
    pub(super) taken: Vec<usize>,
    /// The first words of each report.
    reports: Vec<String>,
    /// The fate and the parts to bill of each record, except those of receipts.
    records: Vec<(DeliveryStatus, usize)>,
    pub(super) paid: usize,
    pub(super) refunded: usize,
}

/// A text from the SMSC to a phone.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Came {
    pub(super) parts: usize,
    /// The bodies that a phone has accepted.
    pub(super) bodies: Vec<String>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    pub(super) weather: Weather,
    pub(super) harsh_faults: usize,
    pub(super) has_slow_centre: bool,
    /// The texts have a short `validity`.
    pub(super) may_expire: bool,
    pub(super) sent: Vec<Sent>,
    pub(super) came: Vec<Came>,
    /// The highest number of a text that the SMSC has begun to take, for each SMSC and recipient.
    newest: BTreeMap<(usize, usize), usize>,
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

impl Sent {
    pub(super) fn new(parts: usize, fate: Fate) -> Sent {
        Sent { parts, fate, ..Sent::default() }
    }

    fn is_doubled(&self) -> bool {
        self.taken.len() > BTreeSet::from_iter(&self.taken).len() || self.reports.len() > 1
    }
}

impl Ledger {
    pub(super) fn mark(&mut self, mark: Mark) {
        *self.marks.entry(mark).or_default() += 1;
    }

    pub(super) fn violation(&mut self, text: String) {
        self.violations.push(text);
    }

    /// The SMSC has taken a part. Without faults, the texts for one recipient keep their order.
    pub(super) fn take(&mut self, smsc: usize, text: usize, number: usize) {
        self.sent[text].taken.push(number);
        let newest = self.newest.insert((smsc, recipient_of(text)), text);
        if self.weather == Weather::Calm && newest > Some(text) {
            self.violation(format!("text {text} was overtaken"));
        }
    }

    pub(super) fn record(&mut self, cdr: &Cdr) {
        let sms = cdr.billing.sms.as_ref().expect("the record of a text");
        if let (Ok(text), None) = (cdr.a.call_id.parse::<usize>(), sms.receipt_of) {
            self.sent[text].records.push((sms.delivery_status, sms.parts as usize));
        }
    }

    /// A phone has accepted a MESSAGE. All senders have one number, and each text a return path of its own.
    pub(super) fn read(&mut self, body: &str, return_path: Option<&str>) {
        let (text, _) = numbers_in(body);
        if body.contains(": #") && return_path != Some(format!("phones:{text}").as_str()) {
            self.violation(format!("the report of text {text} goes to {return_path:?}"));
        }
        match body.split_once(": #") {
            Some((word, _)) => self.sent[text].reports.push(word.to_owned()),
            None => self.came[text].bodies.push(body.to_owned()),
        }
    }

    /// The harms that a text to an SMSC has met.
    fn harms_of(&self, sent: &Sent) -> Vec<&'static str> {
        let is_harsh = self.weather == Weather::Harsh;
        let taken = BTreeSet::from_iter(&sent.taken).len();
        let due = sent.parts - usize::from(sent.fate == Fate::Refused);
        let has_report = |words: &str| sent.reports.iter().any(|it| it == words);
        let has_record = |fate| sent.records.iter().any(|(it, _)| *it == fate);
        let is_unconfirmed = has_report("Not confirmed") || has_record(DeliveryStatus::Unconfirmed);
        let has_expired = has_record(DeliveryStatus::Expired);
        let is_given_up =
            has_report("Not confirmed") || (has_expired && has_report("Not delivered"));
        let has_arrived = sent.fate == Fate::Delivered && taken == sent.parts;
        // A lost response hides that the SMSC has taken a part, which may then expire.
        let is_false = (has_report("Delivered") && !has_arrived)
            || (has_report("Not delivered") && has_arrived && !(is_harsh && has_expired));
        let arrived = taken - usize::from(sent.fate == Fate::Undeliverable && taken == sent.parts);
        let is_exact = sent.is_accepted && !is_harsh && !is_unconfirmed;
        let is_billed = matches!(sent.records[..], [(_, parts)] if parts == taken);
        let checks = [
            (sent.is_accepted && taken < due && !is_given_up, "to the centre is lost"),
            (sent.is_accepted && sent.reports.is_empty(), "is not reported"),
            (sent.is_accepted && sent.records.is_empty(), "has no record"),
            (is_false, "has a false report"),
            (has_expired && !self.may_expire, "has expired too soon"),
            (
                is_unconfirmed && !self.has_slow_centre && self.harsh_faults < 3,
                "is given up too soon",
            ),
            (self.weather == Weather::Calm && !sent.is_accepted, "is refused without a fault"),
            (!is_harsh && sent.is_doubled(), "is doubled without a harsh fault"),
            (!is_harsh && !sent.is_accepted && sent.paid != sent.refunded, "is refused and paid"),
            (!is_harsh && sent.refunded > sent.paid, "is refunded twice"),
            (is_exact && !is_billed, "has a wrong record"),
            (is_exact && sent.paid != sent.refunded + arrived, "has a wrong price"),
        ];
        checks.into_iter().filter_map(|(has_failed, harm)| has_failed.then_some(harm)).collect()
    }

    /// Call it when all has come to rest.
    pub(super) fn judge(&mut self) {
        let mut harms = Vec::new();
        let mut marks = Vec::from_iter(match self.weather {
            Weather::Calm => Some(Mark::RunWithoutFaults),
            Weather::Gentle => Some(Mark::GentleRun),
            Weather::Harsh => None,
        });
        for (text, sent) in self.sent.iter().enumerate() {
            harms
                .extend(self.harms_of(sent).iter().map(|it| format!("text {text} {it}: {sent:?}")));
            marks.extend(sent.is_doubled().then_some(Mark::Doubled));
            marks.extend(sent.reports.first().map(|_| Mark::Reported));
            marks.extend((sent.refunded > 0).then_some(Mark::Refunded));
            for (fate, _) in &sent.records {
                marks.extend((*fate == DeliveryStatus::Unconfirmed).then_some(Mark::Unconfirmed));
                marks.extend((*fate == DeliveryStatus::Expired).then_some(Mark::Expired));
            }
        }
        for (text, came) in self.came.iter().enumerate() {
            let whole: String = (1..=came.parts).map(|number| part_of(text, number)).collect();
            if !came.bodies.contains(&whole) {
                harms.push(format!("text {text} from the centre is lost: {came:?}"));
            } else if self.weather != Weather::Harsh && came.bodies.len() > 1 {
                harms.push(format!("text {text} from the centre is doubled without a harsh fault"));
            }
            marks.push(Mark::Received);
        }
        self.violations.extend(harms);
        marks.into_iter().for_each(|mark| self.mark(mark));
    }
}
