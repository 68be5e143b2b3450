//! A small netlink implementation: message writer, attribute reader and socket. It covers nf_tables
//! elements, route lookups, and notices about routes and links.
//!
//! The ruleset is written with `nftnl`. Elements are not, because libnftnl allocates memory for
//! each and cannot request an echo. The meaning of the messages is defined by the callers.

mod attr;
mod msg;
mod socket;

pub(crate) use attr::{Attrs, be32, be64, ne32};
pub(crate) use msg::{
    Messages, MsgBuf, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_ECHO, NLM_F_EXCL, NLM_F_REQUEST,
    Nest, NlMsgView,
};
pub(crate) use socket::{Bus, NetlinkSocket, RecvError};
