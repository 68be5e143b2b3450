//! SDP as the model peers read and write it (RFC 8866). It shares no code with the SBC's parser.

use std::fmt::{self, Write};
use std::net::{IpAddr, SocketAddr};

use crate::fault::{Checked, ensure, fail};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Codec {
    Pcmu,
    Pcma,
    G722,
    G729,
    Opus,
    /// `telephone-event` at 8 kHz.
    Events,
    /// `telephone-event` at 48 kHz.
    WideEvents,
    Vp8,
    Amr,
    AmrWb,
    /// `telephone-event` at 16 kHz.
    AmrWbEvents,
}

/// Each codec with its text in `a=rtpmap` and its static payload type (RFC 3551 §6).
const CODECS: [(Codec, &str, Option<u8>); 11] = [
    (Codec::Pcmu, "PCMU/8000", Some(0)),
    (Codec::Pcma, "PCMA/8000", Some(8)),
    (Codec::G722, "G722/8000", Some(9)),
    (Codec::G729, "G729/8000", Some(18)),
    (Codec::Opus, "opus/48000/2", None),
    (Codec::Events, "telephone-event/8000", None),
    (Codec::WideEvents, "telephone-event/48000", None),
    (Codec::Vp8, "VP8/90000", None),
    (Codec::Amr, "AMR/8000", None),
    (Codec::AmrWb, "AMR-WB/16000", None),
    (Codec::AmrWbEvents, "telephone-event/16000", None),
];

impl Codec {
    pub(crate) const VOICE: [Codec; 5] =
        [Codec::Pcmu, Codec::Pcma, Codec::G722, Codec::G729, Codec::Opus];

    pub(crate) fn static_number(self) -> Option<u8> {
        CODECS[self as usize].2
    }

    pub(crate) fn is_events(self) -> bool {
        matches!(self, Codec::Events | Codec::WideEvents | Codec::AmrWbEvents)
    }

    pub(crate) fn is_voice(self) -> bool {
        !self.is_events() && self != Codec::Vp8
    }

    pub(crate) fn is_wideband(self) -> bool {
        matches!(self, Codec::G722 | Codec::Opus | Codec::AmrWb)
    }

    pub(crate) fn is_g711(self) -> bool {
        matches!(self, Codec::Pcmu | Codec::Pcma)
    }

    /// Whether in-band DTMF survives the codec.
    pub(crate) fn carries_tones(self) -> bool {
        self.is_g711() || self == Codec::G722
    }
}

/// A codec under a payload type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Format {
    pub(crate) number: u8,
    pub(crate) codec: Codec,
}

impl fmt::Debug for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}={}", self.codec, self.number)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Audio,
    Video,
    Image,
    /// MSRP.
    Message,
}

impl Kind {
    /// A call has one such stream.
    pub(crate) fn is_main(self) -> bool {
        matches!(self, Kind::Audio | Kind::Image)
    }

    pub(crate) fn is_rtp(self) -> bool {
        matches!(self, Kind::Audio | Kind::Video)
    }

    fn name(self) -> &'static str {
        match self {
            Kind::Audio => "audio",
            Kind::Video => "video",
            Kind::Image => "image",
            Kind::Message => "message",
        }
    }
}

/// An SRTP master key, in base64.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) suite: String,
    pub(crate) text: String,
}

/// An `a=crypto` line (RFC 4568).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Crypto {
    pub(crate) tag: u32,
    pub(crate) key: Key,
}

/// An `m=` line with its attributes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stream {
    pub(crate) kind: Kind,
    pub(crate) address: SocketAddr,
    pub(crate) protocol: String,
    pub(crate) formats: Vec<Format>,
    pub(crate) sends: bool,
    pub(crate) receives: bool,
    pub(crate) cryptos: Vec<Crypto>,
    pub(crate) fingerprint: Option<String>,
    pub(crate) setup: Option<String>,
    /// `a=tls-id` and `a=ice-ufrag`: a change of either allows a new DTLS handshake.
    pub(crate) association: String,
    pub(crate) mid: Option<String>,
    /// The place in the BUNDLE group.
    pub(crate) rank: Option<usize>,
    pub(crate) qos: Option<Qos>,
    /// `a=path` of MSRP.
    pub(crate) path: String,
}

/// The ends that have their resources, as the writer of an SDP knows them (RFC 3312 §5.1.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Qos {
    pub(crate) local: bool,
    pub(crate) remote: bool,
}

impl Stream {
    pub(crate) fn new(kind: Kind, address: SocketAddr, protocol: &str) -> Stream {
        Stream {
            kind,
            address,
            protocol: protocol.to_owned(),
            formats: Vec::new(),
            sends: true,
            receives: true,
            cryptos: Vec::new(),
            fingerprint: None,
            setup: None,
            association: String::new(),
            mid: None,
            rank: None,
            qos: None,
            path: String::new(),
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.address.port() != 0
    }

    pub(crate) fn has(&self, codec: Codec) -> bool {
        self.formats.iter().any(|format| format.codec == codec)
    }

    /// The codecs without telephone-event.
    pub(crate) fn codecs(&self) -> Vec<Codec> {
        self.formats.iter().map(|format| format.codec).filter(|codec| !codec.is_events()).collect()
    }

    fn direction(&self) -> &'static str {
        match (self.sends, self.receives) {
            (true, true) => "sendrecv",
            (true, false) => "sendonly",
            (false, true) => "recvonly",
            (false, false) => "inactive",
        }
    }

    fn read_attribute(&mut self, attribute: &str) -> Option<()> {
        let (name, value) = attribute.split_once(':').unwrap_or((attribute, ""));
        match name {
            "sendrecv" | "sendonly" | "recvonly" | "inactive" => {
                self.sends = name.starts_with("send");
                self.receives = name.contains("recv");
            }
            "crypto" => {
                let mut words = value.split(' ');
                let tag = words.next()?.parse().ok()?;
                let suite = words.next()?.to_owned();
                let text = words.next()?.strip_prefix("inline:")?.split('|').next()?.to_owned();
                self.cryptos.push(Crypto { tag, key: Key { suite, text } });
            }
            "fingerprint" => self.fingerprint = Some(value.to_owned()),
            "curr" => {
                let qos = self.qos.get_or_insert_default();
                qos.local |= value == "qos local sendrecv";
                qos.remote |= value == "qos remote sendrecv";
            }
            "path" => value.clone_into(&mut self.path),
            "mid" => self.mid = Some(value.to_owned()),
            "setup" => self.setup = Some(value.to_owned()),
            "tls-id" | "ice-ufrag" => self.association.push_str(value),
            _ => {}
        }
        Some(())
    }

    /// Reads a media section. `session` has the values of the lines before the first one.
    fn read(lines: &[&str], session: &Stream) -> Checked<Stream> {
        let words: Vec<&str> = lines[0][2..].split(' ').collect();
        let kinds = [Kind::Audio, Kind::Video, Kind::Image, Kind::Message];
        let kind = kinds.into_iter().find(|kind| kind.name() == words[0]);
        let port = words.get(1).and_then(|port| port.parse().ok());
        let (Some(kind), Some(port), true) = (kind, port, words.len() > 3) else {
            fail!("SDP is malformed", "{}", lines[0]);
        };
        let mut stream = Stream { kind, protocol: words[2].to_owned(), ..session.clone() };
        stream.address.set_port(port);
        stream.read_lines(&lines[1..])?;
        if !kind.is_rtp() || port == 0 {
            return Ok(stream);
        }
        for word in &words[3..] {
            let Ok(number) = word.parse::<u8>() else { fail!("SDP is malformed", "{}", lines[0]) };
            let prefix = format!("a=rtpmap:{number} ");
            let names: Vec<&str> = lines.iter().filter_map(|l| l.strip_prefix(&prefix)).collect();
            let is_new = stream.formats.iter().all(|format| format.number != number);
            ensure!(is_new && names.len() < 2, "SDP has a payload type twice", "{}", lines[0]);
            let known = CODECS.iter().find(|(_, text, fixed)| match names.first() {
                Some(name) => name.eq_ignore_ascii_case(text),
                None => *fixed == Some(number),
            });
            let Some((codec, ..)) = known else {
                fail!("SDP has a payload type of no known codec", "{number} {names:?}");
            };
            stream.formats.push(Format { number, codec: *codec });
        }
        ensure!(!stream.codecs().is_empty(), "SDP has a stream without a codec", "{}", lines[0]);
        Ok(stream)
    }

    fn read_lines(&mut self, lines: &[&str]) -> Checked {
        for line in lines {
            if let Some(ip) = line.strip_prefix("c=IN IP4 ") {
                let Ok(ip) = ip.parse() else { fail!("SDP is malformed", "{line}") };
                self.address.set_ip(ip);
            } else if let Some(attribute) = line.strip_prefix("a=") {
                ensure!(self.read_attribute(attribute).is_some(), "SDP is malformed", "{line}");
            }
        }
        Ok(())
    }

    fn write(&self, out: &mut String) -> fmt::Result {
        write!(out, "m={} {} {}", self.kind.name(), self.address.port(), self.protocol)?;
        for format in &self.formats {
            write!(out, " {}", format.number)?;
        }
        match (self.kind, self.is_active()) {
            (Kind::Image, false) => return out.write_str(" t38\r\n"),
            (Kind::Message, false) => return out.write_str(" *\r\n"),
            (Kind::Message, true) => {
                write!(out, " *\r\na=accept-types:text/plain\r\na=path:{}\r\n", self.path)?;
                if let Some(fingerprint) = &self.fingerprint {
                    write!(out, "a=fingerprint:{fingerprint}\r\n")?;
                }
            }
            (Kind::Audio | Kind::Video, false) => return out.write_str(" 0\r\n"),
            (Kind::Image, true) => out.push_str(
                " t38\r\na=T38FaxVersion:0\r\na=T38MaxBitRate:14400\r\n\
                 a=T38FaxRateManagement:transferredTCF\r\na=T38FaxUdpEC:t38UDPRedundancy\r\n",
            ),
            (Kind::Audio | Kind::Video, true) => out.push_str("\r\n"),
        }
        for Format { number, codec } in &self.formats {
            write!(out, "a=rtpmap:{number} {}\r\n", CODECS[*codec as usize].1)?;
        }
        for Crypto { tag, key } in &self.cryptos {
            write!(out, "a=crypto:{tag} {} inline:{}\r\n", key.suite, key.text)?;
        }
        if let (Some(fingerprint), Some(setup)) = (&self.fingerprint, &self.setup) {
            write!(out, "a=fingerprint:{fingerprint}\r\na=setup:{setup}\r\na=rtcp-mux\r\n")?;
        }
        if let Some(mid) = &self.mid {
            write!(out, "a=mid:{mid}\r\n")?;
        }
        if let Some(Qos { local, remote }) = self.qos {
            for (end, is_reserved) in [("local", local), ("remote", remote)] {
                let way = if is_reserved { "sendrecv" } else { "none" };
                write!(out, "a=curr:qos {end} {way}\r\na=des:qos mandatory {end} sendrecv\r\n")?;
            }
        }
        write!(out, "a={}\r\n", self.direction())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sdp {
    /// The `o=` line without its version.
    pub(crate) origin: (String, String),
    pub(crate) version: u64,
    pub(crate) streams: Vec<Stream>,
}

impl Sdp {
    pub(crate) fn read(text: &str) -> Checked<Sdp> {
        let lines: Vec<&str> = text.lines().collect();
        let mut sections = lines.chunk_by(|_, next| !next.starts_with("m="));
        let head = sections.next().unwrap_or_default();
        let origin = head.get(1).and_then(|line| line.strip_prefix("o=")).unwrap_or_default();
        let words: Vec<&str> = origin.split(' ').collect();
        let (6, Some(Ok(version))) = (words.len(), words.get(2).map(|word| word.parse())) else {
            fail!("SDP is malformed", "o={origin}");
        };
        let mut session = Stream::new(Kind::Audio, SocketAddr::from(([0; 4], 0)), "");
        session.read_lines(head)?;
        let mut streams: Vec<Stream> =
            sections.map(|lines| Stream::read(lines, &session)).collect::<Checked<_>>()?;
        let group = head.iter().find_map(|line| line.strip_prefix("a=group:BUNDLE "));
        for (rank, mid) in group.into_iter().flat_map(|mids| mids.split(' ')).enumerate() {
            let named =
                streams.iter_mut().find(|it| it.is_active() && it.mid.as_deref() == Some(mid));
            let Some(stream) = named else { fail!("a group names no active stream", "{mid}") };
            stream.rank = Some(rank);
        }
        Ok(Sdp { origin: (words[..2].join(" "), words[3..].join(" ")), version, streams })
    }

    pub(crate) fn write(&self, ip: IpAddr) -> String {
        let Sdp { origin: (name, address), version, streams } = self;
        let mut out =
            format!("v=0\r\no={name} {version} {address}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\n");
        let mut group: Vec<_> =
            streams.iter().filter_map(|it| it.rank.zip(it.mid.as_deref())).collect();
        group.sort_unstable();
        if !group.is_empty() {
            let mids: Vec<&str> = group.into_iter().map(|(_, mid)| mid).collect();
            out += &format!("a=group:BUNDLE {}\r\n", mids.join(" "));
        }
        for stream in streams {
            stream.write(&mut out).expect("a string takes any text");
        }
        out
    }
}

/// One line for a ladder.
impl fmt::Display for Sdp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{}", self.version % 1000)?;
        for stream in &self.streams {
            write!(f, " | {} {}", stream.kind.name(), stream.address.port())?;
            if !stream.is_active() {
                continue;
            }
            write!(f, " {} {:?}", stream.protocol, stream.formats)?;
            for Crypto { tag, key } in &stream.cryptos {
                write!(f, " key{tag}:{:.6}", key.text)?;
            }
            if let Some(setup) = &stream.setup {
                write!(f, " {setup}")?;
            }
            if let Some(rank) = stream.rank {
                write!(f, " bundle{rank}")?;
            }
            if !stream.sends || !stream.receives {
                write!(f, " {}", stream.direction())?;
            }
        }
        Ok(())
    }
}
