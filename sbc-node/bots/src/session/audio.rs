//! The RTP packets between the gateway and the relay (RFC 3550 §5.1), and the frames of their audio.

use std::time::Duration;

use media_dsp::Header;

pub(super) const FRAME: Duration = Duration::from_millis(20);
pub(super) const FRAME_BYTES: usize = 160;
pub(super) const FRAME_TICKS: u32 = 160;
pub(super) const PCMU: u8 = 0;
pub(super) const PCMA: u8 = 8;
/// In µ-law.
pub(super) const SILENCE: u8 = 0xff;

pub(super) type Frame = [u8; FRAME_BYTES];

/// The header and the payload of a packet.
pub(crate) fn read(packet: &[u8]) -> Option<(Header, &[u8])> {
    let (&[flags, kind, s0, s1, t0, t1, t2, t3, ssrc @ ..], rest) =
        packet.split_first_chunk::<12>()?;
    if flags >> 6 != 2 {
        return None;
    }
    let mut payload = rest.get(4 * usize::from(flags & 0x0f)..)?;
    if flags & 0x10 != 0 {
        let (&[_, _, high, low], rest) = payload.split_first_chunk::<4>()?;
        payload = rest.get(4 * usize::from(u16::from_be_bytes([high, low]))..)?;
    }
    if flags & 0x20 != 0 {
        payload = payload.get(..payload.len().checked_sub(usize::from(*payload.last()?))?)?;
    }
    let header = Header {
        marker: kind & 0x80 != 0,
        payload_type: kind & 0x7f,
        sequence: u16::from_be_bytes([s0, s1]),
        timestamp: u32::from_be_bytes([t0, t1, t2, t3]),
        ssrc: u32::from_be_bytes(ssrc),
    };
    Some((header, payload))
}

pub(crate) fn write(header: Header, payload: &[u8]) -> Vec<u8> {
    let start = [0x80, u8::from(header.marker) << 7 | header.payload_type];
    let Header { sequence, timestamp, ssrc, .. } = header;
    [&start[..], &sequence.to_be_bytes(), &timestamp.to_be_bytes(), &ssrc.to_be_bytes(), payload]
        .concat()
}
