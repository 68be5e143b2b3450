//! The media to one endpoint: the packets of the other side, prompts and DTMF digits.
//!
//! A prompt is an RTP source of its own. So the other side's packets keep their numbers, however
//! long it plays, and can return to the kernel afterwards. Digits are inserted into the source that
//! the endpoint hears, in place of its audio.

use std::time::{Duration, Instant};

use media_dsp::{DtmfEvent, DtmfWriter, Header};
use media_types::{AudioCodec, Digit, Processing, Side};

use super::context::StreamContext;
use super::dtmf::{DtmfFormat, DtmfSender};
use super::numbering::{Own, Relayed};
use super::player::{Frame, Player};
use super::taps::Taps;
use crate::events::Event;
use crate::offload::UserspaceReason;
use crate::rtp;
use crate::stats::DropReason;

/// If a DTMF digit had more packets than the audio that it replaced, audio is dropped for at most
/// this time after it, until sent and received sequence numbers agree again.
const EVEN_OUT: Duration = Duration::from_millis(200);

pub(super) struct Outlet {
    relayed: Option<Relayed>,
    own: Own,
    player: Option<Box<Player>>,
    key_format: Option<DtmfFormat>,
    keys: Option<Box<DtmfSender>>,
    /// The time at which the last packet of a DTMF digit was sent.
    digit_sent_at: Option<Instant>,
    /// The endpoint has heard something else since the last audio of the other side.
    interrupted: bool,
}

impl Outlet {
    pub(super) fn new(now: Instant, random: u64) -> Outlet {
        Outlet {
            relayed: None,
            own: Own::new(now, random),
            player: None,
            key_format: None,
            keys: None,
            digit_sent_at: None,
            interrupted: false,
        }
    }

    /// The reason why the packets to the endpoint need userspace.
    pub(super) fn userspace_reason(&self) -> Option<UserspaceReason> {
        if self.player.is_some() {
            return Some(UserspaceReason::Play);
        }
        let has_keys = self.keys.as_ref().is_some_and(|keys| !keys.is_idle());
        let is_ahead = self.relayed.as_ref().is_some_and(Relayed::is_ahead);
        (has_keys || is_ahead).then_some(UserspaceReason::Dtmf)
    }

    /// Our own source, for audio that takes the place of the other side's.
    pub(super) fn interrupt(&mut self) -> &mut Own {
        self.interrupted = true;
        &mut self.own
    }

    pub(super) fn was_interrupted(&self) -> bool {
        self.interrupted
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let keys = self.keys.as_ref().and_then(|keys| keys.deadline());
        keys.into_iter().chain(self.player.as_ref().map(|player| player.deadline())).min()
    }

    /// Sets the form in which the endpoint expects DTMF. If the form changes, pending digits are
    /// dropped.
    pub(super) fn expect(&mut self, processing: &Processing) {
        let format = DtmfFormat::of(processing);
        if std::mem::replace(&mut self.key_format, format) != format {
            self.keys = None;
        }
    }

    pub(super) fn reopen_gaps(&mut self) {
        self.relayed.iter_mut().for_each(Relayed::reopen_gaps);
    }

    pub(super) fn forget_source(&mut self) {
        self.relayed = None;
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
            && !player.play.repeat
        {
            played(context, side, player.play.began_ms);
        }
    }

    /// Sends a packet from the endpoint of `from`, unless a prompt or a DTMF digit takes its place.
    pub(super) fn relay(
        &mut self,
        context: &mut StreamContext,
        from: Side,
        mut packet: Vec<u8>,
        is_audio: bool,
        closes_gaps: bool,
    ) {
        if !context.relays(from) {
            return context.refuse(from, DropReason::Direction);
        }
        let Some((header, _)) = rtp::split(&packet) else { return };
        let now = context.now;
        let is_playing = self.is_playing(now);
        let is_keying = self.is_keying();
        let follows_digit = self.digit_sent_at.is_some_and(|at| now < at + EVEN_OUT);
        let source = self.source(now, header);
        if is_audio {
            source.note_audio(now, header.timestamp);
        }
        let evens_out = is_audio && follows_digit && !closes_gaps && source.is_ahead();
        if is_playing || is_keying || evens_out {
            return source.remove(header.sequence, closes_gaps && !is_playing);
        }
        let Some(sequence) = source.forward(header.sequence) else { return };
        // RFC 3551 §4.1: the marker bit lets the receiver adjust its jitter buffer.
        let resumes = is_audio && std::mem::take(&mut self.interrupted);
        rtp::set_header(
            &mut packet,
            Header { sequence, marker: header.marker || resumes, ..header },
        );
        context.relay(from, packet);
    }

    /// A packet of the other side is left out.
    pub(super) fn remove(&mut self, now: Instant, header: Header, closes_gap: bool) {
        self.source(now, header).remove(header.sequence, closes_gap);
    }

    fn source(&mut self, now: Instant, header: Header) -> &mut Relayed {
        self.relayed.take_if(|source| source.ssrc != header.ssrc);
        self.relayed.get_or_insert_with(|| Relayed::new(now, header))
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
        let taken = self.writer(now).is_some_and(|writer| writer.follow(now, key));
        if !taken && matches!(key, DtmfEvent::Down(_)) {
            context.services.counts.digits_dropped.add(1);
        }
    }

    fn keys(&mut self) -> Option<&mut DtmfSender> {
        let format = self.key_format?;
        Some(self.keys.get_or_insert_with(|| Box::new(DtmfSender::new(format))))
    }

    /// The writer for a new DTMF digit. Digits in a row stay in one source.
    fn writer(&mut self, now: Instant) -> Option<&mut DtmfWriter> {
        let uses_own_source = self.relayed.is_none() || self.is_playing(now);
        let keys = self.keys()?;
        if !keys.writer.is_busy() {
            keys.uses_own_source = uses_own_source;
        }
        Some(&mut keys.writer)
    }

    /// Sends what is due.
    pub(super) fn pace(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        processing: &Processing,
        taps: &Taps,
    ) {
        self.release_digits(context);
        self.send_digits(context, side, processing);
        self.send_sound(context, side, processing, taps);
    }

    /// Passes the waiting DTMF digits to the writer when their source is known.
    fn release_digits(&mut self, context: &mut StreamContext) {
        let now = context.now;
        let knows_source = self.relayed.is_some() || self.is_playing(now);
        let Some(keys) = &mut self.keys else { return };
        for digit in keys.release(now, knows_source) {
            if !self.writer(now).is_some_and(|writer| writer.press(now, digit)) {
                context.services.counts.digits_dropped.add(1);
            }
        }
    }

    fn send_digits(&mut self, context: &mut StreamContext, side: Side, processing: &Processing) {
        let (Some(keys), Some(format)) = (&mut self.keys, self.key_format) else { return };
        let now = context.now;
        let audio = processing.formats.first();
        let clock_hz = audio.map_or(format.clock_hz(), |audio| audio.codec.clock_hz());
        let mut relayed = if keys.uses_own_source { None } else { self.relayed.as_mut() };
        let timestamp = match &relayed {
            Some(source) => source.timestamp(now, clock_hz),
            None => self.own.timestamp(now, clock_hz),
        };
        while let Some(packet) = keys.writer.poll(now, timestamp) {
            let (ssrc, sequence) = match &mut relayed {
                Some(source) => (source.ssrc, source.insert()),
                None => (self.own.ssrc, self.own.next_sequence()),
            };
            let header = Header {
                marker: packet.marker,
                payload_type: packet.payload_type,
                sequence,
                timestamp: packet.timestamp,
                ssrc,
            };
            context.send(context.index, side, rtp::build(header, packet.payload));
            self.digit_sent_at = Some(now);
            self.interrupted = true;
        }
    }

    fn send_sound(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        processing: &Processing,
        taps: &Taps,
    ) {
        let is_keying = self.is_keying();
        let Some(player) = &mut self.player else { return };
        // Without a format, the prompt ends as if it were over.
        while let Some(format) = processing.formats.first() {
            let marker = !player.continues;
            player.continues =
                match player.poll(context.now, format.codec, processing.own_packet_ms()) {
                    None => return,
                    Some(Frame::End) => break,
                    Some(Frame::Audio { due, payload }) if !is_keying => {
                        let header = Header {
                            marker,
                            payload_type: format.payload_type,
                            sequence: self.own.next_sequence(),
                            timestamp: self.own.timestamp(due, format.codec.clock_hz()),
                            ssrc: self.own.ssrc,
                        };
                        self.interrupted = true;
                        let is_sent =
                            context.send(context.index, side, rtp::build(header, &payload));
                        if is_sent {
                            taps.played(context, side, format.codec, &payload, due);
                        }
                        is_sent
                    }
                    Some(Frame::Audio { .. } | Frame::Yielded) => false,
                };
        }
        played(context, side, player.play.began_ms);
        self.stop(context);
    }
}

fn played(context: &mut StreamContext, side: Side, began_ms: u64) {
    context.report(|session, stream| Event::Played { session, stream, side, began_ms });
}
