//! Video that the relay can read: its payload types, its retransmissions and requests for key frames.

use std::time::{Duration, Instant};

use media_types::{Side, VideoFormats};

use super::session::{Session, SideState};
use super::{Engine, Output, feedback};
use crate::events::Event;
use crate::rtp::{Packet, classify};

/// The least time between two key frame requests by SIP. A browser repeats its request several times a second.
const SIGNALLED_EVERY: Duration = Duration::from_secs(1);

/// The sender of our requests to an endpoint that receives no video itself.
const SENDER_WITHOUT_VIDEO: u32 = 1;

/// The video of one endpoint.
#[derive(Default)]
pub(super) struct Video {
    formats: VideoFormats,
    /// The SSRC of the other side's pictures, as opposed to that of its retransmissions.
    received_ssrc: Option<u32>,
    /// The number of our last Full Intra Request to the endpoint.
    fir_number: u8,
    signalled_at: Option<Instant>,
}

impl SideState {
    pub(super) fn set_video(&mut self, formats: Option<&VideoFormats>) {
        match formats {
            Some(formats) => self.video.get_or_insert_default().formats.clone_from(formats),
            None => self.video = None,
        }
    }
}

impl Session {
    /// Gives a packet of video the numbers that the endpoint of side `to` knows.
    pub(super) fn adapt_video(&mut self, index: u8, to: Side, packet: &mut [u8]) -> Option<()> {
        let video = self.stream_mut(index)?.side_mut(to).video.as_mut()?;
        let Packet::Rtp(header) = classify(packet) else { return None };
        let renumbered =
            video.formats.renumbered.iter().find(|(from, _)| *from == header.payload_type);
        let payload_type = renumbered.map_or(header.payload_type, |(_, own)| *own);
        let second = packet.get_mut(1)?;
        *second = *second & 0x80 | payload_type;
        if !video.formats.retransmissions.contains(&payload_type) {
            video.received_ssrc = Some(header.ssrc);
            return Some(());
        }
        // RFC 4588 §4: the payload begins with the original sequence number, which SRTP may have changed.
        let ssrc = video.received_ssrc?;
        let sender = self.transport(index, to)?.sender()?;
        let has_padding = packet.first()? & 0x20 != 0;
        let padding = if has_padding { usize::from(*packet.last()?) } else { 0 };
        let payload = header.payload_at(packet)?..packet.len().checked_sub(padding)?;
        let original = packet.get_mut(payload)?.first_chunk_mut::<2>()?;
        *original = sender.sequence_of(index, ssrc, u16::from_be_bytes(*original)).to_be_bytes();
        Some(())
    }
}

impl Engine {
    /// Asks the endpoint of a side for a key frame: by RTCP if it understands that, else by signalling.
    pub(super) fn request_key_frame(&mut self, now: Instant, slot: u32, index: u8, side: Side) {
        let session = self.sessions.get_mut(slot as usize);
        self.outputs
            .extend(session.and_then(|session| key_frame_request(session, now, index, side)));
    }
}

fn key_frame_request(session: &mut Session, now: Instant, index: u8, side: Side) -> Option<Output> {
    let stream = session.stream_mut(index)?;
    let pictures = stream.side(side.other()).video.as_ref()?.received_ssrc;
    let understood = stream.side(side).feedback;
    let video = stream.side_mut(side).video.as_mut()?;
    if !understood.has_key_frame_requests() {
        if video.signalled_at.is_some_and(|at| now < at + SIGNALLED_EVERY) {
            return None;
        }
        video.signalled_at = Some(now);
        let event = Event::KeyFrameNeeded { session: session.id, side };
        return Some(Output::Event { shard: session.shard, event });
    }
    let sender = video.received_ssrc.unwrap_or(SENDER_WITHOUT_VIDEO);
    let request = if understood.pli {
        feedback::picture_loss(sender, pictures?)
    } else {
        video.fir_number = video.fir_number.wrapping_add(1);
        feedback::full_intra(sender, pictures?, video.fir_number)
    };
    session.own_rtcp(index, side, request)
}
