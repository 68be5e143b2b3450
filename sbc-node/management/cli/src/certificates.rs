//! `sbcctl certificates`: the certificates that the nodes present, and their renewal.

use std::collections::BTreeSet;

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
    /// The certificates in use on every node, their next renewals, and failures.
    List,
    /// Order a configured certificate now, even during a back-off.
    Renew {
        /// Its name in the configuration.
        name: String,
    },
}

pub(super) async fn run(channel: Channel, command: Certificates, json: bool) -> Done {
    let mut client = client!(CertificatesClient, channel);
    match command {
        Certificates::List => {
            let reply = client.list(pb::ListCertificatesRequest::default()).await?.into_inner();
            show(json, &reply, table)
        }
        Certificates::Renew { name } => {
            let request = pb::RenewCertificateRequest { name: name.clone() };
            let reply = client.renew(request).await?.into_inner();
            show(json, &reply, |_| {
                println!("{name} is being ordered; `sbcctl certificates list` shows the result");
            })
        }
    }
}

fn table(reply: &pb::ListCertificatesReply) {
    let head =
        ["node", "used by", "names", "issuer", "expires", "renewal", "sha-256", "file or name"];
    let mut table = output::table(&head);
    for certificate in &reply.certificates {
        let is_issued = !certificate.fingerprint.is_empty();
        let end = Utc(certificate.not_after_ms);
        let row = [
            certificate.node.clone(),
            certificate.used_by.join(", "),
            certificate.names.join(", "),
            certificate.issuer.clone(),
            if is_issued { end.to_string() } else { "not issued yet".to_owned() },
            renewal(certificate),
            certificate.fingerprint.chars().take(FINGERPRINT_DIGITS).collect(),
            format!("{}{}", certificate.file, certificate.name),
        ];
        table.add_row(row.map(|cell| output::or_dash(&cell).to_owned()));
    }
    table.print();
    // All nodes report the same failure of an order.
    let mut failures = BTreeSet::new();
    for certificate in &reply.certificates {
        let pb::CertificateInUse { node, file, name, problem, last_failure, .. } = certificate;
        if !problem.is_empty() {
            println!("{node}: {file} is changed, but not in use: {problem}");
        }
        if !last_failure.is_empty() && failures.insert((name, last_failure)) {
            println!("{name}: failed at {}: {last_failure}", Utc(certificate.last_failure_ms));
        }
    }
    for sentence in &reply.unanswered {
        eprintln!("{sentence}");
    }
}

/// Empty for files, which the operator renews.
fn renewal(certificate: &pb::CertificateInUse) -> String {
    if certificate.name.is_empty() || !certificate.order.is_empty() {
        return certificate.order.clone();
    }
    match certificate.next_renewal_ms {
        0 => "now".to_owned(),
        at_ms => Utc(at_ms).to_string(),
    }
}
