//! Metrics of trunks, of registrations with them, and of limits on calls.

use sbc_base::metrics::{Sample, samples};
use sbc_contract::routing::{RegistrationState, Table, Trunk};
use sbc_contract::rules::Rules;

/// Adds the number of messages that each rule of the configuration has changed.
pub fn rules(rules: &Rules, out: &mut Vec<Sample>) {
    for rule in rules.all() {
        samples! { out;
            /// Messages that a `[[rule]]` has changed.
            counter "sbc_rule_changed_messages" {rule: rule.name} = &*rule.changed;
        }
    }
}

pub fn samples(routing: &Table, out: &mut Vec<Sample>) {
    let (limits, uncounted) = routing.caller_status();
    for limit in limits {
        samples! { out;
            /// Calls on this node that count against an `[[admission.limit]]`.
            gauge "sbc_admission_calls" {limit: limit.name} = limit.calls;
            /// Calls rejected by an `[[admission.limit]]`.
            counter "sbc_admission_refused_calls" {limit: limit.name} = limit.refused;
        }
    }
    samples! { out;
        /// Calls admitted without counting because the per-user table was full.
        counter "sbc_admission_uncounted_calls" = uncounted;
    }
    for each in routing.trunks() {
        trunk(each, out);
    }
}

/// Adds the metrics of one trunk.
pub fn trunk(trunk: &Trunk, out: &mut Vec<Sample>) {
    samples! { out;
        /// Calls of a trunk, both directions.
        gauge "sbc_trunk_calls" {trunk: trunk.name()} = trunk.calls();
        /// Whether a trunk takes calls.
        gauge "sbc_trunk_up" {trunk: trunk.name()} = trunk.is_reachable_from_this_node();
    }
    registrations(trunk, out);
}

/// Adds the metrics of this node's registrations with a trunk, if there are any.
fn registrations(trunk: &Trunk, out: &mut Vec<Sample>) {
    let all: Vec<_> = trunk.registrations().map(|(_, r)| r.status()).collect();
    if all.is_empty() {
        return;
    }
    let registered = all.iter().filter(|s| s.state == RegistrationState::Registered).count();
    let lost = all.iter().filter(|s| s.state == RegistrationState::Failed).count();
    let accepted: u64 = all.iter().map(|s| s.accepted).sum();
    let failed: u64 = all.iter().map(|s| s.failed).sum();
    samples! { out;
        /// AORs that this node has registered with a trunk.
        gauge "sbc_trunk_registered" {trunk: trunk.name()} = registered;
        /// AORs that this node fails to register with a trunk.
        gauge "sbc_trunk_registrations_lost" {trunk: trunk.name()} = lost;
        /// REGISTERs that a trunk accepted.
        counter "sbc_trunk_registrations_accepted" {trunk: trunk.name()} = accepted;
        /// Registration attempts that failed at all of a trunk's registrars.
        counter "sbc_trunk_registrations_failed" {trunk: trunk.name()} = failed;
    }
}
