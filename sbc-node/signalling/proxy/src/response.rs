//! Responses on their way upstream: those without a transaction (RFC 3261 §16.11), and the lessons of
//! final ones for the guard and for the connections of phones.

use std::net::SocketAddr;
use std::time::Duration;

use super::contacts;
use super::cx::Cx;
use super::next_hop::stands_for;
use super::passwords::FinalResponse;
use super::token::{Credentials, ViaToken, concerns};
use crate::contract::Output;
use crate::net::{Destination, Flow, Target};
use crate::sip::{self, Edit, HeaderName, Limits, Message, NameAddr};

/// The lifetime of a binding whose registrar names none (RFC 3261 §10.2.1.1).
const EXPIRES_DEFAULT_S: u32 = 3_600;
/// The longest time for which one registration keeps its connection open.
const EXPIRES_MAX_S: u32 = 86_400;

/// The edits that every forwarded response gets.
pub(super) fn without_own_via(response: &Message) -> Edit<'_> {
    let mut edit = Edit::of(response);
    edit.remove_first(HeaderName::Via, 1);
    edit
}

/// Whether a response comes from the host that has got the request, or from a trunk that stands for it.
pub(super) fn is_from_responder(cx: &Cx<'_>, flow: &Flow, token: &ViaToken) -> bool {
    // The seal of a fleet's link has shown that a cell sends it.
    let is_link = cx.routing.table().is_link(flow.interface);
    if is_link || cx.directory.signer.host(flow.remote.ip()) == token.responder.host {
        return true;
    }
    let source = cx.routing.identify(flow).filter(|source| !source.is_open());
    let trunks = source.zip(cx.directory.trunk(token.responder.trunk));
    trunks.is_some_and(|(source, target)| stands_for(cx, source, target))
}

/// Forwards a response by the token in our Via alone. No other Via decides where it goes.
pub(super) fn pass(cx: &mut Cx<'_>, response: &Message, token: &ViaToken) {
    // RFC 3261 §16.7, step 3: it answers a request of the proxy itself.
    if !response.has_further_via() {
        return;
    }
    let Some(flow) = cx.directory.flow(&token.flow) else { return };
    let status = response.status().unwrap_or(500);
    let mut edit = without_own_via(response);
    // RFC 3261 §16.7, step 6: a forwarded 503 would mean that the proxy itself is unavailable.
    if status == 503 && !token.is_stateless && !cx.directory.is_front() {
        edit.status(500).remove_first(HeaderName::RetryAfter, usize::MAX);
    }
    let is_success = status / 100 == 2;
    if is_success {
        contacts::restore(&mut edit, cx.directory, response);
    }
    let mut data = edit.finish();
    if !cx.directory.config.rules.is_empty() {
        let sender = cx.routing.identify(&flow).map(|trunk| &**trunk);
        data = cx.directory.apply_outbound_rules(sender, data);
    }
    let needs_server = if is_success { flow.transport.is_reliable() } else { !token.is_stateless };
    if needs_server
        && concerns(response, "INVITE")
        && let Ok(copy) = sip::parse(data.clone(), &Limits::NONE)
        && let Some(server) = cx.txn.server_for(&copy)
    {
        // A branch that the proxy has given up must not end the transaction, which may have gone on to
        // another target. Every 2xx passes (RFC 3261 §16.7, step 5).
        if !is_success {
            return;
        }
        // The transaction knows another way if the connection has closed (RFC 3261 §18.2.2).
        if !cx.txn.awaits_final(server)
            && cx.txn.respond(cx.now, server, status, data.clone()).is_ok()
        {
            return;
        }
    }
    let dest = if flow.transport.is_reliable() {
        Destination::Flow(flow)
    } else {
        let target = Target::of_flow(&reply_flow(&flow, token));
        Destination::Target { interface: flow.interface, target }
    };
    cx.txn.transmit(dest, data);
    cx.outbox.stats.stateless_responses += 1;
    learn(cx, &flow, token.credentials, None, response);
}

/// The path of responses to a sender over UDP.
pub(super) fn reply_flow(flow: &Flow, token: &ViaToken) -> Flow {
    Flow { remote: SocketAddr::new(flow.remote.ip(), token.reply_port), ..*flow }
}

/// Draws conclusions from a response for the sender on `flow`: keeps the connection of a registered phone open,
/// and reports logins and wrong passwords to the guard. `request` is `None` without a transaction.
pub(super) fn learn(
    cx: &mut Cx<'_>,
    flow: &Flow,
    credentials: Credentials,
    request: Option<&Message>,
    response: &Message,
) {
    let status = response.status().unwrap_or(0);
    let is_register = concerns(response, "REGISTER");
    if !is_register && !credentials.has_any() {
        return;
    }
    let until = (is_register && status / 100 == 2).then(|| cx.now + granted(request, response));
    if let Some(until) = until
        && flow.conn.is_some()
    {
        cx.outbox.outputs.push_back(Output::KeepPhoneConnection { flow: *flow, until });
    }
    let Some(guard) = &cx.directory.config.guard else { return };
    if !cx.routing.identify(flow).is_some_and(|trunk| trunk.is_open()) {
        return;
    }
    FinalResponse { flow, credentials, request, response }.report(guard, cx.now, until);
}

/// The time for which the 2xx to a REGISTER keeps its phone registered.
pub(super) fn granted(request: Option<&Message>, response: &Message) -> Duration {
    // Some registrars list no binding (against RFC 3261 §10.3), and so grant what the phone has asked for.
    match request {
        Some(request) if !response.has(HeaderName::Contact) => lifetime(request),
        Some(_) | None => lifetime(response),
    }
}

/// The longest lifetime of the bindings in a REGISTER or its 2xx.
pub(super) fn lifetime(message: &Message) -> Duration {
    let general = message.number(HeaderName::Expires).ok().flatten().unwrap_or(EXPIRES_DEFAULT_S);
    let contacts = message.all::<NameAddr<'_>>(HeaderName::Contact).flatten();
    let each = contacts.map(|it| it.params.get("expires").and_then(|text| text.parse().ok()));
    let seconds: u32 = each.map(|own| own.unwrap_or(general)).max().unwrap_or(0);
    Duration::from_secs(seconds.min(EXPIRES_MAX_S).into())
}
