//! The stored state of one certificate. A leader needs nothing else to continue another's work.
//!
//! Records are JSON. Nodes of different releases read each other's, so fields are only added.

use std::fmt;

use data_encoding::BASE64URL_NOPAD;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::config::ChallengeKind;

// With these bounds a record fits into an item of 64 KiB.
pub(crate) const CHAIN_BYTES_MAX: usize = 40 * 1024;
pub(crate) const TOKEN_BYTES_MAX: usize = 128;
pub(crate) const URL_BYTES_MAX: usize = 1_024;
pub(crate) const REASON_BYTES_MAX: usize = 600;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The name in the configuration of the node that began the last order.
    pub(crate) name: String,
    pub(crate) issued: Option<Issued>,
    /// The order under way.
    pub(crate) order: Option<Order>,
    /// An order that the next attempt continues.
    pub(crate) suspended: Option<Suspended>,
    /// The challenges that nodes answer, or that may be in the DNS. They outlast their order until
    /// they are withdrawn.
    pub(crate) challenges: Option<Challenges>,
    /// The failed tries of the present step.
    pub(crate) retries: u32,
    /// The last attempt, if it has failed.
    pub(crate) failure: Option<Failure>,
    /// The last request of an operator that an order has served.
    pub(crate) request: Option<u64>,
    /// The end of the pause that the authority has last asked for. Its limits are for the account and
    /// the address, so all certificates keep it.
    pub(crate) limited_until_ms: u64,
}

/// A private key, PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PrivateKey(pub(crate) String);

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(sbc_base::redact::SECRET)
    }
}

/// The certificate in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Issued {
    /// PEM.
    pub(crate) chain: String,
    pub(crate) key: PrivateKey,
    /// The time of its arrival. Authorities backdate the start of the validity, by up to an hour.
    pub(crate) received_ms: u64,
    pub(crate) not_after_ms: u64,
    pub(crate) renew_at_ms: u64,
    /// The window from which `renew_at_ms` was drawn.
    pub(crate) window: Option<Window>,
    /// The time of the next query about the window.
    pub(crate) ask_at_ms: u64,
    /// The queries in a row that have met a passing fault.
    #[serde(rename = "failed_questions", default)]
    pub(crate) failed_queries: u32,
}

/// The time in which the authority wishes the renewal (RFC 9773).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) start_ms: u64,
    pub(crate) end_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) key: PrivateKey,
    /// `None` until the authority has accepted the order.
    pub(crate) placed: Option<Placed>,
    /// The earlier attempts that have failed with this order.
    pub(crate) suspensions: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Placed {
    pub(crate) url: String,
    pub(crate) stage: Stage,
    /// The start of the stage.
    pub(crate) since_ms: u64,
}

/// The next step of a placed order. Each can be repeated without harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Stage {
    ReadChallenges,
    Publish,
    /// Waits until all nodes, or all name servers, have the challenges.
    AwaitSpread,
    ReportReady,
    AwaitValidation,
    Finalize,
    AwaitChain,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Suspended {
    pub(crate) key: PrivateKey,
    pub(crate) url: String,
    pub(crate) suspensions: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Challenges {
    pub(crate) kind: ChallengeKind,
    /// The thumbprint of the account's key.
    pub(crate) thumbprint: String,
    /// Each token with the index of its domain in the certificate's settings.
    pub(crate) tokens: Vec<(usize, String)>,
}

impl Challenges {
    /// The answer to an HTTP challenge (RFC 8555 §8.1).
    pub(crate) fn key_authorization(&self, token: &str) -> String {
        format!("{token}.{}", self.thumbprint)
    }

    /// The value of the TXT record of a DNS challenge (RFC 8555 §8.4).
    pub(crate) fn txt_value(&self, token: &str) -> String {
        BASE64URL_NOPAD.encode(&Sha256::digest(self.key_authorization(token)))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    /// The attempts that have failed in a row.
    pub(crate) count: u32,
    pub(crate) at_ms: u64,
    /// One printable line.
    pub(crate) reason: String,
    pub(crate) retry_at_ms: u64,
}
