//! The erasure of a person's number: first a dry run, then the erasure of what it has counted.
//!
//! The number travels only in forms, so that it is in no address and in no log of a proxy.

use std::time::Duration;

use askama::Template;
use axum::Form;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::erasure_client::ErasureClient;
use serde::Deserialize;
use tonic::Code;

use crate::ask::rpc;
use crate::context::{Frame, RequestContext, SharedContext};
use crate::show::inline::{Inline, badge, code, join, prose, text};
use crate::show::table::{Note, Table};
use crate::show::tone::Tone;
use crate::show::{respond, words};

/// The node goes on after this time, and writes the result to the audit log.
const ERASE_WITHIN: Duration = Duration::from_secs(1_800);

#[derive(Template)]
#[template(path = "erase.html")]
struct Page {
    frame: Frame,
    number: String,
    verdict: Option<Note>,
    nodes: Table,
    left: Vec<Inline>,
    /// Whether a dry run is shown, which the person may now carry out.
    is_offered: bool,
}

impl Page {
    fn new(context: &RequestContext) -> Page {
        let titles =
            ["Node", "Result", "Calls", "Ladders", "Events", "Files", "Objects", "Stored messages"];
        Page {
            frame: context.frame("/search", "Erase a number").still(),
            number: String::new(),
            verdict: None,
            nodes: Table::new(&titles, "").numbers(2..8).wide(1),
            left: Vec::new(),
            is_offered: false,
        }
    }
}

pub(crate) async fn show(context: SharedContext) -> Response {
    respond(StatusCode::OK, &Page::new(&context))
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct EraseForm {
    number: String,
    /// Anything but `erase` is a dry run.
    action: String,
}

pub(crate) async fn erase(context: SharedContext, Form(form): Form<EraseForm>) -> Response {
    let dry_run = form.action != "erase";
    let request = pb::EraseRequest { number: form.number.clone(), dry_run };
    let result = context.ask.patiently(rpc!(ErasureClient.erase(request)), ERASE_WITHIN).await;
    let mut page = Page { number: form.number, ..Page::new(&context) };
    let reply = match result {
        Ok(reply) => reply,
        Err(status) => {
            page.verdict = Some(Note::new(Tone::Bad, words::sentence(status.message())));
            let code = match status.code() {
                Code::InvalidArgument | Code::FailedPrecondition => StatusCode::BAD_REQUEST,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            return respond(code, &page);
        }
    };
    for node in &reply.nodes {
        page.nodes.row(row(node, dry_run));
    }
    page.verdict = Some(verdict(&reply, dry_run));
    page.left = reply.left.iter().map(|sentence| prose(sentence)).collect();
    page.is_offered = dry_run;
    respond(StatusCode::OK, &page)
}

fn verdict(reply: &pb::EraseReply, dry_run: bool) -> Note {
    let is_complete = reply.nodes.iter().all(|node| node.problems.is_empty());
    let (tone, what) = match (dry_run, is_complete) {
        (true, true) => (Tone::Info, "Nothing is erased yet."),
        (true, false) => (Tone::Warn, "Nothing is erased yet, and the count is incomplete."),
        (false, true) => (Tone::Good, "The number is erased on all nodes."),
        (false, false) => (Tone::Bad, "The erasure is incomplete. Run it again."),
    };
    let calls = words::several(reply.calls, "call");
    let mut found =
        text(format!("Found: {calls}, {}.", words::several(reply.recordings, "recording")));
    if !reply.spellings.is_empty() {
        found = found + " Spellings: " + join(reply.spellings.iter().map(code), ", ");
    }
    Note::new(tone, what).advice(found)
}

fn row(node: &pb::NodeErasure, dry_run: bool) -> Vec<Inline> {
    let result = match (node.problems.is_empty(), dry_run) {
        (false, _) => badge(Tone::Bad, "incomplete").detail(node.problems.join("; ")),
        (true, true) => badge(Tone::Info, "counted"),
        (true, false) => badge(Tone::Good, "erased"),
    };
    let counts = [node.calls, node.ladders, node.events, node.files, node.objects, node.messages];
    let counts = counts.map(|count| text(words::count(count)));
    [text(&node.node), result].into_iter().chain(counts).collect()
}
