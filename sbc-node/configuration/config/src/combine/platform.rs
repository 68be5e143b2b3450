//! Adds a cloud platform.
//!
//! The configuration keeps everything that it has. Of the platform's template it gets the trunk, an
//! interface with TLS if it has none, and the routes between the platform and its PBX.

use toml::Table;

use super::{entries, joined, listens, named, parse, pbx};

/// The interface that a platform gets.
const INTERFACE: &str = "outside-tls";
/// Ranges of media ports, the one of the templates first.
const PORTS: [(u16, u16); 5] =
    [(30_000, 39_999), (40_000, 49_999), (50_000, 59_999), (20_000, 29_999), (10_000, 19_999)];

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
    let pbx = pbx(&table);
    let pbx = pbx.ok_or("there is no trunk \"pbx\" that the platform could be connected with")?;
    let secure = entries(&table, "interface").find(|one| listens(one, "tls://"));
    let secure = secure.and_then(|one| one.get("name")?.as_str());
    let interface = secure.unwrap_or(INTERFACE);

    let (mut before, mut after) = (String::new(), String::new());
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
            after.push_str(&part.replace("30000-39999", &format!("{from}-{to}")));
        } else if of("trunk") == Some(name) {
            after.push_str(&part.replace("\"outside\"", &format!("\"{interface}\"")));
        } else if let Some(route) = of("route") {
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
    joined(text, &before, &after)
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
        media = { ports = \"30000-39999\" }\n\n[[trunk]]\nname = \"asterisk\"\ninterface = \"in\"\n\n\
        # All calls.\n# Really.\n[[route]]\nsource = \"asterisk\"\ntarget = \"asterisk\"\n\n[cdr]\nfile = \"x\"\n";
    const PLATFORM: &str = "# Steps.\n\n[[interface]]\nname = \"outside\"\nlisten = \"tls://192.0.2.1:5061\"\n\
        media = { ports = \"30000-39999\" }\n\n[[trunk]]\nname = \"teams\"\ninterface = \"outside\"\n\n\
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
            text.contains("40000-49999")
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
    fn without_a_pbx_nothing_is_added() {
        let text = OWN.replace("asterisk", "carrier");
        assert!(with_platform(&text, "teams", PLATFORM, "").unwrap_err().contains("no trunk"));
    }
}
