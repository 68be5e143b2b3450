//! The session timer of a dialog (RFC 4028): its headers in both directions, and its deadline.

use std::time::{Duration, Instant};

use super::{DialogDue, InviteDialog};
use crate::contract::ReplicatedSessionTimer;
use crate::dialog::{self, Refresher, SessionExpires, SessionTimer, TimerSettings};
use crate::routing::{SessionTimerMode, SessionTimerPolicy};
use crate::sip::{Builder, HeaderName, Message, Params};

/// The wait before a refresh that failed or had to wait is tried again.
const RETRY: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Session {
    timer: Option<SessionTimer>,
    /// The time at which the timer needs attention; `None` while our refresh is under way.
    due: Option<Instant>,
    /// Our refreshes have failed for the whole interval.
    is_lost: bool,
    /// The largest Min-SE of the peer, from a 422 or a request (§7.4).
    min_se: Option<u32>,
}

impl Session {
    pub(super) fn restored(record: Option<ReplicatedSessionTimer>, now: Instant) -> Session {
        let mut session = Session::default();
        session.start(record.map(|ReplicatedSessionTimer { expires_s, we_refresh }| {
            SessionTimer { expires_s, we_refresh, since: now }
        }));
        session
    }

    fn start(&mut self, timer: Option<SessionTimer>) {
        self.timer = timer;
        self.is_lost = false;
        self.due = timer.as_ref().map(SessionTimer::due);
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.due
    }

    pub(super) fn poll(&mut self, now: Instant) -> Option<DialogDue> {
        self.due.take_if(|due| *due <= now)?;
        Some(match self.timer?.we_refresh {
            _ if self.is_lost => DialogDue::RefreshesFailed,
            true => DialogDue::SessionRefresh,
            false => DialogDue::SessionExpired,
        })
    }
}

impl InviteDialog {
    /// Starts the timer again by the peer's 2xx to our INVITE or UPDATE (§7.2).
    pub(crate) fn refreshed_by_us(
        &mut self,
        policy: &SessionTimerPolicy,
        ok: &Message,
        now: Instant,
    ) {
        let Some(timer_settings) = timer_settings(policy) else { return };
        let expires_s = timer_settings.expires_s.max(self.session.min_se.unwrap_or(0));
        let timer_settings = TimerSettings { expires_s, ..timer_settings };
        self.session.start(SessionTimer::of_uac(timer_settings, session_expires(ok), now));
    }

    /// Starts the timer again, before we write the 2xx to the peer's INVITE or UPDATE (§9).
    /// `is_supported`: the peer lists `timer`.
    pub(crate) fn refreshed_by_peer(
        &mut self,
        policy: &SessionTimerPolicy,
        request: &Message,
        is_supported: bool,
        now: Instant,
    ) {
        let Some(timer_settings) = timer_settings(policy) else { return };
        self.raise_min_se(min_se(request));
        // An interval that is too small was refused when the request came.
        let sent = dialog::answer(
            timer_settings,
            is_supported,
            session_expires(request),
            self.session.min_se,
        );
        self.session.start(SessionTimer::of_uas(sent.unwrap_or(None), now));
    }

    /// The peer has hung up, so it needs no refresh. It has also received the 2xx to its first
    /// INVITE, but perhaps not that to a re-INVITE.
    pub(crate) fn bye_received(&mut self) {
        if self.awaits_first_ack() {
            self.forget_ok();
        }
        self.session.start(None);
        self.refresh_at = None;
    }

    /// Puts off a refresh that is due. An open offer that succeeds meanwhile makes it needless.
    pub(crate) fn postpone_session_refresh(&mut self, now: Instant) {
        self.session.due = Some(now + RETRY);
    }

    /// Our own refresh has failed for a reason that may be temporary. It is repeated as long as the
    /// session lasts.
    pub(crate) fn refresh_failed(&mut self, now: Instant) {
        let end = |timer: SessionTimer| timer.since + Duration::from_secs(timer.expires_s.into());
        if self.session.timer.is_some_and(|timer| end(timer) <= now) {
            self.session.is_lost = true;
            self.session.due = Some(now);
        } else {
            self.refresh_at(now + RETRY);
        }
    }

    /// Whether the session needs our refresh by now.
    pub(crate) fn needs_refresh(&self, now: Instant) -> bool {
        self.session.timer.is_some_and(|timer| timer.we_refresh && timer.due() <= now)
    }

    /// Corrects the timer of a restored dialog that is `age` old. No record has the time of a refresh,
    /// so ours may be due at once. The peer waits at least a sixth of the interval longer (§10), and the
    /// refreshes of many calls are spread over an eighth.
    pub(crate) fn inherit_session(&mut self, age: Duration, now: Instant) {
        let Some(timer) = self.session.timer.filter(|timer| timer.we_refresh) else { return };
        let interval = Duration::from_secs(timer.expires_s.into());
        let spread_ms = age.as_millis().checked_rem((interval / 8).as_millis()).unwrap_or(0);
        let spread = Duration::from_millis(u64::try_from(spread_ms).unwrap_or(0));
        let elapsed = age.min(interval / 2 - spread);
        let since = now.checked_sub(elapsed).unwrap_or(now);
        self.session.start(Some(SessionTimer { since, ..timer }));
    }

    /// The timer as another node needs it.
    pub(crate) fn session_record(&self) -> Option<ReplicatedSessionTimer> {
        let SessionTimer { expires_s, we_refresh, .. } = self.session.timer?;
        Some(ReplicatedSessionTimer { expires_s, we_refresh })
    }

    /// The interval that the peer insists on.
    pub(crate) fn min_se(&self) -> Option<u32> {
        self.session.min_se
    }

    /// Takes a Min-SE of the peer. Returns whether it is larger than any before.
    pub(crate) fn raise_min_se(&mut self, min_se: Option<u32>) -> bool {
        let is_larger = min_se > self.session.min_se;
        self.session.min_se = self.session.min_se.max(min_se);
        is_larger
    }

    /// Writes Session-Expires and Min-SE of our re-INVITE or UPDATE. The refresher stays the same
    /// (§7.4).
    pub(crate) fn write_session_request(&self, out: &mut Builder) {
        let Session { timer, min_se, .. } = self.session;
        if let Some(timer) = timer {
            let seconds = timer.expires_s.max(min_se.unwrap_or(0));
            let refresher = if timer.we_refresh { Refresher::Uac } else { Refresher::Uas };
            out.header(HeaderName::SessionExpires, (seconds, ";refresher=", refresher.as_str()));
        }
        if let Some(min_se) = min_se {
            out.header(HeaderName::MinSe, min_se.max(dialog::MIN_SE_S));
        }
    }

    /// Writes Session-Expires of our 2xx, and Require if the peer has to refresh (§9).
    pub(crate) fn write_session_response(&self, out: &mut Builder, is_supported: bool) {
        // A peer without support would not understand the header.
        if !is_supported {
            return;
        }
        let Some(timer) = self.session.timer else { return };
        if !timer.we_refresh {
            out.header(HeaderName::Require, "timer");
        }
        let refresher = if timer.we_refresh { Refresher::Uas } else { Refresher::Uac };
        out.header(
            HeaderName::SessionExpires,
            (timer.expires_s, ";refresher=", refresher.as_str()),
        );
    }
}

/// The Min-SE of our 422, if the interval of a request is too small and its sender can act on that
/// (§9).
pub(crate) fn interval_too_small(policy: &SessionTimerPolicy, request: &Message) -> Option<u32> {
    let asked = session_expires(request)?;
    let is_supported = request.lists(HeaderName::Supported, "timer");
    dialog::answer(timer_settings(policy)?, is_supported, Some(asked), None)
        .err()
        .map(|small| small.min_s)
}

/// The settings of a trunk; `None` if it does not use session timers.
fn timer_settings(policy: &SessionTimerPolicy) -> Option<TimerSettings> {
    let seconds = |d: Duration| u32::try_from(d.as_secs()).unwrap_or(u32::MAX);
    let always = match policy.mode {
        SessionTimerMode::Off => return None,
        SessionTimerMode::Accept => false,
        SessionTimerMode::Require => true,
    };
    Some(TimerSettings {
        always,
        expires_s: seconds(policy.expires),
        min_s: seconds(policy.min_se),
    })
}

/// The number of seconds in Session-Expires or Min-SE, and the parameters after it (§4, §5).
fn seconds(message: &Message, name: HeaderName) -> Option<(u32, Params<'_>)> {
    let value = message.header(name)?;
    let (seconds, params) = value.split_at(value.find(';').unwrap_or(value.len()));
    Some((seconds.trim().parse().ok()?, Params(params)))
}

fn session_expires(message: &Message) -> Option<SessionExpires> {
    let (seconds, params) = seconds(message, HeaderName::SessionExpires)?;
    let refresher = params.get("refresher").and_then(Refresher::from_token);
    Some(SessionExpires { seconds, refresher })
}

pub(super) fn min_se(message: &Message) -> Option<u32> {
    seconds(message, HeaderName::MinSe).map(|(seconds, _)| seconds)
}
