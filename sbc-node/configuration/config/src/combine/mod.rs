//! Adds to a configuration, for `sbc-node init --add`. The text keeps everything that it has, with its
//! comments.

mod part;
mod platform;

pub use part::{Choices, Part};
pub use platform::with_platform;
use toml::{Table, Value};

/// Names that the trunk of a PBX has in the templates.
const PBXS: [&str; 2] = ["pbx", "asterisk"];

/// An example prefix for the numbers of an addition. The prefix does not occur in `text` yet.
pub fn numbers(text: &str) -> String {
    let examples = (555..).map(|block| format!("+4930{block}"));
    examples.take(100).find(|example| !text.contains(example)).unwrap_or_default()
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

/// The offset of the first route that is not for one tenant, with the comment above it; the end if
/// there is none. The routes of tenants stay in front, because they keep its users from the others.
fn first_route(text: &str) -> usize {
    let is_common = |at: &usize| {
        let mut keys = text[*at..].lines().skip(1).take_while(|line| !line.starts_with('['));
        !keys.any(|line| line.starts_with("tenant"))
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
