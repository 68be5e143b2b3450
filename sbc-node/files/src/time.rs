//! Wall-clock time for people: RFC 3339 in UTC. Cores never see it.

use std::fmt;
use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use jiff::civil::{Date, DateTime};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The time of day, and its [offset](offset_ms).
type Reading = (u64, Option<i64>);

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

static SOURCE: OnceLock<Box<dyn Fn() -> Reading + Send + Sync>> = OnceLock::new();
/// Offsets that differ by less are those of one clock.
const STEP_MIN_MS: u64 = 50;

/// Milliseconds since the Unix epoch, by the machine's clock or by the source of [`follow`].
pub fn unix_ms() -> u64 {
    SOURCE.get().map_or_else(machine_ms, |source| source().0)
}

/// Makes `source` the time of day of this process, such as the time on which a cluster agrees. It also
/// returns the [`offset_ms`]. Only the first call counts.
pub fn follow(source: impl Fn() -> Reading + Send + Sync + 'static) {
    SOURCE.get_or_init(|| Box::new(source));
}

/// The time of day minus a clock that never steps: the cluster's, or else one of this process. Keep it
/// with each time from which a duration is computed. `None` until a member knows the cluster's clock.
pub fn offset_ms() -> Option<i64> {
    read().1
}

/// The present time of a clock that has had this offset, and has not stepped since.
pub fn now_in_clock(offset_ms: Option<i64>) -> u64 {
    let (unix_ms, own_ms) = read();
    convert(unix_ms, own_ms, offset_ms)
}

/// Converts a time of a clock with this offset to the time of day as it goes now.
pub fn in_own_clock(time_ms: u64, offset_ms: Option<i64>) -> u64 {
    convert(time_ms, offset_ms, read().1)
}

/// Rows of earlier releases have no offset, and are taken as they are.
fn convert(time_ms: u64, from_ms: Option<i64>, to_ms: Option<i64>) -> u64 {
    match (from_ms, to_ms) {
        (Some(from_ms), Some(to_ms)) if from_ms.abs_diff(to_ms) >= STEP_MIN_MS => {
            time_ms.saturating_add_signed(to_ms.saturating_sub(from_ms))
        }
        (_, _) => time_ms,
    }
}

fn read() -> Reading {
    static BEGAN: OnceLock<(Instant, u64)> = OnceLock::new();
    if let Some(source) = SOURCE.get() {
        return source();
    }
    let (began, began_ms) = BEGAN.get_or_init(|| (Instant::now(), machine_ms()));
    let elapsed_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    let unix_ms = machine_ms();
    (unix_ms, unix_ms.checked_signed_diff(began_ms.saturating_add(elapsed_ms)))
}

/// The time by which the machine's clock, and so the time of a new file, is behind [`unix_ms`].
pub fn machine_behind_ms() -> u64 {
    unix_ms().saturating_sub(machine_ms())
}

fn machine_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// A date of the Gregorian calendar, up to the year 9999. `None` if the calendar has no such day.
pub(crate) fn calendar_date(year: u64, month: u64, day: u64) -> Option<Date> {
    Date::new(year.try_into().ok()?, month.try_into().ok()?, day.try_into().ok()?).ok()
}

/// Days from the beginning of 1970 to a date. Every month may have 31 days: 30 February is a day
/// in March.
pub fn days_until(year: u64, month: u64, day: u64) -> Option<u64> {
    if !(1..=31).contains(&day) {
        return None;
    }
    let until_month = calendar_date(year, month, 1)?.duration_since(EPOCH.date());
    Some(u64::try_from(until_month.as_hours() / 24).ok()? + day - 1)
}

/// Unix milliseconds shown as `2026-01-31T23:59:59.123Z`. A time after the year 9999 is shown as
/// the end of that year.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Utc(pub u64);

impl Utc {
    fn civil(self) -> DateTime {
        EPOCH.checked_add(Duration::from_millis(self.0)).unwrap_or(DateTime::MAX)
    }

    /// Reads what [`Utc::text`] has written.
    pub fn parse(text: &str) -> Option<Utc> {
        let number = |from: usize, to: usize| text.get(from..to)?.parse::<u64>().ok();
        let days = days_until(number(0, 4)?, number(5, 7)?, number(8, 10)?)?;
        let (hours, minutes, seconds) = (number(11, 13)?, number(14, 16)?, number(17, 19)?);
        let seconds = (days * 24 + hours) * 3_600 + minutes * 60 + seconds;
        Some(Utc(seconds * 1_000 + number(20, 23)?))
    }

    /// The time as ASCII text. It is written digit by digit: padding with `fmt` took two fifths of
    /// the time for a call's record.
    pub fn text(self) -> [u8; 24] {
        let time = self.civil();
        let [mo, d, h, mi, s] =
            [time.month(), time.day(), time.hour(), time.minute(), time.second()].map(i16::from);
        let fields =
            [(4, time.year()), (2, mo), (2, d), (2, h), (2, mi), (2, s), (3, time.millisecond())];
        let mut text = *b"0000-00-00T00:00:00.000Z";
        let mut at = 0;
        for (digits, mut number) in fields {
            for digit in text[at..at + digits].iter_mut().rev() {
                *digit = b'0' + u8::try_from(number % 10).unwrap_or(0);
                number /= 10;
            }
            at += digits + 1;
        }
        text
    }

    /// `23:59:59.123 UTC Sat Jan 31 2026`, as Cisco's gateways write it.
    pub fn ntp(self) -> String {
        self.civil().strftime("%H:%M:%S.%3f UTC %a %b %-d %Y").to_string()
    }

    /// `Sat, 31 Jan 2026 23:59:59 +0000`.
    pub fn rfc2822(self) -> String {
        self.civil().strftime("%a, %d %b %Y %H:%M:%S +0000").to_string()
    }

    /// `20260131T235959`, for file names.
    pub fn compact(self) -> String {
        self.civil().strftime("%Y%m%dT%H%M%S").to_string()
    }
}

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.text()).unwrap_or_default())
    }
}

impl Serialize for Utc {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Utc {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Utc, D::Error> {
        let text = String::deserialize(deserializer)?;
        Utc::parse(&text).ok_or_else(|| de::Error::custom("not a time in UTC with milliseconds"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_follows_a_step_of_its_clock_if_both_offsets_are_known() {
        assert_eq!(convert(9_000, Some(-500), Some(1_500)), 11_000);
        assert_eq!(convert(9_000, Some(1_500), Some(-500)), 7_000);
        assert_eq!(convert(9_000, Some(10), Some(12)), 9_000);
        assert_eq!(convert(9_000, None, Some(1_500)), 9_000);
    }

    #[test]
    fn dates_are_those_of_the_calendar() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_709_251_199_999, "2024-02-29T23:59:59.999Z"),
            (1_709_251_200_000, "2024-03-01T00:00:00.000Z"),
            (4_107_542_399_000, "2100-02-28T23:59:59.000Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(Utc(ms).to_string(), text);
            assert_eq!(Utc::parse(text), Some(Utc(ms)));
        }
        assert_eq!(Utc(1_709_251_199_999).compact(), "20240229T235959");
        assert_eq!(Utc(1_709_251_200_000).ntp(), "00:00:00.000 UTC Fri Mar 1 2024");
        assert_eq!(Utc(1_709_251_200_070).ntp(), "00:00:00.070 UTC Fri Mar 1 2024");
        assert_eq!(Utc(1_709_251_200_070).rfc2822(), "Fri, 01 Mar 2024 00:00:00 +0000");
    }

    #[test]
    fn the_calendar_reaches_from_1970_to_9999() {
        let end = "9999-12-31T23:59:59.999Z";
        assert_eq!(Utc::parse(end), Some(Utc(253_402_300_799_999)));
        for ms in [253_402_300_799_999, 253_402_300_800_000, u64::MAX] {
            assert_eq!(Utc(ms).to_string(), end);
        }
        assert_eq!(days_until(2023, 2, 30), days_until(2023, 3, 2));
        for (year, month, day) in [(1969, 12, 31), (10_000, 1, 1), (2024, 13, 1), (2024, 1, 0)] {
            assert_eq!(days_until(year, month, day), None);
        }
    }
}
