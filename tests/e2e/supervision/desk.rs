//! A registered baresip that sends a tone, takes commands, and plays into a loudspeaker that the test can hear.
//!
//! baresip 1.0 stops its own recording at the first hold. So it plays through ALSA's `file` plug-in into a pipe,
//! which a thread empties at the speed of a sound card.

use std::f64::consts::TAU;
use std::fs::{File, OpenOptions};
use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::stat::Mode;
use parking_lot::Mutex;
use sbc_tests::baresip::{self, Baresip, Codec, Phone};
use sbc_tests::wait_for;

use crate::codecs::LONG;

/// The tones of all desks. None is a harmonic of another, or near the SBC's own tone of 1,400 Hz.
pub(super) const TONES_HZ: [u32; 4] = [440, 700, 1_060, 1_860];
/// The loudspeaker takes 48 kHz in stereo, so that the smallest pipe holds only 21 ms. One sample of six is kept.
const BYTES_PER_SAMPLE: usize = 24;
const PIPE_BYTES: i32 = 4_096;
/// Tones are measured in windows of 50 ms, which hold a whole number of periods of each.
const WINDOW: usize = 400;
/// A phone sends with an amplitude of 8,000. One packet of 20 ms, divided between two windows, still gives 1,600.
const AUDIBLE: f64 = 1_300.0;

pub(super) struct Desk {
    pub(super) hz: u32,
    ns: String,
    control: String,
    /// All that the loudspeaker has played, at 8 kHz.
    played: Arc<Mutex<Vec<i16>>>,
    _baresip: Baresip,
}

impl Desk {
    /// Starts the desk with this index in [`TONES_HZ`]. `params` are further parameters of its account.
    pub(super) fn start(
        ns: &str,
        dir: &Path,
        (index, user): (usize, &str),
        codec: Codec,
        params: &str,
    ) -> Desk {
        let pipe = dir.join(format!("{user}.pcm"));
        nix::unistd::mkfifo(&pipe, Mode::S_IRWXU).expect("a pipe");
        // With a writer of its own, the pipe does not end when baresip closes it for a hold.
        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(OFlag::O_NONBLOCK.bits());
        let speaker = options.open(&pipe).expect("the pipe");
        fcntl(&speaker, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES)).expect("a small pipe");
        let played = Arc::default();
        let weak = Arc::downgrade(&played);
        std::thread::spawn(move || play(speaker, &weak));

        let control = format!("127.0.0.1:{}", 4_440 + index);
        let config = format!(
            "audio_player alsa,file:FILE={},FORMAT=raw\nauplay_srate 48000\nauplay_channels 2\n\
             audio_source ausine,{}\nausrc_srate 48000\nausrc_channels 2\nmodule ausine.so\n\
             module alsa.so\nmodule srtp.so\nmodule ctrl_tcp.so\nctrl_tcp_listen {control}\n",
            pipe.display(),
            TONES_HZ[index],
        );
        let phone = Phone {
            user,
            listen: &format!("10.1.0.20:{}", 5_080 + 4 * index),
            transport: "udp",
            tone_hz: TONES_HZ[index],
            params,
            dial: None,
            quit_after_s: 600,
        };
        let account =
            format!("<sip:{user}@example.com>;outbound=\"sip:10.1.0.100\";regint=600{params}");
        let baresip = Baresip::start_as_with(ns, dir, &phone, &account, &config, codec);
        Desk { hz: phone.tone_hz, ns: ns.to_owned(), control, played, _baresip: baresip }
    }

    pub(super) fn command(&self, name: &str, params: &str) {
        baresip::command(&self.ns, &self.control, name, params);
    }

    /// The position of the loudspeaker, for [`Desk::tones_since`].
    pub(super) fn position(&self) -> usize {
        self.played.lock().len()
    }

    /// The tones of each window since a position.
    pub(super) fn tones_since(&self, position: usize) -> Vec<Vec<u32>> {
        let samples = self.played.lock()[position..].to_vec();
        let tones = |window: &[i16; WINDOW]| {
            TONES_HZ.into_iter().filter(|hz| amplitude(window, *hz) > AUDIBLE).collect()
        };
        samples.as_chunks().0.iter().map(tones).collect()
    }

    /// Waits until the desk hears exactly these other desks for a quarter of a second.
    #[track_caller]
    pub(super) fn wait_hears(&self, others: &[&Desk], when: &str) {
        let mut wanted: Vec<u32> = others.iter().map(|desk| desk.hz).collect();
        wanted.sort_unstable();
        let what = format!("hear exactly {wanted:?} {when}");
        self.wait_until(&what, |tones| tones == wanted);
    }

    /// Waits until the desk does not hear another one for a quarter of a second.
    #[track_caller]
    pub(super) fn wait_misses(&self, other: &Desk) {
        self.wait_until(&format!("miss {} Hz", other.hz), |tones| !tones.contains(&other.hz));
    }

    #[track_caller]
    fn wait_until(&self, what: &str, fits: impl Fn(&[u32]) -> bool) {
        let from = self.position();
        wait_for(&format!("the desk of {} Hz to {what}", self.hz), LONG, || {
            let last = self.tones_since(self.position().saturating_sub(5 * WINDOW).max(from));
            (last.len() >= 5 && last.iter().all(|tones| fits(tones))).then_some(())
        });
    }
}

/// Takes samples at the speed of a sound card, until the desk is dropped.
fn play(mut speaker: File, played: &Weak<Mutex<Vec<i16>>>) {
    let began = Instant::now();
    let mut passed = 0;
    let mut bytes = Vec::new();
    while let Some(played) = played.upgrade() {
        std::thread::sleep(Duration::from_millis(5));
        let due = usize::try_from(began.elapsed().as_micros() / 125).expect("a short test");
        let mut chunk = vec![0; (due - passed) * BYTES_PER_SAMPLE];
        passed = due;
        // The pipe is empty while the phone has no call.
        let length = speaker.read(&mut chunk).unwrap_or(0);
        bytes.extend_from_slice(&chunk[..length]);
        let (samples, rest) = bytes.as_chunks::<BYTES_PER_SAMPLE>();
        played.lock().extend(samples.iter().map(|it| i16::from_le_bytes([it[0], it[1]])));
        bytes = rest.to_vec();
    }
}

fn amplitude(window: &[i16], hz: u32) -> f64 {
    let part = |wave: fn(f64) -> f64| -> f64 {
        let step = TAU * f64::from(hz) / 8_000.0;
        (0_u32..).zip(window).map(|(n, it)| f64::from(*it) * wave(step * f64::from(n))).sum()
    };
    2.0 * part(f64::sin).hypot(part(f64::cos)) / window.len() as f64
}
