//! The changes that an operator or the network can make to a host.
//!
//! Each is a shell script that runs on the SBC. `router` runs a command on the router, and `host.rs`
//! sets the variables for the address family.

use media_anchor::offload::UserspaceReason::{self, Firewall, Mtu, Nat, NoRoute};

pub(super) struct Change {
    pub(super) name: &'static str,
    pub(super) make: &'static str,
    pub(super) undo: &'static str,
    /// The reason for which it keeps the flow from A to B in userspace.
    pub(super) reason: Option<UserspaceReason>,
}

const fn change(
    name: &'static str,
    make: &'static str,
    undo: &'static str,
    reason: Option<UserspaceReason>,
) -> Change {
    Change { name, make, undo, reason }
}

/// A host has one of these before its call begins.
pub(super) static NAT: [Change; 5] = [
    change("no NAT", "", "", None),
    change(
        "NAT for containers",
        "chain nat nat postrouting 'oifname != docker0 ip saddr 172.17.0.0/16 masquerade'",
        "",
        None,
    ),
    change(
        "source NAT",
        "chain nat nat postrouting \"udp dport 6000 snat $IP to $PUBLIC\"",
        "",
        Some(Nat),
    ),
    change(
        "source NAT by iptables",
        "$IPTABLES -t nat -A POSTROUTING -p udp --dport 6000 -j SNAT --to-source $PUBLIC",
        "",
        Some(Nat),
    ),
    change(
        "destination NAT",
        "chain nat nat prerouting \"$IP daddr $PUBLIC dnat $IP to $LOCAL\"",
        "",
        Some(Nat),
    ),
];

pub(super) static CHANGES: [Change; 17] = [
    change(
        "the first link loses its carrier",
        "router ip link set eth0 down",
        "router ip link set eth0 up",
        None,
    ),
    change(
        "a route by the second link",
        "ip $V route add $FAR via $SECOND metric 5",
        "ip $V route del $FAR metric 5",
        None,
    ),
    change(
        "a routing rule by source",
        "ip $V rule add pref 20 from $LOCAL table 2",
        "ip $V rule del pref 20",
        None,
    ),
    change(
        "a routing rule by protocol",
        "ip $V rule add pref 21 to $FAR ipproto udp table 2",
        "ip $V rule del pref 21",
        None,
    ),
    change(
        "a routing rule by DSCP",
        "ip $V rule add pref 22 to $FAR tos $VIDEO table 2",
        "ip $V rule del pref 22",
        None,
    ),
    change(
        "a routing rule that forbids",
        "ip $V rule add pref 10 to $FAR prohibit",
        "ip $V rule del pref 10",
        Some(NoRoute),
    ),
    change(
        "a route with a small MTU",
        "ip $V route add $FAR via $SECOND metric 4 mtu 1350",
        "ip $V route del $FAR metric 4",
        Some(Mtu),
    ),
    change(
        "devices with a small MTU",
        "ip link set sb mtu 1340; ip link set sc mtu 1340",
        "ip link set sb mtu 1500; ip link set sc mtu 1500",
        Some(Mtu),
    ),
    change(
        "a small MTU behind the router",
        "router ip $V route add $FAR_HOST dev far mtu lock 1300",
        "router ip $V route del $FAR_HOST; ip $V route flush cache table all",
        Some(Mtu),
    ),
    change(
        "routing by mark",
        "ip $V rule add pref 23 fwmark 2 table 2; chain mark route output 'udp dport 6000 meta mark set 2'",
        "ip $V rule del pref 23; nft delete table inet mark_",
        Some(Firewall),
    ),
    change(
        "a rule that sets the DSCP",
        "$IPTABLES -t mangle -A POSTROUTING -p udp --dport 6000 -j DSCP --set-dscp 26",
        "$IPTABLES -t mangle -F POSTROUTING",
        Some(Firewall),
    ),
    change(
        "a rule that drops outbound media",
        "chain out filter output \"$IP daddr $FAR udp dport 6000 drop\"",
        "nft delete table inet out_",
        Some(Firewall),
    ),
    change(
        "a ban by a set",
        "chain ban filter input \"$IP saddr { $PEER_A, $PUBLIC } udp sport 5000 drop\"",
        "nft delete table inet ban_",
        Some(Firewall),
    ),
    change(
        "a rule that drops long packets",
        "chain long filter input 'udp dport 30000-30099 meta length > 400 drop'",
        "nft delete table inet long_",
        Some(Firewall),
    ),
    change(
        "an ordinary firewall",
        "chain host filter input 'policy drop; ct state invalid drop; ct state established,related accept; \
         meta l4proto { icmp, icmpv6 } accept; udp dport 5060 limit rate 10/second accept; \
         udp dport 30000-30099 counter accept'",
        "nft delete table inet host_",
        None,
    ),
    change(
        "rules for other traffic",
        "$IPTABLES -A OUTPUT -p udp --dport 53 -j DROP; $IPTABLES -A OUTPUT -p tcp -j REJECT",
        "$IPTABLES -F OUTPUT",
        None,
    ),
    change(
        "a strict reverse path, which leads through the second link",
        "echo 1 >/proc/sys/net/ipv4/conf/sb/rp_filter; ip $V route add $FAR via $SECOND metric 6",
        "echo 0 >/proc/sys/net/ipv4/conf/sb/rp_filter; ip $V route del $FAR metric 6",
        None,
    ),
];
