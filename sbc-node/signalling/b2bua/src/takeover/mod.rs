//! Ringing calls of another node, and legs whose peer has to be found again.

pub(crate) mod census;
pub(crate) mod early;
pub(crate) mod hand_over;
pub(crate) mod peers;
pub(crate) mod rebind;
pub(crate) mod repeated;
mod roaming;
pub(crate) mod successors;
