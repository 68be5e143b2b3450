//! Tells a relay thread whether the path of any packet may have changed: a route, a rule, a device,
//! an IPsec policy, or the link address of a neighbour.

use std::io;

use hashbrown::HashMap;
use nix::sys::socket::{setsockopt, sockopt};

use super::ipsec::PolicyNotices;
use super::netlink::{Attrs, Bus, NetlinkSocket, NlMsgView, RecvError};
use super::network::{GROUPS, group};

/// A thread without media reads no notices. They may wait, or get lost, which counts as a change.
const QUEUE_BYTES: usize = 64 << 10;
/// Maximum number of notices read in one call. More count as a change.
const NOTICES_MAX: usize = 64;
/// Maximum number of known neighbours. All are forgotten when it is reached.
const NEIGHBOURS_MAX: usize = 16_384;

const NEIGHBOUR_GROUP: u32 = group(3);
const NDMSG_LEN: usize = 12;
const NDA_DST: u16 = 1;
const NDA_LLADDR: u16 = 2;

/// The notices of the network namespace in which it was opened.
pub(crate) struct RouteWatch {
    notices: NetlinkSocket,
    policies: Option<PolicyNotices>,
    neighbours: Neighbours,
}

/// The last link address of each neighbour, by the bytes of its device's index and of its address.
#[derive(Default)]
struct Neighbours(HashMap<Vec<u8>, [u8; 6]>);

impl RouteWatch {
    pub(crate) fn open() -> io::Result<RouteWatch> {
        let notices = NetlinkSocket::open(Bus::Route, GROUPS | NEIGHBOUR_GROUP)?;
        setsockopt(&notices, sockopt::RcvBuf, &QUEUE_BYTES)?;
        Ok(RouteWatch {
            notices,
            policies: PolicyNotices::open()?,
            neighbours: Neighbours::default(),
        })
    }

    /// Whether something has changed since the last call.
    pub(crate) fn has_changed(&mut self) -> bool {
        let mut has_changed = self.policies.as_mut().is_some_and(PolicyNotices::has_changed);
        for _ in 0..NOTICES_MAX {
            match self.notices.recv() {
                Ok(messages) => {
                    for message in messages {
                        has_changed |= match message.kind {
                            libc::RTM_NEWNEIGH => self.neighbours.has_moved(&message),
                            // Floating addresses are renewed many times a second, and the kernel
                            // deletes neighbours that it does not use.
                            libc::RTM_NEWADDR | libc::RTM_DELNEIGH => false,
                            _ => true,
                        };
                    }
                }
                Err(RecvError::Empty) => return has_changed,
                Err(RecvError::Overrun) => has_changed = true,
                Err(RecvError::Errno(_)) => return true,
            }
        }
        true
    }
}

impl Neighbours {
    /// Whether a notice may give a neighbour another link address. Most only change its state. An
    /// unknown neighbour may have been resolved before we listened.
    fn has_moved(&mut self, message: &NlMsgView<'_>) -> bool {
        let attrs = Attrs::new(message.after(NDMSG_LEN));
        let link = attrs.find(NDA_LLADDR).and_then(|link| <[u8; 6]>::try_from(link).ok());
        let (Some(device), Some(ip), Some(link)) =
            (message.payload.get(4..8), attrs.find(NDA_DST), link)
        else {
            return false;
        };
        if self.0.len() >= NEIGHBOURS_MAX {
            self.0.clear();
        }
        self.0.insert([device, ip].concat(), link) != Some(link)
    }
}
