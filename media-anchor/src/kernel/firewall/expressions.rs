//! Decodes the expressions of an nftables rule from netlink. The numbers of attributes and keys are
//! those of `linux/netfilter/nf_tables.h`.

use hashbrown::HashMap;
use smallvec::SmallVec;

use super::super::netlink::{Attrs, be32};
use super::packet::LOAD_MAX;
use super::ruleset::{Bytes, Device, End, Expr, Field, Register, Verdict};
use super::value::Truth;
use super::xtables::Extension;

/// The register of verdicts.
const VERDICT: u32 = 0;

/// Resolves the names in the rules of one table.
#[derive(Default)]
pub(super) struct Names {
    /// The indexes of the table's chains in the ruleset.
    pub(super) chains: HashMap<Vec<u8>, usize>,
    /// The indexes that the sets which rules have named will get.
    pub(super) sets: HashMap<Vec<u8>, usize>,
    /// The number of sets of earlier tables.
    pub(super) first_set: usize,
}

impl Names {
    /// Decodes the attribute `NFTA_RULE_EXPRESSIONS`. An unknown expression may do anything.
    pub(super) fn rule(&mut self, list: Attrs<'_>) -> Vec<Expr> {
        let mut exprs = Vec::new();
        for (_, element) in list {
            let element = Attrs::new(element);
            let name = without_nul(element.find(1).unwrap_or_default());
            let attrs = Attrs::new(element.find(2).unwrap_or_default());
            exprs.extend(self.expression(name, attrs).unwrap_or_else(|| vec![Expr::Inspect]));
        }
        exprs
    }

    /// Decodes `NFTA_DATA_VERDICT`.
    pub(super) fn verdict(&self, attrs: Attrs<'_>) -> Option<Verdict> {
        let chain = || self.chains.get(attrs.find(2)?).copied();
        Some(match number(attrs, 1)?.cast_signed() {
            libc::NFT_CONTINUE | libc::NFT_BREAK => Verdict::Continue,
            libc::NFT_JUMP => Verdict::Jump(chain()?),
            libc::NFT_GOTO => Verdict::Goto(chain()?),
            libc::NFT_RETURN => Verdict::Return,
            libc::NF_ACCEPT => Verdict::Accept,
            libc::NF_DROP => Verdict::Drop,
            _ => Verdict::Queue,
        })
    }

    fn expression(&mut self, name: &[u8], attrs: Attrs<'_>) -> Option<Vec<Expr>> {
        let expr = match name {
            // Counters and logs do not change the verdict on a packet.
            b"counter" | b"log" | b"last" => return Some(Vec::new()),
            b"match" => return Some(extension(attrs)?.as_match()),
            b"target" => return Some(extension(attrs)?.as_target()),
            b"meta" => return meta(attrs),
            b"ct" => return connection(attrs),
            b"objref" => return Some(object(attrs)),
            b"immediate" if number(attrs, 1)? == VERDICT => {
                Expr::Verdict(self.verdict(attrs.nested(2)?.nested(2)?)?)
            }
            b"immediate" => Expr::Constant(data(attrs, 2)?, register(attrs, 1)?),
            b"payload" => payload(attrs)?,
            b"cmp" => comparison(attrs)?,
            b"range" => {
                let (low, high) = (data(attrs, 3)?, data(attrs, 4)?);
                Expr::compare(register(attrs, 1)?, &low, &high, number(attrs, 2)? != 0)
            }
            b"bitwise" => bitwise(attrs)?,
            b"byteorder" => Expr::SwapBytes {
                source: register(attrs, 1)?,
                target: register(attrs, 2)?,
                len: length(attrs, 4)?,
                size: length(attrs, 5)?,
            },
            b"lookup" => self.lookup(attrs)?,
            b"fib" => Expr::Load(route(attrs)?, register(attrs, 1)?),
            // Media has no options and no extension headers. A test for one gives 0, and a load fails.
            b"exthdr" if number(attrs, 5) == Some(1) => {
                Expr::Constant(SmallVec::from([0]), register(attrs, 1)?)
            }
            b"exthdr" => Expr::Condition(Truth::No),
            b"rt" | b"xfrm" => Expr::Load(Field::PerFlow, register(attrs, 1)?),
            b"socket" => Expr::Load(Field::PerFlow, register(attrs, 2)?),
            b"numgen" => Expr::Load(Field::PerPacket, register(attrs, 1)?),
            b"hash" => Expr::Load(Field::PerPacket, register(attrs, 2)?),
            b"limit" | b"quota" => Expr::Condition(Truth::Varies),
            b"connlimit" => Expr::Condition(Truth::Maybe),
            b"reject" => Expr::Verdict(Verdict::Drop),
            b"nat" | b"masq" | b"redir" => Expr::Translate,
            b"notrack" => Expr::NoTrack,
            _ => return None,
        };
        Some(vec![expr])
    }

    fn lookup(&mut self, attrs: Attrs<'_>) -> Option<Expr> {
        let next = self.first_set + self.sets.len();
        Some(Expr::Lookup {
            key: register(attrs, 2)?,
            set: *self.sets.entry(attrs.find(1)?.to_vec()).or_insert(next),
            target: register(attrs, 3),
            is_inverted: number(attrs, 5).is_some_and(|flags| flags & 1 != 0),
        })
    }
}

pub(super) fn without_nul(name: &[u8]) -> &[u8] {
    name.split(|byte| *byte == 0).next().unwrap_or_default()
}

pub(super) fn number(attrs: Attrs<'_>, kind: u16) -> Option<u32> {
    attrs.find(kind).and_then(be32)
}

pub(super) fn length(attrs: Attrs<'_>, kind: u16) -> Option<usize> {
    usize::try_from(number(attrs, kind)?).ok()
}

/// The `NFTA_DATA_VALUE` in an attribute.
pub(super) fn data(attrs: Attrs<'_>, kind: u16) -> Option<Bytes> {
    let value = attrs.nested(kind)?.find(1)?;
    (value.len() <= LOAD_MAX).then(|| value.into())
}

/// The same 64 bytes are numbered as 4 registers from 1 on, and as 16 registers from 8 on.
fn register(attrs: Attrs<'_>, kind: u16) -> Option<Register> {
    match length(attrs, kind)? {
        wide @ 1..=4 => Some((wide - 1) * 16),
        narrow @ 8..=23 => Some((narrow - 8) * 4),
        _ => None,
    }
}

fn extension(attrs: Attrs<'_>) -> Option<Extension<'_>> {
    let name = without_nul(attrs.find(1)?);
    Some(Extension { name, revision: number(attrs, 2)?, data: attrs.find(3)? })
}

fn payload(attrs: Attrs<'_>) -> Option<Expr> {
    let (base, offset, len) = (number(attrs, 2)?, length(attrs, 3)?, length(attrs, 4)?);
    let is_write = attrs.find(5).is_some();
    let field = match base.cast_signed() {
        libc::NFT_PAYLOAD_NETWORK_HEADER if is_write => return Some(Expr::WriteHeader),
        _ if is_write => return None,
        libc::NFT_PAYLOAD_LL_HEADER => Field::PerFlow,
        libc::NFT_PAYLOAD_NETWORK_HEADER => Field::Network { offset, len },
        libc::NFT_PAYLOAD_TRANSPORT_HEADER => Field::Transport { offset, len },
        _ => Field::PerPacket,
    };
    Some(Expr::Load(field, register(attrs, 1)?))
}

fn comparison(attrs: Attrs<'_>) -> Option<Expr> {
    let (register, value) = (register(attrs, 1)?, data(attrs, 3)?);
    let (least, greatest) = (vec![0; value.len()], vec![0xff; value.len()]);
    Some(match number(attrs, 2)?.cast_signed() {
        libc::NFT_CMP_EQ => Expr::compare(register, &value, &value, false),
        libc::NFT_CMP_NEQ => Expr::compare(register, &value, &value, true),
        libc::NFT_CMP_LTE => Expr::compare(register, &least, &value, false),
        libc::NFT_CMP_GT => Expr::compare(register, &least, &value, true),
        libc::NFT_CMP_GTE => Expr::compare(register, &value, &greatest, false),
        libc::NFT_CMP_LT => Expr::compare(register, &value, &greatest, true),
        _ => return None,
    })
}

fn bitwise(attrs: Attrs<'_>) -> Option<Expr> {
    let (source, target) = (register(attrs, 1)?, register(attrs, 2)?);
    Some(match (data(attrs, 4), data(attrs, 5)) {
        (Some(mask), Some(xor)) => Expr::Bitwise { source, target, mask, xor },
        // A shift, or an operation on two registers.
        _ => Expr::Load(Field::PerPacket, target),
    })
}

fn meta(attrs: Attrs<'_>) -> Option<Vec<Expr>> {
    const TIME: std::ops::RangeInclusive<i32> = 30..=32;
    let key = number(attrs, 2)?.cast_signed();
    if let Some(source) = register(attrs, 3) {
        return match key {
            libc::NFT_META_MARK => Some(vec![Expr::SetMark(source)]),
            libc::NFT_META_NFTRACE => Some(Vec::new()),
            _ => None,
        };
    }
    let field = match key {
        libc::NFT_META_PROTOCOL => Field::EtherType,
        libc::NFT_META_NFPROTO => Field::Family,
        libc::NFT_META_L4PROTO => Field::Protocol,
        libc::NFT_META_PKTTYPE => Field::PacketType,
        libc::NFT_META_MARK => Field::Mark,
        libc::NFT_META_IIF => Field::DeviceIndex(Device::Input),
        libc::NFT_META_OIF => Field::DeviceIndex(Device::Output),
        libc::NFT_META_IIFNAME => Field::DeviceName(Device::Input),
        libc::NFT_META_OIFNAME => Field::DeviceName(Device::Output),
        libc::NFT_META_LEN | libc::NFT_META_CPU | libc::NFT_META_PRANDOM => Field::PerPacket,
        _ if TIME.contains(&key) => Field::PerPacket,
        _ => Field::PerFlow,
    };
    Some(vec![Expr::Load(field, register(attrs, 1)?)])
}

fn connection(attrs: Attrs<'_>) -> Option<Vec<Expr>> {
    let is_write = attrs.find(4).is_some();
    if is_write {
        return Some(vec![Expr::SetConnection]);
    }
    let field = match number(attrs, 2)?.cast_signed() {
        libc::NFT_CT_STATE => Field::ConnectionState,
        libc::NFT_CT_EXPIRATION | libc::NFT_CT_PKTS | libc::NFT_CT_BYTES | libc::NFT_CT_AVGPKT => {
            Field::PerPacket
        }
        _ => Field::PerFlow,
    };
    Some(vec![Expr::Load(field, register(attrs, 1)?)])
}

/// A reference to a named object, or to a map of objects.
fn object(attrs: Attrs<'_>) -> Vec<Expr> {
    const COUNTER: u32 = 1;
    const CT_HELPER: u32 = 3;
    const CT_TIMEOUT: u32 = 7;
    match number(attrs, 1) {
        Some(COUNTER | CT_HELPER | CT_TIMEOUT) => Vec::new(),
        _ => vec![Expr::Condition(Truth::Varies)],
    }
}

/// The result of a `fib` expression. The packets of a flow arrive on the device that leads to their
/// sender, so they pass a check of the reverse path.
fn route(attrs: Attrs<'_>) -> Option<Field> {
    const DEVICE_INDEX: u32 = 1;
    const ADDRESS_TYPE: u32 = 3;
    const OF_SOURCE: u32 = 1;
    const PRESENCE: u32 = 1 << 5;
    let flags = number(attrs, 3)?;
    let end = if flags & OF_SOURCE != 0 { End::Source } else { End::Destination };
    Some(match (number(attrs, 2)?, end) {
        (ADDRESS_TYPE, _) => Field::AddressType(end),
        (_, End::Source) if flags & PRESENCE != 0 => Field::HasReturnRoute,
        (DEVICE_INDEX, End::Source) => Field::DeviceIndex(Device::Input),
        _ => Field::PerFlow,
    })
}
