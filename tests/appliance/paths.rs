//! Media through each kind of card and device, with each `media.kernel`. tshark judges the packets on the wire.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};

use sbc_tests::capture::Capture;
use sbc_tests::node::PATIENT;

use crate::call::{Call, Leg};
use crate::guest::{E1000, FIRST_SLOT, Guest, Hardware, VIRTIO, poll};
use crate::lab::Lab;
use crate::{LONG, passed};

const ADDRESS: &str = "192.168.1.30";
/// The VLANs of the caller and of the callee.
const VLANS: [u8; 2] = [10, 20];
/// The default of `media.dscp-audio`. The phones send 0.
const DSCP: &str = "46";
/// tshark's value for a correct checksum.
const GOOD: &str = "1";

/// The devices above the cards.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Stack {
    Bare,
    Vlans,
    BondWithVlans,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Media {
    Plain,
    Srtp,
    Recorded,
}

/// One way into the guest and out of it, with two subnets of its own.
#[derive(Clone, Copy, Debug)]
struct Link {
    number: u8,
    card: &'static str,
    stack: Stack,
}

impl Link {
    fn all() -> Vec<Link> {
        let stacks = [Stack::Bare, Stack::Vlans, Stack::BondWithVlans];
        let pairs = [VIRTIO, E1000].into_iter().flat_map(|card| stacks.map(|stack| (card, stack)));
        pairs.zip(1..).map(|((card, stack), number)| Link { number, card, stack }).collect()
    }

    fn address(self, side: usize, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, VLANS[side], self.number, host)
    }

    /// The VLAN ID on the wire, as tshark prints it.
    fn tag(self, side: usize) -> String {
        if self.stack == Stack::Bare { String::new() } else { VLANS[side].to_string() }
    }
}

/// The guest's cards, and its network for cloud-init. The first card is for SSH.
fn network(links: &[Link]) -> (Vec<&'static str>, String) {
    let mut cards = vec![VIRTIO];
    let mut ethernets = format!("  enp0s{FIRST_SLOT}: {{addresses: [{ADDRESS}/24]}}\n");
    let (mut bonds, mut vlans) = (String::new(), String::new());
    for link in links {
        let own = [0, 1].map(|side| format!("{}/24", link.address(side, 1)));
        let mut add_card = |addresses: &str| {
            let name = format!("enp0s{}", FIRST_SLOT + cards.len());
            cards.push(link.card);
            let _ = writeln!(ethernets, "  {name}: {{link-local: [], addresses: [{addresses}]}}");
            name
        };
        let parent = match link.stack {
            Stack::Bare => {
                add_card(&own.join(", "));
                continue;
            }
            Stack::Vlans => add_card(""),
            Stack::BondWithVlans => {
                let (name, members) =
                    (format!("bond{}", link.number), [add_card(""), add_card("")]);
                let mode = "parameters: {mode: active-backup, mii-monitor-interval: 100}";
                let _ = writeln!(
                    bonds,
                    "  {name}: {{interfaces: {members:?}, link-local: [], {mode}}}"
                );
                name
            }
        };
        for (id, address) in VLANS.iter().zip(own) {
            let _ = writeln!(
                vlans,
                "  {parent}.{id}: {{id: {id}, link: {parent}, addresses: [{address}]}}"
            );
        }
    }
    (cards, format!("version: 2\nethernets:\n{ethernets}bonds:\n{bonds}vlans:\n{vlans}"))
}

fn configuration(links: &[Link], kernel: &str) -> String {
    let mut text = format!(
        "[media]\nkernel = \"{kernel}\"\n[recording]\ndirectory = \"/var/lib/sbc/recordings\"\n{PATIENT}"
    );
    for link in links {
        let [from, to] = [0, 1].map(|side| format!("{}-{side}", link.number));
        for (side, name) in [&from, &to].into_iter().enumerate() {
            let (own, phone) = (link.address(side, 1), link.address(side, 2));
            let security = ["", "media-security = \"plain\""][side];
            let _ = write!(
                text,
                "[[interface]]\nname = \"{name}\"\nlisten = \"udp://{own}:5060\"\n\
                 media = {{ ports = \"20000-20099\" }}\n\
                 [[trunk]]\nname = \"{name}\"\ninterface = \"{name}\"\npeers = \"{phone}\"\n{security}\n"
            );
        }
        let route = format!("[[route]]\nsource = \"{from}\"\ntarget = \"{to}\"\n");
        let _ = write!(text, "{route}ruri = \"9\"\nrecord = \"required\"\n{route}");
    }
    text
}

pub(crate) fn run(lab: &Lab) {
    let links = Link::all();
    for link in &links {
        for side in [0, 1] {
            let is_bare = link.stack == Stack::Bare;
            let device = if is_bare { "untagged".into() } else { format!("vlan{}", VLANS[side]) };
            lab.net.address("lab", &device, &format!("{}/24", link.address(side, 2)));
        }
    }
    let (cards, network) = network(&links);
    let user_data = format!(
        "#cloud-config\nssh_authorized_keys: [{}]\nntp: {{servers: [192.168.1.1]}}\n",
        lab.public_key()
    );
    let hardware = Hardware {
        name: "paths",
        number: 30,
        address: ADDRESS,
        cards: &cards,
        disk: &lab.artefact("amd64.qcow2"),
        seed: Some(&lab.seed("paths", &user_data, &network)),
        has_uefi: false,
    };
    let guest = Guest::start(lab, &hardware);
    guest.wait_booted();

    let mut ports = 5061..;
    for (round, kernel) in ["ebpf", "nftables", "off"].into_iter().enumerate() {
        let file = configuration(&links, kernel);
        guest.run(&format!("echo '{file}' >/etc/sbc/sbc.toml && systemctl restart sbc"));
        assert_eq!(guest.ctl("status")["kernel_way"], kernel);
        guest.wait_idle();
        for (index, link) in links.iter().enumerate() {
            // Each link carries a plain call. The other two kinds take turns.
            for media in [Media::Plain, [Media::Srtp, Media::Recorded][(round + index) % 2]] {
                let port = ports.next().expect("a port");
                check_call(lab, &guest, *link, kernel, media, port);
                passed(&format!("{} {:?}, kernel = {kernel}: {media:?}", link.card, link.stack));
            }
        }
    }
    // Each recorded call has a file, which the node finishes after the BYE.
    guest.wait_until("find /var/lib/sbc/recordings -name '*.wav' -size +1 | wc -l | grep -x 9");
}

fn check_call(lab: &Lab, guest: &Guest, link: Link, kernel: &str, media: Media, port: u16) {
    let legs = [(0, port), (1, 5060)].map(|(side, port)| Leg {
        phone: SocketAddr::from((link.address(side, 2), port)),
        sbc: link.address(side, 1),
    });
    let capture = Capture::start(&lab.ns, lab.dir.path(), "trunk");
    let number = if media == Media::Recorded { "900" } else { "100" };
    let mut call = Call::answered(lab, legs, number, media == Media::Srtp);
    wait_for_path(guest, &mut call, kernel, media);
    call.is_heard("on the intended path");
    call.hang_up();

    let pcap = capture.stop();
    let [caller, callee] =
        legs.map(|leg| format!("(ip.src == {} && udp.dstport == {})", leg.sbc, leg.media().port()));
    let fields = [
        "ip.src",
        "vlan.id",
        "ip.dsfield.dscp",
        "ip.checksum.status",
        "udp.checksum.status",
        "udp.payload",
    ];
    let packets = pcap.fields(&format!("!icmp && ({caller} || {callee})"), &fields);
    for (side, leg) in legs.iter().enumerate() {
        let mut payloads = BTreeSet::new();
        for packet in packets.iter().filter(|packet| packet[0] == leg.sbc.to_string()) {
            assert_eq!(packet[1..5], [&link.tag(side), DSCP, GOOD, GOOD], "{link:?}: {packet:?}");
            assert!(payloads.insert(&packet[5]), "{link:?} sent a packet twice: {packet:?}");
        }
        assert!(!payloads.is_empty(), "{link:?}: no audio from {}", leg.sbc);
    }
}

/// Talks until the guest reports the path that is meant for both directions.
fn wait_for_path(guest: &Guest, call: &mut Call, kernel: &str, media: Media) {
    if kernel == "off" {
        assert_eq!(guest.ctl("status")["kernel_flows"], 0);
        return;
    }
    let way = match media {
        Media::Plain => "kernel",
        Media::Srtp => "srtp",
        // The eBPF program copies the packets for the file.
        Media::Recorded if kernel == "ebpf" => "kernel",
        Media::Recorded => "recording",
    };
    poll(&format!("the way {way} with {kernel}"), LONG, || {
        call.is_heard("before its path is chosen");
        let list = guest.ctl("media list");
        let [session] = &list["sessions"].as_array()?[..] else { return None };
        ["a", "b"].iter().all(|side| session["streams"][0][side]["way"] == way).then_some(())
    });
    if kernel == "ebpf" && media == Media::Srtp {
        let bypassed = || guest.metric("sbc_media_bypass_sent_datagrams_total");
        let before = bypassed();
        poll("packets in the bypass", LONG, || {
            call.is_heard("before the bypass");
            (bypassed() > before).then_some(())
        });
    }
}
