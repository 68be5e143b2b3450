//! Generated traffic on virtual time. The seeds are fixed, because the rules are statistical.

use std::time::Duration;

use proptest::prelude::*;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::*;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const RULES: TrunkRules = TrunkRules { min_mos: Mos(350), is_public: false };
/// Calls a second.
const RATES: [f64; 3] = [0.05, 0.5, 5.0];

/// The percentages of answered, failed and doubtful calls. The others are missed.
#[derive(Clone, Copy, Debug)]
struct Mix(u32, u32, u32);

const OFFICE: Mix = Mix(70, 2, 3);
const DIALLER: Mix = Mix(8, 5, 35);
const BUSY: Mix = Mix(0, 0, 0);
const BROKEN: Mix = Mix(0, 100, 0);

/// One trunk, and the kinds of the alarms that it has raised so far.
struct Bench {
    traffic: Traffic,
    now_ms: u64,
    random: StdRng,
    raised: Vec<AlarmKind>,
    open: Vec<AlarmKind>,
    muted: Vec<CallCheck>,
    thresholds: AlarmThresholds,
}

impl Bench {
    fn new(seed: u64) -> Bench {
        let (traffic, raised, open, muted, thresholds) = Default::default();
        Bench {
            traffic,
            now_ms: 1 << 40,
            random: StdRng::seed_from_u64(seed),
            raised,
            open,
            muted,
            thresholds,
        }
    }

    fn see(&mut self, calls: usize, seen: &Observation) {
        for _ in 0..calls {
            self.traffic.observe(self.now_ms, "t", RULES, seen.clone());
        }
    }

    fn run(&mut self, seconds: u64, rate: f64, Mix(answered, failed, doubtful): Mix) {
        for _ in 0..seconds {
            let mut due = rate;
            while self.random.random::<f64>() < due {
                due -= 1.0;
                let trunk_outcome = match self.random.random_range(0..100) {
                    draw if draw < answered => TrunkOutcome::Answered,
                    draw if draw < answered + failed => TrunkOutcome::Failed("503".into()),
                    draw if draw < answered + failed + doubtful => {
                        TrunkOutcome::Doubtful("404".into())
                    }
                    _ => TrunkOutcome::Missed,
                };
                self.see(1, &Observation::CallTo(trunk_outcome));
            }
            self.now_ms += 1_000;
            self.traffic.judge(
                self.now_ms,
                |_| self.thresholds,
                |_, check| self.muted.contains(&check),
            );
            let open: Vec<_> = self.traffic.alarms().iter().map(|alarm| alarm.kind).collect();
            self.raised.extend(open.iter().filter(|kind| !self.open.contains(kind)));
            self.open = open;
        }
    }

    fn idle(&mut self, seconds: u64) {
        self.run(seconds, 0.0, BUSY);
    }

    fn restart(&mut self) {
        let saved = serde_json::to_string(&self.traffic).unwrap();
        self.traffic = serde_json::from_str(&saved).unwrap();
    }

    fn text(&self) -> String {
        self.traffic.alarms().into_iter().map(|alarm| alarm.text).collect()
    }
}

/// A bench for each rate and some seeds.
fn benches() -> impl Iterator<Item = (Bench, f64)> {
    (0..2).flat_map(|seed| RATES.map(|rate| (Bench::new(seed), rate)))
}

fn failed() -> TrunkOutcome {
    TrunkOutcome::Failed("answered 403".into())
}

#[test]
fn steady_traffic_raises_no_alarm_however_low_its_asr() {
    for mix in [OFFICE, DIALLER, BUSY, Mix(30, 10, 10), Mix(2, 0, 50)] {
        for (mut bench, rate) in benches() {
            bench.run(2 * HOUR, rate, mix);
            assert_eq!(bench.raised, [], "{mix:?} at {rate}");
        }
    }
}

#[test]
fn failing_calls_are_one_alarm_that_only_good_calls_end() {
    for (mut bench, rate) in benches() {
        bench.run(HOUR, rate, OFFICE);
        let usual = bench.traffic.usual_asr("t").unwrap();
        bench.run(15 * MINUTE, rate, BROKEN);
        assert_eq!(bench.traffic.condition(bench.now_ms, "t"), Condition::Failing);
        bench.run(HOUR, rate, BROKEN);
        bench.restart();
        bench.idle(2 * HOUR);
        assert_eq!(bench.open, [AlarmKind::Calls], "{rate}");
        bench.run(20 * MINUTE, rate, OFFICE);
        assert_eq!((&bench.open[..], &bench.raised[..]), (&[][..], &[AlarmKind::Calls][..]));
        assert!((bench.traffic.usual_asr("t").unwrap() - usual).abs() < 0.1);
    }
}

#[test]
fn the_usual_asr_does_not_learn_a_long_fall() {
    for (usual, rate) in [(OFFICE, 0.1), (OFFICE, 2.0), (DIALLER, 2.0)] {
        let mut bench = Bench::new(1);
        bench.run(HOUR, rate, usual);
        bench.run(30 * MINUTE, rate, BUSY);
        assert!(bench.text().starts_with("trunk t: its ASR has fallen: 0 % of the last "));
        let before = bench.traffic.usual_asr("t");
        bench.run(6 * HOUR, rate, BUSY);
        assert_eq!(bench.traffic.usual_asr("t"), before);
        bench.restart();
        bench.idle(2 * HOUR);
        assert_eq!(bench.open, [AlarmKind::Asr]);
        bench.run(HOUR, rate, usual);
        assert_eq!((&bench.open[..], &bench.raised[..]), (&[][..], &[AlarmKind::Asr][..]));
    }
}

#[test]
fn a_trunk_whose_failing_calls_are_muted_is_judged_by_its_asr() {
    let wholesale = Mix(30, 70, 0);
    let mut bench = Bench::new(1);
    bench.run(MINUTE, 2.0, BROKEN);
    assert_eq!(bench.open, [AlarmKind::Calls]);
    bench.muted.push(CallCheck::CallsTo);
    bench.run(30 * MINUTE, 2.0, wholesale);
    assert_eq!(bench.open, []);
    bench.run(15 * MINUTE, 2.0, BROKEN);
    assert_eq!(bench.open, [AlarmKind::Asr]);
}

#[test]
fn the_end_of_a_campaign_and_a_quiet_night_are_not_a_fall_of_the_asr() {
    let mut bench = Bench::new(1);
    bench.run(HOUR, 5.0, OFFICE);
    bench.run(MINUTE, 5.0, BUSY);
    bench.run(10 * HOUR, 0.003, BUSY);
    bench.run(HOUR, 5.0, OFFICE);
    assert_eq!(bench.raised, []);
}

#[test]
fn a_trunk_near_the_limit_or_one_that_comes_and_goes_does_not_flap() {
    for (mut bench, rate) in benches() {
        bench.run(2 * HOUR, rate, Mix(55, 40, 0));
        assert!(bench.raised.len() <= 7, "{rate}: {:?}", bench.raised);
    }
    let mut bench = Bench::new(1);
    for _ in 0..60 {
        bench.run(MINUTE, 2.0, BROKEN);
        bench.run(MINUTE, 2.0, OFFICE);
    }
    assert_eq!(bench.raised, [AlarmKind::Calls; 2]);
}

#[test]
fn the_alarm_states_the_count_and_the_latest_reason() {
    let cases = [
        (
            Observation::CallTo(failed()),
            "calls to it fail: 30 of the last 30, the latest: answered 403",
        ),
        (
            Observation::CallFrom(TrunkOutcome::Doubtful("no route".into())),
            "calls from it fail: the last 30, the latest: no route",
        ),
        (
            Observation::Audio(LegAudio::Missing),
            "calls have no audio from it: 30 of the last 30, the latest: no RTP from it was relayed",
        ),
        (
            Observation::Audio(LegAudio::Heard(Mos(210))),
            "calls have bad audio from it: 30 of the last 30, the latest: MOS 2.10, below 3.50",
        ),
    ];
    for (seen, text) in cases {
        let mut bench = Bench::new(1);
        bench.see(30, &seen);
        bench.idle(11);
        assert_eq!(bench.text(), format!("trunk t: {text}"));
    }
}

#[test]
fn the_alarm_about_missing_audio_ends_when_audio_returns() {
    let mut bench = Bench::new(1);
    bench.see(10, &Observation::Audio(LegAudio::Missing));
    bench.idle(11);
    assert_eq!(bench.open, [AlarmKind::NoAudio]);
    bench.see(10, &Observation::Audio(LegAudio::Heard(Mos(440))));
    bench.idle(16);
    assert_eq!(bench.open, []);
}

#[test]
fn each_threshold_of_the_latest_calls_can_be_set() {
    let default = AlarmThresholds::default();
    let doubtful = TrunkOutcome::Doubtful("404".into());
    for (thresholds, good, bad, trunk_outcome, wait_s) in [
        (AlarmThresholds { bad_calls: 3, ..default }, 0, 3, failed(), 11),
        (AlarmThresholds { bad_calls: 2, bad_percent: 20, ..default }, 8, 2, failed(), 11),
        (AlarmThresholds { bad_percent: 90, ..default }, 2, 18, failed(), 11),
        (AlarmThresholds { fruitless_calls: 5, ..default }, 1, 5, doubtful, 11),
        (AlarmThresholds { after: Duration::from_secs(300), ..default }, 0, 10, failed(), 301),
    ] {
        let mut bench = Bench { thresholds, ..Bench::new(1) };
        bench.see(good, &Observation::CallTo(TrunkOutcome::Answered));
        bench.see(bad - 1, &Observation::CallTo(trunk_outcome.clone()));
        bench.idle(HOUR);
        bench.see(1, &Observation::CallTo(trunk_outcome));
        bench.idle(wait_s - 1);
        assert_eq!(bench.raised, [], "{thresholds:?}");
        bench.idle(1);
        assert_eq!(bench.open, [AlarmKind::Calls], "{thresholds:?}");
        bench.run(MINUTE, 1.0, Mix(100, 0, 0));
        assert_eq!(bench.open, [], "{thresholds:?}");
    }
}

#[test]
fn a_higher_threshold_of_the_asr_notices_a_smaller_fall() {
    for (asr_percent, expected) in [(30, &[][..]), (80, &[AlarmKind::Asr][..])] {
        let thresholds = AlarmThresholds { asr_percent, ..AlarmThresholds::default() };
        let mut bench = Bench { thresholds, ..Bench::new(1) };
        bench.run(HOUR, 5.0, OFFICE);
        assert_eq!(bench.raised, []);
        bench.run(10 * MINUTE, 5.0, Mix(42, 2, 3));
        assert_eq!(bench.raised, expected);
    }
}

#[test]
fn a_scanner_on_a_trunk_for_any_address_raises_no_alarm() {
    let mut bench = Bench::new(1);
    let rules = TrunkRules { is_public: true, ..RULES };
    for _ in 0..1_000 {
        let unrouted = Observation::CallFrom(TrunkOutcome::Doubtful("no route".into()));
        bench.traffic.observe(bench.now_ms, "t", rules, unrouted);
        bench.idle(1);
    }
    assert_eq!(bench.raised, []);
}

#[test]
fn one_call_from_a_trunk_shows_that_it_works_but_does_not_outweigh_calls_to_it() {
    let mut bench = Bench::new(1);
    bench.see(1, &Observation::CallFrom(TrunkOutcome::Passed));
    assert_eq!(bench.traffic.condition(bench.now_ms, "t"), Condition::Working);
    assert_eq!(bench.traffic.condition(bench.now_ms + UP_FOR_MS, "t"), Condition::Unknown);
    bench.see(1, &Observation::CallTo(failed()));
    assert_eq!(bench.traffic.condition(bench.now_ms, "t"), Condition::Unknown);
}

#[test]
fn good_calls_on_another_node_end_an_alarm_only_when_this_node_has_none() {
    let (mut here, mut there) = (Bench::new(1), Bench::new(2));
    let tell = |here: &mut Bench, there: &Bench| {
        let passed = there.traffic.passed(there.now_ms, "t");
        let names: Vec<_> = passed.into_iter().map(|check| check.name().to_owned()).collect();
        here.traffic.passed_elsewhere(here.now_ms, "t", &names);
        here.idle(1);
        here.open.clone()
    };
    here.run(MINUTE, 1.0, BROKEN);
    there.run(MINUTE, 1.0, Mix(100, 0, 0));
    assert_eq!(tell(&mut here, &there), [AlarmKind::Calls], "the fault is local");
    here.idle(10 * MINUTE);
    there.idle(10 * MINUTE);
    assert!(here.traffic.has_idle_alarm(here.now_ms));
    assert_eq!(tell(&mut here, &there), [AlarmKind::Calls], "the good calls are old");
    there.run(MINUTE, 1.0, Mix(100, 0, 0));
    assert_eq!(tell(&mut here, &there), []);
    here.idle(HOUR);
    assert_eq!(here.raised, [AlarmKind::Calls]);
}

/// An observation that speaks against its trunk, or shows nothing.
fn not_good() -> impl Strategy<Value = Observation> {
    let trunk_outcome = || {
        prop::sample::select(vec![
            failed(),
            TrunkOutcome::Doubtful("404".into()),
            TrunkOutcome::Irrelevant,
        ])
    };
    prop_oneof![
        trunk_outcome().prop_map(Observation::CallTo),
        trunk_outcome().prop_map(Observation::CallFrom),
        (100..350_u16).prop_map(|mos| Observation::Audio(LegAudio::Heard(Mos(mos)))),
        Just(Observation::Audio(LegAudio::Missing)),
    ]
}

proptest! {
    #[test]
    fn nine_calls_never_raise_an_alarm(calls in prop::collection::vec((not_good(), 0..30_u64), 9)) {
        let mut bench = Bench::new(0);
        for (seen, pause) in calls {
            bench.see(1, &seen);
            bench.idle(pause);
        }
        prop_assert_eq!(bench.raised, []);
    }

    #[test]
    fn no_alarm_ends_without_a_good_call(
        steps in prop::collection::vec((not_good(), 0..40_usize, -9..9_i64, any::<bool>()), 0..12),
    ) {
        let mut bench = Bench::new(0);
        let mut has_heard = false;
        for (seen, calls, jump_hours, restarts) in steps {
            // Bad audio is still audio, so it may end the alarm about missing audio.
            has_heard |= matches!(seen, Observation::Audio(LegAudio::Heard(_)));
            let must_stay = |kind: &&AlarmKind| !has_heard || **kind != AlarmKind::NoAudio;
            bench.see(calls, &seen);
            bench.now_ms = bench.now_ms.saturating_add_signed(jump_hours * 3_600_000);
            if restarts {
                bench.restart();
            }
            let before = bench.open.iter().filter(must_stay).count();
            bench.idle(20);
            prop_assert!(bench.open.iter().filter(must_stay).count() >= before);
        }
    }
}
