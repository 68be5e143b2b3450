//! One stripe of the sources: their part of pike's tree, the dictionary counts, and the flows of
//! registered users. `mod.rs` decides which stripe a source belongs to.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hashbrown::HashMap;

use super::{Dictionary, DictionaryConfig, GuardConfig, Pike, PikeConfig};
use crate::net::{Flow, Transport};

#[derive(Debug)]
pub(super) struct Stripe {
    pub(super) pike: Pike,
    pub(super) dictionary: Dictionary,
    pub(super) users: UserFlows,
    pub(super) logins: Logins,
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
            logins: Logins { max: MAX_FLOWS.div_ceil(count), until: HashMap::new() },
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

/// Flows over which a user registered, each with a token bucket. Messages within it are not counted
/// by pike; those beyond it are. If the table is full, new flows get no allowance.
#[derive(Debug)]
pub(super) struct UserFlows {
    per_second: u16,
    max: usize,
    /// By flow: when the allowance ends, and when the bucket is full again.
    flows: HashMap<Key, (Instant, Instant)>,
}

impl UserFlows {
    fn new(per_second: u16, max: usize) -> UserFlows {
        UserFlows { per_second, max, flows: HashMap::new() }
    }

    pub(super) fn add(&mut self, now: Instant, flow: &Flow, until: Instant) {
        let key = (flow.remote, flow.transport);
        if let Some((end, _)) = self.flows.get_mut(&key) {
            *end = until;
            return;
        }
        if self.flows.len() >= self.max {
            self.flows.retain(|_, (end, _)| *end > now);
        }
        if self.flows.len() < self.max {
            self.flows.insert(key, (until, now));
        }
    }

    pub(super) fn has(&self, now: Instant, flow: &Flow) -> bool {
        self.flows.get(&(flow.remote, flow.transport)).is_some_and(|(until, _)| *until > now)
    }

    pub(super) fn passes(&mut self, now: Instant, flow: &Flow) -> bool {
        if self.flows.is_empty() || self.per_second == 0 {
            return false;
        }
        let key = (flow.remote, flow.transport);
        let Some((until, full_at)) = self.flows.get_mut(&key) else { return false };
        if *until <= now {
            self.flows.remove(&key);
            return false;
        }
        let token = Duration::from_secs(1) / u32::from(self.per_second);
        let next = (*full_at).max(now) + token;
        let fits = next - now <= Duration::from_secs(1) * BURST;
        if fits {
            *full_at = next;
        }
        fits
    }
}

/// The users that a registrar behind the proxy has accepted, each by a hash with its flow. If the table is
/// full, new ones are not noted.
#[derive(Debug)]
pub(super) struct Logins {
    max: usize,
    until: HashMap<u64, Instant>,
}

impl Logins {
    pub(super) fn add(&mut self, now: Instant, login: u64, until: Instant) {
        if self.until.remove(&login).is_none() && self.until.len() >= self.max {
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
