//! A Diameter client for charging (RFC 6733): Rf for CDRs, and Ro for prepaid calls (RFC 4006, 3GPP TS 32.299).
//!
//! `message.rs` is the encoding, `charging.rs` the content of the requests, `peer.rs` a connection, and
//! `client.rs` the requests on these.
//! The crate `diameter` is not used: it always links OpenSSL, and subtracts from the length of an AVP
//! without checking it.

#[cfg(feature = "full")]
mod charging;
#[cfg_attr(not(feature = "full"), path = "missing.rs")]
mod client;
#[cfg(feature = "full")]
pub mod fuzz;
#[cfg(feature = "full")]
mod message;
#[cfg(feature = "full")]
mod peer;
#[cfg(all(test, feature = "full"))]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

pub use client::Client;

/// The Result-Code of success.
pub const SUCCESS: u32 = 2001;
/// The Result-Code for a request about a session that the receiver does not have.
pub const UNKNOWN_SESSION_ID: u32 = 5002;

/// The peers of a client, and its names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerConfig {
    /// Hosts and ports. A request goes to the first one that is connected.
    pub peers: Vec<(String, u16)>,
    /// `{node}` stands for the name of the node.
    pub origin_host: String,
    pub origin_realm: String,
    pub destination_realm: String,
    pub service_context: String,
    /// An answer is slow after this time.
    pub timeout: Duration,
    pub tls: Option<TlsConfig>,
}

impl PeerConfig {
    /// The Origin-Host of the node with this name.
    pub fn host_of(&self, node: &str) -> String {
        self.origin_host.replace("{node}", node)
    }

    /// The wait for a slow answer, after which its request counts as lost.
    pub fn patience(&self) -> Duration {
        self.timeout.saturating_mul(10)
    }
}

/// TLS from the first byte of a connection (RFC 6733 §13). The files are read for each connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// `None` for the authorities of the system.
    pub ca: Option<PathBuf>,
    /// The node's certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// A peer, as the choice of a request's path needs it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// `HOST:PORT`, as configured.
    pub name: String,
    /// Its Origin-Host; empty until it has been connected.
    pub host: String,
    /// It has called itself a relay agent (RFC 6733 §2.4).
    pub is_relay: bool,
    pub state: PeerState,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PeerState {
    /// The first attempt to connect has not ended.
    #[default]
    New,
    Open,
    /// It has no connection, is about to close it, or does not answer the watchdog.
    Down,
}

/// The end of a request that no server has answered, with the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// It has not left, or a peer has sent it back (RFC 6733 §7.1.3).
    NotTaken(String),
    /// A server may have acted on it.
    Lost(String),
}

impl Failure {
    pub fn reason(&self) -> &str {
        let (Failure::NotTaken(reason) | Failure::Lost(reason)) = self;
        reason
    }
}

/// The Diameter application of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Application {
    Accounting = 3,
    CreditControl = 4,
}

/// The description of a call in IMS-Information. Empty values are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallInformation {
    /// The SBC's id of the call.
    pub call: String,
    pub call_id: String,
    /// The address of record of the verified user that pays.
    pub user: String,
    /// The verified number of the party that pays. In an accounting record without a user it only describes
    /// the call.
    pub caller: String,
    pub called: String,
    /// Those of the caller and of the callee.
    pub trunks: [String; 2],
    pub vector: Vector,
    /// The call enters the operator's network, or reaches one of its users.
    pub is_terminating: bool,
    /// The times of the INVITE, the answer and the end, in Unix milliseconds.
    pub times_ms: [Option<u64>; 3],
    /// Set once the call has ended.
    pub cause: Option<Cause>,
}

/// The values of a call's P-Charging-Vector. Without an ICID, the id of the call serves as one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vector {
    pub icid: String,
    pub orig_ioi: String,
    pub term_ioi: String,
    pub transit_ioi: String,
}

/// The way in which a call has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// By this final response to its INVITE, or in good order after a 2xx.
    Status(u16),
    /// It has not come about, and no response says why.
    NotSetUp,
    /// A side or its media has vanished.
    Broken,
    InternalError,
}

/// Accounting-Record-Type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordType {
    Event = 1,
    Start = 2,
    Interim = 3,
    Stop = 4,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountingRecord {
    pub kind: RecordType,
    /// The node that has answered the call. All records of a call name it in their Session-Id. `None` if it
    /// has had an earlier release, whose records name the realm there.
    pub first_node: Option<String>,
    /// With the Session-Id, it lets the server recognise a repetition.
    pub number: u32,
    pub at_s: u64,
    pub duration_s: u64,
    pub call: CallInformation,
}

/// The three requests of a call's session, and the two events of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreditStep {
    Initial,
    Update,
    Termination,
    Debit,
    Refund,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreditRequest {
    pub session: String,
    pub step: CreditStep,
    pub number: u32,
    /// The name of the peer that gets it.
    pub peer: String,
    /// Destination-Host.
    pub server: Option<String>,
    pub rating_group: Option<u32>,
    /// The seconds of a call, or the parts of a text.
    pub requested: u32,
    /// The time since the last request.
    pub used_s: u64,
    /// The server has ended the session.
    pub is_aborted: bool,
    /// For a refund, that of the debit's answer.
    pub refund_information: Vec<u8>,
    pub call: CallInformation,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CreditAnswer {
    /// That of the service if it has one and the request has succeeded, otherwise that of the request.
    pub result: u32,
    /// The request has succeeded, so the server has a session whatever it says of the service.
    pub is_of_service: bool,
    pub server: String,
    pub granted_s: u32,
    /// The parts of a text that were debited, if the server says so.
    pub granted_parts: Option<u64>,
    pub validity_s: Option<u32>,
    /// No more credit will follow.
    pub is_final: bool,
    /// CC-Session-Failover: whether another server can continue the session.
    pub may_fail_over: Option<bool>,
    /// Credit-Control-Failure-Handling: whether the call goes on while no server answers.
    pub continues: Option<bool>,
    pub refund_information: Vec<u8>,
}

/// A request of the server about a credit session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerRequest {
    Abort,
    Reauthorise,
}

/// Takes a request about the session with this id, and says whether it is known.
pub type OnRequest<'a> = &'a (dyn Fn(&str, ServerRequest) -> bool + Sync);
