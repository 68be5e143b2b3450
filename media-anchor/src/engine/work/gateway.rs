//! A stream that carries a fax as T.38 on one side and as G.711 on the other. The gateway between
//! them runs in another process; the relay thread passes these commands on to it.

use media_dsp::Header;
use media_fax::Settings;
use media_types::{AudioCodec, AudioFormat, FaxReport, Processing, Side};

use super::super::{NO_SHARD, Output};
use super::context::StreamContext;
use crate::ids::SessionId;
use crate::rtp;
use crate::stats::DropReason;

/// A command for the gateway of a stream.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FaxCommand {
    pub(crate) session: SessionId,
    pub(crate) stream: u8,
    pub(crate) step: FaxStep,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FaxStep {
    Open(Settings),
    Audio { codec: AudioCodec, header: Header, payload: Vec<u8> },
    Udptl(Vec<u8>),
    Close,
}

/// The sides of a fax.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Sides {
    t38: Side,
    /// The format of the other side.
    audio: AudioFormat,
    settings: Settings,
}

impl Sides {
    /// `None` unless one side has T.38 and the other one G.711.
    fn of([a, b]: [&Processing; 2]) -> Option<Sides> {
        let (side, t38, other) = match (a.t38, b.t38) {
            (Some(t38), None) => (Side::A, t38, b),
            (None, Some(t38)) => (Side::B, t38, a),
            (Some(_), Some(_)) | (None, None) => return None,
        };
        let audio = *other.formats.first().filter(|format| is_g711(format.codec))?;
        let settings = Settings { t38, codec: audio.codec, packet_ms: other.own_packet_ms() };
        Some(Sides { t38: side, audio, settings })
    }
}

#[derive(Default)]
pub(super) struct Gateway {
    /// `Some` while the gateway is open.
    sides: Option<Sides>,
    /// The timestamp that continues its audio.
    timestamp: Option<u32>,
}

impl Gateway {
    /// Opens or closes the gateway as the processing of sides A and B says. A dormant session has
    /// none, because a gateway sends by itself.
    pub(super) fn set(&mut self, context: &mut StreamContext, processing: [&Processing; 2]) {
        let wanted = if context.session.shard == NO_SHARD { None } else { Sides::of(processing) };
        if wanted == self.sides {
            return;
        }
        if self.sides.is_some() {
            command(context, FaxStep::Close);
        }
        if let Some(sides) = wanted {
            command(context, FaxStep::Open(sides.settings));
            report(context, sides.t38, FaxReport::default());
        }
        *self = Gateway { sides: wanted, timestamp: None };
    }

    /// Takes a datagram from the endpoint of a side.
    pub(super) fn packet(
        &self,
        context: &mut StreamContext,
        side: Side,
        formats: &[AudioFormat],
        data: &[u8],
    ) {
        let Some(sides) = self.sides else { return context.refuse(side, DropReason::NoPeer) };
        let step = if side == sides.t38 {
            FaxStep::Udptl(data.to_vec())
        } else {
            let Some((header, payload)) = Header::split(data) else { return };
            // Events and comfort noise mean nothing to a fax.
            let codec = rtp::codec_of(formats, header.payload_type);
            let Some(codec) = codec.filter(|codec| is_g711(*codec)) else { return };
            FaxStep::Audio { codec, header, payload: payload.to_vec() }
        };
        if let Some(stream) = context.stream() {
            stream.cell.side(side).media(data.len());
        }
        command(context, step);
    }

    /// Sends an output of the gateway.
    pub(super) fn send(&mut self, context: &mut StreamContext, made: media_fax::Output<'_>) {
        let Some(Sides { t38, audio, .. }) = self.sides else { return };
        match made {
            media_fax::Output::Udptl(datagram) => {
                context.send(context.index, t38, rtp::copy(datagram));
            }
            media_fax::Output::Report(progress) => report(context, t38, progress),
            media_fax::Output::Audio(payload) => self.play(context, t38.other(), audio, payload),
        }
    }

    /// Sends G.711, which has one byte for each tick.
    fn play(&mut self, context: &mut StreamContext, to: Side, audio: AudioFormat, payload: &[u8]) {
        let now = context.now;
        let Some(source) = context.source(to).filter(|source| source.is_known(now)) else { return };
        // A modem needs contiguous timestamps, regardless of when each packet is sent.
        let timestamp = self.timestamp.unwrap_or_else(|| source.timestamp(now));
        let marker = self.timestamp.is_none();
        let header =
            Header { marker, payload_type: audio.payload_type, timestamp, ..Header::default() };
        let ticks = u32::try_from(payload.len()).unwrap_or(0);
        let is_sent = context.write(to, (now, ticks), header, payload);
        self.timestamp = is_sent.then_some(timestamp.wrapping_add(ticks));
    }
}

fn is_g711(codec: AudioCodec) -> bool {
    matches!(codec, AudioCodec::Pcma | AudioCodec::Pcmu)
}

fn report(context: &mut StreamContext, t38: Side, progress: FaxReport) {
    if let Some(stream) = context.stream() {
        stream.cell.side(t38).report_fax(progress);
    }
}

fn command(context: &mut StreamContext, step: FaxStep) {
    let command = FaxCommand { session: context.session.id, stream: context.index, step };
    context.outputs.push_back(Output::Fax(command));
}
