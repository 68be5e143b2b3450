//! Decides whether the host's rules let the kernel relay a flow.
//!
//! No packet of such a flow passes the rules. So the flow stays in userspace if a rule may do anything
//! to it but accept it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::super::backend::Device;
use super::super::plan::Reason;
use super::conntrack::Conntrack;
use super::packet::Packet;
use super::ruleset::{Ruleset, Unseen};
use super::trace::{Age, Effects};
use super::watch::Watch;
use crate::offload::{Firewall, Flow};

/// Maximum number of rules that are evaluated for new flows between two polls, which takes some 50 ms.
/// Further flows are refused for now, so that the removal of flows does not wait.
const COST_PER_POLL: usize = 500_000;
/// The status shows an obstacle for this long. A refused flow meets it again sooner.
const SHOWN_FOR: Duration = Duration::from_secs(15);

/// The host's rules as the kernel relay sees them.
pub(crate) struct FlowCheck {
    watch: Watch,
    ruleset: Arc<Ruleset>,
    /// The number of changes of `ruleset`.
    generation: u64,
    /// `Some` while the host may translate addresses.
    conntrack: Option<Conntrack>,
    /// The number of rules evaluated since the last poll.
    cost: usize,
    /// The last reason for which the present rules have kept a flow in userspace.
    obstacle: Option<String>,
    /// The last time at which any rules have done so.
    refused_at: Option<Instant>,
}

/// A flow, with the devices by which it arrives and leaves. `None` stands for any device.
pub(crate) struct RoutedFlow<'r> {
    pub(crate) flow: &'r Flow,
    pub(crate) ingress: Option<&'r Device>,
    pub(crate) egress: Option<&'r Device>,
}

impl FlowCheck {
    /// Follows the rules of the calling thread's network namespace.
    pub(crate) fn start() -> io::Result<FlowCheck> {
        let watch = Watch::start()?;
        let ruleset = Arc::default();
        let mut check = FlowCheck {
            watch,
            ruleset,
            generation: 0,
            conntrack: None,
            cost: 0,
            obstacle: None,
            refused_at: None,
        };
        check.poll();
        Ok(check)
    }

    pub(crate) fn firewall(&self) -> Arc<dyn Firewall> {
        self.watch.rules.clone()
    }

    /// Takes over the last reading of the rules.
    pub(crate) fn poll(&mut self) {
        self.cost = 0;
        if self.refused_at.take_if(|at| at.elapsed() > SHOWN_FOR).is_some() {
            self.obstacle = None;
        }
        let ruleset = self.watch.rules.ruleset();
        if Arc::ptr_eq(&ruleset, &self.ruleset) {
            return;
        }
        if !may_translate(&ruleset) {
            self.conntrack = None;
        } else if self.conntrack.is_none() {
            self.conntrack = Conntrack::open().ok();
        }
        self.ruleset = ruleset;
        self.generation += 1;
        self.obstacle = None;
    }

    /// Has the rules read each second, for the next few seconds.
    pub(crate) fn keep_fresh(&self, now: Instant) {
        self.watch.rules.keep_fresh(now);
    }

    /// A verdict of [`FlowCheck::check_running`] holds until this number changes.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    pub(crate) fn obstacle(&self) -> Option<&str> {
        self.obstacle.as_deref()
    }

    /// Whether the time for new flows is used up until the next poll.
    pub(crate) fn is_busy(&self) -> bool {
        self.cost > COST_PER_POLL
    }

    /// Checks a flow that is new to this node. If it has no entry in connection tracking, it is still to
    /// begin, and the rules say whether it will be translated. A standby flow never has an entry, so that
    /// is decided when its call comes here.
    pub(crate) fn check_new(&mut self, routed: &RoutedFlow<'_>) -> Result<(), Reason> {
        let translates = self.check_rules(routed, Age::New)?;
        if routed.flow.id.is_standby() {
            return Ok(());
        }
        let has_entry = self.check_connections(routed.flow)?;
        match translates {
            Some(chain) if !has_entry => Err(self.blame(chain, "may translate them", Reason::Nat)),
            Some(_) | None => Ok(()),
        }
    }

    /// Checks a flow in the kernel. As in the stack, a new rule for NAT does not apply to it.
    pub(crate) fn check_running(&mut self, routed: &RoutedFlow<'_>) -> Result<(), Reason> {
        self.check_rules(routed, Age::Running)?;
        self.check_connections(routed.flow).map(drop)
    }

    /// Refuses a flow that the host translates. Returns whether the outbound connection has an entry.
    pub(crate) fn check_connections(&mut self, flow: &Flow) -> Result<bool, Reason> {
        let Some(conntrack) = &mut self.conntrack else { return Ok(false) };
        let inbound =
            conntrack.is_translated(canonical(flow.arrives.dst), canonical(flow.arrives.src));
        let outbound =
            conntrack.is_translated(canonical(flow.leaves.src), canonical(flow.leaves.dst));
        if inbound == Some(true) || outbound == Some(true) {
            self.report("this host translates their addresses (NAT)".to_owned());
            return Err(Reason::Nat);
        }
        Ok(outbound.is_some())
    }

    /// Returns the chain that may translate the first outbound packet.
    fn check_rules(&mut self, routed: &RoutedFlow<'_>, age: Age) -> Result<Option<usize>, Reason> {
        if self.ruleset.lacks_nftables {
            self.report("the rules of nftables cannot be read".to_owned());
            return Err(Reason::Firewall);
        }
        let Flow { arrives, leaves, dscp, .. } = *routed.flow;
        let inbound = packet(false, arrives.dst, arrives.src, routed.ingress);
        self.check_effects(&self.ruleset.trace(&inbound, age))?;
        let outbound = packet(true, leaves.src, leaves.dst, routed.egress);
        let effects =
            self.ruleset.trace(&Packet { dscp: Some(dscp.unwrap_or(0)), ..outbound }, age);
        self.check_effects(&effects)?;
        Ok(effects.translates)
    }

    fn check_effects(&mut self, effects: &Effects) -> Result<(), Reason> {
        self.cost += effects.cost;
        for (chain, effect, reason) in [
            (effects.inspects, "must see each packet", Reason::Firewall),
            (effects.drops, "may drop their packets", Reason::Firewall),
            (effects.rewrites, "changes their packets", Reason::Firewall),
            (effects.marks, "marks their packets", Reason::Mark),
        ] {
            if let Some(chain) = chain {
                return Err(self.blame(chain, effect, reason));
            }
        }
        Ok(())
    }

    fn blame(&mut self, chain: usize, effect: &str, reason: Reason) -> Reason {
        self.report(format!("{} {effect}", self.ruleset.chains[chain].title));
        reason
    }

    /// Logs only the first obstacle after a time without any, because each call may meet one.
    fn report(&mut self, obstacle: String) {
        if self.refused_at.replace(Instant::now()).is_none() {
            tracing::info!(reason = obstacle, "the kernel relay leaves streams to userspace");
        }
        self.obstacle = Some(obstacle);
    }
}

/// Asking connection tracking would load its module, so rules that cannot be read count only if it is
/// loaded already.
fn may_translate(ruleset: &Ruleset) -> bool {
    let is_unreadable = matches!(ruleset.unseen, Some(Unseen::Unreadable { .. }));
    ruleset.base_chains.iter().any(|base| base.is_nat)
        || is_unreadable
            && std::path::Path::new("/proc/sys/net/netfilter/nf_conntrack_count").exists()
}

fn packet(
    is_outbound: bool,
    local: SocketAddr,
    peer: SocketAddr,
    device: Option<&Device>,
) -> Packet<'_> {
    Packet {
        is_outbound,
        local: local.ip().to_canonical(),
        local_ports: local.port()..=local.port(),
        peer: Some(canonical(peer)),
        device: device.map(|device| (device.index, device.name.as_str())),
        dscp: None,
    }
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}
