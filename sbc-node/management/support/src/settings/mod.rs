//! Removes the secrets and the personal data from a configuration.
//!
//! Only the values of known settings are shown: a misspelt `pasword` is as secret as a `password`.

pub(crate) mod file;
mod schema;

use std::path::Path;

use sbc_base::redact::SECRET;
use sbc_files::tables::Text;
use sbc_sip::redact::is_secret_header;
use toml::{Table, Value};

use self::schema::Setting;
use crate::scrub::secrets::{self, Secrets};
use crate::scrub::{HIDDEN, Scrubber};

/// The settings that name a person or a number, in any section.
const PARTY_KEYS: &[&str] = &[
    "account-id",
    "account-sid",
    "addresses",
    "agents",
    "aor",
    "bind-dn",
    "caller-id",
    "contact",
    "contact-user",
    "forward",
    "forward-busy",
    "forward-no-answer",
    "forward-offline",
    "from-user",
    "members",
    "system-id",
    "user",
    "username",
    "users",
];
/// The sections in which `name`, `aliases`, `fallback` and `to` also name one.
const PARTY_SECTIONS: [&str; 5] = ["user", "queue", "ring-group", "park", "presence"];
/// The settings that match the beginning of a number or of a user's name.
const PREFIX_KEYS: [&str; 6] = ["caller", "callers", "dialled", "from", "ruri", "to"];
/// The settings that may be a URL whose scheme the operator has forgotten.
const URL_KEYS: &[&str] =
    &["amqp", "endpoint", "endpoints", "issuer", "metadata", "status-callback", "url", "webhook"];

/// A running configuration as text.
pub(crate) fn shown(scrubber: &mut Scrubber, table: &Table) -> String {
    let mut walk = Walk { scrubber, left_out: &mut Secrets::default(), is_checked: true };
    walk.table("", Some(Setting::file()), table).to_string()
}

/// Learns the users in a logged change such as `trunk "pbx" from-user: "a" → "b"`. The configuration no
/// longer has the former value.
pub(crate) fn learn_from_change(scrubber: &mut Scrubber, change: &str) {
    let Some((location, values)) = change.split_once(": ") else { return };
    let mut words = location.split(' ');
    let section = words.next().unwrap_or_default();
    if words.next_back().is_some_and(|key| is_party(section, key)) {
        for value in values.split('"').skip(1).step_by(2) {
            scrubber.party(value);
        }
    }
}

fn is_party(section: &str, key: &str) -> bool {
    let is_named = ["name", "aliases", "fallback", "to"].contains(&key);
    (PARTY_KEYS.contains(&key) && section != "fleet")
        || (is_named && PARTY_SECTIONS.contains(&section))
}

/// The text of a configuration file, even in a code page that the node rejects. Blocks.
///
/// # Errors
/// The file cannot be read, or is not text.
pub fn read_settings(path: &Path) -> Result<String, String> {
    let bytes = std::fs::read(path).map_err(|error| error.to_string())?;
    Ok(Text::of(bytes)?.text)
}

/// Learns the secrets of the configuration file at `path`, which need not be valid, and of the cluster's
/// sections in `shared`. Reads the variables and files that they name. Blocks.
pub fn learn_secrets(path: &Path, shared: &Table) -> Secrets {
    let mut finder =
        SecretFinder { secrets: Secrets::default(), base: sbc_files::replace::directory(path) };
    finder.table(Setting::file(), shared);
    let text = read_settings(path).unwrap_or_default();
    for (setting, table) in file::known_tables(&text) {
        finder.table(setting, &table);
    }
    finder.secrets
}

struct SecretFinder<'a> {
    secrets: Secrets,
    /// Relative paths start here.
    base: &'a Path,
}

impl SecretFinder<'_> {
    fn table(&mut self, parent: Setting, table: &Table) {
        for (key, value) in table {
            if let Some(setting) = parent.key(key) {
                let is_secret = setting.is_secret() || is_credential_header(parent, table, key);
                self.value(setting, key, is_secret, value);
            }
        }
    }

    fn value(&mut self, setting: Setting, key: &str, is_secret: bool, value: &Value) {
        match value {
            Value::Table(table) => self.table(setting, table),
            Value::Array(items) => {
                items.iter().for_each(|item| self.value(setting, key, is_secret, item))
            }
            Value::String(text) if key == "password-file" || key == "token-file" => {
                self.secrets.learn(&self.first_line(text).unwrap_or_default());
            }
            Value::String(text) => {
                let text = self.filled(text).unwrap_or_else(|| text.clone());
                self.secrets.learn_embedded(&text);
                if is_secret {
                    self.secrets.learn(&text);
                }
            }
            Value::Integer(_) | Value::Float(_) | Value::Boolean(_) | Value::Datetime(_) => {}
        }
    }

    /// The value of `${NAME}` or `${file:PATH}`.
    fn filled(&self, text: &str) -> Option<String> {
        let name = text.strip_prefix("${")?.strip_suffix('}')?;
        match name.strip_prefix("file:") {
            Some(path) => self.first_line(path),
            None => std::env::var(name).ok(),
        }
    }

    fn first_line(&self, path: &str) -> Option<String> {
        let path = self.base.join(path);
        let text = std::fs::read_to_string(path.is_file().then_some(path)?).ok()?;
        Some(text.lines().next()?.trim().to_owned())
    }
}

/// Whether the value at `key` belongs to a header such as `X-Api-Key`.
fn is_credential_header(parent: Setting, table: &Table, key: &str) -> bool {
    // `[[rule.replace]]` names its header in a key of its own.
    let header = match table.get("header").and_then(Value::as_str) {
        _ if parent.has_free_keys() => key,
        Some(header) if key != "header" => header,
        Some(_) | None => return false,
    };
    is_secret_header(header.as_bytes())
}

/// Makes a scrubbed copy of tables.
struct Walk<'a> {
    scrubber: &'a mut Scrubber,
    /// Learns the unknown keys and the values that are not shown.
    left_out: &'a mut Secrets,
    /// A node has accepted the configuration. Otherwise a setting may stand in the wrong table.
    is_checked: bool,
}

impl Walk<'_> {
    /// `section` is the first key of the table's path. `parent` is `None` for an unknown table.
    fn table(&mut self, section: &str, parent: Option<Setting>, table: &Table) -> Table {
        let mut shown = Table::new();
        for (key, value) in table {
            let section = if section.is_empty() { key } else { section };
            let setting = parent.and_then(|parent| parent.key(key));
            let is_secret = setting.is_some_and(Setting::is_secret)
                || parent.is_some_and(|parent| is_credential_header(parent, table, key))
                || (!self.is_checked && !value.is_table() && schema::is_secret_anywhere(key));
            let value = match setting {
                _ if is_secret => self.leave_out(value, SECRET),
                Some(setting) => self.value(section, key, setting, value),
                None => self.leave_out(value, HIDDEN),
            };
            shown.insert(self.key(parent, key), value);
        }
        shown
    }

    fn key(&mut self, parent: Option<Setting>, key: &str) -> String {
        if parent.is_some_and(Setting::has_free_keys) {
            return self.scrubber.text(key);
        }
        if schema::resembles_a_key(key) {
            return key.to_owned();
        }
        self.left_out.learn(key);
        HIDDEN.to_owned()
    }

    fn leave_out(&mut self, value: &Value, placeholder: &str) -> Value {
        match value {
            Value::String(text) => self.left_out.learn(text),
            Value::Array(items) => {
                items.iter().for_each(|item| _ = self.leave_out(item, placeholder))
            }
            Value::Table(table) => return self.table("", None, table).into(),
            Value::Boolean(_) => return value.clone(),
            Value::Integer(_) | Value::Float(_) | Value::Datetime(_) => {
                self.left_out.learn(&value.to_string())
            }
        }
        placeholder.into()
    }

    fn value(&mut self, section: &str, key: &str, setting: Setting, value: &Value) -> Value {
        match value {
            Value::Table(table) => self.table(section, Some(setting), table).into(),
            // The arguments of a program may contain its key.
            Value::Array(items) if key == "command" && items.len() > 1 => {
                vec![self.value(section, key, setting, &items[0]), HIDDEN.into()].into()
            }
            Value::Array(items) => Value::Array(
                items.iter().map(|item| self.value(section, key, setting, item)).collect(),
            ),
            Value::Boolean(_) => value.clone(),
            Value::String(word) if setting.has_word(word) => value.clone(),
            // A value in the place of a table may be its secret: `credentials = "user:password"`.
            _ if setting.is_table() => self.leave_out(value, HIDDEN),
            // A missing quote may have drawn the following lines into a text.
            Value::String(text) if !self.is_checked && text.contains('\n') => {
                self.leave_out(value, HIDDEN)
            }
            Value::String(text) => self.text(section, key, text).into(),
            Value::Integer(_) | Value::Float(_) if setting.is_number() => value.clone(),
            // A phone number without its quotes.
            Value::Integer(_) | Value::Float(_) | Value::Datetime(_) => {
                let written = value.to_string();
                let shown = self.text(section, key, &written);
                if shown == written { value.clone() } else { shown.into() }
            }
        }
    }

    fn text(&mut self, section: &str, key: &str, text: &str) -> String {
        let is_name = PREFIX_KEYS.contains(&key) && text.contains(char::is_alphabetic);
        match key {
            "ports" if !text.contains(char::is_alphabetic) => return text.to_owned(),
            _ if is_party(section, key) || is_name => return self.scrubber.party(text),
            "name" => self.scrubber.learn_object(text),
            "emergency" => self.scrubber.learn_emergency(text),
            _ => {}
        }
        if !URL_KEYS.contains(&key) && !text.contains("://") {
            return self.scrubber.text(text);
        }
        // The whole value is the URL, even if its password contains spaces.
        self.left_out.learn_embedded(text);
        self.scrubber.text(&secrets::url(text))
    }
}
