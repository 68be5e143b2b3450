//! A node for tests, which serves its CDR files on loopback.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::stream::Empty;
use sbc_cluster::NodeId;
use sbc_edge::cluster::members::Member;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cdrs_server::{Cdrs, CdrsServer};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status};

use crate::archive::Archive;

struct Service(Arc<Archive>);

#[tonic::async_trait]
impl Cdrs for Service {
    type ExportStream = Empty<Result<pb::ExportCdrsReply, Status>>;

    async fn export(
        &self,
        _: Request<pb::ExportCdrsRequest>,
    ) -> Result<Response<Self::ExportStream>, Status> {
        Err(Status::unimplemented("not between nodes"))
    }

    async fn list_files(
        &self,
        request: Request<pb::ListCdrFilesRequest>,
    ) -> Result<Response<pb::ListCdrFilesReply>, Status> {
        self.0.list_for_peer(request.into_inner()).await.map(Response::new)
    }

    async fn read_file(
        &self,
        request: Request<pb::ReadCdrFileRequest>,
    ) -> Result<Response<pb::ReadCdrFileReply>, Status> {
        self.0.read(request.into_inner()).await.map(Response::new)
    }
}

pub(crate) struct Node {
    pub(crate) archive: Arc<Archive>,
    pub(crate) member: Member,
    pub(crate) current: PathBuf,
}

impl Node {
    pub(crate) fn start(dir: &Path, name: &str) -> Node {
        fs::create_dir(dir.join(name)).unwrap();
        let current = dir.join(name).join("cdr.jsonl");
        let archive = Arc::new(Archive::new(name, (&current, 9), Arc::default(), None));
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let url = format!("http://{}", incoming.local_addr().unwrap());
        let service = CdrsServer::new(Service(Arc::clone(&archive)));
        tokio::spawn(Server::builder().add_service(service).serve_with_incoming(incoming));
        let channel = Ok(Endpoint::from_shared(url).unwrap().connect_lazy());
        let member = Member { id: NodeId(1), name: name.to_owned(), channel };
        Node { archive, member, current }
    }
}
