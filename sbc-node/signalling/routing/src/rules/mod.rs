//! Header manipulation: rules of the configuration that change the messages of trunks.
//!
//! ```text
//! from a trunk: received ─ rules "in" ─▶ routing, calls
//! to a trunk:   written for it ─ rules "out" ─▶ sent
//! ```
//!
//! The rules of a trunk are applied in the order of the file, and each sees what the ones before it
//! have changed. [`Draft`] says what can be changed at all.

mod draft;
mod text;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use hashbrown::HashMap;
use regex::Regex;
use serde::Deserialize;
use smallvec::SmallVec;

pub use draft::{Attribute, Draft, Refusal};
pub use text::{Field, Name, Part, Template};

use crate::sip::{Limits, Message, Method, parse};

/// The direction of the messages that a rule changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RuleDirection {
    /// Messages that come from the trunk.
    In,
    /// Messages that go to the trunk.
    Out,
}

/// A kind of message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    Request(Method),
    /// Responses with a status in this inclusive range.
    Response(u16, u16),
}

impl Kind {
    fn is(&self, message: &Message) -> bool {
        match self {
            Kind::Request(method) => message.method() == Some(method),
            Kind::Response(from, to) => {
                message.status().is_some_and(|s| (*from..=*to).contains(&s))
            }
        }
    }
}

/// One change of a message.
#[derive(Clone, Debug)]
pub enum Action {
    /// Removes headers by name, or by the beginning of their name and `*`.
    Remove(Box<str>),
    /// Replaces what matches in each value of a header.
    Replace { header: Box<str>, pattern: Regex, with: Box<str> },
    /// Writes a header in place of all its lines.
    Set(Box<str>, Template),
    /// Adds a header line.
    Add(Box<str>, Template),
    /// Changes the attributes of the SDP.
    Attributes(Attributes),
    /// Gives a failure response another status.
    Status(u16),
}

/// Changes of the attributes of an SDP.
#[derive(Clone, Debug, Default)]
pub struct Attributes {
    /// Names of attributes that are removed.
    pub remove: Vec<Box<str>>,
    /// Replacements in the text after `a=`; the first that matches is applied.
    pub replace: Vec<(Regex, Box<str>)>,
    /// Added to each stream.
    pub add: Vec<Box<str>>,
}

impl Attributes {
    /// Whether there is nothing to change.
    pub fn is_empty(&self) -> bool {
        self.remove.is_empty() && self.replace.is_empty() && self.add.is_empty()
    }

    fn change(&self, attribute: &str) -> Attribute {
        let name = attribute.split(':').next().unwrap_or("");
        if self.remove.iter().any(|removed| **removed == *name) {
            return Attribute::Removed;
        }
        match self.replace.iter().find(|(pattern, _)| pattern.is_match(attribute)) {
            Some((pattern, with)) => {
                Attribute::Becomes(pattern.replace(attribute, &**with).into_owned())
            }
            None => Attribute::Stays,
        }
    }
}

/// One rule.
#[derive(Clone, Debug)]
pub struct Rule {
    pub name: Arc<str>,
    /// Kinds of messages; empty for all.
    pub kinds: Vec<Kind>,
    /// Conditions, which must all hold.
    pub when: Vec<(Field, Regex)>,
    pub actions: Vec<Action>,
    /// The number of messages that the rule has changed. Rules of the same name share the counter.
    pub changed: Arc<AtomicU64>,
}

impl Rule {
    fn holds(&self, draft: &Draft) -> bool {
        (self.kinds.is_empty() || self.kinds.iter().any(|kind| kind.is(draft.message())))
            && self.when.iter().all(|(field, pattern)| pattern.is_match(&field.of(draft)))
    }

    fn apply(&self, draft: &mut Draft) {
        let is_other = |action: &Action| !matches!(action, Action::Replace { .. });
        let first = self.actions.iter().position(is_other).unwrap_or(self.actions.len());
        let (replacing, others) = self.actions.split_at(first);
        replacing.iter().for_each(|action| action.apply(draft, ""));
        // Fill the templates before anything is removed, so that a rule can rename a header.
        let written = others.iter().map(|action| match action {
            Action::Set(_, value) | Action::Add(_, value) => value.fill(draft),
            _ => String::new(),
        });
        let written: Vec<String> = written.collect();
        others.iter().zip(&written).for_each(|(action, text)| action.apply(draft, text));
    }
}

impl Action {
    /// `text` is what the action writes.
    fn apply(&self, draft: &mut Draft, text: &str) {
        match self {
            Action::Remove(pattern) => {
                draft.remove(pattern);
            }
            Action::Replace { header, pattern, with } => draft.replace(header, |value| {
                pattern.is_match(value).then(|| pattern.replace(value, &**with).into_owned())
            }),
            // The names were checked with the configuration.
            Action::Set(name, _) => {
                let set = draft.set(name, text);
                debug_assert_eq!(set, Ok(()));
            }
            Action::Add(name, _) => {
                let added = draft.add(name, text);
                debug_assert_eq!(added, Ok(()));
            }
            Action::Attributes(attributes) => {
                draft.change_attributes(|a| attributes.change(a), &attributes.add);
            }
            Action::Status(status) => draft.set_status(*status),
        }
    }
}

/// The rules of one trunk, in the order of the file.
#[derive(Clone, Debug, Default)]
pub struct TrunkRules {
    pub inbound: Vec<Arc<Rule>>,
    pub outbound: Vec<Arc<Rule>>,
}

/// The rules of all trunks, by name.
#[derive(Clone, Debug, Default)]
pub struct Rules(HashMap<Arc<str>, TrunkRules>);

/// A message that rules have changed, and the names of those rules.
#[derive(Debug)]
pub struct Changed {
    pub message: Message,
    pub by: Names,
}

/// Names of rules.
pub type Names = SmallVec<Arc<str>, 2>;

impl Rules {
    /// Adds a rule behind the others of the trunk.
    pub fn push(&mut self, trunk: &Arc<str>, direction: RuleDirection, rule: Arc<Rule>) {
        let rules = self.0.entry(trunk.clone()).or_default();
        match direction {
            RuleDirection::In => rules.inbound.push(rule),
            RuleDirection::Out => rules.outbound.push(rule),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The rules for the messages of a trunk in one direction.
    pub fn of(&self, trunk: &str, direction: RuleDirection) -> &[Arc<Rule>] {
        if self.0.is_empty() {
            return &[];
        }
        self.0.get(trunk).map_or(&[], |rules| match direction {
            RuleDirection::In => &rules.inbound,
            RuleDirection::Out => &rules.outbound,
        })
    }

    /// Every rule once, by name.
    pub fn all(&self) -> Vec<Arc<Rule>> {
        let both = |rules: &TrunkRules| [rules.inbound.clone(), rules.outbound.clone()].concat();
        let mut all: Vec<_> = self.0.values().flat_map(both).collect();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        all.dedup_by(|one, other| one.name == other.name);
        all
    }

    /// Keeps the counters of rules that the running configuration has under the same name.
    #[must_use]
    pub fn continue_from(mut self, running: &Rules) -> Rules {
        let known: HashMap<_, _> =
            running.all().into_iter().map(|r| (r.name.clone(), r.changed.clone())).collect();
        for rules in self.0.values_mut() {
            for rule in rules.inbound.iter_mut().chain(&mut rules.outbound) {
                if let Some(changed) = known.get(&rule.name) {
                    *rule = Arc::new(Rule { changed: changed.clone(), ..(**rule).clone() });
                }
            }
        }
        self
    }
}

/// Applies rules to a message; `None` if it stays as it is.
pub fn apply(rules: &[Arc<Rule>], message: &Message) -> Option<Changed> {
    if rules.is_empty() {
        return None;
    }
    let mut by = Names::new();
    let mut current = message.clone();
    for rule in rules {
        let mut draft = Draft::of(&current);
        if !rule.holds(&draft) {
            continue;
        }
        rule.apply(&mut draft);
        let Some(changed) = draft.changed() else { continue };
        rule.changed.fetch_add(1, Ordering::Relaxed);
        by.push(rule.name.clone());
        current = changed;
    }
    (!by.is_empty()).then_some(Changed { message: current, by })
}

/// Applies the rules of a trunk to a message that is about to leave for it.
pub fn finish(rules: &Rules, trunk: &str, data: Bytes) -> Bytes {
    let rules = rules.of(trunk, RuleDirection::Out);
    if rules.is_empty() {
        return data;
    }
    let changed = parse(data.clone(), &Limits::NONE).ok().and_then(|m| apply(rules, &m));
    changed.map_or(data, |changed| changed.message.as_bytes().clone())
}

#[cfg(test)]
mod tests;
