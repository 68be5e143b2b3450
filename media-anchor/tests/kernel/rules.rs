//! Compares the kernel relay's verdict on firewall rules with what the rules do to real packets.

use media_anchor::kernel::KernelMode;
use media_anchor::offload::{Flow, FlowChange, FlowOutcome, UserspaceReason};

use crate::call::{Call, apply, has_legacy_iptables, opened, receive, waits};
use crate::netns::{Net, available};

/// Rules for the input chain. Peer A sends from port 5001 to port 40001 by the device `sa`.
const NFTABLES: &[&str] = &[
    "udp dport 40001 drop",
    "udp dport != 40001 drop",
    "udp dport < 40001 drop",
    "udp dport <= 40001 drop",
    "udp dport > 40001 drop",
    "udp dport >= 40001 drop",
    "udp sport 5001 udp dport 40001 reject",
    "udp dport { 5060, 40002-50000 } drop",
    "udp dport { 5060, 30000-40001 } drop",
    "udp dport != { 5060, 40001 } drop",
    "udp dport & 1 == 0 drop",
    "tcp dport 40001 drop",
    "meta mark set 1 tcp dport 1 drop; meta mark 1 jump deny",
    "meta l4proto { tcp, udp } th dport 40001 drop",
    "ip saddr 10.1.0.0/23 drop",
    "ip saddr { 10.0.0.0/16, 10.1.0.3-10.1.0.9 } drop",
    "ip6 saddr { fd01::/64, fd07::/64 } drop",
    "ip6 daddr != fd01::1 udp dport 40001 drop",
    "ip saddr . udp dport { 10.1.0.2 . 40001, 10.1.0.3 . 5 } drop",
    "ip saddr . udp dport { 10.1.0.0/24 . 1-40000, 10.1.1.0/24 . 40001 } drop",
    "ip6 saddr . udp dport { fd01::/64 . 40000-40009 } drop",
    "iifname sa udp dport 40001 drop",
    "iifname \"s*\" udp dport 40001 drop",
    "iif != sa udp dport 40001 drop",
    "iifname vmap { sa : jump deny, lo : accept }",
    "udp dport vmap { 1-40000 : drop, 40001-41001 : accept, 41002-65535 : drop }; jump deny",
    "udp dport vmap { 5060 : accept, * : goto deny }",
    "udp dport 40001 return; jump deny",
    "udp dport 40001 goto empty; jump deny",
    "udp dport 40001 jump empty; jump deny",
    "ct state invalid drop",
    "ct state new jump deny",
    "ct state vmap { new : accept, established : accept, invalid : drop }; jump deny",
    "meta mark set 5; meta mark & 4 == 4 jump deny",
    "meta mark set 5; meta mark 6-9 jump deny",
    "meta nfproto ipv6 jump deny",
    "meta pkttype != host jump deny",
    "fib daddr type local jump deny",
    "fib saddr . iif oif missing jump deny",
    "ip frag-off & 0x1fff != 0 drop",
    "exthdr frag exists drop",
    "udp dport 5060 limit rate over 1/second drop",
    "limit rate 1/second log; counter",
];

/// The same for iptables. The address in a rule decides whether it is for IPv4, IPv6 or both.
const IPTABLES: &[&str] = &[
    "-p udp --dport 40001 -j DROP",
    "-p udp ! --sport 5000:5001 -j DROP",
    "-p udp -m multiport --dports 5060,40000:40010 -j REJECT",
    "-p udp -m multiport --sports 5060,40000:40010 -j REJECT",
    "-p udp -m multiport ! --ports 5001,7 -j DROP",
    "-p tcp -j DROP",
    "-s 10.1.0.0/30 -j deny",
    "! -d 10.1.0.1 -j deny",
    "-s fd01::/64 -j deny",
    "-i s+ -j deny",
    "! -i sa -j deny",
    "-m iprange --src-range 10.1.0.2-10.1.0.5 -j deny",
    "-m iprange ! --dst-range fd01::1-fd01::5 -j deny",
    "-m conntrack --ctstate INVALID,UNTRACKED -j deny",
    "-m conntrack ! --ctstate ESTABLISHED -j deny",
    "-m state --state NEW -j deny",
    "-m addrtype --dst-type LOCAL -j deny",
    "-m addrtype ! --dst-type LOCAL -j deny",
    "-m pkttype --pkt-type broadcast -j deny",
    "-j MARK --set-xmark 0x30/0xf0; -m mark --mark 0x10/0x10 -j deny",
    "-j MARK --set-xmark 0x30/0xf0; -m mark ! --mark 0x30 -j deny",
    "-m comment --comment text -g empty; -j deny",
    "-j empty; -j deny",
    "-p udp; -m limit --limit 1/s -j LOG",
];

/// Whether the stack delivers a packet from A, and whether the kernel relay takes its flow.
fn verdicts(net: &Net, call: &Call) -> Option<(bool, bool)> {
    let [flow, _] = call.flows();
    let (mut offload, _) = net.sbc.run(|| opened(KernelMode::Nftables, "rules"))?;
    // Each ruleset accepts the packet to port 9. When it has arrived, the one before it has been judged.
    let barrier = net.sbc.udp(&std::net::SocketAddr::new(flow.arrives.dst.ip(), 9).to_string());
    call.a.send_to(b"media", flow.arrives.dst).expect("sends");
    call.a.send_to(b"end", barrier.local_addr().expect("bound")).expect("sends");
    receive(&barrier);
    let is_delivered = waits(&call.sa) && receive(&call.sa).0 == b"media";
    let outcome = apply(offload.as_mut(), &[FlowChange::Install(flow)]);
    let is_refused = outcome == [FlowOutcome::Refused(flow.id, UserspaceReason::Firewall)];
    assert!(is_refused || outcome == [FlowOutcome::Installed(flow.id)], "{outcome:?}");
    Some((is_delivered, !is_refused))
}

/// Runs each script, and checks the calls that it is for.
fn check(net: &Net, scripts: impl Iterator<Item = (String, [bool; 2])>) {
    let calls = [Call::v4(net, 1), Call::v6(net, 1)];
    let mut outcomes = [0, 0];
    for (script, applies) in scripts {
        net.sbc.cmd("sh", &["-ec", &script]);
        for (call, _) in calls.iter().zip(applies).filter(|(_, applies)| *applies) {
            let Some((is_delivered, is_taken)) = verdicts(net, call) else { return };
            assert_eq!(is_taken, is_delivered, "{script} for {:?}", call.flows()[0].arrives);
            outcomes[usize::from(is_taken)] += 1;
        }
    }
    assert!(outcomes.iter().all(|count| *count > 10), "refused and taken: {outcomes:?}");
}

#[test]
fn a_flow_enters_the_kernel_exactly_if_nftables_accepts_its_packets() {
    if !available("a_flow_enters_the_kernel_exactly_if_nftables_accepts") {
        return;
    }
    let script = |rule| {
        format!(
            "nft 'flush ruleset; table inet t {{ chain deny {{ drop; }}; chain empty {{ }}; chain c {{ \
             type filter hook input priority 0; meta l4proto icmpv6 accept; udp dport 9 accept; {rule}; }}; }}'"
        )
    };
    check(&Net::new(), NFTABLES.iter().map(|rule| (script(rule), [true; 2])));
}

#[test]
fn a_flow_enters_the_kernel_exactly_if_iptables_accepts_its_packets() {
    let test = "a_flow_enters_the_kernel_exactly_if_iptables_accepts";
    if !available(test) || !has_legacy_iptables(test) {
        return;
    }
    for kind in ["nft", "legacy"] {
        let scripts = IPTABLES.iter().map(|rules| {
            let applies = [!rules.contains("fd01"), !rules.contains("10.1")];
            let rules = rules.replace("; ", "\n-A INPUT ");
            let table = format!(
                "*filter\n:deny -\n:empty -\n-A deny -j DROP\n-A INPUT -p icmpv6 -j ACCEPT\n\
                 -A INPUT -p udp --dport 9 -j ACCEPT\n-A INPUT {rules}\nCOMMIT"
            );
            let programs = ["iptables", "ip6tables"].into_iter().zip(applies).filter(|(_, it)| *it);
            let lines = programs
                .map(|(program, _)| format!("echo '{table}' | {program}-{kind}-restore -w\n"));
            (lines.collect(), applies)
        });
        check(&Net::new(), scripts);
    }
}

#[test]
fn a_flow_stays_in_userspace_if_a_rule_might_act_on_it_and_the_status_names_the_chain() {
    if !available("a_flow_stays_in_userspace_if_a_rule_might_act") {
        return;
    }
    let net = Net::new();
    let [flow, _] = Call::v4(&net, 1).flows();
    for (hook, rules, words) in [
        ("input", "udp length > 400 drop", "must see each packet"),
        ("input", "limit rate over 1000/second drop", "must see each packet"),
        ("input", "ip ttl < 5 drop", "must see each packet"),
        ("input", "@th,72,8 13 drop", "must see each packet"),
        ("input", "add @seen { ip saddr }", "must see each packet"),
        ("input", "ip saddr @limited accept", "must see each packet"),
        ("input", "limit rate over 200/second ct mark set 1", "must see each packet"),
        ("input", "ct mark 7 drop", "may drop their packets"),
        ("input", "policy drop; ct state established accept", "may drop their packets"),
        ("ingress device sa", "ip saddr 10.1.0.2 drop", "may drop their packets"),
        ("postrouting", "meta priority set 6", "must see each packet"),
        ("postrouting", "oifname sb ip dscp set af41", "changes their packets"),
        ("output", "ip dscp ef meta mark set 1", "marks their packets"),
    ] {
        let set = "set seen { type ipv4_addr; flags dynamic; }; \
                   set limited { type ipv4_addr; limit rate 2/second; elements = { 10.1.0.2 }; }";
        let chain = format!("chain c {{ type filter hook {hook} priority 0; {rules}; }}");
        net.sbc.cmd("nft", &[&format!("flush ruleset; table inet t {{ {set}; {chain}; }}")]);
        let Some((mut offload, report)) = net.sbc.run(|| opened(KernelMode::Nftables, "rules"))
        else {
            return;
        };
        let outcome = apply(offload.as_mut(), &[FlowChange::Install(flow)]);
        assert_eq!(outcome, [FlowOutcome::Refused(flow.id, UserspaceReason::Firewall)], "{rules}");
        offload.poll(&mut Vec::new());
        let expected = format!("the chain \"c\" of the nftables table \"t\" {words}");
        assert_eq!(report.status().obstacle, Some(expected), "{rules}");
    }
}

#[test]
fn a_rule_for_a_device_counts_also_if_the_route_to_the_sender_leads_through_another() {
    if !available("a_rule_for_a_device_counts") {
        return;
    }
    let net = Net::new();
    net.sbc.sysctl("ipv4/conf/all/rp_filter", "2");
    net.sbc.ip("route add 10.1.0.2/32 via 10.2.0.2");
    let chain = "chain c { type filter hook input priority 0; iifname sa udp dport 40001 drop; }";
    net.sbc.cmd("nft", &[&format!("table inet t {{ {chain}; }}")]);
    let [flow, _] = Call::v4(&net, 1).flows();
    let Some((mut offload, _)) = net.sbc.run(|| opened(KernelMode::Nftables, "rules")) else {
        return;
    };
    let outcome = apply(offload.as_mut(), &[FlowChange::Install(flow)]);
    assert_eq!(outcome, [FlowOutcome::Refused(flow.id, UserspaceReason::Firewall)]);
}

#[test]
fn a_standby_flow_that_the_host_would_translate_leaves_the_kernel_after_its_takeover() {
    if !available("a_standby_flow_that_the_host_would_translate") {
        return;
    }
    let net = Net::new();
    let chain = "chain c { type nat hook postrouting priority 100; oifname sb masquerade; }";
    net.sbc.cmd("nft", &[&format!("table ip t {{ {chain}; }}")]);
    let [flow, _] = Call::v4(&net, 1).flows();
    let Some((mut offload, _)) = net.sbc.run(|| opened(KernelMode::Nftables, "rules")) else {
        return;
    };
    for flow in [Flow { id: flow.id.standby(), ..flow }, flow] {
        let outcome = apply(offload.as_mut(), &[FlowChange::Install(flow)]);
        assert_eq!(outcome, [FlowOutcome::Installed(flow.id)]);
    }
    let mut outcomes = Vec::new();
    sbc_kit::eventually("the review", || {
        offload.poll(&mut outcomes);
        outcomes
            .iter()
            .find(|it| matches!(it, FlowOutcome::Evicted(_, UserspaceReason::Nat, _)))
            .map(drop)
    });
}

#[test]
fn a_running_flow_is_spared_by_a_rule_for_new_connections_but_not_by_a_strict_reverse_path() {
    if !available("a_running_flow_is_spared") {
        return;
    }
    let net = Net::new();
    net.sbc.run(|| {
        let Some((mut offload, _)) = opened(KernelMode::Nftables, "rules") else { return };
        let (spared, banned) = (Call::v4(&net, 1), Call::v4(&net, 2));
        spared.install(offload.as_mut());
        banned.install(offload.as_mut());
        let mut evicted = || {
            let mut outcomes = Vec::new();
            sbc_kit::until("the review", sbc_kit::PATIENCE, || {
                offload.poll(&mut outcomes);
                !outcomes.is_empty()
            });
            outcomes.iter().map(FlowOutcome::id).collect::<Vec<_>>()
        };
        let rules = "udp sport 5002 drop; ct state established accept; udp sport 5001 drop";
        let chain = format!("chain c {{ type filter hook input priority 0; {rules}; }}");
        net.sbc.cmd("nft", &[&format!("table inet t {{ {chain}; }}")]);
        assert_eq!(evicted(), [banned.flows()[0].id]);
        assert_eq!(spared.a_to_b(b"goes on").0, b"goes on");

        net.sbc.sysctl("ipv4/conf/all/rp_filter", "1");
        net.sbc.ip("route add 10.1.0.2/32 via 10.2.0.2");
        assert_eq!(evicted(), [spared.flows()[0].id]);
    });
}
