//! The codecs of an `m=` line, and the policy for which of them may pass and in what order.

use std::borrow::Cow;

use media_types::{AmrBand, AmrFormat, AudioCodec, Digit, EventFormat};
use smallvec::SmallVec;

use super::line::Line;
use super::media::Media;
use super::session::Sdp;

/// One format of an RTP stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Codec<'a> {
    pub payload: u8,
    /// Encoding name from `a=rtpmap`, or from RFC 3551 for static types; empty when unknown.
    pub name: &'a str,
    /// Clock rate in Hz; 0 when unknown.
    pub clock_hz: u32,
    pub channels: u8,
    /// The value of `a=fmtp` for AMR, whose payloads depend on it. Empty for all other codecs.
    pub amr_parameters: &'a str,
}

/// A format of an RTP stream that outlives its SDP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Format {
    pub payload: u8,
    /// As in `a=rtpmap`: `opus/48000/2`.
    pub encoding: Box<str>,
    /// As in `a=fmtp`; empty without one.
    pub parameters: Box<str>,
}

impl Format {
    pub fn codec(&self) -> Codec<'_> {
        Codec::parse(self.payload, &self.encoding).with_parameters(|| &self.parameters)
    }
}

impl<'a> Codec<'a> {
    /// A codec with one channel and without parameters.
    pub fn new(payload: u8, name: &'a str, clock_hz: u32) -> Codec<'a> {
        Codec { payload, name, clock_hz, channels: 1, amr_parameters: "" }
    }

    /// Adds the value of its `a=fmtp`, which is only looked up if it matters.
    pub fn with_parameters(mut self, parameters: impl FnOnce() -> &'a str) -> Codec<'a> {
        if self.name.get(..3).is_some_and(|start| start.eq_ignore_ascii_case("AMR")) {
            self.amr_parameters = parameters();
        }
        self
    }

    /// `map` is the value of `a=rtpmap` behind the payload type.
    fn parse(payload: u8, map: &'a str) -> Codec<'a> {
        let mut parts = map.split('/');
        let name = parts.next().unwrap_or("").trim();
        // Some old devices leave the clock rate out.
        let clock_hz = parts.next().map_or(Some(8_000), |c| c.trim().parse().ok()).unwrap_or(0);
        let channels = parts.next().and_then(|c| c.trim().parse().ok()).unwrap_or(1);
        Codec { channels, ..Codec::new(payload, name, clock_hz) }
    }

    /// Formats that carry no media of their own and are useless without a real codec.
    pub fn is_auxiliary(&self) -> bool {
        ["telephone-event", "CN", "red", "ulpfec", "flexfec-03", "rtx", "tone"]
            .iter()
            .any(|name| self.is_called(name))
    }

    /// Whether this is the codec `name`, in any spelling.
    pub fn is_called(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name) || usual_name(self.name) == usual_name(name)
    }

    /// Whether two formats carry the same codec, whatever their payload types and parameters. The two
    /// payload formats of AMR differ (RFC 4867 §8.3.1), but some answers forget to repeat `octet-align`.
    pub fn is_same(&self, other: &Codec<'_>) -> bool {
        if self.name.is_empty() || other.name.is_empty() {
            return self.payload == other.payload;
        }
        let is_aligned = |codec: &Codec<'_>| AmrFormat::names_octet_alignment(codec.amr_parameters);
        self.is_called(other.name)
            && self.clock_hz == other.clock_hz
            && (self.payload == other.payload || is_aligned(self) == is_aligned(other))
    }

    /// The codec, if the SBC can decode and encode it.
    pub fn audio_codec(&self) -> Option<AudioCodec> {
        let built_in = AudioCodec::BUILT_IN.into_iter().find(|codec| {
            // Opus always says two channels (RFC 7587 §7).
            let is_mono = self.channels == 1 || *codec == AudioCodec::Opus;
            is_mono && self.clock_hz == codec.clock_hz() && self.is_called(codec.name())
        });
        built_in.or_else(|| self.amr().map(AudioCodec::Amr))
    }

    fn amr(&self) -> Option<AmrFormat> {
        let band = AmrBand::BOTH.into_iter().find(|band| band.clock_hz() == self.clock_hz)?;
        if !band.is_installed() || self.channels != 1 || !self.is_called(band.name()) {
            return None;
        }
        AmrFormat::parse(band, self.amr_parameters)
    }

    fn is(&self, pattern: &str) -> bool {
        match pattern.split_once('/') {
            None => self.is_called(pattern),
            Some((name, clock)) => self.is_called(name) && clock.parse() == Ok(self.clock_hz),
        }
    }
}

/// The name by which codecs are compared. Old devices write `G.729A/8000` or `G723.1/8000` for what RFC
/// 3551 calls `G729` and `G723`.
fn usual_name(name: &str) -> SmallVec<u8, 24> {
    let letters = name.bytes().filter(u8::is_ascii_alphanumeric);
    let plain: SmallVec<u8, 24> = letters.map(|b| b.to_ascii_lowercase()).collect();
    let usual: &[u8] = match &plain[..] {
        b"ulaw" | b"g711u" | b"g711mu" | b"g711ulaw" => b"pcmu",
        b"alaw" | b"g711a" | b"g711alaw" => b"pcma",
        // The annexes of G.729 interoperate (RFC 3551 §4.5.6).
        b"g729a" | b"g729b" | b"g729ab" => b"g729",
        b"g7231" | b"g7231a" => b"g723",
        b"g721" => b"g72632",
        b"comfortnoise" => b"cn",
        _ => return plain,
    };
    SmallVec::from(usual)
}

/// The codecs that a trunk lets pass. Names compare without case: `PCMA`, or
/// `L16/16000` with a clock rate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CodecFilter {
    /// Only these; empty means all.
    pub allow: Vec<String>,
    /// Never these.
    pub deny: Vec<String>,
    /// These first, in this order; the rest follows in its own order.
    pub prefer: Vec<String>,
    /// Keep `telephone-event` (RFC 4733) whatever `allow` says.
    pub telephone_event: bool,
}

impl Default for CodecFilter {
    fn default() -> Self {
        CodecFilter {
            allow: Vec::new(),
            deny: Vec::new(),
            prefer: Vec::new(),
            telephone_event: true,
        }
    }
}

impl CodecFilter {
    /// Whether the policy changes nothing.
    pub fn is_transparent(&self) -> bool {
        self.allow.is_empty()
            && self.deny.is_empty()
            && self.prefer.is_empty()
            && self.telephone_event
    }

    fn passes(&self, codec: &Codec<'_>) -> bool {
        if codec.is_called("telephone-event") {
            return self.telephone_event && !self.deny.iter().any(|p| codec.is(p));
        }
        let allowed =
            self.allow.is_empty() || codec.is_auxiliary() || self.allow.iter().any(|p| codec.is(p));
        allowed && !self.deny.iter().any(|p| codec.is(p))
    }

    fn rank(&self, codec: &Codec<'_>) -> usize {
        self.prefer.iter().position(|p| codec.is(p)).unwrap_or(self.prefer.len())
    }
}

/// Static payload types of RFC 3551 §6.
fn static_codec(payload: u8) -> Option<(&'static str, u32)> {
    Some(match payload {
        0 => ("PCMU", 8000),
        3 => ("GSM", 8000),
        4 => ("G723", 8000),
        5 => ("DVI4", 8000),
        6 => ("DVI4", 16000),
        7 => ("LPC", 8000),
        8 => ("PCMA", 8000),
        9 => ("G722", 8000),
        10 | 11 => ("L16", 44100),
        12 => ("QCELP", 8000),
        13 => ("CN", 8000),
        14 => ("MPA", 90000),
        15 => ("G728", 8000),
        16 => ("DVI4", 11025),
        17 => ("DVI4", 22050),
        18 => ("G729", 8000),
        25 => ("CelB", 90000),
        26 => ("JPEG", 90000),
        28 => ("nv", 90000),
        31 => ("H261", 90000),
        32 => ("MPV", 90000),
        33 => ("MP2T", 90000),
        34 => ("H263", 90000),
        _ => return None,
    })
}

impl Media<'_> {
    /// The codecs of an RTP stream in order; empty for other protocols.
    pub fn codecs(&self) -> Vec<Codec<'_>> {
        if !self.protocol().is_rtp() {
            return Vec::new();
        }
        self.formats().filter_map(|f| Some(self.codec(f.parse().ok()?))).collect()
    }

    /// The codecs that carry media of their own, in order.
    pub fn media_codecs(&self) -> Vec<Codec<'_>> {
        let mut codecs = self.codecs();
        codecs.retain(|codec| !codec.is_auxiliary());
        codecs
    }

    /// The codecs that the SBC can decode and encode, in order.
    pub fn audio_codecs(&self) -> SmallVec<AudioCodec, 4> {
        self.codecs().iter().filter_map(Codec::audio_codec).collect()
    }

    pub fn has_format(&self, payload_type: u8) -> bool {
        self.formats().any(|format| format.parse() == Ok(payload_type))
    }

    /// Adds a codec behind the others, with `parameters` as its `fmtp`.
    pub fn add_codec(&mut self, payload_type: u8, codec: AudioCodec, parameters: Option<&str>) {
        self.insert_codec(payload_type);
        let channels = if codec == AudioCodec::Opus { "/2" } else { "" };
        let map = format!("{payload_type} {}/{}{channels}", codec.name(), codec.clock_hz());
        self.push_attribute("rtpmap", &map);
        if let Some(parameters) = parameters {
            self.push_attribute("fmtp", &format!("{payload_type} {parameters}"));
        }
    }

    /// Moves a codec behind the others, if the stream has it.
    pub fn demote_codec(&mut self, payload_type: u8) {
        if self.has_format(payload_type) {
            self.formats.retain(|format| format.parse() != Ok(payload_type));
            self.insert_codec(payload_type);
        }
    }

    /// Lists a format after the last codec: some gateways stop reading at telephone-event.
    fn insert_codec(&mut self, payload_type: u8) {
        let last = self.media_codecs().last().map(|codec| codec.payload);
        let last = self.formats().position(|format| format.parse().ok() == last);
        self.formats.insert(last.map_or(0, |at| at + 1), Cow::Owned(payload_type.to_string()));
    }

    /// Removes all formats with their attributes. The caller must then add a format.
    pub fn remove_formats(&mut self) {
        self.lines.retain(|line| format_of(line).is_none());
        self.formats.clear();
    }

    /// Removes the telephone-event formats, unless the stream has nothing else.
    pub fn remove_events(&mut self) {
        let events = self.events();
        if events.len() < self.formats.len() {
            events.iter().for_each(|event| self.remove_format(event.payload_type));
        }
    }

    /// The name of the first format that has one.
    pub fn first_codec(&self) -> Option<&str> {
        if !self.protocol().is_rtp() {
            return None;
        }
        let named = |format: &str| Some(self.codec(format.parse().ok()?).name);
        self.formats().filter_map(named).find(|name| !name.is_empty())
    }

    /// The telephone-event formats (RFC 4733).
    pub fn events(&self) -> SmallVec<EventFormat, 2> {
        let events = self.codecs().into_iter().filter(|codec| codec.is("telephone-event"));
        events.map(|c| EventFormat { payload_type: c.payload, clock_hz: c.clock_hz }).collect()
    }

    /// The clock rate of the preferred codec.
    pub fn clock_hz(&self) -> Option<u32> {
        self.codecs().iter().find(|codec| !codec.is_auxiliary()).map(|codec| codec.clock_hz)
    }

    /// Adds a telephone-event format for the DTMF digits and the hook flash.
    pub fn add_events(&mut self, format: EventFormat) {
        self.add_event_range(format, "0-16");
    }

    /// Adds a telephone-event format to an answer. It lists the hook flash only if `offer` does.
    pub fn add_answered_events(&mut self, format: EventFormat, offer: &Media<'_>) {
        self.add_event_range(format, if offer.lists_flash() { "0-16" } else { "0-15" });
    }

    fn add_event_range(&mut self, format: EventFormat, range: &str) {
        let EventFormat { payload_type, clock_hz } = format;
        self.formats.push(Cow::Owned(payload_type.to_string()));
        self.push_attribute("rtpmap", &format!("{payload_type} telephone-event/{clock_hz}"));
        self.push_attribute("fmtp", &format!("{payload_type} {range}"));
    }

    /// Whether a list of events, such as `0-11,16`, includes the hook flash (RFC 4733 §2.4.1).
    fn lists_flash(&self) -> bool {
        let events = self.events();
        let lists = events.iter().filter_map(|it| self.format_attribute("fmtp", it.payload_type));
        lists.flat_map(|list| list.split(',')).any(|range| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            first.trim().parse::<u8>().is_ok_and(|first| first <= Digit::FLASH)
                && last.trim().parse::<u8>().is_ok_and(|last| last >= Digit::FLASH)
        })
    }

    /// Removes a format with its attributes, and all formats that depend on it, such as its RED and
    /// RTX formats.
    pub fn remove_format(&mut self, payload_type: u8) {
        let mut pending = vec![payload_type];
        while let Some(removed) = pending.pop() {
            let text = removed.to_string();
            self.lines.retain(|line| format_of(line) != Some(&*text));
            self.formats.retain(|format| format.parse() != Ok(removed));
            let remaining = self.formats().filter_map(|format| format.parse::<u8>().ok());
            for dependent in remaining {
                if !pending.contains(&dependent) && self.referenced(dependent).contains(&removed) {
                    pending.push(dependent);
                }
            }
        }
    }

    /// A codec of this stream with its parameters.
    pub fn format(&self, codec: &Codec<'_>) -> Format {
        let Codec { payload, name, clock_hz, channels, .. } = *codec;
        let mut encoding = format!("{name}/{clock_hz}");
        if channels != 1 {
            encoding = format!("{encoding}/{channels}");
        }
        let parameters = self.format_attribute("fmtp", payload).unwrap_or("");
        Format { payload, encoding: encoding.into(), parameters: parameters.into() }
    }

    /// Adds a format of another SDP under `payload_type`.
    pub fn add_as(&mut self, payload_type: u8, format: &Format) {
        if format.codec().is_auxiliary() {
            self.formats.push(Cow::Owned(payload_type.to_string()));
        } else {
            self.insert_codec(payload_type);
        }
        self.push_attribute("rtpmap", &format!("{payload_type} {}", format.encoding));
        if !format.parameters.is_empty() {
            self.push_attribute("fmtp", &format!("{payload_type} {}", format.parameters));
        }
    }

    /// Changes payload types from the first of each pair to the second, all at once, also where an attribute
    /// refers to them. The order of the formats stays. No two formats may get the same number.
    pub fn renumber(&mut self, pairs: &[(u8, u8)]) {
        let new_number = |old: u8| pairs.iter().find(|(from, _)| *from == old).map(|(_, to)| *to);
        for format in &mut self.formats {
            if let Some(number) = format.parse().ok().and_then(new_number) {
                *format = Cow::Owned(number.to_string());
            }
        }
        let parameter = |text: &str| match associated_in(text).and_then(new_number) {
            Some(original) => format!("apt={original}"),
            None => text.to_owned(),
        };
        for line in &mut self.lines {
            if format_of(line).is_none() && !line.is_attribute("imageattr") {
                continue;
            }
            let Some((name, value)) = line.attribute() else { continue };
            let old = first_word(value);
            let number = old.parse().ok().and_then(new_number);
            let number = number.map_or_else(|| old.to_owned(), |number| number.to_string());
            let rest = value.get(old.len()..).unwrap_or("");
            let parameters = rest.trim_start();
            let blanks = rest.strip_suffix(parameters).unwrap_or("");
            let parameters: Vec<String> = parameters.split(';').map(parameter).collect();
            *line = Line::new(b'a', format!("{name}:{number}{blanks}{}", parameters.join(";")));
        }
    }

    /// Whether no `a=rtpmap` names another clock rate than 8 kHz.
    pub fn is_narrowband(&self) -> bool {
        let mut maps = self.lines.iter().map(Line::value).filter(|text| !text.ends_with("/8000"));
        !maps.any(|text| text.get(..7).is_some_and(|name| name.eq_ignore_ascii_case("rtpmap:")))
    }

    /// The value of the attribute `name` of a format, behind its payload type.
    pub(super) fn format_attribute(&self, name: &str, payload: u8) -> Option<&str> {
        self.lines().iter().find_map(|line| {
            if !line.is_attribute(name) {
                return None;
            }
            let (pt, value) = line.attribute()?.1.trim_start().split_once([' ', '\t'])?;
            (pt.trim().parse() == Ok(payload)).then_some(value.trim())
        })
    }

    fn codec(&self, payload: u8) -> Codec<'_> {
        if let Some(map) = self.format_attribute("rtpmap", payload) {
            let parameters = || self.format_attribute("fmtp", payload).unwrap_or("");
            return Codec::parse(payload, map).with_parameters(parameters);
        }
        let (name, clock_hz) = static_codec(payload).unwrap_or(("", 0));
        Codec::new(payload, name, clock_hz)
    }

    /// Applies a policy: removes the formats that may not pass, with their `rtpmap`, `fmtp` and
    /// `rtcp-fb`, and reorders the rest. Returns whether a codec that carries media is left. If
    /// not, nothing is changed, and the caller should [`reject`](Media::reject) the stream.
    pub fn filter_codecs(&mut self, policy: &CodecFilter) -> bool {
        if !self.protocol().is_rtp() || policy.is_transparent() {
            return true;
        }
        let mut keep: Vec<(usize, u8)> = Vec::with_capacity(self.formats.len());
        let codecs = self.codecs();
        for codec in codecs.iter().filter(|c| policy.passes(c)) {
            keep.push((policy.rank(codec), codec.payload));
        }
        let carries = |pt: u8| codecs.iter().any(|c| c.payload == pt && !c.is_auxiliary());
        if !keep.iter().any(|(_, pt)| carries(*pt)) {
            return false;
        }
        // A format is removed with each format that it refers to. This repeats for chains, such as
        // RTX of RED of Opus.
        loop {
            let is_gone = |pt: &u8| !keep.iter().any(|(_, kept)| kept == pt);
            let orphan = keep.iter().position(|(_, pt)| self.referenced(*pt).iter().any(is_gone));
            let Some(orphan) = orphan else { break };
            keep.remove(orphan);
        }
        keep.sort_by_key(|(rank, _)| *rank);
        let keeps = |pt: &str| pt.parse().is_ok_and(|pt: u8| keep.iter().any(|(_, k)| *k == pt));
        self.lines.retain(|line| format_of(line).is_none_or(|pt| pt == "*" || keeps(pt)));
        self.formats = keep.iter().map(|(_, pt)| Cow::Owned(pt.to_string())).collect();
        true
    }

    /// The payload types that a format depends on: the encodings of RED (RFC 2198 §5), or the `apt`
    /// of RTX (RFC 4588 §8.6). FEC formats protect the whole stream, and name none.
    fn referenced(&self, payload: u8) -> SmallVec<u8, 2> {
        let Some(parameters) = self.format_attribute("fmtp", payload) else {
            return SmallVec::new();
        };
        if self.codec(payload).is_called("red") {
            return parameters.split('/').filter_map(|pt| pt.trim().parse::<u8>().ok()).collect();
        }
        self.associated(payload)
    }

    /// The payload types that the `apt` parameters of a format name.
    pub(super) fn associated(&self, payload: u8) -> SmallVec<u8, 2> {
        let parameters = self.format_attribute("fmtp", payload).unwrap_or("");
        parameters.split(';').filter_map(associated_in).collect()
    }
}

/// The payload type in a parameter of `a=fmtp`, if that parameter is `apt` (RFC 4588 §8.1).
fn associated_in(parameter: &str) -> Option<u8> {
    let (name, payload) = parameter.split_once('=')?;
    if !name.trim().eq_ignore_ascii_case("apt") {
        return None;
    }
    payload.trim().parse().ok()
}

fn first_word(value: &str) -> &str {
    value.split([' ', '\t']).next().unwrap_or("")
}

/// The format that an attribute line belongs to.
fn format_of<'l>(line: &'l Line<'_>) -> Option<&'l str> {
    let (name, value) = line.attribute()?;
    let of_format = ["rtpmap", "fmtp", "rtcp-fb"].iter().any(|n| name.eq_ignore_ascii_case(n));
    of_format.then(|| first_word(value))
}

impl Sdp<'_> {
    /// Applies a policy to every active stream and refuses those left without a codec. Returns
    /// whether any stream is still active; `false` calls for 488.
    pub fn filter_codecs(&mut self, policy: &CodecFilter) -> bool {
        for media in self.media.iter_mut().filter(|m| m.port() != 0) {
            if !media.filter_codecs(policy) {
                media.reject();
            }
        }
        self.has_active_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_format_keeps_its_attributes_under_another_payload_type() {
        let text = "v=0\r\no=- 1 1 IN IP4 192.0.2.1\r\ns=-\r\nc=IN IP4 192.0.2.1\r\nt=0 0\r\n\
            m=audio 4000 RTP/AVP 96 8\r\na=rtpmap:96 opus/48000/2\r\na=fmtp:96 x=96\r\n";
        let mut sdp = Sdp::parse(text.as_bytes()).unwrap();
        let media = &mut sdp.media_mut()[0];
        let opus = media.format(&media.codecs()[0]);
        assert!(!media.is_narrowband());
        media.renumber(&[(96, 97)]);
        media.add_as(98, &opus);
        let wanted = "97 8 98\r\na=rtpmap:97 opus/48000/2\r\na=fmtp:97 x=96\r\n\
            a=rtpmap:98 opus/48000/2\r\na=fmtp:98 x=96\r\n";
        assert!(sdp.to_string().ends_with(wanted), "{sdp}");
    }

    const WITH_DEPENDENTS: &str = "v=0\r\no=- 1 1 IN IP4 192.0.2.1\r\ns=-\r\n\
        c=IN IP4 192.0.2.1\r\nt=0 0\r\nm=audio 4000 RTP/AVP 64 63 111 8 65 66\r\n\
        a=rtpmap:64 rtx/48000\r\na=fmtp:64 rtx-time=200; APT=63\r\n\
        a=rtpmap:63 RED/48000/2\r\na=fmtp:63 111/111\r\na=rtpmap:111 opus/48000/2\r\n\
        a=rtpmap:65 red/8000\r\na=fmtp:65 8/8\r\na=rtpmap:66 ulpfec/8000\r\n";
    const WITHOUT_OPUS: &str = "RTP/AVP 8 65 66\r\n\
        a=rtpmap:65 red/8000\r\na=fmtp:65 8/8\r\na=rtpmap:66 ulpfec/8000\r\n";

    #[test]
    fn rfc2198_5_a_removed_format_takes_the_formats_that_depend_on_it_along() {
        let mut sdp = Sdp::parse(WITH_DEPENDENTS.as_bytes()).unwrap();
        sdp.media_mut()[0].remove_format(111);
        assert!(sdp.to_string().ends_with(WITHOUT_OPUS), "{sdp}");
    }

    #[test]
    fn rfc4588_8_6_a_denied_codec_takes_the_formats_that_depend_on_it_along() {
        let mut sdp = Sdp::parse(WITH_DEPENDENTS.as_bytes()).unwrap();
        let policy = CodecFilter { deny: vec!["opus".into()], ..CodecFilter::default() };
        assert!(sdp.filter_codecs(&policy));
        assert!(sdp.to_string().ends_with(WITHOUT_OPUS), "{sdp}");
    }

    #[test]
    fn an_answer_lists_the_hook_flash_if_the_offer_does() {
        for (offered, answered) in
            [("0-15", "0-15"), ("0-16", "0-16"), ("0-11, 16", "0-16"), ("0-15,32-36", "0-15")]
        {
            let text = format!(
                "v=0\r\no=- 1 1 IN IP4 192.0.2.1\r\ns=-\r\nc=IN IP4 192.0.2.1\r\nt=0 0\r\n\
                m=audio 4000 RTP/AVP 8 101\r\na=rtpmap:101 telephone-event/8000\r\n\
                a=fmtp:101 {offered}\r\n"
            );
            let offer = Sdp::parse(text.as_bytes()).unwrap();
            let offer = &offer.media()[0];
            let mut answer = offer.clone();
            answer.remove_events();
            answer.add_answered_events(offer.events()[0], offer);
            assert_eq!(answer.format_attribute("fmtp", 101), Some(answered), "{offered}");
        }
    }

    #[test]
    fn codecs_of_old_devices_are_recognised() {
        for (map, name) in [
            ("18 G729A/8000", "G729"),
            ("18 G.729/8000", "G729"),
            ("18\tg729ab/8000/1", "G729/8000"),
            ("4 G723.1/8000", "G723"),
            ("0 PCMU", "PCMU/8000"),
            ("0 G711u/8000", "pcmu"),
            ("2 G721/8000", "G726-32"),
            ("98 AMR_WB/16000", "AMR-WB"),
            ("101 Telephone-Event", "telephone-event/8000"),
        ] {
            let format = map.split([' ', '\t']).next().unwrap();
            let text = format!(
                "v=0\r\no=- 1 1 IN IP4 192.0.2.1\r\ns=-\r\nc=IN IP4 192.0.2.1\r\nt=0 0\r\n\
                m=audio 4000 RTP/AVP {format}\r\na=rtpmap:{map}\r\n"
            );
            let sdp = Sdp::parse(text.as_bytes()).unwrap();
            assert!(sdp.media()[0].codecs()[0].is(name), "{map}");
        }
        let g722 = Codec::new(9, "G722", 8_000);
        assert!(!g722.is("G722.1") && !g722.is("G722/16000"));
    }
}
