//! Writes the file of one capture. Every packet passes the mask here, so no file contains DTMF.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use bytes::Bytes;
use media_anchor::{CaptureMask, MaskedPacket};
use prost::Message as _;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;

use super::inbox::{Backlog, Entry};

/// The largest file.
pub const BYTES_MAX: usize = 20_000_000;
/// The room that is kept for the note about the end.
const LAST_NOTE_BYTES: usize = 200;

const FULL: &str = "The capture ends here, because it has reached its limit of 20 MB";
const NO_ROOM: &str =
    "The capture ends here, because the rest of the disk is reserved for the cluster's log";

pub(super) struct Part {
    file: File,
    bytes: usize,
    mask: CaptureMask,
    /// One moment on both clocks, so that a step of the time of day does not show as jitter.
    clock: (Instant, u64),
}

impl Part {
    pub(super) fn begin(mut file: File, head: &pb::CapturePart) -> io::Result<Part> {
        let head = head.encode_length_delimited_to_vec();
        file.write_all(&head)?;
        let clock = (Instant::now(), unix_ms() * 1_000);
        Ok(Part { file, bytes: head.len(), mask: CaptureMask::default(), clock })
    }

    /// Writes the entries that the mask releases. Returns whether the capture continues.
    pub(super) fn write(&mut self, backlog: Backlog, has_no_room: bool) -> io::Result<bool> {
        let now = Instant::now();
        if has_no_room {
            return self.end(now, NO_ROOM);
        }
        let mut records = Vec::new();
        let mut last = now;
        for (at, entry) in backlog.entries {
            last = at;
            match entry {
                Entry::Packet(packet) => self.mask.push(at, packet),
                Entry::Note(text) => records.push(self.note(at, text)),
            }
        }
        if backlog.missed > 0 {
            let missed = backlog.missed;
            let text = format!("The capture lacks {missed} packets here: the disk was too slow");
            records.push(self.note(last, text));
        }
        let released = self.mask.take((!backlog.is_last).then_some(now));
        records.extend(released.into_iter().map(|packet| self.record(packet)));

        let room = (BYTES_MAX - LAST_NOTE_BYTES).saturating_sub(self.bytes);
        let mut data = Vec::new();
        let mut is_full = false;
        for record in records {
            let encoded = record.encode_length_delimited_to_vec();
            is_full = data.len() + encoded.len() > room;
            if is_full {
                break;
            }
            data.extend(encoded);
        }
        self.file.write_all(&data)?;
        self.bytes += data.len();
        if is_full { self.end(now, FULL) } else { Ok(!backlog.is_last) }
    }

    fn end(&mut self, now: Instant, reason: &str) -> io::Result<bool> {
        let note = self.note(now, reason.to_owned());
        self.file.write_all(&note.encode_length_delimited_to_vec())?;
        Ok(false)
    }

    fn note(&self, at: Instant, comment: String) -> pb::CaptureRecord {
        pb::CaptureRecord { at_us: self.unix_us(at), comment, ..Default::default() }
    }

    fn record(&self, packet: MaskedPacket) -> pb::CaptureRecord {
        let comment = match (packet.dropped, packet.removal) {
            (Some(reason), _) => format!("dropped: {reason}"),
            (None, Some(removal)) => removal.words().to_owned(),
            (None, None) => String::new(),
        };
        let count = |bytes: usize| u32::try_from(bytes).unwrap_or(u32::MAX);
        pb::CaptureRecord {
            at_us: self.unix_us(packet.at),
            comment,
            local: address(packet.local),
            remote: address(packet.remote),
            received: packet.is_received,
            length: count(packet.len),
            audio_bytes: count(packet.data.len().saturating_sub(packet.header_len)),
            data: packet.data.into(),
        }
    }

    fn unix_us(&self, at: Instant) -> u64 {
        let (then, unix_us) = self.clock;
        let between = |from: Instant, to: Instant| {
            u64::try_from(to.saturating_duration_since(from).as_micros()).unwrap_or(u64::MAX)
        };
        unix_us.saturating_add(between(then, at)).saturating_sub(between(at, then))
    }
}

fn address(address: SocketAddr) -> Bytes {
    let port = address.port().to_be_bytes();
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => [&ip.octets()[..], &port].concat().into(),
        IpAddr::V6(ip) => [&ip.octets()[..], &port].concat().into(),
    }
}
