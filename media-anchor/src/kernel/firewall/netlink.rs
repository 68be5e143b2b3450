//! Finds the nftables rules and the TC filters that packets in the bypass would skip.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use super::super::ebpf::PROGRAM;
use super::super::netlink::{Attrs, Bus, NetlinkSocket, NlMsgView, be32, ne32};
use super::super::network::group;
use super::super::nft::msg_type;
use super::BypassObstacle;

const NFTABLES_GROUP: u32 = group(7);
const TC_GROUP: u32 = group(4);

const NFGENMSG_LEN: usize = 4;
/// The first attribute of tables, chains and rules.
const TABLE: u16 = 1;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_POLICY: u16 = 5;
const HOOK_NUMBER: u16 = 1;
const RULE_CHAIN: u16 = 2;

const TCMSG_LEN: usize = 20;
/// The parent of the qdiscs `ingress` and `clsact`, and that of their ingress filters.
const INGRESS_QDISC: u32 = 0xffff_fff1;
const INGRESS_FILTERS: u32 = 0xffff_fff2;
const TCA_BPF_NAME: u16 = 7;

/// The sockets that read the rules.
pub(super) struct RuleReader {
    nftables: NetlinkSocket,
    tc: NetlinkSocket,
}

/// A base chain of another program, on a hook that the bypass skips. Other chains are reached only by a
/// rule of a base chain.
struct Chain {
    family: u8,
    /// Both names end with a NUL.
    table: Vec<u8>,
    name: Vec<u8>,
    accepts: bool,
}

impl RuleReader {
    pub(super) fn open() -> io::Result<RuleReader> {
        Ok(RuleReader {
            nftables: NetlinkSocket::open(Bus::Netfilter, 0)?,
            tc: NetlinkSocket::open(Bus::Route, 0)?,
        })
    }

    pub(super) fn check(&mut self) -> Result<(), BypassObstacle> {
        if let Some(chain) =
            self.chain().map_err(|error| BypassObstacle::unknown("nftables", &error))?
        {
            return Err(BypassObstacle::Nftables {
                table: text(&chain.table),
                chain: text(&chain.name),
            });
        }
        match self.filtered_device().map_err(|error| BypassObstacle::unknown("TC", &error))? {
            Some(device) => Err(BypassObstacle::Filter { device }),
            None => Ok(()),
        }
    }

    /// The first chain that has a rule or drops.
    fn chain(&mut self) -> io::Result<Option<Chain>> {
        let mut chains = Vec::new();
        let each = |message: &NlMsgView<'_>| chains.extend(Chain::read(message));
        self.nftables.dump(msg_type(libc::NFT_MSG_GETCHAIN), &[0; NFGENMSG_LEN], &[], each)?;
        for chain in chains {
            if !chain.accepts || self.has_rules(&chain)? {
                return Ok(Some(chain));
            }
        }
        Ok(None)
    }

    fn has_rules(&mut self, chain: &Chain) -> io::Result<bool> {
        let (kind, header) = (msg_type(libc::NFT_MSG_GETRULE), [chain.family, 0, 0, 0]);
        let names = [(TABLE, &chain.table[..]), (RULE_CHAIN, &chain.name[..])];
        let mut has_rules = false;
        self.nftables.dump(kind, &header, &names, |_| has_rules = true)?;
        Ok(has_rules)
    }

    /// The first device with an ingress filter of another program.
    fn filtered_device(&mut self) -> io::Result<Option<u32>> {
        let mut devices = Vec::new();
        self.tc.dump(libc::RTM_GETQDISC, &[0; TCMSG_LEN], &[], |message| {
            let qdisc = TcHeader::read(message).filter(|qdisc| qdisc.parent == INGRESS_QDISC);
            devices.extend(qdisc.map(|qdisc| qdisc.device));
        })?;
        for device in devices {
            let header = [0, device, 0, INGRESS_FILTERS, 0].map(u32::to_ne_bytes);
            let mut is_filtered = false;
            let each = |message: &NlMsgView<'_>| is_filtered |= is_foreign_filter(message);
            self.tc.dump(libc::RTM_GETTFILTER, header.as_flattened(), &[], each)?;
            if is_filtered {
                return Ok(Some(device));
            }
        }
        Ok(None)
    }
}

impl Chain {
    fn read(message: &NlMsgView<'_>) -> Option<Chain> {
        let family = *message.payload.first()?;
        let attrs = Attrs::new(message.after(NFGENMSG_LEN));
        let hook = attrs.nested(CHAIN_HOOK)?.find(HOOK_NUMBER).and_then(be32)?;
        let table = attrs.find(TABLE)?;
        if !is_skipped(family, hook) || is_ours(family, table) {
            return None;
        }
        let name = attrs.find(CHAIN_NAME).unwrap_or_default().to_vec();
        let policy = attrs.find(CHAIN_POLICY).and_then(be32);
        let accepts = policy == Some(libc::NF_ACCEPT.cast_unsigned());
        Some(Chain { family, table: table.to_vec(), name, accepts })
    }
}

/// Whether a packet passes a hook on its way through the stack, but not in the bypass. A bridge has its
/// hooks below the device at which the bypass begins and ends.
fn is_skipped(family: u8, hook: u32) -> bool {
    match i32::from(family) {
        libc::NFPROTO_ARP | libc::NFPROTO_BRIDGE => false,
        libc::NFPROTO_NETDEV => hook.cast_signed() == libc::NF_NETDEV_INGRESS,
        _ => hook.cast_signed() != libc::NF_INET_FORWARD,
    }
}

/// Whether a table is that of the fence, the bans or the kernel relay of a node in this namespace.
fn is_ours(family: u8, table: &[u8]) -> bool {
    let prefixes: &[&[u8]] = match i32::from(family) {
        libc::NFPROTO_INET | libc::NFPROTO_ARP => &[b"sbc_fence"],
        libc::NFPROTO_NETDEV => &[b"sbc_ban", b"sbc_media"],
        _ => &[],
    };
    prefixes.iter().any(|prefix| matches!(table.strip_prefix(*prefix), Some([0 | b'_', ..])))
}

fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name.strip_suffix(&[0]).unwrap_or(name)).into_owned()
}

/// The fields of `struct tcmsg`.
struct TcHeader {
    device: u32,
    handle: u32,
    parent: u32,
}

impl TcHeader {
    fn read(message: &NlMsgView<'_>) -> Option<TcHeader> {
        let word = |at| ne32(message.after(at));
        Some(TcHeader { device: word(4)?, handle: word(8)?, parent: word(12)? })
    }
}

/// A message without a handle heads the filters of one priority. Before Linux 6.6, the eBPF relay is
/// such a filter itself.
fn is_foreign_filter(message: &NlMsgView<'_>) -> bool {
    let attrs = Attrs::new(message.after(TCMSG_LEN));
    let name = attrs.nested(libc::TCA_OPTIONS).and_then(|options| options.find(TCA_BPF_NAME));
    let is_relay = attrs.find(libc::TCA_KIND) == Some(b"bpf\0")
        && name.is_some_and(|name| text(name) == PROGRAM);
    !is_relay && TcHeader::read(message).is_none_or(|filter| filter.handle != 0)
}

/// The kernel's notices of changed rules and filters.
pub(super) struct Notices {
    nftables: NetlinkSocket,
    tc: NetlinkSocket,
}

impl Notices {
    pub(super) fn open() -> io::Result<Notices> {
        Ok(Notices {
            nftables: NetlinkSocket::open(Bus::Netfilter, NFTABLES_GROUP)?,
            tc: NetlinkSocket::open(Bus::Route, TC_GROUP)?,
        })
    }

    pub(super) fn sockets(&self) -> [BorrowedFd<'_>; 2] {
        [self.nftables.as_fd(), self.tc.as_fd()]
    }

    /// Whether a rule or a filter may have been added since the last call. The fence replaces its own
    /// rules many times a second.
    pub(super) fn has_changed(&mut self) -> bool {
        let kinds = [libc::NFT_MSG_NEWCHAIN, libc::NFT_MSG_NEWRULE].map(msg_type);
        let is_foreign = |message: &NlMsgView<'_>| {
            let table = Attrs::new(message.after(NFGENMSG_LEN)).find(TABLE).unwrap_or_default();
            !message.payload.first().is_some_and(|family| is_ours(*family, table))
        };
        let has_rule = self.nftables.has_notice(|m| kinds.contains(&m.kind) && is_foreign(m));
        // A qdisc may come with a shared block of filters.
        let has_filter = self.tc.has_notice(|_| true);
        has_rule || has_filter
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::netlink::{Messages, MsgBuf};
    use super::*;

    #[test]
    fn the_filter_of_the_ebpf_relay_is_not_foreign() {
        for (kind, handle, name, is_foreign) in [
            ("bpf", 1, PROGRAM, false),
            ("bpf", 0, "", false),
            ("bpf", 1, "policer", true),
            ("u32", 1, PROGRAM, true),
        ] {
            let header = [0, 2, handle, INGRESS_FILTERS, 0].map(u32::to_ne_bytes);
            let mut buf = MsgBuf::new();
            buf.message(libc::RTM_NEWTFILTER, 0, 1, header.as_flattened());
            buf.attr_str(libc::TCA_KIND, kind);
            let options = buf.nest(libc::TCA_OPTIONS);
            buf.attr_str(TCA_BPF_NAME, name);
            buf.end(options);
            buf.finish();
            let message = Messages::new(buf.bytes()).next().unwrap();
            assert_eq!(is_foreign_filter(&message), is_foreign, "{kind} {handle} {name}");
        }
    }
}
