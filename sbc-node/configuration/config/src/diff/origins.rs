//! Finds the item of an old list that each item of a new list continues.
//!
//! An item with a name continues the one of that name. The position of any other changes with each
//! insertion before it, so it continues an equal item, or else a similar one behind the same neighbour.

use std::collections::{HashMap, VecDeque};

use toml::Value;

/// With more pairs than this between two neighbours, items are paired in their order.
const COMPARISONS_MAX: usize = 10_000;

pub(super) struct Item<'v> {
    /// Its name, or its position.
    pub(super) label: String,
    pub(super) has_name: bool,
    pub(super) table: &'v Value,
}

impl Item<'_> {
    fn identity(&self) -> String {
        if self.has_name { self.label.clone() } else { self.table.to_string() }
    }

    /// The number of keys that have the same value in both.
    fn likeness(&self, other: &Item<'_>) -> usize {
        let keys = self.table.as_table().into_iter().flatten();
        keys.filter(|(key, value)| other.table.get(key.as_str()) == Some(value)).count()
    }
}

/// An item with its index.
type Placed<'a, 'v> = (usize, &'a Item<'v>);

/// For each item of `new`, its index in `old`; `None` for one that was added.
pub(super) fn of(old: &[Item<'_>], new: &[Item<'_>]) -> Vec<Option<usize>> {
    let mut unused: HashMap<String, VecDeque<usize>> = HashMap::new();
    for (index, item) in old.iter().enumerate() {
        unused.entry(item.identity()).or_default().push_back(index);
    }
    let mut origins: Vec<Option<usize>> =
        new.iter().map(|item| unused.get_mut(&item.identity())?.pop_front()).collect();
    let mut kept: Vec<Option<usize>> = (0..old.len()).map(Some).collect();
    unused.into_values().flatten().for_each(|index| kept[index] = None);

    let mut gone = gaps(old, &kept);
    for (neighbour, come) in gaps(new, &origins) {
        for (before, after) in pairs(&gone.remove(&neighbour).unwrap_or_default(), &come) {
            origins[after] = Some(before);
        }
    }
    origins
}

/// The items without a name and without an equal, by the old index of the last item before them that stays.
fn gaps<'a, 'v>(
    items: &'a [Item<'v>],
    old_indexes: &[Option<usize>],
) -> HashMap<Option<usize>, Vec<Placed<'a, 'v>>> {
    let mut gaps: HashMap<_, Vec<_>> = HashMap::new();
    let mut neighbour = None;
    for (index, (item, old_index)) in items.iter().zip(old_indexes).enumerate() {
        if old_index.is_some() {
            neighbour = *old_index;
        } else if !item.has_name {
            gaps.entry(neighbour).or_default().push((index, item));
        }
    }
    gaps
}

/// The old and the new index of the items of one gap that were edited, the most similar first.
fn pairs(gone: &[Placed<'_, '_>], come: &[Placed<'_, '_>]) -> Vec<(usize, usize)> {
    if gone.len() == come.len() || gone.len() * come.len() > COMPARISONS_MAX {
        return gone.iter().zip(come).map(|(before, after)| (before.0, after.0)).collect();
    }
    let mut candidates = Vec::new();
    for (before, old) in gone {
        candidates.extend(come.iter().map(|(after, new)| (old.likeness(new), *before, *after)));
    }
    candidates.sort_by_key(|(likeness, ..)| std::cmp::Reverse(*likeness));
    let mut pairs: Vec<(usize, usize)> = Vec::new();
    for (_, before, after) in candidates {
        if pairs.iter().all(|pair| pair.0 != before && pair.1 != after) {
            pairs.push((before, after));
        }
    }
    pairs
}

#[cfg(test)]
mod tests {
    use crate::diff::tables;

    /// Each route is `PREFIX>TARGET`.
    fn changes(old: &str, new: &str) -> Vec<String> {
        let route = |route: &str| {
            let (ruri, target) = route.split_once('>').unwrap();
            format!("[[route]]\nruri = '{ruri}'\ntarget = '{target}'\n")
        };
        let [old, new] =
            [old, new].map(|all| all.split(' ').map(route).collect::<String>().parse().unwrap());
        let mut changes = Vec::new();
        tables(&old, &new, "", "", &mut changes);
        changes.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_the_edited_items_of_a_list_without_names_are_reported() {
        let old = "1>a 2>b 3>c";
        assert_eq!(changes(old, "9>z 1>a 2>b 3>c"), ["route #1: added"]);
        assert_eq!(changes(old, "1>a 3>c"), ["route #2: removed"]);
        assert_eq!(changes(old, "1>a 1>a 2>b 3>c"), ["route #2: added"]);
        assert_eq!(changes(old, "3>c 1>a 2>b"), ["route: order changed"]);
        assert_eq!(changes(old, "1>a 2>x 3>c"), [r#"route #2 target: "b" → "x""#]);
        let both = ["route #2: added", r#"route #3 target: "b" → "x""#];
        assert_eq!(changes(old, "1>a 9>z 2>x 3>c"), both);
        assert_eq!(changes(old, "2>b 3>c 9>z"), ["route #1: removed", "route #3: added"]);
    }
}
