//! Classes: `class = "customers"` in a trunk stands for the keys of that `[[class]]`.
//!
//! As with platforms, the keys are added to the document before it is read. They keep their place
//! in the file, so a wrong value is reported once, at the class.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use sbc_base::redact::SECRET;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::convert::Context;
use super::parse::texts;
use super::schema::form::{Form, items, tables_mut, text_at};
use super::{Document, raw};

/// Tables whose keys exclude each other, so that a trunk's table replaces that of its class.
const REPLACED: [&str; 2] = ["rates", "tls-certificate"];
/// Keys that describe the class itself.
const OF_CLASS: [&str; 2] = ["name", "portal"];

/// Adds the keys of its class to each trunk that names one.
pub(super) fn complete(document: &mut DeTable<'_>) {
    let Some(classes) = document.get("class").cloned() else { return };
    let Some(form) = Form::file().key("trunk") else { return };
    let named = items(&classes).iter().rev().map(Spanned::get_ref);
    let classes: HashMap<&str, &DeTable<'_>> =
        named.filter_map(|class| Some((text_at(class, "name")?, class.as_table()?))).collect();
    for trunk in tables_mut(document, "trunk") {
        let name = trunk.get("class").and_then(|name| name.get_ref().as_str());
        let Some(class) = name.and_then(|name| classes.get(name)) else { continue };
        inherit(trunk, class, form, &OF_CLASS);
    }
}

/// Tables are joined key by key. Every other value of `own` wins as a whole, also a list.
fn inherit<'a>(own: &mut DeTable<'a>, class: &DeTable<'a>, form: &Form, except: &[&str]) {
    for (key, value) in class {
        let name: &str = key.get_ref();
        if except.contains(&name) {
            continue;
        }
        match (own.get_mut(name).map(Spanned::get_mut), value.get_ref(), form.key(name)) {
            (None, _, _) => {
                own.insert(key.clone(), value.clone());
            }
            (
                Some(DeValue::Table(own)),
                DeValue::Table(class),
                Some(form @ (Form::Table(_) | Form::Names(_))),
            ) if !REPLACED.contains(&name) => inherit(own, class, form, &[]),
            (Some(_), _, _) => {}
        }
    }
}

/// The classes that give the peers of their trunks a secret. `shown` is the document without secrets.
pub(super) fn with_secrets(shown: &DeTable<'_>) -> HashSet<String> {
    let has_secret = |class: &&DeValue<'_>| {
        let Some(class) = class.as_table() else { return false };
        let mut has = class.contains_key("credentials");
        if let Some(headers) = class.get("headers").and_then(|h| h.get_ref().as_table()) {
            texts(headers, &mut |_, text| has |= text.contains(SECRET));
        }
        has
    };
    let classes = shown.get("class").map(items).unwrap_or_default().iter().map(Spanned::get_ref);
    classes.filter(has_secret).filter_map(|c| text_at(c, "name")).map(str::to_owned).collect()
}

/// Checks the classes and the trunks that name one; returns the names of the classes.
pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File) -> Vec<Arc<str>> {
    let mut names: HashSet<&str> = HashSet::new();
    for class in file.class.iter().map(Spanned::get_ref) {
        cx.name(&class.name);
        if !names.insert(class.name.get_ref()) {
            cx.problem(class.name.span(), format!("there are two classes \"{}\"", class.name));
        }
        // Otherwise only the first trunk of the class would show this, perhaps to a portal.
        let is_known = |name: &&Spanned<String>| {
            file.interface.iter().any(|known| known.get_ref().name.get_ref() == name.get_ref())
        };
        if let Some(name) = class.interface.as_ref().filter(|name| !is_known(name)) {
            cx.dependent(name.span(), format!("there is no interface \"{name}\""));
        }
        if let Some(outer) = &class.class {
            cx.problem(outer.span(), "a class has no class");
        }
    }
    let trunks = file.trunk.iter().map(Spanned::get_ref);
    let groups = file.group.iter().map(|group| &group.get_ref().name);
    for name in trunks.clone().map(|trunk| &trunk.name).chain(groups) {
        if names.contains(name.get_ref().as_str()) {
            cx.problem(name.span(), format!("the name \"{name}\" is taken by a class"));
        }
    }
    for class in trunks.filter_map(|trunk| trunk.class.as_ref()) {
        if !names.contains(class.get_ref().as_str()) {
            cx.dependent(class.span(), format!("there is no class \"{class}\""));
        } else if cx.document(&class.span()) == Document::Provisioned
            && cx.has_secrets(class.get_ref())
        {
            let message = format!(
                "class \"{class}\" has credentials or a secret header, which a provisioned trunk \
                 could send to any peer"
            );
            cx.problem(class.span(), message);
        }
    }
    file.class.iter().map(|class| class.get_ref().name.get_ref().as_str().into()).collect()
}
