//! Requests from and to registered users: who sent a request, and where a user can be reached.
//!
//! Bindings and digest authentication are in `registrar/`. One shard of the node owns the bindings
//! of a user, so other shards have to ask it.

use std::sync::Arc;

use rand::Rng;
use smallvec::SmallVec;

use crate::call::PeerPath;
use crate::contract::{Input, Locate};
use crate::dialog::Dialog;
use crate::env::{Cx, Incoming, Refuse, ResolveFor, Sender, Waiter, users_trunk, users_trunk_on};
use crate::grounds::Grounds;
use crate::inbound::emergency::{emergency_caller_at_host, is_new_call, user_at_host};
use crate::inbound::originator::caller_id_of;
use crate::message::{identity, wire};
use crate::net::{NextHop, Target, Transport};
use crate::refused;
use crate::registrar::{
    Access, Device, FlowKey, ImsCaller, LocatedContact, NotReachable, PasswordId, Reach, Registrar,
    RegistrarReply,
};
use crate::routing::{Hop, Plan, RejectCause, Trunk, TrunkId};
use crate::sip::value::FromValue;
use crate::sip::{Message, Method, NameAddr, Uri, UriRef, escape_user, is_sips};
use crate::user_id::UserId;

/// The sender of a request outside dialogs: a trunk, or a user of the registrar. On the users'
/// interface an unknown sender must authenticate as a user, whatever the method, unless the policy
/// lets it in.
pub(crate) fn sender(cx: &mut Cx<'_>, incoming: &Incoming<'_>) -> Result<Sender, Refuse> {
    if let Some(trunk) = by_contact(cx, incoming) {
        return Ok(trunk.into());
    }
    if let Some(trunk) = cx.env.routing.identify(&incoming.flow) {
        let ruri = incoming.message.request_uri_str();
        let customer = cx.env.routing.table().trunk_by_contact_host(trunk, ruri);
        return Ok(customer.unwrap_or(trunk).clone().into());
    }
    let Some(trunk) = users_trunk(cx, &incoming.flow).cloned() else {
        return Err(cx.env.routing.unknown_source().into());
    };
    let now_s = cx.unix_ms() / 1_000;
    let salt = cx.ids().rng().next_u64();
    let Some(registrar) = &cx.users.registrar else {
        return Err(cx.env.routing.unknown_source().into());
    };
    let message = incoming.message;
    let is_emergency =
        cx.env.routing.table().is_emergency_invite(&trunk, message) && is_new_call(message);
    let mut at_core = behind_core(cx, registrar, incoming);
    let has_cores = !registrar.policy().upstream.is_empty();
    let is_unproven =
        has_cores && is_emergency && matches!(at_core, None | Some(BehindCore::Unknown));
    if is_unproven {
        at_core = behind_core_at_host(cx, incoming, at_core);
    }
    if let Some(sender) = at_core {
        return match sender {
            BehindCore::Known => {
                let user = identity::named(incoming.message);
                Ok(Sender { user, is_unproven, ..trunk.into() })
            }
            BehindCore::Ims(caller) => {
                let user = Some(caller.phone.aor.clone());
                Ok(Sender { user, ims: Some(Arc::new(caller)), is_unproven, ..trunk.into() })
            }
            BehindCore::Challenged => Ok(trunk.into()),
            BehindCore::Unknown => Err(Refuse::new(403, "Register First")),
        };
    }
    if registrar.has_directory_failed()
        && let Some(user) = emergency_caller_at_host(cx, &incoming.flow, message)
    {
        let caller_id = caller_id_of(cx, &UserId::new(&*user));
        return Ok(Sender { user: Some(user), caller_id, is_unproven: true, ..trunk.into() });
    }
    let fresh = (now_s, salt);
    let foreign = trunk.config.foreign_callers;
    match registrar.authenticate_sender(
        &incoming.flow,
        message,
        cx.now,
        fresh,
        foreign,
        is_emergency,
    ) {
        Ok(access) => {
            refused::challenge_answered(cx, &incoming.flow, message);
            // Some phones call without a registration.
            if access != Access::Anyone
                && let Some(guard) = &cx.env.config.guard
            {
                guard.note_known_host(cx.now, incoming.flow.remote.ip());
            }
            let users = cx.env.config.registrar.as_ref().map(|c| &c.users);
            let user = users.and_then(|u| identity::proven(u, &access, message));
            let own_name = users.and_then(|u| identity::own_name(registrar, u, &access, message));
            let shown = if own_name.is_none() { users } else { None };
            let domain_aliases = user.is_none().then(|| registrar.policy().domain_aliases.clone());
            let password = password_of(cx, &access, message);
            let sender = Sender { user, password, own_name, domain_aliases, ..trunk.into() };
            let caller_id = shown.and_then(|users| sender.find_caller_id(users, &access, message));
            Ok(Sender { caller_id, ..sender })
        }
        Err(answer) if answer.status == 403 && !answer.wrong_password => {
            refused::forbidden(cx, &incoming.flow, message, &answer);
            Err(answer.into())
        }
        Err(answer) => {
            let Some(guard) = &cx.env.config.guard else {
                return Err(answer.into());
            };
            let source = incoming.flow.remote.ip();
            if !answer.wrong_password || answer.is_locked {
                return Err(answer.into());
            }
            guard.wrong_password(cx.now, &incoming.flow);
            let about = Grounds::of_note(guard.wrong_passwords(source).unwrap_or_default());
            Err(Refuse { about, ..answer.into() })
        }
    }
}

/// The password that a request has proved, if the request may create state that outlasts it.
fn password_of(cx: &Cx<'_>, access: &Access, request: &Message) -> Option<PasswordId> {
    let (Access::User(name), Some(Method::Subscribe | Method::Publish | Method::Refer)) =
        (access, request.method())
    else {
        return None;
    };
    PasswordId::of(cx.env.config.registrar.as_ref()?.users.get(name)?)
}

/// The status of the sender of a request for a domain with a core registrar.
enum BehindCore {
    /// A phone that the core has accepted under the same name.
    Known,
    /// A phone that an IMS core has registered on this flow.
    Ims(ImsCaller),
    /// The core challenges the sender itself.
    Challenged,
    Unknown,
}

/// Classifies the sender of a request for a domain with a core registrar; `None` for other domains,
/// and for users whom the SBC authenticates itself.
fn behind_core(cx: &Cx<'_>, registrar: &Registrar, incoming: &Incoming<'_>) -> Option<BehindCore> {
    let from = incoming.message.from().ok()?.uri().ok()?;
    let c = cx.env.config.registrar.as_ref()?;
    let flows = &c.flows;
    let core = registrar.policy().upstream_of(from.host());
    // OPTIONS is always accepted: it costs little and reveals nothing.
    let harmless = incoming.message.method() == Some(&Method::Options);
    if !registrar.policy().upstream.is_empty() {
        let mut phones = flows.ims_phones(&incoming.flow, cx.now);
        // A phone that has registered by UDP sends a large request by TCP (RFC 3261 §18.1.1).
        if phones.is_empty() && incoming.flow.transport.plain() == Transport::Tcp {
            let contact = wire::contact(incoming.message).map(|contact| contact.uri_str);
            phones = flows.ims_phones_at_host(&incoming.flow, cx.now);
            phones.retain(|phone| {
                phone.is_by_udp_at(incoming.flow.remote.ip())
                    && contact.is_some_and(|contact| phone.has_contact(contact))
            });
        }
        if !phones.is_empty()
            && let Some(caller) =
                ImsCaller::of(&phones, incoming.message, identity::is_nameless(incoming.message))
        {
            return Some(BehindCore::Ims(caller));
        }
        // An IMS core believes every identity that we assert, so no other proof will do.
        let trunk =
            core.as_ref().and_then(|core| cx.env.routing.table().trunk_by_name(&core.trunk));
        let is_ims = trunk.is_some_and(|trunk| trunk.config.ims().is_some());
        if is_ims || (!from.is_sip() && !phones.is_empty()) {
            return Some(if harmless { BehindCore::Challenged } else { BehindCore::Unknown });
        }
    }
    let key = FlowKey::of(&incoming.flow, incoming.message);
    let holds = |aor: Option<&str>| {
        flows.holds(&incoming.flow, aor, cx.now)
            || key.is_some_and(|key| flows.holds_keyed(&incoming.flow, key, aor, cx.now))
    };
    let nameless = from.host().eq_ignore_ascii_case(crate::registrar::ANONYMOUS);
    let anonymous = nameless && holds(None);
    let aor = crate::registrar::aor_of(&from);
    // The phone may have lost its connection since it registered.
    let resumes = |aor: &str| {
        let contact = wire::contact(incoming.message);
        contact.is_some_and(|c| flows.resume(&incoming.flow, aor, c.uri_str, cx.now))
    };
    let known = anonymous || aor.as_deref().is_some_and(|aor| holds(Some(aor)) || resumes(aor));
    let can_prove = |aor: &str| registrar.can_prove(incoming.message, aor);
    match core {
        _ if anonymous => Some(BehindCore::Known),
        None => None,
        Some(_) if known || harmless => Some(BehindCore::Known),
        Some(core) if core.challenges_all => Some(BehindCore::Challenged),
        // A phone at a new address. If we have its password, we challenge it ourselves (RFC 3261
        // §22.3).
        Some(_) if aor.as_deref().is_some_and(can_prove) => None,
        Some(_) => Some(BehindCore::Unknown),
    }
}

/// Finds the sender of an emergency call among the phones that a core has registered from the same host. A NAT
/// may have given the phone another port, and a large INVITE comes by TCP (RFC 3261 §18.1.1). `by_flow` is the
/// result of [`behind_core`], which stays if no such phone is found.
fn behind_core_at_host(
    cx: &Cx<'_>,
    incoming: &Incoming<'_>,
    by_flow: Option<BehindCore>,
) -> Option<BehindCore> {
    let config = cx.env.config.registrar.as_ref()?;
    let message = incoming.message;
    let is_nameless = identity::is_nameless(message);
    let mut phones = config.flows.ims_phones_at_host(&incoming.flow, cx.now);
    if is_nameless {
        // Many phones may share the host, and only the Contact tells which of them calls.
        let contact = wire::contact(message).map_or("", |contact| contact.uri_str);
        phones.retain(|phone| phone.has_contact(contact));
    }
    if let Some(caller) = ImsCaller::of(&phones, message, is_nameless) {
        return Some(BehindCore::Ims(caller));
    }
    // A sender that the SBC can authenticate itself is challenged as usual.
    if by_flow.is_some() && user_at_host(cx, &incoming.flow, message).is_some() {
        return Some(BehindCore::Known);
    }
    by_flow
}

/// The trunk of a request to the Contact that we registered there. Only that trunk
/// knows this Contact.
fn by_contact(cx: &mut Cx<'_>, incoming: &Incoming<'_>) -> Option<Arc<Trunk>> {
    // Most URIs have no parameters.
    memchr::memchr(b';', incoming.message.request_uri_str().as_bytes())?;
    let uri = incoming.message.request_uri().ok()?;
    let said = uri.params().get("line")?;
    let table = cx.env.routing.table().clone();
    let hints = *cx.ids().hints();
    let trunk = table.trunks_by_contact().find(|trunk| {
        trunk.config.interface == incoming.flow.interface
            && trunk
                .config
                .register
                .iter()
                .any(|r| r.match_contact && hints.line(trunk.name(), &r.aor) == said)
    });
    trunk.cloned()
}

impl From<RegistrarReply> for Refuse {
    fn from(answer: RegistrarReply) -> Self {
        Refuse {
            headers: answer.headers,
            cause: answer.wrong_password.then_some(RejectCause::WrongPassword),
            ..Refuse::new(answer.status, answer.reason)
        }
    }
}

/// Pairs each contact of a user with the target that calls it: a phone is called by the trunk of
/// the interface on which it registered. If that trunk differs from the one of target `hop`, a
/// further target is inserted into the plan before `next_hop`, so that failover does not try it
/// separately. The phones of a disabled trunk are left out.
pub(crate) fn own_targets(
    cx: &Cx<'_>,
    plan: &mut Plan,
    next_hop: &mut usize,
    hop: usize,
    found: Vec<LocatedContact>,
) -> Vec<(usize, LocatedContact)> {
    let Some(named) = plan.targets.get(hop).map(|hop| hop.trunk.id) else { return Vec::new() };
    let mut others: SmallVec<(TrunkId, usize), 2> = SmallVec::new();
    let mut targets = Vec::with_capacity(found.len());
    for contact in found {
        let trunk = users_trunk_on(cx, contact.interface()).filter(|trunk| trunk.id != named);
        let Some(trunk) = trunk else {
            targets.push((hop, contact));
            continue;
        };
        if !trunk.is_enabled() {
            continue;
        }
        let known = others.iter().find(|(id, _)| *id == trunk.id).map(|(_, at)| *at);
        let at = known.or_else(|| {
            let other = plan.targets.get(hop)?.by_trunk(trunk);
            plan.targets.insert(*next_hop, other);
            others.push((trunk.id, *next_hop));
            *next_hop += 1;
            Some(*next_hop - 1)
        });
        targets.extend(at.map(|at| (at, contact)));
    }
    targets
}

/// The registrar lookup for a request whose plan has a target that routes it to the phones.
///
/// # Errors
/// The status to answer if the request names no user that its sender may reach.
pub(crate) fn lookup_of(
    cx: &Cx<'_>,
    request: &Message,
    plan: &Plan,
    hop: &Hop,
) -> Result<Locate, u16> {
    let (Some(registrar), Ok(uri), Some(method)) =
        (&cx.users.registrar, request.request_uri(), request.method())
    else {
        return Err(480);
    };
    if let Some(callee) = &hop.callee {
        let aor = callee.aor().to_owned();
        return Ok(Locate { aor, method: method.clone(), device: Device::Any, call: None });
    }
    let user = crate::sip::percent_decode(&hop.numbers.ruri);
    let named = registrar.callee(plan.tenant.as_deref(), method, &user, &uri);
    let (aor, device) = named.map_err(|NotReachable| 404u16)?;
    Ok(Locate { aor, method: method.clone(), device, call: None })
}

/// The user that a target of a plan calls; `None` for the peer of a trunk.
pub(crate) fn callee(cx: &Cx<'_>, request: &Message, plan: &Plan, hop: &Hop) -> Option<UserId> {
    if !hop.trunk.config.users {
        return None;
    }
    lookup_of(cx, request, plan, hop).ok().map(|ask| UserId::new(ask.aor))
}

/// The contacts of a user. `None` if another shard has to be asked; its answer goes to `whom`.
pub(crate) fn locate(
    cx: &mut Cx<'_>,
    ask: Locate,
    whom: ResolveFor,
) -> Option<Vec<LocatedContact>> {
    let owner = owner(cx, &ask.aor);
    let own = cx.env.node.shard();
    // The answer about a phone that sleeps, or that is being registered, may come later.
    let may_wait = matches!(ask.device, Device::Sleeping(_) | Device::Silent(_))
        || cx.users.cache.registers_of(&ask.aor) > 0;
    if owner == own && !may_wait {
        return Some(look_up(cx, &ask));
    }
    let id = cx.wait(Waiter::Address(whom));
    cx.send_to_shard(owner, Input::Locate { from: own, id, ask: Box::new(ask) });
    None
}

/// The shard that owns a user's bindings.
pub(crate) fn owner(cx: &Cx<'_>, aor: &str) -> u32 {
    let shards = cx.env.node.shards();
    cx.env.txn.ids_ref().hints().hash(aor.to_ascii_lowercase().as_bytes()).shard(shards)
}

/// A user's contacts that this shard has, best first.
pub fn look_up(cx: &Cx<'_>, ask: &Locate) -> Vec<LocatedContact> {
    let Some(registrar) = &cx.users.registrar else { return Vec::new() };
    let mut found = registrar.locate_aor(cx.now, &ask.aor, &ask.method, &ask.device);
    if ask.method != Method::Invite {
        // Only calls wake a phone. A message waits until the phone is awake.
        found.retain(|contact| contact.push.is_none());
    }
    found
}

/// The next hop to a contact.
pub(crate) fn next_hop(contact: &LocatedContact) -> NextHop {
    let interface = match contact.reach {
        // A contact registered without TLS cannot be reached by its `sips:` URI.
        Reach::Flow(flow) if is_sips(&contact.uri) && !flow.transport.is_secure() => {
            return NextHop::Unusable;
        }
        Reach::Flow(flow) => {
            return NextHop::Address(Target::of_flow(&flow));
        }
        Reach::Uri(interface) => interface,
    };
    let path = contact.path.first().and_then(|p| NameAddr::from_value(p).ok());
    let next = path.map_or(&*contact.uri, |p| p.uri_str);
    let sips = is_sips(&contact.uri);
    // A contact that has registered over TLS is called over TLS, whatever its URI or its Path says.
    wire::next_hop_of(next, interface, Transport::Udp, sips || contact.transport.is_secure())
}

/// Sets the source address of a request to a contact: the phone expects it from the address at
/// which it registered.
pub(crate) fn expected(target: Target, contact: Option<&LocatedContact>) -> Target {
    Target { local: contact.map(|contact| contact.local).or(target.local), ..target }
}

/// The contact of a PBX that has registered all its numbers at once, with the called one (RFC 6140 §5.3).
/// `None` for other contacts.
fn bulk_contact(contact: &str, called: &str) -> Option<String> {
    let uri = UriRef::parse(contact).ok()?;
    if !uri.params().has("bnc") || uri.user().is_some() {
        return None;
    }
    let (scheme, rest) = contact.split_once(':')?;
    let mut text = format!("{scheme}:{}@", escape_user(called));
    let kept = rest.split(';').filter(|part| !part.eq_ignore_ascii_case("bnc"));
    text.push_str(&kept.collect::<Vec<_>>().join(";"));
    Some(text)
}

/// Makes a contact the target of a new dialog. A PBX that is called by a number of its block gets
/// that number in the Request-URI, because its Contact names none.
pub(crate) fn point(
    cx: &Cx<'_>,
    contact: &LocatedContact,
    (callee, called): (Option<&UserId>, &str),
    dialog: &mut Dialog,
    hop: &mut PeerPath,
) {
    dialog.target = match contact.uri.get(..5) {
        // A user called by a `sip:` URI gets a `sip:` Request-URI, even if the connection uses TLS
        // (RFC 5630 §5.3).
        Some(scheme) if !dialog.secure && scheme.eq_ignore_ascii_case("sips:") => {
            format!("sip:{}", contact.uri.get(5..).unwrap_or("")).into()
        }
        _ => (*contact.uri).into(),
    };
    if let Some(uri) = bulk_contact(&dialog.target, called) {
        dialog.target = uri.into();
    }

    let domain = callee.map_or("", UserId::domain);
    let in_block = |registrar: &Registrar| registrar.is_in_block(called, domain);
    if cx.users.registrar.as_ref().is_some_and(in_block)
        && let Ok(uri) = Uri::parse(&dialog.target).and_then(|uri| uri.with_user(Some(called)))
    {
        dialog.target = uri.as_str().into();
    }
    dialog.routes = contact.path.clone();
    if let Reach::Flow(flow) = contact.reach {
        hop.flow = Some(flow);
    }
}
