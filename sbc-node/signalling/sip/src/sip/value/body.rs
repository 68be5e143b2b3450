//! Values about bodies and time: Content-Type, Content-Disposition, Date, Timestamp.

use std::time::Duration;

use jiff::civil::{self, DateTime};

use super::{FromValue, ValueError};
use crate::sip::scan::{Params, find_outside, is_token, trim};
use crate::sip::write::{Out, WriteValue};

/// Content-Type (RFC 3261 §20.15), and the elements of Accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentType<'a> {
    pub main: &'a str,
    pub sub: &'a str,
    pub params: Params<'a>,
}

impl ContentType<'_> {
    pub fn is(&self, main: &str, sub: &str) -> bool {
        self.main.eq_ignore_ascii_case(main) && self.sub.eq_ignore_ascii_case(sub)
    }

    pub fn is_sdp(&self) -> bool {
        self.is("application", "sdp")
    }

    pub fn is_multipart(&self) -> bool {
        self.main.eq_ignore_ascii_case("multipart")
    }
}

impl<'a> FromValue<'a> for ContentType<'a> {
    fn from_value(text: &'a str) -> Result<Self, ValueError> {
        let end = find_outside(text, b';', b';', false);
        let (kind, params) = text.split_at_checked(end).ok_or(ValueError::Syntax)?;
        let (main, sub) = kind.split_once('/').ok_or(ValueError::Syntax)?;
        let main = trim(main);
        let sub = trim(sub);
        if !is_token(main) || !is_token(sub) {
            return Err(ValueError::Syntax);
        }
        Ok(ContentType { main, sub, params: Params(params) })
    }
}

impl WriteValue for ContentType<'_> {
    fn write_value(&self, out: &mut Out<'_>) {
        (self.main, "/", self.sub, self.params.0).write_value(out);
    }
}

/// Content-Disposition (RFC 3261 §20.11).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disposition<'a> {
    /// `session`, `render`, `signal`, …
    pub kind: &'a str,
    /// `handling=optional`: a receiver that does not understand the body ignores it.
    pub optional: bool,
}

impl<'a> FromValue<'a> for Disposition<'a> {
    fn from_value(text: &'a str) -> Result<Self, ValueError> {
        let end = find_outside(text, b';', b';', false);
        let (kind, params) = text.split_at_checked(end).ok_or(ValueError::Syntax)?;
        let kind = trim(kind);
        if !is_token(kind) {
            return Err(ValueError::Syntax);
        }
        let handling = Params(params).get("handling");
        Ok(Disposition {
            kind,
            optional: handling.is_some_and(|h| h.eq_ignore_ascii_case("optional")),
        })
    }
}

/// Timestamp (RFC 3261 §20.38) as written, because 100 Trying echoes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timestamp<'a> {
    pub value: &'a str,
    pub delay: Option<&'a str>,
}

impl<'a> FromValue<'a> for Timestamp<'a> {
    fn from_value(text: &'a str) -> Result<Self, ValueError> {
        let (value, delay) = match text.split_once([' ', '\t']) {
            Some((value, delay)) => (value, Some(trim(delay))),
            None => (text, None),
        };
        let decimal = |t: &str| {
            !t.is_empty()
                && t.bytes().all(|b| b.is_ascii_digit() || b == b'.')
                && t.matches('.').count() <= 1
        };
        if !decimal(value) || !delay.is_none_or(decimal) {
            return Err(ValueError::Number);
        }
        Ok(Timestamp { value, delay })
    }
}

/// Date (RFC 3261 §20.17), as seconds since 1970 UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Date(pub u64);

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// Seconds from the beginning of 1970 to the beginning of a month; `None` for an earlier month.
fn seconds_until(year: u64, month: usize) -> Option<u64> {
    let first = civil::Date::new(year.try_into().ok()?, month.try_into().ok()?, 1).ok()?;
    first.duration_since(EPOCH.date()).as_secs().try_into().ok()
}

impl<'a> FromValue<'a> for Date {
    /// `Sat, 13 Nov 2010 23:29:00 GMT`; the day of the week is not checked.
    fn from_value(text: &'a str) -> Result<Self, ValueError> {
        let (_weekday, rest) = text.split_once(',').ok_or(ValueError::Syntax)?;
        let mut fields = rest.split([' ', '\t', ':']).filter(|f| !f.is_empty());
        let mut next = || fields.next().ok_or(ValueError::Syntax);
        let day = next()?;
        let month = next()?;
        let year = next()?;
        let h = next()?;
        let m = next()?;
        let s = next()?;
        let zone = next()?;
        let month =
            MONTHS.iter().position(|n| n.eq_ignore_ascii_case(month)).ok_or(ValueError::Syntax)?;
        let n = |t: &str, max: u64| {
            crate::sip::scan::number(t).filter(|n| *n <= max).ok_or(ValueError::Number)
        };
        let day = n(day, 31)?;
        let year = n(year, 9999)?;
        if day == 0 || !zone.eq_ignore_ascii_case("GMT") {
            return Err(ValueError::Syntax);
        }
        // A day beyond the end of its month counts into the next month.
        let day_s = seconds_until(year, month + 1).ok_or(ValueError::Syntax)? + (day - 1) * 86_400;
        Ok(Date(day_s + n(h, 23)? * 3600 + n(m, 59)? * 60 + n(s, 60)?))
    }
}

impl WriteValue for Date {
    fn write_value(&self, out: &mut Out<'_>) {
        // The header has four digits for the year, so a later time becomes the end of 9999.
        let time = EPOCH.checked_add(Duration::from_secs(self.0)).unwrap_or(DateTime::MAX);
        format_args!("{}", time.strftime("%a, %d %b %Y %H:%M:%S GMT")).write_value(out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sip::{Builder, HeaderName};

    #[test]
    fn rfc3261_20_15_content_type() {
        let value = ContentType::from_value("Multipart/MIXED ; boundary=\"a;b\"").expect("type");
        assert!(value.is_multipart() && value.is("multipart", "mixed"));
        assert_eq!(value.params.get("Boundary"), Some("\"a;b\""));
        assert!(ContentType::from_value("application/sdp").is_ok_and(|t| t.is_sdp()));
        for text in ["", "text", "/", "text/", "text/ht ml"] {
            assert!(ContentType::from_value(text).is_err(), "{text}");
        }
        let value = Disposition::from_value("session ;handling=Optional").expect("disposition");
        assert_eq!((value.kind, value.optional), ("session", true));
    }

    #[test]
    fn rfc3261_20_17_date_round_trips() {
        for (text, seconds) in [
            ("Thu, 01 Jan 1970 00:00:00 GMT", 0),
            ("Sat, 13 Nov 2010 23:29:00 GMT", 1_289_690_940),
            ("Thu, 29 Feb 2024 12:00:01 GMT", 1_709_208_001),
            ("Fri, 31 Dec 2100 23:59:59 GMT", 4_133_980_799),
            ("Fri, 31 Dec 9999 23:59:59 GMT", 253_402_300_799),
        ] {
            assert_eq!(Date::from_value(text), Ok(Date(seconds)), "{text}");
            let mut b = Builder::response(200, "");
            b.header(HeaderName::Date, Date(seconds));
            assert_eq!(
                b.finish(),
                format!("SIP/2.0 200 OK\r\nDate: {text}\r\nContent-Length: 0\r\n\r\n")
            );
        }
        for text in [
            "",
            "Fri, 01 Jan 2010 16:00:00 EST",
            "Sat, 0 Nov 2010 1:1:1 GMT",
            "Wed, 31 Dec 1969 23:59:59 GMT",
            "x, 1 Foo 2010 1:1:1 GMT",
        ] {
            assert!(Date::from_value(text).is_err(), "{text}");
        }
    }

    #[test]
    fn rfc3261_20_38_timestamp() {
        assert_eq!(
            Timestamp::from_value("54.21 .5").map(|t| (t.value, t.delay)),
            Ok(("54.21", Some(".5")))
        );
        assert!(Timestamp::from_value("54.2.1").is_err());
    }
}
