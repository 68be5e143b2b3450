//! The connected identity of each side of a call (RFC 4916).

use crate::sip::Message;

/// The identity that a side has announced.
#[derive(Debug, Default)]
pub(crate) struct ConnectedIdentity {
    /// Its identity headers; `None` before there were any.
    pub(crate) asserted: Option<Box<str>>,
    /// The From of its last request, if that differs from the dialog's.
    pub(crate) from: Option<Box<str>>,
    /// This side accepts another From in our requests.
    pub(crate) from_change: bool,
    /// It withholds its identity. After a takeover, only our anonymous From towards the other side
    /// says so.
    pub(crate) private: bool,
    /// Address of record of the registered user that called; unknown after a takeover.
    pub(crate) user: Option<Box<str>>,
    /// The request with the new identity, until the other side has it.
    pub(crate) unannounced: Option<Message>,
}
