//! `Queues`: list, set an agent, report.

use std::collections::BTreeMap;
use std::sync::Arc;

use sbc_contract::call_id::CallId;
use sbc_export::queues::Tally;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::queues_server::Queues;
use sbc_queue_types::{Address, AgentChange, Queue};
use sbc_queues::{AgentState, AgentStatus, CallerStage, CallerStatus, Dispatcher, QueueStatus};
use sbc_runtime::Context;
use tokio::sync::Semaphore;
use tonic::Status;

use crate::history;
use crate::service::service;
use crate::tenant::{Login, Tenant, Usage};

const CALLERS: usize = 100;
const CALLERS_MAX: usize = 20_000;

/// Limits the reports that are made at once. Further ones are refused.
static REPORTS: Semaphore = Semaphore::const_new(8);

service! {
    Queues {
        fn list(pb::ListQueuesRequest) -> pb::ListQueuesReply = view() => confined(own_list);
        fn set_agent(pb::SetAgentRequest) -> pb::AgentInfo =
            operate(done, Limited(&[Standalone])) => confined(own_set_agent);
        fn report(pb::QueueReportRequest) -> pb::QueueReport = view() => confined(own_report);
    }
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// The one of `all` that has this name, with or without its domain. `kind` is their word in errors.
fn find<'a>(
    all: impl Iterator<Item = &'a Address>,
    name: &str,
    kind: &str,
) -> Result<Address, Status> {
    let is_named = |address: &&Address| {
        ***address == *name || address.rsplit_once('@').is_some_and(|(own, _)| own == name)
    };
    let found: Vec<Address> = all.filter(is_named).cloned().collect();
    match &*found {
        [] => Err(Status::not_found(format!("there is no {kind} \"{name}\""))),
        [only] => Ok(only.clone()),
        several => Err(Status::invalid_argument(format!("name one of {}", several.join(", ")))),
    }
}

pub(crate) async fn list(
    context: Arc<Context>,
    request: pb::ListQueuesRequest,
) -> Result<pb::ListQueuesReply, Status> {
    list_among(&context, &request, |_| true)
}

async fn own_list(
    tenant: Tenant,
    mut request: pb::ListQueuesRequest,
) -> Result<pb::ListQueuesReply, Status> {
    if !request.name.is_empty() {
        request.name = tenant.address(&request.name)?;
    }
    list_among(&tenant.context(), &request, |queue| tenant.has(queue))
}

fn list_among(
    context: &Context,
    request: &pb::ListQueuesRequest,
    is_seen: impl Fn(&str) -> bool,
) -> Result<pb::ListQueuesReply, Status> {
    let now_ms = context.queues.now_ms();
    let core = Arc::clone(&context.running.load().core);
    let limit = if request.limit == 0 { CALLERS } else { request.limit as usize };
    context.queues.read(|dispatcher| {
        let plan = dispatcher.plan();
        let mut queues = dispatcher.queues(now_ms);
        queues.retain(|queue| is_seen(&queue.name));
        if !request.name.is_empty() {
            let only = find(plan.queues().map(|(name, _)| name), &request.name, "queue or slot")?;
            queues.retain(|queue| queue.name == only);
        }
        let mut reply = pb::ListQueuesReply::default();
        let mut agents: BTreeMap<&Address, pb::AgentInfo> = BTreeMap::new();
        let mut room = CALLERS_MAX;
        for status in queues {
            let Some(queue) = plan.queue(&status.name) else { continue };
            let of_queue: Vec<AgentStatus> =
                queue.agents.iter().map(|name| dispatcher.agent(now_ms, name)).collect();
            for (name, agent) in queue.agents.iter().zip(&of_queue) {
                let info = agents.entry(name).or_insert_with(|| agent_info(agent));
                info.queues.push(status.name.to_string());
            }
            let open = queue.is_open(core.routing.zone(), unix_ms() / 1_000);
            let settings = core.registrar.as_ref().and_then(|own| own.settings_of(&status.name));
            let forward = settings.as_ref().and_then(|it| it.always.as_deref()).unwrap_or_default();
            let do_not_disturb = settings.as_ref().is_some_and(|it| it.do_not_disturb);
            let info = pb::QueueInfo {
                open,
                forward: forward.to_owned(),
                do_not_disturb,
                ..queue_info(&status, queue, &of_queue, limit.min(room))
            };
            room -= info.callers.len();
            if queue.is_slot { &mut reply.slots } else { &mut reply.queues }.push(info);
        }
        reply.agents = agents.into_values().collect();
        Ok(reply)
    })
}

fn queue_info(
    status: &QueueStatus,
    queue: &Queue,
    agents: &[AgentStatus],
    limit: usize,
) -> pb::QueueInfo {
    let caller = |caller: &CallerStatus| pb::WaitingCaller {
        call: CallId(caller.call.0).to_string(),
        caller: caller.caller.to_string(),
        priority: caller.priority.into(),
        wait_ms: caller.wait_ms,
        agent: caller.agent.as_deref().unwrap_or_default().to_owned(),
        refused_by: caller.refused_by.iter().map(ToString::to_string).collect(),
        stage: caller.stage.as_str().to_owned(),
        attempts: match caller.stage {
            CallerStage::Callback { attempts } => attempts,
            CallerStage::Waiting | CallerStage::Leaving => 0,
        },
    };
    let present = agents.iter().filter(|agent| agent.is_present_in(&status.name));
    let idle = agents.iter().filter(|agent| agent.state_in(&status.name) == AgentState::Idle);
    pb::QueueInfo {
        name: status.name.to_string(),
        open: true,
        waiting: count(status.holding().count()),
        callbacks: count(status.callers.len() - status.holding().count()),
        size: count(queue.size),
        longest_wait_ms: status.holding().map(|caller| caller.wait_ms).max().unwrap_or(0),
        agents: count(agents.len()),
        agents_present: count(present.count()),
        agents_idle: count(idle.count()),
        callers: status.callers.iter().take(limit).map(caller).collect(),
        ..pb::QueueInfo::default()
    }
}

/// An agent without its queues.
fn agent_info(agent: &AgentStatus) -> pb::AgentInfo {
    pb::AgentInfo {
        name: agent.name.to_string(),
        state: agent.state.as_str().to_owned(),
        logged_in: agent.is_logged_in,
        paused: agent.pause.is_some(),
        idle_ms: agent.idle_ms,
        queues: Vec::new(),
        logged_out_of: agent.logged_out_of.iter().map(ToString::to_string).collect(),
    }
}

pub(crate) async fn set_agent(
    context: Arc<Context>,
    pb::SetAgentRequest { name, logged_in, paused, queue }: pb::SetAgentRequest,
) -> Result<pb::AgentInfo, Status> {
    let queues = &context.queues;
    let agent = queues.read(|dispatcher| find(dispatcher.plan().agents(), &name, "agent"))?;
    let queue = if queue.is_empty() {
        None
    } else if logged_in.is_none() {
        return Err(Status::invalid_argument("only a login or a logout is for one queue"));
    } else {
        let plan = queues.read(|dispatcher| Arc::clone(dispatcher.plan()));
        Some(find(plan.queues_of(&agent).iter(), &queue, &format!("queue of {agent} named"))?)
    };
    let changed = queues.change_agent(&agent, AgentChange { logged_in, queue, paused }).await;
    changed.map_err(|why| Status::unavailable(why.to_string()))?;
    Ok(queues.read(|dispatcher| with_queues(dispatcher, queues.now_ms(), &agent)))
}

async fn own_set_agent(
    tenant: Tenant,
    request: pb::SetAgentRequest,
) -> Result<pb::AgentInfo, Status> {
    let name = tenant.address(&request.name)?;
    set_agent(tenant.context(), pb::SetAgentRequest { name, ..request }).await
}

fn with_queues(dispatcher: &Dispatcher, now_ms: u64, agent: &Address) -> pb::AgentInfo {
    let queues = dispatcher.plan().queues_of(agent).iter().map(ToString::to_string).collect();
    pb::AgentInfo { queues, ..agent_info(&dispatcher.agent(now_ms, agent)) }
}

async fn report(
    context: Arc<Context>,
    request: pb::QueueReportRequest,
) -> Result<pb::QueueReport, Status> {
    report_for(Login::new(context, None), request).await
}

async fn own_report(
    tenant: Tenant,
    request: pb::QueueReportRequest,
) -> Result<pb::QueueReport, Status> {
    report_for(tenant.login(), request).await
}

/// Adds up the calls that this login finds in the history.
pub(crate) async fn report_for(
    login: Login,
    mut request: pb::QueueReportRequest,
) -> Result<pb::QueueReport, Status> {
    let tenant = login.tenant()?;
    let slot = tenant.as_ref().map(|tenant| tenant.slot(Usage::SearchExport)).transpose()?;
    let turn = slot.is_none().then(|| REPORTS.try_acquire()).transpose();
    let _turn =
        turn.map_err(|_| Status::resource_exhausted("too many reports are made at once"))?;
    let context = match &tenant {
        Some(tenant) => tenant.context(),
        None => login.clone().operator()?,
    };
    let plan = context.queues.read(|dispatcher| Arc::clone(dispatcher.plan()));
    let mut queues: Vec<(&Address, &Queue)> = plan.queues().filter(|it| !it.1.is_slot).collect();
    queues.retain(|(name, _)| tenant.as_ref().is_none_or(|tenant| tenant.has(name)));
    if !request.name.is_empty() {
        if let Some(tenant) = &tenant {
            request.name = tenant.address(&request.name)?;
        }
        let only = find(queues.iter().map(|(name, _)| *name), &request.name, "queue")?;
        queues.retain(|(name, _)| **name == only);
        request.name = only.to_string();
    }
    let ms = |queue: &Queue| u64::try_from(queue.service_level.as_millis()).unwrap_or(u64::MAX);
    let targets = queues.iter().map(|(name, queue)| (name.to_string(), ms(queue))).collect();
    let mut tally = Tally::new(&request, targets, ms(&Queue::new("".into(), Vec::new())));
    while let Some(search) = tally.request() {
        let is_first = search.page.is_empty();
        match history::gate::search(login.clone(), search).await {
            Ok(page) => tally.add(page, |name| plan.is_slot(name)),
            Err(status) if is_first => return Err(status),
            Err(status) => tally.fail(status.message()),
        }
    }
    Ok(tally.finish(if request.limit == 0 { CALLERS } else { request.limit as usize }))
}
