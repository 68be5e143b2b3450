//! Adds a cloud platform.
//!
//! The configuration keeps everything that it has. Of the platform's template it gets the trunk, an
//! interface with TLS if it has none, and the routes between the platform and its PBX. Phones without a
//! PBX can get a platform that is a carrier.

use toml::Table;

use super::part::{has_only_phones, with_first_carrier};
use super::{
    BOT, CLASS, entries, external_trunks, is_emergency_route, joined, listens, named, parse, pbx,
    texts, with_source,
};

/// The interface that a platform gets.
const INTERFACE: &str = "outside-tls";
/// The media ports of the outside interface in the templates.
const TEMPLATE_PORTS: &str = "26000-31999";
/// Ranges of media ports. Those below the kernel's ephemeral ports come first.
const PORTS: [(u16, u16); 5] =
    [(26_000, 31_999), (20_000, 25_999), (14_000, 19_999), (40_000, 49_999), (50_000, 59_999)];

/// Adds the platform `name` to the configuration `text`. `template` is the platform's template with
/// all values filled in, and `numbers` is the prefix of its numbers.
///
/// # Errors
/// The reason why the platform cannot be added.
pub fn with_platform(
    text: &str,
    name: &str,
    template: &str,
    numbers: &str,
) -> Result<String, String> {
    let table = parse(text)?;
    if named(&table, "trunk", name).is_some() {
        return Err(format!("there is a trunk \"{name}\" already"));
    }
    if table.contains_key("fleet") {
        return Err(
            "the front and the cells of a fleet need different interfaces for a platform: \
                    add them and its trunk yourself"
                .to_owned(),
        );
    }
    if entries(&table, "interface").next().is_none() {
        return Err(
            "a platform needs an interface with TLS, and an exported shared configuration \
                    has no interfaces: add the platform to the node's own file"
                .to_owned(),
        );
    }
    let pbx = pbx(&table);
    let secure = entries(&table, "interface").find(|one| listens(one, "tls://"));
    let secure = secure.and_then(|one| one.get("name")?.as_str());
    let interface = secure.unwrap_or(INTERFACE);

    let (mut before, mut after) = (String::new(), String::new());
    let mut has_users = false;
    for part in parts(template) {
        let read: Table = part.parse().unwrap_or_default();
        if read.is_empty() {
            // A part with only comments: the steps to take at the platform.
            after.push_str(&part);
            continue;
        }
        let of = |kind: &str| entries(&read, kind).next().and_then(|one| one.get("name")?.as_str());
        if of("interface") == Some("outside") && secure.is_none() {
            let (from, to) = free_ports(&table).ok_or("no range of media ports is free")?;
            let part = part.replace("\"outside\"", &format!("\"{interface}\""));
            after.push_str(&part.replace(TEMPLATE_PORTS, &format!("{from}-{to}")));
        } else if of("trunk") == Some(name) {
            let mut part = part.replace("\"outside\"", &format!("\"{interface}\""));
            if named(&table, "class", CLASS).is_none() {
                part = part.replace(&format!("class = \"{CLASS}\"\n"), "");
            }
            after.push_str(&part);
        } else if let Some(route) = entries(&read, "route").find(|it| is_emergency_route(it)) {
            // The users of Teams make emergency calls, whereas a carrier such as Twilio takes them.
            has_users = texts(route, "source") == [name];
        } else if let Some(route) = of("route").filter(|route| route.ends_with(name))
            && let Some(pbx) = pbx
        {
            let part = part.replace("\"pbx\"", &format!("\"{pbx}\""));
            match route.starts_with("to-") {
                // The routes of the configuration take all other numbers.
                true => before.push_str(&part.replace(
                    "target =",
                    &format!("ruri = \"{numbers}\"                # the numbers that are at {name}\ntarget ="),
                )),
                false => after.push_str(&part),
            }
        }
    }
    if pbx.is_none() {
        if has_users || !has_only_phones(&table) {
            return Err(
                "there is no trunk \"pbx\" that the platform could be connected with".to_owned()
            );
        }
        return with_first_carrier(&joined(text, "", &after)?, name);
    }
    let is_shared =
        |route: &Table| is_for_dids(&table, route) || (has_users && is_emergency_route(route));
    joined(&with_source(text, name, is_shared)?, &before, &after)
}

/// Whether a route leads the carriers' calls for certain numbers to phones, to the bot or by the table of numbers.
fn is_for_dids(table: &Table, route: &Table) -> bool {
    let sources = texts(route, "source");
    if !external_trunks(table).first().is_some_and(|carrier| sources.contains(carrier)) {
        return false;
    }
    let registrar = table.get("registrar").and_then(toml::Value::as_table);
    let mut own = registrar.map(|registrar| texts(registrar, "trunk")).unwrap_or_default();
    own.push(BOT);
    let leads_here = texts(route, "target").iter().any(|target| own.contains(target));
    let has_numbers = route.contains_key("ruri") || route.contains_key("ruri-regex");
    route.contains_key("numbers") || (leads_here && has_numbers)
}

/// A range of ports that no interface uses.
fn free_ports(table: &Table) -> Option<(u16, u16)> {
    let used: Vec<(u16, u16)> = entries(table, "interface")
        .filter_map(|one| {
            let (from, to) = one.get("media")?.get("ports")?.as_str()?.split_once('-')?;
            Some((from.trim().parse().ok()?, to.trim().parse().ok()?))
        })
        .collect();
    PORTS.into_iter().find(|(from, to)| used.iter().all(|(low, high)| to < low || high < from))
}

/// The tables of a template, each with the comment above it and an empty line at its end.
fn parts(template: &str) -> impl Iterator<Item = String> {
    template.split("\n\n").map(|part| format!("{}\n\n", part.trim_end()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::combine::numbers;

    const OWN: &str = "[[interface]]\nname = \"in\"\nlisten = \"udp://10.0.0.1\"\n\
        media = { ports = \"26000-31999\" }\n\n[[trunk]]\nname = \"asterisk\"\ninterface = \"in\"\n\n\
        # All calls.\n# Really.\n[[route]]\nsource = \"asterisk\"\ntarget = \"asterisk\"\n\n[cdr]\nfile = \"x\"\n";
    const PLATFORM: &str = "# Steps.\n\n[[interface]]\nname = \"outside\"\nlisten = \"tls://192.0.2.1:5061\"\n\
        media = { ports = \"26000-31999\" }\n\n[[trunk]]\nname = \"teams\"\ninterface = \"outside\"\n\n\
        [[trunk]]\nname = \"pbx\"\n\n[[route]]\nname = \"to-teams\"\nsource = \"pbx\"\ntarget = \"teams\"\n\n\
        [[route]]\nname = \"from-teams\"\nsource = \"teams\"\ntarget = \"pbx\"\n\n[cdr]\nfile = \"y\"\n";

    #[test]
    fn a_platform_gets_its_own_interface_and_its_numbers() {
        let text = with_platform(OWN, "teams", PLATFORM, &numbers(OWN)).unwrap();
        let table: Table = text.parse().unwrap();
        let names = |kind| -> Vec<String> {
            let names = entries(&table, kind)
                .map(|one| one.get("name").map_or("", |n| n.as_str().unwrap()));
            names.map(str::to_owned).collect()
        };
        assert_eq!(names("interface"), ["in", "outside-tls"]);
        assert_eq!(names("trunk"), ["asterisk", "teams"]);
        assert_eq!(names("route"), ["to-teams", "", "from-teams"]);
        assert!(
            text.contains("20000-25999")
                && text.contains("# Steps.\n\n[[interface]]")
                && text.contains("\n\n# All calls.\n# Really.\n[[route]]\n")
        );
        let again = with_platform(&text, "teams", PLATFORM, "").unwrap_err();
        assert!(again.contains("already"), "{again}");
        // A second platform uses the same interface.
        let two = with_platform(&text, "zoom", &PLATFORM.replace("teams", "zoom"), &numbers(&text));
        let two = two.unwrap();
        assert_eq!(two.matches("[[interface]]").count(), 2, "{two}");
        assert!(two.contains("\"+4930555\"") && two.contains("\"+4930556\""), "{two}");
    }

    #[test]
    fn an_exported_document_gets_no_platform() {
        let exported = &OWN[OWN.find("[[trunk]]").unwrap()..];
        let refusal = with_platform(exported, "teams", PLATFORM, "").unwrap_err();
        assert!(refusal.contains("has no interfaces"), "{refusal}");
    }

    #[test]
    fn without_a_pbx_nothing_is_added() {
        let text = OWN.replace("asterisk", "carrier");
        assert!(with_platform(&text, "teams", PLATFORM, "").unwrap_err().contains("no trunk"));
    }
}
