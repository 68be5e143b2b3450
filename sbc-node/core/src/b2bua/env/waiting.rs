//! New calls and requests that wait for an answer from outside the shard. The operations that ask are in
//! `setup/candidate.rs` and `waiting/`.

use hashbrown::HashMap;

use super::dialog_lookups::DialogLookups;
use super::incoming::{InboundRequest, Sender};
use crate::b2bua::call::CallKey;
use crate::call_id::CallId;
use crate::consult::{Decision, Findings};
use crate::contract::ResolveId;
use crate::registrar::AskUser;
use crate::routing::UserLimitKey;
use crate::rules::Names;
use crate::script::Vars;
use crate::sip::Message;

/// Candidates of one shard that may wait for services. Further calls go on without them.
const CANDIDATES_MAX: usize = 16_384;

/// A new INVITE, and what is known and decided about it.
#[derive(Debug)]
pub(crate) struct Candidate {
    /// The id of the call that it becomes. Services learn it before the call exists.
    pub(crate) id: CallId,
    /// The request after the changes by rules, services and the script. Its numbers are in
    /// international form.
    pub(crate) request: InboundRequest,
    /// The INVITE as it came, for responses.
    pub(crate) received: Message,
    /// The INVITE after the rules, still with the identity that the caller sent.
    pub(crate) named: Message,
    pub(crate) sender: Sender,
    /// The user part that is asserted for a user.
    pub(crate) asserted: Option<String>,
    /// The number was that of an emergency service before it was translated.
    pub(crate) emergency: bool,
    /// Names of the rules that changed the message.
    pub(crate) rules: Names,
    pub(crate) findings: Findings,
    pub(crate) decision: Decision,
    pub(crate) vars: Vars,
    /// Fields of the script in the CDR.
    pub(crate) fields: Vars,
    /// The route whose application has been asked.
    pub(crate) controlled_route: Option<std::sync::Arc<str>>,
    /// The call has waited for the cluster to check a limit.
    pub(crate) has_waited: bool,
}

/// The calls of a shard that wait for an answer from outside.
#[derive(Default)]
pub(crate) struct Candidates {
    /// New calls, with the script's ticket if the script started the lookup.
    pub(crate) new: HashMap<ResolveId, (Box<Candidate>, Option<u64>)>,
    /// Calls whose `on_failure` looks something up.
    pub(crate) failed: HashMap<ResolveId, FailedTarget>,
    /// Calls that a user forwards or transfers, with the script's ticket if the script started the
    /// lookup.
    pub(crate) diverted: HashMap<ResolveId, (CallKey, Option<u64>)>,
}

impl Candidates {
    pub(crate) fn is_empty(&self) -> bool {
        self.new.is_empty() && self.failed.is_empty() && self.diverted.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.new.len() + self.failed.len() + self.diverted.len() >= CANDIDATES_MAX
    }
}

/// A call after the failure of a target, while the script looks something up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailedTarget {
    pub(crate) call: CallKey,
    /// Identifies the suspended function of the script.
    pub(crate) ticket: u64,
    /// The plan's next target is tried afterwards.
    pub(crate) over: bool,
}

/// The waiting calls of one shard.
#[derive(Debug, Default)]
pub(crate) struct AdmissionQueue {
    pub(crate) waiting: HashMap<ResolveId, (PendingAdmission, UserLimitKey)>,
    /// The limit for which the call now being decided has waited, as long as the call still counts
    /// as waiting.
    pub(crate) waited_for: Option<UserLimitKey>,
}

impl AdmissionQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

/// A call that needs capacity in a limit.
#[derive(Debug)]
pub(crate) enum PendingAdmission {
    Invite(Box<Candidate>),
    /// A call that a phone forwards.
    Forwarded(CallKey),
}

/// The waiting requests of one shard.
#[derive(Debug, Default)]
pub(crate) struct Lookups {
    pub(crate) users: HashMap<ResolveId, (InboundRequest, AskUser)>,
    /// Requests that name a dialog of another shard or node.
    pub(crate) dialogs: DialogLookups,
}

impl Lookups {
    pub(crate) fn is_empty(&self) -> bool {
        self.users.is_empty() && self.dialogs.is_empty()
    }
}
