//! Reads and saves the entries of the configuration: those of the operator's document, and provisioned
//! trunks and groups.

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::entries_client::EntriesClient;
use sbc_proto::admin::v1::provisioning_client::ProvisioningClient;
use serde_json::Value;
use tonic::{Code, Status};

use super::field::{Field, NAME, Values};
use super::keys::{Keys, values_of};
use super::notation::texts;
use super::review::{Confirmation, Consent};
use super::{Original, Refusal, SAVE_WITHIN, provision};
use crate::ask::{Ask, rpc};
use crate::pages::plan::Plan;
use crate::show::table::Note;
use crate::show::words;

/// The only sections that a cell of an earlier release lists and changes.
const EARLIER_SECTIONS: [&str; 3] = ["queue", "ring-group", "sound"];
const EARLIER_RELEASE: &str = "a cell of an earlier release has no forms for the trunks, groups and \
    routes of its shared configuration: update the cell, or use the editor under Configuration";

/// The entries of these sections of the operator's document, in their order.
pub(crate) async fn list(ask: &Ask, sections: &[&str]) -> Result<pb::ListEntriesReply, Status> {
    let request =
        pb::ListEntriesRequest { sections: sections.iter().map(ToString::to_string).collect() };
    let mut reply = ask.read(rpc!(EntriesClient.list(request))).await?;
    // A node of an earlier release ignores `sections`.
    reply.entries.retain(|entry| sections.contains(&entry.section.as_str()));
    Ok(reply)
}

/// The names and keys of one section; none if the node does not answer.
pub(crate) async fn all(ask: &Ask, section: &str) -> Vec<(String, Keys)> {
    let entries = list(ask, &[section]).await.unwrap_or_default().entries.into_iter();
    entries.filter_map(|entry| Some((entry.name, parse(&entry.json).ok()?))).collect()
}

pub(crate) async fn names(ask: &Ask, section: &str) -> Vec<String> {
    all(ask, section).await.into_iter().map(|(name, _)| name).collect()
}

pub(super) fn parse(json: &str) -> Result<Keys, Status> {
    serde_json::from_str(json).map_err(|_| Status::internal("the node's answer cannot be read"))
}

/// The first texts in a key of an entry, for a list.
pub(crate) fn summary(keys: &Keys, key: &str) -> String {
    let all = keys.get(key).and_then(texts).unwrap_or_default();
    words::some_of(all.iter().map(|text| (*text).to_owned()), all.len())
}

/// An entry of the operator's document.
pub(super) async fn read(
    ask: &Ask,
    section: &str,
    fields: &[Field],
    name: &str,
) -> Result<Original, Status> {
    let reply = list(ask, &[section]).await?;
    let entry = reply.entries.iter().find(|entry| entry.name == name);
    let Some(entry) = entry else {
        let mut why = format!("there is no {section} {name}");
        if ask.cell().is_some() && !EARLIER_SECTIONS.contains(&section) {
            why = format!("{why} to change. Note that {EARLIER_RELEASE}");
        }
        return Err(Status::not_found(why));
    };
    let keys = parse(&entry.json)?;
    let values = values_of(fields, name, &keys);
    Ok(Original { values, keys, version: Some(reply.version), ..Original::default() })
}

/// A trunk or group, whether it is provisioned or in the operator's document.
pub(super) async fn read_provisionable(
    ask: &Ask,
    section: &str,
    fields: &[Field],
    name: &str,
) -> Result<Original, Status> {
    let request = pb::ListProvisionedRequest { kind: section.to_owned(), name: name.to_owned() };
    let reply = match ask.read(rpc!(ProvisioningClient.list_provisioned(request))).await {
        Err(status) if status.code() == Code::NotFound => {
            return read(ask, section, fields, name).await;
        }
        reply => reply?,
    };
    let mut keys = parse(reply.entries.first().map_or("", |entry| &entry.json))?;
    keys.remove(NAME);
    let values = values_of(fields, name, &keys);
    Ok(Original { values, keys, version: Some(reply.version), is_provisioned: true, tag: None })
}

/// The change of one entry by a form.
pub(super) struct EntryChange<'a> {
    pub(super) request: pb::ChangeEntryRequest,
    /// The console's own notes on the effects. With any, the plan is shown before the change.
    pub(super) remarks: Vec<Note>,
    typed: &'a Values,
    stored: Option<&'a Original>,
}

impl<'a> EntryChange<'a> {
    /// Without `keys`, the entry is removed.
    pub(super) fn new(
        section: &str,
        typed: &'a Values,
        stored: Option<&'a Original>,
        keys: Option<Keys>,
    ) -> EntryChange<'a> {
        let action = match (&keys, stored) {
            (None, _) => "remove",
            (Some(_), Some(_)) => "replace",
            (Some(_), None) => "add",
        };
        let request = pb::ChangeEntryRequest {
            section: section.to_owned(),
            name: typed.get(NAME).to_owned(),
            action: action.to_owned(),
            json: keys.map(|keys| Value::Object(keys).to_string()).unwrap_or_default(),
            parent: stored.and_then(|stored| stored.version),
            ..Default::default()
        };
        EntryChange { request, remarks: Vec::new(), typed, stored }
    }

    /// Makes the change where the entry is stored. A new one goes into the operator's document.
    pub(super) async fn save(self, ask: &Ask) -> Result<Vec<String>, Refusal> {
        if self.stored.is_some_and(|stored| stored.is_provisioned) {
            return self.provision(ask).await;
        }
        let EntryChange { mut request, remarks, typed, .. } = self;
        let confirmation = Confirmation::new(typed, request.before.as_deref());
        if confirmation.consent() == Consent::Missing {
            let plan = Plan::of(plan(ask, &request).await?, remarks);
            if plan.needs_review() {
                return Err(confirmation.request(plan));
            }
        }
        request.accept_losses = confirmation.consent() == Consent::WithLosses;
        match ask.patiently(rpc!(EntriesClient.change(request.clone())), SAVE_WITHIN).await {
            Ok(reply) => Ok(reply.notes),
            Err(status) => {
                Err(confirmation.of_losses(&status).unwrap_or_else(|| refusal_of(status, &request)))
            }
        }
    }

    /// Makes the change among the provisioned trunks and groups.
    pub(super) async fn provision(self, ask: &Ask) -> Result<Vec<String>, Refusal> {
        let pb::ChangeEntryRequest { section: kind, name, action, json, .. } = self.request.clone();
        let edit = pb::ProvisionEdit {
            kind,
            name,
            json,
            remove: action == "remove",
            ..Default::default()
        };
        match provision(ask, edit, self.typed, self.stored).await {
            Err(Refusal::Node(status)) => Err(refusal_of(status, &self.request)),
            result => result,
        }
    }
}

async fn plan(ask: &Ask, request: &pb::ChangeEntryRequest) -> Result<pb::ConfigChange, Refusal> {
    match ask.patiently(rpc!(EntriesClient.plan(request.clone())), SAVE_WITHIN).await {
        Err(status) if status.code() == Code::Unimplemented => {
            if !EARLIER_SECTIONS.contains(&request.section.as_str()) {
                return Err(Status::failed_precondition(EARLIER_RELEASE).into());
            }
            // A cell of an earlier release still refuses losses when it makes the change.
            Ok(pb::ConfigChange::default())
        }
        change => change.map_err(|status| refusal_of(status, request)),
    }
}

fn refusal_of(status: Status, request: &pb::ChangeEntryRequest) -> Refusal {
    let message = status.message();
    match status.code() {
        Code::AlreadyExists => Refusal::Field(NAME, message.to_owned()),
        // The node describes the configuration after the removal: "there is no trunk x".
        Code::InvalidArgument if request.action == "remove" => Status::invalid_argument(format!(
            "the configuration still needs it. Removing it would cause this error: {message}"
        ))
        .into(),
        _ => status.into(),
    }
}
