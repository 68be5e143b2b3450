//! Overload control: sheds work when the node cannot keep up.
//!
//! Load is the worst of queue delay, CPU use and the delay of commits, smoothed. Each is scaled between
//! its thresholds, from 0 (normal) to 1 (fully overloaded). New INVITEs are shed first. REGISTER is shed
//! later, by random early drop. Requests inside dialogs and emergency calls are never shed. Retry-After
//! grows with the load, and is spread so that callers do not all return together (the idea is that of
//! RFC 7339; its feedback is not supported).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::{Rng, RngExt};

/// The thresholds at which shedding begins and at which all new calls are shed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct OverloadConfig {
    /// Queue delay at which shedding begins.
    pub delay_low: Duration,
    /// Queue delay at which no new call is taken.
    pub delay_high: Duration,
    /// CPU use at which shedding begins, as a share of the cores (0 to 1).
    pub cpu_low: f64,
    pub cpu_high: f64,
    /// Retry-After at full load. It is a tenth of this when shedding begins.
    pub retry_after_max: Duration,
}

impl Default for OverloadConfig {
    fn default() -> OverloadConfig {
        OverloadConfig {
            delay_low: Duration::from_millis(20),
            delay_high: Duration::from_millis(200),
            cpu_low: 0.85,
            cpu_high: 0.98,
            retry_after_max: Duration::from_secs(30),
        }
    }
}

/// The kinds of requests to admit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Work {
    /// An INVITE outside a dialog.
    NewCall,
    /// An INVITE outside a dialog, from a trunk. It is shed later than other INVITEs.
    TrunkCall,
    /// REGISTER, and other requests outside dialogs.
    Register,
    /// SUBSCRIBE and PUBLISH outside a dialog. Phones retry them by themselves, so they are shed
    /// before calls.
    Watch,
    InDialog,
    Emergency,
}

/// See the module documentation.
///
/// A node has one. The edge feeds it measurements, and the shards ask it whether to admit a
/// request.
#[derive(Debug)]
pub struct Overload {
    config: OverloadConfig,
    /// The smoothed load from 0 (normal) to 1 (fully overloaded), as the bits of an `f64`.
    load: AtomicU64,
    /// The present load by the delay of commits, in the same form.
    commit_load: AtomicU64,
    /// Requests shed: new calls, others.
    shed: [AtomicU64; 2],
}

/// Weight of a new measurement.
///
/// With ten measurements a second, a burst of half a second moves the load by a quarter.
const SMOOTHING: f64 = 0.05;
/// The load falls by this much more with each measurement that is normal. Smoothing alone would leave a
/// rest that sheds for another ten seconds.
const RECOVERY: f64 = 0.005;
/// REGISTER is dropped only above this load, with growing probability.
const REGISTER_FROM: f64 = 0.5;
/// No new subscription is taken above this load.
const WATCH_UNTIL: f64 = 0.25;
/// Calls of trunks are shed above this load.
const TRUNK_FROM: f64 = 0.5;

impl Overload {
    pub fn new(config: OverloadConfig) -> Overload {
        Overload {
            config,
            load: AtomicU64::new(0),
            commit_load: AtomicU64::new(0),
            shed: [const { AtomicU64::new(0) }; 2],
        }
    }

    /// One measurement: how long the oldest waiting message has waited, and the share of the cores
    /// in use. Called at a steady pace.
    pub fn observe(&self, queue_delay: Duration, cpu: f64) {
        let c = &self.config;
        let delay =
            share(queue_delay.as_secs_f64(), c.delay_low.as_secs_f64(), c.delay_high.as_secs_f64());
        let now = delay.max(share(cpu, c.cpu_low, c.cpu_high)).max(self.commit_load());
        let mut load = self.smoothed_load();
        load += SMOOTHING * (now - load);
        if now == 0.0 {
            load = (load - RECOVERY).max(0.0);
        }
        self.load.store(load.to_bits(), Ordering::Relaxed);
    }

    /// Takes the time that a new write would wait for its commit. It counts at once, because answers
    /// leave unprotected after `commit_wait`, long before a smoothed load would have risen.
    pub fn observe_commits(&self, delay: Duration, commit_wait: Duration) {
        let low = self.config.delay_low.max(commit_wait / 4);
        let high = self.config.delay_high.max(commit_wait / 2);
        let load = share(delay.as_secs_f64(), low.as_secs_f64(), high.as_secs_f64());
        self.commit_load.store(load.to_bits(), Ordering::Relaxed);
    }

    /// A copy with another configuration and the same load.
    pub fn reconfigured(&self, config: OverloadConfig) -> Overload {
        let copy = |cell: &AtomicU64| AtomicU64::new(cell.load(Ordering::Relaxed));
        let [calls, others] = &self.shed;
        Overload {
            config,
            load: copy(&self.load),
            commit_load: copy(&self.commit_load),
            shed: [copy(calls), copy(others)],
        }
    }

    /// New calls and other requests shed since the start.
    pub fn shed(&self) -> [u64; 2] {
        self.shed.each_ref().map(|cell| cell.load(Ordering::Relaxed))
    }

    /// The load from 0 (normal) to 1 (fully overloaded).
    pub fn load(&self) -> f64 {
        self.smoothed_load().max(self.commit_load())
    }

    /// The load by the delay of commits alone.
    pub fn commit_load(&self) -> f64 {
        f64::from_bits(self.commit_load.load(Ordering::Relaxed))
    }

    fn smoothed_load(&self) -> f64 {
        f64::from_bits(self.load.load(Ordering::Relaxed))
    }

    /// Whether to take the request. The error is the number of seconds for Retry-After.
    pub fn admit(&self, work: Work, rng: &mut impl Rng) -> Result<(), u32> {
        let [calls, others] = &self.shed;
        let (refuse, shed) = match work {
            Work::InDialog | Work::Emergency => return Ok(()),
            Work::NewCall => (self.load(), calls),
            Work::TrunkCall => (share(self.load(), TRUNK_FROM, 1.0), calls),
            Work::Register => (share(self.load(), REGISTER_FROM, 1.0), others),
            Work::Watch => (share(self.load(), 0.0, WATCH_UNTIL), others),
        };
        if refuse <= 0.0 || rng.random::<f64>() >= refuse {
            return Ok(());
        }
        shed.fetch_add(1, Ordering::Relaxed);
        Err(self.wait(rng))
    }

    fn wait(&self, rng: &mut impl Rng) -> u32 {
        let max = self.config.retry_after_max.as_secs_f64();
        let base = max * (0.1 + 0.9 * self.smoothed_load());
        let spread = base * (0.75 + 0.5 * rng.random::<f64>());
        u32::try_from(Duration::from_secs_f64(spread).as_secs()).unwrap_or(u32::MAX).max(1)
    }
}

/// The position of `value` between `low` (0) and `high` (1).
fn share(value: f64, low: f64, high: f64) -> f64 {
    if high <= low {
        return if value >= high { 1.0 } else { 0.0 };
    }
    ((value - low) / (high - low)).clamp(0.0, 1.0)
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    fn loaded(delay_ms: u64, cpu: f64) -> Overload {
        let o = Overload::new(OverloadConfig::default());
        for _ in 0..400 {
            o.observe(Duration::from_millis(delay_ms), cpu);
        }
        o
    }

    fn taken(o: &Overload, work: Work) -> usize {
        let mut rng = StdRng::seed_from_u64(1);
        (0..1_000).filter(|_| o.admit(work, &mut rng).is_ok()).count()
    }

    #[test]
    fn calls_are_shed_first_then_registers_and_dialogs_never() {
        let well = loaded(5, 0.5);
        assert_eq!(taken(&well, Work::NewCall), 1_000);
        let half = loaded(110, 0.5);
        assert!((450..550).contains(&taken(&half, Work::NewCall)), "{}", half.load());
        assert!(taken(&half, Work::Register) > 990);
        assert_eq!(taken(&half, Work::Watch), 0);
        assert!(taken(&half, Work::TrunkCall) > 990);
        let hot = loaded(5, 0.97);
        assert!(taken(&hot, Work::NewCall) < 120);
        assert!((100..300).contains(&taken(&hot, Work::Register)));
        let full = loaded(500, 1.0);
        assert_eq!(taken(&full, Work::NewCall), 0);
        for work in [Work::InDialog, Work::Emergency] {
            assert_eq!(taken(&full, work), 1_000);
        }
    }

    #[test]
    fn retry_after_grows_with_the_load_and_is_spread() {
        let mut rng = StdRng::seed_from_u64(1);
        let full = loaded(500, 1.0);
        let waits: Vec<u32> =
            (0..100).filter_map(|_| full.admit(Work::NewCall, &mut rng).err()).collect();
        assert_eq!(waits.len(), 100);
        assert!(waits.iter().all(|w| (22..=37).contains(w)));
        assert!(waits.iter().max() > waits.iter().min());
    }

    #[test]
    fn late_commits_shed_at_once_and_ask_for_a_short_pause() {
        let ms = Duration::from_millis;
        let o = loaded(0, 0.1);
        o.observe_commits(ms(120), ms(500));
        assert_eq!(taken(&o, Work::NewCall), 1_000);
        o.observe_commits(ms(250), ms(2_000));
        assert_eq!(taken(&o, Work::NewCall), 1_000, "answers may wait longer");
        o.observe_commits(ms(250), ms(500));
        assert_eq!([taken(&o, Work::TrunkCall), taken(&o, Work::Emergency)], [0, 1_000]);
        assert!(matches!(o.admit(Work::TrunkCall, &mut StdRng::seed_from_u64(1)), Err(2 | 3)));
        o.observe_commits(Duration::ZERO, ms(500));
        assert_eq!(taken(&o, Work::NewCall), 1_000);
    }

    #[test]
    fn shedding_ends_within_five_seconds_and_sooner_after_a_slight_overload() {
        for (delay_ms, measurements) in [(500, 50), (40, 15)] {
            let o = loaded(delay_ms, 0.1);
            (0..measurements / 2).for_each(|_| o.observe(Duration::ZERO, 0.1));
            assert!(o.load() > 0.0, "a short calm ends nothing");
            (0..measurements - measurements / 2).for_each(|_| o.observe(Duration::ZERO, 0.1));
            assert_eq!(o.load(), 0.0, "{delay_ms} ms");
        }
    }
}
