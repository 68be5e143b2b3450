//! `sbcctl trunks` and `groups` with `show`, `set` and `remove`: the provisioned part of the configuration.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use sbc_files::tables::Text;
use sbc_proto::admin::v1 as pb;
use sbc_proto::words::Provisionable;
use serde_json::{Map, Value, json};
use tonic::transport::Channel;

use super::request::{self, Change, DryRun, Target};
use crate::Failure;
use crate::run::Done;

/// The keys whose value may be a list with commas, as in the forms of the console.
const LISTS: [&str; 3] = ["peers", "sources", "trunks"];

#[derive(Subcommand)]
pub(crate) enum Entries {
    /// Show the settings of all provisioned entries, or of one entry, without passwords.
    Show { name: Option<String> },
    /// Add an entry to the cluster, or change some of its settings.
    Set(Set),
    /// Remove a provisioned entry from the cluster.
    Remove {
        name: String,
        #[command(flatten)]
        options: Options,
    },
}

#[derive(Args)]
pub(crate) struct Set {
    name: String,
    /// Settings, named as in the configuration file: max-calls=10, codecs.allow=PCMA,
    /// peers=192.0.2.1,192.0.2.2.
    #[arg(value_name = "KEY=VALUE", value_parser = assignment)]
    keys: Vec<(String, Value)>,
    /// Read settings from a TOML or JSON file first; - is standard input. Use this for passwords.
    #[arg(long)]
    file: Option<PathBuf>,
    /// Remove this setting.
    #[arg(long, value_name = "KEY", conflicts_with = "replace")]
    unset: Vec<String>,
    /// Remove all settings that are not given.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    options: Options,
}

#[derive(Args)]
pub(crate) struct Options {
    /// The text for `config versions`.
    #[arg(long, short)]
    message: Option<String>,
    /// Make the change even if emergency calls would be routed differently.
    #[arg(long)]
    accept_losses: bool,
    #[command(flatten)]
    run: DryRun,
}

pub(crate) async fn run(target: Target, kind: Provisionable, command: Entries, json: bool) -> Done {
    let edit = |name| pb::ProvisionEdit { kind: kind.into(), name, ..Default::default() };
    let (edit, options) = match command {
        Entries::Show { name } => return show(target.channel()?, kind, name, json).await,
        Entries::Remove { name, options } => {
            (pb::ProvisionEdit { remove: true, ..edit(name) }, options)
        }
        Entries::Set(Set { name, keys, file, unset, replace, options }) => {
            let mut object = file.map_or(Ok(json!({})), |file| read(&file, kind))?;
            for (key, value) in keys.into_iter().chain(unset.into_iter().map(|k| (k, Value::Null)))
            {
                insert(&mut object, &key, value);
            }
            let edit =
                pb::ProvisionEdit { json: object.to_string(), merge: !replace, ..edit(name) };
            (edit, options)
        }
    };
    let change = pb::ProvisionRequest {
        edits: vec![edit],
        accept_losses: options.accept_losses,
        message: options.message.unwrap_or_default(),
        ..Default::default()
    };
    target.change(Change::Edits(change), options.run, json).await
}

async fn show(channel: Channel, kind: Provisionable, name: Option<String>, json: bool) -> Done {
    let wanted = pb::ListProvisionedRequest { kind: kind.into(), name: name.unwrap_or_default() };
    let reply = request::reply(request::client(channel).list_provisioned(wanted).await)?;
    let entries = reply.entries.iter().map(|entry| serde_json::from_str(&entry.json));
    let entries = entries.collect::<Result<Vec<Value>, _>>().map_err(refused)?;
    if json {
        return crate::output::json(&json!({ "version": reply.version, "entries": entries }));
    }
    if !entries.is_empty() {
        let text = toml::to_string(&json!({ String::from(kind): entries })).map_err(refused)?;
        crate::terminal::document(&text);
    }
    Ok(())
}

fn refused(error: impl ToString) -> Failure {
    Failure::Refused(error.to_string())
}

fn read(file: &Path, kind: Provisionable) -> Result<Value, Failure> {
    let text = super::sheet::bytes(file).and_then(Text::certain);
    let object = text.and_then(|text| keys_of(&text, kind));
    object.map_err(|error| refused(format!("{}: {error}", file.display())))
}

/// The keys in a text. They may stand in the one `[[trunk]]` or `[[group]]` that `show` prints. No error
/// quotes the text, which may have a password.
fn keys_of(text: &str, kind: Provisionable) -> Result<Value, String> {
    let mut keys: Value = if text.trim_start().starts_with('{') {
        serde_json::from_str(text).map_err(|error| format!("line {} is not JSON", error.line()))?
    } else {
        toml::from_str(text).map_err(|error: toml::de::Error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            format!("line {} is not TOML", before.matches('\n').count() + 1)
        })?
    };
    let kind = String::from(kind);
    match keys.get_mut(&kind).and_then(Value::as_array_mut).map(Vec::as_mut_slice) {
        Some([one]) => Ok(one.take()),
        Some(_) => Err(format!("it has to describe exactly one {kind}")),
        None => Ok(keys),
    }
}

/// Reads `KEY=VALUE`. A value is a text, unless it is a truth value or a plain number, or begins as
/// TOML's lists, tables and quoted texts do. So `+4930` and `030` keep their first character.
fn assignment(text: &str) -> Result<(String, Value), String> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE")?;
    let (key, value) = (key.trim().to_owned(), value.trim());
    if LISTS.contains(&&*key) && value.contains(',') && !value.contains(['{', '"', '\'']) {
        let items: Vec<&str> = value.split(',').map(str::trim).collect();
        // Brackets around the whole are no part of an address.
        if items.iter().all(|item| item.contains('[') == item.contains(']')) {
            return Ok((key, items.into()));
        }
    }
    if value.starts_with(['[', '{', '"', '\'']) {
        return match toml::from_str::<Value>(&format!("value = {value}")) {
            Ok(mut table) => Ok((key, table["value"].take())),
            // An IPv6 address in brackets is no list.
            Err(_) if value.starts_with('[') && !value.contains([',', '"', '\'']) => {
                Ok((key, value.into()))
            }
            Err(_) => Err("the value is not TOML: put quotation marks around each text".to_owned()),
        };
    }
    match serde_json::from_str(value) {
        Ok(plain @ (Value::Bool(_) | Value::Number(_))) => Ok((key, plain)),
        Ok(_) | Err(_) => Ok((key, value.into())),
    }
}

/// Sets a key such as `codecs.allow`.
fn insert(object: &mut Value, key: &str, value: Value) {
    let mut parent = object;
    for part in key.split('.') {
        if !parent.is_object() {
            *parent = Value::Object(Map::new());
        }
        parent = &mut parent[part];
    }
    *parent = value;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_typed_as_people_mean_them() {
        for (typed, meant) in [
            ("10", json!(10)),
            ("0.5", json!(0.5)),
            ("true", json!(true)),
            ("30s", json!("30s")),
            ("+4930", json!("+4930")),
            ("030", json!("030")),
            ("\"4930\"", json!("4930")),
            ("null", json!("null")),
            ("198.51.100.20", json!("198.51.100.20")),
            ("[2001:db8::1]:5060", json!("[2001:db8::1]:5060")),
            ("[\"a\", \"b\"]", json!(["a", "b"])),
            ("{ user = \"a=b\" }", json!({ "user": "a=b" })),
        ] {
            assert_eq!(assignment(&format!("key={typed}")), Ok(("key".to_owned(), meant)));
        }
        let peers = assignment("peers=[2001:db8::1]:5060, 192.0.2.1").unwrap().1;
        assert_eq!(peers, json!(["[2001:db8::1]:5060", "192.0.2.1"]));
        assert!(assignment("peers=[a, b]").is_err() && assignment("peers").is_err());
    }

    #[test]
    fn a_dotted_key_joins_the_keys_of_a_file() {
        let shown = "[[trunk]]\nname = \"acme\"\nprobe = true\n[trunk.codecs]\ndeny = \"G729\"\n";
        let mut keys = keys_of(shown, Provisionable::Trunk).unwrap();
        insert(&mut keys, "codecs.allow", json!("PCMA"));
        insert(&mut keys, "probe.interval", json!("5s"));
        let codecs = json!({ "allow": "PCMA", "deny": "G729" });
        assert_eq!(
            keys,
            json!({ "name": "acme", "codecs": codecs, "probe": { "interval": "5s" } })
        );
        let damaged = keys_of("a = 1\npassword = secret\n", Provisionable::Trunk);
        assert_eq!(damaged, Err("line 2 is not TOML".to_owned()));
    }
}
