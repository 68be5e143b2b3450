//! Session timers (RFC 4028): negotiation and due times. `invite_dialog` reads and writes the headers.

use std::time::{Duration, Instant};

/// The side that refreshes, relative to a message: the client or the server of that INVITE or
/// UPDATE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refresher {
    Uac,
    Uas,
}

impl Refresher {
    /// The value of the `refresher` parameter (RFC 4028 §4).
    pub fn as_str(self) -> &'static str {
        match self {
            Refresher::Uac => "uac",
            Refresher::Uas => "uas",
        }
    }

    pub fn from_token(token: &str) -> Option<Refresher> {
        match token {
            t if t.eq_ignore_ascii_case("uac") => Some(Refresher::Uac),
            t if t.eq_ignore_ascii_case("uas") => Some(Refresher::Uas),
            _ => None,
        }
    }
}

/// `Session-Expires` of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionExpires {
    pub seconds: u32,
    pub refresher: Option<Refresher>,
}

/// Our configuration of session timers on a leg.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimerSettings {
    /// Use a timer even if the peer does not ask for one.
    pub always: bool,
    pub expires_s: u32,
    pub min_s: u32,
}

/// RFC 4028 §5: no interval below 90 seconds.
pub const MIN_SE_S: u32 = 90;

/// The session timer running on a leg.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionTimer {
    pub expires_s: u32,
    pub we_refresh: bool,
    /// Time of the last refresh.
    pub since: Instant,
}

/// The requested interval is below our minimum: answer 422 with this Min-SE (RFC 4028 §9).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("session interval below {min_s} s")]
pub struct TooSmall {
    pub min_s: u32,
}

/// The Session-Expires of our 2xx to a request with or without one (RFC 4028 §9). `supported`: the
/// peer lists `timer`.
pub fn answer(
    timer_settings: TimerSettings,
    supported: bool,
    asked: Option<SessionExpires>,
    peer_min_s: Option<u32>,
) -> Result<Option<SessionExpires>, TooSmall> {
    let min_s = timer_settings.min_s.max(MIN_SE_S);
    let seconds = match asked {
        Some(asked) if asked.seconds < min_s => {
            // A UAC without timer support cannot act on a 422, so the interval is raised instead.
            if supported {
                return Err(TooSmall { min_s });
            }
            min_s
        }
        // We may shorten the interval to our own value, but not below the peer's Min-SE.
        Some(asked) => asked
            .seconds
            .min(timer_settings.expires_s.max(min_s).max(peer_min_s.unwrap_or(MIN_SE_S))),
        None if timer_settings.always => {
            timer_settings.expires_s.max(min_s).max(peer_min_s.unwrap_or(MIN_SE_S))
        }
        None => return Ok(None),
    };
    let refresher = match (supported, asked.and_then(|a| a.refresher)) {
        // §9 table 2: if the UAC does not support timers, the UAS refreshes.
        (false, _) => Refresher::Uas,
        (true, Some(wanted)) => wanted,
        (true, None) => Refresher::Uac,
    };
    Ok(Some(SessionExpires { seconds, refresher: Some(refresher) }))
}

impl SessionTimer {
    /// The timer on the side that sent the request, from the 2xx it received. Without
    /// Session-Expires in the 2xx the UAC may refresh on its own (RFC 4028 §7.2).
    pub fn of_uac(
        timer_settings: TimerSettings,
        answered: Option<SessionExpires>,
        now: Instant,
    ) -> Option<Self> {
        match answered {
            Some(a) => Some(SessionTimer {
                expires_s: a.seconds.max(MIN_SE_S),
                we_refresh: a.refresher != Some(Refresher::Uas),
                since: now,
            }),
            None if timer_settings.always => Some(SessionTimer {
                expires_s: timer_settings.expires_s.max(MIN_SE_S),
                we_refresh: true,
                since: now,
            }),
            None => None,
        }
    }

    /// The timer on the side that answered with `sent`.
    pub fn of_uas(sent: Option<SessionExpires>, now: Instant) -> Option<Self> {
        sent.map(|s| SessionTimer {
            expires_s: s.seconds,
            we_refresh: s.refresher == Some(Refresher::Uas),
            since: now,
        })
    }

    /// The time at which we have to act: refresh at half the interval (§7.2), or, if the peer fails
    /// to refresh, hang up before the end, by 32 s or a third of the interval, whichever is less
    /// (§10).
    pub fn due(&self) -> Instant {
        let expires = Duration::from_secs(u64::from(self.expires_s));
        let after = if self.we_refresh {
            expires / 2
        } else {
            expires - Duration::from_secs(32).min(expires / 3)
        };
        self.since + after
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: TimerSettings = TimerSettings { always: true, expires_s: 1800, min_s: 90 };

    fn se(seconds: u32, refresher: Option<Refresher>) -> Option<SessionExpires> {
        Some(SessionExpires { seconds, refresher })
    }

    #[test]
    fn rfc4028_9_what_a_uas_answers() {
        let quiet = TimerSettings { always: false, ..SETTINGS };
        let uac = Some(Refresher::Uac);
        let uas = Some(Refresher::Uas);
        for (timer_settings, supported, asked, min, want) in [
            (SETTINGS, true, se(1800, None), None, Ok(se(1800, uac))),
            (SETTINGS, true, se(1800, uas), None, Ok(se(1800, uas))),
            (SETTINGS, true, se(7200, uac), None, Ok(se(1800, uac))),
            (SETTINGS, true, se(7200, uac), Some(3600), Ok(se(3600, uac))),
            (SETTINGS, false, se(600, uac), None, Ok(se(600, uas))),
            (SETTINGS, false, None, None, Ok(se(1800, uas))),
            (SETTINGS, true, None, None, Ok(se(1800, uac))),
            (quiet, true, None, None, Ok(None)),
            (SETTINGS, true, se(60, None), None, Err(TooSmall { min_s: 90 })),
            (SETTINGS, false, se(60, None), None, Ok(se(90, uas))),
        ] {
            assert_eq!(
                answer(timer_settings, supported, asked, min),
                want,
                "{supported} {asked:?}"
            );
        }
    }

    #[test]
    fn rfc4028_10_when_something_is_due() {
        let now = Instant::now();
        let ours = SessionTimer::of_uac(SETTINGS, None, now).unwrap();
        assert!(ours.we_refresh);
        assert_eq!(ours.due(), now + Duration::from_secs(900));
        let theirs = SessionTimer::of_uac(SETTINGS, se(90, Some(Refresher::Uas)), now).unwrap();
        assert_eq!(theirs.due(), now + Duration::from_secs(60));
        let theirs = SessionTimer::of_uas(se(1800, Some(Refresher::Uac)), now).unwrap();
        assert_eq!(theirs.due(), now + Duration::from_secs(1768));
        assert_eq!(
            SessionTimer::of_uac(TimerSettings { always: false, ..SETTINGS }, None, now),
            None
        );
    }
}
