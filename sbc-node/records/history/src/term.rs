//! Terms: the entries of the index for numbers, users, addresses and ids.
//!
//! A term is a letter for its kind, a value, and [`END`]. A search looks for terms by their
//! beginning; with `END` it asks for the whole value. Numbers have their digits in reverse, so that
//! the last digits find `0049…`, `+49…` and `0…` alike.

use std::net::IpAddr;

use sbc_files::names;

use crate::key::hash;

/// Ends a term, and separates the words of a list. No value has it.
pub(crate) const END: char = '\n';
/// Longer values are cut.
const VALUE_CHARS_MAX: usize = 100;
/// Further words of a display name are not indexed.
const NAME_WORDS_MAX: usize = 6;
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

fn name(party: Party, form: &str) -> String {
    whole(party.letter(), &format!("={form}"))
}

/// A user part with the escapes that it needs in a URI (RFC 3261 §25.1), and with `+` escaped.
fn escaped(text: &str) -> String {
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"-_.!~*'()".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02x}"),
    };
    text.bytes().map(escape).collect()
}

/// The terms of a party's number or user name, which may have escapes.
pub(crate) fn party(party: Party, text: &str) -> Vec<String> {
    let text = names::readable(text);
    match digits(&text) {
        Some(digits) => vec![reversed(party, &digits)],
        None => names::search_forms(&text).iter().map(|form| name(party, form)).collect(),
    }
}

/// The words of a display name in each of its forms, sorted: people also write the last name first.
fn name_words(name: &str) -> Vec<Vec<String>> {
    let words = |form: &String| {
        let words = form.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
        let mut words: Vec<String> = words.take(NAME_WORDS_MAX).map(str::to_owned).collect();
        words.sort();
        words
    };
    // Many phones repeat their number as their name.
    if digits(name).is_some() {
        return Vec::new();
    }
    names::search_forms(name).iter().map(words).filter(|words| !words.is_empty()).collect()
}

/// The terms of the caller's display name: the whole name, and each word of it.
pub(crate) fn display_name(name: &str) -> Vec<String> {
    let mut terms = Vec::new();
    for words in name_words(name) {
        terms.push(whole('n', &words.join(" ")));
        terms.extend(words.iter().map(|word| whole('n', word)));
    }
    terms
}

/// The beginnings of the terms that fit what an operator has typed for a party.
pub(crate) fn party_search(party: Party, typed: &str) -> Vec<String> {
    let text = names::readable(typed);
    let mut beginnings = match digits(&text) {
        Some(digits) => number_search(party, &text, &digits),
        None => self::party(party, typed),
    };
    if let Party::Caller = party {
        beginnings.extend(name_words(&text).iter().map(|words| whole('n', &words.join(" "))));
    }
    // Days that an earlier release wrote have user parts as the peer sent them, in lower case.
    for written in [typed, &text, &escaped(&text)] {
        if digits(written).is_none() {
            beginnings.push(name(party, &written.to_lowercase()));
        }
    }
    beginnings.sort();
    beginnings.dedup();
    beginnings
}

fn number_search(party: Party, text: &str, digits: &str) -> Vec<String> {
    let significant = without_zeros(digits);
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

/// The end that the terms of all users of a domain have.
pub(crate) fn end_of_users(domain: &str) -> String {
    whole('@', &domain.to_lowercase())
}

/// The beginning of the terms of all queues.
pub(crate) const QUEUES: &str = "q";

/// The term of the calls that have come to a queue, or that it has made.
pub(crate) fn queue(address: &str) -> String {
    whole('q', &address.to_lowercase())
}

pub(crate) fn address(ip: IpAddr) -> String {
    whole('p', &ip.to_canonical().to_string())
}

/// The term of the `origid` of a signature. A UUID has no case (RFC 9562 §4).
pub(crate) fn origid(origid: &str) -> String {
    whole('o', &origid.to_lowercase())
}

/// The term for a text that may be an `origid`. A search for a telephone number needs none.
pub(crate) fn origid_search(typed: &str) -> Option<String> {
    const NUMBER_DIGITS_MAX: usize = 17;
    let is_number = digits(typed).is_some_and(|digits| digits.len() <= NUMBER_DIGITS_MAX);
    (!is_number).then(|| origid(typed))
}

/// The term of a call's id or of a Call-ID. It is a short hash, so a match must be checked against
/// the record.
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

/// Joins words with [`END`] around each, so that a search for the list of one word finds it as a
/// substring.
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
        party(Party::Called, stored).iter().any(|term| fits(typed, term))
    }

    fn fits(typed: &str, term: &str) -> bool {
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

    #[test]
    fn escapes_and_umlauts_are_found_as_people_write_them() {
        for typed in ["jürgen", "JÜRGEN", "Juergen", "jurgen", "j%C3%BCrgen"] {
            assert!(finds(typed, "J%C3%BCrgen") && finds(typed, "jürgen"), "{typed}");
        }
        assert!(finds("4567", "%2B49301234567") && finds("#31#", "%2331%23"));
    }

    #[test]
    fn the_terms_of_earlier_releases_are_still_found() {
        for (typed, term) in [
            ("Alice", "b=alice\n"),
            ("Jürgen", "b=jürgen\n"),
            ("Jürgen", "b=j%c3%bcrgen\n"),
            ("j%C3%BCrgen", "b=j%c3%bcrgen\n"),
            ("+4930123", "b=%2b4930123\n"),
            ("0123", "b32100394\n"),
        ] {
            assert!(fits(typed, term), "{typed}");
        }
    }
}
