//! Requests and calls that wait for an answer from outside the shard. The operations that ask are in
//! `setup/` and `waiting/`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use hashbrown::HashMap;

use super::dialog_lookups::{DialogLookups, PendingLookup};
use super::incoming::{InboundRequest, Refuse, Sender};
use super::pickups::{Pickup, PickupStage};
use super::{Cx, ResolveFor, ServiceId};
use crate::call::{CallKey, PendingRequest, SteeringStart};
use crate::call_id::CallId;
use crate::consult::{Decision, Findings, ServiceQuery};
use crate::contract::{Output, Replaced, ResolveId, ScreenedAs, StoreId};
use crate::presence::Ask;
use crate::registrar::{AskUser, LocatedContact};
use crate::routing::{CapacityRequest, Claims, Plan, Trunk};
use crate::script::Vars;
use crate::sip::Message;
use crate::transaction::ServerId;

/// Calls of one shard that may wait for services. Further calls go on without them.
const QUERIES_MAX: usize = 16_384;
/// Calls of one shard that may wait for capacity in a limit. Further ones get only what the node's
/// share has left.
const ADMISSIONS_MAX: usize = 4_096;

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
    /// The caller has dialled an emergency call, whatever the script makes of its number.
    pub(crate) emergency: bool,
    pub(crate) findings: Findings,
    /// The screening rule that has decided, and the word for its action.
    pub(crate) screened_by: Option<(Arc<str>, &'static str)>,
    pub(crate) screened_as: Option<ScreenedAs>,
    pub(crate) decision: Decision,
    pub(crate) vars: Vars,
    /// Fields of the script in the CDR.
    pub(crate) fields: Vars,
    /// The route whose application has been asked.
    pub(crate) controlled_route: Option<Arc<str>>,
    /// The script or that route demands a 302, whichever targets the application chooses.
    pub(crate) redirect: Option<crate::routing::RedirectWith>,
    pub(crate) claims: Claims,
    /// Kept while the call waits for capacity: routing it again would cost a round-robin group a turn.
    pub(crate) routed: Option<Box<Routed>>,
    /// Set if the INVITE picks up a call.
    pub(crate) pickup: Option<Box<Pickup>>,
    /// Set if a service chooses the targets in the name of the calling user.
    pub(crate) steering: Option<SteeringStart>,
}

/// The result of routing a new INVITE.
#[derive(Debug)]
pub(crate) struct Routed {
    pub(crate) plan: Plan,
    /// The dialog that the INVITE of a pickup replaces at the caller.
    pub(crate) replaced: Option<Replaced>,
}

/// The step of a call that needs capacity in a limit.
#[derive(Debug)]
pub(crate) enum PendingAdmission {
    Invite(Box<Candidate>),
    /// A refused INVITE whose caller is to hear an announcement.
    Announcement(Box<Candidate>, Box<Refuse>),
    /// A call that is forwarded, redirected or transferred.
    Contact(CallKey),
    /// A call that goes on to its next target.
    Target(CallKey),
    Phones(Box<PendingPhones>),
    /// A call with a recorder that is to be invited.
    Recorder(CallKey),
}

/// The phones of a called user, which may be on other trunks than the one that the route names.
#[derive(Debug)]
pub(crate) struct PendingPhones {
    pub(crate) call: CallKey,
    /// The attempt that has asked for the contacts.
    pub(crate) attempt: u16,
    /// Each with the index of its target.
    pub(crate) contacts: Vec<(usize, LocatedContact)>,
    pub(crate) claims: Claims,
}

/// The receiver of an answer. A `ticket` identifies the suspended function of the script that has
/// asked.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// Waits for the DNS, or for the contacts of a user.
    Address(ResolveFor),
    /// A new INVITE waits for a service or an application.
    Candidate { candidate: Box<Candidate>, ticket: Option<u64> },
    /// A call that a user forwards or transfers waits for the same.
    Contact { call: CallKey, ticket: Option<u64> },
    /// `on_failure` looks something up. With `over`, the plan's next target is tried afterwards.
    Failure { call: CallKey, ticket: u64, over: bool },
    /// The INVITEs of a call wait for the reply to a service's query.
    HeldInvite(ServiceId, CallKey),
    /// The phones of a called user wait for the same.
    HeldPhones(ServiceId, Box<PendingPhones>),
    /// A SUBSCRIBE waits for the same. Its response goes to this shard, with this id.
    HeldSubscription(ServiceId, (u32, ResolveId), Box<Ask>),
    /// A MESSAGE that a service has taken, and the trunk of its sender.
    HeldText(Box<(PendingRequest, Arc<Trunk>)>),
    /// Waits until the cluster has answered whether a limit has capacity.
    Admission(PendingAdmission),
    /// Waits for an external system that knows its user.
    User(Box<(InboundRequest, AskUser)>),
    /// A call that a user forwards or transfers waits for the same system, for the user's caller ID.
    Forwarder(CallKey, Box<AskUser>),
    /// Names a dialog of another shard or node.
    Dialog(Box<PendingLookup>),
    /// A pickup waits for the shards that may have its call.
    Pickup(Box<Candidate>),
    /// Waits for the shard that serves its user.
    Served(Box<(PendingRequest, Arc<Trunk>)>),
}

/// The party that answers a [`Waiter`]. Each has its own bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitsFor {
    Address,
    Service,
    Admission,
    User,
    Dialog,
    Pickup,
    Served,
}

impl Waiter {
    fn waits_for(&self) -> WaitsFor {
        match self {
            Waiter::Address(_) => WaitsFor::Address,
            Waiter::Candidate { .. }
            | Waiter::Contact { .. }
            | Waiter::Failure { .. }
            | Waiter::HeldPhones(..)
            | Waiter::HeldText(_)
            | Waiter::HeldSubscription(..)
            | Waiter::HeldInvite(..) => WaitsFor::Service,
            Waiter::Admission(_) => WaitsFor::Admission,
            Waiter::User(_) | Waiter::Forwarder(..) => WaitsFor::User,
            Waiter::Dialog(_) => WaitsFor::Dialog,
            Waiter::Pickup(_) => WaitsFor::Pickup,
            Waiter::Served(_) => WaitsFor::Served,
        }
    }

    /// The waiting call, if there is one yet.
    fn call(&self) -> Option<CallKey> {
        match self {
            Waiter::Address(
                ResolveFor::Attempt { call, .. }
                | ResolveFor::Signing { call, .. }
                | ResolveFor::Leg { call, .. }
                | ResolveFor::Lost { call, .. }
                | ResolveFor::Recorder { call },
            )
            | Waiter::Contact { call, .. }
            | Waiter::Failure { call, .. }
            | Waiter::HeldInvite(_, call)
            | Waiter::Forwarder(call, _)
            | Waiter::Admission(
                PendingAdmission::Contact(call)
                | PendingAdmission::Target(call)
                | PendingAdmission::Recorder(call),
            ) => Some(*call),
            Waiter::HeldPhones(_, phones) | Waiter::Admission(PendingAdmission::Phones(phones)) => {
                Some(phones.call)
            }
            Waiter::Address(ResolveFor::Relay { .. } | ResolveFor::Subscription { .. })
            | Waiter::Candidate { .. }
            | Waiter::HeldText(_)
            | Waiter::HeldSubscription(..)
            | Waiter::Admission(PendingAdmission::Invite(_) | PendingAdmission::Announcement(..))
            | Waiter::User(_)
            | Waiter::Dialog(_)
            | Waiter::Pickup(_)
            | Waiter::Served(_) => None,
        }
    }

    /// The waiting request, if no call has been made of it yet, or is being made.
    pub(crate) fn request(&self) -> Option<&InboundRequest> {
        match self {
            Waiter::Candidate { candidate, .. }
            | Waiter::Admission(
                PendingAdmission::Invite(candidate) | PendingAdmission::Announcement(candidate, _),
            ) => Some(&candidate.request),
            Waiter::User(lookup) => Some(&lookup.0),
            Waiter::Dialog(lookup) => Some(&lookup.request),
            Waiter::Pickup(candidate) => match candidate.pickup.as_ref()?.stage {
                PickupStage::Claimed => None,
                PickupStage::Searching(_)
                | PickupStage::Found(..)
                | PickupStage::ToCaller(_)
                | PickupStage::Reserves => Some(&candidate.request),
            },
            Waiter::Address(_)
            | Waiter::Contact { .. }
            | Waiter::Failure { .. }
            | Waiter::HeldInvite(..)
            | Waiter::HeldPhones(..)
            | Waiter::HeldText(_)
            | Waiter::HeldSubscription(..)
            | Waiter::Forwarder(..)
            | Waiter::Admission(
                PendingAdmission::Contact(_)
                | PendingAdmission::Target(_)
                | PendingAdmission::Phones(_)
                | PendingAdmission::Recorder(_),
            )
            | Waiter::Served(_) => None,
        }
    }
}

/// Everything that waits in one shard, by the id that its answer will have.
#[derive(Debug, Default)]
pub struct Waiters {
    all: HashMap<ResolveId, Waiter>,
    /// By [`WaitsFor`].
    counts: [usize; WaitsFor::Served as usize + 1],
    pub(crate) dialogs: DialogLookups,
    /// The deadlines of pickups, each with the number of its id. Those that wait no more are skipped.
    pub(crate) pickups_due: BTreeSet<(Instant, u64)>,
    /// The calls that wait for the result of a write.
    writes: HashMap<StoreId, CallKey>,
    last_id: u64,
}

impl Waiters {
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn write_begun(&mut self, id: StoreId, call: CallKey) {
        self.writes.insert(id, call);
    }

    /// The call that waits for the result of a write.
    pub(crate) fn writer(&self, id: StoreId) -> Option<CallKey> {
        self.writes.get(&id).copied()
    }

    /// The call that waits for the answer with this id.
    pub(crate) fn asker(&self, id: ResolveId) -> Option<CallKey> {
        self.all.get(&id)?.call()
    }

    /// Ends the wait for a write, and returns the call that has waited.
    pub(crate) fn write_ended(&mut self, id: StoreId) -> Option<CallKey> {
        self.writes.remove(&id)
    }

    pub(crate) fn count(&self, kind: WaitsFor) -> usize {
        self.counts[kind as usize]
    }

    /// Whether nothing waits. The resolution of an address may outlive its call.
    pub fn is_idle(&self) -> bool {
        self.all.len() == self.count(WaitsFor::Address) && self.writes.is_empty()
    }

    /// The time at which the next request has waited long enough for other shards.
    pub fn deadline(&self) -> Option<Instant> {
        let pickup = self.pickups_due.first().map(|(at, _)| *at);
        self.dialogs.deadline().into_iter().chain(pickup).min()
    }

    pub(crate) fn pickup_mut(&mut self, id: ResolveId) -> Option<&mut Pickup> {
        let Waiter::Pickup(candidate) = self.all.get_mut(&id)? else { return None };
        candidate.pickup.as_deref_mut()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Waiter> {
        self.all.values()
    }

    /// Removes the waiter for an answer of this kind. `None` if it was cancelled or has timed out.
    pub(crate) fn take(&mut self, id: ResolveId, kind: WaitsFor) -> Option<Waiter> {
        if self.all.get(&id)?.waits_for() != kind {
            return None;
        }
        let waiter = self.all.remove(&id)?;
        self.counts[kind as usize] -= 1;
        if let Waiter::Dialog(lookup) = &waiter {
            self.dialogs.forget(id, lookup);
        }
        Some(waiter)
    }

    pub(crate) fn take_address(&mut self, id: ResolveId) -> Option<ResolveFor> {
        let Waiter::Address(whom) = self.take(id, WaitsFor::Address)? else { return None };
        Some(whom)
    }

    /// Removes a [`Waiter::Forwarder`]; other waiters for the same system stay.
    pub(crate) fn take_forwarder(&mut self, id: ResolveId) -> Option<(CallKey, Box<AskUser>)> {
        let Waiter::Forwarder(..) = self.all.get(&id)? else { return None };
        let Waiter::Forwarder(call, ask) = self.take(id, WaitsFor::User)? else { return None };
        Some((call, ask))
    }

    /// Removes the waiter that has the request of a server transaction.
    pub(crate) fn take_request(&mut self, server: ServerId) -> Option<Waiter> {
        let is = |waiter: &Waiter| waiter.request().is_some_and(|request| request.server == server);
        let (id, waiter) = self.all.iter().find(|(_, waiter)| is(waiter))?;
        self.take(*id, waiter.waits_for())
    }

    /// The pending lookup of an earlier request in the dialog of `message`.
    pub(crate) fn lookup_before(&mut self, message: &Message) -> Option<&mut PendingLookup> {
        let id = self.dialogs.by_tag.get(message.to_tag()?)?;
        let Waiter::Dialog(lookup) = self.all.get_mut(id)? else { return None };
        Some(lookup)
    }

    /// Removes a request that waits behind another one of its dialog.
    pub(crate) fn take_behind(&mut self, server: ServerId) -> Option<InboundRequest> {
        self.all.values_mut().find_map(|waiter| {
            let Waiter::Dialog(lookup) = waiter else { return None };
            let at = lookup.behind.iter().position(|request| request.server == server)?;
            Some(lookup.behind.remove(at))
        })
    }
}

impl Cx<'_> {
    /// Returns the id for the query whose answer goes to `waiter`. The caller has checked the bound.
    pub(crate) fn wait(&mut self, waiter: Waiter) -> ResolveId {
        let id = ResolveId(self.next_id());
        self.env.waiters.counts[waiter.waits_for() as usize] += 1;
        self.env.waiters.all.insert(id, waiter);
        id
    }

    /// Whether one more call may wait for capacity. One that may not claims again at once, which
    /// denies its claim.
    pub(crate) fn may_wait_for_capacity(&self) -> bool {
        self.env.waiters.count(WaitsFor::Admission) < ADMISSIONS_MAX
    }

    /// Passes a request for capacity to the cluster. The caller has checked the bound.
    pub(crate) fn wait_for_capacity(
        &mut self,
        request: CapacityRequest,
        pending: PendingAdmission,
    ) -> ResolveId {
        let id = self.wait(Waiter::Admission(pending));
        self.env.out.push_back(Output::RequestCapacity { id, request });
        id
    }

    /// Asks a service or an application. Gives the waiter back if too many wait already.
    pub(crate) fn ask(&mut self, query: ServiceQuery, waiter: Waiter) -> Result<(), Waiter> {
        if self.env.waiters.count(WaitsFor::Service) >= QUERIES_MAX {
            self.env.stats.unconsulted += 1;
            return Err(waiter);
        }
        let id = self.wait(waiter);
        self.env.out.push_back(Output::Ask { id, query: Box::new(query) });
        Ok(())
    }
}
