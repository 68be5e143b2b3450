//! Processes the packets of one endpoint before they go to the other side: reads its DTMF and
//! transcodes its audio.

use std::time::Instant;

use media_dsp::{
    DtmfEvent, EventReader, Header, OpusSettings, Sorted, TimestampScale, Tones, TranscodingPlan,
};
use media_types::{
    AudioCodec, AudioFormat, Digit, Dtmf, DtmfForm, DtmfUse, EventFormat, PacketTime, Processing,
    Side, Transcoding,
};
use smallvec::SmallVec;

use super::super::dtmf;
use super::context::StreamContext;
use super::lane::{Input, Lane, Piece, Pieces, SortedInputs};
use crate::events::Event;
use crate::rtp::{self, Packet};
use crate::stats::DropReason;

/// This many consecutive packets that cannot be transcoded cause a report.
const BAD_IN_A_ROW: u32 = 50;

/// The handling of an endpoint's DTMF, except for the digits that `screen.rs` has collected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DtmfRule {
    /// Digits are reported to signalling.
    pub(super) reports: bool,
    /// Digits are written in the DTMF form of the other side.
    pub(super) rewrites: bool,
    /// Digits are removed from the media.
    removes: bool,
    /// The form in which digits are read from the media; `None` if they are not read.
    reads: Option<DtmfForm>,
}

impl DtmfRule {
    fn new(from: &Processing, to: &Processing) -> DtmfRule {
        let differs = from.dtmf_form != to.dtmf_form;
        let to_signalling = to.dtmf_form == DtmfForm::Signalled;
        let reports = from.dtmf_use == DtmfUse::Report || to_signalling;
        let has_events = from.events.is_some() || !from.events_sent.is_empty();
        let in_media = match from.dtmf_form {
            DtmfForm::Events => has_events,
            DtmfForm::Inband => true,
            DtmfForm::Signalled => false,
        };
        DtmfRule {
            reports,
            rewrites: differs && !to_signalling,
            removes: differs,
            reads: (in_media && (reports || differs)).then_some(from.dtmf_form),
        }
    }

    fn tones(self) -> Tones {
        match (self.reads, self.removes) {
            (Some(DtmfForm::Inband), true) => Tones::Remove,
            (Some(DtmfForm::Inband), false) => Tones::Detect,
            (Some(DtmfForm::Events | DtmfForm::Signalled) | None, _) => Tones::Pass,
        }
    }
}

/// The handling of RFC 4733 events that are not removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Passage {
    #[default]
    Unchanged,
    /// The stream is transcoded, or the sides have different formats of events. Events get the
    /// other side's format, if it has one.
    Converted(Option<EventFormat>),
}

impl Passage {
    fn new(from: &Processing, to: &Processing) -> Passage {
        let differs = from.events.zip(to.events).is_some_and(|(own, taken)| {
            let sends_taken = match from.events_sent.as_slice() {
                [] => own == taken,
                sent => sent.contains(&taken),
            };
            own.clock_hz != taken.clock_hz || !sends_taken
        });
        if differs || !from.convert.is_empty() || !to.convert.is_empty() {
            Passage::Converted(to.events)
        } else {
            Passage::Unchanged
        }
    }
}

#[derive(Default)]
pub(super) struct Inlet {
    /// The time at which this node took the call over.
    pub(super) taken_at: Option<Instant>,
    rule: DtmfRule,
    passage: Passage,
    lane: Option<Box<Lane>>,
    lanes: u32,
    /// The audio is transcoded or repacketized.
    transcodes: bool,
    /// The reader with the clock rate of its events.
    reader: Option<Box<(u32, EventReader)>>,
    rewriter: Option<Box<dtmf::EventTranslator>>,
    /// The DTMF digit that is down.
    held: Option<Digit>,
    /// The codec pair of the last packet, and a scale that sees the same timestamps as the
    /// transcoder. RTCP timestamps are thus scaled like those of RTP, also after a wrap-around.
    scale: Option<(Transcoding, TimestampScale)>,
    bad_in_a_row: u32,
}

impl Inlet {
    /// Ends the DTMF digit that is down if `set` would lose track of it.
    pub(super) fn release_if_changed(
        &mut self,
        from: &Processing,
        to: &Processing,
    ) -> Option<DtmfEvent> {
        let rule = DtmfRule::new(from, to);
        let keeps_tones = rule.tones() == Tones::Pass || self.has(&transcodings(from, to, rule));
        if rule.reads == self.rule.reads && rule.rewrites == self.rule.rewrites && keeps_tones {
            return None;
        }
        self.held.map(DtmfEvent::Up)
    }

    /// Passes on the packets that wait in a lane which `set` would end.
    pub(super) fn flush_if_changed(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        (from, to): (&Processing, &Processing),
    ) -> Pieces {
        let stays = self.has(&transcodings(from, to, DtmfRule::new(from, to)));
        let Some(lane) = self.lane.as_mut().filter(|_| !stays) else { return Pieces::new() };
        let ready = lane.flush();
        run(lane, context, side, ready)
    }

    /// Applies the processing settings of the sending and the receiving side.
    pub(super) fn set(&mut self, from: &Processing, to: &Processing) {
        self.rule = DtmfRule::new(from, to);
        if self.rule.reads != Some(DtmfForm::Events) {
            self.reader = None;
        }
        self.transcodes = !from.convert.is_empty() || repacketizes(to);
        self.passage = Passage::new(from, to);
        let transcodings = transcodings(from, to, self.rule);
        if !self.has(&transcodings) {
            self.lanes = self.lanes.wrapping_add(1);
            self.lane =
                transcodings.map(|transcodings| Box::new(Lane::new(self.lanes, transcodings)));
            self.scale = from.convert.first().map(|transcoding| scale(*transcoding));
        }
    }

    fn has(&self, transcodings: &Option<TranscodingPlan>) -> bool {
        self.lane.as_ref().map(|lane| &lane.transcodings) == transcodings.as_ref()
    }

    pub(super) fn lane(&self) -> Option<&Lane> {
        self.lane.as_deref()
    }

    pub(super) fn has_lane(&self, number: u32) -> bool {
        self.lane.as_ref().is_some_and(|lane| lane.number == number)
    }

    /// The other side asks for this mode of AMR at most.
    pub(super) fn request_mode(&mut self, highest: u8) {
        if let Some(lane) = &mut self.lane {
            lane.mode_request = Some(highest);
        }
    }

    /// Whether the audio is transcoded or repacketized.
    pub(super) fn transcodes(&self) -> bool {
        self.transcodes
    }

    /// Whether DTMF digits must be found or changed in the media.
    pub(super) fn watches_dtmf(&self) -> bool {
        self.rule.reads.is_some() || self.passage != Passage::Unchanged
    }

    /// The number of the lane, while it changes the numbers of the packets.
    pub(super) fn renumbering_lane(&self) -> Option<u32> {
        self.transcodes.then_some(self.lanes)
    }

    /// Takes the place of a packet that the other side does not get.
    pub(super) fn leave_out(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        header: Header,
    ) -> Pieces {
        self.enter(context, side, Input::Removed(header))
    }

    /// Takes a packet that is not a telephone event.
    pub(super) fn audio(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        processing: &Processing,
        packet: &[u8],
    ) -> Pieces {
        let (Some(lane), Some((header, payload))) = (&self.lane, Header::split(packet)) else {
            return SmallVec::from([Piece::Audio(rtp::copy(packet))]);
        };
        // A packet without a payload only keeps a NAT open (RFC 6263).
        if payload.is_empty() {
            return self.enter(context, side, Input::Removed(header));
        }
        let is_its = |format: &AudioFormat| format.payload_type == header.payload_type;
        let transcoding = lane.transcodings.formats.iter().find(|c| is_its(&c.from)).copied();
        let is_noise = processing.comfort_noise == Some(header.payload_type);
        if transcoding.is_none() && !is_noise {
            let is_shared = processing.convert.is_empty() || processing.formats.iter().any(is_its);
            if !is_shared {
                return SmallVec::from([Piece::Bad(None)]);
            }
            return self.enter(context, side, Input::Shared(rtp::copy(packet)));
        }
        if let (Some(transcoding), Some(known)) = (transcoding, &mut self.scale) {
            if known.0 != transcoding {
                *known = scale(transcoding);
            }
            known.1.scale(header.timestamp);
        }
        self.enter(context, side, Input::Audio(packet.to_vec()))
    }

    /// Takes a telephone event.
    pub(super) fn event(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        format: EventFormat,
        packet: &[u8],
    ) -> Pieces {
        let Some((header, payload)) = Header::split(packet) else { return Pieces::new() };
        let mut keys = Pieces::new();
        if self.rule.reads == Some(DtmfForm::Events) {
            let reader = self.reader(format.clock_hz);
            if reader.read(context.now, header, payload, |key| keys.push(Piece::Key(key))).is_err()
            {
                keys.push(Piece::Bad(None));
            }
        }
        let rewritten = if self.rule.removes { None } else { self.rewrite(format, packet) };
        let mut pieces = self.enter(context, side, rewritten.unwrap_or(Input::Removed(header)));
        pieces.append(&mut keys);
        pieces
    }

    fn reader(&mut self, clock_hz: u32) -> &mut EventReader {
        self.reader.take_if(|known| known.0 != clock_hz);
        let new = || match self.taken_at {
            Some(at) => EventReader::after_takeover(clock_hz, at),
            None => EventReader::new(clock_hz),
        };
        &mut self.reader.get_or_insert_with(|| Box::new((clock_hz, new()))).1
    }

    /// An event in the format of the other side; `None` if that has none.
    fn rewrite(&mut self, from: EventFormat, packet: &[u8]) -> Option<Input> {
        let Packet::Rtp(header) = rtp::classify(packet) else { return None };
        let rewriter = match self.passage {
            Passage::Unchanged => None,
            Passage::Converted(to) => {
                let formats = Dtmf { from, to: to? };
                self.rewriter.take_if(|known| known.formats() != formats);
                Some(
                    self.rewriter
                        .get_or_insert_with(|| Box::new(dtmf::EventTranslator::new(formats))),
                )
            }
        };
        let mut packet = rtp::copy(packet);
        let later = rewriter.and_then(|rewriter| rewriter.convert(&header, &mut packet));
        Some(Input::Event { packet, later: later.unwrap_or(0) })
    }

    /// Passes a packet through the lane. It may wait there for an earlier one.
    fn enter(&mut self, context: &mut StreamContext, side: Side, input: Input) -> Pieces {
        let Some(lane) = &mut self.lane else { return input.unchanged() };
        let ready = lane.sort(context.now, input);
        run(lane, context, side, ready)
    }

    /// Passes on the packets that have waited long enough for an earlier one.
    pub(super) fn release(&mut self, context: &mut StreamContext, side: Side) -> Pieces {
        let Some(lane) = &mut self.lane else { return Pieces::new() };
        let ready = lane.release(context.now);
        run(lane, context, side, ready)
    }

    /// Notes which DTMF digit is down. Returns the rule to apply to the event; `None` for the end
    /// of a digit that was released already.
    pub(super) fn note(&mut self, key: DtmfEvent) -> Option<DtmfRule> {
        match key {
            DtmfEvent::Down(digit) => self.held = Some(digit),
            DtmfEvent::Up(_) if self.held.take().is_none() => return None,
            DtmfEvent::Up(_) => {}
        }
        Some(self.rule)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let reader = self.reader.as_ref().and_then(|reader| reader.1.deadline());
        let lane = self.lane.as_ref().and_then(|lane| lane.deadline());
        reader.into_iter().chain(lane).min()
    }

    /// Ends a DTMF digit whose last packets were lost.
    pub(super) fn expire(&mut self, now: Instant) -> Option<DtmfEvent> {
        self.reader.as_mut()?.1.expire(now)
    }

    /// A packet was transcoded.
    pub(super) fn accept(&mut self) {
        self.bad_in_a_row = 0;
    }

    /// Counts a packet that cannot be transcoded.
    pub(super) fn reject(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        codec: Option<AudioCodec>,
    ) {
        context.services.counts.bad_payloads.add(1);
        context.refuse(side, DropReason::Payload);
        self.bad_in_a_row = self.bad_in_a_row.saturating_add(1);
        if self.bad_in_a_row == BAD_IN_A_ROW {
            context.report(|session, stream| Event::BadPayload { session, stream, side, codec });
        }
    }

    /// Changes an RTCP packet of the endpoint to the clock of the other side's codec.
    pub(super) fn scale_reports(&mut self, packet: &mut [u8]) {
        let Some((Transcoding { from, to }, timestamps)) = &self.scale else { return };
        let (from_hz, to_hz) = (u64::from(from.codec.clock_hz()), u64::from(to.codec.clock_hz()));
        rtp::scale_reports(
            packet,
            |timestamp| timestamps.clone().scale(timestamp),
            |jitter| u32::try_from(u64::from(jitter) * to_hz / from_hz).unwrap_or(u32::MAX),
        );
    }
}

/// Runs the jobs of a lane. The pieces of a worker's job come back later.
fn run(lane: &mut Lane, context: &mut StreamContext, side: Side, ready: SortedInputs) -> Pieces {
    let mut pieces = Pieces::new();
    for sorted in ready {
        match sorted {
            Sorted::Next(input) | Sorted::AfterLoss(input) => {
                pieces.append(&mut lane.run(context, side, input));
            }
            Sorted::Late(Input::Removed(_)) => {}
            Sorted::Late(_) => pieces.push(Piece::Overtaken),
        }
    }
    pieces
}

fn scale(transcoding: Transcoding) -> (Transcoding, TimestampScale) {
    let Transcoding { from, to } = transcoding;
    (transcoding, TimestampScale::new(from.codec.clock_hz(), to.codec.clock_hz()))
}

/// The format of an endpoint's RFC 4733 events, if they have this payload type.
pub(super) fn event_format(processing: &Processing, payload_type: u8) -> Option<EventFormat> {
    if processing.convert.iter().any(|c| c.from.payload_type == payload_type) {
        return None;
    }
    let mut formats = processing.events_sent.iter().chain(&processing.events);
    formats.find(|format| format.payload_type == payload_type).copied()
}

/// Whether an endpoint gets its packet time also in a codec that both sides have.
fn repacketizes(to: &Processing) -> bool {
    to.repacketize && to.packet_time() != PacketTime::default()
}

/// The transcoding plan for the lane of a direction; `None` if it needs no lane.
fn transcodings(from: &Processing, to: &Processing, rule: DtmfRule) -> Option<TranscodingPlan> {
    let mut formats = from.convert.clone();
    let is_new = |kept: &Transcoding| from.convert.iter().all(|c| c.from != kept.from);
    if repacketizes(to) {
        let kept = from.formats.iter().map(|format| Transcoding { from: *format, to: *format });
        formats.extend(kept.filter(is_new));
    } else if rule.tones() != Tones::Pass {
        formats.extend(identity_transcodings(from).into_iter().filter(is_new));
    }
    // A lane that only looks for tones keeps the packets as they are, so that the stream can return
    // to the kernel.
    let packet_time = if from.convert.is_empty() && !to.repacketize {
        PacketTime::new(None, to.max_packet_ms)
    } else {
        to.packet_time()
    };
    (!formats.is_empty()).then(|| TranscodingPlan {
        formats,
        comfort_noise_from: from.comfort_noise,
        comfort_noise_to: to.comfort_noise,
        packet_time,
        opus: OpusSettings { bit_rate: to.opus_bit_rate, fec: to.opus_fec },
        tones: rule.tones(),
    })
}

/// The formats of an endpoint that can carry tones, each transcoded to itself.
fn identity_transcodings(processing: &Processing) -> SmallVec<Transcoding, 1> {
    let carries_tones = |format: &&AudioFormat| {
        matches!(format.codec, AudioCodec::Pcmu | AudioCodec::Pcma | AudioCodec::G722)
    };
    let formats = processing.formats.iter().filter(carries_tones);
    formats.map(|format| Transcoding { from: *format, to: *format }).collect()
}
