//! Reads the values of iCalendar: dates with times, durations and lists (RFC 2445 §4.3).

use std::ops::RangeInclusive;

use super::calendar::{DAY_S, day_of};
use crate::element::Element;
use crate::fault::Fault;

pub(super) const WEEKDAYS: [(&str, i64); 7] =
    [("MO", 0), ("TU", 1), ("WE", 2), ("TH", 3), ("FR", 4), ("SA", 5), ("SU", 6)];

/// A time in UTC, or on the wall clock of a zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Moment {
    pub(super) seconds: i64,
    pub(super) is_utc: bool,
}

impl Moment {
    pub(super) fn parse(output: Element<'_>, name: &str) -> Result<Moment, Fault> {
        let moment = date_time(&output.require(name)?.to_ascii_uppercase());
        moment
            .ok_or_else(|| output.bad_value(name, "write a date and time such as 20270104T090000"))
    }

    /// `until` may also be a date, which counts to its end.
    pub(super) fn parse_until(output: Element<'_>) -> Result<Moment, Fault> {
        match output.get("until").and_then(date) {
            Some(day) => Ok(Moment { seconds: (day + 1) * DAY_S - 1, is_utc: false }),
            None => Moment::parse(output, "until"),
        }
    }
}

fn digits(text: &str) -> Option<i64> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        text.parse::<u32>().ok().map(i64::from)
    } else {
        None
    }
}

fn date(text: &str) -> Option<i64> {
    let number = digits(text).filter(|_| text.len() == 8)?;
    day_of(number / 10_000, number / 100 % 100, number % 100)
}

fn date_time(text: &str) -> Option<Moment> {
    let (day, time) = text.trim_end_matches('Z').split_once('T')?;
    let time = digits(time).filter(|_| time.len() == 6)?;
    let [hour, minute, second] = [time / 10_000, time / 100 % 100, time % 100];
    if hour > 23 || minute > 59 || second > 59 {
        return None;
    }
    let seconds = date(day)? * DAY_S + hour * 3_600 + minute * 60 + second;
    Some(Moment { seconds, is_utc: text.ends_with('Z') })
}

pub(super) fn duration_s(text: &str) -> Option<i64> {
    let text = text.to_ascii_uppercase();
    let parts = text.trim_start_matches('+').strip_prefix('P')?;
    let (days, time) = parts.split_once('T').unwrap_or((parts, ""));
    let of_days = sum_of_units(days, &[('W', 7 * DAY_S), ('D', DAY_S)])?;
    Some(of_days + sum_of_units(time, &[('H', 3_600), ('M', 60), ('S', 1)])?)
}

fn sum_of_units(mut text: &str, units: &[(char, i64)]) -> Option<i64> {
    let mut seconds = 0;
    for (letter, unit_s) in units {
        if let Some((number, rest)) = text.split_once(*letter) {
            seconds += digits(number)? * unit_s;
            text = rest;
        }
    }
    text.is_empty().then_some(seconds)
}

/// The numbers of an attribute in ascending order; empty without the attribute. A range with negative numbers
/// counts from both ends, and has no 0.
pub(super) fn numbers(
    output: Element<'_>,
    name: &str,
    range: RangeInclusive<i64>,
) -> Result<Vec<i64>, Fault> {
    let mut numbers = Vec::new();
    for item in output.get(name).into_iter().flat_map(|list| list.split(',')) {
        match item.trim().parse() {
            Ok(number) if range.contains(&number) && (number != 0 || *range.start() == 0) => {
                numbers.push(number);
            }
            Ok(_) | Err(_) => {
                let (first, last) = range.into_inner();
                let zero = if first < 0 { " except 0" } else { "" };
                let cause =
                    format!("write numbers from {first} to {last}{zero}, with commas between");
                return Err(output.bad_value(name, cause));
            }
        }
    }
    numbers.sort_unstable();
    numbers.dedup();
    Ok(numbers)
}

/// An item of `byday`, such as `MO` or `-1FR`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Weekday {
    pub(super) day: i64,
    pub(super) nth: Option<i64>,
}

pub(super) fn weekdays(output: Element<'_>) -> Result<Vec<Weekday>, Fault> {
    let items = output.get("byday").into_iter().flat_map(|list| list.split(','));
    let Some(mut days) = items.map(|item| weekday(item.trim())).collect::<Option<Vec<_>>>() else {
        return Err(output.bad_value("byday", "write days such as MO,TU or -1FR"));
    };
    days.sort_unstable();
    days.dedup();
    Ok(days)
}

fn weekday(item: &str) -> Option<Weekday> {
    let (nth, name) = item.split_at_checked(item.len().checked_sub(2)?)?;
    let &(_, day) = WEEKDAYS.iter().find(|(word, _)| word.eq_ignore_ascii_case(name))?;
    match nth.parse() {
        _ if nth.is_empty() => Some(Weekday { day, nth: None }),
        Ok(nth @ (-53..=-1 | 1..=53)) => Some(Weekday { day, nth: Some(nth) }),
        Ok(_) | Err(_) => None,
    }
}
