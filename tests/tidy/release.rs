//! A release has one number, and a section of the changelog.

use super::{read, report};

/// The files that name the version, each with the text before it.
const PLACES: &[(&str, &str)] = &[
    ("helm/sbc/Chart.yaml", "\nversion: "),
    ("helm/sbc/Chart.yaml", "\nappVersion: \""),
    ("deploy/compose/compose.yaml", "SBC_IMAGE:-sbc:"),
    ("README.md", "debian/sbc_"),
    ("docs/tutorial.md", "debian/sbc_"),
    ("docs/reference/kubernetes.md", "/sbc:"),
    ("README.md", "/srv/sbc-"),
    ("docs/reference/deploy.md", "/srv/sbc-"),
    ("docs/how-to/install-the-appliance.md", "--import sbc-"),
];
const VERSION: &str = env!("CARGO_PKG_VERSION");

#[test]
fn all_places_name_the_version_of_the_workspace() {
    let mut bad = Vec::new();
    for (file, before) in PLACES {
        let text = read(&sbc_tests::root().join(file));
        let named = text.split(before).skip(1);
        let named: Vec<_> =
            named.filter_map(|rest| rest.split(['\n', '"', '}', '_', ' ', '/']).next()).collect();
        if named.is_empty() || named.iter().any(|version| *version != VERSION) {
            bad.push(format!("{file}: {named:?} after {before:?}, but Cargo.toml has {VERSION}"));
        }
    }
    report(&bad);
}

#[test]
fn the_sections_of_the_changelog_name_versions_and_this_one_is_the_first() {
    let text = read(&sbc_tests::root().join("docs/CHANGELOG.md"));
    let headings = text.lines().filter_map(|line| line.strip_prefix("## "));
    let versions: Vec<&str> = headings.filter(|name| *name != "Every update").collect();
    assert_eq!(versions.first(), Some(&VERSION));
    let numbers = versions.iter().map(|version| {
        let numbers: Result<Vec<u32>, _> = version.split('.').map(str::parse).collect();
        numbers.unwrap_or_else(|_| panic!("the section {version:?} names no version"))
    });
    assert!(numbers.is_sorted_by(|later, earlier| later > earlier), "{versions:?}");
}
