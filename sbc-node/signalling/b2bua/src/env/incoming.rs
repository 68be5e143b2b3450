//! Requests of peers that belong to no call yet: their server transaction, their sender, and why they are
//! refused.

use std::sync::Arc;

use crate::call_id::CallId;
use crate::contract::CdrIdentity;
use crate::grounds::Grounds;
use crate::net::Flow;
use crate::registrar::{DomainAliases, ImsCaller, PasswordId};
use crate::routing::{RejectCause, Trunk};
use crate::script::Vars;
use crate::sip::{HeaderName, Message};
use crate::transaction::ServerId;

#[derive(Debug)]
pub struct InboundRequest {
    pub server: ServerId,
    pub flow: Flow,
    pub message: Message,
    /// It has arrived before by another path (RFC 3261 §8.2.2.2).
    pub merged: bool,
    /// It came by [`Input::Here`](crate::contract::Input::Here) and must be handled on this node.
    pub here: bool,
}

impl InboundRequest {
    pub fn incoming(&self) -> Incoming<'_> {
        let InboundRequest { server, flow, ref message, merged, .. } = *self;
        Incoming { server, flow, message, merged }
    }
}

/// A new INVITE and its server transaction.
pub struct Incoming<'a> {
    pub server: ServerId,
    pub flow: Flow,
    pub message: &'a Message,
    pub merged: bool,
}

/// The source of a request outside dialogs.
#[derive(Clone, Debug)]
pub struct Sender {
    pub(crate) trunk: Arc<Trunk>,
    /// The address of record of the user, if its password was verified.
    pub(crate) user: Option<Arc<str>>,
    /// The password of a configured user, if the request may create a subscription or a publication.
    pub(crate) password: Option<PasswordId>,
    /// The user's own name if From shows somebody else, because the user forwards a call.
    pub(crate) own_name: Option<Arc<str>>,
    /// The user's caller ID towards destinations other than phones, if it has one.
    pub(crate) caller_id: Option<Arc<str>>,
    /// Set for a phone that is not challenged, and whose From therefore names its user.
    pub(crate) domain_aliases: Option<Arc<DomainAliases>>,
    /// Set for a phone that an IMS core has registered.
    pub(crate) ims: Option<Arc<ImsCaller>>,
    /// Only its IP address links the sender to `user`. That suffices for an emergency call, and for nothing else.
    pub(crate) is_unproven: bool,
}

impl From<Arc<Trunk>> for Sender {
    fn from(trunk: Arc<Trunk>) -> Self {
        Sender {
            trunk,
            user: None,
            password: None,
            own_name: None,
            caller_id: None,
            domain_aliases: None,
            ims: None,
            is_unproven: false,
        }
    }
}

/// A refusal with everything its response needs.
#[derive(Debug)]
pub struct Refuse {
    pub status: u16,
    pub reason: String,
    pub headers: Vec<(HeaderName, String)>,
    pub silent: bool,
    /// The sender, once it is known.
    pub sender: Option<Box<Sender>>,
    /// The cause of the refusal, if the status does not say it.
    pub cause: Option<RejectCause>,
    /// The trunks, route or limit concerned, for the CDR.
    pub about: Box<Grounds>,
    /// The id of the call, if services know it already.
    pub call: Option<CallId>,
    /// Fields of the script in the CDR.
    pub fields: Vars,
    pub identity: Option<Box<CdrIdentity>>,
}

impl Refuse {
    pub fn new(status: u16, reason: &str) -> Self {
        Refuse {
            status,
            reason: reason.to_owned(),
            headers: Vec::new(),
            silent: false,
            sender: None,
            cause: None,
            about: Box::default(),
            call: None,
            fields: Vars::new(),
            identity: None,
        }
    }

    pub fn with(status: u16, reason: &str, name: HeaderName, value: String) -> Self {
        Refuse { headers: vec![(name, value)], ..Refuse::new(status, reason) }
    }
}

impl From<crate::routing::Reject> for Refuse {
    fn from(reject: crate::routing::Reject) -> Self {
        let retry = reject.retry_after_s.map(|s| (HeaderName::RetryAfter, s.to_string()));
        Refuse {
            status: reject.status,
            reason: reject.reason.to_owned(),
            headers: retry.into_iter().collect(),
            silent: reject.silent,
            sender: None,
            cause: Some(reject.cause),
            about: reject.about,
            call: None,
            fields: Vars::new(),
            identity: None,
        }
    }
}
