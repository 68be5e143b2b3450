//! The differences of two bundles, as unified diffs.

use std::collections::BTreeSet;
use std::time::Duration;

use similar::TextDiff;

use crate::bundle::Bundle;

/// After this time, the search for the shortest diff of one text settles for a longer one.
const SEARCH: Duration = Duration::from_millis(500);
/// The most bytes of the diff of one text.
const TEXT_BYTES_MAX: usize = 256 * 1024;

/// The difference of one text or file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// `document`, `provisioned`, or the path of a file.
    pub name: String,
    /// A unified diff, or one line about a file that is not text.
    pub text: String,
}

/// Compares two bundles. The result shows their texts, so the caller removes secrets first.
pub fn differences(old: &Bundle, new: &Bundle) -> Vec<Difference> {
    let mut sides = vec![
        ("document", Some(old.document.as_bytes()), Some(new.document.as_bytes())),
        ("provisioned", Some(old.provisioned.as_bytes()), Some(new.provisioned.as_bytes())),
    ];
    let paths: BTreeSet<&String> = old.files.keys().chain(new.files.keys()).collect();
    for path in paths {
        let before = old.files.get(path).map(|data| &**data);
        sides.push((path, before, new.files.get(path).map(|data| &**data)));
    }
    sides.retain(|(_, old, new)| old != new);
    let compared = sides.into_iter().map(|(name, old, new)| Difference {
        name: name.to_owned(),
        text: compare(name, old, new),
    });
    compared.collect()
}

/// An absent file counts as an empty text.
fn as_text(data: Option<&[u8]>) -> Option<&str> {
    std::str::from_utf8(data.unwrap_or_default()).ok().filter(|text| !text.contains('\0'))
}

fn compare(name: &str, old: Option<&[u8]>, new: Option<&[u8]>) -> String {
    let (Some(old_text), Some(new_text)) = (as_text(old), as_text(new)) else {
        let size = |data: Option<&[u8]>| {
            data.map_or_else(|| "absent".to_owned(), |data| format!("{} bytes", data.len()))
        };
        return format!("Binary file {name} differs: {} before, {} after\n", size(old), size(new));
    };
    let label = |data: Option<&[u8]>| if data.is_some() { name } else { "/dev/null" };
    let diff = TextDiff::configure().timeout(SEARCH).diff_lines(old_text, new_text);
    let mut text = format!("--- {}\n+++ {}\n{}", label(old), label(new), diff.unified_diff());
    if text.len() > TEXT_BYTES_MAX {
        let lines = text.lines().count();
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.truncate(text.rfind('\n').map_or(0, |end| end + 1));
        let left_out = lines - text.lines().count();
        text.push_str(&format!("… {left_out} more lines\n"));
    }
    text
}
