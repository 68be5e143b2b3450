//! MWI for phones that do not subscribe: a NOTIFY outside any dialog, as PBXs send it.

use std::sync::Arc;

use crate::dialog::Dialog;
use crate::env::{Cx, PendingMwi, Purpose};
use crate::ids::ShardHint;
use crate::message::wire;
use crate::net::Flow;
use crate::presence::{Mwi, Notify, Package, WatcherRoute, uri_of};
use crate::registrar::Phone;
use crate::sip::is_sips;

/// Sends the state of a mailbox to the user's phones on this node that have no subscription, or only
/// to the one on a flow, which has refused it `retries` times.
pub(super) fn send_unsolicited(cx: &mut Cx<'_>, aor: &str, only: Option<&Flow>, retries: u8) {
    let phones = cx.users.registrar.as_ref().map(|registrar| registrar.phones(cx.now, aor));
    for phone in phones.unwrap_or_default() {
        if !phone.is_here || only.is_some_and(|flow| *flow != phone.flow) {
            continue;
        }
        let presence = cx.users.presence.as_ref();
        let Some(waiting) = presence.and_then(|p| p.unsolicited_mwi(aor, &phone)) else { continue };
        let notify = unsolicited(cx, aor, phone, waiting);
        // A phone that misses it gets the state at the next change, or when it starts or moves.
        let id = cx.next_id();
        if super::notify::write_notify(cx, &notify, Purpose::UnsolicitedMwi(id)).is_some() {
            let pending = PendingMwi { aor: aor.into(), flow: notify.route.flow, retries };
            cx.users.unsolicited_mwi.insert(id, pending);
        }
    }
}

fn unsolicited(cx: &mut Cx<'_>, aor: &str, phone: Phone, waiting: Mwi) -> Notify {
    let hint = ShardHint(cx.env.node.shard());
    let name: Arc<str> = format!("<{}>", uri_of(aor)).into();
    let secure = is_sips(&phone.contact);
    let dialog = wire::uac_dialog(cx, hint, [name.clone(), name, phone.contact.into()]);
    Notify {
        dialog: Dialog { local_seq: 1, routes: phone.path, secure, ..dialog },
        route: WatcherRoute { flow: phone.flow, natted: phone.by_flow },
        event: "message-summary".into(),
        state: "active".to_owned(),
        call_info: None,
        content_type: Package::Summary.media_type().into(),
        body: waiting.write(aor).into(),
    }
}
