//! The IPsec policies of the network namespace. Both kernel relays forward below IPsec, so a flow that
//! a policy covers stays in userspace, where the stack encrypts it.

use std::io;
use std::net::{IpAddr, SocketAddr};

use nix::sys::socket::{setsockopt, sockopt};

use super::netlink::{Attrs, Bus, NetlinkSocket, NlMsgView, ne32};
use super::network::{Prefix, group};
use crate::offload::{Flow, Tuple};

/// Each flow is compared with each policy. Beyond this number, all flows count as covered.
const POLICIES_MAX: usize = 1_024;
/// A notice that does not fit gets lost, which counts as a change.
const QUEUE_BYTES: usize = 16 << 10;

/// The notices of expiries (group 2) and of changed policies (group 4).
const GROUPS: u32 = group(2) | group(4);
const GET_POLICY: u16 = 0x15;
const ASSOCIATION_EXPIRES: u16 = 0x18;

/// The offsets in `struct xfrm_userpolicy_info`. Each port is followed by its mask.
const DESTINATION: Offsets = Offsets { address: 0, port: 32, prefix_len: 42 };
const SOURCE: Offsets = Offsets { address: 16, port: 36, prefix_len: 43 };
const FAMILY: usize = 40;
const PROTOCOL: usize = 44;
const DIRECTION: usize = 160;
const ACTION: usize = 161;
const POLICY_LEN: usize = 168;

const IN: u8 = 0;
const OUT: u8 = 1;
const ALLOW: u8 = 0;

const TEMPLATES: u16 = 5;
const MARK: u16 = 21;
const INTERFACE_ID: u16 = 31;
/// The size of `struct xfrm_user_tmpl`, and the offset of its field `optional`.
const TEMPLATE_LEN: usize = 64;
const OPTIONAL: usize = 50;

struct Offsets {
    address: usize,
    port: usize,
    prefix_len: usize,
}

/// The kernel's notices of changed policies.
pub(super) struct PolicyNotices(NetlinkSocket);

impl PolicyNotices {
    /// `None` if the kernel has no IPsec.
    pub(super) fn open() -> io::Result<Option<PolicyNotices>> {
        match NetlinkSocket::open(Bus::Ipsec, GROUPS) {
            Ok(socket) => {
                setsockopt(&socket, sockopt::RcvBuf, &QUEUE_BYTES)?;
                Ok(Some(PolicyNotices(socket)))
            }
            Err(error) if error.raw_os_error() == Some(libc::EPROTONOSUPPORT) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether a policy may have changed since the last call.
    pub(super) fn has_changed(&mut self) -> bool {
        self.0.has_notice(|notice| notice.kind != ASSOCIATION_EXPIRES)
    }
}

/// The policies that encrypt, require or block unmarked UDP.
pub(super) struct Policies {
    requests: NetlinkSocket,
    notices: PolicyNotices,
    /// `None` while they cannot be read, or are too many.
    known: Option<Vec<Policy>>,
    has_failed: bool,
}

impl Policies {
    /// Reads the policies of the calling thread's network namespace. `None` without IPsec.
    pub(super) fn open() -> io::Result<Option<Policies>> {
        let Some(notices) = PolicyNotices::open()? else { return Ok(None) };
        let mut requests = NetlinkSocket::open(Bus::Ipsec, 0)?;
        Ok(Some(Policies {
            known: read(&mut requests, false)?,
            requests,
            notices,
            has_failed: false,
        }))
    }

    /// Reads them again after a notice or a failure. Returns whether they have changed.
    pub(super) fn poll(&mut self) -> bool {
        if !self.notices.has_changed() && !self.has_failed {
            return false;
        }
        let known = read(&mut self.requests, self.known.is_none() && !self.has_failed);
        if let Err(error) = &known
            && !self.has_failed
        {
            tracing::warn!(%error, "IPsec policies can't be read, so userspace relays all media");
        }
        self.has_failed = known.is_err();
        std::mem::replace(&mut self.known, known.ok().flatten()) != self.known
    }

    /// Whether a policy selects a flow as it arrives or leaves. Priorities and devices are ignored, so an
    /// exempted flow stays in userspace too.
    pub(super) fn cover(&self, flow: &Flow) -> bool {
        let covers = |policy: &Policy| match policy.is_outgoing {
            true => policy.selects(&flow.leaves),
            false => policy.selects(&flow.arrives),
        };
        self.known.as_ref().is_none_or(|known| known.iter().any(covers))
    }
}

/// `None` if there are too many. That is logged, unless it `is_reported` already.
fn read(requests: &mut NetlinkSocket, is_reported: bool) -> io::Result<Option<Vec<Policy>>> {
    let mut policies = Vec::new();
    requests.dump(GET_POLICY, &[], &[], |message| {
        if policies.len() <= POLICIES_MAX {
            policies.extend(Policy::read(message));
        }
    })?;
    if policies.len() > POLICIES_MAX {
        if !is_reported {
            tracing::warn!(
                "more than {POLICIES_MAX} IPsec policies, so userspace relays all media"
            );
        }
        return Ok(None);
    }
    Ok(Some(policies))
}

#[derive(PartialEq, Eq)]
struct Policy {
    is_outgoing: bool,
    source: Endpoints,
    destination: Endpoints,
}

impl Policy {
    /// `None` for a policy that leaves our packets alone.
    fn read(message: &NlMsgView<'_>) -> Option<Policy> {
        let fields: &[u8; POLICY_LEN] = message.payload.first_chunk()?;
        let attribute = |kind| Attrs::new(message.after(POLICY_LEN)).find(kind);
        let is_outgoing = match fields[DIRECTION] {
            IN => false,
            OUT => true,
            _ => return None,
        };
        // An optional template encrypts what leaves, but admits plain packets.
        let mut templates =
            attribute(TEMPLATES).unwrap_or_default().as_chunks::<TEMPLATE_LEN>().0.iter();
        let demands = fields[ACTION] != ALLOW || templates.any(|t| is_outgoing || t[OPTIONAL] == 0);
        let is_udp = matches!(i32::from(fields[PROTOCOL]), 0 | libc::IPPROTO_UDP);
        // A policy with a mark or an id usually belongs to a tunnel's device, which has routes.
        let is_routed = [MARK, INTERFACE_ID]
            .into_iter()
            .any(|kind| attribute(kind).and_then(ne32).is_some_and(|value| value != 0));
        (demands && is_udp && !is_routed).then_some(Policy {
            is_outgoing,
            source: Endpoints::read(fields, &SOURCE)?,
            destination: Endpoints::read(fields, &DESTINATION)?,
        })
    }

    fn selects(&self, tuple: &Tuple) -> bool {
        self.source.contain(tuple.src) && self.destination.contain(tuple.dst)
    }
}

/// One side of a policy's selector.
#[derive(PartialEq, Eq)]
struct Endpoints {
    prefix: Prefix,
    port: u16,
    port_mask: u16,
}

impl Endpoints {
    fn read(fields: &[u8; POLICY_LEN], at: &Offsets) -> Option<Endpoints> {
        let pair = |at: usize| [fields[at], fields[at + 1]];
        let address = &fields[at.address..];
        let addr = match i32::from(u16::from_ne_bytes(pair(FAMILY))) {
            libc::AF_INET => IpAddr::from(*address.first_chunk::<4>()?),
            libc::AF_INET6 => IpAddr::from(*address.first_chunk::<16>()?),
            _ => return None,
        };
        let [port, port_mask] = [at.port, at.port + 2].map(|at| u16::from_be_bytes(pair(at)));
        Some(Endpoints { prefix: Prefix { addr, len: fields[at.prefix_len] }, port, port_mask })
    }

    fn contain(&self, endpoint: SocketAddr) -> bool {
        self.prefix.contains(endpoint.ip().to_canonical())
            && (endpoint.port() ^ self.port) & self.port_mask == 0
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_policy_is_read_only_if_it_is_whole_whatever_its_bytes(
            mut payload in prop::collection::vec(prop_oneof![0..32_u8, Just(0), any::<u8>()], 400),
            len in prop_oneof![Just(POLICY_LEN), 0..400_usize],
            family in prop::sample::select(&[libc::AF_INET, libc::AF_INET6][..]),
            direction in IN..=OUT,
            is_wildcard: bool,
            endpoint: SocketAddr,
        ) {
            payload[DIRECTION] = direction;
            if is_wildcard {
                payload[..=PROTOCOL].fill(0);
            }
            payload[FAMILY..][..2].copy_from_slice(&u16::try_from(family).unwrap().to_ne_bytes());
            let message = NlMsgView { kind: GET_POLICY, flags: 0, seq: 0, payload: &payload[..len] };
            let Some(policy) = Policy::read(&message) else {
                let blocks_all = is_wildcard && len == POLICY_LEN && payload[ACTION] != ALLOW;
                prop_assert!(!blocks_all);
                return Ok(());
            };
            prop_assert!(len >= POLICY_LEN);
            prop_assert_eq!(policy.is_outgoing, direction == OUT);
            let is_selected = policy.selects(&Tuple { src: endpoint, dst: endpoint });
            let has_family = endpoint.ip().to_canonical().is_ipv4() == (family == libc::AF_INET);
            if is_wildcard || is_selected {
                prop_assert_eq!(is_selected, has_family);
            }
        }
    }
}
