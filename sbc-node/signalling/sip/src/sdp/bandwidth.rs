//! The bandwidth that a stream may take, in kbit/s for one direction, with its IPv4, UDP and RTP headers.

use media_types::StreamKind;

use super::codec::Codec;
use super::media::Media;

/// The highest usual bit rate of a codec's payload, in bit/s.
const PAYLOAD_RATES: [(&str, u32); 13] = [
    ("G729", 8_000),
    ("G723", 6_400),
    ("GSM", 13_200),
    ("iLBC", 15_200),
    ("G726-16", 16_000),
    ("G726-24", 24_000),
    ("G726-32", 32_000),
    ("G726-40", 40_000),
    ("AMR", 13_200),
    ("AMR-WB", 24_800),
    ("EVS", 24_400),
    ("opus", 40_000),
    ("L16", 256_000),
];
/// That of G.711 and G.722, which also stands for unknown codecs.
const USUAL_PAYLOAD_RATE: u32 = 64_000;
const HEADER_BITS: u32 = 40 * 8;
/// For video without `b=AS`.
const VIDEO_KBPS: u32 = 512;
/// For T.38, text and other streams without `b=AS`.
const OTHER_KBPS: u32 = 48;

impl Media<'_> {
    /// The bandwidth of the stream with one of its codecs. Only that of audio depends on the codec.
    pub fn kbps_with(&self, codec: Option<&Codec<'_>>) -> u32 {
        let usual = match self.kind() {
            _ if self.port == 0 => return 0,
            StreamKind::Audio => return self.audio_kbps(codec),
            StreamKind::Video => VIDEO_KBPS,
            StreamKind::Image | StreamKind::Application => OTHER_KBPS,
        };
        let mut stated = self.lines.iter().filter(|line| line.kind == b'b');
        stated.find_map(|line| line.value().strip_prefix("AS:")?.parse().ok()).unwrap_or(usual)
    }

    /// The bandwidth of the stream with the most expensive of these codecs.
    pub fn kbps_with_any(&self, codecs: &[Codec<'_>]) -> u32 {
        let each = codecs.iter().map(|codec| self.kbps_with(Some(codec)));
        each.max().unwrap_or_else(|| self.kbps_with(None))
    }

    fn audio_kbps(&self, codec: Option<&Codec<'_>>) -> u32 {
        let known = PAYLOAD_RATES.iter().find(|(name, _)| codec.is_some_and(|c| c.is_called(name)));
        let payload = known.map_or(USUAL_PAYLOAD_RATE, |(_, rate)| *rate);
        let packet_ms = self.attribute("ptime").and_then(|ms| ms.parse().ok()).unwrap_or(20_u32);
        (payload + HEADER_BITS * 1_000 / packet_ms.clamp(10, 120)).div_ceil(1_000)
    }
}
