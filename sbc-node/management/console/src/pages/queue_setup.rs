//! The queues, ring groups and sounds of the configuration with the links to their forms, and the upload of
//! a sound.

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use axum::{Extension, Form};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::entries_client::EntriesClient;
use serde::Deserialize;
use tonic::Status;

use super::edit::entry;
use super::edit::queue::{Queue, RingGroup};
use super::edit::{SAVE_WITHIN, Subject};
use super::refusal::{explanation, http_status};
use crate::access::guard::Upload;
use crate::ask::rpc;
use crate::context::{Frame, RequestContext, SharedContext, back_to};
use crate::show::inline::{Inline, text};
use crate::show::table::Table;
use crate::show::{respond, words};

pub(crate) const PATH: &str = "/queues/setup";

#[derive(Template)]
#[template(path = "queue_setup.html")]
struct Page {
    frame: Frame,
    add_queue: Inline,
    queues: Table,
    add_group: Inline,
    groups: Table,
    sounds: Table,
}

pub(crate) async fn show(context: SharedContext) -> Response {
    let all = match entry::list(&context.ask, &["queue", "ring-group", "sound"]).await {
        Ok(reply) => reply.entries,
        Err(status) => {
            return context.problem(http_status(&status), "No forms", explanation(&status));
        }
    };
    let of = |section: &'static str| all.iter().filter(move |entry| entry.section == section);
    let queues = Table::new(&["Queue", "Agents", "Fallback"], "There is no queue.");
    let groups = Table::new(&["Group", "Members", "Fallback"], "There is no ring group.");
    let mut sounds = Table::new(&["Prompt", "File or tones", ""], "There are no prompts.");
    for sound in of("sound") {
        let question = format!("Remove the prompt {}?", sound.name);
        let remove = context.button("/change/sound", "Remove", &[("name", &sound.name)], &question);
        let source = summary(sound, "file") + &summary(sound, "tones");
        sounds.row([text(&sound.name), text(source), remove]);
    }
    let page = Page {
        frame: context.frame("/queues", "Queues, ring groups and prompts").still(),
        add_queue: context.link_to_add::<Queue>(),
        queues: fill::<Queue>(&context, queues, of("queue"), "agents"),
        add_group: context.link_to_add::<RingGroup>(),
        groups: fill::<RingGroup>(&context, groups, of("ring-group"), "members"),
        sounds,
    };
    respond(StatusCode::OK, &page)
}

fn summary(own: &pb::DocumentEntry, key: &str) -> String {
    entry::summary(&serde_json::from_str(&own.json).unwrap_or_default(), key)
}

fn fill<'a, S: Subject>(
    context: &RequestContext,
    mut table: Table,
    entries: impl Iterator<Item = &'a pb::DocumentEntry>,
    parties: &str,
) -> Table {
    for entry in entries {
        let cells = [&entry.name, &summary(entry, parties), &summary(entry, "fallback")].map(text);
        table.linked_row(context.form_of::<S>(&entry.name), cells);
    }
    table
}

pub(crate) async fn upload(
    context: SharedContext,
    Extension(upload): Extension<Upload>,
) -> Response {
    let name = upload.fields.get("name").map_or("", |name| name.trim()).to_owned();
    let done = format!("The prompt {name} is saved.");
    let request = pb::UploadSoundRequest { name, data: upload.file };
    back(&done, context.ask.patiently(rpc!(EntriesClient.upload(request)), 2 * SAVE_WITHIN).await)
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Removal {
    name: String,
}

pub(crate) async fn remove_sound(
    context: SharedContext,
    Form(Removal { name }): Form<Removal>,
) -> Response {
    let done = format!("The prompt {name} is removed.");
    let (section, action) = ("sound".to_owned(), "remove".to_owned());
    let request = pb::ChangeEntryRequest { section, name, action, ..Default::default() };
    back(&done, context.ask.patiently(rpc!(EntriesClient.change(request)), SAVE_WITHIN).await)
}

fn back(done: &str, result: Result<pb::ChangeEntryReply, Status>) -> Response {
    let result = match result {
        Ok(reply) => {
            let notes = reply.notes.iter().map(|note| words::sentence(note));
            Ok([done.to_owned()].into_iter().chain(notes).collect::<Vec<_>>().join(" "))
        }
        Err(status) => Err(words::sentence(status.message())),
    };
    back_to(PATH, result)
}
