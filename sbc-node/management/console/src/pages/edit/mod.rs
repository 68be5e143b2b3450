//! The forms that add, change and remove one thing. Each kind of thing is a [`Subject`].
//!
//! A form carries a hash of the values that it was opened with. If they have changed since, nothing
//! is saved, and the form comes back with what was typed beside what is stored now.
//!
//! A change of the operator's document is planned first. If the plan has a warning or affects calls, the
//! form comes back with the plan, and a button to confirm it.

pub(crate) mod account;
mod choices;
pub(crate) mod entry;
mod field;
pub(crate) mod group;
mod keys;
mod notation;
pub(crate) mod queue;
mod review;
pub(crate) mod route;
mod route_order;
pub(crate) mod rows;
pub(crate) mod trunk;
pub(crate) mod user;

use std::time::Duration;

use askama::Template;
use axum::Form;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::provisioning_client::ProvisioningClient;
use tonic::{Code, Status};

use super::refusal::{explanation, http_status};
use super::routing;
use crate::ask::{Ask, rpc};
use crate::context::{Audience, Frame, RequestContext, SharedContext, back_to};
use crate::role::Role;
use crate::secret::{self, SessionKey};
use crate::show::inline::{Inline, link, prose};
use crate::show::table::Note;
use crate::show::tone::Tone;
use crate::show::{address, respond, words};
use field::{Control, Field, Input, Kind, NAME, PASSWORD, Values};
use keys::Keys;
use review::{Confirmation, Consent, Review};

/// A change returns when every living node runs it.
pub(super) const SAVE_WITHIN: Duration = Duration::from_secs(60);
/// The attempts at a change that loses its race with changes of other things.
pub(super) const ATTEMPTS_MAX: usize = 5;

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

    /// The values of the form for a new thing. Fails if the cluster cannot keep such things.
    fn defaults(ask: &Ask) -> impl Future<Output = Result<Values, Status>> + Send;

    /// Adds the thing, or changes the `stored` one. Returns sentences for the operator.
    fn save(
        ask: &Ask,
        typed: &Values,
        stored: Option<&Original>,
    ) -> impl Future<Output = Result<Vec<String>, Refusal>> + Send;

    fn remove(
        ask: &Ask,
        typed: &Values,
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
    /// The keys of an entry of the configuration, with placeholders for its secrets.
    keys: Keys,
    /// It is a trunk or group outside of the operator's document.
    is_provisioned: bool,
    /// The version of the configuration that was read, for an entry of it.
    version: Option<u64>,
    /// The tag of the row, for a number.
    tag: Option<String>,
}

impl Original {
    /// The stored keys; none for a new entry.
    fn keys_of(stored: Option<&Original>) -> Keys {
        stored.map(|stored| stored.keys.clone()).unwrap_or_default()
    }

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
    Stale(Option<Box<Original>>),
    /// The person has to confirm the plan first.
    Unconfirmed(Box<Review>),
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
    review: Option<Box<Review>>,
    /// The new password, encrypted, while its plan waits for the confirmation.
    sealed_password: Option<String>,
    inputs: Vec<Input>,
    /// The noun and the name, for the question before a removal.
    subject: String,
}

impl Page {
    fn new<S: Subject>(context: &RequestContext, values: &Values, seen: String) -> Page {
        let subject = format!("{} {}", S::NOUN, values.get(NAME));
        let title = match seen.is_empty() {
            true => add_words::<S>(),
            false => format!("Change {subject}"),
        };
        Page {
            frame: context.frame(S::LIST, title).still(),
            path: S::PATH,
            list: S::LIST,
            note: None,
            review: None,
            sealed_password: None,
            inputs: fields::<S>(&context.ask)
                .iter()
                .map(|field| Input::new(field, values))
                .collect(),
            seen,
            subject,
        }
    }

    async fn with_choices(mut self, ask: &Ask) -> Page {
        let name = self.inputs.first().filter(|_| !self.seen.is_empty());
        let name = name.map(|input| input.value.clone()).unwrap_or_default();
        for input in &mut self.inputs {
            if let Kind::Select(own) | Kind::Several(own) | Kind::Sequence(own) = input.field.kind {
                input.offer(own.load(ask, &name).await);
            }
        }
        self
    }

    fn sections(&self) -> Vec<&[Input]> {
        self.inputs.chunk_by(|_, next| next.field.section.is_empty()).collect()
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

    fn show_plan(&mut self, review: Box<Review>, password: &str, key: &SessionKey) {
        self.review = Some(review);
        if let Some(input) = self.inputs.iter_mut().find(|input| input.must_retype) {
            input.keep_password();
            self.sealed_password = Some(key.seal(password));
        }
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

impl RequestContext {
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
pub(crate) async fn show<S: Subject>(
    context: SharedContext,
    Query(query): Query<Values>,
) -> Response {
    let page = match query.get(NAME) {
        "" => S::defaults(&context.ask).await.map(|mut values| {
            query.filled().for_each(|(field, value)| values.set(field, value));
            Page::new::<S>(&context, &values, String::new())
        }),
        name => {
            let stored = S::read(&context.ask, name).await;
            stored.map(|stored| Page::new::<S>(&context, &stored.values, stored.hash()))
        }
    };
    match page {
        Ok(page) => respond(StatusCode::OK, &page.with_choices(&context.ask).await),
        Err(status) => {
            let title = format!("No form for this {}", S::NOUN);
            context.problem(http_status(&status), &title, explanation(&status))
        }
    }
}

pub(crate) async fn submit<S: Subject>(
    context: SharedContext,
    Form(mut typed): Form<Values>,
) -> Response {
    let result = match review::restore_password(&mut typed, &context.session_key) {
        Ok(()) => change::<S>(&context.ask, &typed).await,
        Err(refusal) => Err(refusal),
    };
    match result {
        Ok(notes) => changed::<S>(&typed, &notes),
        Err(refusal) => {
            let (status, page) = unchanged::<S>(&context, &typed, refusal);
            respond(status, &page.with_choices(&context.ask).await)
        }
    }
}

/// Leads back to the list, which reports the change.
fn changed<S: Subject>(typed: &Values, notes: &[String]) -> Response {
    let name = typed.get(NAME);
    let is_removal = review::is_removal(typed);
    let done = if is_removal { "removed" } else { "saved" };
    // The list of routes stays whole, because their order matters.
    let filter = if is_removal || S::LIST == routing::PATH { "" } else { name };
    let text = words::sentence(&format!("{} {name} is {done}", S::NOUN));
    let notes = notes.iter().map(|note| words::sentence(note));
    let text = [text].into_iter().chain(notes).collect::<Vec<_>>().join(" ");
    back_to(&address::with_query(S::LIST, &[("filter", filter)]), Ok(text))
}

/// The form as it was typed, with its plan or with the reason why it was not saved.
fn unchanged<S: Subject>(
    context: &RequestContext,
    typed: &Values,
    refusal: Refusal,
) -> (StatusCode, Page) {
    let seen = match &refusal {
        Refusal::Stale(stored) => stored.as_deref().map(Original::hash).unwrap_or_default(),
        Refusal::Field(..) | Refusal::Node(_) | Refusal::Unconfirmed(_) => {
            typed.get("seen").to_owned()
        }
    };
    let mut page = Page::new::<S>(context, typed, seen);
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
            let field = field::blame(S::NOUN, fields::<S>(&context.ask), typed, message);
            page.refuse(field.filter(|_| !review::is_removal(typed)), message);
            http_status(&status)
        }
        Refusal::Unconfirmed(review) => {
            page.show_plan(review, typed.exact(PASSWORD), &context.session_key);
            StatusCode::OK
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
    (status, page)
}

async fn change<S: Subject>(ask: &Ask, typed: &Values) -> Result<Vec<String>, Refusal> {
    let is_removal = review::is_removal(typed);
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
            Ok(stored) => return Err(Refusal::Stale(Some(Box::new(stored)))),
            Err(status) if status.code() == Code::NotFound => return Err(Refusal::Stale(None)),
            Err(status) => return Err(status.into()),
        };
        let result = match is_removal {
            true => S::remove(ask, typed, &stored).await,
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
    typed: &Values,
    stored: Option<&Original>,
) -> Result<Vec<String>, Refusal> {
    let only_if = stored.and_then(|stored| stored.tag.clone()).into_iter().collect();
    let edit = pb::ProvisionEdit { only_new: stored.is_none(), only_if, ..edit };
    let parent = stored.and_then(|stored| stored.version);
    let confirmation = Confirmation::new(typed, None);
    let accept_losses = confirmation.consent() == Consent::WithLosses;
    let request =
        pb::ProvisionRequest { edits: vec![edit], parent, accept_losses, ..Default::default() };
    match ask.patiently(rpc!(ProvisioningClient.provision(request)), SAVE_WITHIN).await {
        Ok(reply) => Ok([reply.notes, reply.warnings].concat()),
        Err(status) if status.code() == Code::Aborted && stored.is_none() => {
            Err(Refusal::Field(NAME, status.message().to_owned()))
        }
        Err(status) => Err(confirmation.of_losses(&status).unwrap_or_else(|| status.into())),
    }
}
