//! Findings that need more than a CDR: the node's knowledge of a phone or an address.

use std::time::Duration;

use super::{Finding, span};

/// The beginning of the author of a ban for guessed passwords, as the guard writes it.
const DICTIONARY_AUTHOR: &str = "dictionary: ";

/// The reason why a phone is not registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegistrationEnd {
    Removed,
    Expired,
    Gone,
    /// The registrar refused its last attempt.
    Refused,
}

impl RegistrationEnd {
    /// The end as a stable word for history.
    pub fn as_str(self) -> &'static str {
        match self {
            RegistrationEnd::Removed => "removed",
            RegistrationEnd::Expired => "expired",
            RegistrationEnd::Gone => "gone",
            RegistrationEnd::Refused => "refused",
        }
    }

    /// The end that [`RegistrationEnd::as_str`] gives this word for.
    pub fn named(word: &str) -> Option<RegistrationEnd> {
        let all = [Self::Removed, Self::Expired, Self::Gone, Self::Refused];
        all.into_iter().find(|end| end.as_str() == word)
    }

    /// The end as a phrase for operators.
    pub fn words(self) -> &'static str {
        match self {
            RegistrationEnd::Removed => "the phone signed off, or an operator removed it",
            RegistrationEnd::Expired => "the phone did not renew it in time",
            RegistrationEnd::Gone => "the phone's connection closed, or it stopped answering",
            RegistrationEnd::Refused => "the phone was refused",
        }
    }
}

/// The finding for a call to `user`, whose registration had ended `before_ms` earlier for this reason.
/// `source` is the address of the REGISTER that ended it; empty if there was none.
pub fn offline(
    user: &str,
    end: RegistrationEnd,
    reason: &str,
    source: &str,
    before_ms: u64,
) -> Finding {
    let event = match end {
        RegistrationEnd::Refused => "Its last attempt to register was rejected",
        RegistrationEnd::Removed | RegistrationEnd::Expired | RegistrationEnd::Gone => {
            "Its registration ended"
        }
    };
    let advice = match end {
        RegistrationEnd::Removed => "Switch the phone or its app on, or sign in again.",
        RegistrationEnd::Expired => "Check the power and the network of the phone.",
        RegistrationEnd::Gone => {
            "Check the network of the phone. If this happens often, look for a NAT router that drops idle connections."
        }
        RegistrationEnd::Refused => {
            "Check the account on the phone against the reason for the rejection."
        }
    };
    let from = if source.is_empty() { String::new() } else { format!(", from {source}") };
    let what = format!(
        "The phone of {user} was not registered. {event} {} before the call{from}: {reason}.",
        span(before_ms)
    );
    Finding { kind: "offline".to_owned(), what, advice: advice.to_owned() }
}

/// The finding for an address that the ban of `net` covers. Its calls leave no records. `reason` and
/// `by` are as in `sbcctl bans list`; a ban without time `left` lasts until it is lifted.
pub fn banned(address: &str, net: &str, reason: &str, by: &str, left: Option<Duration>) -> Finding {
    let why = match reason {
        "flood" => "it sent too many messages".to_owned(),
        "scanner" => "it behaved like a scanner".to_owned(),
        "dictionary" => match by.strip_prefix(DICTIONARY_AUTHOR) {
            Some(tried) => format!("it tried {tried}"),
            // A ban of an earlier release.
            None => "it tried too many wrong passwords or unknown users".to_owned(),
        },
        "fraud" => "its calls looked like toll fraud".to_owned(),
        _ => format!("{by} has banned {net}"),
    };
    let ends = match left {
        Some(left) => format!("The ban ends in {}.", span(left.as_secs().saturating_mul(1_000))),
        None => "The ban does not end by itself.".to_owned(),
    };
    Finding {
        kind: "banned".to_owned(),
        what: format!("{address} is banned: {why}. Its calls are dropped, and leave no record."),
        advice: format!(
            "{ends} If this is one of your systems, `sbcctl bans remove {net}` lifts it."
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offline_phone_is_explained_by_the_end_of_its_registration() {
        let end = RegistrationEnd::named("expired").unwrap();
        assert_eq!(
            offline("12@example.com", end, end.words(), "", 125_000).what,
            "The phone of 12@example.com was not registered. Its registration ended 2 min 5 s before \
             the call: the phone did not renew it in time."
        );
        assert_eq!(RegistrationEnd::named("registered"), None);
    }

    #[test]
    fn a_ban_names_its_reason_and_how_to_lift_it() {
        let found = banned(
            "192.0.2.7",
            "192.0.2.0/24",
            "dictionary",
            &format!("{}20 wrong passwords within 300 s", sbc_routing::guard::DICTIONARY_AUTHOR),
            Some(Duration::from_secs(60)),
        );
        assert!(
            found
                .what
                .starts_with("192.0.2.7 is banned: it tried 20 wrong passwords within 300 s.")
        );
        assert!(
            found.advice.contains("ends in 1 min 0 s")
                && found.advice.contains("remove 192.0.2.0/24")
        );
    }
}
