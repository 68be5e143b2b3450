//! `Captures`: begins, orders, lists and exports the media captures of all nodes.
//!
//! Each node stores the parts that it has captured, so a list or an export asks every node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use futures_util::{StreamExt as _, stream};
use sbc_contract::call_id::CallId;
use sbc_contract::{CaptureContent, Control};
use sbc_export::pcapng::{self, CapturedPart};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::captures_client::CapturesClient;
use sbc_proto::admin::v1::captures_server::Captures;
use sbc_runtime::Context;
use sbc_runtime::captures::{self, OrderError, PART_BYTES_MAX};
use sbc_runtime::missing::MissingSection;
use sbc_store::members::{self, Member};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::service::{Replies, service};
use crate::{calls, export, history};

/// The time that another node has for a list or a command, and for the file of a part.
const ANSWER_TIME: Duration = Duration::from_secs(2);
const READ_TIME: Duration = Duration::from_secs(30);
/// An export is made in memory, so it leaves out further parts beyond this size.
const EXPORT_BYTES_MAX: u64 = 64_000_000;
const CHUNK_BYTES: usize = 1 << 20;

/// Limits the exports that are made at once. Further ones are refused.
static EXPORTS: Semaphore = Semaphore::const_new(2);

service! {
    Captures {
        type ExportStream = Replies<pb::ExportChunk>;
        fn start(pb::StartCaptureRequest) -> pb::CapturePart =
            operate(done, Full).hears_audio_if(|it: &pb::StartCaptureRequest| it.audio) => Denied;
        fn order(pb::OrderCapturesRequest) -> pb::CaptureOrder =
            operate(done, Full).hears_audio_if(|it: &pb::OrderCapturesRequest| it.audio) => Denied;
        fn stop(pb::StopCaptureRequest) -> pb::StopCaptureReply = operate(done, Full) => Denied;
        fn list(pb::ListCapturesRequest) -> pb::ListCapturesReply = view() => Denied;
        fn export(pb::ExportCaptureRequest) -> Replies<pb::ExportChunk> =
            audited_view().hears_audio_if(|it: &pb::ExportCaptureRequest| it.audio) => Denied;
        fn control_local(pb::ControlCaptureRequest) -> pb::ControlCaptureReply =
            node(done, Full) => Denied;
        fn list_local(pb::ListCapturesRequest) -> pb::ListCapturesReply =
            node(done, Full) => Denied;
        fn read_part(pb::ReadCapturePartRequest) -> pb::ExportChunk = node(done, Full) => Denied;
    }
}

fn own_captures(context: &Context) -> Result<Arc<captures::Captures>, Status> {
    let missing = || MissingSection::History.refusal("captures are stored with the history");
    context.captures.clone().ok_or_else(missing)
}

fn others(context: &Context) -> Vec<Member> {
    context.cluster.as_ref().map(|cluster| members::others(&cluster.handle)).unwrap_or_default()
}

/// The reply of another node. An error that does not come from its method has the code `Unknown`, and a
/// message that follows the node's name.
async fn ask<T, F: Future<Output = Result<Response<T>, Status>>>(
    member: &Member,
    within: Duration,
    send: impl FnOnce(CapturesClient<Channel>) -> F,
) -> Result<T, Status> {
    let client = CapturesClient::new(member.channel.clone().map_err(Status::unknown)?);
    match timeout(within, send(client.max_decoding_message_size(2 * PART_BYTES_MAX))).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status))
            if status.code() == Code::Unimplemented
                || std::error::Error::source(&status).is_some() =>
        {
            Err(Status::unknown(members::why_unanswered(&status)))
        }
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::unknown("did not answer in time")),
    }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let result = tokio::task::spawn_blocking(work).await.map_err(std::io::Error::other).flatten();
    result.map_err(|error| Status::internal(format!("cannot read its captures: {error}")))
}

async fn start(
    context: Arc<Context>,
    pb::StartCaptureRequest { id, audio }: pb::StartCaptureRequest,
) -> Result<pb::CapturePart, Status> {
    let reply = control(context, pb::ControlCaptureRequest { id, audio: Some(audio) }).await?;
    Ok(reply.part.unwrap_or_default())
}

async fn stop(
    context: Arc<Context>,
    pb::StopCaptureRequest { id }: pb::StopCaptureRequest,
) -> Result<pb::StopCaptureReply, Status> {
    if id.parse::<CallId>().is_ok() {
        control(context, pb::ControlCaptureRequest { id, audio: None }).await?;
    } else if !own_captures(&context)?.orders.withdraw(&id).await.map_err(refused)? {
        return Err(Status::not_found("there is no such call or standing order"));
    }
    Ok(pb::StopCaptureReply {})
}

/// Passes a command to the node that has the call.
async fn control(
    context: Arc<Context>,
    request: pb::ControlCaptureRequest,
) -> Result<pb::ControlCaptureReply, Status> {
    match control_local(Arc::clone(&context), request.clone()).await {
        Err(status) if status.code() == Code::NotFound => {}
        result => return result,
    }
    let others = others(&context);
    let asked =
        others.iter().map(|member| {
            let request = request.clone();
            ask(member, ANSWER_TIME, move |mut client| async move {
                client.control_local(request).await
            })
        });
    let mut absent = "there is no such call".to_owned();
    for (member, result) in others.iter().zip(join_all(asked).await) {
        match result {
            Err(status) if status.code() == Code::NotFound => {}
            Err(status) if status.code() == Code::Unknown => {
                absent.push_str(&format!("; {} {}", member.name, status.message()));
            }
            result => return result,
        }
    }
    Err(Status::not_found(absent))
}

async fn control_local(
    context: Arc<Context>,
    request: pb::ControlCaptureRequest,
) -> Result<pb::ControlCaptureReply, Status> {
    let call = calls::call_id(&request.id)?;
    let content = |audio| if audio { CaptureContent::Audio } else { CaptureContent::Headers };
    let control = Control::Capture(request.audio.map(content));
    calls::control_call(&context, call, control).await.map_err(calls::refused)?;
    if request.audio.is_none() {
        return Ok(pb::ControlCaptureReply::default());
    }
    let captures = own_captures(&context)?;
    let part = on_disk(move || captures.parts(Some(call))).await.unwrap_or_default().pop();
    let failed = || Status::internal("the capture cannot be written: see the node's log");
    Ok(pb::ControlCaptureReply { part: Some(part.filter(|it| it.running).ok_or_else(failed)?) })
}

async fn order(
    context: Arc<Context>,
    request: pb::OrderCapturesRequest,
) -> Result<pb::CaptureOrder, Status> {
    let is_unknown_trunk = request.scope == "trunk"
        && context.running.load().core.routing.trunk_by_name(&request.party).is_none();
    if is_unknown_trunk {
        return Err(Status::not_found(format!("there is no trunk {:?}", request.party)));
    }
    own_captures(&context)?.orders.place(request).await.map_err(refused)
}

fn refused(error: OrderError) -> Status {
    let text = error.to_string();
    match error {
        OrderError::Scope
        | OrderError::Party
        | OrderError::Number(_)
        | OrderError::Calls
        | OrderError::Lifetime => Status::invalid_argument(text),
        OrderError::Full(_) => Status::resource_exhausted(text),
        OrderError::Unconfirmed => Status::unavailable(text),
    }
}

async fn list(
    context: Arc<Context>,
    pb::ListCapturesRequest { id }: pb::ListCapturesRequest,
) -> Result<pb::ListCapturesReply, Status> {
    let captures = own_captures(&context)?;
    if id.is_empty() {
        let reply = list_of_cluster(&context, id).await;
        return Ok(pb::ListCapturesReply { orders: captures.orders.list(), ..reply });
    }
    // Only the history knows the call of a Call-ID.
    let is_id_of_call = id.parse::<CallId>().is_ok_and(|call| call.to_string() == id);
    let call = if is_id_of_call { Some(id) } else { past_call(&context, id).await?.0 };
    match call {
        Some(call) => Ok(list_of_cluster(&context, call).await),
        None => Ok(pb::ListCapturesReply::default()),
    }
}

/// The id of a call, and all that the history has of it.
async fn past_call(
    context: &Arc<Context>,
    id: String,
) -> Result<(Option<String>, pb::PastCallReply), Status> {
    let named = id.parse::<CallId>().ok().map(|call| call.to_string());
    let past = history::stored_call(context, pb::PastCallRequest { id, local: false }).await?;
    let stored = past.summary.as_ref().map(|summary| summary.id.clone());
    Ok((stored.or(named), past))
}

async fn list_of_cluster(context: &Arc<Context>, id: String) -> pb::ListCapturesReply {
    let request = pb::ListCapturesRequest { id };
    let others = others(context);
    let asked = others.iter().map(|member| {
        let request = request.clone();
        ask(member, ANSWER_TIME, move |mut client| async move {
            client.list_local(request).await.or_else(empty_if_unimplemented)
        })
    });
    let (own, theirs) =
        join(list_local(Arc::clone(context), request.clone()), join_all(asked)).await;
    let names = others.iter().map(|member| member.name.clone());
    let mut reply = pb::ListCapturesReply::default();
    for (node, result) in [(context.node().to_string(), own)].into_iter().chain(names.zip(theirs)) {
        match result {
            // The name says where the part can be read, also after a node was renamed.
            Ok(list) => reply.parts.extend(
                list.parts.into_iter().map(|part| pb::CapturePart { node: node.clone(), ..part }),
            ),
            Err(status) => {
                reply.unsearched.push(pb::UnsearchedNode { node, reason: status.message().into() });
            }
        }
    }
    reply.parts.sort_by_key(|part| part.began_ms);
    reply
}

/// A member of an earlier release has no captures, so it does not make a list or an export incomplete.
fn empty_if_unimplemented(status: Status) -> Result<Response<pb::ListCapturesReply>, Status> {
    if status.code() == Code::Unimplemented {
        Ok(Response::new(pb::ListCapturesReply::default()))
    } else {
        Err(status)
    }
}

async fn list_local(
    context: Arc<Context>,
    request: pb::ListCapturesRequest,
) -> Result<pb::ListCapturesReply, Status> {
    let Some(captures) = context.captures.clone() else { return Ok(Default::default()) };
    let call = if request.id.is_empty() { None } else { Some(calls::call_id(&request.id)?) };
    let parts = on_disk(move || captures.parts(call)).await?;
    Ok(pb::ListCapturesReply { parts, ..Default::default() })
}

async fn read_part(
    context: Arc<Context>,
    request: pb::ReadCapturePartRequest,
) -> Result<pb::ExportChunk, Status> {
    let (captures, call) = (own_captures(&context)?, calls::call_id(&request.call)?);
    let data = on_disk(move || captures.read(call, request.number)).await?;
    Ok(pb::ExportChunk { data: data.into(), ..Default::default() })
}

async fn fetch_part(context: &Arc<Context>, part: &pb::CapturePart) -> Result<Bytes, Status> {
    let request = pb::ReadCapturePartRequest { call: part.call.clone(), number: part.number };
    let chunk = match others(context).iter().find(|member| member.name == part.node) {
        Some(member) => {
            ask(member, READ_TIME, |mut client| async move { client.read_part(request).await })
                .await
        }
        None => read_part(Arc::clone(context), request).await,
    };
    Ok(chunk?.data)
}

async fn export(
    context: Arc<Context>,
    pb::ExportCaptureRequest { id, audio }: pb::ExportCaptureRequest,
) -> Result<Replies<pb::ExportChunk>, Status> {
    own_captures(&context)?;
    let permit = EXPORTS.try_acquire();
    let permit = permit.map_err(|_| Status::resource_exhausted("too many exports run at once"))?;
    let (call, past) = past_call(&context, id).await?;
    let call = call.ok_or_else(|| Status::not_found("the history has no such call"))?;
    let list = list_of_cluster(&context, call.clone()).await;
    let missing = |node: &str, reason: &str| format!("media may be missing: node {node} {reason}");
    let mut gaps: Vec<_> = list.unsearched.iter().map(|it| missing(&it.node, &it.reason)).collect();
    if list.parts.is_empty() {
        gaps.insert(0, "this call has no capture".to_owned());
        return Err(Status::not_found(gaps.join("; ")));
    }
    gaps.extend(export::gaps(past.coverage.unwrap_or_default()));
    if past.ladder.iter().all(|event| event.message.is_empty()) {
        gaps.push("the SIP messages of this call were not kept: see ladders in [history]".into());
    }
    let mut files = Vec::new();
    let mut bytes = 0;
    for part in &list.parts {
        bytes += part.bytes;
        if bytes > EXPORT_BYTES_MAX {
            gaps.push("later parts are left out, because the file would be too large".to_owned());
            break;
        }
        match fetch_part(&context, part).await {
            Ok(file) => files.push(file),
            Err(status) => gaps.push(missing(&part.node, status.message())),
        }
    }

    let noted = gaps.clone();
    let merge = move || {
        let mut parts: Vec<_> = files.into_iter().filter_map(CapturedPart::parse).collect();
        if !audio {
            parts.iter_mut().for_each(CapturedPart::remove_audio);
        }
        // The permit lasts as long as the work, even if the client has gone.
        (Bytes::from(pcapng::merge(&past.ladder, parts, &noted)), permit)
    };
    let merged = tokio::task::spawn_blocking(merge).await;
    let (file, permit) =
        merged.map_err(|_| Status::internal("the export failed with an internal error"))?;
    let mark = if gaps.is_empty() { "" } else { "-incomplete" };
    let name = format!("{}{mark}.pcapng", export::file_stem(&call));
    let head = pb::ExportChunk { name, gaps, ..Default::default() };
    let chunks = stream::unfold((file, permit), |(mut rest, permit)| async move {
        let data = rest.split_to(rest.len().min(CHUNK_BYTES));
        (!data.is_empty()).then(|| (pb::ExportChunk { data, ..Default::default() }, (rest, permit)))
    });
    Ok(Box::pin(stream::iter([head]).chain(chunks).map(Ok)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_of_an_earlier_release_has_no_parts_and_one_that_fails_is_reported() {
        let list = empty_if_unimplemented(Status::unimplemented("")).unwrap().into_inner();
        assert!(list.parts.is_empty() && list.unsearched.is_empty());
        let failed = empty_if_unimplemented(Status::internal("disk")).unwrap_err();
        assert_eq!(failed.code(), Code::Internal);
    }
}
