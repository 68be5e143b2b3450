//! Removes from captured packets all that a capture must not store: DTMF always, and audio unless it was
//! asked for.
//!
//! A payload stays only if it is known to be harmless. So the payload of a codec that the SBC cannot search
//! for DTMF tones is removed too. The mask runs codecs, so it belongs on the thread that writes the capture.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use media_crypto::srtp::Receiver;
use media_crypto::{dtls, stun};
use media_dsp::{Header, ToneProbe};
use media_types::{
    AudioCodec, CaptureContent, CapturedPacket, PacketDirection, Side, SrtpKeys, StreamKind,
};

use crate::ids::slot;
use crate::rtp::{self, Packet};

/// This much audio before and after a DTMF tone is removed with it, because its edges are not recognised.
const MARGIN_MS: u32 = 40;
/// A packet waits this long for the audio after it.
const HOLD_MAX: Duration = Duration::from_millis(300);
/// The most packets of one flow that wait. Only empty payloads can reach this number.
const HELD_MAX: usize = 64;
/// The event code that replaces that of each digit. RFC 4733 has not assigned it.
const HIDDEN_EVENT: u8 = 255;
/// RFC 4733 §2.3.
const EVENT_BYTES: usize = 4;
/// The bytes that are stored of a datagram in an unknown format.
const UNKNOWN_BYTES: usize = 12;
/// The part of an SRTCP packet that is never encrypted (RFC 3711 §3.4).
const RTCP_HEADER_BYTES: usize = 8;
/// The header of a DTLS record, and the type of a handshake message (RFC 6347 §4.1, §4.2.2).
const DTLS_HEADER_BYTES: usize = 14;
/// The sequence number, the length and the type of a T.38 packet (ITU-T T.38 §9.1).
const UDPTL_HEADER_BYTES: usize = 4;

/// The reason why a packet lacks a payload that its capture would otherwise store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    Dtmf,
    Paused,
    Encrypted,
    UnknownCodec,
}

impl Removal {
    pub fn words(self) -> &'static str {
        match self {
            Removal::Dtmf => "DTMF removed",
            Removal::Paused => "payload removed: the recording is paused",
            Removal::Encrypted => "payload removed: it is encrypted from end to end",
            Removal::UnknownCodec => "payload removed: it cannot be searched for DTMF",
        }
    }
}

/// A datagram that may be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MaskedPacket {
    pub at: Instant,
    pub is_received: bool,
    pub local: SocketAddr,
    pub remote: SocketAddr,
    /// The label of the reason, if the relay has dropped the packet.
    pub dropped: Option<&'static str>,
    pub removal: Option<Removal>,
    /// The beginning of the datagram.
    pub data: Vec<u8>,
    /// The length of the whole datagram.
    pub len: usize,
    /// The length of `data` in a capture of headers.
    pub header_len: usize,
}

impl MaskedPacket {
    fn cut(&mut self, len: usize) {
        self.data.truncate(len);
        self.header_len = self.header_len.min(len);
    }

    fn remove_payload(&mut self, removal: Option<Removal>) {
        self.data.truncate(self.header_len);
        self.removal = removal;
    }
}

/// The mask of one call. Call [`CaptureMask::push`] for each packet, and then [`CaptureMask::take`]. Packets
/// leave in another order than they came.
#[derive(Default)]
pub struct CaptureMask {
    /// By stream, side, and whether the packets are received.
    flows: HashMap<(u8, Side, bool), MaskedFlow>,
    ready: Vec<MaskedPacket>,
}

#[derive(Default)]
struct MaskedFlow {
    /// Decrypts SRTP that the relay has passed on unchanged.
    srtp: Option<(SrtpKeys, Receiver)>,
    probe: ToneProbe,
    /// Audio that a DTMF tone may yet follow, with the milliseconds of each packet.
    held: VecDeque<(MaskedPacket, u32)>,
    /// The audio that is still to be removed after the last tone.
    margin_ms: u32,
}

impl CaptureMask {
    /// Takes a packet. `now` is the time at which the relay has passed it to the sink.
    pub fn push(&mut self, now: Instant, mut packet: CapturedPacket) {
        let (at, dropped) = match packet.direction {
            PacketDirection::Received { at, dropped } => (at, dropped),
            PacketDirection::Sent => (now, None),
        };
        let is_received = packet.direction != PacketDirection::Sent;
        let flow = self.flows.entry((packet.stream, packet.side, is_received)).or_default();
        let sender = if is_received { packet.side } else { packet.side.other() };
        let stream = packet.settings.streams.get(usize::from(packet.stream));
        if let Some(stream) = stream.filter(|stream| stream.is_end_to_end) {
            let keys = stream.keys[slot(sender)].as_ref();
            packet.is_encrypted = !keys.is_some_and(|keys| flow.decrypt(keys, &mut packet.data));
        }
        let data = std::mem::take(&mut packet.data);
        let len = data.len();
        let (local, remote) = (packet.local, packet.remote);
        let mut masked = MaskedPacket {
            at,
            is_received,
            local,
            remote,
            dropped,
            removal: None,
            data,
            len,
            header_len: len,
        };
        match mask(&packet, &mut masked) {
            Some(codec) => flow.search(codec, masked, &mut self.ready),
            None => self.ready.push(masked),
        }
    }

    /// The packets that may be stored by `now`, or all of them at the end of the capture.
    pub fn take(&mut self, now: Option<Instant>) -> Vec<MaskedPacket> {
        for flow in self.flows.values_mut() {
            let is_due = |(packet, _): &mut (MaskedPacket, u32)| {
                now.is_none_or(|now| now >= packet.at + HOLD_MAX)
            };
            while let Some((packet, _)) = flow.held.pop_front_if(is_due) {
                self.ready.push(packet);
            }
        }
        std::mem::take(&mut self.ready)
    }
}

/// Removes what the type of a datagram forbids. Returns the codec if audio remains, which may contain tones.
fn mask(packet: &CapturedPacket, masked: &mut MaskedPacket) -> Option<AudioCodec> {
    if stun::is_stun(&masked.data) {
        return None;
    }
    match rtp::classify(&masked.data) {
        Packet::Rtp(_) => return mask_rtp(packet, masked),
        Packet::Rtcp if packet.is_encrypted => masked.cut(RTCP_HEADER_BYTES),
        Packet::Rtcp if packet.kind.is_rtp() => {}
        Packet::Rtcp | Packet::Other if packet.kind == StreamKind::Image => {
            masked.header_len = UDPTL_HEADER_BYTES.min(masked.len);
            keep_payload_if_allowed(packet, masked);
        }
        Packet::Other if dtls::is_dtls(&masked.data) => masked.cut(DTLS_HEADER_BYTES),
        Packet::Rtcp | Packet::Other => masked.cut(UNKNOWN_BYTES),
    }
    None
}

fn mask_rtp(packet: &CapturedPacket, masked: &mut MaskedPacket) -> Option<AudioCodec> {
    let header_len = Header::length_in(&masked.data).unwrap_or(UNKNOWN_BYTES).min(masked.len);
    masked.header_len = header_len;
    let split = Header::split(&masked.data).map(|(header, payload)| (header, payload.len()));
    let (StreamKind::Audio, Some((header, payload_len))) = (packet.kind, split) else {
        masked.remove_payload(None);
        return None;
    };
    // The length identifies a telephone event even if its payload type is not the one in SDP. Its flags and
    // its duration stay, because they explain most faults of DTMF.
    if payload_len == EVENT_BYTES && !packet.is_encrypted {
        masked.header_len = header_len + EVENT_BYTES;
        masked.remove_payload(None);
        masked.data.iter_mut().skip(header_len).take(1).for_each(|code| *code = HIDDEN_EVENT);
        return None;
    }
    if !keep_payload_if_allowed(packet, masked) {
        return None;
    }
    let stream = packet.settings.streams.get(usize::from(packet.stream));
    let formats = stream.map_or(&[][..], |stream| &stream.formats[slot(packet.side)]);
    let codec = rtp::codec_of(formats, header.payload_type);
    if codec.is_none() {
        masked.remove_payload(Some(Removal::UnknownCodec));
    }
    codec
}

/// Removes the payload unless the capture stores it, and returns whether it stays.
fn keep_payload_if_allowed(packet: &CapturedPacket, masked: &mut MaskedPacket) -> bool {
    // A dropped packet may be the audio of another customer's call, and a party on hold expects no listener.
    let is_foreign = masked.dropped.is_some() || packet.is_unexpected;
    let removal = if packet.settings.content == CaptureContent::Headers || is_foreign {
        None
    } else if packet.settings.is_paused {
        Some(Removal::Paused)
    } else if packet.is_encrypted {
        Some(Removal::Encrypted)
    } else {
        return true;
    };
    masked.remove_payload(removal);
    false
}

impl MaskedFlow {
    /// Decrypts RTP or RTCP with the key of its sender, and returns whether that has worked.
    fn decrypt(&mut self, keys: &SrtpKeys, data: &mut Vec<u8>) -> bool {
        self.srtp.take_if(|(known, _)| known != keys);
        // The capture may begin after a rollover of the sequence numbers.
        let new = || (keys.clone(), Receiver::following(&keys.theirs, keys.mki_len));
        let (_, receiver) = self.srtp.get_or_insert_with(new);
        let mut plain = data.clone();
        let decrypted = match rtp::classify(data) {
            Packet::Rtp(_) => receiver.unprotect_rtp(&mut plain),
            Packet::Rtcp => receiver.unprotect_rtcp(&mut plain),
            Packet::Other => return false,
        };
        let Ok(len) = decrypted else { return false };
        plain.truncate(len);
        *data = plain;
        true
    }

    /// Searches audio for DTMF tones, and releases the packets that no tone follows closely.
    fn search(
        &mut self,
        codec: AudioCodec,
        mut packet: MaskedPacket,
        ready: &mut Vec<MaskedPacket>,
    ) {
        let probed = Header::split(&packet.data).and_then(|(header, payload)| {
            self.probe.listen(codec, (header.timestamp, false), payload, |_| {}).ok()
        });
        let Some(audio) = probed else {
            packet.remove_payload(Some(Removal::UnknownCodec));
            return ready.push(packet);
        };
        let is_near_tone = audio.code.is_some() || self.margin_ms > 0;
        self.margin_ms = self.margin_ms.saturating_sub(audio.ms);
        if audio.code.is_some() {
            self.margin_ms = MARGIN_MS;
        }
        self.held.push_back((packet, audio.ms));
        if is_near_tone {
            for (mut packet, _) in self.held.drain(..) {
                packet.remove_payload(Some(Removal::Dtmf));
                ready.push(packet);
            }
        }
        while self.held.len() > HELD_MAX
            || self.held.iter().skip(1).map(|(_, ms)| ms).sum::<u32>() >= MARGIN_MS
        {
            ready.extend(self.held.pop_front().map(|(packet, _)| packet));
        }
    }
}
