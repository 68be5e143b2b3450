//! Requests for a phone that overtake the core's 200 to its REGISTER. Many PBXs send OPTIONS or a NOTIFY as
//! soon as they have stored a contact, so a lookup that finds no contact waits for that answer.

use crate::contract::Input;
use crate::env::{Cx, EarlyLookup};
use crate::setup::users::look_up;

/// Answers the lookups that have waited for REGISTERs which have ended by now.
pub(super) fn answer_lookups(cx: &mut Cx<'_>) {
    while let Some(lookup) = cx.users.cache.due.pop() {
        let found = look_up(cx, &lookup.ask);
        let waits = found.is_empty() && lookup.registers > 0;
        let unanswered = if waits { cx.users.cache.park(lookup) } else { Some(lookup) };
        if let Some(EarlyLookup { from, id, .. }) = unanswered {
            cx.send_to_shard(from, Input::Located { id, found });
        }
    }
}
