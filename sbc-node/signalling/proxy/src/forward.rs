//! Writes the copy of a request for one next hop (RFC 3261 §16.6), with Record-Route (RFC 5658) or Path
//! (RFC 3327, RFC 5626 §5.1).

use bytes::Bytes;

use super::contacts::{self, without_headers};
use super::directory::{Directory, Socket};
use super::next_hop::{is_bound_to_flow, is_usual_port};
use super::request::{MAX_BREADTH, Request, is_new};
use super::token::{
    Credentials, Party, Reach, Responder, Sealed, Siblings, TrunkMark, VIA_PARAM, ViaToken,
    uri_param,
};
use crate::fleet::{TENANT_PARAM, TRUNK_PARAM};
use crate::ids::Branch;
use crate::net::{Destination, Transport};
use crate::routing::{Hop, called, is_service};
use crate::sip::{
    Edit, HeaderName, MAX_FORWARDS, Message, Method, Out, Scheme, UriRef, WriteValue, bare_user,
};
use crate::transaction::reply_route_to_source;

/// One copy of a request, and its next hop.
pub(super) struct Departure<'a> {
    pub(super) socket: &'a Socket,
    pub(super) dest: Destination,
    pub(super) branch: Branch,
    pub(super) trunk: TrunkMark,
    pub(super) reach: Reach,
    /// The target, if a route has chosen it.
    pub(super) hop: Option<&'a Hop>,
    /// The called number after translation, if a route has chosen the target or relays the request.
    pub(super) number: Option<&'a str>,
    /// Its part of the request's Max-Breadth, if the request is forked.
    pub(super) breadth: Option<u32>,
    pub(super) siblings: Option<Siblings>,
}

/// Writes the request for one next hop: Request-URI and Route, then Record-Route or Path, our Via, and
/// Max-Forwards. `None` if a reload has removed the listener at which the request arrived.
pub(super) fn write(
    directory: &Directory,
    request: &Request,
    departure: &Departure<'_>,
) -> Option<Bytes> {
    let message = &request.message;
    let arrival = directory.socket_of(&request.flow)?;
    let mut edit = Edit::of(message);
    address(&mut edit, directory, request, departure);
    match message.method() {
        Some(Method::Register) if request.options.rewrite_contact => {
            rewrite_contacts(&mut edit, directory, request, arrival, departure);
        }
        Some(Method::Register) if request.options.path => {
            add_path(&mut edit, directory, request, arrival, departure);
        }
        // The subscriber takes its route set from a NOTIFY, which has a To tag (RFC 6665 §4.3).
        Some(method @ (Method::Invite | Method::Subscribe | Method::Refer | Method::Notify))
            if request.options.record_route && (*method == Method::Notify || is_new(message)) =>
        {
            add_record_route(&mut edit, directory, request, arrival, departure);
        }
        Some(_) | None => {}
    }
    // Our Via carries a signed token with the return path, so that any node can forward the responses.
    let reply = reply_route_to_source(&request.flow, &message.via().ok()?).dest;
    let host = directory.signer.host(departure.socket.flow_to(&departure.dest).remote.ip());
    let token = ViaToken {
        flow: arrival.mark_flow(&request.flow),
        responder: Responder { trunk: departure.trunk, host },
        reply_port: arrival.flow_to(&reply).remote.port(),
        loop_fingerprint: request.loop_fingerprint,
        siblings: departure.siblings,
        credentials: Credentials::of(message),
        is_stateless: request.options.stateless,
    };
    let branch = departure.branch.token();
    let branch = branch.as_str();
    let token = directory.signer.seal_via(&token, branch, message);
    let uri = departure.siblings.and_then(|_| uri_param(message));
    let params = (";rport;", VIA_PARAM, "=", token, uri);
    match trunk_for_cell(directory, request, departure) {
        None => edit.prepend(HeaderName::Via, (&*departure.socket.via, branch, params)),
        Some(trunk) => {
            let tenant = request.called_tenant.as_deref().map(|it| (";", TENANT_PARAM, "=", it));
            let named = ((";", TRUNK_PARAM, "=", trunk), tenant);
            edit.prepend(HeaderName::Via, (&*departure.socket.via, branch, params, named))
        }
    };
    edit.note_source(request.flow.remote);
    let hops = message.max_forwards().ok().flatten();
    edit.set(HeaderName::MaxForwards, hops.map_or(MAX_FORWARDS, |hops| hops.saturating_sub(1)));
    if let Some(breadth) = departure.breadth {
        edit.set_other(MAX_BREADTH, breadth);
    }
    Some(edit.finish())
}

/// The trunk that a front names to its cell, whose version of the configuration may lack the request's source.
fn trunk_for_cell<'a>(
    directory: &Directory,
    request: &'a Request,
    departure: &Departure<'_>,
) -> Option<&'a str> {
    let table = &directory.config.routing;
    if !table.is_link(departure.hop?.trunk.config.interface) {
        return None;
    }
    let source = request.source.as_deref().filter(|source| !source.is_open())?;
    Some(source.name())
}

/// Sets the Request-URI and the Route (RFC 3261 §16.4; §16.6, steps 2 and 6).
fn address(
    edit: &mut Edit<'_>,
    directory: &Directory,
    request: &Request,
    departure: &Departure<'_>,
) {
    let Request { message, routes, .. } = request;
    let hop = departure.hop;
    let changed = match departure.number {
        // A cell translates the numbers itself.
        Some(_) if directory.is_front() => None,
        Some(number) => uri_for(message, number, hop),
        None if routes.is_for_binding => contacts::request_uri(message),
        None => None,
    };
    // No Route may replace a Request-URI that the routes have judged.
    let strict_router = routes.next_route(message).filter(|uri| hop.is_none() && !uri.is_loose());
    if strict_router.is_none() && !routes.is_from_strict_router {
        edit.remove_first(HeaderName::Route, routes.own);
        if let Some(uri) = changed {
            edit.request_uri(&uri);
        }
        return;
    }
    // A strict router precedes or follows us, so the whole Route is written again. A next hop without `lr` gets
    // its URI as the Request-URI, and the target becomes the last Route value.
    let target = routes.target(message).map_or("", |uri| without_headers(&uri));
    let target = changed.as_deref().unwrap_or(target);
    edit.remove_first(HeaderName::Route, usize::MAX);
    for value in routes.rest(message).skip(usize::from(strict_router.is_some())) {
        edit.append(HeaderName::Route, value);
    }
    match strict_router {
        Some(router) => {
            edit.request_uri(without_headers(&router)).append(HeaderName::Route, ("<", target, ">"))
        }
        None => edit.request_uri(target),
    };
}

/// The Request-URI with the number and the domain of a target, and without a `maddr` that could lead on;
/// `None` if it stays as it is. That of a REGISTER names the registrar's domain, which stays.
fn uri_for(request: &Message, number: &str, hop: Option<&Hop>) -> Option<String> {
    let uri = request.request_uri().ok()?;
    let has_maddr = uri.params().has("maddr");
    if request.method() == Some(&Method::Register) {
        return has_maddr.then(|| format!("{}:{}", uri.scheme_str(), uri.host()));
    }
    let is_same = *bare_user(called(uri), uri.is_phone()) == *number;
    if is_service(number) {
        return (!is_same).then(|| number.to_owned());
    }
    let domain = hop.and_then(|hop| hop.trunk.config.domain.as_deref());
    if is_same && domain.is_none() && !has_maddr {
        return None;
    }
    let mut user = String::new();
    match uri.user() {
        Some(written) if is_same && uri.is_sip() => user.push_str(written),
        Some(_) | None => uri.push_user(&mut user, number),
    }
    let at = if user.is_empty() { "" } else { "@" };
    let text = match (uri.scheme(), domain) {
        (Scheme::Tel, None) => format!("tel:{user}"),
        (Scheme::Tel, Some(domain)) => format!("sip:{user}{at}{domain};user=phone"),
        (Scheme::Other, Some(domain)) => format!("sip:{user}{at}{domain}"),
        (Scheme::Other, None) => match &hop?.peer().host {
            host if host.contains(':') => format!("sip:{user}{at}[{host}]"),
            host => format!("sip:{user}{at}{host}"),
        },
        (Scheme::Sip | Scheme::Sips, _) => {
            let mut text =
                format!("{}:{user}{at}{}", uri.scheme_str(), domain.unwrap_or(uri.host()));
            push_rest(&mut text, &uri, domain.is_some() || has_maddr);
            text
        }
    };
    // A translation may leave nothing of a number.
    UriRef::parse(&text).is_ok().then_some(text)
}

/// Appends the port and the parameters of a URI. With `is_past`, those that described the way to the proxy
/// are left out.
fn push_rest(text: &mut String, uri: &UriRef<'_>, is_past: bool) {
    if !is_past {
        text.extend(uri.port().map(|port| format!(":{port}")));
        return text.push_str(uri.params().0);
    }
    for (name, value) in uri.params().iter() {
        if !name.eq_ignore_ascii_case("maddr") && !name.eq_ignore_ascii_case("transport") {
            text.extend([";", name]);
            text.extend(value.into_iter().flat_map(|value| ["=", value]));
        }
    }
}

fn add_record_route(
    edit: &mut Edit<'_>,
    directory: &Directory,
    request: &Request,
    arrival: &Socket,
    departure: &Departure<'_>,
) {
    let message = &request.message;
    let Departure { socket, ref dest, trunk, reach, .. } = *departure;
    let own_reach = if asks_for_its_flow(message) { Reach::Flow } else { Reach::Source };
    let caller = sender(directory, request, arrival, own_reach);
    let flow = socket.mark_flow(&socket.flow_to(dest));
    let callee = Party { flow, trunk, reach, own_port: None };
    let token = &directory.signer.seal_dialog(message, &caller, &callee, request.options.stateless);
    let is_sips = message.wants_tls();
    edit.prepend(HeaderName::RecordRoute, OwnUri { socket, token, is_sips, has_ob: false });
    // Each side needs the address and the transport at which it reaches the proxy (RFC 5658).
    if !std::ptr::eq(socket, arrival) {
        let socket = arrival;
        edit.prepend(HeaderName::RecordRoute, OwnUri { socket, token, is_sips, has_ob: false });
    }
}

/// Whether the sender is directly connected, and asks by `ob` in its Contact to be reached over the same flow
/// (RFC 5626 §5.3.2).
fn asks_for_its_flow(request: &Message) -> bool {
    let has_ob = |line: &str| memchr::memmem::find(line.as_bytes(), b";ob").is_some();
    if !request.header(HeaderName::Contact).is_some_and(has_ob) || request.has_further_via() {
        return false;
    }
    let contact = request.contact().ok().flatten().and_then(|contact| contact.uri().ok());
    contact.is_some_and(|uri| uri.params().has("ob"))
}

/// Adds our Path to a REGISTER (RFC 3327). Its token leads the registrar's requests back to the phone.
fn add_path(
    edit: &mut Edit<'_>,
    directory: &Directory,
    request: &Request,
    arrival: &Socket,
    departure: &Departure<'_>,
) {
    let message = &request.message;
    let has_ob = !message.has_further_via();
    // Another proxy before us has the phone's flow, and its own address in the next Path.
    let is_bound = has_ob || !message.has(HeaderName::Path);
    let reach = if is_bound { Reach::Flow } else { Reach::Source };
    let phone = sender(directory, request, arrival, reach);
    let token = &seal_path(directory, request, &phone, departure);
    let socket = departure.socket;
    edit.prepend(HeaderName::Path, OwnUri { socket, token, is_sips: message.wants_tls(), has_ob });
    // Many phones omit the tag, and a registrar may then refuse the Path (RFC 3327 §5.3). Some read only the
    // first Supported.
    if !message.lists(HeaderName::Supported, "path") {
        let tags = message.header(HeaderName::Supported).unwrap_or("");
        edit.set(HeaderName::Supported, (tags, if tags.is_empty() { "path" } else { ", path" }));
    }
}

/// Makes the registrar send its requests for a phone to the proxy, which passes them on by the phone's flow.
fn rewrite_contacts(
    edit: &mut Edit<'_>,
    directory: &Directory,
    request: &Request,
    arrival: &Socket,
    departure: &Departure<'_>,
) {
    let phone = sender(directory, request, arrival, Reach::Flow);
    let token = seal_path(directory, request, &phone, departure);
    let socket = departure.socket;
    let mut uri = format!("sip:{}@{}", token.text(), socket.address);
    if let Some(name) = socket.listener.transport.uri_param() {
        uri.extend([";transport=", name]);
    }
    contacts::rewrite(edit, &request.message, &uri);
}

/// The token by which only the registrar reaches a phone: its trunk, or without one its host.
fn seal_path(
    directory: &Directory,
    request: &Request,
    phone: &Party,
    departure: &Departure<'_>,
) -> Sealed {
    let mut registrar = departure.trunk;
    if registrar == TrunkMark::default() {
        let host = departure.socket.flow_to(&departure.dest).remote.ip();
        registrar = directory.signer.trunkless_host(host);
    }
    directory.signer.seal_path(phone, registrar, request.options.stateless)
}

/// The sender of a request as a token records it, so that later requests can reach it.
fn sender(directory: &Directory, request: &Request, arrival: &Socket, reach: Reach) -> Party {
    let trunk = request.source.as_ref().map(|source| directory.signer.trunk(source.name()));
    let is_bound = is_bound_to_flow(reach, request.source.as_deref());
    let own_port = if is_bound { None } else { own_port(request) };
    let flow = arrival.mark_flow(&request.flow);
    Party { flow, trunk: trunk.unwrap_or_default(), reach, own_port }
}

/// The port at which a sender listens, unless that is the port of its flow or a usual one. The Contact counts
/// only if no element before the sender can have written it.
fn own_port(Request { message, flow, .. }: &Request) -> Option<u16> {
    let mut port = message.via().ok()?.port;
    if flow.conn.is_none() && port.is_none_or(|port| port == flow.remote.port()) {
        return None;
    }
    if !message.has_further_via() {
        let contact = message.contact().ok().flatten().and_then(|contact| contact.uri().ok());
        port = contact.and_then(|uri| uri.port()).or(port);
    }
    port.filter(|port| *port != flow.remote.port() && !is_usual_port(*port))
}

/// The proxy's value of Record-Route or Path at one listener.
struct OwnUri<'a> {
    socket: &'a Socket,
    token: &'a Sealed,
    /// The request is for a `sips:` URI.
    is_sips: bool,
    has_ob: bool,
}

impl WriteValue for OwnUri<'_> {
    fn write_value(&self, out: &mut Out<'_>) {
        let transport = self.socket.listener.transport;
        let is_sips = self.is_sips && transport.is_secure();
        let scheme = if is_sips { "<sips:" } else { "<sip:" };
        (scheme, self.token, "@", &*self.socket.address).write_value(out);
        // `sips:` already means TLS (RFC 3261 §26.2.2).
        if let Some(name) = transport.uri_param()
            && !(is_sips && transport == Transport::Tls)
        {
            (";transport=", name).write_value(out);
        }
        out.str(if self.has_ob { ";lr;ob>" } else { ";lr>" });
    }
}
