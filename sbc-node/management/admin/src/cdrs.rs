//! `Cdrs`: the export of the cluster's CDRs, and this node's files for the other nodes.

use std::sync::Arc;

use sbc_cdrs as cdrs;
use sbc_cdrs::Archive;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cdrs_server::Cdrs;
use sbc_runtime::Context;
use sbc_runtime::missing::MissingSection;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::service::{Replies, service};
use crate::tenant::{Tenant, Usage, without_details};

service! {
    Cdrs {
        type ExportStream = Replies<pb::ExportCdrsReply>;
        fn export(pb::ExportCdrsRequest) -> Replies<pb::ExportCdrsReply> =
            administer(done, Full) => confined(own_export);
        fn list_files(pb::ListCdrFilesRequest) -> pb::ListCdrFilesReply =
            node(done, Full) => Denied;
        fn read_file(pb::ReadCdrFileRequest) -> pb::ReadCdrFileReply = node(done, Full) => Denied;
    }
}

/// The error is a phrase that follows the node's name.
fn archive(context: &Context) -> Result<&Arc<Archive>, Status> {
    let missing =
        || MissingSection::CdrFile.refusal("keeps no CDRs: set file in [cdr] to a regular file");
    context.archive.as_ref().ok_or_else(missing)
}

async fn export(
    context: Arc<Context>,
    request: pb::ExportCdrsRequest,
) -> Result<Replies<pb::ExportCdrsReply>, Status> {
    let named = |why: Status| Status::new(why.code(), format!("this node {}", why.message()));
    let replies = cdrs::export(archive(&context).map_err(named)?, request)?;
    Ok(Box::pin(ReceiverStream::new(replies)))
}

async fn own_export(
    tenant: Tenant,
    request: pb::ExportCdrsRequest,
) -> Result<Replies<pb::ExportCdrsReply>, Status> {
    let slot = tenant.slot(Usage::CdrExport)?;
    let replies = export(tenant.context(), request).await?.filter_map(move |reply| {
        let _held = &slot;
        let Ok(reply) = reply else {
            return Some(Err(Status::unavailable("the export has failed")));
        };
        let records: Vec<_> = reply.records.iter().filter_map(|line| tenant.record(line)).collect();
        let gaps = without_details(&reply.gaps);
        // Empty replies would count the calls of others.
        (!records.is_empty() || !gaps.is_empty())
            .then_some(Ok(pb::ExportCdrsReply { records, gaps }))
    });
    Ok(Box::pin(replies))
}

async fn list_files(
    context: Arc<Context>,
    request: pb::ListCdrFilesRequest,
) -> Result<pb::ListCdrFilesReply, Status> {
    archive(&context)?.list_for_peer(request).await
}

async fn read_file(
    context: Arc<Context>,
    request: pb::ReadCdrFileRequest,
) -> Result<pb::ReadCdrFileReply, Status> {
    archive(&context)?.read(request).await
}
