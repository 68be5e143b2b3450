//! Digests by which two nodes find out whether they run the same shared configuration.
//!
//! They cover the shared sections as written, with `${…}` unresolved. Comments, the order of keys
//! and of trunks, and the places of files do not count. The contents of the files that decide about
//! calls do.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};
use toml::Value;

use crate::Config;
use crate::schema::form::Form;

/// Sections and keys whose files must be equal on all nodes. Lists of bans are missing here,
/// because each node may fetch them at its own time.
const EQUAL_FILES: [(&str, &str); 5] = [
    ("route", "prefixes"),
    ("script", "file"),
    ("sound", "file"),
    ("guard", "scanner-file"),
    ("registrar", "speed-dials"),
];
/// Sections whose tables are found by name, so that their order means nothing.
const UNORDERED: [&str; 7] = ["trunk", "group", "class", "user", "sound", "ring-group", "queue"];

/// The digests of the files that were read for a configuration, by their paths as written.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct FileDigests(BTreeMap<PathBuf, [u8; 32]>);

impl FileDigests {
    pub(crate) fn add(&mut self, path: &Path, content: &[u8]) {
        self.0.insert(path.to_owned(), Sha256::digest(content).into());
    }

    /// Whether both have read a file, with different contents.
    pub(crate) fn differ_in(&self, other: &FileDigests, path: &Path) -> bool {
        self.0.get(path).zip(other.0.get(path)).is_some_and(|(own, other)| own != other)
    }
}

impl std::fmt::Debug for FileDigests {
    /// A file may hold a short password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(sbc_base::redact::SECRET)
    }
}

impl Config {
    /// A digest of each shared section, by its name. They cover passwords, so whoever must not test
    /// guesses must not know `key`. Parses the documents again.
    pub fn fingerprint(&self, key: &[u8; 32]) -> BTreeMap<String, String> {
        let digests = self.shared_part().into_iter().map(|(section, value)| {
            let digester = Digester { section: &section, files: &self.file_digests };
            let digest = digester.value(None, Form::file().key(&section), &value);
            // The input has a fixed length, so a key in front of it is enough.
            let keyed = Sha256::new().chain_update(key).chain_update(digest).finalize();
            let short = keyed.iter().take(16).fold(0, |all, byte| (all << 8) | u128::from(*byte));
            (section, format!("{short:032x}"))
        });
        digests.collect()
    }
}

struct Digester<'a> {
    section: &'a str,
    files: &'a FileDigests,
}

impl Digester<'_> {
    /// `key` is `None` for the section itself.
    fn value(&self, key: Option<&str>, form: Option<&Form>, value: &Value) -> [u8; 32] {
        let mut digest = Sha256::new();
        match value {
            Value::Array(items) => {
                let mut items: Vec<_> =
                    items.iter().map(|item| self.value(key, form, item)).collect();
                if key.is_none() && UNORDERED.contains(&self.section) {
                    items.sort_unstable();
                }
                // A single value stands for a list of one.
                if let [only] = items[..] {
                    return only;
                }
                digest.update("[");
                items.iter().for_each(|item| digest.update(item));
            }
            Value::Table(table) => {
                digest.update("{");
                for (key, value) in table.iter().collect::<BTreeMap<_, _>>() {
                    digest.update(Sha256::digest(key));
                    digest.update(self.value(
                        Some(key),
                        form.and_then(|form| form.key(key)),
                        value,
                    ));
                }
            }
            Value::String(path) if form.is_some_and(Form::is_path) => {
                digest.update("/");
                let must_be_equal =
                    key.is_some_and(|key| EQUAL_FILES.contains(&(self.section, key)));
                if must_be_equal && let Some(content) = self.files.0.get(Path::new(path)) {
                    digest.update(content);
                }
            }
            Value::String(text) => digest.update(format!("\"{text}")),
            Value::Integer(_) | Value::Float(_) | Value::Boolean(_) | Value::Datetime(_) => {
                digest.update(value.to_string());
            }
        }
        digest.finalize().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Surroundings, check_in};

    const FILE: &str = r#"
[node]
name = "n1"
[[interface]]
name = "i"
listen = "udp://127.0.0.1:5060"
media = { ports = "20000-20999" }
[[trunk]]
name = "a"
interface = "i"
peers = "${PEER}"
[[trunk]]
name = "b"
interface = "i"
peers = "192.0.2.2"
credentials = { realm = "r", username = "u", password = "first" }
[[route]]
source = "a"
target = "b"
[script]
file = "one.lua"
"#;

    fn fingerprint(text: &str, peer: &str, key: u8) -> BTreeMap<String, String> {
        let dir = tempfile::tempdir().unwrap();
        for (name, script) in [("one.lua", "x = 1"), ("copy.lua", "x = 1"), ("two.lua", "x = 2")] {
            std::fs::write(dir.path().join(name), script).unwrap();
        }
        let env = |name: &str| (name == "PEER").then(|| peer.to_owned());
        let around =
            Surroundings { base: dir.path(), env: &env, hostname: "h", cores: 1, interfaces: &[] };
        check_in(text, &around).unwrap().fingerprint(&[key; 32])
    }

    /// The sections that differ after a replacement, on a node with another `PEER`.
    fn differences(from: &str, to: &str) -> Vec<String> {
        assert!(FILE.contains(from));
        let own = fingerprint(FILE, "192.0.2.1", 0);
        let mut other = fingerprint(&FILE.replace(from, to), "192.0.2.9", 0);
        other.retain(|section, digest| own.get(section) != Some(digest));
        other.into_keys().collect()
    }

    #[test]
    fn the_machine_variables_spellings_and_places_of_files_make_no_difference() {
        for (from, to) in [
            ("\"n1\"", "\"n2\"\n[sip]\nt1 = \"250ms\"\n# a comment"),
            ("127.0.0.1", "127.0.0.2"),
            ("\"192.0.2.2\"", "['192.0.2.2']"),
            ("source = \"a\"\ntarget = \"b\"", "target = \"b\"\nsource = \"a\""),
            ("one.lua", "copy.lua"),
        ] {
            assert_eq!(differences(from, to), [""; 0], "{to}");
        }
    }

    #[test]
    fn a_value_a_password_and_the_content_of_a_file_make_a_difference() {
        assert_eq!(differences("target = \"b\"", "target = \"b\"\nruri = \"+49\""), ["route"]);
        assert_eq!(differences("first", "second"), ["trunk"]);
        assert_eq!(differences("one.lua", "two.lua"), ["script"]);
    }

    #[test]
    fn no_digest_can_be_made_without_the_key() {
        let [one, other] = [0, 1].map(|key| fingerprint(FILE, "192.0.2.1", key));
        assert!(one.iter().all(|(section, digest)| other[section] != *digest));
    }
}
