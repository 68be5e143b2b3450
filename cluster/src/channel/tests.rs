//! Frames that a member may not send, callers of services, and the renewal of certificates, over
//! real TLS on loopback.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sbc_kit::until;
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::membership_client::MembershipClient;
use sbc_proto::cluster::v1::peer_frame::Body;
use sbc_proto::cluster::v1::replication_client::ReplicationClient;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::transport::server::Connected as _;

use super::auth::{self, CurrentCertificates};
use super::peer::{self, Wake, wait_to_reconnect};
use super::pki::{Ca, Files, Request};
use super::tls;
use super::validity::{DAY_SECONDS, Times, Validity};
use crate::config::{Config, Discovery, Origin};
use crate::state::FORMAT_VERSION;
use crate::{CertificateFault, Cluster, Handle, JoinKey, NodeId};

const WAIT: Duration = Duration::from_secs(30);

fn config(dir: &Path, name: &str) -> Config {
    let mut config = Config::new(dir.join(name), name);
    config.listen = Some(sbc_kit::ports::free_local());
    config
}

/// Two members. The second one is stopped, but its directory exists.
fn two(dir: &Path) -> (Handle, Config, Config, NodeId) {
    let first = config(dir, "a");
    let a = Cluster::start(first.clone()).expect("a");
    let mut second = config(dir, "b");
    until("a quorum", WAIT, || a.lease_valid());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let token = runtime.expect("runtime").block_on(a.create_join_token(WAIT)).expect("token");
    let seeds = Discovery::Static(vec![first.listen.expect("listens").to_string()]);
    second.origin = Origin::Join { token, seeds };
    let b = Cluster::start(second.clone()).expect("b");
    let id = b.id();
    until("b to have the tables", WAIT, || b.secret("x").is_some() && b.lease_valid());
    b.stop();
    (a, first, second, id)
}

fn client(dir: &Path) -> Arc<rustls::ClientConfig> {
    let loaded = Files::new(dir).load(&tls::provider()).expect("certificate");
    let current = CurrentCertificates::new(loaded, 0);
    Arc::new(auth::client_config(&current).expect("TLS"))
}

/// Opens a stream to `a` with the client configuration `config`, sends `frames`, and returns how
/// the stream ended.
async fn answer_to(
    a: &Handle,
    to: &Config,
    config: &Arc<rustls::ClientConfig>,
    frames: Vec<pb::PeerFrame>,
) -> Code {
    let address = to.listen.expect("listens").to_string();
    let channel = peer::connect(a.id(), address, Arc::clone(config)).await.expect("connected");
    let (sender, receiver) = tokio::sync::mpsc::channel(frames.len());
    for frame in frames {
        sender.send(frame).await.expect("the stream takes it");
    }
    // No more frames follow, so a stream without an error ends.
    drop(sender);
    let stream = ReplicationClient::new(channel).stream(ReceiverStream::new(receiver)).await;
    let mut acks = match stream {
        Ok(acks) => acks.into_inner(),
        Err(status) => return status.code(),
    };
    loop {
        match acks.message().await {
            Ok(Some(_)) => {}
            Ok(None) => return Code::Ok,
            Err(status) => return status.code(),
        }
    }
}

#[test]
fn a_peer_that_has_called_is_tried_again_at_once() {
    let long = Duration::from_secs(3_600);
    let (address, mut addresses) = tokio::sync::watch::channel("a".to_owned());
    let reachable = tokio::sync::Notify::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("runtime").block_on(async {
        // It may have connected while the last attempt was still failing.
        reachable.notify_one();
        assert_eq!(wait_to_reconnect(long, &mut addresses, &reachable).await, Wake::Changed);
        address.send_replace("b".to_owned());
        assert_eq!(wait_to_reconnect(long, &mut addresses, &reachable).await, Wake::Changed);
        assert_eq!(
            wait_to_reconnect(Duration::ZERO, &mut addresses, &reachable).await,
            Wake::Timer
        );
        drop(address);
        assert_eq!(wait_to_reconnect(long, &mut addresses, &reachable).await, Wake::Removed);
    });
}

#[test]
fn a_frame_out_of_place_closes_the_stream_and_is_counted() {
    let dir = tempfile::tempdir().expect("directory");
    let (a, a_config, b_config, b) = two(dir.path());
    let cluster_id = a.read(|tables| Bytes::copy_from_slice(tables.cluster_id()));
    let hello = |cluster_id: &Bytes, node: u64| pb::PeerFrame {
        seq: 1,
        body: Some(Body::Hello(pb::Hello {
            version: FORMAT_VERSION,
            cluster_id: cluster_id.clone(),
            node,
            address: String::new(),
            ..pb::Hello::default()
        })),
    };
    let frame = |body| pb::PeerFrame { seq: 2, body };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.expect("runtime").block_on(async {
        let config = client(&b_config.dir);
        let good = hello(&cluster_id, b.0);
        // The hello of a later release is accepted, too.
        let mut later = good.clone();
        if let Some(Body::Hello(hello)) = &mut later.body {
            hello.version += 1;
        }
        let relay = frame(Some(Body::Relay(Bytes::from_static(b"x"))));
        assert_eq!(answer_to(&a, &a_config, &config, vec![later, relay]).await, Code::Ok);
        let malformed = [
            frame(None),
            good.clone(),
            frame(Some(Body::Relay(vec![0; super::RELAY_BYTES_MAX + 1].into()))),
        ];
        for bad in malformed {
            let code = answer_to(&a, &a_config, &config, vec![good.clone(), bad]).await;
            assert_eq!(code, Code::InvalidArgument);
        }
        // Bytes that are not a Raft message are dropped, and the node goes on.
        let garbage = pb::RaftBatch { messages: vec![Bytes::from_static(b"\xff\x01garbage")] };
        let garbage = frame(Some(Body::Raft(garbage)));
        assert_eq!(answer_to(&a, &a_config, &config, vec![good.clone(), garbage]).await, Code::Ok);
        // Refused: a wrong cluster id, a node id that differs from the certificate's, and no hello.
        let other = hello(&Bytes::from_static(b"other"), b.0);
        assert_eq!(answer_to(&a, &a_config, &config, vec![other]).await, Code::PermissionDenied);
        let posing = hello(&cluster_id, a.id().0);
        assert_eq!(answer_to(&a, &a_config, &config, vec![posing]).await, Code::PermissionDenied);
        let rude = answer_to(&a, &a_config, &config, vec![frame(None)]).await;
        assert_eq!(rude, Code::InvalidArgument);
    });
    let status = a.status();
    let peer = status.peers.iter().find(|peer| peer.node == b).expect("b is known");
    assert_eq!(peer.malformed, 3, "those of streams that had begun");
    a.stop();
}

/// Gives a stopped node a certificate that is valid between these days, counted from today.
fn certify(member: &Handle, dir: &Path, node: NodeId, (from, to): (i64, i64)) {
    let day = |days| Times::now(0).later_s + days * DAY_SECONDS;
    let request = Request::new().expect("key");
    let ca = member.read(Ca::from_tables).expect("the cluster's CA");
    let validity = Validity { not_before_s: day(from), not_after_s: day(to) };
    let certificate = ca.sign_for(&request.csr, node, validity).expect("signed");
    Files::new(dir).save(&request, &certificate, &ca.certificate).expect("saved");
}

fn restart(config: &Config) -> Handle {
    // A stopped node closes its socket in the background.
    let mut started = None;
    until("a start", WAIT, || {
        started = Cluster::start(config.clone()).ok();
        started.is_some()
    });
    started.expect("it has started")
}

#[test]
fn a_certificate_that_runs_out_or_is_not_valid_now_is_replaced_by_the_node_itself() {
    let dir = tempfile::tempdir().expect("directory");
    let (a, _, b_config, b) = two(dir.path());
    let load = || Files::new(&b_config.dir).load(&tls::provider()).expect("loads");
    for days in [(-1, 10), (364, 455), (-366, -275)] {
        certify(&a, &b_config.dir, b, days);
        assert!(load().validity.is_due(Times::now(0)));
        let again = restart(&b_config);
        until("a new certificate", WAIT, || !load().validity.is_due(Times::now(0)));
        until("b to be a member still", WAIT, || again.lease_valid() && a.lease_valid());
        assert_eq!(super::pki::node_of(&load().certified.cert[0]), Some(b));
        again.stop();
    }
    a.stop();
}

#[test]
fn a_node_whose_certificate_has_ended_before_it_got_the_state_joins_again_by_its_key() {
    let dir = tempfile::tempdir().expect("directory");
    let key = || JoinKey::derive(b"the join key that both nodes of this test have");
    let first = Config { key: key(), ..config(dir.path(), "a") };
    let a = Cluster::start(first.clone()).expect("a");
    until("a quorum", WAIT, || a.lease_valid());
    let seeds = Discovery::Static(vec![first.listen.expect("listens").to_string()]);
    let origin = Origin::Bootstrap { begin: None, seeds };
    let second = Config { key: key(), origin, ..config(dir.path(), "b") };
    let admitted = Cluster::make(second.clone()).expect("admitted");
    certify(&a, &second.dir, admitted, (-100, -10));
    let b = restart(&second);
    assert_ne!(b.id(), admitted);
    until("b to have the tables", WAIT, || b.secret("x").is_some() && b.lease_valid());
    assert!(a.read(|tables| tables.node(admitted).is_none()));
}

#[test]
fn a_node_that_its_certificate_keeps_out_says_so() {
    let dir = tempfile::tempdir().expect("directory");
    let (a, _, b_config, b) = two(dir.path());
    certify(&a, &b_config.dir, b, (364, 455));
    let obstacle = b_config.dir.join("pki/node.pem.tmp");
    std::fs::create_dir(&obstacle).expect("a folder in the way of the new file");
    let again = restart(&b_config);
    until("both faults", WAIT, || {
        matches!(
            again.certificate_faults()[..],
            [CertificateFault::NotRenewed(_), CertificateFault::OwnRefused]
        )
    });
    std::fs::remove_dir(&obstacle).expect("removed");
    until("b to heal", WAIT, || again.lease_valid() && again.certificate_faults().is_empty());
}

#[test]
fn a_peer_is_accepted_at_the_time_of_the_tables_if_the_machine_is_in_another_year() {
    let dir = tempfile::tempdir().expect("directory");
    let (a, a_config, b_config, b) = two(dir.path());
    a.stop();
    // The machine is a year ahead of the cluster, whose member cannot replace its certificate.
    certify(&a, &b_config.dir, b, (-366, -275));
    std::fs::create_dir(b_config.dir.join("pki/node.pem.tmp")).expect("a folder in the way");
    let _b = restart(&b_config);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("runtime");
    let connects = |days_ago: i64| {
        let cluster_ms = (Times::now(0).later_s - days_ago * DAY_SECONDS) * 1_000;
        let loaded = Files::new(&a_config.dir).load(&tls::provider()).expect("certificate");
        let current = CurrentCertificates::new(loaded, cluster_ms.cast_unsigned());
        let config = Arc::new(auth::client_config(&current).expect("TLS"));
        let address = b_config.listen.expect("listens").to_string();
        runtime.block_on(peer::connect(b, address, config)).map(drop)
    };
    until("a connection", WAIT, || connects(365).is_ok());
    until("a refusal", WAIT, || connects(0).is_err_and(|reason| reason.contains("expired")));
}

#[test]
fn connections_that_say_nothing_keep_no_member_out() {
    let dir = tempfile::tempdir().expect("directory");
    let (a, a_config, b_config, b) = two(dir.path());
    let hello = pb::PeerFrame {
        seq: 1,
        body: Some(Body::Hello(pb::Hello {
            version: FORMAT_VERSION,
            cluster_id: a.read(|tables| Bytes::copy_from_slice(tables.cluster_id())),
            node: b.0,
            address: String::new(),
            ..pb::Hello::default()
        })),
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.expect("runtime").block_on(async {
        let mut silent = Vec::new();
        for _ in 0..64 {
            let to = a_config.listen.expect("listens");
            silent.push(tokio::net::TcpStream::connect(to).await.expect("connected"));
        }
        let config = client(&b_config.dir);
        assert_eq!(answer_to(&a, &a_config, &config, vec![hello]).await, Code::Ok);
        let last = silent.last().expect("one").try_read(&mut [0]);
        let last = last.expect_err("it is open, as its time is not up yet");
        assert_eq!(last.kind(), std::io::ErrorKind::WouldBlock);
    });
    a.stop();
}

#[test]
fn a_member_reports_only_its_own_death() {
    let dir = tempfile::tempdir().expect("directory");
    let (a, a_config, b_config, b) = two(dir.path());
    let members = [(a.id(), a_config.listen.expect("listens").to_string())];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("runtime");
    let report = |node: NodeId| {
        let notice = pb::DeathNotice { node: node.0, ..pb::DeathNotice::default() };
        runtime.block_on(Cluster::report_death(&b_config.dir, &notice, &members)).expect("TLS")
    };
    until("the notice to be taken", WAIT, || report(b) == 1);
    assert_eq!(report(NodeId(b.0 + 1)), 0);
    a.stop();
}

#[test]
fn only_members_reach_the_services_of_the_edge() {
    let dir = tempfile::tempdir().expect("directory");
    let (a, a_config, mut b_config, b) = two(dir.path());
    b_config.origin = Origin::New;
    let again = Cluster::start(b_config).expect("b again");
    let mut connections = a.service_connections().expect("the queue");
    until("a quorum", WAIT, || a.lease_valid() && again.lease_valid());
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.expect("runtime").block_on(async {
        // While a token exists, a caller without a certificate passes the handshake.
        a.create_join_token(WAIT).await.expect("token");
        let ca = Files::new(&a_config.dir).load(&tls::provider()).expect("certificates").ca;
        let mut stranger = auth::joiner_config(super::pki::sha256(&ca)).expect("TLS");
        stranger.alpn_protocols = tls::alpn_with_services();
        let address = a_config.listen.expect("listens").to_string();
        if let Ok(channel) = peer::connect(a.id(), address, Arc::new(stranger)).await {
            MembershipClient::new(channel)
                .ask(pb::AskRequest::default())
                .await
                .expect_err("closed");
        }
        assert!(connections.try_recv().is_err(), "the stranger was passed on");

        until("a way to the services", WAIT, || again.service_channel(a.id()).is_ok());
        let channel = again.service_channel(a.id()).expect("a channel");
        tokio::spawn(async { MembershipClient::new(channel).ask(pb::AskRequest::default()).await });
        let connection = tokio::time::timeout(WAIT, connections.recv()).await.expect("in time");
        assert_eq!(connection.expect("a connection").connect_info().node, Some(b));
    });
    again.stop();
    a.stop();
}
