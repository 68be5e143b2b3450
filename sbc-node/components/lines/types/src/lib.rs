//! The data that the core and the switchboard of shared lines (`sbc-lines`) exchange.
//!
//! A shared line is a user whose phones show the same line keys. Each line key is an appearance, with a state
//! while it is in use.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The first address of record of the user whose phones share a line.
pub type LineName = Arc<str>;

/// The longest time for which a phone seizes an appearance without a refresh.
pub const SEIZURE: Duration = Duration::from_secs(15);

/// Identifies a seizure, a phone's dialog in a call, or a call while it rings. It is the same on every node,
/// and a dialog keeps it through transfers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Holder(pub u64);

/// Tells the phones of one line apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PhoneId(pub u64);

/// The state of an appearance that is not idle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AppearanceState {
    /// This phone is about to dial.
    Seized(PhoneId),
    /// A phone has dialled, and nobody has answered.
    Progressing,
    /// The phones ring.
    Alerting,
    Active,
    /// Any phone of the line may take the call.
    Held,
    HeldPrivate,
}

impl AppearanceState {
    /// The value of `appearance-state`.
    pub fn as_str(self) -> &'static str {
        match self {
            AppearanceState::Seized(_) => "seized",
            AppearanceState::Progressing => "progressing",
            AppearanceState::Alerting => "alerting",
            AppearanceState::Active => "active",
            AppearanceState::Held => "held",
            AppearanceState::HeldPrivate => "held-private",
        }
    }

    pub fn is_held(self) -> bool {
        matches!(self, AppearanceState::Held | AppearanceState::HeldPrivate)
    }
}

/// The other party of a call, as the line's phone knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherParty {
    pub name: Box<str>,
    pub uri: Box<str>,
}

/// An appearance that is in use, as the cluster stores it. Its fields are only added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Appearance {
    /// Counted from 1.
    pub index: u8,
    pub state: AppearanceState,
    pub holder: Holder,
    /// The node that has reported the holder last.
    pub node: u64,
    /// The id of the holder's call; `None` for a seizure.
    pub call: Option<u64>,
    pub party: Option<OtherParty>,
}

/// The part of a call that needs an appearance of one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineUse {
    pub line: LineName,
    /// The number of appearances that the line has.
    pub appearance_count: u8,
    pub holder: Holder,
    /// `None` if the phone gets no audio, and this node has not seen whether it holds the call itself. The appearance
    /// then stays held if it is, and is active otherwise.
    pub state: Option<AppearanceState>,
    pub party: Option<OtherParty>,
    /// It takes over the appearance of one of these.
    pub succeeds: Vec<Holder>,
    /// Otherwise it takes an appearance that this phone has seized,
    pub phone: Option<PhoneId>,
    /// or else this one if it is idle, or else the lowest idle one.
    pub wanted: Option<u8>,
}

/// The whole state of a call with shared lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LineCall {
    Uses(Vec<LineUse>),
    /// The last report. The holders in `moving` may go on in another call, or on another node.
    Over {
        moving: Vec<Holder>,
    },
}

/// A report of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LineReport {
    /// The shard has got its first shared line, and needs the state of all.
    Configured,
    Call(u64, LineCall),
    /// This node serves the subscription of a seizure for a further [`SEIZURE`] at most.
    Renewed(LineName, Holder),
    /// A seizure has ended.
    Released(LineName, Holder),
}

/// A query of a shard, which waits for its [`LineReply`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LineQuery {
    /// Claims this appearance for a phone.
    Seize { line: LineName, holder: Holder, phone: PhoneId, index: u8 },
    /// Waits until a [`LineUse`] has its appearance. The report of its call may come later.
    Index { line: LineName, holder: Holder },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineReply {
    /// The cluster has committed the appearance, and the shard has got the line's new state.
    Granted,
    /// Others hold the appearance, or all appearances.
    Busy,
    /// No majority has decided in time, or the table is full.
    Undecided,
}
