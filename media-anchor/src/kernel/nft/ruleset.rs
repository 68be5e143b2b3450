//! Builds tables, maps, chains and rules as `nftnl` batches.
//!
//! `elements.rs` sends them, reads the kernel's replies, and manages the elements.
//!
//! ```text
//! table netdev <name>
//!   map m4  saddr daddr sport dport → ttl.. saddr daddr sport dport oif nexthop tos   (counter)
//!           for streams with the common DSCP, as many as fit
//!   map o4  for all other IPv4 streams, with the same data
//!   map m6  for IPv6 streams
//!   chain in_<device>  type filter hook ingress device <device> priority -300
//! ```

use std::ffi::{CStr, CString, c_void};
use std::net::Ipv4Addr;

use nftnl::{Batch, Chain, ChainType, Hook, MsgType, NlMsg, Policy, ProtoFamily, Rule, Table};

use super::super::backend::Device;
use super::super::element::{QUAD4, QUAD6, TTL};
use super::super::netlink::MsgBuf;
use super::expr::{Base, Csum, Expr, JOIN_FIRST, JOIN_THEN, reg};

/// The nfnetlink header of netdev messages: family (NFPROTO_NETDEV), version, resource id.
pub(super) const NETDEV: [u8; 4] = [5, 0, 0, 0];
/// The names of the relay's maps.
pub(super) const MAP4: &str = "m4";
pub(super) const MAP4_OTHER: &str = "o4";
pub(super) const MAP6: &str = "m6";
/// Maximum number of elements in the first map. It is small so that its buckets stay in the CPU
/// caches, which saves some 50 ns per packet. Elements that do not fit are in the other map, and
/// need a lookup in both.
pub(super) const FIRST_MAX: u32 = 8_192;
/// Length of the map data. For IPv4, see [`data4`]. For IPv6: quadruple, device, next hop, and the
/// first four bytes of the header.
pub(super) const DATA4: usize = 4 + QUAD4 + 4 + 4 + 4;
pub(super) const DATA6: usize = QUAD6 + 4 + 16 + 4;

const RELAY_PRIORITY: i32 = -300;
const BAN_PRIORITY: i32 = -310;
const IPPROTO_UDP: u8 = 17;
/// The checksum of the IPv4 header.
const IP_CSUM: Csum = Csum::Inet { offset: 10 };
const PACKET_HOST: u8 = 0;

/// The netlink type of an nf_tables message.
pub(crate) fn msg_type(msg: i32) -> u16 {
    const SUBSYSTEM: u16 = 10;
    SUBSYSTEM << 8 | u16::try_from(msg).expect("message numbers are small")
}

/// The nfnetlink header of a family's messages, like [`NETDEV`].
pub(super) fn header(family: ProtoFamily) -> [u8; 4] {
    let [number, _] = (family as u16).to_le_bytes();
    [number, 0, 0, 0]
}

/// A complete netlink message of a kind that `nftnl` has no type for.
pub(super) struct Raw {
    pub(super) buf: MsgBuf,
}

// SAFETY: the messages are shorter than 4 KiB, far below nft_nlmsg_maxsize().
unsafe impl NlMsg for Raw {
    unsafe fn write(&self, buf: *mut c_void, seq: u32, _msg_type: MsgType) {
        let bytes = self.buf.bytes();
        debug_assert!(bytes.len() < 4096);
        // SAFETY: the caller gives space for the longest message; a netlink header of 16 bytes
        // stands at the start of this one, with the sequence number at 8.
        unsafe {
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), buf.cast::<u8>(), bytes.len());
            std::ptr::copy_nonoverlapping(seq.to_ne_bytes().as_ptr(), buf.cast::<u8>().add(8), 4);
        }
    }
}

/// Key types, as numbered by `nft`.
pub(super) const SHOWN_AS_NUMBER: u32 = 0;
pub(super) const SHOWN_AS_IPV4: u32 = 7;
pub(super) const SHOWN_AS_IPV6: u32 = 8;

/// The description of a set or map.
pub(super) struct SetSpec<'a> {
    pub(super) name: &'a str,
    pub(super) id: u32,
    pub(super) key_len: u32,
    /// The type as which `nft` displays a key, for example [`SHOWN_AS_NUMBER`]. The kernel ignores
    /// it.
    pub(super) key_type: u32,
    /// Length of the data if the set is a map.
    pub(super) data_len: Option<u32>,
    /// Maximum number of elements. Without a timeout, the kernel also uses a hash table of fixed
    /// size.
    pub(super) size: u32,
    pub(super) timeout: bool,
    pub(super) interval: bool,
    /// Each element has a counter.
    pub(super) counter: bool,
}

/// Adds a set, unless it exists.
pub(super) fn new_set(family: ProtoFamily, table: &str, spec: &SetSpec<'_>) -> Raw {
    const NFT_SET_INTERVAL: u32 = 0x4;
    const NFT_SET_MAP: u32 = 0x8;
    const NFT_SET_TIMEOUT: u32 = 0x10;
    let mut buf = MsgBuf::new();
    let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK | libc::NLM_F_CREATE;
    let flags = u16::try_from(flags).expect("16 bits of flags");
    buf.message(msg_type(libc::NFT_MSG_NEWSET), flags, 0, &header(family));
    buf.attr_str(1, table);
    buf.attr_str(2, spec.name);
    let mut set_flags = 0;
    for (on, flag) in [
        (spec.data_len.is_some(), NFT_SET_MAP),
        (spec.timeout, NFT_SET_TIMEOUT),
        (spec.interval, NFT_SET_INTERVAL),
    ] {
        set_flags |= if on { flag } else { 0 };
    }
    buf.attr_be32(3, set_flags);
    buf.attr_be32(4, spec.key_type);
    buf.attr_be32(5, spec.key_len);
    if let Some(len) = spec.data_len {
        buf.attr_be32(6, 0); // data type: a value, not a verdict
        buf.attr_be32(7, len);
    }
    let desc = buf.nest(9);
    buf.attr_be32(1, spec.size);
    buf.end(desc);
    buf.attr_be32(10, spec.id);
    if spec.counter {
        let expr = buf.nest(17);
        buf.attr_str(1, "counter");
        buf.end(expr);
    }
    buf.finish();
    Raw { buf }
}

pub(super) fn cstring(name: &str) -> CString {
    CString::new(name).expect("names were checked for NUL when they came in")
}

/// Replaces the table of this name and its contents by an empty one with these sets.
pub(super) fn replace_table(table: &str, sets: &[SetSpec<'_>]) -> Batch {
    let mut batch = Batch::new();
    let nft = Table::new(cstring(table), ProtoFamily::NetDev);
    batch.add(&nft, MsgType::Add);
    batch.add(&nft, MsgType::Del);
    batch.add(&nft, MsgType::Add);
    for spec in sets {
        batch.add(&new_set(ProtoFamily::NetDev, table, spec), MsgType::Add);
    }
    batch
}

/// Adds a rule that writes into packets, in a temporary table that the same transaction deletes.
/// This tests whether the kernel permits such rules: newer kernels refuse them to the root of a
/// user namespace.
pub(super) fn try_to_write(table: &str) -> Batch {
    let mut batch = Batch::new();
    let nft = Table::new(cstring(&format!("{table}_try")), ProtoFamily::NetDev);
    batch.add(&nft, MsgType::Add);
    let chain = Chain::new(c"write", &nft);
    batch.add(&chain, MsgType::Add);
    add_rule(
        &mut batch,
        &chain,
        &[
            Expr::load(Base::Network, 12, 4, reg(0)),
            Expr::store(Base::Network, 12, 4, reg(0), Csum::None, false),
        ],
    );
    batch.add(&nft, MsgType::Del);
    batch
}

/// Deletes the table and its contents.
pub(super) fn delete_table(table: &str) -> Batch {
    let mut batch = Batch::new();
    batch.add(&Table::new(cstring(table), ProtoFamily::NetDev), MsgType::Del);
    batch
}

/// The maps of the relay's table.
pub(super) fn relay_sets(size: u32) -> [SetSpec<'static>; 3] {
    let map = |name, id, key: usize, data: usize, size| SetSpec {
        name,
        id,
        key_len: u32::try_from(key).expect("small"),
        key_type: SHOWN_AS_NUMBER,
        data_len: Some(u32::try_from(data).expect("small")),
        size,
        timeout: false,
        interval: false,
        counter: true,
    };
    [
        map(MAP4, 1, QUAD4, DATA4, size.min(FIRST_MAX)),
        map(MAP6, 2, QUAD6, DATA6, size),
        map(MAP4_OTHER, 3, QUAD4, DATA4, size),
    ]
}

/// The name of a device's chain.
fn chain_name(device: &str) -> CString {
    cstring(&format!("in_{device}"))
}

fn ingress_chain<'a>(table: &'a Table, device: &CStr, name: CString, priority: i32) -> Chain<'a> {
    let mut chain = Chain::new(name, table);
    chain.set_type(ChainType::Filter);
    // The netdev family has its own hook numbers. Its ingress hook is 0, like PreRouting here.
    chain.set_hook(Hook::PreRouting, priority);
    chain.set_policy(Policy::Accept);
    chain.set_device(device);
    chain
}

pub(super) fn add_rule(batch: &mut Batch, chain: &Chain<'_>, exprs: &[Expr]) {
    let mut rule = Rule::new(chain);
    for expr in exprs {
        rule.add_expr(expr);
    }
    batch.add(&rule, MsgType::Add);
}

/// Adds the chain of a device with its rules.
pub(super) fn relay_chain(table: &str, device: &Device) -> Batch {
    let mut batch = Batch::new();
    let nft = Table::new(cstring(table), ProtoFamily::NetDev);
    let name = cstring(&device.name);
    let chain = ingress_chain(&nft, &name, chain_name(&device.name), RELAY_PRIORITY);
    batch.add(&chain, MsgType::Add);
    for length in [Length::Short, Length::Any] {
        add_rule(&mut batch, &chain, &rule4(device, length, (MAP4, 1), mark_common()));
        add_rule(&mut batch, &chain, &rule4(device, length, (MAP4_OTHER, 3), mark_own()));
    }
    add_rule(&mut batch, &chain, &rule6(device));
    batch
}

/// Deletes a device's chain with its rules.
pub(super) fn delete_chain(table: &str, device: &str) -> Batch {
    let mut batch = Batch::new();
    let nft = Table::new(cstring(table), ProtoFamily::NetDev);
    batch.add(&Chain::new(chain_name(device), &nft), MsgType::Del);
    batch
}

/// Matches untagged frames on a device that has VLAN devices. Tagged frames belong to those, and
/// have the EtherType of the tag here.
fn untagged(device: &Device, ether_type: [u8; 2]) -> Vec<Expr> {
    if !device.vlan_parent {
        return Vec::new();
    }
    vec![Expr::load(Base::Link, 12, 2, reg(0)), Expr::equals(reg(0), &ether_type)]
}

/// Matches only frames addressed to this host. A standby node with the same elements may also
/// receive flooded frames.
fn to_us() -> [Expr; 2] {
    [Expr::meta(libc::NFT_META_PKTTYPE, reg(0)), Expr::equals(reg(0), &[PACKET_HOST])]
}

/// The DSCP of the elements in the first map: EF, which is used for telephony (RFC 4594).
pub(super) const COMMON_DSCP: u8 = 46;
const COMMON_TOS: u8 = COMMON_DSCP << 2;

/// Registers of the IPv4 rules: the first eight bytes of the header, followed by the element's data
/// in the order of [`data4`]. The key is loaded where the lookup then writes the new quadruple.
const HEADER: u32 = 1;
const DATA: u32 = 3;
const QUAD: u32 = 4;
const PORTS: u32 = 6;
const OIF: u32 = 7;
const VIA: u32 = 8;
const MARK: u32 = 9;
const JOINED: u32 = 10;

/// The data of an IPv4 element: TTL, protocol and checksum of the new header, the quadruple, the
/// device in host byte order, the next hop, and twice the first two bytes of the header.
///
/// A relayed datagram must not be fragmented, so its identification has no meaning (RFC 6864 §4.1).
/// The rules set it to the complement of the length. Both then cancel each other out in the
/// header's checksum, which is thus the same for each packet of a flow.
pub(super) fn data4(leaves: &[u8], oif: u32, via: Ipv4Addr, dscp: u8) -> [u8; DATA4] {
    let (mark, fixed) = ([0x45, dscp << 2], [TTL + 1, IPPROTO_UDP]);
    let (addresses, _) = leaves.split_at(8);
    let header = [&mark[..], &DONT_FRAGMENT, &fixed, addresses].concat();
    let words = header.as_chunks().0.iter().map(|word| u32::from(u16::from_be_bytes(*word)));
    let sum: u32 = words.sum();
    let sum = (sum & 0xffff) + (sum >> 16);
    let [_, _, checksum @ ..] = (!((sum & 0xffff) + (sum >> 16))).to_be_bytes();
    let parts = [&fixed, &checksum, leaves, &oif.to_ne_bytes(), &via.octets(), &mark, &mark];
    let mut data = [0; DATA4];
    for (to, from) in data.iter_mut().zip(parts.concat()) {
        *to = from;
    }
    data
}

/// Flags and fragment offset of a datagram that must not be fragmented.
const DONT_FRAGMENT: [u8; 2] = [0x40, 0];

/// The packets that an IPv4 rule matches.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Length {
    /// Packets shorter than 1,024 bytes. No path fragments them, so their header can be replaced.
    Short,
    Any,
}

/// Matches IPv4 packets and loads the first eight bytes of the header and the element's data into
/// their registers. The kernel evaluates loads of 2 or 4 bytes at aligned offsets inline; others
/// cost a function call. Each element is in one map only, and a relayed packet leaves the chain, so
/// it is counted once.
fn match4(device: &Device, length: Length, map: (&str, u32)) -> Vec<Expr> {
    let mut rule = untagged(device, [0x08, 0x00]);
    // Version 4 without options. For packets that are not IPv4, loading the transport header fails.
    rule.push(Expr::load(Base::Network, 0, 4, reg(HEADER)));
    match length {
        Length::Short => rule.extend([
            Expr::bits(reg(HEADER), reg(0), [0xff, 0, 0xfc, 0], [0; 4]),
            Expr::equals(reg(0), &[0x45, 0, 0, 0]),
        ]),
        Length::Any => rule.push(Expr::equals(reg(HEADER), &[0x45])),
    }
    rule.extend(to_us());
    rule.extend([
        Expr::load(Base::Network, 9, 1, reg(0)),
        Expr::equals(reg(0), &[IPPROTO_UDP]),
        // Fragments are left to the network stack. The load covers identification, flags and
        // offset.
        Expr::load(Base::Network, 4, 4, reg(HEADER + 1)),
        Expr::bits(reg(HEADER + 1), reg(0), [0, 0, 0x3f, 0xff], [0; 4]),
        Expr::equals(reg(0), &[0; 4]),
        Expr::load(Base::Network, 12, 4, reg(QUAD)),
        Expr::load(Base::Network, 16, 4, reg(QUAD + 1)),
        Expr::load(Base::Transport, 0, 4, reg(PORTS)),
        Expr::lookup(map.0, map.1, reg(QUAD), Some(reg(DATA))),
    ]);
    rule
}

/// Writes the common DSCP into the header's first word.
fn mark_common() -> Vec<Expr> {
    let first = reg(HEADER);
    vec![Expr::bits(first, first, [0xff, 0, 0xff, 0xff], [0, COMMON_TOS, 0, 0])]
}

/// Writes the element's DSCP and the packet's length into the header's first word.
fn mark_own() -> Vec<Expr> {
    let (mark, length) = (reg(JOINED + JOIN_FIRST), reg(JOINED + JOIN_THEN));
    vec![
        Expr::bits(reg(MARK), mark, [0xff; 4], [0; 4]),
        Expr::load(Base::Network, 2, 2, length),
        Expr::shift16(reg(JOINED), reg(HEADER - 1)),
    ]
}

/// The rule for the packets of one map. Each write that updates a checksum costs more than a tenth
/// of a packet. For short packets, the rule therefore writes the beginning of the header with its
/// final checksum.
fn rule4(device: &Device, length: Length, map: (&str, u32), mark: Vec<Expr>) -> Vec<Expr> {
    let mut rule = match4(device, length, map);
    rule.extend(mark);
    let addresses = match length {
        Length::Short => {
            let second = reg(HEADER + 1);
            rule.extend([
                Expr::load(Base::Network, 2, 2, second),
                Expr::bits(second, second, [0xff, 0xff, 0, 0], [0xff, 0xff, 0x40, 0]),
                Expr::store(Base::Network, 0, 12, reg(HEADER), Csum::None, false),
            ]);
            Csum::None
        }
        Length::Any => {
            // Keep identification and flags. TTL and protocol are at the beginning of the element's
            // data.
            rule.push(Expr::store(Base::Network, 0, 10, reg(HEADER), IP_CSUM, false));
            IP_CSUM
        }
    };
    if device.wire && length == Length::Short {
        // Addresses and ports are adjacent, and a finished UDP checksum covers both. The header's
        // own checksum is already final.
        rule.push(Expr::store(Base::Network, 12, 12, reg(QUAD), Csum::None, true));
    } else {
        // An unfinished checksum covers only the addresses. A write relative to the transport
        // header does not change it.
        rule.push(Expr::store(Base::Network, 12, 8, reg(QUAD), addresses, true));
        rule.push(Expr::store(Base::Transport, 0, 4, reg(PORTS), Csum::None, true));
    }
    // `fwd` decrements the TTL, like a router.
    rule.push(Expr::forward(reg(OIF), reg(VIA), libc::NFPROTO_IPV4));
    rule
}

fn rule6(device: &Device) -> Vec<Expr> {
    let mut rule = untagged(device, [0x86, 0xdd]);
    rule.extend([Expr::meta(libc::NFT_META_PROTOCOL, reg(0)), Expr::equals(reg(0), &[0x86, 0xdd])]);
    rule.extend(to_us());
    // UDP must follow the fixed header. Packets with extension headers, fragments included, are
    // left to the network stack.
    rule.extend([
        Expr::load(Base::Network, 6, 1, reg(0)),
        Expr::equals(reg(0), &[IPPROTO_UDP]),
        Expr::load(Base::Network, 8, 32, reg(0)),
        Expr::load(Base::Transport, 0, 4, reg(8)),
        Expr::lookup(MAP6, 2, reg(0), Some(reg(0))),
        Expr::immediate(reg(15), &[TTL + 1]),
        Expr::store(Base::Network, 8, 32, reg(0), Csum::None, true),
        Expr::store(Base::Network, 0, 4, reg(14), Csum::None, false),
        Expr::store(Base::Network, 7, 1, reg(15), Csum::None, false),
        Expr::store(Base::Transport, 0, 4, reg(8), Csum::None, true),
        Expr::forward(reg(9), reg(10), libc::NFPROTO_IPV6),
    ]);
    rule
}

/// A set of banned sources, and the address family that it applies to.
pub(super) struct BanMatch {
    pub(super) set: &'static str,
    pub(super) id: u32,
    pub(super) v6: bool,
}

/// Adds a chain that drops packets of banned sources arriving through `device`. It runs before the
/// relay's chain.
pub(super) fn ban_chain(table: &str, device: &str, matches: &[BanMatch]) -> Batch {
    let mut batch = Batch::new();
    let nft = Table::new(cstring(table), ProtoFamily::NetDev);
    let dev = cstring(device);
    let chain = ingress_chain(&nft, &dev, chain_name(device), BAN_PRIORITY);
    batch.add(&chain, MsgType::Add);
    for m in matches {
        let (ether_type, offset, len) = if m.v6 { ([0x86, 0xdd], 8, 16) } else { ([8, 0], 12, 4) };
        add_rule(
            &mut batch,
            &chain,
            &[
                Expr::meta(libc::NFT_META_PROTOCOL, reg(0)),
                Expr::equals(reg(0), &ether_type),
                Expr::load(Base::Network, offset, len, reg(0)),
                Expr::lookup(m.set, m.id, reg(0), None),
                Expr::counter(),
                Expr::drop(),
            ],
        );
    }
    batch
}
