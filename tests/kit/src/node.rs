//! Runs a real `sbc-node` process, controls it by `sbcctl` and gRPC, and reads its metrics and CDRs.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::sys::signal::Signal;
use sbc_skip::skip;
use serde_json::Value;

use crate::admin::{Admin, Question};
use crate::command::{binary, in_namespace, outcome, run, try_run};
use crate::proc::Proc;
use crate::wait_for;

/// A running node. Its directory has its configuration, `sbc.toml`, and its admin socket, `sbc.sock`.
pub struct Node {
    pub proc: Proc,
    pub dir: PathBuf,
    /// `None` in the network namespace of the test itself.
    ns: Option<String>,
    admin: Admin,
}

const SOCKET: &str = "sbc.sock";

/// Raises the overload limits. On a machine shared with other tests, a node that waits for the CPU
/// would otherwise refuse a call now and then.
pub const PATIENT: &str = "\n[overload]\ndelay-low = \"2s\"\ndelay-high = \"20s\"\n";

/// `sbcctl cluster init` for a node that would first listen for the members of an earlier cluster,
/// which takes seconds.
fn init_command(dir: &Path, config: &str) -> Option<Command> {
    let config: toml::Table = config.parse().ok()?;
    let text = |section: &str, key: &str| config.get(section)?.get(key)?.as_str();
    let data = dir.join(text("cluster", "data")?);
    if config.get("cluster")?.get("join").is_some() || data.join("pki").exists() {
        return None;
    }
    let mut init = Command::new(binary("sbcctl"));
    init.args(["cluster", "init", "--name", text("node", "name")?]);
    init.args(["--listen", text("cluster", "listen")?]).arg("--data").arg(data);
    init.args(text("cluster", "advertise").map(|address| format!("--advertise={address}")));
    Some(init)
}

/// Writes `config` into a node's directory, which replaces `@DIR@`. Returns the file.
pub fn write_config(dir: &Path, config: &str) -> PathBuf {
    let file = dir.join("sbc.toml");
    std::fs::write(&file, config.replace("@DIR@", &dir.to_string_lossy())).expect("config");
    file
}

/// A command for `sbc-node` with these arguments.
pub fn sbc_node(args: &[&str]) -> Command {
    let mut command = Command::new(binary("sbc-node"));
    command.args(args);
    command
}

/// `sbcctl` with these words, for the node that has this directory.
pub fn sbcctl(dir: &Path, words: &str) -> Command {
    for_node(Command::new(binary("sbcctl")), dir, words)
}

fn for_node(mut sbcctl: Command, dir: &Path, words: &str) -> Command {
    sbcctl.arg("--socket").arg(dir.join(SOCKET)).args(words.split_whitespace());
    sbcctl
}

impl Node {
    /// Starts a node in a namespace, with `dir/name` as its directory, and waits until it is ready.
    /// See [`write_config`].
    pub fn start(ns: &str, dir: &Path, name: &str, config: &str) -> Node {
        Node::start_as(ns, dir, name, config, &[])
    }

    /// Like [`Node::start`], with more environment variables, each as `NAME=value`.
    pub fn start_as(ns: &str, dir: &Path, name: &str, config: &str, more: &[String]) -> Node {
        let dir = dir.join(name);
        std::fs::create_dir_all(&dir).expect("node directory");
        let mut config = config.replace("@DIR@", &dir.to_string_lossy());
        if !config.contains("[overload]") && !config.contains("witness = true") {
            config.push_str(PATIENT);
        }
        // Variables may change the keys or the log's format, and `sbcctl` knows nothing of them.
        if let Some(mut init) = init_command(&dir, &config)
            && more.is_empty()
        {
            run(&mut init);
        }
        let file = write_config(&dir, &config);
        // `env` execs the node, so the process is the node's.
        let mut command = in_namespace(ns, "env");
        command.args(more).arg(binary("sbc-node")).args(["run", "--config"]).arg(file);
        let proc = Proc::spawn(command.current_dir(&dir), &dir, name);
        let mut node = Node::new(proc, dir, Some(ns.to_owned()));
        node.wait_ready();
        node
    }

    /// Starts a node in the test's own namespace with the configuration in `dir`, and does not wait.
    pub fn spawn(dir: &Path) -> Node {
        let mut command = sbc_node(&["run", "--config"]);
        let proc = Proc::spawn(command.arg(dir.join("sbc.toml")), dir, "sbc-node");
        Node::new(proc, dir.to_owned(), None)
    }

    fn new(proc: Proc, dir: PathBuf, ns: Option<String>) -> Node {
        Node { proc, admin: Admin::new(&dir.join(SOCKET)), dir, ns }
    }

    pub fn wait_ready(&mut self) {
        wait_for("the node to be ready", Duration::from_secs(60), || {
            assert!(self.proc.running(), "sbc-node ended at start:\n{}", self.proc.output());
            self.try_ctl("status")
        });
    }

    pub fn ns(&self) -> &str {
        self.ns.as_deref().expect("a node in a namespace")
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.join(SOCKET)
    }

    /// `sbcctl` with these words, in the node's namespace.
    pub fn sbcctl(&self, words: &str) -> Command {
        match &self.ns {
            Some(ns) => for_node(in_namespace(ns, binary("sbcctl")), &self.dir, words),
            None => sbcctl(&self.dir, words),
        }
    }

    /// Like [`Node::sbcctl`], with JSON output.
    pub fn sbcctl_json(&self, words: &str) -> Command {
        self.sbcctl(&format!("--output json {words}"))
    }

    /// Runs `sbcctl` with output for people; returns its exit code and standard output.
    pub fn ctl_text(&self, words: &str) -> (i32, String) {
        let (code, out, _) = outcome(&mut self.sbcctl(words));
        (code, out)
    }

    /// Runs `sbcctl` with JSON output, whatever its exit code.
    pub fn run_ctl(&self, words: &str) -> Output {
        try_run(&mut self.sbcctl_json(words))
    }

    /// Runs an `sbcctl` command; panics with its output if it fails.
    pub fn order(&self, words: &str) {
        run(&mut self.sbcctl_json(words));
    }

    /// Like [`Node::ctl`]; `None` if the command fails.
    pub fn try_ctl(&self, words: &str) -> Option<Value> {
        if let Some(question) = Question::parse(words) {
            return self.admin.ask(question).ok();
        }
        let out = self.run_ctl(words);
        if !out.status.success() {
            return None;
        }
        serde_json::from_slice(&out.stdout).ok()
    }

    /// The JSON output of an `sbcctl` command; panics if it fails. The commands that tests poll go
    /// by the node's gRPC connection, without the program.
    pub fn ctl(&self, words: &str) -> Value {
        match Question::parse(words) {
            Some(question) => self.admin.ask(question).unwrap_or_else(|e| panic!("{words}: {e}")),
            None => self.ctl_json(words),
        }
    }

    /// Runs `sbcctl` with JSON output; panics if it fails.
    pub fn ctl_json(&self, words: &str) -> Value {
        let out = run(&mut self.sbcctl_json(words));
        serde_json::from_str(&out).unwrap_or_else(|error| panic!("sbcctl {words}: {error}: {out}"))
    }

    /// A token for a new member. It is a write to the log, so it waits for a majority, which a busy machine may
    /// have cost the cluster.
    pub fn join_token(&self) -> String {
        wait_for("a write to the log", Duration::from_secs(60), || {
            self.try_ctl("cluster token")?["token"].as_str().map(str::to_owned)
        })
    }

    /// Waits until the cluster has committed all that this node has written so far, such as its calls. The log is
    /// ordered, so it is enough to make one more write and to wait for that.
    pub fn wait_committed(&self) {
        self.join_token();
    }

    /// Whether the node relays media in the kernel. If not, records that part of the calling test as
    /// skipped.
    pub fn has_kernel_relay(&self) -> bool {
        let has_relay = self.ctl("status")["kernel_way"] != "off";
        if !has_relay {
            let test = std::thread::current();
            skip(test.name().unwrap_or("media in the kernel"), "no kernel relay here");
        }
        has_relay
    }

    /// The sum of all counters whose name begins with `name`, over shards and labels.
    pub fn sum(&self, name: &str) -> f64 {
        let stats = self.ctl(&format!("stats {name}"));
        let rows = stats["stats"].as_array().cloned().unwrap_or_default();
        rows.iter().filter_map(|row| row["value"].as_f64()).sum()
    }

    /// The sum of a metric over the labels that contain `label`.
    pub fn metric(&self, name: &str, label: &str) -> u64 {
        let reply = self.ctl(&format!("stats {name}"));
        let stats = reply["stats"].as_array().expect("a list");
        let fits = |s: &&Value| s["labels"].as_str().unwrap_or("").contains(label);
        let sum: f64 = stats.iter().filter(fits).filter_map(|s| s["value"].as_f64()).sum();
        format!("{sum:.0}").parse().expect("a count")
    }

    /// The sum of a metric over the labels that contain `label`, or over all if `label` is empty.
    pub fn stat(&self, name: &str, label: &str) -> f64 {
        let reply = self.ctl(&format!("stats {name}"));
        let all = reply["stats"].as_array().cloned().unwrap_or_default();
        let ours = all.iter().filter(|s| {
            s["name"] == name && s["labels"].as_str().unwrap_or_default().contains(label)
        });
        ours.filter_map(|s| s["value"].as_f64()).sum()
    }

    /// All CDRs written so far, including those in rotated files, oldest file first.
    pub fn cdrs(&self) -> Vec<Value> {
        const FILE: &str = "cdr.jsonl";
        let names = std::fs::read_dir(&self.dir).expect("the node's directory").flatten();
        let mut files: Vec<_> = names
            .filter_map(|entry| entry.file_name().into_string().ok())
            // Rotated files have the time appended to their name.
            .filter(|name| name.strip_prefix(FILE).is_some_and(|time| time.starts_with(".2")))
            .collect();
        files.sort();
        files.push(FILE.to_owned());
        let read = |name| std::fs::read_to_string(self.dir.join(name)).unwrap_or_default();
        let text: String = files.into_iter().map(read).collect();
        // A reader may see only a part of a write that is under way.
        let whole = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        whole.map(|line| serde_json::from_str(line).expect("a CDR is a JSON line")).collect()
    }

    /// Waits until there are `n` CDRs.
    pub fn wait_cdrs(&self, n: usize) -> Vec<Value> {
        wait_for(&format!("{n} CDRs"), Duration::from_secs(20), || {
            let cdrs = self.cdrs();
            (cdrs.len() >= n).then_some(cdrs)
        })
    }

    /// Waits until another node has a copy of all that this node has seen of calls so far.
    pub fn wait_copied(&self) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_secs_f64();
        wait_for("history to be copied", Duration::from_secs(60), || {
            (self.stat("sbc_history_copied_until_seconds", "") >= now).then_some(())
        });
    }

    /// Sends SIGTERM; the node must exit with status 0.
    pub fn stop(mut self) {
        self.terminate();
    }

    /// Like [`Node::stop`], for a test that then reads the log or starts the node again.
    pub fn terminate(&mut self) {
        self.proc.signal(Signal::SIGTERM);
        let status = self.proc.wait(Duration::from_secs(20));
        assert!(status.success(), "sbc-node ended with {status}");
    }
}
