//! Runs the binaries as processes, with phones that speak just enough SIP
//! to make calls through them.

pub(crate) mod browser;
pub(crate) mod register;

use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, UdpSocket};
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use sbc_kit::command::{binary, outcome};
use sbc_kit::dialog::Dialog;
use sbc_kit::message::{header, response};
use sbc_kit::ports::free_local;
use sbc_kit::{PATIENCE, eventually, node};
use serde_json::Value;
use tempfile::TempDir;

pub(crate) fn sbc_node(args: &[&str]) -> (i32, String, String) {
    outcome(&mut node::sbc_node(args))
}

pub(crate) fn sbcctl(args: &[&str]) -> (i32, String) {
    let (code, out, _) = outcome(Command::new(binary("sbcctl")).args(args));
    (code, out)
}

/// A node with its own directory, between a PBX and a carrier on free ports.
pub(crate) struct Node {
    node: node::Node,
    _dir: TempDir,
    pub inside: SocketAddr,
    pub pbx: SocketAddr,
    pub carrier: SocketAddr,
    pub outside: SocketAddr,
    pub metrics: SocketAddr,
}

impl Node {
    pub(crate) fn start() -> Node {
        Node::start_with("")
    }

    /// Starts a node and waits only until its admin socket exists.
    pub(crate) fn begin() -> Node {
        Node::spawned(|| Node::spawn("", "", free_local()), |node| node.socket().exists())
    }

    /// Starts a node with more lines in `[node]`.
    pub(crate) fn start_with(node: &str) -> Node {
        Node::started(|| Node::spawn(node, "", free_local()))
    }

    /// Starts a node with another CDR file in its directory.
    pub(crate) fn start_with_cdr(file: &str) -> Node {
        let node = Node::start();
        node.edit(|text| text.replace("cdr.jsonl", file));
        node.restarted()
    }

    /// Stops the node and starts it again with its current configuration.
    pub(crate) fn restarted(mut self) -> Node {
        self.terminate();
        self.started_again()
    }

    /// Kills the node and starts it again with its current configuration.
    pub(crate) fn crashed_and_restarted(mut self) -> Node {
        self.proc.kill();
        self.started_again()
    }

    fn started_again(mut self) -> Node {
        self.node = node::Node::spawn(&self.dir);
        self.wait_ready();
        self
    }

    /// Starts a node with more lines in `[admin]`.
    pub(crate) fn start_managed(admin: &str) -> Node {
        Node::started(|| Node::spawn("", admin, free_local()))
    }

    fn started(spawn: impl Fn() -> Node) -> Node {
        Node::spawned(spawn, |node| node.ctl_text("status").0 == 0)
    }

    /// Another process may take a free port before the node binds it; then
    /// try again with other ports.
    fn spawned(spawn: impl Fn() -> Node, is_up: impl Fn(&Node) -> bool) -> Node {
        for _ in 0..5 {
            let mut node = spawn();
            let up = eventually("the node", || {
                if !node.proc.running() {
                    return Some(false);
                }
                is_up(&node).then_some(true)
            });
            if up {
                return node;
            }
        }
        panic!("the node ended at its start, five times");
    }

    /// Starts a node whose inside address is in use; returns its exit code and error output.
    pub(crate) fn fail_to_start(taken: SocketAddr) -> (Option<i32>, String) {
        let mut node = Node::spawn("", "", taken);
        (node.wait(), node.proc.output())
    }

    fn spawn(node: &str, admin: &str, inside: SocketAddr) -> Node {
        let dir = tempfile::tempdir().unwrap();
        let (outside, pbx, carrier) = (free_local(), free_local(), free_local());
        let metrics = free_local();
        let text = format!(
            r#"
[node]
name = "t"
shards = 2
{node}
[admin]
socket = "@DIR@/sbc.sock"
{admin}
[metrics]
listen = "{metrics}"
[cdr]
file = "@DIR@/cdr.jsonl"
[log]
level = "warn"
[media]
allow-local = true
[[interface]]
name = "inside"
listen = ["udp://{inside}", "tcp://{inside}"]
media = {{ ports = "20000-24999" }}
[[interface]]
name = "outside"
listen = ["udp://{outside}", "tcp://{outside}"]
media = {{ ports = "25000-29999" }}
[[trunk]]
name = "pbx"
interface = "inside"
peers = "{pbx}"
max-calls = 100
[[trunk]]
name = "carrier"
interface = "outside"
peers = "{carrier}"
[[route]]
source = "pbx"
target = "carrier"
[[route]]
source = "carrier"
target = "pbx"
"#
        );
        node::write_config(dir.path(), &format!("{}{text}", node::PATIENT));
        let node = node::Node::spawn(dir.path());
        Node { node, _dir: dir, inside, pbx, carrier, outside, metrics }
    }

    /// Starts to trace a call; returns once the node copies its messages.
    pub(crate) fn trace(&self, id: &str) -> Trace {
        let mut trace = self.sbcctl_json(&format!("calls trace {id}"));
        let child = trace.stdout(Stdio::piped()).spawn().unwrap();
        // The node counts the watcher once its stream is established.
        eventually("the watcher", || {
            let reply = self.ctl("stats sbc_trace_watchers");
            (reply["stats"][0]["value"] == 1.0).then_some(())
        });
        Trace(child)
    }

    /// Changes the configuration file.
    pub(crate) fn edit(&self, f: impl Fn(String) -> String) {
        let file = self.dir.join("sbc.toml");
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, f(text)).unwrap();
    }

    /// The path of a file in the node's directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Waits until the process ends; returns its exit code.
    pub(crate) fn wait(&mut self) -> Option<i32> {
        self.proc.wait(PATIENCE).code()
    }

    /// Sends SIGTERM and expects a clean exit.
    pub(crate) fn stop(mut self) {
        self.terminate();
    }
}

impl Deref for Node {
    type Target = node::Node;

    fn deref(&self) -> &node::Node {
        &self.node
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut node::Node {
        &mut self.node
    }
}

/// A running `sbcctl calls trace`.
pub(crate) struct Trace(Child);

impl Trace {
    /// Returns all events until the end of the call.
    pub(crate) fn finish(mut self) -> Vec<Value> {
        let out = BufReader::new(self.0.stdout.take().unwrap());
        let events =
            out.lines().map(|line| serde_json::from_str(&line.unwrap()).unwrap()).collect();
        assert!(self.0.wait().unwrap().success());
        events
    }
}

/// A phone that writes the messages of a plain call.
pub(crate) struct Phone {
    sip: sbc_kit::phone::Phone,
    pub address: SocketAddr,
}

impl Phone {
    pub(crate) fn at(address: SocketAddr) -> Phone {
        let sip = sbc_kit::phone::Phone::without_repeats(UdpSocket::bind(address).unwrap());
        Phone { address: sip.address, sip }
    }

    /// A phone at any port. A port that was just tried and closed may not be free: a process that
    /// another test is starting has a copy of each socket for a moment.
    pub(crate) fn on(ip: [u8; 4]) -> Phone {
        Phone::at((ip, 0).into())
    }

    pub(crate) fn send(&self, to: SocketAddr, message: &str) {
        self.sip.send(to, message);
    }

    /// Waits for the next new message that begins with `start`; skips all
    /// others (100, retransmissions).
    pub(crate) fn receive(&self, start: &str) -> String {
        self.sip.expect(start, PATIENCE).0
    }

    /// Returns a new message that begins with `start`, if one has arrived; skips all others.
    pub(crate) fn poll(&self, start: &str) -> Option<String> {
        Some(self.sip.find(Duration::ZERO, |message| message.starts_with(start))?.0)
    }

    fn sdp(&self) -> String {
        format!(
            "v=0\r\no=- 1 1 IN IP4 127.0.0.1\r\ns=-\r\nc=IN IP4 127.0.0.1\r\nt=0 0\r\n\
             m=audio {} RTP/AVP 8\r\n",
            self.address.port() & !1
        )
    }

    pub(crate) fn invite(&self, to: SocketAddr, call: &str) -> String {
        let (own, sdp) = (self.address, self.sdp());
        format!(
            "INVITE sip:4912345@{to} SIP/2.0\r\nVia: SIP/2.0/UDP {own};branch=z9hG4bKi{call}\r\n\
             Max-Forwards: 70\r\nFrom: <sip:alice@{own}>;tag=a{call}\r\nTo: <sip:4912345@{to}>\r\n\
             Call-ID: {call}@{own}\r\nCSeq: 1 INVITE\r\nContact: <sip:alice@{own}>\r\n\
             Content-Type: application/sdp\r\nContent-Length: {}\r\n\r\n{sdp}",
            sdp.len()
        )
    }

    /// Builds a request of the caller within the dialog.
    pub(crate) fn in_dialog(&self, method: &str, invite: &str, answer: &str, cseq: u32) -> String {
        let mut dialog = Dialog { seq: cseq, ..Dialog::default() };
        dialog.call_id = header(invite, "Call-ID").to_owned();
        dialog.local = header(invite, "From").to_owned();
        dialog.follow(answer);
        dialog.request(method, &self.sip.via(&format!("{method}{cseq}"))).end()
    }

    /// Builds the hop-by-hop ACK for a failure response.
    pub(crate) fn ack(&self, invite: &str) -> String {
        let own = self.address;
        let uri = invite.split(' ').nth(1).unwrap();
        format!(
            "ACK {uri} SIP/2.0\r\nVia: {}\r\nMax-Forwards: 70\r\nFrom: {}\r\nTo: {};tag=x\r\n\
             Call-ID: {}\r\nCSeq: 1 ACK\r\nContact: <sip:alice@{own}>\r\nContent-Length: 0\r\n\r\n",
            header(invite, "Via"),
            header(invite, "From"),
            header(invite, "To"),
            header(invite, "Call-ID")
        )
    }

    /// Builds a request of the callee within the dialog of `invite`.
    pub(crate) fn callee_request(&self, method: &str, invite: &str, cseq: u32) -> String {
        let dialog = Dialog { seq: cseq, ..Dialog::of_callee(invite, "b") };
        dialog.request(method, &self.sip.via(&format!("c{method}{cseq}"))).end()
    }

    /// Answers a request of the SBC, with SDP if it answers an INVITE.
    pub(crate) fn answer(&self, request: &str, status: u16, reason: &str, sdp: bool) {
        let body = if sdp { self.sdp() } else { String::new() };
        let head = response(request, &format!("{status} {reason}"), "b");
        let message = head.contact(&format!("sip:bob@{}", self.address)).sdp(&body);
        let sent_by = header(request, "Via").split([' ', ';']).nth(1).unwrap();
        self.send(sent_by.parse().unwrap(), &message);
    }

    /// Sets up a complete call to `callee`.
    pub(crate) fn call(&self, callee: &Phone, sbc: SocketAddr) {
        self.call_with(callee, sbc, "9");
    }

    /// Sets up a complete call with an ID of its own.
    pub(crate) fn call_with(&self, callee: &Phone, sbc: SocketAddr, id: &str) -> Answered {
        let invite = self.invite(sbc, id);
        self.send(sbc, &invite);
        let incoming = callee.receive("INVITE ");
        callee.answer(&incoming, 200, "OK", true);
        let answered = self.receive("SIP/2.0 200");
        self.send(sbc, &self.in_dialog("ACK", &invite, &answered, 1));
        callee.receive("ACK ");
        Answered { invite, incoming, answered }
    }
}

/// The messages that set up a call. Requests within it are made from them.
pub(crate) struct Answered {
    pub(crate) invite: String,
    /// The INVITE as the callee got it.
    pub(crate) incoming: String,
    /// The 200 as the caller got it.
    pub(crate) answered: String,
}
