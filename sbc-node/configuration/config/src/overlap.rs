//! Finds the routes whose calls an earlier route takes, without comparing all pairs.
//!
//! Each route is filed under the values of its rarest condition, such as its source or its prefixes.
//! A later route is compared only with those that are filed under a value that it matches too.

use hashbrown::{HashMap, HashSet};
use sbc_contract::routing::{PrefixTable, RouteConfig, RouteMatch, RouteTarget, UserMatch};
use sbc_contract::sip::Method;

use super::directory::Directory;
use super::route::{ROUTED, WITH_EVENT};

/// A route that no call reaches, by its index.
pub(super) struct Overlap {
    pub(super) route: usize,
    /// The first route that takes all of its calls.
    pub(super) earlier: usize,
    /// Both match the same calls.
    pub(super) same: bool,
}

/// The index of a condition, and one of its values.
type Key<'a> = (usize, &'a str);

/// The index of the condition on the source.
const SOURCE: usize = 0;

pub(super) fn find(routes: &[RouteConfig], directory: &Directory<'_>) -> Vec<Overlap> {
    let routes: Vec<Route<'_>> = routes.iter().map(Route::new).collect();
    let mut uses: HashMap<Key<'_>, usize> = HashMap::new();
    for (kind, condition) in routes.iter().flat_map(|route| route.conditions.iter().enumerate()) {
        for value in condition.values() {
            *uses.entry((kind, value)).or_default() += 1;
        }
    }
    // Routes without any of these conditions are filed under `None`.
    let mut filed: HashMap<Option<Key<'_>>, Vec<usize>> = HashMap::new();
    let mut overlaps = Vec::new();
    for (index, route) in routes.iter().enumerate() {
        let class = route.config.matches.trunks.iter().filter_map(|name| directory.class_of(name));
        let keys = route.wider_keys().chain(class.take(1).map(|class| (SOURCE, class)));
        let lists = keys.map(Some).chain([None]).filter_map(|key| filed.get(&key));
        let covers = |earlier: &&usize| routes[**earlier].covers(route, directory);
        if let Some(&earlier) = lists.filter_map(|list| list.iter().find(covers)).min() {
            let same = route.covers(&routes[earlier], directory);
            overlaps.push(Overlap { route: index, earlier, same });
        }
        for key in route.rarest_keys(&uses) {
            filed.entry(key).or_default().push(index);
        }
    }
    overlaps
}

struct Route<'a> {
    config: &'a RouteConfig,
    conditions: [Condition; 8],
}

impl<'a> Route<'a> {
    fn new(config: &'a RouteConfig) -> Route<'a> {
        let matches = &config.matches;
        let without_case = |names: &[Box<str>]| {
            Condition::names(names.iter().map(|name| name.to_ascii_lowercase()))
        };
        let conditions = [
            Condition::names(matches.trunks.iter().map(ToString::to_string)),
            Condition::user(matches.ruri.as_ref()),
            Condition::user(matches.from.as_ref()),
            Condition::user(matches.to.as_ref()),
            without_case(&matches.domains),
            without_case(&matches.from_domains),
            without_case(&matches.users),
            without_case(&matches.tenants),
        ];
        Route { config, conditions }
    }

    /// The values of the condition that the fewest other routes share.
    fn rarest_keys(&self, uses: &HashMap<Key<'_>, usize>) -> Vec<Option<Key<'_>>> {
        let sharing = self.conditions.iter().enumerate().filter_map(|(kind, condition)| {
            let most = condition.values().filter_map(|value| uses.get(&(kind, value)).copied());
            Some((most.max()?, kind))
        });
        let Some((_, kind)) = sharing.min() else { return vec![None] };
        self.conditions[kind].values().map(|value| Some((kind, value))).collect()
    }

    /// A route that covers this one has one of these keys in each of its conditions.
    fn wider_keys(&self) -> impl Iterator<Item = Key<'_>> {
        self.conditions.iter().enumerate().flat_map(|(kind, condition)| {
            condition.wider_values().into_iter().map(move |value| (kind, value))
        })
    }

    /// Whether this route, if it comes first, takes every call that `other` matches.
    fn covers(&self, other: &Route<'_>, directory: &Directory<'_>) -> bool {
        let (wide, narrow) = (&self.config.matches, &other.config.matches);
        let mut conditions = self.conditions.iter().zip(&other.conditions).skip(SOURCE + 1);
        conditions.all(|(wide, narrow)| wide.includes(narrow))
            && self.takes_sources(narrow, directory)
            && realms(wide, narrow, directory)
            && requests(wide, narrow)
            && (narrow.for_users || !wide.for_users)
            && wide.schedule.is_none_or(|hours| narrow.schedule == Some(hours))
            && match &self.config.target {
                RouteTarget::To(_) | RouteTarget::Reject(_) => true,
                // Forwarded and transferred calls go on to routes that can connect them.
                RouteTarget::OwnUri => matches!(other.config.target, RouteTarget::OwnUri),
                RouteTarget::Table(table) => knows(table, other.config),
                // Unknown numbers go on, and a second look finds none of them.
                RouteTarget::Numbers => matches!(other.config.target, RouteTarget::Numbers),
            }
    }

    /// Whether each source of `narrow` is among this route's, itself or by its class.
    fn takes_sources(&self, narrow: &RouteMatch, directory: &Directory<'_>) -> bool {
        let Condition::Names(own) = &self.conditions[SOURCE] else { return true };
        let has = |name: &str| {
            own.contains(name) || directory.class_of(name).is_some_and(|class| own.contains(class))
        };
        !narrow.trunks.is_empty() && narrow.trunks.iter().all(|name| has(name))
    }
}

/// A condition of a route on a name or a user part.
enum Condition {
    Any,
    Names(HashSet<String>),
    Prefixes(HashSet<String>),
    Regex { pattern: String, beginning: String },
}

impl Condition {
    fn names(names: impl Iterator<Item = String>) -> Condition {
        let names: HashSet<String> = names.collect();
        if names.is_empty() { Condition::Any } else { Condition::Names(names) }
    }

    fn user(user: Option<&UserMatch>) -> Condition {
        match user {
            None => Condition::Any,
            Some(UserMatch::Prefix(prefixes)) if prefixes.iter().any(|p| p.is_empty()) => {
                Condition::Any
            }
            Some(UserMatch::Prefix(prefixes)) => {
                Condition::Prefixes(prefixes.iter().map(ToString::to_string).collect())
            }
            Some(UserMatch::Regex(regex)) if takes_all(regex.as_str()) => Condition::Any,
            Some(user @ UserMatch::Regex(regex)) => Condition::Regex {
                pattern: regex.as_str().to_owned(),
                beginning: user.beginnings().concat(),
            },
        }
    }

    fn values(&self) -> impl Iterator<Item = &str> {
        let (several, one) = match self {
            Condition::Any => (None, None),
            Condition::Names(values) | Condition::Prefixes(values) => (Some(values), None),
            Condition::Regex { pattern, .. } => (None, Some(pattern)),
        };
        several.into_iter().flatten().chain(one).map(String::as_str)
    }

    /// A condition that includes this one is `Any`, or has one of these values.
    fn wider_values(&self) -> Vec<&str> {
        match self {
            Condition::Any => Vec::new(),
            Condition::Names(_) => self.values().take(1).collect(),
            Condition::Prefixes(_) => self.values().take(1).flat_map(prefixes_of).collect(),
            Condition::Regex { pattern, beginning } => {
                prefixes_of(beginning).chain([pattern.as_str()]).collect()
            }
        }
    }

    /// Whether it holds for everything that `narrow` holds for. Names are compared as written: a
    /// trunk that is added later matches every route without names.
    fn includes(&self, narrow: &Condition) -> bool {
        match (self, narrow) {
            (Condition::Any, _) => true,
            (Condition::Names(wide), Condition::Names(narrow)) => narrow.is_subset(wide),
            (Condition::Prefixes(wide), Condition::Prefixes(narrow)) => {
                narrow.iter().all(|text| has_prefix_of(wide, text))
            }
            (Condition::Prefixes(wide), Condition::Regex { beginning, .. }) => {
                has_prefix_of(wide, beginning)
            }
            (Condition::Regex { pattern: wide, .. }, Condition::Regex { pattern, .. }) => {
                wide == pattern
            }
            (Condition::Names(_) | Condition::Prefixes(_) | Condition::Regex { .. }, _) => false,
        }
    }
}

/// Every beginning of a text, itself included.
fn prefixes_of(text: &str) -> impl Iterator<Item = &str> {
    (1..=text.len()).filter_map(|end| text.get(..end))
}

fn has_prefix_of(prefixes: &HashSet<String>, text: &str) -> bool {
    prefixes_of(text).any(|prefix| prefixes.contains(prefix))
}

/// Whether the realms of `wide` have every source that `narrow` matches.
fn realms(wide: &RouteMatch, narrow: &RouteMatch, directory: &Directory<'_>) -> bool {
    if wide.realms.is_empty() {
        return true;
    }
    if narrow.trunks.is_empty() {
        let all = narrow.realms.iter().all(|realm| wide.realms.contains(realm));
        return !narrow.realms.is_empty() && all;
    }
    let mut trunks = narrow.trunks.iter().map(|name| directory.trunk(name));
    trunks.all(|trunk| trunk.is_some_and(|trunk| wide.realms.contains(&trunk.realm)))
}

/// Whether `wide` matches every method and event that `narrow` matches.
fn requests(wide: &RouteMatch, narrow: &RouteMatch) -> bool {
    let methods: &[Method] = match (&*narrow.methods, &*narrow.events) {
        ([], []) => &ROUTED,
        ([], _) => &WITH_EVENT,
        (methods, _) => methods,
    };
    let has = |event: &str| wide.events.iter().any(|e| e.eq_ignore_ascii_case(event));
    let events = !narrow.events.is_empty() && narrow.events.iter().all(|event| has(event));
    methods.iter().all(|method| wide.takes(method)) && (wide.events.is_empty() || events)
}

fn takes_all(pattern: &str) -> bool {
    matches!(pattern, "" | "^" | "$" | ".*" | "^.*" | ".*$" | "^.*$" | "(.*)" | "^(.*)$")
}

/// Whether `table` takes every number that `b` matches. Other numbers go on to the next route.
fn knows(table: &PrefixTable, b: &RouteConfig) -> bool {
    let listed = match &b.matches.ruri {
        Some(UserMatch::Prefix(prefixes)) => {
            prefixes.iter().all(|prefix| table.lookup(prefix).is_some())
        }
        Some(UserMatch::Regex(_)) | None => false,
    };
    listed || matches!(&b.target, RouteTarget::Table(other) if **other == *table)
}
