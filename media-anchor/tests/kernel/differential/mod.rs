//! Plays generated configurations of the host without a kernel relay, with eBPF and with nftables, and
//! expects the same packets from all three.
//!
//! `HOST_SEEDS=N` plays N seeds instead of one. Each seed has every change once.

mod changes;
mod host;

use std::time::{Duration, Instant};

use media_anchor::kernel::KernelMode;
use media_anchor::offload::{Path, UserspaceReason};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::netns::available;
use changes::{CHANGES, Change, NAT};
use host::{Host, Seen};

const PATIENCE: Duration = Duration::from_secs(60);
/// The number of bursts in a row for which the hosts must agree. They take longer than a refused flow
/// waits for its next attempt.
const AGREEMENTS: usize = 8;

/// A call on one kind of host, during which changes are made and undone.
struct Scenario {
    is_ipv6: bool,
    nat: &'static Change,
    /// A change is made at its first mention, and undone at its second.
    steps: Vec<&'static Change>,
}

fn scenarios(seed: u64) -> Vec<Scenario> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut changes: Vec<&Change> = CHANGES.iter().collect();
    changes.shuffle(&mut random);
    // A translated flow never enters the kernel, so only the hosts without one show each change at work.
    let (translating, plain): (Vec<_>, Vec<_>) = NAT.iter().partition(|nat| nat.reason.is_some());
    let groups = changes.chunks(4).zip(plain.into_iter().cycle());
    let groups = groups.chain(changes.chunks(1).zip(translating));
    let scenario = |(group, nat): (&[&'static Change], _)| {
        let mut steps = [group, group].concat();
        steps.shuffle(&mut random);
        Scenario { is_ipv6: random.random(), nat, steps }
    };
    groups.map(scenario).collect()
}

#[test]
fn the_kernel_relays_deliver_the_same_packets_as_the_network_stack() {
    if !available("the_kernel_relays_deliver_the_same_packets") {
        return;
    }
    let seeds = std::env::var("HOST_SEEDS").map_or(1, |count| count.parse().expect("a number"));
    for seed in 0..seeds {
        std::thread::scope(|scope| {
            for scenario in scenarios(seed) {
                scope.spawn(move || play(seed, &scenario));
            }
        });
    }
}

fn play(seed: u64, scenario: &Scenario) {
    let modes = [KernelMode::Off, KernelMode::Ebpf, KernelMode::Nftables];
    let hosts = modes.map(|mode| Host::start(mode, scenario.is_ipv6, scenario.nat));
    let Some(mut hosts) = hosts.into_iter().collect::<Option<Vec<Host>>>() else { return };
    let mut story = format!("seed {seed}, IPv6 {}: {}", scenario.is_ipv6, scenario.nat.name);
    let mut active = vec![scenario.nat];
    let first = until_agreed(&mut hosts, &active, &story);
    assert!(first.is_complete(), "{story}: the call has no media: {first:?}");
    for change in &scenario.steps {
        match active.iter().position(|it| it.name == change.name) {
            Some(at) => {
                active.remove(at);
                hosts.iter().for_each(|host| host.run(change.undo));
                story += &format!("; undo: {}", change.name);
            }
            None => {
                active.push(change);
                hosts.iter().for_each(|host| host.run(change.make));
                story += &format!("; {}", change.name);
            }
        }
        until_agreed(&mut hosts, &active, &story);
    }
}

/// Sends bursts until all hosts deliver the same, each on the path that the changes call for.
fn until_agreed(hosts: &mut [Host], active: &[&Change], story: &str) -> Seen {
    let deadline = Instant::now() + PATIENCE;
    let mut agreements = 0;
    loop {
        hosts.iter_mut().for_each(Host::send_burst);
        std::thread::sleep(Duration::from_millis(40));
        let mut seen: Vec<Seen> = hosts.iter_mut().map(Host::collect).collect();
        let paths: Vec<Path> = hosts[1..].iter().map(Host::path).collect();
        let agree =
            seen.iter().all(|it| *it == seen[0]) && paths.iter().all(|it| fits(*it, active));
        agreements = if agree { agreements + 1 } else { 0 };
        if agreements == AGREEMENTS {
            return seen.swap_remove(0);
        }
        assert!(
            Instant::now() < deadline,
            "{story}\nebpf, nftables: {paths:?}\noff, ebpf, nftables: {seen:?}"
        );
    }
}

/// A flow must be in the kernel unless a change needs the stack, and must then name the reason.
fn fits(path: Path, active: &[&Change]) -> bool {
    let mut reasons = active.iter().filter_map(|change| change.reason);
    match path {
        // eBPF leaves only the long packets to userspace.
        Path::Kernel => reasons.all(|reason| reason == UserspaceReason::Mtu),
        Path::Userspace(shown) => reasons.any(|reason| reason == shown),
    }
}
