//! Tests of the default, which bypasses the stack only while no rule must see each packet.

use media_anchor::config::BypassMode;
use media_anchor::kernel::{Ban, BanConfig, BanSet, BanTarget, Fence};

use super::bed::{AUDIO, Bed, V4, V6};
use super::{A, B, FENCE, LONG};
use crate::call::has_legacy_iptables;
use crate::netns::{Net, Ns};

const LIMIT: &str = "limit rate over 100000/second drop;";

/// Runs a command line in a namespace, and returns its output.
fn run(ns: &Ns, line: &str) -> String {
    ns.cmd("sh", &["-ec", line])
}

/// A base chain in the nftables table `t`.
fn chain(family: &str, hook: &str, body: &str) -> String {
    format!(
        "nft 'table {family} t {{ chain c {{ type filter hook {hook} priority 0; {body} }}; }}'"
    )
}

impl Bed {
    fn auto(test: &str, ips: [&str; 4], line: &str) -> Option<Bed> {
        Bed::of(test, ips, BypassMode::Auto, |net: &Net| drop(run(&net.sbc, line)))
    }

    /// Adds a rule while the bypass is in use, and waits for the end of the bypass.
    fn add_rule(&mut self, line: &str) {
        self.until_bypassed();
        run(&self.net.sbc, line);
        self.until("the rule is found", |bed| bed.anchor.userspace_path().backend == "stack");
        // The relay thread ends its clearances when it wakes.
        self.exchange();
    }

    /// Checks that a counter of the packets from or to peer A misses none.
    fn assert_counts_all(&mut self, counted: impl Fn(&Bed) -> u64) {
        let before = counted(self);
        for _ in 0..100 {
            self.exchange();
        }
        assert_eq!(counted(self) - before, 100);
    }
}

#[test]
fn a_new_rule_that_tells_packets_apart_sees_each_and_its_removal_brings_the_bypass_back() {
    let Some(mut bed) = Bed::auto("a_new_rule_sees_each_packet", V4, "") else { return };
    bed.add_rule(&chain("inet", "input", "udp sport 5000 counter; udp length > 400 drop;"));
    bed.assert_counts_all(Bed::counted);
    for _ in 0..20 {
        bed.send(A, 500);
        bed.pass(A, AUDIO);
    }
    run(&bed.net.sbc, "nft flush chain inet t c");
    bed.add_rule(
        &chain("inet", "postrouting", "udp dport 5000 counter meta mark set 1;")
            .replace(" c ", " d "),
    );
    bed.assert_counts_all(Bed::counted);
}

#[test]
fn a_new_rule_of_legacy_iptables_sees_each_packet() {
    let test = "a_new_rule_of_legacy_iptables";
    if !has_legacy_iptables(test) {
        return;
    }
    for (ips, program) in [(V4, "iptables-legacy"), (V6, "ip6tables-legacy")] {
        let Some(mut bed) = Bed::auto(test, ips, "") else { return };
        bed.add_rule(&format!(
            "{program} -w -A INPUT -p udp --sport 5000 -m length --length :400 -j ACCEPT"
        ));
        bed.assert_counts_all(|bed| {
            let rule = run(&bed.net.sbc, &format!("{program} -w -nvxL INPUT 1"));
            rule.split_whitespace().next().and_then(|count| count.parse().ok()).expect("a count")
        });
    }
}

#[test]
fn a_new_tc_filter_sees_each_packet() {
    let qdisc = "tc qdisc add dev sa clsact";
    let Some(mut bed) = Bed::auto("a_new_tc_filter_sees_each_packet", V4, qdisc) else { return };
    bed.add_rule(
        "tc filter add dev sa ingress protocol ip u32 match ip sport 5000 0xffff \
         action mirred egress mirror dev lo",
    );
    bed.assert_counts_all(|bed| {
        let filters = run(&bed.net.sbc, "tc -s filter show dev sa ingress");
        let count = filters.split(" bytes ").nth(1).and_then(|rest| rest.split(' ').next());
        count.and_then(|count| count.parse().ok()).expect("a count")
    });
}

#[test]
fn the_status_names_a_rule_that_was_there_at_the_start() {
    let test = "the_status_names_a_rule";
    let ours = "chain \"c\" of the nftables table \"t\"";
    let mut cases = vec![
        (chain("ip", "prerouting", "ip ttl < 5 drop;"), ours),
        (chain("ip", "output", "udp sport 30099 meta mark set 1;"), ours),
        (chain("inet", "ingress device sb", LIMIT), ours),
        (chain("netdev", "ingress device sb", LIMIT), ours),
        (chain("inet", "input", LIMIT).replace(" t ", " sbc_media "), "table \"sbc_media\""),
        ("tc qdisc add dev sb ingress; tc filter add dev sb ingress u32 match u8 0 0".into(), "TC"),
    ];
    if has_legacy_iptables(test) {
        cases.extend([
            ("iptables-nft -A INPUT -m length --length 400: -j DROP".into(), "chain \"INPUT\""),
            (
                "iptables-legacy -w -t raw -A OUTPUT -m limit -j ACCEPT".into(),
                "\"raw\" of iptables-legacy",
            ),
        ]);
    }
    for (line, words) in cases {
        let Some(bed) = Bed::auto(test, V4, &line) else { return };
        let path = bed.anchor.userspace_path();
        assert!(path.backend == "stack" && path.reason.contains(words), "{line}: {path:?}");
    }
}

#[test]
fn our_own_tables_and_rules_that_miss_no_packet_leave_the_bypass_on() {
    let test = "our_own_tables_and_rules_that_miss_no_packet";
    let mut lines = vec![
        chain("netdev", "egress device sb", "udp dport 6000 counter;"),
        chain("ip", "forward", "policy drop; counter;").replace(" t ", " u "),
        chain("inet", "input", "").replace(" t ", " u "),
        "nft 'table inet u { chain unused { drop; }; }'".to_owned(),
        "tc qdisc add dev sa clsact; tc filter add dev sa egress u32 match u8 0 0".to_owned(),
    ];
    if has_legacy_iptables(test) {
        let programs = ["iptables-legacy", "ip6tables-legacy"];
        lines.extend(programs.map(|program| format!("{program} -w -A FORWARD -j DROP")));
    }
    lines.push(chain("netdev", "ingress device sa", LIMIT).replace(" t ", " sbc_media_a "));
    let mut bans = None;
    let prepare = |net: &Net| {
        run(&net.sbc, &lines.join("\n"));
        let _alone = FENCE.lock();
        net.sbc.run(|| Fence::open("sbc_fence_A", LONG)).expect("a fence");
        let config = BanConfig { table: "sbc_ban_A".to_owned(), ..BanConfig::default() };
        let bans = bans.insert(net.sbc.run(|| BanSet::open(config)).expect("a drop set"));
        let target = BanTarget::host([10, 1, 0, 66].into());
        bans.ban(&[Ban { target, lasts: LONG }]).expect("bans");
    };
    let Some(mut bed) = Bed::of(test, V4, BypassMode::Auto, prepare) else { return };
    bed.until_bypassed();
    assert_eq!(bed.anchor.userspace_path().backend, "bypass");
    bed.assert_counts_all(Bed::counted);
}

#[test]
fn an_ordinary_firewall_leaves_the_bypass_on_and_a_ban_in_it_stops_a_stream() {
    let firewall = "nft 'table inet t {
        set banned { type ipv4_addr; flags interval; }
        chain raw { type filter hook prerouting priority raw; udp dport 30000-30099 notrack; }
        chain services { type nat hook output priority -100; udp dport 53 meta mark set 0x4000; }
        chain plugin { type filter hook output priority 0; meta mark set meta mark & 0xffff; }
        chain c { type filter hook input priority 0; policy drop;
            ip saddr @banned udp sport 5000 counter drop
            ct state vmap { established : accept, related : accept, invalid : drop }
            udp dport 5060 limit rate 100/second accept
            tcp dport 22 meter ssh { ip saddr limit rate 3/minute } accept
            udp dport { 3478, 30000-30099 } accept
            limit rate 5/minute log
        }
    }'";
    let Some(mut bed) = Bed::auto("an_ordinary_firewall", V4, firewall) else { return };
    bed.until_bypassed();
    bed.nft("add element inet t banned { 10.1.0.0/24 }");
    bed.until("the ban drops", |bed| {
        bed.send(A, AUDIO);
        bed.pass(B, AUDIO);
        bed.counted() > 0
    });
    bed.assert_silent(A);
    assert_eq!(bed.anchor.userspace_path().backend, "bypass");
}
