//! Digest authentication of users (RFC 3261 §22, RFC 8760), their rights, and protection against
//! replayed credentials.
//!
//! `digest/` computes the hashes. Nonces need no table; only the highest nonce count of each is
//! remembered, in a table of fixed size that all shards share without a lock.

pub(super) mod web;

use std::borrow::Cow;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use hashbrown::{DefaultHashBuilder, HashMap, HashSet};

use super::aor::DomainAliases;
use super::ephemeral::{Ephemeral, EphemeralName};
use super::policy::AuthPolicy;
use super::register::RegistrarReply;
use super::remote::{self, AskUser, Known, Remote};
use super::settings::UserSettings;
use crate::digest::{Algorithm, Credentials, Denied, HeaderFault, Presented, Server, Verified};
use crate::net::Flow;
use crate::sip::{HeaderName, Message, Method, NameAddr};

/// The most line keys of a user. The states of all of them travel in one header.
pub const APPEARANCES_MAX: u8 = 24;

/// A user's stored credentials: HA1 per algorithm, in hex (never the password). No `Debug`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct User {
    pub md5: Option<Box<str>>,
    pub sha256: Option<Box<str>>,
    pub sha512_256: Option<Box<str>>,
    /// The credentials that a lock has withdrawn. They still prove the user in an emergency call.
    pub withdrawn: Option<Box<User>>,
    /// Addresses of record that the user may register and speak for, `user@domain`.
    pub aors: Vec<Box<str>>,
    /// The user is a PBX that forwards calls, so it may send any From.
    pub foreign_callers: bool,
    /// The caller ID that is shown to targets other than phones.
    pub caller_id: Option<Box<str>>,
    /// The number of line keys that its phones share; 0 without a shared line.
    pub appearances: u8,
    /// The settings for calls to the user until it changes them.
    pub settings: Option<Arc<UserSettings>>,
}

/// All configured users and their aliases. The users of a tenant have the key `name@domain`. No `Debug`:
/// it holds credentials.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Users {
    by_name: HashMap<Box<str>, User>,
    /// Maps other addresses (numbers, nicknames) to the address of record.
    aliases: HashMap<Box<str>, Box<str>>,
    /// Maps blocks of numbers, such as `+4930555*@domain`, to the address of record.
    blocks: HashMap<Box<str>, Box<str>>,
    /// The owners of addresses of record whose user part differs from the owner's name.
    others: HashMap<Box<str>, Vec<Box<str>>>,
    /// The domain of each alias that is a number or a block of numbers; `None` if several domains have
    /// it.
    numbers: HashMap<Box<str>, Option<Box<str>>>,
    /// The first alias in E.164 of each address of record.
    first_numbers: HashMap<Box<str>, Box<str>>,
    /// The keys of the entries that are ring groups, queues or park slots.
    services: HashSet<Box<str>>,
    has_shared_lines: bool,
}

/// Longest number that can be in a block. E.164 allows 15 digits, PBXs add some of their own.
const NUMBER_MAX: usize = 32;

impl Users {
    /// Adds a user; false if the name is taken.
    pub fn insert(&mut self, name: &str, user: User) -> bool {
        if self.by_name.contains_key(name) {
            return false;
        }
        for aor in &user.aors {
            if user_part(aor) != name && **aor != *name {
                self.others.entry(aor.clone()).or_default().push(name.into());
            }
            if aor.starts_with('+') {
                self.note_number(aor);
            }
        }
        self.has_shared_lines |= user.appearances > 0;
        self.by_name.insert(name.into(), user);
        true
    }

    /// Whether any user has [`User::appearances`].
    pub fn has_shared_lines(&self) -> bool {
        self.has_shared_lines
    }

    /// Adds a ring group, a queue or a park slot, which is called like a user; false if the name is taken.
    pub fn insert_service(&mut self, name: &str, aor: &str, caller_id: Option<Box<str>>) -> bool {
        let user = User { aors: vec![aor.into()], caller_id, ..User::default() };
        let is_new = !self.has(aor) && !self.aliases.contains_key(aor) && self.insert(name, user);
        self.services.extend(is_new.then(|| name.into()));
        is_new
    }

    /// Whether the entry with this key is a ring group, a queue or a park slot.
    pub fn is_service(&self, name: &str) -> bool {
        self.services.contains(name)
    }

    /// Gives a user other secrets; adds the user if it is new.
    pub fn set_secrets(&mut self, name: &str, md5: &str, sha256: &str) {
        let user = self.by_name.entry(name.into()).or_default();
        user.md5 = Some(md5.into());
        user.sha256 = Some(sha256.into());
    }

    /// Adds an alias of an address of record; false if the alias is taken. Digits followed by `*`
    /// mean a block of numbers: all that begin with these digits.
    pub fn alias(&mut self, alias: &str, aor: &str) -> bool {
        let is_block = user_part(alias).strip_suffix('*').is_some_and(is_number);
        let aliases = if is_block { &mut self.blocks } else { &mut self.aliases };
        if aliases.contains_key(alias) {
            return false;
        }
        aliases.insert(alias.into(), aor.into());
        self.note_number(alias);
        if alias.starts_with('+') && is_number(user_part(alias)) {
            self.first_numbers.entry(aor.into()).or_insert_with(|| user_part(alias).into());
        }
        true
    }

    /// The first alias of an address of record that is a number in E.164.
    pub fn first_number(&self, aor: &str) -> Option<&str> {
        self.first_numbers.get(aor).map(|number| &**number)
    }

    fn note_number(&mut self, address: &str) {
        let Some((number, domain)) = address.split_once('@') else { return };
        if is_number(number.strip_suffix('*').unwrap_or(number)) {
            let known = self.numbers.entry(number.into()).or_insert_with(|| Some(domain.into()));
            known.take_if(|known| **known != *domain);
        }
    }

    /// The only domain with this number among its aliases, alone or in a block.
    pub fn domain_of(&self, number: &str) -> Option<&str> {
        if let Some(domain) = self.numbers.get(number) {
            return domain.as_deref();
        }
        if !is_number(number) {
            return None;
        }
        let prefixes = (1..=number.len()).rev().filter_map(|end| number.get(..end));
        let mut blocks = prefixes.map(|prefix| format!("{prefix}*"));
        blocks.find_map(|block| self.numbers.get(&*block))?.as_deref()
    }

    /// Whether any domain has exactly this number or block.
    pub(crate) fn has_number(&self, number: &str) -> bool {
        self.numbers.contains_key(number)
    }

    pub fn get(&self, name: &str) -> Option<&User> {
        self.by_name.get(name)
    }

    /// Whether there is no user with a phone.
    pub fn is_empty(&self) -> bool {
        self.by_name.len() == self.services.len()
    }

    /// Every user with its name, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &User)> {
        self.by_name.iter().map(|(name, user)| (&**name, user))
    }

    /// Every alias with its address of record, in no particular order.
    pub fn aliases(&self) -> impl Iterator<Item = (&str, &str)> {
        self.aliases.iter().chain(&self.blocks).map(|(alias, aor)| (&**alias, &**aor))
    }

    /// The address of record for an alias; any other address is returned as it is.
    pub fn resolve<'a>(&'a self, aor: &'a str) -> &'a str {
        let alias = self.aliases.get(aor).map(|real| &**real);
        alias.or_else(|| self.block(aor)).unwrap_or(aor)
    }

    /// The address of record of the PBX whose block contains this number; the longest prefix wins.
    /// A number that is itself an alias or an address of record belongs to no block, and neither does a
    /// public number of another tenant.
    pub fn block(&self, aor: &str) -> Option<&str> {
        if self.blocks.is_empty() || self.aliases.contains_key(aor) || self.has(aor) {
            return None;
        }
        let (number, host) = aor.split_once('@')?;
        if !is_number(number) {
            return None;
        }
        let prefixes = (1..=number.len()).rev().filter_map(|end| number.get(..end));
        let mut blocks = prefixes.map(|prefix| format!("{prefix}*@{host}"));
        let real = &**blocks.find_map(|block| self.blocks.get(&*block))?;
        let is_of_tenant = self.owner_key(real).is_some_and(|key| key.contains('@'));
        let is_foreign = is_of_tenant
            && super::is_public_number(number)
            && self.domain_of(number).is_some_and(|domain| domain != host);
        (!is_foreign).then_some(real)
    }

    /// Whether an address is known: an address of record, an alias, or a user name with a domain.
    pub fn knows(&self, aor: &str) -> bool {
        self.has(aor)
            || self.owns(aor, aor)
            || self.aliases.contains_key(aor)
            || self.block(aor).is_some()
    }

    /// Whether some user owns an address of record.
    pub fn has(&self, aor: &str) -> bool {
        self.owner(aor).is_some()
    }

    /// The user that owns an address of record.
    pub fn owner(&self, aor: &str) -> Option<&User> {
        self.by_name.get(self.owner_key(aor)?)
    }

    /// The key of the user that owns an address of record: its name, for a tenant with the domain.
    pub fn owner_key<'a>(&'a self, aor: &'a str) -> Option<&'a str> {
        let name = [user_part(aor), aor].into_iter().find(|name| self.owns(name, aor));
        name.or_else(|| self.others.get(aor)?.last().map(|name| &**name))
    }

    /// All users that own an address of record. Several may share one, each with its own login.
    pub(super) fn owners<'a>(&'a self, aor: &'a str) -> impl Iterator<Item = &'a User> {
        let named = [user_part(aor), aor].into_iter().filter(move |name| self.owns(name, aor));
        let others = self.others.get(aor).into_iter().flatten().map(|name| &**name);
        named.chain(others).filter_map(|name| self.get(name))
    }

    /// Whether several users own an address of record.
    pub fn is_shared(&self, aor: &str) -> bool {
        let mut owners = self.owners(aor);
        owners.next().is_some_and(|first| owners.any(|other| !std::ptr::eq(first, other)))
    }

    /// The first address of the user that owns an address of record. It is the key of the user's
    /// settings.
    pub fn main_address<'a>(&'a self, aor: &'a str) -> &'a str {
        self.owner(aor).and_then(|user| user.aors.first()).map_or(aor, |first| first)
    }

    /// Whether an address of record or an alias belongs to a user that cannot log in.
    pub fn is_locked(&self, address: &str) -> bool {
        self.owner(self.resolve(address)).is_some_and(User::is_locked)
    }

    /// The rights of a sender whose credentials are right; `None` if it is a locked user. Time-limited
    /// credentials and user directories know no locks, so every sender passes here. One without an entry
    /// is known by its first address, and loses the further ones that are locked.
    fn admit(&self, access: Access) -> Option<Access> {
        match &access {
            Access::User(name) if self.get(name).is_some_and(User::is_locked) => None,
            Access::Remote(user) if user.aors.iter().any(|aor| self.is_locked(aor)) => {
                if self.is_locked(user.aors.first()?) {
                    return None;
                }
                let mut user = User::clone(user);
                user.aors.retain(|aor| !self.is_locked(aor));
                Some(Access::Remote(Arc::new(user)))
            }
            Access::Anyone | Access::User(_) | Access::Remote(_) => Some(access),
        }
    }

    /// Whether this user owns an address of record.
    pub fn owns(&self, name: &str, aor: &str) -> bool {
        self.by_name.get(name).is_some_and(|user| user.aors.iter().any(|own| **own == *aor))
    }
}

fn user_part(aor: &str) -> &str {
    aor.split_once('@').map_or(aor, |(user, _)| user)
}

/// Whether a text has only digits, with or without a `+`.
pub(super) fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix('+').unwrap_or(text);
    !digits.is_empty() && digits.len() <= NUMBER_MAX && digits.bytes().all(|b| b.is_ascii_digit())
}

/// The highest nonce count seen per nonce, in a fixed number of slots. If two nonces share a slot,
/// the newer one replaces the other. Only requests with a correct password write to it.
pub struct Replays {
    hasher: DefaultHashBuilder,
    slots: Box<[AtomicU64]>,
}

impl Replays {
    /// A table of `slot_count` slots, rounded up to a power of two; a million slots take 8 MB.
    pub fn new(slot_count: usize) -> Self {
        let slots = (0..slot_count.next_power_of_two().max(2)).map(|_| AtomicU64::new(0));
        Replays { hasher: DefaultHashBuilder::default(), slots: slots.collect() }
    }

    /// Records a use of a nonce. Without `qop` the count is 0 and the nonce can be used once.
    fn take(&self, nonce: &str, count: u32) -> Use {
        let hash = self.hasher.hash_one(nonce);
        let index = usize::try_from(hash).unwrap_or(0) & (self.slots.len() - 1);
        let Some(slot) = self.slots.get(index) else { return Use::Old };
        let fingerprint = hash >> 32 << 32;
        let count = u64::from(count.max(1));
        let update = |seen: u64| {
            let same = seen >> 32 << 32 == fingerprint;
            (!same || seen & u64::from(u32::MAX) < count).then_some(fingerprint | count)
        };
        match slot.try_update(Ordering::Relaxed, Ordering::Relaxed, update) {
            Ok(_) => Use::New,
            Err(seen) if seen == fingerprint | count => Use::Last,
            Err(_) => Use::Old,
        }
    }
}

/// The outcome of [`Replays::take`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    /// A count above all earlier ones.
    New,
    /// The highest count again: a retransmission, or a replay by somebody who overheard the
    /// request.
    Last,
    /// A count below the highest one.
    Old,
}

/// The identity of the sender of a request.
#[derive(Clone, PartialEq, Eq)]
pub enum Access {
    /// Authentication is off.
    Anyone,
    /// Authenticated as this configured user.
    User(Box<str>),
    /// Authenticated as a user of the user directory.
    Remote(Arc<User>),
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Access::Anyone => f.write_str("Anyone"),
            Access::User(name) => f.debug_tuple("User").field(name).finish(),
            Access::Remote(user) => f.debug_tuple("Remote").field(&user.aors).finish(),
        }
    }
}

impl Access {
    /// Whether the sender may act for an address of record.
    pub fn owns(&self, users: &Users, aor: &str) -> bool {
        match self {
            Access::Anyone => true,
            Access::User(name) => users.owns(name, aor),
            Access::Remote(user) => user.aors.iter().any(|own| **own == *aor),
        }
    }

    /// The domain of the sender's first address.
    pub(super) fn domain<'a>(&'a self, users: &'a Users) -> Option<&'a str> {
        let user = match self {
            Access::Anyone => return None,
            Access::User(name) => users.get(name)?,
            Access::Remote(user) => user,
        };
        user.aors.first()?.rsplit('@').next()
    }

    /// Whether the sender may call in the name of anybody.
    fn has_foreign_callers(&self, users: &Users) -> bool {
        match self {
            Access::Anyone => true,
            Access::User(name) => users.get(name).is_some_and(|user| user.foreign_callers),
            Access::Remote(user) => user.foreign_callers,
        }
    }

    /// Whether the sender may write this address into From. `foreign` lets all users write any.
    pub(super) fn may_claim(&self, users: &Users, aor: &str, foreign: bool) -> bool {
        foreign || self.owns(users, users.resolve(aor)) || self.has_foreign_callers(users)
    }
}

impl Ephemeral {
    /// Whether credentials for this name would be accepted. A user of a tenant is `name@domain`.
    pub fn admits(&self, users: &Users, user: &str, is_tenant: bool) -> bool {
        users.admit(self.access(users, user, is_tenant)).is_some()
    }

    /// The sender that credentials for this name stand for.
    fn access(&self, users: &Users, user: &str, is_tenant: bool) -> Access {
        if users.get(user).is_some() {
            return Access::User(user.into());
        }
        let aors = match is_tenant {
            true => vec![user.into()],
            false => self.domains.iter().map(|domain| format!("{user}@{domain}").into()).collect(),
        };
        Access::Remote(Arc::new(User { aors, ..User::default() }))
    }
}

impl User {
    /// Whether the user cannot log in, because it has no password. That also holds for ring groups,
    /// queues and park slots.
    pub fn is_locked(&self) -> bool {
        self.md5.is_none() && self.sha256.is_none() && self.sha512_256.is_none()
    }

    fn ha1(&self, algorithm: Algorithm) -> Option<&str> {
        let ha1 = match algorithm {
            Algorithm::Md5 | Algorithm::Md5Sess => &self.md5,
            Algorithm::Sha256 | Algorithm::Sha256Sess => &self.sha256,
            Algorithm::Sha512Trunc256 | Algorithm::Sha512Trunc256Sess => &self.sha512_256,
        };
        ha1.as_deref()
    }
}

/// The time and randomness that a check needs.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    pub(super) now: Instant,
    /// Unix time: nonces hold it, so that other nodes can check them.
    pub(super) now_s: u64,
    /// A fresh random number.
    pub(super) salt: u64,
}

/// The digest server that challenges a request: that of the registrar, or of one tenant.
struct Realm<'a> {
    server: &'a Server,
    /// The domain of the tenant.
    tenant: Option<&'a str>,
}

impl Realm<'_> {
    /// The key of a user with this name.
    fn key<'n>(&self, name: &'n str) -> Cow<'n, str> {
        match self.tenant {
            Some(domain) => Cow::Owned(format!("{name}@{domain}")),
            None => Cow::Borrowed(name),
        }
    }
}

/// The hosts and realms that may be the domain of a request's sender if From has none, best first. An anonymous
/// caller gives its identity in a separate header (RFC 3325 §6), or not at all.
pub fn further_domains(message: &Message) -> impl Iterator<Item = &str> {
    let in_header = |name| Some(message.first::<NameAddr<'_>>(name).ok()??.uri().ok()?.host());
    let identities = [HeaderName::PPreferredIdentity, HeaderName::PAssertedIdentity].map(in_header);
    let credentials = message.values(Guard::credentials_header(message));
    let realms = credentials.filter_map(|value| Some(Credentials::parse(value).ok()?.realm));
    let called = [message.request_uri().ok().map(|uri| uri.host()), in_header(HeaderName::To)];
    identities.into_iter().flatten().chain(realms).chain(called.into_iter().flatten())
}

/// Authenticates the requests of one shard.
pub struct Guard {
    server: Server,
    /// The digest server of each tenant by its domain, which is also its realm.
    tenants: HashMap<Box<str>, Server>,
    domain_aliases: Arc<DomainAliases>,
    open: Vec<Method>,
    users: Arc<Users>,
    ephemeral: Option<Ephemeral>,
    replays: Arc<Replays>,
    pub(super) flows: Option<Arc<super::Flows>>,
}

impl Guard {
    pub fn new(
        policy: &AuthPolicy,
        users: Arc<Users>,
        replays: Arc<Replays>,
        own_hosts: Vec<Box<str>>,
        tenants: &[Box<str>],
        domain_aliases: Arc<DomainAliases>,
    ) -> Self {
        let server = |realm: &str, own_hosts| {
            let ttl_s = policy.nonce_ttl.as_secs();
            Server::new(realm.into(), &policy.key, ttl_s, policy.algorithms.clone())
                .called(own_hosts)
        };
        let tenant = |domain: &str| {
            let others = own_hosts.iter().filter(|host| !tenants.contains(host)).cloned();
            let hosts = others.chain([domain.into()]).collect();
            (domain.into(), server(domain, hosts))
        };
        let tenants = tenants.iter().map(|domain| tenant(domain)).collect();
        let server = server(&policy.realm, own_hosts.clone());
        let open = policy.open.clone();
        let ephemeral = policy.ephemeral.clone();
        Guard { server, tenants, domain_aliases, open, users, ephemeral, replays, flows: None }
    }

    /// The realm that credentials are for. An unknown realm maps to the registrar's own, which then
    /// refuses the credentials.
    fn realm_of(&self, authorization: &str) -> Realm<'_> {
        let tenant = match self.tenants.is_empty() {
            true => None,
            false => Credentials::parse(authorization).ok().map(|c| c.realm),
        };
        self.tenant(tenant)
    }

    /// The realm of the challenge to a request: that of the user's domain. `None` if there are several
    /// tenants, and neither the request nor its flow shows one of them.
    fn realm_for(&self, message: &Message, flow: &Flow, now: Instant) -> Option<Realm<'_>> {
        // A registrar with one tenant has that tenant's realm.
        if self.tenants.len() <= 1 {
            return Some(self.tenant(Some(self.server.realm())));
        }
        let realm = |host: &str| {
            let realm = self.tenant(Some(&self.domain_aliases.domain(host).to_ascii_lowercase()));
            realm.tenant.is_some().then_some(realm)
        };
        let own = self.sender(message);
        let of_sender = realm(own.rsplit('@').next().unwrap_or_default());
        // A PBX that forwards a call may have the public number of another tenant in From.
        let is_alias = self.users.resolve(&own) != own;
        if of_sender.is_some() && (!is_alias || message.method() == Some(&Method::Register)) {
            return of_sender;
        }
        let mut named = of_sender.into_iter().chain(further_domains(message).filter_map(realm));
        // A registered phone has a password for its own tenant alone.
        let domains = self.tenants.keys().map(|domain| &**domain);
        let on_flow = self.flows.as_ref().map(|flows| flows.tenants(flow, domains, now));
        let on_flow = on_flow.unwrap_or_default();
        let fits = |realm: &Realm<'_>| {
            on_flow.is_empty() || realm.tenant.is_some_and(|tenant| on_flow.contains(&tenant))
        };
        named.find(fits).or_else(|| realm(on_flow.first()?))
    }

    /// The address of record of the sender; empty if it names none.
    fn sender(&self, message: &Message) -> String {
        self.domain_aliases.resolve(remote::aor(message).unwrap_or_default())
    }

    fn tenant(&self, domain: Option<&str>) -> Realm<'_> {
        match domain.and_then(|domain| self.tenants.get_key_value(domain)) {
            Some((domain, server)) => Realm { server, tenant: Some(domain) },
            None => Realm { server: &self.server, tenant: None },
        }
    }

    /// The tenant whose realm has this name.
    pub(super) fn tenant_of_realm(&self, realm: &str) -> Option<&str> {
        self.tenant(Some(realm)).tenant
    }

    pub(super) fn is_open(&self, message: &Message) -> bool {
        message.method().is_some_and(|method| self.open.contains(method))
    }

    /// The header with the credentials of a request. REGISTER is challenged as by a server (401),
    /// all other methods as by a proxy (407); RFC 3261 §22.1 and §22.3.
    fn credentials_header(message: &Message) -> HeaderName {
        match message.method() {
            Some(Method::Register) => HeaderName::Authorization,
            _ => HeaderName::ProxyAuthorization,
        }
    }

    /// The user to look up in the user directory before a request can be checked.
    pub(super) fn missing_user(
        &self,
        message: &Message,
        flow: &Flow,
        remote: &Remote,
        at: Moment,
    ) -> Option<AskUser> {
        if self.is_open(message) || !remote.challenges.is_empty() {
            return None;
        }
        let to_check = |value| {
            let realm = self.realm_of(value);
            let presented = presented(value, message, flow);
            Some((Self::for_directory(&realm, &presented, remote, at)?, realm))
        };
        let header = Self::credentials_header(message);
        let Some((c, realm)) = message.values(header).find_map(to_check) else {
            let realm = self.realm_for(message, flow, at.now)?.server.realm();
            let ask = AskUser::for_challenge(realm, &self.sender(message), message);
            return (remote.policy.challenges && !self.users.knows(&ask.aor)).then_some(ask);
        };
        let key = realm.key(c.username);
        let known = self.needs_no_lookup(&realm, c.username)
            || remote.known(at.now, &key, c.response()).is_some();
        if known {
            return None;
        }
        let method = message.method().map_or("", |m| m.as_str());
        let ask = AskUser::of(&c, &self.sender(message), method);
        Some(AskUser { is_tenant: remote.tenants, ..ask })
    }

    /// Whether a login is that of a configured user, or of time-limited credentials.
    fn needs_no_lookup(&self, realm: &Realm<'_>, username: &str) -> bool {
        self.users.get(&realm.key(username)).is_some()
            || (self.ephemeral.is_some() && EphemeralName::parse(username).is_some())
    }

    /// The credentials, if the user directory may check them.
    fn for_directory<'a>(
        realm: &Realm<'_>,
        presented: &Presented<'a>,
        remote: &Remote,
        at: Moment,
    ) -> Option<Credentials<'a>> {
        match remote.policy.challenges {
            true => realm.server.for_this_realm(presented),
            false => realm.server.plausible(presented, at.now_s),
        }
    }

    /// Authenticates a request outside dialogs, whatever its method. `repeat` says whether the
    /// request is a retransmission of one that was just carried out, whose credentials may be used
    /// again. `passes_lock` says whether a locked user may send it.
    ///
    /// # Errors
    /// The answer to send: a challenge, or 400 for malformed credentials.
    pub(super) fn check(
        &self,
        message: &Message,
        flow: &Flow,
        remote: Option<&Remote>,
        at: Moment,
        repeat: impl Fn() -> bool,
        passes_lock: bool,
    ) -> Result<Access, RegistrarReply> {
        if self.is_open(message) {
            return Ok(Access::Anyone);
        }
        let header = Self::credentials_header(message);
        if let Some(remote) = remote.filter(|remote| !remote.challenges.is_empty()) {
            return Err(challenge(header, remote.challenges.clone()));
        }
        let mut stale = false;
        let mut wrong_password = false;
        let mut is_locked = false;
        for value in message.values(header) {
            let realm = self.realm_of(value);
            let presented = presented(value, message, flow);
            match self.verify(&realm, &presented, remote, at, &repeat) {
                Ok(access) if passes_lock => return Ok(access),
                Ok(access) => match self.users.admit(access) {
                    Some(access) => return Ok(access),
                    None => is_locked = true,
                },
                // Credentials for another realm or of an unknown scheme count as absent.
                Err(Denied::WrongRealm | Denied::Malformed(HeaderFault::NotDigest)) => continue,
                Err(Denied::Malformed(_) | Denied::WrongUri) => {
                    return Err(RegistrarReply::new(400, "Bad Request: credentials"));
                }
                // A nonce that was made for another source address counts as expired.
                Err(Denied::Stale | Denied::ForeignNonce) => stale = true,
                Err(Denied::WrongAlgorithm | Denied::WrongPassword) => wrong_password = true,
            }
        }
        // Right credentials must not hide a guess in a second header.
        is_locked &= !wrong_password;
        wrong_password |= is_locked;
        let source = Some(flow.remote.ip());
        let stale = stale && !wrong_password;
        let reply = match self.realm_for(message, flow, at.now) {
            Some(realm) => {
                challenge(header, realm.server.challenge(at.now_s, at.salt, source, stale))
            }
            None => RegistrarReply::new(403, "Name Your Domain"),
        };
        Err(RegistrarReply { wrong_password, is_locked, ..reply })
    }

    /// Checks one value of the credentials header, with the answers of the user directory if there
    /// is one. A locked user passes, so the result must go through [`Users::admit`].
    fn verify(
        &self,
        realm: &Realm<'_>,
        presented: &Presented<'_>,
        remote: Option<&Remote>,
        at: Moment,
        repeat: &impl Fn() -> bool,
    ) -> Result<Access, Denied> {
        if let Some(access) = self.verify_ephemeral(realm, presented, at, repeat) {
            return access;
        }
        let mut remote_user = None;
        let known = |name: &str, response: &str| remote?.known(at.now, name, response);
        if let Some(remote) = remote
            && let Some(c) = Self::for_directory(realm, presented, remote, at)
            && let Some(Known::Checked(user)) = known(&realm.key(c.username), c.response())
        {
            let user = user.ok_or(Denied::WrongPassword)?;
            // A directory that issues the nonces also checks their counts.
            if !remote.policy.challenges {
                self.count_use(&Server::checked(&c), repeat)?;
            }
            return Ok(Access::Remote(user.clone()));
        }
        let verified = realm.server.verify(presented, at.now_s, |name, algorithm| {
            let key = realm.key(name);
            if let Some(user) = self.users.get(&key) {
                let withdrawn = user.withdrawn.as_deref().filter(|_| user.is_locked());
                return withdrawn.unwrap_or(user).ha1(algorithm).map(Cow::Borrowed);
            }
            match known(&key, "") {
                Some(Known::Ha1(user)) => {
                    remote_user = Some(user.clone());
                    user.ha1(algorithm).map(|ha1| Cow::Owned(ha1.to_owned()))
                }
                Some(Known::Nobody | Known::Checked(_)) | None => None,
            }
        })?;
        self.count_use(&verified, repeat)?;
        let user = || Access::User(realm.key(verified.username).into());
        Ok(remote_user.map_or_else(user, Access::Remote))
    }

    /// Checks time-limited credentials; `None` for any other kind. Expired ones are treated as
    /// absent, so that a browser gets a new challenge and no ban. The credentials of a tenant's
    /// user include its domain.
    fn verify_ephemeral(
        &self,
        realm: &Realm<'_>,
        presented: &Presented<'_>,
        at: Moment,
        repeat: &impl Fn() -> bool,
    ) -> Option<Result<Access, Denied>> {
        let ephemeral = self.ephemeral.as_ref()?;
        let username = Credentials::parse(presented.authorization).ok()?.username;
        let name = EphemeralName::parse(username)?;
        if name.until_s < at.now_s {
            return Some(Err(Denied::WrongRealm));
        }
        let domain = name.user.rsplit_once('@').map(|(_, domain)| domain);
        if realm.tenant.is_some() && realm.tenant != domain {
            return Some(Err(Denied::WrongPassword));
        }
        let mut denied = Denied::WrongPassword;
        for password in ephemeral.passwords(username) {
            let ha1 = |name: &str, algorithm: Algorithm| {
                Some(Cow::Owned(algorithm.ha1(name, realm.server.realm(), &password)))
            };
            match realm.server.verify(presented, at.now_s, ha1) {
                Ok(verified) => {
                    let access = ephemeral.access(&self.users, name.user, realm.tenant.is_some());
                    return Some(self.count_use(&verified, repeat).map(|()| access));
                }
                Err(why) => denied = why,
            }
            if denied != Denied::WrongPassword {
                break;
            }
        }
        Some(Err(denied))
    }

    /// Records a use of the nonce; refuses a replay.
    fn count_use(&self, verified: &Verified<'_>, repeat: impl Fn() -> bool) -> Result<(), Denied> {
        match self.replays.take(verified.nonce, verified.count) {
            Use::New => Ok(()),
            Use::Last if repeat() => Ok(()),
            Use::Last | Use::Old => Err(Denied::Stale),
        }
    }
}

/// The answer with these challenges to a request whose credentials belong into `header`.
fn challenge(header: HeaderName, values: Vec<String>) -> RegistrarReply {
    let (status, name) = match header {
        HeaderName::Authorization => (401, HeaderName::WwwAuthenticate),
        _ => (407, HeaderName::ProxyAuthenticate),
    };
    let headers = values.into_iter().map(|value| (name, value)).collect();
    RegistrarReply { headers, ..RegistrarReply::new(status, "") }
}

fn presented<'a>(authorization: &'a str, message: &'a Message, flow: &Flow) -> Presented<'a> {
    Presented {
        authorization,
        method: message.method().map_or("", |m| m.as_str()),
        request_uri: message.request_uri_str(),
        body: message.body(),
        source: Some(flow.remote.ip()),
    }
}
