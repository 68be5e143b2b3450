//! Finds the trunk that a call comes from and the trunks that it can go to: trunks, groups, routes,
//! admission, health.
//!
//! [`Table`] is the compiled configuration: immutable, built once per reload, shared by all shards.
//! State that changes at run time (calls, rates, health, addresses of peers, enabled) is shared by
//! reference, and a new table takes it over from the old one by trunk name. [`Routing`] is one shard's view of the table, with
//! its own random generator. The caller handles files, sockets, probes and SIP
//! messages: it passes user parts and hosts, and writes the results into messages.

mod addresses;
mod admission;
mod audio;
mod bandwidth;
mod callers;
mod core_registrar;
mod destination;
mod dialect;
mod emergency;
mod explain;
mod forwardings;
mod group;
mod headers;
mod health;
mod list;
#[cfg(test)]
mod list_tests;
mod number;
mod number_set;
mod policy;
mod prefix;
mod quality;
mod rates;
mod recording;
mod redirect;
mod registration;
mod removed;
mod request;
mod route;
mod rows;
mod schedule;
mod screening;
mod share;
mod source;
mod starts;
mod table;
mod telephone;
mod terms;
mod trie;
mod trunk;
mod users;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use rand::SeedableRng;
use rand::rngs::StdRng;
pub use sbc_cdr_words::RejectCause;
use smallvec::SmallVec;

use crate::affinity::Affinity;
use crate::grounds::{Grounds, Unusable};
use crate::net::{Flow, NextHop, ResolveQuery, Target, Transport};
use crate::registrar::{ImsHop, KnownUsers};
use crate::servers::{Precedence, Servers};
use crate::sip::Method;
use crate::user_id::UserId;

pub use admission::Gate;
use admission::Pass;
pub use admission::{CallLimits, Permit};
pub use audio::{Announcements, AudioPolicy, DtmfMode, FaxMode};
pub use bandwidth::{Bandwidth, BandwidthUse};
pub use callers::{CallerLimit, CallerStatus, CallsBy};
pub use core_registrar::{CoreRegistrar, ImsPolicy};
pub use destination::Destination;
pub use dialect::{CallerHeader, Dialect, DialledHeader, OwnUser, is_dialable};
pub use emergency::{has_esnet, is_emergency};
pub use explain::Explanation;
pub use forwardings::Forwarding;
pub use group::{GroupConfig, Member, Strategy};
pub use headers::{HeaderRule, is_personal};
pub use health::{Health, HealthChange, PeerHealth, PeerProblem, ProbePolicy};
pub use list::{ListError, Listed, TargetList};
pub use number::{Field, Numbers, Translation, is_emergency_service};
pub use number::{apply as translate_number, is_service};
pub use number_set::{NumberList, NumberSet, NumberSetBuilder};
pub use policy::{
    CodecPolicy, Compression, Credential, DirectMedia, Diversions, EarlyMedia, FailoverPolicy,
    HeaderPolicy, Hold, MediaSecurity, PostDialLimit, PreconditionMode, Redirects,
    SessionTimerMode, SessionTimerPolicy, Transfers, VectorPolicy, is_listed,
};
pub use prefix::{
    ANY_PREFIX, MAX_PREFIX_LEN, PrefixEntry, PrefixError, PrefixErrorReason, PrefixTable,
    PrefixTarget,
};
pub use rates::{Deck, Price, Rate, RateError, RateTable};
pub use recording::{RECORDERS_MAX, RecordMode, RecordPolicy, RecorderConfig, RecordingConfig};
pub use redirect::{Redirect, RedirectExtra, RedirectWith, Redirecting};
pub use registration::{
    Account, RegisterConfig, Registration, RegistrationState, RegistrationStatus,
};
pub use request::{Unroutable, called};
pub use route::{ProxyOptions, RouteConfig, RouteMatch, RouteTarget, UserMatch};
pub use rows::{Assignment, BlockedCallers, NumberTable, ROWS_MAX, Rows, TableFull};
pub use schedule::Schedule;
pub use screening::{
    LookupAnswer, NETWORK_BLOCKED, PresentedNumber, ScreenAction, ScreenConditions, ScreenRule,
    ScreenedCall, Screening,
};
pub use share::{Capacity, Demand, LimitKey};
pub use share::{CapacityRequest, Claimed, Claims, FullLimit};
pub use table::{
    AdmissionConfig, BuildError, BuildErrorKind, Item, RouteDecision, RoutingConfig, Table,
    UnknownSource,
};
pub use telephone::{Number, NumberError, NumberPattern};
pub use terms::RowTerms;
pub use trunk::{Peer, Source, Trunk, TrunkConfig, TrunkId, TrunkStatus};

/// The parts of a new request that routing uses. User parts are as in the URI but without the
/// password; a service URN is passed whole. Hosts have no port. Routes and translations see the
/// user parts after [`bare_user`](crate::sip::bare_user).
#[derive(Clone, Copy, Debug, Default)]
pub struct RouteQuery<'a> {
    /// `None` for a call.
    pub method: Option<&'a Method>,
    /// The event package of a SUBSCRIBE, NOTIFY or PUBLISH, without parameters.
    pub event: Option<&'a str>,
    pub call_id: &'a str,
    pub ruri_user: &'a str,
    pub ruri_host: &'a str,
    pub from_user: &'a str,
    pub from_host: &'a str,
    pub to_user: &'a str,
    /// User part of the first P-Asserted-Identity, if any (RFC 3325).
    pub pai_user: Option<&'a str>,
    /// The routing number of the called number, if that is ported.
    pub routing_number: Option<&'a str>,
    /// User parts whose URI declares them as telephone numbers.
    pub phones: Phones,
    /// User parts that are still in the form of the source, so that its `translate-in` applies.
    pub foreign: &'a [Field],
    /// The message declares an emergency (Resource-Priority `esnet`, RFC 4412 and RFC 7135; or
    /// `urn:service:sos`). Routing recognises configured emergency numbers by itself.
    pub emergency: bool,
    /// A proxy routes a CANCEL or an ACK like its INVITE, whose transaction it lacks (RFC 3261 §16.10). The call
    /// may ring where no new one would go.
    pub follows_invite: bool,
    /// A front gets it inside a dialog from a trunk that ignores Record-Route. Any cell may have the dialog.
    pub seeks_dialog: bool,
    /// In a cell: the front has sent the request here for a user of this tenant.
    pub fronts_tenant: Option<&'a str>,
    /// The time of the request, for prices and for routes with hours.
    pub unix_s: u64,
    /// The user's caller ID, which is shown to targets other than phones.
    pub caller_id: Option<&'a str>,
    /// The number that targets other than phones see in P-Asserted-Identity, if another user than
    /// the caller pays for the call.
    pub asserted_id: Option<&'a str>,
    /// The caller withholds its number: a number that we present for it stays out of From.
    pub withheld: bool,
    /// From has the number that the caller withholds.
    pub has_withheld_from: bool,
    /// The registered user that causes the request: it sends, forwards or transfers it.
    pub user: Option<&'a UserId>,
    /// The party that From names, if there is a `user`.
    pub from_names: FromNames,
    /// The tenant that the request stays in.
    pub tenant: Option<&'a str>,
    /// The request is for the domain of another tenant: only routes for that domain can reach it.
    pub leaves_tenant: bool,
    /// The users of the registrar, if there is one.
    pub known_users: Option<KnownUsers<'a>>,
    /// The tenant whose call a trunk transfers, and whose users it therefore names.
    pub scope: Option<&'a str>,
    pub redirecting: Redirecting,
    /// The request is for the proxy itself or has no SIP URI, so no route can relay it by that URI.
    pub is_local: bool,
    /// Limits that the call has found full although this node's own calls do not fill them.
    pub full: &'a [FullLimit],
}

/// The caller's side of a call, as far as limits are concerned.
#[derive(Clone, Copy, Debug, Default)]
pub struct Caller<'a> {
    /// The trunk that the call comes from, unless that counts the call already.
    pub trunk: Option<&'a Trunk>,
    /// Address of record, if the caller is a registered user.
    pub user: Option<&'a str>,
    /// The called number.
    pub number: &'a str,
    /// `user` is a ring group, a queue or a slot. A limit for each user covers it only by its name.
    pub is_service: bool,
    /// The call takes the place of one that counts for `user`, so that user's limit does not refuse it.
    pub is_successor: bool,
    pub counted_in: CountedIn,
}

/// The kinds of limits in which a call counts for its user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CountedIn {
    #[default]
    Any,
    /// Only a limit for the user's whole domain.
    Domain,
    /// Only a limit for each user.
    User,
}

/// The party in the From of a request that a registered user causes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FromNames {
    /// A name that the user has chosen, and may use.
    #[default]
    Sender,
    /// From is anonymous. Conditions on From also hold for the user's own name.
    Nobody,
    /// The caller of a call that the user forwards or transfers. Conditions on From see the user instead.
    Other,
}

impl<'a> RouteQuery<'a> {
    fn is_call(&self) -> bool {
        self.method.is_none_or(|method| *method == Method::Invite)
    }

    /// The [`Plan::tenant`] of a request that the routes have let pass.
    fn target_tenant(&self) -> Option<Box<str>> {
        if self.leaves_tenant { Some(self.ruri_host.into()) } else { self.tenant.map(Into::into) }
    }

    /// The domain that `tenant` of a route matches: the domain of the user, or the tenant of a bot.
    fn sender_domain(&self) -> &str {
        self.user.map(UserId::domain).or(self.tenant).unwrap_or("")
    }

    /// The query with a P-Asserted-Identity that we assert ourselves, if there is one.
    pub fn asserting(self, user: Option<&'a str>) -> RouteQuery<'a> {
        match user {
            Some(user) => {
                let phones = Phones { pai: false, ..self.phones };
                RouteQuery { pai_user: Some(user), phones, ..self }
            }
            None => self,
        }
    }
}

/// User parts whose URI declares them as telephone numbers: a tel URI, or `user=phone`. Separators
/// in such numbers are ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Phones {
    pub ruri: bool,
    pub from: bool,
    pub to: bool,
    pub pai: bool,
}

/// The destinations of a call, best first. Only [`Plan::default`] has none, and a plan whose
/// fallback or whose own URI stands in for them.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// Name of the route that matched.
    pub route: Arc<str>,
    /// Hops to try in turn; each is one peer of one trunk.
    pub targets: SmallVec<Hop, 1>,
    /// The trunks of the route that are missing in `targets` because of their state.
    pub skipped: Vec<(Arc<str>, Unusable)>,
    /// The number that is called when all targets have failed.
    pub fallback: Option<Box<Fallback>>,
    /// An emergency call, which no state of the SBC refuses.
    pub emergency: bool,
    /// The route names the request's event package in `events`.
    pub names_event: bool,
    /// The application that may choose other targets.
    pub control: Option<Arc<str>>,
    /// Set if the caller gets the targets in a 302, and calls them itself.
    pub redirect: Option<Redirect>,
    /// The options of the route, if the source belongs to a proxy.
    pub proxy: ProxyOptions,
    /// The tenant in which phones are looked up as targets: the sender's, unless a route matches
    /// the `domain` of another tenant. `None` for senders outside all tenants. On a front, the called tenant.
    pub tenant: Option<Box<str>>,
    /// On a front: the called tenant has moved lately, and the targets include its former cell.
    pub has_former_cell: bool,
    /// Counts the calls of the group, also if it has no limits.
    gate: Arc<Gate>,
    group_limits: CallLimits,
    /// These take the place of the two fields above for the trunks that came from other plans.
    joined_groups: Vec<(TrunkId, Arc<Gate>, CallLimits)>,
    /// `max-trunks` may have kept usable trunks out of the targets.
    is_capped: bool,
}

impl Plan {
    /// The called number after translation.
    pub fn called(&self) -> &str {
        match (self.targets.first(), &self.fallback) {
            (Some(hop), _) => &hop.numbers.ruri,
            (None, Some(fallback)) => &fallback.called,
            (None, None) => {
                let own = self.redirect.as_ref().and_then(|redirect| redirect.own_uri.as_deref());
                own.map_or("", |numbers| numbers.ruri.as_str())
            }
        }
    }

    /// Lets the first target of another plan ring together with the first ones of this plan. All further
    /// targets are dropped.
    pub fn ring_with(&mut self, other: Plan) {
        let together = self.targets.iter().skip(1).take_while(|hop| hop.together).count();
        self.targets.truncate(1 + together);
        let Some(hop) = other.targets.into_iter().next() else { return };
        self.joined_groups.push((hop.trunk.id, other.gate, other.group_limits));
        self.targets.push(Hop { together: !self.targets.is_empty(), ..hop });
    }

    /// The gate and the limits of the group in which a target counts.
    fn group_of(&self, hop: &Hop) -> (&Arc<Gate>, &CallLimits) {
        let joined = self.joined_groups.iter().find(|(trunk, ..)| *trunk == hop.trunk.id);
        joined.map_or((&self.gate, &self.group_limits), |(_, gate, limits)| (gate, limits))
    }
}

/// The fallback of a number in the table of numbers.
#[derive(Clone, Debug)]
pub struct Fallback {
    pub number: Number,
    /// The trunk that has the called number, or the first of its group. Its routes apply to the
    /// fallback, as if it forwarded the call.
    pub by: Arc<Trunk>,
    /// The called number.
    pub called: String,
    /// The reason why the plan has no target, if it has none.
    pub unusable: Option<Reject>,
}

/// One destination: a peer of a trunk.
#[derive(Clone, Debug)]
pub struct Hop {
    pub trunk: Arc<Trunk>,
    /// Index into the trunk's peers.
    pub peer: usize,
    /// User parts for the outgoing request, translated for this trunk.
    pub numbers: Numbers,
    /// The user parts before `translate-out`. Set only for trunks that want a STIR/SHAKEN
    /// signature, for trunks of phones, and for a 302 with a signature.
    pub plain: Option<Box<Numbers>>,
    /// Settings of the script or an application for this target.
    pub chosen: Option<Arc<Destination>>,
    /// It rings together with the target before it.
    pub together: bool,
    /// Orders the addresses of the peer's name, if the group has a hashing order or the trunk is a proxy's.
    pub affinity: Option<Affinity>,
    /// Set if the target gets the identities under which an IMS core has registered the caller.
    pub ims: Option<ImsHop>,
    /// The called user, if the Request-URI of the call no longer names it: the target has joined another plan.
    pub callee: Option<crate::user_id::UserId>,
}

impl Hop {
    pub fn peer(&self) -> &Peer {
        &self.trunk.config.peers[self.peer]
    }

    /// The query for the peer's addresses, in their order for this request.
    pub fn resolve_query(&self) -> ResolveQuery {
        let query = self.peer().resolve_query(self.trunk.config.interface);
        ResolveQuery { affinity: self.affinity, ..query }
    }

    /// The peer as a destination. With `sips` it is unusable if it is configured without TLS.
    pub fn next_hop(&self, sips: bool) -> NextHop {
        let peer = self.peer();
        if sips && peer.transport.is_some_and(|t| !t.is_secure()) {
            return NextHop::Unusable;
        }
        let Some(ip) = self.ip() else {
            return NextHop::Name(ResolveQuery { sips, ..self.resolve_query() });
        };
        let default = if sips { Transport::Tls } else { Transport::Udp };
        let transport = peer.transport.unwrap_or(default);
        let port = peer.port.unwrap_or(transport.default_port());
        NextHop::Address(Target::new(transport, (ip, port).into()))
    }

    /// The health of the peer; `None` if the request goes to a Service-Route instead.
    pub fn health(&self) -> Option<&Health> {
        if self.ims.as_ref().is_some_and(|ims| ims.has_route) {
            return None;
        }
        self.trunk.peer_health(self.peer)
    }

    /// A copy of this hop that uses another trunk of phones.
    pub fn by_trunk(&self, trunk: &Arc<Trunk>) -> Hop {
        let plain = self.plain.as_deref().unwrap_or(&self.numbers).clone();
        let mut numbers = plain.clone();
        numbers.translate(&trunk.config.translate_out);
        let plain = trunk.config.keeps_plain_numbers().then(|| Box::new(plain));
        let chosen = self.chosen.clone();
        Hop {
            trunk: trunk.clone(),
            peer: 0,
            numbers,
            plain,
            chosen,
            together: false,
            affinity: None,
            ims: None,
            callee: self.callee.clone(),
        }
    }

    /// Presents the caller's caller ID, although the target is a phone.
    pub fn show_caller_id(&mut self) {
        let Some(plain) = &mut self.plain else { return self.numbers.show_caller_id() };
        plain.show_caller_id();
        self.numbers = (**plain).clone();
        self.numbers.translate(&self.trunk.config.translate_out);
    }

    /// The target is a phone of another tenant. It is called by its own number, whichever was dialled.
    pub fn set_apart(&mut self) {
        for numbers in std::iter::once(&mut self.numbers).chain(self.plain.as_deref_mut()) {
            numbers.is_apart = true;
            numbers.to.clone_from(&numbers.ruri);
        }
    }

    /// Makes From anonymous, and asserts nobody.
    pub fn hide_caller(&mut self) {
        for numbers in std::iter::once(&mut self.numbers).chain(self.plain.as_deref_mut()) {
            numbers.anonymous = true;
            numbers.pai = None;
        }
    }

    /// The peer's address if its host is a literal.
    pub fn ip(&self) -> Option<IpAddr> {
        self.trunk.literals.get(self.peer).copied().flatten()
    }
}

/// The answer to a call that routing refuses.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{status} {reason}")]
pub struct Reject {
    /// SIP status code.
    pub status: u16,
    /// Reason phrase, which never names a trunk or an address.
    pub reason: &'static str,
    /// Seconds for Retry-After.
    pub retry_after_s: Option<u32>,
    /// Send no answer at all.
    pub silent: bool,
    pub cause: RejectCause,
    /// The trunks, route or limit concerned, for operators; may be empty.
    pub about: Box<Grounds>,
}

/// One shard's view of the routing table.
pub struct Routing {
    table: Arc<Table>,
    rng: StdRng,
}

impl Routing {
    pub fn new(table: Arc<Table>, seed: u64) -> Routing {
        Routing { table, rng: StdRng::seed_from_u64(seed) }
    }

    /// Switches to a new table. Calls in progress keep their permits and trunk policies. Counters
    /// and health were handed over by trunk name when the table was built.
    pub fn reload(&mut self, table: Arc<Table>) {
        table.forget_peers_that_are_gone();
        self.table = table;
    }

    pub fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// The trunk that a message on `flow` comes from: by the longest matching source network of the
    /// interface, then by addresses that names of peers resolved to. `None` for an unknown source.
    pub fn identify(&self, flow: &Flow) -> Option<&Arc<Trunk>> {
        self.table.trunk(self.table.identify(flow)?)
    }

    /// Whether an address belongs to the trunk: one of its sources, a literal peer, or an address
    /// that the name of a peer resolved to.
    pub fn is_address_of(&self, trunk: &Trunk, addr: IpAddr) -> bool {
        let addr = addr.to_canonical();
        let peer = trunk.config.peers.iter().any(|p| p.ip() == Some(addr));
        let source = trunk.config.sources.iter().any(|s| s.net.contains(addr));
        peer || source || self.table.resolved_source(trunk.config.interface, addr) == Some(trunk.id)
    }

    /// The answer to an unknown source, by configuration: 403 or silence.
    pub fn unknown_source(&self) -> Reject {
        self.table.unknown_source()
    }

    /// Shares the addresses that a peer resolved to with all shards. The addresses of a name are
    /// sources of the trunk, unless it has configured ones.
    pub fn learn(&self, now: Instant, trunk: &Trunk, peer: usize, targets: &[Target]) {
        self.table.learn(now, trunk, peer, targets);
    }

    /// The state of the servers that requests go to, shared by all shards.
    pub fn servers(&self) -> &Arc<Servers> {
        self.table.servers()
    }

    /// Puts the addresses that a target of a call resolved to into the order in which they are
    /// tried. See [`Servers::arrange`].
    pub fn arrange(
        &self,
        now: Instant,
        hop: &Hop,
        precedence: Precedence,
        targets: &mut Vec<Target>,
    ) {
        // The contacts of phones are not servers.
        if hop.trunk.config.users {
            return;
        }
        let interface = hop.trunk.config.interface;
        let account = hop.trunk.account(&hop.numbers.from);
        let registered = account.map(|account| account.server);
        self.servers().arrange(now, interface, registered, precedence, targets);
    }

    /// Finds the hops for a request from `source`.
    ///
    /// Applies the inbound translation, selects the first matching route, applies its strip and
    /// prefix, and then the outbound translation of each trunk. Trunks that are disabled are skipped. So are
    /// those that are full or down, except for an emergency call.
    pub fn route(
        &mut self,
        now: Instant,
        source: &Trunk,
        query: &RouteQuery<'_>,
    ) -> Result<Plan, Reject> {
        self.table.route(now, source, query, &mut self.rng)
    }

    /// Finds the hops for a request whose trunks or groups were chosen before.
    pub fn route_via(
        &mut self,
        now: Instant,
        source: &Trunk,
        query: &RouteQuery<'_>,
        destinations: &[Destination],
    ) -> Result<Plan, Reject> {
        self.table.route_via(now, source, query, destinations, &mut self.rng)
    }

    /// A plan for a call in set-up that this node takes over from another one. It begins with the
    /// trunk that is being tried (`current`); the other targets are those that `route` finds here,
    /// without the trunks in `tried`.
    pub fn route_on(
        &mut self,
        now: Instant,
        source: &Trunk,
        query: &RouteQuery<'_>,
        current: &Arc<Trunk>,
        tried: &[&str],
    ) -> Plan {
        self.table.route_on(now, source, query, current, tried, &mut self.rng)
    }

    /// A plan for a call that a redirection sends to one peer of a trunk, with the called number in
    /// the form that the redirection has.
    pub fn route_to(
        &mut self,
        now: Instant,
        source: &Trunk,
        query: &RouteQuery<'_>,
        trunk: &Arc<Trunk>,
        peer: usize,
        number: String,
    ) -> Plan {
        let mut plan = self.route_on(now, source, query, trunk, &[]);
        plan.targets.truncate(1);
        plan.fallback = None;
        if let Some(hop) = plan.targets.first_mut() {
            hop.peer = peer;
            hop.numbers.ruri = number;
        }
        self.table.count_in_group_of(&mut plan, trunk);
        plan
    }

    /// Counts a call that another node admitted; never refuses.
    pub fn carry_on(&self, now: Instant, trunk: &Trunk) -> Option<Permit> {
        self.table.carry_on(now, trunk)
    }

    /// Claims capacity for a call in the limits that other nodes share: those of its caller, and
    /// those of the first target of its plan.
    pub fn claim_call(
        &self,
        now: Instant,
        caller: &Caller<'_>,
        plan: &Plan,
        claims: &mut Claims,
    ) -> Claimed {
        self.table.claim_call(now, caller, plan, claims)
    }

    /// Claims capacity in the limits of a call's own trunk. If there is a request, the call claims
    /// again when that is answered.
    pub fn claim_source(
        &self,
        now: Instant,
        source: &Trunk,
        claims: &mut Claims,
    ) -> Option<CapacityRequest> {
        self.table.claim_source(now, source, claims).err()?.into_request()
    }

    /// Like [`Routing::claim_source`], for a hop and its index in the plan.
    pub fn claim_hop(
        &self,
        now: Instant,
        plan: &Plan,
        hop: (usize, &Hop),
        claims: &mut Claims,
    ) -> Option<CapacityRequest> {
        self.table.claim_hop(now, plan, hop, claims).err()?.into_request()
    }

    /// Admits a call on its incoming side, by the limits of the trunk and of the node. The permit
    /// counts the call until it is dropped. In a cluster, a call without claims gets only what the
    /// node's share has left.
    pub fn admit(&self, now: Instant, source: &Trunk, emergency: bool) -> Result<Permit, Reject> {
        self.table.admit(source, &mut self.pass(now, emergency, &mut Claims::default()))
    }

    /// Like [`Routing::admit`], for a call that has claimed capacity.
    pub fn admit_source(
        &self,
        now: Instant,
        source: &Trunk,
        claims: &mut Claims,
    ) -> Result<Permit, Reject> {
        self.table.admit(source, &mut self.pass(now, false, claims))
    }

    /// Admits a call by the limits of its trunk, the node, its user and the called number.
    pub fn admit_call(
        &self,
        now: Instant,
        caller: &Caller<'_>,
        emergency: bool,
        claims: &mut Claims,
    ) -> Result<Permit, Reject> {
        let pass = &mut self.pass(now, emergency, claims);
        let mut permit = match caller.trunk {
            // The emergency calls of a disabled trunk are admitted too.
            Some(source) if emergency => self.table.admit_by_limits(source, pass)?,
            Some(source) => self.table.admit(source, pass)?,
            None => Permit::none(),
        };
        permit.join(self.table.admit_caller(caller, pass)?);
        Ok(permit)
    }

    /// Admits an attempt to call a hop, by the limits of its trunk and group. The caller holds the
    /// permit as long as the leg exists, and tries the next hop after an error.
    pub fn admit_hop(
        &self,
        now: Instant,
        plan: &Plan,
        hop: &Hop,
        claims: &mut Claims,
    ) -> Result<Permit, Reject> {
        self.table.admit_hop(plan, hop, &mut self.pass(now, plan.emergency, claims))
    }

    fn pass<'a>(&self, now: Instant, force: bool, claims: &'a mut Claims) -> Pass<'a> {
        Pass { now_ns: self.table.ns(now), force, claims }
    }
}

#[cfg(test)]
mod index_tests;
#[cfg(test)]
mod order_tests;
#[cfg(test)]
mod share_tests;
#[cfg(test)]
mod tests;
