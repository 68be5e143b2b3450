//! The SIP peer that answers the callers of queues and park slots.
//!
//! With it, a caller that waits has an ordinary call, which can be held, transferred and taken over. The
//! peer has no state, so it needs no takeover itself. It has no media either: the relay plays the sounds.

use std::fmt::Write as _;

use bytes::Bytes;

use crate::contract::{Destination, Input, Transmit};
use crate::media::StreamKind;
use crate::net::{Flow, INTERNAL, Transport, WAITING_ROOM};
use crate::sdp::{Media, Sdp};
use crate::sip::{self, HeaderName, Limits, Message, Method};

/// The flow of the room's responses, if a message is for it.
pub(super) fn flow_of(sent: &Transmit) -> Option<Flow> {
    let (interface, remote) = match sent.dest {
        Destination::Flow(flow) => (flow.interface, flow.remote),
        Destination::Target { interface, target } => (interface, target.addr),
    };
    let flow =
        || Flow { interface, transport: Transport::Udp, local: INTERNAL, remote, conn: None };
    (remote == WAITING_ROOM).then(flow)
}

/// The response to a request; `None` for an ACK.
pub(super) fn respond(flow: Flow, request: Bytes) -> Option<Input> {
    let request = sip::parse(request, &Limits::NONE).ok()?;
    let response = |status| sip::response(&request, status, "", Some("room"), None);
    let data = match request.method()? {
        Method::Ack => return None,
        Method::Invite => match answer(&request) {
            Some(sdp) => {
                let mut out = response(200);
                out.header(HeaderName::Contact, &*format!("<sip:{WAITING_ROOM}>"));
                out.header(HeaderName::Allow, "INVITE, ACK, BYE, CANCEL, INFO");
                // An attended transfer from another node then becomes a new call to the queue.
                out.header(HeaderName::Supported, "replaces");
                out.finish_with("application/sdp", sdp.as_bytes())
            }
            None => response(488).finish(),
        },
        Method::Bye | Method::Cancel | Method::Info | Method::Options => response(200).finish(),
        _ => response(405).finish(),
    };
    Some(Input::Here { flow, data })
}

/// Accepts the first audio stream to which the relay can play, and declines all others.
fn answer(invite: &Message) -> Option<String> {
    let offer = Sdp::parse(invite.body()).ok()?;
    let is_playable = |media: &Media<'_>| {
        media.kind() == StreamKind::Audio && media.port() != 0 && !media.audio_codecs().is_empty()
    };
    let accepted = offer.media().iter().position(is_playable)?;
    // RFC 3264 §8: the answer changes only if the offer does.
    let version = offer.origin().map_or("1", |origin| origin.version);
    let ip = WAITING_ROOM.ip();
    let mut sdp =
        format!("v=0\r\no=- 1 {version} IN IP4 {ip}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\n");
    for (index, (media, stream)) in offer.media().iter().zip(offer.streams()).enumerate() {
        let (kind, protocol) = (media.kind_str(), media.protocol_str());
        if index == accepted {
            accept(&mut sdp, media).ok()?;
            write!(sdp, "a={}\r\n", stream.direction.reversed().as_str()).ok()?;
        } else {
            write!(sdp, "m={kind} 0 {protocol} {}\r\n", media.formats().next()?).ok()?;
        }
    }
    Some(sdp)
}

/// Writes the `m=` line and the formats of a stream: the codecs that the relay knows, and DTMF.
fn accept(sdp: &mut String, media: &Media<'_>) -> std::fmt::Result {
    let mut codecs = media.codecs();
    codecs.retain(|codec| codec.audio_codec().is_some() || codec.is_called("telephone-event"));
    let formats: Vec<String> = codecs.iter().map(|codec| codec.payload.to_string()).collect();
    write!(sdp, "m=audio 9 {} {}\r\n", media.protocol_str(), formats.join(" "))?;
    for name in ["rtpmap", "fmtp"] {
        for value in media.attributes(name) {
            if formats.iter().any(|format| value.split(' ').next() == Some(format)) {
                write!(sdp, "a={name}:{value}\r\n")?;
            }
        }
    }
    Ok(())
}
