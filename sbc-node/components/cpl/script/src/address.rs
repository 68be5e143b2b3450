//! The addresses of a call and their subfields, as an address switch compares them (RFC 3880 §4.1).

use std::borrow::Cow;

use sbc_sip::sip::value::{FromValue as _, parse_ip};
use sbc_sip::sip::{NameAddr, UriRef, percent_decode};
use unicode_normalization::UnicodeNormalization as _;

use crate::element::{Element, VALUE_BYTES_MAX};
use crate::fault::Fault;
use crate::request::Request;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Origin,
    Destination,
    OriginalDestination,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subfield {
    Whole,
    AddressType,
    User,
    Password,
    Host,
    Port,
    Tel,
    Display,
}

/// The part of an address that a switch is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AddressPart {
    field: Field,
    subfield: Subfield,
}

/// The test of one output. Its text is in the canonical form of the subfield.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AddressTest {
    Is(Box<str>),
    Contains(Box<str>),
    SubdomainOf(Box<str>),
}

impl AddressPart {
    pub(crate) fn parse(switch: Element<'_>) -> Result<AddressPart, Fault> {
        switch.allow(&["field", "subfield"])?;
        let fields = [
            ("origin", Field::Origin),
            ("destination", Field::Destination),
            ("original-destination", Field::OriginalDestination),
        ];
        let subfields = [
            ("address-type", Subfield::AddressType),
            ("user", Subfield::User),
            ("password", Subfield::Password),
            ("host", Subfield::Host),
            ("port", Subfield::Port),
            ("tel", Subfield::Tel),
            ("display", Subfield::Display),
        ];
        let field = switch.choice("field", &fields)?.ok_or_else(|| switch.missing("field"))?;
        let subfield = switch.choice("subfield", &subfields)?.unwrap_or(Subfield::Whole);
        Ok(AddressPart { field, subfield })
    }

    pub(crate) fn parse_test(self, output: Element<'_>) -> Result<AddressTest, Fault> {
        const OPERATORS: &[&str] = &["is", "contains", "subdomain-of"];
        output.allow(OPERATORS)?;
        let (operator, text) = output.one_of(OPERATORS)?;
        let text = if self.subfield == Subfield::Display { text } else { text.trim() };
        let Some(text) = self.subfield.canonical(text).map(Box::<str>::from) else {
            return Err(output.bad_value(operator, "this is not a number"));
        };
        match (operator, self.subfield) {
            ("is", Subfield::Whole) if UriRef::parse(&text).is_err() => {
                Err(output.bad_value(operator, "write a URI, or give the switch a subfield"))
            }
            ("is", _) => Ok(AddressTest::Is(text)),
            ("contains", Subfield::Display | Subfield::Whole) => Ok(AddressTest::Contains(text)),
            ("contains", _) => Err(output.bad_value(operator, "this needs the subfield display")),
            (_, Subfield::Host | Subfield::Tel) => Ok(AddressTest::SubdomainOf(text)),
            (_, _) => Err(output.bad_value(operator, "this needs the subfield host or tel")),
        }
    }

    /// The part in its canonical form; `None` if it is not present.
    pub(crate) fn value(self, request: &Request) -> Option<String> {
        let address = match self.field {
            Field::Origin => NameAddr::from_value(&request.origin).ok()?,
            Field::Destination => NameAddr::new("", &request.destination, ""),
            Field::OriginalDestination => {
                NameAddr::from_value(&request.original_destination).ok()?
            }
        };
        let uri = address.uri().ok()?;
        let text = match self.subfield {
            Subfield::Whole => Cow::Borrowed(uri.as_str()),
            Subfield::AddressType => uri.scheme_str().into(),
            Subfield::User => percent_decode(uri.user()?),
            Subfield::Password => percent_decode(uri.password()?),
            Subfield::Host => uri.host().into(),
            Subfield::Port => uri.port()?.to_string().into(),
            Subfield::Tel => number_of(uri)?,
            Subfield::Display => address.display_name(),
        };
        if text.is_empty() { None } else { self.subfield.canonical(&text) }
    }

    pub(crate) fn passes(self, value: &str, test: &AddressTest) -> bool {
        match (test, self.subfield) {
            (AddressTest::Is(wanted), Subfield::Whole) => {
                let uris = UriRef::parse(value).ok().zip(UriRef::parse(wanted).ok());
                uris.is_some_and(|(uri, wanted)| uri.is_equivalent(&wanted))
            }
            (AddressTest::Is(wanted), _) => value == &**wanted,
            (AddressTest::Contains(part), _) => value.contains(&**part),
            (AddressTest::SubdomainOf(prefix), Subfield::Tel) => value.starts_with(&**prefix),
            (AddressTest::SubdomainOf(domain), _) => match value.strip_suffix(&**domain) {
                Some("") => true,
                // An IP address matches only as a whole.
                Some(labels) => labels.ends_with('.') && parse_ip(value).is_none(),
                None => false,
            },
        }
    }
}

impl Subfield {
    /// The form in which equal values are equal texts; `None` if a port or a telephone number is malformed.
    fn canonical(self, text: &str) -> Option<String> {
        Some(match self {
            Subfield::Whole | Subfield::User | Subfield::Password => text.to_owned(),
            Subfield::AddressType => text.to_ascii_lowercase(),
            Subfield::Host => match parse_ip(text).or_else(|| text.parse().ok()) {
                Some(ip) => ip.to_string(),
                None => text.trim_matches('.').to_ascii_lowercase(),
            },
            Subfield::Port => text.parse::<u16>().ok()?.to_string(),
            Subfield::Tel => {
                let digits = text.replace(is_punctuation, "").to_ascii_uppercase();
                let is_digit = |c| matches!(c, '0'..='9' | 'A'..='D' | '*' | '#');
                if digits.is_empty() || !digits.chars().all(is_digit) {
                    return None;
                }
                digits
            }
            Subfield::Display => folded(text),
        })
    }
}

fn is_punctuation(c: char) -> bool {
    matches!(c, '+' | '-' | '.' | '(' | ')' | '/') || c.is_whitespace()
}

/// The telephone number in a URI. Few peers write `user=phone`, so a user part without letters is a number too.
fn number_of(uri: UriRef<'_>) -> Option<Cow<'_, str>> {
    let number = percent_decode(uri.user()?.split(';').next()?);
    (uri.is_phone() || !number.contains(char::is_alphabetic)).then_some(number)
}

/// A text in the form in which strings are compared: NFKC, and without letter case (RFC 3880 §4.2). A header may
/// be very long, so only its beginning counts.
pub(crate) fn folded(text: &str) -> String {
    // The step through upper case makes `ß` equal to `ss`, and both forms of sigma equal.
    let letters = text.chars().take(VALUE_BYTES_MAX).nfkc();
    letters.flat_map(char::to_uppercase).flat_map(char::to_lowercase).collect()
}
