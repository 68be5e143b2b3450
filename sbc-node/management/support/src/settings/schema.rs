//! Looks settings up in the JSON Schema of the configuration, so that a new secret setting needs no
//! change here.

use std::collections::HashSet;
use std::sync::LazyLock;

use serde_json::Value;

static SCHEMA: LazyLock<Value> = LazyLock::new(sbc_config::schema::schema);
/// The keys of all tables, and those among them that are secret in any table.
static KEYS: LazyLock<[HashSet<&str>; 2]> = LazyLock::new(|| {
    let tables = SCHEMA["$defs"].as_object().into_iter().flat_map(|tables| tables.values());
    let keys =
        tables.chain([&*SCHEMA]).filter_map(|table| table["properties"].as_object()).flatten();
    let secret = keys.clone().filter(|(_, schema)| Setting(schema).is_secret());
    [keys.map(|(key, _)| key.as_str()).collect(), secret.map(|(key, _)| key.as_str()).collect()]
});

/// The schema of one setting or table. A list counts as its items.
#[derive(Clone, Copy)]
pub(super) struct Setting(&'static Value);

impl Setting {
    pub(super) fn file() -> Setting {
        Setting(&SCHEMA)
    }

    /// The first result for this schema, its alternatives and its items.
    fn find<T>(self, look: &impl Fn(&'static Value) -> Option<T>) -> Option<T> {
        let schema = self.0;
        let named =
            schema["$ref"].as_str().and_then(|path| SCHEMA.pointer(path.strip_prefix('#')?));
        let choices = schema["anyOf"].as_array().into_iter().flatten();
        let mut inner = named.into_iter().chain(schema.get("items")).chain(choices);
        look(schema).or_else(|| inner.find_map(|schema| Setting(schema).find(look)))
    }

    fn any(self, holds: impl Fn(&Value) -> bool) -> bool {
        self.find(&|schema| holds(schema).then_some(())).is_some()
    }

    /// The setting with this key in this table.
    pub(super) fn key(self, key: &str) -> Option<Setting> {
        let free =
            |schema: &'static Value| schema.get("additionalProperties").filter(|it| it.is_object());
        self.find(&|schema| schema["properties"].get(key).or_else(|| free(schema))).map(Setting)
    }

    /// Whether the operator chooses the keys of this table, such as the names of headers.
    pub(super) fn has_free_keys(self) -> bool {
        self.any(|schema| schema["additionalProperties"].is_object())
    }

    pub(super) fn is_secret(self) -> bool {
        self.any(|schema| schema["writeOnly"] == true)
    }

    pub(super) fn is_number(self) -> bool {
        self.any(|schema| schema["type"] == "integer" || schema["type"] == "number")
    }

    pub(super) fn is_table(self) -> bool {
        self.any(|schema| schema["type"] == "object")
    }

    /// Whether the setting takes one of a few words, and this is one of them.
    pub(super) fn has_word(self, word: &str) -> bool {
        self.any(|schema| {
            schema["enum"].as_array().is_some_and(|words| words.iter().any(|own| own == word))
        })
    }
}

/// Whether any table has a secret setting of this name.
pub(super) fn is_secret_anywhere(key: &str) -> bool {
    KEYS[1].contains(key)
}

/// Whether a key is a setting of any table, or a slip of one. Any other text may be a misplaced secret.
pub(super) fn resembles_a_key(key: &str) -> bool {
    let slips_max = (key.len() / 4).min(2);
    KEYS[0].contains(key)
        || KEYS[0].iter().any(|known| strsim::osa_distance(key, known) <= slips_max)
}
