//! Finds the few routes that a request may match, so that a route for each customer costs nothing.
//!
//! Each route is filed under the values of one condition: the one that the fewest other routes
//! share. A request looks up its own values, and tries those routes in the order of the file.

use std::borrow::Cow;

use hashbrown::HashMap;
use smallvec::SmallVec;

use crate::routing::route::{RouteMatch, UserMatch};
use crate::routing::{Field, Numbers, RouteQuery, Trunk, translate_number};

/// A condition that routes are filed by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Facet {
    Source,
    Ruri,
    From,
    To,
    Domain,
    FromDomain,
    Tenant,
    User,
}

use Facet::{Domain, From, FromDomain, Ruri, Source, Tenant, To, User};

const FACETS: [Facet; 8] = [Source, Ruri, From, To, Domain, FromDomain, Tenant, User];

/// A few routes are tried faster than they are looked up.
const FILED_FROM: usize = 8;

impl Facet {
    /// The values under which a route is filed; none if it does not have this condition.
    fn values(self, matches: &RouteMatch) -> Vec<String> {
        let lower = |names: &[Box<str>]| names.iter().map(|n| n.to_ascii_lowercase()).collect();
        let beginnings =
            |user: &Option<UserMatch>| user.as_ref().map(UserMatch::beginnings).unwrap_or_default();
        match self {
            Source => matches.trunks.iter().map(ToString::to_string).collect(),
            Ruri => beginnings(&matches.ruri),
            From => beginnings(&matches.from),
            To => beginnings(&matches.to),
            Domain => lower(&matches.domains),
            FromDomain => lower(&matches.from_domains),
            Tenant => lower(&matches.tenants),
            User => lower(&matches.users),
        }
    }

    /// The texts of a request that the condition may be compared with.
    fn texts<'a>(
        self,
        source: &'a Trunk,
        query: &'a RouteQuery<'_>,
        numbers: &'a Numbers,
    ) -> [Option<Cow<'a, str>>; 3] {
        let plain = |text: &'a str| Some(Cow::Borrowed(text));
        let lower = |text: &str| Some(Cow::Owned(text.to_ascii_lowercase()));
        let user = query.user;
        match self {
            Source => [plain(source.name()), source.config.class.as_deref().and_then(plain), None],
            Ruri => [plain(&numbers.ruri), None, None],
            From => {
                let name = user.map(|user| {
                    let mut name = user.name().to_owned();
                    translate_number(&source.config.translate_in, Field::From, &mut name);
                    Cow::Owned(name)
                });
                [plain(&numbers.from), name, None]
            }
            To => [plain(&numbers.to), None, None],
            Domain => [lower(query.ruri_host), None, None],
            FromDomain => [
                lower(query.from_host),
                query.tenant.and_then(lower),
                user.and_then(|user| lower(user.domain())),
            ],
            Tenant => [lower(query.sender_domain()), None, None],
            User => [user.and_then(|u| lower(u.aor())), user.and_then(|u| lower(u.name())), None],
        }
    }
}

/// The routes that are filed by one condition.
#[derive(Debug, Default)]
struct Filed {
    routes: HashMap<String, Vec<usize>>,
    /// The lengths of the values, sorted.
    lengths: Vec<usize>,
}

#[derive(Debug, Default)]
pub(super) struct RouteIndex {
    filed: Vec<(Facet, Filed)>,
    /// The routes that every request tries.
    rest: Vec<usize>,
}

impl RouteIndex {
    pub(super) fn new(routes: &[&RouteMatch]) -> RouteIndex {
        if routes.len() < FILED_FROM {
            return RouteIndex { filed: Vec::new(), rest: (0..routes.len()).collect() };
        }
        let values: Vec<[(Facet, Vec<String>); 8]> =
            routes.iter().map(|route| FACETS.map(|facet| (facet, facet.values(route)))).collect();
        let mut uses: HashMap<(Facet, &str), usize> = HashMap::new();
        for (facet, values) in values.iter().flatten() {
            values.iter().for_each(|value| *uses.entry((*facet, value)).or_default() += 1);
        }
        let mut filed: HashMap<Facet, Filed> = HashMap::new();
        let mut rest = Vec::new();
        for (index, conditions) in values.iter().enumerate() {
            let sharing = conditions.iter().filter_map(|(facet, values)| {
                let most = values.iter().filter_map(|v| uses.get(&(*facet, v.as_str()))).max()?;
                Some((*most, *facet, values))
            });
            let Some((_, facet, values)) = sharing.min_by_key(|(most, _, _)| *most) else {
                rest.push(index);
                continue;
            };
            let filed = filed.entry(facet).or_default();
            for value in values {
                filed.routes.entry(value.clone()).or_default().push(index);
                if let Err(at) = filed.lengths.binary_search(&value.len()) {
                    filed.lengths.insert(at, value.len());
                }
            }
        }
        RouteIndex { filed: filed.into_iter().collect(), rest }
    }

    /// The indexes of the routes that a request may match, in rising order.
    pub(super) fn candidates(
        &self,
        source: &Trunk,
        query: &RouteQuery<'_>,
        numbers: &Numbers,
    ) -> Candidates<'_> {
        let mut lists = SmallVec::new();
        lists.push(&self.rest[..]);
        for (facet, filed) in &self.filed {
            for text in facet.texts(source, query, numbers).iter().flatten() {
                let whole = [text.len()];
                let lengths =
                    if matches!(facet, Ruri | From | To) { &filed.lengths[..] } else { &whole };
                let found = lengths.iter().filter_map(|end| filed.routes.get(text.get(..*end)?));
                lists.extend(found.map(Vec::as_slice));
            }
        }
        Candidates(lists)
    }
}

/// Merges sorted lists, and yields each index once.
pub(super) struct Candidates<'a>(SmallVec<&'a [usize], 6>);

impl Iterator for Candidates<'_> {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        let next = *self.0.iter().filter_map(|list| list.first()).min()?;
        for list in &mut self.0 {
            while let [first, rest @ ..] = *list
                && *first == next
            {
                *list = rest;
            }
        }
        Some(next)
    }
}
