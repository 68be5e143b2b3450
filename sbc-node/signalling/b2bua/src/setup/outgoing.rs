//! The first request of a leg that we open: its dialog, the names in it, and its options.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sbc_sip::lines::position;
use smallvec::SmallVec;

use super::parts::Invite;
use super::{queue_entry, verstat};
use crate::call::{Diverted, Peer, PeerPath, PeerPreconditions, Referred};
use crate::dialog::Dialog;
use crate::env::Cx;
use crate::ids::ShardHint;
use crate::inbound::tenancy;
use crate::message::dialect::write_caller;
use crate::message::hide::{self, Crossing};
use crate::message::{body, charging_vector, early_media, identity, ims, refer_to, wire};
use crate::net::{Host, Target};
use crate::registrar::ANONYMOUS;
use crate::routing::{Dialect, HeaderPolicy, Hop, SessionTimerMode, TrunkConfig, is_service};
use crate::sip::{Builder, HeaderName, Message, NameAddr, Repeat, UriRef, push_escaped};
use crate::text::push_number;
use crate::user_id::UserId;

/// The dialog that a request of A opens on a trunk, with our identifiers and the names that the
/// trunk may see, and the next hop. `None` when the trunk's interface cannot reach `target`.
pub(crate) fn outgoing_dialog(
    cx: &mut Cx<'_>,
    hint: ShardHint,
    request: &Message,
    to: &Hop,
    callee: Option<&UserId>,
    target: Target,
) -> Option<(Dialog, PeerPath)> {
    let config = &to.trunk.config;
    // The target of a redirection is read from a URI.
    let target = match config.through_front {
        true => Target { transport: target.transport.fronted(), ..target },
        false => target,
    };
    let route = PeerPath { interface: config.interface, target, flow: None, lost: None };
    let listener = cx.listener(&route)?;
    let own_host = match &config.from_domain {
        Some(domain) => Host::Name(domain.clone()),
        None => kept_domain(cx, config, request.from().ok()?.uri_str)
            .unwrap_or_else(|| listener.advertise_host.clone()),
    };
    let domain = match &config.domain {
        Some(domain) => Some(Host::Name(domain.clone())),
        None => {
            tenant_domain(cx, callee).or_else(|| kept_domain(cx, config, request.request_uri_str()))
        }
    };
    let sips = request.wants_tls();
    let scheme = if sips { "sips:" } else { "sip:" };
    let numbers = &to.numbers;
    let dialect = &config.dialect;
    let by_peer = domain.is_none();
    let far_host = domain
        .unwrap_or_else(|| to.ip().map_or_else(|| Host::Name(to.peer().host.clone()), Host::Ip));
    // One buffer for all texts, so that each is stored in its exact size.
    let mut text = String::with_capacity(256);
    if is_service(&numbers.ruri) {
        text.push_str(&numbers.ruri);
    } else {
        let called = Named::new(request.request_uri_str());
        called.push(&mut text, scheme, &numbers.ruri, &far_host);
        if by_peer && let Some(port) = to.peer().port {
            text.push(':');
            push_number(&mut text, port);
        }
        called.push_params(&mut text, &numbers.ruri, dialect);
        let names_transport = (by_peer || dialect.has_transport_param) && !sips;
        if names_transport && let Some(param) = target.transport.uri_param() {
            text.push_str(";transport=");
            text.push_str(param);
        }
    }
    let request_uri = Arc::from(&*text);
    text.clear();
    text.push('<');
    if is_service(&numbers.to) {
        text.push_str(&numbers.to);
    } else {
        let called = Named::new(request.to().ok()?.uri_str);
        called.push(&mut text, scheme, &numbers.to, &far_host);
        called.push_params(&mut text, &numbers.to, dialect);
    }
    text.push('>');
    let remote = Arc::from(&*text);
    text.clear();
    let shown = if numbers.anonymous { None } else { identity::shown_name(request, config) };
    let shown = shown.map(|from| tenancy::without_extension(from, numbers));
    match (&dialect.from_user, shown) {
        (Some(user), shown) => {
            let name = shown.map_or("\"Anonymous\"", |from| from.display_raw);
            let user = config.own_user(user, &numbers.from);
            push_local_name(&mut text, &NameAddr::new(name, "", ""), user, &own_host, dialect);
        }
        (None, Some(from)) => push_local_name(&mut text, &from, &numbers.from, &own_host, dialect),
        (None, None) => text.push_str(identity::ANONYMOUS),
    }
    // RFC 3608 §5: a registered account follows the Service-Route.
    let account = to.trunk.account(&numbers.from);
    let routes = account.map_or_else(Vec::new, |account| account.routes.clone());
    let dialog = wire::uac_dialog(cx, hint, [Arc::from(&*text), remote, request_uri]);
    Some((Dialog { routes, secure: sips, ..dialog }, route))
}

/// The domain of a called user, if that is its tenant. The trunk of the phones serves all tenants.
fn tenant_domain(cx: &Cx<'_>, callee: Option<&UserId>) -> Option<Host> {
    let registrar = cx.users.registrar.as_ref()?;
    registrar.policy().tenant_of(Some(callee?)).map(|tenant| Host::Name(tenant.into()))
}

/// The domain of a URI if it is that of the core registrar on this trunk. Users keep their own
/// domain towards that core.
fn kept_domain(cx: &Cx<'_>, to: &TrunkConfig, uri: &str) -> Option<Host> {
    let registrar = cx.users.registrar.as_ref().filter(|r| !r.policy().upstream.is_empty())?;
    let uri = UriRef::parse(uri).ok()?;
    let upstream = registrar.policy().upstream_of(uri.host())?;
    (upstream.trunk == to.name).then(|| Host::Name(uri.host().into()))
}

/// Writes the rest of an INVITE after the headers that begin each request.
pub(crate) fn write_invite(cx: &Cx<'_>, mut out: Builder, invite: &Invite<'_>) -> Bytes {
    let Invite {
        message, from, to, peer_path, emergency, replaced, diverted, offer, returns, ..
    } = *invite;
    let config = &to.trunk.config;
    invite_options(&mut out, invite);
    // A From domain that is configured for the trunk takes precedence over the user's own.
    let kept = if config.from_domain.is_none()
        && let Ok(from) = message.from()
    {
        kept_domain(cx, config, from.uri_str)
    } else {
        None
    };
    if let Some(host) = kept.or_else(|| wire::named_host(cx, peer_path, config)) {
        let diverted = match invite.transferor {
            Some(transferor) if diverted.is_empty() => std::slice::from_ref(transferor),
            Some(_) | None => diverted,
        };
        let crossing = Crossing::new(from, config, &host);
        let crossing = Crossing {
            pai_user: to.numbers.pai.as_deref(),
            is_apart: to.numbers.is_apart,
            ..crossing
        };
        hide::diverted(&mut out, diverted, &crossing);
        // All values of P-Asserted-Identity name one party (RFC 3325 §9.1).
        let but =
            if to.numbers.asserts_other { HeaderName::PAssertedIdentity } else { HeaderName::Via };
        hide::cross_all(&mut out, message, &crossing, but, emergency);
        hide::history(&mut out, message, diverted, &to.numbers.ruri, &crossing);
        write_caller(&mut out, message, (config, &to.numbers), &host);
        ims::assert_caller(&mut out, message, to);
    }
    if returns && !to.numbers.is_apart {
        out.remove(HeaderName::ReferredBy).copy(message, HeaderName::ReferredBy);
    }
    queue_entry::write_context(&mut out, invite);
    early_media::write_support(&mut out, message, from, config);
    charging_vector::write_request(&mut out, config, invite.vector);
    for (name, value) in &config.headers.set {
        let id = HeaderName::from_bytes(name.as_bytes());
        if id != HeaderName::Other && id.repeat() == Repeat::Once {
            out.remove(id);
        }
        out.other(name, &**value);
    }
    for (name, value) in to.chosen.iter().flat_map(|chosen| &chosen.headers) {
        if HeaderPolicy::may_name(name) {
            out.other(name, &**value);
        }
    }
    invite.signatures.write(cx, &mut out);
    verstat::attest(&mut out, invite.attestation);
    refer_to::write_replaces(&mut out, replaced, &to.trunk);
    body::finish(out, offer)
}

/// Require, Supported, Allow and Session-Expires of an INVITE towards a trunk.
fn invite_options(out: &mut Builder, parts: &Invite<'_>) {
    let Invite { message: invite, preconditions, min_se: longer, .. } = *parts;
    let to = &parts.to.trunk.config;
    let has_offer = parts.offer.is_some();
    let mut caller = Peer::default();
    wire::read_peer(invite, &mut caller);
    out.header(HeaderName::Allow, wire::Allow { to, other: &caller });
    let any = invite.has(HeaderName::Supported) || invite.has(HeaderName::Require);
    let has = |tag| {
        any && (invite.lists(HeaderName::Supported, tag) || invite.lists(HeaderName::Require, tag))
    };
    let timer = to.session_timer.mode != SessionTimerMode::Off;
    // We accept a changed From from every peer (RFC 4916).
    let mut supported: SmallVec<&str, 8> = SmallVec::from(["from-change"]);
    // If A does not support 100rel, we send the PRACK. It cannot carry an answer, so the offer must
    // be in the INVITE. A caller with one dialog can answer only the offer of the target that has taken the call.
    if to.rel100 && (has_offer || (has("100rel") && !parts.has_one_dialog)) {
        supported.push("100rel");
    }
    if timer {
        supported.push("timer");
    }
    for tag in ["replaces", "norefersub", "histinfo", "tdialog"] {
        if has(tag) && tag != "tdialog" {
            supported.push(tag);
        }
    }
    let passes_preconditions = has(wire::PRECONDITION) && caller.rel100;
    match preconditions {
        PeerPreconditions::Lacking => {}
        // RFC 3312 §11
        _ if caller.preconditions.are_expected() => {
            out.header(HeaderName::Require, wire::PRECONDITION);
        }
        _ if passes_preconditions || (preconditions.are_expected() && has_offer) => {
            supported.push(wire::PRECONDITION);
        }
        PeerPreconditions::Unknown | PeerPreconditions::Expected | PeerPreconditions::Met => {}
    }
    out.header(HeaderName::Supported, wire::Tags(&supported));
    // After a 422 the INVITE names an interval in any case (RFC 4028 §7.3).
    if to.session_timer.mode == SessionTimerMode::Require || (timer && longer.is_some()) {
        let seconds = |d: Duration| d.as_secs().max(u64::from(crate::dialog::MIN_SE_S));
        let longer = u64::from(longer.unwrap_or(0));
        let expires = seconds(to.session_timer.expires);
        let min = seconds(to.session_timer.min_se);
        out.header(HeaderName::SessionExpires, expires.max(longer));
        out.header(HeaderName::MinSe, min.max(longer));
    }
}

/// A URI that is written with another user part and host. Its parameters stay if they
/// matter to the other side.
struct Named<'a>(Option<UriRef<'a>>);

impl<'a> Named<'a> {
    /// Most URIs have no parameters and need not be parsed again.
    fn new(uri: &'a str) -> Self {
        let may = position(uri.as_bytes(), b';').is_some() || uri.starts_with(['t', 'T']);
        Named(if may { UriRef::parse(uri).ok() } else { None })
    }

    /// `scheme:user@host`, or `scheme:host` without a user.
    fn push(&self, text: &mut String, scheme: &str, user: &str, host: &Host) {
        text.push_str(scheme);
        if !user.is_empty() {
            match &self.0 {
                Some(uri) => uri.push_user(text, user),
                None => push_escaped(text, user),
            }
            text.push('@');
        }
        host.push_to(text);
    }

    fn push_params(&self, text: &mut String, user: &str, dialect: &Dialect) {
        let at = text.len();
        if let Some(uri) = &self.0 {
            uri.push_params(text);
        }
        dialect.mark_number(text, at, user);
    }
}

/// Writes From towards a trunk: display name, translated user, our host.
pub(crate) fn push_local_name(
    text: &mut String,
    from: &NameAddr<'_>,
    user: &str,
    host: &Host,
    dialect: &Dialect,
) {
    text.push_str(from.display_raw);
    text.push_str(if from.display_raw.is_empty() { "" } else { " " });
    text.push('<');
    let named = Named::new(from.uri_str);
    // `is_nobody` saves parsing the URI of nearly every caller.
    let nameless = identity::is_nobody(from)
        && from.uri().is_ok_and(|uri| uri.host().eq_ignore_ascii_case(ANONYMOUS));
    if nameless && !user.is_empty() {
        named.push(text, "sip:", user, &Host::Name(ANONYMOUS.into()));
    } else {
        named.push(text, "sip:", user, host);
        if !user.is_empty() {
            named.push_params(text, user, dialect);
        }
    }
    text.push('>');
}

impl Referred {
    /// The transferor for the Diversion towards a trunk. Phones and the transferor's own server would
    /// take the call for a forwarded one, and choose the transferor's mailbox.
    pub(super) fn diverting(&self, to: &Hop) -> Option<&Diverted> {
        let is_outside = !to.trunk.config.users && to.trunk.id != self.trunk.id;
        if is_outside { self.transferor.as_ref() } else { None }
    }

    /// A target at the trunk that sent the REFER may be named by the trunk's own parameters (`x-m` and
    /// `x-t` of Microsoft Teams). No other trunk gets these.
    pub(super) fn name_target(&self, invite: &Message, hop: &Hop, dialog: &mut Dialog) {
        if hop.trunk.id != self.trunk.id {
            return;
        }
        let Ok(uri) = invite.request_uri() else { return };
        let own = uri.params().iter().filter(|(name, _)| name.starts_with("x-"));
        let params: String =
            own.map(|(name, value)| format!(";{name}={}", value.unwrap_or(""))).collect();
        if !params.is_empty() {
            dialog.target = format!("{}{params}", dialog.target).into();
            dialog.remote = format!("{}{params}>", dialog.remote.trim_end_matches('>')).into();
        }
    }
}
