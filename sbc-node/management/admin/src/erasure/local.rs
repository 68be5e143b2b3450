//! The steps of an erasure on this node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use sbc_cluster::Command;
use sbc_contract::presence::StoredMessage;
use sbc_history::{Erasure, NotANumber, PersonalCalls, PersonalNumber};
use sbc_proto::admin::v1 as pb;
use sbc_proto::record::v1 as wire;
use sbc_runtime::Context;
use sbc_store::item_kinds::MESSAGES;
use tokio::sync::{Semaphore, oneshot};
use tonic::Status;

/// The time that a node may search its files.
pub(super) const STEP_TIME: Duration = Duration::from_secs(3_600);

/// Limits the threads that search. Several nodes may lead an erasure at once.
static SEARCHES: Semaphore = Semaphore::const_new(4);

pub(super) fn parse(number: &str) -> Result<PersonalNumber, Status> {
    number.parse().map_err(|error: NotANumber| Status::invalid_argument(error.to_string()))
}

pub(super) async fn find_calls(
    context: Arc<Context>,
    request: pb::FindErasedCallsRequest,
) -> Result<pb::FindErasedCallsReply, Status> {
    let number = parse(&request.number)?;
    let permit = SEARCHES.try_acquire();
    let permit = permit.map_err(|_| Status::resource_exhausted("has too many erasures at once"))?;
    let (sender, result) = oneshot::channel();
    // The search reads all files, so it gets a thread that calls do not wait for.
    let thread = std::thread::Builder::new().name("erasure".to_owned()).spawn(move || {
        let _permit = permit;
        sbc_cluster::lower_priority();
        // The requester may have stopped waiting.
        drop(sender.send(search(&context, &number)));
    });
    thread.map_err(|error| Status::internal(format!("cannot start its search: {error}")))?;
    result.await.map_err(|_| Status::internal("has failed in its search"))
}

/// The CDR files also have the calls that the history has omitted, removed, or not read yet.
fn search(context: &Context, number: &PersonalNumber) -> pb::FindErasedCallsReply {
    let mut calls = PersonalCalls::default();
    let mut problems = Vec::new();
    if let Some(archive) = &context.archive
        && let Err(error) = archive.each_record(|line| Ok(calls.check_record(number, line)?))
    {
        problems.push(format!("cannot search its CDR files: {error}"));
    }
    if let Some(history) = &context.history {
        match history.reader().calls_of(number, &mut calls, Instant::now() + STEP_TIME) {
            Ok(unsearched) => problems.extend(unsearched),
            Err(error) => problems.push(format!("cannot search its history: {error}")),
        }
    }
    let (calls, spellings) = calls.finish();
    let objects = context.recordings.keeper.store().and_then(|store| store.objects());
    pb::FindErasedCallsReply { calls, spellings, problems, objects: objects.unwrap_or_default() }
}

pub(super) async fn erase_recordings(
    context: Arc<Context>,
    request: pb::EraseLocalRequest,
) -> Result<pb::NodeErasure, Status> {
    let mut report = erase_captures(&context, &request).await?;
    let Some(store) = context.recordings.keeper.store() else { return Ok(report) };
    let files = request.calls.iter().flat_map(|call| &call.files);
    let named = files.filter_map(|file| file.parse().ok()).collect();
    let calls = request.calls.into_iter().map(|call| call.id).collect();
    let erased = store.erase(calls, named, request.dry_run).await;
    let problem = erased.error.map(|error| format!("cannot delete its recordings: {error}"));
    report.files += erased.files;
    report.objects = erased.objects;
    report.problems.extend(problem);
    Ok(report)
}

/// Deletes the media captures of the calls and of the number, and withdraws the standing orders for it.
async fn erase_captures(
    context: &Context,
    request: &pb::EraseLocalRequest,
) -> Result<pb::NodeErasure, Status> {
    let mut report = pb::NodeErasure::default();
    let Some(captures) = context.captures.clone() else { return Ok(report) };
    let (number, dry_run) = (parse(&request.number)?, request.dry_run);
    if !dry_run && let Err(error) = captures.orders.erase(&number).await {
        report.problems.push(format!("cannot withdraw an order for captures: {error}"));
    }
    let calls = request.calls.iter().map(|call| call.id.clone()).collect();
    let erased =
        tokio::task::spawn_blocking(move || captures.erase(&number, &calls, dry_run)).await;
    match erased.map_err(std::io::Error::other).flatten() {
        Ok(files) => report.files = files,
        Err(error) => report.problems.push(format!("cannot delete its captures: {error}")),
    }
    Ok(report)
}

pub(super) async fn erase_history(
    context: Arc<Context>,
    request: pb::EraseLocalRequest,
) -> Result<pb::NodeErasure, Status> {
    let number = parse(&request.number)?;
    let mut report = pb::NodeErasure::default();
    if let Some(history) = &context.history {
        let calls = request.calls.into_iter().map(|call| call.id).collect();
        match history.erase(Erasure::new(number.clone(), calls, request.dry_run)).await {
            Ok(erased) => report = erased,
            Err(why) => report.problems.push(format!("cannot erase its history: {why}")),
        }
    }
    let (messages, is_complete) = erase_messages(&context, number.clone(), request.dry_run).await;
    report.messages = messages;
    if !is_complete {
        report.problems.push("has a shard that did not answer in time".to_owned());
    }
    if let Some(texts) = &context.texts {
        match texts.erase(number.clone(), request.dry_run).await {
            Ok(count) => report.messages += count,
            Err(why) => report.problems.push(format!("cannot delete waiting SMS: {why}")),
        }
    }
    if !request.dry_run
        && let Err(why) = erase_message_items(&context, &number).await
    {
        report.problems.push(format!("cannot delete stored messages in the cluster: {why}"));
    }
    Ok(report)
}

/// The parts of a stored message that may have a number.
struct MessageText<'a> {
    aor: &'a str,
    from: &'a str,
    called: &'a str,
    headers: &'a str,
    body: &'a [u8],
}

impl MessageText<'_> {
    fn has(&self, number: &PersonalNumber) -> bool {
        number.is(self.aor)
            || number.is(self.called)
            || number.is_in_uris(self.from)
            || number.is_in_uris(self.headers)
            || number.is_in_text(&String::from_utf8_lossy(self.body))
    }
}

/// Returns the number of messages in the shards, and whether all shards have answered.
async fn erase_messages(context: &Context, number: PersonalNumber, dry_run: bool) -> (u64, bool) {
    let has_number = move |aor: &str, StoredMessage { envelope, body, .. }: &StoredMessage| {
        let (from, called, headers) = (&*envelope.from, &*envelope.called, &*envelope.headers);
        MessageText { aor, from, called, headers, body }.has(&number)
    };
    let counts = context.shards.ask(move |core, now, anchor| {
        if dry_run {
            core.count_messages(&has_number)
        } else {
            core.erase_messages(now, anchor, &has_number)
        }
    });
    let counts = counts.await;
    (counts.iter().map(|(_, count)| *count as u64).sum(), counts.len() == context.shards.len())
}

/// The shards do not wait for their writes, and these fail without a majority. So this deletes the
/// messages that the table still has, and waits for the result.
async fn erase_message_items(context: &Context, number: &PersonalNumber) -> Result<(), String> {
    let Some(cluster) = &context.cluster else { return Ok(()) };
    for (name, value) in cluster.items.list(MESSAGES.name("m/").as_bytes()) {
        let Ok(wire::UserRow { aor, message: Some(message), .. }) = wire::UserRow::decode(&*value)
        else {
            continue;
        };
        let wire::KeptMessage { from, called, headers, body, .. } = &message;
        if (MessageText { aor: &aor, from, called, headers, body }).has(number) {
            let deleted = cluster.items.write(Command::delete_item(&name.0)).await;
            deleted.map_err(|error| error.to_string())?;
        }
    }
    Ok(())
}
