//! The search for the targets of a call: its plan, its redirections, and the contacts left to try.

use std::sync::Arc;
use std::time::{Duration, Instant};

use smallvec::SmallVec;

use super::facts::{Facts, FraudEntry};
use super::failure::Failure;
use super::identity::CallerId;
use super::key::CallKey;
use super::leg::Leg;
use super::owner::{Initiation, Owner};
use super::steering::{ActiveSteering, SteeringTarget};
use crate::consult::Decision;
use crate::contract::Billing;
use crate::routing::{Claims, Forwarding, Permit, Plan, Trunk};
use crate::script::Vars;
use crate::sip::Message;
use crate::user_id::UserId;

/// The targets of a call, and the results of those that were tried.
#[derive(Debug)]
pub(crate) struct Search {
    /// The INVITE that `plan` was made for.
    pub(crate) invite: Message,
    pub(crate) plan: Plan,
    /// Index of the plan's next target.
    pub(crate) next_hop: usize,
    /// Targets tried or passed over so far, in all plans of the call.
    pub(crate) targets: usize,
    /// Number of the last attempt.
    pub(crate) attempts: u16,
    /// The best failure so far: what the caller gets when no target is left.
    pub(crate) failure: Option<Failure>,
    pub(crate) redirections: Redirections,
    /// A target was left out because it is not reached over TLS (`secure.rs`).
    pub(crate) insecure: bool,
    /// The number that has rung in vain, and that no further carrier is asked for. A takeover forgets it.
    pub(crate) rung: Option<Box<str>>,
    /// A signing service has failed, so the further targets do not wait for one.
    pub(crate) has_signing_failed: bool,
    /// Routes whose application was asked, and whose recording policy has yet to be applied.
    pub(crate) controlled_routes: Vec<Arc<str>>,
    /// Capacity for the next contact or the next targets.
    pub(crate) claims: Claims,
    /// The plan of the next contact, while that waits for capacity.
    pub(crate) next_plan: Option<Box<Plan>>,
    pub(crate) steerings: Steerings,
}

impl Search {
    pub(crate) fn new(invite: Message, plan: Plan) -> Search {
        Search {
            invite,
            plan,
            next_hop: 0,
            targets: 0,
            attempts: 0,
            failure: None,
            redirections: Redirections::default(),
            insecure: false,
            rung: None,
            has_signing_failed: false,
            controlled_routes: Vec::new(),
            claims: Claims::default(),
            next_plan: None,
            steerings: Steerings::default(),
        }
    }
}

/// The services that steer a call (`setup/steering.rs`). Most calls have none.
#[derive(Debug, Default)]
pub(crate) struct Steerings {
    /// The innermost comes last.
    pub(crate) frames: Vec<SteeringFrame>,
    /// The number of targets that they have named.
    pub(crate) targets: usize,
    /// The contacts of the 3xx with which one has ended the call.
    pub(crate) contacts: Vec<SteeringTarget>,
}

impl Steerings {
    /// The steering of the user that has dialled the call.
    pub(crate) fn of_caller(&self) -> Option<&SteeringFrame> {
        self.frames.first().filter(|frame| frame.active.side == super::SteeredSide::Caller)
    }

    /// The time until the first of their rounds times out.
    pub(crate) fn time_left(&self, now: Instant) -> Option<Duration> {
        let until = self.frames.iter().filter_map(|frame| frame.active.round.until).min()?;
        Some(until.saturating_duration_since(now))
    }

    /// Whether the service gets the contacts of a 3xx, so that the call does not follow them.
    pub(crate) fn keep_redirects(&self) -> bool {
        self.frames.last().is_some_and(|frame| frame.active.round.keeps_redirects)
    }

    /// Whether the next contact is to ring with others that count in the limits of their numbers.
    pub(crate) fn hold_permits(&self) -> bool {
        self.frames.last().is_some_and(|frame| frame.active.round.held_permits > 0)
    }
}

/// A steering, and the search that it has interrupted.
#[derive(Debug)]
pub(crate) struct SteeringFrame {
    pub(crate) active: ActiveSteering,
    pub(crate) owner: Owner,
    /// The call as it came to the steering. Its plan leads to the phones of a callee.
    pub(crate) origin: Rest,
    /// The best failure of its rounds.
    pub(crate) best: Option<Failure>,
    pub(crate) outer_left: Vec<Redirection>,
    pub(crate) outer_failure: Option<Failure>,
}

/// The parts of a call that depend on where it goes: its CDR, its permits, its entries in the fraud
/// profiles, and the variables of its script.
pub(crate) struct CallAccount<'a> {
    pub(crate) key: CallKey,
    /// The leg of the caller.
    pub(crate) a: &'a Leg,
    pub(crate) facts: &'a mut Facts,
    pub(crate) vars: &'a mut Vars,
    pub(crate) permits: &'a mut SmallVec<Permit, 2>,
    pub(crate) fraud_entries: &'a mut SmallVec<FraudEntry, 1>,
}

/// The redirections of a call.
#[derive(Debug, Default)]
pub(crate) struct Redirections {
    /// The redirections left to try, the best last.
    pub(crate) left: Vec<Redirection>,
    /// Redirections followed.
    pub(crate) followed: usize,
    /// The call has gone to the fallback of a number.
    pub(crate) has_fallen_back: bool,
    /// The URIs that the call has been sent to, so that none is tried twice (RFC 3261 §8.1.3.4).
    pub(crate) seen: Vec<Box<str>>,
    /// The parties that diverted the call to its current target, the latest last.
    pub(crate) diverted: SmallVec<Diverted, 1>,
    /// The domain of a phone that has redirected a call of its core registrar.
    pub(crate) passed: Option<Box<str>>,
    /// The party that sent the call to its current target.
    pub(crate) forwarder: Option<Owner>,
    /// Whether the last permit and the last fraud profile entry of the call are those of the
    /// current contact.
    pub(crate) counted: (bool, bool),
    /// The caller's fraud profile entry, while a contact that no phone forwarded replaces it.
    pub(crate) replaced: Option<FraudEntry>,
    /// The identity of the calling user, as established by authentication.
    pub(crate) caller: Option<CallerId>,
    /// Counts the call while a user forwards it to another network.
    pub(crate) forwarding: Option<Forwarding>,
    /// The number that credit is asked for, if the script has chosen another than that of the INVITE.
    pub(crate) rerouted_to: Option<Box<str>>,
    /// The number of members that ring groups have added to the call.
    pub(crate) members: usize,
    /// Set while the targets are members of a ring group, or an agent: the time for which they ring.
    pub(crate) member_ring: Option<Duration>,
    /// The targets of members that wait for the others with which they ring.
    pub(crate) gathered: Option<Box<Plan>>,
}

impl Redirections {
    /// Drops the further targets that the script has chosen.
    pub(crate) fn drop_reroutes(&mut self) {
        self.left.retain(|next| match next {
            Redirection::Contact(contact) => contact.initiation != Initiation::Reroute,
            Redirection::Plan(_) => true,
        });
    }

    /// The ring group or queue whose members are the targets.
    pub(crate) fn group(&self) -> Option<&UserId> {
        self.member_ring.and(self.forwarder.as_ref()?.user.as_ref())
    }
}

/// The way in which a member of a ring group, an agent or a parker is called.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member {
    pub(crate) ring: Duration,
    /// It rings together with the contact before it.
    pub(crate) is_together: bool,
}

#[derive(Debug)]
pub(crate) enum Redirection {
    Contact(Box<Contact>),
    /// The rest of the plan at the time of a redirection.
    Plan(Box<Rest>),
}

/// The progress of a contact through the script and the application (`setup/clearance.rs`). `invite` is the
/// caller's INVITE for the contact, `route` the route whose application was asked.
#[derive(Debug, Default)]
pub(crate) enum Clearance {
    #[default]
    New,
    /// The user directory has been asked for the caller ID of the forwarding user.
    LookedUp,
    /// The script looks something up, or the application decides.
    Waiting {
        invite: Message,
        route: Option<Arc<str>>,
    },
    Decided {
        invite: Message,
        decision: Decision,
        route: Option<Arc<str>>,
    },
}

/// A contact of a redirection, or the target of a transfer.
#[derive(Debug)]
pub(crate) struct Contact {
    pub(crate) uri: Box<str>,
    /// The trunk that supplied the contact.
    pub(crate) from: Arc<Trunk>,
    pub(crate) initiation: Initiation,
    /// The number whose fallback the contact is. It stands for a user when rounds of a loop are counted.
    pub(crate) fallback_of: Option<UserId>,
    /// See [`Redirections::rerouted_to`].
    pub(crate) rerouted_to: Option<Box<str>>,
    pub(crate) member: Option<Member>,
    pub(crate) clearance: Clearance,
    pub(crate) forwarder: Option<Owner>,
    /// The parties that have diverted the call, including this redirection.
    pub(crate) diverted: SmallVec<Diverted, 1>,
}

impl Contact {
    pub(crate) fn new(
        initiation: Initiation,
        uri: Box<str>,
        from: Arc<Trunk>,
        forwarder: Option<Owner>,
    ) -> Contact {
        Contact {
            uri,
            from,
            initiation,
            fallback_of: None,
            rerouted_to: None,
            member: None,
            clearance: Clearance::New,
            forwarder,
            diverted: SmallVec::new(),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Rest {
    pub(crate) invite: Message,
    pub(crate) plan: Plan,
    pub(crate) next_hop: usize,
    pub(crate) diverted: SmallVec<Diverted, 1>,
    pub(crate) forwarder: Option<Owner>,
    pub(crate) rerouted_to: Option<Box<str>>,
    pub(crate) billing: Billing,
}

/// A party that was called and diverted the call to its current target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diverted {
    /// The trunk that pays for the diversion, if no user does.
    pub prepaid_trunk: Option<Arc<str>>,
    /// The URI that was called.
    pub(crate) uri: Box<str>,
    /// The diversion reason, as a token of RFC 5806 §4.
    pub(crate) reason: Box<str>,
}
