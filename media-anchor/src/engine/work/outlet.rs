//! The media to one endpoint: the packets of the other side, prompts and DTMF digits.
//!
//! All of them leave in one RTP source (`engine/source/`). A digit takes the place of a prompt, and
//! both take that of the other side's audio, or of the mix that contains it.

use std::time::Instant;

use media_dsp::{DtmfEvent, DtmfPacket, Header};
use media_types::{AudioCodec, AudioFormat, Digit, Processing, Side};

use super::context::StreamContext;
use super::dtmf::{DtmfFormat, DtmfSender};
use super::keepalive::Keepalive;
use super::mix::{Mix, MixPlan, MixedFrame, RECORDED_AS};
use super::player::{Frame, Player};
use super::taps::Taps;
use crate::events::Event;
use crate::offload::UserspaceReason;
use crate::stats::DropReason;

pub(super) struct Outlet {
    /// Random bits for the source, if it begins with our own packet.
    pub(super) seed: u64,
    player: Option<Box<Player>>,
    mix: Option<Box<Mix>>,
    /// The number of mixes so far.
    mixes: u32,
    key_format: Option<DtmfFormat>,
    keys: Option<Box<DtmfSender>>,
    keepalive: Option<Keepalive>,
    delay: Delay,
}

/// The reason why our own packets cannot be numbered yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delay {
    None,
    /// The kernel returns its last packet with the flow.
    Kernel,
    /// A packet of the other side may show the numbers until then.
    Until(Instant),
}

impl Outlet {
    pub(super) fn new(seed: u64) -> Outlet {
        Outlet {
            seed,
            player: None,
            mix: None,
            mixes: 0,
            key_format: None,
            keys: None,
            keepalive: None,
            delay: Delay::None,
        }
    }

    /// The reason why the packets to the endpoint need userspace.
    pub(super) fn userspace_reason(&self) -> Option<UserspaceReason> {
        if self.mix.is_some() {
            return Some(UserspaceReason::Mix);
        }
        if self.player.is_some() {
            return Some(UserspaceReason::Play);
        }
        if self.keys.as_ref().is_some_and(|keys| !keys.is_idle()) {
            return Some(UserspaceReason::Dtmf);
        }
        self.keepalive.map(|_| UserspaceReason::Keepalive)
    }

    /// The next time for anything but the player.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.delay {
            Delay::None => {
                let keys = self.keys.as_ref().and_then(|keys| keys.deadline());
                let mix = self.mix.as_ref().map(|mix| mix.deadline());
                keys.into_iter().chain(mix).chain(self.keepalive.map(Keepalive::deadline)).min()
            }
            Delay::Kernel => None,
            Delay::Until(at) => Some(at),
        }
    }

    pub(super) fn player_deadline(&self) -> Option<Instant> {
        match self.delay {
            Delay::None => self.player.as_ref()?.deadline(),
            Delay::Kernel | Delay::Until(_) => None,
        }
    }

    /// Whether the previous frame of a prompt was sent, and no digit waits.
    pub(super) fn is_steady(&self) -> bool {
        self.delay == Delay::None
            && self.player.as_ref().is_some_and(|player| player.continues.is_some())
            && self.keys.as_ref().is_none_or(|keys| keys.is_idle())
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.player.as_ref().is_some_and(|player| player.is_suspended())
    }

    /// Gives the source the clock of the endpoint's codec, and begins or ends its keepalives and its mix.
    pub(super) fn configure(&mut self, context: &mut StreamContext, side: Side, to: &Processing) {
        let plan = MixPlan::of(to);
        if self.mix.as_ref().map(|mix| &mix.plan) != plan.as_ref() {
            self.mixes = self.mixes.wrapping_add(1);
            self.mix = plan.map(|plan| Box::new(Mix::new(context, plan, self.mixes)));
        }
        if self.keepalive.map(Keepalive::every) != to.keepalive {
            self.keepalive = to.keepalive.map(|every| Keepalive::new(context.now, every));
        }
        if let Some(source) = context.source(side) {
            source.configure(to.formats.first().map(|format| format.codec.clock_hz()), self.seed);
        }
    }

    /// Sets the form in which the endpoint expects DTMF. If the form changes, pending digits are
    /// dropped.
    pub(super) fn expect(&mut self, processing: &Processing) {
        let format = DtmfFormat::of(processing);
        if std::mem::replace(&mut self.key_format, format) != format {
            self.keys = None;
        }
    }

    /// Begins the prompt of `processing`, in place of any other.
    pub(super) fn play(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        processing: &Processing,
    ) {
        self.stop(context);
        let Some(play) = processing.play.clone() else { return };
        let Some(sound) = context.services.sound(&play.sound) else {
            return played(context, side, play.began_ms);
        };
        let unix_ms = context.clock.unix_ms_at(context.now);
        self.player = Some(Box::new(Player::new(context.now, unix_ms, play, sound)));
        context.services.counts.players.add(1);
    }

    fn stop(&mut self, context: &mut StreamContext) -> Option<Box<Player>> {
        let player = self.player.take()?;
        context.services.counts.players.subtract(1);
        Some(player)
    }

    /// Notifies the player of a packet from the other side, which may end the prompt. The payload
    /// of comfort noise is omitted.
    pub(super) fn hear(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        codec: Option<AudioCodec>,
        payload: &[u8],
    ) {
        if self.player.as_mut().is_some_and(|player| !player.hear(context.now, codec, payload))
            && let Some(player) = self.stop(context)
        {
            played(context, side, player.play.began_ms);
        }
    }

    /// Sends a packet from the endpoint of `from`, unless a prompt or a DTMF digit takes its place.
    /// Its own DTMF passes beside a prompt.
    pub(super) fn relay(
        &mut self,
        context: &mut StreamContext,
        from: Side,
        mut packet: Vec<u8>,
        is_event: bool,
    ) {
        if !context.relays(from) {
            return context.refuse(from, DropReason::Direction);
        }
        let Some((header, _)) = Header::split(&packet) else { return };
        let now = context.now;
        let Some(source) = context.source(from.other()) else { return };
        if self.is_keying() || (self.is_playing(now) && !is_event) {
            return source.skip(now, header);
        }
        if !is_event && let Some(mix) = &mut self.mix {
            source.skip(now, header);
            context.count_mixed(from, packet.len());
            return mix.add_relayed(packet);
        }
        if let Some(sent) = source.relay(now, header, is_event) {
            sent.write_to(&mut packet);
            context.relay(from, packet);
        }
    }

    pub(super) fn has_mix(&self, number: u32) -> bool {
        self.mix.as_ref().is_some_and(|mix| mix.number == number)
    }

    /// Sends a frame of the mix, unless a prompt or a DTMF digit takes its place.
    pub(super) fn send_mixed(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        frame: &MixedFrame,
        taps: &Taps,
    ) {
        if let Some(voices) = &frame.recorded {
            taps.played(context, side, RECORDED_AS, voices, frame.due);
        }
        let is_replaced = self.is_keying() || self.is_playing(context.now);
        if !is_replaced && let Some(mix) = &mut self.mix {
            mix.send(context, side, frame);
        }
    }

    fn is_playing(&self, now: Instant) -> bool {
        self.player.as_ref().is_some_and(|player| player.is_audible(now))
    }

    fn is_keying(&self) -> bool {
        self.keys.as_ref().is_some_and(|keys| keys.writer.is_busy())
    }

    /// Queues a whole DTMF digit.
    pub(super) fn press(&mut self, context: &mut StreamContext, digit: Digit) {
        if !self.keys().is_some_and(|keys| keys.push(context.now, digit)) {
            context.services.counts.digits_dropped.add(1);
        }
    }

    /// Writes a DTMF digit while the other endpoint holds it.
    pub(super) fn follow(&mut self, context: &mut StreamContext, key: DtmfEvent) {
        let now = context.now;
        let taken = self.keys().is_some_and(|keys| keys.writer.follow(now, key));
        if !taken && matches!(key, DtmfEvent::Down(_)) {
            context.services.counts.digits_dropped.add(1);
        }
    }

    fn keys(&mut self) -> Option<&mut DtmfSender> {
        let format = self.key_format?;
        Some(self.keys.get_or_insert_with(|| Box::new(DtmfSender::new(format))))
    }

    /// Sends what is due.
    pub(super) fn pace(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        processing: &Processing,
        taps: &Taps,
    ) {
        let now = context.now;
        let delay = std::mem::replace(&mut self.delay, Delay::None);
        let Some(source) = context.source(side) else { return };
        if self.userspace_reason().is_none() {
            return;
        }
        source.take_over(now);
        if !source.is_known(now) {
            self.delay = source.known_at().map_or(Delay::Kernel, Delay::Until);
            return;
        }
        let has_begun = source.ssrc().is_some();
        if let Some(player) = self.player.as_mut().filter(|_| delay != Delay::None) {
            player.postpone(now);
        }
        self.release_digits(context, has_begun);
        self.send_digits(context, side, now);
        self.send_sound(context, side, processing, taps);
        if let Some(mix) = &mut self.mix {
            mix.pace(context, side, processing);
        }
        if let Some(keepalive) = &mut self.keepalive {
            keepalive.pace(context, side, processing);
        }
    }

    /// Passes the waiting DTMF digits to the writer when their source has begun.
    fn release_digits(&mut self, context: &mut StreamContext, has_begun: bool) {
        let now = context.now;
        let knows_source = has_begun || self.is_playing(now);
        let Some(keys) = &mut self.keys else { return };
        for digit in keys.release(now, knows_source) {
            if !keys.writer.press(now, digit) {
                context.services.counts.digits_dropped.add(1);
            }
        }
    }

    /// Sends the packets of digits that are due at this time.
    fn send_digits(&mut self, context: &mut StreamContext, side: Side, at: Instant) {
        let Some(keys) = &mut self.keys else { return };
        while let Some(next) = context.source(side).map(|source| source.timestamp(at))
            && let Some(packet) = keys.writer.poll(at, next)
        {
            let DtmfPacket { marker, payload_type, timestamp, ticks, payload } = packet;
            let header = Header { marker, payload_type, timestamp, ..Header::default() };
            context.write(side, (at, ticks), header, payload);
        }
    }

    /// The stream ends. Sends the ends of its unfinished events at once, because a receiver reports
    /// a digit only then.
    pub(super) fn finish(&mut self, context: &mut StreamContext, side: Side) {
        let now = context.now;
        if !context.source(side).is_some_and(|source| source.is_known(now)) {
            return;
        }
        self.release_digits(context, true);
        if !self.keys.as_mut().is_some_and(|keys| keys.writer.hurry()) {
            return;
        }
        while let Some(at) = self.keys.as_ref().and_then(|keys| keys.writer.deadline()) {
            self.send_digits(context, side, at.max(now));
        }
    }

    /// Sends the frames of the prompt that are due.
    pub(super) fn send_sound(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        processing: &Processing,
        taps: &Taps,
    ) {
        let is_keying = self.is_keying();
        let Some(player) = &mut self.player else { return };
        let packet_ms = processing.own_packet_ms();
        // Without a format, the prompt ends as if it were over.
        while let Some(&AudioFormat { payload_type, codec }) = processing.formats.first() {
            let frame = if context.reaches(side) {
                player.poll(context.now, codec, packet_ms)
            } else {
                player.suspend(context.now, packet_ms)
            };
            player.continues = match frame {
                None => return,
                Some(Frame::End) => break,
                Some(Frame::Audio { due, continues, payload }) if !is_keying => {
                    let Some(source) = context.source(side) else { return };
                    let timestamp = continues.unwrap_or_else(|| source.timestamp(due));
                    let marker = continues.is_none();
                    let header = Header { marker, payload_type, timestamp, ..Header::default() };
                    let ticks = codec.clock_hz() / 1_000 * u32::from(packet_ms);
                    let is_sent = context.write(side, (due, ticks), header, &payload);
                    if is_sent {
                        taps.played(context, side, codec, &payload, due);
                    }
                    is_sent.then_some(timestamp.wrapping_add(ticks))
                }
                Some(Frame::Audio { .. } | Frame::Yielded) => None,
            };
            if player.deadline().is_some_and(|due| context.now < due) {
                return;
            }
        }
        played(context, side, player.play.began_ms);
        self.stop(context);
    }
}

fn played(context: &mut StreamContext, side: Side, began_ms: u64) {
    context.report(|session, stream| Event::Played { session, stream, side, began_ms });
}
