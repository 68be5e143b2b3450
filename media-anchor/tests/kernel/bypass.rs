//! Tests of media that userspace relays past the network stack: it looks as it did through the stack,
//! and obeys the firewall, the fence, routes and neighbours.

pub(crate) mod bed;
mod both_paths;
mod firewall;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bed::{AUDIO, Bed, V4, V6, key, protection, sealed};
use media_anchor::config::{BypassMode, OffloadConfig};
use media_anchor::kernel::{Ban, BanConfig, BanSet, BanTarget, Fence};
use media_anchor::{
    DropReason, InterfaceId, Processing, Protection, SecuredStream, SessionId, Side, SideSpec,
    StandbySide, StandbyStream, StreamKind,
};
use media_crypto::Suite;
use media_crypto::srtp::{Receiver, Sender};
use media_types::{AudioCodec, AudioFormat, Play, PlayMode};
use parking_lot::Mutex;

use crate::anchored::{ID, remote};
use crate::call::{receive, waits};
use crate::frame::{Frame, Tap};
use crate::netns::{MAC_A, MAC_SA, Ns};

const A: usize = 0;
const B: usize = 1;
const LONG: Duration = Duration::from_secs(600);

/// Held by each test with a fence, which ends the permits of all others in the process.
static FENCE: Mutex<()> = Mutex::new(());

#[test]
fn srtp_bypasses_the_stack_and_is_counted() {
    for (ips, suite) in [(V4, Suite::AesCm128HmacSha1_80), (V6, Suite::AeadAes128Gcm)] {
        let Some(mut bed) = Bed::new("srtp_bypasses_the_stack", ips) else { return };
        bed.handle.protect(ID, 0, Side::A, &protection(suite)).expect("takes it");
        let mut sender = Sender::new(&key(suite, 2));
        let mut receiver = Receiver::new(&key(suite, 1), 0);
        bed.nft("table inet t { chain i { type filter hook input priority 0; udp dport 30000-30099 counter; }; }");
        let mut exchanges = 0;
        bed.until("most packets bypass the stack", |bed| {
            let plain = bed.packet(A, AUDIO);
            bed.peers[A].send_to(&sealed(&mut sender, &plain), bed.to[A]).expect("sends");
            assert_eq!(receive(&bed.peers[B]), (plain, bed.to[B]));
            let plain = bed.send(B, AUDIO);
            let (mut sealed, from) = receive(&bed.peers[A]);
            let len = receiver.unprotect_rtp(&mut sealed).expect("decrypts");
            assert_eq!((&sealed[12..len], from), (&plain[12..], bed.to[A]));
            exchanges += 1;
            let totals = bed.anchor.totals();
            totals.bypassed_in.min(totals.bypassed_out) > exchanges
        });
        assert!(bed.counted() < exchanges, "the firewall has seen fewer than half of the packets");
        let stats = bed.handle.stats(ID)[0];
        for (side, peer) in [stats.a, stats.b].into_iter().zip(&bed.peers) {
            assert_eq!((side.packets, side.lost, side.dropped_total()), (exchanges, 0, 0));
            assert_eq!(side.latched, peer.local_addr().ok());
        }
    }
}

#[test]
fn frames_have_the_headers_and_the_priority_that_the_stack_gives() {
    for (ips, family, priority) in [(V4, "ip", "0:4"), (V6, "ip6", "0:6")] {
        let Some(mut bed) = Bed::new("frames_have_the_headers", ips) else { return };
        bed.nft(&format!(
            "table netdev t {{ chain e {{ type filter hook egress device sb priority 0; \
             udp dport 6000 meta priority != {priority} counter; }}; }}; \
             table {family} u {{ chain o {{ type filter hook output priority 0; \
             {family} dscp ef {family} dscp set af31; }}; }}"
        ));
        bed.until_bypassed();
        let tap = Tap::open(&bed.net.b, "eth0");
        bed.until("all five have taken the bypass", |bed| {
            let before = bed.settled_totals();
            for len in [AUDIO, 13, 14, 173, 500] {
                let sent = bed.send(A, len);
                let seen = tap.next_udp(6000).expect("arrives");
                assert_eq!((seen.payload, seen.sport), (sent, bed.to[B].port()));
                assert_eq!((seen.dscp, seen.ttl, seen.checksums_hold), (26, 64, true));
            }
            bed.settled_totals().bypassed_out == before.bypassed_out + 5
        });
        assert_eq!(bed.counted(), 0);
    }
}

#[test]
fn our_own_audio_bypasses_the_stack() {
    let Some(mut bed) = Bed::new("our_own_audio_bypasses_the_stack", V4) else { return };
    let unix = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    let began_ms = u64::try_from(unix.as_millis()).expect("fits");
    let processing = Processing {
        play: Some(Play { sound: "tone".into(), began_ms, repeat: true, mode: PlayMode::Replace }),
        formats: [AudioFormat { payload_type: 8, codec: AudioCodec::Pcma }].into_iter().collect(),
        ..Processing::default()
    };
    bed.handle.process(ID, 0, Side::A, &processing).expect("takes it");
    let mut heard = 0;
    bed.until("the tone bypasses the stack", |bed| {
        let (packet, from) = receive(&bed.peers[A]);
        assert_eq!((packet.len(), from), (AUDIO, bed.to[A]));
        heard += 1;
        // The first 32 packets take the stack.
        bed.anchor.totals().bypassed_out > 10 && heard > 50
    });
}

#[test]
fn a_new_rule_of_the_firewall_stops_a_stream() {
    for (hook, port) in [("input", "sport 5000"), ("output", "dport 6000")] {
        let Some(mut bed) = Bed::new("a_new_rule_of_the_firewall", V4) else { return };
        bed.until_bypassed();
        bed.nft(&format!(
            "table inet t {{ chain c {{ type filter hook {hook} priority 0; udp {port} counter drop; }}; }}"
        ));
        bed.until("the rule drops", |bed| {
            bed.send(A, AUDIO);
            bed.pass(B, AUDIO);
            bed.counted() > 0
        });
        bed.assert_silent(A);
        bed.nft("delete table inet t");
        bed.until_bypassed();
    }
}

#[test]
fn a_ban_stops_a_stream() {
    let Some(mut bed) = Bed::new("a_ban_stops_a_stream", V4) else { return };
    bed.until_bypassed();
    let mut bans = bed.net.sbc.run(|| BanSet::open(BanConfig::default())).expect("a drop set");
    let target = BanTarget::host(bed.peers[A].local_addr().expect("bound").ip());
    bans.ban(&[Ban { target, lasts: LONG }]).expect("bans");
    bed.until("the ban drops", |bed| {
        bed.send(A, AUDIO);
        bed.pass(B, AUDIO);
        bans.dropped().expect("counters") > 0
    });
    bed.assert_silent(A);
}

#[test]
fn a_stateful_firewall_keeps_its_entries() {
    let Some(mut bed) = Bed::new("a_stateful_firewall_keeps_its_entries", V4) else { return };
    bed.nft(
        "table inet t { chain i { type filter hook input priority 0; \
         udp sport 5000 ct state established counter; }; }",
    );
    bed.until_bypassed();
    let before = bed.counted();
    bed.until("it sees the flow again and again", |bed| {
        bed.exchange();
        bed.counted() >= before + 2
    });
}

#[test]
fn the_fence_silences_an_address_at_once() {
    // The deadlines belong to the process, so no other test may have this address.
    let ips = ["10.1.0.7", V4[1], V4[2], V4[3]];
    let prepare = |net: &crate::netns::Net| net.sbc.ip("addr add 10.1.0.7/24 dev sa");
    let Some(mut bed) = Bed::with("the_fence_silences_an_address", ips, prepare) else { return };
    let _alone = FENCE.lock();
    let address = [bed.to[A].ip()];
    let mut fence = bed.net.sbc.run(|| Fence::open("fence", LONG)).expect("a fence");
    fence.permit(&address, Instant::now() + LONG).expect("permits");
    bed.until_bypassed();
    fence.permit(&address, Instant::now()).expect("permits");
    bed.send(A, AUDIO);
    bed.send(B, AUDIO);
    bed.until_dropped(DropReason::Send, 1);
    fence.permit(&address, Instant::now() + LONG).expect("permits");
    bed.until_bypassed();
}

#[test]
fn the_next_packet_follows_a_changed_neighbour_route_or_address() {
    let Some(mut bed) = Bed::new("the_next_packet_follows", V4) else { return };
    bed.until_bypassed();
    bed.net.b.ip("link set eth0 address 02:00:00:00:07:07");
    bed.net.sbc.ip("neigh replace 10.2.0.2 lladdr 02:00:00:00:07:07 dev sb");
    bed.pass(A, AUDIO);

    let c = Ns::new().expect("a namespace");
    bed.net.link("sc", 3, &c);
    c.ip("addr add 10.2.0.2/32 dev eth0");
    let moved = c.udp("10.2.0.2:6000");
    bed.until_bypassed();
    bed.net.sbc.ip("route add 10.2.0.2 via 10.3.0.2");
    let sent = bed.send(A, AUDIO);
    assert_eq!(receive(&moved).0, sent);
    bed.net.sbc.ip("route del 10.2.0.2");

    bed.until_bypassed();
    bed.net.sbc.ip("addr add 10.2.1.1/16 dev sb\naddr del 10.2.0.1/24 dev sb");
    bed.send(A, AUDIO);
    bed.until_dropped(DropReason::Send, 1);
    assert!(!waits(&bed.peers[B]));
}

#[test]
fn long_datagrams_are_fragmented_and_reassembled() {
    for (ips, route) in [(V4, "10.2.0.2"), (V6, "fd02::2")] {
        let Some(mut bed) = Bed::new("long_datagrams_are_fragmented", ips) else { return };
        bed.net.sbc.ip(&format!("route add {route} dev sb mtu 1300"));
        bed.nft(
            "table netdev t { chain e { type filter hook egress device sb priority 0; \
             meta length > 1314 counter; }; }",
        );
        // They fit all links, only the devices, and nothing.
        for len in [1_200, 1_400, 2_000] {
            bed.until_bypassed();
            for len in [len, AUDIO, len, len] {
                bed.pass(A, len);
            }
        }
        assert_eq!(bed.counted(), 0, "no packet is longer than the MTU of its route");
    }
}

#[test]
fn a_fast_stream_gives_the_kernel_time_before_it_takes_the_bypass() {
    let Some(mut bed) = Bed::new("a_fast_stream_gives_the_kernel_time", V4) else { return };
    let began = Instant::now();
    bed.until("a packet bypasses the stack", |bed| {
        bed.exchange();
        bed.anchor.totals().bypassed_out > 0
    });
    assert!(began.elapsed() > OffloadConfig::default().settle);
}

#[test]
fn a_translated_flow_stays_in_the_stack() {
    let Some(mut bed) = Bed::new("a_translated_flow_stays_in_the_stack", V4) else { return };
    bed.net.sbc.ip("addr add 10.2.0.9/24 dev sb");
    bed.nft(
        "table ip t { chain p { type nat hook postrouting priority 100; \
         udp dport 6000 snat to 10.2.0.9; }; \
         chain o { type filter hook output priority 0; udp dport 6000 counter; }; }",
    );
    let mut sent = 0;
    bed.until("the other side has the bypass", |bed| {
        let packet = bed.send(A, AUDIO);
        let (got, from) = receive(&bed.peers[B]);
        assert_eq!((got, from.ip()), (packet, [10, 2, 0, 9].into()));
        bed.to[B] = from;
        bed.pass(B, AUDIO);
        sent += 1;
        bed.anchor.totals().bypassed_in > 50
    });
    assert_eq!(bed.counted(), sent);
}

#[test]
fn a_policy_of_ipsec_stops_the_plain_packets_of_a_stream_at_once() {
    let Some(mut bed) = Bed::new("a_policy_of_ipsec", V4) else { return };
    bed.until_bypassed();
    bed.net.sbc.ip("xfrm policy add dst 10.2.0.2/32 dir out action block");
    bed.assert_silent(A);
    bed.until("the drops are counted", |bed| bed.anchor.totals().dropped_for(DropReason::Send) > 0);
}

/// A VLAN is a device upon another one, like these.
#[test]
fn frames_leave_by_the_uppermost_device() {
    let prepare = |net: &crate::netns::Net| {
        net.sbc.ip("link add mv link sa type macvlan\naddr add 10.5.0.1/24 dev mv\nlink set mv up");
        net.sbc.sysctl("ipv4/conf/all/arp_ignore", "1");
        net.a.ip("addr add 10.5.0.2/24 dev eth0");
        for (ns, ours, theirs) in [(&net.sbc, 1, 2), (&net.b, 2, 1)] {
            ns.ip(&format!(
                "link add vx type vxlan id 7 remote 10.2.0.{theirs} dstport 4789\n\
                 addr add 10.6.0.{ours}/24 dev vx\nlink set vx up"
            ));
        }
    };
    let ips = ["10.5.0.1", "10.6.0.1", "10.5.0.2:5000", "10.6.0.2:6000"];
    let Some(mut bed) = Bed::with("frames_leave_by_the_uppermost_device", ips, prepare) else {
        return;
    };
    bed.until_bypassed();
}

#[test]
fn only_intact_packets_of_the_peer_on_its_device_are_relayed() {
    let Some(mut bed) = Bed::new("only_intact_packets_of_the_peer", V4) else { return };
    bed.nft(
        "table inet t { chain p { type filter hook prerouting priority 0; \
         iifname sb ip saddr 10.1.0.2 counter drop; }; }",
    );
    let (at_a, at_b) = (Tap::open(&bed.net.a, "eth0"), Tap::open(&bed.net.b, "eth0"));
    bed.until_bypassed();
    // The TTL, and the payload.
    for at in [22, 100] {
        let mut damaged = frame(&mut bed, MAC_SA).bytes();
        damaged[at] ^= 1;
        at_a.send(&damaged);
    }
    at_b.send(&frame(&mut bed, [2, 0, 0, 0, 2, 1]).bytes());
    let stranger = bed.net.a.udp("10.1.0.2:5555");
    stranger.send_to(&bed.packet(A, AUDIO), bed.to[A]).expect("sends");
    bed.until_dropped(DropReason::Source, 1);
    let intact = frame(&mut bed, MAC_SA);
    at_a.send(&intact.bytes());
    assert_eq!(receive(&bed.peers[B]).0, intact.payload);
    assert_eq!(bed.counted(), 1);
}

/// The next packet of the peer on side A.
fn frame(bed: &mut Bed, dst_mac: [u8; 6]) -> Frame {
    Frame {
        dst_mac,
        src_mac: MAC_A,
        src: ([10, 1, 0, 2].into(), 5000),
        dst: ([10, 1, 0, 1].into(), bed.to[A].port()),
        fragment: 0,
        ttl: 64,
        with_checksum: true,
        payload: bed.packet(A, AUDIO),
    }
}

#[test]
fn a_packet_that_is_shorter_than_its_headers_brings_back_no_earlier_one() {
    let Some(mut bed) = Bed::new("a_packet_that_is_shorter", V4) else { return };
    let tap = Tap::open(&bed.net.a, "eth0");
    bed.until_bypassed();
    // The pace stays below the share of a port.
    bed.until("the ring has wrapped", |bed| {
        let sent: Vec<_> =
            (0..7).flat_map(|_| [A, B].map(|from| (from, bed.send(from, AUDIO)))).collect();
        for (from, packet) in sent {
            assert_eq!(receive(&bed.peers[1 - from]).0, packet);
        }
        bed.anchor.totals().bypassed_in > 8_200
    });
    for len in 0..28 {
        let mut short = frame(&mut bed, MAC_SA).bytes();
        short[16..18].copy_from_slice(&[0, len]);
        tap.send(&short);
        bed.exchange();
    }
    assert_eq!(bed.anchor.totals().dropped, [0; DropReason::COUNT]);
}

#[test]
fn a_packet_clears_no_other_device_than_its_own() {
    let Some(mut bed) = Bed::new("a_packet_clears_no_other_device", V4) else { return };
    bed.net.sbc.sysctl("ipv4/conf/all/rp_filter", "0");
    bed.net.sbc.sysctl("ipv4/conf/sb/rp_filter", "0");
    bed.nft("table inet t { chain p { type filter hook prerouting priority 0; iifname sa udp sport 5000 drop; }; }");
    let other_way = Tap::open(&bed.net.b, "eth0");
    bed.until("the other side has the bypass for a while", |bed| {
        bed.send(A, AUDIO);
        let genuine = frame(bed, [2, 0, 0, 0, 2, 1]);
        other_way.send(&genuine.bytes());
        assert_eq!(receive(&bed.peers[B]).0, genuine.payload);
        bed.pass(B, AUDIO);
        bed.anchor.totals().bypassed_in > 100
    });
}

#[test]
fn a_port_whose_checksums_look_wrong_returns_to_the_stack() {
    let Some(mut bed) = Bed::new("a_port_whose_checksums_look_wrong", V4) else { return };
    let tap = Tap::open(&bed.net.a, "eth0");
    bed.until_bypassed();
    bed.until("three were damaged", |bed| {
        let mut damaged = frame(bed, MAC_SA).bytes();
        damaged[100] ^= 1;
        tap.send(&damaged);
        bed.exchange();
        bed.anchor.totals().dropped_for(DropReason::Garbage) >= 3
    });
    bed.nft(
        "table inet t { chain i { type filter hook input priority 0; udp sport 5000 counter; }; }",
    );
    for _ in 0..50 {
        bed.exchange();
    }
    assert_eq!(bed.counted(), 50);
}

#[test]
fn packets_wait_in_order_for_a_thread_that_hangs() {
    let Some(mut bed) = Bed::new("packets_wait_in_order", V4) else { return };
    bed.nft(
        "table inet t { chain i { type filter hook input priority 0; udp sport 5000 counter; }; }",
    );
    // The share of a flow is 128 long packets. A burst exceeds it, and otherwise the clearance ends.
    for (burst, len) in [(300, 1_400), (1, AUDIO)] {
        // On a busy machine the clearance may end before the first packet.
        bed.until("packets have waited in the ring and in the socket", |bed| {
            bed.until_bypassed();
            let mut in_ring = 0;
            let sent = bed.while_hanging(|bed| {
                let before = bed.counted();
                let mut sent: Vec<_> = (0..burst).map(|_| bed.send(A, len)).collect();
                bed.until("packets take the stack", |bed| {
                    sent.push(bed.send(A, AUDIO));
                    bed.counted() > before + 2
                });
                in_ring = sent.len() as u64 - (bed.counted() - before);
                sent
            });
            for packet in sent {
                assert_eq!(receive(&bed.peers[B]).0, packet);
            }
            in_ring >= burst.min(100)
        });
    }
}

#[test]
fn packets_stay_in_order_if_their_clearance_ends_while_the_thread_is_preempted() {
    let Some(mut bed) = Bed::new("packets_stay_in_order", V4) else { return };
    // On a busy machine the clearance may end before the first packet.
    bed.until("the burst has begun in the ring and ended in the socket", |bed| {
        bed.until_bypassed();
        let before = bed.settled_totals().bypassed_in;
        // The share of a flow is 128 long packets.
        let sent = bed.while_preempted(|bed| Vec::from_iter((0..200).map(|_| bed.send(A, 1_400))));
        for packet in sent {
            assert_eq!(receive(&bed.peers[B]).0, packet);
        }
        (1..200).contains(&(bed.settled_totals().bypassed_in - before))
    });
}

#[test]
fn a_flood_from_the_peer_is_bounded_by_the_share_of_its_port() {
    for (len, share) in [(20, 1_024), (1_400, 128)] {
        let Some(mut bed) = Bed::new("a_flood_from_the_peer", V4) else { return };
        bed.until_bypassed();
        let before = bed.settled_totals().bypassed_in;
        let lasted = bed.while_hanging(|bed| {
            let began = Instant::now();
            bed.until("the flood is dropped", |bed| {
                for _ in 0..1_000 {
                    bed.peers[A].send_to(&vec![0; len], bed.to[A]).expect("sends");
                }
                bed.anchor.totals().flooded > 0
            });
            began.elapsed()
        });
        let sent = bed.send(B, AUDIO);
        bed.until("the other peer's packet has passed the flood", |bed| waits(&bed.peers[A]));
        assert_eq!(receive(&bed.peers[A]), (sent, bed.to[A]));
        // The share begins again every 134 ms. The packet of peer B may have taken the ring too.
        let periods = u64::try_from(lasted.as_millis() / 134 + 2).expect("few");
        let taken = bed.settled_totals().bypassed_in - before;
        assert!(taken <= periods * share + 1, "{taken} in {lasted:?}");
    }
}

#[test]
fn a_dormant_session_relays_its_first_packet_at_once_and_comes_to_use_the_bypass() {
    const CALL: SessionId = SessionId(2);
    // This node does not hold the addresses of the call yet.
    let ips = ["10.1.0.8", "10.2.0.8", V4[2], V4[3]];
    let Some(mut bed) = Bed::of("a_dormant_session", ips, BypassMode::Auto, |_| {}) else { return };
    let suite = Suite::AesCm128HmacSha1_80;
    let sides = [(A, 0), (B, 1)].map(|(side, interface)| {
        let peer = bed.peers[side].local_addr().expect("bound");
        // The bed's own call has another port.
        let port = if bed.to[side].port() == 30_000 { 30_002 } else { 30_000 };
        bed.to[side].set_port(port);
        let spec = SideSpec { interface: InterfaceId(interface), ipv6: false, group: 0 };
        StandbySide { spec, port, remote: Some(remote(peer)), source: None, latched: Some(peer) }
    });
    let [a, b] = sides.clone();
    let stream = StandbyStream { kind: StreamKind::Audio, a, b };
    let secured = SecuredStream { stream, protections: [protection(suite), Protection::default()] };
    let mut dormant = bed.anchor.dormant().expect("ports are steered");
    bed.net.sbc.run(|| dormant.prepare(CALL, &[Some(secured)])).expect("prepares");

    bed.net.sbc.ip("addr add 10.1.0.8/24 dev sa\naddr add 10.2.0.8/24 dev sb");
    let mut sender = Sender::new(&key(suite, 2));
    // No packet may be lost, from the first one on.
    let mut talk_until_bypassed = |bed: &mut Bed| {
        bed.until("both directions bypass the stack", |bed| {
            let before = bed.anchor.totals();
            for _ in 0..10 {
                let plain = bed.packet(A, AUDIO);
                bed.peers[A].send_to(&sealed(&mut sender, &plain), bed.to[A]).expect("sends");
                assert_eq!(receive(&bed.peers[B]), (plain, bed.to[B]));
                bed.send(B, AUDIO);
                assert_eq!(receive(&bed.peers[A]).1, bed.to[A]);
            }
            bed.has_bypassed_since(&before)
        });
    };
    talk_until_bypassed(&mut bed);

    bed.handle.open(CALL, None).expect("opens");
    for (side, StandbySide { spec, port, .. }) in Side::BOTH.into_iter().zip(sides) {
        bed.handle.bind_at(CALL, 0, StreamKind::Audio, side, spec, port).expect("has the port");
    }
    dormant.dismiss(CALL);
    talk_until_bypassed(&mut bed);
}

#[test]
fn a_port_is_free_for_others_once_its_call_or_the_anchor_has_ended() {
    let Some(mut bed) = Bed::new("a_port_is_free_for_others", V4) else { return };
    bed.until_bypassed();
    bed.handle.close(ID);
    bed.until("the ports are closed", |bed| bed.anchor.totals().sockets == 0);
    let other = bed.net.sbc.udp(&bed.to[A].to_string());
    let sent = bed.send(A, AUDIO);
    assert_eq!(receive(&other).0, sent);

    let Some(mut bed) = Bed::new("a_port_is_free_for_others", V4) else { return };
    bed.until_bypassed();
    drop((bed.anchor, bed.handle));
    let other = bed.net.sbc.udp(&bed.to[A].to_string());
    bed.peers[A].send_to(b"late", bed.to[A]).expect("sends");
    assert_eq!(receive(&other).0, b"late");
}

#[test]
fn a_stream_moves_from_the_bypass_into_the_kernel() {
    let Some(mut bed) = Bed::new("a_stream_moves_from_the_bypass", V4) else { return };
    bed.until_bypassed();
    bed.allow_kernel();
    bed.until("the kernel relays", |bed| {
        bed.exchange();
        bed.handle.stats(ID)[0].kernel
    });
    let before = bed.anchor.totals().relayed;
    for _ in 0..20 {
        bed.exchange();
    }
    assert!(bed.anchor.totals().relayed <= before + 2, "the ring gets no packet of the kernel's");
}
