//! The sorter and the transcoder of one direction, and the jobs that a worker runs with them.
//!
//! RFC 4733 events take the same lane as the audio around them, so that they keep their order.

use std::sync::Arc;
use std::time::Instant;

use media_dsp::{
    DtmfEvent, Header, Sorted, Sorter, SorterLimits, Transcoded, Transcoder, TranscodingPlan,
};
use media_types::AudioCodec;
use parking_lot::Mutex;
use smallvec::{SmallVec, smallvec};

use crate::ids::slot;
use crate::links::SideId;
use crate::rtp;

/// An input of a lane.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Input {
    /// A packet of audio or comfort noise.
    Audio(Vec<u8>),
    /// A telephone event in the format of the other side. Its timestamp is that of its beginning,
    /// plus `later` ticks of the other side's clock.
    Event { packet: Vec<u8>, later: u32 },
    /// A packet in a format that both sides have. It passes unchanged.
    Shared(Vec<u8>),
    /// A packet that the other side does not get.
    Removed(Header),
}

/// One result of a packet.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Piece {
    Audio(Vec<u8>),
    Event(Vec<u8>),
    Removed(Header),
    /// A DTMF digit has gone down or up.
    Key(DtmfEvent),
    /// The packet is damaged, or its codec is unknown.
    Bad(Option<AudioCodec>),
    /// The packet was dropped because its worker was behind.
    Late,
    /// The packet was dropped because later ones had been transcoded.
    Overtaken,
}

pub(super) type Pieces = SmallVec<[Piece; 2]>;
pub(super) type SortedInputs = SmallVec<[Sorted<Input>; 1]>;

impl Input {
    /// The result of the packet without a lane.
    pub(super) fn unchanged(self) -> Piece {
        match self {
            Input::Audio(packet) | Input::Shared(packet) => Piece::Audio(packet),
            Input::Event { packet, .. } => Piece::Event(packet),
            Input::Removed(header) => Piece::Removed(header),
        }
    }

    /// The header and the payload; a removed packet has none.
    fn split(&self) -> Option<(Header, &[u8])> {
        match self {
            Input::Audio(packet) | Input::Event { packet, .. } | Input::Shared(packet) => {
                Header::split(packet)
            }
            Input::Removed(header) => Some((*header, &[])),
        }
    }
}

/// A transcoder. Only one thread ever locks it: the relay thread if all codecs are G.711, else its
/// worker.
#[derive(Debug)]
pub(super) struct Lane {
    /// Distinguishes this lane from former lanes of the same direction.
    pub(super) number: u32,
    pub(super) transcodings: TranscodingPlan,
    transcoder: Arc<Mutex<Transcoder>>,
    /// `None` as long as each packet is only copied, so that its receiver can sort them.
    sorter: Option<Sorter<Input>>,
}

impl Lane {
    pub(super) fn new(number: u32, transcodings: TranscodingPlan) -> Lane {
        let transcoder = Arc::new(Mutex::new(Transcoder::new(transcodings.clone())));
        Lane { number, transcodings, transcoder, sorter: None }
    }

    /// Takes an input in the order of arrival. Returns those that are ready for a job.
    pub(super) fn sort(&mut self, now: Instant, input: Input) -> SortedInputs {
        let Some((header, payload)) = input.split() else { return smallvec![Sorted::Next(input)] };
        if self.sorter.is_none() && self.transcodings.needs_order(header.payload_type, payload) {
            self.sorter = Some(Sorter::new(SorterLimits::SPEECH));
        }
        let Some(sorter) = &mut self.sorter else { return smallvec![Sorted::Next(input)] };
        let mut ready = SortedInputs::new();
        sorter.push(now, header.ssrc, header.sequence, input, |input| ready.push(input));
        ready
    }

    /// The time at which [`Lane::release`] must be called next.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.sorter.as_ref()?.deadline()
    }

    /// The inputs that have waited long enough for a missing one.
    pub(super) fn release(&mut self, now: Instant) -> SortedInputs {
        let mut ready = SortedInputs::new();
        if let Some(sorter) = &mut self.sorter {
            sorter.expire(now, |input| ready.push(input));
        }
        ready
    }

    /// All inputs that wait for a missing one.
    pub(super) fn flush(&mut self) -> SortedInputs {
        let mut ready = SortedInputs::new();
        if let Some(sorter) = &mut self.sorter {
            sorter.flush(&mut |input| ready.push(input));
        }
        ready
    }

    pub(super) fn job(&self, now: Instant, place: SideId, input: Input) -> Job {
        Job { queued: now, place, lane: self.number, transcoder: self.transcoder.clone(), input }
    }
}

/// One packet with its transcoder.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) queued: Instant,
    place: SideId,
    lane: u32,
    transcoder: Arc<Mutex<Transcoder>>,
    input: Input,
}

/// The result of a [`Job`].
#[derive(Debug)]
pub(crate) struct Done {
    /// The side that the packet came from.
    pub(in crate::engine) place: SideId,
    pub(super) lane: u32,
    pub(super) pieces: Pieces,
}

impl Job {
    /// A number that is the same for all jobs of a direction, and differs between directions.
    pub(crate) fn spread(&self) -> usize {
        let mixed = self.place.session.0.wrapping_mul(0xd6e8_feb8_6659_fd93) >> 40;
        usize::try_from(mixed).unwrap_or(0) + slot(self.place.side)
    }

    /// Whether the job needs a codec.
    pub(crate) fn is_audio(&self) -> bool {
        matches!(self.input, Input::Audio(_))
    }

    pub(crate) fn run(self) -> Done {
        let mut transcoder = self.transcoder.lock();
        let pieces = match self.input {
            Input::Audio(packet) => convert(&mut transcoder, &packet),
            Input::Event { mut packet, later } => {
                if let Some((header, _)) = Header::split(&packet) {
                    let timestamp = header.timestamp.wrapping_sub(later);
                    let began = transcoder.pass(Header { timestamp, ..header });
                    let timestamp = began.timestamp.wrapping_add(later);
                    Header { timestamp, ..began }.write_to(&mut packet);
                }
                smallvec![Piece::Event(packet)]
            }
            Input::Shared(packet) => {
                // The transcoder must not take the packet's number for a loss.
                if let Some((header, _)) = Header::split(&packet) {
                    transcoder.pass(header);
                }
                smallvec![Piece::Audio(packet)]
            }
            Input::Removed(header) => smallvec![Piece::Removed(transcoder.pass(header))],
        };
        Done { place: self.place, lane: self.lane, pieces }
    }

    /// Drops the packet on a worker that is behind. It is not concealed, which would cost as much as
    /// transcoding it.
    pub(crate) fn skip(self) -> Done {
        if let Some((header, _)) = self.input.split() {
            self.transcoder.lock().pass(header);
        }
        self.refuse()
    }

    /// Drops the packet, because its worker is behind.
    pub(crate) fn refuse(self) -> Done {
        Done { place: self.place, lane: self.lane, pieces: smallvec![Piece::Late] }
    }
}

/// Transcodes a packet of audio or comfort noise.
pub(super) fn convert(transcoder: &mut Transcoder, packet: &[u8]) -> Pieces {
    let Some((header, payload)) = Header::split(packet) else { return smallvec![Piece::Bad(None)] };
    let mut pieces = Pieces::new();
    let result = transcoder.convert(header, payload, |converted| {
        pieces.push(match converted {
            Transcoded::Packet(header, payload) => Piece::Audio(rtp::build(header, payload)),
            Transcoded::Key(key) => Piece::Key(key),
        });
    });
    if result.is_err() {
        let mut formats = transcoder.transcodings().formats.iter().map(|c| c.from);
        let format = formats.find(|format| format.payload_type == header.payload_type);
        pieces.push(Piece::Bad(format.map(|format| format.codec)));
    }
    pieces
}

#[cfg(test)]
impl Job {
    /// A packet of A-law for G.729, from side A of a session.
    pub(crate) fn example(queued: Instant, session: u64) -> Job {
        use media_types::{AudioFormat, Side, Transcoding};
        let from = AudioFormat { payload_type: 8, codec: AudioCodec::Pcma };
        let to = AudioFormat { payload_type: 18, codec: AudioCodec::G729 };
        let formats = smallvec![Transcoding { from, to }];
        let lane = Lane::new(0, TranscodingPlan { formats, ..TranscodingPlan::default() });
        let header = Header { marker: false, payload_type: 8, sequence: 0, timestamp: 0, ssrc: 1 };
        let place = SideId { session: crate::ids::SessionId(session), stream: 0, side: Side::A };
        lane.job(queued, place, Input::Audio(rtp::build(header, &[0xd5; 160])))
    }
}

#[cfg(test)]
impl Done {
    pub(crate) fn is_late(&self) -> bool {
        self.pieces.contains(&Piece::Late)
    }
}
