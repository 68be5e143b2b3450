//! The forms of a queue and of a ring group. Each field has the name of its key, and one field has all
//! other keys as JSON.

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::entries_client::EntriesClient;
use serde_json::{Map, Value};
use tonic::{Code, Status};

use super::field::{Field, Kind, NAME, Values};
use super::notation::{Notation, texts};
use super::{Original, Refusal, SAVE_WITHIN, Subject};
use crate::ask::{Ask, rpc};
use crate::show::words;

type Keys = Map<String, Value>;

const MORE: &str = "more";

const QUEUE_FIELDS: &[Field] = &[
    Field::text(
        NAME,
        "Name",
        "Its extension, which a route must take. With several tenants: `600@b.example`",
    ),
    Field::text("agents", "Agents", "Users and outside numbers: `10, 11, +4915112345`"),
    Field::text("music", "Music", "The sound while callers wait.").of(Kind::Sound),
    Field::text("greeting", "Greeting", "Callers hear it to its end first.").of(Kind::Sound),
    Field::text("aliases", "Further numbers", "They reach it too: `+493055500`"),
    Field::text("caller-id", "Caller ID", "Its number in calls to outside numbers."),
    Field::text("label", "Label", "Agents see it before the name of the caller: `Sales`"),
    Field::text("order", "Order", "The free agent that gets a caller. Empty: `longest-idle`")
        .of(Kind::Choice(&["longest-idle", "listed"])),
    Field::text(
        "tiers",
        "Further agents",
        "A line for each tier, with the wait before it is called: `30s: 13, 14`",
    )
    .of(Kind::Lines),
    Field::text("ring-time", "Ring time", "For each agent. Empty: `20s`"),
    Field::text("wrap-up", "Wrap-up", "The rest of an agent after a call. Empty: none."),
    Field::text(
        "max-misses",
        "Missed calls",
        "So many in a row pause an agent; 0 for never. Empty: 1.",
    ),
    Field::text(
        "accept-sound",
        "Prompt for outside agents",
        "It asks for a key, so that no mailbox gets a caller.",
    )
    .of(Kind::Sound),
    Field::text("accept-key", "Key of outside agents", "Empty: `1`"),
    Field::text(
        "positions",
        "Positions",
        "The sounds for place 1, 2 and so on. The last is for all further ones.",
    ),
    Field::text("position-every", "Positions every", "Empty: `60s`"),
    Field::text("open", "Opening hours", "A line each: `mon-fri 08:00-18:00`. Empty: always open.")
        .of(Kind::Lines),
    Field::text(
        "holidays",
        "Holidays",
        "`2027-03-29`, each year `12-25`, or several days as `12-24..01-01`",
    )
    .of(Kind::Lines),
    Field::text("time-zone", "Time zone", "`Europe/Lisbon`. Empty: that of the routes."),
    Field::text("size", "Places", "The callers that may wait. Empty: 100."),
    Field::text("max-wait", "Longest wait", "`10m`, or `off`. Empty: `1h`"),
    Field::text("fallback", "Fallback", "It gets the callers that may not wait."),
    Field::text(
        "without-agents",
        "Without agents",
        "Callers `wait`, or go to the `fallback`. Empty: `wait`",
    )
    .of(Kind::Choice(&["wait", "fallback"])),
    Field::text("goodbye", "Goodbye", "The sound before a caller is hung up.").of(Kind::Sound),
    Field::text("leave.key", "Key to leave", "Such as `0`. Empty: none."),
    Field::text("leave.to", "That key leads to", "Empty: the fallback."),
    Field::text("callback.key", "Key for a callback", "Such as `1`. Empty: none."),
    Field::text(
        "callback.accepted",
        "Callback accepted",
        "The sound that promises it; needed with the key.",
    )
    .of(Kind::Sound),
    Field::text(
        "callback.refused",
        "Callback refused",
        "The sound for a number that is withheld or barred.",
    )
    .of(Kind::Sound),
    Field::text(
        "service-level",
        "Service level",
        "Reports count a wait up to this as in time. Empty: `20s`",
    ),
    Field::text(MORE, "Other keys", "Keys of `[[queue]]` as JSON: `{\"priority\": 5}`")
        .of(Kind::Json),
];

const GROUP_FIELDS: &[Field] =
    &[
        Field::text(
            NAME,
            "Name",
            "Its extension, which a route must take. With several tenants: `500@b.example`",
        ),
        Field::text("members", "Members", "Users and outside numbers: `10, 11, +4915112345`"),
        Field::text("aliases", "Further numbers", "They reach it too: `+493055500`"),
        Field::text("caller-id", "Caller ID", "Its number in calls to outside numbers."),
        Field::text("order", "Order", "All at once, or one by one. Empty: `all`")
            .of(Kind::Choice(&["all", "listed", "longest-idle"])),
        Field::text("ring-time", "Ring time", "For each member. Empty: `20s`"),
        Field::text("fallback", "Fallback", "It gets the call if no member answers."),
        Field::text(MORE, "Other keys", "Keys of `[[ring-group]]` as JSON.").of(Kind::Json),
    ];

fn notation(key: &str) -> Notation {
    match key {
        "agents" | "members" | "aliases" => Notation::Parties,
        "positions" | "holidays" => Notation::List,
        "size" | "max-misses" => Notation::Count,
        "ring-time" | "wrap-up" | "position-every" | "max-wait" | "service-level" => Notation::Span,
        "open" => Notation::Hours,
        "tiers" => Notation::Tiers,
        _ => Notation::Text,
    }
}

/// The form of an entry of the operator's document.
pub(crate) struct Entry<const IS_QUEUE: bool>;
pub(crate) type Queue = Entry<true>;
pub(crate) type RingGroup = Entry<false>;

impl<const IS_QUEUE: bool> Entry<IS_QUEUE> {
    const SECTION: &'static str = if IS_QUEUE { "queue" } else { "ring-group" };

    async fn send(
        ask: &Ask,
        name: &str,
        (action, json): (&str, String),
        stored: Option<&Original>,
    ) -> Result<Vec<String>, Refusal> {
        let request = pb::ChangeEntryRequest {
            section: Self::SECTION.to_owned(),
            name: name.to_owned(),
            action: action.to_owned(),
            json,
            parent: stored.and_then(|stored| stored.version),
        };
        match ask.patiently(rpc!(EntriesClient.change(request)), SAVE_WITHIN).await {
            Ok(reply) => Ok(reply.notes),
            Err(status) if status.code() == Code::AlreadyExists => {
                Err(Refusal::Field(NAME, status.message().to_owned()))
            }
            Err(status) => Err(status.into()),
        }
    }
}

impl<const IS_QUEUE: bool> Subject for Entry<IS_QUEUE> {
    const NOUN: &'static str = if IS_QUEUE { "queue" } else { "ring group" };
    const PATH: &'static str = if IS_QUEUE { "/edit/queue" } else { "/edit/ring-group" };
    const LIST: &'static str = "/queues/setup";
    const FIELDS: &'static [Field] = if IS_QUEUE { QUEUE_FIELDS } else { GROUP_FIELDS };

    async fn read(ask: &Ask, name: &str) -> Result<Original, Status> {
        let reply = entries(ask).await?;
        let entry = reply.entries.iter().find(|it| it.section == Self::SECTION && it.name == name);
        let entry = entry.ok_or_else(|| Status::not_found(format!("no {} {name}", Self::NOUN)))?;
        let keys = serde_json::from_str(&entry.json);
        let keys = keys.map_err(|_| Status::internal("the node's answer cannot be read"))?;
        let values = values_of(Self::FIELDS, name, keys);
        Ok(Original { values, version: Some(reply.version), tag: None })
    }

    async fn check_setup(ask: &Ask) -> Result<(), Status> {
        entries(ask).await.map(drop)
    }

    async fn save(
        ask: &Ask,
        typed: &Values,
        stored: Option<&Original>,
    ) -> Result<Vec<String>, Refusal> {
        let json = Value::Object(keys_of(Self::FIELDS, typed)?).to_string();
        let action = if stored.is_some() { "replace" } else { "add" };
        Self::send(ask, typed.get(NAME), (action, json), stored).await
    }

    async fn remove(ask: &Ask, stored: &Original) -> Result<Vec<String>, Refusal> {
        Self::send(ask, stored.values.get(NAME), ("remove", String::new()), Some(stored)).await
    }
}

pub(crate) async fn entries(ask: &Ask) -> Result<pb::ListEntriesReply, Status> {
    ask.read(rpc!(EntriesClient.list(pb::ListEntriesRequest {}))).await
}

/// The first texts in a key of an entry, for a list.
pub(crate) fn summary(entry: &pb::DocumentEntry, key: &str) -> String {
    let keys: Value = serde_json::from_str(&entry.json).unwrap_or_default();
    let all = keys.get(key).and_then(texts).unwrap_or_default();
    words::some_of(all.iter().map(|text| (*text).to_owned()), all.len())
}

fn of_keys(fields: &'static [Field]) -> impl Iterator<Item = &'static str> {
    fields.iter().map(|field| field.name).filter(|name| ![NAME, MORE].contains(name))
}

/// Whether a key is a table whose own keys have fields.
fn is_way_out(key: &str) -> bool {
    matches!(key, "leave" | "callback")
}

/// The keys with those of each table as `table.key`.
fn flattened(keys: Keys) -> Keys {
    let mut flat = Keys::new();
    for (key, value) in keys {
        match value {
            Value::Object(inner) if is_way_out(&key) => {
                flat.extend(inner.into_iter().map(|(own, value)| (format!("{key}.{own}"), value)));
            }
            value => _ = flat.insert(key, value),
        }
    }
    flat
}

fn nested(flat: Keys) -> Keys {
    let mut keys = Keys::new();
    for (key, value) in flat {
        let Some((table, own)) = key.split_once('.') else {
            keys.insert(key, value);
            continue;
        };
        if let Value::Object(inner) = keys.entry(table).or_insert_with(|| Keys::new().into()) {
            inner.insert(own.to_owned(), value);
        }
    }
    keys
}

/// Moves each key that its field can hold into it.
fn values_of(fields: &'static [Field], name: &str, keys: Keys) -> Values {
    let mut keys = flattened(keys);
    let mut values = Values::default();
    values.set(NAME, name);
    for key in of_keys(fields) {
        if let Some(text) = keys.get(key).and_then(|value| notation(key).show(value)) {
            keys.remove(key);
            values.set(key, text);
        }
    }
    if !keys.is_empty() {
        values.set(MORE, format!("{:#}", Value::Object(nested(keys))));
    }
    values
}

fn keys_of(fields: &'static [Field], typed: &Values) -> Result<Keys, Refusal> {
    let mut keys = Keys::new();
    if !typed.get(MORE).is_empty() {
        let wrong = |error| Refusal::Field(MORE, format!("this is not a JSON object: {error}"));
        keys = flattened(serde_json::from_str(typed.get(MORE)).map_err(wrong)?);
    }
    for key in of_keys(fields).filter(|key| !typed.get(key).is_empty()) {
        let value = notation(key).read(typed.get(key)).map_err(|why| Refusal::Field(key, why))?;
        if keys.insert(key.to_owned(), value).is_some() {
            return Err(Refusal::Field(MORE, format!("`{key}` is also given by a field above")));
        }
    }
    // Without its key, a way out is off, whatever else is left of it.
    let mut keys = nested(keys);
    keys.retain(|name, value| !is_way_out(name) || value.get("key").is_some());
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_form_that_is_saved_as_it_was_opened_changes_no_key() {
        let keys = json!({
            "agents": ["10", "+49 151 1"], "music": "m", "size": 5, "max-wait": "off", "aliases": [],
            "open": [{ "days": ["mon", "fri"], "hours": "08:00-18:00" }], "holidays": ["12-25"],
            "tiers": [{ "agents": ["11"], "after": "30s" }], "priorities": [{ "priority": 3 }],
            "callback": { "key": "#", "accepted": "a", "attempts": 2 }, "fallback": "${MOBILE}",
        });
        let values = values_of(QUEUE_FIELDS, "600", keys.as_object().unwrap().clone());
        assert_eq!((values.get("callback.key"), values.get("tiers")), ("#", "30s: 11"));
        assert_eq!(keys_of(QUEUE_FIELDS, &values).ok().map(Value::Object), Some(keys));
    }

    #[test]
    fn an_empty_key_turns_callbacks_off() {
        let keys = json!({ "music": "m", "callback": { "accepted": "a", "attempts": 2 } });
        let values = values_of(QUEUE_FIELDS, "600", keys.as_object().unwrap().clone());
        let saved = keys_of(QUEUE_FIELDS, &values).ok().map(Value::Object);
        assert_eq!(saved, Some(json!({ "music": "m" })));
    }
}
