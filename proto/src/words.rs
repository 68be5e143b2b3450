//! Enums for the fields of the admin API whose values are words. The words are published, so the
//! messages keep them as strings; nodes and clients convert them here.

use crate::admin::v1::{ClusterNode, ClusterStatusReply, ConfigChange, NodeVerdict};

/// The beginning of the refusal of a change that needs `accept_losses`. The losses follow it.
pub const LOSSES_REFUSAL: &str = "calls would be lost (--accept-losses permits that): ";

macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $word:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($variant,)+
        }

        impl $name {
            /// The word in a message.
            pub fn as_str(self) -> &'static str {
                match self {
                    $($name::$variant => $word,)+
                }
            }

            /// `None` for an unknown word, such as one of a later release.
            pub fn named(word: &str) -> Option<$name> {
                match word {
                    $($word => Some($name::$variant),)+
                    _ => None,
                }
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> String {
                value.as_str().to_owned()
            }
        }
    };
}

words! {
    /// `action` of `Calls.Change`.
    CallAction {
        Hold = "hold",
        Resume = "resume",
        Transfer = "transfer",
        Replace = "replace",
        Record = "record",
        RecordPause = "record-pause",
        RecordResume = "record-resume",
        RecordStop = "record-stop",
        Play = "play",
        Gather = "gather",
        Listen = "listen",
        SendDtmf = "keys",
        Stop = "stop",
        Invite = "invite",
        Mode = "mode",
        Dismiss = "dismiss",
    }
}

words! {
    /// `state` of a member of the cluster.
    MemberState {
        Joining = "joining",
        Up = "up",
        Draining = "draining",
        Drained = "drained",
        Down = "down",
    }
}

words! {
    /// `role` of a member of the cluster.
    MemberRole {
        Leader = "leader",
        Voter = "voter",
        Learner = "learner",
        Witness = "witness",
    }
}

words! {
    /// `kind` of an edit of `Provisioning.Provision`.
    Provisionable {
        Trunk = "trunk",
        Group = "group",
        Number = "number",
        BlockedCaller = "blocked-caller",
    }
}

words! {
    /// `state` of a node's verdict on a change of the configuration.
    VerdictState {
        Prepared = "prepared",
        Running = "running",
        Refused = "refused",
        Down = "down",
        Unknown = "unknown",
    }
}

words! {
    /// `document` of a problem in a version of the configuration.
    ProblemDocument {
        Shared = "shared",
        Provisioned = "provisioned",
        Node = "node",
    }
}

impl NodeVerdict {
    pub fn is(&self, state: VerdictState) -> bool {
        VerdictState::named(&self.state) == Some(state)
    }
}

impl ConfigChange {
    /// For a change that was not refused: a sentence about the living nodes that have not confirmed
    /// that they run the version in force.
    pub fn shortfall(&self) -> Option<String> {
        let lacks =
            |node: &&NodeVerdict| node.is(VerdictState::Refused) || node.is(VerdictState::Unknown);
        let names: Vec<&str> = self.nodes.iter().filter(lacks).map(|node| &*node.node).collect();
        if names.is_empty() || !self.refusal.is_empty() {
            return None;
        }
        let (version, names) = (self.version, names.join(", "));
        Some(format!("version {version} is active, but not known to run on {names}"))
    }
}

impl ClusterNode {
    pub fn is(&self, state: MemberState) -> bool {
        MemberState::named(&self.state) == Some(state)
    }

    pub fn has_role(&self, role: MemberRole) -> bool {
        MemberRole::named(&self.role) == Some(role)
    }

    /// Whether the member counts in majorities. The role of a witness does not show that it is still joining.
    pub fn votes(&self) -> bool {
        !self.has_role(MemberRole::Learner) && !self.is(MemberState::Joining)
    }
}

impl ClusterStatusReply {
    /// Whether a member other than `id` could take calls.
    pub fn has_other_node_up(&self, id: u64) -> bool {
        let mut nodes = self.nodes.iter().filter(|node| !node.has_role(MemberRole::Witness));
        nodes.any(|node| node.id != id && node.is(MemberState::Up))
    }

    /// The reason why the cluster would have no majority after the removal of a member, if so.
    pub fn removal_obstacle(&self, id: u64) -> Option<String> {
        let voters = self.nodes.iter().filter(|node| node.votes());
        let (removed, left): (Vec<_>, Vec<_>) = voters.partition(|node| node.id == id);
        if removed.first()?.is(MemberState::Down) {
            return None;
        }
        let down = left.iter().filter(|node| node.is(MemberState::Down));
        let names: Vec<&str> = down.map(|node| &*node.name).collect();
        if names.is_empty() || 2 * names.len() < left.len() {
            return None;
        }
        let names = names.join(", ");
        Some(format!("the others would have no majority: first start or remove {names}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_removed_only_if_the_others_keep_a_majority() {
        for (states, is_refused) in [
            (&["drained", "up", "up"][..], false),
            (&["drained", "up"], false),
            (&["drained", "up", "down"], true),
            (&["drained", "up", "down", "joining"], true),
            (&["down", "up", "up", "up", "down"], false),
            (&["drained", "up", "up", "up", "down"], false),
            (&["drained", "up", "up", "down", "down"], true),
        ] {
            let nodes = (1..).zip(states).map(|(id, state)| ClusterNode {
                id,
                state: (*state).to_owned(),
                ..ClusterNode::default()
            });
            let status = ClusterStatusReply { nodes: nodes.collect(), ..Default::default() };
            assert_eq!(status.removal_obstacle(1).is_some(), is_refused, "{states:?}");
        }
    }
}
