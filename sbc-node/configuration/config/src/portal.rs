//! The bounds of a portal: what the holder of the `provision-token` may do to the trunks of a class.
//!
//! They apply to each change and not to a version, because an operator may exceed them.

mod bounds;
mod neighbours;
#[cfg(test)]
mod tests;
mod users;

use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use sbc_contract::routing::{Number, RoutingConfig};
use serde::Deserialize;
use serde_json::{Map, Value as Json};
use toml::Spanned;

use self::bounds::Bounds;
pub use self::neighbours::taken_sources;
pub use self::users::{NewNames, UserRefusal};
use crate::convert::Context;
use crate::provisioned::is_refused;
use crate::schema::form::Form;
use crate::{Document, raw};

/// `[class.portal]`
///
/// The API scope: limits what the `provision-token` may do with trunks of this template. Once any
/// template defines a scope, the token can change only trunks of templates with a scope, and their
/// groups and DIDs. See [customers.md](customers.md#api-scopes).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct RawBounds {
    /// The trunk settings that the token may set. Default: `["peers", "sources"]`.
    keys: Option<Vec<Spanned<String>>>,
    /// Highest permitted `max-calls`. Default: the template's value.
    max_calls: Option<u32>,
    /// Highest permitted `max-cps`. Default: the template's value.
    max_cps: Option<f64>,
    /// Permitted values for settings in `keys`: `{ attestation = ["B", "C"] }`. Default: any.
    #[serde(default)]
    values: BTreeMap<String, Vec<Spanned<String>>>,
    /// Peers and sources must be IP addresses within these networks. Default: anywhere.
    #[serde(default)]
    networks: Vec<Spanned<String>>,
    /// Maximum addresses in one trunk's `sources`. An IPv6 /64 counts as one. Default: `256`.
    max_addresses: Option<u32>,
    /// Permitted prefixes for the DIDs of trunks and users. Default: any.
    #[serde(default)]
    numbers: Vec<Spanned<String>>,
    /// Permitted prefixes for the fallback numbers of DIDs. Emergency numbers are never permitted.
    /// Default: any.
    #[serde(default)]
    fallbacks: Vec<Spanned<String>>,
}

/// The part of a configuration that belongs to provisioning, and the bounds of a portal in it.
#[derive(Clone, Debug, Default)]
pub struct Portal {
    classes: HashMap<String, Arc<Bounds>>,
    trunks: HashSet<Arc<str>>,
    /// The trunks and groups that the portal may give numbers to, with the bounds of their classes.
    targets: HashMap<Arc<str>, Vec<Arc<Bounds>>>,
    emergency: Vec<String>,
}

pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File, routing: &RoutingConfig) -> Portal {
    let mut portal = Portal { classes: classes(cx, file), ..Portal::default() };
    portal.emergency = routing.admission.emergency.iter().map(ToString::to_string).collect();
    for (raw, trunk) in file.trunk.iter().zip(&routing.trunks) {
        if let Some(own) = &raw.get_ref().portal {
            cx.problem(own.span(), "portal is a setting of a [[class]]");
        }
        if cx.document(&raw.span()) != Document::Provisioned {
            continue;
        }
        portal.trunks.insert(Arc::clone(&trunk.name));
        if let Some(bounds) = trunk.class.as_deref().and_then(|class| portal.classes.get(class)) {
            portal.targets.insert(Arc::clone(&trunk.name), vec![Arc::clone(bounds)]);
        }
    }
    for group in file.group.iter().filter(|it| cx.document(&it.span()) == Document::Provisioned) {
        let members = group.get_ref().trunks.iter();
        let bounds =
            members.map(|name| portal.targets.get(name.get_ref().as_str())?.first().cloned());
        if let Some(bounds) = bounds.collect::<Option<Vec<_>>>() {
            portal.targets.insert(group.get_ref().name.get_ref().as_str().into(), bounds);
        }
    }
    portal
}

fn classes(cx: &mut Context<'_>, file: &raw::File) -> HashMap<String, Arc<Bounds>> {
    let all = file.class.iter().map(Spanned::get_ref);
    let mut classes = HashMap::new();
    for class in all.clone() {
        if let Some(raw) = &class.portal {
            let bounds = Bounds::of(cx, class, raw.get_ref());
            classes.insert(class.name.get_ref().clone(), Arc::new(bounds));
        }
    }
    let has_portal = file.control.as_ref().is_some_and(|it| it.get_ref().provision_token.is_some());
    for class in all.filter(|_| has_portal && classes.is_empty()) {
        let message = format!(
            "class \"{}\" has no [class.portal], so the provision-token may change every setting of a trunk",
            class.name
        );
        cx.warning(class.name.span(), message);
    }
    classes
}

/// Whether a portal could set this key of a trunk.
fn is_settable(key: &str) -> bool {
    let form = Form::file().key("trunk").and_then(|trunk| trunk.key(key));
    form.is_some_and(|form| !is_refused(key, form))
}

impl Portal {
    /// Without bounds in any class, a portal may change all that is provisioned.
    pub fn is_bounded(&self) -> bool {
        !self.classes.is_empty()
    }

    pub fn is_provisioned(&self, trunk: &str) -> bool {
        self.trunks.contains(trunk)
    }

    /// Checks that the portal may change or remove a trunk with these keys, or put it into a group.
    ///
    /// # Errors
    /// The reason, in words for the portal.
    pub fn check_owner(&self, trunk: &Json) -> Result<(), String> {
        self.bounds_of(trunk).map(drop)
    }

    fn bounds_of(&self, trunk: &Json) -> Result<&Bounds, String> {
        let bounds = trunk["class"].as_str().and_then(|class| self.classes.get(class));
        bounds.map(Arc::as_ref).ok_or_else(|| {
            let mut names: Vec<&str> = self.classes.keys().map(String::as_str).collect();
            names.sort_unstable();
            format!("this token changes only trunks of the class {}", names.join(" or "))
        })
    }

    /// The keys that a trunk gets if the portal asks for `wanted`. Those that only an operator can set
    /// stay as they are.
    ///
    /// # Errors
    /// The first key that is beyond the bounds.
    pub fn admit_trunk(&self, old: Option<&Json>, wanted: Json) -> Result<Json, String> {
        let bounds = self.bounds_of(&wanted)?;
        let before = old.map_or(Ok(bounds), |old| self.bounds_of(old))?;
        let stays_in_class = std::ptr::eq(before, bounds);
        let none = Map::new();
        let old = old.and_then(Json::as_object).unwrap_or(&none);
        let mut keys = if let Json::Object(keys) = wanted { keys } else { Map::new() };
        for (key, value) in keys.iter().filter(|(key, _)| *key != "name" && *key != "class") {
            // The portal's own keys must also fit the bounds of a new class.
            if old.get(key) != Some(value) || (!stays_in_class && before.opens(key)) {
                bounds.check_key(key, value)?;
            }
        }
        for (key, value) in old.iter().filter(|(key, _)| !before.opens(key)) {
            keys.entry(key).or_insert_with(|| value.clone());
        }
        Ok(Json::Object(keys))
    }

    /// Checks that the portal may take a number away from `target`.
    ///
    /// # Errors
    /// The reason, which does not name the target.
    pub fn check_former_target(&self, number: &str, target: &str) -> Result<(), String> {
        match self.targets.contains_key(target) {
            true => Ok(()),
            false => Err(format!("{number} belongs to the operator")),
        }
    }

    /// Checks that the portal may give a number to `target`. `fallback` may be empty.
    ///
    /// # Errors
    /// The bound that it exceeds.
    pub fn check_number(&self, number: &str, target: &str, fallback: &str) -> Result<(), String> {
        let all = self.targets.get(target);
        let all =
            all.ok_or_else(|| format!("{number}: this token gives no numbers to {target:?}"))?;
        let is_emergency =
            |own: &String| own.parse::<Number>().is_ok_and(|it| it.to_string() == fallback);
        if self.emergency.iter().any(is_emergency) {
            return Err(format!("{number}: an emergency number cannot be a fallback"));
        }
        all.iter().try_for_each(|bounds| bounds.check_number(number, fallback))
    }
}
