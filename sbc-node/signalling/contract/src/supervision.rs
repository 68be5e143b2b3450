//! The third party of a call: the requests for one, and its traces in the records and CDRs of both calls.

use std::sync::Arc;

pub use sbc_supervision_types::{
    SupervisionAction, SupervisionMode, SupervisionPolicy, SupervisionRefusal, SupervisionStep,
    SupervisorRights,
};

use crate::call_id::CallId;
use crate::media::Side;
use crate::user_id::UserId;

/// A request about the third party of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SupervisionRequest {
    pub by: Requester,
    pub action: SupervisionAction,
    /// The side that hears a whisper, and whose routes lead to an outside number. `None` lets the service choose.
    pub side: Option<Side>,
}

/// The origin of a [`SupervisionRequest`], which decides whose rights apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Requester {
    /// An account or a token of the operator, with its name. The API has checked its rights, and audits the request.
    Application(Arc<str>),
    /// The same for an account or a token that is bound to a tenant.
    Tenant(Arc<str>),
    /// A user has dialled the feature code for another one.
    Supervisor { user: UserId, of: UserId },
    /// The bot on this side of the call.
    Bot(Side),
}

/// The part of a call's [`Billing`](crate::Billing) that concerns third parties.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Supervision {
    /// Set if this is the call to a third party.
    pub third_party: Option<ThirdParty>,
    /// The steps of the third parties that this call has had; at most [`Supervision::ENTRIES_MAX`].
    pub entries: Vec<SupervisionEntry>,
}

impl Supervision {
    /// The entries are in the call's replicated record. The audit log has any further ones.
    pub const ENTRIES_MAX: usize = 32;
    /// Refusals must not take the place of the steps that have happened.
    pub const REFUSALS_MAX: usize = 8;

    pub fn has_room_for(&self, step: SupervisionStep) -> bool {
        let refusals = self.entries.iter().filter(|it| it.step == SupervisionStep::Refused).count();
        self.entries.len() < Supervision::ENTRIES_MAX
            && (step != SupervisionStep::Refused || refusals < Supervision::REFUSALS_MAX)
    }
}

/// All that a node needs to connect the call of a third party with the call that it watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ThirdParty {
    /// The watched call. After a transfer it is the call that continues the first one.
    pub call: CallId,
    /// The user's main address of record, or the number.
    pub party: Arc<str>,
    pub mode: SupervisionMode,
    /// Our tag on the leg that hears a whisper. Unlike a side, it cannot come to name another party.
    pub coached_tag: Arc<str>,
    pub inviter: Inviter,
}

/// The kind of [`Requester`] that has invited a third party.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inviter {
    Operator,
    Tenant,
    /// The party itself, which keeps the call only as long as its own rights cover it.
    Supervisor,
    Bot,
}

/// One step of a third party.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SupervisionEntry {
    /// Unix milliseconds.
    pub at_ms: u64,
    pub step: SupervisionStep,
    pub party: Arc<str>,
    /// The account, user or bot that has caused the step, or `sbc`.
    pub by: Arc<str>,
    /// The reason for a refusal.
    pub reason: Option<Box<str>>,
}

impl crate::Billing {
    /// Set if this is the call to a third party.
    pub fn third_party(&self) -> Option<&ThirdParty> {
        self.supervision.as_ref()?.third_party.as_ref()
    }
}
