//! The form of a provisioned trunk. The usual keys have fields, and one field has all others as JSON.

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::provisioning_client::ProvisioningClient;
use sbc_proto::words::Provisionable;
use serde_json::{Map, Value};
use tonic::{Code, Status};

use super::field::{Field, Kind, NAME, Values};
use super::{Original, Refusal, Subject, provision};
use crate::ask::{Ask, rpc};
use crate::pages::versions;

const TEXTS: [&str; 2] = ["class", "interface"];
const LISTS: [&str; 2] = ["peers", "sources"];
const NUMBERS: [&str; 2] = ["max-calls", "max-cps"];
const CREDENTIALS: &str = "credentials";
const MORE: &str = "more";

pub(crate) struct Trunk;

impl Subject for Trunk {
    const NOUN: &'static str = "trunk";
    const PATH: &'static str = "/edit/trunk";
    const LIST: &'static str = "/trunks";
    const FIELDS: &'static [Field] = &[
        Field::text(NAME, "Name", "Routes, numbers and CDRs name the trunk by it."),
        Field::text("class", "Class", "It gives the trunk its other keys, and its routes.")
            .of(Kind::Class),
        Field::text("interface", "Interface", "Needed unless the class names one."),
        Field::text("peers", "Peers", "Calls go there: `198.51.100.20, tls://pbx.example.net`"),
        Field::text(
            "sources",
            "Sources",
            "Calls come from there: `198.51.100.0/28`. Empty: the peers.",
        ),
        Field::text("max-calls", "Concurrent calls", "Empty: as the class says, or no limit."),
        Field::text("max-cps", "New calls a second", "Empty: as the class says, or no limit."),
        Field::text("realm", "Realm", "Only if the peer asks the SBC for a password."),
        Field::text("username", "User name", "For that realm."),
        Field::text("password", "Password", "Empty: the stored one stays.").of(Kind::Password),
        Field::text(MORE, "Other keys", "Keys of `[[trunk]]` as JSON: `{\"probe\": true}`")
            .of(Kind::Json),
    ];

    async fn read(ask: &Ask, name: &str) -> Result<Original, Status> {
        let kind = Provisionable::Trunk.into();
        let request = pb::ListProvisionedRequest { kind, name: name.to_owned() };
        let reply = ask.read(rpc!(ProvisioningClient.list_provisioned(request))).await;
        let reply = reply.map_err(|status| match status.code() {
            Code::NotFound => Status::not_found(format!(
                "no form or program has added a trunk {name}. `sbcctl config apply` changes the \
                 trunks of the operator's document"
            )),
            _ => status,
        })?;
        let keys = reply.entries.first().and_then(|entry| serde_json::from_str(&entry.json).ok());
        let keys = keys.ok_or_else(|| Status::internal("the node's answer cannot be read"))?;
        Ok(Original { values: values_of(name, keys), version: Some(reply.version), tag: None })
    }

    async fn check_setup(ask: &Ask) -> Result<(), Status> {
        versions::all(ask).await.map(drop)
    }

    async fn save(
        ask: &Ask,
        typed: &Values,
        stored: Option<&Original>,
    ) -> Result<Vec<String>, Refusal> {
        let json = Value::Object(keys_of(typed)?).to_string();
        provision(ask, pb::ProvisionEdit { json, ..edit(typed) }, stored).await
    }

    async fn remove(ask: &Ask, stored: &Original) -> Result<Vec<String>, Refusal> {
        let edit = pb::ProvisionEdit { remove: true, ..edit(&stored.values) };
        provision(ask, edit, Some(stored)).await
    }
}

fn edit(values: &Values) -> pb::ProvisionEdit {
    let name = values.get(NAME).to_owned();
    pb::ProvisionEdit { kind: Provisionable::Trunk.into(), name, ..Default::default() }
}

/// Moves each key that a field can hold into it. An empty list stays among the other keys, because
/// an empty field would let the class decide.
fn values_of(name: &str, mut keys: Map<String, Value>) -> Values {
    let mut values = Values::default();
    keys.remove(NAME);
    values.set(NAME, name);
    for key in TEXTS.into_iter().chain(LISTS).chain(NUMBERS) {
        let text = match keys.get(key) {
            Some(Value::String(text)) => text.clone(),
            Some(Value::Number(number)) => number.to_string(),
            Some(Value::Array(items)) => {
                items.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", ")
            }
            Some(_) | None => String::new(),
        };
        if !text.is_empty() {
            keys.remove(key);
            values.set(key, text);
        }
    }
    if let Some((realm, username)) = keys.get(CREDENTIALS).and_then(only_credential) {
        values.set("realm", realm);
        values.set("username", username);
        keys.remove(CREDENTIALS);
    }
    if !keys.is_empty() {
        values.set(MORE, format!("{:#}", Value::Object(keys)));
    }
    values
}

/// The realm and the user name, if there is one credential, and it has no further keys.
fn only_credential(credentials: &Value) -> Option<(&str, &str)> {
    let only = match credentials.as_array().map(Vec::as_slice) {
        Some([only]) => only,
        Some(_) | None => credentials,
    };
    let keys = only.as_object()?;
    let is_plain = keys.keys().all(|key| ["realm", "username", "password"].contains(&key.as_str()));
    keys.get("realm")?.as_str().zip(keys.get("username")?.as_str()).filter(|_| is_plain)
}

fn keys_of(typed: &Values) -> Result<Map<String, Value>, Refusal> {
    let mut keys = Map::new();
    for key in TEXTS.into_iter().filter(|key| !typed.get(key).is_empty()) {
        keys.insert(key.to_owned(), typed.get(key).into());
    }
    for key in LISTS.into_iter().filter(|key| !typed.get(key).is_empty()) {
        keys.insert(key.to_owned(), typed.list(key).into());
    }
    for key in NUMBERS.into_iter().filter(|key| !typed.get(key).is_empty()) {
        let number = typed.get(key).parse();
        let number = number.map_err(|_| Refusal::Field(key, "this is not a number".to_owned()))?;
        keys.insert(key.to_owned(), Value::Number(number));
    }
    if let Some(credential) = credential_of(typed)? {
        keys.insert(CREDENTIALS.to_owned(), Value::Array(vec![credential]));
    }
    if typed.get(MORE).is_empty() {
        return Ok(keys);
    }
    let more: Map<String, Value> = serde_json::from_str(typed.get(MORE))
        .map_err(|error| Refusal::Field(MORE, format!("this is not a JSON object: {error}")))?;
    if let Some(key) = more.keys().find(|key| keys.contains_key(*key)) {
        return Err(Refusal::Field(MORE, format!("`{key}` is also given by a field above")));
    }
    keys.extend(more);
    Ok(keys)
}

/// Without a password, the node keeps the stored one.
fn credential_of(typed: &Values) -> Result<Option<Value>, Refusal> {
    let (realm, username, password) =
        (typed.get("realm"), typed.get("username"), typed.exact("password"));
    if [realm, username, password].iter().all(|value| value.is_empty()) {
        return Ok(None);
    }
    if let Some(field) = ["realm", "username"].into_iter().find(|key| typed.get(key).is_empty()) {
        return Err(Refusal::Field(field, "credentials need a realm and a user name".to_owned()));
    }
    let pairs = [("realm", realm), ("username", username), ("password", password)];
    Ok(Some(pairs.into_iter().filter(|(_, value)| !value.is_empty()).collect()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_form_that_is_saved_as_it_was_opened_changes_no_key() {
        let credential = |realm| json!({ "realm": realm, "username": "u" });
        for keys in [
            json!({ "class": "c", "peers": ["192.0.2.1", "tls://a.example"], "max-cps": 0.5 }),
            json!({ "sources": [], "max-calls": 7, "probe": { "interval": "5s" } }),
            json!({ "credentials": [credential("a")] }),
            json!({ "credentials": [credential("a"), credential("b")] }),
        ] {
            let values = values_of("acme", keys.as_object().unwrap().clone());
            assert_eq!(keys_of(&values).ok().map(Value::Object), Some(keys));
        }
    }
}
