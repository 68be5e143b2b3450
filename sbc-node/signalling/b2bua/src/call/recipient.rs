//! The receiver of a message that we send.

use super::leg::Leg;
use crate::routing::Trunk;

/// The receiver of a message: the trunk whose rules apply to it, if it has one.
#[derive(Clone, Copy, Default)]
pub struct Recipient<'a> {
    pub(crate) trunk: Option<&'a Trunk>,
    /// The `m=` lines that it has in the opposite order: see `line_order.rs`.
    pub(crate) swapped_lines: Option<[u8; 2]>,
}

impl<'a> Recipient<'a> {
    /// A receiver without rules of its own.
    pub fn none() -> Self {
        Recipient::default()
    }

    pub(crate) fn trunk(trunk: &'a Trunk) -> Self {
        Recipient { trunk: Some(trunk), swapped_lines: None }
    }

    pub(crate) fn leg(leg: &'a Leg) -> Self {
        Recipient { trunk: Some(&leg.trunk), swapped_lines: leg.sdp.history().swapped_lines }
    }
}
