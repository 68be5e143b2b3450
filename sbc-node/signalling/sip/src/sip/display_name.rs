//! Repairs display names that a peer has quoted badly, so that no other code meets them
//! (RFC 4475 §3.1.2.6, §3.1.2.15).

use super::message::Message;
use super::name::{HeaderName, Repeat};
use super::parse::{Limits, parse};
use super::scan::{List, is_token_byte, quote};
use super::value::{FromValue, NameAddr};

/// The headers besides From and To into which peers copy the name of a party.
const FURTHER: [HeaderName; 6] = [
    HeaderName::Contact,
    HeaderName::PAssertedIdentity,
    HeaderName::PPreferredIdentity,
    HeaderName::RemotePartyId,
    HeaderName::Diversion,
    HeaderName::ReferredBy,
];

const SCHEMES: [&str; 3] = ["sip:", "sips:", "tel:"];

/// The message with its display names in the grammar of RFC 3261. A header whose URI is in doubt stays as it
/// is, and [`validate`](super::validate) judges it.
pub fn with_tidy_names(message: Message) -> Message {
    // Brackets in a name are read as those of a URI.
    let is_tidy_party = |party: NameAddr<'_>| {
        let uri = party.uri_str;
        is_tidy_name(&party) && (uri.starts_with("sip:") || party.uri().is_ok())
    };
    let is_tidy_header =
        |name: &HeaderName| !message.has(*name) || message.lines(*name).all(|l| is_tidy(*name, l));
    if message.from().is_ok_and(is_tidy_party)
        && message.to().is_ok_and(is_tidy_party)
        && FURTHER.iter().all(is_tidy_header)
    {
        return message;
    }
    repaired(&message).unwrap_or(message)
}

#[cold]
fn repaired(message: &Message) -> Option<Message> {
    let data = message.as_bytes();
    let mut copy = Vec::with_capacity(data.len() + 16);
    let mut done = 0;
    for header in message.headers() {
        let is_party = matches!(header.id, HeaderName::From | HeaderName::To);
        if !(is_party || FURTHER.contains(&header.id)) || is_tidy(header.id, header.value) {
            continue;
        }
        let Some(value) = requoted(header.value).filter(|value| is_tidy(header.id, value)) else {
            continue;
        };
        let begin = header.value.as_ptr().addr().checked_sub(data.as_ptr().addr())?;
        copy.extend_from_slice(data.get(done..begin)?);
        copy.extend_from_slice(value.as_bytes());
        done = begin + header.value.len();
    }
    copy.extend_from_slice(data.get(done..)?);
    parse(copy.into(), &Limits::NONE).ok()?.in_place_of(message)
}

fn is_tidy_name(address: &NameAddr<'_>) -> bool {
    let name = address.display_raw;
    name.starts_with('"') || name.bytes().all(|b| is_token_byte(b) || b == b' ' || b == b'\t')
}

/// Whether the first address of a header line needs no repair.
fn is_tidy(name: HeaderName, line: &str) -> bool {
    if line.starts_with('<') || line == "*" {
        return true;
    }
    let first = if name.repeat() == Repeat::List { List::new(line).next() } else { Some(line) };
    let address = first.and_then(|first| NameAddr::from_value(first).ok());
    address.is_some_and(|address| is_tidy_name(&address) && address.uri().is_ok())
}

/// The line with all that precedes its first URI as a quoted name. `None` if that has a URI too.
fn requoted(line: &str) -> Option<String> {
    let lower = line.to_ascii_lowercase();
    let uri_after = |marks: &[char]| {
        let mut positions = lower.match_indices(marks).map(|(at, _)| at + 1);
        positions.find(|at| {
            lower.get(*at..).is_some_and(|rest| SCHEMES.iter().any(|s| rest.starts_with(s)))
        })
    };
    let (name, address) = if let Some(at) = uri_after(&['<']) {
        let (name, address) = line.split_at_checked(at - 1)?;
        (name, address.to_owned())
    } else {
        // Without brackets, the parameters are those of the header (RFC 3261 §20).
        let (name, rest) = line.split_at_checked(uri_after(&[' ', '"'])?)?;
        let (uri, params) = rest.split_at_checked(rest.find(';').unwrap_or(rest.len()))?;
        (name, format!("<{uri}>{params}"))
    };
    let lower_name = lower.get(..name.len())?;
    if lower_name.contains("sip:") || lower_name.contains("sips:") || lower_name.starts_with("tel:")
    {
        return None;
    }
    Some(format!("{} {address}", quote(without_outer_quotes(name.trim()))))
}

fn without_outer_quotes(mut name: &str) -> &str {
    if name.matches('"').count() % 2 == 1 {
        return name.trim_matches('"');
    }
    while let Some(inner) = name.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        name = inner;
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tidied(name: HeaderName, value: &str) -> String {
        let text =
            format!("OPTIONS sip:h SIP/2.0\r\n{name}: {value}\r\nContent-Length: 2\r\n\r\nhi");
        let message = with_tidy_names(parse(text.into(), &Limits::NONE).unwrap());
        assert_eq!(message.body(), b"hi");
        message.header(name).unwrap().to_owned()
    }

    #[test]
    fn a_badly_quoted_name_is_repaired_in_every_header_that_has_one() {
        for name in [HeaderName::From, HeaderName::To].into_iter().chain(FURTHER) {
            for (written, tidy) in [
                ("Doe, J <sip:1@h>;x=1", r#""Doe, J" <sip:1@h>;x=1"#),
                (r#"""unknown"" <sip:1@h>"#, r#""unknown" <sip:1@h>"#),
                (r#""The "A" Shop" <sip:1@h>"#, r#""The \"A\" Shop" <sip:1@h>"#),
                (r#""A" Shop <SIPS:1@h>"#, r#""\"A\" Shop" <SIPS:1@h>"#),
                (r#""Open <tel:+1>"#, r#""Open" <tel:+1>"#),
                (r#""A\" <sip:1@h>"#, r#""A\\" <sip:1@h>"#),
                ("Büro <sip:1@h>", r#""Büro" <sip:1@h>"#),
                ("Hotel: <A>; B<sip:1@h>", r#""Hotel: <A>; B" <sip:1@h>"#),
                (r#""Anonymous" sip:1@h;x=1"#, r#""Anonymous" <sip:1@h>;x=1"#),
                ("J Doe sip:1@h", r#""J Doe" <sip:1@h>"#),
            ] {
                assert_eq!(tidied(name, written), tidy, "{name}");
            }
        }
    }

    #[test]
    fn a_header_stays_if_it_is_right_or_its_uri_is_in_doubt() {
        for value in [
            "J. Doe <sip:1@h>",
            r#""Doe, <sip:2@h>" <sip:1@h>"#,
            "sip:1@h;tag=1",
            r#""Open <sip:1@h> <sip:2@h>"#,
            "sip:1@h;tag=1, <sip:2@h>",
            r#""A" sip:1@h sip:2@h"#,
            r#""A""#,
        ] {
            assert_eq!(tidied(HeaderName::From, value), value);
        }
    }

    proptest::proptest! {
        #[test]
        fn no_name_changes_the_uri_or_the_tag(name in "[a-c ü\"\\\\,;<>=@]{0,12}") {
            let value = tidied(HeaderName::From, &format!("x{name} <sip:1@h>;tag=t"));
            let address = NameAddr::from_value(&value).unwrap();
            proptest::prop_assert!(is_tidy_name(&address));
            proptest::prop_assert_eq!((address.uri_str, address.tag()), ("sip:1@h", Some("t")));
        }
    }
}
