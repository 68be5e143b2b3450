//! Finds the position at which a new route takes effect, and the routes that may match the same calls.
//!
//! Only sources, called prefixes and methods are compared. Any other condition may or may not hold, so
//! the result errs on the side of naming a route. The node's plan then checks the whole configuration.

use std::collections::BTreeMap;

use super::keys::Keys;
use super::notation::texts;

/// The keys by which a route passes calls on, besides `source` and `ruri`.
const CONDITIONS: [&str; 16] = [
    "realm",
    "methods",
    "events",
    "ruri-regex",
    "from",
    "from-regex",
    "to",
    "to-regex",
    "domain",
    "from-domain",
    "user",
    "tenant",
    "for-users",
    "hours",
    "days",
    "numbers",
];

const EMERGENCY_DIGITS_MAX: usize = 5;

pub(super) struct RouteList {
    routes: Vec<(String, Keys)>,
    /// The class of each trunk.
    classes: BTreeMap<String, String>,
}

impl RouteList {
    pub(super) fn new(routes: Vec<(String, Keys)>, classes: BTreeMap<String, String>) -> RouteList {
        RouteList { routes, classes }
    }

    pub(super) fn len(&self) -> usize {
        self.routes.len()
    }

    pub(super) fn name_at(&self, index: usize) -> Option<&str> {
        self.routes.get(index).map(|(name, _)| name.as_str())
    }

    pub(super) fn index_of(&self, name: &str) -> Option<usize> {
        self.routes.iter().position(|(own, _)| own == name)
    }

    /// The latest position at which a new route gets its calls, so that it disturbs the fewest others.
    /// It never takes calls from an emergency route, and never connects calls that are barred.
    pub(super) fn automatic_index(&self, new: &Keys) -> usize {
        let rejects = has(new, "reject");
        let mut index = None;
        for (at, (_, old)) in self.routes.iter().enumerate() {
            if !self.overlap(old, new) {
                continue;
            }
            if is_emergency(old) || (is_barring(old) && !rejects) {
                // These keep their calls, even if an earlier route then shadows the new one.
                index = None;
            } else if !is_barring(old) && (rejects || self.is_more_general(old, new)) {
                index.get_or_insert(at);
            }
        }
        index.unwrap_or(self.len())
    }

    /// The routes before and after a position that may match the same calls as `route`.
    pub(super) fn overlapping(&self, index: usize, route: &Keys) -> (Vec<&str>, Vec<&str>) {
        let (mut earlier, mut later) = (Vec::new(), Vec::new());
        for (at, (name, other)) in self.routes.iter().enumerate() {
            if self.overlap(other, route) {
                let side = if at < index { &mut earlier } else { &mut later };
                side.push(name.as_str());
            }
        }
        (earlier, later)
    }

    fn overlap(&self, one: &Keys, other: &Keys) -> bool {
        let lists = |key| [values(one, key), values(other, key)];
        let same_source = |a: &str, b: &str| self.includes(a, b) || self.includes(b, a);
        let same_number = |a: &str, b: &str| a.starts_with(b) || b.starts_with(a);
        any_pair(lists("source"), same_source)
            && any_pair(lists("methods"), str::eq_ignore_ascii_case)
            && any_pair([beginnings(one), beginnings(other)], same_number)
    }

    /// Whether a source is the trunk `name`, or its class.
    fn includes(&self, source: &str, name: &str) -> bool {
        source == name || self.classes.get(name).is_some_and(|class| class == source)
    }

    /// Whether `new` is a special case of `old`, for the sources that both have.
    fn is_more_general(&self, old: &Keys, new: &Keys) -> bool {
        if CONDITIONS.iter().any(|key| has(old, key) && old.get(*key) != new.get(*key)) {
            return false;
        }
        let (wide, narrow) = (values(old, "ruri"), beginnings(new));
        let extends =
            |prefix: &&str| wide.iter().any(|own| prefix.starts_with(own) && prefix != own);
        if narrow.iter().any(extends) || (wide.is_empty() && !narrow.is_empty()) {
            return true;
        }
        if !wide.is_empty() && !narrow.iter().any(|prefix| wide.contains(prefix)) {
            return false;
        }
        CONDITIONS.iter().any(|key| has(new, key) && !has(old, key))
            || narrow.len() < wide.len()
            || self.has_fewer_sources(new, old)
    }

    fn has_fewer_sources(&self, new: &Keys, old: &Keys) -> bool {
        let (narrow, wide) = (values(new, "source"), values(old, "source"));
        let covers = |all: &[&str], some: &[&str]| {
            some.iter().all(|name| all.iter().any(|source| self.includes(source, name)))
        };
        !narrow.is_empty()
            && (wide.is_empty() || (covers(&wide, &narrow) && !covers(&narrow, &wide)))
    }
}

fn has(route: &Keys, key: &str) -> bool {
    route.get(key).is_some_and(|value| value.as_bool() != Some(false))
}

fn values<'a>(route: &'a Keys, key: &str) -> Vec<&'a str> {
    route.get(key).and_then(texts).unwrap_or_default()
}

/// Whether two conditions have a pair of values that fit. An empty list matches everything.
fn any_pair([one, other]: [Vec<&str>; 2], fits: impl Fn(&str, &str) -> bool) -> bool {
    one.is_empty() || other.is_empty() || one.iter().any(|a| other.iter().any(|b| fits(a, b)))
}

/// The prefixes of which each called number has one; empty if they are not known.
fn beginnings(route: &Keys) -> Vec<&str> {
    whole_numbers(route).unwrap_or_else(|| values(route, "ruri"))
}

/// The numbers of a pattern like `^(112|911)$`, which is how emergency routes are written.
fn whole_numbers(route: &Keys) -> Option<Vec<&str>> {
    let pattern = route.get("ruri-regex")?.as_str()?.strip_prefix('^')?.strip_suffix('$')?;
    let numbers = match pattern.strip_prefix('(') {
        Some(list) => list.strip_suffix(')')?.split('|').collect(),
        None => vec![pattern],
    };
    numbers.iter().all(|number| number.bytes().all(|byte| byte.is_ascii_digit())).then_some(numbers)
}

/// Whether a route rejects certain numbers or callers, unlike a final route that rejects the rest.
fn is_barring(route: &Keys) -> bool {
    has(route, "reject") && (has(route, "ruri") || CONDITIONS.iter().any(|key| has(route, key)))
}

/// Whether a route takes only short numbers such as 112. A new barring rule must not get in front of it.
fn is_emergency(route: &Keys) -> bool {
    whole_numbers(route).is_some_and(|all| all.iter().all(|it| it.len() <= EMERGENCY_DIGITS_MAX))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn office() -> RouteList {
        let inside = json!(["pbx", "phones"]);
        list_of(&[
            ("emergency", json!({ "source": inside, "ruri-regex": "^(112|911)$" })),
            ("to-phones", json!({ "source": inside, "for-users": true })),
            ("bar", json!({ "ruri": "+53", "reject": 403 })),
            ("phones-out", json!({ "source": "phones", "ruri": ["0", "+"] })),
            ("out", json!({ "source": "pbx" })),
            ("numbers", json!({ "source": "carriers", "numbers": true })),
            ("in", json!({ "source": "carriers" })),
            ("rest", json!({ "reject": 404 })),
        ])
    }

    fn list_of(routes: &[(&str, Value)]) -> RouteList {
        let routes = routes.iter().map(|(name, route)| ((*name).to_owned(), keys(route)));
        RouteList::new(routes.collect(), [("alpha".to_owned(), "carriers".to_owned())].into())
    }

    fn keys(route: &Value) -> Keys {
        route.as_object().unwrap().clone()
    }

    #[test]
    fn a_new_route_goes_before_the_first_more_general_one_and_never_before_barring() {
        for (route, next) in [
            (json!({ "ruri": "+850", "reject": 403 }), Some("to-phones")),
            (json!({ "ruri": "11", "reject": 403 }), Some("to-phones")),
            (json!({ "source": "alpha", "from": "+666", "reject": 403 }), Some("numbers")),
            (json!({ "source": ["pbx", "phones"], "ruri": "+33" }), Some("phones-out")),
            (json!({ "source": "pbx", "ruri": "+5312" }), Some("out")),
            (json!({ "source": "phones", "ruri": "+" }), Some("phones-out")),
            (json!({ "source": "pbx", "hours": "20:00-06:00" }), Some("out")),
            (json!({ "source": "alpha", "ruri": "+4930" }), Some("in")),
            (json!({ "source": "alpha" }), Some("in")),
            (json!({ "source": "phones" }), Some("rest")),
            (json!({ "source": ["new", "pbx"] }), Some("rest")),
            (json!({}), None),
        ] {
            let list = office();
            assert_eq!(list.name_at(list.automatic_index(&keys(&route))), next, "{route}");
        }
    }

    #[test]
    fn a_new_route_stays_behind_emergency_routes_and_barring_wherever_they_are() {
        let list = list_of(&[
            ("to-phones", json!({ "for-users": true })),
            ("phones-out", json!({ "source": "phones", "ruri": "+" })),
            ("bar", json!({ "source": "pbx", "ruri": "+53", "reject": 403 })),
            ("emergency", json!({ "ruri-regex": "^(110|112)$" })),
            ("out", json!({ "source": "pbx" })),
        ]);
        for (route, next) in [
            (json!({ "hours": "20:00-06:00", "reject": 403 }), "out"),
            (json!({ "ruri": "11", "reject": 403 }), "out"),
            (json!({ "ruri": "+850", "reject": 403 }), "to-phones"),
            (json!({ "source": ["phones", "pbx"], "ruri": "+5" }), "out"),
            (json!({ "source": ["phones", "pbx"], "ruri": "+33" }), "phones-out"),
        ] {
            assert_eq!(list.name_at(list.automatic_index(&keys(&route))), Some(next), "{route}");
        }
    }

    #[test]
    fn routes_overlap_unless_their_sources_or_numbers_exclude_each_other() {
        let list = office();
        let (earlier, later) =
            list.overlapping(3, &keys(&json!({ "source": "pbx", "ruri": "+5" })));
        assert_eq!((earlier, later), (vec!["to-phones", "bar"], vec!["out", "rest"]));
    }
}
