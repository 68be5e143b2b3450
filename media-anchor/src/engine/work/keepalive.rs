//! RTP keepalive (RFC 6263), for peers that end a call in which they get no RTP.
//!
//! The packet is silence in the endpoint's codec. Unlike an empty packet or an unknown payload type,
//! every receiver counts it as media.

use std::borrow::Cow;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use media_dsp::{Header, Sound, silent_byte};
use media_types::{AudioFormat, Processing, Side, StreamKind};

use super::context::StreamContext;

/// The first frames of an encoder that adapts are not yet silent for a decoder in another state.
const SETTLED_MS: u64 = 200;

static SILENCE: LazyLock<Option<Sound>> = LazyLock::new(|| Sound::from_tones("0/400").ok());

#[derive(Clone, Copy)]
pub(super) struct Keepalive {
    every: Duration,
    due: Instant,
}

impl Keepalive {
    pub(super) fn new(now: Instant, every: Duration) -> Keepalive {
        Keepalive { every, due: now + every }
    }

    pub(super) fn every(self) -> Duration {
        self.every
    }

    pub(super) fn deadline(self) -> Instant {
        self.due
    }

    /// Sends a packet to the endpoint of a side if it has got none for too long.
    pub(super) fn pace(&mut self, context: &mut StreamContext, side: Side, to: &Processing) {
        let now = context.now;
        if now < self.due {
            return;
        }
        match context.source(side).and_then(|source| source.sent_at()) {
            Some(sent_at) if now < sent_at + self.every => self.due = sent_at + self.every,
            Some(_) | None => {
                self.due = now + self.every;
                send_silence(context, side, to);
            }
        }
    }
}

fn send_silence(context: &mut StreamContext, side: Side, to: &Processing) -> Option<()> {
    if to.t38.is_some() || context.stream()?.kind != StreamKind::Audio {
        return None;
    }
    let &AudioFormat { payload_type, codec } = to.formats.first()?;
    let (now, packet_ms) = (context.now, to.own_packet_ms());
    let ticks = codec.clock_hz() / 1_000 * u32::from(packet_ms);
    let payload = match silent_byte(codec) {
        Some(byte) => Cow::Owned(vec![byte; ticks as usize]),
        None => SILENCE.as_ref()?.packet(codec, SETTLED_MS, packet_ms, false)?,
    };
    let timestamp = context.source(side)?.timestamp(now);
    let header = Header { marker: true, payload_type, timestamp, ..Header::default() };
    context.write(side, (now, ticks), header, &payload).then_some(())
}
