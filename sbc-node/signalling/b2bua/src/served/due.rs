//! Carries out the requests, updates and writes that the presence service has made due.

use super::notify::send_notify;
use crate::contract::{Record, WatchReport};
use crate::env::Cx;
use crate::presence::Due;
use crate::service;

/// Sends the requests and updates that have become due.
pub fn flush(cx: &mut Cx<'_>) {
    super::push::tick(cx);
    super::roaming::announce_moves(cx);
    if let Some(presence) = &mut cx.users.presence {
        presence.handle_tick(cx.now);
    }
    while let Some(due) = cx.users.presence.as_mut().and_then(|presence| presence.poll()) {
        match due {
            Due::Notify(key, notify) => send_notify(cx, key, &notify),
            Due::UnsolicitedMwi { aor, only, retries } => {
                super::mwi::send_unsolicited(cx, &aor, only.as_deref(), retries)
            }
            Due::FindPhones { aor } => super::roaming::announce_phones(cx, &aor, None),
            Due::ReadSettings => {
                super::note_all_settings(cx);
                service::each(cx, |service, cx| service.users_changed(cx));
            }
            Due::Broadcast(update) => {
                for shard in 0..cx.env.node.shards() {
                    super::send_update_to_shard(cx, shard, "", update.clone());
                }
            }
            Due::Deliver(aor) => super::messages::deliver_here(cx, &aor),
            Due::RetryMessage { aor, phone } => super::messages::retry(cx, &aor, phone),
            Due::Line(report) => cx.env.report_watched(WatchReport::Line(report)),
            Due::Store(row) => cx.store_at_once(Record::User(row)),
            Due::SendUpdate { aor, update } => {
                let config = cx.env.config.clone();
                let aor = config.registrar.as_ref().map_or(&*aor, |c| c.users.resolve(&aor));
                super::send_update(cx, aor, update);
            }
            Due::SendUpdateToShard { shard, aor, update } => {
                super::send_update_to_shard(cx, shard, &aor, update)
            }
        }
    }
}
