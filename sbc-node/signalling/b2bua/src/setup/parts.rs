//! The parts of our INVITE to a target.

use super::signature::Signatures;
use crate::call::{Diverted, PeerPath};
use crate::charging_vector::ChargingVector;
use crate::contract::{ContextHeader, Replaced};
use crate::routing::TrunkConfig;
use crate::sip::Message;

/// The parts of an INVITE towards a trunk, apart from the headers that begin each request.
pub(crate) struct Invite<'a> {
    /// The caller's INVITE, and the trunk that it came from.
    pub(crate) message: &'a Message,
    pub(crate) from: &'a TrunkConfig,
    /// The target, and the path to it.
    pub(crate) to: &'a crate::routing::Hop,
    pub(crate) peer_path: &'a PeerPath,
    pub(crate) emergency: bool,
    /// The session interval that the target insists on.
    pub(crate) min_se: Option<u32>,
    pub(crate) replaced: Option<&'a Replaced>,
    /// The parties that diverted the call to this target.
    pub(crate) diverted: &'a [Diverted],
    /// The party that has transferred the call, if the target shall know it as one that diverted it.
    pub(crate) transferor: Option<&'a Diverted>,
    /// The headers of a caller that comes from a queue or a slot.
    pub(crate) context: &'a [ContextHeader],
    /// See [`Setup::attestation`](crate::call::Setup::attestation).
    pub(crate) attestation: Option<char>,
    pub(crate) signatures: &'a Signatures,
    pub(crate) vector: Option<&'a ChargingVector>,
    pub(crate) offer: Option<&'a [u8]>,
    pub(crate) preconditions: crate::call::PeerPreconditions,
    /// See [`Setup::has_one_dialog`](crate::call::Setup::has_one_dialog).
    pub(crate) has_one_dialog: bool,
    /// The target of a transfer is on the trunk that asked for it, so Referred-By is sent
    /// unchanged.
    pub(crate) returns: bool,
}
