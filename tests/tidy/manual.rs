//! The pages of the manual: their places and the index.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::{read, report, walk};

const FOLDERS: [&str; 5] = ["how-to", "concepts", "operation", "reference", "internals"];

pub(super) fn docs() -> PathBuf {
    sbc_tests::root().join("docs")
}

/// All pages but the index and the stubs that forward released links.
pub(super) fn pages() -> Vec<PathBuf> {
    let mut pages = Vec::new();
    for folder in FOLDERS {
        walk(&docs().join(folder), "md", &mut pages);
    }
    pages.retain(|page| !read(page).starts_with("# Moved"));
    pages.extend(["tutorial.md", "architecture.md", "CHANGELOG.md"].map(|name| docs().join(name)));
    pages.sort();
    pages
}

/// The path of the page with this file name.
pub(super) fn page(name: &str) -> PathBuf {
    let found = pages().into_iter().find(|path| path.ends_with(name));
    found.unwrap_or_else(|| panic!("the manual has no page {name}"))
}

/// The path of a page from `docs/`.
pub(super) fn relative(page: &Path) -> String {
    page.strip_prefix(docs()).expect("a page").display().to_string()
}

/// Makes the links of a text from doc comments work on the page `from`. A doc comment names a page
/// by its file name alone, so that a page can change its folder without a change of the code.
pub(super) fn resolve_links(text: &str, from: &Path) -> String {
    let mut text = text.to_owned();
    for target in pages().iter().filter(|target| target.parent() != from.parent()) {
        let name = target.file_name().expect("a file").display();
        text = text.replace(&format!("]({name}"), &format!("](../{}", relative(target)));
    }
    text
}

#[test]
fn the_index_has_one_line_for_each_page() {
    let index = read(&docs().join("README.md"));
    let mut bad = Vec::new();
    for page in pages() {
        let link = format!("]({}): ", relative(&page));
        let lines = index.lines().filter(|line| line.starts_with("- [") && line.contains(&link));
        if lines.count() != 1 {
            bad.push(format!("docs/README.md needs one line `- [TITLE{link}TOPIC`"));
        }
    }
    report(&bad);
}

/// Doc comments, templates and the package's links name a page without its folder.
#[test]
fn no_two_pages_have_the_same_file_name() {
    let mut names = BTreeSet::new();
    for page in pages() {
        let name = page.file_name().expect("a file").to_owned();
        assert!(names.insert(name), "{}: another folder has this name", page.display());
    }
}
