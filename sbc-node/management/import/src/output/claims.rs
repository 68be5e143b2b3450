//! The roles of each source address.
//!
//! The old server asked each list whether it has a request's source. The SBC takes the narrowest
//! source alone, so that source needs the roles of all rows that cover it.

use std::collections::BTreeSet;

use hashbrown::HashMap;
use sbc_base::cidr::Cidr;
use sbc_contract::routing::Source;

use crate::plan::{Admission, Origin, Party};

pub(super) type Roles = BTreeSet<String>;

pub(super) struct Claim<'p> {
    pub(super) source: Source,
    /// The rows that name this very source. There are none where two other sources overlap.
    pub(super) rows: Vec<&'p Admission>,
}

#[derive(Default)]
pub(super) struct Claims<'p> {
    /// In the order of their first rows.
    pub(super) all: Vec<Claim<'p>>,
    by_net: HashMap<Cidr, Vec<usize>>,
    lengths: BTreeSet<u8>,
}

impl<'p> Claims<'p> {
    pub(super) fn new(admissions: &'p [Admission]) -> Claims<'p> {
        let mut claims = Claims::default();
        for admission in admissions {
            if let Some(Origin::Network(source)) = admission.origin {
                claims.entry(source).rows.push(admission);
            }
        }
        // A host with any port and its network with one port do not cover each other. Requests
        // that fit both need a source of their own.
        let mut next = 0;
        while let Some(source) = claims.all.get(next).map(|claim| claim.source) {
            let own = roles(claims.rows(source));
            let adds_roles =
                |claim: &&Claim<'_>| !roles(claim.rows.iter().copied()).is_subset(&own);
            let others = claims.around(source.net).filter(adds_roles);
            let overlaps: Vec<_> = others.filter_map(|o| overlap(source, o.source)).collect();
            for overlap in overlaps {
                claims.entry(overlap);
            }
            next += 1;
        }
        claims
    }

    /// The rows that let in every request of a source.
    pub(super) fn rows(&self, source: Source) -> impl Iterator<Item = &'p Admission> {
        let covers = move |wide: &&Claim<'_>| overlap(source, wide.source) == Some(source);
        self.around(source.net).filter(covers).flat_map(|claim| claim.rows.iter().copied())
    }

    /// The claims of a network and of those that contain it.
    fn around(&self, net: Cidr) -> impl Iterator<Item = &Claim<'p>> {
        let lengths = self.lengths.range(..=net.prefix_len());
        let nets = lengths.map(move |length| Cidr::new(net.addr(), *length));
        nets.filter_map(|net| self.by_net.get(&net)).flatten().map(|index| &self.all[*index])
    }

    fn entry(&mut self, source: Source) -> &mut Claim<'p> {
        self.lengths.insert(source.net.prefix_len());
        let of_net = self.by_net.entry(source.net).or_default();
        if let Some(index) = of_net.iter().find(|index| self.all[**index].source == source) {
            return &mut self.all[*index];
        }
        let index = self.all.len();
        of_net.push(index);
        self.all.push(Claim { source, rows: Vec::new() });
        &mut self.all[index]
    }
}

/// The roles that rows give to a source. Those of an account go with its Contact instead.
pub(super) fn roles<'p>(rows: impl IntoIterator<Item = &'p Admission>) -> Roles {
    let rows = rows.into_iter().filter(|row| !matches!(row.party, Party::Account { .. }));
    rows.flat_map(|row| row.roles.iter().cloned()).collect()
}

/// The requests of `narrow` that also fit `wide`, whose network contains that of `narrow`.
fn overlap(narrow: Source, wide: Source) -> Option<Source> {
    let both = Source {
        net: narrow.net,
        transport: narrow.transport.or(wide.transport),
        port: narrow.port.or(wide.port),
    };
    let fits = wide.transport.is_none_or(|transport| both.transport == Some(transport))
        && wide.port.is_none_or(|port| both.port == Some(port));
    fits.then_some(both)
}
