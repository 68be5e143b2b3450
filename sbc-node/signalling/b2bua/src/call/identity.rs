//! The connected identity of each side of a call (RFC 4916).

use std::sync::Arc;

use crate::registrar::ImsCaller;
use crate::sip::Message;

/// The identity that a side has announced.
#[derive(Debug, Default)]
pub(crate) struct ConnectedIdentity {
    /// The side's identity headers; `None` until it has sent any.
    pub(crate) asserted: Option<Box<str>>,
    /// The From of its last request, if that differs from the dialog's.
    pub(crate) from: Option<Box<str>>,
    /// The side's name for the other side, if it has changed. Our From there has it only if that
    /// side accepts another From.
    pub(crate) shown: Option<Box<str>>,
    /// The side has requested privacy. After a takeover, only our anonymous From towards the other
    /// side shows this.
    pub(crate) private: bool,
    /// The request with the new identity, kept until that identity is announced to the other side.
    pub(crate) unannounced: Option<Message>,
    /// The user part that we assert for the target of a transfer, until it is announced.
    pub(crate) introduced: Option<String>,
}

impl ConnectedIdentity {
    /// The identity without the state that concerns the other side.
    pub(crate) fn settled(&self) -> ConnectedIdentity {
        let asserted = self.asserted.clone();
        let from = self.from.clone();
        ConnectedIdentity { asserted, from, private: self.private, ..ConnectedIdentity::default() }
    }
}

/// The identity that the SBC presents for a caller.
#[derive(Clone, Debug, Default)]
pub(crate) struct CallerId {
    /// From is a registered user, or that user calling anonymously. `false` for the caller of a
    /// trunk, and for a call that a registered PBX forwards.
    pub(crate) is_user: bool,
    /// The `caller-id` of the user.
    pub(crate) number: Option<Arc<str>>,
    /// The user part for P-Asserted-Identity, as the user wrote it.
    pub(crate) asserted: Option<String>,
    /// Set for a phone that an IMS core has registered.
    pub(crate) ims: Option<Arc<ImsCaller>>,
}
