//! The content of a delivery receipt (SMPP 3.4 §5.2.28, §5.3.2.12, appendix B), and the sum of those for the
//! parts of one text.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The final state of a message that the gateway has submitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Receipt {
    /// The ids in `receipted_message_id` and in the text. An SMSC may write each in its own base.
    pub(crate) ids: [Option<String>; 2],
    pub(crate) is_delivered: bool,
    /// Its source and its destination: usually the recipient and the sender of the message.
    pub(crate) addresses: [String; 2],
    /// It has come like a text, so any mobile phone may have written it.
    pub(crate) is_unmarked: bool,
    /// The state and the error in the SMSC's words, for the record.
    pub(crate) said: String,
}

/// The end of a text, or of some of its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartOutcome {
    Delivered,
    Failed,
    /// The SMSC has not responded, so no receipt can name it.
    Unknown,
}

impl Receipt {
    /// Reads the optional parameters, or else the text. `None` if the message is still under way, or if the
    /// SMSC does not know its delivery status.
    pub(crate) fn read(text: &str, (id, state): (Option<&str>, Option<u8>)) -> Option<Receipt> {
        let fields = Fields::of(text);
        let is_delivered = match state {
            Some(state) => outcome_of_state(state)?,
            None => outcome_of_word(fields.value("stat")?)?,
        };
        let ids = [id, fields.value("id")].map(|id| id.filter(|id| !id.is_empty()).map(bounded_id));
        let word = fields.value("stat").map(str::to_ascii_uppercase);
        let word = word.or_else(|| Some(format!("state {}", state?)));
        let error = fields.value("err").map(|error| format!("err:{error}"));
        let said = bounded_id(&Vec::from_iter(word.into_iter().chain(error)).join(" "));
        let has_id = ids.iter().any(Option::is_some);
        has_id.then(|| Receipt { ids, is_delivered, said, ..Receipt::default() })
    }

    /// Whether a text has the form of appendix B.
    pub(crate) fn has_form(text: &str) -> bool {
        let fields = Fields::of(text);
        fields.0.starts_with("id:") && fields.0.contains(" date:") && fields.value("stat").is_some()
    }
}

/// SMPP 3.4 §5.2.23: an id has at most 64 characters.
pub(crate) fn bounded_id(id: &str) -> String {
    id.chars().take(64).collect()
}

/// The fields of a receipt in lower case. The last one, `text`, is left out: the sender has written it.
struct Fields(String);

impl Fields {
    fn of(text: &str) -> Fields {
        // Some SMSCs write a receipt in the UCS-2 of its message.
        let text = text.replace('\0', "").replace(char::is_whitespace, " ").to_ascii_lowercase();
        Fields(text.split(" text:").next().unwrap_or("").trim().to_owned())
    }

    fn value(&self, name: &str) -> Option<&str> {
        let mut words = self.0.split(' ').filter(|word| !word.is_empty());
        match words.find_map(|word| word.strip_prefix(name)?.strip_prefix(':'))? {
            "" => words.next().filter(|word| !word.contains(':')),
            value => Some(value),
        }
    }
}

/// Whether a message in this state was delivered. ACCEPTED (6) is final in the specification, but
/// aggregators report it when they pass a message on. UNKNOWN (7) says nothing.
fn outcome_of_state(state: u8) -> Option<bool> {
    match state {
        2 => Some(true),
        3..=5 | 8 | 9 => Some(false),
        _ => None,
    }
}

/// The same for `stat`. SMSCs shorten the words in different ways, and add their own.
fn outcome_of_word(word: &str) -> Option<bool> {
    const FAILURES: [&str; 9] =
        ["undeliv", "expire", "delete", "reject", "fail", "skip", "cancel", "noroute", "blist"];
    if let Ok(state) = word.parse() {
        return outcome_of_state(state);
    }
    if matches!(word, "delivrd" | "delivered") {
        return Some(true);
    }
    FAILURES.iter().any(|failure| word.starts_with(failure)).then_some(false)
}

/// The parts of a text that have one id. Some SMSCs give all parts the same.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Share {
    /// The name of the text, and of its [`Tally`].
    pub(crate) text: String,
    pub(crate) numbers: BTreeSet<usize>,
    /// The parts of the text that ask for a receipt.
    pub(crate) total: usize,
}

/// The parts of a text that have their final state, while others lack it. Each receipt has a row of its own,
/// so that a late write of a former holder undoes none.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Tally {
    pub(crate) closed: BTreeSet<usize>,
    pub(crate) has_failed: bool,
}

impl Tally {
    pub(crate) fn add(&mut self, other: &Tally) {
        self.closed.extend(&other.closed);
        self.has_failed |= other.has_failed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(stat: &str, state: Option<u8>) -> Option<bool> {
        let text = format!("id:7 sub:001 submit date:2612310101 {stat} err:001 Text:stat:DELIVRD");
        Receipt::read(&text, (None, state)).map(|receipt| receipt.is_delivered)
    }

    #[test]
    fn smpp34_5_2_28_only_a_final_state_is_a_receipt() {
        for stat in ["stat:DELIVRD", "Stat: delivered", "stat:2"] {
            assert_eq!(outcome(stat, None), Some(true), "{stat}");
        }
        for stat in ["UNDELIV", "EXPIRED", "DELETED", "REJECTD", "Rejected", "FAILED"] {
            assert_eq!(outcome(&format!("stat:{stat}"), None), Some(false), "{stat}");
        }
        for stat in ["stat:ACCEPTD", "stat:enroute", "stat:BUFFRED", "stat:UNKNOWN", "stat:", ""] {
            assert_eq!(outcome(stat, None), None, "{stat}");
        }
        let by_state = [1, 2, 5, 6, 7].map(|state| outcome("stat:UNDELIV", Some(state)));
        assert_eq!(by_state, [None, Some(true), Some(false), None, None]);
    }

    #[test]
    fn a_receipt_has_the_ids_of_its_parameter_and_of_its_text() {
        let ids = |text, id| Receipt::read(text, (id, Some(2))).map(|receipt| receipt.ids);
        let both = [Some("FF".to_owned()), Some("0255".to_owned())];
        assert_eq!(ids("ID:0255\r\nstat:DELIVRD text:id:7", Some("FF")), Some(both));
        assert_eq!(ids("\0i\0d\0:\0a", Some("")), Some([None, Some("a".to_owned())]));
        assert_eq!(ids("stat:DELIVRD text: id:7", None), None);
    }
}
