//! Tests of a writer in virtual time, with real files.

use std::path::Path;
use std::sync::mpsc::Receiver;

use media_dsp::Header;
use media_types::{AudioCodec, Gap, RecordedFile, RecordingFault, Side};
use parking_lot::Mutex;

use super::file::File;
use super::*;
use crate::config::Config;
use crate::rtp;

/// Silence in A-law.
const SILENCE: u8 = 0xd5;

struct Bench {
    writer: Writer,
    inbox: Inbox,
    finished: Receiver<Box<File>>,
    faults: Arc<Mutex<Vec<RecordingFault>>>,
    services: Arc<Services>,
    file: FileId,
    began: Instant,
    /// Packet times since the beginning.
    packets: u16,
}

impl Bench {
    fn new(directory: &Path, name: &str) -> Bench {
        let config = Config { recordings: Some(directory.into()), ..Config::new(Vec::new()) };
        let services = Arc::new(Services::new(&config));
        let faults = Arc::new(Mutex::new(Vec::new()));
        let reported = faults.clone();
        let notify: Notify = Arc::new(move |_, _, event| match event {
            Event::RecordingLost { fault, .. } => reported.lock().push(fault),
            Event::Recorded { file, .. } => reported.lock().push(file.digest.unwrap_err()),
            other => panic!("{other:?}"),
        });
        let (finisher, finished) = sync_channel(1);
        let mut bench = Bench {
            writer: Writer::new(services.clone(), notify, finisher),
            inbox: Inbox::default(),
            finished,
            faults,
            services,
            file: FileId::new(0),
            began: Instant::now() + Duration::from_secs(3_600),
            packets: 0,
        };
        bench.open(name);
        bench
    }

    fn open(&mut self, name: &str) {
        let (session, codec) = (SessionId(1), AudioCodec::Pcma);
        self.command(Step::Open { session, shard: 0, name: name.into(), codec });
        self.round();
    }

    fn now(&self) -> Instant {
        self.began + ROUND * u32::from(self.packets)
    }

    fn command(&self, step: Step) {
        self.inbox.put(RecordCommand { file: self.file, at: self.now(), step });
    }

    fn round(&mut self) {
        self.writer.round(self.now(), self.inbox.take());
    }

    /// A packet of this moment whose payload repeats one byte.
    fn packet(&self, payload_type: u8, byte: u8) -> Vec<u8> {
        let (sequence, timestamp) = (self.packets, u32::from(self.packets) * 160);
        let header = Header { marker: false, payload_type, sequence, timestamp, ssrc: 1 };
        rtp::build(header, &[byte; 160])
    }

    /// Side A sends bytes of 1 in a payload type, and side B bytes of 2 through the kernel.
    fn talk(&mut self, seconds: u16, payload_type: u8) {
        for _ in 0..seconds * 50 {
            self.command(Step::Tapped { side: Side::A, packet: self.packet(payload_type, 1) });
            let packet = self.packet(8, 2);
            self.command(Step::Copied { side: Side::B, packet, follows_gap: false });
            self.packets += 1;
            self.round();
        }
    }

    fn finish(&mut self) -> RecordedFile {
        self.command(Step::Finish);
        self.round();
        self.round();
        assert!(self.writer.is_idle());
        self.finished.try_recv().unwrap().finish()
    }

    fn faults(&self) -> Vec<RecordingFault> {
        self.faults.lock().clone()
    }
}

/// The samples of both channels in the middle of each second.
fn seconds(path: &Path) -> Vec<[u8; 2]> {
    let file = std::fs::read(path).unwrap();
    let data = file.windows(4).position(|tag| tag == b"data").unwrap() + 8;
    file[data..].as_chunks::<2>().0.iter().skip(4_000).step_by(8_000).copied().collect()
}

#[test]
fn a_pause_leaves_silence_at_its_place() {
    let directory = tempfile::tempdir().unwrap();
    let mut bench = Bench::new(directory.path(), "day/a.wav");
    for paused in [false, true, false] {
        bench.command(Step::Pause(paused));
        bench.talk(1, 8);
    }
    let file = bench.finish();
    assert_eq!(seconds(&directory.path().join("day/a.wav")), [[1, 2], [SILENCE; 2], [1, 2]]);
    assert_eq!(file.gaps, [Gap { at_ms: 1_000, duration_ms: 1_000, fault: None }]);
    assert!(file.digest.is_ok() && file.to_ms - file.from_ms == 3_000);
}

#[test]
fn at_any_moment_a_crash_would_lose_less_than_200_ms() {
    let directory = tempfile::tempdir().unwrap();
    let mut bench = Bench::new(directory.path(), "a.wav");
    while bench.packets < 150 {
        bench.command(Step::Tapped { side: Side::A, packet: bench.packet(8, 1) });
        bench.packets += 1;
        bench.round();
        let file = std::fs::read(directory.path().join("a.wav.part")).unwrap();
        let on_disk_ms = file.iter().filter(|byte| **byte == 1).count() / 8;
        assert!(usize::from(bench.packets) * 20 < on_disk_ms + 200, "{on_disk_ms}");
    }
}

#[test]
fn a_name_outside_the_directory_fails_alone() {
    let outer = tempfile::tempdir().unwrap();
    let outside = outer.path().join("a.wav");
    for name in ["../a.wav", outside.to_str().unwrap(), ""] {
        let mut bench = Bench::new(&outer.path().join("recordings"), name);
        bench.talk(1, 8);
        assert_eq!(bench.finish().digest, Err(RecordingFault::Unwritable));
        assert_eq!(bench.faults(), [RecordingFault::Unwritable]);
        assert!(bench.services.can_record());
        assert_eq!(std::fs::read_dir(outer.path()).unwrap().count(), 1);
    }
}

#[test]
fn a_recording_without_room_ends_as_on_a_full_disk_and_keeps_its_audio() {
    let directory = tempfile::tempdir().unwrap();
    let mut bench = Bench::new(directory.path(), "a.wav");
    bench.talk(2, 8);
    let size = |name| std::fs::metadata(directory.path().join(name)).unwrap().len();
    let before = size("a.wav.part");
    bench.services.room.set_used_up(true);
    bench.talk(2, 8);
    finisher::probe(&bench.services);
    assert!(!bench.services.can_record());
    assert!(bench.finish().digest.is_ok());
    assert!((16_000..=before).contains(&size("a.wav")));
    assert_eq!(bench.faults(), [RecordingFault::DiskFull]);
}

#[test]
fn a_directory_that_returns_gets_the_audio_that_has_waited() {
    let outer = tempfile::tempdir().unwrap();
    let directory = outer.path().join("recordings");
    std::fs::write(&directory, "in the way").unwrap();
    let mut bench = Bench::new(&directory, "a.wav");
    bench.talk(3, 8);
    assert_eq!(bench.services.totals().recording_fault, Some(RecordingFault::Unwritable));
    let problem = format!("{}: File exists (os error 17)", directory.display());
    assert_eq!(bench.services.totals().recording_problem, Some(problem));
    assert!(!bench.services.can_record());
    std::fs::remove_file(&directory).unwrap();
    bench.talk(9, 8);
    assert!(directory.join("a.wav.part").exists(), "it is tried again after 10 s");
    finisher::probe(&bench.services);
    assert!(bench.services.can_record());
    assert_eq!(bench.finish().gaps, []);
    assert_eq!(seconds(&directory.join("a.wav")), [[1, 2]; 12]);
    assert_eq!(bench.faults(), [RecordingFault::Unwritable]);
}

#[test]
fn an_unknown_codec_is_a_named_gap_in_its_channel() {
    let directory = tempfile::tempdir().unwrap();
    let mut bench = Bench::new(directory.path(), "a.wav");
    bench.talk(1, 8);
    bench.talk(2, 97);
    let fault = Some(RecordingFault::Codec);
    assert_eq!(bench.finish().gaps, [Gap { at_ms: 980, duration_ms: 2_000, fault }]);
    assert_eq!(seconds(&directory.path().join("a.wav")), [[1, 2], [SILENCE, 2], [SILENCE, 2]]);
    assert_eq!(bench.faults(), [RecordingFault::Codec]);
    assert!(bench.services.can_record());
}

#[test]
fn a_full_inbox_and_a_full_ring_leave_named_gaps() {
    let directory = tempfile::tempdir().unwrap();
    let mut bench = Bench::new(directory.path(), "a.wav");
    bench.talk(1, 8);
    // The writer hangs for two seconds, while other calls fill its inbox.
    let step = Step::Tapped { side: Side::A, packet: vec![0; inbox::BYTES_MAX] };
    bench.inbox.put(RecordCommand { file: FileId::new(1), at: bench.now(), step });
    for _ in 0..100 {
        bench.command(Step::Tapped { side: Side::A, packet: bench.packet(8, 1) });
        bench.packets += 1;
    }
    bench.round();
    assert_eq!(bench.faults(), [RecordingFault::TooSlow]);
    assert!(!bench.services.can_record());
    bench.talk(1, 8);
    bench.packets += 10;
    bench.command(Step::Copied { side: Side::B, packet: bench.packet(8, 2), follows_gap: true });
    let gap = |at_ms, duration_ms| Gap { at_ms, duration_ms, fault: Some(RecordingFault::TooSlow) };
    assert_eq!(bench.finish().gaps, [gap(1_000, 1_980), gap(3_980, 220)]);
}

#[test]
fn files_wait_for_a_finisher_that_is_behind() {
    let directory = tempfile::tempdir().unwrap();
    let mut bench = Bench::new(directory.path(), "a.wav");
    bench.command(Step::Finish);
    bench.file = FileId::new(1);
    bench.open("b.wav");
    bench.command(Step::Finish);
    for name in ["a.wav", "b.wav"] {
        bench.round();
        bench.round();
        assert_eq!(&*bench.finished.try_recv().unwrap().finish().name, name);
    }
    assert_eq!(bench.services.totals().recording_fault, Some(RecordingFault::TooSlow));
}

#[test]
fn a_new_file_fails_at_once_when_too_many_wait_for_the_finisher() {
    let directory = tempfile::tempdir().unwrap();
    let mut bench = Bench::new(directory.path(), "");
    // Files without a name need no descriptor. One is in the finisher's queue, and the last two
    // have not ended yet.
    for nth in (1..).take(writer::ENDED_MAX + 3) {
        bench.command(Step::Finish);
        bench.file = FileId::new(nth);
        bench.open(if nth as usize <= writer::ENDED_MAX + 2 { "" } else { "a.wav" });
    }
    assert!(bench.faults().ends_with(&[RecordingFault::TooSlow; 2]), "lost, and recorded");
    assert!(!directory.path().join("a.wav.part").exists());
}

#[test]
fn a_writer_that_hangs_is_noticed_by_those_who_give_it_orders() {
    let services = Arc::new(Services::default());
    let recorders = Recorders::new(1, None, services.clone());
    let began = Instant::now();
    for (seconds, fault) in [(0, None), (5, None), (6, Some(RecordingFault::TooSlow))] {
        let at = began + Duration::from_secs(seconds);
        recorders.command(RecordCommand { file: FileId::new(0), at, step: Step::Pause(true) });
        assert_eq!(services.totals().recording_fault, fault);
    }
}

#[test]
fn the_number_of_a_tap_names_file_and_side() {
    for file in [0, 1, u32::MAX >> 1, u32::MAX].map(FileId::new) {
        for side in Side::BOTH {
            assert_ne!(file.tap(side), 0);
            assert_eq!(FileId::of_tap(file.tap(side)), (file, side));
        }
    }
}
