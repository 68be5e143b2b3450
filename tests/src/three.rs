//! Three nodes form one SBC between an outside and an inside network, with
//! audio calls through them.
//!
//! ```text
//! out 10.1.0.10 ─┐                        ┌─ 10.2.0.10 in
//!            switch outside          switch inside
//!   10.1.0.1x ┴── n1, n2, n3 (10.3.0.1x) ──┴ 10.2.0.1x
//!   floating: 10.1.0.100 outside, 10.2.0.100 inside, held by one node at a time
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use sbc_kit::command::stdout;
use sbc_kit::http;
use tempfile::TempDir;

use crate::net::{Net, in_ipv6, ip, nft, run, socket_in, stream_in};
use crate::node::Node;
use crate::rtp::{End, Talk};
use crate::sipp::{Callers, Sipp};
use crate::wait_for;

pub const LONG: Duration = Duration::from_secs(60);

/// The options of a test.
#[derive(Clone, Copy)]
pub struct Plan {
    /// `address` or `reinvite`.
    pub failover: &'static str,
    /// Each node's log is on a separate file system, so that a power loss can be simulated.
    pub own_disks: bool,
    /// The nodes are like pods: they form their cluster with a join key, find each other only by
    /// name, and return with other addresses.
    pub pods: bool,
    /// Ringing calls are replicated.
    pub early: bool,
    /// Calls end after this much silence.
    pub media_timeout_s: u64,
    /// Everything uses IPv6: `fd00:M::H` for each `10.M.0.H` in the picture.
    pub ipv6: bool,
    /// The callers send µ-law, the callees A-law.
    pub transcoded: bool,
    /// Configuration of further routes, tried before the others.
    pub routes: &'static str,
    /// Changes the configuration of a node. The folder is that of all nodes, the parent of `@DIR@`.
    pub edit: fn(&Path, String) -> String,
}

impl Default for Plan {
    fn default() -> Plan {
        Plan {
            failover: "address",
            own_disks: false,
            pods: false,
            early: false,
            media_timeout_s: 30,
            ipv6: false,
            transcoded: false,
            routes: "",
            edit: |_, config| config,
        }
    }
}

impl Plan {
    /// Converts the addresses in a text to the plan's IP version.
    fn say(self, text: &str) -> String {
        if self.ipv6 { in_ipv6(text) } else { text.to_owned() }
    }
}

pub struct Three {
    pub net: Net,
    pub dir: TempDir,
    pub nodes: Vec<Option<Node>>,
    plan: Plan,
    /// The last part of each node's addresses.
    hosts: [u32; 3],
    /// More environment variables for the next start of each node, as `NAME=value`.
    pub variables: [Vec<String>; 3],
}

/// SIPp's option to accept an UPDATE at any point. After an outage, a side whose audio follows its re-INVITE late
/// gets one.
fn answers_refreshes(scenario: &str) -> &'static str {
    if scenario.contains("reinvited") { " -aa" } else { "" }
}

impl Three {
    pub fn with(plan: Plan) -> Three {
        Three::without_nodes(plan).with_nodes()
    }

    pub fn without_nodes(plan: Plan) -> Three {
        let net = Net::new(&["out", "in", "n1", "n2", "n3", "swo", "swi", "swc"]);
        for (switch, end, middle) in [("swo", "out", 1), ("swi", "in", 2), ("swc", "", 3)] {
            let members = [(end, 10), ("n1", 11), ("n2", 12), ("n3", 13)];
            let members: Vec<(&str, String)> = members
                .into_iter()
                .filter(|(name, _)| !name.is_empty())
                .map(|(name, last)| (name, plan.say(&format!("10.{middle}.0.{last}/24"))))
                .collect();
            let members: Vec<(&str, &str)> =
                members.iter().map(|(name, a)| (*name, a.as_str())).collect();
            net.bridge(switch, &members);
        }
        let dir = tempfile::tempdir().expect("temporary directory");
        Three {
            net,
            dir,
            nodes: Vec::new(),
            plan,
            hosts: [11, 12, 13],
            variables: Default::default(),
        }
    }

    pub fn with_nodes(mut self) -> Three {
        if self.plan.pods {
            self.start_pods();
            return self;
        }
        for number in 1..=3 {
            if self.plan.own_disks {
                self.make_disk(number);
            }
            self.nodes.push(Some(self.start(number)));
        }
        self.wait_up(3);
        self
    }

    /// Starts all pods at once, because none is ready before all are up.
    fn start_pods(&mut self) {
        self.name_pods(&[1, 2, 3]);
        let nodes = std::thread::scope(|scope| {
            let three = &*self;
            let starting: Vec<_> =
                (1..=3).map(|n| scope.spawn(move || three.start_with(n, JOIN_BY_KEY))).collect();
            starting.into_iter().map(|n| n.join().expect("a pod")).collect::<Vec<_>>()
        });
        self.nodes = nodes.into_iter().map(Some).collect();
        self.wait_up(3);
    }

    /// Sets the names that the pods resolve: each by its name, and
    /// `sbc-peers` for those in `there`.
    pub fn name_pods(&self, there: &[usize]) {
        let mut hosts = "127.0.0.1 localhost\n".to_owned();
        for number in there {
            hosts += &format!("10.3.0.{} n{number}.sbc-peers sbc-peers\n", self.host(*number));
        }
        for number in 1..=3 {
            // `ip netns exec` uses this file as /etc/hosts.
            let dir = PathBuf::from("/etc/netns").join(self.ns(number));
            std::fs::create_dir_all(&dir).expect("a folder for the namespace");
            // Overwrite the file in place, so that running processes see the change.
            std::fs::write(dir.join("hosts"), &hosts).expect("hosts");
        }
    }

    /// Gives a stopped node other addresses, like a restarted pod.
    pub fn readdress(&mut self, number: usize, host: u32) {
        let (ns, old) = (self.ns(number), self.hosts[number - 1]);
        for (device, net) in [("to-swo", 1), ("to-swi", 2), ("to-swc", 3)] {
            crate::net::ip(&format!("-n {ns} addr del 10.{net}.0.{old}/24 dev {device}"));
            crate::net::ip(&format!("-n {ns} addr add 10.{net}.0.{host}/24 dev {device}"));
        }
        self.hosts[number - 1] = host;
    }

    pub fn host(&self, number: usize) -> u32 {
        self.hosts[number - 1]
    }

    /// Starts node `number`. A node without data joins with a token from another one.
    pub fn start(&self, number: usize) -> Node {
        let join = match self.nodes.iter().flatten().next() {
            None => String::new(),
            Some(node) => {
                let token = node.join_token();
                format!(
                    "join = {{ token = \"{token}\", seeds = [\"10.3.0.11\", \"10.3.0.12\", \"10.3.0.13\"] }}"
                )
            }
        };
        self.start_with(number, &join)
    }

    pub fn start_with(&self, number: usize, join: &str) -> Node {
        let name = format!("n{number}");
        let early = if self.plan.early { "early-dialogs = true\n" } else { "" };
        let join = format!("{early}{join}");
        let config = config(number, self.hosts[number - 1], &join, self.plan);
        let config = config.replacen("[[route]]", &format!("{}[[route]]", self.plan.routes), 1);
        let config = if self.plan.pods { podlike(number, &config) } else { config };
        let config = (self.plan.edit)(self.dir.path(), self.plan.say(&config));
        if self.plan.pods {
            let dir = self.dir.path().join(&name);
            std::fs::create_dir_all(&dir).expect("node directory");
            std::fs::write(dir.join("join.key"), "a secret of 32 bytes or more, for tests")
                .expect("key");
        }
        let more = &self.variables[number - 1];
        Node::start_as(&self.net.ns(&name), self.dir.path(), &name, &config, more)
    }

    /// Restarts a node that was killed or stopped, and waits until all three are up.
    pub fn restart(&mut self, number: usize) {
        let is_pod = self.plan.pods;
        let node = if is_pod { self.start_with(number, JOIN_BY_KEY) } else { self.start(number) };
        self.nodes[number - 1] = Some(node);
        self.wait_up(3);
    }

    pub fn ns(&self, number: usize) -> String {
        self.net.ns(&format!("n{number}"))
    }

    pub fn any(&self) -> &Node {
        self.nodes.iter().flatten().next().expect("a node is left")
    }

    pub fn node(&self, number: usize) -> &Node {
        self.nodes[number - 1].as_ref().expect("the node runs")
    }

    /// Waits until `count` nodes are up and vote.
    pub fn wait_up(&self, count: usize) {
        wait_for(&format!("{count} nodes to be up"), LONG, || {
            let status = self.any().try_ctl("cluster status")?;
            let nodes = status["nodes"].as_array()?;
            let ready =
                nodes.iter().filter(|n| n["state"] == "up" && n["role"] != "learner").count();
            (ready >= count).then_some(())
        });
    }

    /// The number of the leader, as `asked` reports it.
    pub fn leader(&self, asked: usize) -> usize {
        wait_for("a leader", LONG, || {
            let status = self.node(asked).try_ctl("cluster status")?;
            number_of(&status, status["leader"].as_u64()?)
        })
    }

    /// Makes node `wanted` lead.
    pub fn lead(&self, wanted: usize) {
        wait_for("the leadership to go where it is wanted", LONG, || {
            let leader = self.leader(wanted);
            if leader == wanted {
                return Some(());
            }
            let id = self.id(wanted);
            self.node(leader).try_ctl(&format!("cluster transfer-leader {id}"));
            None
        });
    }

    pub fn id(&self, number: usize) -> u64 {
        self.node(number).ctl("cluster status")["id"].as_u64().expect("an id")
    }

    /// The number of the node that holds the floating addresses, once `asked` reports
    /// it and the node has them.
    pub fn holder_by(&self, asked: usize, except: Option<usize>) -> usize {
        wait_for("one holder of the floating addresses", LONG, || {
            let status = self.node(asked).try_ctl("cluster status")?;
            let addresses = status["addresses"].as_array()?;
            let holders: Vec<u64> = addresses.iter().filter_map(|a| a["holder"].as_u64()).collect();
            let first = *holders.first()?;
            if holders.len() != 2 || first == 0 || holders.iter().any(|h| *h != first) {
                return None;
            }
            let number = number_of(&status, first)?;
            let held = Some(number) != except && self.has_addresses(number);
            held.then_some(number)
        })
    }

    pub fn holder(&self) -> usize {
        let asked = (1..=3).find(|n| self.nodes[n - 1].is_some()).expect("a node is left");
        self.holder_by(asked, None)
    }

    /// The node that holds the addresses after `gone` lost them.
    pub fn survivor(&self, gone: usize) -> usize {
        let asked = (1..=3).find(|n| *n != gone && self.nodes[n - 1].is_some());
        self.holder_by(asked.expect("another node"), Some(gone))
    }

    /// Converts the addresses in a text to the plan's IP version.
    pub fn say(&self, text: &str) -> String {
        self.plan.say(text)
    }

    pub fn has_addresses(&self, number: usize) -> bool {
        ["10.1.0.100", "10.2.0.100"].iter().all(|a| self.has_address(number, &self.say(a)))
    }

    pub fn has_address(&self, number: usize, address: &str) -> bool {
        stdout(Command::new("ip").args(["-n", &self.ns(number), "addr"]))
            .contains(&format!(" {address}/"))
    }

    /// A kubelet's view of a node: the status of `/readyz` or `/healthz`, and the reason.
    pub fn probe(&self, number: usize, path: &str) -> String {
        let stream = stream_in(&self.ns(number), "127.0.0.1:9090");
        stream.set_read_timeout(Some(LONG)).expect("timeout");
        let text = http::ask(stream, &format!("GET {path}"), &[], "").expect("answer");
        text.trim_start_matches("HTTP/1.1 ").to_owned()
    }

    /// The process of a node's guardian, if it has one now.
    pub fn guardian(&self, number: usize) -> Option<Pid> {
        let pid = self.node(number).try_ctl("status")?["guardian_pid"].as_i64()?;
        i32::try_from(pid).ok().filter(|pid| *pid > 0).map(Pid::from_raw)
    }

    /// Kills a node with its guardian, so that the others wait for the hand-over delay.
    pub fn kill_machine(&mut self, number: usize) {
        self.kill_machines(&[number]);
    }

    /// Kills nodes with their guardians, so that none of them begins to take over from another.
    pub fn kill_machines(&mut self, numbers: &[usize]) {
        let guardian = |number| wait_for("the node's guardian", LONG, || self.guardian(number));
        let guardians: Vec<Pid> = numbers.iter().copied().map(guardian).collect();
        // A node would replace a guardian that is killed first.
        for guardian in &guardians {
            kill(*guardian, Signal::SIGSTOP).expect("the guardian runs");
        }
        for number in numbers {
            self.kill(*number);
        }
        for guardian in guardians {
            kill(guardian, Signal::SIGKILL).expect("the guardian is stopped");
        }
    }

    /// Kills a node's process, whose guardian then reports that.
    pub fn kill(&mut self, number: usize) {
        let mut node = self.nodes[number - 1].take().expect("the node runs");
        node.proc.signal(Signal::SIGKILL);
        node.proc.wait(LONG);
    }

    pub fn calls(&self, number: usize) -> u64 {
        self.node(number).try_ctl("status").and_then(|s| s["calls"].as_u64()).unwrap_or(0)
    }

    /// Waits until the running nodes have `count` calls together.
    pub fn wait_carried(&self, numbers: &[usize], count: u64) {
        wait_for("the calls to be carried on", LONG, || {
            let sum: u64 = numbers.iter().map(|n| self.calls(*n)).sum();
            (sum == count).then_some(())
        });
    }

    /// Drops all packets on `device` of the node, in both directions.
    pub fn cut(&self, number: usize, device: &str) {
        self.lose(number, device, "");
        nft(
            &self.ns(number),
            &format!(
                "table inet cut {{\n chain out {{\n type filter hook output priority -400;\n \
                 oifname \"{device}\" drop\n }}\n }}"
            ),
        );
    }

    /// Drops the packets that the node receives on `device` and that match `which`. An empty match
    /// stands for all.
    pub fn lose(&self, number: usize, device: &str, which: &str) {
        nft(
            &self.ns(number),
            &format!(
                "table inet cut {{\n chain in {{\n type filter hook prerouting priority -400;\n \
                 iifname \"{device}\" {which} drop\n }}\n }}"
            ),
        );
    }

    pub fn mend(&self, number: usize) {
        run("ip", &format!("netns exec {} nft delete table inet cut", self.ns(number)));
    }

    /// Sets the switch's end of a node's link down or up, which changes the node's carrier.
    pub fn carrier(&self, number: usize, switch: &str, up: bool) {
        let state = if up { "up" } else { "down" };
        ip(&format!("-n {} link set to-n{number} {state}", self.net.ns(switch)));
    }

    fn image(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("disk{number}.img"))
    }

    fn mount(&self, number: usize) {
        let place = self.dir.path().join(format!("n{number}/raft"));
        std::fs::create_dir_all(&place).expect("data directory");
        let (image, place) = (self.image(number), place.display().to_string());
        run("mount", &format!("-o loop {} {place}", image.display()));
    }

    fn make_disk(&self, number: usize) {
        let image = self.image(number);
        let file = std::fs::File::create(&image).expect("image");
        file.set_len(96 << 20).expect("size");
        run("mkfs.ext4", &format!("-q -F {}", image.display()));
        self.mount(number);
    }

    /// Kills a node and sets its disk to the state after a power loss: with everything that the
    /// file system had written to the device, and nothing that was only in the page cache.
    pub fn power_cut(&mut self, number: usize) {
        let image = self.image(number);
        let after = image.with_extension("cut");
        self.kill_machine(number);
        run("cp", &format!("{} {}", image.display(), after.display()));
        let place = self.dir.path().join(format!("n{number}/raft"));
        run("umount", &place.display().to_string());
        std::fs::rename(&after, &image).expect("the disk after the cut");
        self.mount(number);
    }

    /// Blocks writes to a node's disk until the returned value is dropped.
    pub fn hang_disk(&self, number: usize) -> Hung {
        let place = self.dir.path().join(format!("n{number}/raft")).display().to_string();
        run("fsfreeze", &format!("-f {place}"));
        Hung(place)
    }

    pub fn callee(&self, scenario: &str, args: &str) -> Sipp {
        let args = format!("{} -p 5060 {args}", self.say("-i 10.2.0.10 -mi 10.2.0.10"));
        let sipp = Sipp::start(&self.net.ns("in"), self.dir.path(), "callee", scenario, &args);
        self.wait_listening(5060);
        sipp
    }

    pub fn wait_listening(&self, port: u16) {
        crate::net::wait_listening(&self.net.ns("in"), port);
    }

    /// Starts `count` callers of `number` from `port`; `to` is the
    /// floating address or a node's own.
    fn callers(
        &self,
        (name, scenario): (&str, &str),
        (to, number): (&str, u32),
        port: u16,
        (count, rate): (u64, u64),
    ) -> Callers {
        let from = self.say(&format!("10.1.0.10:{port}"));
        let own = self.say("-i 10.1.0.10 -mi 10.1.0.10");
        let refreshes = answers_refreshes(scenario);
        let to = self.say(&format!("{to}:5060"));
        let args = format!("{own}{refreshes} -p {port} -s {number} {to}");
        let (ns, dir) = (self.net.ns("out"), self.dir.path());
        Callers::start(&ns, dir, name, scenario, (&from, count, rate), &args)
    }

    /// The number of CDRs of each answered call over all nodes, including dead ones.
    pub fn answered_cdrs(&self) -> BTreeMap<String, usize> {
        self.cdrs_of(200)
    }

    /// The number of CDRs of each call that ended with this final status, over all nodes.
    pub fn cdrs_of(&self, status: u16) -> BTreeMap<String, usize> {
        let mut found = BTreeMap::new();
        for number in 1..=3 {
            let file = self.dir.path().join(format!("n{number}/cdr.jsonl"));
            let text = std::fs::read_to_string(file).unwrap_or_default();
            for line in text.lines() {
                // A killed node may leave an incomplete line.
                let Ok(cdr) = serde_json::from_str::<serde_json::Value>(line) else { continue };
                if cdr["status"] == status {
                    *found.entry(cdr["call"].to_string()).or_default() += 1;
                }
            }
        }
        found
    }
}

impl Drop for Three {
    fn drop(&mut self) {
        self.nodes.clear();
        if self.plan.pods {
            for number in 1..=3 {
                let dir = PathBuf::from("/etc/netns").join(self.ns(number));
                drop(std::fs::remove_dir_all(dir));
            }
        }
        if self.plan.own_disks {
            for number in 1..=3 {
                let place = self.dir.path().join(format!("n{number}/raft"));
                // The file system may not be mounted, if its creation failed. A guardian may still
                // have a file open.
                drop(Command::new("umount").arg("--lazy").arg(place).output());
            }
        }
    }
}

pub fn number_of(status: &serde_json::Value, id: u64) -> Option<usize> {
    let nodes = status["nodes"].as_array()?;
    let name = nodes.iter().find(|n| n["id"] == id)?["name"].as_str()?;
    name.strip_prefix('n')?.parse().ok()
}

/// A disk whose writes are blocked.
pub struct Hung(String);

impl Drop for Hung {
    fn drop(&mut self) {
        run("fsfreeze", &format!("-u {}", self.0));
    }
}

/// Calls with audio in both directions, which last until [`Load::end`].
pub struct Load {
    caller: Callers,
    callee: Sipp,
    pub talk: Talk,
    pub count: u64,
    close: usize,
    /// The number of CDRs before these calls.
    before: usize,
    /// Additional calls without media.
    bare: Option<(Callers, Sipp)>,
}

impl Load {
    /// Starts `count` calls at `rate` a second. When this returns, every
    /// node has them in its tables.
    pub fn start(three: &Three, count: u64, rate: u64) -> Load {
        Load::start_as(three, "10.1.0.100", "audio", count, rate)
    }

    /// Starts calls to a node's own address, which the surviving node must re-INVITE.
    pub fn start_own(three: &Three, node: usize, count: u64, rate: u64) -> Load {
        let to = format!("10.1.0.{}", three.host(node));
        Load::start_as(three, &to, "reinvited", count, rate)
    }

    /// Starts calls to an address, with the SIPp scenarios of that name.
    pub fn start_as(three: &Three, to: &str, scenario: &str, count: u64, rate: u64) -> Load {
        let before = three.answered_cdrs().len();
        let ports = three.dir.path().join("callee.ports");
        drop(std::fs::remove_file(&ports));
        let refreshes = answers_refreshes(scenario);
        let log = ports.display();
        let args = format!("-m {count} -l {count}{refreshes} -trace_logs -log_file {log}");
        let callee = three.callee(&format!("uas-{scenario}.xml"), &args);
        let scenario = format!("uac-{scenario}.xml");
        let caller = three.callers(("caller", &scenario), (to, 1234), 5060, (count, rate));
        let end = |space: &str, address: &str, log: &Path| End {
            ns: three.net.ns(space),
            address: three.say(address),
            log: log.to_owned(),
        };
        let ends =
            [end("out", "10.1.0.10:40000", caller.log()), end("in", "10.2.0.10:40000", &ports)];
        let close = usize::try_from(count).expect("a few").min(50);
        let talk = Talk::start(ends, close);
        if three.plan.transcoded {
            talk.first_sends_ulaw();
        }
        // On a slow machine the nodes' answers take so long that the media timeout would end calls.
        talk.learn_during(|| {
            wait_for("the calls to be up", LONG * 3, || {
                let sum: u64 =
                    (1..=3).filter(|n| three.nodes[n - 1].is_some()).map(|n| three.calls(n)).sum();
                (sum == count).then_some(())
            });
            wait_for("every node to know the calls", LONG, || {
                let known = three.nodes.iter().flatten().all(|node| {
                    node.try_ctl("cluster status").is_some_and(|s| s["dialogs"] == count)
                });
                known.then_some(())
            });
        });
        let load = Load { caller, callee, talk, count, close, before, bare: None };
        wait_for("every call's ports to be known", LONG, || {
            load.talk.learn();
            (load.talk.calls() as u64 == count).then_some(())
        });
        load.wait_audio("audio on every call before anything happens");
        load
    }

    /// Adds `count` calls without media, whose dialogs must be taken over too.
    pub fn add_bare(&mut self, three: &Three, count: u64, rate: u64) {
        let callee = three.say(&format!("-i 10.2.0.10 -m {count} -l {count} -p 5061"));
        let (ns, dir) = (three.net.ns("in"), three.dir.path());
        let callee = Sipp::start(&ns, dir, "bare-callee", "uas-bare.xml", &callee);
        three.wait_listening(5061);
        let (name, to) = (("bare-caller", "uac-bare.xml"), ("10.1.0.100", 8));
        let caller = three.callers(name, to, 5061, (count, rate));
        let wanted = self.count + count;
        wait_for("the calls without media to be up", LONG * 3, || {
            let known =
                three.nodes.iter().flatten().all(|node| {
                    node.try_ctl("cluster status").is_some_and(|s| s["dialogs"] == wanted)
                });
            known.then_some(())
        });
        self.bare = Some((caller, callee));
    }

    /// The number of all calls.
    pub fn total(&self) -> u64 {
        self.count + self.bare.as_ref().map_or(0, |(caller, _)| caller.count())
    }

    fn wait_audio(&self, what: &str) {
        self.talk.recount();
        wait_for(what, LONG, || {
            // A re-INVITE may bring new ports.
            self.talk.learn();
            (self.talk.both_ways() as u64 == self.count).then_some(())
        });
    }

    /// Waits until the calls have gone on, with audio, for so long that a node which is cut off has
    /// noticed the silence on its side.
    pub fn outlast_media_timeout(&self, three: &Three) {
        // The relay looks for silent calls every second or two.
        let time = Duration::from_secs(three.plan.media_timeout_s + 3);
        self.talk.recount();
        wait_for("the cut to outlast the media timeout", LONG, || {
            (self.talk.lasted() >= time).then_some(())
        });
    }

    /// Must be called at the moment of the fault.
    pub fn mark(&self) {
        self.talk.mark();
    }

    /// Waits until every call has audio in both directions again; returns the interruptions.
    pub fn heard_again(&self) -> crate::rtp::Gaps {
        self.wait_audio("audio both ways on every call after the fault");
        self.talk.gaps(self.close)
    }

    /// Hangs up all calls. Asserts that they end by BYE, with one CDR each in the cluster,
    /// and that no state remains.
    pub fn end(self, three: &Three) {
        let wanted = self.before + usize::try_from(self.total()).expect("a few");
        self.caller.hang_up(LONG);
        self.callee.expect_success(LONG);
        drop(self.talk);
        if let Some((caller, callee)) = self.bare {
            caller.hang_up(LONG);
            callee.expect_success(LONG);
        }
        wait_for("one CDR per call", LONG, || {
            (three.answered_cdrs().len() >= wanted).then_some(())
        });
        wait_for("nothing to be left", LONG, || {
            let idle = three.nodes.iter().flatten().all(|node| {
                node.try_ctl("status").is_some_and(|s| s["calls"] == 0)
                    && node.try_ctl("cluster status").is_some_and(|s| s["dialogs"] == 0)
            });
            idle.then_some(())
        });
        let cdrs = three.answered_cdrs();
        assert_eq!(cdrs.len(), wanted, "one CDR per call in the whole cluster");
        let twice: Vec<_> = cdrs.iter().filter(|(_, n)| **n != 1).collect();
        assert!(twice.is_empty(), "calls with more than one CDR: {twice:?}");
    }
}

/// The time from now until the callee inside answers an INVITE from outside.
pub fn until_new_calls(three: &Three) -> Duration {
    let caller = socket_in(&three.net.ns("out"), &three.say("10.1.0.10:5099"));
    let callee = socket_in(&three.net.ns("in"), &three.say("10.2.0.10:5099"));
    let sbc = three.say("10.1.0.100:5060").parse().expect("an address");
    crate::probe::until_answered(&caller, sbc, &callee, LONG)
}

/// The join settings of a pod, the same for all pods.
pub const JOIN_BY_KEY: &str =
    "join = { key-file = \"join.key\", begin = 3, dns = \"sbc-peers\", within = \"60s\" }";

/// Configures a node to be known by its name, whatever its address.
fn podlike(number: usize, config: &str) -> String {
    config.replace("\nfailover =", &format!("\nadvertise = \"n{number}.sbc-peers\"\nfailover ="))
}

fn config(number: usize, host: u32, join: &str, plan: Plan) -> String {
    let Plan { failover, media_timeout_s, .. } = plan;
    let floats = failover == "address";
    let (outside, inside) = if floats {
        ("10.1.0.100".to_owned(), "10.2.0.100".to_owned())
    } else {
        (format!("10.1.0.{host}"), format!("10.2.0.{host}"))
    };
    let addresses = if floats {
        "[[cluster.address]]\naddress = \"10.1.0.100\"\ndevice = \"to-swo\"\n\n\
         [[cluster.address]]\naddress = \"10.2.0.100\"\ndevice = \"to-swi\"\n"
    } else {
        ""
    };
    format!(
        r#"
[node]
name = "n{number}"
drain-time = "2s"

[admin]
socket = "@DIR@/sbc.sock"

[metrics]
listen = "127.0.0.1:9090"

[cdr]
file = "@DIR@/cdr.jsonl"

[calls]
media-timeout = "{media_timeout_s}s"

[[interface]]
name = "access"
listen = ["udp://{outside}:5060", "tcp://{outside}:5060"]
media = {{ ports = "20000-29999" }}

[[interface]]
name = "core"
listen = ["udp://{inside}:5060", "tcp://{inside}:5060"]
media = {{ ports = "30000-39999" }}

[[trunk]]
name = "outside"
interface = "access"
peers = "10.1.0.10"

[[trunk]]
name = "inside"
interface = "core"
peers = "10.2.0.10"

[[trunk]]
name = "probed"
interface = "core"
peers = "10.2.0.10:5099"
sources = "10.2.0.10:5099"

[[route]]
source = "outside"
ruri = "9"
target = "probed"

[[trunk]]
name = "bare"
interface = "core"
peers = "10.2.0.10:5061"
sources = "10.2.0.10:5061"

[[route]]
source = "outside"
ruri = "8"
target = "bare"

[[route]]
source = "outside"
target = "inside"

[[route]]
source = "inside"
target = "outside"

[cluster]
data = "@DIR@/raft"
listen = "10.3.0.{host}:7000"
failover = "{failover}"
{join}

{addresses}
"#
    )
}
