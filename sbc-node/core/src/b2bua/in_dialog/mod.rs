//! Requests inside the dialogs of a call, and the end of a call.

pub(crate) mod ack;
pub(crate) mod bye;
pub(crate) mod connected;
pub(crate) mod control;
pub(crate) mod end;
mod establish;
pub(crate) mod exchange;
pub(crate) mod refer;
pub(crate) mod replaces;
mod reports;
pub(crate) mod session;
pub(crate) mod session_timer;
pub(crate) mod transfer;
mod transfer_media;
mod unanswered;
