//! Captures of SRTP calls whose node dies, as tshark reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use sbc_kit::command::run;
use sbc_tests::baresip::{Baresip, Phone, frequency};
use sbc_tests::capture::Pcap;
use sbc_tests::node::Node;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::Value;

/// The SBC decrypts the calls to 72. It passes the keys of the calls to 74 on, and the kernel may relay those.
const ROUTES: &str = r#"
[[trunk]]
name = "plain"
interface = "core"
media-security = "plain"
peers = "10.2.0.10:5072"
sources = "10.2.0.10:5072"

[[route]]
source = "outside"
ruri = "72"
target = "plain"

[[trunk]]
name = "encrypted"
interface = "core"
peers = "10.2.0.10:5074"
sources = "10.2.0.10:5074"

[[route]]
source = "outside"
ruri = "74"
target = "encrypted"

"#;
const CALLER: &str = "10.1.0.10";
const CALLEE: &str = "10.2.0.10";
const CALLER_HZ: u32 = 440;
const CALLEE_HZ: u32 = 1_000;

fn config(_: &Path, config: String) -> String {
    let outside = "peers = \"10.1.0.10\"";
    let sources = "sources = [\"10.1.0.10:5072\", \"10.1.0.10:5074\"]";
    // Without a capture, the history would keep the messages of no successful call.
    config.replace(outside, &format!("{outside}\n{sources}")) + "[history]\nladders = 0.0\n"
}

fn phone(three: &Three, host: &str, number: u16, is_encrypted: bool) -> Baresip {
    let is_caller = host == CALLER;
    let user = if is_caller { format!("+49305551{number}") } else { number.to_string() };
    let uri = format!("sip:{number}@10.1.0.100");
    let phone = Phone {
        user: &user,
        listen: &format!("{host}:50{number}"),
        transport: "udp",
        tone_hz: if is_caller { CALLER_HZ } else { CALLEE_HZ },
        params: "",
        dial: is_caller.then_some(&uri),
        quit_after_s: 200,
    };
    let encryption = if is_encrypted { ";mediaenc=srtp-mand" } else { "" };
    let account = format!("<sip:{user}@{host}>;regint=0{encryption}");
    let ns = three.net.ns(if is_caller { "out" } else { "in" });
    Baresip::start_as(&ns, three.dir.path(), &phone, &account, "module srtp.so\n")
}

fn call_to(node: &Node, trunk: &str) -> String {
    let calls = node.ctl("calls list");
    let call = calls["calls"].as_array().expect("a list").iter().find(|it| it["trunk_b"] == trunk);
    call.expect("the call")["id"].as_str().expect("an id").to_owned()
}

fn listed(node: &Node, list: &str) -> Vec<Value> {
    node.ctl("capture list")[list].as_array().expect("a list").clone()
}

/// Waits until an export has the parts of all nodes and the end of the call.
fn export(node: &Node, dir: &Path, call: &str) -> Pcap {
    wait_for("a complete export", LONG, || {
        let pcap = Pcap { file: dir.join(format!("call-{call}.pcapng")) };
        for name in [pcap.file.clone(), dir.join(format!("call-{call}-incomplete.pcapng"))] {
            let _absent = std::fs::remove_file(name);
        }
        let (code, _) = node.ctl_text(&format!("calls export {call} --to {}", dir.display()));
        (code == 0 && pcap.contains("BYE sip:") && pcap.contains("INVITE sip:")).then_some(pcap)
    })
}

/// The RTP packets between two addresses that one node has captured, each with its sequence number.
type Streams = BTreeMap<([String; 2], String), Vec<(u16, Vec<u8>)>>;

fn streams(pcap: &Pcap) -> Streams {
    let fields = ["ip.src", "ip.dst", "frame.interface_name", "rtp.seq", "rtp.payload"];
    let mut streams = Streams::new();
    for row in pcap.fields("rtp && !(frame.comment contains \"dropped: \")", &fields) {
        let [from, to, node, sequence, payload] = row.try_into().expect("five fields");
        let byte = |at| u8::from_str_radix(&payload[at..at + 2], 16).expect("hexadecimal digits");
        let packet = (
            sequence.parse().expect("a number"),
            (0..payload.len()).step_by(2).map(byte).collect(),
        );
        streams.entry(([from, to], node)).or_default().push(packet);
    }
    streams
}

/// Asserts that both nodes have captured all four streams without a gap, with the tone of their sender.
fn assert_intact(pcap: &Pcap, dir: &Path) {
    let streams = streams(pcap);
    let directions: BTreeSet<_> = streams.keys().map(|(ends, _)| ends.join(" > ")).collect();
    let expected = [
        "10.1.0.10 > 10.1.0.100",
        "10.1.0.100 > 10.1.0.10",
        "10.2.0.10 > 10.2.0.100",
        "10.2.0.100 > 10.2.0.10",
    ];
    assert_eq!((directions, streams.len()), (expected.map(str::to_owned).into(), 8));
    for (stream, packets) in &streams {
        let ([from, to], _) = stream;
        let numbers = Vec::from_iter(packets.iter().map(|(number, _)| *number));
        let is_jump = |[before, after]: &&[u16; 2]| before.wrapping_add(1) != *after;
        let jumps = Vec::from_iter(numbers.array_windows().filter(is_jump));
        let (file, first, last) = (pcap.file.display(), numbers[0], numbers[numbers.len() - 1]);
        assert!(jumps.is_empty(), "{stream:?} of {file}, {first} to {last}, jumps at {jumps:?}");
        assert!(packets.iter().all(|(_, payload)| payload.len() == 160), "{stream:?} lacks audio");
        let file = dir.join("stream.al");
        let audio: Vec<u8> = packets.iter().flat_map(|(_, payload)| payload).copied().collect();
        std::fs::write(&file, audio).expect("a file");
        let (hertz, seconds) = frequency(&file);
        let sent = f64::from(if from == CALLER || to == CALLEE { CALLER_HZ } else { CALLEE_HZ });
        assert!((hertz - sent).abs() < sent * 0.05, "{stream:?} has {hertz} Hz");
        assert!(seconds >= 1.0, "{stream:?} has {seconds} s");
    }
    assert_eq!(pcap.count("_ws.malformed"), 0);
}

/// The number of streams in Wireshark's analysis, which tells them apart by their SSRCs too.
fn analysed_streams(pcap: &Pcap) -> usize {
    let table =
        run(Command::new("tshark").args(["-n", "-q", "-z", "rtp,streams", "-r"]).arg(&pcap.file));
    table.lines().filter(|line| line.contains("g711A")).count()
}

fn assert_no_keys(pcap: &Pcap) {
    let attributes = pcap.fields("sdp", &["sdp.media_attr"]).concat().join(",");
    let keys: Vec<&str> = attributes.split("inline:").skip(1).collect();
    assert!(
        !keys.is_empty() && keys.iter().all(|key| key.starts_with(&"x".repeat(40))),
        "{keys:?}"
    );
}

#[test]
fn tshark_finds_four_intact_streams_in_the_captures_of_srtp_calls_that_were_taken_over() {
    if !can_make_namespaces("captures") {
        return;
    }
    let mut three = Three::with(Plan { routes: ROUTES, edit: config, ..Plan::default() });
    let dir = three.dir.path().to_owned();
    let owner = three.holder();
    let other = owner % 3 + 1;
    // One call is captured by a standing order, and one while it is up. Neither command goes to their node.
    three.node(other).order("capture next --number 0305551-72 --audio");
    wait_for("the order", LONG, || listed(three.node(owner), "orders").pop());
    let callees = [phone(&three, CALLEE, 72, false), phone(&three, CALLEE, 74, true)];
    let mut callers = [72, 74].map(|number| phone(&three, CALLER, number, true));
    let hear = |callers: &[Baresip], seconds| {
        std::thread::scope(|scope| {
            for phone in callees.iter().chain(callers) {
                scope.spawn(move || phone.wait_hears(seconds, LONG));
            }
        });
    };
    hear(&callers, 1);
    let calls = ["plain", "encrypted"].map(|trunk| call_to(three.node(owner), trunk));
    three.node(other).order(&format!("capture call {} --audio", calls[1]));
    hear(&callers, 2);
    wait_for("the end of the order", LONG, || {
        listed(three.node(other), "orders").is_empty().then_some(())
    });
    three.node(owner).wait_copied();

    three.kill(owner);
    let survivor = three.survivor(owner);
    three.wait_carried(&[survivor], 2);
    hear(&callers, 2);
    callers.iter_mut().for_each(Baresip::quit);
    three.wait_carried(&[survivor], 0);
    let words = format!("calls export {} --to {}", calls[0], dir.display());
    assert_eq!(three.node(survivor).ctl_text(&words).0, 1, "the first part is on the dead node");

    three.restart(owner);
    let node = three.node(survivor);
    let [decrypted, passed] = calls.each_ref().map(|call| export(node, &dir, call));
    for pcap in [&decrypted, &passed] {
        assert_intact(pcap, &dir);
        assert_no_keys(pcap);
    }
    assert_eq!(analysed_streams(&passed), 4);
    assert!(passed.contains("Before the capture, stream 0 from side A"));
    // A node that encrypts with another node's key must use a new SSRC.
    assert_eq!(analysed_streams(&decrypted), 5);

    node.order("erase +4930555172");
    let left: Vec<_> = listed(node, "parts").iter().map(|part| part["call"].clone()).collect();
    assert_eq!(left, [calls[1].as_str(); 2]);
}
