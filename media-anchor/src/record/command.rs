//! The commands for the writer of a file.

use std::sync::Arc;
use std::time::Instant;

use media_types::{AudioCodec, AudioFormat, Side};
use smallvec::SmallVec;

use crate::ids::SessionId;

/// Identifies an open file. It has 31 bits and is not 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct FileId(u32);

impl FileId {
    /// The id of the `nth` file of the process.
    pub(crate) fn new(nth: u32) -> FileId {
        FileId(nth % (u32::MAX >> 1) + 1)
    }

    pub(super) fn number(self) -> usize {
        self.0 as usize
    }

    /// The number under which the kernel copies the packets of a side for this file.
    pub(crate) fn tap(self, side: Side) -> u32 {
        self.0 << 1 | u32::from(side == Side::B)
    }

    pub(super) fn of_tap(tap: u32) -> (FileId, Side) {
        (FileId(tap >> 1), if tap & 1 == 0 { Side::A } else { Side::B })
    }
}

/// One step of a file, and when it happened.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RecordCommand {
    pub(crate) file: FileId,
    pub(crate) at: Instant,
    pub(crate) step: Step,
}

/// A file begins with `Open` and ends with `Finish`. Steps of unknown files are ignored.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Open {
        session: SessionId,
        shard: usize,
        name: Arc<str>,
        /// A-law makes an A-law file, and any other codec one in µ-law.
        codec: AudioCodec,
    },
    /// The audio formats of a side's payload types.
    Formats {
        side: Side,
        formats: SmallVec<AudioFormat, 2>,
        comfort_noise: Option<u8>,
    },
    Pause(bool),
    /// An RTP packet from a relay thread.
    Tapped {
        side: Side,
        packet: Vec<u8>,
    },
    /// An RTP packet from the kernel, which may have had no room for those before it.
    Copied {
        side: Side,
        packet: Vec<u8>,
        follows_gap: bool,
    },
    /// A frame of a prompt that the SBC sent to a side.
    Played {
        to: Side,
        codec: AudioCodec,
        payload: Vec<u8>,
    },
    Finish,
}
