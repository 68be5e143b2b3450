//! State that the anchor's threads share about transcoding, playback, DTMF and recording: the
//! settings that a reload changes, the state that decides on new calls, and counters.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::time::Instant;

use arc_swap::{ArcSwap, ArcSwapOption};
use media_dsp::Sound;
use media_types::RecordingFault;
use parking_lot::{Mutex, MutexGuard};

use crate::config::{Config, Sounds};
use crate::voices::Voices;
use crate::worker_share::WorkerShares;

/// Above this mean load of the workers or of the relay threads, no further call is transcoded.
const LOAD_MAX_PERCENT: u64 = 80;

const FAULTS: [RecordingFault; 4] = [
    RecordingFault::DiskFull,
    RecordingFault::TooSlow,
    RecordingFault::Unwritable,
    RecordingFault::Codec,
];

/// Totals of transcoding, playback, DTMF and recording. Counters run since the start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceTotals {
    /// Sessions that transcode audio now.
    pub transcoded_sessions: u64,
    /// The share of the last second in which the workers were busy, on average.
    pub worker_load_percent: u64,
    /// The share of the last second in which the relay threads were busy, on average.
    pub relay_load_percent: u64,
    /// Packets that were dropped because their worker was behind.
    pub worker_drops: u64,
    /// Packets that could not be transcoded: unknown type, wrong length, damaged.
    pub bad_payloads: u64,
    /// The number of times that the timestamps of a processed stream jumped by more than a second.
    pub clock_jumps: u64,
    /// Prompts that play now.
    pub players: u64,
    /// DTMF digits that were read from media.
    pub digits: u64,
    /// DTMF digits that were not written: too many waited, or the endpoint has no format for them.
    pub digits_dropped: u64,
    /// Files that are being written or finished now.
    pub recordings_open: u64,
    /// Files that got their final name.
    pub recordings_finished: u64,
    /// Files that a former process had left, and that were finished at the start.
    pub recordings_recovered: u64,
    /// Files that could not be finished, by cause.
    pub recordings_failed: [(RecordingFault, u64); 4],
    /// Audio that is missing in finished files because of a fault.
    pub dropped_audio_ms: u64,
    /// Gateways between T.38 and G.711 that are open now.
    pub fax_gateways: u64,
    /// Gateways that could not be opened: their relay thread had too many, or there is no program.
    pub fax_refused: u64,
    /// The number of times that the process of the gateways died or hung.
    pub fax_crashes: u64,
    /// Packets that did not reach their gateway.
    pub fax_dropped: u64,
    /// The reason why recordings fail now.
    pub recording_fault: Option<RecordingFault>,
    /// That reason for an operator: with the directory, and the system's error if there is one.
    pub recording_problem: Option<String>,
}

impl Default for ServiceTotals {
    fn default() -> ServiceTotals {
        Services::new(&Config::new(Vec::new())).totals()
    }
}

/// A number that several threads change.
#[derive(Debug, Default)]
pub(crate) struct Count(AtomicU64);

impl Count {
    pub(crate) fn add(&self, n: u64) {
        self.0.fetch_add(n, Relaxed);
    }

    pub(crate) fn subtract(&self, n: u64) {
        self.0.fetch_sub(n, Relaxed);
    }

    pub(crate) fn set(&self, n: u64) {
        self.0.store(n, Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// The counters behind [`ServiceTotals`].
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) transcoded_sessions: Count,
    pub(crate) worker_drops: Count,
    pub(crate) bad_payloads: Count,
    pub(crate) clock_jumps: Count,
    pub(crate) players: Count,
    pub(crate) digits: Count,
    pub(crate) digits_dropped: Count,
    pub(crate) recordings_open: Count,
    pub(crate) recordings_finished: Count,
    pub(crate) recordings_recovered: Count,
    pub(crate) dropped_audio_ms: Count,
    pub(crate) fax_gateways: Count,
    pub(crate) fax_refused: Count,
    pub(crate) fax_crashes: Count,
    pub(crate) fax_dropped: Count,
    recordings_failed: [Count; FAULTS.len()],
}

impl Counts {
    pub(crate) fn recording_failed(&self, fault: RecordingFault) {
        let mut counts = FAULTS.iter().zip(&self.recordings_failed);
        if let Some((_, count)) = counts.find(|(known, _)| **known == fault) {
            count.add(1);
        }
    }
}

/// The reason why recordings fail.
#[derive(Debug)]
pub(crate) struct SeenFault {
    fault: RecordingFault,
    /// The directory, and the system's error or else the fault.
    problem: String,
    /// The time at which it was seen last.
    pub(crate) at: Instant,
}

/// Whether recordings may use more of their disk. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Room {
    is_used_up: Arc<AtomicBool>,
}

impl Room {
    pub(crate) fn set_used_up(&self, is_used_up: bool) {
        self.is_used_up.store(is_used_up, Relaxed);
    }

    /// Fails as a full disk does.
    pub(crate) fn check(&self) -> io::Result<()> {
        if self.is_used_up.load(Relaxed) {
            let why = "the rest of the disk is reserved for the cluster's log";
            return Err(io::Error::new(io::ErrorKind::StorageFull, why));
        }
        Ok(())
    }
}

/// The shared state.
#[derive(Debug, Default)]
pub(crate) struct Services {
    pub(crate) counts: Counts,
    /// The load of each worker, in percent.
    pub(crate) worker_loads: Vec<Count>,
    /// The load of each relay thread, in percent. These threads run the light codecs.
    pub(crate) relay_loads: Vec<Count>,
    pub(crate) shares: WorkerShares,
    pub(crate) voices: Voices,
    pub(crate) fax_program: Option<Vec<OsString>>,
    sounds: ArcSwap<Sounds>,
    directory: ArcSwapOption<PathBuf>,
    transcode_max: AtomicUsize,
    files: AtomicU32,
    fault: Mutex<Option<SeenFault>>,
    pub(crate) room: Room,
}

impl Services {
    pub(crate) fn new(config: &Config) -> Services {
        let workers = config.workers.max(1);
        let loads = |threads| (0..threads).map(|_| Count::default()).collect();
        let services = Services {
            worker_loads: loads(workers),
            voices: Voices::default(),
            relay_loads: loads(config.relay_threads.max(1)),
            shares: WorkerShares::new(workers),
            fax_program: config.fax_program.clone(),
            ..Services::default()
        };
        services.update(config);
        services
    }

    /// Applies a reloaded configuration. Prompts that play and files that are open go on unchanged.
    pub(crate) fn update(&self, config: &Config) {
        self.sounds.store(Arc::new(config.sounds.clone()));
        self.directory.store(config.recordings.clone().map(Arc::new));
        self.transcode_max.store(config.transcode_max, Relaxed);
    }

    pub(crate) fn sound(&self, name: &str) -> Option<Sound> {
        self.sounds.load().get(name).cloned()
    }

    /// The directory of recordings.
    pub(crate) fn directory(&self) -> Option<Arc<PathBuf>> {
        self.directory.load_full()
    }

    /// A number for a new file. Numbers wrap around.
    pub(crate) fn next_file(&self) -> u32 {
        self.files.fetch_add(1, Relaxed)
    }

    pub(crate) fn can_transcode(&self) -> bool {
        let max = self.transcode_max.load(Relaxed) as u64;
        let load = mean(&self.worker_loads).max(mean(&self.relay_loads));
        self.counts.transcoded_sessions.get() < max && load <= LOAD_MAX_PERCENT
    }

    pub(crate) fn can_record(&self) -> bool {
        self.directory.load().is_some() && self.fault().is_none()
    }

    /// The reason why recordings fail, and when that was seen last.
    pub(crate) fn fault(&self) -> MutexGuard<'_, Option<SeenFault>> {
        self.fault.lock()
    }

    /// Notes that recordings fail.
    pub(crate) fn fail(&self, fault: RecordingFault) {
        self.note_fault(fault, &fault);
    }

    /// Notes that recordings fail, because the directory gives this error.
    pub(crate) fn fail_by(&self, error: &io::Error) {
        self.note_fault(error.into(), error);
    }

    fn note_fault(&self, fault: RecordingFault, reason: &dyn std::fmt::Display) {
        let directory = self.directory().unwrap_or_default();
        let problem = format!("{}: {reason}", directory.display());
        let seen = SeenFault { fault, problem: problem.clone(), at: Instant::now() };
        let former = self.fault().replace(seen);
        if former.is_none() {
            tracing::error!(%fault, problem, "recordings fail");
        }
    }

    /// Notes that recordings can be written again.
    pub(crate) fn recover(&self) {
        let former = self.fault().take();
        if former.is_some() {
            tracing::info!("recordings can be written again");
        }
    }

    pub(crate) fn totals(&self) -> ServiceTotals {
        let counts = &self.counts;
        let fault = self.fault();
        ServiceTotals {
            transcoded_sessions: counts.transcoded_sessions.get(),
            worker_load_percent: mean(&self.worker_loads),
            relay_load_percent: mean(&self.relay_loads),
            worker_drops: counts.worker_drops.get(),
            bad_payloads: counts.bad_payloads.get(),
            clock_jumps: counts.clock_jumps.get(),
            players: counts.players.get(),
            digits: counts.digits.get(),
            digits_dropped: counts.digits_dropped.get(),
            recordings_open: counts.recordings_open.get(),
            recordings_finished: counts.recordings_finished.get(),
            recordings_recovered: counts.recordings_recovered.get(),
            recordings_failed: std::array::from_fn(|n| {
                (FAULTS[n], counts.recordings_failed[n].get())
            }),
            dropped_audio_ms: counts.dropped_audio_ms.get(),
            fax_gateways: counts.fax_gateways.get(),
            fax_refused: counts.fax_refused.get(),
            fax_crashes: counts.fax_crashes.get(),
            fax_dropped: counts.fax_dropped.get(),
            recording_fault: fault.as_ref().map(|seen| seen.fault),
            recording_problem: fault.as_ref().map(|seen| seen.problem.clone()),
        }
    }
}

fn mean(loads: &[Count]) -> u64 {
    loads.iter().map(Count::get).sum::<u64>() / loads.len().max(1) as u64
}
