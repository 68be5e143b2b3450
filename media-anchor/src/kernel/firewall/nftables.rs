//! Reads the tables of nftables and iptables-nft into a [`Ruleset`].

use std::io;

use super::super::netlink::{Attrs, Bus, NetlinkSocket, NlMsgView};
use super::super::nft::msg_type;
use super::expressions::{Names, data, length, number, without_nul};
use super::ruleset::{BaseChain, Chain, Family, Hook, Ruleset, Verdict};
use super::set::{Keys, Listed, Set};

/// Maximum number of rules in a table, and of elements in a set. A larger set counts as unknown.
const ENTRIES_MAX: usize = 500_000;

const NFGENMSG_LEN: usize = 4;
/// The first attribute of tables, chains, rules and sets.
const TABLE: u16 = 1;
const TABLE_FLAGS: u16 = 2;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_POLICY: u16 = 5;
const CHAIN_TYPE: u16 = 7;
const HOOK_NUMBER: u16 = 1;
const HOOK_PRIORITY: u16 = 2;
const HOOK_DEVICE: u16 = 3;
const HOOK_DEVICES: u16 = 4;
const DEVICE_NAME: u16 = 1;
const RULE_CHAIN: u16 = 2;
const RULE_EXPRESSIONS: u16 = 4;
const SET_NAME: u16 = 2;
const SET_FLAGS: u16 = 3;
const SET_KEY_LEN: u16 = 5;
const SET_DATA_TYPE: u16 = 6;
const SET_DESCRIPTION: u16 = 9;
const DESCRIPTION_FIELDS: u16 = 2;
const ELEMENTS: u16 = 3;
const ELEMENT_KEY: u16 = 1;
const ELEMENT_DATA: u16 = 2;
const ELEMENT_FLAGS: u16 = 3;
const ELEMENT_EXPRESSION: u16 = 7;
const ELEMENT_KEY_END: u16 = 10;
const ELEMENT_EXPRESSIONS: u16 = 11;
const DATA_VERDICT: u16 = 2;

/// The socket that reads the tables. `None` if the kernel has no netlink for netfilter, and so no
/// nftables.
pub(super) struct Nftables(Option<NetlinkSocket>);

struct Table {
    family: u8,
    /// It ends with a NUL, like all names from the kernel.
    name: Vec<u8>,
    names: Names,
    has_base_chain: bool,
}

/// The properties of a set.
struct SetHeader {
    key_len: usize,
    keys: Keys,
    is_verdict_map: bool,
}

impl Nftables {
    pub(super) fn open() -> io::Result<Nftables> {
        match NetlinkSocket::open(Bus::Netfilter, 0) {
            Ok(socket) => Ok(Nftables(Some(socket))),
            Err(error) if error.raw_os_error() == Some(libc::EPROTONOSUPPORT) => Ok(Nftables(None)),
            Err(error) => Err(error),
        }
    }

    pub(super) fn read(&mut self) -> io::Result<Ruleset> {
        let mut ruleset = Ruleset::default();
        let mut tables = Vec::new();
        let listed = self.dump(libc::NFT_MSG_GETTABLE, 0, &[], |family, attrs| {
            tables.extend(Table::read(family, attrs));
        });
        match listed {
            // The kernel has no nftables.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
            listed => listed?,
        }
        if tables.is_empty() {
            return Ok(ruleset);
        }
        self.dump(libc::NFT_MSG_GETCHAIN, 0, &[], |family, attrs| {
            let is_its = |table: &&mut Table| {
                (table.family, Some(&table.name[..])) == (family, attrs.find(TABLE))
            };
            if let Some(table) = tables.iter_mut().find(is_its) {
                table.add_chain(attrs, &mut ruleset);
            }
        })?;
        for table in tables.iter_mut().filter(|table| table.has_base_chain) {
            self.read_rules(table, &mut ruleset)?;
            self.read_sets(table, &mut ruleset)?;
        }
        Ok(ruleset)
    }

    fn read_rules(&mut self, table: &mut Table, ruleset: &mut Ruleset) -> io::Result<()> {
        let Table { family, name, names, .. } = table;
        names.first_set = ruleset.sets.len();
        let mut count = 0;
        self.dump(libc::NFT_MSG_GETRULE, *family, &[(TABLE, name)], |_, attrs| {
            count += 1;
            let chain = attrs.find(RULE_CHAIN).and_then(|name| names.chains.get(name).copied());
            if let (Some(chain), Some(list)) = (chain, attrs.nested(RULE_EXPRESSIONS))
                && count <= ENTRIES_MAX
            {
                ruleset.chains[chain].add(names.rule(list));
            }
        })?;
        if count > ENTRIES_MAX {
            return Err(io::Error::other(format!("a table has more than {ENTRIES_MAX} rules")));
        }
        Ok(())
    }

    /// Reads the sets that the table's rules have named, in the order of their indexes.
    fn read_sets(&mut self, table: &Table, ruleset: &mut Ruleset) -> io::Result<()> {
        let mut headers: Vec<_> = table.names.sets.iter().map(|_| None).collect();
        self.dump(libc::NFT_MSG_GETSET, table.family, &[(TABLE, &table.name)], |_, attrs| {
            if let Some((name, index)) =
                attrs.find(SET_NAME).and_then(|it| table.names.sets.get_key_value(it))
            {
                headers[index - table.names.first_set] =
                    SetHeader::read(attrs).map(|it| (name, it));
            }
        })?;
        for header in headers {
            // The set was deleted after its rule was read.
            let (name, header) = header.ok_or(io::ErrorKind::NotFound)?;
            let mut listed = Vec::new();
            let which = [(TABLE, &table.name[..]), (SET_NAME, &name[..])];
            self.dump(libc::NFT_MSG_GETSETELEM, table.family, &which, |_, attrs| {
                if listed.len() <= ENTRIES_MAX {
                    listed.extend(
                        attrs.nested(ELEMENTS).iter().flat_map(|it| elements(*it, &table.names)),
                    );
                }
            })?;
            ruleset.sets.push(match listed.len() {
                ..=ENTRIES_MAX => Set::new(header.key_len, header.keys, listed),
                _ => Set::unknown(header.key_len, header.is_verdict_map),
            });
        }
        Ok(())
    }

    /// Passes the family and the attributes of each listed object to `each`.
    fn dump(
        &mut self,
        kind: i32,
        family: u8,
        which: &[(u16, &[u8])],
        mut each: impl FnMut(u8, Attrs<'_>),
    ) -> io::Result<()> {
        let Some(socket) = &mut self.0 else { return Ok(()) };
        socket.dump(msg_type(kind), &[family, 0, 0, 0], which, |message: &NlMsgView<'_>| {
            let family = message.payload.first().copied().unwrap_or_default();
            each(family, Attrs::new(message.after(NFGENMSG_LEN)));
        })
    }
}

impl Table {
    /// `None` for the tables of the node itself, and for those that see no media. A bridge has its hooks
    /// below the devices at which the kernel relay and the bypass begin and end.
    fn read(family: u8, attrs: Attrs<'_>) -> Option<Table> {
        const DORMANT: u32 = 1;
        let name = attrs.find(TABLE)?;
        let is_dormant = number(attrs, TABLE_FLAGS).is_some_and(|flags| flags & DORMANT != 0);
        let is_below = matches!(i32::from(family), libc::NFPROTO_ARP | libc::NFPROTO_BRIDGE);
        if is_dormant || is_below || is_ours(family, name) {
            return None;
        }
        Some(Table { family, name: name.to_vec(), names: Names::default(), has_base_chain: false })
    }

    fn add_chain(&mut self, attrs: Attrs<'_>, ruleset: &mut Ruleset) {
        let name = attrs.find(CHAIN_NAME).unwrap_or_default();
        let index = ruleset.chains.len();
        let title =
            format!("the chain {:?} of the nftables table {:?}", text(name), text(&self.name));
        ruleset.chains.push(Chain { title, rules: Vec::new() });
        self.names.chains.insert(name.to_vec(), index);
        if let Some(base) = self.base_chain(index, attrs) {
            ruleset.base_chains.push(base);
            self.has_base_chain = true;
        }
    }

    fn base_chain(&self, chain: usize, attrs: Attrs<'_>) -> Option<BaseChain> {
        let hook_attrs = attrs.nested(CHAIN_HOOK)?;
        let hook_number = number(hook_attrs, HOOK_NUMBER)?;
        let (family, hook) = match i32::from(self.family) {
            libc::NFPROTO_IPV4 => (Family::Ipv4, Hook::of_ip(hook_number)?),
            libc::NFPROTO_IPV6 => (Family::Ipv6, Hook::of_ip(hook_number)?),
            libc::NFPROTO_INET => (Family::Both, Hook::of_ip(hook_number)?),
            // The other hook of this family, `egress`, sees every packet anyway.
            _ if hook_number.cast_signed() == libc::NF_NETDEV_INGRESS => {
                (Family::Both, Hook::Ingress)
            }
            _ => return None,
        };
        Some(BaseChain {
            chain,
            hook,
            priority: number(hook_attrs, HOOK_PRIORITY)?.cast_signed(),
            family,
            devices: devices(hook_attrs),
            is_nat: attrs.find(CHAIN_TYPE) == Some(b"nat\0"),
            accepts: number(attrs, CHAIN_POLICY) == Some(libc::NF_ACCEPT.cast_unsigned()),
        })
    }
}

/// The devices of a hook. A list with a wildcard counts as any device.
fn devices(hook: Attrs<'_>) -> Vec<String> {
    match hook.nested(HOOK_DEVICES) {
        Some(list) => {
            let names = list.map(|(kind, name)| (kind == DEVICE_NAME).then(|| text(name)));
            names.collect::<Option<_>>().unwrap_or_default()
        }
        None => Vec::from_iter(hook.find(HOOK_DEVICE).map(text)),
    }
}

impl SetHeader {
    fn read(attrs: Attrs<'_>) -> Option<SetHeader> {
        let flags = number(attrs, SET_FLAGS).unwrap_or(0).cast_signed();
        let fields = attrs.nested(SET_DESCRIPTION).and_then(|it| it.nested(DESCRIPTION_FIELDS));
        let lengths = fields.into_iter().flatten().filter_map(|(_, it)| length(Attrs::new(it), 1));
        let lengths: Vec<usize> = lengths.map(|len| len.next_multiple_of(4)).collect();
        let keys = match lengths.len() {
            _ if flags & libc::NFT_SET_INTERVAL == 0 => Keys::Exact,
            0 | 1 => Keys::Intervals,
            _ => Keys::ConcatenatedIntervals(lengths),
        };
        let is_verdict_map = number(attrs, SET_DATA_TYPE) == Some(libc::NFT_DATA_VERDICT);
        Some(SetHeader { key_len: length(attrs, SET_KEY_LEN)?, keys, is_verdict_map })
    }
}

/// Decodes the attribute `NFTA_SET_ELEM_LIST_ELEMENTS`.
pub(super) fn elements<'e>(list: Attrs<'e>, names: &'e Names) -> impl Iterator<Item = Listed> + 'e {
    const INTERVAL_END: u32 = 1;
    list.map(|(_, element)| {
        let attrs = Attrs::new(element);
        let verdict = match attrs.nested(ELEMENT_DATA).and_then(|it| it.nested(DATA_VERDICT)) {
            // It may name a chain that was added after the chains were read.
            Some(verdict) => names.verdict(verdict).unwrap_or(Verdict::Queue),
            None => Verdict::Continue,
        };
        let further = attrs.nested(ELEMENT_EXPRESSIONS).into_iter().flatten().map(|(_, it)| it);
        let mut expressions = attrs.find(ELEMENT_EXPRESSION).into_iter().chain(further);
        let only_counts = |it| matches!(Attrs::new(it).find(1), Some(b"counter\0" | b"last\0"));
        Listed {
            is_limited: !expressions.all(only_counts),
            key: data(attrs, ELEMENT_KEY).unwrap_or_default(),
            is_member: number(attrs, ELEMENT_FLAGS).unwrap_or(0) & INTERVAL_END == 0,
            key_end: data(attrs, ELEMENT_KEY_END),
            verdict,
        }
    })
}

/// Whether a table is that of the fence, the bans or the kernel relay of a node in this namespace.
fn is_ours(family: u8, table: &[u8]) -> bool {
    let prefixes: &[&[u8]] = match i32::from(family) {
        libc::NFPROTO_INET => &[b"sbc_fence"],
        libc::NFPROTO_NETDEV => &[b"sbc_ban", b"sbc_media"],
        _ => &[],
    };
    prefixes.iter().any(|prefix| matches!(table.strip_prefix(*prefix), Some([0 | b'_', ..])))
}

fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(without_nul(name)).into_owned()
}
