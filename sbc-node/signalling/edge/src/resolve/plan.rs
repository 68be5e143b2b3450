//! Orders candidates by NAPTR rank, SRV priority and SRV weight (RFC 2782). Pure: the caller
//! provides the random numbers.

use std::net::{IpAddr, SocketAddr};

use rand::{Rng, RngExt};
use sbc_contract::affinity::Affinity;
use sbc_contract::net::{Target, Transport};

/// Targets handed to the core for one query: more would only prolong a failing call.
pub const TARGETS_MAX: usize = 16;

/// One server as the DNS described it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Order of its service among the services of the domain (NAPTR, or our own preference).
    pub rank: u16,
    pub priority: u16,
    pub weight: u16,
    pub transport: Transport,
    pub port: u16,
    pub addresses: Vec<IpAddr>,
}

/// Everything known about a name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub candidates: Vec<Candidate>,
}

impl Plan {
    /// The order to try servers in. It is drawn again for every query, so that the load follows the
    /// weights.
    pub fn targets(&self, rng: &mut impl Rng) -> Vec<Target> {
        let mut rest: Vec<&Candidate> = self.candidates.iter().collect();
        // Weight 0 first within its group, as RFC 2782 wants for the running sum.
        rest.sort_by_key(|c| (c.rank, c.priority, c.weight != 0));
        let mut targets: Vec<Target> = Vec::new();
        while let Some(first) = rest.first() {
            let group = (first.rank, first.priority);
            let size = rest.iter().take_while(|c| (c.rank, c.priority) == group).count();
            let mut members: Vec<&Candidate> = rest.drain(..size).collect();
            while !members.is_empty() {
                let chosen = members.remove(pick(&members, rng));
                for address in &chosen.addresses {
                    let addr = SocketAddr::new(*address, chosen.port);
                    let target = Target::new(chosen.transport, addr);
                    if !targets.contains(&target) {
                        targets.push(target);
                    }
                }
            }
            if targets.len() >= TARGETS_MAX {
                break;
            }
        }
        targets.truncate(TARGETS_MAX);
        targets
    }

    /// The order for the requests with one key, whichever order the DNS gave. Priorities hold, and the
    /// addresses of a server share its weight.
    pub fn targets_by(&self, affinity: Affinity) -> Vec<Target> {
        let mut claims = Vec::new();
        for server in &self.candidates {
            let sharers = f64::from(u32::try_from(server.addresses.len()).unwrap_or(u32::MAX));
            for address in &server.addresses {
                let addr = SocketAddr::new(*address, server.port);
                // Weight 0 comes last, but such servers still share the requests (RFC 2782).
                let class = (server.rank, server.priority, server.weight == 0);
                let claim = affinity.claim(addr, server.weight.max(1).into()) / sharers;
                claims.push((class, claim, Target::new(server.transport, addr)));
            }
        }
        claims.sort_by(|one, other| one.0.cmp(&other.0).then(other.1.total_cmp(&one.1)));
        let mut targets = Vec::new();
        for (_, _, target) in claims {
            if targets.len() < TARGETS_MAX && !targets.contains(&target) {
                targets.push(target);
            }
        }
        targets
    }

    /// The order for one query.
    pub(super) fn targets_for(
        &self,
        affinity: Option<Affinity>,
        rng: &mut impl Rng,
    ) -> Vec<Target> {
        match affinity {
            Some(affinity) => self.targets_by(affinity),
            None => self.targets(rng),
        }
    }
}

/// Weighted selection (RFC 2782): the first member whose running sum of weights reaches a random
/// number between 0 and the total.
fn pick(members: &[&Candidate], rng: &mut impl Rng) -> usize {
    let total: u32 = members.iter().map(|c| u32::from(c.weight)).sum();
    let drawn = rng.random_range(0..=total);
    let mut running = 0;
    members
        .iter()
        .position(|c| {
            running += u32::from(c.weight);
            running >= drawn
        })
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    fn candidate(rank: u16, priority: u16, weight: u16, last: u8) -> Candidate {
        Candidate {
            rank,
            priority,
            weight,
            transport: Transport::Udp,
            port: 5060,
            addresses: vec![IpAddr::from([192, 0, 2, last])],
        }
    }

    fn lasts(targets: &[Target]) -> Vec<u8> {
        let last = |t: &Target| match t.addr.ip() {
            IpAddr::V4(ip) => ip.octets()[3],
            IpAddr::V6(_) => 0,
        };
        targets.iter().map(last).collect()
    }

    #[test]
    fn a_key_keeps_its_address_in_a_pool_that_is_reordered_or_shrinks() {
        let pool = |lasts: &[u8]| {
            let addresses = lasts.iter().map(|last| IpAddr::from([192, 0, 2, *last])).collect();
            let spare = candidate(0, 20, 100, 99);
            Plan { candidates: vec![spare, Candidate { addresses, ..candidate(0, 10, 0, 0) }] }
        };
        let all: Vec<u8> = (1..=40).collect();
        let others: Vec<u8> = (2..=40).rev().collect();
        let mut firsts = std::collections::BTreeSet::new();
        for affinity in (0..400).map(|key| Affinity::of(&key.to_string())) {
            let before = lasts(&pool(&all).targets_by(affinity));
            let after = lasts(&pool(&others).targets_by(affinity));
            assert_eq!(after[0], before[usize::from(before[0] == 1)]);
            assert!(!before.contains(&99), "the spare has a later priority");
            firsts.insert(before[0]);
        }
        assert!(firsts.len() > 2 * TARGETS_MAX, "{firsts:?}");
    }

    #[test]
    fn keys_follow_the_weights_however_many_addresses_a_server_has() {
        let addresses = (2..=4).map(|last| IpAddr::from([192, 0, 2, last])).collect();
        let many = Candidate { addresses, ..candidate(0, 0, 25, 0) };
        let plan = Plan { candidates: vec![candidate(0, 0, 75, 1), many] };
        let keys = (0..2_000).map(|key| Affinity::of(&key.to_string()));
        let first = keys.filter(|key| lasts(&plan.targets_by(*key))[0] == 1).count();
        assert!((1_400..1_600).contains(&first), "{first}");
    }

    #[test]
    fn rank_goes_before_priority_before_weight() {
        let plan = Plan {
            candidates: vec![
                candidate(1, 0, 100, 4),
                candidate(0, 20, 100, 3),
                candidate(0, 10, 0, 2),
            ],
        };
        assert_eq!(lasts(&plan.targets(&mut StdRng::seed_from_u64(1))), [2, 3, 4]);
    }

    #[test]
    fn rfc2782_weights_share_the_load() {
        let plan = Plan { candidates: vec![candidate(0, 0, 75, 1), candidate(0, 0, 25, 2)] };
        let mut rng = StdRng::seed_from_u64(7);
        let first = (0..4_000).filter(|_| lasts(&plan.targets(&mut rng))[0] == 1).count();
        assert!((2_850..=3_200).contains(&first), "{first} of 4000 went to weight 75");
    }

    #[test]
    fn rfc2782_weight_zero_is_seldom_first_and_never_missing() {
        let plan = Plan { candidates: vec![candidate(0, 0, 99, 1), candidate(0, 0, 0, 2)] };
        let mut rng = StdRng::seed_from_u64(7);
        let mut zero_first = 0;
        for _ in 0..4_000 {
            let order = lasts(&plan.targets(&mut rng));
            assert_eq!(order.len(), 2);
            zero_first += u32::from(order[0] == 2);
        }
        assert!((10..=80).contains(&zero_first), "{zero_first} of 4000");
    }

    #[test]
    fn the_number_of_targets_is_bounded_and_none_comes_twice() {
        let mut candidates: Vec<Candidate> =
            (0..40).map(|n| candidate(0, u16::from(n), 0, n)).collect();
        candidates.push(candidate(0, 0, 0, 0));
        let targets = Plan { candidates }.targets(&mut StdRng::seed_from_u64(1));
        assert_eq!(lasts(&targets), (0..16).collect::<Vec<u8>>());
    }
}
