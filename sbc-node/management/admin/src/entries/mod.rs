//! `Entries`: single queues, ring groups and sounds of the operator's document, for forms. Each change is a
//! version like any other (`change/`).

mod audio;

use std::sync::Arc;

use bytes::Bytes;
use sbc_config::documents::entries::{self, EntryError, Keys, Section};
use sbc_config::documents::split;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::entries_server::Entries;
use sbc_runtime::missing::MissingSection;
use sbc_runtime::versions::queue::{ChangeError, ChangeOptions};
use sbc_runtime::{Context, audit};
use sbc_store::journal::Origin;
use sbc_versions::Bundle;
use tokio::sync::Semaphore;
use tonic::Status;

use crate::blocking::off_thread;
use crate::service::service;

pub(crate) const MESSAGE_BYTES_MAX: usize = audio::FILE_BYTES_MAX + (1 << 20);
/// The longest keys of one entry.
const JSON_BYTES_MAX: usize = 256 << 10;

/// Limits the files that are decoded at once. Further ones are refused.
static UPLOADS: Semaphore = Semaphore::const_new(2);

service! {
    Entries {
        fn list(pb::ListEntriesRequest) -> pb::ListEntriesReply = view() => Denied;
        fn change(pb::ChangeEntryRequest) -> pb::ChangeEntryReply =
            administer(done, Full) => Denied;
        fn upload(pb::UploadSoundRequest) -> pb::ChangeEntryReply =
            administer(done, Full) => Denied;
    }
}

fn off() -> Status {
    MissingSection::Versions.refusal(
        "this node runs its own file: edit the file and reload, or set configuration = \"cluster\" \
         in [node] to change queues, groups and sounds one by one",
    )
}

fn status_of(error: EntryError) -> Status {
    match error {
        EntryError::Unreadable => Status::internal(error.to_string()),
        EntryError::Value(why) => Status::invalid_argument(why),
    }
}

async fn list(
    context: Arc<Context>,
    _: pb::ListEntriesRequest,
) -> Result<pb::ListEntriesReply, Status> {
    let versions = context.follower.followed_cluster().ok_or_else(off)?.versions.read();
    let running = context.running.load_full();
    off_thread(move || {
        let bundle = versions.in_force().map(|last| sbc_versions::fetch(&versions, &last.manifest));
        let bundle = bundle.transpose().map_err(|error| Status::unavailable(error.to_string()))?;
        let document = bundle.as_ref().or(running.sources.seed()).map_or("", |it| &it.document);
        let mut reply = pb::ListEntriesReply { version: versions.number(), entries: Vec::new() };
        for section in Section::ALL {
            for (name, keys) in entries::read(document, section).map_err(status_of)? {
                let json = serde_json::Value::Object(keys).to_string();
                let section = section.as_str().to_owned();
                reply.entries.push(pb::DocumentEntry { section, name, json });
            }
        }
        Ok(reply)
    })
    .await
}

async fn change(
    context: Arc<Context>,
    pb::ChangeEntryRequest { section, name, action, json, parent }: pb::ChangeEntryRequest,
) -> Result<pb::ChangeEntryReply, Status> {
    let section = Section::ALL.into_iter().find(|own| own.as_str() == section);
    let section = section
        .ok_or_else(|| Status::invalid_argument("a section is queue, ring-group or sound"))?;
    let keys = match action.as_str() {
        "remove" => None,
        // Its key `file` could name any file of the node.
        "add" | "replace" if section == Section::Sound => {
            return Err(Status::invalid_argument("a sound is uploaded"));
        }
        "add" | "replace" => Some(keys_in(&json)?),
        _ => return Err(Status::invalid_argument("an action is add, replace or remove")),
    };
    let message = format!("{action} {} {name:.64}", section.as_str());
    let edit = move |bundle: &mut Bundle| {
        let all = entries::read(&bundle.document, section).map_err(status_of)?;
        match (all.iter().any(|(own, _)| *own == name), action == "add") {
            (true, true) => Err(Status::already_exists(format!("{name:?} exists already"))),
            (false, false) => Err(Status::not_found(format!("no {} {name:?}", section.as_str()))),
            (_, _) => put(bundle, section, &name, keys.as_ref()),
        }
    };
    commit(&context, message, parent, edit).await
}

fn keys_in(json: &str) -> Result<Keys, Status> {
    let keys = serde_json::from_str(json).ok().filter(|_| json.len() <= JSON_BYTES_MAX);
    keys.ok_or_else(|| Status::invalid_argument("the keys are a JSON object of 256 KiB at most"))
}

async fn upload(
    context: Arc<Context>,
    pb::UploadSoundRequest { name, data }: pb::UploadSoundRequest,
) -> Result<pb::ChangeEntryReply, Status> {
    context.follower.followed_cluster().ok_or_else(off)?;
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if !(1..=64).contains(&name.len()) || !name.bytes().all(fits) {
        let why = "the name of a sound has 1 to 64 letters, digits, `-`, `_` and `.`";
        return Err(Status::invalid_argument(why));
    }
    let turn = UPLOADS.try_acquire();
    let turn = turn.map_err(|_| Status::resource_exhausted("too many uploads run at once"))?;
    let convert = move || {
        let _turn = turn;
        audio::to_wav(&data).map_err(|why| Status::invalid_argument(why.to_string()))
    };
    let wav = Bytes::from(off_thread(convert).await?);
    let message = format!("upload sound {name}");
    let edit = move |bundle: &mut Bundle| {
        let path = format!("uploads/{name}.wav");
        bundle.files.insert(path.clone(), wav.clone());
        let keys = Keys::from_iter([("file".to_owned(), path.into())]);
        put(bundle, Section::Sound, &name, Some(&keys))
    };
    commit(&context, message, None, edit).await
}

/// Writes an entry, and drops the files that the document no longer names.
fn put(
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

async fn commit(
    context: &Context,
    message: String,
    parent: Option<u64>,
    edit: impl Fn(&mut Bundle) -> Result<(), Status> + Send + Sync + 'static,
) -> Result<pb::ChangeEntryReply, Status> {
    let authorship = audit::authorship(Origin::Operator, message);
    let options = ChangeOptions { parent, authorship, ..ChangeOptions::default() };
    let edit = move |bundle: &mut Bundle| edit(bundle).map(|()| Vec::new());
    let change = context.change(edit, options).await.map_err(|error| match error {
        ChangeError::Off(_) => off(),
        error => Status::from(error),
    })?;
    if !change.refusal.is_empty() {
        // The line of a problem means nothing to a person who has filled in a form.
        let problem = change.nodes.iter().find_map(|node| node.problems.first());
        return Err(Status::invalid_argument(problem.map_or(&change.refusal, |it| &it.message)));
    }
    let notes = change.shortfall().into_iter().chain(change.notes).collect();
    Ok(pb::ChangeEntryReply { version: change.version, notes })
}
