//! The streams of a call, and the offer that has no answer yet.

use media_crypto::Role;
use media_types::Tap;
use smallvec::SmallVec;

use crate::media::{Fingerprint, Local, Processing, Remote, Side, SideSpec, SrtpKeys, StreamKind};
use crate::routing::BandwidthUse;
use crate::sdp::StreamAnchor;

/// The exchange of offer and answer that crosses between the legs.
#[derive(Debug)]
pub(crate) enum Round {
    Idle,
    /// The offer of the set-up. It stays after its answer, because several forks may answer it.
    Initial(Box<Offer>),
    InDialog(Box<Renegotiation>),
}

impl Round {
    pub(crate) fn offer(&self) -> Option<&Offer> {
        match self {
            Round::Idle => None,
            Round::Initial(offer) => Some(offer),
            Round::InDialog(renegotiation) => renegotiation.offer.as_deref(),
        }
    }

    pub(crate) fn take_offer(&mut self) -> Option<Box<Offer>> {
        match std::mem::replace(self, Round::Idle) {
            Round::Idle => None,
            Round::Initial(offer) => Some(offer),
            Round::InDialog(mut renegotiation) => {
                let offer = renegotiation.offer.take();
                *self = Round::InDialog(renegotiation);
                offer
            }
        }
    }

    pub(crate) fn set_offer(&mut self, offer: Box<Offer>) {
        match self {
            Round::Idle | Round::Initial(_) => *self = Round::Initial(offer),
            Round::InDialog(renegotiation) => renegotiation.offer = Some(offer),
        }
    }
}

/// A re-INVITE or UPDATE that crosses.
#[derive(Debug)]
pub(crate) struct Renegotiation {
    /// The streams before it, which are restored if it is refused.
    pub(crate) streams: SmallVec<StreamState, 1>,
    /// `None` while a re-INVITE without SDP waits for the offer.
    pub(crate) offer: Option<Box<Offer>>,
}

/// The state of a review of the session: see `offer_answer/review.rs`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Review {
    /// A side was offered codecs that the other side had not agreed on.
    pub(crate) has_guessed: bool,
    /// The caller has got a second answer in its dialog, which differs from the first.
    pub(crate) has_replaced_answer: bool,
    /// The caller has kept its first answer, and is due the session of the target that has answered.
    pub(crate) has_kept_answer: bool,
    pub(crate) has_asked_a: bool,
    pub(crate) has_asked_b: bool,
}

/// The bandwidth that a call takes on its trunks with a limit.
#[derive(Debug, Default)]
pub(crate) struct CallBandwidth {
    /// Phones that ring together share one entry, because only one of them gets the call.
    pub(crate) uses: Vec<(Side, BandwidthUse)>,
    /// The side whose trunk has refused the last offer.
    pub(crate) full: Option<Side>,
    /// The revisions of both legs' SDPs when the uses were last set from them.
    pub(crate) basis: Option<[u32; 2]>,
}

/// The MSRP streams of a call.
#[derive(Debug, Default)]
pub(crate) struct MsrpState {
    /// For the first SDP that sides A and B get.
    pub(crate) session_ids: [Option<String>; 2],
    /// The last settings for the relay.
    pub(crate) settings: Vec<crate::media::MsrpStream>,
}

/// The state of direct media: see `offer_answer/direct.rs`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DirectState {
    /// Our SDP on a leg may name the other peer in place of the relay.
    pub(crate) is_on: bool,
    /// The SBC's own changes of addresses since a peer has last made an offer.
    pub(crate) changes: u8,
}

/// The facts that the relay's settings follow from, besides the services of the call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SettingsBasis {
    /// Of the negotiations of both legs.
    pub(crate) revisions: [u32; 2],
    /// The call has services or a recording, or a transfer is under way. These change at any event.
    pub(crate) is_volatile: bool,
    pub(crate) is_answered: bool,
    pub(crate) is_direct: bool,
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

    /// The number of peers that neither send nor receive. Of several audio streams, the one with the
    /// fewest is in use.
    pub(crate) fn inactive_peers(&self) -> usize {
        let remotes = [self.a.remote, self.b.remote].into_iter().flatten();
        remotes.filter(|remote| !remote.sends && !remote.receives).count()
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
    pub(crate) certificate: SmallVec<Fingerprint, 1>,
    /// The relay has a protection for the side other than the default.
    pub(crate) is_protected: bool,
    /// The relay can ask the endpoint for a key frame by RTCP.
    pub(crate) takes_key_frame_requests: bool,
    /// The relay continues the RTP source of another call or node for the side.
    pub(crate) continues_source: bool,
    /// The relay has had the endpoint's formats, or another setting that concerns its RTP.
    pub(crate) was_read: bool,
    /// The relay's processing of the side's audio; `None` until the relay needs it.
    pub(crate) processing: Option<Box<Processing>>,
}

impl StreamSide {
    /// Exchanges the ports of two sides, with the keys that belong to them.
    pub(crate) fn swap_transport(&mut self, other: &mut StreamSide) {
        std::mem::swap(&mut self.spec, &mut other.spec);
        std::mem::swap(&mut self.local, &mut other.local);
        std::mem::swap(&mut self.agreed, &mut other.agreed);
        std::mem::swap(&mut self.certificate, &mut other.certificate);
    }

    /// Stores the fingerprints of the endpoint's certificate. If the certificate has changed, the
    /// SRTP keys of the old handshake are discarded: the endpoint needs a new handshake.
    pub(crate) fn know(&mut self, certificate: &SmallVec<Fingerprint, 1>) {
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
    pub(crate) lines: SmallVec<Offered, 1>,
    /// The offer begins a session of plain RTP with DTMF at 8 kHz, and its maker gets the answer.
    pub(crate) is_plain: bool,
    /// We have added declined streams for the reader, which the maker of the offer does not know.
    pub(crate) is_padded: bool,
    /// Its maker wrote it as the answer to our own offer, so we have guessed its further codecs.
    pub(crate) is_guess: bool,
}

/// One `m=` line of an offer, as it was sent on.
#[derive(Debug)]
pub(crate) struct Offered {
    pub(crate) kind: StreamKind,
    pub(crate) anchor: StreamAnchor,
    /// The stream has no ports of its own and uses those of its BUNDLE group.
    pub(crate) bundled: bool,
    /// A bit for each static payload type. It spares most answers the comparison of their codecs.
    pub(crate) static_codecs: u32,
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
