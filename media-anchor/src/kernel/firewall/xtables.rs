//! Converts the matches and targets of iptables into expressions. iptables-nft and iptables-legacy both
//! store them as the structures of `linux/netfilter/xt_*.h`, in host byte order.

use smallvec::SmallVec;

use super::ruleset::{End, Expr, Field, Range, Verdict};
use super::value::Truth;

/// A match or a target.
pub(super) struct Extension<'e> {
    pub(super) name: &'e [u8],
    pub(super) revision: u32,
    pub(super) data: &'e [u8],
}

const SOURCE_PORT: usize = 0;
const DESTINATION_PORT: usize = 2;
/// Loads both ports into the registers above.
const LOAD_PORTS: Expr = Expr::Load(Field::Transport { offset: 0, len: 4 }, 0);

impl Extension<'_> {
    pub(super) fn as_match(&self) -> Vec<Expr> {
        let condition = |truth| Some(vec![Expr::Condition(truth)]);
        let exprs = match (self.name, self.revision) {
            (b"comment" | b"nfacct", _) => Some(Vec::new()),
            (b"udp", 0) => self.udp(),
            (b"multiport", 1) => self.multiport(),
            (b"conntrack", 2 | 3) => self.conntrack(),
            (b"state", 0) => self.u32(0).map(|states| state_is_in(states, false)),
            (b"mark", 1) => self.mark(),
            (b"addrtype", 0 | 1) => self.address_type(),
            (b"iprange", 1) => self.address_range(),
            (b"pkttype", 0) => self.packet_type(),
            // The packets of a flow arrive on the device that leads to their sender.
            (b"rpfilter", 0) => {
                self.u8(0).and_then(|flags| condition(Truth::Yes.inverted_if(flags & 8 != 0)))
            }
            // These need a header that media does not have.
            (b"tcp" | b"icmp" | b"icmp6" | b"rt" | b"frag" | b"hbh" | b"dst", _) => {
                condition(Truth::No)
            }
            (
                b"set" | b"owner" | b"policy" | b"connmark" | b"connlabel" | b"connlimit"
                | b"helper" | b"mac" | b"physdev" | b"devgroup" | b"cgroup" | b"socket" | b"geoip"
                | b"ipvs",
                _,
            ) => condition(Truth::Maybe),
            // It remembers the packets that it has seen, for other rules.
            (b"recent", _) => Some(vec![Expr::Inspect]),
            _ => None,
        };
        exprs.unwrap_or_else(|| vec![Expr::Condition(Truth::Varies)])
    }

    pub(super) fn as_target(&self) -> Vec<Expr> {
        let exprs = match (self.name, self.revision) {
            (b"LOG" | b"NFLOG" | b"TRACE" | b"AUDIT" | b"CHECKSUM" | b"TCPMSS", _) => {
                Some(Vec::new())
            }
            (b"REJECT", _) => Some(vec![Expr::Verdict(Verdict::Drop)]),
            (b"SNAT" | b"DNAT" | b"MASQUERADE" | b"REDIRECT" | b"NETMAP", _) => {
                Some(vec![Expr::Translate])
            }
            (b"DSCP" | b"TOS" | b"TTL" | b"HL", _) => Some(vec![Expr::WriteHeader]),
            (b"NOTRACK", _) => Some(vec![Expr::NoTrack]),
            (b"CT", _) => {
                self.u16(0).map(|flags| Vec::from_iter((flags & 3 != 0).then_some(Expr::NoTrack)))
            }
            (b"MARK", 2) => self.set_mark(),
            (b"CONNMARK", 1) => self.u8(12).map(connection_mark),
            (b"CONNMARK", 2) => self.u8(14).map(connection_mark),
            _ => None,
        };
        exprs.unwrap_or_else(|| vec![Expr::Inspect])
    }

    fn u8(&self, at: usize) -> Option<u8> {
        self.data.get(at).copied()
    }

    fn u16(&self, at: usize) -> Option<u16> {
        Some(u16::from_ne_bytes(*self.data.get(at..)?.first_chunk()?))
    }

    fn u32(&self, at: usize) -> Option<u32> {
        Some(u32::from_ne_bytes(*self.data.get(at..)?.first_chunk()?))
    }

    /// `struct xt_udp`: a range of source ports, one of destination ports, and a bit to invert each.
    fn udp(&self) -> Option<Vec<Expr>> {
        let mut exprs = vec![LOAD_PORTS];
        for (register, at, bit) in [(SOURCE_PORT, 0, 1), (DESTINATION_PORT, 4, 2)] {
            let (low, high) = (self.u16(at)?.to_be_bytes(), self.u16(at + 2)?.to_be_bytes());
            exprs.push(Expr::compare(register, &low, &high, self.u8(8)? & bit != 0));
        }
        Some(exprs)
    }

    /// `struct xt_multiport_v1`: the end, the count, 15 ports, a flag for each that begins a range, and
    /// the inversion.
    fn multiport(&self) -> Option<Vec<Expr>> {
        let registers: &[usize] = match self.u8(0)? {
            0 => &[SOURCE_PORT],
            1 => &[DESTINATION_PORT],
            _ => &[SOURCE_PORT, DESTINATION_PORT],
        };
        let mut ranges = Vec::new();
        let mut first = 0;
        while first < usize::from(self.u8(1)?) {
            let last = first + usize::from(self.u8(32 + first)? != 0);
            let low = self.u16(2 + 2 * first)?.to_be_bytes();
            let high = self.u16(2 + 2 * last)?.to_be_bytes();
            ranges.extend(registers.iter().map(|register| Range::new(*register, &low, &high)));
            first = last + 1;
        }
        Some(vec![LOAD_PORTS, Expr::Compare { ranges, is_inverted: self.u8(47)? != 0 }])
    }

    /// `struct xt_conntrack_mtinfo2` and its successor.
    fn conntrack(&self) -> Option<Vec<Expr>> {
        const STATE: u16 = 1;
        const STATE_ALIAS: u16 = 1 << 13;
        const UNTRACKED: u16 = 1 << 8;
        let (used, inverted, states) = (self.u16(146)?, self.u16(148)?, self.u16(150)?);
        let mut exprs = Vec::new();
        if used & STATE != 0 {
            // Its bit for untracked packets is two places higher than that of nftables.
            let states = states & 0x0f | (states & UNTRACKED) >> 2;
            exprs = state_is_in(states.into(), inverted & STATE != 0);
        }
        if used & !(STATE | STATE_ALIAS) != 0 {
            exprs.push(Expr::Condition(Truth::Maybe));
        }
        Some(exprs)
    }

    /// `struct xt_mark_mtinfo1`: value, mask and inversion.
    fn mark(&self) -> Option<Vec<Expr>> {
        let (value, mask) = (self.data.get(..4)?, self.data.get(4..8)?);
        Some(Expr::masked(Field::Mark, mask, value, self.u8(8)? != 0).into())
    }

    /// `struct xt_mark_tginfo2`: the new mark is `(mark & !mask) ^ value`.
    fn set_mark(&self) -> Option<Vec<Expr>> {
        let xor = self.data.get(..4)?.into();
        let mask = (!self.u32(4)?).to_ne_bytes()[..].into();
        let change = Expr::Bitwise { source: 0, target: 0, mask, xor };
        Some(vec![Expr::Load(Field::Mark, 0), change, Expr::SetMark(0)])
    }

    /// `struct xt_addrtype_info`: a mask of types for each end, and then the inversions.
    fn address_type(&self) -> Option<Vec<Expr>> {
        let inverted = match self.revision {
            0 => [self.u32(4)? != 0, self.u32(8)? != 0],
            _ => [self.u32(4)? & 1 != 0, self.u32(4)? & 2 != 0],
        };
        let mut exprs = Vec::new();
        for (nth, end) in [End::Source, End::Destination].into_iter().enumerate() {
            let types = self.u16(2 * nth)?;
            if types != 0 {
                let field = Field::AddressTypeBit(end);
                exprs.extend(Expr::masked(field, &types.to_ne_bytes(), &[0; 2], !inverted[nth]));
            }
        }
        Some(exprs)
    }

    /// `struct xt_iprange_mtinfo`: two bounds of 16 bytes for each end, and then the flags.
    fn address_range(&self) -> Option<Vec<Expr>> {
        let flags = self.u8(64)?;
        let mut exprs = Vec::new();
        for (end, at, bit) in [(End::Source, 0, 1), (End::Destination, 32, 2)] {
            if flags & bit != 0 {
                // An IPv4 address is followed by zeros, here and in the bounds.
                exprs.push(Expr::Constant(SmallVec::from([0; 16]), 0));
                exprs.push(Expr::Load(Field::Address(end), 0));
                let (low, high) = self.data.get(at..at + 32)?.split_at(16);
                exprs.push(Expr::compare(0, low, high, flags & bit << 4 != 0));
            }
        }
        Some(exprs)
    }

    /// `struct xt_pkttype_info`: the type and the inversion. Media has the type 0, `PACKET_HOST`.
    fn packet_type(&self) -> Option<Vec<Expr>> {
        let is_host = if self.u32(0)? == 0 { Truth::Yes } else { Truth::No };
        Some(vec![Expr::Condition(is_host.inverted_if(self.u32(4)? != 0))])
    }
}

/// `states` has the bits of `ct state` in nftables.
fn state_is_in(states: u32, is_inverted: bool) -> Vec<Expr> {
    Expr::masked(Field::ConnectionState, &states.to_ne_bytes(), &[0; 4], !is_inverted).into()
}

/// Of the modes of CONNMARK, only `--restore-mark` changes the packet.
fn connection_mark(mode: u8) -> Vec<Expr> {
    const RESTORE: u8 = 2;
    if mode == RESTORE {
        vec![Expr::Load(Field::PerFlow, 0), Expr::SetMark(0)]
    } else {
        vec![Expr::SetConnection]
    }
}
