//! The body of an INFO request with DTMF: `application/dtmf-relay`, or the bare digit as
//! `application/dtmf`. No RFC defines them, but all gateways write them alike. A hook flash comes in
//! the same bodies, or as `application/hook-flash`.

use media_types::Digit;

use super::{HeaderName, Message};

/// The type of the body that [`write()`] makes.
pub const CONTENT_TYPE: &str = "application/dtmf-relay";

/// The duration of a DTMF digit whose request names none.
const USUAL_MS: u16 = 160;

/// The spellings of a hook flash, besides its event code.
const FLASH_LABELS: [&str; 3] = ["!", "hf", "flash"];

/// The DTMF digit or hook flash of an INFO request, if it has one.
pub fn read(message: &Message) -> Option<Digit> {
    let kind = message.header(HeaderName::ContentType)?.split(';').next()?.trim();
    if kind.eq_ignore_ascii_case("application/hook-flash") {
        return Some(Digit { code: Digit::FLASH, duration_ms: USUAL_MS });
    }
    let body = std::str::from_utf8(message.body()).ok()?;
    if kind.eq_ignore_ascii_case("application/dtmf") {
        return key(body.trim(), USUAL_MS);
    }
    if !kind.eq_ignore_ascii_case(CONTENT_TYPE) {
        return None;
    }
    read_relay(body)
}

fn read_relay(body: &str) -> Option<Digit> {
    let value = |name: &str| {
        let mut fields = body.lines().filter_map(|line| line.split_once('='));
        fields.find(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    };
    let duration = value("Duration").and_then(|ms| ms.parse::<u16>().ok());
    // Receivers miss a shorter tone (ITU-T Q.24), and a longer one would delay the next digits.
    key(value("Signal")?, duration.map_or(USUAL_MS, |ms| ms.clamp(60, 2_000)))
}

/// A DTMF digit by its label, or by its event code of RFC 4733.
fn key(text: &str, duration_ms: u16) -> Option<Digit> {
    if FLASH_LABELS.iter().any(|label| text.eq_ignore_ascii_case(label)) {
        return Some(Digit { code: Digit::FLASH, duration_ms });
    }
    match (text.parse::<u8>(), text.parse::<char>()) {
        (Ok(code @ 0..=Digit::FLASH), _) => Some(Digit { code, duration_ms }),
        (_, Ok(label)) => Digit::new(label, duration_ms),
        (_, _) => None,
    }
}

/// The body for a DTMF digit or a hook flash.
pub fn write(digit: Digit) -> String {
    if digit.is_flash() {
        return format!("Signal={}\r\nDuration={}\r\n", digit.code, digit.duration_ms);
    }
    format!("Signal={}\r\nDuration={}\r\n", digit.key(), digit.duration_ms)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn dtmf_is_read_as_gateways_write_it() {
        for (body, expected) in [
            ("Signal=5\r\nDuration=250\r\n", Some(('5', 250))),
            ("signal = #\nduration = 0", Some(('#', 60))),
            ("Signal= 10\r\n", Some(('*', 160))),
            ("Duration=99999\r\nSignal=d\r\n", Some(('D', 160))),
            ("Signal=17\r\nDuration=100\r\n", None),
            ("Signal=\r\n", None),
            ("Signal=55\r\n", None),
        ] {
            let digit = read_relay(body).map(|digit| (digit.key(), digit.duration_ms));
            assert_eq!(digit, expected, "{body:?}");
        }
    }

    #[test]
    fn a_hook_flash_is_read_in_each_spelling_and_written_as_its_event_code() {
        let flash = Digit { code: Digit::FLASH, duration_ms: 500 };
        for signal in ["16", "!", "hf", "HF", "flash"] {
            let body = format!("Signal={signal}\r\nDuration=500\r\n");
            assert_eq!(read_relay(&body), Some(flash), "{signal}");
        }
        assert_eq!(write(flash), "Signal=16\r\nDuration=500\r\n");
    }

    proptest! {
        #[test]
        fn what_is_read_is_written_alike(body in "((Signal|Duration|.{0,4}) ?=.{0,3}\r?\n){0,3}") {
            if let Some(digit) = read_relay(&body) {
                prop_assert_eq!(read_relay(&write(digit)), Some(digit));
            }
        }
    }
}
