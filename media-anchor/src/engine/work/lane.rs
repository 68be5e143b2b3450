//! The reorder buffer and the transcoder of one direction, and the jobs that a worker runs with them.
//!
//! RFC 4733 events take the same lane as the audio around them, so that they keep their order.

use std::sync::Arc;
use std::time::{Duration, Instant};

use media_crypto::cache::prefetch;
use media_dsp::{
    DtmfEvent, Header, ReorderBuffer, ReorderLimits, Sorted, Transcoded, Transcoder,
    TranscodingPlan,
};
use media_types::{AmrFormat, AudioCodec, Side};
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::super::Output;
use super::context::StreamContext;
use super::mix::{MixTask, MixedFrame};
use crate::links::SideId;
use crate::rtp;
use crate::worker_share::WorkerShare;

/// The interval of the comfort noise that fills a pause of the sender. It runs one interval behind the
/// sender's clock, so that a packet with that much jitter still gets its place.
const PAUSE_FRAME: Duration = Duration::from_millis(AmrFormat::FRAME_MS as u64);
/// The frames between two packets in a pause of AMR.
const PAUSE_FRAMES_MAX: u8 = 7;

/// Rate limit for a lane that is transcoded on the relay thread: 250 packets a second, with bursts of 250. It keeps
/// one flooding sender from delaying all other calls, and admits packet times down to 5 ms.
const LIGHT_PACKET_EVERY: Duration = Duration::from_millis(4);
const LIGHT_BURST: u32 = 250;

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
    /// A frame of the sender's pause is due.
    Pause,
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
    /// The packet was dropped because its worker was behind, or because its sender is far too fast.
    Late,
    /// The packet was dropped because later ones had been transcoded.
    Overtaken,
    /// A frame of a mix. Unlike the other pieces, it is for the endpoint of the job's own side.
    Mixed(Box<MixedFrame>),
}

impl From<Transcoded<'_>> for Piece {
    fn from(transcoded: Transcoded<'_>) -> Piece {
        match transcoded {
            Transcoded::Packet(header, payload) => Piece::Audio(rtp::build(header, payload)),
            Transcoded::Key(key) => Piece::Key(key),
        }
    }
}

pub(super) type Pieces = SmallVec<Piece, 2>;
pub(super) type SortedInputs = SmallVec<Sorted<Input>, 1>;

impl Input {
    /// The result of the packet without a lane.
    pub(super) fn unchanged(self) -> Pieces {
        match self {
            Input::Audio(packet) | Input::Shared(packet) => SmallVec::from([Piece::Audio(packet)]),
            Input::Event { packet, .. } => SmallVec::from([Piece::Event(packet)]),
            Input::Removed(header) => SmallVec::from([Piece::Removed(header)]),
            Input::Pause => Pieces::new(),
        }
    }

    /// The header and the payload; a removed packet has none.
    fn split(&self) -> Option<(Header, &[u8])> {
        match self {
            Input::Audio(packet) | Input::Event { packet, .. } | Input::Shared(packet) => {
                Header::split(packet)
            }
            Input::Removed(header) => Some((*header, &[])),
            Input::Pause => None,
        }
    }
}

/// A transcoder. Only one thread ever locks it: the relay thread if all its codecs are G.711 or
/// G.722, else its worker.
#[derive(Debug)]
pub(super) struct Lane {
    /// Distinguishes this lane from former lanes of the same direction.
    pub(super) number: u32,
    pub(super) transcodings: TranscodingPlan,
    transcoder: Arc<Mutex<Transcoder>>,
    /// `None` until a worker gets the first job: a lane without packets costs nothing.
    share: Option<WorkerShare>,
    /// Each packet that the relay thread transcodes moves this time on by `LIGHT_PACKET_EVERY`.
    spent_until: Option<Instant>,
    /// `None` as long as each packet is only copied, so that its receiver can sort them.
    reorder_buffer: Option<ReorderBuffer<Input>>,
    pause: Option<Pause>,
    /// The last mode of AMR that the receiver has asked for.
    pub(super) mode_request: Option<u8>,
}

/// A pause of the sender that is being filled.
#[derive(Clone, Copy, Debug)]
struct Pause {
    due: Instant,
    frames_left: u8,
}

impl Lane {
    pub(super) fn new(number: u32, transcodings: TranscodingPlan) -> Lane {
        let transcoder = Arc::new(Mutex::new(Transcoder::new(transcodings.clone())));
        Lane {
            number,
            transcodings,
            transcoder,
            share: None,
            spent_until: None,
            reorder_buffer: None,
            pause: None,
            mode_request: None,
        }
    }

    pub(super) fn prefetch_transcoder(&self) {
        if self.share.is_none() {
            prefetch(&*self.transcoder);
        }
    }

    /// Takes an input in the order of arrival. Returns those that are ready for a job.
    pub(super) fn sort(&mut self, now: Instant, input: Input) -> SortedInputs {
        let Some((header, payload)) = input.split() else {
            return SmallVec::from([Sorted::Next(input)]);
        };
        if self.reorder_buffer.is_none()
            && self.transcodings.needs_order(header.payload_type, payload)
        {
            self.reorder_buffer = Some(ReorderBuffer::new(ReorderLimits::SPEECH));
        }
        let Some(reorder_buffer) = &mut self.reorder_buffer else {
            return SmallVec::from([Sorted::Next(input)]);
        };
        let mut ready = SortedInputs::new();
        reorder_buffer.push(now, header.ssrc, header.sequence, input, |input| ready.push(input));
        self.note_pause(now, &ready);
        ready
    }

    /// Begins or ends a pause, by the last input that goes to the transcoder.
    fn note_pause(&mut self, now: Instant, ready: &SortedInputs) {
        for sorted in ready {
            let (Sorted::Next(input) | Sorted::AfterLoss(input)) = sorted else { continue };
            let pauses = input.split().is_some_and(|(header, payload)| {
                self.transcodings.fills_pause_after(header.payload_type, payload)
            });
            let due = now + 2 * PAUSE_FRAME;
            self.pause = pauses.then_some(Pause { due, frames_left: PAUSE_FRAMES_MAX });
        }
    }

    /// The time at which [`Lane::release`] must be called next.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let reorder_buffer = self.reorder_buffer.as_ref()?.deadline();
        reorder_buffer.into_iter().chain(self.pause.map(|pause| pause.due)).min()
    }

    /// The inputs that have waited long enough for a missing one, and the frames of a pause that are due.
    pub(super) fn release(&mut self, now: Instant) -> SortedInputs {
        let mut ready = SortedInputs::new();
        if let Some(reorder_buffer) = &mut self.reorder_buffer {
            reorder_buffer.expire(now, |input| ready.push(input));
        }
        self.note_pause(now, &ready);
        while let Some(Pause { due, frames_left }) = self.pause.take_if(|pause| pause.due <= now) {
            ready.push(Sorted::Next(Input::Pause));
            if frames_left > 1 {
                self.pause = Some(Pause { due: due + PAUSE_FRAME, frames_left: frames_left - 1 });
            }
        }
        ready
    }

    /// All inputs that wait for a missing one.
    pub(super) fn flush(&mut self) -> SortedInputs {
        let mut ready = SortedInputs::new();
        if let Some(reorder_buffer) = &mut self.reorder_buffer {
            reorder_buffer.flush(&mut |input| ready.push(input));
        }
        ready
    }

    /// Transcodes an input from the endpoint of a side. Returns no pieces if a worker does it: they come back later.
    pub(super) fn run(&mut self, context: &mut StreamContext, side: Side, input: Input) -> Pieces {
        if self.transcodings.is_light() {
            return self.run_here(context.now, input);
        }
        let assign = || context.services.shares.assign(self.transcodings.cost());
        let job = Job {
            queued: context.now,
            worker: self.share.get_or_insert_with(assign).worker(),
            side_id: SideId { session: context.session.id, stream: context.index, side },
            lane: self.number,
            task: Task::Transcode {
                transcoder: self.transcoder.clone(),
                mode_request: self.mode_request,
                input,
            },
        };
        context.outputs.push_back(Output::Job(job));
        Pieces::new()
    }

    fn run_here(&mut self, now: Instant, input: Input) -> Pieces {
        let mut transcoder = self.transcoder.lock();
        // Without a reorder buffer, each packet is only copied.
        if self.reorder_buffer.is_some() && matches!(input, Input::Audio(_)) {
            let spent_until = self.spent_until.unwrap_or(now).max(now) + LIGHT_PACKET_EVERY;
            if spent_until > now + LIGHT_PACKET_EVERY * LIGHT_BURST {
                return skip(&mut transcoder, &input);
            }
            self.spent_until = Some(spent_until);
        }
        transcode(&mut transcoder, input)
    }
}

/// One packet with its transcoder, or one frame of a mix.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) queued: Instant,
    /// The same for all jobs of a lane.
    pub(crate) worker: usize,
    side_id: SideId,
    lane: u32,
    task: Task,
}

#[derive(Debug)]
enum Task {
    Transcode { transcoder: Arc<Mutex<Transcoder>>, mode_request: Option<u8>, input: Input },
    Mix(MixTask),
}

/// The result of a [`Job`].
#[derive(Debug)]
pub(crate) struct Done {
    /// The side that the packet came from.
    pub(in crate::engine) side_id: SideId,
    pub(super) lane: u32,
    pub(super) pieces: Pieces,
}

impl Job {
    /// Gives a worker one frame of the mix for the endpoint of a side.
    pub(super) fn queue_mix(
        context: &mut StreamContext,
        side: Side,
        lane: u32,
        worker: usize,
        task: MixTask,
    ) {
        let side_id = SideId { session: context.session.id, stream: context.index, side };
        let job = Job { queued: context.now, worker, side_id, lane, task: Task::Mix(task) };
        context.outputs.push_back(Output::Job(job));
    }

    /// Whether the job needs a codec.
    pub(crate) fn is_audio(&self) -> bool {
        match &self.task {
            Task::Transcode { input, .. } => matches!(input, Input::Audio(_) | Input::Pause),
            Task::Mix(_) => true,
        }
    }

    pub(crate) fn run(self) -> Done {
        let pieces = match self.task {
            Task::Transcode { transcoder, mode_request, input } => {
                let mut transcoder = transcoder.lock();
                if let Some(highest) = mode_request {
                    transcoder.request_mode(highest);
                }
                transcode(&mut transcoder, input)
            }
            Task::Mix(task) => SmallVec::from([Piece::Mixed(Box::new(task.run()))]),
        };
        Done { side_id: self.side_id, lane: self.lane, pieces }
    }

    /// Drops the packet on a worker that is behind.
    pub(crate) fn skip(self) -> Done {
        let pieces = match &self.task {
            Task::Transcode { transcoder, input, .. } => skip(&mut transcoder.lock(), input),
            Task::Mix(_) => SmallVec::from([Piece::Late]),
        };
        Done { side_id: self.side_id, lane: self.lane, pieces }
    }

    /// Drops the packet, because its worker is behind.
    pub(crate) fn refuse(self) -> Done {
        Done { side_id: self.side_id, lane: self.lane, pieces: SmallVec::from([Piece::Late]) }
    }
}

/// Drops a packet for which there is no time. It is not concealed, which would cost as much as transcoding it.
fn skip(transcoder: &mut Transcoder, input: &Input) -> Pieces {
    if let Some((header, _)) = input.split() {
        transcoder.pass(header);
    }
    SmallVec::from([Piece::Late])
}

fn transcode(transcoder: &mut Transcoder, input: Input) -> Pieces {
    match input {
        Input::Audio(packet) => convert(transcoder, &packet),
        Input::Pause => {
            let mut pieces = Pieces::new();
            transcoder.fill_pause(|transcoded| pieces.push(transcoded.into()));
            pieces
        }
        Input::Event { mut packet, later } => {
            if let Some((header, _)) = Header::split(&packet) {
                let timestamp = header.timestamp.wrapping_sub(later);
                let began = transcoder.pass(Header { timestamp, ..header });
                let timestamp = began.timestamp.wrapping_add(later);
                Header { timestamp, ..began }.write_to(&mut packet);
            }
            SmallVec::from([Piece::Event(packet)])
        }
        Input::Shared(packet) => {
            // The transcoder must not take the packet's number for a loss.
            if let Some((header, _)) = Header::split(&packet) {
                transcoder.pass(header);
            }
            SmallVec::from([Piece::Audio(packet)])
        }
        Input::Removed(header) => SmallVec::from([Piece::Removed(transcoder.pass(header))]),
    }
}

/// Transcodes a packet of audio or comfort noise.
pub(super) fn convert(transcoder: &mut Transcoder, packet: &[u8]) -> Pieces {
    let Some((header, payload)) = Header::split(packet) else {
        return SmallVec::from([Piece::Bad(None)]);
    };
    let mut pieces = Pieces::new();
    let result = transcoder.convert(header, payload, |transcoded| pieces.push(transcoded.into()));
    if result.is_err() {
        let mut formats = transcoder.transcodings().formats.iter().map(|c| c.from);
        let format = formats.find(|format| format.payload_type == header.payload_type);
        pieces.push(Piece::Bad(format.map(|format| format.codec)));
    }
    pieces
}

#[cfg(test)]
impl Job {
    /// A packet of A-law for G.729, for the first worker.
    pub(crate) fn example(queued: Instant) -> Job {
        use media_types::{AudioFormat, Transcoding};
        let from = AudioFormat { payload_type: 8, codec: AudioCodec::Pcma };
        let to = AudioFormat { payload_type: 18, codec: AudioCodec::G729 };
        let formats = SmallVec::from([Transcoding { from, to }]);
        let plan = TranscodingPlan { formats, ..TranscodingPlan::default() };
        let header = Header { marker: false, payload_type: 8, sequence: 0, timestamp: 0, ssrc: 1 };
        Job {
            queued,
            worker: 0,
            side_id: SideId { session: crate::ids::SessionId(1), stream: 0, side: Side::A },
            lane: 0,
            task: Task::Transcode {
                transcoder: Arc::new(Mutex::new(Transcoder::new(plan))),
                mode_request: None,
                input: Input::Audio(rtp::build(header, &[0xd5; 160])),
            },
        }
    }
}

#[cfg(test)]
impl Done {
    pub(crate) fn is_late(&self) -> bool {
        self.pieces.contains(&Piece::Late)
    }
}
