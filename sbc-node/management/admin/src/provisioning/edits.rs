//! Reads the edits of a request, and makes those of trunks and groups in the text of a version.

use std::collections::BTreeMap;
use std::str::FromStr;

use parking_lot::Mutex;
use sbc_base::printable;
use sbc_config::provisioned::{Kind, Provisioned};
use sbc_contract::routing::{Number, NumberError, NumberPattern};
use sbc_proto::admin::v1 as pb;
use sbc_proto::words::Provisionable;
use sbc_runtime::numbers::names_in;
use sbc_store::journal::{Step, Subject};
use sbc_store::rows::bucket::{self, RowTable};
use sbc_store::rows::plan::{Counts, Precondition, RowEdit};
use sbc_versions::Bundle;
use serde_json::{Map, Value};
use tonic::Status;

use super::portal::PortalGate;

const EDITS_MAX: usize = 1_000;
/// Each row may rewrite a bucket of its own, and all go into one entry of the log.
const ROW_EDITS_MAX: usize = 100;
const NOTE_CHARS_MAX: usize = 100;

/// The text that the last edits have made, and its entries. The next edits mostly begin with this
/// text, and a hundred that share a version must not each parse all trunks.
static LAST_EDITED: Mutex<Option<(String, Provisioned)>> = Mutex::new(None);

/// The edits of one request.
#[derive(Default)]
pub(super) struct Edits {
    pub(super) entries: Vec<EntryEdit>,
    pub(super) rows: Vec<RowEdit>,
}

/// Sets or removes a trunk or a group.
pub(super) struct EntryEdit {
    kind: Kind,
    name: String,
    operation: Operation,
    precondition: Precondition,
}

enum Operation {
    Replace(Value),
    Merge(Value),
    Remove,
    /// Takes a step back, unless the entry has changed since.
    Undo(Box<Step>),
}

/// The result of edits of trunks and groups.
#[derive(Clone, Debug, Default)]
pub(super) struct Made {
    pub(super) counts: Counts,
    pub(super) steps: Vec<Step>,
}

impl Edits {
    pub(super) fn read(requested: &[pb::ProvisionEdit]) -> Result<Edits, Status> {
        if !(1..=EDITS_MAX).contains(&requested.len()) {
            return Err(Status::invalid_argument(format!("a change has 1 to {EDITS_MAX} edits")));
        }
        let mut edits = Edits::default();
        for edit in requested {
            match kind_of(&edit.kind)? {
                Provisionable::Trunk => edits.entries.push(entry(Kind::Trunk, edit)?),
                Provisionable::Group => edits.entries.push(entry(Kind::Group, edit)?),
                Provisionable::Number => edits.rows.push(row(RowTable::Numbers, edit)?),
                Provisionable::BlockedCaller => {
                    edits.rows.push(row(RowTable::BlockedCallers, edit)?);
                }
            }
        }
        if edits.rows.len() > ROW_EDITS_MAX {
            return Err(Status::invalid_argument(format!(
                "a change has at most {ROW_EDITS_MAX} numbers and blocked callers: import more"
            )));
        }
        Ok(edits)
    }

    /// The edits that take steps back; `None` if they have too many rows for one change.
    pub(super) fn undoing(steps: &[Step]) -> Option<Edits> {
        let mut edits = Edits::default();
        for step in steps {
            edits.rows.extend(RowEdit::undoing(step));
            if edits.rows.len() > ROW_EDITS_MAX {
                return None;
            }
            edits.entries.extend(kind_of_subject(step.subject).map(|kind| EntryEdit {
                kind,
                name: step.key.clone(),
                operation: Operation::Undo(Box::new(step.clone())),
                precondition: Precondition::Any,
            }));
        }
        Some(edits)
    }
}

fn subject_of(kind: Kind) -> Subject {
    match kind {
        Kind::Trunk => Subject::Trunk,
        Kind::Group => Subject::Group,
    }
}

pub(crate) fn kind_of_subject(subject: Subject) -> Option<Kind> {
    Kind::ALL.into_iter().find(|kind| subject_of(*kind) == subject)
}

pub(super) fn kind_of(word: &str) -> Result<Provisionable, Status> {
    Provisionable::named(word).ok_or_else(|| {
        Status::invalid_argument(format!("{word:?} is not trunk, group, number or blocked-caller"))
    })
}

/// The condition of a request about `name`.
pub(crate) fn precondition(
    name: &str,
    only_new: bool,
    only_if: &[String],
) -> Result<Precondition, Status> {
    match (only_new, only_if) {
        (false, []) => Ok(Precondition::Any),
        (true, []) => Ok(Precondition::Absent),
        (true, _) => Err(Status::aborted(format!("{name} cannot be both new and present"))),
        (false, tags) if tags.iter().any(|tag| tag == "*") => Ok(Precondition::Present),
        (false, tags) => Ok(Precondition::Tagged(tags.to_vec())),
    }
}

fn precondition_of(edit: &pb::ProvisionEdit) -> Result<Precondition, Status> {
    precondition(&edit.name, edit.only_new, &edit.only_if)
}

fn entry(kind: Kind, edit: &pb::ProvisionEdit) -> Result<EntryEdit, Status> {
    let keys = || match serde_json::from_str(&edit.json) {
        Ok(keys @ Value::Object(_)) => Ok(keys),
        Ok(_) | Err(_) => Err(Status::invalid_argument(format!("a {kind} is a JSON object"))),
    };
    let operation = match (edit.remove, edit.merge) {
        (true, _) => Operation::Remove,
        (false, true) => Operation::Merge(keys()?),
        (false, false) => Operation::Replace(keys()?),
    };
    Ok(EntryEdit { kind, name: edit.name.clone(), operation, precondition: precondition_of(edit)? })
}

fn row(table: RowTable, edit: &pb::ProvisionEdit) -> Result<RowEdit, Status> {
    let value = match table {
        _ if edit.remove => None,
        RowTable::Numbers => Some(assignment(&edit.to, &edit.fallback)?),
        RowTable::BlockedCallers => Some(note(&edit.note)?),
    };
    Ok(RowEdit { table, key: key(table, &edit.name)?, value, precondition: precondition_of(edit)? })
}

/// The canonical spelling of a row's number.
pub(super) fn key(table: RowTable, number: &str) -> Result<String, Status> {
    match table {
        RowTable::Numbers => canonical::<NumberPattern>(number),
        RowTable::BlockedCallers => canonical::<Number>(number),
    }
}

fn canonical<T: FromStr<Err = NumberError> + ToString>(number: &str) -> Result<String, Status> {
    let wrong = |error| Status::invalid_argument(format!("\"{number:.40}\": {error}"));
    number.parse::<T>().map(|number| number.to_string()).map_err(wrong)
}

/// The value of a number's row.
pub(super) fn assignment(to: &str, fallback: &str) -> Result<String, Status> {
    if to.is_empty() || to.contains(char::is_control) {
        return Err(Status::invalid_argument("a number needs the name of a trunk or group"));
    }
    match fallback {
        "" => Ok(bucket::assignment(to, "")),
        fallback => Ok(bucket::assignment(to, &canonical::<Number>(fallback)?)),
    }
}

/// The value of a blocked caller's row.
pub(super) fn note(text: &str) -> Result<String, Status> {
    if text.chars().count() > NOTE_CHARS_MAX {
        let message = format!("a note has at most {NOTE_CHARS_MAX} characters");
        return Err(Status::invalid_argument(message));
    }
    Ok(sbc_files::tables::trim(&printable::line(text)).to_owned())
}

pub(crate) fn provisioned(bundle: &Bundle) -> Result<Provisioned, Status> {
    Provisioned::parse(&bundle.provisioned).map_err(|problems| {
        let cause = problems.first().map_or("", |problem| &problem.message);
        Status::internal(format!("the provisioned part of the version is damaged: {cause}"))
    })
}

/// The message about a name that the operator's document has.
pub(super) fn owned_by_operator(name: &str) -> String {
    format!(
        "{name:?} belongs to the operator's shared configuration: `sbcctl config apply` changes it"
    )
}

/// Makes all edits in a bundle, or none. `portal` is given if they are a portal's.
pub(super) fn apply(
    edits: &[EntryEdit],
    bundle: &mut Bundle,
    portal: Option<&PortalGate>,
) -> Result<Made, Status> {
    let last = LAST_EDITED.lock().take();
    let mut all = match last {
        Some((text, all)) if text == bundle.provisioned => all,
        Some(_) | None => provisioned(bundle)?,
    };
    let mut counts = Counts::default();
    let mut in_document = None;
    let mut former = BTreeMap::new();
    for edit in edits {
        let EntryEdit { kind, name, .. } = edit;
        let before = all.text(*kind, name);
        if before.is_none()
            && in_document.get_or_insert_with(|| names_in(&bundle.document)).contains(name)
        {
            return Err(Status::failed_precondition(owned_by_operator(name)));
        }
        edit.make(&mut all, portal)?;
        counts.note(before.as_ref(), all.text(*kind, name).as_ref());
        former.entry((*kind, name)).or_insert(before);
    }
    let step = |((kind, name), old): ((Kind, &String), _)| {
        Step::of(subject_of(kind), name, old, all.text(kind, name))
    };
    let steps = former.into_iter().filter_map(step).collect();
    bundle.provisioned = all.to_string();
    let last = Some((bundle.provisioned.clone(), all));
    *LAST_EDITED.lock() = last;
    Ok(Made { counts, steps })
}

impl EntryEdit {
    fn make(&self, all: &mut Provisioned, portal: Option<&PortalGate>) -> Result<(), Status> {
        let EntryEdit { kind, name, operation, precondition } = self;
        let old = all.get(*kind, name);
        if let Some(reason) = precondition.failure(old.as_ref().map(|_| "")) {
            return Err(Status::aborted(format!("the {kind} \"{name}\" {reason}")));
        }
        let mut keys = match operation {
            Operation::Undo(step) => return undo(all, *kind, step),
            Operation::Remove if old.is_none() => {
                return Err(Status::not_found(format!("no {kind} {name:?}")));
            }
            Operation::Remove => None,
            Operation::Replace(keys) => Some(keys.clone()),
            Operation::Merge(patch) => Some(merged(old.clone().unwrap_or_default(), patch)),
        };
        if let Some(portal) = portal {
            keys = portal.admit(all, (*kind, name), old.as_ref(), keys)?;
        }
        match keys {
            Some(keys) => all.put(*kind, name, &keys).map(drop).map_err(|faults| {
                Status::invalid_argument(format!("{kind} {name:?}: {}", faults.join("; ")))
            }),
            None => {
                all.remove(*kind, name);
                Ok(())
            }
        }
    }
}

fn undo(all: &mut Provisioned, kind: Kind, step: &Step) -> Result<(), Status> {
    if all.text(kind, &step.key).as_deref() != step.new_text() {
        return Err(Status::aborted(format!("the {kind} \"{}\" has changed meanwhile", step.key)));
    }
    match step.old_text() {
        Some(text) => all.restore(kind, &step.key, text.to_owned()),
        None => _ = all.remove(kind, &step.key),
    }
    Ok(())
}

/// RFC 7396 §2. As in the file, a list of one table stands for that table.
fn merged(mut target: Value, patch: &Value) -> Value {
    let Value::Object(patch) = patch else { return patch.clone() };
    if let Some([only]) = target.as_array_mut().map(Vec::as_mut_slice) {
        target = only.take();
    }
    let mut keys = if let Value::Object(keys) = target { keys } else { Map::new() };
    for (key, value) in patch {
        let old = keys.remove(key).unwrap_or_default();
        if !value.is_null() {
            keys.insert(key.clone(), merged(old, value));
        }
    }
    Value::Object(keys)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tonic::Code;

    use super::*;

    fn trunk(name: &str, keys: &Value) -> pb::ProvisionEdit {
        let (kind, json) = ("trunk".to_owned(), keys.to_string());
        pb::ProvisionEdit { kind, name: name.to_owned(), json, ..Default::default() }
    }

    fn make(bundle: &mut Bundle, edits: &[pb::ProvisionEdit]) -> Result<Counts, Code> {
        let edits = Edits::read(edits).map_err(|status| status.code())?;
        apply(&edits.entries, bundle, None).map(|made| made.counts).map_err(|status| status.code())
    }

    #[test]
    fn a_merge_keeps_the_other_keys_and_the_password() {
        let mut bundle = Bundle::default();
        let credentials = json!([{ "realm": "a", "username": "acme", "password": "first" }]);
        let keys = json!({ "interface": "outside", "max-calls": 5, "credentials": credentials });
        assert_eq!(make(&mut bundle, &[trunk("acme", &keys)]).unwrap().added, 1);
        let mut merge = |patch| {
            let edit = pb::ProvisionEdit { merge: true, ..trunk("acme", &patch) };
            (make(&mut bundle, &[edit]).unwrap().changed, bundle.provisioned.clone())
        };
        assert_eq!(merge(json!({ "max-calls": 5 })).0, 0);
        let (changed, text) = merge(json!({ "max-calls": null, "trusted": true }));
        assert!(changed == 1 && text.contains("first") && !text.contains("max-calls"), "{text}");
        let (changed, text) = merge(json!({ "credentials": { "password": "second" } }));
        assert!(changed == 1 && text.contains("second") && text.contains("user"), "{text}");
    }

    #[test]
    fn one_refused_edit_leaves_the_bundle_as_it_was() {
        let document = "[[trunk]]\nname = \"carrier\"\n".to_owned();
        let mut bundle = Bundle { document, ..Bundle::default() };
        let set = |name| trunk(name, &json!({ "interface": "outside" }));
        for (edit, code) in [
            (set("carrier"), Code::FailedPrecondition),
            (pb::ProvisionEdit { remove: true, ..set("carrier") }, Code::FailedPrecondition),
            (pb::ProvisionEdit { remove: true, ..set("beta") }, Code::NotFound),
            (pb::ProvisionEdit { only_new: true, ..set("acme") }, Code::Aborted),
            (pb::ProvisionEdit { only_if: vec!["*".into()], ..set("beta") }, Code::Aborted),
            (trunk("beta", &json!({ "domain": "${HOME}" })), Code::InvalidArgument),
            (trunk("beta", &json!([])), Code::InvalidArgument),
        ] {
            assert_eq!(make(&mut bundle, &[set("acme"), edit]), Err(code));
            assert_eq!(bundle.provisioned, "");
        }
    }

    #[test]
    fn neither_a_refused_edit_nor_one_of_another_bundle_reaches_the_next() {
        let set = |name| trunk(name, &json!({ "interface": "outside" }));
        let (mut bundle, mut dry_run) = (Bundle::default(), Bundle::default());
        make(&mut dry_run, &[set("tried")]).unwrap();
        make(&mut bundle, &[set("acme")]).unwrap();
        make(&mut bundle, &[set("refused"), set("")]).unwrap_err();
        make(&mut bundle, &[set("beta")]).unwrap();
        let all = provisioned(&bundle).unwrap();
        assert_eq!(Vec::from_iter(all.names(Kind::Trunk)), ["acme", "beta"]);
    }

    #[test]
    fn no_text_of_a_request_breaks_the_lines_of_a_bucket() {
        assert_eq!(key(RowTable::BlockedCallers, "tel:0049-30 123").unwrap(), "+4930123");
        assert!(key(RowTable::BlockedCallers, "+4930*").is_err());
        assert!(assignment("acme\n+49\tother", "").is_err());
        assert_eq!(note(" two\nlines\tand a tab ").unwrap(), "two lines and a tab");
    }
}
