//! Enums for the fields of the admin API whose values are words. The words are published, so the
//! messages keep them as strings; nodes and clients convert them here.

use crate::admin::v1::ClusterNode;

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

impl ClusterNode {
    pub fn is(&self, state: MemberState) -> bool {
        MemberState::named(&self.state) == Some(state)
    }

    pub fn has_role(&self, role: MemberRole) -> bool {
        MemberRole::named(&self.role) == Some(role)
    }
}
