//! Finds the files whose contents have changed under the same path.
//!
//! It goes by the form of the document and by the digests of all files that were read, so that a new
//! key with a path cannot be forgotten.

use std::path::Path;

use toml::{Table, Value};

use super::{Change, as_list, named};
use crate::schema::form::Form;
use crate::{Config, machine};

/// Keys whose files are compared by their meaning elsewhere, so that a comment makes no difference.
const COMPARED: [&str; 5] = [
    "route.prefixes",
    "sound.file",
    "guard.ban-lists",
    "registrar.users-file",
    "trunk.credentials.password-file",
];

pub(super) fn changes(old: &Config, new: &Config) -> Vec<Change> {
    let mut search = Search { old, new, changes: Vec::new() };
    if old.file_digests != new.file_digests {
        search.table(&new.written.0, Form::file(), "", "");
    }
    search.changes
}

struct Search<'a> {
    old: &'a Config,
    new: &'a Config,
    changes: Vec<Change>,
}

impl Search<'_> {
    /// `path` is the dotted key path, `location` the same path in words.
    fn table(&mut self, table: &Table, form: &Form, path: &str, location: &str) {
        for (key, value) in table {
            let Some(form @ (Form::Path | Form::List(_) | Form::Table(_) | Form::Names(_))) =
                form.key(key)
            else {
                continue;
            };
            let path = machine::below(path, key);
            let location =
                if location.is_empty() { key.clone() } else { format!("{location} {key}") };
            match value {
                _ if COMPARED.contains(&path.as_str()) => {}
                _ if form.is_path() => self.files(value, &location),
                Value::Table(inner) => self.table(inner, form, &path, &location),
                _ => {
                    for item in named(Some(value), &path) {
                        let Some(inner) = item.table.as_table() else { break };
                        self.table(inner, form, &path, &format!("{location} {}", item.label));
                    }
                }
            }
        }
    }

    fn files(&mut self, paths: &Value, location: &str) {
        for file in as_list(paths).iter().filter_map(Value::as_str) {
            if self.old.file_digests.differ_in(&self.new.file_digests, Path::new(file)) {
                let (location, what) =
                    (format!("{location} \"{file}\""), "content changed".to_owned());
                self.changes.push(Change { location, what, restart: false });
            }
        }
    }
}
