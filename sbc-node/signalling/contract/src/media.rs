//! The interface between the core and the media anchor.
//!
//! The edge implements [`Anchor`] with the `media-anchor` crate, and [`fake`] without sockets.
//! Calls are synchronous because port allocation is a local decision. Media packets never pass
//! through here.

use std::any::Any;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

pub use media_crypto::{Fingerprint, Suite};
pub use media_types::{
    AmrBand, AmrFormat, AudioCodec, Digit, FaxReport, InterfaceId, Interval, Keys, Latch, Local,
    MediaError, Mixing, Mos, Play, PlayMode, Processing, Protection, ProvedHosts, Quality,
    RecordingFault, Remote, Renumbering, Side, SideSpec, SourceCheckpoint, SrtpKeys, StreamKind,
    Tally, Transcoding, VoiceId,
};

#[cfg(test)]
pub(crate) mod contract;
pub mod fake;
mod msrp;

pub use msrp::{MsrpPeer, MsrpSide, MsrpStream, MsrpTerms};

/// Identifies the media session of one call. Chosen by the core, unique per node for the call's
/// life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MediaId(pub u64);

/// Maximum number of active streams (`m=` lines) in one session.
pub const MAX_STREAMS: usize = 8;

/// One side of a stream that another node held before (failover that takes over its addresses).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Taken {
    pub spec: SideSpec,
    /// The addresses advertised to the peer.
    pub local: Local,
    /// The source that the other node had latched, if any.
    pub latched: Option<SocketAddr>,
}

/// The relay's settings for sides A and B of one stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamSettings {
    pub protections: [Protection; 2],
    pub processings: [Processing; 2],
}

impl StreamSettings {
    /// Whether the relay transcodes, renumbers or translates what one side sends for the other.
    pub fn converts(&self) -> bool {
        self.conversions().contains(&true)
    }

    /// Whether the relay gives each event of both sides the other side's format.
    pub fn rewrites_all_events(&self) -> bool {
        let converts_audio = |side: &Processing| !side.convert.is_empty() || side.t38.is_some();
        self.conversions() == [true; 2] || self.processings.iter().any(converts_audio)
    }

    /// [`StreamSettings::converts`] for the packets of side A and of side B.
    fn conversions(&self) -> [bool; 2] {
        let converts = |from: &Processing, to: &Processing| {
            let translates_dtmf = from.events.zip(to.events).is_some_and(|(sent, taken)| {
                sent.clock_hz != taken.clock_hz || !from.events_sent.contains(&taken)
            });
            !from.convert.is_empty() || from.t38.is_some() || translates_dtmf
        };
        let [a, b] = &self.processings;
        [converts(a, b), converts(b, a)]
    }
}

/// The encryption of the packets between the SBC and an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Encryption {
    None,
    Sdes(Suite),
    /// `None` until the first handshake is complete.
    Dtls(Option<Suite>),
    /// The endpoints of both legs have the same SRTP keys, and the SBC relays the packets
    /// unchanged.
    EndToEnd(Suite),
}

impl Encryption {
    /// The scheme as a stable word for metrics.
    pub fn scheme(self) -> &'static str {
        match self {
            Encryption::None => "none",
            Encryption::Sdes(_) => "sdes",
            Encryption::Dtls(_) => "dtls",
            Encryption::EndToEnd(_) => "end-to-end",
        }
    }

    fn suite(self) -> Option<Suite> {
        match self {
            Encryption::None => None,
            Encryption::Sdes(suite) | Encryption::EndToEnd(suite) => Some(suite),
            Encryption::Dtls(suite) => suite,
        }
    }
}

/// The scheme, and the suite if there is one: `dtls AEAD_AES_128_GCM`.
impl fmt::Display for Encryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.scheme())?;
        self.suite().map_or(Ok(()), |suite| write!(f, " {}", suite.name()))
    }
}

/// Counters of one side of one stream; packets are those *received from* that side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SideStats {
    pub packets: u64,
    pub bytes: u64,
    /// Packets received from that side and dropped: wrong source, wrong direction or no peer yet.
    pub dropped: u64,
    /// Expected minus received, RFC 3550 §A.3.
    pub lost: u64,
    /// Interarrival jitter in microseconds, RFC 3550 §A.8.
    pub jitter_us: u32,
    pub ssrc: u32,
    /// The latched source, if any.
    pub latched: Option<SocketAddr>,
    /// The RTP source that the side's endpoint hears, once the SBC has written to it.
    pub source: Option<SourceCheckpoint>,
    /// `kernel`, or the reason why the media goes through userspace; for display.
    pub backend: &'static str,
    /// Added by the call; `None` until it is answered.
    pub encryption: Option<Encryption>,
    /// `None` without audio from the side.
    pub quality: Option<Quality>,
    /// The fax of a side that has T.38 while the SBC is the gateway.
    pub fax: Option<FaxReport>,
    /// The last transcoding of the side's audio; added by the call.
    pub converted: Option<Transcoding>,
    /// The side sent nothing, and the last SDPs expected nothing, as in a paging call or on hold; added by the call.
    pub is_receive_only: bool,
}

impl SideStats {
    /// The counters that another node continues; `None` if nothing was counted.
    pub fn tally(&self) -> Option<Tally> {
        let SideStats { packets, bytes, dropped, lost, quality, fax, .. } = *self;
        let tally = Tally { packets, bytes, dropped, lost, quality, fax };
        (tally != Tally::default()).then_some(tally)
    }
}

/// Counters of one stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamStats {
    pub a: SideStats,
    pub b: SideStats,
    /// True while the kernel relays the stream.
    pub kernel: bool,
}

/// The media anchor as seen by a call.
///
/// Streams are numbered by their `m=` line from 0. All calls are cheap and never block on I/O.
pub trait Anchor: Any {
    /// `None` if the node relays no MSRP.
    fn msrp_terms(&self) -> Option<MsrpTerms> {
        None
    }

    /// Replaces the MSRP streams of a session.
    fn relay_msrp(&mut self, _id: MediaId, _streams: &[MsrpStream]) {}

    /// Creates a session without streams. Media silence is reported after `timeout`.
    fn open(&mut self, id: MediaId, timeout: Option<Duration>) -> Result<(), MediaError>;

    /// Gives one side of stream `index` a port pair. A `spec` already used for that side since the
    /// last [`Anchor::settle`] gets the same ports again, whatever the kind. Another `spec` gets
    /// its own ports: media is sent from the last ones bound and accepted on all of them.
    fn bind(
        &mut self,
        id: MediaId,
        index: usize,
        kind: StreamKind,
        side: Side,
        spec: SideSpec,
    ) -> Result<Local, MediaError>;

    /// Call it when the offer is answered: frees all ports of each side except the last ones bound.
    fn settle(&mut self, _id: MediaId) {}

    /// Like [`Anchor::bind`], but with the ports that another node had allocated.
    fn rebind(
        &mut self,
        id: MediaId,
        index: usize,
        kind: StreamKind,
        side: Side,
        taken: &Taken,
    ) -> Result<(), MediaError>;

    /// Continues the RTP source that the endpoint of a side has heard in another call or from
    /// another node. Call it after the side is bound, and then give it a [`Processing`]: the source
    /// ends if that has no formats.
    fn continue_source(
        &mut self,
        _id: MediaId,
        _index: usize,
        _side: Side,
        _checkpoint: SourceCheckpoint,
    ) -> Result<(), MediaError> {
        Ok(())
    }

    /// Whether media may be sent to the address in the SDP. Changes nothing.
    fn check(&mut self, _id: MediaId, _remote: &Remote) -> Result<(), MediaError> {
        Ok(())
    }

    /// Sets the remote endpoint of one side of a stream, from its SDP. `relearn` starts a new
    /// learning window.
    fn remote(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
        remote: &Remote,
        relearn: bool,
    ) -> Result<(), MediaError>;

    /// Sets the protection of the packets between the SBC and a side's endpoint. Unchanged parts
    /// keep their state.
    fn protect(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
        protection: &Protection,
    ) -> Result<(), MediaError>;

    /// Sets the processing of a side's audio. Unchanged parts keep their state. A relay without
    /// media services refuses.
    fn process(
        &mut self,
        _id: MediaId,
        _index: usize,
        _side: Side,
        _processing: &Processing,
    ) -> Result<(), MediaError> {
        Err(MediaError::Unknown)
    }

    /// Writes a DTMF digit into the audio for a side, in the form that [`Anchor::process`] has set.
    fn send_digit(
        &mut self,
        _id: MediaId,
        _index: usize,
        _side: Side,
        _digit: Digit,
    ) -> Result<(), MediaError> {
        Err(MediaError::Unknown)
    }

    /// Begins or changes the capture of a session's packets, or ends it for `None`.
    fn capture(&mut self, _id: MediaId, _capture: Option<media_types::Capture>) {}

    /// Sets the hosts whose keepalives may latch the streams of a side.
    fn prove_hosts(&mut self, _id: MediaId, _side: Side, _hosts: ProvedHosts) {}

    /// Moves the ports of a BUNDLE group, with their ICE session and keys, from the first of two bound
    /// streams to the second. The first stream gets the ports of the second.
    fn swap_transport(
        &mut self,
        id: MediaId,
        streams: [usize; 2],
        side: Side,
    ) -> Result<(), MediaError>;

    /// Asks the endpoint of a side for a key frame by RTCP.
    fn request_key_frame(
        &mut self,
        id: MediaId,
        index: usize,
        side: Side,
    ) -> Result<(), MediaError>;

    /// Whether the relay has the capacity to transcode another call.
    fn can_transcode(&self) -> bool {
        false
    }

    /// Whether the relay has a gateway between T.38 and G.711.
    fn can_fax(&self) -> bool {
        false
    }

    /// Whether the relay can begin a recording in a file.
    fn can_record(&self) -> bool {
        false
    }

    /// The fingerprint of our DTLS certificate; `None` if the relay does not support DTLS.
    fn fingerprint(&self) -> Option<Fingerprint>;

    /// Ends one stream (port 0) and frees its ports.
    fn drop_stream(&mut self, id: MediaId, index: usize);

    /// Continues the counters that a bound side had on another node.
    fn continue_tally(&mut self, _id: MediaId, _index: usize, _side: Side, _tally: Tally) {}

    /// Counters of every stream; empty if the session is unknown.
    fn stats(&mut self, id: MediaId) -> Vec<StreamStats>;

    /// Ends the session, frees everything, returns the last counters.
    fn close(&mut self, id: MediaId) -> Vec<StreamStats>;
}
