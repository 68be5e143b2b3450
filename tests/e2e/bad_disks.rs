//! Members of a cluster whose disks hang or fill up.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use sbc_tests::net::{Net, exchange_within, run};
use sbc_tests::node::Node;
use sbc_tests::three::{LONG, Load, Plan, Three, until_new_calls};
use sbc_tests::{can_make_namespaces, wait_for};

const CALLS: u64 = 10;
/// The longest allowed audio gap: much shorter than the disk hangs, and longer than any busy
/// machine needs.
const GAP_MAX: Duration = Duration::from_secs(5);

/// The node whose disk hangs leads the cluster and has the calls. Another node soon takes over
/// both, the calls continue with audio and end with one CDR each, and the node is a member
/// again once its disk works.
#[test]
fn calls_leave_a_node_whose_disk_hangs() {
    if !can_make_namespaces("a disk that hangs") {
        return;
    }
    let three = Three::with(Plan { own_disks: true, ..Plan::default() });
    let owner = three.holder();
    three.lead(owner);
    let load = Load::start(&three, CALLS, CALLS);
    load.mark();
    let hung = three.hang_disk(owner);
    let survivor = three.survivor(owner);
    three.wait_carried(&[survivor], load.total());
    let gaps = load.heard_again();
    assert!(gaps.longest < GAP_MAX, "silent for {:?}", gaps.longest);
    until_new_calls(&three);
    drop(hung);
    three.wait_up(3);
    load.end(&three);
}

/// A node with its log, CDRs and history on one volume. It has no route, so it refuses every call.
const ON_ONE_VOLUME: &str = r#"
node.name = "n1"
admin.socket = "@DIR@/sbc.sock"
cdr.file = "@DIR@/volume/cdr.jsonl"
history.directory = "@DIR@/volume/history"
cluster = { data = "@DIR@/volume/raft", listen = "127.0.0.1:7000" }
interface = [{ name = "all", listen = ["udp://10.1.0.11:5060"], media = { ports = "20000-20099" } }]
trunk = [{ name = "pbx", interface = "all", peers = "10.1.0.10" }]
"#;

/// A tmpfs of 128 MiB, of which a cluster reserves more than 32.
struct Volume(PathBuf);

impl Volume {
    fn mount(place: PathBuf) -> Volume {
        std::fs::create_dir_all(&place).expect("a directory");
        run("mount", &format!("-t tmpfs -o size=128m tmpfs {}", place.display()));
        Volume(place)
    }

    fn free_bytes(&self) -> u64 {
        let disk = nix::sys::statvfs::statvfs(&self.0).expect("the volume");
        disk.blocks_available() * disk.fragment_size()
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // A failure here must not hide that of the test.
        drop(Command::new("umount").arg("--lazy").arg(&self.0).status());
    }
}

#[test]
fn cdrs_and_history_leave_the_log_its_room_on_a_filling_volume() {
    if !can_make_namespaces("a volume that fills up") {
        return;
    }
    let net = Net::new(&["pbx", "n1"]);
    net.link("pbx", "10.1.0.10/24", "n1", "10.1.0.11/24");
    let dir = tempfile::tempdir().expect("a directory");
    let volume = Volume::mount(dir.path().join("n1/volume"));
    let node = Node::start(&net.ns("n1"), dir.path(), "n1", ON_ONE_VOLUME);
    let alarms = || node.ctl("status")["alarms"].to_string();
    let cdrs = || std::fs::read_to_string(volume.0.join("cdr.jsonl")).expect("the CDR file");
    let call = |id: &str| {
        let invite = format!(
            "INVITE sip:1@10.1.0.11 SIP/2.0\r\nVia: SIP/2.0/UDP 10.1.0.10;rport;branch=z9hG4bK{id}\r\n\
             From: <sip:2@10.1.0.10>;tag=1\r\nTo: <sip:1@10.1.0.11>\r\nCall-ID: {id}\r\n\
             CSeq: 1 INVITE\r\nContact: <sip:2@10.1.0.10>\r\nMax-Forwards: 70\r\n\
             Content-Length: 0\r\n\r\n"
        );
        let (from, to) = ("10.1.0.10:0", "10.1.0.11:5060");
        let response = exchange_within(LONG, &net.ns("pbx"), from, to, invite.as_bytes());
        assert!(response.starts_with(b"SIP/2.0 "), "no response to {id}");
    };

    let filler = volume.0.join("filler");
    let bytes = volume.free_bytes() - (24 << 20);
    run("fallocate", &format!("-l {bytes} {}", filler.display()));
    // The CDR writer notices the lack of room only when it has a CDR.
    let mut attempts = 0;
    wait_for("CDRs to wait", LONG, || {
        attempts += 1;
        call(&format!("attempt-{attempts}"));
        alarms().contains("cdr-write-failing").then_some(())
    });
    call("waits-for-room");
    wait_for("history to stop", LONG, || alarms().contains("reserved for the").then_some(()));
    node.join_token();
    assert!(!cdrs().contains("waits-for-room"));

    std::fs::remove_file(filler).expect("room");
    wait_for("the CDR", LONG, || cdrs().contains("waits-for-room").then_some(()));
    wait_for("the alarms to end", LONG, || {
        let alarms = alarms();
        (!alarms.contains("cdr-write-failing") && !alarms.contains("reserved for the"))
            .then_some(())
    });
    assert_eq!(node.sum("sbc_cdr_lost"), 0.0);
}
