//! Tests the compose file with the README's steps: key, `up`, three nodes in
//! one cluster, a call, `down`.
//!
//! The podman-compose of Debian 12 does not support fixed addresses, so the one from
//! PyPI is used (`make deps`). Its network is in a separate namespace, so that the
//! machine's network does not change.

use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use sbc_kit::command::text;
use sbc_tests::net::{ip, wait_listening};
use sbc_tests::proc::Proc;
use sbc_tests::{can_make_namespaces, root, skip, wait_for};
use serde_json::Value;

use super::image::Engine;
use super::{have, run, tools};

const LONG: Duration = Duration::from_secs(90);

/// Lower limits than in the compose file, because this machine may not allow those.
const LESS: &str = "{ulimits: {nofile: {soft: 20000, hard: 20000}, nproc: 1000}}";

/// The template for `podman inspect` that a failure shows.
const STATE_FORMAT: &str = "{{.State.Status}}, exit code {{.State.ExitCode}}, \
    {{.RestartCount}} restarts, started {{.State.StartedAt}} {{.State.Error}}";

struct Compose<'a> {
    engine: &'a Engine,
    image: String,
}

impl Compose<'_> {
    fn try_run(&self, words: &str) -> Output {
        let dir = self.engine.path().join("compose");
        let space = format!("--net=/run/netns/{}", self.engine.name());
        let mut command = self.engine.command("nsenter");
        command.arg(space).arg(tools().join("venv/bin/python"));
        command.arg(tools().join("venv/bin/podman-compose"));
        command.args(["-p", self.engine.name(), "-f"]).arg(dir.join("compose.yaml"));
        command.arg("-f").arg(dir.join("less.yaml")).args(words.split(' '));
        command.env("SBC_IMAGE", &self.image).output().expect("podman-compose")
    }

    fn run(&self, words: &str) -> String {
        let out = self.try_run(words);
        let stdout = String::from_utf8_lossy(&out.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&out.stderr);
        assert!(out.status.success(), "podman-compose {words}: {stdout}\n{stderr}");
        stdout
    }

    /// Waits until `sbc-0` has a quorum and sees three nodes that are up.
    ///
    /// The summary of a test run keeps four lines of a panic message. So a failure has one line for
    /// the last poll, and one for each container.
    fn wait_for_cluster(&self) {
        let what = "three nodes in one cluster";
        let began = Instant::now();
        let mut polls = 0;
        wait_for(what, LONG, || {
            let out = self.try_run("exec -T sbc-0 sbcctl --output json cluster status");
            polls += 1;
            if is_complete(&out) {
                return Some(());
            }
            // This fails just before `wait_for` would, whose message has no details.
            let waited = began.elapsed();
            assert!(
                waited < LONG,
                "waited {waited:.0?} in vain for {what} (pressure: CPU {}, I/O {}); poll {polls}: {}\n{}",
                pressure("cpu"),
                pressure("io"),
                describe_poll(&out),
                ["sbc-0", "sbc-1", "sbc-2"].map(|service| self.describe(service)).join("\n")
            );
            None
        });
    }

    /// The state of a service's container and the end of its log, in one line.
    fn describe(&self, service: &str) -> String {
        let name = format!("{}_{service}_1", self.engine.name());
        let state = text(&self.engine.podman(&["inspect", "-f", STATE_FORMAT, &name]));
        let log = text(&self.engine.podman(&["logs", "--tail", "6", &name]));
        let newest_first: Vec<&str> = log.lines().rev().collect();
        one_line(&format!("{service}: {state}; log, newest first: {}", newest_first.join(" | ")))
    }
}

impl Drop for Compose<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = self.try_run("logs");
            eprintln!("{}", text(&logs));
            drop(self.try_run("down -v -t 0"));
        }
    }
}

/// Whether the output of `cluster status` shows a quorum and three nodes that are up.
fn is_complete(out: &Output) -> bool {
    let Ok(status) = serde_json::from_slice::<Value>(&out.stdout) else { return false };
    let nodes = status["nodes"].as_array().into_iter().flatten();
    nodes.filter(|node| node["state"] == "up").count() == 3 && status["quorum"] == true
}

/// The essentials of the output of `cluster status` in one line, or all of it if it is not JSON.
fn describe_poll(out: &Output) -> String {
    let Ok(status) = serde_json::from_slice::<Value>(&out.stdout) else {
        return one_line(&format!("{}: {}", out.status, text(out)));
    };
    let fields = |object: &Value, keys: &[&str]| {
        keys.iter().map(|key| format!("{key}={}", object[*key])).collect::<Vec<_>>().join(" ")
    };
    let mut parts = vec![fields(&status, &["quorum", "leader", "term", "applied"])];
    for node in status["nodes"].as_array().into_iter().flatten() {
        parts.push(fields(node, &["name", "state", "role", "connected", "rtt_us"]));
    }
    parts.join("; ")
}

/// The percentage of the last minute in which a task of the machine has waited for `resource`.
fn pressure(resource: &str) -> String {
    let file = std::fs::read_to_string(format!("/proc/pressure/{resource}")).unwrap_or_default();
    let percent = file.split(' ').find_map(|field| field.strip_prefix("avg60="));
    percent.map_or_else(|| "unknown".to_owned(), |percent| format!("{percent}%"))
}

fn one_line(lines: &str) -> String {
    lines.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn the_compose_file_makes_a_cluster_of_three_that_carries_a_call() {
    if !can_make_namespaces("compose") {
        return;
    }
    for program in ["podman", "buildah", "runc", "nsenter"] {
        if !have(program) {
            return skip("compose", &format!("no {program} here"));
        }
    }
    if !tools().join("venv/bin/podman-compose").exists() {
        return skip("compose", "no podman-compose here: make deps installs it from PyPI");
    }
    let engine = Engine::new();
    let Some(backend) = ["/usr/lib/podman/netavark", "/usr/lib/cni/bridge"]
        .into_iter()
        .find(|program| Path::new(program).exists())
    else {
        return skip("compose", "podman has neither netavark nor CNI plugins");
    };
    let backend = if backend.ends_with("netavark") { "netavark" } else { "cni" };
    engine.configure(&format!(
        "[network]\nnetwork_backend = \"{backend}\"\nnetwork_config_dir = \"{}\"\n",
        engine.path().join("networks").display()
    ));
    copied(engine.path());
    let space = engine.name().to_owned();
    ip(&format!("netns add {space}"));
    ip(&format!("-n {space} link set lo up"));
    let compose = Compose { engine: &engine, image: engine.image() };
    compose.run("up -d");
    compose.wait_for_cluster();
    call(engine.path(), &space);
    compose.run("down -v");
    let left = engine.podman(&["ps", "-a", "-q"]);
    assert!(left.stdout.is_empty(), "down leaves nothing");
}

/// Copies the compose files below `place`, with a key and the lower limits.
pub(super) fn copied(place: &Path) {
    let dir = place.join("compose");
    run(Command::new("cp").arg("-r").arg(root().join("deploy/compose")).arg(&dir));
    drop(std::fs::remove_file(dir.join("join.key")));
    run(&mut Command::new(dir.join("key.sh")));
    let less = (0..3).map(|n| format!("  sbc-{n}: {LESS}\n")).collect::<String>();
    std::fs::write(dir.join("less.yaml"), format!("services:\n{less}")).expect("write");
}

/// Adds the configured peers' addresses to the network that compose has made, and makes a call.
pub(super) fn call(dir: &Path, space: &str) {
    let links =
        run(Command::new("ip").args(["-n", space, "-br", "link", "show", "type", "bridge"]));
    let bridge = links.split(' ').next().expect("a bridge").to_owned();
    for host in [100, 200] {
        ip(&format!("-n {space} addr add 172.30.7.{host}/24 dev {bridge}"));
    }
    let sipp = |name: &str, words: &str| {
        let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
        Proc::start(space, dir, name, Path::new("sipp"), &words)
    };
    let scenario = root().join("tests/scenarios/uas-answer.xml");
    let mut uas = sipp(
        "uas",
        &format!("-sf {} -i 172.30.7.200 -p 5060 -m 1 -nostdin -skip_rlimit", scenario.display()),
    );
    wait_listening(space, 5060);
    let mut uac = sipp(
        "uac",
        &format!(
            "-sf {} 172.30.7.11:5060 -i 172.30.7.100 -p 5060 -s 4912345 -m 1 -d 500 -nostdin -skip_rlimit -timeout 30s",
            root().join("tests/scenarios/uac-call.xml").display()
        ),
    );
    let ended = uac.wait(Duration::from_secs(40));
    assert!(ended.success(), "the call failed: {}", uac.output());
    assert!(uas.wait(Duration::from_secs(20)).success(), "it arrived");
}
