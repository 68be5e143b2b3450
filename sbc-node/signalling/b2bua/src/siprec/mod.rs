//! The bodies of a recording session (SIPREC, RFC 7865 and RFC 7866). `b2bua/recording` has its
//! dialogs.

pub(crate) mod metadata;
mod track;

pub(crate) use metadata::{Metadata, Snapshot};
pub(crate) use track::{Track, plain_sdp};
