//! The cost of a large call queue, and the time from an agent's BYE to its next INVITE.
//!
//! The node is a cluster of one member, and runs on core 0. This program has the callers and the agents on
//! core 1. An agent answers at once and talks for 20 s; a new caller takes the place of each that has been
//! served. Nobody sends RTP, and the music goes to a socket that is not read. In the second row the callers
//! offer `sendonly`, and so get no music.
//!
//! A node that keeps up sends each listener 50 packets a second. "Bypass" is the share of them that has
//! not passed the network stack; it is 0 without the eBPF relay.
//!
//! ```text
//! QUEUE_CALLERS=5000   the callers that wait
//! QUEUE_AGENTS=1000
//! QUEUE_DIRECTIONS=sendrecv,sendonly   the rows
//! BENCH_SECONDS=20     the time of each measurement
//! ```

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use sbc_kit::dialog::Dialog;
use sbc_kit::message::{cseq, header, response, status};
use sbc_kit::phone::Phone;
use sbc_tests::can_make_namespaces;
use sbc_tests::load::{env, number, resident_kib};
use sbc_tests::net::{Net, inside, socket_in};
use sbc_tests::node::Node;
use sbc_tests::usage::{Usage, run_on};

const SBC: &str = "10.1.0.1:5060";
const OWN: &str = "sip:load@10.1.0.10";
const MUSIC_PORT: u16 = 4_000;
const FIRST_AGENT: u64 = 30_000;
const TALK: Duration = Duration::from_secs(20);
/// The interval of the calls that fill the queue.
const FILL_EVERY: Duration = Duration::from_millis(3);
const FILL_WITHIN: Duration = Duration::from_secs(60);
const CONFIG: &str = r#"
node = { shards = 1, drain-time = "1s" }
admin.socket = "@DIR@/sbc.sock"
calls.media-timeout = "1h"
guard.trusted = ["10.1.0.10"]
cluster = { data = "@DIR@/raft", listen = "127.0.0.1:7000" }
interface = [{ name = "access", listen = "udp://10.1.0.1:5060", media = { ports = "6000-31999" } }]
trunk = [{ name = "load", interface = "access", peers = "10.1.0.10" }, { name = "phones", interface = "access" }]
registrar = { trunk = "phones", domains = "example.com", auth = false }
route = [{ ruri = "3", target = "load" }, { target = "phones" }]
sound = [{ name = "music", tones = "440/1000" }]
queue = [{ name = "600", music = "music", size = 20000, agents = @AGENTS@ }]
"#;

fn main() {
    if !can_make_namespaces("queues") {
        return;
    }
    println!(
        "| music | waiting | packets/s each | bypass | agents | calls/s | cores | of these, the relay | MB \
         | to the next INVITE, p50 / p99 / most |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|");
    for direction in env("QUEUE_DIRECTIONS", "sendrecv,sendonly").split(',') {
        measure(number("QUEUE_CALLERS", "5000"), number("QUEUE_AGENTS", "1000"), direction);
    }
}

/// The packets of music so far: all that have arrived, and those that the node has sent past the stack.
fn packets(net: &Net, node: &Node) -> [f64; 2] {
    let bypassed = node.sum("sbc_media_bypass_sent_datagrams");
    let sockets = inside(&net.ns("out"), || std::fs::read_to_string("/proc/thread-self/net/udp"));
    let sockets = sockets.expect("the table of sockets");
    // The socket is full, so the last column, its drops, counts each packet.
    let music = sockets.lines().find(|line| line.contains(&format!(":{MUSIC_PORT:04X} ")));
    let drops = music.and_then(|line| line.split_whitespace().last()?.parse().ok());
    [drops.expect("the socket of the music"), bypassed]
}

fn measure(callers: u64, agents: u64, direction: &str) {
    let net = Net::new(&["out", "sbc"]);
    net.link("out", "10.1.0.10/24", "sbc", "10.1.0.1/24");
    let dir = tempfile::tempdir().expect("temporary directory");
    let names: Vec<String> = (0..agents).map(|it| (FIRST_AGENT + it).to_string()).collect();
    // The node inherits the core.
    run_on(&[0]);
    let config = CONFIG.replace("@AGENTS@", &format!("{names:?}"));
    let node = Node::start(&net.ns("sbc"), dir.path(), "sbc", &config);
    run_on(&[1]);
    let _music = socket_in(&net.ns("out"), &format!("10.1.0.10:{MUSIC_PORT}"));
    let phone = Phone::without_repeats(socket_in(&net.ns("out"), "10.1.0.10:5060"));
    let (talks, freed, delays) = Default::default();
    let mut load = Load { phone, direction, calls: 0, served: 0, refused: 0, talks, freed, delays };
    let until = Instant::now() + FILL_WITHIN;
    while load.calls - load.served - load.refused < callers + agents && Instant::now() < until {
        let refused = load.refused;
        load.dial();
        // The node refuses calls that come too fast for it.
        load.run_for(FILL_EVERY);
        load.run_for(FILL_EVERY * 30 * u32::from(load.refused > refused));
    }
    load.run_for(Duration::from_secs(3));
    let [arrived_before, bypassed_before] = packets(&net, &node);
    let counted_from = Instant::now();
    load.delays.clear();
    let (before, time) = (Usage::of(&node), Duration::from_secs(number("BENCH_SECONDS", "20")));
    load.run_for(time);
    let cores = Usage::of(&node).since(&before, time.as_secs_f64() * 1e6);
    let [arrived, bypassed] = packets(&net, &node);
    let (arrived, bypassed) = (arrived - arrived_before, bypassed - bypassed_before);
    let packet_rate = arrived / counted_from.elapsed().as_secs_f64();
    let waiting = node.sum("sbc_queue_callers");
    load.delays.sort();
    let at = |percent| {
        let last = load.delays.len().saturating_sub(1);
        load.delays.get(last * percent / 100).map_or(0, Duration::as_millis)
    };
    println!(
        "| {} | {waiting} | {:.0} | {:.0} % | {agents} | {:.0} | {:.2} | {:.2} | {} | {} / {} / {} ms |",
        if direction == "sendrecv" { "yes" } else { "no" },
        packet_rate / waiting.max(1.0),
        100.0 * bypassed / arrived.max(1.0),
        load.delays.len() as f64 / time.as_secs_f64(),
        cores.all(),
        cores.threads["media"],
        resident_kib(node.proc.pid().as_raw().cast_unsigned()) / 1_000,
        at(50),
        at(99),
        at(100),
    );
    eprintln!("{} calls refused; cores by thread: {:.2?}", load.refused, cores.threads);
}

struct Load<'d> {
    phone: Phone,
    direction: &'d str,
    calls: u64,
    served: u64,
    refused: u64,
    /// The agents' calls, by the time of their end.
    talks: BTreeMap<(Instant, u64), Dialog>,
    /// The time of each agent's last BYE.
    freed: HashMap<u64, Instant>,
    delays: Vec<Duration>,
}

fn sdp(direction: &str) -> String {
    format!(
        "v=0\r\no=- 1 1 IN IP4 10.1.0.10\r\ns=-\r\nc=IN IP4 10.1.0.10\r\nt=0 0\r\n\
         m=audio {MUSIC_PORT} RTP/AVP 8\r\na={direction}\r\n"
    )
}

impl Load<'_> {
    fn dial(&mut self) {
        self.calls += 1;
        let id = format!("call-{}", self.calls);
        let dialog = Dialog { seq: 1, ..Dialog::new(&id, OWN, "a", "sip:600@10.1.0.1") };
        let invite = dialog.request("INVITE", &self.phone.via(&id)).contact(OWN);
        self.phone.send(SBC, &invite.sdp(&sdp(self.direction)));
    }

    fn run_for(&mut self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            if let Some((message, _)) = self.phone.next(Duration::from_millis(1)) {
                self.take(&message);
            }
            while let Some(talk) = self.talks.first_entry().filter(|it| it.key().0 < Instant::now())
            {
                let ((_, agent), dialog) = talk.remove_entry();
                let via = self.phone.via(&format!("bye{agent}x{}", self.calls));
                self.phone.send(SBC, &Dialog { seq: 1, ..dialog }.request("BYE", &via).end());
                self.freed.insert(agent, Instant::now());
                self.served += 1;
                self.dial();
            }
        }
    }

    fn take(&mut self, message: &str) {
        match (status(message), cseq(message).1) {
            (Some(200), "INVITE") => {
                let id = header(message, "Call-ID");
                let mut dialog = Dialog { seq: 1, ..Dialog::new(id, OWN, "a", "sip:600@10.1.0.1") };
                dialog.follow(message);
                self.phone
                    .send(SBC, &dialog.request("ACK", &self.phone.via(&format!("ack{id}"))).end());
            }
            (Some(300..), "INVITE") => self.refused += 1,
            (Some(_), _) | (None, "ACK") => {}
            (None, "INVITE") => {
                let is_new = !header(message, "To").contains(";tag=");
                let direction = match is_new {
                    true if message.contains("a=sendonly") => "recvonly",
                    true => "sendrecv",
                    false => self.direction,
                };
                self.phone
                    .send(SBC, &response(message, "200 OK", "b").contact(OWN).sdp(&sdp(direction)));
                if is_new {
                    self.begin_talk(message);
                }
            }
            (None, _) => self.phone.send(SBC, &response(message, "200 OK", "b").end()),
        }
    }

    fn begin_talk(&mut self, invite: &str) {
        let agent = invite.split([':', '@']).nth(1).and_then(|it| it.parse().ok());
        let agent: u64 = agent.expect("the number of an agent");
        let length = match self.freed.remove(&agent) {
            Some(freed) => {
                self.delays.push(freed.elapsed());
                TALK
            }
            // The first calls end one after another.
            None => TALK.mul_f64(rand::random()),
        };
        self.talks.insert((Instant::now() + length, agent), Dialog::of_callee(invite, "b"));
    }
}
