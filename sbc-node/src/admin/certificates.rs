//! `Certificates`: the certificates that each node of the cluster presents.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::certificates_client::CertificatesClient;
use sbc_proto::admin::v1::certificates_server::Certificates;
use tonic::Status;

use super::service::service;
use crate::node::Context;
use crate::store::members::{self, Member};

/// The time that another node has for its answer.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

service! {
    Certificates {
        fn list(pb::ListCertificatesRequest) -> pb::ListCertificatesReply;
    }
}

async fn list(
    context: Arc<Context>,
    request: pb::ListCertificatesRequest,
) -> Result<pb::ListCertificatesReply, Status> {
    let mut reply =
        pb::ListCertificatesReply { certificates: local(&context), unanswered: Vec::new() };
    let others = match &context.cluster {
        Some(cluster) if !request.local => members::others(&cluster.handle),
        Some(_) | None => Vec::new(),
    };
    let answers = join_all(others.iter().map(ask)).await;
    for (member, answer) in others.iter().zip(answers) {
        match answer {
            Ok(certificates) => reply.certificates.extend(certificates),
            Err(reason) => reply.unanswered.push(format!("{} {reason}", member.name)),
        }
    }
    reply.certificates.sort_by(|a, b| (&a.node, &a.file).cmp(&(&b.node, &b.file)));
    Ok(reply)
}

/// The certificates of another node, or a phrase that follows its name.
async fn ask(member: &Member) -> Result<Vec<pb::CertificateInUse>, String> {
    let mut client = CertificatesClient::new(member.channel.clone()?);
    let answer = client.list(pb::ListCertificatesRequest { local: true });
    match tokio::time::timeout(MEMBER_TIMEOUT, answer).await {
        Ok(Ok(reply)) => Ok(reply.into_inner().certificates),
        Ok(Err(status)) => Err(members::why_unanswered(&status)),
        Err(_) => Err("did not answer in time".to_owned()),
    }
}

/// The certificates of this node. Listeners that present the same one share a row.
fn local(context: &Context) -> Vec<pb::CertificateInUse> {
    let mut rows: Vec<pb::CertificateInUse> = Vec::new();
    for (used_by, certificate) in context.certificates() {
        let details = certificate.details();
        let file = certificate.file().display().to_string();
        match rows.iter_mut().find(|row| row.file == file && row.fingerprint == details.fingerprint)
        {
            Some(row) if row.used_by.contains(&used_by) => {}
            Some(row) => row.used_by.push(used_by),
            None => rows.push(pb::CertificateInUse {
                node: context.node().to_string(),
                file,
                used_by: vec![used_by],
                names: details.names,
                issuer: details.issuer,
                fingerprint: details.fingerprint,
                not_before_ms: details.not_before_s.saturating_mul(1_000),
                not_after_ms: details.not_after_s.saturating_mul(1_000),
                problem: certificate.problem().unwrap_or_default(),
            }),
        }
    }
    rows
}
