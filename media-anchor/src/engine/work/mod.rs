//! Audio processing: transcoding, DTMF, playback and recording.
//!
//! ```text
//!             inlet of the sender                     outlet of the receiver
//! packet ─▶ taps ─▶ DTMF ─▶ lane (here or a worker) ─▶ numbering ─▶ encrypt, send
//!             └ file, recorders                           ▲ player, DTMF writer
//! ```
//!
//! - `inlet.rs`, `lane.rs`: the processing of an endpoint's packets
//! - `outlet.rs`, `numbering.rs`, `player.rs`, `dtmf.rs`: the media to an endpoint
//! - `taps.rs`, `copy.rs`: files and copies for recorders
//! - `gateway.rs`: T.38 on one side, G.711 on the other
//! - `context.rs`: the session and the engine's outputs, as all of these see them

mod context;
mod copy;
mod dtmf;
mod gateway;
mod inlet;
mod lane;
mod numbering;
mod outlet;
mod player;
mod taps;

use std::time::Instant;

use media_dsp::DtmfEvent;
use media_types::{AudioFormat, Digit, Processing, Side};

use crate::events::Event;
use crate::ids::slot;
use crate::offload::UserspaceReason;
use crate::rtp;
use crate::stats::DropReason;
pub(super) use context::StreamContext;
use gateway::Gateway;
pub(crate) use gateway::{FaxOrder, FaxStep};
use inlet::Inlet;
use lane::Piece;
pub(crate) use lane::{Done, Job};
use outlet::Outlet;
use taps::Taps;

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
}

/// The processing of one side.
struct End {
    processing: Processing,
    inlet: Inlet,
    outlet: Outlet,
}

impl Work {
    pub(super) fn new(now: Instant, seed: [u64; 2]) -> Work {
        let end = |seed| End {
            processing: Processing::default(),
            inlet: Inlet::default(),
            outlet: Outlet::new(now, seed),
        };
        Work {
            ends: seed.map(end),
            taps: Taps::default(),
            gateway: Gateway::default(),
            lasting: None,
            userspace_reason: None,
            timer: None,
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
        let owes_marker = self.ends.iter().any(|end| end.outlet.was_interrupted());
        self.userspace_reason.is_some() || self.taps.has_file() || owes_marker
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

    /// The time at which `pace` must be called next.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let deadlines = self.ends.iter().flat_map(|e| [e.inlet.deadline(), e.outlet.deadline()]);
        deadlines.flatten().min()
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
        if former.play != end.processing.play {
            end.outlet.play(context, side, &end.processing);
        }
        end.outlet.expect(&end.processing);
        for side in Side::BOTH {
            let (from, to) = self.pair(side);
            // A DTMF digit that is down would never go up in a new reader.
            if let Some(released) = from.inlet.release_if_changed(&from.processing, &to.processing)
            {
                self.key(context, side, released);
            }
            let (from, to) = self.pair(side);
            from.inlet.set(&from.processing, &to.processing);
        }
        let [a, b] = &self.ends;
        self.taps.set(context, [&a.processing, &b.processing]);
        self.lasting = if Side::BOTH.into_iter().any(|side| self.has_t38(side)) {
            Some(UserspaceReason::Fax)
        } else if self.ends.iter().any(|end| end.inlet.transcodes()) {
            Some(UserspaceReason::Transcode)
        } else if self.ends.iter().any(|end| end.inlet.watches_dtmf()) {
            Some(UserspaceReason::Dtmf)
        } else {
            None
        };
        if self.lasting.is_none() {
            self.ends.iter_mut().for_each(|end| end.outlet.reopen_gaps());
        }
    }

    /// The stream ends: its prompts stop, and its files are finished.
    pub(super) fn end(&mut self, context: &mut StreamContext) {
        for side in Side::BOTH {
            self.set(context, side, Processing::default(), false);
        }
    }

    /// Decides again whether the stream needs userspace. Call it after anything has happened.
    pub(super) fn review(&mut self, kernel_copies: bool) {
        let outlets = self.ends.iter().find_map(|end| end.outlet.userspace_reason());
        let tapped = self.taps.has_copies() || (self.taps.has_file() && !kernel_copies);
        let inlets =
            self.ends.iter().any(|end| end.inlet.awaits_rest()).then_some(UserspaceReason::Dtmf);
        self.userspace_reason =
            self.lasting.or(outlets).or(inlets).or(tapped.then_some(UserspaceReason::Tap));
        if self.userspace_reason.is_none() {
            // The kernel may relay packets from now on, so the outlets lose track of their sources.
            self.ends.iter_mut().for_each(|end| end.outlet.forget_source());
        }
    }

    /// Takes a decrypted packet from the endpoint of a side.
    pub(super) fn packet(&mut self, context: &mut StreamContext, side: Side, packet: &[u8]) {
        if !context.sends(side) {
            return context.refuse(side, DropReason::Direction);
        }
        let processing = &self.ends[slot(side)].processing;
        if processing.t38.is_some() {
            return self.gateway.packet(context, side, &[], packet);
        }
        let Some((header, payload)) = rtp::split(packet) else {
            return context.refuse(side, DropReason::Garbage);
        };
        let event = inlet::event_format(processing, header.payload_type);
        self.taps.packet(context, side, processing, packet, event.is_some());
        if self.is_fax() {
            return self.gateway.packet(context, side, &processing.formats, packet);
        }
        let (from, to) = self.pair(side);
        let codec = rtp::codec_of(&from.processing.formats, header.payload_type);
        let is_noise = from.processing.comfort_noise == Some(header.payload_type);
        to.outlet.hear(context, side.other(), codec, if is_noise { &[] } else { payload });
        let pieces = match event {
            Some(format) => from.inlet.event(context, side, format, packet),
            None => from.inlet.audio(context, side, &from.processing, packet),
        };
        self.deliver(context, side, pieces);
    }

    /// Handles a worker's result for a packet.
    pub(super) fn done(&mut self, context: &mut StreamContext, done: Done) {
        let Some(done) = self.taps.done(context, done) else { return };
        let side = done.place.side;
        // The transcoding may have changed meanwhile.
        if self.ends[slot(side)].inlet.has_lane(done.lane) && !self.is_fax() {
            self.deliver(context, side, done.pieces);
        }
    }

    /// Handles an output of the fax gateway.
    pub(super) fn fax(&mut self, context: &mut StreamContext, made: media_fax::Output<'_>) {
        if let Some(side) = self.gateway.audio_side() {
            self.gateway.send(context, self.ends[slot(side)].outlet.interrupt(), made);
        }
    }

    /// Sends the packets of prompts and DTMF digits that are due, and ends digits whose end was
    /// lost.
    pub(super) fn pace(&mut self, context: &mut StreamContext) {
        for side in Side::BOTH {
            let pieces = self.ends[slot(side)].inlet.release(context, side);
            self.deliver(context, side, pieces);
            if let Some(key) = self.ends[slot(side)].inlet.expire(context.now) {
                self.key(context, side, key);
            }
        }
        for (side, end) in Side::BOTH.into_iter().zip(&mut self.ends) {
            end.outlet.pace(context, side, &end.processing, &self.taps);
        }
    }

    /// Writes a DTMF digit towards the endpoint of a side.
    pub(super) fn press(&mut self, context: &mut StreamContext, side: Side, digit: Digit) {
        self.ends[slot(side)].outlet.press(context, digit);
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
        // A stream that will return to the kernel must keep the sequence numbers of its packets.
        let closes_gaps = self.lasting.is_some();
        for piece in pieces {
            let (from, to) = self.pair(side);
            match piece {
                Piece::Audio(packet) => {
                    from.inlet.accept();
                    to.outlet.relay(context, side, packet, true, closes_gaps);
                }
                Piece::Event(packet) => to.outlet.relay(context, side, packet, false, closes_gaps),
                Piece::Removed(header) => to.outlet.remove(context.now, header, closes_gaps),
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
        context.services.counts.digits.add(1);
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
