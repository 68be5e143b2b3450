//! `Entries`: single trunks, groups, routes, queues, ring groups and sounds of the operator's document, for
//! forms. Each change is a version like any other (`change/`).

mod audio;
mod edit;

use std::sync::Arc;

use bytes::Bytes;
use sbc_config::documents::entries::{self, Keys, Section};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::entries_server::Entries;
use sbc_runtime::missing::MissingSection;
use sbc_runtime::versions::queue::{ChangeError, ChangeOptions};
use sbc_runtime::{Context, audit};
use sbc_store::journal::Origin;
use sbc_versions::Bundle;
use tokio::sync::Semaphore;
use tonic::Status;

use self::edit::{EntryEdit, put, section_named, status_of};
use crate::blocking::off_thread;
use crate::service::service;
use crate::versions::outcome;

pub(crate) const MESSAGE_BYTES_MAX: usize = audio::FILE_BYTES_MAX + (1 << 20);
/// The sections of a list whose request names none.
const DEFAULT_SECTIONS: [Section; 3] = [Section::Queue, Section::RingGroup, Section::Sound];

/// Limits the files that are decoded at once. Further ones are refused.
static UPLOADS: Semaphore = Semaphore::const_new(2);

service! {
    Entries {
        fn list(pb::ListEntriesRequest) -> pb::ListEntriesReply = view() => Denied;
        fn plan(pb::ChangeEntryRequest) -> pb::ConfigChange = administer(outcome, Full) => Denied;
        fn change(pb::ChangeEntryRequest) -> pb::ChangeEntryReply =
            administer(done, Full) => Denied;
        fn upload(pb::UploadSoundRequest) -> pb::ChangeEntryReply =
            administer(done, Full) => Denied;
    }
}

fn off() -> Status {
    MissingSection::Versions.refusal(
        "this node runs its own file: edit the file and reload, or set configuration = \"cluster\" \
         in [node] to change the configuration by forms",
    )
}

async fn list(
    context: Arc<Context>,
    request: pb::ListEntriesRequest,
) -> Result<pb::ListEntriesReply, Status> {
    let named = request.sections.iter().map(|name| section_named(name));
    let mut named = named.collect::<Result<Vec<_>, _>>()?;
    if named.is_empty() {
        named.extend(DEFAULT_SECTIONS);
    }
    let versions = context.follower.followed_cluster().ok_or_else(off)?.versions.read();
    let running = context.running.load_full();
    off_thread(move || {
        let bundle = versions.in_force().map(|last| sbc_versions::fetch(&versions, &last.manifest));
        let bundle = bundle.transpose().map_err(|error| Status::unavailable(error.to_string()))?;
        let document = bundle.as_ref().or(running.sources.seed()).map_or("", |it| &it.document);
        let mut reply = pb::ListEntriesReply { version: versions.number(), entries: Vec::new() };
        for section in Section::ALL.into_iter().filter(|section| named.contains(section)) {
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

async fn plan(
    context: Arc<Context>,
    request: pb::ChangeEntryRequest,
) -> Result<pb::ConfigChange, Status> {
    let parent = request.parent;
    let edit = EntryEdit::new(request)?;
    let options =
        ChangeOptions { parent, dry_run: true, accept_losses: true, ..options(edit.message()) };
    submit(&context, options, move |bundle| edit.apply(bundle)).await
}

async fn change(
    context: Arc<Context>,
    request: pb::ChangeEntryRequest,
) -> Result<pb::ChangeEntryReply, Status> {
    let pb::ChangeEntryRequest { parent, accept_losses, .. } = request;
    let edit = EntryEdit::new(request)?;
    let options = ChangeOptions { parent, accept_losses, ..options(edit.message()) };
    submit(&context, options, move |bundle| edit.apply(bundle)).await.map(reply_of)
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
    submit(&context, options(message), edit).await.map(reply_of)
}

fn options(message: String) -> ChangeOptions {
    let authorship = audit::authorship(Origin::Operator, message);
    ChangeOptions { authorship, ..ChangeOptions::default() }
}

/// Plans or makes a change. A refusal by a node or by the replay is an error.
async fn submit(
    context: &Context,
    options: ChangeOptions,
    edit: impl Fn(&mut Bundle) -> Result<(), Status> + Send + Sync + 'static,
) -> Result<pb::ConfigChange, Status> {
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
    Ok(change)
}

fn reply_of(change: pb::ConfigChange) -> pb::ChangeEntryReply {
    let notes = change.shortfall().into_iter().chain(change.notes).collect();
    pb::ChangeEntryReply { version: change.version, notes }
}
