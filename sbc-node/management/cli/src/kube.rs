//! `sbcctl kube`: a pod's queries to Kubernetes, and the hooks of the chart.
//!
//! The pod's service account reads two objects only: its node (for an address) and its StatefulSet
//! (whether this ordinal is still wanted). HTTP/1.0 over TLS is enough for that: the answer comes
//! whole and ends with the connection.

mod apply;
mod stop;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use sbc_files::tls;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::Channel;

use super::run::Done;
use super::{Args, Failure};
use stop::Stop;

const ASK_WITHIN: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: u64 = 8 << 20;
/// The annotation that the StatefulSet of the nodes has while a witness is wanted.
const WITNESS: &str = "members/witness";

#[derive(Subcommand)]
pub(super) enum Kube {
    /// Write the address of this pod's node into a file, for `${file:…}`.
    Address {
        /// The kind of the node's address.
        #[arg(long, value_enum)]
        from: AddressKind,
        /// The annotation, with `--from annotation`.
        #[arg(long, required_if_eq("from", "annotation"))]
        annotation: Option<String>,
        /// The name of the node.
        #[arg(long, env = "NODE_NAME")]
        node: String,
        /// The file to write.
        #[arg(long)]
        file: PathBuf,
        #[command(flatten)]
        api: Api,
    },
    /// The preStop hook: drain, wait, and leave the cluster if a scale-down removes this pod. If
    /// all pods are stopping, each pod stays until the calls on the other pods have ended.
    PreStop {
        /// Seconds to wait until other nodes have taken the calls over.
        #[arg(long, default_value_t = 50)]
        timeout: u64,
        /// Seconds that calls which could not be moved may continue afterwards: the nodes'
        /// `drain-time`.
        #[arg(long, default_value_t = 0)]
        hangup_after: u64,
        /// The StatefulSet, if the pod is allowed to read it.
        #[arg(long)]
        statefulset: Option<String>,
        /// The pod is a witness. It leaves the cluster if the nodes' StatefulSet has no annotation
        /// `members/witness`.
        #[arg(long)]
        witness: bool,
        /// The pod's namespace.
        #[arg(long, env = "POD_NAMESPACE")]
        namespace: Option<String>,
        /// The pod's name.
        #[arg(long, env = "POD_NAME")]
        pod: Option<String>,
        #[command(flatten)]
        api: Api,
    },
    /// The Helm hook: run `config apply`, and retry until the pods are ready for the change.
    Apply(apply::Hook),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum AddressKind {
    /// Its address inside of the cluster.
    Internal,
    /// Its address outside.
    External,
    /// The value of an annotation of the node.
    Annotation,
}

/// The Kubernetes API and this pod's identity, as every pod has them by default.
#[derive(clap::Args)]
pub(super) struct Api {
    #[arg(long, env = "KUBERNETES_SERVICE_HOST", default_value = "kubernetes.default.svc")]
    api_host: String,
    #[arg(long, env = "KUBERNETES_SERVICE_PORT", default_value_t = 443)]
    api_port: u16,
    /// The folder with the service account's token and CA certificate.
    #[arg(long, default_value = "/var/run/secrets/kubernetes.io/serviceaccount")]
    account: PathBuf,
}

/// Whether a stopping pod will come back, by its StatefulSet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopKind {
    /// It is replaced or moved, and stays a member.
    ComesBack,
    /// It was scaled away, and leaves the cluster.
    Leaves,
    /// All pods stop, and this one stops last: it takes over the remaining calls and keeps the
    /// cluster's data. It is the only member left if the others leave for good.
    Keeps { others_leave: bool },
}

/// Runs the commands that need no node, or wait for one; `None` for `kube pre-stop`.
pub(super) async fn without_channel(args: &Args, command: &Kube) -> Option<Done> {
    match command {
        Kube::Address { from, annotation, node, file, api } => {
            Some(write_address(*from, annotation.as_deref(), node, file, api).await)
        }
        Kube::Apply(hook) => Some(apply::run(args, hook).await),
        Kube::PreStop { .. } => None,
    }
}

pub(super) async fn pre_stop(channel: Channel, command: Kube) -> Done {
    let Kube::PreStop { timeout, hangup_after, statefulset, witness, namespace, pod, api } =
        command
    else {
        return Ok(());
    };
    let stop_kind = match (statefulset, namespace, pod) {
        (Some(set), Some(namespace), Some(pod)) => {
            let stop_kind = match witness {
                true => stop_kind_of_witness(&api, &namespace, &set).await,
                false => stop_kind_of(&api, &namespace, &set, &pod).await,
            };
            // If in doubt, it stays a member: it may come back.
            stop_kind.unwrap_or_else(|error| {
                eprintln!("sbcctl: cannot find out whether {pod} is still wanted: {error}");
                StopKind::ComesBack
            })
        }
        _ => StopKind::ComesBack,
    };
    let hangup_after = Duration::from_secs(hangup_after);
    stop::run(channel, Stop { stop_kind, wait: Duration::from_secs(timeout), hangup_after }).await
}

async fn write_address(
    from: AddressKind,
    annotation: Option<&str>,
    node: &str,
    file: &Path,
    api: &Api,
) -> Done {
    let answer = api.get(&format!("/api/v1/nodes/{node}")).await?;
    let found = node_address(&answer, from, annotation);
    let found =
        found.ok_or_else(|| Failure::Refused(format!("node {node} has no such address")))?;
    std::fs::write(file, format!("{found}\n"))
        .map_err(|e| Failure::Refused(format!("{}: {e}", file.display())))?;
    println!("{found}");
    Ok(())
}

fn node_address<'a>(
    node: &'a Value,
    from: AddressKind,
    annotation: Option<&str>,
) -> Option<&'a str> {
    let kind = match from {
        AddressKind::Annotation => return node["metadata"]["annotations"][annotation?].as_str(),
        AddressKind::Internal => "InternalIP",
        AddressKind::External => "ExternalIP",
    };
    let addresses = node["status"]["addresses"].as_array()?;
    addresses.iter().find(|a| a["type"] == kind)?["address"].as_str()
}

/// Reads from the StatefulSet whether a stopping pod will come back.
async fn stop_kind_of(
    api: &Api,
    namespace: &str,
    set: &str,
    pod: &str,
) -> Result<StopKind, Failure> {
    let path = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{set}");
    let odd = || Failure::Refused(format!("{set} does not say how many it wants of {pod}"));
    let ordinal: u64 = pod
        .strip_prefix(set)
        .and_then(|rest| rest.strip_prefix('-'))
        .and_then(|digits| digits.parse().ok())
        .ok_or_else(odd)?;
    let answer = api.get(&path).await?;
    let first = answer["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
    let wanted = answer["spec"]["replicas"].as_u64().ok_or_else(odd)?;
    // A deleted set may be installed again over its volumes, so no pod leaves the cluster.
    let deleted = !answer["metadata"]["deletionTimestamp"].is_null();
    Ok(match ordinal {
        _ if ordinal == first && (deleted || wanted == 0) => {
            StopKind::Keeps { others_leave: !deleted }
        }
        _ if deleted || ordinal < first.saturating_add(wanted) => StopKind::ComesBack,
        _ => StopKind::Leaves,
    })
}

/// A witness that is turned off has no StatefulSet any more, so it reads that of the nodes.
async fn stop_kind_of_witness(api: &Api, namespace: &str, set: &str) -> Result<StopKind, Failure> {
    let path = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{set}");
    let metadata = &api.get(&path).await?["metadata"];
    let is_wanted = metadata["annotations"][WITNESS].is_string();
    let is_deleted = !metadata["deletionTimestamp"].is_null();
    Ok(if is_wanted || is_deleted { StopKind::ComesBack } else { StopKind::Leaves })
}

impl Api {
    async fn get(&self, path: &str) -> Result<Value, Failure> {
        let answer = tokio::time::timeout(ASK_WITHIN, self.ask(path)).await;
        let location = format!("{}:{}{path}", self.api_host, self.api_port);
        let failed = |what: String| Failure::Unreachable(format!("{location}: {what}"));
        let answer = answer.map_err(|_| failed("timeout".to_owned()))?.map_err(&failed)?;
        let text = String::from_utf8_lossy(&answer);
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
        let status = head.split(' ').nth(1).unwrap_or("no answer");
        if status != "200" {
            return Err(Failure::Refused(format!("{location}: {status}")));
        }
        serde_json::from_str(body).map_err(|e| Failure::Refused(format!("{location}: {e}")))
    }

    async fn ask(&self, path: &str) -> Result<Vec<u8>, String> {
        let text = |e: std::io::Error| e.to_string();
        let read = |name: &str| {
            let file = self.account.join(name);
            std::fs::read_to_string(&file).map_err(|e| format!("{}: {e}", file.display()))
        };
        let token = read("token")?;
        let config = trusting(&self.account.join("ca.crt"))?;
        let host = self.api_host.trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host.clone()).map_err(|e| e.to_string())?;
        let tcp = TcpStream::connect((host.as_str(), self.api_port)).await.map_err(text)?;
        let mut tls = TlsConnector::from(config).connect(name, tcp).await.map_err(text)?;
        let request = format!(
            "GET {path} HTTP/1.0\r\nHost: {host}\r\nAuthorization: Bearer {}\r\n\
             Accept: application/json\r\n\r\n",
            token.trim()
        );
        tls.write_all(request.as_bytes()).await.map_err(text)?;
        let mut answer = Vec::new();
        match tls.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await {
            Ok(_) => Ok(answer),
            // Some servers end the connection without a TLS close_notify. A cut answer is not valid
            // JSON.
            Err(e) if e.kind() == std::io::ErrorKind::UnexpectedEof => Ok(answer),
            Err(e) => Err(e.to_string()),
        }
    }
}

fn trusting(ca: &Path) -> Result<Arc<ClientConfig>, String> {
    let mut roots = RootCertStore::empty();
    for certificate in tls::certificates(ca).map_err(|e| e.to_string())? {
        roots.add(certificate).map_err(|e| e.to_string())?;
    }
    let config = ClientConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()
        .map_err(|e| e.to_string())?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A server that answers like the API, for one request; returns that request.
    async fn api_server(
        dir: &Path,
        status: &str,
        body: Value,
    ) -> (Api, tokio::task::JoinHandle<String>) {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("make");
        std::fs::write(dir.join("ca.crt"), made.cert.pem()).expect("write");
        std::fs::write(dir.join("key.pem"), made.signing_key.serialize_pem()).expect("write");
        std::fs::write(dir.join("token"), "secret-of-the-account\n").expect("write");
        let server = rustls::ServerConfig::builder_with_provider(tls::provider())
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_no_client_auth()
            .with_single_cert(
                tls::certificates(&dir.join("ca.crt")).expect("cert"),
                tls::key(&dir.join("key.pem")).expect("key"),
            )
            .expect("config");
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let port = listener.local_addr().expect("address").port();
        let answer = format!("HTTP/1.0 {status}\r\nContent-Type: application/json\r\n\r\n{body}");
        let task = tokio::spawn(async move {
            let (tcp, _) = listener.accept().await.expect("accept");
            let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(server));
            let mut tls = acceptor.accept(tcp).await.expect("handshake");
            let mut request = vec![0; 4096];
            let length = tls.read(&mut request).await.expect("read");
            tls.write_all(answer.as_bytes()).await.expect("write");
            tls.shutdown().await.expect("close");
            String::from_utf8_lossy(&request[..length]).into_owned()
        });
        let api = Api { api_host: "127.0.0.1".to_owned(), api_port: port, account: dir.to_owned() };
        (api, task)
    }

    #[tokio::test]
    async fn the_address_of_the_node_is_written_where_the_configuration_reads_it() {
        let dir = tempfile::tempdir().expect("tempdir");
        let node = json!({
            "metadata": {"annotations": {"example.net/sip": "198.51.100.4"}},
            "status": {"addresses": [
                {"type": "InternalIP", "address": "10.1.0.4"},
                {"type": "ExternalIP", "address": "203.0.113.4"},
            ]},
        });
        for (from, annotation, found) in [
            (AddressKind::Internal, None, "10.1.0.4"),
            (AddressKind::External, None, "203.0.113.4"),
            (AddressKind::Annotation, Some("example.net/sip"), "198.51.100.4"),
        ] {
            assert_eq!(node_address(&node, from, annotation), Some(found));
        }
        let (api, server) = api_server(dir.path(), "200 OK", node).await;
        let file = dir.path().join("address");
        let written = write_address(AddressKind::External, None, "worker-1", &file, &api).await;
        written.expect("written");
        assert_eq!(std::fs::read_to_string(&file).expect("read"), "203.0.113.4\n");
        let request = server.await.expect("server");
        assert!(request.starts_with("GET /api/v1/nodes/worker-1 HTTP/1.0\r\n"), "{request}");
        assert!(
            request.contains("\r\nAuthorization: Bearer secret-of-the-account\r\n"),
            "{request}"
        );
    }

    #[tokio::test]
    async fn the_statefulset_says_whether_a_pod_goes_for_good() {
        use StopKind::{ComesBack, Keeps, Leaves};
        let dir = tempfile::tempdir().expect("tempdir");
        let deleted = json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
        for (pod, set, stop_kind) in [
            ("sbc-2", json!({"spec": {"replicas": 3}}), ComesBack),
            ("sbc-3", json!({"spec": {"replicas": 3}}), Leaves),
            ("sbc-0", json!({"spec": {"replicas": 1}}), ComesBack),
            ("sbc-1", json!({"spec": {"replicas": 1}}), Leaves),
            ("sbc-3", json!({"spec": {"replicas": 3, "ordinals": {"start": 1}}}), ComesBack),
            ("sbc-0", json!({"spec": {"replicas": 0}}), Keeps { others_leave: true }),
            ("sbc-2", json!({"spec": {"replicas": 0}}), Leaves),
            (
                "sbc-4",
                json!({"spec": {"replicas": 0, "ordinals": {"start": 4}}}),
                Keeps { others_leave: true },
            ),
            (
                "sbc-0",
                json!({"spec": {"replicas": 3}, "metadata": deleted}),
                Keeps { others_leave: false },
            ),
            ("sbc-1", json!({"spec": {"replicas": 3}, "metadata": deleted}), ComesBack),
            ("sbc-1", json!({"spec": {"replicas": 0}, "metadata": deleted}), ComesBack),
        ] {
            let (api, _server) = api_server(dir.path(), "200 OK", set.clone()).await;
            let found = stop_kind_of(&api, "voice", "sbc", pod).await.expect("answer");
            assert_eq!(found, stop_kind, "{pod} of {set}");
        }
        let (api, _server) = api_server(dir.path(), "403 Forbidden", json!({})).await;
        let refused = stop_kind_of(&api, "voice", "sbc", "sbc-3").await.expect_err("403");
        assert!(refused.to_string().ends_with("/statefulsets/sbc: 403"), "{refused}");
        let odd = stop_kind_of(&api, "voice", "sbc", "other-3").await.expect_err("another set's");
        assert!(odd.to_string().starts_with("sbc does not say"), "{odd}");
    }

    #[tokio::test]
    async fn a_witness_leaves_only_if_the_nodes_go_on_without_it() {
        let dir = tempfile::tempdir().expect("tempdir");
        for (metadata, stop_kind) in [
            (json!({"annotations": {WITNESS: "sbc-witness"}}), StopKind::ComesBack),
            (json!({"annotations": {}}), StopKind::Leaves),
            (json!({"deletionTimestamp": "2026-01-01T00:00:00Z"}), StopKind::ComesBack),
        ] {
            let set = json!({"metadata": metadata});
            let (api, _server) = api_server(dir.path(), "200 OK", set.clone()).await;
            assert_eq!(
                stop_kind_of_witness(&api, "voice", "sbc").await.expect("answer"),
                stop_kind,
                "{set}"
            );
        }
    }
}
