//! The condition of a node: what it currently knows about its own ability to serve.
//!
//! A node sends its condition with every lease request, and the leader derives from the conditions
//! which nodes may hold addresses (`state/eligibility.rs`). A report describes the present, so the
//! next report replaces a lost or late one, and nothing has to be taken back.

use std::fmt;

/// A reason why a node should leave its addresses and calls to other nodes.
///
/// The number is a bit position in lease requests and in the log, and must stay below
/// [`Impairments::BITS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// A device of its floating addresses is missing or has no carrier.
    LinkLost = 0,
    /// The cloud refuses to deliver floating addresses to it.
    CloudRefuses = 1,
    /// It cannot run any version of the cluster's configuration.
    Unconfigured = 2,
    /// A configured gateway has not answered steadily, but is not lost. This is no reason for a drain.
    /// It only keeps the node from replacing one whose gateway is lost, perhaps for the same cause.
    GatewayInDoubt = 5,
    /// A configured gateway does not answer on a device of its floating addresses.
    GatewayLost = 6,
}

impl Impairment {
    /// Those for which a node is drained.
    const ALL: [Impairment; 4] = [
        Impairment::LinkLost,
        Impairment::CloudRefuses,
        Impairment::Unconfigured,
        Impairment::GatewayLost,
    ];

    fn bit(self) -> u8 {
        1 << self as u8
    }

    fn description(self) -> &'static str {
        match self {
            Impairment::LinkLost => "a link of its floating addresses is down",
            Impairment::CloudRefuses => "the cloud refuses it",
            Impairment::Unconfigured => "it has no configuration",
            Impairment::GatewayInDoubt | Impairment::GatewayLost => "its gateway does not answer",
        }
    }
}

/// A set of [`Impairment`]s. It keeps the bits that only a later release knows, so a leader of this
/// release drains a node for them too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Impairments(u8);

impl Impairments {
    const BITS: u32 = 7;

    pub fn insert(&mut self, impairment: Impairment) {
        self.0 |= impairment.bit();
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn bits(self) -> u8 {
        self.0
    }

    pub(crate) fn from_bits(bits: u8) -> Impairments {
        Impairments(bits & ((1 << Impairments::BITS) - 1))
    }
}

impl From<Impairment> for Impairments {
    fn from(impairment: Impairment) -> Impairments {
        Impairments(impairment.bit())
    }
}

impl fmt::Display for Impairments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let known = Impairment::ALL.into_iter().filter(|it| self.0 & it.bit() != 0);
        let descriptions: Vec<&str> = known.map(Impairment::description).collect();
        if descriptions.is_empty() {
            return f.write_str("it has reported a fault");
        }
        f.write_str(&descriptions.join(", and "))
    }
}

/// Whether the node's own operator lets it take new calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Admission {
    #[default]
    Open,
    /// An operator has closed the node. It serves only as the last resort.
    Closed,
    /// The process is stopping, and must get no calls at all.
    Stopping,
    /// The leader's entry for a node of an earlier release. Such a node may be stopping, or may have
    /// drained itself for an impairment, so it is no last resort.
    Unreported,
}

/// The report of a node. The default is a sound node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    pub impairments: Impairments,
    pub admission: Admission,
}

impl Condition {
    /// The width of a packed condition.
    pub(crate) const BITS: u32 = 9;

    /// Stands for a node of an earlier release, which reports nothing and counts as sound.
    pub(crate) const UNREPORTED: Condition =
        Condition { impairments: Impairments(0), admission: Admission::Unreported };

    pub(crate) fn is_impaired(self) -> bool {
        self.impairments.0 & !Impairment::GatewayInDoubt.bit() != 0
    }

    /// Whether the node stops, or has an impairment that no failure of a shared gateway explains.
    fn has_own_fault(self) -> bool {
        let of_gateways = Impairment::GatewayInDoubt.bit() | Impairment::GatewayLost.bit();
        self.admission == Admission::Stopping || self.impairments.0 & !of_gateways != 0
    }

    /// Whether a node in this condition may take the calls of a node in the `other` one. A gateway that
    /// is dead for all nodes causes no move, and prevents none that has another reason.
    pub(crate) fn can_replace(self, other: Condition) -> bool {
        !self.has_own_fault() && (other.has_own_fault() || self.impairments.is_empty())
    }

    pub(crate) fn pack(self) -> u16 {
        let admission = match self.admission {
            Admission::Open | Admission::Unreported => 0,
            Admission::Closed => 1,
            Admission::Stopping => 2,
        };
        admission << Impairments::BITS | u16::from(self.impairments.bits())
    }

    pub(crate) fn unpack(word: u16) -> Condition {
        let [low, _] = word.to_le_bytes();
        let admission = match word >> Impairments::BITS {
            0 => Admission::Open,
            1 => Admission::Closed,
            _ => Admission::Stopping,
        };
        Condition { impairments: Impairments::from_bits(low), admission }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_survives_packing_also_with_the_impairments_of_a_later_release() {
        for admission in [Admission::Open, Admission::Closed, Admission::Stopping] {
            for bits in 0..1 << Impairments::BITS {
                let condition = Condition { impairments: Impairments(bits), admission };
                assert!(condition.pack() < 1 << Condition::BITS);
                assert_eq!(Condition::unpack(condition.pack()), condition);
            }
        }
    }
}
