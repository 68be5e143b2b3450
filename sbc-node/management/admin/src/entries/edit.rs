//! Reads the request to change one entry, and makes that change in the document of a version.

use sbc_config::documents::entries::{self, EntryError, Keys, Section};
use sbc_config::documents::split;
use sbc_proto::admin::v1 as pb;
use sbc_versions::Bundle;
use serde_json::Value;
use tonic::Status;

/// The longest keys of one entry.
const JSON_BYTES_MAX: usize = 256 << 10;
/// The most routes that one change points at a group. The document is parsed for each.
const ROUTES_MAX: usize = 100;

enum Action {
    Add(Keys),
    Replace(Keys),
    Remove,
}

pub(super) struct EntryEdit {
    section: Section,
    name: String,
    action: Action,
    /// The route that this route is moved in front of; empty for the end.
    before: Option<String>,
    /// The routes that get this group as their target.
    routes: Vec<String>,
}

impl EntryEdit {
    pub(super) fn new(request: pb::ChangeEntryRequest) -> Result<EntryEdit, Status> {
        let pb::ChangeEntryRequest { section, name, action, json, before, routes, .. } = request;
        let section = section_named(&section)?;
        let action = match (action.as_str(), section) {
            (_, Section::Class) => return Err(Status::invalid_argument("classes are only listed")),
            ("remove", _) => Action::Remove,
            // Its key `file` could name any file of the node.
            ("add" | "replace", Section::Sound) => {
                return Err(Status::invalid_argument("a sound is uploaded"));
            }
            ("add", _) => Action::Add(keys_in(&json)?),
            ("replace", _) => Action::Replace(keys_in(&json)?),
            _ => return Err(Status::invalid_argument("an action is add, replace or remove")),
        };
        if before.is_some() && section != Section::Route {
            return Err(Status::invalid_argument("only a route has a position"));
        }
        if routes.len() > ROUTES_MAX || (!routes.is_empty() && section != Section::Group) {
            let why = format!("only a group can name routes, and at most {ROUTES_MAX}");
            return Err(Status::invalid_argument(why));
        }
        Ok(EntryEdit { section, name, action, before, routes })
    }

    /// The message of the version, such as `add route mobile`.
    pub(super) fn message(&self) -> String {
        let verb = match self.action {
            Action::Add(_) => "add",
            Action::Replace(_) => "replace",
            Action::Remove => "remove",
        };
        format!("{verb} {} {:.64}", self.section.as_str(), self.name)
    }

    pub(super) fn apply(&self, bundle: &mut Bundle) -> Result<(), Status> {
        let (section, name) = (self.section, self.name.as_str());
        let all = entries::read(&bundle.document, section).map_err(status_of)?;
        let stored = all.iter().find(|(own, _)| own == name).map(|(_, keys)| keys);
        match (&self.action, stored) {
            (Action::Add(_), Some(_)) => {
                Err(Status::already_exists(format!("{name:?} exists already")))
            }
            (Action::Replace(_) | Action::Remove, None) => {
                Err(Status::not_found(format!("no {} {name:?}", section.as_str())))
            }
            (Action::Add(keys), None) | (Action::Replace(keys), Some(_)) => {
                put(bundle, section, name, Some(keys))?;
                self.update_routes(bundle)
            }
            (Action::Remove, Some(stored)) => {
                if section == Section::Group {
                    bypass_group(bundle, name, stored)?;
                }
                put(bundle, section, name, None)
            }
        }
    }

    fn update_routes(&self, bundle: &mut Bundle) -> Result<(), Status> {
        if let Some(before) = self.before.as_deref() {
            let next = if before.is_empty() { None } else { Some(before) };
            let moved = entries::reorder(&bundle.document, self.section, &self.name, next);
            bundle.document = moved.map_err(status_of)?;
        }
        // A node refuses a group that no route uses, so both have to change in one version.
        for route in &self.routes {
            let all = entries::read(&bundle.document, Section::Route).map_err(status_of)?;
            let Some((_, keys)) = all.into_iter().find(|(own, _)| own == route) else {
                return Err(Status::invalid_argument(format!("no route {route:?}")));
            };
            set_target(bundle, route, keys, self.name.as_str().into())?;
        }
        Ok(())
    }
}

/// Points the routes of a group at its first trunk.
fn bypass_group(bundle: &mut Bundle, name: &str, group: &Keys) -> Result<(), Status> {
    let Some(trunks) = group.get("trunks") else { return Ok(()) };
    let first = trunks.get(0).unwrap_or(trunks);
    for (route, keys) in entries::read(&bundle.document, Section::Route).map_err(status_of)? {
        if keys.get("target").is_some_and(|target| target == name) {
            set_target(bundle, &route, keys, first.clone())?;
        }
    }
    Ok(())
}

fn set_target(bundle: &mut Bundle, route: &str, mut keys: Keys, to: Value) -> Result<(), Status> {
    keys.insert("target".to_owned(), to);
    put(bundle, Section::Route, route, Some(&keys))
}

pub(super) fn section_named(name: &str) -> Result<Section, Status> {
    Section::ALL.into_iter().find(|own| own.as_str() == name).ok_or_else(|| {
        let known = Section::ALL.map(Section::as_str).join(", ");
        Status::invalid_argument(format!("a section is one of {known}"))
    })
}

fn keys_in(json: &str) -> Result<Keys, Status> {
    let keys = serde_json::from_str(json).ok().filter(|_| json.len() <= JSON_BYTES_MAX);
    keys.ok_or_else(|| Status::invalid_argument("the keys are a JSON object of 256 KiB at most"))
}

/// Writes an entry, and drops the files that the document no longer names.
pub(super) fn put(
    bundle: &mut Bundle,
    section: Section,
    name: &str,
    keys: Option<&Keys>,
) -> Result<(), Status> {
    bundle.document = entries::write(&bundle.document, section, name, keys).map_err(status_of)?;
    let named = split(&bundle.document).map_err(|_| status_of(EntryError::Unreadable))?.files;
    bundle.files.retain(|path, _| named.contains_key(path));
    Ok(())
}

pub(super) fn status_of(error: EntryError) -> Status {
    match error {
        EntryError::Unreadable => Status::internal(error.to_string()),
        EntryError::Value(why) => Status::invalid_argument(why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_takes_over_its_routes_and_hands_them_to_its_first_trunk_when_it_is_removed() {
        let document = "[[route]]\nname = \"out\"\ntarget = \"a\"\n\n[[route]]\ntarget = \"pbx\"\n";
        let mut bundle = Bundle { document: document.to_owned(), ..Bundle::default() };
        let edit = |action: &str, routes: &[&str]| {
            let request = pb::ChangeEntryRequest {
                section: "group".to_owned(),
                name: "carriers".to_owned(),
                action: action.to_owned(),
                json: r#"{ "trunks": ["a", "b"] }"#.to_owned(),
                routes: routes.iter().map(ToString::to_string).collect(),
                ..Default::default()
            };
            EntryEdit::new(request).unwrap()
        };
        assert!(edit("add", &["none"]).apply(&mut bundle.clone()).is_err());
        edit("add", &["out"]).apply(&mut bundle).unwrap();
        assert!(bundle.document.starts_with(&document.replace("\"a\"", "\"carriers\"")));
        edit("remove", &[]).apply(&mut bundle).unwrap();
        assert_eq!(bundle.document, document);
    }
}
