//! `Export`: a call, a search, a report or a recording as a file. The crate `sbc-export` has the formats.

mod recording;

use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use sbc_export::queues::Table;
use sbc_export::search::SearchSheet;
use sbc_export::{pcap, text};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::export_server::Export;
use sbc_record::story;
use sbc_runtime::Context;
use tokio::sync::Semaphore;
use tonic::Status;

use self::recording::{own_recording, read_recording, recording};
use crate::history;
use crate::queues::report_for;
use crate::service::{Replies, service};
use crate::tenant::{Login, Tenant, Usage};

/// Limits the searches that are exported at once. Further ones are refused.
static SEARCHES: Semaphore = Semaphore::const_new(8);

service! {
    Export {
        type SearchStream = Replies<pb::ExportChunk>;
        type RecordingStream = Replies<pb::ExportChunk>;
        fn call(pb::ExportCallRequest) -> pb::ExportChunk = audited_view() => confined(own_call);
        fn search(pb::SearchCallsRequest) -> Replies<pb::ExportChunk> =
            audited_view() => confined(own_search);
        fn queues(pb::ExportQueuesRequest) -> pb::ExportChunk =
            audited_view() => confined(own_queues);
        fn recording(pb::ExportRecordingRequest) -> Replies<pb::ExportChunk> =
            recordings() => confined(own_recording);
        fn read_recording(pb::ReadRecordingRequest) -> pb::ReadRecordingReply =
            node(done, Full) => Denied;
    }
}

enum CallFormat {
    Pcap,
    Text,
}

pub(crate) async fn call(
    context: Arc<Context>,
    request: pb::ExportCallRequest,
) -> Result<pb::ExportChunk, Status> {
    call_for(Login::new(context, None), request).await
}

async fn own_call(
    tenant: Tenant,
    request: pb::ExportCallRequest,
) -> Result<pb::ExportChunk, Status> {
    call_for(tenant.login(), request).await
}

async fn call_for(login: Login, request: pb::ExportCallRequest) -> Result<pb::ExportChunk, Status> {
    let format = match request.format.as_str() {
        "pcap" => CallFormat::Pcap,
        "text" => CallFormat::Text,
        _ => return Err(Status::invalid_argument("the format is \"pcap\" or \"text\"")),
    };
    let query = pb::PastCallRequest { id: request.id, local: false };
    let has_finding = !login.is_bound();
    let past = match (&format, login.clone().operator()) {
        // A packet needs an address. A tenant gets no message of an internal peer.
        (CallFormat::Pcap, Ok(context)) => history::stored_call(&context, query).await?,
        (CallFormat::Pcap | CallFormat::Text, _) => history::gate::call(login, query).await?,
    };
    let record = sbc_export::peers::shown_call(&past.record, &past.internal_peers);
    let gaps = gaps(past.coverage.unwrap_or_default());
    let absent =
        |what: &str| Status::not_found([&[what.to_owned()][..], &gaps].concat().join("; "));
    // A call in progress has messages, but no CDR yet.
    let id = record.as_ref().map(|record| &record.call).or(past.ladder.first().map(|e| &e.call));
    let id = id.ok_or_else(|| absent("the history has no such call"))?;
    let (extension, data) = match format {
        CallFormat::Pcap => {
            let not_kept = "the messages of this call were not kept: see ladders in [history]";
            ("pcap", pcap::capture(&past.ladder).ok_or_else(|| absent(not_kept))?)
        }
        CallFormat::Text => {
            let story = match &record {
                Some(record) => {
                    story::describe(record, story::finding(record).filter(|_| has_finding).as_ref())
                }
                None => format!("Call {id} has no CDR yet."),
            };
            ("txt", text::transcript(&story, &gaps, &past.ladder).into_bytes())
        }
    };
    // A capture has no place for the gaps, and a browser shows only the name.
    let mark = if gaps.is_empty() { "" } else { "-incomplete" };
    let name = format!("{}{mark}.{extension}", file_stem(id));
    Ok(pb::ExportChunk { data: data.into(), name, gaps, range: None })
}

/// The reasons why a ladder may lack messages.
pub(crate) fn gaps(coverage: pb::Coverage) -> Vec<String> {
    let missing = coverage.missing.iter();
    let missing =
        missing.map(|node| format!("node {} was not searched: {}", node.node, node.reason));
    let late = (coverage.covered_from_ms > 0).then(|| "the search ran out of time".to_owned());
    missing.chain(coverage.problems).chain(late).collect()
}

/// The name of a call's files, which is safe in a header and in any file system.
pub(crate) fn file_stem(call: &str) -> String {
    format!("call-{}", call.replace(|c: char| !c.is_ascii_alphanumeric(), "-"))
}

pub(crate) async fn search(
    context: Arc<Context>,
    request: pb::SearchCallsRequest,
) -> Result<Replies<pb::ExportChunk>, Status> {
    search_for(Login::new(context, None), request).await
}

async fn own_search(
    tenant: Tenant,
    request: pb::SearchCallsRequest,
) -> Result<Replies<pb::ExportChunk>, Status> {
    search_for(tenant.login(), request).await
}

async fn search_for(
    login: Login,
    request: pb::SearchCallsRequest,
) -> Result<Replies<pb::ExportChunk>, Status> {
    let slot = login.tenant()?.map(|tenant| tenant.slot(Usage::SearchExport)).transpose()?;
    let turn = slot.is_none().then(|| SEARCHES.try_acquire()).transpose();
    let turn = turn.map_err(|_| Status::resource_exhausted("too many exports run at once"))?;
    let permit = (slot, turn);
    let mut sheet = SearchSheet::new(request);
    // A mistake in the filters is an error of the request, and not a row of the file.
    let page = history::gate::search(login.clone(), sheet.request().unwrap_or_default()).await?;
    let first = sheet.add(page);
    let rest = stream::unfold((login, sheet, permit), |(login, mut sheet, permit)| async move {
        let chunk = match history::gate::search(login.clone(), sheet.request()?).await {
            Ok(page) => sheet.add(page),
            Err(status) => sheet.fail(status.message()),
        };
        Some((chunk, (login, sheet, permit)))
    });
    Ok(Box::pin(stream::iter([first]).chain(rest).map(Ok)))
}

async fn queues(
    context: Arc<Context>,
    request: pb::ExportQueuesRequest,
) -> Result<pb::ExportChunk, Status> {
    queues_for(Login::new(context, None), request).await
}

async fn own_queues(
    tenant: Tenant,
    request: pb::ExportQueuesRequest,
) -> Result<pb::ExportChunk, Status> {
    queues_for(tenant.login(), request).await
}

async fn queues_for(
    login: Login,
    pb::ExportQueuesRequest { report, table }: pb::ExportQueuesRequest,
) -> Result<pb::ExportChunk, Status> {
    let wrong = || Status::invalid_argument("the table is queues, agents or abandoned");
    let table = Table::named(&table).ok_or_else(wrong)?;
    let request = pb::QueueReportRequest { limit: u32::MAX, ..report.unwrap_or_default() };
    Ok(table.sheet(report_for(login, request).await?))
}
