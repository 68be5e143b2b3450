//! Downloads: a call, a search, a report, a recording, a capture, a backup. The node makes each file, checks the person's
//! right and writes the audit entry.

use std::time::Duration;

use axum::Form;
use axum::body::Body;
use axum::extract::{Path, Query};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt as _, stream};
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::backup_client::BackupClient;
use sbc_proto::admin::v1::captures_client::CapturesClient;
use sbc_proto::admin::v1::export_client::ExportClient;
use serde::Deserialize;
use tonic::{Status, Streaming};

use super::queue_report;
use super::refusal::{explanation, http_status};
use super::search::Filters;
use crate::ask::{NodeQuery, rpc};
use crate::context::{RequestContext, SharedContext};
use crate::show::inline::prose;
use crate::show::table::Note;
use crate::show::tone::Tone;
use crate::show::{address, words};

/// The timeout for the beginning of a file, which may come from a bucket.
const BEGIN_WITHIN: Duration = Duration::from_secs(60);

pub(crate) async fn call(
    context: SharedContext,
    Path((id, format)): Path<(String, String)>,
) -> Response {
    let media_type = match format.as_str() {
        "pcap" => "application/vnd.tcpdump.pcap",
        _ => "text/plain; charset=utf-8",
    };
    let request = pb::ExportCallRequest { id, format };
    match context.ask.patiently(rpc!(ExportClient.call(request)), BEGIN_WITHIN).await {
        Ok(file) => attachment(&file.name, media_type, file.data.into()),
        Err(status) => refusal(&context, &status),
    }
}

pub(crate) async fn capture(
    context: SharedContext,
    Path((id, content)): Path<(String, String)>,
) -> Response {
    let request = pb::ExportCaptureRequest { id, audio: content == "audio" };
    match begin(&context, rpc!(CapturesClient.export(request))).await {
        Ok((head, body)) => attachment(&head.name, "application/x-pcapng", body),
        Err(status) => refusal(&context, &status),
    }
}

pub(crate) async fn search(context: SharedContext, Query(filters): Query<Filters>) -> Response {
    let request = match filters.whole_request(&context.ask).await {
        Ok(request) => request,
        Err(why) => return refusal(&context, &Status::invalid_argument(why)),
    };
    match begin(&context, rpc!(ExportClient.search(request))).await {
        Ok((head, body)) => attachment(&head.name, "text/csv; charset=utf-8", body),
        Err(status) => refusal(&context, &status),
    }
}

pub(crate) async fn queues(
    context: SharedContext,
    Path(table): Path<String>,
    Query(filter): Query<queue_report::Filter>,
) -> Response {
    let request = pb::ExportQueuesRequest { report: Some(filter.request()), table };
    match context.ask.patiently(rpc!(ExportClient.queues(request)), BEGIN_WITHIN).await {
        Ok(file) => attachment(&file.name, "text/csv; charset=utf-8", file.data.into()),
        Err(status) => refusal(&context, &status),
    }
}

pub(crate) async fn recording(
    context: SharedContext,
    Path((id, part)): Path<(String, u32)>,
    headers: HeaderMap,
) -> Response {
    let wanted = headers.get(header::RANGE).and_then(|range| byte_range(range.to_str().ok()?));
    let (offset, length) = wanted.unwrap_or_default();
    let request = pb::ExportRecordingRequest { id, part, offset, length };
    let (head, body) = match begin(&context, rpc!(ExportClient.recording(request))).await {
        Ok(file) => file,
        Err(status) => return refusal(&context, &status),
    };
    let pb::FileRange { start, end, file_bytes } = head.range.unwrap_or_default();
    if start >= end {
        let range = [(header::CONTENT_RANGE, format!("bytes */{file_bytes}"))];
        return (StatusCode::RANGE_NOT_SATISFIABLE, range).into_response();
    }
    let size = [
        (header::ACCEPT_RANGES, "bytes".to_owned()),
        (header::CONTENT_LENGTH, (end - start).to_string()),
    ];
    let file = (size, attachment(&head.name, "audio/wav", body));
    if wanted.is_none() {
        return file.into_response();
    }
    let range = [(header::CONTENT_RANGE, format!("bytes {start}-{}/{file_bytes}", end - 1))];
    (StatusCode::PARTIAL_CONTENT, range, file).into_response()
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct BackupForm {
    /// Not empty if the person has seen the warnings.
    anyway: String,
}

/// Answers a form, not a link, so that no other site can start the download of the secrets.
pub(crate) async fn backup(context: SharedContext, Form(form): Form<BackupForm>) -> Response {
    let chunks = match backup_chunks(&context).await {
        Ok(chunks) => chunks,
        Err(status) => return refusal(&context, &status),
    };
    let summary = chunks.last().and_then(|chunk| chunk.summary.as_ref());
    let warnings = summary.map(|summary| summary.warnings.join("; ")).unwrap_or_default();
    if !warnings.is_empty() && form.anyway.is_empty() {
        let again = context.button("/export/backup", "Download anyway", &[("anyway", "yes")], "");
        let note = Note::new(Tone::Warn, prose(&words::sentence(&warnings))).advice(again);
        return context.problem(StatusCode::OK, "The backup has warnings", note);
    }
    let data = stream::iter(chunks.into_iter().map(|chunk| chunk.data).map(Ok::<_, Status>));
    let name = format!("sbc-{}.backup", address::minute(unix_ms()).replace(':', ""));
    attachment(&name, "application/octet-stream", Body::from_stream(data))
}

/// The whole backup, because only its last chunk has the warnings.
async fn backup_chunks(context: &RequestContext) -> Result<Vec<pb::BackupChunk>, Status> {
    let query = rpc!(BackupClient.create(pb::CreateBackupRequest {}));
    let mut replies = context.ask.patiently(query, BEGIN_WITHIN).await?;
    let mut chunks = Vec::new();
    while let Some(chunk) = replies.message().await? {
        chunks.push(chunk);
    }
    Ok(chunks)
}

/// The offset and the length that a `Range` header asks for, as the node takes them. RFC 9110 §14.2
/// lets a server ignore any other form, such as several ranges.
fn byte_range(range: &str) -> Option<(i64, u64)> {
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    let number = |text: &str| i64::try_from(text.parse::<u64>().ok()?).ok();
    match (first, last) {
        ("", "0") => None,
        ("", count) => Some((-number(count)?, 0)),
        (first, "") => Some((number(first)?, 0)),
        (first, last) => {
            let first = number(first)?;
            Some((first, u64::try_from(number(last)? - first).ok()? + 1))
        }
    }
}

/// The first chunk of a file, and all of its data. If a later chunk fails, the response breaks off,
/// so that the browser reports a failed download.
async fn begin(
    context: &RequestContext,
    query: impl NodeQuery<Streaming<pb::ExportChunk>>,
) -> Result<(pb::ExportChunk, Body), Status> {
    let mut chunks = context.ask.patiently(query, BEGIN_WITHIN).await?;
    let head = chunks.message().await?.unwrap_or_default();
    let all = stream::iter([Ok(head.clone())]).chain(chunks);
    Ok((head, Body::from_stream(all.map(|chunk| chunk.map(|chunk| chunk.data)))))
}

fn attachment(name: &str, media_type: &str, body: Body) -> Response {
    let headers = [
        (header::CONTENT_TYPE, media_type.to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
    ];
    (headers, body).into_response()
}

fn refusal(context: &RequestContext, status: &Status) -> Response {
    context.problem(http_status(status), "No download", explanation(status))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn rfc9110_14_1_2_a_range_has_both_ends_only_a_start_or_a_length_from_the_end() {
        assert_eq!(byte_range("bytes=2-2"), Some((2, 1)));
        assert_eq!(byte_range("bytes=500-"), Some((500, 0)));
        assert_eq!(byte_range("bytes=-500"), Some((-500, 0)));
        for ignored in ["", "bytes=-", "bytes=-0", "bytes=3-2", "bytes=0-1,5-6", "seconds=0-1"] {
            assert_eq!(byte_range(ignored), None, "{ignored}");
        }
    }

    proptest! {
        #[test]
        fn a_range_with_both_ends_has_its_length_or_is_ignored(first: u64, last: u64) {
            if let Some((offset, length)) = byte_range(&format!("bytes={first}-{last}")) {
                prop_assert_eq!((offset.unsigned_abs(), length), (first, last - first + 1));
            }
        }
    }
}
