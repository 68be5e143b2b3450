//! The timer values of RFC 3261 §17 (table 4) and the limits of the transaction tables. The four
//! state machines define which state starts which timer.

use std::time::Duration;

/// Timer values of every transaction of a shard (RFC 3261 table 4, RFC 6026 §7 and §8).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimerConfig {
    /// Round-trip estimate: first interval of timers A, E, G.
    pub t1: Duration,
    /// Largest interval of timers E and G.
    pub t2: Duration,
    /// Longest time a message stays in the network: timers I and K.
    pub t4: Duration,
    /// Timer B: INVITE without any response. Lower it to fail over sooner.
    pub b: Duration,
    /// Timer D: absorbs retransmitted final responses to an INVITE over UDP.
    pub d: Duration,
    /// Timer F: non-INVITE without a final response. Our server side gives up after the same time
    /// (RFC 4320 §4.2).
    pub f: Duration,
    /// Timer H: final response to an INVITE without ACK.
    pub h: Duration,
    /// Timer J: absorbs retransmitted non-INVITE requests over UDP.
    pub j: Duration,
    /// Timer L: server INVITE after its first 2xx (RFC 6026 §7.1).
    pub l: Duration,
    /// Timer M: client INVITE after its first 2xx (RFC 6026 §7.2).
    pub m: Duration,
    /// Time after which a server INVITE without a response gets a 100 (RFC 3261 §17.2.1: 200 ms).
    pub trying: Duration,
    /// Time after which a cancelled INVITE without a final response is given up (RFC 3261 §9.1).
    pub cancelled: Duration,
}

impl TimerConfig {
    /// Derives all values from T1, T2 and T4 as in table 4.
    pub fn from_base(t1: Duration, t2: Duration, t4: Duration) -> Self {
        let long = t1 * 64;
        TimerConfig {
            t1,
            t2,
            t4,
            b: long,
            d: long.max(Duration::from_secs(32)),
            f: long,
            h: long,
            j: long,
            l: long,
            m: long,
            trying: Duration::from_millis(200),
            cancelled: long,
        }
    }

    /// The time until a client's timer E reaches T2. Over UDP, a 100 to a non-INVITE is forbidden
    /// before it and required after it (RFC 4320 §4.1). 3.5 s with default values.
    pub fn non_invite_trying(&self) -> Duration {
        let mut interval = self.t1.max(Duration::from_millis(1));
        let mut elapsed = interval;
        while interval * 2 < self.t2 {
            interval *= 2;
            elapsed += interval;
        }
        elapsed
    }
}

impl TimerConfig {
    /// The same values, raised where a timer would repeat without pause: T1 to at least 1 ms, T2 to
    /// at least T1.
    pub(super) fn sane(self) -> Self {
        let t1 = self.t1.max(Duration::from_millis(1));
        TimerConfig { t1, t2: self.t2.max(t1), ..self }
    }
}

impl Default for TimerConfig {
    /// T1 500 ms, T2 4 s, T4 5 s.
    fn default() -> Self {
        let ms = Duration::from_millis;
        Self::from_base(ms(500), ms(4_000), ms(5_000))
    }
}

/// Timers and limits of one shard's transaction layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    pub timers: TimerConfig,
    /// Above this number [`send_request`](super::TransactionLayer::send_request) fails.
    pub max_clients: usize,
    /// Above this number a new request gets a 503 without a transaction. The last tenth is reserved
    /// for requests within dialogs.
    pub max_servers: usize,
    /// Value of `Retry-After` in that 503, in seconds.
    pub retry_after_secs: u32,
    /// Late 2xx reported to the TU per second. Each makes us send an ACK and a BYE to the address
    /// it names, so the number limits what a forger can trigger.
    pub stray_ok_per_sec: u32,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            timers: TimerConfig::default(),
            max_clients: 200_000,
            max_servers: 200_000,
            retry_after_secs: 5,
            stray_ok_per_sec: 20,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc3261_table4_defaults() {
        let t = TimerConfig::default();
        assert_eq!((t.b, t.f, t.h, t.l, t.m), {
            let long = Duration::from_secs(32);
            (long, long, long, long, long)
        });
        assert_eq!(t.d, Duration::from_secs(32));
    }

    #[test]
    fn rfc4320_4_1_trying_when_timer_e_reaches_t2() {
        // E fires at 0.5, 1.5, 3.5 s; at 3.5 s it is reset to 4 s.
        assert_eq!(TimerConfig::default().non_invite_trying(), Duration::from_millis(3_500));
    }
}
