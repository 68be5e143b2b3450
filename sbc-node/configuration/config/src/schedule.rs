//! Days and hours, as routes, queues and prefix files write them.

use sbc_contract::routing::Schedule;
use toml::Spanned;

use super::convert::Context;

/// The first and the last minute of a day.
pub(super) const WHOLE_DAY: (u16, u16) = (0, 24 * 60);

/// The keys `days` and `hours`.
pub(super) fn of(
    cx: &mut Context<'_>,
    names: &[Spanned<String>],
    text: Option<&Spanned<String>>,
) -> Schedule {
    let mut days = if names.is_empty() { Schedule::ALL_DAYS } else { 0 };
    for name in names {
        match day(name.get_ref()) {
            Ok(bit) => days |= bit,
            Err(message) => cx.problem(name.span(), message),
        }
    }
    let (mut from, mut until) = WHOLE_DAY;
    if let Some(text) = text {
        match hours(text.get_ref()) {
            Ok(given) => (from, until) = given,
            Err(message) => cx.problem(text.span(), message),
        }
    }
    Schedule { days, from, until }
}

/// The bit of a day in `Schedule::days`.
pub(super) fn day(text: &str) -> Result<u8, String> {
    const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
    let name = text.to_ascii_lowercase();
    match DAYS.iter().position(|known| name.get(..3) == Some(known)) {
        Some(index) => Ok(1 << index),
        None => Err(format!("\"{name}\" is not a day such as \"mon\"")),
    }
}

/// The minutes of the day at which some hours begin and end.
pub(super) fn hours(text: &str) -> Result<(u16, u16), String> {
    match text.split_once('-').and_then(|(from, until)| Some((minute(from)?, minute(until)?))) {
        Some((from, until)) if from != until => Ok((from, until)),
        Some(_) | None => Err("hours are written as \"08:00-18:00\"".to_owned()),
    }
}

fn minute(text: &str) -> Option<u16> {
    let (hour, minute) = text.trim().split_once(':')?;
    let (hour, minute) = (hour.parse::<u8>().ok()?, minute.parse::<u8>().ok()?);
    let of_day = u16::from(hour) * 60 + u16::from(minute);
    (of_day <= WHOLE_DAY.1 && minute < 60).then_some(of_day)
}
