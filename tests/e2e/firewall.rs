//! A cluster behind the ruleset of `sbc-node firewall`. A plain call runs in eBPF and an SRTP call in the
//! bypass, before and after their node is killed.

use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::time::Duration;

use data_encoding::BASE64;
use media_crypto::srtp::{GROWTH_MAX, Receiver, Sender};
use media_crypto::{MasterKey, Suite};
use sbc_kit::command::run;
use sbc_kit::guest::{LINUX_6_1, is_guest};
use sbc_kit::message::media_of;
use sbc_kit::node::sbc_node;
use sbc_kit::until;
use sbc_tests::agent::{Agent, Audio, Direction};
use sbc_tests::can_make_namespaces;
use sbc_tests::net::{inside, nft, socket_in};
use sbc_tests::three::{LONG, Plan, Three};

const SUITE: Suite = Suite::AesCm128HmacSha1_80;
const BURST: u16 = 25;

/// An emulated machine needs more time for everything.
fn config(_: &Path, config: String) -> String {
    let timers = "heartbeat = \"500ms\"\nelection = \"3s\"\nlease = \"6s\"\nhandover = \"8s\"\n\
                  commit-wait = \"5s\"\n";
    let timers = if is_guest() { timers } else { "" };
    config
        .replace("[calls]", "[media]\nkernel = \"ebpf\"\n\n[calls]")
        .replace("name = \"bare\"", "name = \"bare\"\nmedia-security = \"plain\"")
        .replace("[cluster]\n", &format!("[cluster]\n{timers}"))
}

/// The media of a caller with SDES.
struct Secure {
    socket: UdpSocket,
    to: SocketAddr,
    sender: Sender,
    receiver: Receiver,
    sequence: u16,
}

impl Secure {
    fn send(&mut self) {
        self.sequence += 1;
        let sequence = u32::from(self.sequence);
        let mut packet = [0x8008_0000 | sequence, sequence * 160, 9].map(u32::to_be_bytes).concat();
        packet.resize(172 + GROWTH_MAX, 0xd5);
        let len = self.sender.protect_rtp(&mut packet, 172).expect("encrypts");
        self.socket.send_to(&packet[..len], self.to).expect("sends");
    }

    /// The number of waiting packets. Each must be authentic.
    fn drain(&mut self) -> usize {
        let mut packet = [0; 2048];
        let mut count = 0;
        while let Ok(len) = self.socket.recv(&mut packet) {
            assert_eq!(self.receiver.unprotect_rtp(&mut packet[..len]).expect("decrypts"), 172);
            count += 1;
        }
        count
    }
}

/// The media of both calls.
struct Calls {
    plain: [Audio; 2],
    caller: Secure,
    callee: Audio,
}

impl Calls {
    /// Sends a burst from each party. Returns whether each party has heard something since the last call.
    fn talk(&mut self) -> bool {
        let heard = [&self.plain[0], &self.plain[1], &self.callee].map(|audio| audio.drain().len());
        let has_heard = self.caller.drain() > 0 && !heard.contains(&0);
        for _ in 0..BURST {
            self.caller.send();
            for audio in self.plain.iter_mut().chain([&mut self.callee]) {
                audio.send();
            }
        }
        has_heard
    }

    /// Talks until all parties hear each other through this node, on the fast paths.
    fn until_fast(&mut self, three: &Three, number: usize) {
        let node = three.node(number);
        let bypassed = || {
            ["received", "sent"]
                .map(|it| node.metric(&format!("sbc_media_bypass_{it}_datagrams_total"), ""))
        };
        let is_in_kernel = || node.ctl("media list").to_string().matches("\"kernel\"").count() >= 2;
        until("the plain call in the kernel", LONG, || self.talk() && is_in_kernel());
        let before = bypassed();
        until("the SRTP call in the bypass", LONG, || {
            let grown = bypassed().into_iter().zip(before).all(|(now, then)| now > then + 100);
            self.talk() && grown
        });
        let status = node.ctl("status");
        assert_eq!(
            (&status["kernel_way"], &status["userspace_way"]),
            (&"ebpf".into(), &"bypass".into())
        );
        assert_eq!(status["kernel_flows"], 2, "{status}");
    }
}

/// Whether the outside network can connect to a port of a node's own address.
fn is_open(three: &Three, port: u16, patience: Duration) -> bool {
    let address = SocketAddr::from(([10, 1, 0, 11], port));
    let _server = inside(&three.ns(1), move || TcpListener::bind(address).expect("listens"));
    inside(&three.net.ns("out"), move || TcpStream::connect_timeout(&address, patience).is_ok())
}

fn calls_take_the_fast_paths_and_survive_a_kill() {
    let mut three = Three::with(Plan { edit: config, media_timeout_s: 300, ..Plan::default() });
    for number in 1..=3 {
        let file = three.node(number).dir.join("sbc.toml");
        let ruleset = run(sbc_node(&["firewall", "--allow", "tcp/179"]).arg(file));
        // The second load replaces the first.
        nft(&three.ns(number), &ruleset);
        nft(&three.ns(number), &ruleset);
    }
    assert!(is_open(&three, 22, LONG) && is_open(&three, 179, LONG));
    assert!(!is_open(&three, 180, Duration::from_millis(300)));
    let owner = three.holder();

    let (out, core) = (three.net.ns("out"), three.net.ns("in"));
    let sbc = |net: u8| SocketAddr::from(([10, net, 0, 100], 5060));
    let mut alice = Agent::new(&out, "alice", "10.1.0.10:5060", sbc(1));
    let mut bob = Agent::new(&core, "bob", "10.2.0.10:5060", sbc(2));
    let mut plain = [alice.audio("10.1.0.10:40000"), bob.audio("10.2.0.10:40000")];
    alice.invite("1234", plain[0].address());
    plain[1].to = bob.answer(plain[1].address(), Direction::Both);
    plain[0].to = alice.answered();

    let mut carol = Agent::new(&out, "carol", "10.1.0.10:5062", sbc(1));
    let mut dave = Agent::new(&core, "dave", "10.2.0.10:5061", sbc(2));
    let (socket, mut callee) = (socket_in(&out, "10.1.0.10:41000"), dave.audio("10.2.0.10:41000"));
    socket.set_nonblocking(true).expect("non-blocking");
    let key = MasterKey::generate(SUITE, |bytes| bytes.fill(7));
    let offer = carol.sdp(socket.local_addr().expect("bound"), Direction::Both);
    let crypto = format!("a=crypto:1 {} inline:{}\r\n", SUITE.name(), BASE64.encode(key.expose()));
    carol.invite_with("8", &(offer.replace("RTP/AVP", "RTP/SAVP") + &crypto));
    callee.to = dave.answer(callee.address(), Direction::Both);
    let answer = carol.answer_to_offer();
    let theirs = answer.split("inline:").nth(1).and_then(|rest| rest.get(..40)).expect("a key");
    let theirs = BASE64.decode(theirs.as_bytes()).expect("base64");
    let receiver = Receiver::new(&MasterKey::generate(SUITE, |it| it.copy_from_slice(&theirs)), 0);
    let caller =
        Secure { socket, to: media_of(&answer), sender: Sender::new(&key), receiver, sequence: 0 };

    let mut calls = Calls { plain, caller, callee };
    calls.until_fast(&three, owner);
    three.node(owner).wait_committed();
    three.kill(owner);
    let survivor = three.survivor(owner);
    three.wait_carried(&[survivor], 2);
    // Only the new node can deliver what is sent from now on.
    calls.talk();
    calls.until_fast(&three, survivor);
    std::thread::scope(|scope| {
        scope.spawn(|| [alice, carol].iter_mut().for_each(Agent::bye));
        [bob, dave].iter_mut().for_each(|callee| callee.gone(LONG));
    });
}

#[test]
fn calls_behind_the_generated_firewall_take_the_fast_paths_and_survive_a_kill() {
    if can_make_namespaces("a cluster behind the generated firewall") {
        calls_take_the_fast_paths_and_survive_a_kill();
    }
}

/// It takes minutes, and belongs to `make test-all`.
#[test]
fn they_do_so_on_linux_6_1() {
    if LINUX_6_1.enter("firewall::they_do_so_on_linux_6_1") {
        calls_take_the_fast_paths_and_survive_a_kill();
    }
}
