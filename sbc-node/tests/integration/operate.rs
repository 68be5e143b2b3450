//! Tests faults around a node and what an operator can do: a dead shard, a full disk, changed DNS
//! names, probes of trunks, and the log level.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::billing::busy;
use crate::process::{Answered, Node, Phone, sbcctl};
use crate::zone::{A, NAPTR, SRV, Zone, naptr, srv};
use sbc_kit::command::{binary, outcome};
use sbc_kit::eventually;
use sbc_kit::http;
use sbc_kit::ports::free_local;
use serde_json::Value;

pub(crate) fn stat(node: &Node, name: &str) -> f64 {
    let reply = node.ctl(&format!("stats {name}"));
    reply["stats"].as_array().unwrap().iter().filter_map(|s| s["value"].as_f64()).sum()
}

/// Makes a thread's next wait for sockets fail, as if its epoll descriptor were invalid.
#[cfg(target_arch = "x86_64")]
fn break_poller(pid: nix::unistd::Pid, thread: &str) {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let named = |path: &Path| {
        std::fs::read_to_string(path.join("comm")).is_ok_and(|name| name.trim() == thread)
    };
    let task = tasks.map(|t| t.path()).find(|path| named(path)).expect("the thread");
    let tid: i32 = task.file_name().unwrap().to_str().unwrap().parse().unwrap();
    let waits = [libc::SYS_epoll_wait, libc::SYS_epoll_pwait, libc::SYS_epoll_pwait2];
    // SAFETY: plain ptrace and wait calls on a thread of our own child; `regs` outlives them.
    unsafe {
        let none = std::ptr::null_mut::<libc::c_void>();
        assert_eq!(libc::ptrace(libc::PTRACE_SEIZE, tid, none, none), 0, "ptrace");
        eventually("the thread to wait for sockets", || {
            assert_eq!(libc::ptrace(libc::PTRACE_INTERRUPT, tid, none, none), 0);
            assert_eq!(libc::waitpid(tid, std::ptr::null_mut(), libc::__WALL), tid);
            let mut regs: libc::user_regs_struct = std::mem::zeroed();
            let at = (&raw mut regs).cast::<libc::c_void>();
            assert_eq!(libc::ptrace(libc::PTRACE_GETREGS, tid, none, at), 0);
            if !waits.iter().any(|call| u64::try_from(*call) == Ok(regs.orig_rax)) {
                // It was busy with something else.
                assert_eq!(libc::ptrace(libc::PTRACE_CONT, tid, none, none), 0);
                return None;
            }
            // Return EBADF, and do not restart the interrupted call.
            regs.rax = u64::from_ne_bytes((-i64::from(libc::EBADF)).to_ne_bytes());
            regs.orig_rax = u64::MAX;
            let at = (&raw mut regs).cast::<libc::c_void>();
            assert_eq!(libc::ptrace(libc::PTRACE_SETREGS, tid, none, at), 0);
            Some(())
        });
        assert_eq!(libc::ptrace(libc::PTRACE_DETACH, tid, none, none), 0);
    }
}

#[test]
#[cfg(target_arch = "x86_64")]
fn a_node_that_loses_a_shard_ends_with_70_and_says_which() {
    let mut node = Node::start();
    break_poller(node.proc.pid(), "shard-1");
    assert_eq!(node.wait(), Some(70));
    let errors = node.proc.output();
    assert!(errors.contains("sbc-node: shard 1 died: "), "{errors}");
}

/// The node must exit by itself, neither killed by the signal's default
/// action nor missing the signal.
#[test]
fn sigterm_is_handled_during_the_start() {
    for _ in 0..10 {
        Node::begin().stop();
    }
}

#[test]
fn probes_at_once_on_request() {
    let node = Node::start();
    let carrier = Phone::at(node.carrier);
    // Without probing, the command fails.
    assert_eq!(node.ctl_text("trunks probe carrier").0, 1);
    assert_eq!(node.ctl_text("trunks probe nobody").0, 1);
    node.edit(|text| {
        let carrier = "name = \"carrier\"\n";
        text.replace(
            carrier,
            &format!(
                "{carrier}probe = {{ interval = \"1h\", timeout = \"30s\", down-after = 1 }}\n"
            ),
        )
    });
    assert_eq!(node.ctl("config reload")["applied"], true);
    // The first regular probe may be up to an hour away; a requested one is sent at once.
    // A request starts none while the node has yet to handle the answer to the last one.
    let probe = || {
        eventually("a probe", || {
            assert_eq!(node.ctl("trunks probe carrier")["trunk"]["name"], "carrier");
            carrier.poll("OPTIONS ")
        })
    };
    for _ in 0..2 {
        carrier.answer(&probe(), 200, "OK", false);
    }
    let state = || node.ctl("trunks list")["trunks"][1]["state"].as_str().unwrap().to_owned();
    let up = state();
    carrier.answer(&probe(), 503, "Service Unavailable", false);
    eventually("the trunk to be down", || (state() != up).then_some(()));
}

#[test]
fn the_log_level_changes_at_run_time_and_bad_ones_change_nothing() {
    let node = Node::start();
    let level = || node.ctl("log level")["level"].as_str().unwrap().to_owned();
    assert_eq!(level(), "warn");
    node.ctl("log level info,sbc_core=debug");
    assert_eq!(level(), "info,sbc_core=debug");
    assert_eq!(node.ctl_text("log level sbc_core=loudly").0, 1);
    assert_eq!(level(), "info,sbc_core=debug");
}

#[test]
fn a_node_runs_with_mistakes_that_check_and_reload_refuse() {
    let node = Node::start();
    let late = "[[route]]\nname = \"late\"\nsource = \"pbx\"\ntarget = \"carrier\"\n";
    let other = node.path("other.toml");
    let own = std::fs::read_to_string(node.path("sbc.toml")).unwrap();
    std::fs::write(&other, own.replace("max-calls = 100", "max-calls = 50")).unwrap();
    let (code, out) = node.ctl_text(&format!("config diff {}", other.display()));
    assert!(code == 0 && out.contains("100 → 50"), "{out}");
    node.edit(|text| text + late);
    for command in ["config check", "config diff", "config reload"] {
        let (code, out) = node.ctl_text(&format!("--output json {command}"));
        assert!(code == 1 && out.contains("is never reached"), "{command}: {out}");
    }
    // A restart still accepts the file, because an earlier release may have accepted it.
    let node = node.restarted();
    assert_eq!(node.ctl("config reload")["applied"], true);
    node.stop();
}

#[test]
fn a_reader_that_has_seen_enough_ends_sbcctl_quietly() {
    let node = Node::start();
    for command in ["stats", "trunks list"] {
        let mut ctl = node
            .sbcctl(command)
            .stdout(std::process::Stdio::piped())
            .stderr(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        drop(ctl.stdout.take());
        let ended = ctl.wait_with_output().unwrap();
        assert!(ended.status.success() && ended.stderr.is_empty(), "{ended:?}");
    }
    node.stop();
}

#[test]
fn a_standalone_node_exports_the_cdrs_of_a_period() {
    let node = Node::start();
    let (caller, callee) = (Phone::at(node.pbx), Phone::at(node.carrier));
    busy(&node, &caller, &callee, "1");
    let written = node.wait_cdrs(1).remove(0);
    let (code, lines) = node.ctl_text("cdr export --since 2020-01-01");
    assert_eq!((code, serde_json::from_str::<Value>(&lines).unwrap()), (0, written.clone()));
    assert_eq!(node.ctl_text("cdr export --until 2020-01-01"), (0, String::new()));
    let (code, sheet) = node.ctl_text("cdr export --format csv");
    let calls: Vec<_> = sheet.lines().filter_map(|row| row.split(',').next()).collect();
    // An id that looks like a number has an apostrophe.
    let calls: Vec<_> = calls.iter().map(|call| call.trim_start_matches('\'')).collect();
    assert_eq!((code, calls), (0, vec!["call", written["call"].as_str().unwrap()]));
    assert_eq!(node.ctl_text("cdr export --since 1h --until 2h").0, 1);
    node.stop();
}

#[test]
fn a_full_disk_is_logged_and_loses_no_record() {
    let node = Node::start();
    let (caller, callee) = (Phone::at(node.pbx), Phone::at(node.carrier));
    let file = node.path("cdr.jsonl");
    busy(&node, &caller, &callee, "1");
    node.wait_cdrs(1);
    // Replace the file by one that cannot be written.
    std::fs::rename(&file, node.path("before")).unwrap();
    std::os::unix::fs::symlink("/dev/full", &file).unwrap();
    for call in 2..5 {
        busy(&node, &caller, &callee, &call.to_string());
    }
    eventually("the alarm", || {
        node.ctl("status")["alarms"].to_string().contains("cdr-write-failing").then_some(())
    });
    eventually("the errors to count", || (stat(&node, "sbc_cdr_errors") >= 1.0).then_some(()));
    assert_eq!(stat(&node, "sbc_cdr_queued"), 3.0);
    // Calls continue meanwhile. Once there is space, all CDRs are written.
    std::fs::remove_file(&file).unwrap();
    let written: Vec<Value> = node.wait_cdrs(3);
    assert_eq!(written.len(), 3);
    eventually("the alarm to end", || {
        node.ctl("status")["alarms"].as_array().is_none_or(Vec::is_empty).then_some(())
    });
    assert_eq!(stat(&node, "sbc_cdr_lost"), 0.0);
    eventually("the count", || (stat(&node, "sbc_cdr_written") == 4.0).then_some(()));
    node.stop();
}

#[test]
fn a_removed_file_is_created_again() {
    let node = Node::start_with_cdr("cdr/records.jsonl");
    let (caller, callee) = (Phone::at(node.pbx), Phone::at(node.carrier));
    busy(&node, &caller, &callee, "1");
    let file = node.path("cdr/records.jsonl");
    let lines = || std::fs::read_to_string(&file).unwrap_or_default().lines().count();
    eventually("the first record", || (lines() == 1).then_some(()));
    // A file that appears during the removal would make it fail.
    eventually("the saved alarms", || node.path("cdr/alarms.json").exists().then_some(()));
    std::fs::remove_dir_all(node.path("cdr")).unwrap();
    busy(&node, &caller, &callee, "2");
    eventually("the second record", || (lines() == 1).then_some(()));
    assert_eq!(stat(&node, "sbc_cdr_errors"), 1.0, "that it was gone is counted");
    eventually("the count", || (stat(&node, "sbc_cdr_written") == 2.0).then_some(()));
    node.stop();
}

/// Makes one call to the carrier by name; returns which phone got it.
fn call_by_name(node: &Node, caller: &Phone, phones: &[Phone], call: &str) -> usize {
    let invite = caller.invite(node.inside, call);
    caller.send(node.inside, &invite);
    let (at, incoming) = eventually("the call at a phone", || {
        if let Some(refused) = caller.poll("SIP/2.0 4").or_else(|| caller.poll("SIP/2.0 5")) {
            panic!("the call was refused: {refused}");
        }
        phones.iter().enumerate().find_map(|(at, p)| Some((at, p.poll("INVITE ")?)))
    });
    phones[at].answer(&incoming, 486, "Busy Here", false);
    caller.receive("SIP/2.0 486");
    caller.send(node.inside, &caller.ack(&invite));
    at
}

#[test]
fn rfc3263_a_trunk_by_name_follows_naptr_srv_weights_failover_and_ttl() {
    let zone = Zone::new(&[]);
    let server = zone.serve();
    let node = Node::start_with(&format!(
        "[sip]\nt1 = \"50ms\"\nt2 = \"100ms\"\n[dns]\nservers = [\"{server}\"]\ntimeout = \"5s\""
    ));
    let caller = Phone::at(node.pbx);
    let phones: Vec<Phone> = (0..3).map(|_| Phone::on([127, 0, 0, 1])).collect();
    let port = |n: usize| phones[n].address.port();
    let dead = free_local().port();
    let local = vec![127, 0, 0, 1];
    let base = |srv_records: Vec<Vec<u8>>, ttl: u32| {
        let mut all = vec![
            ("carrier.test", NAPTR, ttl, naptr(10, 0, "SIP+D2U", "_sip._udp.carrier.test")),
            ("a.carrier.test", A, ttl, local.clone()),
        ];
        all.extend(srv_records.into_iter().map(|r| ("_sip._udp.carrier.test", SRV, ttl, r)));
        zone.set(&all);
    };
    // First a dead server, then a working one.
    base(vec![srv(10, 0, dead, "a.carrier.test"), srv(20, 0, port(0), "a.carrier.test")], 1);
    let carrier = node.carrier.to_string();
    node.edit(|text| {
        text.replace(
            &format!("peers = \"{carrier}\""),
            "peers = \"carrier.test\"\nsources = \"127.0.0.1\"",
        )
    });
    let reply = node.ctl("config reload");
    assert_eq!(reply["applied"], true, "{reply}");
    assert_eq!(call_by_name(&node, &caller, &phones, "1"), 0);
    let cdr = node.wait_cdrs(1).remove(0);
    let tried: Vec<u64> =
        cdr["attempts"].as_array().unwrap().iter().filter_map(|a| a["status"].as_u64()).collect();
    assert_eq!(tried, [503, 486], "{cdr}");
    // With a TTL of one second, the other server is used soon.
    base(vec![srv(10, 0, port(1), "a.carrier.test")], 1);
    let mut n = 1;
    eventually("the new server", || {
        n += 1;
        (call_by_name(&node, &caller, &phones, &n.to_string()) == 1).then_some(())
    });
    // With weights of nine to one and a TTL longer than the test, the node asks once and
    // then distributes the calls.
    base(vec![srv(10, 90, port(0), "a.carrier.test"), srv(10, 10, port(2), "a.carrier.test")], 600);
    // Each shard has its own cache: the old server is out of use once it gets none of 20 calls.
    eventually("the weights", || {
        let row = (0..20).all(|_| {
            n += 1;
            call_by_name(&node, &caller, &phones, &n.to_string()) != 1
        });
        row.then_some(())
    });
    let queries = || zone.queries.load(std::sync::atomic::Ordering::Relaxed);
    let mut took = BTreeMap::from([(0, 0), (1, 0), (2, 0)]);
    // Each shard may have to ask once.
    let before = queries();
    // With so many calls, the smaller share is empty only once in seven million runs.
    for _ in 0..150 {
        n += 1;
        *took.entry(call_by_name(&node, &caller, &phones, &n.to_string())).or_default() += 1;
    }
    assert!(took[&0] > took[&2] * 2 && took[&2] > 0, "{took:?}");
    assert!(queries() - before <= 12, "a cached name was queried {} times", queries() - before);
}

#[test]
fn a_crash_loses_no_record_of_an_answered_call() {
    let node = Node::start();
    let (caller, callee) = (Phone::at(node.pbx), Phone::at(node.carrier));
    // One call that has ended and one that is up.
    let Answered { invite, answered, .. } = caller.call_with(&callee, node.inside, "1");
    caller.send(node.inside, &caller.in_dialog("BYE", &invite, &answered, 2));
    let bye = callee.receive("BYE ");
    callee.answer(&bye, 200, "OK", false);
    caller.receive("SIP/2.0 200");
    node.wait_cdrs(1);
    caller.call(&callee, node.inside);
    let notes = node.path("cdr.jsonl.answered");
    let noted = || std::fs::read_to_string(&notes).unwrap_or_default().matches('+').count();
    eventually("the note of the answer", || (noted() >= 2).then_some(()));
    let node = node.crashed_and_restarted();
    let cdrs = node.wait_cdrs(2);
    // An operator can ask for both, by the call's id or by a Call-ID.
    let id = cdrs[0]["call"].as_str().unwrap();
    let (code, story) = node.ctl_text(&format!("calls explain {id}"));
    assert!(code == 0 && story.contains("alice called 4912345, from trunk pbx"), "{story}");
    assert!(story.contains("The caller hung up. The call had lasted "), "{story}");
    let leg = cdrs[1]["b"]["call_id"].as_str().unwrap();
    assert!(
        node.ctl_text(&format!("calls explain {leg}")).1.contains("The node died during the call")
    );
    let file = format!("calls explain 1 --file {}", node.path("cdr.jsonl").display());
    assert_eq!((node.ctl_text("calls explain 1").0, node.ctl_text(&file).0), (1, 1));
    assert_eq!((&cdrs[0]["cause"], &cdrs[1]["cause"]), (&Value::Null, &"crash".into()));
    assert_eq!((&cdrs[1]["status"], &cdrs[1]["b"]["trunk"]), (&200.into(), &"carrier".into()));
    // No CDR is written twice.
    let node = node.crashed_and_restarted();
    assert_eq!(node.wait_cdrs(2).len(), 2);
}

/// Two nodes that are a cluster, each with its own trunks.
pub(crate) fn cluster() -> [Node; 2] {
    let channels = [free_local(), free_local()];
    let [first, second] = [0, 1].map(|index| {
        let node = Node::start();
        std::fs::write(node.path("join.key"), "0123456789abcdef0123456789abcdef").unwrap();
        let (own, other) = (channels[index], channels[1 - index]);
        node.edit(|text| {
            let text = text.replace("name = \"t\"", &format!("name = \"t{index}\""));
            // A new member gets its share of a limit a moment after it has joined.
            let text = text.replace("max-calls = 100\n", "");
            format!(
                "{text}[cluster]\ndata = \"raft\"\nlisten = \"{own}\"\n\
                 commit-wait = \"1m\"\n\
                 join = {{ key-file = \"join.key\", begin = 2, seeds = \"{other}\" }}\n"
            )
        });
        node
    });
    // Each of them starts only together with the other one.
    let second = std::thread::spawn(|| second.restarted());
    let nodes = [first.restarted(), second.join().unwrap()];
    for node in &nodes {
        eventually("a member that takes calls", || {
            http::get(node.metrics, "/readyz").starts_with("HTTP/1.1 200").then_some(())
        });
    }
    nodes
}

#[test]
fn a_call_is_explained_by_every_node_of_its_cluster() {
    let [first, mut second] = cluster();
    eventually("the second member", || {
        let status = first.ctl("cluster status");
        let nodes = status["nodes"].as_array().unwrap();
        nodes.iter().any(|node| node["name"] == "t1" && node["connected"] == true).then_some(())
    });
    let (caller, callee) = (Phone::at(second.pbx), Phone::at(second.carrier));
    busy(&second, &caller, &callee, "1");
    let cdr = second.wait_cdrs(1).remove(0);
    let call = cdr["call"].as_str().unwrap();
    let (code, story) = first.ctl_text(&format!("calls explain {call}"));
    assert!(code == 0 && story.contains("node t1"), "{story}");
    assert!(story.contains("The called side is busy. The caller got 486 Busy Here."), "{story}");
    // A call that is not over.
    caller.call(&callee, second.inside);
    let up = second.ctl("calls list")["calls"][0]["id"].as_str().unwrap().to_owned();
    let explain = |id: &str| outcome(&mut first.sbcctl(&format!("calls explain {id}"))).2;
    assert!(explain(&up).contains(&format!("not over yet: sbcctl calls show {up} on node t1")));
    assert!(!explain("nobody").contains("t1"));
    second.proc.kill();
    eventually("that the other node is away", || {
        explain("nobody").contains("t1 was not searched: the peer is not connected").then_some(())
    });
}

#[test]
fn a_node_that_is_up_is_not_logged_as_a_warning() {
    let [mut first, _second] = cluster();
    first.proc.kill();
    // The log level of these nodes is `warn`.
    let warnings = first.proc.output();
    assert!(!warnings.contains("a node is up"), "{warnings}");
}

/// The files below `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), std::fs::read(path).unwrap());
        }
    }
    found
}

#[test]
fn a_recovery_that_is_not_confirmed_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let ctl = |words: &str| {
        let words = words.replace("DIR", dir.path().to_str().unwrap());
        sbcctl(&words.split_whitespace().collect::<Vec<_>>())
    };
    assert_eq!(ctl("cluster init --data DIR --name t --listen 127.0.0.1:7000").0, 0);
    let before = files(dir.path());
    let (code, output) = ctl("cluster recover --data DIR");
    assert!(code == 1 && output.contains("node 1 knows 0 calls"), "{code}: {output}");
    assert_eq!(files(dir.path()), before);
    assert_eq!(ctl("cluster recover --data DIR --the-others-are-lost").0, 0);
    assert_ne!(files(dir.path()), before);
}

#[test]
fn the_shell_completes_the_names_of_trunks() {
    let node = Node::start();
    let script = "source <(\"$CTL\" completions bash)\n\
                  complete_at() { COMP_WORDS=(\"$@\"); COMP_CWORD=$(($# - 1))\n\
                  _sbcctl_names \"$CTL\" \"${@: -1}\" \"${@: -2:1}\"; echo \"${COMPREPLY[@]}\"; }\n\
                  complete_at \"$CTL\" trunks disable c\n\
                  complete_at \"$CTL\" trunks disable ''\n\
                  complete_at \"$CTL\" trunks dis";
    let out = std::process::Command::new("bash")
        .args(["-c", script])
        .env("CTL", binary("sbcctl"))
        .env("SBC_SOCKET", node.socket())
        .output()
        .unwrap();
    let text = String::from_utf8(out.stdout).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines, ["carrier", "pbx carrier", "disable"], "{:?}", String::from_utf8(out.stderr));
    node.stop();
}

#[test]
fn both_programs_write_their_manual_pages() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().to_str().unwrap();
    assert_eq!(crate::process::sbc_node(&["man", folder]).0, 0);
    assert_eq!(crate::process::sbcctl(&["man", folder]).0, 0);
    for page in ["sbc-node.1", "sbc-node-init.1", "sbcctl.1", "sbcctl-calls-explain.1"] {
        let text = std::fs::read_to_string(dir.path().join(page)).expect(page);
        assert!(text.contains(".SH SYNOPSIS"), "{page}");
    }
}

#[test]
fn a_change_that_ends_with_the_process_has_a_note() {
    let node = Node::start();
    let note = |change| node.ctl(change)["note"].as_str().unwrap_or_default().to_owned();
    assert!(note("bans add 192.0.2.1").contains("only until the node stops"));
    assert_eq!(note("bans remove 192.0.2.1"), "");
    assert!(note("node drain").contains("after a restart"));
    assert_eq!(note("node drain --undo"), "");
}
