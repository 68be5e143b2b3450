//! Answers the core's offers (RFC 3264). The trunk of a bot always offers PCMU.

use std::net::SocketAddr;

use media_types::{EventFormat, StreamKind};
use sbc_sip::sdp::Sdp;

/// The audio stream of an offer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Agreed {
    pub(super) relay: SocketAddr,
    /// False while the call is on hold.
    pub(super) may_send: bool,
    pub(super) events: Option<EventFormat>,
}

/// Accepts the first audio stream with PCMU and refuses all others; `None` if there is none.
pub(super) fn answer(offer: &[u8], ours: SocketAddr, version: u32) -> Option<(Agreed, String)> {
    let offer = Sdp::parse(offer).ok()?;
    let (ip, port) = (ours.ip(), ours.port());
    let mut sdp =
        format!("v=0\r\no=- 1 {version} IN IP4 {ip}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\n");
    let mut agreed = None;
    for (stream, media) in offer.streams().zip(offer.media()) {
        let fits = agreed.is_none() && stream.kind == StreamKind::Audio && media.has_format(0);
        let (Some(relay), true) = (stream.rtp, fits) else {
            let format = media.formats().next().unwrap_or("0");
            sdp += &format!("m={} 0 {} {format}\r\n", media.kind_str(), media.protocol_str());
            continue;
        };
        let events = media.events().into_iter().find(|events| events.clock_hz == 8_000);
        sdp += &match events {
            Some(EventFormat { payload_type, .. }) => format!(
                "m=audio {port} RTP/AVP 0 {payload_type}\r\n\
                 a=rtpmap:{payload_type} telephone-event/8000\r\n"
            ),
            None => format!("m=audio {port} RTP/AVP 0\r\n"),
        };
        // The next port is not ours, so RTCP comes to this one, which drops it.
        let direction = stream.direction.reversed().as_str();
        sdp += &format!("a=rtpmap:0 PCMU/8000\r\na=rtcp:{port}\r\na=ptime:20\r\na={direction}\r\n");
        agreed = Some(Agreed { relay, may_send: stream.direction.receives(), events });
    }
    Some((agreed?, sdp))
}
