//! The number of a person that is to be erased, and its spellings.
//!
//! A search may find too much, but an erasure must not: the last digits of a number are not enough,
//! and two country codes are two people.

use std::net::Ipv4Addr;

use sbc_files::names;
use sbc_record::CallRecord;

/// A shorter number is an extension: its leading zeros are digits and not a prefix for dialling.
const PUBLIC_DIGITS_MIN: usize = 6;
/// A number without `+` or `00` may begin with a country code if it has this many digits.
const BARE_INTERNATIONAL_DIGITS_MIN: usize = 11;
/// An international number of this length is recognized behind a prefix of a carrier.
const PREFIXED_DIGITS_MIN: usize = 10;
/// A shorter prefix may be a country code or an area code: 49 15125550123 is not +1 512 555 0123.
const CARRIER_PREFIX_DIGITS_MIN: usize = 4;
const TYPED_BYTES_MAX: usize = 200;
/// The country codes of two digits (ITU-T E.164). 1 and 7 have one, and all others three.
const TWO_DIGIT_CODES: &str = "20 27 30 31 32 33 34 36 39 40 41 43 44 45 46 47 48 49 51 52 53 54 55 \
                               56 57 58 60 61 62 63 64 65 66 81 82 84 86 90 91 92 93 94 95 98";

/// The text is not a number. The error does not repeat it, because errors are logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("give one whole number, extension or user name, such as +49301234567 or 201@example.net")]
pub struct NotANumber;

/// A person's number, extension or user name. It has no `Debug`, so that it reaches no log.
#[derive(Clone)]
pub struct PersonalNumber(Kind);

#[derive(Clone)]
enum Kind {
    Public(Public),
    /// An extension or a user name, in lower case. Without a domain it fits every domain.
    Local {
        user: String,
        domain: Option<String>,
    },
}

/// A number of the public network.
#[derive(Clone)]
struct Public {
    /// Without leading zeros.
    digits: String,
    form: Form,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// With `+` or `00`.
    International,
    /// With one leading zero.
    National,
    /// Either of the two.
    Bare,
}

impl Public {
    fn parse(text: &str) -> Option<Public> {
        // A URI without a user, and many a sentence, has an address in the place of a number.
        if text.trim_matches(['(', ')', ' ', '.']).parse::<Ipv4Addr>().is_ok() {
            return None;
        }
        // People write the national prefix into international numbers: +49 (0)30.
        let text = if text.starts_with("(0)") { text.to_owned() } else { text.replace("(0)", "") };
        let written: String = text.chars().filter(|c| !"-.()/ ".contains(*c)).collect();
        let form = match written.as_bytes() {
            [b'+', ..] | [b'0', b'0', ..] => Form::International,
            [b'0', ..] => Form::National,
            _ => Form::Bare,
        };
        // A feature code or a carrier's prefix may come first: *31#030…
        let digits = written.rsplit(['#', '*']).find(|part| !part.is_empty())?;
        if digits.len() < written.len() {
            return Public::parse(digits);
        }
        let digits = digits.trim_start_matches(['+', '0']);
        let is_public =
            digits.len() >= PUBLIC_DIGITS_MIN && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_public.then(|| Public { digits: digits.to_owned(), form })
    }

    /// The digits behind the country code, if the number has one or may have one.
    fn national(&self) -> Option<&str> {
        let has_code = match self.form {
            Form::International => true,
            Form::National => false,
            Form::Bare => self.digits.len() >= BARE_INTERNATIONAL_DIGITS_MIN,
        };
        let code_digits = country_code_digits(&self.digits);
        // Italian numbers keep their zero behind the country code.
        has_code.then(|| self.digits[code_digits..].trim_start_matches('0'))
    }

    fn is_same(&self, other: &Public) -> bool {
        if self.digits == other.digits {
            // 030 1234567 is not +30 1234567.
            let forms = [self.form, other.form];
            return !(forms.contains(&Form::International) && forms.contains(&Form::National));
        }
        self.is_dialled_as(other) || other.is_dialled_as(self)
    }

    /// Whether `dialled` is the national form of this number, or this number behind a prefix.
    fn is_dialled_as(&self, dialled: &Public) -> bool {
        if dialled.form == Form::International {
            return false;
        }
        // `11` is the 011 of North America without its zero.
        let is_prefix = |prefix: &str| {
            prefix.len() >= CARRIER_PREFIX_DIGITS_MIN || prefix == "11" || prefix.ends_with("00")
        };
        let is_prefixed = self.form == Form::International
            && self.digits.len() >= PREFIXED_DIGITS_MIN
            && dialled.digits.strip_suffix(self.digits.as_str()).is_some_and(is_prefix);
        is_prefixed || self.national() == Some(dialled.digits.as_str())
    }
}

/// The length of the country code with which the digits of an international number begin.
pub fn country_code_digits(digits: &str) -> usize {
    if digits.starts_with(['1', '7']) {
        1
    } else if TWO_DIGIT_CODES.split(' ').any(|code| digits.starts_with(code)) {
        2
    } else {
        3
    }
}

/// The user part and the domain of a URI, an address of record or a plain number.
fn split(party: &str) -> (String, Option<String>) {
    let host = party.rsplit_once('@').and_then(|(_, host)| host.split([';', ':', '?']).next());
    (names::user(party).trim().to_lowercase(), host.map(str::to_lowercase))
}

impl std::str::FromStr for PersonalNumber {
    type Err = NotANumber;

    fn from_str(typed: &str) -> Result<PersonalNumber, NotANumber> {
        if typed.len() > TYPED_BYTES_MAX {
            return Err(NotANumber);
        }
        let (user, domain) = split(typed.trim());
        // Another domain may have a user with the same digits, however many they are.
        if let Some(public) = Public::parse(&user)
            && (domain.is_none() || public.form == Form::International)
        {
            return Ok(PersonalNumber(Kind::Public(public)));
        }
        let is_word = user.chars().all(|c| c.is_alphanumeric() || "+-._".contains(c));
        // All callers who withhold their number share this name (RFC 3323 §4.1.1.3).
        if !is_word || !user.contains(char::is_alphanumeric) || user == "anonymous" {
            return Err(NotANumber);
        }
        Ok(PersonalNumber(Kind::Local { user, domain }))
    }
}

impl PersonalNumber {
    /// Whether a URI, an address of record or a plain number is this one.
    pub fn is(&self, party: &str) -> bool {
        let (other, host) = split(party);
        match &self.0 {
            Kind::Public(own) => Public::parse(&other).is_some_and(|other| own.is_same(&other)),
            Kind::Local { user, domain } => *user == other && (domain.is_none() || *domain == host),
        }
    }

    /// Whether a SIP or tel URI in a message, or in a part of one, has this number.
    pub fn is_in_uris(&self, text: &str) -> bool {
        text.match_indices(':').any(|(colon, _)| {
            let before = &text.as_bytes()[..colon];
            let is_scheme = |scheme: &&str| {
                let start = before.len().saturating_sub(scheme.len());
                before[start..].eq_ignore_ascii_case(scheme.as_bytes())
            };
            let Some(scheme) = ["sip", "sips", "tel"].into_iter().find(is_scheme) else {
                return false;
            };
            let is_end = |c: char| c.is_whitespace() || "<>\",".contains(c);
            text[colon - scheme.len()..].split(is_end).next().is_some_and(|uri| self.is(uri))
        })
    }

    /// Whether a text that people or scripts wrote has this number. An extension or a name could be
    /// any other word there, so it counts only in a URI.
    pub fn is_in_text(&self, text: &str) -> bool {
        let is_other = |c: char| !c.is_ascii_digit() && !"+-.()/ ".contains(c);
        let is_in_run = |run: &str| self.is(run) || run.split(' ').any(|word| self.is(word));
        let is_public = matches!(self.0, Kind::Public(_));
        (is_public && text.split(is_other).any(is_in_run)) || self.is_in_uris(text)
    }

    /// A quick test of a CDR before it is parsed. False means that it does not have the number.
    pub(crate) fn may_be_in(&self, line: &str) -> bool {
        let Kind::Public(own) = &self.0 else { return true };
        // All spellings end alike.
        let ending = &own.digits[own.digits.len() - PUBLIC_DIGITS_MIN..];
        let digits: String = line.chars().filter(char::is_ascii_digit).collect();
        line.contains('%') || line.contains("(0)") || digits.contains(ending)
    }

    /// The spellings of this number in a CDR; none if the call is not this person's.
    pub(crate) fn spellings_in(&self, record: &CallRecord) -> Vec<String> {
        let uris = [&record.from, &record.to, &record.dialled];
        let others =
            [&record.dialled_number, &record.called_number, &record.user, &record.called_user];
        let contacts = record.contacts.iter().map(|contact| &contact.uri);
        let agent = record.queue.iter().flat_map(|queue| &queue.agent);
        let members = record.attempts.iter().flat_map(|attempt| &attempt.member);
        let others = others.into_iter().flatten().chain(members).chain(record.asserted_caller());
        let third_parties = record.third_parties.iter().flat_map(|step| [&step.party, &step.by]);
        let parties =
            uris.into_iter().chain(others).chain(contacts).chain(agent).chain(third_parties);
        let mut spellings: Vec<String> =
            parties.filter(|party| self.is(party)).map(|party| names::user(party)).collect();
        let said = record.attempts.iter().flat_map(|attempt| [&attempt.said, &attempt.failure]);
        let own = [&record.from_name, &record.hangup, &record.end_reason, &record.refusal_detail];
        let texts = said.chain(own).flatten();
        if texts.chain(record.fields.values()).any(|text| self.is_in_text(text)) {
            spellings.push("(inside another field)".to_owned());
        }
        spellings
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn number(typed: &str) -> PersonalNumber {
        typed.parse().unwrap()
    }

    #[test]
    fn each_spelling_of_a_number_is_each_other_one() {
        let german = [
            "+49301234567",
            "0049301234567",
            "49301234567",
            "030 1234567",
            "301234567",
            "+49 (0)30 123-4567",
            "sip:%2B49301234567@example.net;user=phone",
            "tel:030-1234567;phone-context=+49",
            "*31#0301234567",
        ];
        let american = ["+1 (212) 555-0123", "12125550123", "212.555.0123"];
        for spellings in [&german[..], &american, &["+39 06 1234567", "061234567"]] {
            for typed in spellings {
                for stored in spellings {
                    assert!(number(typed).is(stored), "{typed} is not {stored}");
                }
            }
        }
        assert!(number("+49301234567").is("01149301234567"));
        assert!(number("+49301234567").is("999949301234567"));
    }

    #[test]
    fn the_numbers_of_other_people_are_not_it() {
        for other in ["+33301234567", "+301234567", "1234567", "0401234567", "03012345678", ""] {
            assert!(!number("+49301234567").is(other), "{other}");
        }
        assert!(!number("030 1234567").is("+301234567"));
        for other in ["4915125550123", "8615125550123", "015125550123"] {
            assert!(!number("+1 512 555 0123").is(other), "{other}");
        }
        assert!(
            !number("100020").is("sip:10.0.0.20") && !number("100020").is_in_text("(10.0.0.20)")
        );
        assert!(!number("4567").is("+49301234567") && !number("201").is("0201"));
    }

    #[test]
    fn an_extension_or_a_name_is_whole_and_may_have_a_domain() {
        assert!(number("Jürgen").is("sip:j%C3%BCrgen@a.example") && !number("ali").is("alice"));
        assert!(number("201@a.example").is("sip:201@A.example:5060;transport=tcp"));
        assert!(!number("201@a.example").is("201@b.example") && !number("201@a.example").is("201"));
        let long = number("100020@a.example");
        assert!(long.is("sip:100020@a.example") && !long.is("sip:100020@b.example"));
        for typed in ["", " ", "+", "*", "%", "Erika Muster", "Anonymous", "@example.net"] {
            assert!(typed.parse::<PersonalNumber>().is_err(), "{typed:?}");
        }
    }

    #[test]
    fn a_number_is_found_in_the_uris_of_a_message_and_in_prose() {
        let message = "SIP/2.0 201 X\r\nP-Asserted-Identity: <TEL:+49301234567>\r\n";
        assert!(number("0301234567").is_in_uris(message));
        assert!(!number("201").is_in_uris(message) && !number("201").is_in_text(message));
        assert!(number("+49301234567").is_in_text("Call me: 030 / 123 45 67."));
        assert!(number("+49301234567").is_in_text("refused 403 0301234567"));
    }

    proptest! {
        #[test]
        fn any_text_is_read_without_a_panic_and_a_number_is_itself(
            typed in "(sip:|tel:)?[+0-9ü#*()@:;% ]{0,16}",
            text in "(\\PC{0,6}(sips?|tel)?:[+0-9ü#*]{0,12}){0,3}",
        ) {
            if let Ok(number) = typed.parse::<PersonalNumber>() {
                prop_assert!(number.is(typed.trim()) && number.may_be_in(&typed));
                prop_assert!(number.is_in_text(&text) || !number.is_in_uris(&text));
            }
        }
    }
}
