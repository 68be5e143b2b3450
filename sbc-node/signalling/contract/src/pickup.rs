//! The messages between the shard of a phone that picks up a call and the shard of that call, which
//! may be on another node.
//!
//! ```text
//! the picker's shard ── Search ──▶ all shards of the cluster
//!                    ◀── Found ─── those with such a call; the others are silent
//!                    ─── Claim ──▶ the one whose call has rung longest
//!                    ◀─ Answer ─── or Refusal
//! ```
//!
//! Any message may be lost. The shard of the call decides alone, so a call has one answer whatever
//! happens at the same time.

use std::sync::Arc;

use bytes::Bytes;

use super::{DialogName, ResolveId, ScreenedAs};
use crate::call_id::CallId;
use crate::net::Flow;
use crate::user_id::UserId;

/// A shard of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardAddress {
    /// The id of another node; `None` for this one.
    pub node: Option<u64>,
    pub shard: u32,
}

/// One message of a pickup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PickupMessage {
    pub from: ShardAddress,
    /// Chosen by the picker's shard, and repeated in the replies.
    pub id: ResolveId,
    pub step: PickupStep,
}

/// The content of a [`PickupMessage`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PickupStep {
    Search(PickupQuery),
    Found(FoundCall),
    Claim(Box<PickupClaim>),
    /// The 2xx for the picker's INVITE. The shard of the call repeats it until its ACK.
    Answer(Bytes),
    /// The supervisor that has dialled the feature code will be called back.
    Accepted,
    /// The status for the picker's INVITE; [`PickupStep::GONE`] if the call rings no more.
    Refusal(u16),
}

impl PickupStep {
    /// RFC 3891 §3: the dialog to replace does not exist.
    pub const GONE: u16 = 481;
}

/// The calls that a user asks for and may get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PickupQuery {
    pub picker: UserId,
    /// Only calls that ring for a user of this domain exist for the picker.
    pub domain: Option<Box<str>>,
    pub target: PickupTarget,
}

impl PickupQuery {
    pub fn is_for_held_call(&self) -> bool {
        matches!(self.target, PickupTarget::Appearance(_))
    }
}

/// The way in which a picker names a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PickupTarget {
    Any,
    /// A call for the user with this main address.
    User(UserId),
    /// The call of this early dialog with a phone, as BLF shows it.
    Dialog(DialogName),
    /// The held call at this key of the picker's own shared line.
    Appearance(u8),
    /// The oldest established call of the user with this main address. The picker does not take the call, but
    /// becomes its third party.
    Supervised(UserId),
}

/// A call that rings and fits a [`PickupQuery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundCall {
    pub call: CallId,
    /// Unix milliseconds.
    pub started_ms: u64,
    /// The user whose phone rings, or the slot. If the picker has dialled a slot and holds this call, the
    /// picker.
    pub user: UserId,
    /// `None` if the caller cannot replace its own call.
    pub caller: Option<CallerDialog>,
}

/// The caller of a call that rings, for an INVITE with Replaces to it (RFC 5359 §2.16).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallerDialog {
    pub trunk: Arc<str>,
    /// The early dialog as the caller names it.
    pub dialog: DialogName,
    pub user: Option<UserId>,
    /// The phone that rings was shown no number.
    pub is_anonymous: bool,
}

/// Asks for a picker to be connected to a call.
#[derive(Clone, PartialEq, Eq)]
pub struct PickupClaim {
    pub call: CallId,
    pub query: PickupQuery,
    /// The trunk of the picker's phone.
    pub trunk: Arc<str>,
    pub flow: Flow,
    /// The picker's INVITE as it came.
    pub invite: Bytes,
    /// The change that a screening rule has made to the picker's number.
    pub screened_as: Option<ScreenedAs>,
}

impl std::fmt::Debug for PickupClaim {
    /// The INVITE has credentials, and may have SRTP keys.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut out = f.debug_struct("PickupClaim");
        out.field("call", &self.call).field("query", &self.query).finish_non_exhaustive()
    }
}
