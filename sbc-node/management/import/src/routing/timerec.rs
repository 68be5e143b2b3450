//! Reads the time recurrences of rules (after RFC 2445), as far as days and hours can say them.
//!
//! The SBC has no calendar, so the dates of a recurrence are compared with the time of the import.

use jiff::civil::Date;

const DAY_S: i64 = 86_400;
const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
const ALL_DAYS: u8 = 0x7f;

const MALFORMED: &str = "not a time recurrence; its calls take the next rule";
const TOO_RICH: &str =
    "the SBC knows only hours and days of the week; its calls always take the next rule";
const ENDED: &str = "it has ended";

/// The times at which a rule applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Times {
    /// The cells `if-days` and `if-hours` of its rows; none if it always applies.
    pub(super) windows: Vec<[String; 2]>,
    /// It ends at a date, which the windows cannot say.
    pub(super) ends: bool,
}

/// The fields of a recurrence. Times are seconds since 1970 on the server's clock.
struct Recurrence<'t> {
    /// The form of OpenSIPS since 3.2, in which a period goes on after midnight.
    is_zoned: bool,
    start: i64,
    duration: Option<i64>,
    frequency: String,
    until: Option<i64>,
    by_day: &'t str,
    /// It has an interval, or days of the month or year, weeks or months.
    has_calendar: bool,
}

/// The error is the reason why the rule is left out.
pub(super) fn read(text: &str, now_s: i64) -> Result<Times, &'static str> {
    if text.contains(['&', '!', '(']) || text.contains(" /") {
        return Err(TOO_RICH);
    }
    let rule = Recurrence::parse(text).ok_or(MALFORMED)?;
    if now_s < rule.start {
        return Err("it begins later; its calls take the next rule, also after that date");
    }
    let recurs = !rule.frequency.is_empty();
    let Some(duration) = rule.duration.or((rule.is_zoned && recurs).then(|| rule.rest_of_day()))
    else {
        return Ok(Times::default());
    };
    let is_in_first_period = now_s < rule.start + duration;
    if !recurs || (is_in_first_period && duration > DAY_S && !rule.is_zoned) {
        let always = Times { windows: Vec::new(), ends: true };
        return if is_in_first_period { Ok(always) } else { Err(ENDED) };
    }
    if rule.until.is_some_and(|until| now_s > until + if rule.is_zoned { 0 } else { duration }) {
        return Err(ENDED);
    }
    let windows = rule.windows(duration).ok_or(TOO_RICH)?;
    let is_always = windows == [(ALL_DAYS, 0, DAY_S)];
    let windows = if is_always { Vec::new() } else { windows.into_iter().map(cells).collect() };
    Ok(Times { windows, ends: rule.until.is_some() })
}

impl Recurrence<'_> {
    /// `START|DURATION|FREQUENCY|…`, or `ZONE|START|END|DURATION|FREQUENCY|…`.
    fn parse(text: &str) -> Option<Recurrence<'_>> {
        let fields: Vec<&str> = text.split('|').map(str::trim).collect();
        let field = |at: usize| fields.get(at).copied().unwrap_or("");
        let date =
            |at: usize| if field(at).is_empty() { Some(None) } else { moment(field(at)).map(Some) };
        let is_zoned = moment(field(0)).is_none() && moment(field(1)).is_some();
        let (start, end, at) = if is_zoned { (date(1)?, date(2)?, 3) } else { (date(0)?, None, 1) };
        // Without a start, the old form always applies. The new one is not told from it then.
        if start.is_none() && fields.len() > 2 && !fields.iter().all(|field| field.is_empty()) {
            return None;
        }
        let start = start.unwrap_or(0);
        let duration = match field(at) {
            "" => end.map(|end| end - start),
            text => Some(seconds(text)?),
        };
        let has_interval = !matches!(field(at + 3), "" | "1");
        Some(Recurrence {
            is_zoned,
            start,
            duration: duration.filter(|duration| *duration > 0),
            frequency: field(at + 1).to_ascii_lowercase(),
            until: date(at + 2)?,
            by_day: field(at + 4),
            has_calendar: has_interval || fields.iter().skip(at + 5).any(|by| !by.is_empty()),
        })
    }

    fn rest_of_day(&self) -> i64 {
        DAY_S - self.start.rem_euclid(DAY_S)
    }

    /// Days as bits, each with the seconds of the day at which the rule begins and ends to apply.
    fn windows(&self, duration: i64) -> Option<Vec<(u8, i64, i64)>> {
        // 1970 began on a Thursday.
        let first_day = (self.start.div_euclid(DAY_S) + 3).rem_euclid(7);
        let is_weekly = self.by_day.is_empty() && self.frequency == "weekly";
        let days = match (self.by_day, self.frequency.as_str()) {
            _ if self.has_calendar => return None,
            ("", "daily") => ALL_DAYS,
            ("", "weekly") if self.duration.is_some() => 1 << first_day,
            ("", _) => return None,
            (listed, "daily" | "weekly") => {
                listed.split(',').try_fold(0, |days, day| Some(days | weekday(day)?))?
            }
            // For the old servers, `MO` in a monthly rule is one Monday of the month.
            _ => return None,
        };
        // Schedules count whole minutes.
        let from = self.start.rem_euclid(DAY_S) / 60 * 60;
        let until = (self.start.rem_euclid(DAY_S) + duration + 59) / 60 * 60;
        let mut windows = vec![(days, from, until.min(DAY_S))];
        if !self.is_zoned || until <= DAY_S {
            return Some(windows);
        }
        if is_weekly {
            let later = (1..=7).take_while(|day| until > day * DAY_S);
            let window =
                |day: i64| (1 << ((first_day + day) % 7), 0, DAY_S.min(until - day * DAY_S));
            windows.extend(later.map(window));
        } else if duration >= DAY_S {
            windows = vec![(days, 0, DAY_S)];
        } else {
            // OpenSIPS asks for the day of the call, not for the day on which the period began.
            windows.push((days, 0, until - DAY_S));
        }
        Some(windows)
    }
}

fn cells((days, from, until): (u8, i64, i64)) -> [String; 2] {
    let named = (0..).zip(DAYS).filter(|(bit, _)| days != ALL_DAYS && days & (1 << bit) != 0);
    let clock = |second: i64| format!("{:02}:{:02}", second / 3_600, second / 60 % 60);
    let names: Vec<&str> = named.map(|(_, name): (u8, _)| name).collect();
    [names.join(" "), format!("{}-{}", clock(from), clock(until))]
}

/// The bit of `MO` to `SU`.
fn weekday(text: &str) -> Option<u8> {
    DAYS.iter().position(|day| day[..2].eq_ignore_ascii_case(text.trim())).map(|at| 1 << at)
}

/// `YYYYMMDD` or `YYYYMMDDThhmmss` as seconds since 1970.
fn moment(text: &str) -> Option<i64> {
    let (date, time) = text.split_once(['T', 't']).unwrap_or((text, "000000"));
    if date.len() != 8 || time.len() != 6 {
        return None;
    }
    let [date, time] = [date, time].map(|digits| digits.parse::<u32>().ok().map(i64::from));
    let (date, time) = (date?, time?);
    let (year, month, day) = (date / 10_000, date / 100 % 100, date % 100);
    if !(1..=31).contains(&day) {
        return None;
    }
    // A day beyond the end of its month counts into the next month.
    let first = Date::new(year.try_into().ok()?, month.try_into().ok()?, 1).ok()?;
    let days = first.duration_since(Date::constant(1970, 1, 1)).as_secs() / DAY_S + day - 1;
    Some(days * DAY_S + time / 10_000 * 3_600 + time / 100 % 100 * 60 + time % 100)
}

/// `P1DT8H30M`, or `8H30M`.
fn seconds(text: &str) -> Option<i64> {
    let text = text.to_ascii_uppercase();
    let mut total: i64 = 0;
    let mut is_time = !text.starts_with('P');
    for part in text.trim_start_matches('P').split_inclusive(|c: char| !c.is_ascii_digit()) {
        let unit = match (part.chars().last()?, is_time) {
            ('T', false) => {
                is_time = true;
                continue;
            }
            ('W', false) => 7 * DAY_S,
            ('D', false) => DAY_S,
            ('H', true) => 3_600,
            ('M', true) => 60,
            ('S', true) => 1,
            ('0', _) if text == "0" => return Some(0),
            _ => return None,
        };
        let count: u32 = part[..part.len() - 1].parse().ok()?;
        total = total.checked_add(i64::from(count) * unit).filter(|total| *total < 1 << 40)?;
    }
    Some(total)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// 2026-12-21, a Monday.
    const NOW_S: i64 = 1_797_811_200;

    fn windows(text: &str) -> Result<String, &'static str> {
        let times = read(text, NOW_S)?;
        let mut parts: Vec<String> = times.windows.iter().map(|w| w.join(" ")).collect();
        parts.extend(times.ends.then(|| "ends".to_owned()));
        Ok(parts.join("; ").trim().to_owned())
    }

    #[test]
    fn daily_and_weekly_recurrences_become_days_and_hours() {
        assert_eq!(moment("20261221"), Some(NOW_S));
        for (text, want) in [
            ("", ""),
            ("20040101T083000", ""),
            ("20040101T000000|PT23H59M59S|daily", ""),
            ("20040101T083000|10H|weekly|||MO,TU,FR", "mon tue fri 08:30-18:30"),
            ("20040101T083000|PT1H|weekly|20990101T000000", "thu 08:30-09:30; ends"),
            ("20261201T000000|P30D", "ends"),
            // The old form ends each period at midnight.
            ("20040101T220000|PT8H|daily", "22:00-24:00"),
            ("|20040101T220000||PT8H|weekly|||SA", "sat 22:00-24:00; sat 00:00-06:00"),
            (
                "Europe/Rome|20261218T180000|20261220T060000||weekly",
                "fri 18:00-24:00; sat 00:00-24:00; sun 00:00-06:00",
            ),
        ] {
            assert_eq!(windows(text).as_deref(), Ok(want), "{text}");
        }
    }

    #[test]
    fn other_recurrences_are_named() {
        for (text, reason) in [
            ("20040101T083000|10H", ENDED),
            ("20040101T083000|10H|daily|20050101T000000", ENDED),
            ("20040101T083000|10H|daily||2", TOO_RICH),
            ("20040101T083000|10H|monthly", TOO_RICH),
            ("20040101T083000|10H|monthly|||1MO", TOO_RICH),
            ("20040101T083000|10H|monthly|||MO", TOO_RICH),
            ("20040101T083000|10H|yearly|||MO", TOO_RICH),
            ("20040101T083000|10H|daily|||||||12", TOO_RICH),
            ("|20040101T083000||PT1H|daily & !|20040101T083000", TOO_RICH),
            ("weekdays", MALFORMED),
        ] {
            assert_eq!(windows(text), Err(reason), "{text}");
        }
        assert!(windows("20990101T000000").unwrap_err().starts_with("it begins later"));
    }

    proptest! {
        #[test]
        fn any_text_is_named_or_has_hours_that_differ(
            text in r"\|?(2004010[1-7]T[0-9]{6}|é)\|\|?(P?T?[0-9]{1,11}[WDHMSé]){0,2}\|(daily|weekly)?(\|(MO|1)?){0,4}",
        ) {
            for [_, hours] in read(&text, NOW_S).unwrap_or_default().windows {
                let (from, until) = hours.split_once('-').unwrap();
                prop_assert!(from < until && until <= "24:00", "{}", hours);
            }
        }
    }
}
