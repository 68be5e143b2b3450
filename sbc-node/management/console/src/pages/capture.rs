//! The media capture on the page of a call: its parts, its downloads, and the buttons that begin and end it.

use askama::Template;
use askama::filters::HtmlSafe;
use axum::Form;
use axum::response::Response;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::captures_client::CapturesClient;
use serde::Deserialize;

use crate::ask::{Ask, rpc};
use crate::context::{RequestContext, SharedContext, back_to};
use crate::role::Role;
use crate::show::inline::{Inline, text};
use crate::show::table::Table;
use crate::show::time::Time;
use crate::show::{address, words};

const PATH: &str = "/change/capture";

/// The parts of a call's capture. `None` for a tenant's login, and if the node cannot capture.
pub(super) async fn parts(ask: &Ask, id: &str) -> Option<Vec<pb::CapturePart>> {
    if ask.tenant().is_some() {
        return None;
    }
    let request = pb::ListCapturesRequest { id: id.to_owned() };
    Some(ask.read(rpc!(CapturesClient.list(request))).await.ok()?.parts)
}

#[derive(Template)]
#[template(path = "parts/capture.html")]
pub(super) struct Card {
    buttons: Inline,
    parts: Table,
    /// The address below which the capture is downloaded.
    export: String,
    has_audio: bool,
    may_listen: bool,
}

impl HtmlSafe for Card {}

impl Card {
    /// `None` if there is nothing to show or to do.
    pub(super) fn new(
        context: &RequestContext,
        id: &str,
        parts: Option<Vec<pb::CapturePart>>,
        is_live: bool,
    ) -> Option<Card> {
        let parts = parts?;
        let may_listen = context.ask.person.rights.recordings;
        let button =
            |label, action| context.button(PATH, label, &[("id", id), ("action", action)], "");
        let buttons = if !is_live {
            Inline::default()
        } else if parts.iter().any(|part| part.running) {
            button("Stop capture", "stop")
        } else if may_listen {
            button("Capture headers", "headers") + button("Capture with audio", "audio")
        } else {
            button("Capture headers", "headers")
        };
        if parts.is_empty() && !(is_live && context.may(Role::Operate)) {
            return None;
        }
        let titles = ["Began", "Node", "Content", "Size", "State"];
        let mut table =
            Table::new(&titles, "The media of this call is not captured.").numbers(3..4);
        for part in &parts {
            table.row([
                Time::full(part.began_ms).into(),
                text(&part.node),
                text(if part.audio { "headers and audio" } else { "headers" }),
                text(format!("{} kB", words::count(part.bytes.div_ceil(1_000)))),
                text(if part.running { "running" } else { "ended" }),
            ]);
        }
        let has_audio = parts.iter().any(|part| part.audio);
        Some(Card { buttons, parts: table, export: address::capture(id), has_audio, may_listen })
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Change {
    back: String,
    id: String,
    action: String,
}

pub(crate) async fn change(context: SharedContext, Form(change): Form<Change>) -> Response {
    back_to(&change.back, carry_out(&context.ask, &change).await)
}

async fn carry_out(ask: &Ask, Change { id, action, .. }: &Change) -> Result<String, String> {
    let id = id.clone();
    match action.as_str() {
        "headers" | "audio" => {
            let request = pb::StartCaptureRequest { id, audio: action == "audio" };
            ask.change(ask.here(), rpc!(CapturesClient.start(request))).await?;
            Ok("The capture has begun.".to_owned())
        }
        "stop" => {
            ask.change(ask.here(), rpc!(CapturesClient.stop(pb::StopCaptureRequest { id })))
                .await?;
            Ok("The capture has ended.".to_owned())
        }
        _ => Err(format!("There is no action {action:?} for a capture.")),
    }
}
