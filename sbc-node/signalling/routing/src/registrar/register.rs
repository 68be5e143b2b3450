//! Processes one REGISTER in the steps of RFC 3261 §10.3. Nothing changes unless the whole request
//! is valid.

use std::time::Instant;

use super::aor::join;
use super::auth::{Access, Users};
use super::binding::{Binding, ContactInfo, Gone, contact_key};
use super::gruu::device_fingerprint;
use super::nat::{is_natted, is_natted_at_front};
use super::phone::Arrival;
use super::policy::{Overflow, RegistrarPolicy};
use super::push::{PushTarget, without_push_params};
use super::table::Bindings;
use super::upstream::{self, CheckedRegister, Granted, device_key};
use crate::net::Flow;
use crate::sip::value::{Contact, FromValue};
use crate::sip::{HeaderName, Message, Method, NameAddr, Scheme, escape_user, is_sips, unquote};
use crate::text::push_number;

/// Option tags that a REGISTER may have in Require.
const SUPPORTED: &str = "path, outbound, gruu, gin";
/// Maximum number of contacts in one REGISTER.
const CONTACTS_MAX: usize = 32;

/// The answer to a request, from which the caller writes the response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistrarReply {
    pub status: u16,
    /// Empty for the standard phrase of the status.
    pub reason: &'static str,
    pub headers: Vec<(HeaderName, String)>,
    /// The request had wrong credentials: a typing error, or somebody guesses passwords.
    pub wrong_password: bool,
    /// The credentials were refused only because their user is locked, so they are no guess.
    pub is_locked: bool,
    /// A retransmission will be recognised by the binding that the request left, and gets the same
    /// answer. The request needs no server transaction (RFC 3261 §8.2.7).
    pub repeatable: bool,
    /// The request was more than a refresh of a contact.
    pub arrival: Option<Box<Arrival>>,
}

impl RegistrarReply {
    pub fn new(status: u16, reason: &'static str) -> Self {
        RegistrarReply {
            status,
            reason,
            headers: Vec::new(),
            wrong_password: false,
            is_locked: false,
            repeatable: false,
            arrival: None,
        }
    }

    fn with(mut self, name: HeaderName, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }
}

/// The bit of a method in a contact's `methods` (RFC 3840 §10.6); 0 for unknown ones.
pub(super) fn method_bit(method: &Method) -> u32 {
    Method::KNOWN.iter().position(|m| m == method).map_or(0, |n| 1 << n.min(31))
}

/// A valid contact of the request, with the seconds granted.
struct GrantedContact<'a> {
    said: ContactInfo<'a>,
    seconds: u32,
}

/// The change that a request asks for.
enum BindingChange<'a> {
    /// No Contact: only list the bindings.
    Nothing,
    /// `Contact: *`.
    RemoveAll,
    Contacts(Vec<GrantedContact<'a>>),
}

/// Checks and carries out a REGISTER whose sender was authenticated as `access`.
#[expect(clippy::too_many_arguments, reason = "a registrar's parts, borrowed one by one")]
pub(super) fn register(
    table: &mut Bindings,
    policy: &RegistrarPolicy,
    users: &Users,
    now: Instant,
    salt: u64,
    flow: &Flow,
    message: &Message,
    access: &Access,
    granted: Option<&Granted<'_>>,
) -> RegistrarReply {
    match carry_out(table, policy, users, now, flow, message, access, granted) {
        Ok(Done { aor, leaves, arrival }) => {
            let mut answer = ok(table, policy, now, salt, message, &aor);
            // A retransmission would need another lookup in the user directory.
            answer.repeatable = leaves && granted.is_none() && !matches!(access, Access::Remote(_));
            answer.arrival = arrival.map(Box::new);
            answer
        }
        Err(answer) => answer,
    }
}

/// Checks a REGISTER that a core registrar will decide, and extracts its contacts.
///
/// # Errors
/// The answer to an invalid request.
pub(super) fn check_register(
    policy: &RegistrarPolicy,
    users: &Users,
    flow: &Flow,
    message: &Message,
) -> Result<CheckedRegister, RegistrarReply> {
    let aor = address_of_record(policy, users, message, &Access::Anyone)?;
    // No bulk registration (RFC 6140): each Contact of the SBC at the core represents one user.
    if message.lists(HeaderName::Require, "gin") {
        return Err(RegistrarReply::new(420, "").with(HeaderName::Unsupported, "gin"));
    }
    let path: String = message.values(HeaderName::Path).collect::<Vec<_>>().join(",");
    outbound_first_hop(message, &path)?;
    let binding_change = binding_change(policy, flow, message, &path)?;
    let all = matches!(binding_change, BindingChange::RemoveAll);
    let contacts = match binding_change {
        BindingChange::Nothing | BindingChange::RemoveAll => Vec::new(),
        BindingChange::Contacts(contacts) => contacts
            .into_iter()
            .map(|GrantedContact { said, seconds }| upstream::PhoneContact {
                contact: said.contact.into(),
                key: device_key(said.contact, said.instance, said.reg_id),
                seconds,
            })
            .collect(),
    };
    Ok(CheckedRegister { aor, contacts, all })
}

/// A REGISTER that was carried out.
struct Done {
    aor: String,
    /// It left a binding by which a retransmission can be recognised.
    leaves: bool,
    arrival: Option<Arrival>,
}

#[expect(clippy::too_many_arguments, reason = "a registrar's parts, borrowed one by one")]
fn carry_out(
    table: &mut Bindings,
    policy: &RegistrarPolicy,
    users: &Users,
    now: Instant,
    flow: &Flow,
    message: &Message,
    access: &Access,
    granted: Option<&Granted<'_>>,
) -> Result<Done, RegistrarReply> {
    let aor = address_of_record(policy, users, message, access)?;
    let path: String = message.values(HeaderName::Path).collect::<Vec<_>>().join(",");
    outbound_first_hop(message, &path)?;
    let binding_change = binding_change(policy, flow, message, &path)?;
    if let BindingChange::Contacts(contacts) = &binding_change
        && let [GrantedContact { said, seconds: seconds @ 1.. }] = &**contacts
        && granted.is_none()
        && table.refresh(now, &aor, said, *seconds, policy.contacts_max.max(1))
    {
        return Ok(Done { aor, leaves: true, arrival: None });
    }
    let mut unseen = Vec::new();
    let removes = !matches!(&binding_change, BindingChange::Contacts(all) if all.iter().all(|it| it.seconds > 0));
    let (new, leaves) = match binding_change {
        BindingChange::Nothing => return Ok(Done { aor, leaves: false, arrival: None }),
        _ if !flow.transport.is_reliable() && table.is_overtaken(now, &aor, message) => {
            return Err(out_of_order());
        }
        BindingChange::Contacts(contacts)
            if granted.is_none() && is_done(table, now, &aor, message, &contacts) =>
        {
            return Ok(Done { aor, leaves: true, arrival: None });
        }
        BindingChange::RemoveAll => {
            in_order(table.of(&aor), message)?;
            (Vec::new(), false)
        }
        BindingChange::Contacts(contacts) => {
            let leaves = contacts.iter().any(|a| a.seconds > 0);
            unseen = unseen_removals(table, now, &aor, &contacts);
            (merge(table, policy, now, &aor, contacts, granted)?, leaves)
        }
    };
    let full =
        |_| RegistrarReply::new(503, "Too Many Registrations").with(HeaderName::RetryAfter, 60);
    let arrival = Arrival::of(&aor, flow, table.of(&aor), &new);
    table.replace_for(Some((flow, message)), now, &aor, new).map_err(full)?;
    table.delete_unseen(&aor, unseen);
    if removes {
        table.note_removal(now, &aor, message);
    }
    Ok(Done { aor, leaves, arrival })
}

/// The contacts that a request removes, and of which the table knows no replicated record.
fn unseen_removals(
    table: &Bindings,
    now: Instant,
    aor: &str,
    contacts: &[GrantedContact<'_>],
) -> Vec<Gone> {
    let now_s = table.seconds(now);
    let is_unseen = |said: &ContactInfo<'_>| {
        contacts.iter().all(|other| other.seconds == 0 || other.said.contact != said.contact)
            && !table.of(aor).iter().any(|b| is_same(b, said) && b.stored_s > now_s)
    };
    let removed = contacts.iter().filter(|it| it.seconds == 0 && is_unseen(&it.said));
    removed.map(|it| Gone { contact: contact_key(it.said.contact), own_only: false }).collect()
}

/// Steps 1 to 5: finds the address of record and checks that the sender may change it.
fn address_of_record(
    policy: &RegistrarPolicy,
    users: &Users,
    message: &Message,
    access: &Access,
) -> Result<String, RegistrarReply> {
    let bad = |_| RegistrarReply::new(400, "Bad Request: malformed URI");
    let domain = message.request_uri().map_err(bad)?;
    if !domain.is_sip() {
        return Err(RegistrarReply::new(416, ""));
    }
    if !policy.is_own_host(domain.host()) {
        return Err(RegistrarReply::new(404, "Domain Not Served"));
    }
    let unknown: Vec<&str> = message
        .values(HeaderName::Require)
        .filter(|tag| !SUPPORTED.split(", ").any(|s| s.eq_ignore_ascii_case(tag)))
        .collect();
    if !unknown.is_empty() {
        return Err(RegistrarReply::new(420, "").with(HeaderName::Unsupported, unknown.join(", ")));
    }
    let to = message.to().map_err(|_| RegistrarReply::new(400, "Bad Request: malformed To"))?;
    let to = to.uri().map_err(|_| RegistrarReply::new(400, "Bad Request: malformed To"))?;
    if !to.is_sip() {
        return Err(RegistrarReply::new(416, ""));
    }
    let aor = policy.domain_aliases.aor_of(&to).ok_or(RegistrarReply::new(404, ""))?;
    if !policy.is_own_host(to.host()) {
        return Err(RegistrarReply::new(404, ""));
    }
    // An alias has no bindings of its own: calls to it look up the address of record, which another
    // shard may own.
    if users.resolve(&aor) != aor {
        return Err(RegistrarReply::new(404, ""));
    }
    match access {
        _ if access.owns(users, &aor) => Ok(aor),
        // The user directory decides which addresses exist.
        Access::Remote(_) => Err(RegistrarReply::new(403, "")),
        Access::Anyone | Access::User(_) => {
            Err(RegistrarReply::new(if users.has(&aor) { 403 } else { 404 }, ""))
        }
    }
}

/// RFC 5626 §6: flows need a first hop that supports Outbound. The first hop is the SBC itself, or
/// the proxy that added the first Path value, which then has the parameter `ob`.
fn outbound_first_hop(message: &Message, path: &str) -> Result<(), RegistrarReply> {
    let first = crate::sip::List::new(path).next();
    let ob = first.and_then(|p| NameAddr::from_value(p).ok()).and_then(|p| p.uri().ok());
    let direct = message.values(HeaderName::Via).nth(1).is_none();
    if direct || ob.is_some_and(|uri| uri.params().has("ob")) {
        return Ok(());
    }
    let asks = message.lists(HeaderName::Require, "outbound")
        || message.values(HeaderName::Contact).any(|c| {
            Contact::from_value(c).is_ok_and(|c| match c {
                Contact::Addr(addr) => addr.params.has("reg-id"),
                Contact::Star => false,
            })
        });
    if asks && message.lists(HeaderName::Supported, "outbound") {
        return Err(RegistrarReply::new(439, "First Hop Lacks Outbound Support"));
    }
    Ok(())
}

/// Steps 6 and 7: reads the Contact headers.
fn binding_change<'a>(
    policy: &RegistrarPolicy,
    flow: &Flow,
    message: &'a Message,
    path: &'a str,
) -> Result<BindingChange<'a>, RegistrarReply> {
    let bad = RegistrarReply::new;
    let mut contacts: Vec<GrantedContact<'a>> = Vec::new();
    let mut star = false;
    let mut flows = 0;
    let header = message.header(HeaderName::Expires).and_then(seconds);
    for value in message.values(HeaderName::Contact) {
        let contact =
            Contact::from_value(value).map_err(|_| bad(400, "Bad Request: malformed Contact"))?;
        let addr = match contact {
            Contact::Star => {
                star = true;
                continue;
            }
            Contact::Addr(addr) => addr,
        };
        let contact = requested_contact(policy, flow, message, path, &addr, header)?;
        flows += u32::from(contact.said.reg_id != 0 && contact.seconds > 0);
        contacts.push(contact);
        if contacts.len() > CONTACTS_MAX {
            return Err(bad(400, "Bad Request: too many Contacts"));
        }
    }
    // RFC 5626 §6.
    if flows > 1 {
        return Err(bad(400, "Bad Request: several Contacts with reg-id"));
    }
    match (star, contacts.is_empty()) {
        (false, true) => Ok(BindingChange::Nothing),
        (false, false) => Ok(BindingChange::Contacts(contacts)),
        (true, true) if header == Some(0) => Ok(BindingChange::RemoveAll),
        (true, _) => Err(bad(400, "Bad Request: Contact * stands alone with Expires 0")),
    }
}

fn requested_contact<'a>(
    policy: &RegistrarPolicy,
    flow: &Flow,
    message: &'a Message,
    path: &'a str,
    addr: &NameAddr<'a>,
    header: Option<u32>,
) -> Result<GrantedContact<'a>, RegistrarReply> {
    let bad = RegistrarReply::new;
    let uri = addr.uri().map_err(|_| bad(400, "Bad Request: malformed Contact"))?;
    if !uri.is_sip() {
        return Err(bad(400, "Bad Request: Contact is no SIP URI"));
    }
    if uri.scheme() == Scheme::Sips && !secure_all_the_way(flow, message) {
        return Err(bad(
            400,
            "Bad Request: a sips Contact needs a sips Request-URI and TLS on every hop",
        ));
    }
    // RFC 6140 §5.2: the contact of a PBX for all its numbers.
    if uri.params().has("bnc") && !message.lists(HeaderName::Require, "gin") {
        return Err(bad(400, "Bad Request: bnc needs Require gin"));
    }
    if uri.params().has("bnc") && uri.user().is_some() {
        return Err(bad(400, "Bad Request: a Contact with bnc has no user"));
    }
    // A malformed value counts as absent (§10.3 step 7, §20.19).
    let requested = addr.params.get("expires").and_then(seconds).or(header);
    let seconds = match requested.unwrap_or(policy.expires_default) {
        0 => 0,
        s if s < policy.expires_min => {
            return Err(bad(423, "").with(HeaderName::MinExpires, policy.expires_min));
        }
        s => s.min(policy.expires_max),
    };
    let q = match addr.params.get("q") {
        None => 1_000,
        Some(text) => thousandths(text).ok_or(bad(400, "Bad Request: malformed q"))?,
    };
    let instance = addr
        .params
        .get("+sip.instance")
        .map_or("", |v| v.trim_matches('"').trim_start_matches('<').trim_end_matches('>'));
    let outbound = !instance.is_empty()
        && (message.lists(HeaderName::Supported, "outbound")
            || message.lists(HeaderName::Require, "outbound"));
    let reg_id = match addr.params.get("reg-id").filter(|_| outbound) {
        None => 0,
        Some(text) => text
            .parse::<u32>()
            .ok()
            .filter(|id| (1..1 << 31).contains(id))
            .ok_or(bad(400, "Bad Request: malformed reg-id"))?,
    };
    let methods = addr.params.get("methods").map_or(0, |list| {
        let list = unquote(list);
        list.split(',').map(|m| method_bit(&Method::new(m.trim()))).fold(0, |all, bit| all | bit)
    });
    // RFC 8599 §5.6.1. Without push notifications the parameters mean nothing here.
    let provider = uri.params().get("pn-provider").filter(|provider| !provider.is_empty());
    if let (Some(push), Some(provider)) = (&policy.push, provider)
        && !push.knows(provider)
    {
        return Err(bad(555, ""));
    }
    let cseq = message.cseq().map_err(|_| bad(400, "Bad Request: malformed CSeq"))?;
    let call_id = message.call_id().map_err(|_| bad(400, "Bad Request: malformed Call-ID"))?;
    let via = message.via().map_err(|_| bad(400, "Bad Request: malformed Via"))?;
    Ok(GrantedContact {
        said: ContactInfo {
            contact: addr.uri_str,
            call_id,
            cseq: cseq.number,
            is_authorized: message.header(HeaderName::Authorization).is_some(),
            path,
            instance,
            reg_id,
            q,
            methods,
            // With Path the first hop keeps the NAT binding open, unless that is our own front.
            natted: match flow.transport.is_fronted() {
                true => is_natted_at_front(flow, message, &uri),
                false => path.is_empty() && is_natted(flow, &via, &uri),
            },
            push: policy.push.is_some() && PushTarget::of(addr.uri_str).is_some(),
            flow: *flow,
        },
        seconds,
    })
}

/// RFC 5630 §5.2: a `sips:` Contact needs a `sips:` Request-URI, and `sips:` in every Path value
/// or, without Path, a connection with TLS.
fn secure_all_the_way(flow: &Flow, message: &Message) -> bool {
    let hop = |path: &str| NameAddr::from_value(path).is_ok_and(|path| is_sips(path.uri_str));
    let mut path = message.values(HeaderName::Path).peekable();
    let secure = match path.peek() {
        None => flow.transport.is_secure(),
        Some(_) => path.all(hop),
    };
    secure && message.wants_tls()
}

/// Computes the bindings after the request: the old ones, with the contacts of the request added,
/// refreshed or removed.
fn merge(
    table: &Bindings,
    policy: &RegistrarPolicy,
    now: Instant,
    aor: &str,
    contacts: Vec<GrantedContact<'_>>,
    granted: Option<&Granted<'_>>,
) -> Result<Vec<Binding>, RegistrarReply> {
    let now_s = table.seconds(now);
    let mut kept: Vec<&Binding> = table.of(aor).iter().filter(|b| b.expires_s > now_s).collect();
    let before = kept.len();
    let mut fresh: Vec<Binding> = Vec::with_capacity(contacts.len());
    for GrantedContact { said, seconds } in contacts {
        let old = kept.iter().position(|b| is_same(b, &said));
        let mut stored_s = 0;
        let mut upstream = None;
        let mut doubted = false;
        let seconds = granted.map_or(seconds, |g| seconds.min(g.seconds_max));
        if let Some(old) = old.map(|at| kept.swap_remove(at)) {
            if old.call_id() == said.call_id && said.cseq <= old.cseq {
                return Err(out_of_order());
            }
            stored_s = if old.has_missed_a_request(&said) { 0 } else { old.stored_s };
            upstream = old.upstream.as_deref().cloned();
            doubted = old.doubted;
        }
        // If a request has the same contact twice, the last one counts.
        fresh.retain(|b| !is_same(b, &said));
        if seconds == 0 {
            continue;
        }
        let mut binding = Binding::new(&said, now_s, now_s.saturating_add(seconds))
            .ok_or(RegistrarReply::new(400, "Bad Request: Contact too long"))?;
        binding.stored_s = stored_s;
        binding.doubted = doubted && granted.is_some_and(|g| g.upstream.is_none());
        binding.upstream = granted.and_then(|g| g.of(aor, &binding, upstream)).map(Box::new);
        fresh.push(binding);
    }
    let max = policy.contacts_max.max(1);
    if fresh.len() > max {
        return Err(RegistrarReply::new(403, "Too Many Contacts"));
    }
    while kept.len() + fresh.len() > max && !fresh.is_empty() {
        match policy.overflow {
            Overflow::Reject if kept.len() + fresh.len() > before => {
                return Err(RegistrarReply::new(403, "Too Many Contacts"));
            }
            Overflow::Reject => break,
            Overflow::ReplaceOldest => {
                let oldest = kept.iter().enumerate().min_by_key(|(_, b)| b.refreshed_s);
                let Some(at) = oldest.map(|(at, _)| at) else { break };
                kept.swap_remove(at);
            }
        }
    }
    fresh.extend(kept.into_iter().map(Binding::copy));
    Ok(fresh)
}

/// Whether a REGISTER is a retransmission of one that was just carried out.
pub(super) fn is_repeat(
    table: &Bindings,
    policy: &RegistrarPolicy,
    now: Instant,
    flow: &Flow,
    message: &Message,
) -> bool {
    let to = message.to().ok().and_then(|to| to.uri().ok());
    let Some(aor) = to.and_then(|to| policy.domain_aliases.aor_of(&to)) else { return false };
    match binding_change(policy, flow, message, "") {
        Ok(BindingChange::Contacts(contacts)) => is_done(table, now, &aor, message, &contacts),
        Ok(BindingChange::Nothing | BindingChange::RemoveAll) | Err(_) => false,
    }
}

/// Whether the table already has everything that the request asks for, from the same request.
fn is_done(
    table: &Bindings,
    now: Instant,
    aor: &str,
    message: &Message,
    contacts: &[GrantedContact<'_>],
) -> bool {
    table.has_handled(now, aor, message)
        && contacts.iter().all(|GrantedContact { said, seconds }| {
            let same_request = |b: &Binding| (b.call_id(), b.cseq) == (said.call_id, said.cseq);
            let there = table.of(aor).iter().any(|b| same_request(b) && is_same(b, said));
            there == (*seconds > 0)
        })
}

/// Whether a binding and a contact of a request are the same: the same flow of the same device
/// (RFC 5626 §6), or equivalent URIs (RFC 3261 §19.1.4).
fn is_same(b: &Binding, said: &ContactInfo<'_>) -> bool {
    if said.reg_id != 0 || b.reg_id != 0 {
        return b.reg_id == said.reg_id && b.instance() == said.instance;
    }
    if b.contact() == said.contact {
        return true;
    }
    if b.push && said.push {
        // A push service may give a device another token.
        if !said.instance.is_empty() && b.instance() == said.instance {
            return true;
        }
        let device = |contact| PushTarget::of(contact).map(|push| push.device);
        return device(b.contact()) == device(said.contact);
    }
    let parsed = crate::sip::UriRef::parse;
    match (parsed(b.contact()), parsed(said.contact)) {
        (Ok(old), Ok(new)) => old.is_equivalent(&new),
        _ => false,
    }
}

/// §10.3 step 6: a delayed request must not undo a newer one of the same device.
fn in_order(bindings: &[Binding], message: &Message) -> Result<(), RegistrarReply> {
    let (Ok(call_id), Ok(cseq)) = (message.call_id(), message.cseq()) else {
        return Err(RegistrarReply::new(400, ""));
    };
    if bindings.iter().any(|b| b.call_id() == call_id && cseq.number <= b.cseq) {
        return Err(out_of_order());
    }
    Ok(())
}

fn out_of_order() -> RegistrarReply {
    RegistrarReply::new(500, "CSeq Out Of Order")
}

/// Step 8: the 200 with all current bindings.
fn ok(
    table: &Bindings,
    policy: &RegistrarPolicy,
    now: Instant,
    salt: u64,
    message: &Message,
    aor: &str,
) -> RegistrarReply {
    let now_s = table.seconds(now);
    let mut answer = RegistrarReply::new(200, "");
    answer.headers.reserve(2);
    let gruu = message.lists(HeaderName::Supported, "gruu");
    let (user, host) = aor.rsplit_once('@').unwrap_or(("", aor));
    let mut outbound = false;
    for b in table.of(aor).iter().filter(|b| b.expires_s > now_s) {
        let mut contact = String::with_capacity(b.contact().len() + 24);
        // Only the phone itself sees its push token, not the other phones of its user.
        let uri = match message.call_id().is_ok_and(|call_id| call_id == b.call_id()) {
            true => b.contact().into(),
            false => without_push_params(b.contact()),
        };
        ["<", &*uri, ">;expires="].into_iter().for_each(|piece| contact.push_str(piece));
        push_number(&mut contact, b.expires_s - now_s);
        if b.q != 1_000 {
            contact.push_str(&format!(";q={}.{:03}", b.q / 1_000, b.q % 1_000));
        }
        if !b.instance().is_empty() {
            contact.push_str(&format!(";+sip.instance=\"<{}>\"", b.instance()));
            if gruu {
                let user = escape_user(user);
                let instance = b.instance();
                contact.push_str(&format!(";pub-gruu=\"sip:{user}@{host};gr={instance}\""));
                let key = &policy.gruu_key;
                if let Some(user) =
                    key.mint(aor, device_fingerprint(b.instance(), b.call_id()), salt)
                {
                    contact.push_str(&format!(";temp-gruu=\"sip:{user}@{host};gr\""));
                }
            }
        }
        if b.reg_id != 0 {
            contact.push_str(&format!(";reg-id={}", b.reg_id));
            outbound = true;
        }
        answer.headers.push((HeaderName::Contact, contact));
    }
    for path in message.lines(HeaderName::Path) {
        answer.headers.push((HeaderName::Path, path.to_owned()));
    }
    for route in &policy.service_route {
        answer.headers.push((HeaderName::ServiceRoute, route.to_string()));
    }
    let asks = |contact: &str| contact.contains("pn-provider");
    if let Some(push) = &policy.push
        && message.values(HeaderName::Contact).any(asks)
    {
        for provider in &push.providers {
            answer.headers.push((HeaderName::FeatureCaps, format!("*;+sip.pns=\"{provider}\"")));
        }
    }
    if outbound {
        answer.headers.push((HeaderName::Require, "outbound".to_owned()));
    }
    answer.headers.push((HeaderName::Supported, SUPPORTED.to_owned()));
    answer
}

/// Parses delta-seconds. A value that is too large counts as the largest possible one.
fn seconds(text: &str) -> Option<u32> {
    let text = text.trim();
    let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    digits.then(|| text.parse().unwrap_or(u32::MAX))
}

/// Parses a q value (RFC 3261 §25.1 qvalue) into thousandths.
fn thousandths(text: &str) -> Option<u16> {
    let (whole, rest) = text.split_once('.').unwrap_or((text, ""));
    if rest.len() > 3 || !rest.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let part: u16 = format!("{rest:0<3}").parse().ok()?;
    match whole {
        "0" | "" if !text.is_empty() => Some(part),
        "1" if part == 0 => Some(1_000),
        _ => None,
    }
}

/// The address of record for a called user and host; aliases are resolved.
pub(super) fn called(users: &Users, user: &str, host: &str) -> String {
    let aor = join(user, host);
    users.resolve(&aor).to_owned()
}
