//! The editor of the operator's document. A text is planned first, and applied by a second request.
//!
//! The form carries a hash of the document that it was opened with. If the document has changed since,
//! nothing is planned or applied, and the page shows the other change.

use askama::Template;
use axum::Form;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::versions_client::VersionsClient;
use serde::Deserialize;
use tonic::{Code, Status};

use super::edit::{ATTEMPTS_MAX, SAVE_WITHIN};
use super::plan::Plan;
use super::refusal::{explanation, http_status};
use super::versions;
use crate::ask::{Ask, rpc};
use crate::context::{Frame, RequestContext, SharedContext, back_to};
use crate::secret;
use crate::show::inline::{link, prose, text};
use crate::show::table::{Note, Table};
use crate::show::tone::Tone;
use crate::show::{address, respond, words};

pub(crate) const PATH: &str = "/edit/document";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Draft {
    document: String,
    message: String,
    /// The hash and the version of the document that the text is based on.
    seen: String,
    base: String,
    /// Empty to plan the text. The button below a plan sets it to [`Draft::confirmation`].
    apply: String,
}

impl Draft {
    fn based_on(self, stored: &pb::ExportVersionReply) -> Draft {
        Draft { seen: hash_of(stored), base: stored.version.to_string(), ..self }
    }

    /// A text that is edited after its plan no longer fits this hash, and is planned again.
    fn confirmation(&self, has_losses: bool) -> String {
        secret::hash("confirmation", &format!("{has_losses} {} {}", self.seen, self.document))
    }
}

fn hash_of(stored: &pb::ExportVersionReply) -> String {
    secret::hash("document", &stored.document)
}

#[derive(Template)]
#[template(path = "document.html")]
struct Page {
    frame: Frame,
    draft: Draft,
    note: Option<Note>,
    problems: Table,
    /// The plan, and the value of the button that applies it.
    plan: Option<(Plan, String)>,
}

impl Page {
    fn new(context: &RequestContext, draft: Draft, note: Option<Note>) -> Page {
        Page {
            frame: context.frame("/configuration", "Edit the configuration").still(),
            draft,
            note,
            problems: Table::new(&["Line", "Node", "Error"], "").wide(2),
            plan: None,
        }
    }
}

async fn in_force(ask: &Ask) -> Result<pb::ExportVersionReply, Status> {
    versions::all(ask).await?;
    let request = pb::ExportVersionRequest { version: 0, without_files: true };
    ask.read(rpc!(VersionsClient.export(request))).await
}

pub(crate) async fn show(context: SharedContext) -> Response {
    match in_force(&context.ask).await {
        Ok(stored) => {
            let draft = Draft { document: stored.document.clone(), ..Draft::default() };
            respond(StatusCode::OK, &Page::new(&context, draft.based_on(&stored), None))
        }
        Err(status) => context.problem(http_status(&status), "No editor", explanation(&status)),
    }
}

pub(crate) async fn submit(context: SharedContext, Form(mut draft): Form<Draft>) -> Response {
    // Browsers send the lines of a text area with CRLF.
    draft.document = draft.document.replace("\r\n", "\n");
    let is_confirmed = [false, true].iter().any(|own| draft.apply == draft.confirmation(*own));
    let mut attempts = 0;
    let result = loop {
        let stored = match in_force(&context.ask).await {
            Ok(stored) if hash_of(&stored) != draft.seen => {
                return conflict(&context, draft, &stored);
            }
            Ok(stored) => stored,
            Err(status) => break Err(status),
        };
        attempts += 1;
        match send(&context.ask, &draft, stored.version, is_confirmed).await {
            // Provisioning makes versions without changing the document.
            Err(status) if status.code() == Code::Aborted && attempts < ATTEMPTS_MAX => {}
            result => break result,
        }
    };
    match result {
        Ok(change) if !change.refusal.is_empty() => refused(&context, draft, &change),
        Ok(change) if is_confirmed => applied(change),
        Ok(change) => planned(&context, draft, change),
        Err(status) => {
            let note = Some(explanation(&status));
            respond(http_status(&status), &Page::new(&context, draft, note))
        }
    }
}

async fn send(
    ask: &Ask,
    draft: &Draft,
    parent: u64,
    is_confirmed: bool,
) -> Result<pb::ConfigChange, Status> {
    let request = pb::ApplyConfigRequest {
        document: draft.document.clone(),
        message: draft.message.trim().to_owned(),
        parent: Some(parent),
        // A plan lists its losses instead of being refused for them.
        accept_losses: !is_confirmed || draft.apply == draft.confirmation(true),
        ..Default::default()
    };
    if is_confirmed {
        ask.patiently(rpc!(VersionsClient.apply(request)), SAVE_WITHIN).await
    } else {
        ask.patiently(rpc!(VersionsClient.plan(request)), SAVE_WITHIN).await
    }
}

fn conflict(context: &RequestContext, draft: Draft, stored: &pb::ExportVersionReply) -> Response {
    let what = "Nothing was changed: somebody else has changed the shared configuration since you opened it.";
    let differences =
        address::with_query(&versions::address_of(stored.version), &[("from", &draft.base)]);
    let advice = text("Open ")
        + link(differences, "their change")
        + " in another tab, and copy it into your text. Otherwise your next plan will undo it.";
    let note = Note::new(Tone::Warn, what).advice(advice);
    respond(StatusCode::CONFLICT, &Page::new(context, draft.based_on(stored), Some(note)))
}

fn refused(context: &RequestContext, draft: Draft, change: &pb::ConfigChange) -> Response {
    if let Some(plan) = Plan::of_refusal(&change.refusal) {
        return with_plan(context, draft, plan);
    }
    let why = prose(&words::sentence(&change.refusal));
    let note = Note::new(Tone::Bad, "Nothing was changed.").advice(why);
    let mut page = Page::new(context, draft, Some(note));
    for node in &change.nodes {
        for problem in &node.problems {
            // The lines of the node's own file are not those of the editor.
            let has_line = problem.line > 0 && problem.document == "shared";
            let line = if has_line { problem.line.to_string() } else { String::new() };
            page.problems.row([text(line), text(&node.node), prose(&problem.message)]);
        }
    }
    respond(StatusCode::BAD_REQUEST, &page)
}

fn planned(context: &RequestContext, draft: Draft, change: pb::ConfigChange) -> Response {
    let mut remarks = Vec::new();
    if !change.left_out.is_empty() {
        let ignored = change.left_out.join(", ");
        let what = format!("Ignored, because each node reads this from its own file: {ignored}.");
        remarks.push(Note::new(Tone::Warn, what));
    }
    if !change.changed {
        let note = remarks.pop().unwrap_or(Note::new(Tone::Info, "This text is active already."));
        return respond(StatusCode::OK, &Page::new(context, draft, Some(note)));
    }
    with_plan(context, draft, Plan::of(change, remarks))
}

fn with_plan(context: &RequestContext, draft: Draft, plan: Plan) -> Response {
    let confirmation = draft.confirmation(plan.has_losses);
    let page = Page { plan: Some((plan, confirmation)), ..Page::new(context, draft, None) };
    respond(StatusCode::OK, &page)
}

fn applied(change: pb::ConfigChange) -> Response {
    let result = match change.shortfall() {
        Some(shortfall) => Err(words::sentence(&shortfall)),
        None => Ok(format!("Version {} is active.", change.version)),
    };
    back_to(versions::PATH, result)
}
