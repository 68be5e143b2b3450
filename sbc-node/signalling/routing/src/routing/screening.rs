//! Screening rules: decide by the numbers that a caller presents whether its call may go on.
//!
//! Each number passes the rules by itself, and the first rule that fits decides about it. The strictest
//! decision then applies to the call, so a harmless number in one header cannot cover a forged one in another.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use smallvec::SmallVec;

use super::number_set::{NumberList, NumberSet};
use super::telephone::Dialled;
use super::trunk::TrunkConfig;
use crate::stir::Attestation;

/// The reason phrase that makes a 603 a "603+" (ATIS-1000099).
pub const NETWORK_BLOCKED: &str = "Network Blocked";

/// The user part of a caller that withholds its number (RFC 3323 §4.1.1.3).
pub(super) const NOBODY: &str = "anonymous";

/// The most look-ups that the rules cause for one call.
const LOOKUPS_MAX: usize = 8;

/// The treatment of a call that a rule fits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScreenAction {
    /// Only counts the call. The next rule is tried.
    Count,
    Pass,
    Withhold,
    /// Presents the caller ID of the source trunk.
    Replace,
    /// Answers 603+ with this value of the Reason header.
    Block(Arc<str>),
    Refuse,
}

impl ScreenAction {
    /// The word in the configuration, in CDRs and in metrics.
    pub fn as_str(&self) -> &'static str {
        match self {
            ScreenAction::Count => "count",
            ScreenAction::Pass => "pass",
            ScreenAction::Withhold => "withhold",
            ScreenAction::Replace => "replace",
            ScreenAction::Block(_) => "block",
            ScreenAction::Refuse => "refuse",
        }
    }

    fn strictness(&self) -> u8 {
        match self {
            // The CDR names a rule that is being watched rather than one that lets the call pass.
            ScreenAction::Pass => 0,
            ScreenAction::Count => 1,
            ScreenAction::Withhold => 2,
            ScreenAction::Replace => 3,
            ScreenAction::Block(_) => 4,
            ScreenAction::Refuse => 5,
        }
    }
}

/// Conditions that must all hold. An empty or absent one always does.
#[derive(Clone, Debug, Default)]
pub struct ScreenConditions {
    /// Trunks and classes.
    pub sources: Vec<Arc<str>>,
    pub tenants: Vec<Box<str>>,
    pub prefixes: Option<NumberSet>,
    /// Lengths of the number. A name has 0 digits.
    pub digits: Vec<usize>,
    pub list: Option<Arc<NumberList>>,
    /// The age of the list's file that raises an alarm. The list applies at any age.
    pub list_max_age: Option<Duration>,
    pub is_own: Option<bool>,
    pub verstats: Vec<&'static str>,
    /// `None` stands for a call without a valid signature.
    pub attestations: Vec<Option<Attestation>>,
    /// A lookup that must find the number.
    pub lookup: Option<Arc<str>>,
}

#[derive(Clone, Debug)]
pub struct ScreenRule {
    pub name: Arc<str>,
    pub when: ScreenConditions,
    pub unless: Option<ScreenConditions>,
    pub action: ScreenAction,
}

/// A number or a name that a caller presents, after `translate-in`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PresentedNumber {
    pub text: String,
    pub is_own: bool,
}

/// The answer of a lookup about one number. A lookup that has failed gives none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LookupAnswer {
    pub lookup: Box<str>,
    pub number: Box<str>,
    pub is_found: bool,
}

/// A call as the rules see it.
#[derive(Debug)]
pub struct ScreenedCall<'a> {
    pub source: &'a TrunkConfig,
    pub tenant: Option<Box<str>>,
    pub numbers: SmallVec<PresentedNumber, 2>,
    /// `verstat` and the attestation level; `None` if the call was not verified.
    pub verification: Option<(&'static str, Option<char>)>,
    pub answers: &'a [LookupAnswer],
}

impl ScreenConditions {
    /// Whether the conditions may hold for the calls of a trunk.
    pub fn takes_source(&self, source: &TrunkConfig) -> bool {
        self.sources.is_empty()
            || self.sources.contains(&source.name)
            || source.class.as_ref().is_some_and(|class| self.sources.contains(class))
    }

    pub fn needs_verification(&self) -> bool {
        !self.verstats.is_empty() || !self.attestations.is_empty()
    }

    /// Whether the conditions hold that need no service.
    fn hold_locally(&self, call: &ScreenedCall<'_>, number: &PresentedNumber) -> bool {
        let is_tenant =
            |tenant: &str| self.tenants.iter().any(|it| it.eq_ignore_ascii_case(tenant));
        let digits = || Dialled::read(&number.text).map_or(0, Dialled::digits);
        self.takes_source(call.source)
            && (self.tenants.is_empty() || call.tenant.as_deref().is_some_and(is_tenant))
            && self.is_own.is_none_or(|is_own| is_own == number.is_own)
            && (self.digits.is_empty() || self.digits.contains(&digits()))
            && self.prefixes.as_ref().is_none_or(|prefixes| prefixes.contains(&number.text))
            && self.list.as_ref().is_none_or(|list| list.contains(&number.text))
    }

    /// `None` if the result depends on a service that has not answered.
    fn hold(&self, call: &ScreenedCall<'_>, number: &PresentedNumber) -> Option<bool> {
        if !self.hold_locally(call, number) {
            return Some(false);
        }
        match (self.verification_holds(call), self.lookup_holds(call, number)) {
            (Some(false), _) | (_, Some(false)) => Some(false),
            (Some(true), Some(true)) => Some(true),
            (None, _) | (_, None) => None,
        }
    }

    fn verification_holds(&self, call: &ScreenedCall<'_>) -> Option<bool> {
        if !self.needs_verification() {
            return Some(true);
        }
        let (verstat, letter) = call.verification?;
        let mut letters = self.attestations.iter().map(|level| level.map(Attestation::letter));
        let has_verstat = self.verstats.is_empty() || self.verstats.contains(&verstat);
        let has_level = self.attestations.is_empty() || letters.any(|own| own == letter);
        Some(has_verstat && has_level)
    }

    fn lookup_holds(&self, call: &ScreenedCall<'_>, number: &PresentedNumber) -> Option<bool> {
        let Some(lookup) = &self.lookup else { return Some(true) };
        let mut answers = call.answers.iter();
        let answer = answers.find(|it| *it.lookup == **lookup && *it.number == *number.text)?;
        Some(answer.is_found)
    }
}

impl ScreenRule {
    /// The failure of a service must stop no call. So a rule does not fit while its conditions or its
    /// exception are in doubt, except that a failed lookup leaves a `pass` in force.
    fn fits(&self, call: &ScreenedCall<'_>, number: &PresentedNumber) -> bool {
        let holds = self.when.hold(call, number);
        if holds == Some(false) {
            return false;
        }
        let is_excepted = self.unless.as_ref().map_or(Some(false), |it| it.hold(call, number));
        if self.action == ScreenAction::Pass {
            return self.when.verification_holds(call) == Some(true) && is_excepted != Some(true);
        }
        holds == Some(true) && is_excepted == Some(false)
    }

    fn conditions(&self) -> impl Iterator<Item = &ScreenConditions> {
        std::iter::once(&self.when).chain(&self.unless)
    }
}

/// The rules in their order, each with the count of its calls.
#[derive(Debug, Default)]
pub struct Screening {
    rules: Vec<(ScreenRule, Arc<AtomicU64>)>,
}

impl Screening {
    /// Counts are taken over from `previous` by name.
    pub(super) fn new(rules: Vec<ScreenRule>, previous: Option<&Screening>) -> Screening {
        let with_count = |rule: ScreenRule| {
            let old =
                previous.and_then(|it| it.rules.iter().find(|(old, _)| old.name == rule.name));
            (rule, old.map(|(_, count)| Arc::clone(count)).unwrap_or_default())
        };
        Screening { rules: rules.into_iter().map(with_count).collect() }
    }

    /// Whether any rule may fit the calls of a trunk.
    pub fn covers(&self, source: &TrunkConfig) -> bool {
        self.rules.iter().any(|(rule, _)| rule.when.takes_source(source))
    }

    /// The conditions and the exceptions of all rules.
    pub fn conditions(&self) -> impl Iterator<Item = &ScreenConditions> {
        self.rules.iter().flat_map(|(rule, _)| rule.conditions())
    }

    pub fn has_lookups(&self) -> bool {
        self.conditions().any(|it| it.lookup.is_some())
    }

    /// The lookups whose answers the rules may need for a call, each with the number to look up.
    pub fn lookups<'a>(&'a self, call: &'a ScreenedCall<'_>) -> Vec<(&'a str, &'a str)> {
        let mut wanted = Vec::new();
        for number in &call.numbers {
            let rules = self.rules.iter().filter(|(rule, _)| rule.when.hold_locally(call, number));
            let open = rules.flat_map(|(rule, _)| rule.conditions());
            let open = open.filter(|conditions| conditions.hold_locally(call, number));
            for lookup in open.filter_map(|conditions| conditions.lookup.as_deref()) {
                let pair = (lookup, number.text.as_str());
                if wanted.len() < LOOKUPS_MAX && !wanted.contains(&pair) {
                    wanted.push(pair);
                }
            }
        }
        wanted
    }

    /// The rule that decides about a call. Counts the call once for each rule that has fitted.
    pub fn judge(&self, call: &ScreenedCall<'_>) -> Option<&ScreenRule> {
        self.decide(call, |count| {
            count.fetch_add(1, Relaxed);
        })
    }

    /// The rule that would decide about a call, which is not counted.
    pub(super) fn preview(&self, call: &ScreenedCall<'_>) -> Option<&ScreenRule> {
        self.decide(call, |_| {})
    }

    fn decide(&self, call: &ScreenedCall<'_>, on_fit: impl Fn(&AtomicU64)) -> Option<&ScreenRule> {
        let mut undecided: SmallVec<&PresentedNumber, 2> = call.numbers.iter().collect();
        let mut strictest: Option<&ScreenRule> = None;
        for (rule, count) in &self.rules {
            let mut has_fitted = false;
            undecided.retain(|number| {
                let fits = rule.fits(call, number);
                has_fitted |= fits;
                !fits || rule.action == ScreenAction::Count
            });
            if !has_fitted {
                continue;
            }
            on_fit(count);
            if strictest.is_none_or(|it| it.action.strictness() < rule.action.strictness()) {
                strictest = Some(rule);
            }
        }
        strictest
    }

    /// Each rule, and the number of calls that it has fitted on this node.
    pub fn counts(&self) -> impl Iterator<Item = (&ScreenRule, u64)> {
        self.rules.iter().map(|(rule, count)| (rule, count.load(Relaxed)))
    }
}
