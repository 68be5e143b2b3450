//! A caller that makes one call after another, to a callee or to the echo bot. Each call is checked against
//! the promises of the manual.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use sbc_tests::three::Three;

use crate::audio::Audio;
use crate::config::{LINES, has_bot, hosts, prefix, protocols};
use crate::phone::Phone;
use crate::transport::{Protocol, Transport};

/// The longest silence, which leaves time for two takeovers in a row on a slow machine.
const SILENCE_MAX: Duration = Duration::from_secs(8);
/// The time within which a request must have its effect: a transaction's, and a little more.
const EFFECT_WITHIN: Duration = Duration::from_secs(36);
/// An answer that takes this long may have left without its commit (`commit-wait`).
const UNPROTECTED: Duration = Duration::from_millis(450);

/// The state that the lines share with the schedule of faults.
pub(crate) struct Shared {
    pub(crate) began: Instant,
    pub(crate) is_over: AtomicBool,
    pub(crate) floats: bool,
    /// The addresses that take new calls.
    pub(crate) entries: Mutex<Vec<String>>,
    /// A request to an address that dies with its node cannot survive. So without floating addresses,
    /// requests hold this for reading, and faults for writing.
    pub(crate) requests: RwLock<()>,
}

impl Shared {
    pub(crate) fn new(floats: bool) -> Shared {
        let entries = Mutex::new(vec![if floats { "10.1.0.100" } else { "10.1.0.11" }.to_owned()]);
        Shared {
            began: Instant::now(),
            is_over: AtomicBool::new(false),
            floats,
            entries,
            requests: RwLock::new(()),
        }
    }
}

/// An answered call, and the range of its true duration.
pub(crate) struct AnsweredCall {
    pub(crate) number: String,
    pub(crate) shortest: Duration,
    pub(crate) longest: Duration,
}

#[derive(Default)]
pub(crate) struct Report {
    pub(crate) calls: Vec<AnsweredCall>,
    /// Calls that failed, or were answered too late to be protected.
    pub(crate) unanswered: u64,
    pub(crate) holds: u64,
    pub(crate) longest_silence: Duration,
    pub(crate) broken: Vec<String>,
}

impl Report {
    pub(crate) fn add(&mut self, other: Report) {
        self.calls.extend(other.calls);
        self.unanswered += other.unanswered;
        self.holds += other.holds;
        self.longest_silence = self.longest_silence.max(other.longest_silence);
        self.broken.extend(other.broken);
    }
}

/// The error is a broken promise.
type Checked = Result<(), String>;

pub(crate) struct Line {
    index: u8,
    namespaces: [String; 2],
    /// The caller, and the callee unless that is the bot.
    phones: Vec<Phone>,
    /// Whether the call must stay up.
    is_up: bool,
    dice: StdRng,
    report: Report,
    trace_file: PathBuf,
}

impl Line {
    pub(crate) fn all(three: &Three, seed: u64) -> Vec<Line> {
        let line = |index| {
            let sides = [(0, "out", "to-swo"), (1, "in", "to-swi")].into_iter();
            let phones =
                sides.take(if has_bot(index) { 1 } else { 2 }).map(|(side, name, device)| {
                    let host = &hosts(index)[side];
                    three.net.address(name, device, &format!("{host}/24"));
                    Phone::new(Transport::new(
                        &three.net.ns(name),
                        host,
                        protocols(index)[side],
                        three.dir.path(),
                    ))
                });
            Line {
                index,
                namespaces: ["out", "in"].map(|name| three.net.ns(name)),
                phones: phones.collect(),
                is_up: false,
                dice: StdRng::seed_from_u64(seed << 8 | u64::from(index)),
                report: Report::default(),
                trace_file: three.dir.path().join(format!("line{index}.sip")),
            }
        };
        (0..LINES).map(line).collect()
    }

    pub(crate) fn run(mut self, shared: &Shared) -> Report {
        for count in 0..10_000 {
            if shared.is_over.load(Ordering::Relaxed) {
                break;
            }
            let number = format!("{}{count:04}", prefix(self.index));
            if let Err(promise) = self.call(shared, &number) {
                let at = shared.began.elapsed().as_secs_f64();
                self.report.broken.push(format!("{promise} (call {number} at {at:.1} s)"));
            }
            self.clear();
        }
        self.write_trace(shared.began);
        self.report
    }

    fn call(&mut self, shared: &Shared, number: &str) -> Checked {
        let Some((first, last)) = self.connect(shared, number) else {
            self.report.unanswered += 1;
            return Ok(());
        };
        self.is_up = true;
        self.talk()?;
        // Every fourth line keeps its call through all faults.
        let is_kept = self.index % 4 == 3;
        while !shared.is_over.load(Ordering::Relaxed) && (is_kept || self.dice.random_bool(0.6)) {
            let side = self.dice.random_range(0..self.phones.len());
            self.set_hold(shared, side, true)?;
            let time = Duration::from_millis(self.dice.random_range(100..1_500));
            self.wait(time, |_| false)?;
            self.set_hold(shared, side, false)?;
            self.report.holds += 1;
            self.talk()?;
        }
        let _request = self.permit(shared)?;
        let shortest = last.elapsed();
        let side = self.dice.random_range(0..self.phones.len());
        self.is_up = false;
        self.phones[side].hang_up();
        self.wait(EFFECT_WITHIN, |phones| phones[side].status.is_some())?;
        self.report.calls.push(AnsweredCall {
            number: number.to_owned(),
            shortest,
            longest: first.elapsed(),
        });
        // A BYE that was repeated towards the next node may find the call gone.
        if !matches!(self.phones[side].status, Some(200 | 481)) {
            return Err(format!("bye-unanswered: {:?}", self.phones[side].status));
        }
        if !self.wait(EFFECT_WITHIN, |phones| !phones.iter().any(Phone::is_in_call))? {
            return Err("bye-not-passed".to_owned());
        }
        Ok(())
    }

    /// Makes a call. Returns the times of the callee's answer and of its arrival at the caller.
    fn connect(&mut self, shared: &Shared, number: &str) -> Option<(Instant, Instant)> {
        let _request = self.permit(shared).ok()?;
        for (side, phone) in self.phones.iter_mut().enumerate() {
            let encrypts = protocols(self.index)[side] == Protocol::Tls;
            let host = &hosts(self.index)[side];
            let mut audio =
                Audio::new(&self.namespaces[side], host, number, encrypts, &mut self.dice);
            audio.hears_echo = has_bot(self.index);
            phone.audio = Some(audio);
            number.clone_into(&mut phone.number);
        }
        let entry = shared.entries.lock().expect("the entries").choose(&mut self.dice).cloned()?;
        self.phones[0].dial(&entry);
        // Nothing is promised before the answer, so a call that takes long is given up.
        let patience = Duration::from_secs(5);
        // The bot answers at once.
        let has_answered = |phones: &[Phone]| phones.get(1).is_none_or(Phone::is_in_call);
        self.wait(patience, |phones| has_answered(phones) || phones[0].status.is_some()).ok()?;
        let first = Instant::now();
        self.wait(patience, |phones| phones[0].status.is_some()).ok()?;
        let is_answered = self.phones[0].status == Some(200) && has_answered(&self.phones);
        (is_answered && first.elapsed() < UNPROTECTED).then(|| (first, Instant::now()))
    }

    /// Hangs up what is left of a call that failed.
    fn clear(&mut self) {
        self.is_up = false;
        for phone in self.phones.iter_mut().filter(|phone| phone.is_in_call()) {
            phone.hang_up();
        }
        drop(self.wait(Duration::from_secs(5), |phones| phones.iter().all(Phone::is_idle)));
        self.phones.iter_mut().for_each(Phone::reset);
        drop(self.wait(Duration::from_millis(200), |_| false));
    }

    /// Talks for a while, until both phones have just heard each other.
    fn talk(&mut self) -> Checked {
        let began = Instant::now();
        let until = began + Duration::from_millis(self.dice.random_range(200..3_000));
        loop {
            self.step()?;
            let heard = self
                .phones
                .iter()
                .map(|phone| phone.audio.as_ref().and_then(|audio| audio.heard_at));
            let heard = heard.min().flatten().unwrap_or(began).max(began);
            self.report.longest_silence = self.report.longest_silence.max(heard.elapsed());
            if heard.elapsed() > SILENCE_MAX {
                return Err(format!("silence: for {SILENCE_MAX:?}"));
            }
            if heard > until {
                return Ok(());
            }
        }
    }

    /// Puts the call on hold or resumes it, and waits until the other phone knows.
    fn set_hold(&mut self, shared: &Shared, side: usize, holds: bool) -> Checked {
        let _request = self.permit(shared)?;
        for _ in 0..4 {
            // RFC 3261 §14.1: one INVITE at a time.
            self.wait(EFFECT_WITHIN, |phones| phones[side].is_idle())?;
            self.phones[side].audio.as_mut().expect("a call").holds = holds;
            self.phones[side].invite();
            self.wait(EFFECT_WITHIN, |phones| phones[side].status.is_some())?;
            match self.phones[side].status {
                Some(200) => {
                    let knows = |phones: &[Phone]| {
                        let is_told = |audio: &Audio| audio.is_held() == holds;
                        phones.get(1 - side).is_none_or(|it| it.audio.as_ref().is_some_and(is_told))
                    };
                    return match self.wait(EFFECT_WITHIN, knows)? {
                        true => Ok(()),
                        false => Err("reinvite-not-passed".to_owned()),
                    };
                }
                Some(491 | 500 | 503) => self.wait(Duration::from_secs(2), |_| false)?,
                status => return Err(format!("reinvite-lost: {status:?}")),
            };
        }
        Err("reinvite-refused: four times".to_owned())
    }

    /// Waits until a request may be sent.
    fn permit<'a>(&mut self, shared: &'a Shared) -> Result<RwLockReadGuard<'a, ()>, String> {
        loop {
            match shared.requests.try_read() {
                Ok(permit) => return Ok(permit),
                Err(_) if shared.requests.is_poisoned() => {
                    return Err("the faults have failed".to_owned());
                }
                Err(_) => self.step()?,
            }
        }
    }

    /// Lets the phones work until `is_done`, and returns whether that was within `limit`.
    fn wait(
        &mut self,
        limit: Duration,
        is_done: impl Fn(&[Phone]) -> bool,
    ) -> Result<bool, String> {
        let end = Instant::now() + limit;
        while !is_done(&self.phones) && Instant::now() < end {
            self.step()?;
        }
        Ok(is_done(&self.phones))
    }

    fn step(&mut self) -> Checked {
        std::thread::sleep(Duration::from_millis(10));
        let now = Instant::now();
        for (phone, name) in self.phones.iter_mut().zip(["caller", "callee"]) {
            phone.poll(now);
            if let Some(promise) = phone.broken.drain(..).next() {
                return Err(format!("{promise}, at the {name}"));
            }
            if self.is_up && !phone.is_in_call() {
                return Err(format!("dropped: the {name} got a BYE"));
            }
        }
        Ok(())
    }

    fn write_trace(&self, began: Instant) {
        let mut messages: Vec<_> = self.phones.iter().flat_map(|phone| &phone.trace).collect();
        messages.sort_by_key(|(at, _)| *at);
        let mut text = String::new();
        for (at, message) in messages {
            writeln!(text, "{:.3} {message}", at.duration_since(began).as_secs_f64())
                .expect("a string");
        }
        std::fs::write(&self.trace_file, text).expect("the trace");
    }
}
