//! Watches that the node runs the configuration that it was given, and the same as the other nodes.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use sbc_core::routing::Table;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::member_client::MemberClient;
use tonic::Code;

use super::context::Context;
use super::member_requests::ask;
use super::reload::ReloadResult;
use super::replication::Replication;
use crate::health::alarm::{Alarm, AlarmKind};
use crate::health::drift::{Digests, Drift, Report};
use crate::store::members::{self, Member};

const COMPARE_EVERY: Duration = Duration::from_secs(1);
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The causes of the alarms about the configuration.
#[derive(Default)]
pub(super) struct Agreement {
    /// The first problem of the last reload, if that was refused.
    refusal: Mutex<Option<String>>,
    drift: Mutex<Drift>,
    /// The own digests. Each configuration has its own routing table, which identifies it here.
    digests: Mutex<Option<(Weak<Table>, Digests)>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Agreement {
    pub(super) fn note_reload(&self, result: &ReloadResult) {
        let problem = match result.problems.first() {
            _ if result.applied => None,
            Some(first) if first.line > 0 => Some(first.to_string()),
            Some(first) => Some(first.message.clone()),
            None => Some("the file has mistakes".to_owned()),
        };
        *lock(&self.refusal) = problem;
    }

    pub(super) fn alarms(&self) -> Vec<Alarm> {
        let mut alarms = lock(&self.drift).alarms();
        if let Some(problem) = &*lock(&self.refusal) {
            let text = format!("reload-refused: the old configuration stays in force: {problem}");
            alarms.push(Alarm::new(AlarmKind::Configuration, text));
        }
        alarms
    }
}

impl Context {
    /// The digests of the configuration in force; `None` while it is being changed, and until the
    /// next comparison.
    pub(crate) fn shared_digests(&self) -> Option<Digests> {
        drop(self.reloading.try_lock().ok()?);
        let running = self.running.load();
        let known = lock(&self.agreement.digests);
        let (routing, digests) = known.as_ref()?;
        (routing.as_ptr() == Arc::as_ptr(&running.core.routing)).then(|| digests.clone())
    }

    /// Like [`Context::shared_digests`], and makes them for a new configuration.
    async fn renewed_digests(&self, cluster: &Replication) -> Option<Digests> {
        drop(self.reloading.try_lock().ok()?);
        if let Some(digests) = self.shared_digests() {
            return Some(digests);
        }
        let key = cluster.handle.secret("configuration digests")?;
        let running = self.running.load_full();
        let routing = Arc::downgrade(&running.core.routing);
        let digests = tokio::task::spawn_blocking(move || running.config.fingerprint(&key));
        let digests = digests.await.ok()?;
        *lock(&self.agreement.digests) = Some((routing, digests));
        self.shared_digests()
    }

    /// Compares this node's configuration with those of the others, as long as the runtime lives.
    pub(crate) async fn compare_configurations(self: Arc<Self>) {
        let Some(cluster) = &self.cluster else { return };
        loop {
            tokio::time::sleep(COMPARE_EVERY).await;
            let needless = self.switches.needless();
            let Some(own) = self.renewed_digests(cluster).await else { continue };
            let others = members::others(&cluster.handle);
            let reports = join_all(others.iter().map(report_of)).await;
            let agrees = |report: &Report| matches!(report, Report::Runs(other) if *other == own);
            let all_agree = reports.iter().all(agrees);
            let names = others.into_iter().map(|member| member.name);
            lock(&self.agreement.drift).compare(Instant::now(), &own, names.zip(reports).collect());
            // A switch that this node does not need may still hold a trunk on a node that differs.
            if all_agree && cluster.handle.lease_valid() {
                self.forget_switches(cluster, &needless);
            }
        }
    }
}

async fn report_of(member: &Member) -> Report {
    let send = |channel| async { MemberClient::new(channel).digests(pb::DigestsRequest {}).await };
    match ask(member, ANSWER_WITHIN, send).await {
        Ok(reply) if reply.changing => Report::Undecided,
        Ok(reply) => Report::Runs(reply.sections.into_iter().collect()),
        Err(status) if status.code() == Code::DeadlineExceeded => Report::Undecided,
        Err(_) => Report::Absent,
    }
}
