//! Explains how a call would be routed.

use std::sync::Arc;
use std::time::Instant;

use super::group::Strategy;
use super::rates::Price;
use super::screening::{NETWORK_BLOCKED, NOBODY, ScreenAction, ScreenRule};
use super::table::Table;
use super::{
    Field, Hop, Numbers, ProxyOptions, Redirecting, Reject, RouteQuery, Trunk, TrunkConfig,
};
use crate::net::Mode;
use crate::servers::Precedence;
use crate::sip::{Method, bare_user};

/// The routing of a call, in sentences.
#[derive(Clone, Debug, Default)]
pub struct Explanation {
    pub steps: Vec<String>,
    /// The route that leads to the targets.
    pub route: Option<Arc<str>>,
    /// The peers that would be tried, in order.
    pub targets: Vec<Hop>,
    /// The caller would get a 302: with the targets, or without any with its own URI.
    pub is_redirected: bool,
    /// The answer if there are none.
    pub refusal: Option<(u16, String)>,
}

impl Table {
    /// Explains the route of a call from `source`. Counts nothing. If the order of trunks is
    /// random, the result is one of the possible orders.
    pub fn explain(&self, now: Instant, source: &Trunk, query: &RouteQuery<'_>) -> Explanation {
        let mut explanation = Explanation::default();
        let dialled = bare_user(query.ruri_user, query.phones.ruri);
        let numbers = Numbers::of(query, &source.config);
        if numbers.ruri != dialled {
            let step =
                format!("translate-in of {} makes {dialled} {}", source.name(), numbers.ruri);
            explanation.steps.push(step);
        }
        let is_call = query.is_call();
        let is_emergency =
            query.emergency || self.is_emergency(&dialled) || self.is_emergency(&numbers.ruri);
        let redirecting = if is_call && source.config.mode == Mode::B2bua {
            Redirecting::of_dialled(source, is_emergency, None)
        } else {
            Redirecting::Never
        };
        let is_local = query.is_local || query.ruri_host.is_empty();
        let mut query = RouteQuery { redirecting, is_local, ..*query };
        if is_emergency {
            explanation.steps.push("this is an emergency call: no limit refuses it".to_owned());
        } else if is_call && let Err(reject) = self.screen_caller(source, query.from_user) {
            explanation.refusal = Some(refusal(&reject));
            return explanation;
        }
        let is_screened = is_call && !is_emergency && source.config.mode == Mode::B2bua;
        if is_screened && let Some(rule) = self.screening_rule_of(&source.config, &query) {
            explain_screening(rule, &source.config, &mut query, &mut explanation);
            if explanation.refusal.is_some() {
                return explanation;
            }
        }
        let query = &query;
        let mut numbers = Numbers::of(query, &source.config);
        let chosen = self.retrace(source, query, &mut numbers, &mut explanation.steps);
        let strategy = chosen.first().map(|(strategy, ..)| *strategy);
        explanation.steps.extend(strategy.and_then(|it| describe_hash(it, query, &numbers)));
        for (strategy, weight, trunk) in chosen {
            if trunk.config.mode != source.config.mode {
                let step =
                    format!("trunk {}: left out, its interface has another mode", trunk.name());
                explanation.steps.push(step);
                continue;
            }
            explanation.steps.push(describe(
                self.peers(now, trunk, Precedence::of(is_call, is_emergency)).is_empty(),
                (strategy, weight),
                trunk,
                &numbers,
                query.unix_s,
            ));
        }
        let mut rng = <rand::rngs::StdRng as rand::SeedableRng>::seed_from_u64(query.unix_s);
        match self.route(now, source, query, &mut rng) {
            Ok(plan) => {
                if let Some(fallback) = &plan.fallback {
                    let when = if plan.targets.is_empty() { "so" } else { "if that fails," };
                    explanation.steps.push(format!(
                        "{when} the fallback {} is called, by the routes of {}",
                        fallback.number,
                        fallback.by.name()
                    ));
                }
                if source.config.mode == Mode::Proxy {
                    explanation.steps.push(describe_proxy(plan.proxy, query));
                }
                explanation.is_redirected = plan.redirect.is_some() && plan.proxy.relay.is_none();
                explanation.route = Some(plan.route);
                explanation.targets = plan.targets.into_iter().collect();
            }
            Err(reject) => explanation.refusal = Some(refusal(&reject)),
        }
        explanation
    }
}

/// Adds the decision of a screening rule to an explanation, and gives the query the caller that the routes
/// then see.
fn explain_screening<'a>(
    rule: &ScreenRule,
    source: &'a TrunkConfig,
    query: &mut RouteQuery<'a>,
    explanation: &mut Explanation,
) {
    let effect = match (&rule.action, source.caller_id.as_deref()) {
        (ScreenAction::Count, _) => "counts the call".to_owned(),
        (ScreenAction::Pass, _) => "lets the call pass".to_owned(),
        (ScreenAction::Replace, Some(number)) => {
            if source.users {
                query.caller_id = Some(number);
            } else if !query.from_user.eq_ignore_ascii_case(NOBODY) {
                query.from_user = number;
                // `translate-in` does not apply to the trunk's caller ID.
                query.foreign = &[Field::RequestUri, Field::To];
            }
            format!("replaces the caller's number by {number}")
        }
        (ScreenAction::Withhold, _) | (ScreenAction::Replace, None) => {
            query.withheld = true;
            if source.trusted || source.users {
                query.has_withheld_from = true;
            } else {
                query.from_user = NOBODY;
            }
            "withholds the caller's number".to_owned()
        }
        (ScreenAction::Block(_), _) => {
            explanation.refusal = Some((603, NETWORK_BLOCKED.to_owned()));
            "blocks the call".to_owned()
        }
        (ScreenAction::Refuse, _) => {
            explanation.refusal = Some((403, "Forbidden".to_owned()));
            "refuses the call".to_owned()
        }
    };
    explanation.steps.push(format!("screening rule {} {effect}", rule.name));
}

fn refusal(reject: &Reject) -> (u16, String) {
    match reject.about.is_empty() {
        true => (reject.status, reject.reason.to_owned()),
        false => (reject.status, format!("{}: {}", reject.reason, reject.about)),
    }
}

/// A sentence about the key of a hashing order.
fn describe_hash(strategy: Strategy, query: &RouteQuery<'_>, numbers: &Numbers) -> Option<String> {
    let key = strategy.key(query, numbers)?;
    Some(if strategy == Strategy::CallId && key.is_empty() {
        "the Call-ID decides the order, so this is one of several".to_owned()
    } else {
        format!("the hash of \"{key}\" decides the order")
    })
}

/// A sentence about the way in which a proxy forwards a request.
fn describe_proxy(options: ProxyOptions, query: &RouteQuery<'_>) -> String {
    let targets = if options.relay.is_some() {
        "to the host in its Request-URI"
    } else if options.stateless {
        "without a transaction, to the first target only"
    } else if options.parallel {
        "to all targets at once"
    } else {
        "to one target after the other"
    };
    let header = match query.method {
        Some(Method::Register) if options.rewrite_contact => "with rewritten Contacts",
        Some(Method::Register) if options.path => "with Path",
        Some(Method::Register) => "without Path",
        _ if options.record_route => "and stays in the path of its dialog",
        _ => "without Record-Route",
    };
    format!("the proxy forwards it {targets}, {header}")
}

/// A sentence about a trunk of the group that a call goes to.
fn describe(
    is_down: bool,
    (strategy, weight): (Strategy, u32),
    trunk: &Trunk,
    numbers: &Numbers,
    unix_s: u64,
) -> String {
    let mut text = format!("trunk {}: ", trunk.name());
    if !trunk.is_enabled() {
        text.push_str("left out, it is disabled");
        return text;
    }
    if is_down {
        text.push_str("left out, it is down");
        return text;
    }
    let (ratio, delay) = trunk.quality();
    let quality =
        format!("{:.0} % answered, rings after {:.1} s", ratio * 100.0, delay.as_secs_f64());
    text.push_str(&match strategy {
        Strategy::Ordered
        | Strategy::RoundRobin
        | Strategy::Caller
        | Strategy::CallId
        | Strategy::User
        | Strategy::Domain => "usable".to_owned(),
        Strategy::Weighted => format!("weight {weight}"),
        Strategy::Quality => format!("weight {weight}, {quality}"),
        Strategy::LeastCalls => format!("weight {weight}, {} calls", trunk.calls()),
        Strategy::Price => {
            match trunk.config.deck.as_ref().and_then(|deck| numbers.price(deck, unix_s)) {
                None => "left out, it has no price for this number".to_owned(),
                Some(Price::Blocked) => "left out, its rates block this number".to_owned(),
                Some(Price::Millionths(price)) => {
                    format!("price {}.{:06}, {quality}", price / 1_000_000, price % 1_000_000)
                }
            }
        }
    });
    text
}
