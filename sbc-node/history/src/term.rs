//! Terms: the entries of the index for numbers, users, addresses and ids.
//!
//! A term is a letter for its kind, a value, and [`END`]. A search looks for terms by their
//! beginning; with `END` it asks for the whole value. Numbers have their digits in reverse, so that
//! the last digits find `0049…`, `+49…` and `0…` alike.

use std::net::IpAddr;

use crate::key::hash;

/// Ends a term, and separates the words of a list. No value has it.
pub(crate) const END: char = '\n';
/// Longer values are cut.
const VALUE_CHARS_MAX: usize = 100;
/// In a shorter number, leading zeros are digits and not a prefix for dialling.
const SUBSCRIBER_DIGITS_MIN: usize = 6;

#[derive(Clone, Copy)]
pub(crate) enum Party {
    Caller,
    Called,
}

impl Party {
    fn letter(self) -> char {
        match self {
            Party::Caller => 'a',
            Party::Called => 'b',
        }
    }
}

fn whole(kind: char, value: &str) -> String {
    let value = value.chars().filter(|c| !c.is_control()).take(VALUE_CHARS_MAX);
    [kind].into_iter().chain(value).chain([END]).collect()
}

/// The digits of a number; `None` for a name.
fn digits(text: &str) -> Option<String> {
    let digits: String = text.chars().filter(|c| !"+-.()/ ".contains(*c)).collect();
    let is_number = digits.chars().all(|c| c.is_ascii_digit() || c == '*' || c == '#');
    (is_number && !digits.is_empty()).then_some(digits)
}

fn without_zeros(digits: &str) -> &str {
    match digits.trim_start_matches('0') {
        rest if rest.len() >= SUBSCRIBER_DIGITS_MIN => rest,
        _ => digits,
    }
}

fn reversed(party: Party, digits: &str) -> String {
    whole(party.letter(), &digits.chars().rev().collect::<String>())
}

fn name(party: Party, text: &str) -> String {
    whole(party.letter(), &format!("={}", text.to_lowercase()))
}

/// The term of a party's number or name.
pub(crate) fn party(party: Party, text: &str) -> String {
    match digits(text) {
        Some(digits) => reversed(party, &digits),
        None => name(party, text),
    }
}

/// The beginnings of the terms that fit what an operator has typed for a party.
pub(crate) fn party_search(party: Party, text: &str) -> Vec<String> {
    let Some(digits) = digits(text) else { return vec![name(party, text)] };
    let significant = without_zeros(&digits);
    let mut ending = reversed(party, significant);
    ending.pop();
    let mut beginnings = vec![ending];
    // An international number also finds its national form. Country codes have one to three digits.
    if text.starts_with('+') || text.starts_with("00") {
        let national = (1..=3).filter_map(|code| significant.get(code..));
        for number in national.filter(|number| number.len() >= SUBSCRIBER_DIGITS_MIN) {
            beginnings.push(reversed(party, number));
            beginnings.push(reversed(party, &format!("0{number}")));
        }
    }
    beginnings
}

/// The term of an address of record.
pub(crate) fn user(aor: &str) -> String {
    let aor = aor.strip_prefix("sip:").or(aor.strip_prefix("sips:")).unwrap_or(aor).to_lowercase();
    if aor.contains('@') { whole('u', &aor) } else { whole('u', &format!("{aor}@")) }
}

/// A user without a domain fits every domain.
pub(crate) fn user_search(text: &str) -> String {
    let mut term = user(text);
    if !text.contains('@') {
        term.pop();
    }
    term
}

pub(crate) fn address(ip: IpAddr) -> String {
    whole('p', &ip.to_canonical().to_string())
}

/// The term of a call's id or of a Call-ID. It is a short hash, so the record has the last word.
pub(crate) fn id(id: &str) -> String {
    whole('i', &format!("{:010x}", hash(id.as_bytes()) >> 23))
}

/// The term of the calls that continue `call` after a transfer.
pub(crate) fn transfer_of(call: &str) -> String {
    whole('t', call)
}

/// The term of the calls that failed on their way to a trunk.
pub(crate) fn error_at(trunk: &str) -> String {
    whole('e', trunk)
}

/// Words as one text, which contains the list of each of them.
pub(crate) fn list<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    let mut list = String::from(END);
    for word in words {
        list.extend(word.chars().filter(|c| !c.is_control()));
        list.push(END);
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finds(typed: &str, stored: &str) -> bool {
        let term = party(Party::Called, stored);
        party_search(Party::Called, typed).iter().any(|beginning| term.starts_with(beginning))
    }

    #[test]
    fn a_number_is_found_in_each_of_its_forms_and_by_its_last_digits() {
        let forms = ["+49301234567", "0049301234567", "0301234567"];
        for stored in forms {
            for typed in forms.into_iter().chain(["4567", "7", "+49 (30) 123-4567", "030/1234567"])
            {
                assert!(finds(typed, stored), "{typed} does not find {stored}");
            }
            assert!(!finds("3012", stored));
            assert!(!finds("+49401234567", stored));
        }
        assert!(finds("+12125550123", "2125550123"));
        assert!(!finds("+33301234567", "+49301234567"));
    }

    #[test]
    fn zeros_of_a_short_ending_count() {
        assert!(finds("0001", "+49300001"));
        assert!(!finds("0001", "+49301231"));
    }

    #[test]
    fn a_name_has_to_be_whole() {
        assert!(finds("Alice", "alice"));
        assert!(!finds("ali", "alice"));
        assert!(!finds("1", "1st-floor"));
    }

    #[test]
    fn a_user_is_found_with_and_without_its_domain() {
        let term = user("sip:alice@example.net");
        assert!(term.starts_with(&user_search("alice")));
        assert!(term.starts_with(&user_search("Alice@example.net")));
        assert!(!term.starts_with(&user_search("ali")));
        assert!(!term.starts_with(&user_search("alice@example")));
    }
}
