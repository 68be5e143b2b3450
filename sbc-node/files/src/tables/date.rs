//! Dates and times as people, spreadsheets and databases write them.

use std::ops::Range;

use super::text::trim;
use crate::time::{calendar_date, days_until};

const DAY_S: u64 = 86_400;
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
/// The texts by which tables say that something has no end.
const OPEN: [&str; 9] = ["", "0", "-", "n/a", "none", "open", "unlimited", "infinity", "-infinity"];

/// The time that a cell names, in Unix seconds: a day, a minute or a second. Midnight stands for its
/// day, because spreadsheets add it to dates. `None` if the cell names no time.
///
/// # Errors
/// The cell is not a date, or can be read as two.
pub fn period(cell: &str) -> Result<Option<Range<u64>>, String> {
    let cell = trim(cell);
    if OPEN.iter().any(|word| cell.eq_ignore_ascii_case(word)) {
        return Ok(None);
    }
    let wrong = || format!("\"{cell}\" is not a date: write it as 2026-01-31");
    // Unix time. Eight digits are a date.
    if cell.len() >= 9 && cell.bytes().all(|b| b.is_ascii_digit()) {
        let seconds = cell.parse::<u64>().ok().filter(|_| cell.len() <= 10).ok_or_else(wrong)?;
        return Ok(Some(seconds..seconds));
    }
    let clock_at = cell.find(':').map_or(cell.len(), |colon| {
        let before = cell.get(..colon).unwrap_or("");
        before.trim_end_matches(|c: char| c.is_ascii_digit()).len()
    });
    let (date, clock) = cell.split_at(clock_at);
    let day_s = day(date.trim_end_matches([' ', 'T', ',']), cell)? * DAY_S;
    let (begin, end) = if clock.is_empty() { (0, DAY_S) } else { time(clock).ok_or_else(wrong)? };
    let offset = if clock.is_empty() { Some(0) } else { offset(clock) };
    let at = |second: u64| day_s.checked_add(second)?.checked_add_signed(-offset?);
    Ok(Some(at(begin).ok_or_else(wrong)?..at(end).ok_or_else(wrong)?))
}

/// Days since 1970 of a date.
fn day(date: &str, cell: &str) -> Result<u64, String> {
    let wrong = || format!("\"{cell}\" is not a date: write it as 2026-01-31");
    let parts: Vec<&str> =
        date.split(|c: char| !c.is_alphanumeric()).filter(|part| !part.is_empty()).collect();
    let number = |text: &str| text.parse::<u64>().map_err(|_| wrong());
    let (year, month, day) = match parts[..] {
        // 20260131
        [all] if all.len() == 8 && all.is_ascii() => {
            (number(&all[..4])?, number(&all[4..6])?, number(&all[6..])?)
        }
        [one, two, three] => match (month_named(one), month_named(two)) {
            (Some(month), _) => (number(four(three).ok_or_else(wrong)?)?, month, number(two)?),
            (None, Some(month)) => match four(one) {
                Some(year) => (number(year)?, month, number(three)?),
                None => (number(four(three).ok_or_else(wrong)?)?, month, number(one)?),
            },
            (None, None) if four(one).is_some() => (number(one)?, number(two)?, number(three)?),
            (None, None) => {
                let year = number(four(three).ok_or_else(wrong)?)?;
                let (one, two) = (number(one)?, number(two)?);
                // Dates with dots have the day first in every country.
                match date.contains('.') || one > 12 || one == two {
                    true => (year, two, one),
                    false if two > 12 => (year, one, two),
                    false => {
                        return Err(format!(
                            "\"{cell}\" can be read in two ways: write it as 2026-01-31"
                        ));
                    }
                }
            }
        },
        _ => return Err(wrong()),
    };
    calendar_date(year, month, day).and(days_until(year, month, day)).ok_or_else(wrong)
}

/// A year with all of its digits.
fn four(text: &str) -> Option<&str> {
    (text.len() == 4 && text.bytes().all(|b| b.is_ascii_digit())).then_some(text)
}

/// The number of a month from its English name, or from an abbreviation of at least three letters.
fn month_named(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let position = MONTHS.iter().position(|month| text.len() >= 3 && month.starts_with(&text))?;
    u64::try_from(position + 1).ok()
}

/// The second of the day at which a time of day begins, and that at which it is over.
fn time(clock: &str) -> Option<(u64, u64)> {
    let end = clock.find(|c: char| !c.is_ascii_digit() && !matches!(c, ':' | '.'));
    let (digits, rest) = clock.split_at(end.unwrap_or(clock.len()));
    let parts: Vec<&str> = digits.split(':').collect();
    let number = |text: &str| text.parse::<u64>().ok();
    let (hour, minute, second) = match parts[..] {
        [hour, minute] => (number(hour)?, number(minute)?, None),
        [hour, minute, second] => {
            (number(hour)?, number(minute)?, Some(number(second.split('.').next()?)?))
        }
        _ => return None,
    };
    let half = rest.trim_start().get(..2).unwrap_or("").to_ascii_uppercase();
    let hour = match (&*half, hour) {
        ("AM", 12) => 0,
        ("PM", 1..=11) => hour + 12,
        _ => hour,
    };
    if hour > 24 || minute > 59 || second.is_some_and(|second| second > 59) {
        return None;
    }
    let begin = hour * 3_600 + minute * 60 + second.unwrap_or(0);
    let end = match (begin, second) {
        (0, _) => DAY_S,
        // 24:00 is the end of the day.
        (DAY_S, _) => DAY_S,
        (DAY_S.., _) => return None,
        (_, None) => begin + 60,
        (_, Some(_)) => begin + 1,
    };
    Some((begin, end))
}

/// The seconds that a time is ahead of UTC; `None` for a zone that is not known.
fn offset(clock: &str) -> Option<i64> {
    let zone = clock.trim_start_matches(|c: char| c.is_ascii_digit() || matches!(c, ':' | '.'));
    let zone = zone.trim().to_ascii_uppercase();
    let zone = zone.trim_start_matches("AM").trim_start_matches("PM").trim();
    if matches!(zone, "" | "Z" | "UTC" | "GMT") {
        return Some(0);
    }
    let sign = if zone.starts_with('-') { -1 } else { 1 };
    let digits = zone.strip_prefix(['+', '-'])?.replace(':', "");
    let number = |text: &str| text.parse::<i64>().ok();
    let (hours, minutes) = match digits.len() {
        2 => (number(&digits)?, 0),
        4 => (number(digits.get(..2)?)?, number(digits.get(2..)?)?),
        _ => return None,
    };
    (hours <= 14 && minutes < 60).then_some(sign * (hours * 3_600 + minutes * 60))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-01-31 00:00 UTC.
    const DAY: u64 = 1_769_817_600;

    #[test]
    fn a_date_in_any_form_is_its_whole_day() {
        for cell in [
            "2026-01-31",
            "2026/1/31",
            "31.01.2026",
            "31.1.2026",
            "31/01/2026",
            "01/31/2026",
            "1-31-2026",
            "20260131",
            "31-Jan-2026",
            "31 January 2026",
            "Jan 31, 2026",
            "2026-01-31T00:00:00Z",
            "31.01.2026 0:00",
            "1/31/2026 12:00:00 AM",
            "2026-01-31 00:00:00.000",
        ] {
            assert_eq!(period(cell), Ok(Some(DAY..DAY + DAY_S)), "{cell}");
        }
        for cell in ["", "-", "N/A", "infinity"] {
            assert_eq!(period(cell), Ok(None), "{cell}");
        }
    }

    #[test]
    fn a_time_of_day_counts_to_its_end() {
        for (cell, begin, end) in [
            ("2026-01-31 23:59:59", DAY_S - 1, DAY_S),
            ("2026-01-31 23:59", DAY_S - 60, DAY_S),
            ("2026-01-31 24:00", DAY_S, DAY_S),
            ("31.01.2026 11:59:59 PM", DAY_S - 1, DAY_S),
            ("2026-01-31 01:00:01+01", 1, 2),
            ("2026-01-31 06:30:00+0530", 3_600, 3_601),
            ("1769817607", 7, 7),
        ] {
            assert_eq!(period(cell), Ok(Some(DAY + begin..DAY + end)), "{cell}");
        }
    }

    #[test]
    fn what_is_no_date_or_two_dates_is_refused() {
        for cell in ["1/2/2026", "01-02-2026", "2/1/2026 10:00"] {
            assert!(period(cell).unwrap_err().contains("two ways"), "{cell}");
        }
        for cell in [
            "30.02.2026",
            "2026-02-29",
            "31.01.26",
            "46054",
            "soon",
            "2026-13-01",
            "2026-01",
            "2026-01-31 24:01",
            "2026-01-31 25:00",
            "2026-01-31 9999999999999999:00",
            "2026-01-31 10:00 CET",
            "31012026",
            "1769904000000",
        ] {
            assert!(period(cell).unwrap_err().contains("not a date"), "{cell}");
        }
    }
}
