//! One anchor with a call, on a host that has two links to a router.
//!
//! ```text
//!                        sb 10.2.0.1 ── eth0
//! A 10.1.0.2 ── sa  SBC                       router  far ── B 10.4.0.2
//!                        sc 10.3.0.1 ── eth1
//! ```

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use media_anchor::config::Config;
use media_anchor::kernel::KernelMode;
use media_anchor::offload::Path;
use media_anchor::{EventSink, Handle, InterfaceId, MediaAnchor, Side, SideSpec, StreamKind};

use super::changes::Change;
use crate::anchored::{ID, interface, remote};
use crate::call::{opened, waits};
use crate::frame::Tap;
use crate::netns::{Net, Ns};

/// The lengths of the packets in a burst.
const LENGTHS: [usize; 3] = [172, 600, 1400];

/// `VIDEO` is the type of service of the DSCP AF41. A routing rule of IPv4 takes only its lower bits.
const IPV4: &str = "V=-4 IP=ip IPTABLES=iptables-nft VIDEO=0x08 PEER_A=10.1.0.2 LOCAL=10.2.0.1 \
    PUBLIC=10.2.0.9 SECOND=10.3.0.2 FAR=10.4.0.0/24 FAR_HOST=10.4.0.2";
const IPV6: &str = "V=-6 IP=ip6 IPTABLES=ip6tables-nft VIDEO=0x88 PEER_A=fd01::2 LOCAL=fd02::1 \
    PUBLIC=fd02::9 SECOND=fd03::2 FAR=fd04::/64 FAR_HOST=fd04::2";

/// `chain NAME TYPE HOOK RULES` adds a base chain in the table `NAME_`.
const FUNCTIONS: &str = r#"
router() { nsenter --net="$ROUTER" "$@"; }
chain() { nft "table inet $1_ { chain c { type $2 hook $3 priority 0; $4; }; }"; }
"#;

const LINKS: &str = r#"
ip link add sc type veth peer name eth1 netns "$ROUTER"
router ip link add far type veth peer name eth0 netns "$PEER_B"
for family in ipv4 ipv6; do
    router sh -c "echo 1 >/proc/sys/net/$family/conf/all/forwarding"
done
router sh -c 'echo 1 >/proc/sys/net/ipv6/conf/all/keep_addr_on_down
    for device in eth0 eth1 far; do echo 0 >/proc/sys/net/ipv6/conf/$device/accept_dad; done'
"#;

const SBC: &str = "addr add 10.3.0.1/24 dev sc\naddr add fd03::1/64 dev sc nodad\nlink set sc up\n\
    addr add 10.2.0.9/24 dev sb\naddr add fd02::9/64 dev sb nodad\n\
    route add 10.4.0.0/24 via 10.2.0.2 metric 10\nroute add fd04::/64 via fd02::2 metric 10\n\
    route add 10.4.0.0/24 via 10.3.0.2 metric 50\nroute add fd04::/64 via fd03::2 metric 50\n\
    route add 10.4.0.0/24 via 10.3.0.2 table 2\nroute add fd04::/64 via fd03::2 table 2\n";
const ROUTER: &str = "addr add 10.3.0.2/24 dev eth1\naddr add fd03::2/64 dev eth1 nodad\nlink set eth1 up\n\
    addr add 10.4.0.1/24 dev far\naddr add fd04::1/64 dev far nodad\nlink set far up\n\
    route add 10.2.0.0/24 via 10.3.0.1 metric 2000\nroute add fd02::/64 via fd03::1 metric 2000\n";
const PEER_B: &str = "addr add 10.4.0.2/24 dev eth0\naddr add fd04::2/64 dev eth0 nodad\nlink set eth0 up\n\
    route add default via 10.4.0.1\nroute add default via fd04::1\n";

pub(super) struct Host {
    handle: Handle,
    _anchor: MediaAnchor,
    net: Net,
    /// The variables and functions of scripts.
    preamble: String,
    peers: [UdpSocket; 2],
    /// The address to which each peer sends.
    to: [SocketAddr; 2],
    /// The router's ends of both links.
    taps: [Tap; 2],
    /// The number of the last burst, which fills its packets.
    burst: u16,
    _peer_b: Ns,
}

/// The packets of one burst that have arrived.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Seen {
    /// The length and the source of each, at A and at B.
    at_peers: [Vec<(usize, IpAddr)>; 2],
    /// The DSCP of the shortest packet to B, on each link that it has taken.
    on_links: [Option<u8>; 2],
}

impl Seen {
    pub(super) fn is_complete(&self) -> bool {
        self.at_peers.iter().all(|packets| packets.len() == LENGTHS.len())
    }
}

impl Host {
    pub(super) fn start(mode: KernelMode, is_ipv6: bool, nat: &Change) -> Option<Host> {
        let (net, peer_b) = (Net::new(), Ns::new().expect("a namespace"));
        let variables = if is_ipv6 { IPV6 } else { IPV4 };
        let preamble =
            format!("{variables} ROUTER={} PEER_B={}{FUNCTIONS}", net.b.path(), peer_b.path());
        net.sbc.cmd("sh", &["-ec", &format!("{preamble}{LINKS}")]);
        net.b.ip(ROUTER);
        peer_b.ip(PEER_B);
        net.sbc.ip(SBC);
        for family in ["ipv4", "ipv6"] {
            net.sbc.sysctl(&format!("{family}/conf/all/ignore_routes_with_linkdown"), "1");
        }
        net.sbc.cmd("sh", &["-ec", &format!("{preamble}{}", nat.make)]);

        let (locals, public, addresses) = match is_ipv6 {
            false => (["10.1.0.1", "10.2.0.1"], "10.2.0.9", ["10.1.0.2:5000", "10.4.0.2:6000"]),
            true => (["fd01::1", "fd02::1"], "fd02::9", ["[fd01::2]:5000", "[fd04::2]:6000"]),
        };
        let peers = [net.a.udp(addresses[0]), peer_b.udp(addresses[1])];
        let anchor = net.sbc.run(|| {
            let offload = match mode {
                KernelMode::Off => None,
                _ => Some(opened(mode, "the_kernel_relays_deliver_the_same_packets")?.0),
            };
            let mut config = Config::new(vec![interface(0, locals[0]), interface(1, locals[1])]);
            config.offload.settle = Duration::from_millis(50);
            config.offload.retry_after = Duration::from_millis(100);
            Some(MediaAnchor::start(config, offload).expect("starts"))
        })?;
        let mut handle = anchor.handle(0, &EventSink::new(64, Arc::new(|| {})).0);
        let mut to = net.sbc.run(|| {
            handle.open(ID, None).expect("opens");
            [(Side::A, 0), (Side::B, 1)].map(|(side, nth)| {
                let spec = SideSpec { interface: InterfaceId(nth), ipv6: is_ipv6, group: 0 };
                let local = handle.bind(ID, 0, StreamKind::Video, side, spec).expect("binds");
                let peer = peers[usize::from(nth)].local_addr().expect("bound");
                handle.remote(ID, 0, side, &remote(peer), true).expect("takes it");
                local.rtp
            })
        });
        if nat.reason.is_some() {
            to[1].set_ip(public.parse().expect("an address"));
        }
        let taps = ["eth0", "eth1"].map(|device| Tap::open(&net.b, device));
        let mut host = Host {
            handle,
            _anchor: anchor,
            net,
            preamble,
            peers,
            to,
            taps,
            burst: 0,
            _peer_b: peer_b,
        };
        // The first packet of a connection decides about its translation.
        host.speak_first(usize::from(nat.name.starts_with("destination")));
        Some(host)
    }

    /// Sends packets from one peer until the other one receives them.
    fn speak_first(&mut self, from: usize) {
        sbc_kit::until("the first packet", super::PATIENCE, || {
            self.burst += 1;
            self.send(from);
            waits(&self.peers[1 - from])
        });
    }

    pub(super) fn run(&self, script: &str) {
        self.net.sbc.cmd("sh", &["-ec", &format!("{}{script}", self.preamble)]);
    }

    /// The path of the flow from A to B.
    pub(super) fn path(&self) -> Path {
        self.handle.streams(ID).remove(0).a.expect("is bound").rtp
    }

    pub(super) fn send_burst(&mut self) {
        self.burst += 1;
        self.send(0);
        self.send(1);
    }

    fn send(&self, from: usize) {
        for (nth, len) in (0..).zip(LENGTHS) {
            let sequence = u32::from(self.burst) * 3 + nth;
            let header = [0x8060_0000 | sequence, u32::from(self.burst), 7];
            let mut packet = header.map(u32::to_be_bytes).concat();
            packet.resize(len, 0x55);
            // The peer's own stack may report an earlier ICMP error instead. The packet then counts as lost.
            drop(self.peers[from].send_to(&packet, self.to[from]));
        }
    }

    pub(super) fn collect(&mut self) -> Seen {
        let timestamp = u32::from(self.burst).to_be_bytes();
        let is_of_burst = |packet: &[u8]| packet.get(4..8) == Some(&timestamp[..]);
        let at_peers = self.peers.each_ref().map(|socket| {
            let mut packets = Vec::new();
            let mut packet = [0; 2048];
            while waits(socket) {
                let (len, from) = socket.recv_from(&mut packet).expect("it waits");
                packets.extend(is_of_burst(&packet[..len]).then_some((len, from.ip())));
            }
            packets.sort_unstable();
            packets
        });
        let on_links = self.taps.each_ref().map(|tap| {
            let mut to_b = tap.drain().into_iter().filter(|packet| packet.dport == 6000);
            to_b.find(|it| it.payload.len() == LENGTHS[0] && is_of_burst(&it.payload))
                .map(|it| it.dscp)
        });
        Seen { at_peers, on_links }
    }
}
