//! Sends the reports about calls as Accounting-Requests of Diameter Rf.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use sbc_contract::consult::Payer;
use sbc_contract::user_id::UserId;
use sbc_diameter::{
    AccountingRecord, Application, CallInformation, Client, PeerConfig, RecordType, SUCCESS,
};
use sbc_edge::shard::shards::Shards;

use super::packet::{Report, Status};
use super::radius::Unconfirmed;

/// The settings of Rf; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RfConfig {
    pub peers: PeerConfig,
    /// Time between two interim records of a call; `None` sends none.
    pub interim: Option<Duration>,
    /// Calls that nobody answered have an event record.
    pub unanswered: bool,
}

pub(super) struct Rf {
    pub(super) client: Client,
    node: String,
    /// The reason why the last unconfirmed record has failed.
    pub(super) failure: Mutex<String>,
    /// Set before the first record. The shards know who has a number.
    pub(super) shards: OnceLock<Arc<Shards>>,
}

impl Rf {
    pub(super) fn new(config: &RfConfig, node: &str) -> anyhow::Result<Rf> {
        let client = Client::new(&config.peers, node, Application::Accounting)?;
        Ok(Rf { client, node: node.to_owned(), failure: Mutex::default(), shards: OnceLock::new() })
    }

    /// The calling party, and whether the call is a terminating one. `None` if no shard answers.
    async fn describe(&self, report: &Report) -> Option<(Payer, bool)> {
        let ([a, b], from) = (report.trunks.clone(), report.caller.clone());
        let user = (!report.user.is_empty()).then(|| UserId::new(report.user.as_str()));
        self.shards
            .get()?
            .ask_any(move |core, _, _| {
                (core.calling_party(&a, user.as_ref(), &from), core.is_terminating([&a, &b]))
            })
            .await
    }

    pub(super) async fn send(
        &self,
        report: Report,
        interim: Option<Duration>,
    ) -> Result<(), Unconfirmed> {
        let result = match self.describe(&report).await {
            Some(about) => self.client.account(&record(report, &self.node, about, interim)).await,
            None => Err("the signalling threads do not answer".to_owned()),
        };
        let (unconfirmed, why) = match result {
            Ok(SUCCESS) => return Ok(()),
            // RFC 6733 §7.1.5: the same request would fail again.
            Ok(code @ 5000..) => (Unconfirmed::Ignored, format!("answered {code}")),
            Ok(code) => (Unconfirmed::Silent, format!("answered {code}")),
            Err(why) => (Unconfirmed::Silent, why),
        };
        *self.failure.lock() = why;
        Err(unconfirmed)
    }
}

/// The number of a record follows from the call's age, so every node gives it the same one.
fn record(
    report: Report,
    node: &str,
    (party, is_terminating): (Payer, bool),
    interim: Option<Duration>,
) -> AccountingRecord {
    let [_, answered_ms, _] = report.times_ms;
    let interims = interim.map_or(0, |every| report.seconds / every.as_secs().max(1) + 1);
    let interims = u32::try_from(interims).unwrap_or(u32::MAX - 1);
    let (kind, number) = match report.status {
        Status::Start => (RecordType::Start, 0),
        Status::Interim => (RecordType::Interim, interims),
        Status::Stop if answered_ms.is_none() => (RecordType::Event, 0),
        // After a crash the end may lie a moment before the last interim record.
        Status::Stop if interim.is_some() => (RecordType::Stop, interims.saturating_add(2)),
        Status::Stop => (RecordType::Stop, 1),
    };
    let call = CallInformation {
        call: report.session,
        call_id: report.call_id,
        user: party.user.map(|user| user.to_string()).unwrap_or_default(),
        caller: party.number.unwrap_or_default(),
        called: report.called,
        trunks: report.trunks,
        vector: report.vector,
        is_terminating,
        times_ms: report.times_ms,
        cause: report.ending,
    };
    let first_node = report.first_node.unwrap_or_else(|| node.to_owned());
    let first_node = (!report.is_of_earlier_release).then_some(first_node);
    let (at_s, duration_s) = (report.at_s, report.seconds);
    AccountingRecord { kind, first_node, number, at_s, duration_s, call }
}
