//! The rules of the host's firewalls, in one form for nftables and iptables.
//!
//! The form is that of nftables: a rule is a list of expressions that load values into registers,
//! compare them, and act. A comparison that fails ends the rule.

use std::io;

use smallvec::SmallVec;

use super::set::Set;
use super::value::Truth;

const TCP: u8 = 6;

pub(super) type Bytes = SmallVec<u8, 16>;

/// The rules of other programs in the node's network namespace.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ruleset {
    pub(super) chains: Vec<Chain>,
    /// In the order in which a packet passes them.
    pub(super) base_chains: Vec<BaseChain>,
    pub(super) sets: Vec<Set>,
    /// Rules that are missing above, because they cannot be read or are not rules of netfilter.
    pub(super) unseen: Option<Unseen>,
    /// The kernel has nftables, but its rules cannot be read.
    pub(super) lacks_nftables: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unseen {
    #[error("a TC ingress filter of the device with index {device} must see each packet")]
    Filter { device: u32 },
    #[error(
        "the rules of {of} cannot be read: {error}; if there are none, set media.bypass = \"always\""
    )]
    Unreadable { of: &'static str, error: String },
}

impl Unseen {
    pub(super) fn unreadable(of: &'static str, error: &io::Error) -> Unseen {
        Unseen::Unreadable { of, error: error.to_string() }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Chain {
    /// Names the chain and its table for operators.
    pub(super) title: String,
    pub(super) rules: Vec<Vec<Expr>>,
}

impl Chain {
    /// Adds a rule, unless it is for TCP. A container host has thousands of those.
    pub(super) fn add(&mut self, rule: Vec<Expr>) {
        let is_tcp = Expr::compare(0, &[TCP], &[TCP], false);
        let loads_protocol = |expr: &Expr| {
            matches!(expr, Expr::Load(Field::Protocol | Field::Network { offset: 9, len: 1 }, 0))
        };
        // A statement before that condition would still act on media.
        let conditions = rule.iter().take_while(|expr| {
            matches!(expr, Expr::Load(..) | Expr::Bitwise { .. } | Expr::Compare { .. })
        });
        let mut pairs = conditions.zip(rule.iter().skip(1));
        if !pairs.any(|(load, test)| loads_protocol(load) && *test == is_tcp) {
            self.rules.push(rule);
        }
    }
}

/// A chain that is attached to a hook.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BaseChain {
    /// Its index in [`Ruleset::chains`].
    pub(super) chain: usize,
    pub(super) hook: Hook,
    pub(super) priority: i32,
    pub(super) family: Family,
    /// The devices of an ingress chain. Empty stands for any device.
    pub(super) devices: Vec<String>,
    /// It sees only the first packet of a connection.
    pub(super) is_nat: bool,
    /// Its policy.
    pub(super) accepts: bool,
}

/// The hooks that media passes in the network stack, but not in the kernel relay or the bypass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hook {
    Ingress,
    Prerouting,
    Input,
    Output,
    Postrouting,
}

impl Hook {
    /// The hook with this number in the IP families. `None` for `forward`.
    pub(super) fn of_ip(number: u32) -> Option<Hook> {
        match number {
            0 => Some(Hook::Prerouting),
            1 => Some(Hook::Input),
            3 => Some(Hook::Output),
            4 => Some(Hook::Postrouting),
            5 => Some(Hook::Ingress),
            _ => None,
        }
    }

    pub(super) fn is_outbound(self) -> bool {
        self >= Hook::Output
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Family {
    Ipv4,
    Ipv6,
    Both,
}

/// The offset of a register's first byte.
pub(super) type Register = usize;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Expr {
    Load(Field, Register),
    Constant(Bytes, Register),
    /// `target = (source & mask) ^ xor`
    Bitwise {
        source: Register,
        target: Register,
        mask: Bytes,
        xor: Bytes,
    },
    /// Converts numbers of `size` bytes between host and network byte order.
    SwapBytes {
        source: Register,
        target: Register,
        len: usize,
        size: usize,
    },
    /// Holds if one of the ranges contains the value of its register.
    Compare {
        ranges: Vec<Range>,
        is_inverted: bool,
    },
    /// Holds if the set contains the key. A map also loads `target`, and a verdict map gives a verdict.
    Lookup {
        key: Register,
        set: usize,
        target: Option<Register>,
        is_inverted: bool,
    },
    /// A condition whose result does not follow from the fields of a packet.
    Condition(Truth),
    Verdict(Verdict),
    SetMark(Register),
    /// Changes the entry in connection tracking. Rules that load its fields find them unknown.
    SetConnection,
    NoTrack,
    /// Any kind of NAT. It accepts the packet.
    Translate,
    /// Changes a field of the IP header, such as the DSCP.
    WriteHeader,
    /// Any other statement that has an effect for each packet, such as `queue` or `dup`.
    Inspect,
}

impl Expr {
    pub(super) fn compare(register: Register, low: &[u8], high: &[u8], is_inverted: bool) -> Expr {
        Expr::Compare { ranges: vec![Range::new(register, low, high)], is_inverted }
    }

    /// The expressions of `(field & mask) == value`.
    pub(super) fn masked(field: Field, mask: &[u8], value: &[u8], is_inverted: bool) -> [Expr; 3] {
        let value: Bytes = value.iter().zip(mask).map(|(byte, mask)| byte & mask).collect();
        [
            Expr::Load(field, 0),
            Expr::Bitwise {
                source: 0,
                target: 0,
                mask: mask.into(),
                xor: smallvec::from_elem(0, mask.len()),
            },
            Expr::compare(0, &value, &value, is_inverted),
        ]
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) register: Register,
    pub(super) low: Bytes,
    pub(super) high: Bytes,
}

impl Range {
    pub(super) fn new(register: Register, low: &[u8], high: &[u8]) -> Range {
        Range { register, low: low.into(), high: high.into() }
    }
}

/// The fields of a packet that a rule can load. Each has the encoding of nftables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Field {
    Network {
        offset: usize,
        len: usize,
    },
    Transport {
        offset: usize,
        len: usize,
    },
    Address(End),
    EtherType,
    Family,
    Protocol,
    PacketType,
    Mark,
    DeviceIndex(Device),
    DeviceName(Device),
    ConnectionState,
    /// `RTN_LOCAL` or `RTN_UNICAST`.
    AddressType(End),
    /// The same as a bit in 16, which iptables compares with a mask.
    AddressTypeBit(End),
    /// Whether the route to the sender leads through the input device.
    HasReturnRoute,
    /// Any other field that is the same in all packets of a flow.
    PerFlow,
    /// Any other field.
    PerPacket,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Source,
    Destination,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Device {
    Input,
    Output,
}

/// Chains are named by their index in [`Ruleset::chains`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Continue,
    Accept,
    Drop,
    Jump(usize),
    Goto(usize),
    Return,
    /// The packet goes to a program, which decides.
    Queue,
}
