//! The files that travel in a version, and their names there.
//!
//! Every other path of the shared document names a file of each node: keys, certificates, secrets,
//! the users file. So does a path with `${…}`, which each node resolves for itself.

use std::ops::Range;
use std::path::{Component, Path};

use toml::de::DeTable;

use crate::schema::form::items;
use crate::variables::has_reference;

/// Sections and keys whose files travel.
const TRAVELLING: [(&str, &str); 6] = [
    ("route", "prefixes"),
    ("script", "file"),
    ("sound", "file"),
    ("guard", "ban-lists"),
    ("guard", "scanner-file"),
    ("registrar", "speed-dials"),
];

/// The folder of a version for files from outside the directory of the document.
const OUTSIDE: &str = "outside";

/// The paths of the files that travel with a document, each with its location.
pub(crate) fn travelling<'d>(document: &'d DeTable<'_>) -> Vec<(Range<usize>, &'d str)> {
    let mut found = Vec::new();
    for (section, key) in TRAVELLING {
        let tables = document.get(section).map(items).unwrap_or_default().iter();
        let values = tables.filter_map(|table| table.get_ref().as_table()?.get(key));
        let paths = values.flat_map(items).filter_map(|v| Some((v.span(), v.get_ref().as_str()?)));
        found.extend(paths.filter(|(_, path)| !has_reference(path)));
    }
    found
}

/// The paths of the rate decks that travel if they are at hand. A deck outside the document's directory
/// stays on the nodes, where other programs may keep it up to date.
pub(crate) fn decks<'d>(document: &'d DeTable<'_>) -> Vec<(Range<usize>, &'d str)> {
    let sections = ["trunk", "class"].into_iter().filter_map(|section| document.get(section));
    let rates = sections.flat_map(items).filter_map(|trunk| trunk.get_ref().get("rates"));
    let files = rates.filter_map(|rates| rates.get_ref().get("file"));
    let paths = files.filter_map(|file| Some((file.span(), file.get_ref().as_str()?)));
    paths.filter(|(_, path)| !has_reference(path) && !is_outside(Path::new(path))).collect()
}

/// Whether a path may lead out of the directory at which it starts.
pub(super) fn is_outside(path: &Path) -> bool {
    path.components().any(|part| !matches!(part, Component::Normal(_) | Component::CurDir))
}

/// The name of a file in a version: a relative path without `.` and `..`.
pub(crate) fn stored_name(path: &Path) -> String {
    let parts = path.components().filter_map(|part| match part {
        Component::Normal(name) => name.to_str(),
        Component::ParentDir => Some("up"),
        Component::RootDir | Component::Prefix(_) => Some("root"),
        Component::CurDir => None,
    });
    let folder = is_outside(path).then_some(OUTSIDE);
    folder.into_iter().chain(parts).collect::<Vec<_>>().join("/")
}
