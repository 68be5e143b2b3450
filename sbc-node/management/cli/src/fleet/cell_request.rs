//! The request that a change of the fleet makes in one cell, and its reply.
//!
//! A cell that has the change already does nothing, so the same command completes one that was interrupted.

use sbc_proto::SHARED_DOCUMENT;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::versions_client::VersionsClient;
use serde::Serialize;
use tonic::Code;
use tonic::transport::Channel;

use crate::provisioning::{self, Change};
use crate::run::Done;
use crate::{Failure, undo, versions};

pub(super) enum CellRequest {
    /// `file` is the document's name in messages.
    Apply {
        request: pb::ApplyConfigRequest,
        file: String,
    },
    /// Returns to the document with this digest.
    Return {
        digest: String,
        message: String,
        accept_losses: bool,
    },
    /// Takes back the `last_change` in the digests of each cell.
    Undo {
        message: String,
    },
    Provision(Change),
}

#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Reply {
    Document(Box<pb::ConfigChange>),
    Undo(Box<pb::UndoReply>),
    Provision(pb::ProvisionReply),
    /// The cell lacks what the request would remove or take back.
    Absent {
        absent: String,
    },
}

impl CellRequest {
    pub(super) async fn send(
        &self,
        channel: Channel,
        cell: &pb::ConfigDigests,
        dry_run: bool,
    ) -> Result<Reply, Failure> {
        let mut client = client!(VersionsClient, channel.clone());
        match self {
            CellRequest::Apply { request, .. } => {
                let mut request = request.clone();
                // A first version has nothing to return to.
                if cell.documents.is_empty() {
                    request.confirm_within_ms = 0;
                }
                let reply =
                    if dry_run { client.plan(request).await } else { client.apply(request).await };
                Ok(Reply::Document(Box::new(reply?.into_inner())))
            }
            CellRequest::Return { digest, message, accept_losses } => {
                let lack =
                    || Failure::Refused("no stored version has that configuration".to_owned());
                let document =
                    cell.documents.iter().find(|it| it.digest == *digest).ok_or_else(lack)?;
                let request = pb::RollbackRequest {
                    version: document.last_version,
                    message: message.clone(),
                    parent: None,
                    dry_run,
                    accept_losses: *accept_losses,
                };
                Ok(Reply::Document(Box::new(client.rollback(request).await?.into_inner())))
            }
            CellRequest::Undo { message } => {
                let Some(change) = &cell.last_change else {
                    return Ok(Reply::Absent { absent: "it does not have that change".to_owned() });
                };
                // As in one cluster, nothing may block the way back from the last change.
                let (id, message) = (change.id.clone(), message.clone());
                let request = pb::UndoRequest { id, dry_run, accept_losses: true, message };
                match client.undo(request).await {
                    Ok(reply) => Ok(Reply::Undo(Box::new(reply.into_inner()))),
                    // The reply to an earlier request was lost.
                    Err(status)
                        if !dry_run
                            && status.code() == Code::NotFound
                            && is_forgotten(channel, change).await =>
                    {
                        let change = Some(change.clone());
                        Ok(Reply::Undo(Box::new(pb::UndoReply { change, ..Default::default() })))
                    }
                    Err(status) => Err(status.into()),
                }
            }
            CellRequest::Provision(change) => {
                match change.clone().send(channel.clone(), dry_run).await {
                    Ok(reply) => Ok(Reply::Provision(reply)),
                    Err(status)
                        if status.code() == Code::NotFound && is_removed(channel, change).await =>
                    {
                        Ok(Reply::Absent { absent: status.message().to_owned() })
                    }
                    Err(status) => Err(status.into()),
                }
            }
        }
    }

    /// Prints a reply as the command for one cluster does.
    pub(super) fn print(&self, reply: &Reply, dry_run: bool) {
        match (reply, self) {
            (Reply::Document(change), CellRequest::Apply { file, .. }) => {
                versions::print_change(change, file)
            }
            (Reply::Document(change), _) => versions::print_change(change, SHARED_DOCUMENT),
            (Reply::Undo(reply), _) => undo::print(reply, dry_run),
            (Reply::Provision(reply), _) => {
                provisioning::print_reply(reply, dry_run);
                reply.notes.iter().for_each(|note| eprintln!("note: {note}"));
            }
            (Reply::Absent { absent }, _) => println!("nothing to do: {absent}"),
        }
    }
}

/// An undo takes its change out of the journal.
async fn is_forgotten(channel: Channel, change: &pb::RecordedChange) -> bool {
    let journal = super::undo::journal(channel).await;
    journal.is_ok_and(|journal| journal.iter().all(|own| own.id != change.id))
}

/// Whether a change only removes things, and the cell has none of them.
async fn is_removed(channel: Channel, change: &Change) -> bool {
    let Change::Edits(request) = change else { return false };
    for edit in &request.edits {
        let one = pb::ProvisionRequest { edits: vec![edit.clone()], ..Default::default() };
        let planned = Change::Edits(one).send(channel.clone(), true).await;
        if !edit.remove || !planned.is_err_and(|status| status.code() == Code::NotFound) {
            return false;
        }
    }
    true
}

impl Reply {
    pub(super) fn document(&self) -> Option<&pb::ConfigChange> {
        match self {
            Reply::Document(change) => Some(change),
            Reply::Undo(reply) => reply.document.as_ref(),
            Reply::Provision(_) | Reply::Absent { .. } => None,
        }
    }

    pub(super) fn changes_something(&self) -> bool {
        match self {
            Reply::Document(change) => change.changed,
            Reply::Undo(_) => true,
            Reply::Provision(reply) => reply.added + reply.changed + reply.removed > 0,
            Reply::Absent { .. } => false,
        }
    }

    /// Fails if the cell refuses a document, or if one of its living nodes does not run it.
    pub(super) fn verdict(&self) -> Done {
        self.document().map_or(Ok(()), versions::verdict)
    }
}
