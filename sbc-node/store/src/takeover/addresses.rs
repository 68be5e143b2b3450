//! Keeps on the devices the floating addresses that this node holds, and no others.
//!
//! One command is under way at a time, and the next is chosen by the facts of that moment: the lease
//! may have run out meanwhile, or the cluster may have asked for an address. Releases go first.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::contract::{AddressProblem, DeviceCommand, DeviceReport, Host, Output, Settings};
use super::step::Step;
use sbc_cluster::Timing;
use sbc_edge::floating::{Lifetime, PERMIT_MARGIN, Placed};
use sbc_edge::transport::tcp::AddressLoss;

/// After this long without a fresh confirmation, an older one may be accepted.
const LATE: Duration = Duration::from_millis(400);
/// Two confirmations whose times are closer than this are the same one.
const SAME_CONFIRMATION: Duration = Duration::from_millis(1);
/// The pause before a release that has failed is tried again.
const RELEASE_AGAIN: Duration = Duration::from_millis(200);
/// Delays of the repeated gratuitous ARPs and neighbour advertisements after a takeover, in case a
/// switch misses the first.
const ANNOUNCE_AGAIN: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(3)];
/// The period of the later announcements. A router that has missed all earlier ones may otherwise keep
/// the former holder in its cache for hours.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(20);

/// The location at which an address should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    On,
    /// It is about to leave, and its calls still need it: it stays if it is there.
    Unchanged,
    /// It is wanted once a probe has shown that it is free. It stays if it is there.
    AfterProbe,
    Off,
}

/// The location at which an address is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Placement {
    /// An earlier process may have left it on its device.
    Inherited,
    Off,
    On,
    /// It could not be added or refreshed. Each refresh tries again.
    Failing,
    /// It could not be released. The kernel has removed it by `gone_at`.
    Lingering {
        retry_at: Instant,
        gone_at: Instant,
    },
}

struct FloatingAddress {
    placed: Placed,
    placement: Placement,
    goal: Goal,
}

impl FloatingAddress {
    fn is_taken(&self) -> bool {
        matches!(self.placement, Placement::On | Placement::Failing)
    }

    fn is_missing(&self) -> bool {
        self.goal == Goal::On && !self.is_taken()
    }

    fn is_in_the_way(&self, now: Instant, has_lease: bool) -> bool {
        match self.placement {
            Placement::Off => false,
            // A process that restarts at once may still hold the address, and its media flows.
            Placement::Inherited => self.goal == Goal::Off && has_lease,
            Placement::On | Placement::Failing => self.goal == Goal::Off,
            Placement::Lingering { retry_at, .. } => self.goal != Goal::On && now >= retry_at,
        }
    }
}

/// The use of the lease's confirmations. Each fresh one allows one round, which takes the missing
/// addresses and then refreshes all: see [`Lifetime`].
#[derive(Clone, Copy, Debug)]
enum Round {
    /// No address is taken or missing.
    Unneeded,
    Due {
        /// The time of the last round, or the time at which an address was first missing.
        since: Instant,
        /// The time at which it has first refused a confirmation of this lease as too old.
        refused_at: Option<Instant>,
    },
    Running {
        since: Instant,
    },
}

/// The floating addresses of this node's configuration.
pub(super) struct Addresses {
    all: Vec<FloatingAddress>,
    lifetime: Lifetime,
    /// With a fence: the time from the request for a confirmation until the fence closes.
    permitted_for: Option<Duration>,
    /// The time within which the kernel removes an address that is not refreshed.
    expiry: Duration,
    /// Until then, an address that only the previous process was configured with may be on a device.
    unknown_gone_at: Instant,
    round: Round,
    /// The time at which the confirmation for the last round was requested.
    confirmed_at: Option<Instant>,
    announce_at: Vec<Instant>,
    pending: Option<DeviceCommand>,
}

/// The lifetime of floating addresses. If none fits the delay, the addresses have a fence, and any
/// confirmation of a running lease is fresh enough.
pub(super) fn lifetime(handover: Duration) -> Lifetime {
    Lifetime::within(handover).unwrap_or(Lifetime { seconds: 1, fresh: handover })
}

impl Addresses {
    pub(super) fn new(settings: &Settings, now: Instant) -> Addresses {
        let all = settings.addresses.iter().map(|floating| FloatingAddress {
            placed: Placed { address: floating.address, device: floating.device.clone() },
            placement: Placement::Inherited,
            goal: Goal::Off,
        });
        let expiry = settings.handover.max(Timing::DEFAULT.handover);
        let permitted_for = settings.handover.saturating_sub(PERMIT_MARGIN);
        Addresses {
            all: all.collect(),
            lifetime: lifetime(settings.handover),
            permitted_for: settings.is_fenced().then_some(permitted_for),
            expiry,
            unknown_gone_at: now + expiry,
            round: Round::Unneeded,
            confirmed_at: None,
            announce_at: Vec::new(),
            pending: None,
        }
    }

    /// Sets the goal of each address. Returns whether this node has gained one.
    pub(super) fn aim(&mut self, now: Instant, goal_of: impl Fn(IpAddr) -> Goal) -> bool {
        let mut has_gained = false;
        for address in &mut self.all {
            let goal = goal_of(address.placed.address);
            has_gained |= goal == Goal::On && address.goal != Goal::On;
            address.goal = goal;
            if matches!(address.placement, Placement::Lingering { gone_at, .. } if now >= gone_at) {
                address.placement = Placement::Off;
            }
        }
        has_gained
    }

    /// Gives the next command, if one is due.
    pub(super) fn step(&mut self, step: &mut Step<'_, impl Host>) {
        if self.pending.is_some() {
            return;
        }
        self.pending = self.next_command(step);
        if let Some(command) = &self.pending {
            step.push(Output::Device(command.clone()));
        }
    }

    fn next_command(&mut self, step: &mut Step<'_, impl Host>) -> Option<DeviceCommand> {
        let now = step.now;
        let has_lease = step.facts.has_lease();
        if let Some(address) = self.all.iter().find(|a| a.is_in_the_way(now, has_lease)) {
            return Some(DeviceCommand::Release(address.placed.clone()));
        }
        if !self.is_active() {
            self.round = Round::Unneeded;
            self.announce_at.clear();
            return None;
        }
        let before = self.confirmed_at;
        self.begin_round(step);
        if let (Some(confirmed_at), Some(time)) = (self.confirmed_at, self.permitted_for)
            && self.confirmed_at != before
        {
            return Some(DeviceCommand::Permit(confirmed_at + time));
        }
        if let Round::Running { since } = self.round {
            if let Some(address) = self.all.iter().find(|a| a.is_missing()) {
                return Some(DeviceCommand::Take(address.placed.clone()));
            }
            self.round = Round::Due { since, refused_at: None };
            return Some(DeviceCommand::Refresh);
        }
        let planned = self.announce_at.len();
        self.announce_at.retain(|at| *at > now);
        let is_due = self.announce_at.len() < planned;
        if self.announce_at.is_empty() {
            self.announce_at.push(now + ANNOUNCE_EVERY);
        }
        is_due.then_some(DeviceCommand::Announce)
    }

    /// Has the addresses announced as soon as no other command is due.
    pub(super) fn announce_now(&mut self, now: Instant) {
        self.announce_at.push(now);
    }

    fn begin_round(&mut self, step: &mut Step<'_, impl Host>) {
        let now = step.now;
        let Some(age) = step.facts.lease_age else {
            if let Round::Due { refused_at, .. } = &mut self.round {
                *refused_at = None;
            }
            return;
        };
        let (since, refused_at) = match self.round {
            Round::Running { .. } => return,
            Round::Due { since, refused_at } => (since, refused_at),
            Round::Unneeded => (now, None),
        };
        self.round = Round::Due { since, refused_at };
        let confirmed_at = now.checked_sub(age).unwrap_or(now);
        let is_used = self.confirmed_at.is_some_and(|last| confirmed_at < last + SAME_CONFIRMATION);
        if is_used && !self.is_taking() {
            return;
        }
        if age > self.lifetime.fresh {
            if !self.is_starved(now, age) {
                self.round = Round::Due { since, refused_at: refused_at.or(Some(now)) };
                return;
            }
            step.status.address_late += 1;
            tracing::debug!(?age, "floating addresses are kept by an old confirmation");
        }
        // The kernel may have removed the addresses while this thread did not run.
        if now >= since + Duration::from_secs(self.lifetime.seconds.into()) {
            self.announce_later(now);
            self.announce_now(now);
        }
        self.round = Round::Running { since: now };
        self.confirmed_at = Some(confirmed_at);
    }

    /// Whether confirmations keep arriving too old. A single one may only have waited through an outage.
    /// So the confirmation of this `age` must have been requested after another was refused.
    fn is_starved(&self, now: Instant, age: Duration) -> bool {
        let Round::Due { since, refused_at: Some(refused_at) } = self.round else { return false };
        now >= since + LATE && refused_at + age < now
    }

    /// Takes the result of the last command.
    pub(super) fn note(&mut self, step: &mut Step<'_, impl Host>, report: &DeviceReport) {
        let Some(command) = self.pending.take() else { return };
        let taken = step.status.addresses_taken;
        for address in &mut self.all {
            let has_failed = report.failing.contains(&address.placed.address);
            match &command {
                DeviceCommand::Take(placed) if *placed == address.placed => {
                    note_put(step, address, has_failed, true);
                }
                DeviceCommand::Refresh if address.is_taken() => {
                    note_put(
                        step,
                        address,
                        has_failed,
                        report.back.contains(&address.placed.address),
                    );
                }
                DeviceCommand::Release(placed) if *placed == address.placed => {
                    note_release(step, address, has_failed, self.expiry);
                }
                DeviceCommand::Permit(_)
                | DeviceCommand::Take(_)
                | DeviceCommand::Refresh
                | DeviceCommand::Release(_)
                | DeviceCommand::Announce => {}
            }
        }
        if step.status.addresses_taken > taken {
            self.announce_later(step.now);
        }
    }

    fn announce_later(&mut self, now: Instant) {
        self.announce_at = ANNOUNCE_AGAIN.iter().map(|after| now + *after).collect();
    }

    /// Whether an address is taken or missing, so that each confirmation of the lease matters.
    fn is_active(&self) -> bool {
        self.all.iter().any(|address| address.is_taken() || address.is_missing())
    }

    fn is_taking(&self) -> bool {
        self.all.iter().any(FloatingAddress::is_missing)
    }

    /// Whether no address is missing and no command is under way.
    pub(super) fn is_settled(&self) -> bool {
        let is_probing = self.all.iter().any(|address| address.goal == Goal::AfterProbe);
        self.pending.is_none() && !self.is_taking() && !is_probing
    }

    /// Whether an address is taken, or the lease's confirmation allows that in this step.
    pub(super) fn is_ready(&self, step: &Step<'_, impl Host>, ip: IpAddr) -> bool {
        let is_usable = |age| age <= self.lifetime.fresh || self.is_starved(step.now, age);
        let is_round_due = matches!(self.round, Round::Running { .. })
            || step.facts.lease_age.is_some_and(is_usable);
        is_round_due || self.all.iter().any(|a| a.placed.address == ip && a.is_taken())
    }

    /// Whether an address is not on its device, and no command could put it there.
    pub(super) fn is_off(&self, now: Instant, ip: IpAddr) -> bool {
        let is_coming = matches!(&self.pending, Some(DeviceCommand::Take(p)) if p.address == ip);
        match self.all.iter().find(|address| address.placed.address == ip) {
            Some(address) => address.placement == Placement::Off && !is_coming,
            None => now >= self.unknown_gone_at,
        }
    }

    pub(super) fn placed(&self) -> impl Iterator<Item = IpAddr> {
        let placed = self.all.iter().filter(|address| address.placement == Placement::On);
        placed.map(|address| address.placed.address)
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = AddressProblem> {
        let failing = self.all.iter().filter(|address| address.placement == Placement::Failing);
        failing.map(|address| AddressProblem::Failing(address.placed.clone()))
    }
}

fn note_put(
    step: &mut Step<'_, impl Host>,
    address: &mut FloatingAddress,
    has_failed: bool,
    is_new: bool,
) {
    if has_failed {
        step.status.address_errors += u64::from(address.placement != Placement::Failing);
        address.placement = Placement::Failing;
        return;
    }
    if is_new || address.placement != Placement::On {
        step.status.addresses_taken += 1;
        let Placed { address, device } = &address.placed;
        tracing::info!(%address, %device, "took a floating address");
    }
    address.placement = Placement::On;
}

fn note_release(
    step: &mut Step<'_, impl Host>,
    address: &mut FloatingAddress,
    has_failed: bool,
    expiry: Duration,
) {
    if has_failed {
        step.status.address_errors += 1;
        let gone_at = match address.placement {
            Placement::Lingering { gone_at, .. } => gone_at,
            Placement::Inherited | Placement::Off | Placement::On | Placement::Failing => {
                step.now + expiry
            }
        };
        address.placement = Placement::Lingering { retry_at: step.now + RELEASE_AGAIN, gone_at };
        return;
    }
    if address.placement == Placement::On {
        step.status.addresses_released += 1;
        tracing::info!(address = %address.placed.address, "released a floating address");
        // The resets follow the release, because a fence would drop them until then.
        if !step.facts.has_lease() {
            let addresses = [address.placed.address].into();
            step.push(Output::Disconnect { step: None, addresses, loss: AddressLoss::Fresh });
        }
    }
    address.placement = Placement::Off;
}
