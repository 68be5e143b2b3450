//! The parts of a caller's stay in a queue that reach its agent: its headers, and the queue's name.

use super::parts::Invite;
use crate::contract::{Billing, ContextHeader};
use crate::dialog::Dialog;
use crate::env::Cx;
use crate::message::identity;
use crate::routing::{HeaderRule, Hop, TrunkConfig, is_listed, is_personal};
use crate::service;
use crate::sip::value::FromValue;
use crate::sip::{Builder, HeaderName, Message, NameAddr, UriRef, escape_user, quote};
use crate::user_id::UserId;

/// The most bytes of headers that a waiting call keeps. They are in its replicated record.
const CONTEXT_BYTES_MAX: usize = 2_048;

/// The headers that a call takes into a queue: those of its INVITE that the trunk `from` accepts, and
/// those that it has brought from another queue.
pub(super) fn context_of(
    invite: &Message,
    from: &TrunkConfig,
    brought: &[ContextHeader],
) -> Vec<ContextHeader> {
    let own = invite.headers().filter(|header| {
        let mut accepted = from.headers.accept.iter();
        is_context(header.id) && accepted.any(|it| is_listed(it, header.id, header.name))
    });
    let mut all: Vec<ContextHeader> = own.map(|it| (it.name.into(), it.value.into())).collect();
    let own = all.len();
    for header in brought {
        if !all.iter().take(own).any(|(name, _)| name.eq_ignore_ascii_case(&header.0)) {
            all.push(header.clone());
        }
    }
    let mut room = CONTEXT_BYTES_MAX;
    all.retain(|(name, value)| {
        let left = room.checked_sub(name.len() + value.len());
        room = left.unwrap_or(room);
        left.is_some()
    });
    all
}

/// Whether the policies of the two trunks alone decide about a header. The others depend on the caller's
/// privacy or trunk, or belong to one request.
fn is_context(id: HeaderName) -> bool {
    use HeaderName::{PCalledPartyId, ReferSub, ReferredBy, ResourcePriority};
    HeaderRule::of(id) == HeaderRule::Policy
        && !is_personal(id)
        && !matches!(id, PCalledPartyId | ReferSub | ReferredBy | ResourcePriority)
}

/// Writes the headers of a caller that has waited, as far as the target's trunk passes them. A header of
/// the REFER takes the place of one with its name.
pub(super) fn write_context(out: &mut Builder, invite: &Invite<'_>) {
    for (name, value) in invite.context {
        let id = HeaderName::from_bytes(name.as_bytes());
        let passes = invite.to.trunk.config.headers.pass.iter().any(|it| is_listed(it, id, name));
        if passes && !invite.to.numbers.is_apart && invite.message.other(name).is_none() {
            out.other(name, &**value);
        }
    }
}

/// Names the queue or slot in the dialog of an offer to the phone of `callee`: in To, as for a ring group,
/// and by its label before the caller's name.
pub(super) fn show_queue(
    cx: &Cx<'_>,
    billing: &Billing,
    to: &Hop,
    callee: Option<&UserId>,
    dialog: &mut Dialog,
) {
    if !billing.is_offer() || !to.trunk.config.users {
        return;
    }
    let (Some(entry), Some(callee)) = (&billing.queue, callee) else { return };
    // The name of a queue is an extension, which no other tenant may see.
    if to.numbers.is_apart {
        return;
    }
    let queue = UserId::new(&*entry.queue);
    // A registered PBX finds its extension in To.
    let registrar = cx.users.registrar.as_ref();
    if !registrar.is_some_and(|it| it.is_in_block(&to.numbers.ruri, callee.domain())) {
        let scheme = if dialog.secure { "sips" } else { "sip" };
        let name = escape_user(queue.name());
        dialog.remote = format!("<{scheme}:{name}@{}>", queue.domain()).into();
    }
    if let Some((_, label)) = service::find(cx, |service| service.caller_label(cx, &entry.queue))
        && let Some(from) = labelled(&label, &dialog.local)
    {
        dialog.local = from.into();
    }
}

/// Many phones show only the display name, so the number stands in for a missing one.
fn labelled(label: &str, from: &str) -> Option<String> {
    let from = NameAddr::from_value(from).ok()?;
    let name = match from.display_name() {
        name if !name.is_empty() => name.into_owned(),
        _ if identity::is_nobody(&from) => "Anonymous".to_owned(),
        _ => UriRef::parse(from.uri_str).ok()?.user_decoded().into_owned(),
    };
    Some(NameAddr::new(&quote(&format!("{label}: {name}")), from.uri_str, "").to_string())
}
