//! A recurrence rule (RFC 2445 §4.3.10): the times at which periods begin.
//!
//! The frequency divides time into numbered cycles, such as weeks. A test expands only the cycles around the time
//! in question, so its cost does not grow with the distance from `dtstart`.

use super::calendar::{DAY_S, Ordinal, date_of, day_of, weekday_of};
use super::values::{WEEKDAYS, Weekday, numbers, weekdays};
use crate::element::Element;
use crate::fault::Fault;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Frequency {
    Secondly,
    Minutely,
    Hourly,
    Daily,
    Weekly,
    Monthly,
    Yearly,
}

impl Frequency {
    const WORDS: [(&str, Frequency); 7] = [
        ("secondly", Frequency::Secondly),
        ("minutely", Frequency::Minutely),
        ("hourly", Frequency::Hourly),
        ("daily", Frequency::Daily),
        ("weekly", Frequency::Weekly),
        ("monthly", Frequency::Monthly),
        ("yearly", Frequency::Yearly),
    ];

    /// The length of a cycle; for months and years, the longest.
    fn cycle_s(self) -> i64 {
        match self {
            Frequency::Secondly => 1,
            Frequency::Minutely => 60,
            Frequency::Hourly => 3_600,
            Frequency::Daily => DAY_S,
            Frequency::Weekly => 7 * DAY_S,
            Frequency::Monthly => 31 * DAY_S,
            Frequency::Yearly => 366 * DAY_S,
        }
    }

    /// The days of a cycle, or 1 for a shorter one.
    fn days(self) -> i64 {
        (self.cycle_s() / DAY_S).max(1)
    }
}

/// Hours, minutes or seconds.
#[derive(Debug, PartialEq)]
struct ClockField {
    unit_s: i64,
    /// The number of values that the field has.
    base: i64,
    /// In ascending order; empty for all.
    values: Vec<i64>,
}

impl ClockField {
    fn value_at(&self, time: i64) -> i64 {
        time.div_euclid(self.unit_s).rem_euclid(self.base)
    }
}

/// An empty list restricts nothing.
#[derive(Debug, PartialEq)]
pub(super) struct Rule {
    start: i64,
    frequency: Frequency,
    interval: i64,
    week_start: i64,
    months: Vec<i64>,
    weeks: Vec<i64>,
    year_days: Vec<i64>,
    month_days: Vec<i64>,
    weekdays: Vec<Weekday>,
    /// The fields whose unit is at least a cycle. They select cycles.
    limiting: Vec<ClockField>,
    /// The smaller fields, seconds first. Each of their combinations is a start on a selected day or in a cycle.
    expanding: Vec<ClockField>,
    positions: Vec<i64>,
}

/// The starts in one cycle, in ascending order. There may be millions, so they are computed by their index.
struct Starts<'r> {
    rule: &'r Rule,
    /// The selected days, or the beginning of a cycle that is shorter than a day.
    bases: Vec<i64>,
    per_base: usize,
    /// The indices that `bysetpos` selects.
    selected: Option<Vec<usize>>,
}

impl Rule {
    /// `None` if the output has no `freq`.
    pub(super) fn parse(output: Element<'_>, start: i64) -> Result<Option<Rule>, Fault> {
        let Some(frequency) = output.choice("freq", &Frequency::WORDS)? else { return Ok(None) };
        let mut rule = Rule {
            start,
            frequency,
            interval: output.positive("interval")?.unwrap_or(1).into(),
            week_start: output.choice("wkst", &WEEKDAYS)?.unwrap_or(0),
            months: numbers(output, "bymonth", 1..=12)?,
            weeks: numbers(output, "byweekno", -53..=53)?,
            year_days: numbers(output, "byyearday", -366..=366)?,
            month_days: numbers(output, "bymonthday", -31..=31)?,
            weekdays: weekdays(output)?,
            limiting: Vec::new(),
            expanding: Vec::new(),
            positions: numbers(output, "bysetpos", -366..=366)?,
        };
        if !rule.weeks.is_empty() && frequency != Frequency::Yearly {
            return Err(output.bad_value("byweekno", "this needs the frequency yearly"));
        }
        if rule.weekdays.iter().any(|day| day.nth.is_some()) && frequency < Frequency::Monthly {
            return Err(output.bad_value("byday", "a number needs the frequency monthly or yearly"));
        }
        for (name, unit_s, base) in
            [("bysecond", 1, 60), ("byminute", 60, 60), ("byhour", 3_600, 24)]
        {
            let mut field =
                ClockField { unit_s, base, values: numbers(output, name, 0..=base - 1)? };
            if unit_s >= frequency.cycle_s() {
                rule.limiting.push(field);
                continue;
            }
            if field.values.is_empty() {
                field.values.push(field.value_at(start));
            }
            rule.expanding.push(field);
        }
        rule.take_days_from_start();
        Ok(Some(rule))
    }

    /// A rule that names no days repeats the day of `dtstart`.
    fn take_days_from_start(&mut self) {
        let day = self.start.div_euclid(DAY_S);
        let Some(date) = date_of(day) else { return };
        if !self.year_days.is_empty() || !self.month_days.is_empty() || !self.weekdays.is_empty() {
            return;
        }
        if self.frequency == Frequency::Weekly || !self.weeks.is_empty() {
            self.weekdays.push(Weekday { day: weekday_of(day), nth: None });
        } else if self.frequency >= Frequency::Monthly {
            self.month_days.push(date.day().into());
            if self.frequency == Frequency::Yearly && self.months.is_empty() {
                self.months.push(date.month().into());
            }
        }
    }

    /// The work of the longest test for periods of this duration, in the unit of [`Budget`](super::Budget).
    pub(super) fn cost(&self, duration_s: i64) -> i64 {
        let cycles = duration_s / self.frequency.cycle_s() / self.interval + 2;
        cycles * self.cost_of_cycle()
    }

    fn cost_of_cycle(&self) -> i64 {
        // Most days of a yearly rule fail at the first test, that of the month.
        let days = if self.months.len() == 1 {
            self.frequency.days().min(100)
        } else {
            self.frequency.days()
        };
        days + i64::try_from(self.positions.len() / 8).unwrap_or(0)
    }

    /// Whether a period begins between these two times, both included.
    pub(super) fn has_start_within(&self, earliest: i64, latest: i64) -> bool {
        let cycles = [self.start, earliest, latest].map(|time| self.cycle_of(time));
        let [Some(first), Some(lowest), Some(highest)] = cycles else { return false };
        let mut cycle = highest - (highest - first).rem_euclid(self.interval);
        while cycle >= lowest {
            let starts = self.starts_in(cycle);
            if let Some(index) = starts.count_until(latest).checked_sub(1) {
                return starts.get(index) >= earliest;
            }
            cycle -= self.interval;
        }
        false
    }

    /// The start of period number `count`, with `dtstart` as the first; `None` if the budget ends before it.
    pub(super) fn nth_start(&self, count: u32, budget: &mut i64) -> Option<i64> {
        let Some(mut index) = (count as usize).checked_sub(2) else { return Some(self.start) };
        let mut cycle = self.cycle_of(self.start)?;
        while *budget > 0 {
            *budget -= self.cost_of_cycle();
            let starts = self.starts_in(cycle);
            index += starts.count_until(self.start);
            if index < starts.len() {
                return Some(starts.get(index));
            }
            index -= starts.len();
            cycle += self.interval;
        }
        None
    }

    fn cycle_of(&self, time: i64) -> Option<i64> {
        let day = time.div_euclid(DAY_S);
        Some(match self.frequency {
            Frequency::Yearly => date_of(day)?.year().into(),
            Frequency::Monthly => {
                let date = date_of(day)?;
                i64::from(date.year()) * 12 + i64::from(date.month()) - 1
            }
            Frequency::Weekly => (day + weekday_of(0) - self.week_start).div_euclid(7),
            _ => time.div_euclid(self.frequency.cycle_s()),
        })
    }

    fn beginning_of(&self, cycle: i64) -> Option<i64> {
        let day = match self.frequency {
            Frequency::Yearly => day_of(cycle, 1, 1)?,
            Frequency::Monthly => day_of(cycle.div_euclid(12), cycle.rem_euclid(12) + 1, 1)?,
            Frequency::Weekly => cycle * 7 - weekday_of(0) + self.week_start,
            _ => return cycle.checked_mul(self.frequency.cycle_s()),
        };
        day.checked_mul(DAY_S)
    }

    fn starts_in(&self, cycle: i64) -> Starts<'_> {
        let mut bases = Vec::new();
        if let (Some(beginning), Some(end)) =
            (self.beginning_of(cycle), self.beginning_of(cycle + 1))
        {
            let days = (0..self.frequency.days()).map(|day| beginning + day * DAY_S);
            bases.extend(days.filter(|time| *time < end && self.selects(*time)));
        }
        let per_base = self.expanding.iter().map(|field| field.values.len()).product();
        let all = bases.len() * per_base;
        let selected = (!self.positions.is_empty()).then(|| {
            let mut indices: Vec<usize> =
                self.positions.iter().filter_map(|it| index_of(*it, all)).collect();
            indices.sort_unstable();
            indices.dedup();
            indices
        });
        Starts { rule: self, bases, per_base, selected }
    }

    /// Whether the day, or the shorter cycle, that begins at this time has starts.
    fn selects(&self, time: i64) -> bool {
        let day = time.div_euclid(DAY_S);
        let Some(date) = date_of(day) else { return false };
        let allows =
            |list: &[i64], value: i64| list.is_empty() || list.binary_search(&value).is_ok();
        if !allows(&self.months, date.month().into()) {
            return false;
        }
        let allows_ordinal =
            |list, it: Ordinal| allows(list, it.from_start) || allows(list, it.from_end);
        let in_month = Ordinal::in_month(date);
        let in_year = Ordinal::in_year(date);
        let counts_in_month = self.frequency == Frequency::Monthly || !self.months.is_empty();
        let nth = if counts_in_month { in_month } else { in_year }.among_weekdays();
        let is_weekday =
            |it: &Weekday| it.day == weekday_of(day) && it.nth.is_none_or(|n| nth.is(n));
        allows_ordinal(&self.month_days, in_month)
            && allows_ordinal(&self.year_days, in_year)
            && (self.weekdays.is_empty() || self.weekdays.iter().any(is_weekday))
            && (self.weeks.is_empty()
                || self.week_of(day).is_some_and(|it| allows_ordinal(&self.weeks, it)))
            && self.limiting.iter().all(|field| allows(&field.values, field.value_at(time)))
    }

    /// ISO 8601: a week belongs to the year that has its fourth day.
    fn week_of(&self, day: i64) -> Option<Ordinal> {
        let fourth = day - (weekday_of(day) - self.week_start).rem_euclid(7) + 3;
        Some(Ordinal::in_year(date_of(fourth)?).among_weekdays())
    }
}

/// The index that a value of `bysetpos` selects among `all` starts.
fn index_of(position: i64, all: usize) -> Option<usize> {
    let distance = usize::try_from(position.unsigned_abs()).ok()?;
    let index = if position > 0 { distance - 1 } else { all.checked_sub(distance)? };
    (index < all).then_some(index)
}

impl Starts<'_> {
    fn len(&self) -> usize {
        self.selected.as_ref().map_or(self.bases.len() * self.per_base, Vec::len)
    }

    /// `index` is below [`Starts::len`].
    fn get(&self, index: usize) -> i64 {
        let index = self.selected.as_ref().map_or(index, |selected| selected[index]);
        let mut time = self.bases[index / self.per_base];
        let mut rest = index % self.per_base;
        for field in &self.rule.expanding {
            time += field.values[rest % field.values.len()] * field.unit_s;
            rest /= field.values.len();
        }
        time
    }

    /// The number of starts up to and including this time.
    fn count_until(&self, time: i64) -> usize {
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = low.midpoint(high);
            if self.get(middle) <= time {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}
