//! The registrar: where each user can be reached (RFC 3261 §10, Path RFC 3327, Outbound RFC 5626,
//! GRUU RFC 5627, Service-Route RFC 3608), and the digest check of users' requests.
//!
//! Sans-IO and owned by one shard: [`Registrar::register`] takes a parsed REGISTER and returns the
//! status and headers of its answer; [`Bindings::poll`] yields what to replicate and whom to ping.
//! The caller handles transactions, sockets and the configuration file.

mod aor;
mod auth;
mod binding;
mod ephemeral;
mod feature_codes;
mod flows;
mod gruu;
mod ims;
mod index;
mod learn;
mod nat;
mod phone;
mod policy;
mod push;
mod refusal;
mod register;
mod remote;
mod revocation;
mod settings;
mod speed_dials;
mod table;
mod tenants;
mod upstream;
mod view;

pub use aor::{DomainAliases, aor_of};
pub use auth::web::{WebLogin, WebRefusal};
pub use auth::{APPEARANCES_MAX, Access, Guard, Replays, User, Users, further_domains};
pub use binding::{
    AorRecord, AorState, BindingRecord, Gone, LocatedContact, Reach, ReplicatedBinding, contact_key,
};
pub use ephemeral::Ephemeral;
pub use feature_codes::{AgentCode, AgentSwitch, FeatureCodes, PickupCode, SettingsChange};
pub use flows::{FlowKey, Flows};
pub use gruu::{Device, GruuKey, Invalid};
pub use ims::{ImsCaller, ImsHop, ImsPhone, ImsRegistration};
pub use nat::{add_rport, is_natted, lacks_rport};
pub use phone::{Arrival, Phone};
pub use policy::{AuthPolicy, Keepalive, KeepaliveKind, Overflow, RegistrarPolicy};
pub use push::without_push_params;
pub use push::{PushPolicy, PushTarget};
pub use register::RegistrarReply;
pub use remote::{AskUser, DirectoryReply, RemotePolicy};
pub use revocation::{PasswordId, Revocation};
pub use settings::{ChangedSettings, SettingsFull, Unreached, UserSettings};
pub use speed_dials::SpeedDials;
pub use table::user_agent;
pub use table::{Bindings, Change, Changed, Due, Full, PhoneMove, Ping, RegisterSource, Stats};
pub(crate) use tenants::PUBLIC_DIGITS_MIN;
pub use tenants::{AmbiguousUser, KnownUsers, NotReachable, dialled_name, is_public_number};
pub use upstream::expiry_of;
pub use upstream::{CheckedRegister, PhoneContact, Upstream, UpstreamMode, UpstreamPolicy};
pub use view::{Contact, Registration};

use std::sync::Arc;
use std::time::Instant;

use auth::Moment;
use remote::Remote;

use crate::net::{ConnId, Flow};
use crate::sip::{HeaderName, Message, Method, UriRef};

/// The registrar of one shard.
pub struct Registrar {
    policy: Arc<RegistrarPolicy>,
    users: Arc<Users>,
    guard: Option<Guard>,
    /// Answers of the user directory (SQL or RADIUS); `None` if none is configured.
    remote: Option<Remote>,
    replays: Arc<Replays>,
    bindings: Bindings,
    /// Names and addresses of this node that phones may use in place of a domain.
    hosts: Vec<Box<str>>,
    flows: Option<Arc<Flows>>,
}

/// The wait of a phone whose tenant is moving to another cell of the fleet.
const MOVING_RETRY_AFTER_S: u32 = 15;

/// Whether the sender of a REGISTER registers its own address (RFC 3261 §10.2).
fn is_first_party(register: &Message) -> bool {
    matches!((register.from(), register.to()), (Ok(from), Ok(to)) if from.uri_str == to.uri_str)
}

impl Registrar {
    /// A registrar without bindings. `unix_ms` is the wall clock at `now`; all shards share
    /// `replays`.
    pub fn new(
        policy: Arc<RegistrarPolicy>,
        users: Arc<Users>,
        replays: Arc<Replays>,
        now: Instant,
        unix_ms: u64,
    ) -> Self {
        let bindings = Bindings::new(now, unix_ms, policy.bindings_max);
        let guard = None;
        let remote = None;
        let hosts = Vec::new();
        let mut new =
            Registrar { policy, users, guard, remote, replays, bindings, hosts, flows: None };
        new.take_policy();
        new
    }

    /// The wall clock has stepped: `correct` changes each Unix time that the registrar keeps.
    pub fn step_clock(&mut self, correct: impl Fn(&mut u64)) {
        self.bindings.step_clock(correct);
    }

    /// Sets the names and addresses by which phones reach this node.
    pub fn set_hosts(&mut self, hosts: Vec<Box<str>>) {
        if self.hosts != hosts {
            self.hosts = hosts;
            self.take_policy();
        }
    }

    /// Sets the node's table of flows, which shows the tenant of a registered phone.
    pub fn set_flows(&mut self, flows: Arc<Flows>) {
        if let Some(guard) = &mut self.guard {
            guard.flows = Some(flows.clone());
        }
        self.flows = Some(flows);
    }

    /// Applies a new configuration; bindings stay.
    pub fn configure(&mut self, policy: Arc<RegistrarPolicy>, users: Arc<Users>) {
        self.policy = policy;
        self.users = users;
        self.take_policy();
    }

    fn take_policy(&mut self) {
        let users = &self.users;
        let replays = &self.replays;
        let aliases = &self.policy.domain_aliases;
        let hosts = self.policy.domains.iter().chain(aliases.hosts()).chain(&self.hosts);
        let tenants = self.policy.tenants();
        let guard = |auth| {
            let hosts = hosts.cloned().collect();
            let mut guard =
                Guard::new(auth, users.clone(), replays.clone(), hosts, tenants, aliases.clone());
            guard.flows.clone_from(&self.flows);
            guard
        };
        self.guard = self.policy.auth.as_ref().map(guard);
        // Remembered users stay unless the user directory is configured differently.
        let remote = self.policy.auth.as_ref().and_then(|auth| auth.remote);
        if self.remote.as_ref().map(|r| r.policy) != remote {
            self.remote = remote.map(Remote::new);
        }
        if let Some(remote) = &mut self.remote {
            remote.tenants = self.policy.tenants;
        }
        self.bindings.max = self.policy.bindings_max;
        self.bindings.set_keepalive(self.policy.keepalive);
        self.bindings.store_ahead = self.policy.store_ahead;
        self.bindings.replicated = self.policy.replicated;
    }

    pub fn policy(&self) -> &RegistrarPolicy {
        &self.policy
    }

    /// The table of bindings, for lookups, results of keepalives and snapshots.
    pub fn bindings(&mut self) -> &mut Bindings {
        &mut self.bindings
    }

    /// Authenticates and carries out a REGISTER, and returns its answer. `now_s` is Unix time,
    /// `salt` a fresh random number.
    pub fn register(
        &mut self,
        now: Instant,
        now_s: u64,
        salt: u64,
        flow: &Flow,
        message: &Message,
    ) -> RegistrarReply {
        match self.authenticate(now, now_s, salt, flow, message, || false) {
            Ok(access) => self.carry_out(now, salt, flow, message, &access),
            Err(answer) => answer,
        }
    }

    /// The first half of [`Registrar::register`]: authenticates the sender. `again` says whether
    /// the same message arrived before and has not been carried out yet.
    ///
    /// # Errors
    /// The answer to send.
    pub fn authenticate(
        &self,
        now: Instant,
        now_s: u64,
        salt: u64,
        flow: &Flow,
        message: &Message,
        again: impl Fn() -> bool,
    ) -> Result<Access, RegistrarReply> {
        let table = &self.bindings;
        let policy = &*self.policy;
        let repeat = || again() || register::is_repeat(table, policy, now, flow, message);
        let access = self.access(flow, message, Moment { now, now_s, salt }, repeat, false)?;
        let Err(refusal) = self.check_cell(&access, message) else { return Ok(access) };
        // The user's tenant is moving, and a binding here would be lost. Many phones give up after a 403, and after
        // a 503 they would send no emergency call either (RFC 3261 §21.5.4).
        if is_first_party(message) && self.is_sent_by_domain(flow, &access, message) {
            let headers = vec![(HeaderName::RetryAfter, MOVING_RETRY_AFTER_S.to_string())];
            return Err(RegistrarReply { headers, ..RegistrarReply::new(500, "Tenant Is Moving") });
        }
        Err(refusal)
    }

    /// The second half of [`Registrar::register`]: carries out the request of an authenticated
    /// sender.
    pub fn carry_out(
        &mut self,
        now: Instant,
        salt: u64,
        flow: &Flow,
        message: &Message,
        access: &Access,
    ) -> RegistrarReply {
        let table = &mut self.bindings;
        let policy = &*self.policy;
        let users = &*self.users;
        register::register(table, policy, users, now, salt, flow, message, access, None)
    }

    /// The user part of To if its address of record belongs to no user.
    pub fn unknown<'a>(&self, message: &'a Message) -> Option<&'a str> {
        let to = message.to().ok()?.uri().ok()?;
        let aor = self.policy.domain_aliases.aor_of(&to)?;
        let user = to.user()?;
        // With a user directory or time-limited credentials, the registrar cannot tell whether a user
        // exists.
        let ephemeral = self.policy.auth.as_ref().is_some_and(|auth| auth.ephemeral.is_some());
        let all = self.remote.is_none() && !ephemeral && !self.users.is_empty();
        (all && !self.users.knows(&aor)).then_some(user)
    }

    /// Authenticates the sender of a request outside dialogs, for every method except REGISTER.
    /// From must be an address of the authenticated user (403) or anonymous, unless the user may call in
    /// the name of others, or `foreign` lets all users do so. An emergency call may also come from
    /// a locked user, or from a user of another cell.
    ///
    /// # Errors
    /// The answer to send.
    pub fn authenticate_sender(
        &self,
        flow: &Flow,
        message: &Message,
        now: Instant,
        (now_s, salt): (u64, u64),
        foreign: bool,
        is_emergency: bool,
    ) -> Result<Access, RegistrarReply> {
        let at = Moment { now, now_s, salt };
        let access = self.access(flow, message, at, || false, is_emergency)?;
        // The front sends an emergency call to another cell if the user's own is down.
        if let Err(refusal) = self.check_cell(&access, message)
            && !self.is_sent_by_domain(flow, &access, message)
            && !is_emergency
        {
            return Err(refusal);
        }
        if access != Access::Anyone {
            let from = message.from().ok().and_then(|f| f.uri().ok());
            let aor = from.and_then(|from| self.policy.domain_aliases.aor_of(&from));
            let in_tenant = from
                .and_then(|from| self.in_own_tenant(&access, &from.user_decoded(), from.host()));
            let aor = in_tenant.or(aor).unwrap_or_default();
            let anonymous = from.is_some_and(|f| f.host().eq_ignore_ascii_case(ANONYMOUS));
            if !anonymous && !access.may_claim(&self.users, &aor, foreign) {
                return Err(RegistrarReply::new(403, "From Is Not Yours"));
            }
        }
        Ok(access)
    }

    /// Whether the request is challenged and `aor` belongs to a configured user, so that the sender
    /// can prove by its password that the address is its own.
    pub fn can_prove(&self, message: &Message, aor: &str) -> bool {
        let asks = self.guard.as_ref().is_some_and(|guard| !guard.is_open(message));
        asks && self.users.has(aor)
    }

    /// The user to look up in the user directory before a request can be authenticated.
    pub fn missing_user(
        &self,
        flow: &Flow,
        message: &Message,
        now: Instant,
        now_s: u64,
    ) -> Option<AskUser> {
        let guard = self.guard.as_ref()?;
        let remote = self.remote.as_ref()?;
        let ask = guard.missing_user(message, flow, remote, Moment { now, now_s, salt: 0 })?;
        // A core registrar challenges its users itself.
        let domain = ask.aor.rsplit('@').next().unwrap_or_default();
        let theirs = ask.nonce.is_empty() && self.policy.upstream_of(domain).is_some();
        (!theirs).then_some(ask)
    }

    /// The policy for the user directory; `None` if none is configured.
    pub fn remote(&self) -> Option<RemotePolicy> {
        self.remote.as_ref().map(|r| r.policy)
    }

    /// Takes the answer of the user directory. The caller then authenticates the waiting request
    /// again and calls [`Registrar::forget_verdict`].
    pub fn learned(&mut self, now: Instant, ask: &AskUser, found: &DirectoryReply) {
        if let Some(remote) = &mut self.remote {
            remote.learn(&self.policy, &self.users, now, ask, found);
        }
    }

    /// Forgets a verdict on credentials once the request that they came with has been handled.
    pub fn forget_verdict(&mut self) {
        if let Some(remote) = &mut self.remote {
            remote.forget_verdict();
        }
    }

    fn access(
        &self,
        flow: &Flow,
        message: &Message,
        at: Moment,
        repeat: impl Fn() -> bool,
        passes_lock: bool,
    ) -> Result<Access, RegistrarReply> {
        match &self.guard {
            Some(guard) => {
                guard.check(message, flow, self.remote.as_ref(), at, repeat, passes_lock)
            }
            None => Ok(Access::Anyone),
        }
    }

    /// Whether the front has chosen this cell by the user's own domain, which it finds in From. The front's
    /// version of the configuration then has the tenant here: it is moving to another cell.
    fn is_sent_by_domain(&self, flow: &Flow, access: &Access, message: &Message) -> bool {
        let Some(from) = message.from().ok().and_then(|from| from.uri().ok()) else { return false };
        let named = self.policy.domain_aliases.domain(from.host());
        let is_own =
            access.domain(&self.users).is_none_or(|domain| domain.eq_ignore_ascii_case(named));
        flow.transport.is_fronted() && is_own
    }

    /// Refuses a user of another cell of the fleet. The limits, settings and phones of a user are in its cell alone.
    fn check_cell(&self, access: &Access, message: &Message) -> Result<(), RegistrarReply> {
        if !self.policy.of_other_cells.is_empty() {
            let named =
                self.policy.domain_aliases.resolve(remote::aor(message).unwrap_or_default());
            let domain = access.domain(&self.users).or(named.rsplit('@').next());
            if domain.is_some_and(|domain| self.policy.of_other_cells.contains(domain)) {
                return Err(RegistrarReply::new(403, "Name Your Domain"));
            }
        }
        Ok(())
    }

    /// The address of record and device that a request calls. `user` is the user part after number
    /// translation, `uri` the Request-URI. A GRUU selects one device (RFC 5627 §5.1).
    ///
    /// # Errors
    /// [`Invalid`] for a temporary GRUU that the SBC did not make.
    pub fn named(&self, user: &str, uri: &UriRef<'_>) -> Result<(String, Device), Invalid> {
        self.named_at(user, self.served(user, uri.host()), uri)
    }

    /// Like [`Registrar::named`], with `host` in place of the host of the URI.
    fn named_at(
        &self,
        user: &str,
        host: &str,
        uri: &UriRef<'_>,
    ) -> Result<(String, Device), Invalid> {
        if let Some(opened) = self.policy.gruu_key.open(user) {
            return opened.map(|(aor, fingerprint)| (aor, Device::Temporary(fingerprint)));
        }
        if let Some(behind) = self.behind(uri) {
            return Ok(behind);
        }
        let device = match uri.params().get("gr") {
            None | Some("") => Device::Any,
            Some(instance) => Device::Instance(instance.to_owned()),
        };
        Ok((register::called(&self.users, user, host), device))
    }

    /// The contacts of the user that a Request-URI names, best first; empty if the user is offline
    /// (480) or unknown.
    pub fn locate(&self, now: Instant, uri: &UriRef<'_>, method: &Method) -> Vec<LocatedContact> {
        match self.named(&uri.user_decoded(), uri) {
            Ok((aor, device)) => self.locate_aor(now, &aor, method, &device),
            Err(Invalid) => Vec::new(),
        }
    }

    /// The contacts of the user `user@host`, best first. Routing passes the parts after number
    /// translation.
    #[cfg(test)]
    pub(crate) fn locate_user(
        &self,
        now: Instant,
        user: &str,
        host: &str,
        method: &Method,
    ) -> Vec<LocatedContact> {
        let aor = register::called(&self.users, user, host);
        self.bindings.lookup(now, &aor, register::method_bit(method), &Device::Any)
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.bindings.deadline()
    }

    /// The address of record for a user part and a host, with aliases resolved. A host that is not
    /// served is replaced by the first domain or, if the domains are tenants, by the domain that
    /// has this number.
    pub fn aor(&self, user: &str, host: &str) -> String {
        register::called(&self.users, user, self.served(user, host))
    }

    fn served<'a>(&'a self, user: &str, host: &'a str) -> &'a str {
        KnownUsers { policy: &self.policy, users: &self.users }.served(user, host)
    }

    /// Whether a called number of a domain is in the block of a PBX.
    pub fn is_in_block(&self, number: &str, domain: &str) -> bool {
        self.users.block(&aor::join(number, domain)).is_some()
    }

    /// The contacts of an address of record that accept `method` and match `device`, best first.
    pub fn locate_aor(
        &self,
        now: Instant,
        aor: &str,
        method: &Method,
        device: &Device,
    ) -> Vec<LocatedContact> {
        self.bindings.lookup(now, aor, register::method_bit(method), device)
    }

    pub fn conn_closed(&mut self, now: Instant, conn: ConnId) {
        self.bindings.conn_closed(now, conn);
    }
}

/// Host in the From of an anonymous caller (RFC 3323 §4.1.1.3).
pub const ANONYMOUS: &str = "anonymous.invalid";

#[cfg(test)]
mod tests;
