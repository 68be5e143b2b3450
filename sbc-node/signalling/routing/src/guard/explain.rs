//! The guard's reasons for a refusal, in the words of the configuration.

use std::net::IpAddr;

use super::{AccessRule, Algorithm, CountryRule, Guard};
use crate::grounds::{Grounds, LimitReached};
use crate::net::Flow;

/// The beginning of the author of a ban for guessing. The limit that was reached follows.
pub const DICTIONARY_AUTHOR: &str = "dictionary: ";

#[derive(Clone, Copy)]
pub(super) enum Guessed {
    Passwords,
    Users,
}

/// The rule behind a refusal, by its position in the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusingRule {
    /// A rule in the access list of the interface; `None` if no rule matched.
    InterfaceAccess(Option<usize>),
    /// A rule in the access list of the sender's trunk; `None` if no rule matched.
    TrunkAccess(Option<usize>),
    RateLimit(usize),
}

impl Guard {
    /// Describes the rule that has refused a request from this flow and trunk.
    pub fn grounds(&self, rule: RefusingRule, flow: &Flow, trunk: &str) -> Box<Grounds> {
        let front = self.front();
        let config = &front.config;
        let (owner, list, index) = match rule {
            RefusingRule::InterfaceAccess(index) => {
                let list = config.access.get(usize::from(flow.interface.0));
                ("the interface".to_owned(), list, index)
            }
            RefusingRule::TrunkAccess(index) => {
                (format!("trunk {trunk}"), config.trunk_access.get(trunk), index)
            }
            RefusingRule::RateLimit(index) => {
                let owner = format!("guard.limit {}", index + 1);
                let limit = config.limits.get(index).map(|limit| rate(limit.algorithm, &owner));
                return Grounds::of_limit(owner, limit);
            }
        };
        let Some(index) = index else {
            return Grounds::of_note(format!("no rule of {owner} allows it"));
        };
        let mut grounds = Grounds::of_note(format!("rule {} of {owner}", index + 1));
        // A reload may have removed the rule since it decided.
        if let Some(rule) = list.and_then(|list| list.rules.get(index)) {
            let source = flow.remote.ip();
            grounds.notes.extend(conditions(rule, source));
            if rule.countries != CountryRule::All {
                let country = front.country(source).map(|country| country.to_string());
                grounds.notes.push(format!("country {}", country.as_deref().unwrap_or("unknown")));
            }
        }
        grounds
    }

    /// The wrong passwords of a source that count towards its ban, as a phrase; `None` if there are
    /// none, as for a trusted source.
    pub fn wrong_passwords(&self, source: IpAddr) -> Option<String> {
        let counted = self.counted_addr(source);
        let count = self.stripe(source).dictionary.failures(counted);
        let limit = self.front().config.dictionary.failures;
        (count > 0).then(|| format!("wrong password {count} of {limit} from this address"))
    }

    /// The author of a ban for guessing, with the limit that the source has reached.
    pub(super) fn dictionary_author(&self, guessed: Guessed) -> String {
        let config = self.front().config.dictionary;
        let tried = match guessed {
            Guessed::Passwords => format!("{} wrong passwords", config.failures),
            Guessed::Users => format!("{} unknown users", config.users),
        };
        format!("{DICTIONARY_AUTHOR}{tried} within {} s", config.period.as_secs())
    }
}

fn rate(algorithm: Algorithm, owner: &str) -> LimitReached {
    let owner = owner.to_owned();
    match algorithm {
        Algorithm::Bucket { per_second, .. } => LimitReached::new("per-second", per_second, owner),
        Algorithm::Network { delay } => {
            LimitReached::new("delay", format!("{}ms", delay.as_millis()), owner)
        }
        Algorithm::Feedback { cpu } => LimitReached::new("cpu", cpu, owner),
    }
}

/// The conditions of a rule. Of its networks, which may be thousands, only the one with `source`.
fn conditions(rule: &AccessRule, source: IpAddr) -> Vec<String> {
    let net = rule.sources.iter().find(|net| net.contains(source));
    let mut notes = Vec::from_iter(net.map(|net| format!("source {net}")));
    if !rule.transports.is_empty() {
        let transports: Vec<String> = rule.transports.iter().map(ToString::to_string).collect();
        notes.push(format!("transports {}", transports.join(" ")));
    }
    if !rule.methods.is_empty() {
        notes.push(format!("methods {}", rule.methods.join(" ")));
    }
    notes
}
