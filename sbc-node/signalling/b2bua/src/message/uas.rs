//! The UAS dialog that a peer's request creates.

use std::sync::Arc;

use super::{hide, secure, wire};
use crate::dialog::Dialog;
use crate::net::Flow;
use crate::sip::{Message, NameAddr};

/// The URI at which the sender of a dialog-forming request wants to be reached. RFC 3261 §8.1.1.8
/// demands a Contact. A peer of RFC 2543, known by the branch of its Via, may leave it out and is
/// then reached by its From. `None` if there is no usable URI.
pub(crate) fn remote_target(message: &Message) -> Option<&str> {
    let named = match wire::contact(message) {
        Some(contact) => contact,
        None => {
            // A malformed Contact is not treated as a missing one.
            message.contact().ok()?;
            // RFC 3261 §8.1.1.7: the branch of an RFC 3261 peer begins with the magic cookie.
            if message.via().ok()?.has_cookie() {
                return None;
            }
            message.from().ok()?
        }
    };
    // `sip::validate` has refused anything that is not a URI, in Contact and in From.
    debug_assert!(named.uri().is_ok());
    Some(named.uri_str)
}

/// The dialog from our point of view as the side that answers the INVITE (RFC 3261 §12.1.1).
pub(crate) fn uas_dialog(message: &Message, tag: &Arc<str>, flow: &Flow) -> Dialog {
    // One buffer for all texts, so that each is stored in its exact size.
    let mut text = String::with_capacity(256);
    let mut no_tag = |value: Option<NameAddr<'_>>| -> Arc<str> {
        text.clear();
        if let Some(v) = value {
            // The text of `NameAddr`, with the parameters that may cross.
            text.push_str(v.display_raw);
            text.push_str(if v.display_raw.is_empty() { "" } else { " " });
            text.push('<');
            text.push_str(v.uri_str);
            text.push('>');
            hide::push_without_tag(&mut text, v.params);
        }
        Arc::from(&*text)
    };
    let contact = remote_target(message).unwrap_or("");
    Dialog {
        call_id: message.call_id().unwrap_or("").into(),
        local_tag: tag.clone(),
        remote_tag: message.from_tag().into(),
        local: no_tag(message.to().ok()),
        remote: no_tag(message.from().ok()),
        local_seq: 0,
        remote_seq: message.cseq().ok().map(|c| c.number),
        target: contact.into(),
        routes: wire::route_set(message, false),
        secure: secure::makes_secure(message, flow),
    }
}
