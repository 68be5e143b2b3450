//! The guard: drops and refuses unwanted traffic before it costs anything.
//!
//! [`Guard::datagram`] decides before parsing, by bans, access lists and pike. [`Guard::request`]
//! decides after it, by access lists with methods, scanner patterns and rate limits. Both may ban a
//! source; each ban comes out as an event for the kernel's set and the cluster. Sans-IO; sockets,
//! kernel and SIP syntax never live here.
//!
//! A node has one guard, shared by its shards, so that everything is counted for the whole node.
//! State per source lies in stripes by a keyed hash of the source. Each has its own lock, held for
//! one look-up, so that shards rarely wait for each other.

mod access;
mod bans;
mod country;
mod counts;
mod dictionary;
mod explain;
mod fraud;
mod known_hosts;
mod logins;
mod nets;
mod overload;
mod pike;
mod rate;
mod rechallenge;
mod refusal_log;
mod scanner;
mod stripe;

use std::hash::{BuildHasher, Hash};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use explain::Guessed;
use hashbrown::{DefaultHashBuilder, HashMap};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use sbc_base::cidr::Cidr;
use serde::Deserialize;
use stripe::Stripe;

use crate::net::Flow;

pub use crate::zone::{NoZone, Zone};
pub use access::{Access, AccessList, AccessRule, CountryRule, Origin};
pub use bans::{Ban, BanError, BanEvent, BanReason, Bans};
pub use country::{Countries, Country, CountryFileError, NoCountry};
pub use counts::Counts;
pub use dictionary::{Dictionary, DictionaryConfig};
pub use explain::{DICTIONARY_AUTHOR, RefusingRule};
pub use fraud::{Finding, Fraud, FraudKind, FraudProfile, Severity, Threshold};
pub use overload::{Overload, OverloadConfig, Work};
pub use pike::{Hit, Pike, PikeConfig};
pub use rate::{Algorithm, Exceeded, OverLimit, RateFacts, RateKey, RateLimit, Rates};
pub use rechallenge::login_of;
pub use refusal_log::RefusalLog;
pub use refusal_log::{LatestRefusal, RefusalCount, Reporting};
pub use scanner::{Fingerprint, ScannerError, Scanners, built_in};

/// The traffic that pike counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PikeMode {
    Off,
    /// Only what parses as a request, from [`Guard::request`].
    Requests,
    /// Everything received, junk included, before parsing.
    #[default]
    All,
}

/// Everything that the guard is configured with.
#[derive(Clone, Debug)]
pub struct GuardConfig {
    pub pike_mode: PikeMode,
    pub pike: PikeConfig,
    /// Never counted by pike, never limited, never banned.
    pub trusted: Vec<Cidr>,
    /// By interface id; the default allows all.
    pub access: Vec<AccessList>,
    pub limits: Vec<RateLimit>,
    pub max_buckets: usize,
    pub max_bans: usize,
    /// The duration of an automatic ban; `None` drops without banning.
    pub ban_for: Option<Duration>,
    /// `None` does not look for scanners.
    pub scanners: Option<Arc<Scanners>>,
    pub dictionary: DictionaryConfig,
    /// Messages per second that pike does not count on the flow of a registered user.
    pub user_allowance: u16,
    pub fraud: Vec<FraudProfile>,
    /// Access lists of trunks, by name. They apply after those of the interface.
    pub trunk_access: HashMap<Arc<str>, AccessList>,
    /// The countries for access rules; without them every country is unknown.
    pub countries: Option<Arc<Countries>>,
    /// The time zone for the hours of the fraud profiles.
    pub zone: Zone,
    /// TLS handshakes begun per second, in all and by one source (IPv6: by its prefix). Bursts may
    /// hold five seconds' worth. 0 means no limit.
    pub handshakes_per_second: u32,
    pub handshakes_per_source: u32,
}

impl Default for GuardConfig {
    fn default() -> GuardConfig {
        GuardConfig {
            pike_mode: PikeMode::All,
            pike: PikeConfig::default(),
            trusted: Vec::new(),
            access: Vec::new(),
            limits: Vec::new(),
            max_buckets: 65_536,
            max_bans: 100_000,
            ban_for: Some(Duration::from_secs(300)),
            scanners: None,
            dictionary: DictionaryConfig::default(),
            user_allowance: 20,
            fraud: Vec::new(),
            trunk_access: HashMap::new(),
            countries: None,
            zone: Zone::default(),
            handshakes_per_second: 2_000,
            handshakes_per_source: 20,
        }
    }
}

/// The decision on a datagram or request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Pass,
    /// Nothing is answered.
    Drop(Reason),
    /// Answered with this status.
    Reject {
        status: u16,
        retry_after_s: Option<u32>,
        reason: Reason,
        rule: RefusingRule,
    },
}

/// The reason why traffic was dropped or refused; the label of the metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    Banned(BanReason),
    Access,
    Flood,
    Scanner,
    RateLimit,
    Overload,
    /// Too many TLS handshakes.
    Handshake,
}

/// The parts of a request that the guard looks at.
#[derive(Clone, Copy, Debug)]
pub struct RequestFacts<'a> {
    pub flow: &'a Flow,
    pub method: &'a str,
    /// The trunk that the source was identified as, and its name.
    pub trunk: Option<(u32, &'a str)>,
    /// The proxy's trunk for any address that the source is in. Only its access list applies.
    pub open_trunk: Option<&'a str>,
    /// Address of record in From, `user@host`.
    pub aor: &'a str,
    pub ruri_user: &'a str,
    pub fingerprint: Fingerprint<'a>,
    /// Inside a dialog, ACK or CANCEL: exempt from scanner patterns and rate limits.
    pub in_dialog: bool,
    /// An emergency call: exempt from rate limits, and on a registered flow from scanner patterns.
    pub emergency: bool,
    /// It has passed a partial ban, whose allowances take the place of pike.
    pub is_under_ban: bool,
}

/// Read for every packet and seldom changed.
#[derive(Debug)]
struct Front {
    config: GuardConfig,
    trusted: nets::Nets<()>,
    bans: Bans,
}

/// Called when [`Guard::poll`] has something new.
type Notify = Box<dyn Fn() + Send + Sync>;

/// See the module documentation.
pub struct Guard {
    front: RwLock<Front>,
    /// Number of bans in force. If it is 0, no look-up is needed.
    banned: AtomicUsize,
    stripes: Box<[Mutex<Stripe>]>,
    /// Length of the prefix by which IPv6 sources are counted. Its addresses share a stripe.
    ipv6_prefix: AtomicU8,
    hasher: DefaultHashBuilder,
    rates: RwLock<Rates>,
    handshakes: RwLock<Rates>,
    fraud: Mutex<Fraud>,
    counts: Counts,
    refusals: RefusalLog,
    notify: OnceLock<Notify>,
}

impl std::fmt::Debug for Guard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Guard").field("banned", &self.banned).finish_non_exhaustive()
    }
}

/// Stripes of a node. There are fewer if pike's table is small, so that each stripe
/// keeps a useful size.
const STRIPES: usize = 64;
const NODES_PER_STRIPE: usize = 256;
/// Maximum number of bans changed while the lock is held once.
const CHUNK: usize = 256;
/// Maximum number of watched pairs of profile and user.
const FRAUD_USERS: usize = 100_000;

impl Guard {
    pub fn new(config: GuardConfig, now: Instant) -> Guard {
        let count = (config.pike.max_nodes / NODES_PER_STRIPE).clamp(1, STRIPES);
        let stripe = |_| Mutex::new(Stripe::new(&config, count, now));
        let mut front = Front {
            config: GuardConfig::default(),
            trusted: nets::Nets::default(),
            bans: Bans::new(config.max_bans),
        };
        let stripes = (0..count).map(stripe).collect();
        let rates = Rates::new(config.limits.clone(), config.max_buckets, now);
        let handshakes = RwLock::new(handshakes(&config, now));
        let ipv6_prefix = AtomicU8::new(config.pike.ipv6_prefix);
        let fraud = Mutex::new(Fraud::new(config.fraud.clone(), FRAUD_USERS));
        front.configure(config);
        Guard {
            front: RwLock::new(front),
            banned: AtomicUsize::new(0),
            stripes,
            ipv6_prefix,
            hasher: DefaultHashBuilder::default(),
            rates: RwLock::new(rates),
            handshakes,
            fraud,
            counts: Counts::default(),
            refusals: RefusalLog::default(),
            notify: OnceLock::new(),
        }
    }

    /// Takes a new configuration. Bans stay, except those that the new trusted networks lift. The
    /// number of stripes stays too, so a new `max-nodes` holds only roughly.
    pub fn configure(&self, config: GuardConfig, now: Instant) {
        for stripe in &self.stripes {
            stripe.lock().configure(&config, self.stripes.len(), now);
        }
        {
            let old = self.front();
            if config.fraud != old.config.fraud {
                *self.fraud.lock() = Fraud::new(config.fraud.clone(), FRAUD_USERS);
            }
            if config.limits != old.config.limits || config.max_buckets != old.config.max_buckets {
                let rates = Rates::new(config.limits.clone(), config.max_buckets, now);
                rates.set_nodes(self.rates().nodes());
                *self.rates.write() = rates;
            }
            let of = |c: &GuardConfig| (c.handshakes_per_second, c.handshakes_per_source);
            if of(&config) != of(&old.config) {
                let rates = handshakes(&config, now);
                *self.handshakes.write() = rates;
            }
        }
        self.ipv6_prefix.store(config.pike.ipv6_prefix, Ordering::Relaxed);
        self.change(|front| front.configure(config));
    }

    /// Sets the function to call when [`Guard::poll`] has an event. Later calls are ignored.
    pub fn on_change(&self, notify: Notify) {
        // Only one task reads the ban events, so a second function is never needed.
        let _ = self.notify.set(notify);
    }

    /// Whether a refused request of `source` is reported, or only counted. `what` distinguishes the
    /// refusals of one source.
    pub fn reports_refused(&self, now: Instant, source: IpAddr, what: impl Hash) -> Reporting {
        self.refusals.reporting(now, source, what)
    }

    /// Takes back the count of a refusal that was given to [`Guard::reports_refused`].
    pub fn withdraw_refusal(&self, now: Instant, source: IpAddr, what: impl Hash) {
        self.refusals.withdraw(now, source, what);
    }

    /// Whether a user has registered over this flow.
    pub fn is_users(&self, now: Instant, flow: &Flow) -> bool {
        self.stripe(flow.remote.ip()).users.has(now, flow)
    }

    /// Whether a refused call from this address leaves a CDR. Ask only for calls that may come in
    /// floods, which must not fill the disk.
    pub fn records_refused(&self, now: Instant, source: IpAddr) -> bool {
        self.refusals.should_record(now, source)
    }

    /// The decision before parsing, for every datagram, every accepted connection and every
    /// message of a stream.
    pub fn datagram(&self, now: Instant, flow: &Flow) -> Verdict {
        self.datagram_unless(now, flow, || false)
    }

    /// As [`Guard::datagram`]. `known` says whether the flow belongs to a trunk, which
    /// is exempt from pike and automatic bans. It is called late, because it costs more
    /// than looking for a ban.
    pub fn datagram_unless(&self, now: Instant, flow: &Flow, known: impl Fn() -> bool) -> Verdict {
        let source = flow.remote.ip();
        let verdict = {
            let front = self.front();
            let has_bans = self.banned.load(Ordering::Relaxed) > 0;
            let ban = if has_bans { front.bans.find(now, source) } else { None };
            if let Some(ban) = ban
                && (ban.reason == BanReason::Manual || !(known() || self.passes_ban(now, flow)))
            {
                Verdict::Drop(Reason::Banned(ban.reason))
            } else {
                let list = front.config.access.get(usize::from(flow.interface.0));
                if list.is_none() && front.config.pike_mode != PikeMode::All {
                    return Verdict::Pass;
                }
                let trusted = front.is_trusted(source);
                let country = || front.country(source);
                let origin =
                    Origin { source, transport: flow.transport, trusted, country: &country };
                match list.and_then(|l| l.before_parsing(&origin)) {
                    Some(Access::Drop) => Verdict::Drop(Reason::Access),
                    // `Reject` has to wait: a request must be parsed before it can be answered.
                    Some(Access::Allow | Access::Reject) | None => {
                        let is_counted = front.config.pike_mode == PikeMode::All && ban.is_none();
                        if !is_counted || trusted || known() {
                            return Verdict::Pass;
                        }
                        drop(front);
                        self.flood(now, flow)
                    }
                }
            }
        };
        self.counts.count(&verdict);
        verdict
    }

    /// The decision on a connection that begins with a TLS handshake, once per connection and after
    /// [`Guard::datagram`]. `known` is as in [`Guard::datagram_unless`].
    pub fn handshake(&self, now: Instant, flow: &Flow, known: impl Fn() -> bool) -> Verdict {
        let source = flow.remote.ip();
        if self.is_trusted(source) || known() {
            return Verdict::Pass;
        }
        let facts = RateFacts {
            source: self.counted_addr(source),
            interface: flow.interface.0,
            trunk: None,
            aor: "",
            ruri_user: "",
            method: "",
            trusted: false,
        };
        let rates = self.handshakes.read();
        if rates.check(now, &facts).is_ok() {
            return Verdict::Pass;
        }
        let verdict = Verdict::Drop(Reason::Handshake);
        self.counts.count(&verdict);
        verdict
    }

    /// Sets the number of nodes that share the limits of the cluster. Each admits an even part.
    pub fn set_nodes(&self, nodes: u32) {
        self.rates().set_nodes(nodes);
    }

    /// The number of nodes that share the limits of the cluster.
    pub fn nodes(&self) -> u32 {
        self.rates().nodes()
    }

    /// Whether [`Guard::request`] needs the addresses, User-Agent and similar fields. The caller
    /// extracts them from the message only then.
    pub fn reads(&self, facts: &RequestFacts<'_>) -> bool {
        if facts.in_dialog {
            return false;
        }
        let front = self.front();
        let scans = front.config.scanners.is_some()
            && facts.trunk.is_none()
            && !front.is_trusted(facts.flow.remote.ip());
        drop(front);
        scans || self.rates().any()
    }

    /// The decision after parsing, for every request that is not a retransmission.
    pub fn request(&self, now: Instant, facts: &RequestFacts<'_>) -> Verdict {
        let verdict = self.decide_request(now, facts);
        self.counts.count(&verdict);
        verdict
    }

    fn decide_request(&self, now: Instant, facts: &RequestFacts<'_>) -> Verdict {
        let source = facts.flow.remote.ip();
        let front = self.front();
        let trusted = front.is_trusted(source);
        let country = || front.country(source);
        let origin = Origin { source, transport: facts.flow.transport, trusted, country: &country };
        let interface = front.config.access.get(usize::from(facts.flow.interface.0));
        // A trunk's own list applies to all of its sources, trusted or not.
        let of_trunk = Origin { trusted: false, ..origin };
        let trunk = facts.trunk.map(|(_, name)| name).or(facts.open_trunk);
        let trunk = trunk.and_then(|name| front.config.trunk_access.get(name));
        let lists: [(_, _, fn(_) -> _); 2] = [
            (interface, &origin, RefusingRule::InterfaceAccess),
            (trunk, &of_trunk, RefusingRule::TrunkAccess),
        ];
        for (list, origin, locate) in lists {
            let Some(list) = list else { continue };
            match list.decide(origin, facts.method) {
                Access::Drop => return Verdict::Drop(Reason::Access),
                Access::Reject => {
                    let rule = locate(list.rule_for(origin, facts.method));
                    return reject(403, None, Reason::Access, rule);
                }
                Access::Allow => {}
            }
        }
        let pike = front.config.pike_mode == PikeMode::Requests
            && facts.trunk.is_none()
            && !facts.is_under_ban;
        let scanners = front.config.scanners.clone();
        drop(front);
        if pike
            && !trusted
            && let blocked @ Verdict::Drop(_) = self.flood(now, facts.flow)
        {
            return blocked;
        }
        if facts.in_dialog {
            return Verdict::Pass;
        }
        if !trusted
            && facts.trunk.is_none()
            && scanners.is_some_and(|s| s.matches(&facts.fingerprint))
            && !(facts.emergency && self.is_users(now, facts.flow))
        {
            self.ban_source(now, source, BanReason::Scanner, "scanner");
            return Verdict::Drop(Reason::Scanner);
        }
        if facts.emergency {
            return Verdict::Pass;
        }
        let rate = RateFacts {
            source: self.counted_addr(source),
            interface: facts.flow.interface.0,
            trunk: facts.trunk.map(|(id, _)| id),
            aor: facts.aor,
            ruri_user: facts.ruri_user,
            method: facts.method,
            trusted,
        };
        match self.rates().check(now, &rate) {
            Ok(()) => Verdict::Pass,
            Err(over) => limited(&over),
        }
    }

    /// Counts a new call of `user` (a trunk's name or an address of record) to `number`, and
    /// returns the finding of the fraud profiles. Whatever the finding, the call is counted until
    /// [`Guard::call_ended`].
    pub fn call_started(
        &self,
        now: Instant,
        unix_ms: u64,
        user: &str,
        number: &str,
    ) -> Option<Finding> {
        let hour = self.front().config.zone.hour(unix_ms);
        let found = self.fraud.lock().started(now, hour, self.hasher.hash_one(user), number)?;
        self.counts.found(&found);
        if found.rising {
            let profile = &found.profile;
            let kind = found.kind.as_str();
            let value = found.value;
            let critical = found.severity == Severity::Critical;
            tracing::warn!(%profile, kind, value, critical, block = found.block, "toll fraud?");
        }
        Some(found)
    }

    /// A call that was counted is over.
    pub fn call_ended(&self, now: Instant, user: &str, number: &str, duration: Duration) {
        self.fraud.lock().ended(now, self.hasher.hash_one(user), number, duration);
    }

    /// Whether there are fraud profiles.
    pub fn watches_calls(&self) -> bool {
        !self.front().config.fraud.is_empty()
    }

    /// Adds a ban set by an operator, a list or another node.
    ///
    /// # Errors
    /// If it overlaps a trusted network, or the table is full.
    pub fn ban(&self, ban: Ban) -> Result<(), BanError> {
        self.change(|front| front.bans.add(ban))
    }

    /// Checks that [`Guard::ban`] takes a network, if the table has room.
    ///
    /// # Errors
    /// It overlaps a trusted network.
    pub fn check_ban(&self, net: &Cidr) -> Result<(), BanError> {
        self.front().bans.check(net)
    }

    /// Lifts the ban of exactly this network; false if there is none.
    pub fn lift(&self, net: &Cidr) -> bool {
        self.change(|front| front.bans.remove(net))
    }

    /// As [`Guard::lift`], for a ban that the cluster has lifted.
    pub fn lift_shared(&self, net: &Cidr) -> bool {
        self.change(|front| front.bans.remove_shared(net))
    }

    /// Lifts every ban and returns their number. Works in chunks, so that packets pass in between.
    pub fn flush(&self) -> usize {
        let mut lifted = 0;
        loop {
            let count = self.change(|front| {
                let nets: Vec<Cidr> = front.bans.iter().take(CHUNK).map(|b| b.net).collect();
                nets.iter().filter(|net| front.bans.remove(net)).count()
            });
            lifted += count;
            if count == 0 {
                return lifted;
            }
        }
    }

    /// The bans in force, in no order.
    pub fn bans(&self, now: Instant) -> Vec<Ban> {
        let front = self.front();
        front.bans.iter().filter(|b| b.until.is_none_or(|u| u > now)).cloned().collect()
    }

    /// The ban that an address is under, if any.
    pub fn find(&self, now: Instant, addr: IpAddr) -> Option<Ban> {
        self.front().bans.find(now, addr).cloned()
    }

    /// Bans in force.
    pub fn banned(&self) -> usize {
        self.banned.load(Ordering::Relaxed)
    }

    /// Removes the bans that have expired. Works in chunks, so that packets pass in between: all
    /// bans of an imported list end together.
    pub fn tick(&self, now: Instant) {
        while self.deadline().is_some_and(|at| at <= now) {
            self.change(|front| front.bans.expire(now, CHUNK));
        }
    }

    /// The time at which [`Guard::tick`] has something to do.
    pub fn deadline(&self) -> Option<Instant> {
        self.front().bans.deadline()
    }

    /// The next change of the bans for the kernel, the cluster and the log.
    pub fn poll(&self) -> Option<BanEvent> {
        self.front.write().bans.poll()
    }

    /// Passes a measurement of the node to the limits that follow its load.
    pub fn observe(&self, queue_delay: Duration, cpu: f64) {
        self.rates().observe(queue_delay, cpu);
    }

    /// Counts of dropped and refused traffic, by reason.
    pub fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Nodes of pike and buckets of the rate limits in use.
    pub fn sizes(&self) -> (usize, usize) {
        let nodes = self.stripes.iter().map(|s| s.lock().pike.nodes()).sum();
        (nodes, self.rates().len())
    }

    /// Requests that were not limited because the table of buckets was full of busy ones.
    pub fn unlimited(&self) -> u64 {
        self.rates().unlimited()
    }

    /// Whether there are rules that apply to trunks as well: access lists or rate limits.
    pub fn has_rules(&self) -> bool {
        let front = self.front();
        !front.config.access.is_empty()
            || !front.config.trunk_access.is_empty()
            || !front.config.limits.is_empty()
    }

    fn front(&self) -> RwLockReadGuard<'_, Front> {
        self.front.read()
    }

    fn rates(&self) -> RwLockReadGuard<'_, Rates> {
        self.rates.read()
    }

    /// Whether a source is in a trusted network.
    pub fn is_trusted(&self, source: IpAddr) -> bool {
        self.front().is_trusted(source)
    }

    /// Changes `front`, updates the number of bans, and notifies the reader of ban events if there
    /// are any.
    fn change<T>(&self, f: impl FnOnce(&mut Front) -> T) -> T {
        let (result, has_event) = {
            let mut front = self.front.write();
            let result = f(&mut front);
            self.banned.store(front.bans.len(), Ordering::Relaxed);
            (result, front.bans.has_event())
        };
        if let (true, Some(notify)) = (has_event, self.notify.get()) {
            notify();
        }
        result
    }

    /// The stripe with the state of a source. Addresses that pike counts together share a stripe.
    fn stripe(&self, source: IpAddr) -> MutexGuard<'_, Stripe> {
        let bits = match source.to_canonical() {
            IpAddr::V4(ip) => u128::from(ip.to_bits()),
            IpAddr::V6(ip) => {
                let prefix = u32::from(self.ipv6_prefix.load(Ordering::Relaxed).clamp(8, 128));
                ip.to_bits() & (u128::MAX << (128 - prefix))
            }
        };
        let hash = usize::try_from(self.hasher.hash_one(bits) >> 32).unwrap_or(0);
        // The remainder is below the length, which is at least one.
        self.stripes[hash % self.stripes.len()].lock()
    }

    /// The network that a source is counted and banned as: its address, or its IPv6 prefix.
    fn counted(&self, source: IpAddr) -> Cidr {
        match source.to_canonical() {
            v4 @ IpAddr::V4(_) => Cidr::host(v4),
            v6 @ IpAddr::V6(_) => Cidr::new(v6, self.ipv6_prefix.load(Ordering::Relaxed)),
        }
    }

    /// The address that stands for all sources that are counted together with this one.
    fn counted_addr(&self, source: IpAddr) -> IpAddr {
        self.counted(source).addr()
    }

    fn flood(&self, now: Instant, flow: &Flow) -> Verdict {
        let source = flow.remote.ip();
        let hit = {
            let mut stripe = self.stripe(source);
            if stripe.users.passes(now, flow) {
                return Verdict::Pass;
            }
            stripe.pike.hit(now, source)
        };
        match hit {
            Hit::Pass => Verdict::Pass,
            Hit::Blocked => {
                self.counts.blocked();
                self.ban_source(now, source, BanReason::Flood, "pike");
                Verdict::Drop(Reason::Flood)
            }
            Hit::StillBlocked => Verdict::Drop(Reason::Flood),
        }
    }

    /// Bans a source automatically: the network that pike counts it by.
    fn ban_source(&self, now: Instant, source: IpAddr, reason: BanReason, by: &str) {
        let Some(ban_for) = self.front().config.ban_for else { return };
        let net = self.counted(source);
        let ban =
            Ban { net, reason, by: by.into(), until: now.checked_add(ban_for), shared: false };
        if let Err(error) = self.ban(ban) {
            // Even without a ban, the rule that detected the source drops its traffic.
            tracing::debug!(%net, %error, "no ban");
        }
    }
}

impl Front {
    fn configure(&mut self, config: GuardConfig) {
        self.bans.set_allowed(&config.trusted);
        self.trusted = nets::Nets::default();
        for net in &config.trusted {
            self.trusted.insert(*net, ());
        }
        self.config = config;
    }

    fn is_trusted(&self, source: IpAddr) -> bool {
        self.trusted.find(source).is_some()
    }

    fn country(&self, source: IpAddr) -> Option<Country> {
        self.config.countries.as_ref()?.of(source)
    }
}

/// The limits of TLS handshakes. The limit per source comes first, so that a refused source does
/// not use up the common one.
fn handshakes(config: &GuardConfig, now: Instant) -> Rates {
    let limit = |key, per_second: u32| {
        (per_second > 0).then(|| RateLimit {
            key,
            methods: Vec::new(),
            algorithm: Algorithm::Bucket {
                per_second: f64::from(per_second),
                burst: per_second.saturating_mul(5),
            },
            over: OverLimit::Silence,
            cluster: false,
        })
    };
    let limits = [
        limit(RateKey::Source, config.handshakes_per_source),
        limit(RateKey::All, config.handshakes_per_second),
    ];
    Rates::new(limits.into_iter().flatten().collect(), config.max_buckets, now)
}

fn reject(status: u16, retry_after_s: Option<u32>, reason: Reason, rule: RefusingRule) -> Verdict {
    Verdict::Reject { status, retry_after_s, reason, rule }
}

fn limited(over: &Exceeded) -> Verdict {
    let seconds = u32::try_from(over.wait.as_secs()).unwrap_or(u32::MAX).saturating_add(1);
    let rule = RefusingRule::RateLimit(over.limit);
    match over.over {
        OverLimit::Silence => Verdict::Drop(Reason::RateLimit),
        OverLimit::Unavailable => reject(503, Some(seconds), Reason::RateLimit, rule),
        OverLimit::Forbidden => reject(403, None, Reason::RateLimit, rule),
    }
}

#[cfg(test)]
mod tests;
