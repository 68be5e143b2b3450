//! Requests inside the dialogs of a call.

pub(crate) mod commit;
pub(crate) mod connected;
pub(crate) mod exchange;
pub(crate) mod joining;
mod key_frame;
pub(crate) mod refer;
mod refresh;
pub(crate) mod session;
mod stray_ok;
pub(crate) mod transfer;
