//! Calls that are recorded to files and to a recorder: the right tones arrive in the right place, also
//! after the death of a node.

mod evidence;
mod recorder;
mod storage;
mod tones;

use std::path::Path;
use std::process::Command;

use sbc_kit::http;
use sbc_tests::agent::{Agent, Direction};
use sbc_tests::bed::{Bed, V4};
use sbc_tests::net::{Net, stream_in};
use sbc_tests::node::Node;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::Value;

use self::recorder::Recorder;
use self::tones::{SAMPLES, Voice, tone_of};

/// The tones of the three people, and that of the caller while the recording is paused.
const CALLER_HZ: usize = 400;
const CALLEE_HZ: usize = 800;
const TARGET_HZ: usize = 1_000;
const SECRET_HZ: usize = 2_000;

const TOKEN: &str = "a-token-for-the-tests";
const BOTH_STREAMS: [&str; 2] = ["1 sendonly", "2 sendonly"];

/// Records the calls of trunk `outside` to files and to the recorder.
fn recorded(config: &str, mode: &str) -> String {
    let outside = "name = \"outside\"\n";
    let config = config.replacen(outside, &format!("{outside}record = \"{mode}\"\n"), 1);
    let address = recorder::ADDRESS;
    format!(
        r#"{config}
[recording]
directory = "@DIR@/recordings"
timeout = "10s"

[[recording.recorder]]
name = "archive"
trunks = ["srs"]

[[trunk]]
name = "srs"
interface = "core"
peers = "{address}"
sources = "{address}"
"#
    )
}

/// A phone, and its media.
struct Person {
    phone: Agent,
    voice: Voice,
}

impl Person {
    fn new(ns: &str, name: &'static str, host: &str, media_port: u16, sbc: &str) -> Person {
        let sbc = format!("{sbc}:5060").parse().expect("an address");
        let phone = Agent::new(ns, name, &format!("{host}:5060"), sbc);
        Person { phone, voice: Voice::new(ns, &format!("{host}:{media_port}")) }
    }

    /// Answers an INVITE and sends a tone.
    fn answer(&mut self, direction: Direction, hz: usize) {
        self.voice.send(self.phone.answer(self.voice.address, direction), hz);
    }
}

/// A call from the outside to 1234 inside, through the SBC at these two addresses.
fn call(net: &Net, outside: &str, inside: &str) -> (Person, Person) {
    let mut caller = Person::new(&net.ns("out"), "alice", "10.1.0.10", 40_000, outside);
    let mut callee = Person::new(&net.ns("in"), "bob", "10.2.0.10", 41_000, inside);
    caller.phone.invite("1234", caller.voice.address);
    callee.answer(Direction::Both, CALLEE_HZ);
    caller.voice.send(caller.phone.answered(), CALLER_HZ);
    // Skips retransmissions of the INVITE, which a slow answer causes.
    callee.phone.ask("OPTIONS", "sbc", inside, "");
    (caller, callee)
}

fn call_id(node: &Node) -> String {
    node.ctl("calls list")["calls"][0]["id"].as_str().expect("a call").to_owned()
}

/// Sends a command of an application. Returns the status.
fn post(node: &Node, path: &str, body: &str) -> String {
    let stream = stream_in(node.ns(), "127.0.0.1:8088");
    stream.set_read_timeout(Some(LONG)).expect("timeout");
    let response = http::ask(stream, &format!("POST {path}"), &[&http::bearer(TOKEN)], body);
    http::status(&response.expect("a response")).to_string()
}

/// The parts of a CDR that have `key`: `file` or `recorder`.
fn parts<'c>(cdr: &'c Value, key: &str) -> Vec<&'c Value> {
    let all = cdr["recordings"].as_array().expect("recordings");
    all.iter().filter(|part| part[key].is_string()).collect()
}

/// Checks the digest of a part's file. Returns the tones of its left and right channel, each once for as
/// long as it lasted.
fn tones_in(node_dir: &Path, part: &Value) -> [Vec<usize>; 2] {
    let path = node_dir.join("recordings").join(part["file"].as_str().expect("a file"));
    let sum = Command::new("sha256sum").arg(&path).output().expect("sha256sum").stdout;
    assert_eq!(part["digest"].as_str(), String::from_utf8_lossy(&sum).split(' ').next(), "{part}");
    let wav = std::fs::read(&path).expect("the file");
    assert_eq!((&wav[..4], &wav[8..12]), (&b"RIFF"[..], &b"WAVE"[..]));
    assert_eq!(wav[20..28], [6, 0, 2, 0, 0x40, 0x1f, 0, 0], "A-law, two channels, 8 kHz");
    let data = wav.windows(4).position(|name| name == b"data").expect("a data chunk") + 8;
    [0, 1].map(|channel| {
        let samples: Vec<u8> = wav[data..].iter().skip(channel).step_by(2).copied().collect();
        // Packets begin anywhere in the file, so a piece may hold the ends of two tones.
        let known = [CALLER_HZ, CALLEE_HZ, TARGET_HZ, SECRET_HZ];
        let tones = samples.chunks(SAMPLES).filter_map(tone_of).filter(|hz| known.contains(hz));
        let mut tones: Vec<usize> = tones.collect();
        tones.dedup();
        tones
    })
}

#[test]
fn file_and_recorder_follow_a_call_through_hold_pause_and_transfer() {
    if !can_make_namespaces("recording") {
        return;
    }
    let bed = Bed::prepared(V4, "udp", |_, config| {
        let control = format!("[control]\nlisten = \"127.0.0.1:8088\"\ntoken = \"{TOKEN}\"\n");
        let route = "[[route]]\nsource = \"outside\"\nruri = \"2\"\ntarget = \"inside2\"\n";
        recorded(&format!("{config}{control}{route}"), "required")
    });
    let node = bed.node();
    let recorder = Recorder::start(&bed.net.ns("in"));
    let hear = |first, second| {
        recorder.labels[0].hears(first);
        recorder.labels[1].hears(second);
    };
    let (mut caller, mut callee) = call(&bed.net, V4.advertised, V4.sbc_in);
    let first = recorder.invite(1);
    assert_eq!(first.streams, BOTH_STREAMS);
    assert_eq!(first.senders, ["alice 1", "1234 2"]);
    hear(CALLER_HZ, CALLEE_HZ);

    callee.phone.reinvite(callee.voice.address, Direction::SendOnly);
    caller.answer(Direction::RecvOnly, CALLER_HZ);
    callee.phone.answered();
    let held = recorder.invite(2);
    assert_eq!(held.streams, ["1 inactive", "2 sendonly"]);
    assert_eq!(held.senders, ["alice", "1234 2"]);
    recorder.labels[1].hears(CALLEE_HZ);
    caller.phone.reinvite(caller.voice.address, Direction::Both);
    callee.answer(Direction::Both, CALLEE_HZ);
    let to_sbc = caller.phone.answered();
    assert_eq!(recorder.invite(3).streams, BOTH_STREAMS);
    hear(CALLER_HZ, CALLEE_HZ);

    let id = call_id(node);
    assert_eq!(post(node, &format!("/v1/calls/{id}/record-stop"), ""), "409");
    assert_eq!(post(node, &format!("/v1/calls/{id}/record-pause"), r#"{"by":"anna"}"#), "202");
    assert_eq!(recorder.invite(4).streams, ["1 inactive", "2 inactive"]);
    assert_eq!(node.ctl(&format!("calls show {id}"))["recording"], "paused");
    for hz in [CALLER_HZ, SECRET_HZ, CALLER_HZ] {
        caller.voice.send(to_sbc, hz);
        callee.voice.ear.hears(hz);
    }
    node.order(&format!("calls record {id} resume"));
    assert_eq!(recorder.invite(5).streams, BOTH_STREAMS);
    hear(CALLER_HZ, CALLEE_HZ);

    let mut target = Person::new(&bed.net.ns("in"), "carol", V4.inside2, 42_000, V4.sbc_in);
    node.order(&format!("calls transfer {id} 2000"));
    target.answer(Direction::Both, TARGET_HZ);
    caller.answer(Direction::Both, CALLER_HZ);
    callee.phone.gone(LONG);
    assert_eq!(recorder.invite(6).senders, ["alice 1", "2000 2", "1234"]);
    hear(CALLER_HZ, TARGET_HZ);
    caller.phone.bye();
    target.phone.gone(LONG);

    assert_eq!(recorder.bye(), (first.call_id.clone(), 6));
    let heard = recorder.labels.each_ref().map(|label| label.heard());
    assert_eq!(heard, [vec![CALLER_HZ], vec![CALLEE_HZ, TARGET_HZ]]);
    let mut cdrs = node.wait_cdrs(2);
    cdrs.sort_by_key(|cdr| cdr["transfer_of"].is_string());
    for (cdr, right, pauses) in [(&cdrs[0], CALLEE_HZ, 1), (&cdrs[1], TARGET_HZ, 0)] {
        let ([file], [dialog]) = (&parts(cdr, "file")[..], &parts(cdr, "recorder")[..]) else {
            panic!("{cdr}")
        };
        assert_eq!(tones_in(&node.dir, file), [[CALLER_HZ], [right]]);
        assert_eq!(dialog["call_id"], *first.call_id);
        for part in [file, dialog] {
            let gaps = part["gaps"].as_array().expect("gaps").iter();
            assert_eq!(gaps.filter(|gap| gap["cause"] == "pause").count(), pauses, "{part}");
        }
    }
    bed.finish();
}

/// Kills the node of a recorded call. With `reinvite`, its addresses die with it.
fn survive(failover: &'static str) {
    let edit =
        |_: &Path, config: String| recorded(&config, "always") + "[history]\nladders = 1.0\n";
    let mut three = Three::with(Plan { failover, edit, ..Plan::default() });
    let floats = failover == "address";
    let owner = if floats { three.holder() } else { 1 };
    let host = if floats { 100 } else { three.host(owner) };
    let recorder = Recorder::start(&three.net.ns("in"));
    let (mut caller, mut callee) =
        call(&three.net, &format!("10.1.0.{host}"), &format!("10.2.0.{host}"));
    let dialog = recorder.invite(1).call_id;
    recorder.labels[0].hears(CALLER_HZ);
    three.node(owner).wait_committed();

    three.kill(owner);
    let others: Vec<usize> = (1..=3).filter(|number| *number != owner).collect();
    three.wait_carried(&others, 1);
    let next = *others.iter().find(|number| three.calls(**number) == 1).expect("the next node");
    if !floats {
        caller.answer(Direction::Both, CALLER_HZ);
        callee.answer(Direction::Both, CALLEE_HZ);
        assert_eq!(recorder.invite(2).call_id, dialog);
    }
    recorder.labels[0].hears(CALLER_HZ);
    recorder.labels[1].hears(CALLEE_HZ);
    caller.phone.bye();
    callee.phone.gone(LONG);

    assert_eq!(recorder.bye(), (dialog, if floats { 1 } else { 2 }));
    let cdr = three.node(next).wait_cdrs(1).remove(0);
    for key in ["file", "recorder"] {
        let [before, after] = parts(&cdr, key)[..] else { panic!("{cdr}") };
        assert_eq!([&before["node"], &after["node"]], [&format!("n{owner}"), &format!("n{next}")]);
        assert_eq!([&before["cause"], &after["cause"]], [&Value::from("takeover"), &Value::Null]);
    }
    let files = parts(&cdr, "file");
    assert_eq!(tones_in(&three.node(next).dir, files[1]), [[CALLER_HZ], [CALLEE_HZ]]);
    if floats {
        let third = *others.iter().find(|number| **number != next).expect("the third node");
        let name = files[1]["file"].as_str().expect("a file");
        let second = three.node(next).dir.join("recordings").join(name);
        evidence::export_and_erase_a_part(three.node(third), &cdr, &second);
        three.restart(owner);
        let left = three
            .node(owner)
            .dir
            .join("recordings")
            .join(files[0]["file"].as_str().expect("a file"));
        wait_for("the node to finish the file that it left", LONG, || left.exists().then_some(()));
        evidence::export_and_erase_the_rest(three.node(third), &cdr, &left);
    }
}

#[test]
fn a_recording_goes_on_as_a_new_part_when_its_node_is_killed() {
    if can_make_namespaces("recording") {
        survive("address");
    }
}

#[test]
fn a_recorder_is_reinvited_when_the_addresses_die_with_the_node() {
    if can_make_namespaces("recording") {
        survive("reinvite");
    }
}
