//! The periods of one output of a time switch (RFC 3880 §4.4).
//!
//! Times are seconds since 1970 on the wall clock of the switch's zone, or in UTC if `dtstart` is. A period from
//! 9:00 to 17:00 therefore keeps these hours when summer time begins.

mod calendar;
mod rule;
mod values;

use sbc_routing::zone::Zone;

use self::calendar::DAY_S;
use self::rule::Rule;
use self::values::Moment;
use crate::element::Element;
use crate::fault::Fault;

const ATTRIBUTES: &[&str] = &[
    "dtstart",
    "dtend",
    "duration",
    "freq",
    "interval",
    "until",
    "count",
    "bysecond",
    "byminute",
    "byhour",
    "byday",
    "bymonthday",
    "byyearday",
    "byweekno",
    "bymonth",
    "wkst",
    "bysetpos",
];

/// The work that the time outputs of one script may still cause, in days and repetitions that are examined. RFC 3880
/// §4.4.1 asks servers to reject rules that take absurdly long.
#[derive(Debug)]
pub(crate) struct Budget {
    /// For turning each `count` into a last occurrence, when the script is compiled.
    of_counts: i64,
    /// For the worst case of one call.
    of_call: i64,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget { of_counts: 50_000, of_call: 20_000 }
    }
}

#[derive(Debug, PartialEq)]
pub(crate) struct Periods {
    start: Moment,
    duration_s: i64,
    rule: Option<Rule>,
    /// No period begins after it.
    until: Option<Moment>,
}

impl Periods {
    pub(crate) fn parse(output: Element<'_>, budget: &mut Budget) -> Result<Periods, Fault> {
        output.allow(ATTRIBUTES)?;
        let start = Moment::parse(output, "dtstart")?;
        let duration_s = duration_s(output, start)?;
        // Without `freq`, the other attributes are ignored.
        let Some(rule) = Rule::parse(output, start.seconds)? else {
            return Ok(Periods { start, duration_s, rule: None, until: None });
        };
        budget.of_call -= rule.cost(duration_s);
        if budget.of_call < 0 {
            let cause =
                "the recurrences take too long to evaluate: use fewer, or shorter durations";
            return Err(output.fault(cause));
        }
        let until = match (output.get("until"), output.positive("count")?) {
            (Some(_), Some(_)) => return Err(output.fault("write until or count, not both")),
            (Some(_), None) => Some(Moment::parse_until(output)?),
            (None, Some(count)) => {
                let Some(seconds) = rule.nth_start(count, &mut budget.of_counts) else {
                    return Err(output.bad_value("count", "its end is too far away: use until"));
                };
                Some(Moment { seconds, ..start })
            }
            (None, None) => None,
        };
        Ok(Periods { start, duration_s, rule: Some(rule), until })
    }

    pub(crate) fn contain(&self, zone: &Zone, unix_s: u64) -> bool {
        let local_s = zone.local_s(unix_s);
        let now =
            if self.start.is_utc { i64::try_from(unix_s).unwrap_or(local_s) } else { local_s };
        let earliest = now - self.duration_s + 1;
        // `dtstart` begins the first period, also if it does not fit the rule.
        if (earliest..=now).contains(&self.start.seconds) {
            return true;
        }
        let Some(rule) = &self.rule else { return false };
        let until = self.until.map_or(now, |until| match u64::try_from(until.seconds) {
            Ok(unix_s) if until.is_utc && !self.start.is_utc => zone.local_s(unix_s),
            Ok(_) | Err(_) => until.seconds,
        });
        rule.has_start_within(earliest.max(self.start.seconds), now.min(until))
    }
}

fn duration_s(output: Element<'_>, start: Moment) -> Result<i64, Fault> {
    let (name, text) = output.one_of(&["dtend", "duration"])?;
    let seconds = if name == "dtend" {
        let end = Moment::parse(output, name)?;
        if end.is_utc != start.is_utc {
            return Err(output.bad_value(name, "dtstart and dtend must both end in Z, or neither"));
        }
        end.seconds - start.seconds
    } else {
        let seconds = values::duration_s(text.trim());
        seconds.ok_or_else(|| output.bad_value(name, "write a duration such as PT8H30M or P2D"))?
    };
    if seconds <= 0 {
        return Err(output.bad_value(name, "the period must end after it begins"));
    }
    // Longer than any calendar, and short enough for all arithmetic.
    Ok(seconds.min(4_000_000 * DAY_S))
}
