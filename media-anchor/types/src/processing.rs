//! The processing of one endpoint's audio: transcoding, DTMF, playback and recording.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use crate::amr::{AmrBand, AmrFormat};
use crate::mixing::Mixing;
use crate::protection::EventFormat;
use crate::recording::Tap;

/// The processing of one side of an audio stream. `Default` changes no packet, and neither do
/// the fields before `convert`: they describe the endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Processing {
    /// The agreed formats that the SBC has a codec for. Prompts and tones go out in the first one.
    pub formats: SmallVec<AudioFormat, 2>,
    /// The format in which the endpoint takes telephone events (RFC 4733), if it has them.
    pub events: Option<EventFormat>,
    /// Further formats in which the endpoint may send telephone events: those in our SDP.
    pub events_sent: SmallVec<EventFormat, 2>,
    /// The payload type of comfort noise (RFC 3389), if the endpoint has it.
    pub comfort_noise: Option<u8>,
    /// The length of the packets that the endpoint asks for (`a=ptime`).
    pub packet_ms: Option<u16>,
    /// The longest packet that the endpoint accepts (`a=maxptime`).
    pub max_packet_ms: Option<u16>,
    /// The bits per second of Opus that is transcoded for the endpoint; `None` for the default.
    pub opus_bit_rate: Option<u32>,
    /// Opus that is transcoded for the endpoint has in-band FEC (RFC 7587 §3.3).
    pub opus_fec: bool,
    /// One transcoding for each payload type that the endpoint may send and the other side does not
    /// support.
    pub convert: SmallVec<Transcoding, 1>,
    /// The endpoint gets its packet time also in a codec that both sides have.
    pub repacketize: bool,
    /// The endpoint sends and takes a fax as T.38 over UDPTL at its RTP port, and the other side as
    /// G.711 in the first of its `formats`. The relay is the gateway between them.
    pub t38: Option<T38>,
    pub dtmf_form: DtmfForm,
    pub dtmf_use: DtmfUse,
    /// A prompt for the endpoint.
    pub play: Option<Play>,
    /// The endpoint gets a packet of silence whenever it has got no RTP for this long.
    pub keepalive: Option<Duration>,
    pub rtcp: OwnRtcp,
    /// The destinations for copies of the endpoint's audio.
    pub tap: Tap,
    /// Set while the call has a third party.
    pub mixing: Option<Box<Mixing>>,
}

impl Processing {
    /// The default of [`Processing::opus_bit_rate`].
    pub const OPUS_BIT_RATE: u32 = 24_000;

    /// The packet time that the endpoint asks for and accepts.
    pub fn packet_time(&self) -> PacketTime {
        let asked = PacketTime::new(self.packet_ms, self.max_packet_ms);
        let has_amr = self.formats.iter().any(|format| matches!(format.codec, AudioCodec::Amr(_)));
        if has_amr { asked.in_frames_of(AmrFormat::FRAME_MS) } else { asked }
    }

    /// The length of the packets that the SBC makes for the endpoint, such as announcements.
    pub fn own_packet_ms(&self) -> u16 {
        self.packet_time().own_ms()
    }
}

/// The times at which an endpoint gets RTCP of the relay's own, if the other side sends none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OwnRtcp {
    #[default]
    Never,
    /// Like `InUserspace`, but the reports end soon after the endpoint's last audio. So it still notices
    /// that the other side is gone.
    WithAudio,
    /// While the kernel relays no audio to the endpoint.
    InUserspace,
    /// The audio stays in userspace for that.
    Always,
}

/// The lengths of packets for an endpoint, in multiples of 10 ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PacketTime {
    wanted_ms: Option<u16>,
    max_ms: u16,
}

impl PacketTime {
    /// The longest packet: the limit of Opus (RFC 6716 §3.2.5).
    pub const MAX_MS: u16 = 120;
    const STEP_MS: u16 = 10;
    /// RFC 3551 §4.2.
    const DEFAULT_MS: u16 = 20;

    /// From the values of `a=ptime` and `a=maxptime`. A value of 0 counts as absent.
    pub fn new(ptime: Option<u16>, maxptime: Option<u16>) -> PacketTime {
        let whole = |ms: u16| ms.clamp(Self::STEP_MS, Self::MAX_MS) / Self::STEP_MS * Self::STEP_MS;
        let max_ms = maxptime.filter(|ms| *ms > 0).map_or(Self::MAX_MS, whole);
        PacketTime { wanted_ms: ptime.filter(|ms| *ms > 0).map(|ms| whole(ms).min(max_ms)), max_ms }
    }

    /// Rounds both lengths down to whole frames, but to one at least.
    fn in_frames_of(self, frame_ms: u16) -> PacketTime {
        let whole = |ms: u16| (ms / frame_ms).max(1) * frame_ms;
        PacketTime { wanted_ms: self.wanted_ms.map(whole), max_ms: whole(self.max_ms) }
    }

    /// The length that the endpoint asks for; at most [`PacketTime::max_ms`].
    pub fn wanted_ms(self) -> Option<u16> {
        self.wanted_ms
    }

    pub fn max_ms(self) -> u16 {
        self.max_ms
    }

    /// The length of packets that do not follow from received ones.
    pub fn own_ms(self) -> u16 {
        self.wanted_ms.unwrap_or(Self::DEFAULT_MS.min(self.max_ms))
    }
}

impl Default for PacketTime {
    fn default() -> PacketTime {
        PacketTime::new(None, None)
    }
}

/// The negotiated parameters of a fax stream (ITU-T T.38, annex D). The SBC speaks version 0,
/// passes the training check on, and protects packets by redundancy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct T38 {
    pub max_bit_rate: u16,
    /// The longest UDPTL packet that the endpoint accepts.
    pub max_datagram: u16,
}

/// The codecs that the SBC can decode and encode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum AudioCodec {
    Pcmu,
    Pcma,
    G722,
    G729,
    Opus,
    /// Only if its band [is installed](AmrBand::is_installed).
    Amr(AmrFormat),
}

impl AudioCodec {
    /// The codecs that every node has.
    pub const BUILT_IN: [AudioCodec; 5] =
        [AudioCodec::Pcmu, AudioCodec::Pcma, AudioCodec::G722, AudioCodec::G729, AudioCodec::Opus];

    /// The encoding name in SDP.
    pub fn name(self) -> &'static str {
        match self {
            AudioCodec::Pcmu => "PCMU",
            AudioCodec::Pcma => "PCMA",
            AudioCodec::G722 => "G722",
            AudioCodec::G729 => "G729",
            AudioCodec::Opus => "opus",
            AudioCodec::Amr(format) => format.band.name(),
        }
    }

    /// The codec with this encoding name, in any letter case. AMR has the format without parameters.
    pub fn named(name: &[u8]) -> Option<AudioCodec> {
        AudioCodec::all().find(|codec| name.eq_ignore_ascii_case(codec.name().as_bytes()))
    }

    /// One codec for each encoding name, whether it is installed or not.
    pub fn all() -> impl Iterator<Item = AudioCodec> {
        let amr = AmrBand::BOTH.map(|band| AudioCodec::Amr(AmrFormat::new(band)));
        AudioCodec::BUILT_IN.into_iter().chain(amr)
    }

    /// Whether the payloads of both look alike. The modes of AMR may differ.
    pub fn has_payloads_of(self, other: AudioCodec) -> bool {
        match (self, other) {
            (AudioCodec::Amr(own), AudioCodec::Amr(other)) => {
                own.band == other.band && own.is_octet_aligned == other.is_octet_aligned
            }
            (_, _) => self == other,
        }
    }

    /// The rate of RTP timestamps. G.722 samples at 16 kHz and counts at 8 kHz (RFC 3551 §4.5.2).
    pub fn clock_hz(self) -> u32 {
        match self {
            AudioCodec::Pcmu | AudioCodec::Pcma | AudioCodec::G722 | AudioCodec::G729 => 8_000,
            AudioCodec::Opus => 48_000,
            AudioCodec::Amr(format) => format.band.clock_hz(),
        }
    }

    /// The payload type that RFC 3551 assigns.
    pub fn static_payload_type(self) -> Option<u8> {
        match self {
            AudioCodec::Pcmu => Some(0),
            AudioCodec::Pcma => Some(8),
            AudioCodec::G722 => Some(9),
            AudioCodec::G729 => Some(18),
            AudioCodec::Opus | AudioCodec::Amr(_) => None,
        }
    }
}

/// A codec under the payload type of an SDP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AudioFormat {
    pub payload_type: u8,
    pub codec: AudioCodec,
}

/// Packets that the endpoint sends as `from` reach the other side as `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Transcoding {
    pub from: AudioFormat,
    pub to: AudioFormat,
}

/// The codecs in words: `opus to PCMA`.
impl std::fmt::Display for Transcoding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} to {}", self.from.codec.name(), self.to.codec.name())
    }
}

/// The form in which an endpoint sends and expects DTMF. Where the forms of two sides differ, the
/// relay removes a DTMF digit from the media of one side and writes it in the form of the other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum DtmfForm {
    /// Telephone events (RFC 4733).
    #[default]
    Events,
    /// Tones in the audio.
    Inband,
    /// Outside the media, by SIP INFO: the relay reports the DTMF digits for this endpoint to
    /// signalling.
    Signalled,
}

/// The recipients of an endpoint's DTMF.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum DtmfUse {
    /// The other side.
    #[default]
    Pass,
    /// The other side and signalling.
    Report,
    /// Signalling alone: neither the other side nor a recording hears them.
    Collect,
}

/// One DTMF digit. `Debug` does not show it, as it may be part of a PIN.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Digit {
    /// The event code of RFC 4733 §3.2, from 0 to 15, or [`Digit::FLASH`].
    pub code: u8,
    pub duration_ms: u16,
}

impl Digit {
    /// The DTMF digits in the order of their codes.
    const KEYS: &[u8; 16] = b"0123456789*#ABCD";

    /// The event code of a hook flash (RFC 2833 §3.10). It is relayed like a digit, but has no tone,
    /// and applications do not receive it.
    pub const FLASH: u8 = 16;

    /// Whether this is a hook flash instead of a key.
    pub fn is_flash(self) -> bool {
        self.code == Digit::FLASH
    }

    /// The DTMF digit `key`; `None` if there is no such digit.
    pub fn new(key: char, duration_ms: u16) -> Option<Digit> {
        let key = key.to_ascii_uppercase();
        let (code, _) = (0..).zip(Digit::KEYS).find(|(_, known)| char::from(**known) == key)?;
        Some(Digit { code, duration_ms })
    }

    /// The time that the relay needs to write the digit and the pause after it. The first digit of
    /// a run may begin 200 ms late.
    pub fn writing_time(self) -> Duration {
        Duration::from_millis(u64::from(self.duration_ms.clamp(60, 10_000)) + 80)
    }

    /// The character of the digit.
    pub fn key(self) -> char {
        Digit::KEYS.get(usize::from(self.code)).map_or('?', |key| char::from(*key))
    }
}

impl std::fmt::Debug for Digit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Digit").field("duration_ms", &self.duration_ms).finish_non_exhaustive()
    }
}

/// An announcement, music on hold or ringback tone for an endpoint. It needs no other side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Play {
    /// The name of the prompt in the relay's configuration.
    pub sound: Arc<str>,
    /// Unix time of the beginning. The position follows from the clock, so any node can go on.
    pub began_ms: u64,
    pub repeat: bool,
    pub mode: PlayMode,
}

/// The handling of the other side's audio while a prompt plays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PlayMode {
    /// The endpoint hears the prompt alone.
    Replace,
    /// The prompt plays only while the other side sends nothing, or silence.
    Fill,
    /// As `Fill`, but the prompt ends once the other side has been audible for a moment.
    Until,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc8866_6_5_maxptime_limits_ptime_and_the_default() {
        let cases = [
            (None, None, 20),
            (Some(30), None, 30),
            (Some(40), Some(30), 30),
            (None, Some(15), 10),
            (None, Some(150), 20),
            (Some(25), Some(0), 20),
            (Some(0), None, 20),
            (Some(5), None, 10),
            (Some(200), None, 120),
        ];
        for (ptime, maxptime, ms) in cases {
            assert_eq!(PacketTime::new(ptime, maxptime).own_ms(), ms, "{ptime:?} {maxptime:?}");
        }
    }
}
