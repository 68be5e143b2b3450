//! A node alone or a cluster of three, in networks of its own, and the loads that it can be given.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use sbc_tests::groups::with_addresses;
use sbc_tests::load::number;
use sbc_tests::three::{Plan, Three};
use sbc_tests::usage::Usage;

use crate::peers::{Peers, Wave};

/// Address groups of a cluster. Together they have media ports for 120,000 calls.
const GROUPS: usize = 9;
/// The calls of a wave.
const WAVE: usize = 270;
/// The waves that are up at a time, so that a call's latches are written before its end.
const WAVES_UP: usize = 3;

#[derive(Clone, Copy)]
pub(crate) enum Relay {
    Kernel,
    Userspace,
}

pub(crate) struct System {
    pub(crate) name: String,
    three: Three,
    /// The addresses that get calls.
    addresses: Vec<SocketAddr>,
    peers: Peers,
    /// The calls that `talk` keeps up.
    talking: Option<Wave>,
}

impl System {
    pub(crate) fn alone(relay: Relay) -> System {
        let edit = match relay {
            Relay::Kernel => |_: &Path, config: String| tuned(without_cluster(&config), "auto"),
            Relay::Userspace => |_: &Path, config: String| tuned(without_cluster(&config), "off"),
        };
        let mut three = Three::without_nodes(Plan { failover: "none", ..plan(edit) });
        three.nodes.push(Some(three.start(1)));
        System::new("alone", three, vec![([10, 1, 0, 11], 5060).into()])
    }

    /// Node 1 leads. The first `active` nodes get calls.
    pub(crate) fn cluster(relay: Relay, active: usize) -> System {
        let three = Three::with(plan(match relay {
            Relay::Kernel => |_, config| tuned(&with_addresses(&config, GROUPS), "auto"),
            Relay::Userspace => |_, config| tuned(&with_addresses(&config, GROUPS), "off"),
        }));
        three.spread(GROUPS);
        three.lead(1);
        let groups = (0..).take(GROUPS).filter(|group: &u8| usize::from(*group) % 3 < active);
        let addresses = groups.map(|group| ([10, 1, 0, 100 + group], 5060).into()).collect();
        System::new(&format!("{active} of 3 active"), three, addresses)
    }

    fn new(name: &str, three: Three, addresses: Vec<SocketAddr>) -> System {
        let peers = Peers::new(&three.net);
        System { name: name.to_owned(), three, addresses, peers, talking: None }
    }

    pub(crate) fn usage(&self) -> Vec<Usage> {
        self.three.nodes.iter().flatten().map(Usage::of).collect()
    }

    /// Sets up calls that stay up, without audio.
    pub(crate) fn fill(&mut self, calls: u64) {
        while self.peers.calls < calls {
            self.peers.dial(&self.addresses, WAVE);
        }
        self.name = format!("{calls} calls up");
        println!("\nafter the set-up of {}", self.shortfalls());
    }

    /// Makes calls with a few packets of audio, as fast as the system takes them, up to `RATE` a second.
    /// Returns their number.
    pub(crate) fn call(&mut self, until: Instant) -> u64 {
        let pause = Duration::from_secs_f64(WAVE as f64 / number("RATE", "1500") as f64);
        let first = self.peers.calls;
        let mut up = VecDeque::new();
        while Instant::now() < until || !up.is_empty() {
            let next_at = Instant::now() + pause;
            let is_dialling = Instant::now() < until;
            if is_dialling {
                up.push_back(self.peers.dial(&self.addresses, WAVE));
            }
            for wave in &mut up {
                self.peers.talk(wave);
            }
            if (up.len() == WAVES_UP || !is_dialling)
                && let Some(wave) = up.pop_front()
            {
                self.peers.hang_up(&wave);
            }
            std::thread::sleep(next_at.saturating_duration_since(Instant::now()));
        }
        self.peers.calls - first
    }

    /// Sends the audio of one wave of calls, as fast as the system relays it. Returns the number of packets.
    pub(crate) fn talk(&mut self, until: Instant) -> u64 {
        let wave = self.talking.get_or_insert_with(|| self.peers.dial(&self.addresses, WAVE));
        let mut packets = 0;
        while Instant::now() < until {
            packets += self.peers.talk(wave);
        }
        packets
    }

    /// The bytes that the leader has sent to each follower, for each call.
    pub(crate) fn log_per_call(&self) -> f64 {
        self.three.node(1).sum("sbc_cluster_peer_sent_bytes_total") / 2.0 / self.peers.calls as f64
    }

    /// A line with the numbers of calls, of answers without a commit, and of lapsed leases.
    pub(crate) fn shortfalls(&self) -> String {
        let count = |metric| -> u64 {
            self.three.nodes.iter().flatten().map(|node| node.metric(metric, "")).sum()
        };
        format!(
            "{}: {} calls, {} answered without a commit, {} lapsed leases",
            self.name,
            self.peers.calls,
            count("sbc_calls_unprotected_total"),
            count("sbc_cluster_lease_lapses_total")
        )
    }
}

impl Drop for System {
    /// All nodes end at once, or each would take over the calls of the one before it.
    fn drop(&mut self) {
        if self.three.nodes.len() > 1 && !std::thread::panicking() {
            self.three.kill_machines(&[1, 2, 3]);
        }
    }
}

fn plan(edit: fn(&Path, String) -> String) -> Plan {
    Plan { media_timeout_s: 3_600, edit, ..Plan::default() }
}

fn without_cluster(config: &str) -> &str {
    config.split_once("[cluster]").expect("a cluster's configuration").0
}

fn tuned(config: &str, kernel: &str) -> String {
    let config = config.replace("20000-29999", "6000-32767").replace("30000-39999", "6000-32767");
    format!(
        "{config}\n[media]\nkernel = \"{kernel}\"\nquarantine = \"2s\"\n\n\
         [guard]\ntrusted = [\"10.0.0.0/8\"]\n\n\
         [overload]\ncpu-low = 0.999\ncpu-high = 1.0\ndelay-low = \"50s\"\ndelay-high = \"60s\"\n"
    )
}
