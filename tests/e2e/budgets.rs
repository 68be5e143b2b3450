//! Three nodes share limits of calls, rates and bans, whichever node a request reaches.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use sbc_kit::message::{cseq, header, response, status};
use sbc_kit::phone::{Phone, Responder};
use sbc_tests::net::{exchange_within, socket_in};
use sbc_tests::{can_make_namespaces, wait_for};

use super::shared::{LONG, SDP, Shared};

const NODES: [usize; 3] = [1, 2, 3];

const PHONES: &str = r#"
[[trunk]]
name = "phones"
interface = "access"

[[trunk]]
name = "inside"
interface = "core"
peers = "10.2.0.10"

[[group]]
name = "core"
trunks = ["inside"]
max-calls = 30

[[route]]
source = "phones"
target = "core"

[registrar]
trunk = "phones"
domains = ["example.com"]
auth = false

[[user]]
name = "alice"

[[user]]
name = "carol"

[[user]]
name = "dave"
"#;

const LIMITS: &str = r#"
[[admission.limit]]
name = "alice"
by = "user"
users = "alice@example.com"
max-calls = 5

[[admission.limit]]
name = "carol"
by = "user"
users = "carol@example.com"
max-cps = 0.05
over = "forbidden"

[[admission.limit]]
name = "dear"
by = "prefix"
prefixes = "+882"
max-calls = 12

[[admission.limit]]
name = "everything"
by = "all"
max-calls = 100
"#;

/// Lets every call ring until it is cancelled.
fn ringing(shared: &Shared) -> Responder {
    Responder::start(socket_in(&shared.net.ns("in"), "10.2.0.10:5060"), |request| {
        let say = |status| response(request, status, "uas").contact("sip:10.2.0.10:5060").end();
        match request.split(' ').next() {
            Some("INVITE") => vec![say("180 Ringing")],
            Some("CANCEL") => {
                let of_invite = say("487 Request Terminated").replace(" CANCEL\r\n", " INVITE\r\n");
                vec![say("200 OK"), of_invite]
            }
            _ => Vec::new(),
        }
    })
}

/// Users who call through any node from one socket, and the result of each call.
struct Callers {
    sip: Phone,
    calls: Vec<(usize, &'static str)>,
    /// The last status of each call, by its number; 180 while it rings.
    last: BTreeMap<usize, u16>,
}

impl Callers {
    fn new(shared: &Shared) -> Callers {
        let sip = Phone::new(socket_in(&shared.net.ns("out"), "10.1.0.10:6000"));
        Callers { sip, calls: Vec::new(), last: BTreeMap::new() }
    }

    fn send(&self, call: usize, method: &str, number: &str) {
        let (node, user) = self.calls[call];
        let body = if method == "INVITE" { SDP } else { "" };
        let text = format!(
            "{method} sip:{number}@example.com SIP/2.0\r\n\
             Via: SIP/2.0/UDP 10.1.0.10:6000;branch=z9hG4bKb{call};rport\r\n\
             From: <sip:{user}@example.com>;tag=f{call}\r\nTo: <sip:{number}@example.com>\r\n\
             Call-ID: budget-{call}\r\nCSeq: 1 {method}\r\nMax-Forwards: 70\r\n\
             Contact: <sip:{user}@10.1.0.10:6000>\r\nContent-Type: application/sdp\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        self.sip.send(format!("10.1.0.1{node}:5060"), &text);
    }

    /// Starts a call; returns its number.
    fn begin(&mut self, node: usize, user: &'static str, number: &str) -> usize {
        self.calls.push((node, user));
        let call = self.calls.len() - 1;
        self.send(call, "INVITE", number);
        call
    }

    /// Waits until each call has a status other than 100; returns the last statuses.
    fn settle(&mut self, calls: &[usize]) -> Vec<u16> {
        let end = Instant::now() + LONG;
        while !calls.iter().all(|call| self.last.contains_key(call)) {
            assert!(Instant::now() < end, "answered: {:?}", self.last);
            let Some((text, _)) = self.sip.next(Duration::from_millis(100)) else { continue };
            let call = header(&text, "Call-ID");
            let call = call.strip_prefix("budget-").and_then(|call| call.parse().ok());
            if let (Some(call), Some(status)) = (call, status(&text))
                && status > 100
                && cseq(&text).1 == "INVITE"
            {
                self.last.insert(call, status);
            }
        }
        calls.iter().map(|call| self.last[call]).collect()
    }

    /// Makes one call; returns whether it rings.
    fn rings(&mut self, node: usize, user: &'static str, number: &str) -> bool {
        let call = self.begin(node, user, number);
        self.settle(&[call]) == [180]
    }

    /// Makes `each` calls through every node at the same time; returns their numbers and statuses.
    fn burst(&mut self, each: usize, user: &'static str, number: &str) -> (Vec<usize>, Vec<u16>) {
        let all: Vec<usize> = NODES.repeat(each);
        let calls: Vec<usize> =
            all.into_iter().map(|node| self.begin(node, user, number)).collect();
        let statuses = self.settle(&calls);
        (calls, statuses)
    }
}

fn count(statuses: &[u16], wanted: u16) -> usize {
    statuses.iter().filter(|status| **status == wanted).count()
}

/// The number of calls that a limit counts, on all nodes.
fn counted(shared: &Shared, limit: &str) -> u64 {
    let label = format!("limit=\"{limit}\"");
    NODES.iter().map(|n| shared.node(*n).metric("sbc_admission_calls", &label)).sum()
}

/// With calls through all nodes at once, each user, prefix and group gets exactly the allowed
/// number of calls. A place given back on one node becomes free on the others.
#[test]
fn calls_of_users_prefixes_and_groups_are_counted_for_the_whole_cluster() {
    if !can_make_namespaces("limits of calls of the whole cluster") {
        return;
    }
    let shared = Shared::new(&format!("{PHONES}{LIMITS}"));
    let _ringing = ringing(&shared);
    let mut callers = Callers::new(&shared);

    let (calls, statuses) = callers.burst(4, "alice", "+4930");
    assert_eq!((count(&statuses, 180), count(&statuses, 503)), (5, 7), "{statuses:?}");
    assert_eq!(counted(&shared, "alice"), 5);
    // Exactly one new call gets the place of a call that ends.
    let ended = calls[statuses.iter().position(|s| *s == 180).expect("one that rings")];
    let other = NODES.into_iter().find(|node| *node != callers.calls[ended].0).expect("a node");
    callers.send(ended, "CANCEL", "+4930");
    wait_for("its place to be another's", LONG, || {
        callers.rings(other, "alice", "+4930").then_some(())
    });
    assert!(!NODES.iter().any(|node| callers.rings(*node, "alice", "+4930")));
    assert_eq!(counted(&shared, "alice"), 5);

    // One new call in twenty seconds.
    let begun = Instant::now();
    let (_, statuses) = callers.burst(4, "carol", "+4930");
    let allowed = 1 + usize::try_from(begun.elapsed().as_secs() / 20).expect("small");
    let rang = count(&statuses, 180);
    assert!((1..=allowed).contains(&rang), "{statuses:?}");
    assert_eq!(count(&statuses, 403), 12 - rang, "{statuses:?}");

    // One node gets the whole limit, and each further call is refused.
    assert!((0..10).all(|_| callers.rings(1, "dave", "+88216")));
    let (_, statuses) = callers.burst(8, "dave", "+88216");
    assert_eq!(count(&statuses, 180), 2, "{statuses:?}");
    assert_eq!(counted(&shared, "dear"), 12);

    callers.burst(8, "dave", "+4930");
    assert_eq!(counted(&shared, "everything"), 30);
}

/// Without a majority, a node allows an even part of a user's limit: here one call of three.
#[test]
fn without_a_quorum_a_user_has_an_even_part() {
    if !can_make_namespaces("limits of users without a quorum") {
        return;
    }
    let limit = "\n[[admission.limit]]\nname = \"users\"\nby = \"user\"\nmax-calls = 3\n";
    let mut shared = Shared::new(&format!("{PHONES}{limit}"));
    let _ringing = ringing(&shared);
    let mut callers = Callers::new(&shared);
    assert!(callers.rings(1, "alice", "+4930"));
    for mut node in shared.nodes.drain(1..) {
        node.proc.signal(Signal::SIGKILL);
        node.proc.wait(LONG);
    }
    wait_for("the quorum to be gone", LONG, || {
        (shared.metric(1, "sbc_cluster_quorum") == 0).then_some(())
    });
    let rang = (0..3).filter(|_| callers.rings(1, "carol", "+4930")).count();
    assert_eq!(rang, 1);
    // The call that was up before still counts, and uses up that part.
    assert!(!callers.rings(1, "alice", "+4930"));
}

const RATE: &str = r#"
[[guard.limit]]
by = "all"
methods = "OPTIONS"
per-second = 0.01
burst = 30
cluster = true
over = "forbidden"
"#;

/// The wait for an answer that may not come.
const SHORT: Duration = Duration::from_secs(2);

/// Sends an OPTIONS from an outside host to one node; returns the status of
/// the answer, 0 without one within `limit`.
fn options(shared: &Shared, host: u32, node: usize, n: usize, limit: Duration) -> u16 {
    let from = format!("10.1.0.{host}:7000");
    let text = format!(
        "OPTIONS sip:example.com SIP/2.0\r\n\
         Via: SIP/2.0/UDP {from};branch=z9hG4bKo{n};rport\r\n\
         From: <sip:dave@example.com>;tag=o{n}\r\nTo: <sip:example.com>\r\n\
         Call-ID: options-{n}\r\nCSeq: 1 OPTIONS\r\nMax-Forwards: 70\r\n\
         Contact: <sip:dave@{from}>\r\nContent-Length: 0\r\n\r\n"
    );
    let to = format!("10.1.0.1{node}:5060");
    let answer = exchange_within(limit, &shared.net.ns("out"), &from, &to, text.as_bytes());
    status(&String::from_utf8_lossy(&answer)).unwrap_or(0)
}

/// Ninety requests over three nodes use a limit of thirty.
#[test]
fn a_rate_of_the_cluster_is_held_over_all_nodes() {
    if !can_make_namespaces("rates of the whole cluster") {
        return;
    }
    let shared = Shared::new(&format!("{PHONES}{RATE}"));
    for node in NODES {
        wait_for("the nodes to be known to each", LONG, || {
            (shared.metric(node, "sbc_guard_rate_nodes") == 3).then_some(())
        });
    }
    let begun = Instant::now();
    let statuses: Vec<u16> = (0..90).map(|n| options(&shared, 10, NODES[n % 3], n, LONG)).collect();
    let refilled = usize::try_from(begun.elapsed().as_secs() / 100).expect("small") + 3;
    let passed = count(&statuses, 200);
    let most = if begun.elapsed() < Duration::from_secs(100) { 30 } else { 30 + refilled };
    assert!((30..=most).contains(&passed), "{statuses:?}");
    assert_eq!(passed + count(&statuses, 403), 90, "{statuses:?}");
}

/// A source that floods one node is banned by all nodes, and the ban ends on all of them.
#[test]
fn a_ban_by_one_node_drops_on_the_others() {
    if !can_make_namespaces("bans of the whole cluster") {
        return;
    }
    let shared = Shared::new(&format!("{PHONES}\n[guard]\nfailed-auth = 5\n"));
    let net = &shared.net;
    sbc_tests::net::ip(&format!("-n {} addr add 10.1.0.66/24 dev to-swo", net.ns("out")));
    for node in NODES {
        assert_eq!(options(&shared, 66, node, node, LONG), 200, "by n{node}");
    }
    let flood = socket_in(&net.ns("out"), "10.1.0.66:7001");
    let reason = |node: usize| {
        let bans = shared.node(node).ctl("bans list 10.1.0.66");
        bans["bans"][0]["reason"].as_str().map(str::to_owned)
    };
    let reasons: Vec<String> = wait_for("the ban everywhere", LONG, || {
        // One burst reaches the density, because the polls may be more than a window apart.
        for _ in 0..2_000 {
            // A full queue of the device drops packets, as on any network.
            let _ = flood.send_to(b"no SIP at all", "10.1.0.11:5060");
        }
        NODES.into_iter().map(reason).collect()
    });
    assert_eq!(reasons, ["flood"; 3]);
    for node in NODES {
        assert_eq!(options(&shared, 66, node, 10 + node, SHORT), 0, "by n{node}");
        assert_eq!(
            options(&shared, 10, node, 20 + node, LONG),
            200,
            "by n{node}: others are served"
        );
    }
    assert_eq!(shared.metric(1, "sbc_guard_pike_blocks_total"), 1);
    for node in [2, 3] {
        assert_eq!(shared.metric(node, "sbc_guard_pike_blocks_total"), 0, "n{node} saw no flood");
    }
    shared.node(3).order("bans remove 10.1.0.66");
    let mut n = 30;
    for node in NODES {
        wait_for("the ban to be lifted", LONG, || {
            n += 1;
            (options(&shared, 66, node, n, SHORT) == 200).then_some(())
        });
    }
}
