//! A link into the manual that a release has given out still leads to its text.
//!
//! Installed alerts and older nodes name paths such as `runbook.md` directly below `docs/`. A stub
//! there forwards to the present page. Nothing in this tree may name a stub.

use std::collections::BTreeSet;

use super::{anchors, manual, read, report, walk};

/// Each released link, with the file name of its present page and the anchor there, which may be empty.
fn released() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    let lines = include_str!("released_links.txt").lines();
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(|line| {
        let (link, present) = line.split_once(' ').unwrap_or((line, line));
        let path = link.split_once('#').map_or(link, |(path, _)| path);
        let (page, anchor) = present.split_once('#').unwrap_or((present, ""));
        (path, page.rsplit_once('/').map_or(page, |(_, name)| name), anchor)
    })
}

fn has_anchor(page: &str, anchor: &str) -> bool {
    anchor.is_empty() || anchors(page).iter().any(|known| known == anchor)
}

#[test]
fn released_links_lead_to_their_text() {
    let mut bad = Vec::new();
    for (path, name, anchor) in released() {
        let present = manual::page(name);
        if !has_anchor(&read(&present), anchor) {
            bad.push(format!("{}: keep the heading of #{anchor}", present.display()));
        }
        if !path.starts_with("docs/") {
            continue;
        }
        let forwarder = read(&sbc_tests::root().join(path));
        let target = format!("{}#{anchor}", manual::relative(&present));
        let link = format!("{name}#{anchor}");
        let link = format!("{})", link.trim_end_matches('#'));
        // `links_in_the_manual_work` checks the folders in the link.
        if !has_anchor(&forwarder, anchor) || !forwarder.contains(&link) {
            bad.push(format!("{path} does not forward to {target}"));
        }
    }
    report(&bad);
}

#[test]
fn every_other_page_lies_in_a_folder_of_the_manual() {
    let mut known: BTreeSet<_> = manual::pages().into_iter().collect();
    known.insert(manual::docs().join("README.md"));
    known.extend(released().map(|(path, ..)| sbc_tests::root().join(path)));
    let mut found = Vec::new();
    walk(&manual::docs(), "md", &mut found);
    let stray = found.iter().filter(|path| !known.contains(*path));
    report(&stray.map(|path| format!("{}: move it", path.display())).collect::<Vec<_>>());
}

#[test]
fn code_and_packages_name_the_present_pages() {
    let root = sbc_tests::root();
    let mut sources = Vec::new();
    for folder in ["cluster", "deploy", "helm", "media-anchor", "proto", "sbc-node", "tests"] {
        for extension in ["html", "proto", "py", "rs", "service", "sh", "toml", "txt", "yaml"] {
            walk(&root.join(folder), extension, &mut sources);
        }
    }
    // The package's test looks for the links at the former paths.
    sources
        .retain(|path| !path.ends_with("released_links.txt") && !path.ends_with("deploy/main.rs"));
    let mut pages = manual::pages();
    pages.push(manual::docs().join("README.md"));
    let in_link = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '/' | '.' | '#');
    let mut bad = Vec::new();
    for source in sources {
        for rest in read(&source).split("docs/").skip(1) {
            let link = rest.split(|c| !in_link(c)).next().unwrap_or(rest).trim_end_matches('.');
            let Some((name, anchor)) = link.split_once(".md") else { continue };
            let page = manual::docs().join(format!("{name}.md"));
            let anchor = anchor.trim_start_matches('#');
            if !pages.contains(&page) || !has_anchor(&read(&page), anchor) {
                bad.push(format!("{}: docs/{link} is not a present page", source.display()));
            }
        }
    }
    report(&bad);
}
