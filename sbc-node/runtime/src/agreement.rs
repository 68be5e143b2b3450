//! Watches that the node runs the same configuration as the other nodes.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use sbc_base::alarm::Alarm;
use sbc_base::supervisor::supervised;
use sbc_contract::routing::Table;
use sbc_health::drift::{Digests, Drift, Report};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::member_client::MemberClient;
use sbc_store::members::{self, Member};
use tonic::Code;

use crate::assembly::Assembly;
use crate::component::Component;
use crate::in_force::InForce;
use crate::member_requests::ask;
use crate::replication::Replication;
use crate::switches::Switches;

const COMPARE_EVERY: Duration = Duration::from_secs(1);
/// The comparisons that are left out after all have agreed, unless this node changes. A node that comes to
/// differ notices that itself.
const RESTS: u32 = 4;
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The name under which the nodes' own rate decks are compared, beside the sections.
const DECKS: &str = "rate decks";

/// Compares the configurations of the nodes.
pub struct Agreement {
    running: Arc<InForce>,
    cluster: Option<Arc<Replication>>,
    switches: Arc<Switches>,
    drift: Mutex<Drift>,
    /// The own digests. Each configuration has its own routing table, which identifies it here.
    digests: Mutex<Option<(Weak<Table>, Digests)>>,
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    node.add(Agreement {
        running: node.get()?,
        cluster: Replication::for_components(node),
        switches: node.get()?,
        drift: Mutex::default(),
        digests: Mutex::default(),
    });
    Ok(())
}

impl Component for Agreement {
    fn start(self: Arc<Self>) {
        if let Some(cluster) = self.cluster.clone() {
            tokio::spawn(supervised("comparison of configurations", self.compare(cluster)));
        }
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.drift.lock().alarms()
    }
}

impl Agreement {
    /// The digests of the configuration in force; `None` while it is being changed, and until the
    /// next comparison.
    pub fn digests(&self) -> Option<Digests> {
        if self.running.is_changing() {
            return None;
        }
        let running = self.running.load();
        let known = self.digests.lock();
        let (routing, digests) = known.as_ref()?;
        (routing.as_ptr() == Arc::as_ptr(&running.core.routing)).then(|| digests.clone())
    }

    /// Like [`Agreement::digests`], and makes them for a new configuration.
    async fn renewed_digests(&self, cluster: &Replication) -> Option<Digests> {
        if self.running.is_changing() {
            return None;
        }
        if let Some(digests) = self.digests() {
            return Some(digests);
        }
        let key = cluster.handle.secret("configuration digests")?;
        let running = self.running.load_full();
        let routing = Arc::downgrade(&running.core.routing);
        let digests = tokio::task::spawn_blocking(move || running.config.fingerprint(&key));
        let digests = digests.await.ok()?;
        *self.digests.lock() = Some((routing, digests));
        self.digests()
    }

    /// Compares this node's configuration with those of the others, as long as the runtime lives.
    async fn compare(self: Arc<Self>, cluster: Arc<Replication>) {
        let mut agreed = None;
        let mut rests_left = 0;
        loop {
            cluster.beat.next(COMPARE_EVERY).await;
            let needless = self.switches.needless(&self.running.load().config.portal);
            let Some(mut own) = self.renewed_digests(&cluster).await else { continue };
            let decks = self.running.load().config.decks.own_digest();
            own.insert(DECKS.to_owned(), decks.clone());
            if rests_left > 0 && agreed.as_ref() == Some(&own) && needless.is_empty() {
                rests_left -= 1;
                continue;
            }
            let others = members::others(&cluster.handle);
            let reports = join_all(others.iter().map(|other| report_of(other, &decks))).await;
            let agrees = |report: &Report| matches!(report, Report::Runs(other) if *other == own);
            let all_agree = reports.iter().all(agrees);
            let names = others.into_iter().map(|member| member.name);
            self.drift.lock().compare(Instant::now(), &own, names.zip(reports).collect());
            // A switch that this node does not need may still hold a trunk on a node that differs.
            if all_agree && cluster.handle.lease_valid() {
                self.switches.forget(&cluster, &needless);
            }
            agreed = all_agree.then_some(own);
            rests_left = RESTS;
        }
    }
}

/// A node of an earlier release does not report its decks, and counts as having `own_decks`.
async fn report_of(member: &Member, own_decks: &str) -> Report {
    let send = |channel| async { MemberClient::new(channel).digests(pb::DigestsRequest {}).await };
    match ask(member, ANSWER_WITHIN, send).await {
        Ok(reply) if reply.changing => Report::Undecided,
        Ok(reply) => {
            let decks = (DECKS.to_owned(), reply.decks.unwrap_or_else(|| own_decks.to_owned()));
            Report::Runs(reply.sections.into_iter().chain([decks]).collect())
        }
        Err(status) if status.code() == Code::DeadlineExceeded => Report::Undecided,
        Err(_) => Report::Absent,
    }
}
