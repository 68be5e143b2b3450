//! Requests of the SBC itself to phones: NOTIFYs and stored messages.

use crate::b2bua::call::{PeerPath, Recipient};
use crate::b2bua::env::{self, Cx, Purpose, Sent, users_trunk};
use crate::b2bua::message::secure;
use crate::b2bua::message::wire::{self, NextHop};
use crate::b2bua::setup::users;
use crate::contract::{Locate, Output, Record, StoreId};
use crate::dialog::Dialog;
use crate::ids::ShardHint;
use crate::net::{Flow, Target};
use crate::presence::{Delivery, Due, Notify, NotifyResult, WatcherKey, WatcherRoute};
use crate::registrar::{Device, LocatedContact, Reach};
use crate::sip::value::Date;
use crate::sip::{HeaderName, MAX_FORWARDS, Method};
use crate::transaction;

/// Sends the requests and updates that have become due.
pub(crate) fn flush(cx: &mut Cx<'_>) {
    super::push::tick(cx);
    if let Some(presence) = &mut cx.env.presence {
        presence.handle_tick(cx.now);
    }
    while let Some(due) = cx.env.presence.as_mut().and_then(|presence| presence.poll()) {
        match due {
            Due::Notify(key, notify) => send_notify(cx, key, &notify),
            Due::UnsolicitedMwi { aor, only } => {
                super::mwi::send_unsolicited(cx, &aor, only.as_deref())
            }
            Due::FindPhones { aor } => super::roaming::announce_phones(cx, &aor, None),
            Due::Broadcast(update) => {
                for shard in 0..cx.env.place.1 {
                    super::send_update_to_shard(cx, shard, "", update.clone());
                }
            }
            Due::Deliver(delivery) => send_message(cx, &delivery),
            Due::Store(row) => {
                let id = StoreId(cx.next_id());
                let record = Record::User(row);
                cx.env.out.push_back(Output::Store { id, wait: None, record });
            }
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

fn send_notify(cx: &mut Cx<'_>, key: WatcherKey, notify: &Notify) {
    let purpose = Purpose::Notify { index: key.index, number: key.number };
    if write_notify(cx, notify, purpose).is_none()
        && let Some(presence) = &mut cx.env.presence
    {
        presence.notified(cx.now, key, NotifyResult::Unsent);
    }
}

/// Sends a NOTIFY; `None` if that is not possible.
pub(super) fn write_notify(cx: &mut Cx<'_>, notify: &Notify, purpose: Purpose) -> Option<()> {
    let Notify { dialog, way, .. } = notify;
    let hop = path(cx, dialog, way);
    let hint = ShardHint::of_tag(dialog.local_tag.as_bytes())?;
    let method = Method::Notify;
    let seq = dialog.local_seq;
    let (mut out, branch) =
        wire::begin_request(cx, hint, dialog, &hop, &method, seq, MAX_FORWARDS)?;
    out.header(HeaderName::Event, &*notify.event)
        .header(HeaderName::SubscriptionState, notify.state.as_str());
    if notify.content_type.starts_with("multipart/") {
        out.header(HeaderName::Require, "eventlist");
    }
    let data = if notify.body.is_empty() {
        out.finish()
    } else {
        out.finish_with(&notify.content_type, &notify.body)
    };
    send(
        cx,
        &way.flow,
        &hop,
        Sent { method, branch, dest: wire::destination(&hop), data, purpose, timeout: None },
    )
}

fn send(cx: &mut Cx<'_>, flow: &Flow, hop: &PeerPath, sent: Sent) -> Option<()> {
    debug_assert_eq!(flow.interface, hop.interface);
    let trunk = cx.env.routing.identify(flow).or(users_trunk(cx, flow)).cloned();
    let whom = Recipient { trunk: trunk.as_deref(), traced: None };
    cx.send(whom, sent).map(drop)
}

/// The path to a watcher: to its Contact, or back where it subscribed from.
fn path(cx: &Cx<'_>, dialog: &Dialog, way: &WatcherRoute) -> PeerPath {
    let back = wire::hop_of_flow(&way.flow);
    if way.natted || way.flow.conn.is_some() {
        return back;
    }
    let Flow { interface, transport, local, .. } = way.flow;
    match wire::next_hop_of(dialog.next_hop(), interface, transport, dialog.secure) {
        NextHop::Address(target) => {
            let target = Target { local: Some(local), ..target };
            let there = PeerPath { interface, target, flow: None, lost: None };
            if cx.listener(&there).is_some() { there } else { back }
        }
        NextHop::Name(_) | NextHop::Unusable => back,
    }
}

/// Sends a stored message to a phone of its user.
fn send_message(cx: &mut Cx<'_>, delivery: &Delivery) {
    cx.env.served.deliveries.insert(delivery.id, delivery.aor.clone());
    let ask =
        Locate { aor: delivery.aor.to_string(), method: Method::Message, device: Device::Any };
    let found = users::look_up(cx, &ask);
    let sent = found.into_iter().any(|contact| write_message(cx, delivery, &contact).is_some());
    if !sent {
        delivered(cx, delivery.id, NotifyResult::Unsent);
    }
}

fn write_message(cx: &mut Cx<'_>, delivery: &Delivery, contact: &LocatedContact) -> Option<()> {
    let NextHop::Address(target) = users::next_hop(contact) else { return None };
    let target = users::expected(target, Some(contact));
    let (interface, flow) = match contact.reach {
        Reach::Flow(flow) => (flow.interface, Some(flow)),
        Reach::Uri(interface) => (interface, None),
    };
    let hop = PeerPath { interface, target, flow, lost: None };
    let hint = ShardHint(cx.env.place.0);
    let to = format!("<{}>", crate::presence::uri_of(&delivery.aor));
    let mut dialog = Dialog {
        call_id: cx.ids().call_id(hint).as_str().into(),
        local_tag: cx.ids().tag(hint).as_str().into(),
        remote_tag: "".into(),
        local: (*delivery.message.from).into(),
        remote: to.into(),
        local_seq: 0,
        remote_seq: None,
        target: (*contact.uri).into(),
        routes: contact.path.clone(),
        secure: secure::is_sips(&contact.uri),
    };
    let method = Method::Message;
    let seq = dialog.next_seq();
    let (mut out, branch) =
        wire::begin_request(cx, hint, &dialog, &hop, &method, seq, MAX_FORWARDS)?;
    out.header(HeaderName::Date, Date(delivery.message.sent_ms / 1_000));
    let data = out.finish_with(&delivery.message.content_type, &delivery.message.body);
    let purpose = Purpose::StoredMessage(delivery.id);
    let dest = wire::destination(&hop);
    let way = Flow {
        interface,
        transport: target.transport,
        local: contact.local,
        remote: target.addr,
        conn: None,
    };
    send(cx, &way, &hop, Sent { method, branch, dest, data, purpose, timeout: None })
}

fn delivered(cx: &mut Cx<'_>, id: u64, outcome: NotifyResult) {
    let aor = cx.env.served.deliveries.remove(&id);
    if let (Some(presence), Some(aor)) = (&mut cx.env.presence, aor) {
        presence.delivered(&aor, id, outcome);
    }
}

/// Handles the outcome of one of these requests; `false` if the event is about another one.
pub(crate) fn event(cx: &mut Cx<'_>, event: &transaction::Event<Purpose>) -> bool {
    let Some((owner, outcome)) = env::ClientResult::of(event) else { return false };
    let outcome = match outcome {
        env::ClientResult::Response(message) => {
            let status = message.status().unwrap_or(500);
            (status >= 200).then_some(NotifyResult::Answered(status))
        }
        env::ClientResult::Silent => Some(NotifyResult::Silent),
        env::ClientResult::Unsent(_) => Some(NotifyResult::Unsent),
    };
    match (owner, outcome) {
        (Purpose::Notify { index, number }, Some(outcome)) => {
            if let Some(presence) = &mut cx.env.presence {
                presence.notified(cx.now, WatcherKey { index, number }, outcome);
            }
        }
        (Purpose::StoredMessage(id), Some(outcome)) => delivered(cx, id, outcome),
        (Purpose::Notify { .. } | Purpose::StoredMessage(_), None) => {}
        _ => return false,
    }
    true
}
