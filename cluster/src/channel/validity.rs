//! The times by which the cluster's own certificates are made, renewed and checked.
//!
//! A wrong clock must not lock a member out. So a certificate has no beginning, and a node goes by two
//! times: its machine's clock, and the time of day in its tables. The second is the members' median while
//! the node has a leader, and otherwise the last time that it saw.

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::{AlertDescription, CertificateError, Error};
use rustls_pki_types::UnixTime;

use crate::clock;
use crate::error::CertificateFault;

pub(super) const DAY_SECONDS: i64 = 86_400;
pub(crate) const NODE_DAYS: i64 = 90;
/// A certificate is renewed when it is valid for less than this.
const RENEW_DAYS: i64 = 30;
/// The time for which a failed handshake is reported. Members call every second.
const REPORTED_FOR: Duration = Duration::from_secs(10);

/// The machine's time and the cluster's time, sorted, in Unix seconds. Either may be wrong.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    earlier_s: i64,
    pub(super) later_s: i64,
}

impl Times {
    /// `cluster_ms` is 0 in tables that have no time yet.
    pub(crate) fn now(cluster_ms: u64) -> Times {
        Times::of(clock::wall_ms(), cluster_ms)
    }

    fn of(wall_ms: u64, cluster_ms: u64) -> Times {
        let cluster_ms = if cluster_ms == 0 { wall_ms } else { cluster_ms };
        let [wall_s, cluster_s] = [wall_ms, cluster_ms].map(|ms| (ms / 1_000).cast_signed());
        Times { earlier_s: wall_s.min(cluster_s), later_s: wall_s.max(cluster_s) }
    }
}

/// The time in which a certificate is valid, in Unix seconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Validity {
    pub(crate) not_before_s: i64,
    pub(crate) not_after_s: i64,
}

impl Validity {
    pub(crate) fn lasting(days: i64, times: Times) -> Validity {
        Validity { not_before_s: 0, not_after_s: times.later_s + days * DAY_SECONDS }
    }

    /// The validity of the certificate that replaces this one. It never ends earlier than this one, because
    /// both clocks may be behind.
    pub(crate) fn renewed(self, times: Times) -> Validity {
        let new = Validity::lasting(NODE_DAYS, times);
        Validity { not_after_s: new.not_after_s.max(self.not_after_s), ..new }
    }

    /// Whether the certificate has ended by the machine's clock.
    pub(crate) fn has_ended(self) -> bool {
        self.not_after_s < Times::now(0).later_s
    }

    /// Whether the certificate must be replaced.
    pub(crate) fn is_due(self, times: Times) -> bool {
        let days_left = (self.not_after_s - times.later_s) / DAY_SECONDS;
        self.not_before_s > times.earlier_s || days_left < RENEW_DAYS
    }
}

fn is_untimely(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(
            CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. }
        )
    )
}

/// Checks a certificate at the machine's time, and at the cluster's if only the time was wrong.
pub(crate) fn verify<T>(
    wall: UnixTime,
    cluster_ms: u64,
    check: impl Fn(UnixTime) -> Result<T, Error>,
) -> Result<T, Error> {
    match check(wall) {
        Err(error) if is_untimely(&error) && cluster_ms > 0 => {
            check(UnixTime::since_unix_epoch(Duration::from_millis(cluster_ms))).or(Err(error))
        }
        result => result,
    }
}

/// The present faults of certificates.
#[derive(Default)]
pub(crate) struct Faults {
    /// The last incoming handshake that failed because of a time, and when.
    handshake: Mutex<Option<(CertificateFault, Duration)>>,
    renewal: Mutex<Option<String>>,
}

impl Faults {
    pub(crate) fn note_handshake(&self, error: &io::Error) {
        let fault = match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
            // rustls also sends this alert for a certificate that is not valid yet.
            Some(Error::AlertReceived(AlertDescription::CertificateExpired)) => {
                CertificateFault::OwnRefused
            }
            Some(error) if is_untimely(error) => CertificateFault::PeerRefused,
            Some(_) | None => return,
        };
        *self.handshake.lock() = Some((fault, clock::now()));
    }

    pub(super) fn note_renewal(&self, error: Option<String>) {
        *self.renewal.lock() = error;
    }

    /// The faults to report. A stranger can cause a failed handshake, so only a node without a lease
    /// reports one.
    pub(crate) fn list(&self, has_lease: bool) -> Vec<CertificateFault> {
        let mut faults = Vec::new();
        faults.extend(self.renewal.lock().clone().map(CertificateFault::NotRenewed));
        if let Some((fault, at)) = &*self.handshake.lock()
            && !has_lease
            && clock::now() < *at + REPORTED_FOR
        {
            faults.push(fault.clone());
        }
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY: i64 = 20_000;

    fn times(wall_day: i64, cluster_day: i64) -> Times {
        let ms = |day: i64| (day * DAY_SECONDS * 1_000).cast_unsigned();
        Times::of(ms(wall_day), ms(cluster_day))
    }

    fn valid(from_day: i64, to_day: i64) -> Validity {
        Validity { not_before_s: from_day * DAY_SECONDS, not_after_s: to_day * DAY_SECONDS }
    }

    #[test]
    fn a_certificate_that_is_not_valid_at_both_times_is_due() {
        let right = times(TODAY, TODAY);
        assert!(!valid(TODAY - 1, TODAY + 90).is_due(right));
        assert!(!valid(TODAY - 1, TODAY + 90).is_due(times(TODAY, 0)));
        assert!(valid(0, TODAY + 29).is_due(right));
        assert!(valid(0, TODAY - 365).is_due(right));
        assert!(!valid(0, TODAY + 90).is_due(times(TODAY - 365, TODAY - 365)));
        assert!(valid(TODAY + 2, TODAY + 60).is_due(right));
        assert!(valid(0, TODAY + 10).is_due(times(TODAY - 365, TODAY)));
    }

    #[test]
    fn a_new_certificate_is_neither_due_nor_shorter_whatever_the_clocks_say() {
        for (wall, cluster) in [(0, TODAY), (TODAY + 365, TODAY), (TODAY, TODAY + 365), (0, 0)] {
            let times = times(wall, cluster);
            let new = valid(TODAY - 1, TODAY + 40).renewed(times);
            assert!(new.not_after_s >= (TODAY + 40) * DAY_SECONDS);
            assert!(!new.is_due(times), "{wall} {cluster}");
        }
    }
}
