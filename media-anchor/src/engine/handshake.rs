//! The state of the DTLS handshake on one port.

use std::net::SocketAddr;

use media_crypto::dtls::{Association, Identity};
use media_crypto::{Fingerprint, Role};
use media_types::Keys;

/// A record that arrived before the peer's fingerprint, and its source.
pub(super) type Early = (SocketAddr, Box<[u8]>);

/// The DTLS handshake on one port.
#[derive(Default)]
pub(super) enum Handshake {
    /// Keys come from signalling, or from a handshake with another node.
    #[default]
    Off,
    /// The peer's fingerprint or address is unknown.
    Waiting {
        /// The peer's first DTLS record, if it arrived before the SDP answer.
        early: Option<Early>,
    },
    Running(Box<Association>),
}

impl Handshake {
    /// Sets the peer's fingerprints. Returns false if the peer has changed; its handshake then begins
    /// again.
    pub(super) fn expect(&mut self, former: &[Fingerprint], theirs: &[Fingerprint]) -> bool {
        let same = match self {
            Handshake::Off => former.iter().any(|known| theirs.contains(known)),
            Handshake::Waiting { .. } => true,
            Handshake::Running(association) => association.expect(theirs),
        };
        if !same {
            *self = Handshake::Waiting { early: None };
        }
        same
    }

    pub(super) fn is_over(&self) -> bool {
        match self {
            Handshake::Off => true,
            Handshake::Waiting { .. } => false,
            Handshake::Running(association) => association.is_done(),
        }
    }

    /// Whether the handshake needs a timer, besides the records that arrive.
    pub(super) fn has_timer(&self, role: Role) -> bool {
        match self {
            Handshake::Off => false,
            Handshake::Waiting { .. } => role == Role::Client,
            Handshake::Running(association) => association.deadline().is_some(),
        }
    }

    /// The association, which is created once the peer's fingerprint is known.
    pub(super) fn association(
        &mut self,
        keys: &Keys,
        identity: &Identity,
        local: SocketAddr,
    ) -> Option<&mut Association> {
        if let (Handshake::Waiting { .. }, Keys::Dtls { role, theirs, .. }) = (&*self, keys)
            && !theirs.is_empty()
        {
            match Association::new(identity, *role, theirs.to_vec(), local) {
                Ok(association) => *self = Handshake::Running(Box::new(association)),
                Err(error) => {
                    tracing::error!(%error, "no DTLS handshake is possible");
                    *self = Handshake::Off;
                }
            }
        }
        match self {
            Handshake::Running(association) => Some(association),
            Handshake::Off | Handshake::Waiting { .. } => None,
        }
    }
}
