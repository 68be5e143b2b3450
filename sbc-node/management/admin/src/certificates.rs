//! `Certificates`: the certificates that each node of the cluster presents, and their renewal.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use sbc_acme::RenewError;
use sbc_files::certificate::{CertificateSource, OwnCertificate};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::certificates_client::CertificatesClient;
use sbc_proto::admin::v1::certificates_server::Certificates;
use sbc_runtime::Context;
use sbc_store::members::{self, Member};
use tonic::Status;

use crate::service::service;

/// The time that another node has for its answer.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

service! {
    Certificates {
        fn list(pb::ListCertificatesRequest) -> pb::ListCertificatesReply = view() => Denied;
        fn renew(pb::RenewCertificateRequest) -> pb::RenewCertificateReply =
            administer(done, Full) => Denied;
        fn check_challenges(pb::CheckChallengesRequest) -> pb::CheckChallengesReply =
            node(done, Full) => Denied;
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
    reply
        .certificates
        .sort_by(|a, b| (&a.node, &a.file, &a.name).cmp(&(&b.node, &b.file, &b.name)));
    Ok(reply)
}

async fn renew(
    context: Arc<Context>,
    request: pb::RenewCertificateRequest,
) -> Result<pb::RenewCertificateReply, Status> {
    let requested = match context.certificates.acme_config() {
        Some(config) => context.certificates.acme.renew(&config, &request.name).await,
        None => Err(RenewError::Unknown),
    };
    match requested {
        Ok(()) => Ok(pb::RenewCertificateReply {}),
        Err(error @ RenewError::Unknown) => Err(Status::not_found(error.to_string())),
        Err(RenewError::NotStored(reason)) => Err(Status::unavailable(reason)),
    }
}

async fn check_challenges(
    context: Arc<Context>,
    request: pb::CheckChallengesRequest,
) -> Result<pb::CheckChallengesReply, Status> {
    let config = context.certificates.acme_config();
    let lacks_some =
        config.is_some_and(|own| context.certificates.acme.lacks_challenges(&own, &request.tokens));
    Ok(pb::CheckChallengesReply { lacks_some })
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
    let mut rows = Vec::new();
    for (certificate, status) in context.certificates.ordered() {
        let (last_failure_ms, last_failure) = status.last_failure.unwrap_or_default();
        let mut row = pb::CertificateInUse {
            next_renewal_ms: status.next_attempt_ms,
            order: status.step.unwrap_or_default().to_owned(),
            last_failure,
            last_failure_ms,
            ..row(context, &certificate.presented)
        };
        if row.names.is_empty() {
            row.names = certificate.domains;
        }
        rows.push(row);
    }
    for (used_by, certificate) in context.certificates.in_use() {
        let new = row(context, &certificate);
        // A name has one certificate, even if it is replaced just now.
        let is_same = |row: &&mut pb::CertificateInUse| match certificate.source() {
            CertificateSource::Named(_) => row.name == new.name,
            CertificateSource::Files { .. } => {
                row.file == new.file && row.fingerprint == new.fingerprint
            }
        };
        match rows.iter_mut().find(is_same) {
            Some(row) if row.used_by.contains(&used_by) => {}
            Some(row) => row.used_by.push(used_by),
            None => rows.push(pb::CertificateInUse { used_by: vec![used_by], ..new }),
        }
    }
    rows
}

fn row(context: &Context, certificate: &OwnCertificate) -> pb::CertificateInUse {
    let details = certificate.details().unwrap_or_default();
    let (file, name) = match certificate.source() {
        CertificateSource::Files { chain, .. } => (chain.display().to_string(), String::new()),
        CertificateSource::Named(name) => (String::new(), name.to_string()),
    };
    pb::CertificateInUse {
        node: context.node().to_string(),
        file,
        name,
        names: details.names,
        issuer: details.issuer,
        fingerprint: details.fingerprint,
        not_before_ms: details.not_before_s.saturating_mul(1_000),
        not_after_ms: details.not_after_s.saturating_mul(1_000),
        problem: certificate.problem().unwrap_or_default(),
        ..pb::CertificateInUse::default()
    }
}
