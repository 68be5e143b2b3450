//! Sends a request of this node to another member, and words its failure.

use std::error::Error as _;
use std::time::Duration;

use sbc_proto::{ACCOUNT_KEY, ROLE_KEY};
use sbc_store::members::Member;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

/// The reply of a member.
///
/// # Errors
/// The member's own status, or one whose message follows its name, such as `is down`.
pub(crate) async fn ask<T, F>(
    member: &Member,
    within: Duration,
    send: impl FnOnce(Channel) -> F,
) -> Result<T, Status>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let channel = member.channel.clone().map_err(Status::unavailable)?;
    match tokio::time::timeout(within, send(channel)).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        // Only errors of the transport have a source.
        Ok(Err(status)) if status.source().is_some() => {
            Err(Status::unavailable("cannot be reached"))
        }
        Ok(Err(status)) => Err(status),
        Err(_) => {
            let seconds = within.as_secs();
            Err(Status::deadline_exceeded(format!("did not answer within {seconds} s")))
        }
    }
}

/// A change for a member of an earlier release. It lacks the service `Member`, and takes changes
/// only in the name of a console's account.
pub(crate) fn as_administrator<T>(node: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let account = format!("node {node}");
    let metadata = request.metadata_mut();
    metadata.insert(ROLE_KEY, MetadataValue::from_static("administer"));
    metadata.insert_bin(ACCOUNT_KEY, MetadataValue::from_bytes(account.as_bytes()));
    request
}
