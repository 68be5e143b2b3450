//! The flows of phones that a core registrar has accepted, and the users registered on them. Other
//! requests by such a flow, in the name of such a user, need no digest of the SBC. All shards of a
//! node share one table, which is split into stripes by flow, each with its own lock.
//!
//! The table also has the tenants whose phones have registered by a flow. That proves nothing, but
//! chooses the realm of a challenge.
//!
//! An emergency call may come from another port or transport than the REGISTER, so each user is also noted for
//! its host alone.
//!
//! Another SBC in front of this one has a connection for each of its shards. It shows by a
//! [`FlowKey`] that they belong together.

use std::fmt;
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hashbrown::{DefaultHashBuilder, HashMap};
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::binding::contact_key;
use super::ims::ImsPhone;
use crate::net::{ConnId, Flow, InterfaceId, Transport};
use crate::sip::{Message, UriRef};

type Key = (InterfaceId, Transport, IpAddr, Scope);
type Names = SmallVec<Name, 1>;

/// The part of a host that an entry is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Scope {
    /// One flow, by its port and connection.
    Flow(u16, Option<ConnId>),
    /// The tenants on one flow. Their names are hashes of domains.
    Tenants(u16, Option<ConnId>),
    /// The phones of an IMS core on one flow.
    Ims(u16, Option<ConnId>),
    /// Its closed connections.
    Closed,
    /// The flow keys of the user with this hash. One entry for each user, so that `NAMES_MAX` does
    /// not limit the phones behind another SBC.
    KeysOfUser(u64),
    /// The users of this flow key, for anonymous requests.
    UsersOfKey(u64),
    /// The flows of the user with this hash, by any transport.
    UserAtHost(u64),
    /// The phones of an IMS core, by any transport.
    ImsAtHost,
}

/// A user on a flow.
#[derive(Clone, Debug)]
struct Name {
    /// Hash of the address of record.
    aor: u64,
    until: Instant,
    /// For a closed connection, the hash of its phone (see [`device`]). Among the keys of a user, a
    /// [`FlowKey`]. For the phone of an IMS core, its key. In the entries for a whole host, the hash of
    /// the flow. Otherwise 0.
    device: u64,
    /// Set in [`Scope::Ims`] and [`Scope::ImsAtHost`].
    ims: Option<Arc<ImsPhone>>,
}

impl Name {
    fn new(aor: u64, until: Instant, device: u64) -> Name {
        Name { aor, until, device, ims: None }
    }
}

/// The secret in the Via of all requests that an SBC sends to one core registrar over connections. Other
/// senders behind the same address lack it, because a Via never crosses an SBC. No `Debug`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct FlowKey(u64);

impl FlowKey {
    /// A key from a number that nobody else can compute.
    pub fn new(secret: u64) -> FlowKey {
        FlowKey(secret)
    }

    /// The key in a request that came over a connection.
    pub fn of(flow: &Flow, request: &Message) -> Option<FlowKey> {
        if !flow.transport.is_reliable() {
            return None;
        }
        let text = request.via().ok()?.params.get("flow-key")?;
        u64::from_str_radix(text, 16).ok().map(FlowKey)
    }
}

impl fmt::Display for FlowKey {
    /// The parameter of Via.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, ";flow-key={:016x}", self.0)
    }
}

const STRIPES: usize = 64;
/// Maximum number of users on one flow. A PBX registers all its extensions from one port.
const NAMES_MAX: usize = 1_024;
/// Maximum number of tenants that are looked up for one flow.
const TENANTS_MAX: usize = 8;
/// The time for which a denied user is remembered. The core is queried about the user once in this
/// time.
const DENIED_FOR: Duration = Duration::from_secs(60);
/// The interval at which a full table of denied users is searched for those to forget.
const SEARCH_EVERY: Duration = Duration::from_secs(1);
/// Maximum number of denied users that are remembered; further ones are ignored.
const DENIED_MAX: usize = 4_096;

/// The accepted flows of a node. A full stripe drops expired flows; if none has expired, it takes
/// no new one, and requests of that phone are refused until it registers again.
#[derive(Debug)]
pub struct Flows {
    stripes: Vec<Mutex<HashMap<Key, Names>>>,
    /// The entries for whole hosts, which must not take the room of flows.
    host_stripes: Vec<Mutex<HashMap<Key, Names>>>,
    hasher: DefaultHashBuilder,
    /// Maximum number of flows in one stripe.
    max: usize,
    /// Users that a core has denied in a response, each with the time and whether the core was
    /// queried about the user since.
    denied: Mutex<Denied>,
    /// Whether a denied user still needs a query to the core. It can be read without the lock.
    any_denied: AtomicBool,
}

#[derive(Debug, Default)]
struct Denied {
    users: HashMap<Box<str>, (Instant, bool)>,
    /// The time at which a full table was last searched for users to forget.
    searched: Option<Instant>,
}

impl Flows {
    /// Holds about `max` flows.
    pub fn new(max: usize) -> Flows {
        let stripes = || (0..STRIPES).map(|_| Mutex::default()).collect();
        Flows {
            stripes: stripes(),
            host_stripes: stripes(),
            hasher: DefaultHashBuilder::default(),
            max: max.div_ceil(STRIPES),
            denied: Mutex::default(),
            any_denied: AtomicBool::new(false),
        }
    }

    fn with<R>(&self, flow: &Flow, f: impl FnOnce(&mut HashMap<Key, Names>, Key) -> R) -> R {
        self.with_key(key_of(flow), f)
    }

    fn with_key<R>(&self, key: Key, f: impl FnOnce(&mut HashMap<Key, Names>, Key) -> R) -> R {
        let at = usize::try_from(self.hasher.hash_one(key) % 64).unwrap_or(0);
        let is_of_host = matches!(key.3, Scope::UserAtHost(_) | Scope::ImsAtHost);
        let stripes = if is_of_host { &self.host_stripes } else { &self.stripes };
        let Some(stripe) = stripes.get(at) else { return f(&mut HashMap::new(), key) };
        f(&mut stripe.lock(), key)
    }

    /// Records that a user is registered on a flow until a time.
    pub fn insert(&self, flow: &Flow, aor: &str, until: Instant, now: Instant) {
        self.put(key_of(flow), Name::new(contact_key(aor), until, 0), now);
        self.insert_at_host(flow, aor, until, now);
    }

    /// Records that a user is registered from the host of a flow until a time.
    pub(super) fn insert_at_host(&self, flow: &Flow, aor: &str, until: Instant, now: Instant) {
        let aor = contact_key(aor);
        let name = Name::new(aor, until, self.hasher.hash_one(key_of(flow)));
        self.put(host_key(flow, Scope::UserAtHost(aor)), name, now);
    }

    /// Whether a user is registered from the host of a flow, at any port and by any transport.
    pub fn holds_at_host(&self, flow: &Flow, aor: &str, now: Instant) -> bool {
        self.with_key(host_key(flow, Scope::UserAtHost(contact_key(aor))), |stripe, key| {
            stripe.get(&key).is_some_and(|names| names.iter().any(|name| name.until > now))
        })
    }

    /// Records that a phone of a tenant is registered on a flow until a time.
    pub fn insert_tenant(&self, flow: &Flow, domain: &str, until: Instant, now: Instant) {
        self.put(tenants_key(flow), Name::new(contact_key(domain), until, 0), now);
    }

    /// Records that an IMS core has registered a phone on a flow until a time.
    pub(super) fn insert_ims(&self, flow: &Flow, phone: ImsPhone, until: Instant, now: Instant) {
        let name = Name::new(contact_key(&phone.aor), until, phone.device);
        let name = Name { ims: Some(Arc::new(phone)), ..name };
        let at_host = Name { device: self.hasher.hash_one(key_of(flow)), ..name.clone() };
        self.put(ims_key(flow), name, now);
        self.put(host_key(flow, Scope::ImsAtHost), at_host, now);
    }

    /// The phones that an IMS core has registered on a flow.
    pub fn ims_phones(&self, flow: &Flow, now: Instant) -> Vec<Arc<ImsPhone>> {
        self.ims_phones_of(ims_key(flow), now)
    }

    /// The phones that an IMS core has registered from the host of a flow, at any port and by any transport.
    pub fn ims_phones_at_host(&self, flow: &Flow, now: Instant) -> Vec<Arc<ImsPhone>> {
        self.ims_phones_of(host_key(flow, Scope::ImsAtHost), now)
    }

    fn ims_phones_of(&self, key: Key, now: Instant) -> Vec<Arc<ImsPhone>> {
        self.with_key(key, |stripe, key| {
            let current = stripe.get(&key).into_iter().flatten().filter(|name| name.until > now);
            current.filter_map(|name| name.ims.clone()).collect()
        })
    }

    /// Those of the `domains` that are registered on a flow, the latest first.
    pub(super) fn tenants<'a>(
        &self,
        flow: &Flow,
        domains: impl Iterator<Item = &'a str> + Clone,
        now: Instant,
    ) -> SmallVec<&'a str, 1> {
        let names = self.with_key(tenants_key(flow), |stripe, key| stripe.get(&key).cloned());
        let current = names.iter().flatten().rev().filter(|name| name.until > now);
        let domain = |name: &Name| domains.clone().find(|domain| contact_key(domain) == name.aor);
        current.take(TENANTS_MAX).filter_map(domain).collect()
    }

    fn put(&self, key: Key, name: Name, now: Instant) {
        self.with_key(key, |stripe, key| {
            if stripe.len() >= self.max {
                stripe.retain(|_, names| names.iter().any(|name| name.until > now));
            }
            if stripe.len() >= self.max && !stripe.contains_key(&key) {
                return;
            }
            let names = stripe.entry(key).or_default();
            names.retain(|known| {
                (known.aor, known.device) != (name.aor, name.device) && known.until > now
            });
            if names.len() < NAMES_MAX {
                names.push(name);
            }
        });
    }

    /// Records that the connection of a registered phone has closed. Until its registration ends, the
    /// phone may continue on a new connection from the same host.
    pub fn lost(&self, flow: &Flow, aor: &str, contact: &str, until: Instant, now: Instant) {
        if let Some(device) = device(contact).filter(|_| flow.transport.is_reliable()) {
            self.put(scoped(flow, Scope::Closed), Name::new(contact_key(aor), until, device), now);
        }
    }

    /// Accepts a new connection of a phone whose former one has closed. Returns whether there was
    /// such a phone: the same user, host and Contact.
    pub fn resume(&self, flow: &Flow, aor: &str, contact: &str, now: Instant) -> bool {
        let Some(device) = device(contact).filter(|_| flow.transport.is_reliable()) else {
            return false;
        };
        let name = contact_key(aor);
        let is = |known: &&Name| (known.aor, known.device) == (name, device) && known.until > now;
        let until = self.with_key(scoped(flow, Scope::Closed), |stripe, key| {
            stripe.get(&key).and_then(|names| names.iter().find(is)).map(|known| known.until)
        });
        if let Some(until) = until {
            self.insert(flow, aor, until, now);
        }
        until.is_some()
    }

    /// Removes a user from a flow, and from the closed connections of its host.
    pub fn remove(&self, flow: &Flow, aor: &str) {
        let name = contact_key(aor);
        let is_user = |known: &Name| known.aor == name;
        self.remove_names(key_of(flow), is_user);
        self.remove_names(ims_key(flow), is_user);
        if flow.transport.is_reliable() {
            self.remove_names(scoped(flow, Scope::Closed), is_user);
        }
        // The user may have further phones at that host.
        let device = self.hasher.hash_one(key_of(flow));
        for scope in [Scope::UserAtHost(name), Scope::ImsAtHost] {
            self.remove_names(host_key(flow, scope), |known| {
                is_user(known) && known.device == device
            });
        }
    }

    fn remove_names(&self, key: Key, is_removed: impl Fn(&Name) -> bool) {
        self.with_key(key, |stripe, key| {
            let Some(names) = stripe.get_mut(&key) else { return };
            names.retain(|known| !is_removed(known));
            if names.is_empty() {
                stripe.remove(&key);
            }
        });
    }

    /// Records that a user is registered until a time on all connections from the host of `flow`
    /// that show `key`.
    pub fn insert_keyed(&self, flow: &Flow, key: FlowKey, aor: &str, until: Instant, now: Instant) {
        // Another phone of the user may be registered for longer.
        if self.holds_keyed(flow, key, Some(aor), until) {
            return;
        }
        let aor = contact_key(aor);
        self.put(scoped(flow, Scope::KeysOfUser(aor)), Name::new(aor, until, key.0), now);
        self.put(scoped(flow, Scope::UsersOfKey(key.0)), Name::new(aor, until, 0), now);
    }

    /// Removes a user from all keys of the host of `flow`.
    pub fn remove_keyed(&self, flow: &Flow, aor: &str) {
        let aor = contact_key(aor);
        let keys =
            self.with_key(scoped(flow, Scope::KeysOfUser(aor)), |stripe, at| stripe.remove(&at));
        for name in keys.unwrap_or_default() {
            self.with_key(scoped(flow, Scope::UsersOfKey(name.device)), |stripe, at| {
                if let Some(names) = stripe.get_mut(&at) {
                    names.retain(|known| known.aor != aor);
                }
            });
        }
    }

    /// Like [`Flows::holds`], for all connections from the host of `flow` that show `key`.
    pub fn holds_keyed(&self, flow: &Flow, key: FlowKey, aor: Option<&str>, now: Instant) -> bool {
        let (at, device) = match aor {
            Some(aor) => (scoped(flow, Scope::KeysOfUser(contact_key(aor))), key.0),
            None => (scoped(flow, Scope::UsersOfKey(key.0)), 0),
        };
        let fits = |known: &Name| known.until > now && known.device == device;
        self.with_key(at, |stripe, at| stripe.get(&at).is_some_and(|names| names.iter().any(fits)))
    }

    /// Notes that an answer of a core denied a user. Ignored if the user was noted within the last
    /// `DENIED_FOR`, or if `DENIED_MAX` others were.
    pub fn deny(&self, aor: &str, now: Instant) {
        let mut denied = self.denied.lock();
        let Denied { users, searched } = &mut *denied;
        if users.get(aor).is_some_and(|(at, _)| now < *at + DENIED_FOR) {
            return;
        }
        // All shards wait for this lock, so the whole table is searched only now and then.
        if users.len() >= DENIED_MAX && searched.is_none_or(|at| now >= at + SEARCH_EVERY) {
            *searched = Some(now);
            users.retain(|_, (at, _)| now < *at + DENIED_FOR);
        }
        if users.len() < DENIED_MAX || users.contains_key(aor) {
            users.insert(aor.into(), (now, false));
            self.any_denied.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the denied users that still need a query to the core and that `mine` selects, and
    /// marks them as queried.
    pub fn take_denied(&self, mut mine: impl FnMut(&str) -> bool) -> Vec<Box<str>> {
        if !self.any_denied.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let mut denied = self.denied.lock();
        let new = denied.users.iter_mut().filter(|(_, (_, queried))| !queried);
        let mine = new.filter(|(aor, _)| mine(aor)).map(|(aor, (_, queried))| {
            *queried = true;
            aor.clone()
        });
        let mine = mine.collect();
        self.any_denied
            .store(denied.users.values().any(|(_, queried)| !queried), Ordering::Relaxed);
        mine
    }

    /// Whether this user is registered on the flow; with `None`, whether any user is.
    pub fn holds(&self, flow: &Flow, aor: Option<&str>, now: Instant) -> bool {
        let name = aor.map(contact_key);
        let fits = |known: &Name| known.until > now && name.is_none_or(|name| name == known.aor);
        self.with(flow, |stripe, key| stripe.get(&key).is_some_and(|names| names.iter().any(fits)))
    }
}

fn scoped(flow: &Flow, scope: Scope) -> Key {
    (flow.interface, flow.transport, flow.remote.ip(), scope)
}

/// The key of an entry that holds for all transports.
fn host_key(flow: &Flow, scope: Scope) -> Key {
    (flow.interface, Transport::Udp, flow.remote.ip(), scope)
}

fn tenants_key(flow: &Flow) -> Key {
    scoped(flow, Scope::Tenants(flow.remote.port(), flow.conn))
}

fn ims_key(flow: &Flow) -> Key {
    scoped(flow, Scope::Ims(flow.remote.port(), flow.conn))
}

fn key_of(flow: &Flow) -> Key {
    scoped(flow, Scope::Flow(flow.remote.port(), flow.conn))
}

/// The parts of a phone's Contact that stay the same when it connects again: user and host. Many
/// phones write the port of the connection into it.
pub(super) fn device(contact: &str) -> Option<u64> {
    let uri = UriRef::parse(contact).ok()?;
    let host = uri.host().to_ascii_lowercase();
    Some(contact_key(&format!("{}@{host}", uri.user_decoded())).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flow(port: u16) -> Flow {
        Flow {
            interface: InterfaceId(0),
            transport: Transport::Udp,
            local: "192.0.2.1:5060".parse().unwrap(),
            remote: ([192, 0, 2, 2], port).into(),
            conn: None,
        }
    }

    #[test]
    fn a_user_is_known_at_its_host_while_one_of_its_flows_is() {
        let flows = Flows::new(640);
        let t0 = Instant::now();
        let until = t0 + Duration::from_secs(60);
        flows.insert(&flow(1), "a@x", until, t0);
        flows.insert(&flow(2), "a@x", until, t0);
        let moved = Flow { transport: Transport::Tcp, ..flow(3) };
        let other_host = Flow { remote: ([192, 0, 2, 3], 1).into(), ..flow(1) };
        flows.remove(&flow(1), "a@x");
        assert!(flows.holds_at_host(&moved, "a@x", t0));
        assert!(!flows.holds_at_host(&moved, "b@x", t0));
        assert!(!flows.holds_at_host(&other_host, "a@x", t0));
        assert!(!flows.holds_at_host(&moved, "a@x", until));
        flows.remove(&flow(2), "a@x");
        assert!(!flows.holds_at_host(&moved, "a@x", t0));
    }

    #[test]
    fn a_pbx_registers_its_extensions_over_one_flow() {
        let flows = Flows::new(640);
        let t0 = Instant::now();
        let until = t0 + Duration::from_secs(60);
        let name = |n: usize| format!("{n}@pbx.example");
        (0..=NAMES_MAX).for_each(|n| flows.insert(&flow(1), &name(n), until, t0));
        let held = (0..=NAMES_MAX).filter(|n| flows.holds(&flow(1), Some(&name(*n)), t0));
        assert_eq!(held.collect::<Vec<_>>(), Vec::from_iter(0..NAMES_MAX), "bounded");
        // A refresh keeps its place, a removal frees one.
        flows.insert(&flow(1), &name(7), until, t0);
        flows.remove(&flow(1), &name(8));
        flows.insert(&flow(1), &name(NAMES_MAX), until, t0);
        assert!(flows.holds(&flow(1), Some(&name(7)), t0));
        assert!(flows.holds(&flow(1), Some(&name(NAMES_MAX)), t0));
    }

    #[test]
    fn flows_are_kept_until_they_expire_and_in_bounded_number() {
        let flows = Flows::new(640);
        let t0 = Instant::now();
        let minute = Duration::from_secs(60);
        flows.insert(&flow(1), "a@x", t0 + minute, t0);
        assert!(flows.holds(&flow(1), Some("a@x"), t0) && flows.holds(&flow(1), None, t0));
        assert!(!flows.holds(&flow(1), Some("b@x"), t0) && !flows.holds(&flow(2), None, t0));
        assert!(!flows.holds(&flow(1), Some("a@x"), t0 + minute));
        flows.insert(&flow(1), "b@x", t0 + minute, t0);
        flows.remove(&flow(1), "a@x");
        assert!(!flows.holds(&flow(1), Some("a@x"), t0) && flows.holds(&flow(1), Some("b@x"), t0));
        flows.remove(&flow(1), "b@x");
        assert!(!flows.holds(&flow(1), None, t0));
        let held = |at| (0..6_000).filter(|port| flows.holds(&flow(*port), None, at)).count();
        (0..6_000).for_each(|port| flows.insert(&flow(port), "a@x", t0 + minute, t0));
        assert!((500..=640).contains(&held(t0)), "{}", held(t0));
        // Expired flows are replaced.
        let later = t0 + minute;
        (5_000..5_100).for_each(|port| flows.insert(&flow(port), "a@x", later + minute, later));
        assert_eq!(
            (5_000..5_100).filter(|port| flows.holds(&flow(*port), None, later)).count(),
            100
        );
    }

    #[test]
    fn a_phone_continues_on_a_new_connection_after_its_former_one_has_closed() {
        let flows = Flows::new(640);
        let t0 = Instant::now();
        let until = t0 + Duration::from_secs(60);
        let conn =
            |port, id| Flow { transport: Transport::Tcp, conn: Some(ConnId(id)), ..flow(port) };
        let old = conn(1, 1);
        let new = conn(2, 2);
        flows.insert(&old, "a@x", until, t0);
        let contact = "sip:a@10.0.0.7:5062;transport=tcp";
        assert!(!flows.resume(&new, "a@x", contact, t0), "the former one is open");
        flows.lost(&old, "a@x", contact, until, t0);
        for (aor, contact, flow, at) in [
            ("b@x", contact, new, t0),
            ("a@x", "sip:a@10.0.0.8:5062", new, t0),
            ("a@x", contact, Flow { transport: Transport::Udp, ..new }, t0),
            ("a@x", contact, Flow { remote: "192.0.2.9:2".parse().unwrap(), ..new }, t0),
            ("a@x", contact, new, until),
        ] {
            assert!(!flows.resume(&flow, aor, contact, at), "{aor} {contact} {flow:?}");
        }
        assert!(flows.resume(&new, "a@x", "sip:a@10.0.0.7:40001;transport=tcp", t0));
        assert!(flows.holds(&new, Some("a@x"), t0));
        // An operator removes the user.
        flows.remove(&old, "a@x");
        assert!(!flows.resume(&conn(3, 3), "a@x", contact, t0));
    }

    #[test]
    fn a_full_table_of_denied_users_is_seldom_searched_and_takes_new_ones_in_time() {
        let flows = Flows::new(640);
        let t0 = Instant::now();
        (0..DENIED_MAX).for_each(|n| flows.deny(&format!("{n}@x"), t0));
        assert_eq!(flows.take_denied(|_| true).len(), DENIED_MAX);
        let searched = |ms: u64| {
            flows.deny("late@x", t0 + Duration::from_millis(ms));
            flows.denied.lock().searched.unwrap() - t0
        };
        assert_eq!(searched(1_000), Duration::from_secs(1));
        assert_eq!(searched(1_900), Duration::from_secs(1), "not again so soon");
        assert!(flows.take_denied(|_| true).is_empty());
        searched(60_000);
        assert_eq!(flows.take_denied(|_| true), ["late@x".into()]);
    }
}
