//! The gateway's SDP (RFC 3264). A call has the one codec of its bot's protocol, and SIPREC one law of G.711.

use std::net::SocketAddr;

use media_types::{AudioCodec, EventFormat, StreamKind};
use sbc_sip::sdp::{Direction, Sdp};

use super::Setup;
use crate::protocol::Role;

const EVENTS: &str = "telephone-event";

/// Our `m=` lines, and the core's side of those with audio.
pub(super) struct Media {
    lines: Vec<Line>,
    /// One for each track; none until our first offer has its answer.
    pub(super) agreed: Vec<Agreed>,
}

enum Line {
    Audio { port: SocketAddr, formats: Vec<(u8, &'static str)>, direction: Direction },
    Refused(String),
}

/// An audio stream in the core's SDP.
#[derive(Clone, Copy, Debug)]
pub(super) struct Agreed {
    pub(super) relay: SocketAddr,
    /// False for a listener, and while the call is on hold.
    pub(super) may_send: bool,
    pub(super) events: Option<EventFormat>,
}

fn formats(codecs: &[AudioCodec]) -> Vec<(u8, &'static str)> {
    codecs.iter().filter_map(|codec| Some((codec.static_payload_type()?, codec.name()))).collect()
}

impl Media {
    /// The media that an outgoing call offers.
    pub(super) fn first(setup: &Setup) -> Media {
        let mut formats = formats(&[setup.settings.protocol.codec()]);
        formats.push((101, EVENTS));
        let line = |&port| Line::Audio { port, formats, direction: Direction::SendRecv };
        Media { lines: Vec::from_iter(setup.ports.first().map(line)), agreed: Vec::new() }
    }

    /// Accepts a stream of audio for each of our ports and refuses all others; `None` if there are too few.
    pub(super) fn accepting(sdp: &[u8], role: Role, setup: &Setup) -> Option<Media> {
        let sdp = Sdp::parse(sdp).ok()?;
        let known = match (role, setup.settings.protocol.codec()) {
            (Role::Party, codec) => formats(&[codec]),
            (Role::Listener, AudioCodec::Pcmu) => formats(&[AudioCodec::Pcmu, AudioCodec::Pcma]),
            (Role::Listener, _) => return None,
        };
        let mut accepted = Media { lines: Vec::new(), agreed: Vec::new() };
        for (stream, media) in sdp.streams().zip(sdp.media()) {
            let mut formats = known.clone();
            formats.retain(|(number, _)| media.has_format(*number));
            let fits = stream.kind == StreamKind::Audio && !formats.is_empty();
            let ours = setup.ports.get(accepted.agreed.len());
            let (Some(relay), Some(&port), true) = (stream.rtp, ours, fits) else {
                let format = media.formats().next().unwrap_or("0");
                let line =
                    format!("m={} 0 {} {format}\r\n", media.kind_str(), media.protocol_str());
                accepted.lines.push(Line::Refused(line));
                continue;
            };
            // A listener gets no DTMF, which may be a PIN.
            let events = match role {
                Role::Party => media.events().into_iter().find(|it| it.clock_hz == 8_000),
                Role::Listener => None,
            };
            formats.extend(events.map(|events| (events.payload_type, EVENTS)));
            accepted.lines.push(Line::Audio {
                port,
                formats,
                direction: stream.direction.reversed(),
            });
            accepted.agreed.push(Agreed { relay, may_send: stream.direction.receives(), events });
        }
        (accepted.agreed.len() == setup.ports.len()).then_some(accepted)
    }

    /// Resets the directions for an offer within the call: a bot never puts a call on hold (RFC 3261 §14.2).
    pub(super) fn reopen(&mut self, role: Role) {
        for line in &mut self.lines {
            if let Line::Audio { direction, .. } = line {
                *direction = Direction::new(role == Role::Party, true);
            }
        }
    }

    /// The stream on which the bot speaks.
    pub(super) fn voice(&self) -> Option<Agreed> {
        self.agreed.first().copied()
    }

    pub(super) fn sdp(&self, setup: &Setup, version: u64) -> String {
        let ip = setup.ports.first().map_or(setup.settings.peer.ip(), SocketAddr::ip);
        let mut sdp =
            format!("v=0\r\no=- 1 {version} IN IP4 {ip}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\n");
        for line in &self.lines {
            match line {
                Line::Refused(line) => sdp += line,
                Line::Audio { port, formats, direction } => {
                    let (port, direction) = (port.port(), direction.as_str());
                    let numbers = Vec::from_iter(formats.iter().map(|it| it.0.to_string()));
                    sdp += &format!("m=audio {port} RTP/AVP {}\r\n", numbers.join(" "));
                    for (number, name) in formats {
                        sdp += &format!("a=rtpmap:{number} {name}/8000\r\n");
                    }
                    // The next port is not ours, so RTCP comes to this one, which drops it.
                    sdp += &format!("a=rtcp:{port}\r\na=ptime:20\r\na={direction}\r\n");
                }
            }
        }
        sdp
    }
}
