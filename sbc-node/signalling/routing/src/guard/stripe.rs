//! One stripe of the sources: their part of pike's tree, the dictionary counts, and the flows of
//! registered users. `mod.rs` decides which stripe a source belongs to.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hashbrown::HashMap;

use super::known_hosts::KnownHosts;
use super::{Dictionary, DictionaryConfig, GuardConfig, Pike, PikeConfig};
use crate::net::{Flow, Transport};

#[derive(Debug)]
pub(super) struct Stripe {
    pub(super) pike: Pike,
    pub(super) dictionary: Dictionary,
    pub(super) users: UserFlows,
    pub(super) logins: Logins,
    pub(super) hosts: KnownHosts,
    /// The configuration before its bounds were divided among the stripes.
    configured: (PikeConfig, DictionaryConfig),
}

impl Stripe {
    /// One of `count` stripes: the bounds are divided among them.
    pub(super) fn new(config: &GuardConfig, count: usize, now: Instant) -> Stripe {
        Stripe {
            pike: Pike::new(pike(config, count), now),
            dictionary: Dictionary::new(dictionary(config, count)),
            users: UserFlows::new(config.user_allowance, MAX_FLOWS.div_ceil(count)),
            logins: Logins {
                max: MAX_FLOWS.div_ceil(count),
                until: HashMap::new(),
                sweep: Sweep::default(),
            },
            hosts: KnownHosts::new(MAX_FLOWS.div_ceil(count)),
            configured: (config.pike, config.dictionary),
        }
    }

    pub(super) fn configure(&mut self, config: &GuardConfig, count: usize, now: Instant) {
        if config.pike != self.configured.0 {
            self.pike = Pike::new(pike(config, count), now);
        }
        if config.dictionary != self.configured.1 {
            self.dictionary = Dictionary::new(dictionary(config, count));
        }
        self.users.per_second = config.user_allowance;
        self.configured = (config.pike, config.dictionary);
    }
}

fn pike(config: &GuardConfig, count: usize) -> PikeConfig {
    PikeConfig { max_nodes: config.pike.max_nodes.div_ceil(count), ..config.pike }
}

fn dictionary(config: &GuardConfig, count: usize) -> DictionaryConfig {
    let max_sources = config.dictionary.max_sources.div_ceil(count);
    DictionaryConfig { max_sources, ..config.dictionary }
}

/// Flows of registered users in all stripes, about 80 bytes each.
const MAX_FLOWS: usize = 262_144;
/// The burst that a flow may send, in seconds of its rate.
const BURST: u32 = 5;

/// The flow of a registered user: its address and transport.
type Key = (SocketAddr, Transport);

/// Takes a token from a bucket that is full again at `full_at`; false if it is empty.
pub(super) fn take_token(full_at: &mut Instant, now: Instant, cost: Duration, burst: u32) -> bool {
    let next = (*full_at).max(now) + cost;
    let fits = next - now <= cost * burst;
    if fits {
        *full_at = next;
    }
    fits
}

/// Limits the searches of a full table for expired entries to one a second.
#[derive(Debug, Default)]
pub(super) struct Sweep(Option<Instant>);

impl Sweep {
    pub(super) fn is_due(&mut self, now: Instant) -> bool {
        let is_due = self.0.is_none_or(|last| now >= last + Duration::from_secs(1));
        if is_due {
            self.0 = Some(now);
        }
        is_due
    }
}

#[derive(Debug)]
struct UserFlow {
    until: Instant,
    /// The time at which its bucket is full again.
    full_at: Instant,
    /// It has sent a wrong password since its last registration.
    has_failed: bool,
}

/// Flows over which a user registered, each with a token bucket. Messages within it are not counted
/// by pike; those beyond it are. If the table is full, new flows get no allowance.
#[derive(Debug)]
pub(super) struct UserFlows {
    per_second: u16,
    max: usize,
    flows: HashMap<Key, UserFlow>,
    sweep: Sweep,
}

impl UserFlows {
    fn new(per_second: u16, max: usize) -> UserFlows {
        UserFlows { per_second, max, flows: HashMap::new(), sweep: Sweep::default() }
    }

    pub(super) fn add(&mut self, now: Instant, flow: &Flow, until: Instant) {
        let key = (flow.remote, flow.transport);
        if let Some(known) = self.flows.get_mut(&key) {
            known.until = until;
            known.has_failed = false;
            return;
        }
        if self.flows.len() >= self.max && self.sweep.is_due(now) {
            self.flows.retain(|_, known| known.until > now);
        }
        if self.flows.len() < self.max {
            self.flows.insert(key, UserFlow { until, full_at: now, has_failed: false });
        }
    }

    fn get(&self, now: Instant, flow: &Flow) -> Option<&UserFlow> {
        self.flows.get(&(flow.remote, flow.transport)).filter(|known| known.until > now)
    }

    pub(super) fn has(&self, now: Instant, flow: &Flow) -> bool {
        self.get(now, flow).is_some()
    }

    pub(super) fn has_allowance(&self, now: Instant, flow: &Flow) -> bool {
        self.per_second > 0 && self.has(now, flow)
    }

    pub(super) fn has_without_failure(&self, now: Instant, flow: &Flow) -> bool {
        self.get(now, flow).is_some_and(|known| !known.has_failed)
    }

    pub(super) fn note_failure(&mut self, flow: &Flow) {
        if let Some(known) = self.flows.get_mut(&(flow.remote, flow.transport)) {
            known.has_failed = true;
        }
    }

    pub(super) fn passes(&mut self, now: Instant, flow: &Flow) -> bool {
        if self.flows.is_empty() || self.per_second == 0 {
            return false;
        }
        let key = (flow.remote, flow.transport);
        let Some(known) = self.flows.get_mut(&key) else { return false };
        if known.until <= now {
            self.flows.remove(&key);
            return false;
        }
        let rate = u32::from(self.per_second);
        take_token(&mut known.full_at, now, Duration::from_secs(1) / rate, rate * BURST)
    }
}

/// The users that a registrar has accepted, each by a hash with its flow. If the table is
/// full, new ones are not noted.
#[derive(Debug)]
pub(super) struct Logins {
    max: usize,
    until: HashMap<u64, Instant>,
    sweep: Sweep,
}

impl Logins {
    pub(super) fn add(&mut self, now: Instant, login: u64, until: Instant) {
        if self.until.remove(&login).is_none()
            && self.until.len() >= self.max
            && self.sweep.is_due(now)
        {
            self.until.retain(|_, end| *end > now);
        }
        if self.until.len() < self.max {
            self.until.insert(login, until);
        }
    }

    pub(super) fn has(&self, now: Instant, login: u64) -> bool {
        self.until.get(&login).is_some_and(|until| *until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::InterfaceId;

    #[test]
    fn a_users_flow_has_its_allowance_until_it_ends_and_no_more() {
        let t0 = Instant::now();
        let flow = |port: u16| Flow {
            interface: InterfaceId(0),
            transport: Transport::Udp,
            local: "203.0.113.1:5060".parse().unwrap(),
            remote: SocketAddr::from(([192, 0, 2, 1], port)),
            conn: None,
        };
        let mut users = UserFlows::new(10, 2);
        let end = t0 + Duration::from_secs(60);
        users.add(t0, &flow(1), end);
        assert_eq!((0..1_000).filter(|_| users.passes(t0, &flow(1))).count(), 50);
        assert!(!users.passes(t0, &flow(2)), "a neighbour behind the same NAT has none");
        assert!(users.passes(t0 + Duration::from_millis(100), &flow(1)));
        assert!(!users.passes(end, &flow(1)));
        for port in 3..10 {
            users.add(t0, &flow(port), end);
        }
        assert_eq!(users.flows.len(), 2, "bounded");
        users.add(end, &flow(11), end + Duration::from_secs(1));
        assert_eq!(users.flows.len(), 1, "an expired flow is replaced");
    }
}
