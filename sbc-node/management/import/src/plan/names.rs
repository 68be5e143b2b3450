//! Makes valid and unique names out of any text.

use hashbrown::HashMap;

use super::CLASS_PREFIX;
use crate::secret;

/// Leaves room for a number within the 64 characters of a name.
const STEM_MAX: usize = 52;

/// The names that are taken, in lower case, each with the last number that it was given.
#[derive(Default)]
pub(super) struct Names(HashMap<String, u32>);

impl Names {
    /// The preferred name in the letters that names allow, with a number if it is taken.
    pub(super) fn unique(&mut self, preferred_name: &str) -> String {
        // Names reach logs, metrics and CDRs, and most preferred names are descriptions.
        let preferred_name = secret::before_label(preferred_name);
        let words =
            preferred_name.split(|c: char| !c.is_ascii_alphanumeric() && c != '.' && c != '_');
        let mut stem = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
        stem.truncate(STEM_MAX);
        // The readers of lists take a cell that begins otherwise for a number.
        if !stem.starts_with(|c: char| c.is_ascii_alphabetic()) || stem.starts_with(CLASS_PREFIX) {
            stem.insert_str(0, "gw-");
        }
        let mut name = stem.clone();
        while self.0.contains_key(&name.to_ascii_lowercase()) {
            let number = self.0.entry(stem.to_ascii_lowercase()).or_insert(1);
            *number += 1;
            name = format!("{stem}-{number}");
        }
        self.0.insert(name.to_ascii_lowercase(), 1);
        name
    }
}
