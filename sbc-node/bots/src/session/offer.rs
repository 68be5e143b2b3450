//! Answers the core's offers (RFC 3264). A call to a bot always offers PCMU, and SIPREC one law of G.711.

use std::net::SocketAddr;

use media_types::{EventFormat, StreamKind};
use sbc_sip::sdp::Sdp;

use super::rtp::{PCMA, PCMU};
use crate::twilio::Role;

const LAWS: [(u8, &str); 2] = [(PCMU, "PCMU"), (PCMA, "PCMA")];

/// An audio stream of an offer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Agreed {
    pub(super) relay: SocketAddr,
    /// False for a listener, and while the call is on hold.
    pub(super) may_send: bool,
    pub(super) events: Option<EventFormat>,
}

/// Accepts a stream of audio for each of our `ports` and refuses all others; `None` if there are too few.
pub(super) fn answer(
    offer: &[u8],
    role: Role,
    ports: &[SocketAddr],
    version: u32,
) -> Option<(Vec<Agreed>, String)> {
    let offer = Sdp::parse(offer).ok()?;
    let ip = ports.first()?.ip();
    let mut sdp =
        format!("v=0\r\no=- 1 {version} IN IP4 {ip}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\n");
    let mut agreed = Vec::new();
    for (stream, media) in offer.streams().zip(offer.media()) {
        // A listener gets no DTMF, which may be a PIN.
        let (laws, events): (&[_], _) = match role {
            Role::Party => (&LAWS[..1], media.events().into_iter().find(|it| it.clock_hz == 8_000)),
            Role::Listener => (&LAWS, None),
        };
        let mut formats: Vec<_> =
            laws.iter().copied().filter(|law| media.has_format(law.0)).collect();
        let fits = stream.kind == StreamKind::Audio && !formats.is_empty();
        let (Some(relay), Some(ours), true) = (stream.rtp, ports.get(agreed.len()), fits) else {
            let format = media.formats().next().unwrap_or("0");
            sdp += &format!("m={} 0 {} {format}\r\n", media.kind_str(), media.protocol_str());
            continue;
        };
        formats.extend(events.map(|events| (events.payload_type, "telephone-event")));
        let port = ours.port();
        let numbers: Vec<String> = formats.iter().map(|(number, _)| number.to_string()).collect();
        sdp += &format!("m=audio {port} RTP/AVP {}\r\n", numbers.join(" "));
        for (number, name) in formats {
            sdp += &format!("a=rtpmap:{number} {name}/8000\r\n");
        }
        // The next port is not ours, so RTCP comes to this one, which drops it.
        let direction = stream.direction.reversed().as_str();
        sdp += &format!("a=rtcp:{port}\r\na=ptime:20\r\na={direction}\r\n");
        agreed.push(Agreed { relay, may_send: stream.direction.receives(), events });
    }
    (agreed.len() == ports.len()).then_some((agreed, sdp))
}
