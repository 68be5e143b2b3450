//! Recordings in virtual time, on a disk that can be full and on a real one.

use std::cell::RefCell;
use std::fs;
use std::rc::Rc;

use media_types::Gap;
use proptest::collection::vec;
use proptest::prelude::*;
use ring::digest::{SHA256, digest};

use super::wav::HEADER_BYTES;
use super::*;
use crate::codec::Encoder;
use crate::signal::Rate;
use crate::signal::testing::{assert_tone, tone};
use crate::sound::Sound;

const BEGAN_MS: u64 = 1_800_000_000_000;
const SILENCE: u8 = 0xd5;

/// A file in memory. Like a real disk that is full, it writes what still fits.
#[derive(Default)]
struct Disk {
    bytes: Vec<u8>,
    capacity: Option<usize>,
    writes: usize,
    complete: bool,
}

impl Medium for Rc<RefCell<Disk>> {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let disk = &mut *self.borrow_mut();
        disk.writes += 1;
        let start = usize::try_from(offset).unwrap();
        assert!(start <= disk.bytes.len(), "a hole would not be silence");
        let end = (start + bytes.len()).min(disk.capacity.unwrap_or(usize::MAX));
        disk.bytes.resize(end.max(disk.bytes.len()), 0);
        disk.bytes[start..end].copy_from_slice(&bytes[..end - start]);
        if end - start == bytes.len() { Ok(()) } else { Err(ErrorKind::StorageFull.into()) }
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let start = usize::try_from(offset).unwrap();
        buffer.copy_from_slice(&self.borrow().bytes[start..][..buffer.len()]);
        Ok(())
    }

    fn complete(&mut self, len: u64) -> io::Result<()> {
        self.borrow_mut().bytes.truncate(usize::try_from(len).unwrap());
        self.borrow_mut().complete = true;
        Ok(())
    }
}

struct Call {
    disk: Rc<RefCell<Disk>>,
    recording: Recording<Rc<RefCell<Disk>>>,
}

/// The header of the packet of 20 ms with this number. Both counters soon wrap around.
fn header(number: u16, clock_hz: u32) -> Header {
    let timestamp = (u32::from(number) * (clock_hz / 50)).wrapping_sub(1_000);
    Header { sequence: number.wrapping_sub(3), timestamp, ssrc: 1, ..Header::default() }
}

impl Call {
    fn new() -> Call {
        let disk = Rc::default();
        let recording =
            Recording::new(Rc::clone(&disk), "a.wav".into(), AudioCodec::Pcma, BEGAN_MS);
        Call { disk, recording }
    }

    /// Side A sends a packet in which each sample is `mark`.
    fn send_as(&mut self, at_ms: u64, header: Header, mark: u8) {
        let payload = [mark; 160];
        self.recording
            .audio(BEGAN_MS + at_ms, Side::A, AudioCodec::Pcma, header, &payload)
            .unwrap();
    }

    fn send(&mut self, at_ms: u64, number: u16, mark: u8) {
        self.send_as(at_ms, header(number, 8_000), mark);
    }

    /// Side A talks in these seconds, and the file is written after each. Returns the faults.
    fn talk(&mut self, seconds: std::ops::Range<u16>, mark: u8) -> Vec<RecordingFault> {
        let second = |second: u16| {
            for number in second * 50..(second + 1) * 50 {
                self.send(u64::from(number) * 20, number, mark);
            }
            self.recording.write(BEGAN_MS + u64::from(second + 1) * 1_000).err()
        };
        seconds.filter_map(second).collect()
    }

    /// The finished file and its samples.
    fn finish(self, at_ms: u64) -> (RecordedFile, Vec<u8>) {
        let file = self.recording.finish(BEGAN_MS + at_ms);
        let disk = self.disk.borrow();
        assert!(disk.complete);
        assert_eq!(file.digest.unwrap(), digest(&SHA256, &disk.bytes).as_ref());
        let frames = (file.to_ms - file.from_ms) * 8;
        assert_eq!(disk.bytes[..HEADER_BYTES], wav::header(Law::A, frames));
        assert_eq!(disk.bytes.len() as u64, wav::offset(frames));
        (file, disk.bytes[HEADER_BYTES..].to_vec())
    }
}

/// The left channel as marks and their durations in ms.
fn marks(samples: &[u8]) -> Vec<(u8, usize)> {
    let left: Vec<u8> = samples.iter().step_by(2).copied().collect();
    left.chunk_by(|a, b| a == b).map(|run| (run[0], run.len() / 8)).collect()
}

#[test]
fn the_header_is_that_of_g711_in_two_channels() {
    let expected =
        b"RIFF\x38\0\0\0WAVEfmt \x12\0\0\0\x06\0\x02\0\x40\x1f\0\0\x80\x3e\0\0\x02\0\x08\0\0\0\
        fact\x04\0\0\0\x03\0\0\0data\x06\0\0\0";
    assert_eq!(wav::header(Law::A, 3), expected);
}

#[test]
fn each_pair_of_codecs_is_recorded_with_each_side_in_its_channel() {
    for codecs in
        AudioCodec::BUILT_IN.into_iter().flat_map(|a| AudioCodec::BUILT_IN.map(|b| [a, b]))
    {
        let mut call = Call::new();
        for ((side, codec), hz) in Side::BOTH.into_iter().zip(codecs).zip([440.0, 600.0]) {
            let mut encoder = Encoder::new(codec, Rate::Wide);
            for (number, frame) in (0..).zip(tone(hz, Rate::Wide, 500).chunks(320)) {
                let mut payload = Vec::new();
                encoder.encode(frame, &mut payload);
                let at_ms = BEGAN_MS + u64::from(number) * 20;
                let header = header(number, codec.clock_hz());
                call.recording.audio(at_ms, side, codec, header, &payload).unwrap();
            }
        }
        let (_, bytes) = call.finish(500);
        let mut samples = vec![0; bytes.len()];
        Law::A.decode(&bytes, &mut samples);
        for (channel, hz) in [(0, 440.0), (1, 600.0)] {
            let channel: Vec<i16> = samples[1_600 + channel..].iter().step_by(2).copied().collect();
            assert_tone(hz, Rate::Narrow, &channel, codecs);
        }
    }
}

#[test]
fn jitter_loss_and_wrong_order_do_not_move_audio() {
    let mut call = Call::new();
    for (at_ms, number) in [(100, 0), (165, 1), (166, 3), (167, 3), (700, 5), (1_000, 2)] {
        call.send(at_ms, number, number.try_into().unwrap());
        call.recording.write(BEGAN_MS + at_ms).unwrap();
    }
    // More than a second late.
    call.send(1_300, 4, 4);
    let (file, samples) = call.finish(3_000);
    let expected = [
        (SILENCE, 100),
        (0, 20),
        (1, 20),
        (2, 20),
        (3, 20),
        (SILENCE, 20),
        (5, 20),
        (SILENCE, 2_780),
    ];
    assert_eq!(marks(&samples), expected);
    assert_eq!((file.from_ms, file.to_ms, file.gaps), (BEGAN_MS, BEGAN_MS + 3_000, vec![]));
}

#[test]
fn a_new_source_or_a_jump_of_its_clock_is_placed_at_its_arrival() {
    let next = header(1, 8_000);
    let jumps = [
        Header { ssrc: 2, ..next },
        Header { timestamp: 80_000, ..next },
        Header { timestamp: next.timestamp.wrapping_sub(80_000), ..next },
    ];
    for jump in jumps {
        let mut call = Call::new();
        call.send(0, 0, 1);
        call.send_as(60, jump, 2);
        let timestamp = jump.timestamp.wrapping_add(160);
        call.send_as(95, Header { sequence: u16::MAX, timestamp, ..jump }, 3);
        assert_eq!(marks(&call.finish(100).1), [(1, 20), (SILENCE, 40), (2, 20), (3, 20)]);
    }
}

#[test]
fn a_clock_that_drifts_stays_within_a_quarter_second_of_the_call() {
    for interval_us in [19_800, 20_200] {
        let mut call = Call::new();
        for number in 0..=5_000 {
            let at_ms = u64::from(number) * interval_us / 1_000;
            call.send(at_ms, number, u8::from(number == 5_000));
            call.recording.write(BEGAN_MS + at_ms).unwrap();
        }
        let (_, samples) = call.finish(102_000);
        let last_ms = samples.iter().position(|sample| *sample == 1).unwrap() as u64 / 16;
        assert!(last_ms.abs_diff(5 * interval_us) <= 250, "{last_ms}");
    }
}

#[test]
fn each_write_leaves_all_audio_so_far_and_a_late_packet_is_written_into_its_place() {
    let mut call = Call::new();
    let written = |call: &mut Call, at_ms| {
        call.recording.write(BEGAN_MS + at_ms).unwrap();
        marks(&call.disk.borrow().bytes[HEADER_BYTES..])
    };
    call.send(0, 0, 1);
    call.send(40, 2, 3);
    assert_eq!(written(&mut call, 50), [(1, 20), (SILENCE, 20), (3, 10)]);
    assert_eq!(written(&mut call, 900), [(1, 20), (SILENCE, 20), (3, 20), (SILENCE, 840)]);
    call.send(950, 1, 2);
    assert_eq!(written(&mut call, 1_000), [(1, 20), (2, 20), (3, 20), (SILENCE, 940)]);
}

#[test]
fn a_prompt_is_mixed_into_the_channel_that_its_listener_hears() {
    let encoded = |level: i16| {
        let mut payload = Vec::new();
        Law::A.encode(&[level; 160], &mut payload);
        payload
    };
    let [speech, prompt, sum] = [1_000, 3_000, 4_000].map(encoded);
    let mut call = Call::new();
    let play = |call: &mut Call, at_ms| {
        call.recording.prompt(BEGAN_MS + at_ms, Side::B, AudioCodec::Pcma, &prompt).unwrap();
    };
    play(&mut call, 0);
    call.send(20, 1, speech[0]);
    play(&mut call, 20);
    play(&mut call, 40);
    call.send(45, 2, speech[0]);
    call.send(60, 3, speech[0]);
    call.recording.pause(BEGAN_MS + 80, true);
    play(&mut call, 80);
    let (_, samples) = call.finish(100);
    assert_eq!(marks(&samples), [(prompt[0], 20), (sum[0], 40), (speech[0], 20), (SILENCE, 20)]);
    assert_eq!(marks(&samples[1..]), [(SILENCE, 100)]);
}

#[test]
fn a_pause_is_silence_that_no_late_packet_fills() {
    let mut call = Call::new();
    call.talk(0..1, 1);
    call.recording.pause(BEGAN_MS + 1_000, true);
    call.talk(1..2, 2);
    call.recording.pause(BEGAN_MS + 2_000, true);
    call.recording.pause(BEGAN_MS + 2_510, false);
    call.talk(2..3, 3);
    call.recording.pause(BEGAN_MS + 3_000, true);
    let (file, samples) = call.finish(3_500);
    assert_eq!(marks(&samples), [(1, 1_000), (SILENCE, 1_510), (3, 490), (SILENCE, 500)]);
    let pause = |at_ms, duration_ms| Gap { at_ms, duration_ms, fault: None };
    assert_eq!(file.gaps, [pause(1_000, 1_510), pause(3_000, 500)]);
}

#[test]
fn a_disk_that_is_full_for_a_moment_loses_nothing_and_is_tried_every_10_s() {
    let mut call = Call::new();
    call.disk.borrow_mut().capacity = Some(20_001);
    assert_eq!(call.talk(0..2, 1), [RecordingFault::DiskFull]);
    call.disk.borrow_mut().capacity = None;
    let writes = call.disk.borrow().writes;
    assert_eq!(call.talk(2..11, 1).len(), 9);
    assert_eq!(call.disk.borrow().writes, writes);
    assert_eq!(call.talk(11..14, 1), []);
    let (file, samples) = call.finish(14_000);
    assert_eq!((marks(&samples), file.gaps), (vec![(1, 14_000)], vec![]));
}

#[test]
fn a_disk_that_stays_full_leaves_a_gap_and_the_rest_in_its_place() {
    let mut call = Call::new();
    call.disk.borrow_mut().capacity = Some(20_001);
    call.talk(0..40, 1);
    call.disk.borrow_mut().capacity = None;
    call.talk(40..50, 2);
    let (file, samples) = call.finish(50_000);
    let [Gap { at_ms: 1_000, duration_ms, fault: Some(RecordingFault::DiskFull) }] = file.gaps[..]
    else {
        panic!("{:?}", file.gaps)
    };
    let lost = usize::try_from(duration_ms).unwrap();
    assert!((26_000..=27_000).contains(&lost), "{lost}");
    assert_eq!(marks(&samples), [(1, 1_000), (SILENCE, lost), (1, 39_000 - lost), (2, 10_000)]);
}

#[test]
fn a_disk_that_is_full_at_the_end_leaves_a_shorter_file_or_a_fault() {
    let mut call = Call::new();
    call.disk.borrow_mut().capacity = Some(20_001);
    call.talk(0..5, 1);
    let (file, samples) = call.finish(5_000);
    assert_eq!(marks(&samples), [(1, 1_000)]);
    let fault = Some(RecordingFault::DiskFull);
    assert_eq!(file.gaps, [Gap { at_ms: 1_000, duration_ms: 4_000, fault }]);

    let mut call = Call::new();
    call.disk.borrow_mut().capacity = Some(0);
    call.talk(0..2, 1);
    assert_eq!(call.recording.finish(BEGAN_MS + 2_000).digest, Err(RecordingFault::DiskFull));
}

#[test]
fn gaps_are_merged_and_at_most_64_are_listed() {
    let mut call = Call::new();
    for at_ms in (0..100).flat_map(|second| [0, 20, 60].map(|ms| BEGAN_MS + second * 1_000 + ms)) {
        call.recording.note_gap(at_ms, at_ms + 20, RecordingFault::TooSlow);
    }
    let (file, _) = call.finish(100_000);
    let fault = Some(RecordingFault::TooSlow);
    let expected = (0..64).map(|second| Gap { at_ms: second * 1_000, duration_ms: 80, fault });
    assert_eq!(file.gaps, Vec::from_iter(expected));
}

#[test]
fn a_file_gets_its_name_when_it_is_finished_and_is_never_overwritten() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("2027/01/a.wav");
    let medium = PartFile::create(&path).unwrap();
    let recording = Recording::new(medium, "2027/01/a.wav".into(), AudioCodec::Opus, BEGAN_MS);
    assert!(!path.exists());
    assert_eq!(PartFile::create(&path).unwrap_err().kind(), ErrorKind::AlreadyExists);
    let file = recording.finish(BEGAN_MS + 5_000);
    let bytes = fs::read(&path).unwrap();
    assert_eq!(file.digest.unwrap(), digest(&SHA256, &bytes).as_ref());
    assert_eq!(Sound::from_wav(&bytes).unwrap().duration_ms(), 5_000);
    assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
    assert_eq!(PartFile::create(&path).unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert!(PartFile::create(&path.join("b.wav")).is_err());
}

#[test]
fn a_file_that_a_crash_left_plays_and_is_finished_later() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let medium = PartFile::create(&directory.join("day/a.wav")).unwrap();
    let mut recording = Recording::new(medium, "day/a.wav".into(), AudioCodec::Pcma, BEGAN_MS);
    (1..=15).for_each(|second| recording.write(BEGAN_MS + second * 1_000).unwrap());
    assert_eq!(left_files(directory), []);
    assert!(finish_left_file(directory, "day/a.wav").is_err());
    drop(recording);

    let part = fs::read(directory.join("day/a.wav.part")).unwrap();
    assert_eq!(Sound::from_wav(&part).unwrap().duration_ms(), 11_000);
    fs::write(directory.join("empty.wav.part"), "").unwrap();
    fs::write(directory.join("foreign.wav.part"), [1; 100]).unwrap();
    fs::write(directory.join("notes.txt.part"), "").unwrap();
    let names = left_files(directory);
    assert_eq!(names, ["day/a.wav", "empty.wav", "foreign.wav"].map(Arc::from));
    let files = Vec::from_iter(names.iter().map(|name| finish_left_file(directory, name)));

    let bytes = fs::read(directory.join("day/a.wav")).unwrap();
    assert_eq!(Sound::from_wav(&bytes).unwrap().duration_ms(), 15_000);
    let file = files[0].as_ref().unwrap();
    assert_eq!(file.digest, digest(&SHA256, &bytes).as_ref());
    assert_eq!(file.to_ms - file.from_ms, 15_000);
    assert!(files[1].is_ok());
    assert_eq!(files[2].as_ref().unwrap_err().kind(), ErrorKind::InvalidData);
    assert_eq!(fs::read(directory.join("foreign.wav.part")).unwrap(), [1; 100]);
}

proptest! {
    #[test]
    fn whatever_happens_memory_is_bounded_and_the_file_is_as_long_as_the_call(
        steps in vec((
            prop_oneof![8 => 0..50_u64, 1 => 0..20_000_u64],
            0..8_u8,
            prop_oneof![0..20_000_u32, any::<u32>()],
            prop::sample::select(&AudioCodec::BUILT_IN[..]),
            vec(any::<u8>(), 0..200),
        ), 0..40),
    ) {
        let mut call = Call::new();
        let mut now_ms = BEGAN_MS;
        for (sequence, (after_ms, action, timestamp, codec, payload)) in (0..).zip(steps) {
            now_ms += after_ms;
            let odd = timestamp % 2 == 1;
            match action {
                0 => call.recording.pause(now_ms, odd),
                1 => drop(call.recording.write(now_ms)),
                2 => {
                    let disk = &mut *call.disk.borrow_mut();
                    disk.capacity = odd.then_some(disk.bytes.len() + payload.len());
                }
                _ => {
                    let header = Header { sequence, timestamp, ..Header::default() };
                    let arrived_ms = now_ms - u64::from(timestamp % 1_500);
                    let side = Side::BOTH[usize::from(odd)];
                    call.recording.audio(arrived_ms, side, codec, header, &payload).ok();
                }
            }
            prop_assert!(call.recording.waiting.len() <= bytes(WAITING_FRAMES_MAX));
        }
        call.disk.borrow_mut().capacity = None;
        prop_assert_eq!(call.finish(now_ms - BEGAN_MS).0.to_ms, now_ms);
    }
}
