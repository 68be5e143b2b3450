//! The keys and sections that a proxy cannot obey, each with the cause.
//!
//! Each key of a trunk says in `raw_trunk.rs` whether a proxy obeys it. For routes this file lists the
//! obeyed keys, so a new key is refused until somebody adds it.

use std::ops::Range;

use hashbrown::{HashMap, HashSet};
use sbc_contract::net::Mode;
use sbc_contract::routing::Field;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::entries;
use crate::convert::Context;
use crate::raw;
use crate::schema::form::items;
use crate::trunk_keys::InProxy;

const OF_ROUTES: &str = "name source realm methods events ruri ruri-regex from from-regex to to-regex domain \
    from-domain hours days target prefixes bare-numbers numbers reject strip prepend proxy";

pub(super) const NO_DIALOGS: &str = "a proxy keeps no dialogs";
const NO_MEDIA: &str = "media goes around a proxy, and SDP passes unchanged";
const NO_USERS: &str = "a proxy has no users of its own, and passes REGISTER on";
const NO_SERVICES: &str = "a proxy asks no script, lookup or application";
const NO_REQUESTS: &str = "a proxy sends no requests of its own, and passes challenges on";
const NO_CHANGES: &str = "a proxy changes headers and bodies only by rules that name its trunks";
/// The cause for a key that has no other.
const ONLY_FORWARDS: &str = "a proxy forwards messages as they are";

/// The keys that only routes have, by the cause of their refusal.
const CAUSES: [(&str, &str); 2] = [(NO_USERS, "user tenant for-users"), (NO_SERVICES, "control")];

/// The sections that only a B2BUA uses, by cause.
const SECTIONS: [(&str, &str); 5] = [
    (NO_SERVICES, "lookup application"),
    (NO_CHANGES, "stir screen"),
    (NO_USERS, "registrar user presence ring-group pickup-group queue park"),
    (NO_MEDIA, "recording sound msrp"),
    (NO_DIALOGS, "prepaid"),
];

/// The keys by which a section names trunks, each with the cause for which a proxy's trunk cannot be there.
const NAMING: [(&str, &str); 7] = [
    ("registrar.trunk", NO_USERS),
    ("registrar.upstream.trunk", NO_USERS),
    ("recording.recorder.trunks", NO_MEDIA),
    ("lookup.trunk", NO_SERVICES),
    ("stir.verify", NO_SERVICES),
    ("screen.source", NO_CHANGES),
    ("trunk.signed-by", NO_SERVICES),
];

/// Keys without a list of trunks, each with the cause for which they pass the proxy by.
const FOR_ALL_CALLS: [(&str, &str); 5] = [
    ("script", NO_SERVICES),
    ("guard.fraud", NO_DIALOGS),
    ("admission.max-calls", NO_DIALOGS),
    ("admission.limit.max-calls", NO_DIALOGS),
    ("calls.max-duration", NO_DIALOGS),
];

fn is_among(keys: &str, key: &str) -> bool {
    keys.split(' ').any(|own| own == key)
}

fn cause(causes: &[(&'static str, &str)], key: &str) -> Option<&'static str> {
    causes.iter().find(|(_, keys)| is_among(keys, key)).map(|(cause, _)| *cause)
}

/// The cause for which a proxy refuses a key. A key that trunks have too has the same cause in a route.
fn cause_of_key(key: &str) -> &'static str {
    match raw::Trunk::in_proxy(key) {
        Some(InProxy::NoDialogs) => NO_DIALOGS,
        Some(InProxy::NoMedia) => NO_MEDIA,
        Some(InProxy::NoUsers) => NO_USERS,
        Some(InProxy::NoRequests) => NO_REQUESTS,
        Some(InProxy::NoChanges) => NO_CHANGES,
        Some(InProxy::OnlyForwards | InProxy::Obeyed) => ONLY_FORWARDS,
        None => cause(&CAUSES, key).unwrap_or(ONLY_FORWARDS),
    }
}

fn trunk_obeys(key: &str) -> bool {
    raw::Trunk::in_proxy(key) == Some(InProxy::Obeyed)
}

/// The keys of an entry that are not obeyed, each with its location and a phrase about it.
fn others(entry: &DeTable<'_>, is_obeyed: fn(&str) -> bool) -> Vec<(Range<usize>, String)> {
    // A platform stands for many further keys.
    let has_platform = entry.contains_key("platform");
    let mut found = Vec::new();
    for (key, _) in entry {
        let name: &str = key.get_ref();
        if !is_obeyed(name) && (!has_platform || name == "platform") {
            found.push((key.span(), format!("{name}: {}", cause_of_key(name))));
        }
    }
    found
}

pub(super) fn check_interfaces(cx: &mut Context<'_>, file: &raw::File) {
    for interface in file.interface.iter().map(Spanned::get_ref) {
        if let (Mode::Proxy, Some(media)) = (interface.mode, &interface.media) {
            let name = interface.name.get_ref();
            cx.problem(media.span(), format!("interface \"{name}\" cannot have media: {NO_MEDIA}"));
        }
    }
}

/// Refuses the keys that only an interface of the proxy can have.
pub(super) fn check_proxy_keys_of_interfaces(cx: &mut Context<'_>, file: &raw::File) {
    for interface in file.interface.iter().map(Spanned::get_ref) {
        let location = interface.name.span();
        if interface.mode == Mode::B2bua && (interface.proxy_cdrs || !interface.aliases.is_empty())
        {
            cx.problem(location, "aliases and proxy-cdrs need mode = \"proxy\"");
        } else if interface.proxy_cdrs && !file.has_proxy_routes() {
            cx.problem(location, "a front cannot have proxy-cdrs: its cells write the CDRs");
        }
    }
}

/// `trunks` are the names of the proxy's trunks.
pub(super) fn check_trunks(
    cx: &mut Context<'_>,
    file: &raw::File,
    document: &DeTable<'_>,
    trunks: &HashSet<&str>,
) {
    let names = file.class.iter().map(|class| class.get_ref().name.get_ref());
    let of_classes: HashMap<_, _> =
        names.zip(entries(document, "class").map(|class| others(class, trunk_obeys))).collect();
    for (raw, entry) in file.trunk.iter().map(Spanned::get_ref).zip(entries(document, "trunk")) {
        let name = raw.name.get_ref();
        if !trunks.contains(name.as_str()) {
            continue;
        }
        for (span, phrase) in others(entry, trunk_obeys) {
            cx.dependent(span, format!("trunk \"{name}\" cannot have {phrase}"));
        }
        if let Some(class) = &raw.class {
            for (_, phrase) in of_classes.get(class.get_ref()).into_iter().flatten() {
                let message = format!("trunk \"{name}\" cannot have a class with {phrase}");
                cx.dependent(class.span(), message);
            }
        }
        for rule in raw.translate_in.iter().chain(&raw.translate_out) {
            if rule.fields.iter().any(|field| *field != Field::RequestUri) {
                let message = format!("trunk \"{name}\" can translate only \"ruri\": {NO_CHANGES}");
                cx.problem(rule.replace.span(), message);
            }
        }
    }
}

/// Checks the keys of a route that only the proxy uses.
pub(super) fn check_route(cx: &mut Context<'_>, name: &str, entry: &DeTable<'_>) {
    for (span, phrase) in others(entry, |key| is_among(OF_ROUTES, key)) {
        cx.dependent(span, format!("route \"{name}\" cannot have {phrase}"));
    }
}

pub(super) fn check_sections(
    cx: &mut Context<'_>,
    file: &raw::File,
    document: &DeTable<'_>,
    trunks: &HashSet<&str>,
) {
    for (path, cause) in NAMING {
        for value in values_at(document, path) {
            if let Some(name) = value.get_ref().as_str().filter(|name| trunks.contains(name)) {
                cx.problem(value.span(), format!("{path} cannot name trunk \"{name}\": {cause}"));
            }
        }
    }
    let has_b2bua = file.interface.iter().any(|interface| interface.get_ref().mode == Mode::B2bua);
    for (span, what, cause) in for_all_calls(file, document) {
        if has_b2bua {
            cx.warning(span, format!("{what} applies only to the B2BUA: {cause}"));
        } else {
            cx.dependent(span, format!("{what} needs an interface that is not a proxy: {cause}"));
        }
    }
    if has_b2bua {
        return;
    }
    for (section, _) in document {
        let name: &str = section.get_ref();
        if let Some(cause) = cause(&SECTIONS, name) {
            let message = format!("[{name}] needs an interface that is not a proxy: {cause}");
            cx.dependent(section.span(), message);
        }
    }
}

/// The settings that seem to hold for every call, and on which an operator may count to refuse some.
fn for_all_calls(
    file: &raw::File,
    document: &DeTable<'_>,
) -> Vec<(Range<usize>, &'static str, &'static str)> {
    let mut found = Vec::new();
    for (path, cause) in FOR_ALL_CALLS {
        found.extend(values_at(document, path).iter().map(|value| (value.span(), path, cause)));
    }
    for limit in &file.admission.limit {
        if matches!(limit.get_ref().by, raw::CallsBy::User | raw::CallsBy::Domain) {
            found.push((limit.span(), "a limit by user or domain", NO_USERS));
        }
    }
    for rule in file.screen.iter().filter(|rule| rule.get_ref().source.is_empty()) {
        found.push((rule.span(), "a screening rule without source", NO_CHANGES));
    }
    for (section, key, what, cause) in [
        ("rule", "direction", "a rule without trunk", NO_CHANGES),
        ("lookup", "use", "a lookup", NO_SERVICES),
    ] {
        let for_all = entries(document, section).filter(|entry| !entry.contains_key("trunk"));
        let locations = for_all.filter_map(|entry| entry.get(key)).map(Spanned::span);
        found.extend(locations.map(|span| (span, what, cause)));
    }
    found
}

/// The values at a dotted path, through all lists on the way.
fn values_at<'d, 'a>(table: &'d DeTable<'a>, path: &str) -> Vec<&'d Spanned<DeValue<'a>>> {
    let (key, rest) = path.split_once('.').unwrap_or((path, ""));
    let values = table.get(key).map(items).unwrap_or_default().iter();
    if rest.is_empty() {
        return values.collect();
    }
    let tables = values.filter_map(|value| value.get_ref().as_table());
    tables.flat_map(|table| values_at(table, rest)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::form::Form;

    #[test]
    fn the_lists_name_only_keys_that_exist() {
        let has = |path: &str| path.split('.').try_fold(Form::file(), Form::key).is_some();
        let of = |section: &str, key: &str| has(&format!("{section}.{key}"));
        assert_eq!(OF_ROUTES.split(' ').find(|key| !of("route", key)), None);
        let mut refused = CAUSES.iter().flat_map(|(_, keys)| keys.split(' '));
        assert_eq!(refused.find(|key| !of("route", key)), None);
        let sections = SECTIONS.iter().flat_map(|(_, keys)| keys.split(' '));
        assert_eq!(
            sections
                .chain(NAMING.iter().chain(&FOR_ALL_CALLS).map(|(path, _)| *path))
                .find(|path| !has(path)),
            None
        );
    }
}
