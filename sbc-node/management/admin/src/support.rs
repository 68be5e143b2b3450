//! `Support`: the archive for a bug report. The crate `sbc-support` collects and scrubs its content.

use std::io;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_server::CallsServer;
use sbc_proto::admin::v1::certificates_server::CertificatesServer;
use sbc_proto::admin::v1::cluster_server::ClusterServer;
use sbc_proto::admin::v1::config_server::ConfigServer;
use sbc_proto::admin::v1::history_server::HistoryServer;
use sbc_proto::admin::v1::node_server::NodeServer;
use sbc_proto::admin::v1::support_server::Support;
use sbc_proto::admin::v1::trunks_server::TrunksServer;
use sbc_proto::admin::v1::users_server::UsersServer;
use sbc_runtime::Context;
use sbc_store::members;
use sbc_support::collect::{self, Source};
use sbc_support::evidence::Evidence;
use sbc_support::saved::SavedFiles;
use sbc_support::{Privacy, Secrets, machine};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::{Channel, Endpoint, Server};

use crate::access::Entrance;
use crate::blocking::off_thread;
use crate::service::{Api, service};

/// The buffer of each direction of the channel to this node.
const PIPE_BYTES: usize = 64 * 1024;
/// Limits the archives that are built at once. Further ones are refused.
static ARCHIVES: Semaphore = Semaphore::const_new(2);
/// Limits the threads that read this machine, whose disk may hang.
static READERS: Semaphore = Semaphore::const_new(8);

service! {
    Support {
        fn archive(pb::SupportArchiveRequest) -> pb::SupportArchive = administer(done, Full) => Denied;
        fn evidence(pb::NodeEvidenceRequest) -> pb::NodeEvidence = node(done, Full) => Denied;
    }
}

async fn archive(
    context: Arc<Context>,
    request: pb::SupportArchiveRequest,
) -> Result<pb::SupportArchive, Status> {
    let permit = ARCHIVES.try_acquire();
    let permit =
        permit.map_err(|_| Status::resource_exhausted("other archives are being built"))?;
    let node = context.node().to_string();
    let mut sources =
        vec![Source { name: node.clone(), channel: Ok(own_channel(&context)), is_local: true }];
    if let Some(cluster) = &context.cluster {
        let others = members::others_and_witnesses(&cluster.handle).into_iter();
        sources.extend(others.map(|it| Source {
            name: it.name,
            channel: it.channel,
            is_local: false,
        }));
    }
    let mut all = Evidence::default();
    collect::cluster(&mut all, &sources, &request.id).await;
    off_thread(move || {
        // The thread goes on if the client gives up, for example because the disk hangs.
        let _permit = permit;
        let secrets = secrets(&context);
        all.add_node_evidence(&node, own_evidence(&context, &secrets));
        let shared_key =
            context.cluster.as_ref().and_then(|it| it.handle.secret("support pseudonyms"));
        let privacy = match shared_key {
            _ if request.personal => Privacy::Personal,
            Some(key) => Privacy::Pseudonyms(key),
            None => saved_files(&context).pseudonyms(&mut all),
        };
        sbc_support::build(&all, secrets, privacy)
            .map_err(|error| Status::internal(error.to_string()))
    })
    .await
}

/// A channel inside the process, by which this node answers the same methods as the other members. Its
/// server ends with the channel.
fn own_channel(context: &Arc<Context>) -> Channel {
    let api = Api { context: Arc::clone(context), entrance: Entrance::OwnConsole };
    let routes = Routes::new(NodeServer::new(api.clone()))
        .add_service(CallsServer::new(api.clone()))
        .add_service(CertificatesServer::new(api.clone()))
        .add_service(ClusterServer::new(api.clone()))
        .add_service(ConfigServer::new(api.clone()))
        .add_service(HistoryServer::new(api.clone()))
        .add_service(TrunksServer::new(api.clone()))
        .add_service(UsersServer::new(api));
    let (sender, incoming) = mpsc::channel(1);
    tokio::spawn(
        Server::builder().add_routes(routes).serve_with_incoming(ReceiverStream::new(incoming)),
    );
    let connector = tower::service_fn(move |_| {
        let sender = sender.clone();
        async move {
            let (near, far) = tokio::io::duplex(PIPE_BYTES);
            sender.send(io::Result::Ok(far)).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
            io::Result::Ok(TokioIo::new(near))
        }
    });
    Endpoint::from_static("http://node").connect_with_connector_lazy(connector)
}

async fn evidence(
    context: Arc<Context>,
    _: pb::NodeEvidenceRequest,
) -> Result<pb::NodeEvidence, Status> {
    let permit = READERS.try_acquire();
    let permit =
        permit.map_err(|_| Status::resource_exhausted("other archives are being built"))?;
    off_thread(move || {
        let _permit = permit;
        Ok(own_evidence(&context, &secrets(&context)))
    })
    .await
}

fn saved_files(context: &Context) -> SavedFiles {
    SavedFiles::of_socket(&context.running.load().config.admin.socket)
}

/// Blocks.
fn secrets(context: &Context) -> Secrets {
    let running = context.running.load_full();
    sbc_support::learn_secrets(&running.path, &running.config.shared_part())
}

/// Blocks.
fn own_evidence(context: &Context, secrets: &Secrets) -> pb::NodeEvidence {
    let mut own = machine::describe();
    own.facts.push(machine::data_directories(&context.running.load_full().config));
    own.logs
        .push(pb::EvidenceFile { name: "log.txt".to_owned(), text: context.log.recent().text() });
    saved_files(context).add_logs(&mut own);
    for log in &mut own.logs {
        log.text = secrets.conceal_in_log(&log.text);
    }
    own
}
