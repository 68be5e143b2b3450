//! The days on which a queue is closed.

use std::str::FromStr;

/// One day or several. Without years they return each year, and may span its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holiday {
    first: Day,
    last: Day,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Day {
    year: Option<i32>,
    month: i32,
    day: i32,
}

/// The reason why a text is not a holiday.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadHoliday {
    Form,
    NoSuchDay,
    /// Only one end has a year, or the last day is before the first.
    Range,
}

impl std::fmt::Display for BadHoliday {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            BadHoliday::Form => {
                "write a day as 2027-03-29, one of each year as 12-25, and several as FIRST..LAST"
            }
            BadHoliday::NoSuchDay => "the calendar has no such day; the month comes before the day",
            BadHoliday::Range => "both ends have a year or neither, and the earlier comes first",
        })
    }
}

impl Holiday {
    pub fn holds(&self, [year, month, day]: [i32; 3]) -> bool {
        let today = Day { year: self.first.year.and(Some(year)), month, day };
        if self.first <= self.last {
            return (self.first..=self.last).contains(&today);
        }
        today >= self.first || today <= self.last
    }
}

impl FromStr for Holiday {
    type Err = BadHoliday;

    fn from_str(text: &str) -> Result<Holiday, BadHoliday> {
        let (first, last) = text.split_once("..").unwrap_or((text, text));
        let first: Day = first.parse()?;
        let last: Day = last.parse()?;
        match (first.year, last.year) {
            (None, None) => Ok(Holiday { first, last }),
            (Some(_), Some(_)) if first <= last => Ok(Holiday { first, last }),
            (_, _) => Err(BadHoliday::Range),
        }
    }
}

impl FromStr for Day {
    type Err = BadHoliday;

    fn from_str(text: &str) -> Result<Day, BadHoliday> {
        let number = |part: &str, digits: usize| {
            let fits = part.len() == digits && part.bytes().all(|byte| byte.is_ascii_digit());
            part.parse::<i32>().ok().filter(|_| fits).ok_or(BadHoliday::Form)
        };
        let (year, month, day) = match *text.trim().split('-').collect::<Vec<_>>() {
            [month, day] => (None, number(month, 2)?, number(day, 2)?),
            [year, month, day] => (Some(number(year, 4)?), number(month, 2)?, number(day, 2)?),
            _ => return Err(BadHoliday::Form),
        };
        // A day without a year is checked in a leap year, so that 02-29 exists.
        let date = format!("{:04}-{month:02}-{day:02}", year.unwrap_or(2000));
        date.parse::<jiff::civil::Date>().map_err(|_| BadHoliday::NoSuchDay)?;
        Ok(Day { year, month, day })
    }
}
