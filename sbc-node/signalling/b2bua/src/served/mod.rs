//! Requests that the SBC answers itself for its users: BLF, presence, MWI and messages to users who
//! are offline. The rules are in `presence/`; here they meet transactions, routing and calls.
//!
//! ```text
//! SUBSCRIBE, PUBLISH, MESSAGE ─▶ requests.rs ─ Serve ─▶ shard of the user ─ Served ─▶ the answer
//! a call changes ─▶ blf.rs ─ PresenceUpdate ─▶ shard of the user ─▶ notify.rs ─▶ NOTIFY
//! a DND or forwarding key ─▶ feature_keys.rs ─▶ the user's settings ─▶ NOTIFY to all its phones
//! contacts change ─▶ contacts.rs ─▶ NOTIFY of the `reg` event
//! a phone registers ─▶ messages.rs ─▶ its stored messages
//! ```

mod addressee;

pub(super) mod blf;

pub mod contacts;
mod due;
mod feature_keys;
mod key_refresh;

mod messages;
mod mwi;
mod notify;
mod push;

mod requests;
mod roaming;
mod services;
mod texts;

use super::call::Recipient;
use super::env::{Cx, Sent, users_trunk};
use super::setup::forward::settings_of;
use super::setup::users;
use crate::contract::Input;
use crate::presence::{PresenceUpdate, WatcherRoute};
use crate::registrar::Device;
use crate::service;
use crate::sip::Method;

pub use due::flush;
pub use key_refresh::key_in_dialog;
pub use notify::event;
pub use push::{pushed, wake, wake_for_refresh};
pub use requests::{Relayed, answer, answered, in_dialog, relayed, takes};
pub use roaming::phone_arrived;
pub(crate) use services::release_subscription;
pub use services::serve;
pub(crate) use texts::{is_text_for_service, release_text, send_text};

/// Sends an update to the shard that owns a user.
pub fn send_update(cx: &mut Cx<'_>, aor: &str, update: PresenceUpdate) {
    let owner = users::owner(cx, aor);
    send_update_to_shard(cx, owner, aor, update);
}

fn send_update_to_shard(cx: &mut Cx<'_>, shard: u32, aor: &str, update: PresenceUpdate) {
    if shard == cx.env.node.shard() {
        return apply_update(cx, aor, update);
    }
    cx.send_to_shard(shard, Input::PresenceUpdate { aor: aor.into(), update: Box::new(update) });
}

/// Applies an update about a user of this shard.
pub fn apply_update(cx: &mut Cx<'_>, aor: &str, update: PresenceUpdate) {
    let now = cx.now;
    if let Some(presence) = &mut cx.users.presence {
        presence.apply_update(now, aor, update);
    }
    note_registration(cx, aor);
}

/// Reports to presence whether a user has a phone and takes calls. Call this when that may have changed,
/// or the user may have got its first watcher.
pub fn note_registration(cx: &mut Cx<'_>, aor: &str) {
    let (Some(presence), Some(registrar)) = (&mut cx.users.presence, &cx.users.registrar) else {
        return;
    };
    let found = registrar.locate_aor(cx.now, aor, &Method::Other("".into()), &Device::Any);
    presence.registered(cx.now, aor, !found.is_empty());
    contacts::begin(cx, aor);
    note_settings(cx, aor);
}

/// Reports the settings of a watched user to presence, or the state of a key that a service owns.
pub(crate) fn note_settings(cx: &mut Cx<'_>, aor: &str) {
    if !cx.users.presence.as_ref().is_some_and(|presence| presence.is_watched(aor)) {
        return;
    }
    let settings = settings_of(cx, aor);
    // The key of a service is lit like that of a user who does not want to be disturbed.
    let is_on = match service::find(cx, |service| service.is_blf_on(cx, aor)) {
        Some((_, is_lit)) => is_lit,
        None => settings.as_ref().is_some_and(|settings| settings.do_not_disturb),
    };
    if let Some(presence) = &mut cx.users.presence {
        presence.set_do_not_disturb(cx.now, aor, is_on);
        presence.set_settings(cx.now, aor, settings);
    }
}

fn note_all_settings(cx: &mut Cx<'_>) {
    let Some(presence) = &cx.users.presence else { return };
    for aor in presence.users().cloned().collect::<Vec<_>>() {
        note_settings(cx, &aor);
    }
}

/// A phone has registered at another node, which delivers its messages.
pub fn phone_has_moved(cx: &mut Cx<'_>, aor: &str) {
    push::registered(cx, aor);
}

/// Whether somebody waits for phones to register.
pub fn awaits_phones(cx: &Cx<'_>) -> bool {
    let messages = cx.users.presence.as_ref().is_some_and(|presence| presence.has_messages());
    messages || cx.users.push.has_sleepers()
}

/// A phone has registered or refreshed its registration: it gets the calls and messages that wait.
pub fn phone_registered(cx: &mut Cx<'_>, aor: &str) {
    push::registered(cx, aor);
    if let Some(presence) = &mut cx.users.presence {
        presence.deliver(aor);
    }
}

/// Sends a request with the rules of the trunk that its route belongs to.
fn send_by_route(cx: &mut Cx<'_>, route: &WatcherRoute, sent: Sent) -> Option<()> {
    let flow = &route.flow;
    let trunk = cx.env.routing.identify(flow).or(users_trunk(cx, flow)).cloned();
    let whom = trunk.as_deref().map(Recipient::trunk).unwrap_or_default();
    cx.send_to_phone(whom, sent, route).map(drop)
}
