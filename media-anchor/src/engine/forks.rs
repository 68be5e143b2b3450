//! Forks of a call whose media is encrypted by DTLS. They answer the same offer, so they share its
//! port, and each of them may get the call in the end. The DTLS state of one fork is put aside
//! while another one sends.

use std::net::SocketAddr;

use media_crypto::Fingerprint;
use media_types::{Keys, SrtpKeys};
use smallvec::SmallVec;

use super::handshake::Handshake;
use super::srtp::Srtp;

/// Maximum number of forks that are put aside. Further forks need a new handshake when they send
/// again.
const FORKS_MAX: usize = 8;

/// The forks of a side's endpoint.
#[derive(Default)]
pub(super) struct Forks {
    others: Vec<Fork>,
    /// The SRTP keys of the present fork, if a handshake has agreed on them.
    agreed: Option<Box<SrtpKeys>>,
    /// The SDP address that the present fork had when it was put aside. At that address it needs no
    /// new handshake.
    back_at: Option<SocketAddr>,
    /// The call is answered.
    over: bool,
}

/// The handshake and SRTP state of a fork on one port.
pub(super) type PortState = (Handshake, Option<Srtp>);

/// A fork that is put aside.
struct Fork {
    theirs: SmallVec<Fingerprint, 1>,
    /// Its address in SDP.
    address: Option<SocketAddr>,
    agreed: Option<Box<SrtpKeys>>,
    /// The state of the RTP and RTCP ports.
    ports: [PortState; 2],
}

impl Forks {
    /// Whether an answer comes from another fork than the one before.
    pub(super) fn is_other_fork(&self, former: &Keys, new: &Keys) -> bool {
        match (former, new) {
            (Keys::Dtls { role: was, theirs: known, .. }, Keys::Dtls { role, theirs, .. }) => {
                let is_other = !known.is_empty() && !known.iter().any(|f| theirs.contains(f));
                !self.over && was == role && is_other
            }
            _ => false,
        }
    }

    /// Whether no other fork has answered.
    pub(super) fn is_alone(&self) -> bool {
        self.others.is_empty()
    }

    /// A handshake with the present fork has agreed on keys.
    pub(super) fn agree(&mut self, keys: &SrtpKeys) {
        if !self.over {
            self.agreed = Some(Box::new(keys.clone()));
        }
    }

    /// Whether a fork that sent before is still at its address in SDP.
    pub(super) fn is_back(&mut self, address: Option<SocketAddr>) -> bool {
        self.back_at.take().is_some_and(|at| address == Some(at))
    }

    /// Puts the present fork aside, and returns the saved port state of the next fork, or a fresh
    /// state. `present` and `next` are their fingerprints; `address` is the present fork's address
    /// in SDP.
    pub(super) fn exchange(
        &mut self,
        present: SmallVec<Fingerprint, 1>,
        next: &[Fingerprint],
        address: Option<SocketAddr>,
        ports: [PortState; 2],
    ) -> [PortState; 2] {
        let known =
            self.others.iter().position(|fork| fork.theirs.iter().any(|f| next.contains(f)));
        let next = known.map(|at| self.others.swap_remove(at));
        let begin = || (Handshake::Waiting { early: None }, None);
        let (agreed, back_at, next_ports) = match next {
            Some(fork) => (fork.agreed, fork.address, fork.ports),
            None => (None, None, [begin(), begin()]),
        };
        let agreed = std::mem::replace(&mut self.agreed, agreed);
        self.back_at = back_at;
        if self.others.len() < FORKS_MAX {
            self.others.push(Fork { theirs: present, address, agreed, ports });
        }
        next_ports
    }

    /// The keys that a handshake with the present fork has agreed on.
    pub(super) fn agreed(&self) -> Option<Box<SrtpKeys>> {
        self.agreed.clone()
    }

    /// The call is answered: no other fork can get it.
    pub(super) fn settle(&mut self) {
        *self = Forks { over: true, ..Forks::default() };
    }
}
