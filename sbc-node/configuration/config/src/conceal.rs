//! Hides the secrets of a document. `config show`, the console, diffs and the messages about wrong
//! values quote only the result.

use std::cmp::Reverse;
use std::sync::LazyLock;

use sbc_base::redact::{self, SECRET};
use sbc_contract::redact::is_secret_header;
use toml::de::{DeTable, DeValue};

use super::schema::{self, ANY_NAME, TextKey};
use super::secret::Secrecy;

static SECRET_KEYS: LazyLock<Vec<TextKey>> =
    LazyLock::new(|| schema::text_keys().into_iter().filter(|key| key.secrecy.is_some()).collect());

/// Replaces each secret by [`SECRET`]. `from_files` are the values of `${file:…}`: inside a URL or a
/// header they are secret wherever they stand.
pub(super) fn conceal(document: &mut DeTable<'_>, mut from_files: Vec<String>) {
    // One content may be part of another, whose rest would stay if the shorter went first.
    from_files.sort_by_key(|content| Reverse(content.len()));
    for key in SECRET_KEYS.iter() {
        if let Some(secrecy) = key.secrecy {
            Concealer { secrecy, from_files: &from_files }.table(document, &key.path);
        }
    }
}

struct Concealer<'a> {
    secrecy: Secrecy,
    from_files: &'a [String],
}

impl Concealer<'_> {
    fn table(&self, table: &mut DeTable<'_>, path: &[&str]) {
        let Some((wanted, below)) = path.split_first() else { return };
        // `[[rule.replace]]` names its header in a key of its own.
        let header = table.get("header").and_then(|name| name.get_ref().as_str());
        let has_plain_header = header.is_some_and(|name| !is_secret_header(name.as_bytes()));
        for (key, value) in table.iter_mut() {
            let key: &str = key.get_ref();
            if *wanted == ANY_NAME {
                self.value(is_secret_header(key.as_bytes()), value.get_mut(), below);
            } else if key == *wanted {
                self.value(!has_plain_header, value.get_mut(), below);
            }
        }
    }

    /// `is_credential` is about the header that the value belongs to, if it belongs to one.
    fn value(&self, is_credential: bool, value: &mut DeValue<'_>, below: &[&str]) {
        let is_whole = match self.secrecy {
            Secrecy::Whole => true,
            Secrecy::Url => false,
            Secrecy::Header => is_credential,
        };
        match (&mut *value, below) {
            (DeValue::Array(items), _) => {
                items.iter_mut().for_each(|item| self.value(is_credential, item.get_mut(), below));
            }
            (DeValue::Table(table), [_, ..]) => self.table(table, below),
            // A value in the place of a table may be its secret: `credentials = "user:password"`.
            (DeValue::String(text), [_, ..]) => *text = SECRET.into(),
            (_, []) | (DeValue::Integer(_), [_]) if is_whole => {
                *value = DeValue::String(SECRET.into())
            }
            (DeValue::String(text), []) => *text = self.partly(text).into(),
            (_, _) => {}
        }
    }

    fn partly(&self, text: &str) -> String {
        let mut shown = text.to_owned();
        for content in self.from_files {
            // A file may hold the whole URL, or only its key.
            shown = shown.replace(content, SECRET);
        }
        match self.secrecy {
            Secrecy::Url => redact::url(&shown),
            Secrecy::Header => sbc_contract::redact::uri(&shown).into_owned(),
            Secrecy::Whole => SECRET.to_owned(),
        }
    }
}
