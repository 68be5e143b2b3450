//! Checks a document against the rules of its schema on which its meaning depends.
//!
//! Clients disagree on the order of elements, so that is free. Elements of other namespaces are extensions.

use std::collections::HashSet;

use roxmltree::Node;
use sbc_contract::presence::rules::Handling;
use sbc_contract::presence::xml;
use sbc_files::time::days_until;

use crate::fault::Fault;
use crate::usage::{LISTS, POLICY, RULES, SERVICES, Usage, attribute};

/// `root` is the root element.
pub(crate) fn check(usage: Usage, root: Node<'_, '_>) -> Result<(), Fault> {
    let (namespace, name, rule) = match usage {
        Usage::Rules => (POLICY, "ruleset", "the root is ruleset of common-policy"),
        Usage::Lists => (LISTS, "resource-lists", "the root is resource-lists"),
        Usage::Services => (SERVICES, "rls-services", "the root is rls-services"),
        Usage::Capabilities => return Err(Fault::ReadOnly),
    };
    if !root.has_tag_name((namespace, name)) {
        return Err(Fault::Invalid(rule));
    }
    check_children(root, namespace, name)
}

/// The children that an element may have in its own namespace.
fn children_of(parent: &str) -> &'static [&'static str] {
    match parent {
        "ruleset" => &["rule"],
        "rule" => &["conditions", "actions", "transformations"],
        "conditions" => &["identity", "sphere", "validity"],
        "identity" => &["one", "many"],
        "many" => &["except"],
        "validity" => &["from", "until"],
        "resource-lists" => &["list"],
        "rls-services" => &["service"],
        "service" => &["resource-list", "list", "packages"],
        "packages" => &["package"],
        "list" => &["display-name", "list", "entry", "entry-ref", "external"],
        "entry" | "entry-ref" | "external" => &["display-name"],
        _ => &[],
    }
}

/// The attribute that tells an element from its siblings (RFC 4745 §6, RFC 4826 §3.4.5), and whether it
/// must be there.
fn key_of(element: &str) -> Option<(&'static str, bool)> {
    match element {
        "rule" => Some(("id", true)),
        "list" => Some(("name", false)),
        "entry" | "service" => Some(("uri", true)),
        "entry-ref" => Some(("ref", true)),
        "external" => Some(("anchor", false)),
        _ => None,
    }
}

/// `path` is the node selector of `parent`.
fn check_children(parent: Node<'_, '_>, namespace: &str, path: &str) -> Result<(), Fault> {
    let mut keys = HashSet::new();
    for (child, position) in xml::children(parent).zip(1..) {
        check_value(child)?;
        if child.tag_name().namespace() != Some(namespace) {
            continue;
        }
        let name = child.tag_name().name();
        if !children_of(parent.tag_name().name()).contains(&name) {
            return Err(Fault::Invalid("an element is not allowed in its parent"));
        }
        let path = format!("{path}/*[{position}]");
        if let Some((key, is_required)) = key_of(name) {
            match attribute(child, key) {
                Some(value) if !keys.insert((name, value)) => {
                    return Err(Fault::NotUnique(format!("{path}/@{key}")));
                }
                None if is_required => {
                    return Err(Fault::Invalid(
                        "a rule needs id, an entry or a service uri, an entry-ref ref",
                    ));
                }
                Some(_) | None => {}
            }
        }
        check_children(child, namespace, &path)?;
    }
    Ok(())
}

fn check_value(element: Node<'_, '_>) -> Result<(), Fault> {
    let name = element.tag_name();
    let broken = match (name.namespace(), name.name()) {
        (Some(RULES), "sub-handling") if handling(element).is_none() => {
            "sub-handling is allow, block, polite-block or confirm"
        }
        (Some(POLICY), "from" | "until") if time_ms(element).is_none() => {
            "a time is like 2030-01-31T17:00:00+01:00"
        }
        (Some(POLICY), "one") if attribute(element, "id").is_none() => "one needs id",
        // A rule would be accepted without any effect.
        (None, _) => "an element has no namespace",
        _ => return Ok(()),
    };
    Err(Fault::Invalid(broken))
}

pub(crate) fn handling(element: Node<'_, '_>) -> Option<Handling> {
    match &*xml::text(element) {
        "block" => Some(Handling::Block),
        "confirm" => Some(Handling::Confirm),
        "polite-block" => Some(Handling::PoliteBlock),
        "allow" => Some(Handling::Allow),
        _ => None,
    }
}

/// The `xs:dateTime` in an element as Unix time, in whole seconds. One without a zone is in UTC.
pub(crate) fn time_ms(element: Node<'_, '_>) -> Option<u64> {
    let text = xml::text(element);
    let (date, time) = text.split_once('T')?;
    let (clock, zone) = time.split_at(time.find(['Z', '+', '-']).unwrap_or(time.len()));
    let numbers = |text: &str, separator: char| {
        let each = text.split(separator).map(|it| it.parse::<u16>().ok().map(u64::from));
        each.collect::<Option<Vec<u64>>>()
    };
    let [year, month, day] = numbers(date, '-')?[..] else { return None };
    let whole = clock.split('.').next()?;
    let [hours @ ..=24, minutes @ ..60, seconds @ ..=60] = numbers(whole, ':')?[..] else {
        return None;
    };
    let days = if year < 1970 { 0 } else { days_until(year, month, day)? };
    let local_s = (days * 24 + hours) * 3_600 + minutes * 60 + seconds;
    if matches!(zone, "" | "Z") {
        return Some(local_s * 1_000);
    }
    let offset = zone.strip_prefix(['+', '-'])?;
    let [hours @ ..=14, minutes @ ..60] = numbers(offset, ':')?[..] else { return None };
    let offset_s = hours * 3_600 + minutes * 60;
    let is_east = zone.starts_with('+');
    Some(if is_east { local_s.saturating_sub(offset_s) } else { local_s + offset_s } * 1_000)
}
