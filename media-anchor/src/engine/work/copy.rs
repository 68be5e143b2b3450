//! The copy of one endpoint's packets for one recorder, in the formats that the recorder accepted.

use media_dsp::{Header, TranscodingPlan};
use media_types::{
    AudioCodec, AudioFormat, COPY_STREAMS, Dtmf, EventFormat, Processing, RecorderCopy, Side,
    Transcoding,
};
use smallvec::SmallVec;

use super::super::dtmf::EventTranslator;
use super::context::StreamContext;
use super::lane::{Input, Lane, Piece};
use crate::rtp::{self, Packet};

/// The lanes of copies have this bit in their number, which tells their results from an inlet's.
pub(super) const COPY_LANE: u32 = 1 << 31;

pub(super) struct Copier {
    /// The side whose packets are copied.
    side: Side,
    copy: RecorderCopy,
    lane: Option<Box<Lane>>,
    /// The last audio was transcoded. Events and comfort noise then take the lane too, so that
    /// they keep their order and get the clock of the recorder's codec.
    is_transcoding: bool,
    events: Option<EventTranslator>,
}

impl Copier {
    /// `number` is new for the stream. Returns `None` if the copy names a stream of the call.
    pub(super) fn new(
        side: Side,
        copy: &RecorderCopy,
        processing: &Processing,
        number: u32,
    ) -> Option<Copier> {
        if !COPY_STREAMS.contains(&usize::from(copy.stream)) {
            return None;
        }
        let lane = plan(copy, processing).map(|plan| Box::new(Lane::new(number | COPY_LANE, plan)));
        Some(Copier { side, copy: copy.clone(), lane, is_transcoding: false, events: None })
    }

    /// Whether this copier can go on under new settings, with the state of its codecs.
    pub(super) fn serves(&self, copy: &RecorderCopy, processing: &Processing) -> bool {
        let known = self.lane.as_ref().map(|lane| &lane.transcodings);
        self.copy == *copy && known == plan(copy, processing).as_ref()
    }

    pub(super) fn has_lane(&self, number: u32) -> bool {
        self.lane.as_ref().is_some_and(|lane| lane.number == number)
    }

    /// Takes a packet that is not a telephone event.
    pub(super) fn audio(&mut self, context: &mut StreamContext, packet: &[u8]) {
        let Some((header, payload)) = Header::split(packet) else { return };
        // A packet without a payload only keeps a NAT open (RFC 6263).
        if payload.is_empty() {
            return self.enter(context, Input::Removed(header));
        }
        let accepted = accepted_as(&self.copy, header.payload_type);
        let plan = self.lane.as_ref().map(|lane| &lane.transcodings);
        let is_noise = plan.is_some_and(|p| p.comfort_noise_from == Some(header.payload_type));
        if !is_noise {
            let is_its = |format: &Transcoding| format.from.payload_type == header.payload_type;
            let is_transcoded = plan.is_some_and(|plan| plan.formats.iter().any(is_its));
            if !is_transcoded && accepted.is_none() {
                return;
            }
            self.is_transcoding = is_transcoded;
        }
        if self.is_transcoding {
            self.enter(context, Input::Audio(packet.to_vec()));
        } else if let Some(payload_type) = accepted {
            let mut packet = rtp::copy(packet);
            Header { payload_type, ..header }.write_to(&mut packet);
            self.enter(context, Input::Audio(packet));
        }
    }

    /// Takes a telephone event in the format `from`.
    pub(super) fn event(&mut self, context: &mut StreamContext, from: EventFormat, packet: &[u8]) {
        let Some(to) = self.copy.events else { return };
        let Packet::Rtp(header) = rtp::classify(packet) else { return };
        let formats = Dtmf { from, to };
        self.events.take_if(|known| known.formats() != formats);
        let translator = self.events.get_or_insert_with(|| EventTranslator::new(formats));
        let mut packet = rtp::copy(packet);
        if let Some(later) = translator.convert(&header, &mut packet) {
            self.enter(context, Input::Event { packet, later });
        }
    }

    fn enter(&mut self, context: &mut StreamContext, input: Input) {
        let pieces = match &mut self.lane {
            Some(lane) if self.is_transcoding => lane.run(context, self.side, input),
            Some(_) | None => input.unchanged(),
        };
        self.send(context, pieces);
    }

    /// Sends the results of a packet to the recorder.
    pub(super) fn send(
        &self,
        context: &mut StreamContext,
        pieces: impl IntoIterator<Item = Piece>,
    ) {
        for piece in pieces {
            match piece {
                Piece::Audio(packet) | Piece::Event(packet) => {
                    context.send(self.copy.stream, Side::B, packet);
                }
                Piece::Bad(_) => context.services.counts.bad_payloads.add(1),
                Piece::Late => context.services.counts.worker_drops.add(1),
                Piece::Removed(_) | Piece::Key(_) | Piece::Overtaken | Piece::Mixed(_) => {}
            }
        }
    }
}

/// The recorder's payload type for one of the endpoint's.
fn accepted_as(copy: &RecorderCopy, payload_type: u8) -> Option<u8> {
    copy.accepted.iter().find(|mapping| mapping.from == payload_type).map(|mapping| mapping.to)
}

/// The transcoding of all audio that the recorder did not accept; `None` if it has no format for
/// that.
fn plan(copy: &RecorderCopy, processing: &Processing) -> Option<TranscodingPlan> {
    let to = copy.transcode_to?;
    let converted = processing.convert.iter().map(|transcoding| transcoding.from);
    // RFC 3551 §6: a static payload type needs no `a=rtpmap`.
    let statics = AudioCodec::BUILT_IN.into_iter().filter_map(|codec| {
        Some(AudioFormat { payload_type: codec.static_payload_type()?, codec })
    });
    let mut formats = SmallVec::<Transcoding, 1>::new();
    for from in processing.formats.iter().copied().chain(converted).chain(statics) {
        let is_known = formats.iter().any(|known| known.from.payload_type == from.payload_type);
        if !is_known && accepted_as(copy, from.payload_type).is_none() {
            formats.push(Transcoding { from, to });
        }
    }
    Some(TranscodingPlan {
        formats,
        comfort_noise_from: processing.comfort_noise,
        comfort_noise_to: processing.comfort_noise.and_then(|noise| accepted_as(copy, noise)),
        ..TranscodingPlan::default()
    })
}
