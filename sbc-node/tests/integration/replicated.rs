//! Tests how users' contacts go between a shard and the replicated tables, in a cluster of one.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_cdrs::ended::{self, Settler};
use sbc_cdrs::writer::{CdrWriter, Settings};
use sbc_cluster::{Cluster, Config, Handle, Limits};
use sbc_config as config;
use sbc_config::succession::{Made, core_config};
use sbc_config::{FailoverMode, Keys};
use sbc_contract::call_id::CallId;
use sbc_contract::media::fake::FakeAnchor;
use sbc_contract::net::{InterfaceId, Transport};
use sbc_contract::registrar::{AorRecord, AorState, BindingRecord, Gone, ReplicatedBinding};
use sbc_contract::{DynCore, Input, Record, StoreId, WallClock, Written};
use sbc_core::shard::Core;
use sbc_edge::shard::command::Command;
use sbc_edge::shard::delivery::Delivery;
use sbc_edge::shard::queue::mailbox;
use sbc_kit::eventually;
use sbc_store::bans::ClusterBans;
use sbc_store::binding::aor_key;
use sbc_store::cluster::{ClusterStore, Parts};
use sbc_store::commit::Store;
use sbc_store::items::ClusterItems;
use sbc_store::table_follower::TableFollower;

const CONFIG: &str = r#"
[[interface]]
name = "outside"
listen = ["udp://127.0.0.1:5060"]
media = { ports = "20000-20999" }
[[trunk]]
name = "phones"
interface = "outside"
[registrar]
trunk = "phones"
domains = ["example.com"]
auth = false
"#;

const NOW_MS: u64 = 1_700_000_000_000;

fn cluster(dir: &Path, pending: usize) -> Handle {
    let limits = Limits { pending, ..Limits::default() };
    Cluster::start(Config { limits, ..Config::new(dir, "n1") }).unwrap()
}

/// A contact that another node has received.
fn binding_of_other_node() -> ReplicatedBinding {
    let record = BindingRecord {
        contact: "sip:alice@192.0.2.9".into(),
        call_id: "1".into(),
        cseq: 1,
        path: "".into(),
        instance: "".into(),
        reg_id: 0,
        q: 1_000,
        methods: 0,
        natted: false,
        interface: InterfaceId(0),
        transport: Transport::Udp,
        local: "127.0.0.1:5060".parse().unwrap(),
        remote: "192.0.2.9:5060".parse().unwrap(),
        conn: None,
        flow_only: false,
        good_until_ms: NOW_MS + 3_600_000,
        upstream: None,
    };
    ReplicatedBinding { record, ours: false, keeper: false }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_contact_deleted_while_changes_were_missed_is_no_longer_called() {
    let dir = tempfile::tempdir().unwrap();
    let handle = cluster(dir.path(), 1_000);
    let now = Instant::now();
    let config = config::check(CONFIG, dir.path()).unwrap();
    let core = core_config(&config, None, &Keys::drawn(), Made::default()).unwrap();
    let hints = core.hint_key;
    let mut core: DynCore =
        Box::new(Core::new(Arc::new(core), [1; 32], WallClock::new(now, NOW_MS)));
    let aor = "alice@example.com";
    let state =
        AorState { aor: aor.into(), bindings: vec![binding_of_other_node()], deleted: Vec::new() };
    core.handle(now, Input::Bindings(Box::new(state)), &mut FakeAnchor::default());
    assert!(core.registrar().unwrap().registration(now, aor).is_some());
    let (shard, mailbox) = mailbox().unwrap();
    let follow = TableFollower {
        handle: handle.clone(),
        bans: ClusterBans::new(handle.clone()),
        delivery: Arc::new(Delivery::new(vec![shard])),
        names: Arc::default(),
        hints,
        stats: Arc::default(),
    };
    // At its start, as after every gap, it compares the shards with the tables.
    let task = tokio::spawn(follow.run());
    eventually("the end of the contact", || {
        match mailbox.next_command() {
            Some(Command::Job(job)) => job(&mut core, now, &mut FakeAnchor::default()),
            Some(Command::Input(input)) => core.handle(now, input, &mut FakeAnchor::default()),
            _ => {}
        }
        core.registrar().unwrap().registration(now, aor).is_none().then_some(())
    });
    task.abort();
    handle.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_logs_off_during_a_burst_is_deleted_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let handle = cluster(dir.path(), 4);
    let (shard, mailbox) = mailbox().unwrap();
    let cdrs = CdrWriter::start(Settings::default(), "n1").unwrap();
    let delivery = Arc::new(Delivery::new(vec![shard]));
    let parts = ended::Parts {
        handle: handle.clone(),
        name: "n1",
        data: dir.path(),
        delivery: Arc::clone(&delivery),
        sink: cdrs.sink(),
        searches: tokio::sync::mpsc::channel(1).0,
    };
    let store = ClusterStore::new(Parts {
        nas: Arc::default(),
        node_name: "n1".into(),
        handle: handle.clone(),
        delivery,
        holders: Arc::default(),
        takeover: Arc::default(),
        items: ClusterItems::new(handle.clone()),
        names: Arc::default(),
        mode: FailoverMode::None,
        linked: Arc::default(),
        reservations: tokio::sync::mpsc::channel(1).0,
        ended: Settler::new(parts).unwrap().0,
        stats: Arc::default(),
    });
    let key = aor_key("alice@example.com");
    let rows = || handle.read(|tables| tables.bindings(key).count());
    for contact in 0..8 {
        let hour = Duration::from_secs(3_600);
        let put = sbc_cluster::Command::put_binding(key, contact, hour, false, "contact".into());
        // A stall may cost the lease, without which no binding is written.
        eventually("a contact", || {
            let (done, result) = std::sync::mpsc::channel();
            handle.submit(put.clone(), hour, move |committed| done.send(committed).unwrap());
            result.recv().unwrap().ok()
        });
    }
    assert_eq!(rows(), 8);
    let write = |aor, gone| {
        let record = AorRecord { aor, bindings: Vec::new(), gone };
        store.write(0, StoreId(1), None, Record::Aor(Box::new(record)));
    };
    // Only four proposals fit. The others fail, as all do without a lease.
    let gone = (0..8).map(|contact| Gone { contact, own_only: false }).collect();
    write("alice@example.com".into(), gone);
    eventually("all deletes", || {
        if let Some(Command::Input(Input::RewriteBindings { aor, gone })) = mailbox.next_command() {
            write(aor, gone);
        }
        (rows() == 0).then_some(())
    });
    handle.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replicated_call_counts_as_ended_while_its_cdr_waits_for_the_relay() {
    let dir = tempfile::tempdir().unwrap();
    let handle = cluster(dir.path(), 1_000);
    let cdrs = CdrWriter::start(Settings::default(), "n1").unwrap();
    let delivery = Arc::new(Delivery::new(Vec::new()));
    let (calls, _settler) = Settler::new(ended::Parts {
        handle: handle.clone(),
        name: "n1",
        data: dir.path(),
        delivery: Arc::clone(&delivery),
        sink: cdrs.sink(),
        searches: tokio::sync::mpsc::channel(1).0,
    })
    .unwrap();
    calls.ending(CallId(1), Written::Committed);
    calls.ending(CallId(2), Written::Never);
    assert!(delivery.has_ended(CallId(1)));
    assert!(!delivery.has_ended(CallId(2)), "nothing would ever settle it");
    handle.stop();
}
