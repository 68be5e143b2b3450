//! Streams a recording from the node or the bucket that has it.
//!
//! A request names a call and one of its parts. The name of the file comes from the CDR, and passes
//! [`RecordingName`] on the node that reads it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::export_client::ExportClient;
use sbc_proto::record::v1::cdr_answer::Found;
use sbc_record::CallRecord;
use sbc_recordings::{NotARecording, PIECE_BYTES_MAX, RecordingName};
use sbc_runtime::Context;
use sbc_store::members::{self, Member};
use tokio::time::timeout;
use tonic::Status;

use super::file_stem;
use crate::service::Replies;
use crate::tenant::Tenant;

/// The time that a node has for one piece: a little more than it gives its bucket.
const READ_TIME: Duration = Duration::from_secs(35);

/// One file, and the nodes that may have it. The node that had the last piece comes first.
struct Source {
    context: Arc<Context>,
    file: String,
    /// `None` is this node.
    nodes: Vec<Option<Member>>,
}

impl Source {
    /// Any node may have the file, because nodes may share a directory or a bucket.
    fn new(context: Arc<Context>, file: String, recorded_by: Option<&str>) -> Source {
        let others = context.cluster.as_ref().map(|cluster| members::others(&cluster.handle));
        let mut nodes = vec![None];
        nodes.extend(others.into_iter().flatten().map(Some));
        nodes.sort_by_key(|node| {
            node.as_ref().is_some_and(|member| Some(member.name.as_str()) != recorded_by)
        });
        Source { context, file, nodes }
    }

    async fn read(&mut self, offset: u64, bytes: u64) -> Result<pb::ReadRecordingReply, Status> {
        let length = u32::try_from(bytes).unwrap_or(u32::MAX).min(PIECE_BYTES_MAX);
        let request = pb::ReadRecordingRequest { file: self.file.clone(), offset, length };
        let mut reasons = Vec::new();
        for index in 0..self.nodes.len() {
            let (name, result) = match &self.nodes[index] {
                Some(member) => (member.name.clone(), ask(member, request.clone()).await),
                None => {
                    let read = read_recording(Arc::clone(&self.context), request.clone()).await;
                    (self.context.node().to_string(), read.map_err(|e| e.message().to_owned()))
                }
            };
            match result {
                Ok(piece) if !piece.data.is_empty() => {
                    self.nodes.swap(0, index);
                    return Ok(piece);
                }
                Ok(_) => reasons.push(format!("{name} has a shorter file")),
                Err(reason) => reasons.push(format!("{name} {reason}")),
            }
        }
        Err(Status::not_found(format!("no node has {}: {}", self.file, reasons.join("; "))))
    }
}

async fn ask(
    member: &Member,
    request: pb::ReadRecordingRequest,
) -> Result<pb::ReadRecordingReply, String> {
    let mut client = ExportClient::new(member.channel.clone()?);
    match timeout(READ_TIME, client.read_recording(request)).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(members::why_unanswered(&status)),
        Err(_) => Err("did not answer in time".to_owned()),
    }
}

pub(super) async fn recording(
    context: Arc<Context>,
    request: pb::ExportRecordingRequest,
) -> Result<Replies<pb::ExportChunk>, Status> {
    let record = find_record(&context, &request.id).await?;
    stream_part(context, &record, &request).await
}

/// The recording of a call between two tenants is for neither.
pub(super) async fn own_recording(
    tenant: Tenant,
    request: pb::ExportRecordingRequest,
) -> Result<Replies<pb::ExportChunk>, Status> {
    let context = tenant.context();
    let is_own =
        |record: &CallRecord| tenant.share_of_record(record).is_some_and(|it| !it.is_shared);
    let record = find_record(&context, &request.id).await.ok().filter(is_own);
    let record = record.ok_or_else(|| Status::not_found("there is no such recording"))?;
    // The reasons name the operator's directories and buckets.
    let unread = |status: Status| Status::new(status.code(), "the recording cannot be read");
    let chunks = stream_part(context, &record, &request).await.map_err(unread)?;
    Ok(Box::pin(chunks.map(move |chunk| chunk.map_err(unread))))
}

async fn stream_part(
    context: Arc<Context>,
    record: &CallRecord,
    request: &pb::ExportRecordingRequest,
) -> Result<Replies<pb::ExportChunk>, Status> {
    let index = (request.part as usize).checked_sub(1);
    let part = index.and_then(|index| record.recordings.get(index));
    let Some((part, file)) = part.and_then(|part| Some((part, part.file.clone()?))) else {
        return Err(Status::not_found(format!("the call has no file as part {}", request.part)));
    };
    let mut source = Source::new(context, file, part.node.as_deref());
    let range = range(request, source.read(0, 1).await?.file_bytes);
    let name = format!("{}-{}.wav", file_stem(&record.call), request.part);
    let head = pb::ExportChunk { name, range: Some(range), ..Default::default() };
    let end = range.end;
    let pieces = stream::try_unfold((source, range.start), move |(mut source, at)| async move {
        if at >= end {
            return Ok::<_, Status>(None);
        }
        let data = source.read(at, end - at).await?.data;
        let next = at + data.len() as u64;
        Ok(Some((pb::ExportChunk { data, ..Default::default() }, (source, next))))
    });
    Ok(Box::pin(stream::iter([Ok(head)]).chain(pieces)))
}

async fn find_record(context: &Context, id: &str) -> Result<CallRecord, Status> {
    if id.is_empty() {
        return Err(Status::invalid_argument("an id is needed"));
    }
    let search = context.cdr_finder.find(id).await;
    match search.found {
        Some((_, Found::Record(line))) => {
            CallRecord::parse(&line).ok_or_else(|| Status::internal("the CDR cannot be read"))
        }
        Some((_, Found::Up(_))) => Err(Status::failed_precondition("the call is not over yet")),
        Some((_, Found::Problem(_))) | None => {
            let nodes = search.unsearched.iter();
            let nodes = nodes.map(|(node, why)| format!("; {node} was not searched: {why}"));
            Err(Status::not_found(format!("there is no such call{}", nodes.collect::<String>())))
        }
    }
}

/// The part of a file that a request asks for.
fn range(request: &pb::ExportRecordingRequest, file_bytes: u64) -> pb::FileRange {
    let start = match u64::try_from(request.offset) {
        Ok(offset) => offset.min(file_bytes),
        Err(_) => file_bytes.saturating_sub(request.offset.unsigned_abs()),
    };
    let end = match request.length {
        0 => file_bytes,
        length => start.saturating_add(length).min(file_bytes),
    };
    pb::FileRange { start, end, file_bytes }
}

/// The error is a phrase that follows the node's name.
pub(super) async fn read_recording(
    context: Arc<Context>,
    request: pb::ReadRecordingRequest,
) -> Result<pb::ReadRecordingReply, Status> {
    let name: RecordingName = request.file.parse().map_err(|error: NotARecording| {
        Status::invalid_argument(format!("refuses the request: {error}"))
    })?;
    let Some(store) = context.recordings.keeper.store() else {
        return Err(Status::not_found("keeps no recordings"));
    };
    match store.read(&name, request.offset, request.length).await {
        Ok(Some(piece)) => {
            Ok(pb::ReadRecordingReply { data: piece.data, file_bytes: piece.file_bytes })
        }
        Ok(None) => Err(Status::not_found("has no finished file of this name")),
        Err(error) => Err(Status::internal(format!("cannot read it: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_counts_from_either_end_and_stays_inside_the_file() {
        for (offset, length, expected) in [
            (0, 0, 0..100),
            (10, 5, 10..15),
            (90, u64::MAX, 90..100),
            (-10, 0, 90..100),
            (i64::MIN, 0, 0..100),
            (200, 1, 100..100),
        ] {
            let request = pb::ExportRecordingRequest { offset, length, ..Default::default() };
            let range = range(&request, 100);
            assert_eq!(range.start..range.end, expected);
        }
    }
}
