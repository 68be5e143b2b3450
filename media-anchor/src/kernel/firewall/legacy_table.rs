//! Decodes a table of iptables-legacy or ip6tables-legacy into chains of a [`Ruleset`].
//!
//! A table is one sequence of entries. Each entry has a fixed part, its matches, and its target. Chains
//! are only positions in that sequence: those of the hooks, and those after an entry with the target
//! `ERROR`, which holds the name of a user's chain.

use hashbrown::HashMap;

use super::super::netlink::ne32;
use super::expressions::without_nul;
use super::ruleset::{BaseChain, Chain, Device, End, Expr, Family, Field, Hook, Ruleset, Verdict};
use super::value::Truth;
use super::xtables::Extension;

/// The size of `struct xt_entry_match` and of `struct xt_entry_target`: length, name and revision.
const EXTENSION_HEADER: usize = 32;
const ACCEPT: i32 = -libc::NF_ACCEPT - 1;
const DROP: i32 = -libc::NF_DROP - 1;
const RETURN: i32 = -libc::NF_REPEAT - 1;
const HOOK_NAMES: [&str; 5] = ["PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"];

/// The layout of `struct ipt_entry` or `struct ip6t_entry`. Both begin with two addresses and their
/// masks, two device names and their masks, and the protocol.
pub(super) struct Layout {
    pub(super) program: &'static str,
    family: Family,
    address_len: usize,
    /// The offset of the flags, which the inversions follow.
    flags: usize,
    fragment_flag: u8,
    goto_flag: u8,
    /// The offset of the target's offset, which the length of the entry follows.
    offsets: usize,
    fixed_len: usize,
}

pub(super) const IPV4: Layout = Layout {
    program: "iptables-legacy",
    family: Family::Ipv4,
    address_len: 4,
    flags: 82,
    fragment_flag: 1,
    goto_flag: 2,
    offsets: 88,
    fixed_len: 112,
};

pub(super) const IPV6: Layout = Layout {
    program: "ip6tables-legacy",
    family: Family::Ipv6,
    address_len: 16,
    flags: 131,
    fragment_flag: 0,
    goto_flag: 4,
    offsets: 140,
    fixed_len: 168,
};

/// A table as the kernel returns it.
pub(super) struct Table<'t> {
    pub(super) name: &'t str,
    /// The number of each hook, with the positions of its first rule and of its policy.
    pub(super) hooks: Vec<(u32, usize, usize)>,
    pub(super) entries: &'t [u8],
}

struct Entry<'t> {
    position: usize,
    fixed: &'t [u8],
    matches: Vec<Extension<'t>>,
    target: Extension<'t>,
}

impl Layout {
    /// Adds the chains of a table. `None` if the table is malformed.
    pub(super) fn decode(&self, table: &Table<'_>, ruleset: &mut Ruleset) -> Option<()> {
        let entries = self.entries(table.entries)?;
        let mut starts = HashMap::new();
        let mut begin_chain = |position: usize, name: &str| {
            let title =
                format!("the chain {name:?} in the table {:?} of {}", table.name, self.program);
            starts.insert(position, ruleset.chains.len());
            ruleset.chains.push(Chain { title, rules: Vec::new() });
        };
        for (number, first, _) in &table.hooks {
            begin_chain(*first, HOOK_NAMES.get(usize::try_from(*number).ok()?)?);
        }
        for (head, first) in entries.iter().zip(entries.iter().skip(1)) {
            if head.target.name == b"ERROR" {
                begin_chain(
                    first.position,
                    &String::from_utf8_lossy(without_nul(head.target.data)),
                );
            }
        }
        let mut chain = None;
        for entry in entries.iter().filter(|entry| entry.target.name != b"ERROR") {
            chain = starts.get(&entry.position).copied().or(chain);
            ruleset.chains[chain?].add(self.rule(entry, &starts)?);
        }
        for (number, first, policy) in &table.hooks {
            let Some(hook) = Hook::of_ip(*number) else { continue };
            let policy = entries.iter().find(|entry| entry.position == *policy)?;
            ruleset.base_chains.push(BaseChain {
                chain: *starts.get(first)?,
                hook,
                priority: priority(table.name, hook),
                family: self.family,
                devices: Vec::new(),
                is_nat: table.name == "nat",
                accepts: ne32(policy.target.data)?.cast_signed() == ACCEPT,
            });
        }
        Some(())
    }

    fn entries<'t>(&self, bytes: &'t [u8]) -> Option<Vec<Entry<'t>>> {
        let mut entries = Vec::new();
        let mut position = 0;
        while let Some(rest) = bytes.get(position..).filter(|rest| !rest.is_empty()) {
            let (target_at, len) = (u16_at(rest, self.offsets)?, u16_at(rest, self.offsets + 2)?);
            let mut matches = Vec::new();
            let mut unread = rest.get(self.fixed_len..target_at)?;
            while !unread.is_empty() {
                matches.push(take_extension(&mut unread)?);
            }
            let target = take_extension(&mut rest.get(target_at..len)?)?;
            entries.push(Entry { position, fixed: &rest[..self.fixed_len], matches, target });
            position += len;
        }
        Some(entries)
    }

    fn rule(&self, entry: &Entry<'_>, starts: &HashMap<usize, usize>) -> Option<Vec<Expr>> {
        let mut exprs = self.conditions(entry.fixed)?;
        exprs.extend(entry.matches.iter().flat_map(Extension::as_match));
        if !entry.target.name.is_empty() {
            exprs.extend(entry.target.as_target());
            return Some(exprs);
        }
        // The standard target holds a verdict, or the position at which the packet goes on.
        let verdict = match ne32(entry.target.data)?.cast_signed() {
            ACCEPT => Verdict::Accept,
            DROP => Verdict::Drop,
            RETURN => Verdict::Return,
            ..0 => Verdict::Queue,
            position => match starts.get(&usize::try_from(position).ok()?) {
                Some(chain) if entry.fixed[self.flags] & self.goto_flag != 0 => {
                    Verdict::Goto(*chain)
                }
                Some(chain) => Verdict::Jump(*chain),
                None => Verdict::Continue,
            },
        };
        exprs.push(Expr::Verdict(verdict));
        Some(exprs)
    }

    /// The conditions in the fixed part of an entry.
    fn conditions(&self, fixed: &[u8]) -> Option<Vec<Expr>> {
        let (flags, inversions) = (fixed[self.flags], fixed[self.flags + 1]);
        let (address, devices) = (self.address_len, 4 * self.address_len);
        let mut exprs = Vec::new();
        if let protocol @ 1.. = u8::try_from(u16_at(fixed, devices + 64)?).ok()? {
            exprs.push(Expr::Load(Field::Protocol, 0));
            exprs.push(Expr::compare(0, &[protocol], &[protocol], inversions & 0x40 != 0));
        }
        for (field, at, len, inversion) in [
            (Field::Address(End::Source), 0, address, 0x08),
            (Field::Address(End::Destination), address, address, 0x10),
            (Field::DeviceName(Device::Input), devices, 16, 0x01),
            (Field::DeviceName(Device::Output), devices + 16, 16, 0x02),
        ] {
            let (value, mask) = (&fixed[at..][..len], &fixed[at + 2 * len..][..len]);
            let is_inverted = inversions & inversion != 0;
            if is_inverted || mask.iter().any(|byte| *byte != 0) {
                exprs.extend(Expr::masked(field, mask, value, is_inverted));
            }
        }
        if flags & self.fragment_flag != 0 {
            exprs.push(Expr::Condition(Truth::No.inverted_if(inversions & 0x20 != 0)));
        }
        Some(exprs)
    }
}

fn u16_at(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?).into())
}

fn take_extension<'t>(bytes: &mut &'t [u8]) -> Option<Extension<'t>> {
    let (extension, rest) = bytes.split_at_checked(u16_at(bytes, 0)?)?;
    let (header, data) = extension.split_first_chunk::<EXTENSION_HEADER>()?;
    *bytes = rest;
    Some(Extension { name: without_nul(&header[2..31]), revision: header[31].into(), data })
}

/// The priorities of `linux/netfilter_ipv4.h`.
fn priority(table: &str, hook: Hook) -> i32 {
    match (table, hook) {
        ("raw", _) => -300,
        ("mangle", _) => -150,
        ("nat", Hook::Prerouting | Hook::Output) => -100,
        ("nat", _) => 100,
        ("security", _) => 50,
        _ => 0,
    }
}
