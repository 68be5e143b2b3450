//! Queries to services outside the node about a new call, before and while it is routed.
//!
//! The core describes the call in a [`ServiceQuery`]. The edge asks the services that are configured
//! and always gives a [`Reply`] within a bounded time.

use std::net::IpAddr;
use std::sync::Arc;

use hashbrown::HashSet;
use sbc_line_types::{LineQuery, LineReply};

use crate::call_id::CallId;
use crate::charging_vector::ChargingVector;
use crate::registrar::PushTarget;
pub use crate::routing::Destination;
use crate::routing::{LookupAnswer, RedirectWith};
use crate::rules::{Draft, Name, Part};
use crate::sip::Message;
use crate::user_id::UserId;

/// A new call as services see it. It is described only by data that the caller itself has sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// Identifies the call in every query about it. The call keeps this id once it exists.
    pub id: CallId,
    pub trunk: Arc<str>,
    pub source: IpAddr,
    /// The registered user that calls, if its password was verified.
    pub user: Option<Arc<str>>,
    /// User parts and hosts of From and the Request-URI.
    pub caller: Box<str>,
    pub caller_host: Box<str>,
    pub caller_name: Box<str>,
    pub called: Box<str>,
    pub called_host: Box<str>,
    /// User part of To: the number that was called first, if the call was forwarded.
    pub called_first: Box<str>,
    /// User part of P-Asserted-Identity.
    pub asserted: Option<Box<str>>,
    /// Values of the Identity headers (RFC 8224).
    pub identities: Vec<Box<str>>,
    /// The look-ups that screening rules need, each with one number as its argument.
    pub lookups: Vec<LookUp>,
}

impl Subject {
    /// Copies the parties from an INVITE. `user`, `identities` and `lookups` stay empty.
    pub fn of(id: CallId, trunk: Arc<str>, source: IpAddr, invite: &Message) -> Subject {
        let draft = Draft::of(invite);
        let part = |name: Name, part| Box::from(&*name.part(part, &draft));
        let asserted: Box<str> = part(Name::Asserted, Part::User);
        Subject {
            id,
            trunk,
            source,
            user: None,
            caller: part(Name::From, Part::User),
            caller_host: part(Name::From, Part::Host),
            caller_name: part(Name::From, Part::Display),
            called: part(Name::RequestUri, Part::User),
            called_host: part(Name::RequestUri, Part::Host),
            called_first: part(Name::To, Part::User),
            asserted: Some(asserted).filter(|user| !user.is_empty()),
            identities: Vec::new(),
            lookups: Vec::new(),
        }
    }
}

/// The verified names of a party that pays. Without any, its trunk pays.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Payer {
    pub user: Option<UserId>,
    pub number: Option<String>,
}

/// The part of a prepaid call that one party pays for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Charge {
    pub id: CallId,
    /// The trunk of that party.
    pub trunk: Arc<str>,
    pub payer: Payer,
    /// It has forwarded or transferred the call.
    pub is_forwarder: bool,
    /// User part of the Request-URI.
    pub called: Box<str>,
    /// Set only in a [`ServiceQuery::Credit`].
    pub description: Option<Box<CallDescription>>,
}

/// The values by which an operator finds a prepaid call in other records. They do not change its price.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallDescription {
    /// That of leg A.
    pub call_id: Box<str>,
    pub outgoing_trunk: Arc<str>,
    pub vector: Option<Arc<ChargingVector>>,
}

/// A query about a new call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceQuery {
    /// Runs all look-ups that are configured for the calls of the trunk.
    Screen(Subject),
    /// Asks an application for the call's destination. The route is the one that would apply.
    Control { application: Arc<str>, subject: Subject, route: Arc<str> },
    /// A look-up of the script.
    LookUp(LookUp),
    /// Wakes a phone by a push notification. This query is not about a call.
    Push(Wake),
    /// Asks for the credit of a prepaid call.
    Credit(Charge),
    /// Gives that credit back, because the call has gone elsewhere.
    CreditUnused(Charge),
    /// Asks for a key of a shared line.
    Line(LineQuery),
    /// Passes a user's MESSAGE to a chat room. This query is not about a call.
    Chat(crate::ChatMessage),
}

impl ServiceQuery {
    /// The reply if no service can be asked. The call goes on without it, unless it needs credit.
    pub fn unanswered(&self) -> Reply {
        match self {
            ServiceQuery::Screen(_) => Reply::Screened(Findings::default()),
            ServiceQuery::Control { .. } => Reply::Controlled(Decision::None),
            ServiceQuery::LookUp(_) => Reply::Found(Err("too many questions wait".into())),
            ServiceQuery::Push(_) => Reply::Pushed(false),
            ServiceQuery::Credit(_) | ServiceQuery::CreditUnused(_) => Reply::Credited(Err(503)),
            ServiceQuery::Line(_) => Reply::Line(LineReply::Undecided),
            ServiceQuery::Chat(_) => Reply::Chat(crate::ChatReply::Unavailable),
        }
    }
}

/// A look-up, identified by its name in the configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LookUp {
    pub name: Box<str>,
    pub arguments: Vec<Box<str>>,
}

/// A phone that a push notification shall wake (RFC 8599).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wake {
    /// The address of record of its user.
    pub user: Box<str>,
    pub target: PushTarget,
    pub reason: WakeReason,
    /// Set for [`WakeReason::Call`].
    pub call: Option<WakeCall>,
}

/// The call for which a phone is woken, as its INVITE will show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WakeCall {
    pub call_id: Box<str>,
    /// The user part and the display name of From.
    pub caller: Box<str>,
    pub caller_name: Box<str>,
}

/// The reason for a push notification. Some push services have a kind of notification for calls only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeReason {
    Call,
    Message,
    /// The phone's registration ends soon.
    Refresh,
}

/// The answer to a [`ServiceQuery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Screened(Findings),
    Controlled(Decision),
    /// The result of a look-up, or the reason why it failed.
    Found(Result<Option<Box<str>>, Box<str>>),
    /// Whether the push service has taken the notification.
    Pushed(bool),
    /// Whether the call may begin, or else the status that refuses it.
    Credited(Result<(), u16>),
    Line(LineReply),
    Chat(crate::ChatReply),
}

/// The results of the look-ups about a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The caller's name.
    pub caller_name: Option<Box<str>>,
    /// The routing number of a ported called number, which identifies its carrier.
    pub routing_number: Option<Box<str>>,
    /// The look-up of portability has answered, so without a routing number it is not ported.
    pub is_portability_known: bool,
    /// The URI that ENUM gives for the number.
    pub uri: Option<Box<str>>,
    /// Whether the caller may use its number.
    pub identity: Option<Verified>,
    /// The answers to [`Subject::lookups`].
    pub answers: Vec<LookupAnswer>,
}

/// The result of verifying the Identity headers of a call (RFC 8224).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// `TN-Validation-Passed`, `TN-Validation-Failed` or `No-TN-Validation` (3GPP TS 24.229).
    pub verstat: &'static str,
    /// `A`, `B` or `C`, if the signature is valid.
    pub attestation: Option<char>,
    /// The caller's number in a valid PASSporT, in canonical form.
    pub caller: Option<Box<str>>,
    /// The refusal that the policy demands.
    pub refusal: Option<(u16, &'static str)>,
}

/// The decision of the script or an application about a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Decision {
    /// The call is routed as usual.
    #[default]
    None,
    Reject {
        status: u16,
        reason: Box<str>,
    },
    Route(Vec<Destination>),
    /// The caller gets the targets in a 302. A call that cannot be redirected is connected to them.
    Redirect(RedirectTo, RedirectWith),
}

impl Decision {
    /// Whether the routes, and their applications, choose the targets.
    pub fn follows_routes(&self) -> bool {
        matches!(self, Decision::None | Decision::Redirect(RedirectTo::Routed, _))
    }
}

/// The targets in the 302 of the script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedirectTo {
    /// Those that the routes find.
    Routed,
    Chosen(Vec<Destination>),
    /// The Request-URI, as the script has left it.
    OwnUri,
}

/// Selects the calls about which services are asked.
#[derive(Clone, Debug, Default)]
pub struct Consulting {
    /// Trunks whose calls are looked up before they are routed.
    pub screened: HashSet<Arc<str>>,
    /// The subset of `screened` whose callers are verified (STIR/SHAKEN).
    pub verified: HashSet<Arc<str>>,
}

impl Consulting {
    pub fn screens(&self, trunk: &str) -> bool {
        !self.screened.is_empty() && self.screened.contains(trunk)
    }

    pub fn verifies(&self, trunk: &str) -> bool {
        !self.verified.is_empty() && self.verified.contains(trunk)
    }
}
