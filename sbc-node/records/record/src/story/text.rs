//! The story of an SMS, and the cause of its failure.

use sbc_cdr_words::read::DeliveryStatus;

use super::finding::Finding;
use crate::record::Sms;
use crate::shown::ShownCall;

/// The delivery status as a sentence.
pub(super) fn end(record: &ShownCall, text: &Sms) -> String {
    let words = record.hangup.as_deref().unwrap_or(text.fate.as_str());
    let words = words.strip_prefix("the ").map_or(words.to_owned(), |rest| format!("The {rest}"));
    match &text.said {
        Some(said) => format!("{words} ({said})."),
        None => format!("{words}."),
    }
}

pub(super) fn finding(record: &ShownCall, text: &Sms) -> Option<Finding> {
    let advice = match text.fate {
        DeliveryStatus::Submitted
        | DeliveryStatus::Delivered
        | DeliveryStatus::Received
        | DeliveryStatus::Later(_) => {
            return None;
        }
        DeliveryStatus::Unconfirmed => "Ask the SMSC's operator, or raise `smpp.response-timeout`.",
        DeliveryStatus::Refused | DeliveryStatus::Undelivered => {
            "Check both numbers, and ask the SMSC's operator."
        }
        DeliveryStatus::Expired => {
            "Look for an alarm of the SMSC at that time, or for an absent user."
        }
        DeliveryStatus::NoCredit => "Check the sender's account in the charging system.",
        DeliveryStatus::Dropped => {
            "Give the number to a user or a ring group, and check the routes."
        }
    };
    let kind = format!("sms-{}", text.fate.as_str());
    Some(Finding { kind, what: end(record, text), advice: advice.to_owned() })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::disposition::Disposition;
    use crate::record::tests::read;
    use crate::shown::ShownCall;
    use crate::story::{finding, steps};

    #[test]
    fn a_text_is_told_by_its_fate_and_not_as_a_call_that_failed() {
        let record = |sms| -> ShownCall {
            let hangup = "the text was not delivered";
            read(&json!({ "from": "sip:10@a", "dialled_number": "+4915", "hangup": hangup, "sms": sms }))
                .into()
        };
        let sent = record(json!({ "fate": "submitted" }));
        assert_eq!((finding(&sent), sent.disposition()), (None, Disposition::Answered));
        assert!(steps(&sent)[0].text.starts_with("10 sent an SMS to +4915"));
        let lost = record(json!({ "fate": "undelivered", "said": "EXPIRED" }));
        assert_eq!(finding(&lost).unwrap().what, "The text was not delivered (EXPIRED).");
        assert_eq!(lost.disposition(), Disposition::Failed);
    }
}
