//! Refuses the calls of blocked callers.
//!
//! Only a new INVITE is checked. A call that was let in may be forwarded and transferred, also if
//! its caller is blocked meanwhile.

use crate::env::{Candidate, Cx, Refuse};

/// Screens the names of the caller as they were received, and as the rules have left them.
pub(super) fn check(cx: &Cx<'_>, candidate: &Candidate) -> Result<(), Refuse> {
    let table = cx.env.routing.table();
    table.screen_request(&candidate.sender.trunk, &candidate.received)?;
    Ok(table.screen_request(&candidate.sender.trunk, &candidate.named)?)
}
