//! `History`: asks the history of every node, and merges the replies.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{join, join_all};
use sbc_files::time::Utc;
use sbc_history::{Error, Reader, TenantView, merge};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::history_client::HistoryClient;
use sbc_proto::admin::v1::history_server::History;
use sbc_record::CallRecord;
use sbc_record::peers::WAITING_ROOM_TRUNK;
use sbc_record::story::{self, Finding, RegistrationEnd};
use sbc_runtime::missing::MissingSection;
use sbc_runtime::{Context, history};
use sbc_store::members::{self, Member};
use serde::Deserialize;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::service::service;
use crate::tenant::{Tenant, Usage, Work, without_causes};
use crate::{calls, peers};

/// A call's start time is read once for its shard's whole batch. On a busy node it can therefore be
/// earlier than the time of an event that came before the call.
const BATCH_SLACK_MS: u64 = 1_000;

/// The time that a node has to answer.
const ANSWER_TIME: Duration = Duration::from_secs(2);
/// The time that a node may spend reading. After it, the node answers with a partial result.
const READ_TIME: Duration = Duration::from_millis(1_500);
/// The largest reply of another node.
const REPLY_BYTES_MAX: usize = 64 << 20;
/// Each linked call that a tenant sees costs a further query.
const LINKED_MAX: usize = 8;

/// Limits the queries that read this node's files concurrently. Further ones are refused.
static READERS: Semaphore = Semaphore::const_new(32);

service! {
    History {
        fn search(pb::SearchCallsRequest) -> pb::SearchCallsReply = view() => confined(own_search);
        fn call(pb::PastCallRequest) -> pb::PastCallReply = view() => confined(own_call);
        fn curves(pb::CurvesRequest) -> pb::CurvesReply = view() => Denied;
        fn trunks(pb::TrunkSumsRequest) -> pb::TrunkSumsReply = view() => Denied;
        fn alarms(pb::AlarmsRequest) -> pb::AlarmsReply = view() => Denied;
        fn registrations(pb::PastEventsRequest) -> pb::RegistrationChangesReply =
            view() => confined(own_registrations);
        fn audit(pb::PastEventsRequest) -> pb::AuditReply = view() => Denied;
        fn sample(pb::SampleCallsRequest) -> pb::SampleCallsReply = node(done, Full) => Denied;
        fn copy(pb::HistoryCopy) -> pb::HistoryCopyReply = node(done, Full) => Denied;
    }
}

/// The functions that answer one kind of query.
struct HistoryQuery<Q, R> {
    request: Q,
    /// Whether only this node's history is asked for.
    is_local: bool,
    /// The tenant for which each node confines its answer. Only searches and registrations can have one.
    tenant: Option<Tenant>,
    /// False if `complete` alone makes an answer, on a node without history.
    needs_history: bool,
    /// The members that are asked.
    others: fn(&sbc_cluster::Handle) -> Vec<Member>,
    read: fn(&Reader, &Q, Instant) -> Result<R, Error>,
    /// Adds what this node has in memory only. It may block.
    complete: fn(&Context, &Q, &mut R),
    /// Asks another node for its own history.
    ask: fn(HistoryClient<Channel>, Request<Q>) -> Work<R>,
    merge: fn(&Q, Vec<R>) -> R,
    coverage: fn(&mut R) -> &mut pb::Coverage,
}

/// The [`HistoryQuery`] of a method that has the same name in the reader, the client and `merge`.
macro_rules! query {
    ($method:ident, $request:ident) => {
        HistoryQuery {
            is_local: $request.local,
            tenant: None,
            needs_history: true,
            others: members::others,
            request: $request,
            read: |reader, request, deadline| reader.$method(request, deadline),
            complete: |_, _, _| {},
            ask: |mut client, mut request| {
                request.get_mut().local = true;
                Box::pin(async move { Ok(client.$method(request).await?.into_inner()) })
            },
            merge: merge::$method,
            coverage: |reply| reply.coverage.get_or_insert_default(),
        }
    };
}

impl<Q: Clone + Send + Sync + 'static, R: Default + Send + 'static> HistoryQuery<Q, R> {
    /// Fails only if the query is invalid, or no node answers it.
    async fn answer(self, context: &Arc<Context>) -> Result<R, Status> {
        if self.is_local {
            return self.answer_here(context).await;
        }
        let others = context.cluster.as_ref().map(|cluster| (self.others)(&cluster.handle));
        let others = others.unwrap_or_default();
        let asked = join_all(others.iter().map(|member| self.ask_member(member)));
        let (own, answers) = join(self.answer_here(context), asked).await;
        let mut replies = Vec::new();
        let mut missing = Vec::new();
        for (member, answer) in others.into_iter().zip(answers) {
            match answer {
                Ok(reply) => replies.push(reply),
                Err(reason) => missing.push(pb::UnsearchedNode { node: member.name, reason }),
            }
        }
        match own {
            Ok(reply) => replies.push(reply),
            Err(status) if replies.is_empty() && context.history.is_none() => {
                return Err(
                    MissingSection::History.refusal(format!("this node {}", status.message()))
                );
            }
            Err(status) if replies.is_empty() => return Err(status),
            Err(status) => {
                let reason = status.message().to_owned();
                missing.push(pb::UnsearchedNode { node: context.node().to_string(), reason });
            }
        }
        let mut merged = (self.merge)(&self.request, replies);
        (self.coverage)(&mut merged).missing.extend(missing);
        Ok(merged)
    }

    async fn answer_here(&self, context: &Arc<Context>) -> Result<R, Status> {
        if context.history.is_none() && !self.needs_history {
            let mut reply = R::default();
            (self.complete)(context, &self.request, &mut reply);
            return Ok(reply);
        }
        let history = kept(context)?;
        let permit = READERS.try_acquire();
        let permit = permit.map_err(|_| Status::unavailable("has too many searches at once"))?;
        let reader = history.reader().for_tenant(self.tenant.clone().map(view_of));
        let (request, node) = (self.request.clone(), Arc::clone(context));
        let HistoryQuery { read, complete, coverage, .. } = *self;
        let reading = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let mut reply = match read(&reader, &request, Instant::now() + READ_TIME) {
                Ok(reply) => reply,
                Err(Error::Request(why)) => return Err(Status::invalid_argument(why)),
                // The entries in memory are still worth showing, above all the alarm about these
                // files.
                Err(error) => {
                    let mut reply = R::default();
                    let problem = format!("The history of {} cannot be read: {error}", node.node());
                    coverage(&mut reply).problems.push(problem);
                    reply
                }
            };
            complete(&node, &request, &mut reply);
            Ok(reply)
        });
        let mut reply = match timeout(ANSWER_TIME, reading).await {
            Ok(Ok(reply)) => reply?,
            Ok(Err(error)) => return Err(Status::internal(error.to_string())),
            Err(_) => return Err(Status::unavailable("did not read its history in time")),
        };
        (self.coverage)(&mut reply).behind_ms = history.behind_ms();
        Ok(reply)
    }

    /// The reply of a member, or the reason why there is none.
    async fn ask_member(&self, member: &Member) -> Result<R, String> {
        let client =
            HistoryClient::new(member.channel.clone()?).max_decoding_message_size(REPLY_BYTES_MAX);
        let request = match &self.tenant {
            Some(tenant) => tenant.forwarded(self.request.clone()).map_err(|e| e.to_string())?,
            None => Request::new(self.request.clone()),
        };
        match timeout(ANSWER_TIME, (self.ask)(client, request)).await {
            Ok(answer) => answer.map_err(|status| members::why_unanswered(&status)),
            Err(_) => Err("did not answer in time".to_owned()),
        }
    }
}

pub(crate) fn kept(context: &Context) -> Result<&history::History, Status> {
    let history = context.history.as_ref();
    history.ok_or_else(|| {
        // The overview of the console recognises the first three words.
        MissingSection::History.refusal("keeps no history: its configuration has no [history]")
    })
}

pub(crate) async fn search(
    context: Arc<Context>,
    request: pb::SearchCallsRequest,
) -> Result<pb::SearchCallsReply, Status> {
    let query = HistoryQuery { complete: add_ban, ..query!(search, request) };
    let mut reply = query.answer(&context).await?;
    let names = peers::names(&context);
    reply.calls.iter_mut().for_each(|call| peers::name_past_call(&names, call));
    Ok(reply)
}

/// A banned address has no calls to find, so a search for it reports the ban.
fn add_ban(context: &Context, request: &pb::SearchCallsRequest, reply: &mut pb::SearchCallsReply) {
    let now = Instant::now();
    let ban =
        request.address.parse().ok().and_then(|address| context.border.guard.find(now, address));
    reply.finding = ban.map(|ban| {
        let left = ban.until.map(|until| until.saturating_duration_since(now));
        let Finding { kind, what, advice } = story::banned(
            &request.address,
            &ban.net.to_string(),
            ban.reason.as_str(),
            &ban.by,
            left,
        );
        pb::Finding { kind, what, advice }
    });
}

pub(crate) async fn call(
    context: Arc<Context>,
    request: pb::PastCallRequest,
) -> Result<pb::PastCallReply, Status> {
    // Nodes merge their ladders by equal events, so only the one that asks names their peers.
    let is_local = request.local;
    let mut reply = stored_call(&context, request).await?;
    if is_local {
        return Ok(reply);
    }
    let names = peers::names(&context);
    reply.ladder.iter_mut().for_each(|event| peers::name_event(&names, event));
    for call in reply.summary.iter_mut().chain(&mut reply.linked) {
        peers::name_past_call(&names, call);
    }
    let node = Arc::clone(&context);
    let past_alarms = move |request: pb::AlarmsRequest| async move {
        alarms(node, request).await.unwrap_or_default().alarms
    };
    let call = peers::shown_call(&context, &reply.record, past_alarms).await;
    if let Some((call, summary)) = call.zip(reply.summary.as_mut())
        && !call.internal_peers().is_empty()
    {
        reply.internal_peers = peers::of_call(&call);
        let finding = story::finding(&call).map(|it| (it.kind, it.what, it.advice));
        (summary.cause, summary.finding, summary.advice) = finding.unwrap_or_default();
    }
    explain_offline(context, &mut reply).await;
    Ok(reply)
}

/// A call with the addresses that its messages had, also those inside the process.
pub(crate) async fn stored_call(
    context: &Arc<Context>,
    request: pb::PastCallRequest,
) -> Result<pb::PastCallReply, Status> {
    let query = |request: pb::PastCallRequest| HistoryQuery {
        complete: add_unstored_ladder,
        ..query!(call, request)
    };
    let mut reply = query(request.clone()).answer(context).await?;
    if request.local {
        return Ok(reply);
    }
    // A node that has only a part of the ladder does not know the Call-IDs of the legs.
    if let Some(summary) = reply.summary.as_ref().filter(|summary| summary.id != request.id) {
        let request = pb::PastCallRequest { id: summary.id.clone(), ..request };
        reply = query(request).answer(context).await?;
    }
    // A node of an earlier release may have stored the ladder, with more secrets in it.
    for event in &mut reply.ladder {
        event.message = sbc_contract::redact::message(&event.message);
    }
    Ok(reply)
}

fn add_unstored_ladder(
    context: &Context,
    request: &pb::PastCallRequest,
    reply: &mut pb::PastCallReply,
) {
    let id = reply.summary.as_ref().map_or(&request.id, |summary| &summary.id);
    if let (Some(history), Ok(call)) = (&context.history, id.parse()) {
        let mut unstored = history.unstored_ladder(call);
        // The ladder may have been stored just now.
        unstored.retain(|event| !reply.ladder.contains(event));
        reply.ladder.extend(unstored);
        reply.ladder.sort_by_key(|event| event.at_ms);
    }
}

/// For a call to an offline phone: adds to its finding when and why the registration ended.
async fn explain_offline(context: Arc<Context>, reply: &mut pb::PastCallReply) {
    let Some(summary) = reply.summary.as_mut().filter(|call| call.cause == "offline") else {
        return;
    };
    let record = CallRecord::parse(&reply.record).unwrap_or_default();
    let Some(user) = record.called_user.as_deref() else { return };
    let request = pb::PastEventsRequest {
        filter: user.to_owned(),
        to_ms: summary.started_ms + BATCH_SLACK_MS,
        ..pb::PastEventsRequest::default()
    };
    let Ok(past) = registrations(context, request).await else { return };
    // The call found no phone, so a phone that registered near its start did so after the call.
    let is_later = |change: &pb::RegistrationChange| {
        RegistrationEnd::named(&change.change).is_none()
            && change.at_ms + BATCH_SLACK_MS > summary.started_ms
    };
    if let Some(last) = past.changes.iter().find(|change| change.aor == user && !is_later(change))
        && let Some(end) = RegistrationEnd::named(&last.change)
    {
        let before_ms = summary.started_ms.saturating_sub(last.at_ms);
        let finding = story::offline(user, end, &last.reason, &last.source, before_ms);
        summary.finding = finding.what;
        summary.advice = finding.advice;
    }
}

async fn curves(
    context: Arc<Context>,
    request: pb::CurvesRequest,
) -> Result<pb::CurvesReply, Status> {
    let mut reply = query!(curves, request).answer(&context).await?;
    // Earlier releases have counted the waiting room as a trunk.
    reply.points.retain(|point| point.trunk != WAITING_ROOM_TRUNK);
    Ok(reply)
}

async fn trunks(
    context: Arc<Context>,
    request: pb::TrunkSumsRequest,
) -> Result<pb::TrunkSumsReply, Status> {
    let mut reply = query!(trunks, request).answer(&context).await?;
    reply.trunks.retain(|sums| sums.trunk != WAITING_ROOM_TRUNK);
    let names = peers::names(&context);
    for sums in &mut reply.trunks {
        let Some(gateway) = names.gateway(&sums.trunk) else { continue };
        sums.errors.iter_mut().for_each(|error| gateway.address().clone_into(&mut error.peer));
    }
    Ok(reply)
}

async fn alarms(
    context: Arc<Context>,
    request: pb::AlarmsRequest,
) -> Result<pb::AlarmsReply, Status> {
    let query = HistoryQuery { others: members::others_and_witnesses, ..query!(alarms, request) };
    HistoryQuery { complete: add_own_alarms, needs_history: false, ..query }.answer(&context).await
}

/// The alarms in memory have their current text, and are shown even if no history is written.
fn add_own_alarms(context: &Context, request: &pb::AlarmsRequest, reply: &mut pb::AlarmsReply) {
    let mut own = context.monitor.entries();
    own.retain(|alarm| request.to_ms == 0 || alarm.began_ms < request.to_ms);
    let same = |a: &pb::AlarmEntry, b: &pb::AlarmEntry| {
        (&a.node, &a.id, a.began_ms) == (&b.node, &b.id, b.began_ms)
    };
    reply.alarms.retain(|stored| !own.iter().any(|alarm| same(alarm, stored)));
    own.retain(|alarm| alarm.ended_ms == 0 || alarm.ended_ms >= request.from_ms);
    reply.alarms.splice(..0, own);
}

async fn registrations(
    context: Arc<Context>,
    request: pb::PastEventsRequest,
) -> Result<pb::RegistrationChangesReply, Status> {
    query!(registrations, request).answer(&context).await
}

async fn audit(
    context: Arc<Context>,
    request: pb::PastEventsRequest,
) -> Result<pb::AuditReply, Status> {
    query!(audit, request).answer(&context).await
}

pub(crate) async fn sample(
    context: Arc<Context>,
    request: pb::SampleCallsRequest,
) -> Result<pb::SampleCallsReply, Status> {
    query!(sample, request).answer(&context).await
}

async fn copy(
    context: Arc<Context>,
    copy: pb::HistoryCopy,
) -> Result<pb::HistoryCopyReply, Status> {
    kept(&context)?.add_copy(copy).await.map_err(Status::failed_precondition)?;
    Ok(pb::HistoryCopyReply {})
}

fn view_of(tenant: Tenant) -> TenantView {
    TenantView {
        domain: tenant.domain().to_owned(),
        show: Arc::new(move |line| tenant.record(line)),
    }
}

async fn own_search(
    tenant: Tenant,
    request: pb::SearchCallsRequest,
) -> Result<pb::SearchCallsReply, Status> {
    if !request.trunk.is_empty() {
        return Err(Status::permission_denied("a search by trunk is for the operator"));
    }
    let _slot = tenant.slot(Usage::History)?;
    let context = tenant.context();
    let query = HistoryQuery { tenant: Some(tenant), ..query!(search, request) };
    let mut reply = query.answer(&context).await?;
    reply.calls.iter_mut().for_each(without_finding);
    reply.coverage = without_causes(reply.coverage);
    Ok(reply)
}

/// A finding advises the operator, and needs the whole CDR.
fn without_finding(call: &mut pb::PastCall) {
    call.cause.clear();
    call.finding.clear();
    call.advice.clear();
}

/// The nodes may each have a part of a ladder without its CDR, so only their merged answer can be confined.
async fn own_call(
    tenant: Tenant,
    request: pb::PastCallRequest,
) -> Result<pb::PastCallReply, Status> {
    let _slot = tenant.slot(Usage::History)?;
    let whole = call(tenant.context(), request.clone()).await?;
    let mut reply =
        pb::PastCallReply { coverage: without_causes(whole.coverage), ..Default::default() };
    let Some(record) = CallRecord::parse(&whole.record) else {
        reply.ladder =
            own_live_ladder(&tenant, &request.id, whole.ladder).await.unwrap_or_default();
        return Ok(reply);
    };
    let Some(share) = tenant.share_of_record(&record) else { return Ok(reply) };
    reply.record = tenant.record(&whole.record).unwrap_or_default();
    reply.summary = sbc_history::summary(&reply.record);
    reply.ladder = tenant.ladder(&share, &Vec::from_iter(record.ends()), whole.ladder);
    for linked in whole.linked.into_iter().take(LINKED_MAX) {
        let request = pb::PastCallRequest { id: linked.id, local: request.local };
        let Ok(found) = query!(call, request).answer(&tenant.context()).await else { continue };
        reply
            .linked
            .extend(tenant.record(&found.record).and_then(|own| sbc_history::summary(&own)));
    }
    reply.summary.iter_mut().chain(&mut reply.linked).for_each(without_finding);
    Ok(reply)
}

/// Only the node that has a live call knows whose it is.
async fn own_live_ladder(
    tenant: &Tenant,
    id: &str,
    ladder: Vec<pb::TraceEvent>,
) -> Option<Vec<pb::TraceEvent>> {
    let (call, share) = calls::own_call(tenant, id.parse().ok()?).await?;
    let ends = Vec::from_iter(call.b.as_ref().map(|b| (&*b.leg.trunk, b.leg.peer)));
    Some(tenant.ladder(&share, &ends, ladder))
}

async fn own_registrations(
    tenant: Tenant,
    request: pb::PastEventsRequest,
) -> Result<pb::RegistrationChangesReply, Status> {
    let _slot = tenant.slot(Usage::History)?;
    let context = tenant.context();
    let query = HistoryQuery { tenant: Some(tenant), ..query!(registrations, request) };
    let mut reply = query.answer(&context).await?;
    reply.coverage = without_causes(reply.coverage);
    Ok(reply)
}

/// The parameters of `GET /v1/history`: the filters of a search, with times as in CDRs.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(crate) struct Query {
    from: Option<String>,
    to: Option<String>,
    number: String,
    caller: String,
    called: String,
    trunk: String,
    user: String,
    address: String,
    outcome: String,
    status: u32,
    cause: String,
    score_below: f64,
    limit: u32,
    page: String,
}

/// An end of a period in a query; 0 if it is open.
pub(crate) fn time(text: Option<String>) -> Result<u64, Status> {
    let Some(text) = text else { return Ok(0) };
    Utc::parse(&text).map(|at| at.0).ok_or_else(|| {
        Status::invalid_argument(format!("{text:?} is not a time such as 2026-12-21T10:00:00.000Z"))
    })
}

impl TryFrom<Query> for pb::SearchCallsRequest {
    type Error = Status;

    fn try_from(query: Query) -> Result<Self, Status> {
        Ok(pb::SearchCallsRequest {
            local: false,
            from_ms: time(query.from)?,
            to_ms: time(query.to)?,
            number: query.number,
            caller: query.caller,
            called: query.called,
            trunk: query.trunk,
            user: query.user,
            address: query.address,
            outcome: query.outcome,
            status: query.status,
            cause: query.cause,
            score_below: query.score_below,
            limit: query.limit,
            page: query.page,
            queues: None,
        })
    }
}
