//! Encrypts packets before they are sent.
//!
//! Two different packets must never be encrypted with one key under the same SSRC and index: with GCM
//! that would reveal the authentication key. The SSRC and the sequence numbers come from the plain
//! side, which may choose them as it likes. A source therefore keeps its SSRC only if no other one
//! has used it under this key. Otherwise its packets leave under another SSRC: when it restarts its
//! sequence numbers, when it returns after its state was dropped, and when another sender had the key
//! or the peer before.

use std::collections::HashSet;

use smallvec::SmallVec;

use super::cipher::{Cipher, Kind, Position};
use super::index::{Age, Run, Window, estimate};
use super::packet::{self, RTCP_HEADER};
use super::{Error, SOURCES_MAX};
use crate::cache::prefetch;
use crate::{MasterKey, Suite};

/// Number of refused packets in a row after which a source counts as restarted. Two are enough if
/// they are older than the replay window. Inside the window, the run must be longer than a burst of
/// duplicates.
const RESTART_OLD: u8 = 2;
const RESTART_REPEATED: u8 = 8;
/// Number of SSRCs that one key may protect. Beyond it new sources are refused.
const SSRCS_MAX: usize = 4_096;
/// SRTCP indexes have 31 bits.
const RTCP_INDEX_MAX: u32 = (1 << 31) - 1;
/// A sender that replaces another one begins this far above the last known SRTCP index, because the
/// index is not recorded for each packet.
const RTCP_STEP: u32 = 1 << 16;
/// The distance between an SSRC and the next one that is tried in its place. It is odd, so that all
/// SSRCs are reached.
const STEP: u32 = 0x9e37_79b9;

/// Encrypts the packets to one side of a stream.
pub struct Sender {
    suite: Suite,
    rtp: Cipher,
    rtcp: Cipher,
    /// The source of the last packet is the last element.
    sources: SmallVec<[Box<Source>; 1]>,
    /// All SSRCs that outgoing RTP packets have used.
    used: HashSet<u32>,
    /// Added to each SSRC.
    offset: u32,
    rtcp_index: u32,
}

struct Source {
    /// The SSRC that the plain side has chosen.
    ssrc: u32,
    /// The SSRC in the encrypted packets.
    outgoing: u32,
    window: Window,
    /// The last refused packets.
    refused: Run,
}

/// The next packet of a source.
enum Next {
    Index(u64),
    /// The source has restarted its sequence numbers.
    Restart,
}

impl Sender {
    /// The first sender to a peer. Create only one per master key: a second one would use the same
    /// indexes again.
    pub fn new(key: &MasterKey) -> Sender {
        Sender { rtcp_index: 0, ..Sender::following(key, 0, 0) }
    }

    /// A sender to a peer that had packets from another one before: from another node under the same
    /// key, or from this node under a former key. All sources get new SSRCs, which a random `offset`
    /// determines. Rollover counters then begin at 0 for the peer as well, whether or not it keeps
    /// them when the key changes (RFC 3711 §3.3.1). `rtcp_index` is the last known one of the former
    /// sender, or 0.
    pub fn following(key: &MasterKey, offset: u32, rtcp_index: u32) -> Sender {
        Sender {
            suite: key.suite(),
            rtp: Cipher::new(key, Kind::Rtp),
            rtcp: Cipher::new(key, Kind::Rtcp),
            sources: SmallVec::new(),
            used: HashSet::new(),
            offset,
            rtcp_index: rtcp_index.saturating_add(RTCP_STEP),
        }
    }

    pub fn suite(&self) -> Suite {
        self.suite
    }

    /// Loads what the next RTP packet needs into the processor's caches.
    pub fn prefetch(&self) {
        self.rtp.prefetch();
        if let Some(source) = self.sources.last() {
            prefetch(&**source);
        }
    }

    /// Encrypts the RTP packet in `buffer[..len]` and returns its new length.
    pub fn protect_rtp(&mut self, buffer: &mut [u8], len: usize) -> Result<usize, Error> {
        let header = buffer.get(..len).and_then(packet::header).ok_or(Error::Malformed)?;
        let end = len + self.rtp.tag_len();
        let (packet, tag) = split(buffer, len, end)?;
        let at = self.next(header.ssrc, header.sequence)?;
        if let Some(field) = packet.get_mut(8..12) {
            field.copy_from_slice(&at.ssrc.to_be_bytes());
        }
        let (head, payload) = packet.split_at_mut(header.len);
        match &self.rtp {
            Cipher::Cm(cm) => {
                cm.apply(at, payload);
                let rollovers = u32::try_from(at.index >> 16).map_err(|_| Error::Exhausted)?;
                cm.write_tag(packet, rollovers.to_be_bytes(), tag);
            }
            Cipher::Gcm(gcm) => tag.copy_from_slice(&gcm.seal(at, head, payload)?),
        }
        Ok(end)
    }

    /// Encrypts the RTCP packet in `buffer[..len]` and returns its new length.
    pub fn protect_rtcp(&mut self, buffer: &mut [u8], len: usize) -> Result<usize, Error> {
        let ssrc = buffer.get(..len).and_then(packet::rtcp_ssrc).ok_or(Error::Malformed)?;
        let end = len + self.rtcp.tag_len() + 4;
        let (packet, trailer) = split(buffer, len, end)?;
        if self.rtcp_index > RTCP_INDEX_MAX {
            return Err(Error::Exhausted);
        }
        self.rename(packet);
        let outgoing = self.outgoing(ssrc);
        let at = Position { ssrc: outgoing, index: u64::from(self.rtcp_index) };
        // The highest bit marks the packet as encrypted.
        let index = (self.rtcp_index | 1 << 31).to_be_bytes();
        self.rtcp_index += 1;
        let (head, body) = packet.split_at_mut(RTCP_HEADER);
        match &self.rtcp {
            Cipher::Cm(cm) => {
                cm.apply(at, body);
                let (place, tag) = trailer.split_at_mut(4);
                place.copy_from_slice(&index);
                cm.write_tag(packet, index, tag);
            }
            Cipher::Gcm(gcm) => {
                let mut aad = [0; RTCP_HEADER + 4];
                aad[..RTCP_HEADER].copy_from_slice(head);
                aad[RTCP_HEADER..].copy_from_slice(&index);
                let (tag, place) = trailer.split_at_mut(16);
                tag.copy_from_slice(&gcm.seal(at, &aad, body)?);
                place.copy_from_slice(&index);
            }
        }
        Ok(end)
    }

    /// Rewrites the sender's SSRC in an RTCP packet to match its outgoing RTP packets. Use it for
    /// RTCP that another [`Sender`] encrypts.
    pub fn rename(&self, packet: &mut [u8]) {
        let source = packet::rtcp_ssrc(packet).map(|ssrc| (ssrc, self.outgoing(ssrc)));
        if let Some((ssrc, outgoing)) = source.filter(|(ssrc, outgoing)| ssrc != outgoing) {
            packet::rename_sender(packet, ssrc, outgoing);
        }
    }

    /// The SSRC in encrypted packets of a source.
    fn outgoing(&self, ssrc: u32) -> u32 {
        let source = self.sources.iter().find(|s| s.ssrc == ssrc);
        source.map_or(ssrc.wrapping_add(self.offset), |s| s.outgoing)
    }

    /// Restores the SSRCs that the plain side has chosen in a decrypted RTCP packet of the peer, which
    /// reports on the SSRCs that it receives.
    pub fn restore_reported(&self, packet: &mut [u8]) {
        packet::rename_reported(packet, |ssrc| {
            let source = self.sources.iter().rev().find(|s| s.outgoing == ssrc);
            source.map_or(ssrc, |s| s.ssrc)
        });
    }

    /// The index of the next RTCP packet.
    pub fn rtcp_index(&self) -> u32 {
        self.rtcp_index
    }

    /// The SSRC and index for the next packet of a source. Marks the index as used.
    pub(super) fn next(&mut self, ssrc: u32, sequence: u16) -> Result<Position, Error> {
        let known = self.sources.iter().position(|s| s.ssrc == ssrc);
        if let Some(at) = known.filter(|at| at + 1 < self.sources.len()) {
            self.sources[at..].rotate_left(1);
        }
        if let Some(source) = self.sources.last_mut().filter(|_| known.is_some())
            && let Next::Index(index) = source.next(sequence)?
        {
            return Ok(Position { ssrc: source.outgoing, index });
        }
        let outgoing = self.unused(ssrc)?;
        if known.is_some() {
            self.sources.pop();
        } else if self.sources.len() >= SOURCES_MAX {
            self.sources.remove(0);
        }
        let index = u64::from(sequence);
        let (window, refused) = (Window::from(index), Run::default());
        self.sources.push(Box::new(Source { ssrc, outgoing, window, refused }));
        Ok(Position { ssrc: outgoing, index })
    }

    /// Reserves an outgoing SSRC that no packet has used yet.
    fn unused(&mut self, ssrc: u32) -> Result<u32, Error> {
        if self.used.len() >= SSRCS_MAX {
            return Err(Error::Exhausted);
        }
        let mut outgoing = ssrc.wrapping_add(self.offset);
        while !self.used.insert(outgoing) {
            outgoing = outgoing.wrapping_add(STEP);
        }
        Ok(outgoing)
    }
}

impl Source {
    fn next(&mut self, sequence: u16) -> Result<Next, Error> {
        let index = estimate(self.window.highest, sequence);
        let enough = match self.window.age(index) {
            Age::New => {
                self.window.take(index);
                self.refused = Run::default();
                return Ok(Next::Index(index));
            }
            Age::Exhausted => return Err(Error::Exhausted),
            Age::Old => RESTART_OLD,
            Age::Repeated => RESTART_REPEATED,
        };
        if self.refused.add(sequence) < enough {
            return Err(Error::Repeated);
        }
        Ok(Next::Restart)
    }
}

/// Splits `buffer` into the packet and the space for its trailer.
fn split(buffer: &mut [u8], len: usize, end: usize) -> Result<(&mut [u8], &mut [u8]), Error> {
    Ok(buffer.get_mut(..end).ok_or(Error::NoSpace)?.split_at_mut(len))
}
