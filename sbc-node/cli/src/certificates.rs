//! `sbcctl certificates`: the certificates that the nodes present.

use clap::Subcommand;
use sbc_files::time::Utc;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::certificates_client::CertificatesClient;
use tonic::transport::Channel;

use super::output;
use super::run::{Done, show};

/// The hexadecimal digits of a fingerprint that the table shows.
const FINGERPRINT_DIGITS: usize = 16;

#[derive(Subcommand)]
pub(super) enum Certificates {
    /// The certificates in use on every node, and changed files that are not in use.
    List,
}

pub(super) async fn run(channel: Channel, command: Certificates, json: bool) -> Done {
    let Certificates::List = command;
    let request = pb::ListCertificatesRequest::default();
    let reply = client!(CertificatesClient, channel).list(request).await?.into_inner();
    show(json, &reply, table)
}

fn table(reply: &pb::ListCertificatesReply) {
    let mut table =
        output::table(&["node", "used by", "names", "issuer", "expires", "sha-256", "file"]);
    for certificate in &reply.certificates {
        let row = [
            certificate.node.clone(),
            certificate.used_by.join(", "),
            certificate.names.join(", "),
            certificate.issuer.clone(),
            Utc(certificate.not_after_ms).to_string(),
            certificate.fingerprint.chars().take(FINGERPRINT_DIGITS).collect(),
            certificate.file.clone(),
        ];
        table.add_row(row);
    }
    table.print();
    for pb::CertificateInUse { node, file, problem, .. } in &reply.certificates {
        if !problem.is_empty() {
            println!("{node}: {file} is changed, but not in use: {problem}");
        }
    }
    for sentence in &reply.unanswered {
        eprintln!("{sentence}");
    }
}
