//! One open recording: it turns packets into audio, and tracks which faults were reported.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use media_dsp::{Header, Medium, PartFile, Recording};
use media_types::{AudioCodec, AudioFormat, RecordedFile, RecordingFault, Side};
use smallvec::SmallVec;

use crate::clock::{Clock, ms_between};
use crate::ids::{SessionId, slot};
use crate::rfc3550::Reception;
use crate::rtp::{self, Packet};
use crate::services::Room;

/// This many consecutive packets that cannot be decoded are reported as a fault.
const UNDECODED_MAX: u32 = 50;

/// A fault is reported once a slow writer has missed this much audio.
const MISSED_MS_MAX: u64 = 1_000;

/// The payload of a telephone event (RFC 4733 §2.3).
const EVENT_BYTES: usize = 4;

/// The static payload type of comfort noise (RFC 3389).
const COMFORT_NOISE: u8 = 13;

/// A file that is created by its first write, so that a failed creation is retried like a failed
/// write.
struct Target {
    /// `None` if there is no directory, or the name would leave it.
    path: Option<PathBuf>,
    file: Option<PartFile>,
    room: Room,
    /// The last access has failed, and the log says so.
    is_failing: bool,
}

impl Target {
    fn new(directory: Option<&Path>, room: Room, name: &str) -> Target {
        let is_plain = |part| matches!(part, Component::Normal(_));
        let is_below = !name.is_empty() && Path::new(name).components().all(is_plain);
        let path = if is_below { directory.map(|directory| directory.join(name)) } else { None };
        Target { path, file: None, room, is_failing: false }
    }

    fn file(&mut self) -> io::Result<&mut PartFile> {
        let file = match self.file.take() {
            Some(file) => file,
            None => {
                let path = self.path.as_deref().ok_or(ErrorKind::InvalidFilename)?;
                PartFile::create(path)?
            }
        };
        Ok(self.file.insert(file))
    }

    /// Runs an access to the file, and logs path and reason of the first failure in a row.
    fn access(&mut self, access: impl FnOnce(&mut PartFile) -> io::Result<()>) -> io::Result<()> {
        let result = self.file().and_then(access);
        let was_failing = std::mem::replace(&mut self.is_failing, result.is_err());
        if let (Err(error), Some(path), false) = (&result, &self.path, was_failing) {
            tracing::warn!(path = %path.display(), %error, "a recording cannot be written");
        }
        result
    }
}

impl Medium for Target {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        // The header at the start takes no new room, and a file cannot be finished without it.
        let room = if offset == 0 && self.file.is_some() { Ok(()) } else { self.room.check() };
        room.and_then(|()| self.access(|file| file.write_at(offset, bytes)))
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.access(|file| file.read_at(offset, buffer))
    }

    fn complete(&mut self, len: u64) -> io::Result<()> {
        self.access(|file| file.complete(len))
    }
}

/// The audio of one side.
#[derive(Default)]
struct Track {
    formats: SmallVec<AudioFormat, 2>,
    comfort_noise: Option<u8>,
    last_at: Option<Instant>,
    /// The packets in a row that could not be decoded.
    undecoded: u32,
    /// Reception statistics of the packets that the kernel relays.
    reception: Reception,
}

/// A file that is being written. Methods return a fault when it is to be reported.
pub(super) struct File {
    pub(super) session: SessionId,
    pub(super) shard: usize,
    /// The time at which its end was ordered.
    pub(super) ended: Option<Instant>,
    recording: Recording<Target>,
    clock: Clock,
    tracks: [Track; 2],
    is_failing: bool,
    /// Audio that was missed since the last report.
    missed_ms: u64,
}

impl File {
    pub(super) fn new(
        at: Instant,
        (session, shard): (SessionId, usize),
        (directory, room): (Option<&Path>, Room),
        name: Arc<str>,
        codec: AudioCodec,
    ) -> File {
        let clock = Clock::now();
        let target = Target::new(directory, room, &name);
        File {
            session,
            shard,
            ended: None,
            recording: Recording::new(target, name, codec, clock.unix_ms_at(at)),
            clock,
            tracks: Default::default(),
            is_failing: false,
            missed_ms: 0,
        }
    }

    pub(super) fn set_formats(
        &mut self,
        side: Side,
        formats: SmallVec<AudioFormat, 2>,
        comfort_noise: Option<u8>,
    ) {
        let track = &mut self.tracks[slot(side)];
        track.formats = formats;
        track.comfort_noise = comfort_noise;
    }

    pub(super) fn pause(&mut self, at: Instant, paused: bool) {
        self.recording.pause(self.clock.unix_ms_at(at), paused);
    }

    /// Whether the clock of a side has jumped with this packet.
    pub(super) fn has_jumped(&mut self, at: Instant, side: Side, packet: &[u8]) -> bool {
        let Packet::Rtp(header) = rtp::classify(packet) else { return false };
        self.tracks[slot(side)].reception.packet(at, &header)
    }

    /// Takes an RTP packet of a side.
    pub(super) fn packet(
        &mut self,
        at: Instant,
        side: Side,
        data: &[u8],
    ) -> Option<RecordingFault> {
        let (header, payload) = Header::split(data)?;
        let track = &mut self.tracks[slot(side)];
        let last_at = track.last_at.replace(at).unwrap_or(at);
        let codec = rtp::codec_of(&track.formats, header.payload_type);
        let is_noise = header.payload_type == track.comfort_noise.unwrap_or(COMFORT_NOISE);
        let is_event = codec.is_none() && payload.len() == EVENT_BYTES;
        if is_noise || is_event || payload.is_empty() {
            return None;
        }
        let at_ms = self.clock.unix_ms_at(at);
        let taken = codec.map(|codec| self.recording.audio(at_ms, side, codec, header, payload));
        if taken == Some(Ok(())) {
            track.undecoded = 0;
            return None;
        }
        track.undecoded = track.undecoded.saturating_add(1);
        self.recording.note_gap(self.clock.unix_ms_at(last_at), at_ms, RecordingFault::Codec);
        (track.undecoded == UNDECODED_MAX).then_some(RecordingFault::Codec)
    }

    /// Takes a frame of a prompt for a side.
    pub(super) fn played(&mut self, at: Instant, to: Side, codec: AudioCodec, payload: &[u8]) {
        let decoded = self.recording.prompt(self.clock.unix_ms_at(at), to, codec, payload);
        debug_assert!(decoded.is_ok(), "the SBC has encoded the prompt");
    }

    /// The packets of a side since its last one did not reach the writer.
    pub(super) fn missed_before(&mut self, at: Instant, side: Side) -> Option<RecordingFault> {
        let last_at = self.tracks[slot(side)].last_at?;
        self.missed(last_at..at)
    }

    /// The packets of this time did not reach the writer.
    pub(super) fn missed(&mut self, time: Range<Instant>) -> Option<RecordingFault> {
        let [from_ms, to_ms] = [time.start, time.end].map(|at| self.clock.unix_ms_at(at));
        self.recording.note_gap(from_ms, to_ms, RecordingFault::TooSlow);
        self.missed_ms += ms_between(time.start, time.end);
        if self.missed_ms < MISSED_MS_MAX {
            return None;
        }
        self.missed_ms = 0;
        Some(RecordingFault::TooSlow)
    }

    /// Writes the audio so far. A fault that lasts is reported once.
    pub(super) fn write(&mut self, now: Instant) -> Option<RecordingFault> {
        let fault = self.recording.write(self.clock.unix_ms_at(now)).err();
        let was_failing = std::mem::replace(&mut self.is_failing, fault.is_some());
        if was_failing { None } else { fault }
    }

    /// Completes the file. This reads all of it, and waits for the disk.
    pub(super) fn finish(self) -> RecordedFile {
        let end = self.ended.unwrap_or_else(Instant::now);
        self.recording.finish(self.clock.unix_ms_at(end))
    }
}
