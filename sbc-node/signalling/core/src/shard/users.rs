//! The registrar within a shard: REGISTERs, keepalives, replication and queries from other
//! shards. The rules for bindings are in `registrar/`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::Rng;

use super::register_replies;
use super::stun_pings::StunPings;
use crate::b2bua::users::look_up;
use crate::b2bua::{
    AnsweredRegister, ClientResult, Cx, Incoming, Purpose, ReplyPath, begin_own_request, refused,
    served, service, users_trunk,
};
use crate::contract::{
    Config, Destination, Event, Input, Locate, Output, Record, ResolveId, WallClock,
};
use crate::guard::{Guard, login_of};
use crate::ids::ShardHint;
use crate::net::{ConnId, Flow, Host, InterfaceId, Target};
use crate::presence::Presence;
use crate::registrar::{
    AorState, Device, Due, Gone, KeepaliveKind, Ping, Registrar, RegistrarReply, add_rport,
    lacks_rport,
};
use crate::sip::{self, HeaderName, Message, Method};
use crate::transaction::{self, ClientRequest, Large};

/// A phone that takes longer to answer a keepalive counts as unreachable.
pub(super) const PING_TIMEOUT: Duration = Duration::from_secs(8);
/// The time after a REGISTER for which the guard treats its flow as that of a registered user.
/// Phones refresh sooner.
const KNOWN_FOR: Duration = Duration::from_secs(3_600);

pub(super) fn build(config: &Config, clock: &WallClock, now: Instant) -> Option<Registrar> {
    let c = config.registrar.as_ref()?;
    let policy = c.policy.clone();
    let users = c.users.clone();
    let replays = c.replays.clone();
    let mut registrar = Registrar::new(policy, users, replays, now, clock.unix_ms(now));
    registrar.set_hosts(hosts(config));
    registrar.set_flows(c.flows.clone());
    Some(registrar)
}

/// BLF, presence and stored messages of a shard; they need the registrar.
pub(super) fn build_presence(
    config: &Config,
    shard: u32,
    clock: &WallClock,
    now: Instant,
) -> Option<Presence> {
    let policy = config.presence.clone()?;
    let registrar = config.registrar.as_ref()?;
    let mut presence = Presence::new(policy, shard, config.hint_key, now, clock.unix_ms(now));
    presence.set_users(registrar.users.clone());
    presence.set_revocation(registrar.revocation());
    Some(presence)
}

/// Host names and addresses that phones may use instead of a domain.
fn hosts(config: &Config) -> Vec<Box<str>> {
    let Some(c) = &config.registrar else { return Vec::new() };
    let trunks = c.trunks.iter().filter_map(|name| config.routing.trunk_by_name(name));
    let phones: Vec<InterfaceId> = trunks.map(|trunk| trunk.config.interface).collect();
    let doors = config.interfaces.iter().filter(|i| phones.contains(&i.id));
    let names = doors.flat_map(|i| &i.listeners).flat_map(|l| {
        [l.advertise_host.to_string().into(), Host::Ip(l.local.ip()).to_string().into()]
    });
    let mut hosts: Vec<Box<str>> = names.collect();
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

/// Applies a new configuration; bindings stay unless the registrar is removed.
pub(super) fn configure(cx: &mut Cx<'_>, config: &Arc<Config>) {
    match (&mut cx.users.registrar, &config.registrar) {
        (Some(registrar), Some(c)) => {
            registrar.configure(c.policy.clone(), c.users.clone());
            registrar.set_hosts(hosts(config));
        }
        (none_yet, _) => *none_yet = build(config, &cx.env.clock, cx.now),
    }
    match (&mut cx.users.presence, config.presence.as_ref().zip(config.registrar.as_ref())) {
        (Some(presence), Some((policy, registrar))) => {
            presence.set_users(registrar.users.clone());
            presence.set_revocation(registrar.revocation());
            presence.configure(cx.now, policy.clone());
        }
        (none_yet, _) => {
            *none_yet = build_presence(config, cx.env.node.shard(), &cx.env.clock, cx.now);
        }
    }
}

/// Adds `rport` to the Via of a phone behind NAT that lacks it: a response reaches the phone only
/// at the address that the request came from. Peers of trunks may send from another port than they
/// listen on, so they get responses at the Via's port (RFC 3261 §18.2.2), unless their trunk is
/// `symmetric`.
pub(super) fn with_rport(cx: &Cx<'_>, flow: &Flow, message: &Message) -> Option<Message> {
    if !message.is_request() || !lacks_rport(flow, &message.via().ok()?) {
        return None;
    }
    let trunk = cx.env.routing.identify(flow).or_else(|| users_trunk(cx, flow));
    let data = trunk.filter(|trunk| trunk.config.symmetric).and_then(|_| add_rport(message))?;
    sip::parse(data, &cx.env.config.limits).ok()
}

/// Whether a REGISTER on this flow is for our registrar.
pub(super) fn registers(cx: &Cx<'_>, flow: &Flow) -> bool {
    cx.users.registrar.is_some()
        && cx.env.routing.identify(flow).is_none()
        && users_trunk(cx, flow).is_some()
}

pub(super) fn register(cx: &mut Cx<'_>, incoming: &Incoming<'_>) {
    if crate::b2bua::cache::register(cx, incoming) {
        return;
    }
    let now = cx.now;
    let now_s = cx.unix_ms() / 1_000;
    let salt = cx.ids().rng().next_u64();
    if let Some(registrar) = &mut cx.users.registrar {
        let Incoming { server, flow, message, .. } = *incoming;
        let reply = registrar.register(now, now_s, salt, &flow, message);
        let path = ReplyPath::Registrar(server);
        register_replies::reply(
            cx,
            AnsweredRegister { flow, request: message.clone(), reply, path },
        );
    }
}

/// Writes the response and reports the outcome to the guard.
pub(super) fn made(
    cx: &mut Cx<'_>,
    flow: &Flow,
    message: &Message,
    answer: &RegistrarReply,
) -> Bytes {
    report_to_guard(cx, flow, message, answer);
    if let Some(registrar) =
        cx.users.registrar.as_ref().filter(|r| r.policy().tenants || r.remote().is_some())
        && answer.status == 200
        && let Some(to) = message.to().ok().and_then(|to| to.uri().ok())
        && let Some(aor) = registrar.policy().domain_aliases.aor_of(&to)
    {
        registrar.note_flow(cx.now, &aor, flow);
    }
    // Derived from the Via, so that a retransmission gets the same tag. No dialog depends on it.
    let via = message.header(HeaderName::Via).unwrap_or("");
    let tag = cx.env.txn.ids_ref().tag_for(ShardHint(cx.env.node.shard()), via);
    let mut out = cx.response(message, flow, answer.status, answer.reason, Some(&tag));
    for (name, value) in &answer.headers {
        out.header(*name, value.as_str());
    }
    let data = out.finish();
    if answer.status >= 400 {
        refused::registration(cx, flow, message, answer, &data);
    } else {
        if served::awaits_phones(cx)
            && let Some(aliases) = cx.users.registrar.as_ref().map(|r| &r.policy().domain_aliases)
            && let Some(aor) = message.to().ok().and_then(|to| aliases.aor_of(&to.uri().ok()?))
        {
            served::phone_registered(cx, &aor);
        }
        service::phone_registered(cx, message);
    }
    if let Some(arrival) = &answer.arrival {
        served::phone_arrived(cx, arrival);
    }
    if answer.status == 200 {
        served::contacts::registered(cx, message);
    }
    data
}

/// Reports the outcome of a REGISTER to the guard: a valid login, a wrong password or an unknown
/// user.
fn report_to_guard(cx: &Cx<'_>, flow: &Flow, message: &Message, answer: &RegistrarReply) {
    let (Some(guard), Some(registrar)) = (&cx.env.config.guard, &cx.users.registrar) else {
        return;
    };
    let source = flow.remote.ip();
    match answer.status {
        200 => {
            guard.auth_succeeded(source);
            note_login(guard, cx.now, flow, message);
        }
        // A locked phone may still make emergency calls, and its retries must not get its office banned.
        _ if answer.is_locked => note_login(guard, cx.now, flow, message),
        401 | 403 | 404 => {
            if answer.wrong_password {
                guard.wrong_password(cx.now, flow);
            }
            if !guard.is_trusted(source)
                && let Some(user) = registrar.unknown(message)
            {
                guard.unknown_user(cx.now, source, user);
            }
        }
        _ => {}
    }
}

fn note_login(guard: &Guard, now: Instant, flow: &Flow, register: &Message) {
    guard.registered(now, flow, now + KNOWN_FOR);
    // Only a ban asks for the login, and a trusted source has none.
    if !guard.is_trusted(flow.remote.ip())
        && let Some(login) = login_of(register)
    {
        guard.logged_in(now, flow, login, now + KNOWN_FOR);
    }
}

pub(super) fn conn_closed(cx: &mut Cx<'_>, conn: ConnId) {
    if let Some(registrar) = &mut cx.users.registrar {
        registrar.conn_closed(cx.now, conn);
    }
}

/// Takes over the replicated bindings of a user. If the table is full they are dropped: the user
/// registers again.
pub(super) fn adopt(cx: &mut Cx<'_>, state: &AorState) {
    let current = cx.users.held_registers.without_outdated(state);
    let state = current.as_ref().unwrap_or(state);
    if let Some(registrar) = &mut cx.users.registrar
        && registrar.bindings().adopt(cx.now, state).is_err()
    {
        cx.env.stats.dropped += 1;
    }
    if let Some(registrar) = &cx.users.registrar {
        for held in &state.bindings {
            registrar.note_flow(cx.now, &state.aor, &held.record.flow());
        }
        registrar.note_ims_phones(cx.now, &state.aor);
    }
    // This node may get the emergency calls of these phones after a takeover.
    if let Some(guard) = &cx.env.config.guard {
        for held in &state.bindings {
            guard.note_known_host(cx.now, held.record.flow().remote.ip());
        }
    }
    served::contacts::adopted(cx, state);
    served::note_registration(cx, &state.aor);
    service::bindings_changed(cx, &state.aor);
    if served::awaits_phones(cx) {
        served::phone_has_moved(cx, &state.aor);
    }
    let Some(c) = &cx.env.config.registrar else { return };
    for b in state.bindings.iter().map(|held| &held.record) {
        // The phone of an IMS core is known only together with its identities.
        if b.upstream.as_ref().is_none_or(|upstream| upstream.ims.is_some()) {
            continue;
        }
        let left_ms = b.good_until_ms.saturating_sub(cx.env.clock.unix_ms(cx.now));
        c.flows.insert(&b.flow(), &state.aor, cx.now + Duration::from_millis(left_ms), cx.now);
    }
}

/// Repeats writes of bindings that were not committed.
pub(super) fn rewrite(cx: &mut Cx<'_>, aor: &str, gone: Vec<Gone>) {
    if let Some(registrar) = &mut cx.users.registrar {
        registrar.bindings().rewrite(cx.now, aor, gone);
    }
}

/// A write of bindings was refused.
pub(super) fn unstored(cx: &mut Cx<'_>, aor: &str) {
    if let Some(registrar) = &mut cx.users.registrar {
        registrar.bindings().unstored(aor);
    }
}

/// Answers the query of another shard.
pub(super) fn answer_locate(cx: &mut Cx<'_>, from: u32, id: ResolveId, ask: &Locate) {
    if let Device::Sleeping(device) | Device::Silent(device) = &ask.device {
        return served::wake(cx, from, id, ask, device);
    }
    let found = look_up(cx, ask);
    let registers = cx.users.cache.registers_of(&ask.aor);
    // The core registrar's request may have overtaken its 200.
    if found.is_empty() && registers > 0 {
        let lookup = crate::b2bua::EarlyLookup { from, id, ask: ask.clone(), registers };
        if cx.users.cache.park(lookup).is_none() {
            return;
        }
    }
    let input = Box::new(Input::Located { id, found });
    cx.env.out.push_back(Output::Shard { shard: from, input });
}

/// Removes expired bindings, prepares the keepalives that are due and runs the registration cache.
pub(super) fn tick(cx: &mut Cx<'_>) {
    if let Some(registrar) = &mut cx.users.registrar {
        registrar.bindings().handle_tick(cx.now);
    }
    crate::b2bua::cache::tick(cx);
}

/// Sends keepalives and push notifications, and stores changed bindings.
pub(super) fn flush(cx: &mut Cx<'_>, stun: &mut StunPings) {
    while let Some(due) = cx.users.registrar.as_mut().and_then(|r| r.bindings().poll()) {
        match due {
            Due::Store(record) => cx.store_at_once(Record::Aor(Box::new(record))),
            Due::Ping(ping) => send_ping(cx, stun, &ping),
            Due::Wake { aor, target } => served::wake_for_refresh(cx, aor, target),
            Due::Withdraw { aor, upstream, left } => {
                crate::b2bua::cache::withdraw(cx, &aor, upstream, left);
            }
            Due::Left { aor, flow } => crate::b2bua::cache::forget_flow(cx, &flow, &aor),
            Due::KeepOpen { flow, until } => {
                cx.env.out.push_back(Output::KeepPhoneConnection { flow, until });
            }
            Due::Lost { aor, contact, flow, until } => {
                if let Some(c) = &cx.env.config.registrar {
                    c.flows.lost(&flow, &aor, &contact, until, cx.now);
                }
            }
            Due::Changed(changed) => {
                served::contacts::changed(cx, &changed);
                served::note_registration(cx, &changed.aor);
                service::bindings_changed(cx, &changed.aor);
                cx.env.out.push_back(Output::Event(Event::Registration(changed)));
            }
        }
    }
}

fn send_ping(cx: &mut Cx<'_>, stun: &mut StunPings, ping: &Ping) {
    let dest = match ping.flow.conn {
        Some(_) => Destination::Flow(ping.flow),
        None => Destination::Target {
            interface: ping.flow.interface,
            target: Target::of_flow(&ping.flow),
        },
    };
    match ping.kind {
        KeepaliveKind::Crlf => cx.env.txn.ping(dest),
        KeepaliveKind::Stun => stun.send(cx, ping, dest),
        KeepaliveKind::Options => {
            if send_options(cx, ping, dest).is_none() {
                ping_failed(cx, ping.id);
            }
        }
    }
}

fn send_options(cx: &mut Cx<'_>, ping: &Ping, dest: Destination) -> Option<()> {
    let interface = cx.env.config.interfaces.get(usize::from(ping.flow.interface.0))?;
    let target = Target::of_flow(&ping.flow);
    let listener = interface.listener_for(&target)?.clone();
    let host = &listener.advertise_host;
    let port = listener.advertise_port;
    // Responses carry the hint in their branch and so come back to this shard.
    let shard = cx.env.node.shard();
    let hint = ShardHint(shard);
    let branch = cx.ids().branch(hint);
    let tag = cx.ids().tag(hint);
    let call_id = cx.ids().call_id(hint);
    let mut out = begin_own_request(&Method::Options, &ping.uri, &listener, branch);
    if !ping.route.is_empty() {
        out.header(HeaderName::Route, &*ping.route);
    }
    out.header(HeaderName::From, format_args!("<sip:keepalive@{host}:{port}>;tag={tag}"))
        .header(HeaderName::To, ("<", &*ping.uri, ">"))
        .header(HeaderName::CallId, call_id.as_str())
        .header(HeaderName::CSeq, "1 OPTIONS");
    let request = ClientRequest {
        owner: Purpose::Ping(ping.id),
        branch,
        method: Method::Options,
        dest,
        data: out.finish(),
        timeout: Some(PING_TIMEOUT),
        large: Large::Udp,
    };
    // The transaction layer counts a full table. The phone is not at fault, so this is not a failed
    // ping.
    let _full = cx.env.txn.send_request(cx.now, request);
    Some(())
}

pub(super) fn ping_failed(cx: &mut Cx<'_>, id: u64) {
    // A cloud may have dropped the keepalive. A phone that is really gone misses the next ones too.
    if cx.env.config.elsewhere.was_any_undelivered(cx.now, PING_TIMEOUT) {
        return;
    }
    if let Some(registrar) = &mut cx.users.registrar {
        registrar.bindings().ping_failed(cx.now, id);
    }
}

pub(super) fn ping_answered(cx: &mut Cx<'_>, id: u64) {
    if let Some(registrar) = &mut cx.users.registrar {
        registrar.bindings().ping_answered(cx.now, id);
    }
}

/// Handles the outcome of an OPTIONS keepalive; any final response proves that the phone is
/// reachable.
pub(super) fn ping_event(cx: &mut Cx<'_>, event: &transaction::Event<Purpose>) {
    let Some((Purpose::Ping(id), outcome)) = ClientResult::of(event) else { return };
    match outcome {
        ClientResult::Response(message) if message.status().is_some_and(|s| s < 200) => {}
        // An edge proxy has lost the flow (RFC 5626 §5.3.1).
        ClientResult::Response(message) if message.status() == Some(430) => ping_failed(cx, id),
        ClientResult::Response(_) => ping_answered(cx, id),
        ClientResult::Silent | ClientResult::Unsent(_) => ping_failed(cx, id),
    }
}
