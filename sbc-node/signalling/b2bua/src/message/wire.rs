//! The beginning of our own messages (Via, Max-Forwards, From, To, Call-ID, CSeq, Contact, Route),
//! and what we remember from the peer's messages. Headers of the other leg are copied by `hide.rs`.

use std::net::SocketAddr;
use std::sync::Arc;

use super::dialect;
use crate::call::{Leg, Peer, PeerPath, PeerPreconditions, method_bit};
use crate::contract::{Destination, ResolveQuery};
use crate::dialog::Dialog;
use crate::env::Cx;
use crate::ids::{Branch, ShardHint};
use crate::net::{Flow, Host, InterfaceId, NextHop, Target, Transport};
use crate::registrar::FlowKey;
use crate::routing::{Transfers, TrunkConfig};
use crate::sip::value::FromValue;
use crate::sip::{Builder, CSeq, HeaderName, Message, Method, NameAddr, Out, UriRef, WriteValue};

/// The methods that we support, for Allow.
pub(crate) const ALLOW: &str = "INVITE, ACK, CANCEL, BYE, OPTIONS, PRACK, UPDATE, INFO, MESSAGE, \
                                REFER, NOTIFY, SUBSCRIBE, PUBLISH";

/// Allow towards one side of a call: the methods that we handle ourselves, and those that the other
/// side has listed. All methods, if that side has not sent an Allow yet.
pub(crate) struct Allow<'a> {
    /// The trunk that gets the Allow.
    pub(crate) to: &'a TrunkConfig,
    /// The far end of the other leg.
    pub(crate) other: &'a Peer,
}

/// Methods that work without the other side's support.
const OUR_METHODS: [Method; 6] =
    [Method::Invite, Method::Ack, Method::Cancel, Method::Bye, Method::Options, Method::Prack];

/// Methods that are passed on to the other side.
const THEIR_METHODS: [Method; 7] = [
    Method::Update,
    Method::Info,
    Method::Message,
    Method::Refer,
    Method::Notify,
    Method::Subscribe,
    Method::Publish,
];

impl WriteValue for Allow<'_> {
    fn write_value(&self, out: &mut Out<'_>) {
        let transfers = self.to.transfers;
        if self.other.allow == 0 && transfers != Transfers::Refuse {
            return out.str(ALLOW);
        }
        let theirs =
            |method: &Method| self.other.allow == 0 || self.other.allow & method_bit(method) != 0;
        let listed = |method: &Method| match (method, transfers) {
            (Method::Refer, Transfers::Refuse) => false,
            // We take the REFER and send the NOTIFYs ourselves.
            (Method::Refer | Method::Notify, Transfers::CarryOut) => true,
            (method, _) => theirs(method),
        };
        for (n, method) in OUR_METHODS.iter().enumerate() {
            out.str(if n == 0 { "" } else { ", " });
            out.str(method.as_str());
        }
        for method in THEIR_METHODS.iter().filter(|m| listed(m)) {
            out.str(", ");
            out.str(method.as_str());
        }
    }
}

/// Writes the headers by which a response makes or refreshes a dialog (RFC 3261 §12.1.1): the route
/// set of its request, and our Contact.
pub(crate) fn write_dialog(cx: &Cx<'_>, out: &mut Builder, request: &Message, leg: &Leg) {
    write_dialog_by(cx, out, request, (&leg.trunk.config, &leg.hop), leg.dialog.secure);
}

/// Like [`write_dialog`], for the requests of a trunk that come by a path.
pub(crate) fn write_dialog_by(
    cx: &Cx<'_>,
    out: &mut Builder,
    request: &Message,
    (to, hop): (&TrunkConfig, &PeerPath),
    secure: bool,
) {
    out.copy(request, HeaderName::RecordRoute);
    let Some(listener) = cx.listener(hop) else { return };
    if !to.has_plain_contact() {
        let own = request.to().map_or("", |own| own.uri_str);
        out.header(HeaderName::Contact, dialect::contact(to, listener, own, secure));
    } else if let Some(names) = cx.names(hop, listener) {
        out.header(HeaderName::Contact, names.contact(secure));
    }
}

/// Option tags as a list.
pub(crate) struct Tags<'a>(pub(crate) &'a [&'a str]);

impl WriteValue for Tags<'_> {
    fn write_value(&self, out: &mut Out<'_>) {
        for (n, tag) in self.0.iter().enumerate() {
            out.str(if n == 0 { "" } else { ", " });
            out.str(tag);
        }
    }
}

/// Our host in identity headers towards a trunk.
pub(crate) fn named_host(cx: &Cx<'_>, hop: &PeerPath, to: &TrunkConfig) -> Option<Host> {
    match &to.from_domain {
        Some(domain) => Some(Host::Name(domain.clone())),
        None => cx.listener(hop).map(|l| l.advertise_host.clone()),
    }
}

/// The destination of requests to this hop.
pub(crate) fn destination(hop: &PeerPath) -> Destination {
    match hop.flow {
        Some(flow) if flow.conn.is_some() => Destination::Flow(flow),
        Some(_) | None => Destination::Target { interface: hop.interface, target: hop.target },
    }
}

/// Writes the headers that begin each of our requests on a leg, up to and including Contact if the
/// method needs one. `None` when the leg's interface cannot reach its target.
pub(crate) fn begin_request(
    cx: &mut Cx<'_>,
    hint: ShardHint,
    dialog: &Dialog,
    (to, hop): (Option<&TrunkConfig>, &PeerPath),
    method: &Method,
    seq: u32,
    max_forwards: u8,
) -> Option<(Builder, Branch)> {
    let branch = cx.ids().branch(hint);
    let listener = cx.listener(hop)?;
    let path = dialog.path();
    let mut out = Builder::request(method, path.request_uri);
    let names = cx.names(hop, listener)?;
    // Only a request outside an established dialog carries the flow key.
    let key = match dialog.remote_tag.is_empty() {
        true => flow_key(cx, hop.interface, &hop.target),
        false => String::new(),
    };
    out.header(HeaderName::Via, (names.via(), &*branch.token(), ";rport", &*key));
    for route in path.routes {
        out.header(HeaderName::Route, &**route);
    }
    if let Some(last) = path.last_route {
        out.header(HeaderName::Route, ("<", last, ">"));
    }
    out.header(HeaderName::MaxForwards, max_forwards)
        .header(HeaderName::From, (&*dialog.local, ";tag=", &*dialog.local_tag));
    if dialog.remote_tag.is_empty() {
        out.header(HeaderName::To, &*dialog.remote);
    } else {
        out.header(HeaderName::To, (&*dialog.remote, ";tag=", &*dialog.remote_tag));
    }
    out.header(HeaderName::CallId, &*dialog.call_id)
        .header(HeaderName::CSeq, CSeq { number: seq, method: method.as_str() });
    if has_contact(method) {
        match to.filter(|to| !to.has_plain_contact()) {
            Some(to) => {
                let contact = dialect::contact(to, listener, uri_of(&dialog.local), dialog.secure);
                out.header(HeaderName::Contact, contact)
            }
            None => out.header(HeaderName::Contact, names.contact(dialog.secure)),
        };
    }
    let product = &cx.env.config.product;
    if !product.is_empty() {
        out.header(HeaderName::UserAgent, &**product);
    }
    Some((out, branch))
}

/// The parameter of Via by which another SBC recognises all our connections; empty unless the target
/// is reached by a connection on the interface of a core registrar.
pub(crate) fn flow_key(cx: &Cx<'_>, interface: InterfaceId, target: &Target) -> String {
    if !target.transport.is_reliable() {
        return String::new();
    }
    let Some(registrar) = &cx.users.registrar else { return String::new() };
    let table = cx.env.routing.table();
    let mut cores =
        registrar.policy().upstream.iter().filter_map(|u| table.trunk_by_name(&u.trunk));
    if !cores.any(|trunk| trunk.config.interface == interface) {
        return String::new();
    }
    let secret = cx.env.txn.ids_ref().hints().token(&format!("flow-key {}", target.addr.ip()));
    FlowKey::new(secret).to_string()
}

/// Whether requests of this method create or refresh a remote target (RFC 3261 table 2 and the RFCs
/// of the extensions).
pub(crate) fn has_contact(method: &Method) -> bool {
    matches!(
        method,
        Method::Invite | Method::Update | Method::Subscribe | Method::Notify | Method::Refer
    )
}

/// Reads the capabilities that a peer announces. The known methods are kept if a message has no
/// Allow, and the known extensions are kept if a response has no Supported.
pub(crate) fn read_peer(message: &Message, peer: &mut Peer) {
    super::early_media::read(message, peer);
    if message.has(HeaderName::Allow) {
        peer.allow = message
            .values(HeaderName::Allow)
            .map(|m| method_bit(&Method::new(m)))
            .fold(0, |all, bit| all | bit);
    }
    let any = message.has(HeaderName::Supported) || message.has(HeaderName::Require);
    let says = |tag: &str| {
        any && (message.lists(HeaderName::Supported, tag)
            || message.lists(HeaderName::Require, tag))
    };
    // The tag concerns the responses to an INVITE, so an UPDATE need not repeat it (RFC 3262 §4).
    let is_update = || message.cseq().is_ok_and(|cseq| cseq.method == "UPDATE");
    let rel100 = says("100rel") || (peer.rel100 && is_update());
    let timer = says("timer");
    let replaces = says("replaces");
    let record_aware = says("record-aware");
    if message.is_request() || message.has(HeaderName::Supported) {
        *peer = Peer { rel100, timer, replaces, record_aware, ..*peer };
    }
    // A peer need not repeat this tag. Only a request with another Supported takes it back.
    let is_restated = message.is_request() && message.has(HeaderName::Supported);
    peer.from_change = says("from-change") || (peer.from_change && !is_restated);
    let is_unknown = peer.preconditions == PeerPreconditions::Unknown;
    if any && is_unknown && message.lists(HeaderName::Require, PRECONDITION) {
        peer.preconditions = PeerPreconditions::Expected;
    }
}

/// The option tag of RFC 3312.
pub(crate) const PRECONDITION: &str = "precondition";

/// Whether the sender of a request supports or requires preconditions.
pub(crate) fn has_preconditions(request: &Message) -> bool {
    [HeaderName::Supported, HeaderName::Require].iter().any(|id| request.lists(*id, PRECONDITION))
}

/// The first Contact, as [`Message::contact`] gives it.
pub(crate) fn contact(message: &Message) -> Option<NameAddr<'_>> {
    match crate::sip::List::new(message.header(HeaderName::Contact)?).next() {
        Some(first) => NameAddr::from_value(first).ok(),
        None => message.contact().ok().flatten(),
    }
}

/// Takes the peer's Contact as remote target (RFC 3261 §12.2.1.2). Returns whether it changed.
pub(crate) fn refresh_target(message: &Message, leg: &mut Leg) -> bool {
    let Some(contact) = contact(message) else { return false };
    // `sip::validate` has refused anything that is not a URI.
    debug_assert!(contact.uri().is_ok());
    if *contact.uri_str == *leg.dialog.target {
        return false;
    }
    leg.dialog.set_target(contact.uri_str.into());
    true
}

/// The route set of a message: its Record-Route, reversed for a UAC (RFC 3261 §12.1).
pub(crate) fn route_set(message: &Message, reversed: bool) -> Vec<Box<str>> {
    let mut routes = routes_in(message, HeaderName::RecordRoute);
    if reversed {
        routes.reverse();
    }
    routes
}

/// The values of a header that lists routes, in their order.
pub fn routes_in(message: &Message, name: HeaderName) -> Vec<Box<str>> {
    let is_route = |v: &&str| NameAddr::from_value(v).is_ok_and(|r| r.uri().is_ok());
    message.values(name).take(MAX_ROUTES).filter(is_route).map(Into::into).collect()
}

/// Longer route sets are cut. No real path has more hops.
const MAX_ROUTES: usize = 24;

/// Reads the next hop of a dialog. Addresses need no lookup (RFC 3263). `fixed` replaces any transport but TLS:
/// a port for UDP takes TCP too (RFC 3261 §18.2.1).
pub(crate) fn next_hop(dialog: &Dialog, hop: &PeerPath, fixed: Option<Transport>) -> NextHop {
    let now = hop.target;
    let mut uri = HopUri::parse(dialog.next_hop());
    if let Some(uri) = uri.as_mut().filter(|uri| fixed.is_some() && !uri.names_tls()) {
        uri.transport = fixed;
    }
    match hop_of_uri(uri, hop.interface, now.transport, dialog.secure) {
        NextHop::Address(target) => NextHop::Address(Target { local: now.local, ..target }),
        other => other,
    }
}

/// The parts of a SIP URI that decide where a request goes (RFC 3263 §4).
#[derive(Clone, Copy)]
struct HopUri<'a> {
    host: &'a str,
    port: Option<u16>,
    transport: Option<Transport>,
    is_sips: bool,
}

impl<'a> HopUri<'a> {
    /// `None` for another scheme, and for a transport that we do not support.
    fn parse(uri: &'a str) -> Option<HopUri<'a>> {
        let uri = UriRef::parse(uri).ok().filter(|uri| uri.is_sip())?;
        let mut transport = None;
        let mut maddr = None;
        for (name, value) in uri.params().iter() {
            let slot = match name.len() {
                9 if name.eq_ignore_ascii_case("transport") => &mut transport,
                5 if name.eq_ignore_ascii_case("maddr") => &mut maddr,
                _ => continue,
            };
            slot.get_or_insert(value.unwrap_or(""));
        }
        let transport = match transport {
            Some(token) => Some(transport_of(token)?),
            None => None,
        };
        let is_sips = uri.scheme() == crate::sip::Scheme::Sips;
        // `maddr` overrides the host as the destination.
        Some(HopUri { host: maddr.unwrap_or(uri.host()), port: uri.port(), transport, is_sips })
    }

    fn names_tls(self) -> bool {
        self.is_sips || self.transport == Some(Transport::Tls)
    }

    /// Whether the URI names a port at which its host takes no TLS. `transport=tcp` does not say so,
    /// because TLS runs over TCP (RFC 3261 §26.2.2).
    fn names_clear_port(self) -> bool {
        matches!(self.transport, Some(Transport::Udp | Transport::Sctp))
            || (!self.names_tls() && self.port == Some(Transport::Udp.default_port()))
    }

    /// The place at which the host takes TLS. `None` if a peer that is reached over `now` has none.
    fn over_tls(self, now: Transport) -> Option<HopUri<'a>> {
        // A WebSocket client accepts no connections (RFC 7118 §5).
        let is_websocket = matches!(self.transport, Some(Transport::Ws | Transport::Wss))
            || (now == Transport::Wss && self.transport != Some(Transport::Tls));
        if is_websocket || (self.is_sips && self.names_clear_port()) {
            return None;
        }
        let port = if self.names_clear_port() { None } else { self.port };
        let transport = self.transport.and(Some(Transport::Tls));
        Some(HopUri { port, transport, is_sips: true, ..self })
    }
}

/// Reads a next hop's URI for a peer that is currently reached over `now`. If that has TLS, with
/// `secure` and for a `sips:` URI, only TLS is allowed (RFC 3261 §26.2.2).
pub(crate) fn next_hop_of(
    uri: &str,
    interface: InterfaceId,
    now: Transport,
    secure: bool,
) -> NextHop {
    hop_of_uri(HopUri::parse(uri), interface, now, secure)
}

/// Turns a URI into an address or a DNS query (RFC 3263 §4). A secure dialog, a `sips:` URI, and a peer that is
/// `now` reached over TLS allow only TLS.
fn hop_of_uri(
    uri: Option<HopUri<'_>>,
    interface: InterfaceId,
    now: Transport,
    secure: bool,
) -> NextHop {
    let uri = match uri {
        Some(uri) if secure || uri.is_sips || now.is_secure() => uri.over_tls(now),
        uri => uri,
    };
    let Some(HopUri { host, port, transport, is_sips }) = uri else { return NextHop::Unusable };
    let Some(ip) = crate::sip::value::parse_ip(host) else {
        let host = host.to_owned();
        return NextHop::Name(ResolveQuery {
            host,
            port,
            transport,
            sips: is_sips,
            interface,
            affinity: None,
        });
    };
    let transport = transport.unwrap_or(match now {
        _ if is_sips => Transport::Tls,
        // An address without a transport means UDP (RFC 3263 §4.1).
        Transport::Tcp => Transport::Udp,
        other => other,
    });
    let port = port.unwrap_or(transport.default_port());
    NextHop::Address(Target::new(transport, SocketAddr::new(ip, port)))
}

/// Whether a leg keeps its working path, because the URI of its next hop names no other port for the transport
/// that it has to keep. `found` are the addresses of that URI. Many peers put only their host into Contact and
/// Record-Route, or the port that they have for UDP.
pub(crate) fn keeps_working_path(leg: &Leg, found: &[Target]) -> bool {
    let now = leg.hop.target;
    let has_tls = now.transport.is_secure();
    if !(has_tls || leg.fixed_transport().is_some()) || leg.hop.lost.is_some() {
        return false;
    }
    let Some(uri) = HopUri::parse(leg.dialog.next_hop()) else { return true };
    let is_same_host = found.iter().any(|target| target.addr.ip() == now.addr.ip());
    (has_tls && uri.names_clear_port()) || (is_same_host && !uri.names_tls() && uri.port.is_none())
}

/// Sends a leg's requests to its next hop if that is an address; returns the query if it is a name.
/// Peers behind NAT stay at the address they sent from, whatever their Contact says, and a front
/// follows the Contact itself. A next hop that the interface cannot reach is ignored.
pub(crate) fn follow_target(cx: &Cx<'_>, leg: &mut Leg) -> Option<ResolveQuery> {
    if leg.trunk.config.symmetric || leg.hop.target.transport.is_fronted() {
        return None;
    }
    match next_hop(&leg.dialog, &leg.hop, leg.fixed_transport()) {
        NextHop::Address(target) => {
            let hop = PeerPath { target, flow: None, ..leg.hop };
            let same = leg
                .hop
                .flow
                .is_some_and(|f| f.remote == target.addr && f.transport == target.transport);
            if !same && !keeps_working_path(leg, &[target]) && cx.listener(&hop).is_some() {
                leg.move_to(hop);
            }
            None
        }
        // The DNS may lead the phones' domain to us. Kamailio's `sca` has it in its Contact.
        NextHop::Name(query)
            if leg.trunk.config.core.as_ref().is_some_and(|core| core.has_domain(&query.host)) =>
        {
            None
        }
        NextHop::Name(query) => Some(query),
        NextHop::Unusable => None,
    }
}

fn transport_of(token: &str) -> Option<Transport> {
    Transport::ALL.into_iter().find(|known| token.eq_ignore_ascii_case(known.as_str()))
}

/// The hop back to a peer that has just sent us something on `flow`.
pub(crate) fn hop_of_flow(flow: &Flow) -> PeerPath {
    PeerPath {
        interface: flow.interface,
        target: Target::of_flow(flow),
        flow: Some(*flow),
        lost: None,
    }
}

/// The URI in a From or To as a dialog keeps it, with or without a display name.
pub(crate) fn uri_of(name: &str) -> &str {
    NameAddr::from_value(name).map_or(name, |name| name.uri_str)
}

/// The display name of a `name-addr`, without quotes and escapes; empty if there is none.
pub(crate) fn display_name_of(name: &str) -> String {
    NameAddr::from_value(name).map(|name| name.display_name().into_owned()).unwrap_or_default()
}

/// A dialog that our request to `target` begins (RFC 3261 §8.1.1).
pub(crate) fn uac_dialog(
    cx: &mut Cx<'_>,
    hint: ShardHint,
    [local, remote, target]: [Arc<str>; 3],
) -> Dialog {
    Dialog {
        call_id: cx.ids().call_id(hint).as_str().into(),
        local_tag: cx.ids().tag(hint).as_str().into(),
        remote_tag: "".into(),
        local,
        remote,
        local_seq: 0,
        remote_seq: None,
        target,
        routes: Vec::new(),
        secure: false,
    }
}
