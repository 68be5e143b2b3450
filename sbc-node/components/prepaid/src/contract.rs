//! The inputs and outputs of a [`Charger`](crate::charger::Charger), and its view of the cluster.

use sbc_config::interconnect::PrepaidConfig;
use sbc_contract::call_id::CallId;
use sbc_contract::consult::Charge;
use sbc_contract::{ChargedCall, ResolveId, WallClock};
use sbc_diameter::{CreditAnswer, CreditRequest, Failure, PeerStatus, ServerRequest};
use sbc_runtime::text_credit::{TextCharge, TextDebit};
use sbc_store::table::{RowUpdates, Write};

/// Names a query of the core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub shard: usize,
    pub id: ResolveId,
}

#[derive(Clone, Debug)]
pub enum Input {
    /// Its Origin-Host is that of this node. `None` drops all sessions of this node.
    Configure(Option<PrepaidConfig>),
    /// In the order in which they get new sessions.
    Peers(Vec<PeerStatus>),
    /// The core asks for credit. The random number makes the Session-Id unique. Reports of the call follow.
    Credit(Ticket, Charge, u32),
    /// The core gives that credit back.
    CreditUnused(Ticket, Charge),
    /// Pays for a text. The random number names the query, and makes the Session-Id unique.
    Debit(u64, Box<TextCharge>),
    /// Gives back the parts of this debit. The number is random.
    Refund(u64, Box<TextDebit>),
    /// A report of the core, and the clock of its times.
    Call(CallId, ChargedCall, WallClock),
    Rows(RowUpdates),
    /// The end of an [`Output::Request`], however late.
    Answer {
        session: String,
        number: u32,
        answer: Result<CreditAnswer, Failure>,
    },
    /// A request of the server about the session with this id.
    Server(String, ServerRequest),
    /// The shards have ended, and with them all calls that no other node carries on.
    Stop,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Write(Write),
    Request(Box<CreditRequest>),
    /// The error is the status that refuses the call.
    Reply(Ticket, Result<(), u16>),
    NoCredit(CallId),
    /// The call or the text with this id may be charged wrongly, for this reason.
    Unsettled(String, &'static str),
    /// The reply to an [`Input::Debit`].
    Paid(u64, Result<Option<Box<TextDebit>>, u16>),
}

/// This node's copy of the cluster's state. No method waits.
pub trait Cluster {
    /// Whether this node can be sure that no other one has taken over from it.
    fn has_lease(&self) -> bool;

    /// The members that have not been declared down.
    fn live_nodes(&self) -> Vec<u64>;

    /// Whether any node has this call, or will take it over.
    fn has_call(&self, call: CallId) -> bool;

    /// The start of an outage of the cluster that has only just ended, but not before `known_ms`. Both are
    /// times of day.
    fn unserved_since(&self, known_ms: u64) -> Option<u64>;
}
