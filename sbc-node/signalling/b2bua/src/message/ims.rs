//! Messages between phones and their IMS core, other than REGISTER (3GPP TS 24.229 §5.2.6): the border of
//! the trust domain, the Service-Route, and public identities.
//!
//! An identity of the IMS is a whole URI. So a `tel` URI and a domain name cross as they are, and the home
//! domain takes the place of an address.

use std::sync::Arc;

use super::{identity, wire};
use crate::dialog::Dialog;
use crate::ids::HintKey;
use crate::net::{Host, NextHop, Transport};
use crate::registrar::{ImsCaller, ImsHop};
use crate::routing::{Dialect, Hop, Plan, TrunkConfig, is_dialable, is_service};
use crate::sip::value::FromValue;
use crate::sip::{Builder, Header, HeaderName, Message, Method, NameAddr, Scheme, UriRef};

/// Further headers that only the nodes of the network may write or read (RFC 4457, 5002, 5502, 6050, 7316;
/// TS 24.229 §7.2).
const OF_THE_NETWORK: [&str; 12] = [
    "Attestation-Info",
    "Origination-Id",
    "P-Asserted-Service",
    "P-Charge-Info",
    "P-Private-Network-Indication",
    "P-Profile-Key",
    "P-Served-User",
    "P-User-Database",
    "Priority-Share",
    "Relayed-Charge",
    "Restoration-Info",
    "Service-Interact-Info",
];

/// The core believes a location with this mark (RFC 7315 §4.4).
const NETWORK_PROVIDED: &str = "network-provided";

/// A longer Call-ID would make too much of a datagram when it is veiled.
const VEILED_BYTES_MAX: usize = 128;

/// The one of two trunks that leads to an IMS core, if the other stands for phones.
fn core_trunk<'t>(from: &'t TrunkConfig, to: &'t TrunkConfig) -> Option<&'t TrunkConfig> {
    let other = match (from.users, to.users) {
        (true, false) => to,
        (false, true) => from,
        (true, true) | (false, false) => return None,
    };
    other.ims().map(|_| other)
}

/// Whether a header crosses between phones and an IMS core, whatever their policies say. `None` leaves the
/// decision to the usual rule.
pub(super) fn decides(header: &Header<'_>, from: &TrunkConfig, to: &TrunkConfig) -> Option<bool> {
    use HeaderName as H;
    core_trunk(from, to)?;
    let is_of_phone = from.users;
    let is = |name: &str| header.name.eq_ignore_ascii_case(name);
    match header.id {
        H::PAssertedIdentity | H::PCalledPartyId => Some(!is_of_phone),
        H::PAccessNetworkInfo => Some(is_of_phone && !mentions(header.value, NETWORK_PROVIDED)),
        H::PAssociatedUri
        | H::PChargingFunctionAddresses
        | H::PChargingVector
        | H::PPreferredIdentity
        | H::PVisitedNetworkId
        | H::RemotePartyId => Some(false),
        H::FeatureCaps if is_of_phone => Some(false),
        H::Other if is("P-Preferred-Service") => Some(is_of_phone),
        H::Other if is("Cellular-Network-Info") => Some(is_of_phone),
        H::Other if OF_THE_NETWORK.into_iter().any(is) => Some(false),
        _ => None,
    }
}

/// Whether a body is an IMS core's instruction to its phone, such as to register again (TS 24.229 §7.6).
pub(super) fn is_instruction(kind: &str, from: &TrunkConfig, to: &TrunkConfig) -> bool {
    to.users && from.ims().is_some() && kind.eq_ignore_ascii_case("application/3gpp-ims+xml")
}

/// Whether a text has a word anywhere and in any case, however a parser would divide it.
pub(crate) fn mentions(text: &str, word: &str) -> bool {
    text.as_bytes().windows(word.len()).any(|part| part.eq_ignore_ascii_case(word.as_bytes()))
}

/// The host with which a SIP URI crosses between phones and an IMS core; `None` between other trunks.
pub(super) fn host_of(uri: UriRef<'_>, from: &TrunkConfig, to: &TrunkConfig) -> Option<Host> {
    let home = core_trunk(from, to)?.core.as_ref()?.domains.first()?;
    Some(host_or(uri, home))
}

fn host_or(uri: UriRef<'_>, home: &str) -> Host {
    let is_name = uri.is_sip() && uri.ip().is_none();
    Host::Name(if is_name { uri.host() } else { home }.into())
}

/// A URI with the user part that routing has made of it.
pub(super) fn public_uri(uri: UriRef<'_>, user: &str, host: &Host, dialect: &Dialect) -> String {
    let is_tel = uri.scheme() == Scheme::Tel && is_dialable(user);
    let mut text = String::from(match uri.scheme() {
        _ if is_tel => "tel:",
        Scheme::Sips => "sips:",
        Scheme::Sip | Scheme::Tel | Scheme::Other => "sip:",
    });
    uri.push_user(&mut text, user);
    if is_tel {
        return text;
    }
    if !user.is_empty() {
        text.push('@');
    }
    host.push_to(&mut text);
    let params_at = text.len();
    uri.push_params(&mut text);
    // RFC 4967: without this mark, the core takes a service code for a name.
    if uri.params().get("user").is_some_and(|kind| kind.eq_ignore_ascii_case("dialstring")) {
        text.push_str(";user=dialstring");
    } else {
        dialect.mark_number(&mut text, params_at, user);
    }
    text
}

/// Marks the targets of a phone's request that get its identities, and removes each IMS core that has not
/// registered it: that core would believe us. Returns `false` if that has removed the last target.
///
/// With a Service-Route, all peers of a trunk would lead to one S-CSCF, so only the first stays. An emergency
/// call keeps its targets, and follows no Service-Route (TS 24.229 §5.2.10).
pub(crate) fn mark_targets(plan: &mut Plan, caller: Option<&Arc<ImsCaller>>) -> bool {
    if plan.emergency {
        for hop in plan.targets.iter_mut().filter(|hop| hop.trunk.config.trusted) {
            hop.ims = caller.map(|caller| ImsHop { caller: caller.clone(), has_route: false });
        }
        return true;
    }
    let had_targets = !plan.targets.is_empty();
    let mut is_marked = false;
    plan.targets.retain_mut(|hop| {
        let Some(core) = hop.trunk.config.core.as_ref().filter(|core| core.ims.is_some()) else {
            return true;
        };
        let Some(caller) = caller.filter(|it| core.has_domain(it.phone.domain())) else {
            return false;
        };
        let has_route = !caller.phone.registration.service_route.is_empty();
        hop.ims = Some(ImsHop { caller: caller.clone(), has_route });
        let is_further = std::mem::replace(&mut is_marked, true);
        !(has_route && is_further)
    });
    !had_targets || !plan.targets.is_empty()
}

/// The next hop to a target: its peer, or the first URI of the caller's Service-Route (RFC 3608 §6.1).
pub(crate) fn next_hop(hop: &Hop, sips: bool) -> NextHop {
    let Some(route) = hop.ims.as_ref().and_then(|ims| ims.service_route().first()) else {
        return hop.next_hop(sips);
    };
    let usual = hop.peer().transport.unwrap_or(Transport::Udp);
    // The first parameter of a name counts, so the transport of the trunk is only the default.
    let param = usual.uri_param().map(|name| format!(";transport={name}")).unwrap_or_default();
    let uri = format!("{}{param}", wire::uri_of(route));
    wire::next_hop_of(&uri, hop.trunk.config.interface, usual, sips)
}

/// Gives a new dialog the Service-Route, and the public identities in the request of the trunk `from`.
/// The names that the target's trunk prescribes stay.
pub(crate) fn address_dialog(dialog: &mut Dialog, request: &Message, from: &TrunkConfig, to: &Hop) {
    let config = &to.trunk.config;
    // Only requests from a phone to its IMS core, and from that core to a phone, are changed.
    let home = match &to.ims {
        Some(ims) if config.ims().is_some() => {
            dialog.routes = ims.service_route().to_vec();
            ims.caller.phone.domain()
        }
        None if config.users && from.ims().is_some() => {
            let Some(home) = from.core.as_ref().and_then(|core| core.domains.first()) else {
                return;
            };
            home
        }
        Some(_) | None => return,
    };
    let public = |uri: &str, user: &str| {
        if is_service(user) {
            return None;
        }
        let uri = UriRef::parse(uri).ok()?;
        Some(public_uri(uri, user, &host_or(uri, home), &config.dialect))
    };
    if config.domain.is_none() {
        if let Some(uri) = public(request.request_uri_str(), &to.numbers.ruri) {
            dialog.target = uri.into();
        }
        if let Some(uri) = request.to().ok().and_then(|it| public(it.uri_str, &to.numbers.to)) {
            dialog.remote = format!("<{uri}>").into();
        }
    }
    let is_prescribed = config.from_domain.is_some() || config.dialect.from_user.is_some();
    if is_prescribed || *dialog.local == *identity::ANONYMOUS {
        return;
    }
    let display = NameAddr::from_value(&dialog.local).map_or("", |name| name.display_raw);
    if let Some(uri) = request.from().ok().and_then(|it| public(it.uri_str, &to.numbers.from)) {
        dialog.local = NameAddr::new(display, &uri, "").to_string().into();
    }
}

/// Our Call-ID for a MESSAGE between a phone and its IMS core. It encodes the sender's Call-ID, because the
/// report for an SMS refers to it in In-Reply-To (TS 24.341 §5.3) and may reach any node.
pub(crate) fn message_id(
    hints: &HintKey,
    request: &Message,
    (from, to): (&TrunkConfig, &TrunkConfig),
) -> Option<Arc<str>> {
    core_trunk(from, to)?;
    let theirs = request.call_id().ok()?;
    let is_message = request.method() == Some(&Method::Message);
    // The blank marks this use. `write_reply` demands it, so it reveals no Call-ID that was veiled for BLF.
    (is_message && theirs.len() <= VEILED_BYTES_MAX)
        .then(|| hints.veil(&format!(" {theirs}")).into())
}

/// Lets In-Reply-To name the Call-ID that the sender of the former MESSAGE has chosen; see [`message_id`].
pub(crate) fn write_reply(
    out: &mut Builder,
    hints: &HintKey,
    request: &Message,
    (from, to): (&TrunkConfig, &TrunkConfig),
) {
    if core_trunk(from, to).is_some()
        && let Some(former) = request.values(HeaderName::InReplyTo).find_map(|id| hints.unveil(id))
        && let Some(former) = former.strip_prefix(' ')
    {
        out.remove(HeaderName::InReplyTo).header(HeaderName::InReplyTo, former);
    }
}

/// Writes the caller's identities as its core has registered them, in place of the SBC's own form. The
/// target of an emergency call gets the caller's access network too, though it is not the core.
pub(crate) fn assert_caller(out: &mut Builder, request: &Message, to: &Hop) {
    let Some(ims) = &to.ims else { return };
    out.remove(HeaderName::PAssertedIdentity);
    for identity in &ims.caller.asserted {
        out.header(HeaderName::PAssertedIdentity, &**identity);
    }
    out.remove(HeaderName::PAccessNetworkInfo);
    write_access(out, request);
}

/// Writes the lines of P-Access-Network-Info in a phone's request that do not claim to be the network's.
pub(crate) fn write_access(out: &mut Builder, request: &Message) {
    let lines = request.lines(HeaderName::PAccessNetworkInfo);
    for line in lines.filter(|line| !mentions(line, NETWORK_PROVIDED)) {
        out.header(HeaderName::PAccessNetworkInfo, line);
    }
}

/// In a phone's response, asserts the identity by which the core has called it (TS 24.229 §5.2.6.4.4).
pub(crate) fn assert_callee(
    out: &mut Builder,
    invite: &Message,
    (caller, callee): (&TrunkConfig, &TrunkConfig),
) {
    if callee.users
        && caller.ims().is_some()
        && let Ok(Some(called)) = invite.first::<NameAddr<'_>>(HeaderName::PCalledPartyId)
    {
        out.header(HeaderName::PAssertedIdentity, NameAddr::new("", called.uri_str, ""));
    }
}
