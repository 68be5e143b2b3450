//! The formats that a side sends, those that a recorder is offered for them, and the copy that it
//! gets (RFC 3264 §7).

use std::net::IpAddr;

use bytes::Bytes;
use media_types::{AudioCodec, AudioFormat, EventFormat, PayloadMapping, RecorderCopy};

use crate::media::Local;
use crate::sdp::{Codec, Direction, Media, Sdp};

/// Formats of a side that a recorder is offered at most.
const FORMATS_MAX: usize = 12;
const EVENTS: &str = "telephone-event";

/// The audio that one side sends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Track {
    /// The formats that the side may send, codecs first.
    formats: Vec<TrackFormat>,
    /// `false` while the side is on hold.
    pub(crate) is_active: bool,
}

/// A format under the payload type that its sender uses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct TrackFormat {
    payload: u8,
    name: Box<str>,
    clock_hz: u32,
    channels: u8,
    /// The value of its `a=fmtp` line.
    parameters: Option<Box<str>>,
    /// It is the first agreed codec in one of the leg's two SDPs, so it is likely to be sent.
    is_preferred: bool,
}

impl TrackFormat {
    fn codec(&self) -> Codec<'_> {
        let TrackFormat { payload, clock_hz, channels, .. } = *self;
        let behind_payload_type =
            || self.parameters.as_deref()?.split_once(' ').map(|(_, rest)| rest);
        let codec = Codec { channels, ..Codec::new(payload, &self.name, clock_hz) };
        codec.with_parameters(|| behind_payload_type().unwrap_or(""))
    }
}

impl Track {
    /// The formats that the peer of a leg may send: those in both `sdps`, ours and its own, under our payload
    /// types (RFC 3264 §5.1). Until a late offer has its answer, there is only one SDP.
    pub(crate) fn of(sdps: [Option<&Bytes>; 2], index: usize, is_active: bool) -> Option<Track> {
        let [ours, theirs] = sdps.map(|text| Sdp::parse(text?).ok());
        let media = ours.as_ref().or(theirs.as_ref())?.media().get(index)?;
        let known = theirs.as_ref().or(ours.as_ref())?.media().get(index)?.codecs();
        let is_agreed = |codec: &Codec<'_>| {
            !codec.name.is_empty() && known.iter().any(|other| other.is_same(codec))
        };
        let mut codecs: Vec<Codec<'_>> = media.codecs().into_iter().filter(is_agreed).collect();
        codecs.sort_by_key(Codec::is_auxiliary);
        codecs.truncate(FORMATS_MAX);
        let our_first = codecs.first().filter(|codec| !codec.is_auxiliary())?;
        let their_first = known
            .iter()
            .find(|their| !their.is_auxiliary() && codecs.iter().any(|codec| codec.is_same(their)));
        let format = |codec: &Codec<'_>| TrackFormat {
            payload: codec.payload,
            name: codec.name.into(),
            clock_hz: codec.clock_hz,
            channels: codec.channels,
            parameters: parameters(media, codec.payload).map(Into::into),
            is_preferred: codec == our_first || their_first.is_some_and(|c| c.is_same(codec)),
        };
        Some(Track { formats: codecs.iter().map(format).collect(), is_active })
    }

    /// The formats that a recorder is offered, with their parameters. Many recorders know only
    /// G.711, so that follows if the SBC can transcode to it.
    fn offered(&self) -> Vec<(Codec<'_>, Option<&str>)> {
        let mut offered: Vec<_> = self
            .formats
            .iter()
            .map(|format| (format.codec(), format.parameters.as_deref()))
            .collect();
        let decodable: Vec<_> =
            offered.iter().filter_map(|(codec, _)| codec.audio_codec()).collect();
        let is_g711 = |codec: &AudioCodec| matches!(codec, AudioCodec::Pcma | AudioCodec::Pcmu);
        if decodable.is_empty() || decodable.iter().any(is_g711) {
            return offered;
        }
        let is_free = |payload: &u8| self.formats.iter().all(|format| format.payload != *payload);
        let mut added = vec![(8, "PCMA"), (0, "PCMU")];
        // Events have the clock of their audio (RFC 4733 §2.1).
        let events = self.formats.iter().filter(|format| format.codec().is_called(EVENTS));
        if events.map(|format| format.clock_hz).min().is_some_and(|clock_hz| clock_hz != 8_000) {
            added.extend((101..128).find(is_free).map(|payload| (payload, EVENTS)));
        }
        for (payload, name) in added.into_iter().filter(|(payload, _)| is_free(payload)) {
            offered.push((Codec::new(payload, name, 8_000), None));
        }
        offered
    }

    /// The payload types for the `m=` line, each after a space.
    fn payloads(&self) -> String {
        self.offered().iter().map(|(codec, _)| format!(" {}", codec.payload)).collect()
    }

    /// The `a=rtpmap` and `a=fmtp` lines.
    pub(super) fn attributes(&self) -> String {
        let mut text = String::new();
        for (Codec { payload, name, clock_hz, channels, .. }, parameters) in self.offered() {
            let channels = if channels > 1 { format!("/{channels}") } else { String::new() };
            text.push_str(&format!("a=rtpmap:{payload} {name}/{clock_hz}{channels}\r\n"));
            text.extend(parameters.map(|line| format!("a=fmtp:{line}\r\n")));
        }
        text
    }

    /// The copy for a recorder that takes all formats as they are.
    pub(crate) fn copy_unchanged(&self, stream: u8) -> Option<RecorderCopy> {
        let formats: Vec<_> = self.formats.iter().map(TrackFormat::codec).collect();
        self.copy(stream, &formats)
    }

    /// The copy for a recorder that takes the formats `taken`; `None` if a preferred codec of the side
    /// can be neither copied nor transcoded.
    pub(crate) fn copy(&self, stream: u8, taken: &[Codec<'_>]) -> Option<RecorderCopy> {
        let target = taken.iter().find_map(|codec| {
            Some(AudioFormat { payload_type: codec.payload, codec: codec.audio_codec()? })
        });
        let mut copy = RecorderCopy { stream, ..RecorderCopy::default() };
        for format in &self.formats {
            let sent = format.codec();
            // One codec may have several payload types, which differ in their parameters.
            let same = taken.iter().filter(|codec| codec.is_same(&sent));
            let same = same.min_by_key(|codec| codec.payload != sent.payload);
            // A format is copied if the recorder accepts it, and transcoded otherwise. If neither is possible,
            // only a format that is unlikely to be sent may be left out.
            match same {
                _ if sent.is_called(EVENTS) => copy.events = self.events(taken, target),
                Some(to) => {
                    copy.accepted.push(PayloadMapping { from: sent.payload, to: to.payload })
                }
                None if sent.audio_codec().is_some() && target.is_some() => {
                    copy.transcode_to = target;
                }
                None if format.is_preferred => return None,
                None => {}
            }
        }
        Some(copy)
    }

    /// The format of a recorder's events: that with the clock of the audio that it gets (RFC 4733
    /// §2.1), or else one that the side has agreed on beside that audio.
    fn events(&self, taken: &[Codec<'_>], target: Option<AudioFormat>) -> Option<EventFormat> {
        let sent = self.formats.first()?.codec();
        let is_copied = taken.iter().any(|codec| codec.is_same(&sent));
        let clock_hz = if is_copied { sent.clock_hz } else { target?.codec.clock_hz() };
        let is_agreed =
            |codec: &Codec<'_>| self.formats.iter().any(|own| own.codec().is_same(codec));
        let events = taken.iter().filter(|codec| codec.is_called(EVENTS));
        let fitting = events.filter(|codec| codec.clock_hz == clock_hz || is_agreed(codec));
        let best = fitting.min_by_key(|codec| codec.clock_hz != clock_hz)?;
        Some(EventFormat { payload_type: best.payload, clock_hz: best.clock_hz })
    }
}

/// The label of a track in the SDP and in the metadata (RFC 4574).
pub(super) fn label(track: usize) -> usize {
    track + 1
}

/// Our SDP for plain RTP, with an origin that has yet to be set.
pub(crate) fn plain_sdp(address: IpAddr, ports: [Local; 2], tracks: &[Track; 2]) -> String {
    let family = if address.is_ipv6() { "IP6" } else { "IP4" };
    let mut text = format!(
        "v=0\r\no=- 0 0 IN {family} {address}\r\ns=-\r\nc=IN {family} {address}\r\nt=0 0\r\n"
    );
    for (index, (track, local)) in tracks.iter().zip(ports).enumerate() {
        let direction = Direction::new(track.is_active, false).as_str();
        text.push_str(&format!("m=audio {} RTP/AVP{}\r\n", local.rtp.port(), track.payloads()));
        text.push_str(&track.attributes());
        text.push_str(&format!("a={direction}\r\na=label:{}\r\n", label(index)));
    }
    text
}

/// The value of the `a=fmtp` line of a payload type.
fn parameters<'m>(media: &'m Media<'_>, payload: u8) -> Option<&'m str> {
    let lines = media.lines().iter().filter(|line| line.is_attribute("fmtp"));
    let mut values = lines.filter_map(|line| Some(line.attribute()?.1));
    values.find(|value| value.split(' ').next().is_some_and(|first| first.parse() == Ok(payload)))
}
