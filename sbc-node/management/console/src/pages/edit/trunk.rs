//! The form of a trunk, whether it is in the operator's document or provisioned.

use serde_json::Value;
use tonic::Status;

use super::choices::Choices;
use super::entry::{self, EntryChange};
use super::field::{Field, Kind, NAME, PASSWORD, Values};
use super::keys::{Keys, MORE, keys_of, only_table};
use super::notation::Notation;
use super::{Original, Refusal, Subject};
use crate::ask::Ask;
use crate::pages::versions;

const SECTION: &str = "trunk";
const CREDENTIALS: &str = "credentials";
/// The keys that take the place of a password.
const PASSWORD_SUBSTITUTES: [&str; 2] = ["password-file", "ha1-md5"];
/// The field that says where the trunk is stored. It is empty for a provisioned one.
const STORAGE: &str = "storage";
const DOCUMENT: &str = "document";
/// The class by which the files of `sbc-node init` normalise numbers. Barring and DIDs rely on it.
const STANDARD_CLASS: &str = "e164";

pub(crate) struct Trunk;

impl Subject for Trunk {
    const NOUN: &'static str = "trunk";
    const PATH: &'static str = "/edit/trunk";
    const LIST: &'static str = "/trunks";
    const FIELDS: &'static [Field] = &[
        Field::text(NAME, "Name", "Routes, numbers and CDRs refer to the trunk by this name.")
            .begins("General"),
        Field::text("class", "Trunk template (class)", "A template for the settings that are left empty here.")
            .select(Choices::Classes),
        Field::text("interface", "Interface", "Required unless the class sets one.")
            .select(Choices::Interfaces),
        Field::text(
            STORAGE,
            "Stored in",
            "The API and portals can change provisioned trunks, and a rollback leaves them alone.",
        )
        .select(Choices::Labelled(&[(DOCUMENT, "Shared configuration"), ("", "Provisioned trunks")]))
        .without_key(),
        Field::text("peers", "Peers", "Outbound calls go to: `sip.example.net, 198.51.100.20:5080`")
            .written_as(Notation::Words)
            .begins("Connection"),
        Field::text(
            "sources",
            "Sources",
            "Inbound calls are accepted from: `198.51.100.0/28`. Default: the peers.",
        )
        .written_as(Notation::Words),
        Field::text("transport", "Transport", "Default: as DNS says, or else UDP.")
            .select(Choices::Words(&["udp", "tcp", "tls"])),
        Field::text("domain", "SIP domain", "The host in Request-URI and To. Default: the peer."),
        Field::text("from-domain", "From domain", "Most carriers expect their SIP domain."),
        Field::text("probe", "OPTIONS ping", "Calls skip a peer that stops answering.").checkbox(),
        Field::text("username", "User name", "Only if the peer challenges the SBC.")
            .at("credentials.username")
            .enabling_table()
            .begins("Authentication"),
        Field::text(PASSWORD, "Password", "Leave empty to keep the stored password.")
            .of(Kind::Password)
            .at("credentials.password"),
        Field::text("realm", "Realm", "Usually the carrier's SIP domain. `*` answers every realm.")
            .at("credentials.realm"),
        Field::text(
            "aor",
            "Register as",
            "The address of record: `4930555100@sip.example.net`. Leave empty for no registration.",
        )
        .at("register.aor")
        .enabling_table()
        .begins("Registration"),
        Field::text("registrar", "Registrar", "Default: the domain of that address.")
            .at("register.registrar"),
        Field::text("expires", "Expiry", "Default: `1h`")
            .at("register.expires")
            .written_as(Notation::Span),
        Field::text(
            "recognition",
            "Match inbound calls by",
            "`contact` also accepts calls to the registered Contact from other addresses. Default: `source`",
        )
        .at("register.match")
        .select(Choices::Words(&["source", "contact"])),
        Field::text("codecs", "Allowed codecs", "`PCMA, PCMU, telephone-event`. Default: all.")
            .at("codecs.allow")
            .written_as(Notation::Words)
            .begins("Media"),
        Field::text("transcode", "Transcode to", "Added to offers that lack them.")
            .at("codecs.transcode")
            .several(Choices::Words(&["PCMA", "PCMU", "G722", "G729", "opus", "AMR", "AMR-WB"])),
        Field::text("media-security", "Encryption", "Default: follows the offers.")
            .select(Choices::Words(&["plain", "sdes", "dtls", "optional", "end-to-end"])),
        Field::text("dtmf", "DTMF", "Default: as negotiated in SDP.")
            .select(Choices::Words(&["auto", "rfc4733", "info", "inband"])),
        Field::text("max-calls", "Concurrent calls", "Default: no limit.")
            .written_as(Notation::Count)
            .begins("Limits"),
        Field::text("max-cps", "Calls per second", "Default: no limit.").written_as(Notation::Number),
        Field::text(MORE, "Other settings", "Settings of `[[trunk]]` as JSON: `{\"trusted\": true}`")
            .of(Kind::Json)
            .begins("Advanced"),
    ];

    async fn read(ask: &Ask, name: &str) -> Result<Original, Status> {
        let mut stored = entry::read_provisionable(ask, SECTION, Self::FIELDS, name).await?;
        if !stored.is_provisioned {
            stored.values.set(STORAGE, DOCUMENT);
        }
        Ok(stored)
    }

    async fn defaults(ask: &Ask) -> Result<Values, Status> {
        versions::all(ask).await?;
        let mut values = Values::default();
        values.set(STORAGE, DOCUMENT);
        if entry::names(ask, "class").await.iter().any(|class| class == STANDARD_CLASS) {
            values.set("class", STANDARD_CLASS);
        }
        Ok(values)
    }

    async fn save(
        ask: &Ask,
        typed: &Values,
        stored: Option<&Original>,
    ) -> Result<Vec<String>, Refusal> {
        let is_provisioned = typed.get(STORAGE).is_empty();
        if stored.is_some_and(|stored| stored.is_provisioned != is_provisioned) {
            let why = "a trunk cannot be moved: remove it, and add it again";
            return Err(Refusal::Field(STORAGE, why.to_owned()));
        }
        let keys = keys_with_password(typed, &Original::keys_of(stored))?;
        let change = EntryChange::new(SECTION, typed, stored, Some(keys));
        if is_provisioned {
            return change.provision(ask).await;
        }
        let mut notes = change.save(ask).await?;
        if stored.is_none() {
            notes
                .push("to send calls through it, add it to a route or a failover group".to_owned());
        }
        Ok(notes)
    }

    async fn remove(ask: &Ask, typed: &Values, stored: &Original) -> Result<Vec<String>, Refusal> {
        EntryChange::new(SECTION, typed, Some(stored), None).save(ask).await
    }
}

/// The trunk's keys with the new password, or with the placeholder by which the node keeps the stored one.
fn keys_with_password(typed: &Values, stored: &Keys) -> Result<Keys, Refusal> {
    let password = typed.exact(PASSWORD);
    let missing: Vec<&'static str> =
        ["realm", "username"].into_iter().filter(|field| typed.get(field).is_empty()).collect();
    match *missing.as_slice() {
        [] => {}
        [_, _] if password.is_empty() => return keys_of(Trunk::FIELDS, typed, stored),
        [field, ..] => {
            let why = "authentication needs a user name and a realm";
            return Err(Refusal::Field(field, why.to_owned()));
        }
    }
    let mut keys = keys_of(Trunk::FIELDS, typed, stored)?;
    let credential = keys.get_mut(CREDENTIALS).and_then(|list| list.get_mut(0)?.as_object_mut());
    let Some(credential) = credential else { return Ok(keys) };
    let former = stored.get(CREDENTIALS).and_then(only_table).and_then(|own| own.get(PASSWORD));
    if !password.is_empty() {
        credential.retain(|key, _| !PASSWORD_SUBSTITUTES.contains(&key.as_str()));
        credential.insert(PASSWORD.to_owned(), Value::from(password));
    } else if let Some(former) = former
        && !PASSWORD_SUBSTITUTES.iter().any(|key| credential.contains_key(*key))
    {
        credential.entry(PASSWORD).or_insert_with(|| former.clone());
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::keys::values_of;
    use super::*;

    /// The keys after the form of a trunk with the keys `stored` is saved with some fields edited.
    fn saved(stored: &Value, edits: &[(&str, &str)]) -> Option<Value> {
        let stored = stored.as_object().unwrap();
        let mut values = values_of(Trunk::FIELDS, "acme", stored);
        for (field, text) in edits {
            values.set(field, *text);
        }
        keys_with_password(&values, stored).ok().map(Value::Object)
    }

    #[test]
    fn a_form_that_is_saved_as_it_was_opened_changes_no_key() {
        let credential = |realm| json!({ "realm": realm, "username": "u", "password": "<secret>" });
        for keys in [
            json!({ "class": "c", "peers": ["192.0.2.1", "tls://a.example"], "max-cps": 0.5 }),
            json!({ "sources": [], "max-calls": 7, "probe": { "interval": "5s" } }),
            json!({ "probe": false, "max-calls": "${CALLS}", "codecs": {} }),
            json!({ "credentials": [credential("a")], "register": [{ "aor": "a@b", "retry": "5s" }] }),
            json!({ "credentials": [{ "realm": "a", "username": "u", "password-file": "p" }] }),
            json!({ "credentials": [credential("a"), credential("b")] }),
            json!({ "codecs": { "allow": ["PCMA"], "deny": ["G729"] }, "probe": true }),
        ] {
            assert_eq!(saved(&keys, &[]), Some(keys));
        }
    }

    #[test]
    fn a_new_password_replaces_its_file_and_empty_fields_end_a_registration() {
        let stored = json!({
            "credentials": { "realm": "a", "username": "u", "password-file": "p" },
            "register": { "aor": "a@b", "retry": "5s" },
        });
        let credentials = json!([{ "realm": "a", "username": "u", "password": "new" }]);
        let keys = saved(&stored, &[("password", "new"), ("aor", "")]);
        assert_eq!(keys, Some(json!({ "credentials": credentials })));
        let keys = saved(&stored, &[("realm", ""), ("username", ""), ("aor", "")]);
        assert_eq!(keys, Some(json!({})));
    }

    #[test]
    fn a_field_does_not_overwrite_a_list_among_the_other_keys() {
        let stored = json!({ "register": [{ "aor": "a@b" }, { "aor": "c@b" }] });
        assert_eq!(saved(&stored, &[("aor", "d@b")]), None);
    }
}
