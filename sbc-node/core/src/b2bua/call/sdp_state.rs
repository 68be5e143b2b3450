//! The SDP that a leg has exchanged with its peer.

use bytes::Bytes;

use crate::contract::ReplicatedLeg;
use crate::sdp::Sdp;

/// The SDP of a leg in both directions, and the numbers in our `o=` line.
#[derive(Clone, Debug, Default)]
pub(crate) struct SdpState {
    pub(crate) session: u64,
    pub(crate) version: u64,
    /// The last SDP sent and received on the leg.
    pub(crate) local: Option<Bytes>,
    pub(crate) remote: Option<Bytes>,
    /// Whether the peer's last SDP used IPv6.
    pub(crate) ipv6: Option<bool>,
}

/// The name that the type has once no file reads its fields.
pub(crate) type Negotiation = SdpState;

impl Negotiation {
    /// A leg without SDP. `session` is the session id of our `o=` line.
    pub(crate) fn new(session: u64) -> Negotiation {
        Negotiation { session, ..Negotiation::default() }
    }

    /// The negotiation of a leg that another node had.
    pub(crate) fn restored(record: &ReplicatedLeg) -> Negotiation {
        let sdp = record.sdp_remote.as_deref().and_then(|text| Sdp::parse(text).ok());
        let first = sdp.as_ref().and_then(|sdp| sdp.streams().find(|stream| stream.active));
        Negotiation {
            session: record.sdp_session,
            version: record.sdp_version.saturating_add(100),
            local: record.sdp_local.clone(),
            remote: record.sdp_remote.clone(),
            ipv6: first.and_then(|stream| Some(stream.connection?.ip()?.is_ipv6())),
        }
    }

    /// Adds the SDPs that the record of an unanswered call has only in its messages.
    pub(crate) fn complete(&mut self, received: Option<&Bytes>, sent: Option<&Bytes>) {
        self.remote = self.remote.take().or(received.cloned());
        self.local = self.local.take().or(sent.cloned());
    }

    pub(crate) fn session(&self) -> u64 {
        self.session
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Our last SDP.
    pub(crate) fn local(&self) -> Option<&Bytes> {
        self.local.as_ref()
    }

    /// The peer's last SDP.
    pub(crate) fn remote(&self) -> Option<&Bytes> {
        self.remote.as_ref()
    }

    /// Our SDP and the peer's, without an open offer to change them.
    pub(crate) fn in_force(&self) -> (Option<&Bytes>, Option<&Bytes>) {
        (self.local(), self.remote())
    }

    pub(crate) fn receive_answer(&mut self, answer: Bytes) {
        self.remote = Some(answer);
    }

    /// Writes an SDP that is sent now, with our `o=` line.
    pub(crate) fn write(&mut self, sdp: &mut Sdp<'_>, address: std::net::IpAddr) -> Bytes {
        sdp.set_origin("-", self.session, self.version, address);
        if self.local.as_ref() != Some(&sdp.to_bytes()) {
            self.version += 1;
            sdp.set_origin("-", self.session, self.version, address);
        }
        sdp.to_bytes()
    }

    pub(crate) fn send_answer(&mut self, answer: Bytes) {
        self.local = Some(answer);
    }

    /// Frees the SDPs of a leg that has ended.
    pub(crate) fn end(&mut self) {
        self.local = None;
        self.remote = None;
    }
}
