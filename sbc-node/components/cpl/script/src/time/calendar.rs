//! Days of the calendar, numbered from 1 January 1970.

use jiff::SignedDuration;
use jiff::civil::{Date, date};

pub(super) const DAY_S: i64 = 86_400;
const EPOCH: Date = date(1970, 1, 1);

/// `None` beyond the year 9999.
pub(super) fn date_of(day: i64) -> Option<Date> {
    EPOCH.checked_add(SignedDuration::from_secs(day.checked_mul(DAY_S)?)).ok()
}

/// `None` if there is no such date.
pub(super) fn day_of(year: i64, month: i64, day: i64) -> Option<i64> {
    let date = Date::new(year.try_into().ok()?, month.try_into().ok()?, day.try_into().ok()?);
    Some(date.ok()?.duration_since(EPOCH).as_secs() / DAY_S)
}

/// 0 for Monday.
pub(super) fn weekday_of(day: i64) -> i64 {
    (day + 3).rem_euclid(7)
}

/// The number of a day, or of a week, within a month or a year.
#[derive(Clone, Copy)]
pub(super) struct Ordinal {
    /// 1 for the first.
    pub(super) from_start: i64,
    /// -1 for the last.
    pub(super) from_end: i64,
}

impl Ordinal {
    pub(super) fn in_month(date: Date) -> Ordinal {
        Ordinal::new(date.day().into(), date.days_in_month().into())
    }

    pub(super) fn in_year(date: Date) -> Ordinal {
        Ordinal::new(date.day_of_year().into(), date.days_in_year().into())
    }

    fn new(number: i64, all: i64) -> Ordinal {
        Ordinal { from_start: number, from_end: number - all - 1 }
    }

    /// The number of a day among those with its weekday, such as the second Monday.
    pub(super) fn among_weekdays(self) -> Ordinal {
        Ordinal { from_start: (self.from_start + 6) / 7, from_end: (self.from_end - 6) / 7 }
    }

    pub(super) fn is(self, number: i64) -> bool {
        number == self.from_start || number == self.from_end
    }
}
