//! Encrypts packets before they are sent.
//!
//! Two different packets must never be encrypted with one key under the same SSRC and index: with GCM
//! that would reveal the authentication key. The SSRC and the sequence numbers come from the plain
//! side, which may choose them as it likes. A source therefore keeps its SSRC only if no other one
//! has used it under this key. Otherwise its packets leave under another SSRC: when it restarts its
//! sequence numbers, when it returns after its state was dropped, and when another sender had the key
//! or the peer before.
//!
//! The streams of a BUNDLE group share one sender. Each source belongs to one stream, so two streams
//! with the same SSRC leave under different ones.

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
/// Our own sequence numbers begin below this, so half of all numbers lie before their rollover (RFC 4568 §6.4).
const FIRST_SEQUENCE_LIMIT: u16 = 1 << 15;
/// Our own sequence numbers leave out a longer jump of the plain side's (RFC 3550 §A.1).
const DROPOUT_MAX: u64 = 3_000;
/// The smallest replay window that a receiver may have (RFC 3711 §3.3.2).
const PEER_WINDOW_MIN: u64 = 64;
/// The replay window of most receivers.
const PEER_WINDOW_USUAL: u64 = 128;
/// Number of packets in a row behind the usual window after which they are no longer taken for
/// retransmissions.
const BEHIND_RUN: u8 = 8;

/// Encrypts the packets to one side of a stream.
pub struct Sender {
    suite: Suite,
    rtp: Cipher,
    rtcp: Cipher,
    /// The source of the last packet is the last element.
    sources: SmallVec<Box<Source>, 1>,
    /// All SSRCs that outgoing RTP packets have used.
    used: HashSet<u32>,
    /// Added to each SSRC.
    offset: u32,
    rtcp_index: u32,
    has_own_numbers: bool,
    encrypts_rtcp: bool,
}

struct Source {
    stream: u8,
    /// The SSRC that the plain side has chosen.
    ssrc: u32,
    /// The SSRC in the encrypted packets.
    outgoing: u32,
    /// The plain side's extended sequence numbers are this far ahead of our numbers.
    gap: u32,
    window: Window,
    /// The last refused packets.
    refused: Run,
    /// No packet has continued the highest index yet, so its packet may be a stray one.
    has_jumped: bool,
    /// The last packets that were new, but too old for most receivers.
    behind: Run,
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
            has_own_numbers: false,
            encrypts_rtcp: true,
        }
    }

    /// Keeps the next rollover of the sequence numbers far away from a receiver's first packet.
    ///
    /// A receiver assumes that the rollover counter of its first packet is 0 (RFC 3711 §3.3.1). A phone that
    /// ignores early media could otherwise miss a rollover, and then decrypt nothing.
    #[must_use]
    pub fn with_own_numbers(self) -> Sender {
        Sender { has_own_numbers: true, ..self }
    }

    /// Sets whether RTCP is encrypted, or only authenticated.
    pub fn encrypt_rtcp(&mut self, encrypts: bool) {
        self.encrypts_rtcp = encrypts;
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
        self.protect_rtp_of(0, buffer, len)
    }

    /// Like [`Sender::protect_rtp`], for one of several streams.
    pub fn protect_rtp_of(
        &mut self,
        stream: u8,
        buffer: &mut [u8],
        len: usize,
    ) -> Result<usize, Error> {
        let header = buffer.get(..len).and_then(packet::header).ok_or(Error::Malformed)?;
        let end = len + self.rtp.tag_len();
        let (packet, tag) = split(buffer, len, end)?;
        let at = self.next(stream, header.ssrc, header.sequence)?;
        if let Some(fixed) = packet.first_chunk_mut::<12>() {
            fixed[2..4].copy_from_slice(&at.index.to_be_bytes()[6..]);
            fixed[8..].copy_from_slice(&at.ssrc.to_be_bytes());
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
        self.protect_rtcp_of(0, buffer, len)
    }

    /// Like [`Sender::protect_rtcp`], for one of several streams.
    pub fn protect_rtcp_of(
        &mut self,
        stream: u8,
        buffer: &mut [u8],
        len: usize,
    ) -> Result<usize, Error> {
        let ssrc = buffer.get(..len).and_then(packet::rtcp_ssrc).ok_or(Error::Malformed)?;
        let end = len + self.rtcp.tag_len() + 4;
        let (packet, trailer) = split(buffer, len, end)?;
        if self.rtcp_index > RTCP_INDEX_MAX {
            return Err(Error::Exhausted);
        }
        self.rename(stream, packet);
        let outgoing = self.outgoing(stream, ssrc);
        let at = Position { ssrc: outgoing, index: u64::from(self.rtcp_index) };
        // The highest bit marks the packet as encrypted.
        let index = (self.rtcp_index | u32::from(self.encrypts_rtcp) << 31).to_be_bytes();
        self.rtcp_index += 1;
        let (head, body) = packet.split_at_mut(if self.encrypts_rtcp { RTCP_HEADER } else { len });
        match &self.rtcp {
            Cipher::Cm(cm) => {
                cm.apply(at, body);
                let (slot, tag) = trailer.split_at_mut(4);
                slot.copy_from_slice(&index);
                cm.write_tag(packet, index, tag);
            }
            Cipher::Gcm(gcm) => {
                let aad: SmallVec<u8, 16> = head.iter().chain(&index).copied().collect();
                let (tag, slot) = trailer.split_at_mut(16);
                tag.copy_from_slice(&gcm.seal(at, &aad, body)?);
                slot.copy_from_slice(&index);
            }
        }
        Ok(end)
    }

    /// Rewrites the sender's SSRC in an RTCP packet to match its outgoing RTP packets. Use it for
    /// RTCP that another [`Sender`] encrypts.
    pub fn rename(&self, stream: u8, packet: &mut [u8]) {
        let source = packet::rtcp_ssrc(packet).map(|ssrc| (ssrc, self.outgoing(stream, ssrc)));
        if let Some((ssrc, outgoing)) = source.filter(|(ssrc, outgoing)| ssrc != outgoing) {
            packet::rename_sender(packet, ssrc, outgoing);
        }
    }

    fn source(&self, stream: u8, ssrc: u32) -> Option<&Source> {
        self.sources.iter().map(Box::as_ref).find(|s| s.stream == stream && s.ssrc == ssrc)
    }

    fn source_sent_as(&self, outgoing: u32) -> Option<&Source> {
        self.sources.iter().map(Box::as_ref).find(|source| source.outgoing == outgoing)
    }

    /// The SSRC in encrypted packets of a source.
    fn outgoing(&self, stream: u8, ssrc: u32) -> u32 {
        self.source(stream, ssrc).map_or(ssrc.wrapping_add(self.offset), |s| s.outgoing)
    }

    /// The stream whose packets the peer receives under an SSRC.
    pub fn stream_of(&self, outgoing: u32) -> Option<u8> {
        self.source_sent_as(outgoing).map(|source| source.stream)
    }

    /// The sequence number under which the peer knows a packet of the plain side.
    pub fn sequence_of(&self, stream: u8, ssrc: u32, sequence: u16) -> u16 {
        self.source(stream, ssrc).map_or(sequence, |source| source.own_sequence(sequence))
    }

    /// Restores the plain side's SSRCs and sequence numbers in a decrypted RTCP packet of the peer, which
    /// reports on the packets that it receives.
    pub fn restore_reported(&self, packet: &mut [u8]) {
        packet::restore_reported(packet, |ssrc| {
            self.source_sent_as(ssrc).map_or((ssrc, 0), |source| (source.ssrc, source.gap))
        });
    }

    /// The index of the next RTCP packet.
    pub fn rtcp_index(&self) -> u32 {
        self.rtcp_index
    }

    /// The SSRC and index for the next packet of a source. Marks the index as used.
    pub(super) fn next(&mut self, stream: u8, ssrc: u32, sequence: u16) -> Result<Position, Error> {
        let known = self.sources.iter().position(|s| s.stream == stream && s.ssrc == ssrc);
        if let Some(at) = known.filter(|at| at + 1 < self.sources.len()) {
            self.sources[at..].rotate_left(1);
        }
        if let Some(source) = self.sources.last_mut().filter(|_| known.is_some())
            && let Next::Index(index) = source.next(sequence, self.has_own_numbers)?
        {
            return Ok(Position { ssrc: source.outgoing, index });
        }
        let outgoing = self.unused(ssrc)?;
        if known.is_some() {
            self.sources.pop();
        } else if self.sources.len() >= SOURCES_MAX {
            self.sources.remove(0);
        }
        let first = if self.has_own_numbers { sequence % FIRST_SEQUENCE_LIMIT } else { sequence };
        let gap = u32::from(sequence - first);
        let index = u64::from(first);
        self.sources.push(Box::new(Source {
            stream,
            ssrc,
            outgoing,
            gap,
            window: Window::from(index),
            refused: Run::default(),
            has_jumped: true,
            behind: Run::default(),
        }));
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
    fn own_sequence(&self, sequence: u16) -> u16 {
        sequence.wrapping_sub(packet::low_half(self.gap))
    }

    /// Chooses the index of a packet where the numbers are our own.
    ///
    /// Gaps and late packets keep their distances, so that the receiver sees loss and can ask for
    /// retransmissions. But a stray packet far ahead moves the receiver's replay window past the real
    /// packets, so these continue after the stray one.
    fn own_index(&mut self, sequence: u16) -> u64 {
        let highest = self.window.highest;
        let index = estimate(highest, self.own_sequence(sequence));
        let lag = highest.saturating_sub(index);
        let mut has_returned = self.has_jumped && lag >= PEER_WINDOW_MIN;
        // Several stray packets in a row look like the end of an outage, until the real ones go on.
        if lag >= PEER_WINDOW_USUAL && self.window.age(index) == Age::New {
            has_returned |= self.behind.add(sequence) >= BEHIND_RUN;
        } else {
            self.behind = Run::default();
        }
        if has_returned || index > highest + DROPOUT_MAX {
            return self.continue_with(sequence);
        }
        if index > highest {
            self.has_jumped = index - highest >= PEER_WINDOW_MIN;
        }
        index
    }

    /// Changes the gap so that a packet follows the highest index. Returns the packet's index.
    fn continue_with(&mut self, sequence: u16) -> u64 {
        let index = self.window.highest + 1;
        let [.., high, low] = index.to_be_bytes();
        let skipped = self.own_sequence(sequence).wrapping_sub(u16::from_be_bytes([high, low]));
        self.gap = self.gap.wrapping_add_signed(skipped.cast_signed().into());
        self.has_jumped = true;
        index
    }

    fn next(&mut self, sequence: u16, has_own_numbers: bool) -> Result<Next, Error> {
        let index = if has_own_numbers {
            self.own_index(sequence)
        } else {
            estimate(self.window.highest, self.own_sequence(sequence))
        };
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
