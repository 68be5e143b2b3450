//! The redirect server (RFC 3261 §8.3): answers an accepted INVITE with its targets.
//!
//! ```text
//! SIP/2.0 302 Moved Temporarily
//! Contact: <sip:+4930123;npdi;rn=+4930999@192.0.2.1:5060;user=phone>;q=1.0
//! Contact: <sip:030123;npdi;rn=+4930999@gw.example.net;transport=tcp;user=phone>;q=0.9
//! Identity: eyJhbGciOi…;info=<https://…>;alg=ES256;ppt=shaken
//! ```
//!
//! The INVITE has passed all checks and limits of its caller (`invite.rs`), but it does not become a
//! call: it gets no media and no permit of a target. The server transaction repeats the response
//! until its ACK. `redirect.rs` handles the 3xx of our own targets.

use std::sync::Arc;

use bytes::Bytes;

use super::invite::{Accepted, NewCall};
use super::signature::{self, CallerClaims, Passports};
use crate::consult::Findings;
use crate::contract::{Cdr, CdrContact, Destination, EndCause, EndedBy, Event, ScreenedAs};
use crate::env::{Candidate, Cx, InboundRequest, Refuse};
use crate::inbound::originator::Originator;
use crate::inbound::refusal::cdr_without_call;
use crate::message::{identity, refer_to, secure};
use crate::net::{Host, Transport};
use crate::passport::Signature;
use crate::routing::{
    Field, HeaderPolicy, Hop, Numbers, Plan, Redirect, RedirectWith, TrunkConfig, translate_number,
};
use crate::sip::value::Date;
use crate::sip::{HeaderName, Message, Scheme, UriRef, bare_user, push_escaped};
use crate::stir::origid;

const STATUS: u16 = 302;
/// The `q` of the Contacts, best first. Further targets are left out.
const Q_VALUES: [&str; 10] = ["1.0", "0.9", "0.8", "0.7", "0.6", "0.5", "0.4", "0.3", "0.2", "0.1"];
/// The size above which a response by UDP loses its worst Contacts. It cannot switch to TCP, and
/// firewalls drop fragments.
const UDP_BYTES_MAX: usize = 1_400;

/// A Contact of the response.
struct Contact {
    /// `None` for the request's own URI.
    trunk: Option<Arc<str>>,
    number: String,
    uri: String,
    /// The headers in the URI, with their `?`.
    headers: String,
    q: &'static str,
}

/// Answers an INVITE whose plan is a redirection, and writes its CDR.
pub(crate) fn answer(cx: &mut Cx<'_>, new: NewCall, redirect: &Redirect) {
    let NewCall { candidate, accepted, .. } = new;
    match Response::of(cx, &candidate, &accepted, redirect) {
        Ok(mut response) => {
            let data = response.write(cx, &candidate);
            let received =
                InboundRequest { message: candidate.received.clone(), ..candidate.request };
            cx.answer(&received.incoming(), STATUS, data);
            record(cx, &candidate, &accepted, response);
        }
        Err(refuse) => candidate.refuse(cx, refuse),
    }
    // The call is over for us. Rates keep counting it.
    accepted.drop_it(cx);
}

fn record(cx: &mut Cx<'_>, candidate: &Candidate, accepted: &Accepted, response: Response) {
    let Response { contacts, signature, .. } = response;
    let flow = &candidate.request.flow;
    let received = &candidate.received;
    let trunk = candidate.sender.trunk.name().clone();
    cx.env.stats.redirected += 1;
    cx.env.tracer.begin(cx.now, candidate.id, Destination::Flow(*flow), received);
    let mut cdr = Cdr {
        ended_by: EndedBy::Sbc(EndCause::Redirected),
        ..cdr_without_call(cx, candidate.id, trunk, flow, received, STATUS)
    };
    let billing = &mut cdr.billing;
    billing.route = accepted.plan.route.clone();
    billing.skipped_trunks = accepted.plan.skipped.as_slice().into();
    billing.number = contacts.first().map_or("", |contact| &contact.number).into();
    billing.user = accepted.originator.user().map(Into::into);
    billing.fields = candidate.fields.clone();
    billing.identity = candidate.cdr_identity();
    if signature.is_some() {
        billing.identity.get_or_insert_default().sent = signature;
    }
    let named = |Contact { trunk, uri, .. }| CdrContact { trunk, uri };
    billing.contacts = contacts.into_iter().map(named).collect();
    cx.event(Event::Cdr(Box::new(cdr)));
}

/// The content of a 302.
struct Response {
    /// Never empty.
    contacts: Vec<Contact>,
    /// The values of the response's own Identity headers.
    identities: Passports,
    /// Whether there is a PASSporT, here or in a Contact.
    is_signed: bool,
    /// The first of them that is about the caller, for the CDR.
    signature: Option<Signature>,
}

impl Response {
    fn of(
        cx: &Cx<'_>,
        candidate: &Candidate,
        accepted: &Accepted,
        redirect: &Redirect,
    ) -> Result<Response, Refuse> {
        let message = &candidate.request.message;
        let source = &candidate.sender.trunk.config;
        let numbers = Numbers::of(&accepted.originator.query(cx, message)?, source);
        // The caller writes the next INVITE, so the PASSporT names the number that it has sent. That INVITE
        // will lack a number by which a screening rule has replaced it.
        let caller = match candidate.screened_as {
            Some(ScreenedAs::Replaced) => None,
            Some(ScreenedAs::Withheld) | None => signature::presented_caller(message, &numbers),
        };
        let call = RedirectedCall {
            message,
            source,
            uri: message.request_uri().map_err(|_| Refuse::new(400, ""))?,
            findings: &candidate.findings,
            originator: &accepted.originator,
            origid: origid(candidate.id.0, cx.unix_ms()),
            with: redirect.with,
            caller,
            dialled: signature::dialled_number(message, candidate.named.request_uri_str(), source),
        };
        let response = match &redirect.own_uri {
            Some(numbers) => call.to_own_uri(cx, numbers, &candidate.received),
            None => call.to_targets(cx, &accepted.plan),
        };
        if response.contacts.is_empty() {
            // RFC 5630 §5.3: no target is reached by TLS.
            let warning = secure::not_allowed(cx, &candidate.request.flow);
            let headers = warning.map(|text| (HeaderName::Warning, text)).into_iter().collect();
            return Err(Refuse { headers, ..Refuse::new(480, "") });
        }
        Ok(response)
    }

    /// Drops the Contacts that do not fit.
    fn write(&mut self, cx: &mut Cx<'_>, candidate: &Candidate) -> Bytes {
        let request = &candidate.received;
        let flow = &candidate.request.flow;
        let hint = cx.ids().hints().of_call_id(request.call_id().unwrap_or("").as_bytes());
        let tag = cx.ids().tag(hint);
        loop {
            let mut out = cx.response(request, flow, STATUS, "", Some(tag.as_str()));
            for Contact { uri, headers, q, .. } in &self.contacts {
                out.header(HeaderName::Contact, format_args!("<{uri}{headers}>;q={q}"));
            }
            for identity in &self.identities {
                out.header(HeaderName::Identity, identity);
            }
            // RFC 8224 §6.1: Date carries the time of the signature too.
            if self.is_signed {
                out.header(HeaderName::Date, Date(cx.unix_ms() / 1_000));
            }
            let data = out.finish();
            let fits = flow.transport.is_reliable() || data.len() <= UDP_BYTES_MAX;
            if fits || self.contacts.len() <= 1 {
                return data;
            }
            self.contacts.pop();
        }
    }
}

/// The call that a caller asks about.
struct RedirectedCall<'a> {
    /// The INVITE after rules, services and the script, and its Request-URI.
    message: &'a Message,
    uri: UriRef<'a>,
    source: &'a TrunkConfig,
    findings: &'a Findings,
    originator: &'a Originator,
    origid: String,
    with: RedirectWith,
    /// The caller's number in canonical form; `None` if it has none to sign.
    caller: Option<String>,
    /// See [`signature::dialled_number`].
    dialled: Option<String>,
}

impl RedirectedCall<'_> {
    fn to_targets(&self, cx: &Cx<'_>, plan: &Plan) -> Response {
        let sips = self.message.wants_tls();
        let is_usable = |hop: &&Hop| !sips || hop.peer().transport.is_none_or(|t| t.is_secure());
        // A PASSporT is not encrypted, so it is for trunks that may see the caller (RFC 3323 §4.1).
        let may_see = |hop: &Hop| identity::shown_name(self.message, &hop.trunk.config).is_some();
        let mut response = Response {
            contacts: Vec::new(),
            identities: Passports::new(),
            is_signed: false,
            signature: None,
        };
        let signs_all = self.with.identity && plan.targets.iter().filter(is_usable).all(may_see);
        let mut q_values = Q_VALUES.into_iter();
        for hop in plan.targets.iter().filter(is_usable) {
            let uri = self.uri_at(hop, sips);
            if response.contacts.iter().any(|known| known.uri == uri) {
                continue;
            }
            // Targets that ring together have the same `q` (RFC 3261 §16.6).
            let same =
                if hop.together { response.contacts.last().map(|last| last.q) } else { None };
            let Some(q) = same.or_else(|| q_values.next()) else { break };
            let in_header = signs_all && response.contacts.is_empty();
            let in_uri = self.with.contact_identity && may_see(hop);
            let mut passports = Passports::new();
            if in_header || in_uri {
                passports = self.sign(cx, &hop.numbers, hop.plain.as_deref());
            }
            response.is_signed |= !passports.is_empty();
            if response.signature.is_none() {
                response.signature = Signature::of_caller(passports.iter().map(String::as_str));
            }
            let chosen = hop.chosen.iter().flat_map(|chosen| &chosen.headers);
            let chosen = chosen.filter(|(name, _)| HeaderPolicy::may_name(name));
            let chosen = chosen.map(|(name, value)| (&**name, &**value));
            let embedded = if in_uri { passports.as_slice() } else { &[] };
            let headers = uri_headers(chosen.chain(identities(embedded)));
            let trunk = Some(hop.trunk.name().clone());
            let number = hop.numbers.ruri.clone();
            response.contacts.push(Contact { trunk, number, uri, headers, q });
            if in_header {
                response.identities = passports;
            }
        }
        response
    }

    /// The Request-URI for a peer. It names the peer and not the trunk's `domain`, because the caller
    /// has to find the peer by it.
    fn uri_at(&self, hop: &Hop, sips: bool) -> String {
        let peer = hop.peer();
        let mut host_part = String::new();
        hop.ip().map_or_else(|| Host::Name(peer.host.clone()), Host::Ip).push_to(&mut host_part);
        if let Some(port) = peer.port {
            host_part.push_str(&format!(":{port}"));
        }
        if !sips && let Some(param) = peer.transport.and_then(Transport::uri_param) {
            host_part.push_str(";transport=");
            host_part.push_str(param);
        }
        self.uri.push_params(&mut host_part);
        // The routing number belongs to the dialled number.
        let is_other = hop.chosen.as_ref().is_some_and(|chosen| chosen.called.is_some());
        let portability = if is_other { Portability::Removed } else { self.portability() };
        let user = self.user(&hop.numbers.ruri);
        portability.sip_uri(if sips { "sips" } else { "sip" }, &user, &host_part)
    }

    fn to_own_uri(&self, cx: &Cx<'_>, numbers: &Numbers, received: &Message) -> Response {
        let number = self.number_for_caller(numbers, received);
        let user = self.user(&number);
        let portability = self.portability();
        let uri = match self.uri.scheme() {
            Scheme::Tel => format!("tel:{}", portability.user(&user)),
            Scheme::Sip => portability.sip_uri("sip", &user, &host_part_of(self.uri)),
            Scheme::Sips => portability.sip_uri("sips", &user, &host_part_of(self.uri)),
            // A service URN.
            Scheme::Other => self.uri.as_str().replace(['<', '>', '"'], ""),
        };
        let mut passports = Passports::new();
        if self.with.signs() {
            passports = self.sign(cx, numbers, Some(numbers));
        }
        // Only a SIP URI can have headers.
        let in_uri = self.with.contact_identity && self.uri.is_sip();
        let headers = uri_headers(identities(if in_uri { passports.as_slice() } else { &[] }));
        let is_signed = !passports.is_empty();
        let signature = Signature::of_caller(passports.iter().map(String::as_str));
        if in_uri && !self.with.identity {
            passports.clear();
        }
        let contact = Contact { trunk: None, number, uri, headers, q: Q_VALUES[0] };
        Response { contacts: vec![contact], identities: passports, is_signed, signature }
    }

    /// The called number in the caller's own spelling. If the script or the route has changed it, it
    /// is the new one as the caller's trunk would get it.
    fn number_for_caller(&self, numbers: &Numbers, received: &Message) -> String {
        if let Ok(uri) = received.request_uri() {
            let dialled = bare_user(uri.user().unwrap_or(""), uri.is_phone()).into_owned();
            let mut translated = dialled.clone();
            translate_number(&self.source.translate_in, Field::RequestUri, &mut translated);
            if translated == numbers.ruri {
                return dialled;
            }
        }
        let mut number = numbers.ruri.clone();
        translate_number(&self.source.translate_out, Field::RequestUri, &mut number);
        number
    }

    /// A number with the parameters of the called one.
    fn user(&self, number: &str) -> String {
        let mut user = String::new();
        self.uri.push_user(&mut user, number);
        user
    }

    fn portability(&self) -> Portability<'_> {
        let found = self.findings.routing_number.as_deref();
        if self.with.routing_number && (found.is_some() || self.findings.is_portability_known) {
            Portability::Known(found)
        } else if found.is_some() {
            Portability::Removed
        } else {
            Portability::Unchanged
        }
    }

    fn sign(&self, cx: &Cx<'_>, numbers: &Numbers, plain: Option<&Numbers>) -> Passports {
        let (Some(signer), Some(caller)) = (cx.env.config.signer.as_deref(), &self.caller) else {
            return Passports::new();
        };
        let owns =
            |number: &str| signature::is_own_number(cx, self.source, self.originator, number);
        let diverting = signature::diverting_number(cx, signer, self.message, caller, owns);
        // The caller keeps its own PASSporTs, and ours continue those that we would accept.
        let mut theirs = Vec::new();
        if diverting.is_some()
            || self.source.headers.accepts(HeaderName::Identity)
            || self.source.is_transit()
        {
            theirs.extend(self.message.lines(HeaderName::Identity));
        }
        let first = diverting.as_deref().unwrap_or(&numbers.to);
        let claims = CallerClaims {
            attestation: self.source.attestation.level(|| owns(caller)),
            caller: caller.clone(),
            called_numbers: signature::called_numbers(self.message, first, numbers, plain, &[]),
            dialled: if diverting.is_some() { None } else { self.dialled.clone() },
            origid: self.origid.clone(),
        };
        let customer = signature::customer(cx, self.originator);
        signature::passports(signer, customer, cx.unix_ms() / 1_000, claims, self.source, &theirs)
    }
}

/// The parameters `npdi` and `rn` of a Contact (RFC 4694).
#[derive(Clone, Copy)]
enum Portability<'a> {
    /// As the caller or the script has written them.
    Unchanged,
    Removed,
    /// The look-up has answered, with a routing number if the number is ported.
    Known(Option<&'a str>),
}

impl Portability<'_> {
    /// A text with `;` parameters, without those that this value replaces.
    fn without(self, text: &str) -> String {
        let is_kept = |param: &&str| {
            let name = param.split('=').next().unwrap_or("");
            let is_own =
                ["rn", "rn-context", "npdi"].iter().any(|own| name.eq_ignore_ascii_case(own));
            matches!(self, Portability::Unchanged) || !is_own
        };
        let mut parts = text.split(';');
        parts.next().into_iter().chain(parts.filter(is_kept)).collect::<Vec<_>>().join(";")
    }

    fn user(self, user: &str) -> String {
        let mut user = self.without(user);
        if let Portability::Known(routing_number) = self
            && !user.is_empty()
        {
            user.push_str(";npdi");
            if let Some(number) = routing_number {
                user.push_str(";rn=");
                push_escaped(&mut user, number);
            }
        }
        user
    }

    /// `host_part` is the host with its port and the parameters of the URI.
    fn sip_uri(self, scheme: &str, user: &str, host_part: &str) -> String {
        let user = self.user(user);
        let mut host_part = self.without(host_part);
        if user.is_empty() {
            return format!("{scheme}:{host_part}");
        }
        // RFC 3261 §19.1.6: only a telephone number has parameters.
        if user.contains(";npdi") && !host_part.to_ascii_lowercase().contains(";user=") {
            host_part.push_str(";user=phone");
        }
        format!("{scheme}:{user}@{host_part}")
    }
}

/// The host, port and parameters of a SIP URI, without its password and headers.
fn host_part_of(uri: UriRef<'_>) -> String {
    let mut host_part = String::new();
    uri.ip().map_or_else(|| Host::Name(uri.host().into()), Host::Ip).push_to(&mut host_part);
    if let Some(port) = uri.port() {
        host_part.push_str(&format!(":{port}"));
    }
    // No parameter may end the name-addr.
    host_part.extend(uri.params().0.chars().filter(|c| !matches!(c, '<' | '>' | '"')));
    host_part
}

fn identities(passports: &[String]) -> impl Iterator<Item = (&str, &str)> {
    passports.iter().map(|passport| ("Identity", passport.as_str()))
}

/// Headers that the caller shall put into its INVITE to a URI (RFC 3261 §19.1.5).
fn uri_headers<'a>(headers: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let mut text = String::new();
    for (name, value) in headers {
        text.push(if text.is_empty() { '?' } else { '&' });
        text.push_str(&refer_to::escape(name));
        text.push('=');
        text.push_str(&refer_to::escape(value));
    }
    text
}
