//! The cells of a fleet, and the channels to their nodes.
//!
//! The fleet's credentials are an operator's. Each request names the role of its person, which the node
//! that answers checks again. So a node is used only after it has refused a role that does not exist.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use sbc_fleet::Address;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cluster_client::ClusterClient;
use sbc_proto::admin::v1::node_client::NodeClient;
use sbc_proto::words::{MemberRole, MemberState};
use tokio::time::{Instant, timeout};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::ask::{ANSWER_WITHIN, words};
use crate::cluster::{ACCOUNT_KEY, Node, ROLE_KEY};
use crate::role::Role;

/// Pages within this time share one probe of a node.
const PROBE_EVERY: Duration = Duration::from_secs(1);
/// For this long after a page has found a node silent, the next ones do not wait for its probe.
const SILENCE_LASTS: Duration = Duration::from_secs(60);
const NO_ROLE: &str = "none";

pub(crate) struct Fleet {
    file: PathBuf,
    /// From the last file without mistakes.
    cells: Mutex<Vec<Arc<Cell>>>,
}

impl Fleet {
    pub(crate) fn new(file: PathBuf) -> Fleet {
        Fleet { file, cells: Mutex::default() }
    }

    /// The cells and fronts as the file has them now, and its mistake if it has one.
    pub(crate) async fn cells(&self) -> (Vec<Arc<Cell>>, Option<String>) {
        let file = self.file.clone();
        let read = tokio::task::spawn_blocking(move || sbc_fleet::read(&file)).await;
        let mut known = self.cells.lock();
        let listed = match read {
            Ok(Ok(listed)) => listed,
            // The other lines quote the file, which may be a wrong one with secrets.
            Ok(Err(error)) => {
                return (known.clone(), error.to_string().lines().next().map(str::to_owned));
            }
            Err(error) => return (known.clone(), Some(error.to_string())),
        };
        let kept = listed.into_iter().map(|listed| {
            let same = known.iter().find(|cell| cell.listed == listed).cloned();
            same.unwrap_or_else(|| Arc::new(Cell::new(listed)))
        });
        let cells: Vec<_> = kept.collect();
        known.clone_from(&cells);
        (cells, None)
    }
}

pub(crate) struct Cell {
    pub(crate) listed: sbc_fleet::Cell,
    nodes: Vec<Arc<RemoteNode>>,
}

impl Cell {
    fn new(listed: sbc_fleet::Cell) -> Cell {
        let node = |address| Arc::new(RemoteNode { address, probed: Mutex::default() });
        Cell { nodes: listed.nodes.iter().cloned().map(node).collect(), listed }
    }

    /// The members of the cell. One that answers takes the place of the console's own node.
    ///
    /// # Errors
    /// The reason why no node answers.
    pub(crate) async fn nodes(&self) -> Result<Vec<Node>, String> {
        let probes = join_all(self.nodes.iter().map(RemoteNode::reach)).await;
        let answering = || probes.iter().flatten().filter(|node| !node.is_witness());
        let with_majority =
            answering().find(|node| node.cluster.as_ref().is_some_and(|it| it.quorum));
        let Some(first) = with_majority.or_else(|| answering().next()) else {
            let reason = probes.iter().find_map(|probe| probe.as_ref().err());
            return Err(reason
                .map_or("has only a witness in the fleet's file", String::as_str)
                .to_owned());
        };
        let mut nodes: Vec<Node> = Vec::new();
        let mut add = |name: String, channel: Result<Channel, &str>| {
            if nodes.iter().all(|node| node.name != name) {
                let channel = channel.map_err(str::to_owned);
                nodes.push(Node { local: name == first.name, name, channel });
            }
        };
        answering().for_each(|node| add(node.name.clone(), Ok(node.channel.clone())));
        let Some(cluster) = &first.cluster else {
            for (position, _) in (1..).zip(&probes).filter(|(_, probe)| probe.is_err()) {
                add(format!("number {position}"), Err("does not answer"));
            }
            return Ok(nodes);
        };
        for member in cluster.nodes.iter().filter(|member| !member.has_role(MemberRole::Witness)) {
            let is_down = member.is(MemberState::Down);
            let reason = if is_down {
                "is down"
            } else {
                "does not answer at the addresses of the fleet's file"
            };
            add(member.name.clone(), Err(reason));
        }
        Ok(nodes)
    }
}

/// A node that has answered its probe.
#[derive(Clone)]
struct Reached {
    name: String,
    channel: Channel,
    /// `None` for a node without a cluster.
    cluster: Option<Arc<pb::ClusterStatusReply>>,
}

impl Reached {
    fn is_witness(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| {
            cluster
                .nodes
                .iter()
                .any(|node| node.id == cluster.id && node.has_role(MemberRole::Witness))
        })
    }
}

type Probe = Result<Reached, String>;

struct RemoteNode {
    address: Address,
    probed: Mutex<Option<(Instant, Probe)>>,
}

impl RemoteNode {
    async fn reach(self: &Arc<Self>) -> Probe {
        let last = self.probed.lock().clone();
        match last {
            Some((at, probe)) if at.elapsed() < PROBE_EVERY => probe,
            Some((at, Err(reason))) if at.elapsed() < SILENCE_LASTS => {
                *self.probed.lock() = Some((Instant::now(), Err(reason.clone())));
                tokio::spawn(Arc::clone(self).renew(None));
                Err(reason)
            }
            Some((_, Ok(reached))) => Arc::clone(self).renew(Some(reached.channel)).await,
            Some((_, Err(_))) | None => Arc::clone(self).renew(None).await,
        }
    }

    /// A failure drops the channel, because a connection may be dead without having ended.
    async fn renew(self: Arc<Self>, channel: Option<Channel>) -> Probe {
        let answer = async {
            if let Some(channel) = channel
                && let Ok(reached) = probe(channel).await
            {
                return Ok(reached);
            }
            probe(self.address.connect().await.map_err(|error| error.to_string())?).await
        };
        let late = |_| Err(format!("did not answer within {} s", ANSWER_WITHIN.as_secs()));
        let probe = timeout(ANSWER_WITHIN, answer).await.unwrap_or_else(late);
        *self.probed.lock() = Some((Instant::now(), probe.clone()));
        probe
    }
}

async fn probe(channel: Channel) -> Probe {
    let (mut node, mut cluster) =
        (NodeClient::new(channel.clone()), ClusterClient::new(channel.clone()));
    let (mut stranger, view) = (node.clone(), Role::View.as_str());
    let (refused, status, cluster) = tokio::join!(
        stranger.status(with_role(NO_ROLE, pb::StatusRequest {})),
        node.status(with_role(view, pb::StatusRequest {})),
        cluster.status(with_role(view, pb::ClusterStatusRequest {}))
    );
    let name = status.map_err(|status| words(&status))?.into_inner().node;
    if !refused.is_err_and(|status| status.code() == Code::PermissionDenied) {
        return Err("has a release that does not check roles".to_owned());
    }
    let cluster = match cluster {
        Ok(reply) => Some(Arc::new(reply.into_inner())),
        Err(status) if status.code() == Code::FailedPrecondition => None,
        Err(status) => return Err(words(&status)),
    };
    Ok(Reached { name, channel, cluster })
}

fn with_role<T>(role: &'static str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(ROLE_KEY, MetadataValue::from_static(role));
    request.metadata_mut().insert_bin(ACCOUNT_KEY, MetadataValue::from_bytes(b"console"));
    request
}
