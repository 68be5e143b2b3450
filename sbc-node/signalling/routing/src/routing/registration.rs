//! Registrations with trunks: their configuration, and their state, which all shards share.
//!
//! `shard/registrant.rs` sends the REGISTERs.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::servers::Server;

/// An address of record that the SBC registers with a trunk (RFC 3261 §10.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisterConfig {
    /// `user@domain` in To and From.
    pub aor: Arc<str>,
    /// Host, with port where there is one, of the Request-URI. Requests go to the trunk's peers.
    pub registrar: Arc<str>,
    /// Requested expiry; the registrar may grant another one.
    pub expires: Duration,
    /// User part of the SBC's Contact.
    pub contact_user: Arc<str>,
    /// A request to the SBC's Contact counts as coming from this trunk, whatever its source. The
    /// Contact has a parameter that nobody can guess.
    pub match_contact: bool,
    /// Waiting time after the first failure; each further one doubles it (RFC 5626 §4.5).
    pub retry: Duration,
    /// Longest waiting time.
    pub retry_max: Duration,
    /// Time between two CRLF keepalives over UDP, which keep the binding of a NAT open.
    pub keepalive: Option<Duration>,
}

impl RegisterConfig {
    /// A registration with the defaults of `docs/reference/configuration.md`.
    pub fn new(aor: &str) -> RegisterConfig {
        let (user, domain) = aor.split_once('@').unwrap_or(("", aor));
        RegisterConfig {
            aor: aor.into(),
            registrar: domain.into(),
            expires: Duration::from_secs(3_600),
            contact_user: user.into(),
            match_contact: false,
            retry: Duration::from_secs(10),
            retry_max: Duration::from_secs(600),
            // Many NATs forget a flow after 30 s.
            keepalive: Some(Duration::from_secs(25)),
        }
    }

    /// The user part of the address of record.
    pub fn user(&self) -> &str {
        self.aor.split_once('@').map_or("", |(user, _)| user)
    }
}

/// The state of a registration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum RegistrationState {
    /// Another node registers, or no attempt was made yet.
    #[default]
    Standby,
    /// The first attempt is under way, or one after a lost registration.
    Trying,
    Registered,
    /// The last attempt failed; the next one is scheduled.
    Failed,
    /// Removed, because the node drains or a reload dropped it.
    Withdrawn,
}

impl RegistrationState {
    /// The name that operators see.
    pub fn as_str(self) -> &'static str {
        match self {
            RegistrationState::Standby => "standby",
            RegistrationState::Trying => "trying",
            RegistrationState::Registered => "registered",
            RegistrationState::Failed => "failed",
            RegistrationState::Withdrawn => "withdrawn",
        }
    }
}

/// A registration as `sbcctl trunks list` shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegistrationStatus {
    pub state: RegistrationState,
    /// The registrar that answered last.
    pub registrar: Option<SocketAddr>,
    pub expires: Option<Instant>,
    /// Status of the last failure; 408 for silence, 503 if no registrar could be reached.
    pub failure: Option<u16>,
    /// The reason for the last failure, as a phrase for operators; empty if the status says it.
    pub problem: Box<str>,
    /// Successful REGISTERs since the start.
    pub accepted: u64,
    /// Failed ones since the start.
    pub failed: u64,
    /// The server and route for calls of the account; `None` while it is not registered.
    pub account: Option<Arc<Account>>,
}

/// The server and route for calls of a registered account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// The server that accepted the registration.
    pub server: Server,
    /// Route of new requests: the Service-Route of the registrar (RFC 3608).
    pub routes: Vec<Box<str>>,
}

/// Shared state of one registration. One shard writes it, all shards read it.
#[derive(Debug, Default)]
pub struct Registration(Mutex<RegistrationStatus>);

impl Registration {
    pub fn status(&self) -> RegistrationStatus {
        self.0.lock().clone()
    }

    /// See [`RegistrationStatus::account`].
    pub fn account(&self) -> Option<Arc<Account>> {
        self.0.lock().account.clone()
    }

    /// Changes the status and returns the previous state.
    pub fn change(&self, change: impl FnOnce(&mut RegistrationStatus)) -> RegistrationState {
        let mut status = self.0.lock();
        let before = status.state;
        change(&mut status);
        before
    }
}
