//! Computes elements from flows, without access to the kernel.
//!
//! The caller provides the next hops and applies the result.

use std::net::IpAddr;

use super::backend::Op;
use super::element::{Action, Element, Key, Quad};
use crate::offload::{Flow, UserspaceReason};

/// The next hop of packets to a destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NextHop {
    /// Index of the egress device; never 0.
    pub(crate) oif: u32,
    /// The gateway, or the destination itself.
    pub(crate) via: IpAddr,
    /// The MTU of the route or of the device.
    pub(crate) mtu: u32,
}

/// The reason why the kernel cannot relay a flow. Reasons that the relay knows itself (not latched,
/// SRTP, …) are only in [`UserspaceReason`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, thiserror::Error)]
pub enum Reason {
    #[error("the address families differ")]
    Family,
    #[error("an address or port that no datagram has")]
    Address,
    #[error("no route")]
    NoRoute,
    #[error("the destination is on this host")]
    LocalDestination,
    #[error("the route forbids it")]
    Blocked,
    #[error("the gateway is of another family")]
    GatewayFamily,
    #[error("the egress device is down or gone")]
    DeviceDown,
    #[error("the egress device has no neighbours")]
    DeviceKind,
    #[error("the egress MTU is smaller than that of the ingress device")]
    Mtu,
    #[error("another flow has the same key")]
    KeyTaken,
    #[error("the kernel table is full")]
    Full,
    #[error("the kernel refused")]
    Refused,
    #[error("the kernel relay is down")]
    Down,
    #[error("an IPsec policy covers it")]
    Ipsec,
    #[error("a firewall rule may drop or change its packets, or must see each of them")]
    Firewall,
    #[error("a firewall rule marks its packets")]
    Mark,
    #[error("this host translates its addresses")]
    Nat,
    #[error("its packets may fail the check of the reverse path")]
    ReversePath,
}

impl Reason {
    /// All reasons, in the order of the counters.
    pub const ALL: [Reason; 18] = [
        Reason::Family,
        Reason::Address,
        Reason::NoRoute,
        Reason::LocalDestination,
        Reason::Blocked,
        Reason::GatewayFamily,
        Reason::DeviceDown,
        Reason::DeviceKind,
        Reason::Mtu,
        Reason::KeyTaken,
        Reason::Full,
        Reason::Refused,
        Reason::Down,
        Reason::Ipsec,
        Reason::Firewall,
        Reason::Mark,
        Reason::Nat,
        Reason::ReversePath,
    ];

    /// The label in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Reason::Family => "family",
            Reason::Address => "address",
            Reason::NoRoute => "no_route",
            Reason::LocalDestination => "local_destination",
            Reason::Blocked => "blocked",
            Reason::GatewayFamily => "gateway_family",
            Reason::DeviceDown => "device_down",
            Reason::DeviceKind => "device_kind",
            Reason::Mtu => "mtu",
            Reason::KeyTaken => "key_taken",
            Reason::Full => "full",
            Reason::Refused => "refused",
            Reason::Down => "down",
            Reason::Ipsec => "ipsec",
            Reason::Firewall => "firewall",
            Reason::Mark => "mark",
            Reason::Nat => "nat",
            Reason::ReversePath => "reverse_path",
        }
    }

    pub(crate) fn index(self) -> usize {
        Reason::ALL.iter().position(|r| *r == self).unwrap_or(0)
    }

    /// The corresponding reason for the relay's status.
    pub fn userspace_reason(self) -> UserspaceReason {
        match self {
            Reason::Family => UserspaceReason::Family,
            Reason::NoRoute
            | Reason::LocalDestination
            | Reason::Blocked
            | Reason::GatewayFamily
            | Reason::DeviceDown
            | Reason::DeviceKind
            | Reason::ReversePath
            | Reason::Ipsec => UserspaceReason::NoRoute,
            Reason::Mtu => UserspaceReason::Mtu,
            Reason::Firewall | Reason::Mark => UserspaceReason::Firewall,
            Reason::Nat => UserspaceReason::Nat,
            Reason::Full => UserspaceReason::Full,
            Reason::Down => UserspaceReason::Off,
            Reason::Address | Reason::KeyTaken | Reason::Refused => UserspaceReason::Refused,
        }
    }
}

/// The key of a flow, and the quadruple of its relayed packets.
pub(crate) fn quads(flow: &Flow) -> Result<(Key, Quad), Reason> {
    let tuples = [flow.arrives.src, flow.arrives.dst, flow.leaves.src, flow.leaves.dst];
    let v4 = tuples.iter().filter(|a| a.ip().to_canonical().is_ipv4()).count();
    if v4 != 0 && v4 != tuples.len() {
        return Err(Reason::Family);
    }
    let key = Quad::from_tuple(&flow.arrives).ok_or(Reason::Address)?;
    let leaves = Quad::from_tuple(&flow.leaves).ok_or(Reason::Address)?;
    Ok((key, leaves))
}

/// The element of a flow with the given next hop.
///
/// Set `ingress_mtu` to the MTU of the ingress device if the backend cannot send packets that are
/// too long to userspace. The egress must then accept packets of that length.
pub(crate) fn element(
    flow: &Flow,
    hop: NextHop,
    ingress_mtu: Option<u32>,
) -> Result<Element, Reason> {
    let (key, leaves) = quads(flow)?;
    if hop.via.is_ipv4() == key.is_v6() {
        return Err(Reason::GatewayFamily);
    }
    if hop.oif == 0 {
        return Err(Reason::DeviceDown);
    }
    if ingress_mtu.is_some_and(|mtu| hop.mtu < mtu) {
        return Err(Reason::Mtu);
    }
    let action = Action {
        leaves,
        oif: hop.oif,
        via: hop.via,
        // A datagram of our own socket has 0 if no DSCP is set, so kernel and userspace packets
        // look the same.
        dscp: flow.dscp.unwrap_or(0) & 0x3f,
        mtu: hop.mtu,
        is_audio: flow.is_audio(),
        tap: flow.tap.unwrap_or(0),
        renumbering: flow.renumbering,
        leaves_rtcp: flow.leaves_rtcp,
    };
    Ok(Element { key, action })
}

/// The operations that turn `installed` into `desired`. A changed action needs a deletion and an
/// addition in one commit, which returns the counters of the old element.
pub(crate) fn diff(installed: Option<&Element>, desired: Option<&Element>) -> Vec<Op> {
    match (installed, desired) {
        (None, None) => Vec::new(),
        (Some(old), Some(new)) if old == new => Vec::new(),
        (old, new) => {
            old.map(|e| Op::Delete(e.key)).into_iter().chain(new.map(|e| Op::Add(*e))).collect()
        }
    }
}
