//! The state of an attempt's request to a signing service (`setup/signing_service.rs`).

use crate::routing::Hop;
use crate::stir::Attestation;
use crate::transaction::ClientId;

#[derive(Debug, Default)]
pub(crate) enum Signing {
    /// No service was asked.
    #[default]
    Unasked,
    /// The INVITE to the target is held back.
    Pending(Box<SigningRequest>),
    /// The values of the Identity headers that the service has returned; none if it has failed.
    Done(Box<[String]>),
}

#[derive(Debug)]
pub(crate) struct SigningRequest {
    /// The peers of the service that are left to try. The last one is being asked.
    pub(crate) hops: Vec<Hop>,
    pub(crate) attestation: Attestation,
    pub(crate) origid: String,
    /// `None` while the peer's name is resolved.
    pub(crate) client: Option<ClientId>,
}

/// Identifies the request to one peer, so that the late answer of another peer is not taken for its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SigningId {
    pub(crate) attempt: u16,
    /// The length of [`SigningRequest::hops`] at the time of the request.
    pub(crate) hops_left: u8,
}

impl Signing {
    pub(crate) fn is_pending(&self) -> bool {
        matches!(self, Signing::Pending(_))
    }

    pub(crate) fn passports(&self) -> &[String] {
        match self {
            Signing::Done(passports) => passports,
            Signing::Unasked | Signing::Pending(_) => &[],
        }
    }
}

impl SigningRequest {
    pub(crate) fn id(&self, attempt: u16) -> SigningId {
        SigningId { attempt, hops_left: u8::try_from(self.hops.len()).unwrap_or(u8::MAX) }
    }
}
