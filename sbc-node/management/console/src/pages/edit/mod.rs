//! The forms that add, change and remove one thing. Each kind of thing is a [`Subject`].
//!
//! A form carries a hash of the values that it was opened with. If they have changed since, nothing
//! is saved, and the form comes back with what was typed beside what is stored now.

pub(crate) mod account;
mod field;
mod notation;
pub(crate) mod queue;
pub(crate) mod rows;
pub(crate) mod trunk;
pub(crate) mod user;

use std::collections::BTreeSet;
use std::time::Duration;

use askama::Template;
use axum::Form;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::provisioning_client::ProvisioningClient;
use sbc_proto::admin::v1::trunks_client::TrunksClient;
use tonic::{Code, Status};

use super::refusal::{explanation, http_status};
use crate::ask::{Ask, rpc};
use crate::role::Role;
use crate::secret;
use crate::show::inline::{Inline, link, prose};
use crate::show::table::Note;
use crate::show::tone::Tone;
use crate::show::{address, respond, words};
use crate::visit::{Audience, Frame, Visit, Visitor, back_to};
use field::{Field, Input, Kind, NAME, Values};

/// A change returns when every living node runs it.
pub(super) const SAVE_WITHIN: Duration = Duration::from_secs(60);
/// The attempts at a change that loses its race with changes of other things.
const ATTEMPTS_MAX: usize = 5;

/// A kind of thing that a form edits. Its first field is its name.
pub(crate) trait Subject: 'static {
    const NOUN: &'static str;
    /// The address of the form.
    const PATH: &'static str;
    /// The address of the list, which takes a `filter`.
    const LIST: &'static str;
    const FIELDS: &'static [Field];
    /// The fields for a tenant's login; `None` if the form is for operators only.
    const TENANT_FIELDS: Option<&'static [Field]> = None;

    /// The stored thing; `NotFound` if there is none.
    fn read(ask: &Ask, name: &str) -> impl Future<Output = Result<Original, Status>> + Send;

    /// Fails if the cluster cannot keep such things.
    fn check_setup(ask: &Ask) -> impl Future<Output = Result<(), Status>> + Send;

    /// Adds the thing, or changes the `stored` one. Returns sentences for the operator.
    fn save(
        ask: &Ask,
        typed: &Values,
        stored: Option<&Original>,
    ) -> impl Future<Output = Result<Vec<String>, Refusal>> + Send;

    fn remove(
        ask: &Ask,
        stored: &Original,
    ) -> impl Future<Output = Result<Vec<String>, Refusal>> + Send;
}

pub(crate) fn audience<S: Subject>() -> Audience {
    match S::TENANT_FIELDS {
        Some(_) => Audience::Everybody(Role::Administer),
        None => Audience::Operators(Role::Administer),
    }
}

fn fields<S: Subject>(ask: &Ask) -> &'static [Field] {
    ask.tenant().and(S::TENANT_FIELDS).unwrap_or(S::FIELDS)
}

/// The words of the link to an empty form, and its title.
fn add_words<S: Subject>() -> String {
    let article = if S::NOUN.starts_with('a') { "an" } else { "a" };
    format!("Add {article} {}", S::NOUN)
}

/// A thing as a node has it, before the form changes it.
#[derive(Default)]
pub(crate) struct Original {
    /// Without secrets.
    values: Values,
    /// The version of the configuration that was read, for an entry of it.
    version: Option<u64>,
    /// The tag of the row, for a number.
    tag: Option<String>,
}

impl Original {
    fn hash(&self) -> String {
        secret::hash("form values", &format!("{:?}", self.values))
    }
}

/// The reason why a form was not saved.
pub(crate) enum Refusal {
    /// The value of the field of this name is wrong.
    Field(&'static str, String),
    Node(Status),
    /// Somebody else has changed the thing, or removed it.
    Stale(Option<Original>),
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Refusal {
        Refusal::Node(status)
    }
}

#[derive(Template)]
#[template(path = "edit.html")]
struct Page {
    frame: Frame,
    path: &'static str,
    list: &'static str,
    /// The hash of the stored values; empty for a new thing.
    seen: String,
    note: Option<Note>,
    inputs: Vec<Input>,
    /// The noun and the name, for the question before a removal.
    subject: String,
}

impl Page {
    fn new<S: Subject>(visit: &Visit, values: &Values, seen: String) -> Page {
        let subject = format!("{} {}", S::NOUN, values.get(NAME));
        let title = match seen.is_empty() {
            true => add_words::<S>(),
            false => format!("Change {subject}"),
        };
        Page {
            frame: visit.frame(S::LIST, title).still(),
            path: S::PATH,
            list: S::LIST,
            note: None,
            inputs: fields::<S>(&visit.ask).iter().map(|field| Input::new(field, values)).collect(),
            seen,
            subject,
        }
    }

    /// Adds the names that fields suggest. A form works without them, so a failure is not shown.
    async fn with_suggestions(mut self, ask: &Ask) -> Page {
        let mut sounds = Vec::new();
        if self.inputs.iter().any(|input| input.field.kind == Kind::Sound) {
            let all = queue::entries(ask).await.unwrap_or_default().entries.into_iter();
            sounds.extend(all.filter(|entry| entry.section == "sound").map(|sound| sound.name));
        }
        for input in &mut self.inputs {
            let name: fn(pb::TrunkStatus) -> String = match input.field.kind {
                Kind::Class => |trunk| trunk.class,
                Kind::Trunk => |trunk| trunk.name,
                Kind::Sound => {
                    input.suggestions.clone_from(&sounds);
                    continue;
                }
                Kind::Choice(words) => {
                    input.suggestions = words.iter().map(|word| (*word).to_owned()).collect();
                    continue;
                }
                Kind::Text | Kind::Password | Kind::Json | Kind::Lines | Kind::Checkbox => continue,
            };
            let reply = ask.read(rpc!(TrunksClient.list(pb::ListTrunksRequest {}))).await;
            let names = reply.unwrap_or_default().trunks.into_iter().map(name);
            let names: BTreeSet<String> = names.filter(|name| !name.is_empty()).collect();
            if names.len() <= super::trunks::LISTED_MAX {
                input.suggestions = names.into_iter().collect();
            }
        }
        self
    }

    /// Shows a message at its field and above the form.
    fn refuse(&mut self, field: Option<&str>, message: &str) {
        let input = self.inputs.iter_mut().find(|input| Some(input.field.name) == field);
        let what = match input {
            Some(input) => {
                input.error = prose(&words::sentence(message));
                format!("Nothing was changed: see the field “{}”.", input.field.label)
            }
            None => "Nothing was changed.".to_owned(),
        };
        self.note = Some(Note::new(Tone::Bad, what).advice(prose(&words::sentence(message))));
    }

    fn show_conflict(&mut self, stored: &Original) {
        for input in &mut self.inputs {
            input.compare(&stored.values);
        }
        let what = "Nothing was changed: somebody else has changed this since the form was opened.";
        let advice = "The fields that differ show the stored value. Save again to replace it.";
        self.note = Some(Note::new(Tone::Warn, what).advice(advice));
    }
}

impl Visit {
    /// The address of the form of a thing; empty for a person who may not change it.
    pub(super) fn form_of<S: Subject>(&self, name: &str) -> String {
        match self.is_in(audience::<S>()) {
            true => address::with_query(S::PATH, &[(NAME, name)]),
            false => String::new(),
        }
    }

    pub(super) fn link_to_change<S: Subject>(&self, name: &str) -> Inline {
        self.link_to_form::<S>(name, "Change".to_owned())
    }

    pub(super) fn link_to_add<S: Subject>(&self) -> Inline {
        self.link_to_form::<S>("", add_words::<S>())
    }

    fn link_to_form<S: Subject>(&self, name: &str, label: String) -> Inline {
        match self.form_of::<S>(name) {
            address if address.is_empty() => Inline::default(),
            address => link(address, label),
        }
    }
}

/// Shows the form of the thing that `name` names, or an empty one.
pub(crate) async fn show<S: Subject>(visit: Visitor, Query(query): Query<Values>) -> Response {
    let page = match query.get(NAME) {
        "" => {
            S::check_setup(&visit.ask).await.map(|()| Page::new::<S>(&visit, &query, String::new()))
        }
        name => {
            let stored = S::read(&visit.ask, name).await;
            stored.map(|stored| Page::new::<S>(&visit, &stored.values, stored.hash()))
        }
    };
    match page {
        Ok(page) => respond(StatusCode::OK, &page.with_suggestions(&visit.ask).await),
        Err(status) => {
            let title = format!("No form for this {}", S::NOUN);
            visit.problem(http_status(&status), &title, explanation(&status))
        }
    }
}

pub(crate) async fn submit<S: Subject>(visit: Visitor, Form(typed): Form<Values>) -> Response {
    let name = typed.get(NAME);
    let is_removal = typed.get("action") == "remove";
    let refusal = match change::<S>(&visit.ask, &typed, is_removal).await {
        Ok(notes) => {
            let (done, filter) = if is_removal { ("removed", "") } else { ("saved", name) };
            let text = words::sentence(&format!("{} {name} is {done}", S::NOUN));
            let notes = notes.iter().map(|note| words::sentence(note));
            let text = [text].into_iter().chain(notes).collect::<Vec<_>>().join(" ");
            return back_to(&address::with_query(S::LIST, &[("filter", filter)]), Ok(text));
        }
        Err(refusal) => refusal,
    };
    let seen = match &refusal {
        Refusal::Stale(stored) => stored.as_ref().map(Original::hash).unwrap_or_default(),
        Refusal::Field(..) | Refusal::Node(_) => typed.get("seen").to_owned(),
    };
    let mut page = Page::new::<S>(&visit, &typed, seen);
    let status = match refusal {
        Refusal::Field(field, message) => {
            page.refuse(Some(field), &message);
            StatusCode::BAD_REQUEST
        }
        Refusal::Node(status) if http_status(&status).is_server_error() => {
            let what = "The change is not confirmed, and may or may not be made.";
            let why = words::sentence(status.message());
            page.note = Some(Note::new(Tone::Bad, what).advice(prose(&why)));
            http_status(&status)
        }
        Refusal::Node(status) => {
            let message = status.message();
            let field = field::blame(S::NOUN, fields::<S>(&visit.ask), &typed, message);
            page.refuse(field.filter(|_| !is_removal), message);
            http_status(&status)
        }
        Refusal::Stale(Some(stored)) => {
            page.show_conflict(&stored);
            StatusCode::CONFLICT
        }
        Refusal::Stale(None) => {
            page.refuse(None, "somebody else has removed this since the form was opened");
            StatusCode::CONFLICT
        }
    };
    respond(status, &page.with_suggestions(&visit.ask).await)
}

async fn change<S: Subject>(
    ask: &Ask,
    typed: &Values,
    is_removal: bool,
) -> Result<Vec<String>, Refusal> {
    let (name, seen) = (typed.get(NAME), typed.get("seen"));
    if name.is_empty() {
        return Err(Refusal::Field(NAME, "this field must not be empty".to_owned()));
    }
    if seen.is_empty() && !is_removal {
        return S::save(ask, typed, None).await;
    }
    let mut attempts = 0;
    loop {
        let stored = match S::read(ask, name).await {
            Ok(stored) if stored.hash() == seen => stored,
            Ok(stored) => return Err(Refusal::Stale(Some(stored))),
            Err(status) if status.code() == Code::NotFound => return Err(Refusal::Stale(None)),
            Err(status) => return Err(status.into()),
        };
        let result = match is_removal {
            true => S::remove(ask, &stored).await,
            false => S::save(ask, typed, Some(&stored)).await,
        };
        attempts += 1;
        match result {
            Err(Refusal::Node(status))
                if status.code() == Code::Aborted && attempts < ATTEMPTS_MAX => {}
            result => return result,
        }
    }
}

/// Makes one edit, on the condition that the thing is new, or still as it was read.
async fn provision(
    ask: &Ask,
    edit: pb::ProvisionEdit,
    stored: Option<&Original>,
) -> Result<Vec<String>, Refusal> {
    let only_if = stored.and_then(|stored| stored.tag.clone()).into_iter().collect();
    let edit = pb::ProvisionEdit { only_new: stored.is_none(), only_if, ..edit };
    let parent = stored.and_then(|stored| stored.version);
    let request = pb::ProvisionRequest { edits: vec![edit], parent, ..Default::default() };
    match ask.patiently(rpc!(ProvisioningClient.provision(request)), SAVE_WITHIN).await {
        Ok(reply) => Ok([reply.notes, reply.warnings].concat()),
        Err(status) if status.code() == Code::Aborted && stored.is_none() => {
            Err(Refusal::Field(NAME, status.message().to_owned()))
        }
        Err(status) => Err(status.into()),
    }
}
