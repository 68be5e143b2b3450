//! Says what a change takes away: a number's former trunk or fallback, a note, the keys of a trunk.

use sbc_store::journal::{Step, Subject};
use sbc_store::rows::bucket;

/// The most things that are named one by one.
const NAMED_MAX: usize = 10;

/// The first sentences, and one about the number of the others.
pub(crate) fn some_of(sentences: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut sentences = sentences.into_iter();
    let mut first: Vec<String> = sentences.by_ref().take(NAMED_MAX).collect();
    let more = sentences.count();
    if more > 0 {
        first.push(format!("and {more} more"));
    }
    first
}

pub(super) fn replaced(steps: &[Step]) -> Vec<String> {
    some_of(steps.iter().filter_map(sentence))
}

fn sentence(step: &Step) -> Option<String> {
    let (key, old, new) = (&step.key, step.old_text()?, step.new_text());
    let kind = step.subject.as_str();
    match (step.subject, new) {
        (Subject::Number, new) => {
            let (to, fallback) = bucket::fields(old);
            let (next_to, next_fallback) = new.map(bucket::fields).unwrap_or_default();
            match (to == next_to, fallback) {
                (false, "") => Some(format!("{to} loses the number {key}")),
                (false, _) => {
                    Some(format!("{to} loses the number {key}, with the fallback {fallback}"))
                }
                (true, _) if fallback.is_empty() || fallback == next_fallback => None,
                (true, _) => Some(format!("{key} loses the fallback {fallback}")),
            }
        }
        (Subject::BlockedCaller, None) => Some(format!("{key} is no longer blocked")),
        (Subject::BlockedCaller, Some(_)) => {
            let (note, _) = bucket::fields(old);
            (!note.is_empty()).then(|| format!("{key} loses the note {note:?}"))
        }
        (Subject::Trunk | Subject::Group, Some(new)) => {
            let lost: Vec<&str> =
                keys(old).filter(|key| keys(new).all(|kept| kept != *key)).collect();
            (!lost.is_empty()).then(|| format!("{kind} {key} loses {}", lost.join(", ")))
        }
        (Subject::Trunk | Subject::Group, None)
        | (Subject::Document | Subject::User | Subject::Settings, _) => None,
    }
}

/// The keys of a provisioned text, which has one in each line.
fn keys(text: &str) -> impl Iterator<Item = &str> {
    let keys = text.lines().filter_map(|line| Some(line.split_once(" = ")?.0));
    keys.filter(|key| key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_named_and_an_addition_is_not() {
        let trunk = "[[trunk]]\nname = \"acme\"\n";
        let limited = format!("{trunk}max-calls = 5\n");
        for (subject, old, new, said) in [
            (Subject::Number, None, Some("acme\t"), ""),
            (Subject::Number, Some("acme\t"), Some("acme\t+49170"), ""),
            (Subject::Number, Some("acme\t"), None, "acme loses the number K"),
            (Subject::Number, Some("acme\t+49170"), Some("acme\t"), "K loses the fallback +49170"),
            (
                Subject::Number,
                Some("acme\t+49170"),
                Some("pbx\t"),
                "acme loses the number K, with the fallback +49170",
            ),
            (Subject::BlockedCaller, Some("spam"), Some(""), "K loses the note \"spam\""),
            (Subject::BlockedCaller, Some(""), None, "K is no longer blocked"),
            (Subject::Trunk, Some(trunk), Some(&limited), ""),
            (Subject::Trunk, Some(&limited), Some(trunk), "trunk K loses max-calls"),
        ] {
            let step = Step::of(subject, "K", old, new).unwrap();
            assert_eq!(replaced(&[step]).concat(), said);
        }
        assert_eq!(some_of((0..13).map(|n| n.to_string())).last().unwrap(), "and 3 more");
    }
}
