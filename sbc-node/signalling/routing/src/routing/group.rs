//! Groups of trunks and the order in which their members are tried.
//!
//! `table.rs` selects the members that are usable; this file only orders them.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rand::{Rng, RngExt};
use serde::Deserialize;
use smallvec::SmallVec;

use super::admission::CallLimits;
use super::{Numbers, RouteQuery, Trunk};
use crate::affinity::claim_of_trunk;
use crate::net::Mode;
use crate::servers::Precedence;
use crate::sip::Method;

/// The strategy by which a group orders its members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Strategy {
    /// The configured order.
    #[default]
    #[serde(skip)]
    Ordered,
    /// A random order for each call. The chance of a member to come first is proportional to its
    /// weight; members of weight 0 come last.
    #[serde(skip)]
    Weighted,
    /// Each call begins with the next member.
    RoundRobin,
    /// All calls of a caller begin with the same member, as long as it is usable.
    Caller,
    /// The member with the fewest calls for its weight comes first.
    LeastCalls,
    /// Like `Weighted`, with weights that follow the answer ratio and the post-dial delay.
    Quality,
    /// The cheapest member comes first. Those without a price for the number are left out.
    Price,
    /// All requests with one Call-ID begin with the same member, as long as it is usable.
    CallId,
    /// Likewise all requests for one user: its registrations, and the requests that name it in the Request-URI.
    User,
    /// Likewise all requests with one host in the Request-URI.
    Domain,
}

impl Strategy {
    /// Whether the request alone decides the order, so that every node finds the same one.
    pub fn is_hashing(self) -> bool {
        matches!(self, Strategy::Caller | Strategy::CallId | Strategy::User | Strategy::Domain)
    }

    /// The text by which a hashing order chooses; `None` for the other orders.
    pub(super) fn key<'a>(
        self,
        query: &RouteQuery<'a>,
        numbers: &'a Numbers,
    ) -> Option<Cow<'a, str>> {
        match self {
            Strategy::Caller => Some(Cow::Borrowed(&numbers.from)),
            Strategy::CallId => Some(Cow::Borrowed(query.call_id)),
            // The Request-URI of a REGISTER has no user (RFC 3261 §10.2). The host is left out, because a
            // carrier calls the user at an address, and not at its domain.
            Strategy::User if query.method == Some(&Method::Register) => {
                Some(Cow::Borrowed(&numbers.to))
            }
            Strategy::User => Some(Cow::Borrowed(&numbers.ruri)),
            Strategy::Domain => {
                Some(Cow::Owned(query.ruri_host.trim_end_matches('.').to_ascii_lowercase()))
            }
            Strategy::Ordered
            | Strategy::Weighted
            | Strategy::RoundRobin
            | Strategy::LeastCalls
            | Strategy::Quality
            | Strategy::Price => None,
        }
    }
}

/// A trunk of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub trunk: Arc<str>,
    /// Used by the strategies that have weights.
    pub weight: u32,
}

/// A group as configured.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    pub name: Arc<str>,
    pub strategy: Strategy,
    pub members: Vec<Member>,
    /// A call tries only so many of the usable trunks.
    pub max_trunks: Option<NonZeroUsize>,
    pub limits: CallLimits,
}

/// A request that needs targets.
#[derive(Clone, Copy)]
pub(super) struct Seeker<'c> {
    pub(super) query: &'c RouteQuery<'c>,
    /// The mode of its source. Trunks of the other mode never get it.
    pub(super) mode: Mode,
    /// No full limit keeps it from a trunk.
    pub(super) passes_limits: bool,
    pub(super) precedence: Precedence,
    /// It gets a 302 with a signature.
    pub(super) is_signed: bool,
}

/// The facts on which the order of a call's trunks may depend.
pub(super) struct Choice<'c> {
    pub(super) seeker: Seeker<'c>,
    pub(super) numbers: &'c Numbers,
    /// The number of calls to the group so far, for round robin.
    pub(super) turn: &'c AtomicUsize,
}

/// Orders the usable trunks of a group, each with its weight.
pub(super) fn order<'t>(
    strategy: Strategy,
    mut usable: SmallVec<(u32, &'t Arc<Trunk>), 4>,
    choice: &Choice<'_>,
    rng: &mut impl Rng,
) -> SmallVec<&'t Arc<Trunk>, 4> {
    match strategy {
        Strategy::Ordered => {}
        Strategy::Weighted => return weighted_order(usable, rng),
        Strategy::Quality => {
            for (weight, trunk) in &mut usable {
                *weight = weight.saturating_mul(trunk.score());
            }
            return weighted_order(usable, rng);
        }
        Strategy::RoundRobin => {
            let turn = choice.turn.fetch_add(1, Ordering::Relaxed);
            let first = turn.checked_rem(usable.len()).unwrap_or(0);
            usable.rotate_left(first);
        }
        Strategy::Caller | Strategy::CallId | Strategy::User | Strategy::Domain => {
            let key = strategy.key(choice.seeker.query, choice.numbers).unwrap_or_default();
            return hashed_order(&key, &usable);
        }
        Strategy::LeastCalls => usable.sort_by_key(|(weight, trunk)| {
            u64::from(trunk.calls()) * 1_000_000 / u64::from((*weight).max(1))
        }),
        Strategy::Price => {
            let price = |trunk: &Trunk| trunk.price(choice.numbers, choice.seeker.query.unix_s);
            usable.retain(|(_, trunk)| price(trunk).is_some());
            // The sort is stable: equal trunks keep their order.
            usable.sort_by_key(|(_, trunk)| (price(trunk), Reverse(trunk.score())));
        }
    }
    usable.into_iter().map(|(_, trunk)| trunk).collect()
}

/// Orders trunks by their claims to a key.
fn hashed_order<'t>(key: &str, usable: &[(u32, &'t Arc<Trunk>)]) -> SmallVec<&'t Arc<Trunk>, 4> {
    let mut claims: SmallVec<(f64, &Arc<Trunk>), 4> = usable
        .iter()
        .map(|&(weight, trunk)| (claim_of_trunk(key, trunk.name(), weight), trunk))
        .collect();
    claims.sort_by(|one, other| other.0.total_cmp(&one.0));
    claims.into_iter().map(|(_, trunk)| trunk).collect()
}

/// Puts weighted items in a random order: weighted draws without replacement, as in RFC 2782.
pub(super) fn weighted_order<T>(
    mut items: SmallVec<(u32, T), 4>,
    rng: &mut impl Rng,
) -> SmallVec<T, 4> {
    let mut order = SmallVec::with_capacity(items.len());
    while !items.is_empty() {
        let total: u64 = items.iter().map(|(w, _)| u64::from(*w)).sum();
        let at = if total == 0 {
            0
        } else {
            let mut draw = rng.random_range(0..total);
            let drawn = items.iter().position(|(w, _)| {
                let hit = draw < u64::from(*w);
                draw = draw.saturating_sub(u64::from(*w));
                hit
            });
            drawn.unwrap_or(0)
        };
        order.push(items.remove(at).1);
    }
    order
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use smallvec::SmallVec;

    use super::*;

    #[test]
    fn draws_in_proportion_to_the_weights() {
        let mut rng = StdRng::seed_from_u64(7);
        let mut first = [0u32; 3];
        for _ in 0..10_000 {
            let order = weighted_order(SmallVec::from([(70, 0usize), (30, 1), (0, 2)]), &mut rng);
            first[order[0]] += 1;
            assert_eq!(order[2], 2);
        }
        assert!((6_800..7_200).contains(&first[0]), "{first:?}");
        assert_eq!(first[2], 0);
    }

    #[test]
    fn the_same_seed_draws_the_same_orders() {
        let orders = || {
            let mut rng = StdRng::seed_from_u64(42);
            (0..20)
                .map(|_| weighted_order(SmallVec::from([(1, 'a'), (1, 'b'), (1, 'c')]), &mut rng))
                .collect::<Vec<_>>()
        };
        assert_eq!(orders(), orders());
    }
}
