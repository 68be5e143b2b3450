//! The media session of a call: its streams, and the offer that has no answer yet.

use bytes::Bytes;
use media_crypto::Role;
use media_crypto::ice::Credentials;
use media_types::Tap;
use smallvec::SmallVec;

use super::services::Services;
use crate::contract::RecordingState;
use crate::media::{
    Fingerprint, Local, MediaId, Processing, Remote, Side, SideSpec, SrtpKeys, StreamKind,
};
use crate::sdp::StreamAnchor;

/// The media session of a call.
#[derive(Debug)]
pub(crate) struct Media {
    pub(crate) id: MediaId,
    pub(crate) open: bool,
    pub(crate) streams: SmallVec<[StreamState; 1]>,
    /// Whether a stream of the call was ever encrypted on only one leg, or differently on the two
    /// legs.
    pub(crate) secured: bool,
    /// Our ICE credentials for all phones that ring together: they are offered the same ports.
    pub(crate) ice: Option<Credentials>,
    /// The last offer, until its exchange is over: several forks may answer it.
    pub(crate) offer: Option<Box<Offer>>,
    /// The state before the pending in-dialog offer, restored if the offer is refused.
    pub(crate) before: Option<Box<FormerSession>>,
    /// The codecs of the last answer, one per line; `None` until one has passed here.
    pub(crate) codecs: Option<Box<str>>,
    /// The call is recorded or may be, so the relay has to read its audio.
    pub(crate) may_be_recorded: bool,
    /// The recording state that SDP indicates to recording-aware sides; `None` if the call has no
    /// recording.
    pub(crate) indication: Option<RecordingState>,
    pub(crate) taps: Option<Box<Taps>>,
    /// The fork whose answer is in force while the call is being set up.
    pub(crate) fork: u8,
    /// The relay's audio processing may be out of date.
    pub(crate) stale: bool,
    /// Media has been two-way, so a stream that is one-way now is on hold.
    pub(crate) was_two_way: bool,
    pub(crate) services: Option<Box<Services>>,
}

impl Media {
    pub(crate) fn new(id: MediaId) -> Self {
        let streams = SmallVec::new();
        Media {
            id,
            open: false,
            streams,
            secured: false,
            ice: None,
            offer: None,
            before: None,
            codecs: None,
            may_be_recorded: false,
            indication: None,
            taps: None,
            fork: 0,
            stale: false,
            was_two_way: false,
            services: None,
        }
    }

    /// Whether a re-INVITE or UPDATE is changing the session.
    pub(crate) fn is_renegotiating(&self) -> bool {
        self.before.is_some()
    }
}

/// The destinations to which the relay copies the media of sides A and B in a stream.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Taps {
    pub(crate) stream: usize,
    pub(crate) sides: [Tap; 2],
}

/// One `m=` line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamState {
    pub(crate) kind: StreamKind,
    pub(crate) a: StreamSide,
    pub(crate) b: StreamSide,
}

impl StreamState {
    pub(crate) fn off(kind: StreamKind) -> Self {
        StreamState { kind, a: StreamSide::default(), b: StreamSide::default() }
    }

    /// Whether both sides have an address, as after an answer.
    pub(crate) fn is_running(&self) -> bool {
        let known = |side: &StreamSide| side.local.is_some() && side.remote.is_some();
        known(&self.a) && known(&self.b)
    }

    pub(crate) fn of(&self, side: Side) -> &StreamSide {
        match side {
            Side::A => &self.a,
            Side::B => &self.b,
        }
    }

    pub(crate) fn side(&mut self, side: Side) -> &mut StreamSide {
        match side {
            Side::A => &mut self.a,
            Side::B => &mut self.b,
        }
    }
}

/// One side of one stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamSide {
    pub(crate) spec: Option<SideSpec>,
    pub(crate) local: Option<Local>,
    pub(crate) remote: Option<Remote>,
    /// The SRTP keys of the last DTLS handshake with the endpoint.
    pub(crate) agreed: Option<Box<SrtpKeys>>,
    /// The fingerprints of the endpoint's certificate, to which `agreed` belongs.
    pub(crate) certificate: SmallVec<[Fingerprint; 1]>,
    /// The relay's processing of the side's audio; `None` until the relay needs it.
    pub(crate) processing: Option<Box<Processing>>,
}

impl StreamSide {
    /// Stores the fingerprints of the endpoint's certificate. If the certificate has changed, the
    /// SRTP keys of the old handshake are discarded: the endpoint needs a new handshake.
    pub(crate) fn know(&mut self, certificate: &SmallVec<[Fingerprint; 1]>) {
        if certificate.is_empty() {
            return;
        }
        let is_same = self.certificate.iter().any(|known| certificate.contains(known));
        if !self.certificate.is_empty() && !is_same {
            self.agreed = None;
        }
        self.certificate.clone_from(certificate);
    }
}

/// An open offer: the data to check its answer against, and the changes that take effect with it.
#[derive(Debug)]
pub(crate) struct Offer {
    /// The side that made it.
    pub(crate) from: Side,
    pub(crate) lines: SmallVec<[Offered; 1]>,
    pub(crate) is_answered: bool,
}

/// One `m=` line of an offer, as it was sent on.
#[derive(Debug)]
pub(crate) struct Offered {
    pub(crate) kind: StreamKind,
    pub(crate) anchor: StreamAnchor,
    /// The stream has no ports of its own and uses those of its BUNDLE group.
    pub(crate) bundled: bool,
    /// The security state before the offer, needed for our answer to the offerer.
    pub(crate) before: FormerSecurity,
    /// The offerer's new address, if the previous SDP stays in force until the answer.
    pub(crate) remote: Option<Remote>,
}

/// The security state from before an offer, which its answer has to keep.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FormerSecurity {
    /// Our role in the last DTLS handshake.
    pub(crate) role: Option<Role>,
    /// The offer has new ICE credentials, so the answer needs new ones as well.
    pub(crate) restart: bool,
}

/// The state before the open in-dialog offer.
#[derive(Debug)]
pub(crate) struct FormerSession {
    pub(crate) streams: SmallVec<[StreamState; 1]>,
    pub(crate) a: FormerSdp,
    pub(crate) b: Option<FormerSdp>,
}

/// The last SDPs of a leg.
#[derive(Debug)]
pub(crate) struct FormerSdp {
    pub(crate) local: Option<Bytes>,
    pub(crate) remote: Option<Bytes>,
    pub(crate) ipv6: Option<bool>,
}
