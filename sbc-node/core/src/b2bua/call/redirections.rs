//! The redirections of a call, and the contacts left to try. `setup/redirect.rs` follows them.

use std::sync::Arc;

use smallvec::SmallVec;

use super::facts::FraudEntry;
use crate::contract::Billing;
use crate::routing::{Plan, Trunk};
use crate::sip::Message;

/// The redirections of a call.
#[derive(Debug, Default)]
pub(crate) struct Redirections {
    /// The redirections left to try, the best last.
    pub(crate) left: Vec<Redirection>,
    /// Redirections followed.
    pub(crate) followed: usize,
    /// The URIs that the call has been sent to, so that none is tried twice (RFC 3261 §8.1.3.4).
    pub(crate) seen: Vec<Box<str>>,
    /// The parties that diverted the call to its current target, the latest last.
    pub(crate) diverted: SmallVec<[Diverted; 1]>,
    /// The domain of a phone that has redirected a call of its core registrar.
    pub(crate) passed: Option<Box<str>>,
    /// The party that sent the call to its current target.
    pub(crate) forwarder: Option<Forwarder>,
    /// Whether the last permit and the last fraud profile entry of the call are those of the
    /// current contact.
    pub(crate) counted: (bool, bool),
    /// The caller's fraud profile entry, while a contact that no phone forwarded replaces it.
    pub(crate) replaced: Option<FraudEntry>,
}

#[derive(Debug)]
pub(crate) enum Redirection {
    Contact(Box<Contact>),
    /// The rest of the plan at the time of a redirection.
    Plan(Box<Rest>),
}

/// A party that redirects a call. The call then counts as its own.
#[derive(Clone, Debug)]
pub(crate) struct Forwarder {
    pub(crate) trunk: Arc<Trunk>,
    /// The registered user, if the party is a phone.
    pub(crate) user: Option<Box<str>>,
}

/// A contact of a redirection, or the target of a transfer.
#[derive(Debug)]
pub(crate) struct Contact {
    pub(crate) uri: Box<str>,
    /// The trunk that named it.
    pub(crate) from: Arc<Trunk>,
    /// It was named by REFER.
    pub(crate) referred: bool,
    pub(crate) forwarder: Option<Forwarder>,
    /// The parties that have diverted the call, including this redirection.
    pub(crate) diverted: SmallVec<[Diverted; 1]>,
}

#[derive(Debug)]
pub(crate) struct Rest {
    pub(crate) invite: Message,
    pub(crate) plan: Plan,
    pub(crate) next_hop: usize,
    pub(crate) diverted: SmallVec<[Diverted; 1]>,
    pub(crate) forwarder: Option<Forwarder>,
    pub(crate) billing: Billing,
}

/// A party that was called and diverted the call to its current target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Diverted {
    /// The URI that was called.
    pub(crate) uri: Box<str>,
    /// The reason, as a word of RFC 5806 §4.
    pub(crate) reason: Box<str>,
}
