//! Defends the addresses that this node holds against other machines that claim them (RFC 5227 §2.4).
//!
//! The node keeps the address, announces it again, and raises an alarm. Giving it up would let any
//! misconfigured machine end all calls. `conflicts.rs` covers the time before an address is taken.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use sbc_edge::floating::{Mac, Placed};

use super::contract::{AddressProblem, Host, Output, Settings};
use super::step::Step;

const READ_EVERY: Duration = Duration::from_secs(1);
/// `DEFEND_INTERVAL` of RFC 5227. It keeps two defenders from flooding the network.
const DEFEND_INTERVAL: Duration = Duration::from_secs(10);
/// The other machine is heard only when it sends ARP, so the alarm outlasts its pauses.
const ALARM_LASTS: Duration = Duration::from_secs(300);

struct Entry {
    placed: Placed,
    /// `None` while this node does not listen for claims.
    read_at: Option<Instant>,
    /// The latest claim, and the end of its alarm.
    claim: Option<(Mac, Instant)>,
}

pub(super) struct Defence {
    /// Empty if the probes are turned off, because the network then answers in the name of others.
    entries: Vec<Entry>,
    defended_at: Option<Instant>,
}

impl Defence {
    pub(super) fn new(settings: &Settings) -> Defence {
        let defended = if settings.probes_addresses { &settings.addresses[..] } else { &[] };
        let entries = defended.iter().map(|floating| Entry {
            placed: Placed { address: floating.address, device: floating.device.clone() },
            read_at: None,
            claim: None,
        });
        Defence { entries: entries.collect(), defended_at: None }
    }

    /// Listens for claims of the addresses in `status.placed`. Without a lease it does not, because
    /// the claim may then come from the next holder.
    pub(super) fn step(&mut self, step: &mut Step<'_, impl Host>) {
        let now = step.now;
        for entry in &mut self.entries {
            let address = entry.placed.address;
            let row = step.facts.addresses.get(&address);
            let is_held = step.facts.has_lease()
                && row.is_some_and(|row| row.is_held_by(step.id))
                && step.status.placed.contains(&address);
            entry.claim.take_if(|(_, until)| !is_held || now >= *until);
            if !is_held {
                if entry.read_at.take().is_some() {
                    step.push(Output::EndClaims(address));
                }
                continue;
            }
            // The first read opens a socket, which must not delay a takeover.
            if now >= *entry.read_at.get_or_insert(now + READ_EVERY) {
                entry.read_at = Some(now + READ_EVERY);
                step.push(Output::ReadClaims(entry.placed.clone()));
            }
        }
    }

    /// Notes a claim. Returns whether the addresses must be announced now.
    pub(super) fn note_claim(&mut self, now: Instant, ip: IpAddr, by: Mac) -> bool {
        let Some(entry) = self.entries.iter_mut().find(|it| it.placed.address == ip) else {
            return false;
        };
        if entry.claim.replace((by, now + ALARM_LASTS)).is_none() {
            tracing::error!(address = %ip, %by, "another machine claims a floating address: defending it");
        }
        let is_due = self.defended_at.is_none_or(|at| now >= at + DEFEND_INTERVAL);
        if is_due {
            self.defended_at = Some(now);
        }
        is_due
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = AddressProblem> {
        self.entries.iter().filter_map(|entry| {
            let (by, _) = entry.claim?;
            Some(AddressProblem::Contested(entry.placed.clone(), by))
        })
    }
}
