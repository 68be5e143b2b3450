//! Adds to a configuration, for `sbc-node init --add`. The text keeps everything that it has, with its
//! comments. An addition changes only the calls to its own numbers.

mod part;
mod platform;

pub use part::{Choices, Part};
pub use platform::with_platform;
use toml::{Table, Value};
use toml_edit::{Array, DocumentMut, Item, value};

/// Names that the trunk of a PBX has in the templates.
const PBXS: [&str; 2] = ["pbx", "asterisk"];
/// The route of the templates for emergency numbers. It stays in front of all others.
const EMERGENCY_ROUTE: &str = "emergency";
/// The class of the templates that normalises numbers.
const CLASS: &str = "e164";
/// The trunk of the bot, as in the template `bot`.
const BOT: &str = "assistant";

/// An example prefix for the numbers of an addition. The prefix does not occur in `text` yet.
pub fn numbers(text: &str) -> String {
    let examples = (555..).map(|block| format!("+4930{block}"));
    examples.take(100).find(|example| !text.contains(example)).unwrap_or_default()
}

/// Whether `text` has the templates' route for emergency numbers. A template without a carrier lacks it.
pub fn has_emergency_route(text: &str) -> bool {
    parse(text).is_ok_and(|table| entries(&table, "route").any(is_emergency_route))
}

fn parse(text: &str) -> Result<Table, String> {
    text.parse().map_err(|error: toml::de::Error| error.message().to_owned())
}

/// The tables of an array such as `[[trunk]]`.
fn entries<'t>(table: &'t Table, kind: &str) -> impl Iterator<Item = &'t Table> {
    table.get(kind).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_table)
}

fn named<'t>(table: &'t Table, kind: &str, name: &str) -> Option<&'t Table> {
    entries(table, kind).find(|entry| texts(entry, "name") == [name])
}

/// The value of a key that takes a text or a list of texts.
fn texts<'t>(table: &'t Table, key: &str) -> Vec<&'t str> {
    match table.get(key) {
        Some(Value::Array(all)) => all.iter().filter_map(Value::as_str).collect(),
        one => Vec::from_iter(one.and_then(Value::as_str)),
    }
}

fn pbx(table: &Table) -> Option<&'static str> {
    PBXS.into_iter().find(|pbx| named(table, "trunk", pbx).is_some())
}

fn listens(interface: &Table, scheme: &str) -> bool {
    texts(interface, "listen").iter().any(|address| address.starts_with(scheme))
}

/// The trunk or group for outside numbers: the target of the PBX's last route, or else the trunk `carrier`.
fn outward(table: &Table) -> Option<&str> {
    let Some(pbx) = pbx(table) else { return named(table, "trunk", "carrier").map(|_| "carrier") };
    let routes = entries(table, "route").filter(|route| texts(route, "source").contains(&pbx));
    routes.filter_map(|route| texts(route, "target").pop()).last()
}

/// The trunks whose calls come from the public network or from a cloud platform.
fn external_trunks(table: &Table) -> Vec<&str> {
    let outward = outward(table);
    let group = outward.and_then(|name| named(table, "group", name));
    let mut trunks = group.map_or(Vec::from_iter(outward), |group| texts(group, "trunks"));
    let platforms = entries(table, "trunk").filter(|trunk| trunk.contains_key("platform"));
    for name in platforms.flat_map(|trunk| texts(trunk, "name")) {
        if !trunks.contains(&name) {
            trunks.push(name);
        }
    }
    trunks
}

fn is_emergency_route(route: &Table) -> bool {
    texts(route, "name") == [EMERGENCY_ROUTE]
}

fn editable(text: &str) -> Result<DocumentMut, String> {
    text.parse().map_err(|error: toml_edit::TomlError| error.message().to_owned())
}

/// `text` with `trunk` as a further source of the routes that are `chosen`.
fn with_source(text: &str, trunk: &str, chosen: impl Fn(&Table) -> bool) -> Result<String, String> {
    let table = parse(text)?;
    let mut document = editable(text)?;
    let Some(routes) = document.get_mut("route").and_then(Item::as_array_of_tables_mut) else {
        return Ok(text.to_owned());
    };
    for (read, route) in entries(&table, "route").zip(routes.iter_mut()) {
        let sources = texts(read, "source");
        // A route without sources takes the calls of all trunks already.
        if chosen(read) && !sources.is_empty() {
            route["source"] = value(Array::from_iter(sources.into_iter().chain([trunk])));
        }
    }
    Ok(document.to_string())
}

/// `text` with `first` in front of its routes, and `last` at its end.
///
/// # Errors
/// The result is not TOML, as when `text` writes its trunks or routes as one array.
fn joined(text: &str, first: &str, last: &str) -> Result<String, String> {
    let (head, routes) = text.split_at(first_route(text));
    let parts = [head, first, routes, last].map(str::trim_end);
    let all = Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("\n\n") + "\n";
    parse(&all).map_err(|why| format!("the addition does not fit the form of the file: {why}"))?;
    Ok(all)
}

/// The offset of the first route that additions may precede, with the comment above it; the end if there
/// is none. The emergency route stays in front, and so do barring and the routes that keep a tenant from the others.
fn first_route(text: &str) -> usize {
    let emergency = format!("name = \"{EMERGENCY_ROUTE}\"");
    let is_common = |at: &usize| {
        let mut keys = text[*at..].lines().skip(1).take_while(|line| !line.starts_with('['));
        !keys.any(|line| ["tenant", "reject", &emergency].iter().any(|key| line.starts_with(key)))
    };
    let mut routes = text.match_indices("\n[[route]]").map(|(at, _)| at + 1);
    let Some(mut at) = routes.find(is_common) else { return text.len() };
    while let Some(line) = text[..at].trim_end_matches('\n').rsplit('\n').next()
        && line.starts_with('#')
        && text[..at].ends_with(&format!("{line}\n"))
    {
        at -= line.len() + 1;
    }
    at
}
