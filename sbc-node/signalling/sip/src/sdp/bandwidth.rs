//! The bandwidth of streams: what their codecs take, and what `b=` lines state (RFC 8866 §5.8, RFC 3890,
//! RFC 3556). A figure in kbit/s is for one direction, and includes the IP, UDP and RTP headers.

use media_types::{AmrBand, AmrFormat, StreamKind};

use super::codec::Codec;
use super::line::{self, Line};
use super::media::Media;
use super::session::Sdp;

/// The bit/s of the payloads of codecs that no parameter changes.
const FIXED_RATES: [(&str, u32); 12] = [
    ("PCMU", 64_000),
    ("PCMA", 64_000),
    ("G722", 64_000),
    ("G729", 8_000),
    ("G723", 6_400),
    ("GSM", 13_200),
    ("iLBC", 15_200),
    ("G726-16", 16_000),
    ("G726-24", 24_000),
    ("G726-32", 32_000),
    ("G726-40", 40_000),
    ("L16", 256_000),
];
/// The usual bit/s of codecs whose senders choose their rate.
const OPUS_RATE: u32 = 40_000;
const EVS_RATE: u32 = 24_400;
const UNKNOWN_RATE: u32 = 64_000;
/// The highest rate of Opus (RFC 7587 §6.1), which also bounds the parameters of other codecs.
const AUDIO_RATE_MAX: u32 = 510_000;
/// For video that states nothing.
const VIDEO_KBPS: u32 = 512;
/// For T.38, text and other streams that state nothing.
const OTHER_KBPS: u32 = 48;
/// The payload of a packet other than audio, if `a=maxprate` does not say how many there are.
const PAYLOAD_BITS: u32 = 1_200 * 8;

/// The facts outside a stream that its bandwidth depends on.
#[derive(Clone, Copy, Debug)]
pub struct Sizing {
    is_ipv6: bool,
    /// The part of the session's figure that falls to each video stream without one of its own.
    video_kbps: Option<u32>,
}

/// The SDPs from which the `b=` lines of our own follow.
#[derive(Clone, Copy)]
pub struct BandwidthBasis<'b> {
    /// The SDP that ours is a copy of. Its figures are right for its own codecs.
    pub source: Option<&'b Sdp<'b>>,
    /// The last SDP of the reader.
    pub of_reader: Option<&'b Sdp<'b>>,
    /// Each audio stream needs the lines.
    pub is_demanded: bool,
    pub is_ipv6: bool,
}

/// The bit rate of a codec's payloads.
#[derive(Clone, Copy)]
enum PayloadRate {
    Fixed(u32),
    /// The sender may go below the rate that its parameters give.
    AtMost(u32),
    /// Only a `b=` line limits the sender.
    Usual(u32),
}

impl PayloadRate {
    fn bps(self) -> u32 {
        let (PayloadRate::Fixed(bps) | PayloadRate::AtMost(bps) | PayloadRate::Usual(bps)) = self;
        bps
    }
}

/// The highest figure of the lines `b=KIND:`.
fn figure(lines: &[Line<'_>], kind: &str) -> Option<u32> {
    let values = lines.iter().filter_map(|line| value_of(line, kind));
    // Some writers have decimals, and none means a lower figure by writing too many digits.
    let digits = values.map(|value| value.split_once('.').map_or(value, |(whole, _)| whole));
    let numbers =
        digits.filter(|text| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()));
    numbers.map(|text| text.parse().unwrap_or(u32::MAX)).max()
}

fn value_of<'l>(line: &'l Line<'_>, kind: &str) -> Option<&'l str> {
    let (own, value) = line.value().split_once(':').filter(|_| line.kind == b'b')?;
    own.trim().eq_ignore_ascii_case(kind).then_some(value.trim())
}

fn header_bits(is_ipv6: bool) -> u32 {
    if is_ipv6 { 60 * 8 } else { 40 * 8 }
}

/// The kbit/s that `b=AS` and `b=TIAS` state, where 0 stands for no limit. `packet_rate` is the packets in
/// a second, if they are known.
fn stated_kbps(lines: &[Line<'_>], is_ipv6: bool, packet_rate: Option<u32>) -> Option<u32> {
    let with_headers = figure(lines, "TIAS").filter(|bps| *bps > 0).map(|bps| {
        let most =
            line::attribute(lines, "maxprate").and_then(|it| it.split('.').next()?.parse().ok());
        let packets = most.or(packet_rate).unwrap_or(bps / PAYLOAD_BITS);
        bps.saturating_add(packets.saturating_mul(header_bits(is_ipv6))).div_ceil(1_000)
    });
    figure(lines, "AS").filter(|kbps| *kbps > 0).max(with_headers)
}

/// Makes `b=AS` the only figure for the media.
fn set_kbps(lines: &mut Vec<Line<'_>>, kbps: u32) {
    lines.retain(|line| value_of(line, "AS").or(value_of(line, "TIAS")).is_none());
    lines.retain(|line| !line.is_attribute("maxprate"));
    let at = lines.iter().position(|line| line.kind == b'b');
    let at = at.unwrap_or_else(|| line::position_of(lines, b'b'));
    lines.insert(at, Line::new(b'b', format!("AS:{kbps}")));
}

impl Media<'_> {
    /// The bandwidth of the stream with one of its codecs. Only that of audio depends on the codec.
    pub fn kbps_with(&self, codec: Option<&Codec<'_>>, sizing: Sizing) -> u32 {
        let stated = self.stated_kbps(sizing.is_ipv6);
        match self.kind() {
            _ if self.port == 0 => 0,
            StreamKind::Audio => match self.payload_rate(codec) {
                PayloadRate::Usual(bps) => {
                    let [usual, most] =
                        [bps, AUDIO_RATE_MAX].map(|it| self.audio_kbps(it, sizing.is_ipv6));
                    stated.unwrap_or(0).clamp(usual, most)
                }
                rate => self.audio_kbps(rate.bps(), sizing.is_ipv6),
            },
            StreamKind::Video => stated.or(sizing.video_kbps).unwrap_or(VIDEO_KBPS),
            StreamKind::Image | StreamKind::Application => stated.unwrap_or(OTHER_KBPS),
        }
    }

    /// The bandwidth of the stream with the most expensive of these codecs.
    pub fn kbps_with_any(&self, codecs: &[Codec<'_>], sizing: Sizing) -> u32 {
        let each = codecs.iter().map(|codec| self.kbps_with(Some(codec), sizing));
        each.max().unwrap_or_else(|| self.kbps_with(None, sizing))
    }

    /// The bit/s of Opus that the writer of the stream asks for at most (RFC 7587 §6.1).
    pub fn opus_limit_bps(&self) -> Option<u32> {
        let codecs = self.codecs();
        let opus = codecs.iter().find(|codec| codec.is_called("opus"))?;
        self.parameter(opus, "maxaveragebitrate")?.parse().ok()
    }

    fn parameter(&self, codec: &Codec<'_>, name: &str) -> Option<&str> {
        let all = self.format_attribute("fmtp", codec.payload)?.split(';');
        let mut pairs = all.filter_map(|parameter| parameter.split_once('='));
        pairs.find(|(own, _)| own.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }

    fn payload_rate(&self, codec: Option<&Codec<'_>>) -> PayloadRate {
        let Some(codec) = codec else { return PayloadRate::Usual(UNKNOWN_RATE) };
        if let Some((_, bps)) = FIXED_RATES.iter().find(|(name, _)| codec.is_called(name)) {
            return PayloadRate::Fixed(*bps);
        }
        if let Some(band) = AmrBand::BOTH.into_iter().find(|band| codec.is_called(band.name())) {
            let format = AmrFormat::parse(band, codec.amr_parameters);
            return PayloadRate::AtMost(
                format.unwrap_or(AmrFormat::new(band).octet_aligned()).payload_bps(),
            );
        }
        let (named, usual) = if codec.is_called("opus") {
            (self.parameter(codec, "maxaveragebitrate").and_then(|it| it.parse().ok()), OPUS_RATE)
        } else if codec.is_called("EVS") {
            (self.evs_bps(codec), EVS_RATE)
        } else {
            (None, UNKNOWN_RATE)
        };
        named.map_or(PayloadRate::Usual(usual), |bps| PayloadRate::AtMost(bps.min(AUDIO_RATE_MAX)))
    }

    /// The upper end of `br=5.9-24.4`, or of the ranges for each direction (3GPP TS 26.445 §A.3.1).
    fn evs_bps(&self, codec: &Codec<'_>) -> Option<u32> {
        let upper_bps = |range: &str| {
            let kbps = range.rsplit('-').next()?;
            let (whole, fraction) = kbps.split_once('.').unwrap_or((kbps, "0"));
            let tenths = fraction.chars().next()?.to_digit(10)?;
            Some(u32::from(whole.parse::<u16>().ok()?) * 1_000 + tenths * 100)
        };
        let ranges = ["br", "br-send", "br-recv"].map(|name| self.parameter(codec, name));
        ranges.into_iter().flatten().filter_map(upper_bps).max()
    }

    fn packet_rate(&self) -> u32 {
        let packet_ms = self.attribute("ptime").and_then(|ms| ms.parse().ok()).unwrap_or(20_u32);
        1_000_u32.div_ceil(packet_ms.clamp(10, 120))
    }

    fn audio_kbps(&self, payload_bps: u32, is_ipv6: bool) -> u32 {
        (payload_bps + header_bits(is_ipv6) * self.packet_rate()).div_ceil(1_000)
    }

    /// The bandwidth of the most expensive codec, whatever the stream states.
    fn needed_kbps(&self, is_ipv6: bool) -> u32 {
        let codecs = self.media_codecs();
        let rates = codecs.iter().map(|codec| self.payload_rate(Some(codec)).bps());
        self.audio_kbps(rates.max().unwrap_or(UNKNOWN_RATE), is_ipv6)
    }

    fn stated_kbps(&self, is_ipv6: bool) -> Option<u32> {
        stated_kbps(&self.lines, is_ipv6, self.is_live_audio().then(|| self.packet_rate()))
    }

    fn is_live_audio(&self) -> bool {
        self.port != 0 && self.kind() == StreamKind::Audio && self.protocol().is_rtp()
    }
}

impl Sdp<'_> {
    /// The facts for the streams of this SDP, on a leg of this address family.
    pub fn sizing(&self, is_ipv6: bool) -> Sizing {
        let of_conference = figure(&self.session, "CT").filter(|kbps| *kbps > 0);
        let of_session = stated_kbps(&self.session, is_ipv6, None).or(of_conference);
        let video_kbps = of_session.and_then(|of_session| {
            let audio = self.media.iter().filter(|media| media.is_live_audio());
            let audio_kbps = audio.map(|media| media.needed_kbps(is_ipv6)).max().unwrap_or(0);
            let videos = self.media.iter().filter(|m| m.port != 0 && m.kind() == StreamKind::Video);
            let mut rest = of_session.saturating_sub(audio_kbps);
            let mut sharers = 0;
            for video in videos {
                match video.stated_kbps(is_ipv6) {
                    Some(kbps) => rest = rest.saturating_sub(kbps),
                    None => sharers += 1,
                }
            }
            // Handsets repeat the figure of their audio for the session.
            rest.checked_div(sharers).filter(|kbps| *kbps >= OTHER_KBPS)
        });
        Sizing { is_ipv6, video_kbps }
    }

    /// Whether the SDP has any `b=` line.
    pub fn has_bandwidth(&self) -> bool {
        let has = |lines: &[Line<'_>]| lines.iter().any(|line| line.kind == b'b');
        has(&self.session) || self.media.iter().any(|media| has(&media.lines))
    }

    /// The kbit/s that the writer takes in an audio stream.
    fn limit_kbps(&self, media: &Media<'_>, is_ipv6: bool) -> Option<u32> {
        let of_session = || stated_kbps(&self.session, is_ipv6, Some(media.packet_rate()));
        media.stated_kbps(is_ipv6).or_else(of_session)
    }

    /// The bit/s of payload that the writer takes in audio stream `index`, if it states a limit.
    pub fn payload_limit_bps(&self, index: usize) -> Option<u32> {
        let media = self.media.get(index)?;
        let is_ipv6 = self.is_ipv6() == Some(true);
        let bps = self.limit_kbps(media, is_ipv6)?.saturating_mul(1_000);
        Some(bps.saturating_sub(header_bits(is_ipv6) * media.packet_rate()))
    }

    /// Whether a codec of audio stream `index` can keep to the limit that the writer states. Many writers
    /// leave the headers out, as in `b=AS:64` for G.711.
    pub fn has_room_for(&self, index: usize, codec: &Codec<'_>) -> bool {
        let Some(media) = self.media.get(index) else { return false };
        match (media.payload_rate(Some(codec)), self.limit_kbps(media, false)) {
            (PayloadRate::Fixed(bps), Some(kbps)) => bps / 1_000 <= kbps,
            (_, _) => true,
        }
    }

    /// Whether the writer has turned RTCP off for stream `index` (RFC 3556 §2).
    pub fn declines_rtcp(&self, index: usize) -> bool {
        ["RS", "RR"].iter().all(|kind| self.rtcp_bps(index, kind) == Some(0))
    }

    fn rtcp_bps(&self, index: usize, kind: &str) -> Option<u32> {
        figure(&self.media.get(index)?.lines, kind).or_else(|| figure(&self.session, kind))
    }

    /// Makes the figures of audio streams cover the codecs that we have put into them. Those of other
    /// streams are the limits of the other side, and stay.
    pub fn state_bandwidth(&mut self, basis: BandwidthBasis<'_>) {
        let is_ipv6 = basis.is_ipv6;
        let of_session = stated_kbps(&self.session, is_ipv6, None);
        let is_alone = self.media.iter().filter(|media| media.port != 0).count() == 1;
        let mut has_own_codec = false;
        for index in 0..self.media.len() {
            let Some(media) = self.media.get(index).filter(|m| m.is_live_audio()) else { continue };
            let known = basis.source.and_then(|sdp| sdp.media.get(index));
            let known = known.map(Media::media_codecs).unwrap_or_default();
            let codecs = media.media_codecs();
            let kept =
                codecs.iter().filter(|it| known.iter().any(|known| known.is_same(it))).count();
            let is_extended = kept < codecs.len();
            let theirs =
                basis.of_reader.and_then(|sdp| sdp.limit_kbps(sdp.media.get(index)?, is_ipv6));
            let stated =
                if is_alone { self.limit_kbps(media, is_ipv6) } else { media.stated_kbps(is_ipv6) };
            let needed = media.needed_kbps(is_ipv6);
            let kbps = match stated {
                Some(_) if kept == 0 => needed,
                Some(stated) if is_extended => stated.max(needed),
                Some(stated) if basis.is_demanded => stated,
                None if basis.is_demanded || (kept == 0 && theirs.is_some()) => needed,
                None if is_extended && of_session.is_some() => needed,
                Some(_) | None => continue,
            };
            has_own_codec |= is_extended;
            self.state_stream(index, kbps, basis);
        }
        if let Some(of_session) = of_session.filter(|_| has_own_codec) {
            let figures = self.media.iter().filter_map(|media| media.stated_kbps(is_ipv6));
            let sum = figures.fold(0, u32::saturating_add);
            set_kbps(&mut self.session, if is_alone { sum } else { sum.max(of_session) });
        }
    }

    fn state_stream(&mut self, index: usize, kbps: u32, basis: BandwidthBasis<'_>) {
        // RFC 3556 §2: by default senders have 1.25 % of the bandwidth for RTCP, and receivers 3.75 %.
        let of_rtcp = [("RS", 25), ("RR", 75)].map(|(kind, halves)| {
            let usual = basis.is_demanded.then(|| kbps.saturating_mul(halves) / 2);
            let bps = basis.of_reader.and_then(|sdp| sdp.rtcp_bps(index, kind)).or(usual)?;
            let is_missing = self.rtcp_bps(index, kind).is_none();
            is_missing.then(|| Line::new(b'b', format!("{kind}:{bps}")))
        });
        let Some(media) = self.media.get_mut(index) else { return };
        if figure(&media.lines, "AS") != Some(kbps) || figure(&media.lines, "TIAS").is_some() {
            set_kbps(&mut media.lines, kbps);
        }
        for line in of_rtcp.into_iter().flatten() {
            let at = line::position_of(&media.lines, b'b');
            media.lines.insert(at, line);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const AUDIO: &str = "m=audio 4000 RTP/AVP";
    const VIDEO: &str = "m=audio 4000 RTP/AVP 8\nm=video 4002 RTP/AVP 34\n";

    fn sdp(session: &str, streams: &str) -> Sdp<'static> {
        let head = "v=0\no=- 1 1 IN IP4 10.0.0.1\ns=-\nc=IN IP4 10.0.0.1\n";
        Sdp::parse(format!("{head}{session}t=0 0\n{streams}").as_bytes()).unwrap().into_owned()
    }

    fn last_kbps(sdp: &Sdp<'_>, is_ipv6: bool) -> u32 {
        let media = sdp.media.last().unwrap();
        media.kbps_with_any(&media.media_codecs(), sdp.sizing(is_ipv6))
    }

    #[test]
    fn video_counts_with_each_way_to_state_its_bandwidth() {
        for (session, stream, kbps) in [
            ("", "", 512),
            ("", "b=AS:4000\n", 4_000),
            ("", "b=as: 4000.5\n", 4_000),
            ("", "b=AS:0\n", 512),
            ("", "b=AS:99999999999\n", u32::MAX),
            ("", "b=TIAS:960000\n", 992),
            ("", "b=AS:100\nb=TIAS:960000\na=maxprate:200.0\n", 1_024),
            ("b=AS:4080\n", "", 4_000),
            ("b=TIAS:960000\n", "", 912),
            ("b=CT:2080\n", "", 2_000),
            ("b=AS:4080\n", "b=AS:300\n", 300),
            ("b=AS:84\n", "", 512),
        ] {
            let sdp = sdp(session, &format!("{VIDEO}{stream}"));
            assert_eq!(last_kbps(&sdp, false), kbps, "{session}{stream}");
        }
    }

    /// The figures of AMR are those of 3GPP TS 26.114, annex K.
    #[test]
    fn audio_counts_with_its_parameters_and_its_address_family() {
        for (encoding, lines, kbps) in [
            ("PCMA/8000", "b=AS:64\n", [80, 88]),
            ("G729/8000", "a=ptime:40\n", [16, 20]),
            ("AMR/8000", "", [29, 37]),
            ("AMR/8000", "a=fmtp:96 octet-align=1\n", [30, 38]),
            ("AMR-WB/16000", "", [41, 49]),
            ("AMR-WB/16000", "a=fmtp:96 mode-set=0,1,2\n", [30, 38]),
            ("EVS/16000", "", [41, 49]),
            ("EVS/16000", "b=AS:145\n", [145, 145]),
            ("EVS/16000", "b=AS:145\na=fmtp:96 br=5.9-13.2\n", [30, 38]),
            ("EVS/16000", "a=fmtp:96 br-send=8; br-recv=9.6-128\n", [144, 152]),
            ("opus/48000/2", "", [56, 64]),
            ("opus/48000/2", "b=TIAS:128000\n", [144, 152]),
            ("opus/48000/2", "a=fmtp:96 maxaveragebitrate=256000\n", [272, 280]),
        ] {
            let sdp = sdp("", &format!("{AUDIO} 96\n{lines}a=rtpmap:96 {encoding}\n"));
            assert_eq!([false, true].map(|v6| last_kbps(&sdp, v6)), kbps, "{encoding} {lines}");
        }
    }

    #[test]
    fn rfc8866_5_8_a_figure_changes_only_with_the_codecs() {
        for (session, lines, formats, written) in [
            ("", "b=AS:20\n", "18", "AS:20"),
            ("", "b=AS:24\nb=RS:0\n", "18 8", "AS:80 RS:0"),
            ("", "b=AS:100\n", "18 8", "AS:100"),
            ("", "b=AS:100\n", "3", "AS:30"),
            ("", "b=TIAS:8000\n", "18 8", "AS:80"),
            ("b=AS:24\n", "", "18 8", "AS:80 AS:80"),
            ("", "", "18 8", ""),
        ] {
            let source = sdp(session, &format!("{AUDIO} 18\n{lines}"));
            let mut ours = sdp(session, &format!("{AUDIO} {formats}\n{lines}"));
            let source = Some(&source);
            ours.state_bandwidth(BandwidthBasis {
                source,
                of_reader: None,
                is_demanded: false,
                is_ipv6: false,
            });
            let text = ours.to_string();
            let figures: Vec<&str> =
                text.lines().filter_map(|line| line.strip_prefix("b=")).collect();
            assert_eq!(figures.join(" "), written, "{session}{lines}{formats}");
        }
    }

    proptest! {
        #[test]
        fn any_figures_are_counted_and_restated(
            [session, stream] in prop::array::uniform2("(b=(AS|TIAS|CT|RS|RR):[0-9.]{0,12}\n){0,3}"),
            parameters in "(br|maxaveragebitrate|mode-set)=[0-9.,-]{0,12}",
            packets in "[0-9]{1,10}",
            name in "opus|EVS|AMR|x",
            is_ipv6: bool,
        ) {
            let codec = format!("a=rtpmap:96 {name}/8000\na=fmtp:96 {parameters}\na=maxprate:{packets}\n");
            let theirs = sdp(&session, &format!("{VIDEO}{stream}{AUDIO} 96\n{stream}{codec}"));
            prop_assert!(last_kbps(&theirs, is_ipv6) <= 534);
            let mut ours = theirs.clone();
            let of_reader = Some(&theirs);
            ours.state_bandwidth(BandwidthBasis { source: None, of_reader, is_demanded: true, is_ipv6 });
            prop_assert_eq!(ours.media[2].stated_kbps(is_ipv6), Some(ours.media[2].needed_kbps(is_ipv6)));
        }
    }
}
