//! Hours and days in a configured time zone, for fraud profiles and routes.
//!
//! Zone files come as bytes; the node reads them.

/// A time zone; UTC by default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Zone(tz::TimeZone);

/// The reason why a text or a file is not a time zone.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no time zone: {0}")]
pub struct NoZone(String);

/// The largest offset of any time zone from UTC.
const OFFSET_MAX_S: i32 = 14 * 3_600;

/// Year, month, day, hour, minute and second in UTC.
pub fn utc(unix_ms: u64) -> [i32; 6] {
    let seconds = i64::try_from(unix_ms / 1_000).unwrap_or(0);
    // This fails only for years that no real clock shows.
    let Ok(at) = tz::UtcDateTime::from_timespec(seconds, 0) else { return [1970, 1, 1, 0, 0, 0] };
    let [month, day, hour, minute, second] =
        [at.month(), at.month_day(), at.hour(), at.minute(), at.second()].map(i32::from);
    [at.year(), month, day, hour, minute, second]
}

impl Default for Zone {
    fn default() -> Zone {
        Zone(tz::TimeZone::utc())
    }
}

impl Zone {
    /// A zone file (RFC 9636), with its rules of summer time.
    ///
    /// # Errors
    /// If the bytes are not a zone file.
    pub fn file(bytes: &[u8]) -> Result<Zone, NoZone> {
        tz::TimeZone::from_tz_data(bytes).map(Zone).map_err(|e| NoZone(e.to_string()))
    }

    /// A fixed offset, `+HH:MM` or `-HH:MM`. `None` if the text does not begin with a sign.
    ///
    /// # Errors
    /// If it is malformed, or more than fourteen hours.
    pub fn offset(text: &str) -> Option<Result<Zone, NoZone>> {
        let (sign, rest) = match text.as_bytes().first()? {
            b'+' => (1, text.get(1..)?),
            b'-' => (-1, text.get(1..)?),
            _ => return None,
        };
        let number = |part: &str| {
            let digits = part.len() == 2 && part.bytes().all(|b| b.is_ascii_digit());
            digits.then(|| part.parse::<i32>().ok()).flatten()
        };
        let parts = rest.split_once(':').and_then(|(h, m)| Some((number(h)?, number(m)?)));
        let bad = || NoZone(format!("\"{text}\" is not -14:00 to +14:00"));
        let seconds = parts.filter(|p| p.1 < 60).map(|(h, m)| h * 3_600 + m * 60);
        let zone = seconds.filter(|s| *s <= OFFSET_MAX_S).ok_or_else(bad);
        Some(zone.and_then(|s| tz::TimeZone::fixed(sign * s).map(Zone).map_err(|_| bad())))
    }

    /// The hour of the day, 0 to 23.
    pub fn hour(&self, unix_ms: u64) -> u8 {
        let (_, minute) = self.day_and_minute(unix_ms / 1_000);
        u8::try_from(minute / 60).unwrap_or(0)
    }

    /// The year, the month and the day.
    pub fn date(&self, unix_s: u64) -> [i32; 3] {
        let local_s = u64::try_from(self.local_s(unix_s)).unwrap_or(0);
        let [year, month, day, ..] = utc(local_s.saturating_mul(1_000));
        [year, month, day]
    }

    /// The time on the wall clock, in seconds since 1970.
    pub fn local_s(&self, unix_s: u64) -> i64 {
        let unix_s = i64::try_from(unix_s).unwrap_or(i64::MAX / 2);
        // A file without rules for this time gives no offset: UTC is used.
        let offset = self.0.find_local_time_type(unix_s).map_or(0, |t| t.ut_offset());
        unix_s + i64::from(offset)
    }

    /// The day of the week, 0 for Monday, and the minute of the day.
    pub fn day_and_minute(&self, unix_s: u64) -> (u8, u16) {
        let local_s = self.local_s(unix_s);
        // The first of January 1970 was a Thursday.
        let day = (local_s.div_euclid(86_400) + 3).rem_euclid(7);
        let minute = local_s.rem_euclid(86_400) / 60;
        (u8::try_from(day).unwrap_or(0), u16::try_from(minute).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_follow_offsets_and_summer_time() {
        // 2026-01-15 23:30 and 2026-07-15 23:30 UTC.
        let winter = 1_768_519_800_000;
        let summer = 1_784_158_200_000;
        assert_eq!(Zone::default().hour(winter), 23);
        let at = |text: &str| Zone::offset(text).unwrap().unwrap();
        assert_eq!((at("+01:00").hour(winter), at("-08:00").hour(winter)), (0, 15));
        assert_eq!(at("+05:45").hour(winter), 5);
        assert_eq!(Zone::offset("Europe/Berlin"), None);
        for bad in ["+15:00", "+1:00", "-00:60", "+", "+ab:cd", "-01:0é"] {
            assert!(Zone::offset(bad).unwrap().is_err(), "{bad}");
        }
        // A zone file of version 2 with nothing but the rule of central Europe.
        let mut file = Vec::new();
        for _ in 0..2 {
            file.extend(b"TZif2");
            file.extend([0; 15]);
            for count in [0_u32, 0, 0, 0, 1, 4] {
                file.extend(count.to_be_bytes());
            }
            file.extend(3_600_u32.to_be_bytes());
            file.extend([0, 0]);
            file.extend(b"CET\0");
        }
        file.extend(b"\nCET-1CEST,M3.5.0,M10.5.0/3\n");
        let berlin = Zone::file(&file).unwrap();
        assert_eq!((berlin.hour(winter), berlin.hour(summer)), (0, 1));
        assert!(Zone::file(b"no zone").is_err());
    }
}
