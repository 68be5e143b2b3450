//! nf_tables expressions that `nftnl` has no type for, built on `nftnl-sys`: payload writes, maps
//! with data, forwarding, 32-bit registers.
//!
//! `ruleset.rs` combines them into rules.

use std::ffi::{CStr, CString};
use std::ptr::NonNull;
use std::time::Duration;

use nftnl::expr::Expression;
use nftnl::{Rule, nftnl_sys as sys};

/// NFT_REG32_00, the first of sixteen 4-byte registers.
const REG32_00: u32 = 8;

/// The number of 4-byte register `n` (0..=15).
pub(super) fn reg(n: u32) -> u32 {
    debug_assert!(n < 16);
    REG32_00 + n
}

/// Positions for joining two halves with [`Expr::shift16`]. It shifts two adjacent registers; the
/// second result then has the last two bytes of the register at `JOIN_FIRST`, followed by the first
/// two of the one at `JOIN_THEN`. The positions depend on the byte order of the host.
pub(super) const JOIN_FIRST: u32 = if cfg!(target_endian = "little") { 1 } else { 0 };
pub(super) const JOIN_THEN: u32 = 1 - JOIN_FIRST;

/// The header that a payload access refers to.
#[derive(Clone, Copy)]
pub(super) enum Base {
    Link = 0,
    Network = 1,
    Transport = 2,
}

/// The checksum update of a payload write, within the same header.
#[derive(Clone, Copy)]
pub(super) enum Csum {
    /// Updates the Internet checksum at this offset.
    Inet { offset: u32 },
    /// Updates no checksum.
    None,
}

enum Value {
    U32(u32),
    Bytes(Vec<u8>),
    Text(CString),
}

/// An expression: its name and attributes.
pub(super) struct Expr {
    kind: &'static CStr,
    attrs: Vec<(u16, Value)>,
}

impl Expr {
    fn new(kind: &'static CStr) -> Self {
        Expr { kind, attrs: Vec::new() }
    }

    fn u32(mut self, attr: u32, value: u32) -> Self {
        self.attrs.push((narrow(attr), Value::U32(value)));
        self
    }

    fn bytes(mut self, attr: u32, value: &[u8]) -> Self {
        self.attrs.push((narrow(attr), Value::Bytes(value.to_vec())));
        self
    }

    /// `meta KEY → register`.
    pub(super) fn meta(key: i32, dreg: u32) -> Self {
        Expr::new(c"meta")
            .u32(sys::NFTNL_EXPR_META_KEY, key.unsigned_abs())
            .u32(sys::NFTNL_EXPR_META_DREG, dreg)
    }

    /// Ends the rule unless the register equals `data`.
    pub(super) fn equals(sreg: u32, data: &[u8]) -> Self {
        Expr::new(c"cmp")
            .u32(sys::NFTNL_EXPR_CMP_SREG, sreg)
            .u32(sys::NFTNL_EXPR_CMP_OP, libc::NFT_CMP_EQ.unsigned_abs())
            .bytes(sys::NFTNL_EXPR_CMP_DATA, data)
    }

    /// Ends the rule unless the time of day is before this Unix time. Needs Linux 5.4.
    pub(super) fn is_before(time: Duration) -> [Self; 3] {
        const NFT_META_TIME_NS: i32 = 30;
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(0);
        // The kernel compares bytes, so the most significant one must come first.
        let big_endian = Expr::new(c"byteorder")
            .u32(sys::NFTNL_EXPR_BYTEORDER_SREG, reg(0))
            .u32(sys::NFTNL_EXPR_BYTEORDER_DREG, reg(0))
            .u32(sys::NFTNL_EXPR_BYTEORDER_OP, libc::NFT_BYTEORDER_HTON.unsigned_abs())
            .u32(sys::NFTNL_EXPR_BYTEORDER_LEN, 8)
            .u32(sys::NFTNL_EXPR_BYTEORDER_SIZE, 8);
        let is_less = Expr::new(c"cmp")
            .u32(sys::NFTNL_EXPR_CMP_SREG, reg(0))
            .u32(sys::NFTNL_EXPR_CMP_OP, libc::NFT_CMP_LT.unsigned_abs())
            .bytes(sys::NFTNL_EXPR_CMP_DATA, &nanos.to_be_bytes());
        [Expr::meta(NFT_META_TIME_NS, reg(0)), big_endian, is_less]
    }

    /// `sreg & mask ^ xor → dreg`. The kernel evaluates it inline if the registers have 4 bytes.
    pub(super) fn bits(sreg: u32, dreg: u32, mask: [u8; 4], xor: [u8; 4]) -> Self {
        Expr::new(c"bitwise")
            .u32(sys::NFTNL_EXPR_BITWISE_SREG, sreg)
            .u32(sys::NFTNL_EXPR_BITWISE_DREG, dreg)
            .u32(sys::NFTNL_EXPR_BITWISE_LEN, 4)
            .bytes(sys::NFTNL_EXPR_BITWISE_MASK, &mask)
            .bytes(sys::NFTNL_EXPR_BITWISE_XOR, &xor)
    }

    /// Shifts two registers from `sreg` on by 16 bits, as one 64-bit number in host byte order,
    /// into the registers from `dreg` on. See [`JOIN_FIRST`].
    pub(super) fn shift16(sreg: u32, dreg: u32) -> Self {
        const RIGHT: u32 = 2; // NFT_BITWISE_RSHIFT
        Expr::new(c"bitwise")
            .u32(sys::NFTNL_EXPR_BITWISE_SREG, sreg)
            .u32(sys::NFTNL_EXPR_BITWISE_DREG, dreg)
            .u32(sys::NFTNL_EXPR_BITWISE_LEN, 8)
            .u32(sys::NFTNL_EXPR_BITWISE_OP, RIGHT)
            .bytes(sys::NFTNL_EXPR_BITWISE_DATA, &16u32.to_ne_bytes())
    }

    /// Loads `len` bytes of the packet into registers.
    pub(super) fn load(base: Base, offset: u32, len: u32, dreg: u32) -> Self {
        Expr::new(c"payload")
            .u32(sys::NFTNL_EXPR_PAYLOAD_BASE, base as u32)
            .u32(sys::NFTNL_EXPR_PAYLOAD_OFFSET, offset)
            .u32(sys::NFTNL_EXPR_PAYLOAD_LEN, len)
            .u32(sys::NFTNL_EXPR_PAYLOAD_DREG, dreg)
    }

    /// Writes `len` bytes into the packet. Set `pseudo` if the UDP checksum covers them. A datagram
    /// without a UDP checksum keeps none.
    pub(super) fn store(
        base: Base,
        offset: u32,
        len: u32,
        sreg: u32,
        csum: Csum,
        pseudo: bool,
    ) -> Self {
        let (kind, at) = match csum {
            Csum::Inet { offset } => (libc::NFT_PAYLOAD_CSUM_INET.unsigned_abs(), offset),
            Csum::None => (libc::NFT_PAYLOAD_CSUM_NONE.unsigned_abs(), 0),
        };
        let expr = Expr::new(c"payload")
            .u32(sys::NFTNL_EXPR_PAYLOAD_BASE, base as u32)
            .u32(sys::NFTNL_EXPR_PAYLOAD_OFFSET, offset)
            .u32(sys::NFTNL_EXPR_PAYLOAD_LEN, len)
            .u32(sys::NFTNL_EXPR_PAYLOAD_SREG, sreg)
            .u32(sys::NFTNL_EXPR_PAYLOAD_CSUM_TYPE, kind)
            .u32(sys::NFTNL_EXPR_PAYLOAD_CSUM_OFFSET, at);
        if pseudo {
            // NFT_PAYLOAD_L4CSUM_PSEUDOHDR
            expr.u32(sys::NFTNL_EXPR_PAYLOAD_FLAGS, 1)
        } else {
            expr
        }
    }

    /// Looks up the key at `sreg`. With `dreg`, the set is a map whose data is written there. If
    /// the key is missing, the rule ends.
    pub(super) fn lookup(set: &str, set_id: u32, sreg: u32, dreg: Option<u32>) -> Self {
        let mut expr = Expr::new(c"lookup")
            .u32(sys::NFTNL_EXPR_LOOKUP_SREG, sreg)
            .u32(sys::NFTNL_EXPR_LOOKUP_SET_ID, set_id);
        let name = CString::new(set).expect("set names have no NUL");
        expr.attrs.push((narrow(sys::NFTNL_EXPR_LOOKUP_SET), Value::Text(name)));
        match dreg {
            Some(dreg) => expr.u32(sys::NFTNL_EXPR_LOOKUP_DREG, dreg),
            None => expr,
        }
    }

    /// Loads a constant into a register.
    pub(super) fn immediate(dreg: u32, data: &[u8]) -> Self {
        Expr::new(c"immediate")
            .u32(sys::NFTNL_EXPR_IMM_DREG, dreg)
            .bytes(sys::NFTNL_EXPR_IMM_DATA, data)
    }

    /// Drops the packet.
    pub(super) fn drop() -> Self {
        Expr::verdict(libc::NF_DROP)
    }

    /// Ends the chain, and lets the packet go on.
    pub(super) fn accept() -> Self {
        Expr::verdict(libc::NF_ACCEPT)
    }

    fn verdict(verdict: i32) -> Self {
        Expr::new(c"immediate")
            .u32(sys::NFTNL_EXPR_IMM_DREG, libc::NFT_REG_VERDICT.unsigned_abs())
            .u32(sys::NFTNL_EXPR_IMM_VERDICT, verdict.unsigned_abs())
    }

    /// Counts packets and bytes.
    pub(super) fn counter() -> Self {
        Expr::new(c"counter")
    }

    /// Sends the packet through the device in register `dev` to the neighbour in register `addr`.
    /// The kernel resolves the neighbour and decrements the TTL.
    pub(super) fn forward(dev: u32, addr: u32, nfproto: i32) -> Self {
        Expr::new(c"fwd")
            .u32(sys::NFTNL_EXPR_FWD_SREG_DEV, dev)
            .u32(sys::NFTNL_EXPR_FWD_SREG_ADDR, addr)
            .u32(sys::NFTNL_EXPR_FWD_NFPROTO, nfproto.unsigned_abs())
    }
}

/// libnftnl declares attribute numbers as u32 but takes them as u16.
fn narrow(attr: u32) -> u16 {
    u16::try_from(attr).expect("libnftnl attribute numbers are small")
}

impl Expression for Expr {
    fn to_expr(&self, _rule: &Rule) -> NonNull<sys::nftnl_expr> {
        // SAFETY: the name is a C string; libnftnl copies every value that it is given, and the
        // lengths are those of the slices. The caller (Rule::add_expr) takes ownership.
        unsafe {
            let Some(expr) = NonNull::new(sys::nftnl_expr_alloc(self.kind.as_ptr())) else {
                // Memory is exhausted, or libnftnl lacks this expression. `nftnl` itself aborts,
                // too.
                std::process::abort();
            };
            for (attr, value) in &self.attrs {
                match value {
                    Value::U32(v) => sys::nftnl_expr_set_u32(expr.as_ptr(), *attr, *v),
                    Value::Bytes(b) => {
                        let len = u32::try_from(b.len()).expect("an operand is at most 64 bytes");
                        sys::nftnl_expr_set(expr.as_ptr(), *attr, b.as_ptr().cast(), len);
                    }
                    Value::Text(s) => {
                        sys::nftnl_expr_set_str(expr.as_ptr(), *attr, s.as_ptr());
                    }
                }
            }
            expr
        }
    }
}
