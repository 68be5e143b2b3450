//! Clusters in which several nodes carry calls: each address group has an address on either side, and
//! calls of its own. Callers and callees hang up, and some calls go to phones that registered at another
//! group's address.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::net::{exchange_within, ip};
use crate::rtp::{End, Gaps, Talk};
use crate::sipp::{Sipp, end_calls, filled};
use crate::three::{LONG, Three, number_of};
use crate::wait_for;

/// The address of the phones outside.
const PHONE: &str = "10.1.0.20";
/// Calls that begin in a second.
const RATE: u64 = 50;

/// Gives a node's interfaces an address of each group.
pub fn with_addresses(config: &str, groups: usize) -> String {
    let mut text = String::new();
    let mut config = config.to_owned();
    for (net, device) in [(1, "to-swo"), (2, "to-swi")] {
        let first = format!("\"tcp://10.{net}.0.100:5060\"");
        let mut listen = first.clone();
        for group in 2..=groups {
            let address = format!("10.{net}.0.{}", 99 + group);
            listen.push_str(&format!(", \"udp://{address}:5060\", \"tcp://{address}:5060\""));
            text.push_str(&format!(
                "[[cluster.address]]\naddress = \"{address}\"\ndevice = \"{device}\"\ngroup = {group}\n\n"
            ));
        }
        config = config.replace(&first, &listen);
    }
    config.replacen("[[route]]", &format!("{text}[[route]]"), 1)
}

/// Like [`with_addresses`], and adds the trunks of all calls and a registrar with the phones of the
/// crossing ones.
pub fn configured(config: &str, groups: usize) -> String {
    let config = with_addresses(config, groups);
    let mut text = String::new();
    for group in 1..=groups {
        for kind in Kind::ALL {
            let number = lane(group, kind);
            let port = 5080 + number;
            text.push_str(&match kind {
                Kind::Crossing => format!(
                    "[[route]]\nsource = \"inside\"\nruri = \"7{number}\"\ntarget = \"phones\"\n\n\
                     [[user]]\nname = \"7{number}\"\n\n"
                ),
                Kind::CallerEnds | Kind::CalleeEnds => format!(
                    "[[trunk]]\nname = \"lane{number}\"\ninterface = \"core\"\npeers = \"10.2.0.10:{port}\"\n\
                     sources = \"10.2.0.10:{port}\"\n\n\
                     [[route]]\nsource = \"outside\"\nruri = \"7{number}\"\ntarget = \"lane{number}\"\n\n"
                ),
            });
        }
    }
    text.push_str(PHONES);
    config.replacen("[[route]]", &format!("{text}[[route]]"), 1)
}

/// The phones use another address than the outside trunk, or their requests would count as that
/// trunk's.
const PHONES: &str = r#"
[[trunk]]
name = "phones"
interface = "access"

[registrar]
trunk = "phones"
domains = ["example.com"]
auth = false
keepalive = "off"

"#;

impl Three {
    /// Gives group N to node N, starting again at node 1 after the third.
    pub fn spread(&self, groups: usize) {
        for group in 1..=groups {
            let to = (group - 1) % 3 + 1;
            self.any().order(&format!("cluster move {group} n{to}"));
            assert_eq!(self.holder_of(group), to);
        }
    }

    /// The number of the node that holds an address group, once it has the addresses.
    pub fn holder_of(&self, group: usize) -> usize {
        wait_for("a holder of the address group", LONG, || {
            // A node that is cut off does not know.
            let statuses = self.nodes.iter().flatten().filter_map(|n| n.try_ctl("cluster status"));
            let status = statuses.into_iter().find(|status| status["quorum"] == true)?;
            let rows = status["addresses"].as_array()?.iter().filter(|a| a["group"] == group);
            let rows: Vec<_> = rows.collect();
            let number = number_of(&status, rows.first()?["holder"].as_u64()?)?;
            let has = |address: &str| self.has_address(number, address);
            let held = rows.iter().all(|row| row["address"].as_str().is_some_and(has));
            (held && self.nodes[number - 1].is_some()).then_some(number)
        })
    }
}

/// The direction of a lane's calls, and the side that hangs up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    CallerEnds,
    CalleeEnds,
    /// From inside to a phone behind NAT that registered at an address of the next group, and that
    /// hangs up.
    Crossing,
}

impl Kind {
    pub const ALL: [Kind; 3] = [Kind::CallerEnds, Kind::CalleeEnds, Kind::Crossing];
}

/// The number of a group's callers and callees of one kind, from which their ports follow.
fn lane(group: usize, kind: Kind) -> usize {
    let place = Kind::ALL.iter().position(|k| *k == kind).expect("a kind");
    group * Kind::ALL.len() + place
}

/// Calls of one group and kind.
struct Lane {
    group: usize,
    kind: Kind,
    caller: Sipp,
    callee: Sipp,
    talk: Talk,
}

/// The calls of all groups.
pub struct GroupCalls {
    lanes: Vec<Lane>,
    /// Calls of each lane.
    each: u64,
    /// The number of CDRs before these calls.
    before: usize,
}

impl GroupCalls {
    /// Starts `each` calls of each kind in each group. When this returns, every node has them in its
    /// tables, and all have audio.
    pub fn start(three: &Three, groups: usize, each: u64) -> GroupCalls {
        let before = three.answered_cdrs().len();
        ip(&format!("-n {} addr replace {PHONE}/24 dev to-swo", three.net.ns("out")));
        let lanes = (1..=groups).flat_map(|group| Kind::ALL.map(|kind| (group, kind)));
        let lanes = lanes.map(|(group, kind)| {
            // The group at whose address the phones register.
            let registered = group % groups + 1;
            Lane::start(three, (group, registered), kind, each)
        });
        let lanes = lanes.collect();
        let calls = GroupCalls { lanes, each, before };
        wait_for("every node to know the calls", LONG, || {
            let known = three.nodes.iter().flatten().all(|node| {
                node.try_ctl("cluster status").is_some_and(|s| s["dialogs"] == calls.total())
            });
            known.then_some(())
        });
        calls.wait_audio("audio on every call before anything happens");
        calls
    }

    pub fn total(&self) -> u64 {
        self.each * self.lanes.len() as u64
    }

    fn wait_audio(&self, what: &str) {
        for lane in &self.lanes {
            lane.talk.recount();
        }
        wait_for(what, LONG, || {
            let heard = self.lanes.iter().all(|lane| {
                lane.talk.learn();
                lane.talk.both_ways() as u64 == self.each
            });
            heard.then_some(())
        });
    }

    /// Must be called at the moment of the fault.
    pub fn mark(&self) {
        self.lanes.iter().for_each(|lane| lane.talk.mark());
    }

    /// Waits until every call has audio in both directions again; returns the longest interruption in
    /// each group.
    pub fn heard_again(&self) -> BTreeMap<usize, Duration> {
        self.wait_audio("audio both ways on every call after the fault");
        let mut longest = BTreeMap::new();
        for lane in &self.lanes {
            let Gaps { longest: gap, .. } =
                lane.talk.gaps(usize::try_from(self.each).expect("few"));
            let known: &mut Duration = longest.entry(lane.group).or_default();
            *known = gap.max(*known);
        }
        longest
    }

    /// Hangs up on both sides. Asserts that each BYE reached the other phone, that each call has
    /// one CDR in the cluster, and that nothing is left.
    pub fn end(self, three: &Three) {
        let wanted = self.before + usize::try_from(self.total()).expect("few");
        for lane in self.lanes {
            lane.end(three, self.each);
        }
        wait_for("one record per call", LONG, || {
            (three.answered_cdrs().len() >= wanted).then_some(())
        });
        wait_for("nothing to be left", LONG, || {
            let idle = three.nodes.iter().flatten().all(|node| {
                node.try_ctl("status").is_some_and(|s| s["calls"] == 0)
                    && node.try_ctl("cluster status").is_some_and(|s| s["dialogs"] == 0)
            });
            idle.then_some(())
        });
        let records = three.answered_cdrs();
        assert_eq!(records.len(), wanted, "one record per call in the whole cluster");
        assert!(records.values().all(|count| *count == 1), "several records of a call");
    }
}

impl Lane {
    fn start(three: &Three, (group, registered): (usize, usize), kind: Kind, count: u64) -> Lane {
        let number = lane(group, kind);
        let (caller, callee) = match kind {
            Kind::CallerEnds => ("uac-audio.xml", "uas-audio.xml"),
            Kind::CalleeEnds | Kind::Crossing => ("uac-audio-wait.xml", "uas-audio-hangup.xml"),
        };
        let [from, to] = ends(kind);
        let dir = three.dir.path().join(format!("lane{number}"));
        std::fs::create_dir_all(&dir).expect("a folder");
        let (port, media) = (5080 + number, 41_000 + number);
        let start = |name: &str, scenario: &str, (ns, host): (&str, &str), args: &str| {
            let scenario = filled(&dir, scenario, "m=audio 40000", &format!("m=audio {media}"));
            let log = dir.join(format!("{name}.calls"));
            let args = format!(
                "-i {host} -mi {host} -p {port} -m {count} -l {count} -trace_logs -log_file {} {args}",
                log.display()
            );
            Sipp::start(&three.net.ns(ns), &dir, name, &scenario, &args)
        };
        if kind == Kind::Crossing {
            register(three, number, &format!("10.1.0.{}:5060", 99 + registered));
        }
        let callee = start("callee", callee, to, "");
        let port = u16::try_from(port).expect("a port");
        crate::net::wait_listening(&three.net.ns(to.0), port);
        let net = if kind == Kind::Crossing { 2 } else { 1 };
        let args = format!("-s 7{number} -r {RATE} 10.{net}.0.{}:5060", 99 + group);
        let caller = start("caller", caller, from, &args);
        let end = |name: &str, (ns, host): (&str, &str)| End {
            ns: three.net.ns(ns),
            address: format!("{host}:{media}"),
            log: dir.join(format!("{name}.calls")),
        };
        let close = usize::try_from(count).expect("few").min(50);
        let talk = Talk::start([end("caller", from), end("callee", to)], close);
        Lane { group, kind, caller, callee, talk }
    }

    fn end(self, three: &Three, count: u64) {
        let port = 5080 + lane(self.group, self.kind);
        let [from, to] = ends(self.kind);
        let ((ns, host), log) = match self.kind {
            Kind::CallerEnds => (from, self.caller.proc.log.with_extension("calls")),
            Kind::CalleeEnds | Kind::Crossing => (to, self.callee.proc.log.with_extension("calls")),
        };
        let calls = wait_for("every call to await its end", LONG, || {
            let text = std::fs::read_to_string(&log).unwrap_or_default();
            let ready = text.lines().filter_map(|line| line.split_once("READY "));
            let calls: Vec<String> = ready.map(|(_, call)| call.trim().to_owned()).collect();
            (calls.len() as u64 == count).then_some(calls)
        });
        end_calls(&three.net.ns(ns), &format!("{host}:{port}"), calls.into_iter(), RATE);
        self.caller.expect_success(LONG);
        self.callee.expect_success(LONG);
    }
}

/// Namespace and address of the callers and of the callees.
fn ends(kind: Kind) -> [(&'static str, &'static str); 2] {
    let (outside, inside) = (("out", "10.1.0.10"), ("in", "10.2.0.10"));
    match kind {
        Kind::CallerEnds | Kind::CalleeEnds => [outside, inside],
        Kind::Crossing => [inside, ("out", PHONE)],
    }
}

/// Registers the phone of a crossing lane, which is behind NAT.
fn register(three: &Three, number: usize, to: &str) {
    let from = format!("{PHONE}:{}", 5080 + number);
    let text = format!(
        "REGISTER sip:example.com SIP/2.0\r\nVia: SIP/2.0/UDP 192.168.1.5;branch=z9hG4bKr{number};rport\r\n\
         From: <sip:7{number}@example.com>;tag=r\r\nTo: <sip:7{number}@example.com>\r\n\
         Call-ID: register-{number}\r\nCSeq: 1 REGISTER\r\nMax-Forwards: 70\r\n\
         Contact: <sip:7{number}@192.168.1.5:5060>;expires=3600\r\nContent-Length: 0\r\n\r\n"
    );
    let answer = exchange_within(LONG, &three.net.ns("out"), &from, to, text.as_bytes());
    assert!(answer.starts_with(b"SIP/2.0 200 "), "{}", String::from_utf8_lossy(&answer));
    wait_for("every node to know the phone", LONG, || {
        let show = format!("registrations show 7{number}");
        let known = three.nodes.iter().flatten().all(|node| node.try_ctl(&show).is_some());
        known.then_some(())
    });
}
