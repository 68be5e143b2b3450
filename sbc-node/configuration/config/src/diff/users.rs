//! Names the users that differ although the documents do not show it: those of the users file. Also names
//! edits of `[[user]]` that have no effect, and passwords that a new realm makes useless.

use std::collections::{BTreeMap, BTreeSet};

use sbc_contract::registrar::Users;

use super::Change;
use crate::Config;

/// The most users that one line names.
const NAMES_MAX: usize = 10;

pub(super) fn changes(old: &Config, new: &Config) -> Vec<Change> {
    let mut changes = unwritten_changes(old, new);
    changes.extend(overridden_edits(old, new));
    changes.extend(outdated_passwords(old, new));
    changes
}

/// A password is stored as a hash with the realm, which is the first domain unless `realm` is set.
fn outdated_passwords(old: &Config, new: &Config) -> Option<Change> {
    let (before, after) = (old.registrar.as_ref()?, new.registrar.as_ref()?);
    let former = &before.policy.auth.as_ref()?.realm;
    let realm = &after.policy.auth.as_ref()?.realm;
    if former == realm || after.policy.tenants || before.users.iter().next().is_none() {
        return None;
    }
    let what = format!(
        "passwords that were stored for the realm \"{former}\" do not work in \"{realm}\": add \
         realm = \"{former}\" to [registrar] to keep them, or add the users and their passwords again"
    );
    Some(Change { location: "users".to_owned(), what, restart: false })
}

/// One line for each editable `[[user]]` that is added, changed or deleted, although the cluster has replaced it.
fn overridden_edits(old: &Config, new: &Config) -> Vec<Change> {
    let (Some(before), Some(after)) = (&old.users, &new.users) else { return Vec::new() };
    let mut edited = BTreeSet::new();
    for (one, other) in [(before, after), (after, before)] {
        let rows = one.editable.iter().filter(|row| !other.editable.contains(row));
        edited.extend(rows.map(|row| (&row.name, &row.realm)));
    }
    let what = "this edit has no effect, because `sbcctl users` or the console has changed or removed the \
                user: make it there";
    let mut changes = Vec::new();
    for user in before.shared.iter() {
        let (name, realm) = (&user.name, &user.realm);
        if edited.contains(&(name, realm)) && !after.is_fixed(name, realm) {
            let location = format!("user \"{}\"", before.key(name, realm));
            changes.push(Change { location, what: what.to_owned(), restart: false });
        }
    }
    changes
}

/// One line for each tenant and kind of change.
fn unwritten_changes(old: &Config, new: &Config) -> Vec<Change> {
    let (Some(before), Some(after)) = (&old.registrar, &new.registrar) else { return Vec::new() };
    let (before, after) = (&*before.users, &*after.users);
    if before == after {
        return Vec::new();
    }
    let sources = || old.users.iter().chain(&new.users);
    let editable: BTreeSet<String> = sources()
        .flat_map(|source| source.editable.iter().map(|row| source.key(&row.name, &row.realm)))
        .collect();
    let is_written = |key: &str| {
        editable.contains(key) || sources().any(|source| source.fixed.get(key).is_some())
    };
    let with_other_aliases = with_other_aliases(before, after);
    let keys: BTreeSet<&str> = before.iter().chain(after.iter()).map(|(key, _)| key).collect();
    let mut found: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for key in keys.into_iter().filter(|key| !is_written(key)) {
        let what = match (before.get(key), after.get(key)) {
            (None, _) => "added",
            (_, None) => "removed",
            (a, b) if a != b || with_other_aliases.contains(key) => "changed",
            (_, _) => continue,
        };
        let (name, tenant) = key.split_once('@').unwrap_or((key, ""));
        found.entry((tenant, what)).or_default().push(name);
    }
    found.into_iter().map(|((tenant, what), names)| line(tenant, what, &names)).collect()
}

/// The keys of the users that gain or lose an alias.
fn with_other_aliases<'u>(before: &'u Users, after: &'u Users) -> BTreeSet<&'u str> {
    let owned = |users: &'u Users| -> BTreeSet<(&'u str, &'u str)> {
        users.aliases().filter_map(|(alias, aor)| Some((alias, users.owner_key(aor)?))).collect()
    };
    owned(before).symmetric_difference(&owned(after)).map(|(_, key)| *key).collect()
}

fn line(tenant: &str, what: &str, names: &[&str]) -> Change {
    let location =
        if tenant.is_empty() { "users".to_owned() } else { format!("users of {tenant}") };
    let (shown, others) = names.split_at(names.len().min(NAMES_MAX));
    let more =
        if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    Change { location, what: format!("{}{more} {what}", shown.join(", ")), restart: false }
}
