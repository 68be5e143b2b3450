//! Asks all nodes which files of CDRs they have, and reads these files.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use sbc_edge::cluster::members::{self, Member};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cdrs_client::CdrsClient;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::archive::Archive;

/// The time that a node may take to read a part of a file.
const READ_WITHIN: Duration = Duration::from_secs(20);

/// A node that has listed its files.
pub(crate) struct FileHolder {
    pub(crate) name: String,
    /// `None` for this node.
    channel: Option<Channel>,
}

/// A member whose files are not known.
pub(crate) struct Absentee {
    pub(crate) name: String,
    /// The reason, as a phrase that follows the name.
    pub(crate) why: String,
    /// It has answered, but runs an earlier release or writes no CDRs.
    pub(crate) takes_no_part: bool,
}

/// The files of the cluster at one moment.
pub(crate) struct Survey {
    archive: Arc<Archive>,
    /// As a ring that begins with this node.
    pub(crate) holders: Vec<FileHolder>,
    /// One for each holder.
    pub(crate) lists: Vec<pb::ListCdrFilesReply>,
    pub(crate) absent: Vec<Absentee>,
}

impl Survey {
    /// Fails only if this node cannot list its own files.
    pub(crate) async fn take(
        archive: &Arc<Archive>,
        others: Vec<Member>,
        within: Duration,
    ) -> Result<Survey, Status> {
        let mut survey = Survey {
            archive: Arc::clone(archive),
            holders: vec![FileHolder { name: archive.node.clone(), channel: None }],
            lists: vec![archive.list().await?],
            absent: Vec::new(),
        };
        let wants_copy = archive.copying.wants_copy.load(Ordering::Relaxed);
        let request = pb::ListCdrFilesRequest { wants_copy };
        let answers = join_all(others.iter().map(|member| list(member, request, within))).await;
        for (Member { name, channel, .. }, answer) in others.into_iter().zip(answers) {
            match answer {
                Ok(list) => {
                    survey.holders.push(FileHolder { name, channel: channel.ok() });
                    survey.lists.push(list);
                }
                Err(status) => {
                    let takes_no_part =
                        matches!(status.code(), Code::Unimplemented | Code::FailedPrecondition);
                    let why = members::why_unanswered(&status);
                    survey.absent.push(Absentee { name, why, takes_no_part });
                }
            }
        }
        Ok(survey)
    }

    /// Reads from the holder with this index. The error names it.
    pub(crate) async fn read(
        &self,
        holder: usize,
        request: pb::ReadCdrFileRequest,
    ) -> Result<pb::ReadCdrFileReply, String> {
        let FileHolder { name, channel } = self.holders.get(holder).ok_or("no such node")?;
        let reply = match channel {
            None => self.archive.read(request).await,
            Some(channel) => {
                let mut client = CdrsClient::new(channel.clone());
                answer(READ_WITHIN, client.read_file(request)).await
            }
        };
        reply.map_err(|status| format!("a file of node {name} was not read: {}", status.message()))
    }
}

async fn list(
    member: &Member,
    request: pb::ListCdrFilesRequest,
    within: Duration,
) -> Result<pb::ListCdrFilesReply, Status> {
    let channel = member.channel.clone().map_err(Status::unavailable)?;
    // The list has some 50 bytes for each of up to 100,000 files of each node.
    let mut client = CdrsClient::new(channel).max_decoding_message_size(32 << 20);
    answer(within, client.list_files(request)).await
}

async fn answer<T>(
    within: Duration,
    asking: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    match timeout(within, asking).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        // Only errors of the connection have a source.
        Ok(Err(status)) if std::error::Error::source(&status).is_none() => Err(status),
        Ok(Err(_)) | Err(_) => Err(Status::unavailable("does not answer")),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::test_node::Node;

    #[tokio::test]
    async fn only_a_node_that_wants_a_copy_wakes_the_copiers_of_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b) = (Node::start(dir.path(), "a"), Node::start(dir.path(), "b"));
        for wants_copy in [false, true, false] {
            a.archive.copying.wants_copy.store(wants_copy, Ordering::Relaxed);
            Survey::take(&a.archive, vec![b.member.clone()], Duration::MAX).await.unwrap();
            let wake = b.archive.copying.copy_wanted.notified().now_or_never();
            assert_eq!(wake.is_some(), wants_copy);
        }
    }
}
