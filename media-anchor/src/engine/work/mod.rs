//! Audio processing: transcoding, DTMF, playback and recording.
//!
//! ```text
//!                             inlet of the sender          outlet of the receiver
//! packet ─▶ screen ─▶ taps ─▶ DTMF ─▶ lane (here or a worker) ─▶ source ─▶ encrypt, send
//!                       └ file, recorders                          ▲ player, DTMF writer
//! ```
//!
//! - `screen.rs`: the DTMF digits that only signalling gets
//! - `inlet.rs`, `lane.rs`: the processing of an endpoint's packets
//! - `outlet.rs`, `player.rs`, `dtmf.rs`, `keepalive.rs`: the media to an endpoint
//! - `mix.rs`: the voice of a third party, and the voices that it hears
//! - `reporter.rs`: our own RTCP
//! - `taps.rs`, `copy.rs`: files and copies for recorders
//! - `gateway.rs`: T.38 on one side, G.711 on the other
//! - `context.rs`: the session and the engine's outputs, as all of these see them

mod context;
mod copy;
mod dtmf;
mod gateway;
mod inlet;
mod keepalive;
mod lane;
mod mix;
mod outlet;
mod player;
mod reporter;
mod screen;
mod taps;

use std::sync::Arc;
use std::time::{Duration, Instant};

use media_crypto::cache::prefetch;
use media_dsp::{DtmfEvent, Header, mode_request};
use media_types::{AudioCodec, AudioFormat, Digit, DtmfForm, DtmfUse, OwnRtcp, Processing, Side};

use crate::events::Event;
use crate::ids::slot;
use crate::offload::UserspaceReason;
use crate::rtp;
use crate::stats::DropReason;
use crate::voices::Voice;
pub(super) use context::StreamContext;
use gateway::Gateway;
pub(crate) use gateway::{FaxCommand, FaxStep};
use inlet::Inlet;
pub(crate) use lane::{Done, Job};
use lane::{Lane, Piece};
use outlet::Outlet;
use reporter::Reporter;
use screen::{Screen, Screened};
use taps::Taps;

/// Steady music is reviewed this often. A new checkpoint may have been held back, or become due by
/// another packet time.
const REVIEW_EVERY: Duration = Duration::from_millis(200);

/// The processing of both sides of a stream.
pub(super) struct Work {
    ends: [End; 2],
    taps: Taps,
    gateway: Gateway,
    /// The reason why the packets need userspace for as long as the processing stays the same.
    lasting: Option<UserspaceReason>,
    /// The reason why the packets need userspace now.
    userspace_reason: Option<UserspaceReason>,
    /// The earliest time for which the stream is in the engine's timers.
    pub(super) timer: Option<Instant>,
    steady: Option<Steady>,
}

/// A time in which a stream has nothing to do but to continue the prompt of one side.
#[derive(Clone, Copy)]
struct Steady {
    side: Side,
    /// The earliest of all other deadlines.
    others: Option<Instant>,
    /// It ends with that deadline, or with the next review.
    until: Instant,
}

/// The processing of one side.
struct End {
    processing: Processing,
    /// `Some` while digits are collected, and until their last packets have come.
    screen: Option<Box<Screen>>,
    inlet: Inlet,
    outlet: Outlet,
    reporter: Option<Box<Reporter>>,
    /// Set while other sessions may hear the endpoint.
    voice: Option<Arc<Voice>>,
}

/// Whether an endpoint's audio is in no format that we know. It may be encrypted from end to end,
/// which protects its headers too, so its packets must keep their numbers.
pub(super) fn is_unreadable(processing: &Processing) -> bool {
    processing.formats.is_empty() && processing.t38.is_none()
}

impl Work {
    pub(super) fn new(seed: [u64; 2]) -> Work {
        let end = |seed| End {
            processing: Processing::default(),
            screen: None,
            inlet: Inlet::default(),
            outlet: Outlet::new(seed),
            reporter: None,
            voice: None,
        };
        Work {
            ends: seed.map(end),
            taps: Taps::default(),
            gateway: Gateway::default(),
            lasting: None,
            userspace_reason: None,
            timer: None,
            steady: None,
        }
    }

    /// The reason why the stream's packets cannot be relayed by the kernel.
    pub(super) fn userspace_reason(&self) -> Option<UserspaceReason> {
        self.userspace_reason
    }

    /// The number under which the kernel must copy the packets of a side.
    pub(super) fn tap(&self, side: Side) -> Option<u32> {
        self.taps.file(side).map(|file| file.tap(side))
    }

    /// Whether packets in userspace must be given to `packet`.
    pub(super) fn takes_packets(&self) -> bool {
        self.userspace_reason.is_some() || self.taps.has_file()
    }

    pub(super) fn formats(&self, side: Side) -> &[AudioFormat] {
        &self.ends[slot(side)].processing.formats
    }

    /// Whether the endpoint of a side sends UDPTL in place of RTP.
    pub(super) fn has_t38(&self, side: Side) -> bool {
        self.ends[slot(side)].processing.t38.is_some()
    }

    /// Whether the endpoints speak different protocols, because one of them has T.38.
    pub(super) fn is_fax(&self) -> bool {
        self.lasting == Some(UserspaceReason::Fax)
    }

    /// The time at which `play_on` or `pace` must be called next. Call it after anything else has
    /// happened.
    pub(super) fn schedule(&mut self, now: Instant) -> Option<Instant> {
        let is_steady = |side: &Side| self.ends[slot(*side)].outlet.is_steady();
        let steady = Side::BOTH.into_iter().find(is_steady);
        let (mut frame, mut others) = (None, None);
        for (side, end) in Side::BOTH.into_iter().zip(&self.ends) {
            let screen = end.screen.as_ref().and_then(|screen| screen.deadline(now));
            let report = end.reporter.as_ref().map(|reporter| reporter.deadline());
            others =
                earliest([others, screen, end.inlet.deadline(), end.outlet.deadline(), report]);
            if steady == Some(side) {
                frame = end.outlet.player_deadline();
            } else {
                others = earliest([others, end.outlet.player_deadline()]);
            }
        }
        self.steady = steady.map(|side| {
            let review_at = now + REVIEW_EVERY;
            Steady { side, others, until: others.map_or(review_at, |at| at.min(review_at)) }
        });
        earliest([frame, others])
    }

    /// Returns true if the stream needs a timer for this time, because it has no earlier one.
    pub(super) fn advance_timer(&mut self, at: Instant) -> bool {
        let is_earlier = self.timer.is_none_or(|timer| at < timer);
        if is_earlier {
            self.timer = Some(at);
        }
        is_earlier
    }

    /// Sends the due frames of a prompt if nothing else is due, and returns the next deadline.
    /// After `None`, `pace` and the reviews must follow.
    pub(super) fn play_on(&mut self, context: &mut StreamContext) -> Option<Instant> {
        let Steady { side, others, until } = self.steady?;
        if until <= context.now || !context.source(side)?.is_own_only() {
            return None;
        }
        let End { outlet, processing, .. } = &mut self.ends[slot(side)];
        outlet.send_sound(context, side, processing, &self.taps);
        if !outlet.is_steady() {
            return None;
        }
        context.publish_source(side);
        earliest([outlet.player_deadline(), others])
    }

    /// Whether the prompt of a side waits for its endpoint to receive.
    pub(super) fn is_suspended(&self, side: Side) -> bool {
        self.ends[slot(side)].outlet.is_suspended()
    }

    /// Sets the processing of a side. `taken` says that another node had the call before.
    pub(super) fn set(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        processing: Processing,
        taken: bool,
    ) {
        let former = std::mem::replace(&mut self.ends[slot(side)].processing, processing);
        // Set the gateway even if the processing is unchanged, as it is when a dormant session is
        // adopted.
        let [a, b] = &self.ends;
        self.gateway.set(context, [&a.processing, &b.processing]);
        let end = &mut self.ends[slot(side)];
        if former == end.processing {
            return;
        }
        if taken {
            end.inlet.taken_at.get_or_insert(context.now);
        }
        end.outlet.configure(context, side, &end.processing);
        let speaks_as = end.processing.mixing.as_ref().and_then(|mixing| mixing.speaks_as);
        end.voice = speaks_as.map(|id| context.services.voices.voice(id));
        if end.processing.rtcp == OwnRtcp::Never {
            end.reporter = None;
        } else if end.reporter.is_none() {
            end.reporter = Some(Box::new(Reporter::new(context.now, end.outlet.seed)));
        }
        let collects = end.processing.dtmf_use == DtmfUse::Collect;
        match &mut end.screen {
            Some(screen) => screen.set_collecting(context.now, collects),
            None => end.screen = collects.then(|| Box::new(Screen::new(context.now))),
        }
        if former.play != end.processing.play {
            end.outlet.play(context, side, &end.processing);
        }
        end.outlet.expect(&end.processing);
        let is_restored = taken && former == Processing::default();
        for side in Side::BOTH {
            self.set_inlet(context, side, is_restored);
        }
        let [a, b] = &self.ends;
        self.taps.set(context, [&a.processing, &b.processing]);
        let was_fax = self.is_fax();
        self.lasting = if Side::BOTH.into_iter().any(|side| self.has_t38(side)) {
            Some(UserspaceReason::Fax)
        } else if self.ends.iter().any(|end| end.inlet.transcodes()) {
            Some(UserspaceReason::Transcode)
        } else if self.ends.iter().any(|end| end.inlet.watches_dtmf()) {
            Some(UserspaceReason::Dtmf)
        } else {
            None
        };
        // The gateway takes the audio of a fax, which the sources must not miss afterwards.
        if self.is_fax() && !was_fax {
            Side::BOTH.into_iter().for_each(|side| context.take_source(side));
        }
    }

    /// Applies the processing of both sides to the packets of one. `is_restored` says that it only
    /// continues that of another node.
    fn set_inlet(&mut self, context: &mut StreamContext, side: Side, is_restored: bool) {
        let (from, to) = self.pair(side);
        let pieces = from.inlet.flush_if_changed(context, side, (&from.processing, &to.processing));
        self.deliver(context, side, pieces);
        let (from, to) = self.pair(side);
        // A DTMF digit that is down would never go up in a new reader.
        if let Some(released) = from.inlet.release_if_changed(&from.processing, &to.processing) {
            self.key(context, side, released);
        }
        let (from, to) = self.pair(side);
        let lane = from.inlet.renumbering_lane();
        from.inlet.set(&from.processing, &to.processing);
        // Another lane may have another clock, and make more or fewer packets.
        if from.inlet.renumbering_lane() == lane {
            return;
        }
        // The transcoding ends side by side, and must not take back a source that was released.
        if lane.is_some() && is_unreadable(&to.processing) {
            return;
        }
        if !is_restored {
            context.take_source(side.other());
        } else if let Some(source) = context.source(side.other()) {
            source.claim();
        }
    }

    /// The stream ends: its prompts stop, and its files are finished.
    pub(super) fn end(&mut self, context: &mut StreamContext) {
        for side in Side::BOTH {
            self.ends[slot(side)].outlet.finish(context, side);
        }
        for side in Side::BOTH {
            self.set(context, side, Processing::default(), false);
        }
    }

    /// Decides again whether the stream needs userspace. Call it after anything has happened.
    pub(super) fn review(&mut self, kernel_copies: bool) {
        let outlets = self.ends.iter().find_map(|end| end.outlet.userspace_reason());
        let tapped = self.taps.has_copies() || (self.taps.has_file() && !kernel_copies);
        let screens =
            self.ends.iter().any(|end| end.screen.is_some()).then_some(UserspaceReason::Dtmf);
        let reports = self.ends.iter().any(|end| end.processing.rtcp == OwnRtcp::Always);
        let others =
            tapped.then_some(UserspaceReason::Tap).or(reports.then_some(UserspaceReason::Rtcp));
        let voices =
            self.ends.iter().any(|end| end.voice.is_some()).then_some(UserspaceReason::Mix);
        self.userspace_reason = self.lasting.or(outlets).or(voices).or(screens).or(others);
    }

    /// Loads the lanes into the processor's caches. Each packet checks the deadlines of both.
    pub(super) fn prefetch_lanes(&self) {
        self.ends.iter().filter_map(|end| end.inlet.lane()).for_each(prefetch);
    }

    /// Loads the transcoder for the packets of a side, unless a worker runs it.
    pub(super) fn prefetch_transcoder(&self, side: Side) {
        self.ends[slot(side)].inlet.lane().into_iter().for_each(Lane::prefetch_transcoder);
    }

    /// Takes a decrypted packet from the endpoint of a side.
    pub(super) fn packet(&mut self, context: &mut StreamContext, side: Side, packet: &[u8]) {
        if !context.sends(side) {
            return context.refuse(side, DropReason::Direction);
        }
        let End { processing, screen, .. } = &mut self.ends[slot(side)];
        if processing.t38.is_some() {
            return self.gateway.packet(context, side, &[], packet);
        }
        match (Header::split(packet), screen) {
            (None, _) => context.refuse(side, DropReason::Garbage),
            (Some((header, _)), Some(screen)) => {
                screen.push(context.now, processing, header, packet)
            }
            (Some(_), None) => self.pass(context, side, packet),
        }
    }

    /// Takes the results of a side's screen.
    fn pace_screen(&mut self, context: &mut StreamContext, side: Side) {
        loop {
            let End { processing, screen, inlet, .. } = &mut self.ends[slot(side)];
            match screen.as_mut().and_then(|screen| screen.poll(context.now, processing)) {
                Some(Screened::Packet(packet)) => self.pass(context, side, &packet),
                Some(Screened::Secret(header)) => {
                    let pieces = inlet.leave_out(context, side, header);
                    self.deliver(context, side, pieces);
                }
                Some(Screened::Digit(digit)) => {
                    count_digit(context, side, processing);
                    context.report(|session, stream| Event::Digit { session, stream, side, digit });
                }
                None => {
                    screen.take_if(|screen| screen.is_over(context.now));
                    return;
                }
            }
        }
    }

    /// Takes an RTP packet that the other side and recordings may get.
    fn pass(&mut self, context: &mut StreamContext, side: Side, packet: &[u8]) {
        let Some((header, payload)) = Header::split(packet) else { return };
        let processing = &self.ends[slot(side)].processing;
        let event = inlet::event_format(processing, header.payload_type);
        self.taps.packet(context, side, processing, packet, event.is_some());
        if self.is_fax() {
            return self.gateway.packet(context, side, &processing.formats, packet);
        }
        let (from, to) = self.pair(side);
        let codec = rtp::codec_of(&from.processing.formats, header.payload_type);
        let is_noise = from.processing.comfort_noise == Some(header.payload_type);
        to.outlet.hear(context, side.other(), codec, if is_noise { &[] } else { payload });
        if let Some(voice) = &from.voice
            && event.is_none()
            && let Some(codec) = codec.or_else(|| converted_codec(&from.processing, header))
        {
            voice.speak(codec, header, payload);
        }
        if let Some(highest) = codec.and_then(|codec| mode_request(codec, payload)) {
            to.inlet.request_mode(highest);
        }
        let pieces = match event {
            Some(format) => from.inlet.event(context, side, format, packet),
            None => from.inlet.audio(context, side, &from.processing, packet),
        };
        self.deliver(context, side, pieces);
    }

    /// Handles a worker's result for a packet.
    pub(super) fn done(&mut self, context: &mut StreamContext, done: Done) {
        let Some(done) = self.taps.done(context, done) else { return };
        let side = done.side_id.side;
        // The transcoding or the mix may have changed meanwhile.
        let End { inlet, outlet, .. } = &self.ends[slot(side)];
        if inlet.has_lane(done.lane) || outlet.has_mix(done.lane) {
            self.deliver(context, side, done.pieces);
        }
    }

    /// Handles an output of the fax gateway.
    pub(super) fn fax(&mut self, context: &mut StreamContext, made: media_fax::Output<'_>) {
        self.gateway.send(context, made);
    }

    /// Sends the packets of prompts and DTMF digits that are due, and ends digits whose end was
    /// lost.
    pub(super) fn pace(&mut self, context: &mut StreamContext) {
        for side in Side::BOTH {
            self.pace_screen(context, side);
            let pieces = self.ends[slot(side)].inlet.release(context, side);
            self.deliver(context, side, pieces);
            if let Some(key) = self.ends[slot(side)].inlet.expire(context.now) {
                self.key(context, side, key);
            }
        }
        for (side, end) in Side::BOTH.into_iter().zip(&mut self.ends) {
            end.outlet.pace(context, side, &end.processing, &self.taps);
            if let Some(reporter) = &mut end.reporter {
                reporter.pace(context, side, end.processing.rtcp);
            }
        }
    }

    /// Writes a DTMF digit towards the endpoint of a side.
    pub(super) fn press(&mut self, context: &mut StreamContext, side: Side, digit: Digit) {
        self.ends[slot(side)].outlet.press(context, digit);
    }

    /// Whether an endpoint may get our own RTCP. That of the endpoints must then pass userspace.
    pub(super) fn has_reporter(&self) -> bool {
        self.ends.iter().any(|end| end.reporter.is_some())
    }

    /// Takes an RTCP packet from the endpoint of a side, which goes on to the other one.
    pub(super) fn note_rtcp(&mut self, now: Instant, side: Side, packet: &[u8]) {
        let (from, to) = self.pair(side);
        if let Some(reporter) = &mut from.reporter {
            reporter.hear(now, packet);
        }
        if let Some(reporter) = &mut to.reporter {
            reporter.yield_to_other(now);
        }
    }

    /// Adapts an RTCP packet from the endpoint of a side to the clock of the other side's codec.
    pub(super) fn scale_reports(&mut self, side: Side, packet: &mut [u8]) {
        self.ends[slot(side)].inlet.scale_reports(packet);
    }

    /// Delivers the result of a packet from `side` to the other side.
    fn deliver(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        pieces: impl IntoIterator<Item = Piece>,
    ) {
        // Audio that was queued before the switch to T.38 must not reach the UDPTL port.
        if self.has_t38(Side::A) || self.has_t38(Side::B) {
            return;
        }
        for piece in pieces {
            let (from, to) = self.pair(side);
            match piece {
                // The call of a third party has no other side. Its voice is heard all the same.
                Piece::Audio(packet) if from.voice.is_some() && !context.reaches(side.other()) => {
                    context.count_mixed(side, packet.len());
                }
                Piece::Mixed(frame) => {
                    self.ends[slot(side)].outlet.send_mixed(context, side, &frame, &self.taps);
                }
                Piece::Audio(packet) => {
                    from.inlet.accept();
                    to.outlet.relay(context, side, packet, false);
                }
                Piece::Event(packet) => to.outlet.relay(context, side, packet, true),
                Piece::Removed(header) => context.skip(side, header),
                Piece::Key(key) => self.key(context, side, key),
                Piece::Bad(codec) => from.inlet.reject(context, side, codec),
                Piece::Overtaken => context.refuse(side, DropReason::Late),
                Piece::Late => {
                    context.services.counts.worker_drops.add(1);
                    context.refuse(side, DropReason::Overload);
                }
            }
        }
    }

    /// A DTMF digit of the endpoint of `side` has gone down or up.
    fn key(&mut self, context: &mut StreamContext, side: Side, key: DtmfEvent) {
        let (from, to) = self.pair(side);
        let Some(rule) = from.inlet.note(key) else { return };
        if rule.rewrites && context.relays(side) {
            to.outlet.follow(context, key);
        }
        let DtmfEvent::Up(digit) = key else { return };
        count_digit(context, side, &from.processing);
        if rule.reports {
            context.report(|session, stream| Event::Digit { session, stream, side, digit });
        }
    }

    /// The [`End`] of a side, and that of the other side.
    fn pair(&mut self, side: Side) -> (&mut End, &mut End) {
        let [a, b] = &mut self.ends;
        match side {
            Side::A => (a, b),
            Side::B => (b, a),
        }
    }
}

/// The codec of a packet that the endpoint may send, although it has not agreed to receive it.
fn converted_codec(processing: &Processing, header: Header) -> Option<AudioCodec> {
    let mut formats = processing.convert.iter().map(|transcoding| transcoding.from);
    formats.find(|format| format.payload_type == header.payload_type).map(|format| format.codec)
}

fn earliest<const N: usize>(deadlines: [Option<Instant>; N]) -> Option<Instant> {
    deadlines.into_iter().flatten().min()
}

/// Counts a digit that was read from the media. `packet.rs` has reported it already if it is an event.
fn count_digit(context: &mut StreamContext, side: Side, processing: &Processing) {
    context.services.counts.digits.add(1);
    if processing.dtmf_form == DtmfForm::Inband {
        context.report(|session, _| Event::DtmfSeen { session, side });
    }
}
