//! Two ICE agents, each possibly behind a NAT, on virtual time.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::ice::{Agent, CANDIDATES_MAX, CheckResult, Credentials, Mode};

const TICK: Duration = Duration::from_millis(100);
const CONTROLLING: Mode = Mode::Full { controls: true };
const CONTROLLED: Mode = Mode::Full { controls: false };

/// The host address of each agent, and the address of its NAT.
const HOSTS: [&str; 2] = ["10.0.0.1:30000", "192.168.7.7:5000"];
const NATS: [&str; 2] = ["198.51.100.1:40000", "203.0.113.5:41000"];

fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn credentials(ufrag: &str) -> Credentials {
    Credentials::new(ufrag, &format!("{ufrag}+0123456789012345678901")).unwrap()
}

struct Host {
    agent: Agent,
    local: SocketAddr,
    /// The address that others see.
    public: SocketAddr,
    /// With a NAT: the addresses that may send through it.
    opened: Option<HashSet<SocketAddr>>,
}

struct Network {
    now: Instant,
    hosts: [Host; 2],
    /// Every datagram of the first host, with its time.
    sent: Vec<(Instant, SocketAddr)>,
    /// Loses everything.
    cut: bool,
}

impl Network {
    /// `nats` says which of the agents is behind one. They know each other's credentials.
    fn new(modes: [Mode; 2], nats: [bool; 2]) -> Network {
        let host = |n: usize| {
            let public = if nats[n] { NATS[n] } else { HOSTS[n] };
            Host {
                agent: Agent::new(credentials(["here", "them"][n]), modes[n]),
                local: address(HOSTS[n]),
                public: address(public),
                opened: nats[n].then(HashSet::new),
            }
        };
        let hosts = [host(0), host(1)];
        let mut network = Network { now: Instant::now(), hosts, sent: Vec::new(), cut: false };
        network.describe(0, &[]);
        network.describe(1, &[]);
        network
    }

    /// Agent `n` reads the other's SDP. It has the host address, and `further` ones.
    fn describe(&mut self, n: usize, further: &[SocketAddr]) {
        let other = &self.hosts[1 - n];
        let (theirs, local) = (other.agent.ours().clone(), other.local);
        let addresses = std::iter::once(local).chain(further.iter().copied());
        self.hosts[n].agent.peer(&theirs, addresses);
    }

    /// Carries a datagram of host `n`, and the answers to it.
    fn carry(&mut self, n: usize, to: SocketAddr, data: &[u8]) {
        let host = &mut self.hosts[n];
        if let Some(opened) = &mut host.opened {
            opened.insert(to);
        }
        let from = host.public;
        if n == 0 {
            self.sent.push((self.now, to));
        }
        let other = &mut self.hosts[1 - n];
        let passes = other.opened.as_ref().is_none_or(|opened| opened.contains(&from));
        if to != other.public || !passes || self.cut {
            return;
        }
        if let CheckResult::Answer { data, .. } = other.agent.handle(self.now, from, data) {
            self.carry(1 - n, from, &data);
        }
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += TICK;
            for n in [0, 1] {
                if let Some((to, data)) = self.hosts[n].agent.poll(self.now) {
                    self.carry(n, to, &data);
                }
            }
        }
    }

    fn targets(&self) -> [Option<SocketAddr>; 2] {
        [0, 1].map(|n: usize| self.hosts[n].agent.target())
    }

    /// Each agent sends to where the other is seen.
    fn connected(&self) -> bool {
        self.targets() == [Some(self.hosts[1].public), Some(self.hosts[0].public)]
    }
}

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn rfc8445_a_full_agent_behind_a_nat_reaches_full_and_lite_peers() {
    for (modes, name) in [
        ([CONTROLLING, CONTROLLED], "we offer"),
        ([CONTROLLED, CONTROLLING], "the peer offers"),
        ([CONTROLLING, CONTROLLING], "both claim to control"),
        ([CONTROLLED, CONTROLLED], "nobody wants to control"),
        ([CONTROLLING, Mode::Lite], "the peer is a lite agent"),
    ] {
        let mut network = Network::new(modes, [true, false]);
        network.pass(2 * SECOND);
        assert!(network.connected(), "{name}: {:?}", network.targets());
    }
    let mut lite = Network::new([Mode::Lite, CONTROLLING], [true, false]);
    lite.pass(60 * SECOND);
    assert_eq!(lite.targets(), [None, None], "which is why there is full ICE");
}

#[test]
fn two_nats_open_when_the_peer_has_a_reflexive_candidate() {
    let mut network = Network::new([CONTROLLED, CONTROLLING], [true, true]);
    network.describe(0, &[address(NATS[1])]);
    network.describe(1, &[address(NATS[0])]);
    network.pass(4 * SECOND);
    assert!(network.connected(), "{:?}", network.targets());
}

#[test]
fn rfc7675_media_stops_when_the_peer_no_longer_answers_and_comes_back() {
    let mut network = Network::new([CONTROLLING, CONTROLLED], [true, false]);
    network.pass(2 * SECOND);
    network.sent.clear();
    network.pass(60 * SECOND);
    assert!(network.connected());
    // Ten to fifteen checks for consent, and the answers to those of the peer.
    assert!((20..=31).contains(&network.sent.len()), "{}", network.sent.len());
    network.cut = true;
    network.pass(20 * SECOND);
    assert!(network.connected(), "a short outage changes nothing");
    network.pass(17 * SECOND);
    assert_eq!(network.targets(), [None, None]);
    network.cut = false;
    network.pass(20 * SECOND);
    assert!(network.connected(), "{:?}", network.targets());
}

#[test]
fn a_description_cannot_make_us_flood_others() {
    let mut network = Network::new([CONTROLLING, CONTROLLED], [true, false]);
    network.cut = true;
    let victims: Vec<SocketAddr> = (1..=100).map(|n| ([203, 0, 113, 66], n).into()).collect();
    network.describe(0, &victims);
    network.pass(SECOND);
    let distinct = |sent: &[(Instant, SocketAddr)]| -> usize {
        sent.iter().map(|(_, to)| to).collect::<HashSet<_>>().len()
    };
    assert_eq!(distinct(&network.sent), 4);
    network.pass(600 * SECOND);
    assert_eq!(distinct(&network.sent), CANDIDATES_MAX);
    assert_eq!(network.sent.len(), 10 * CANDIDATES_MAX);
    let pace = network.sent.windows(2).map(|pair| pair[1].0 - pair[0].0).min();
    assert!(pace >= Some(TICK), "{pace:?}");
}

#[test]
fn rfc8445_9_a_restart_keeps_the_target_until_another_is_nominated() {
    let mut network = Network::new([CONTROLLED, CONTROLLING], [true, false]);
    network.pass(2 * SECOND);
    network.hosts[0].agent.restart(credentials("next"));
    network.hosts[1].agent.restart(credentials("then"));
    assert!(network.connected());
    network.hosts[1].public = address("192.168.7.8:6000");
    network.hosts[1].local = address("192.168.7.8:6000");
    network.describe(0, &[]);
    network.describe(1, &[]);
    network.pass(2 * SECOND);
    assert!(network.connected(), "{:?}", network.targets());
}

#[test]
fn another_node_goes_on_with_the_nominated_address() {
    let mut network = Network::new([CONTROLLED, CONTROLLING], [true, false]);
    network.pass(2 * SECOND);
    let host = &mut network.hosts[0];
    let target = host.agent.target().unwrap();
    host.agent = Agent::new(host.agent.ours().clone(), CONTROLLING);
    network.describe(0, &[]);
    network.hosts[0].agent.resume(target);
    assert!(network.connected(), "at once");
    network.pass(90 * SECOND);
    assert!(network.connected(), "with the peer's consent: {:?}", network.targets());
}

#[test]
fn an_answer_from_elsewhere_or_without_the_password_proves_nothing() {
    let mut network = Network::new([CONTROLLING, CONTROLLED], [false, false]);
    let (to, check) = network.hosts[0].agent.poll(network.now).unwrap();
    let other = &mut network.hosts[1];
    let answer = other.agent.handle(network.now, address(HOSTS[0]), &check);
    let CheckResult::Answer { data, .. } = answer else { panic!("{answer:?}") };
    let mut forged = data.clone();
    *forged.last_mut().unwrap() ^= 1;
    let agent = &mut network.hosts[0].agent;
    assert_eq!(agent.handle(network.now, address("203.0.113.66:1"), &data), CheckResult::Ignored);
    assert_eq!(agent.handle(network.now, to, &forged), CheckResult::Ignored);
    assert_eq!(agent.target(), None);
    let outcome = agent.handle(network.now, to, &data);
    assert_eq!((outcome, agent.target()), (CheckResult::Checked { moved: true }, Some(to)));
}
