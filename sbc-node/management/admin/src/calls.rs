//! `Calls`: start, list, show, explain, change, hang up, live ladder.

use std::sync::Arc;
use std::time::Duration;

use sbc_bot_types::{NotCalled, OutgoingCall, call_id_of};
use sbc_contract::call_id::CallId;
use sbc_contract::media::Side;
use sbc_contract::{
    CallState, CallSummary, Command as CoreCommand, Control, Dial, DtmfDigits, Input, NotDialled,
    Obstacle, Prompt, RecordingAction, SupervisionRefusal,
};
use sbc_edge::telemetry::trace::Watched;
use sbc_files::names::Filter;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_server::Calls;
use sbc_proto::record::v1::cdr_answer::Found;
use sbc_proto::words::CallAction;
use sbc_runtime::Context;
use sbc_runtime::audit::ChangeOutcome;
use sbc_runtime::history::events;
use sbc_runtime::missing::MissingSection;
use sbc_store::cdr_search::CdrSearchResult;
use tokio::sync::{broadcast, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::service::{Replies, service};
use crate::tenant::{Party, Share, Tenant};
use crate::{convert, peers, prompts, third_party};

/// Maximum number of rows of a list, unless the whole table is asked for.
const ROWS_MAX: usize = 10_000;
/// Maximum number of messages of a ladder that wait for one watcher's connection.
const RUNGS_MAX: usize = 1_024;
/// The maximum length of the name of the party that changes a recording.
const BY_BYTES_MAX: usize = 128;
const START_KEYS: &str = "a call takes from and to; a bot's call takes trunk, caller, to and optional headers and parameters";

/// The time for which a ladder continues after the call's end, to catch the last responses.
const LAST_RUNGS: Duration = Duration::from_secs(1);

service! {
    Calls {
        type TraceStream = Replies<pb::TraceEvent>;
        fn list(pb::ListCallsRequest) -> pb::ListCallsReply = view() => confined(own_list);
        fn show(pb::ShowCallRequest) -> pb::ShowCallReply = view() => confined(own_show);
        fn explain(pb::ExplainCallRequest) -> pb::ExplainCallReply =
            view() => confined(own_explain);
        fn hangup(pb::HangupRequest) -> pb::HangupReply =
            operate(hangup_outcome, Full) => confined(own_hangup);
        fn change(pb::ChangeCallRequest) -> pb::ChangeCallReply =
            operate(done, Full).hears_audio_if(third_party::hears_audio) => confined(own_change);
        fn start(pb::StartCallRequest) -> pb::StartCallReply =
            operate(done, Full) => confined(own_start);
        fn trace(pb::TraceRequest) -> Replies<pb::TraceEvent> = operate(done, Full) => Denied;
    }
}

fn hangup_outcome(reply: &pb::HangupReply) -> ChangeOutcome {
    match reply.found {
        true => ChangeOutcome::Done,
        false => ChangeOutcome::Refused("there is no such call".to_owned()),
    }
}

pub(crate) fn call_id(id: &str) -> Result<CallId, Status> {
    id.parse().map_err(|_| Status::invalid_argument(format!("{id:?} is not a call id")))
}

/// The change of a call that a request asks for.
fn control(context: &Context, request: &pb::ChangeCallRequest) -> Result<Control, Status> {
    let side = match request.side.as_str() {
        "caller" => Some(Side::A),
        "callee" => Some(Side::B),
        _ => None,
    };
    let side = side.ok_or_else(|| Status::invalid_argument("side is \"caller\" or \"callee\""));
    let Some(action) = CallAction::named(&request.action) else {
        return Err(Status::invalid_argument(format!("there is no action {:?}", request.action)));
    };
    let running = context.running.load();
    let sounds = &running.config.media.sounds;
    let to = request.to.as_str().into();
    let prompt = match action {
        CallAction::Hold => return Ok(Control::Hold),
        CallAction::Resume => return Ok(Control::Resume),
        CallAction::Transfer => return Ok(Control::Connect { stays: side?, to }),
        CallAction::Replace => return Ok(Control::Connect { stays: side?.other(), to }),
        CallAction::Record => return record(RecordingAction::Start, &request.by),
        CallAction::RecordPause => return record(RecordingAction::Pause, &request.by),
        CallAction::RecordResume => return record(RecordingAction::Resume, &request.by),
        CallAction::RecordStop => return record(RecordingAction::Stop, &request.by),
        CallAction::Invite | CallAction::Mode | CallAction::Dismiss => {
            return third_party::control(request, action, side);
        }
        CallAction::Play => {
            Prompt::Play { sound: prompts::sound(&request.sound, sounds)?, repeat: request.repeat }
        }
        CallAction::Gather => prompts::gather(request, sounds)?,
        CallAction::Listen => Prompt::Listen,
        CallAction::SendDtmf => Prompt::Send(DtmfDigits(request.keys.clone())),
        CallAction::Stop => Prompt::Stop,
    };
    Ok(Control::Prompt(side?, prompt))
}

fn record(action: RecordingAction, by: &str) -> Result<Control, Status> {
    if by.len() > BY_BYTES_MAX || by.contains(char::is_control) {
        return Err(Status::invalid_argument(format!(
            "by is one line of {BY_BYTES_MAX} bytes at most"
        )));
    }
    let by = if by.is_empty() { "application" } else { by };
    Ok(Control::Record { action, by: by.into() })
}

pub(crate) fn refused(obstacle: Obstacle) -> Status {
    let text = obstacle.to_string();
    match obstacle {
        Obstacle::Unknown => Status::not_found(text),
        Obstacle::NotUp
        | Obstacle::Busy
        | Obstacle::Waiting
        | Obstacle::Unanchored
        | Obstacle::Unreadable
        | Obstacle::Unrecordable(_)
        | Obstacle::NotRecorded
        | Obstacle::Uncapturable(_)
        | Obstacle::NotCaptured
        | Obstacle::RecordingRequired => Status::failed_precondition(text),
        Obstacle::ThirdParty(SupervisionRefusal::NoRight | SupervisionRefusal::OtherTenant) => {
            Status::permission_denied(text)
        }
        Obstacle::ThirdParty(SupervisionRefusal::Full) => Status::resource_exhausted(text),
        Obstacle::ThirdParty(SupervisionRefusal::NoSide) => Status::invalid_argument(text),
        Obstacle::ThirdParty(_) => Status::failed_precondition(text),
        Obstacle::NoMajority => Status::unavailable(text),
        Obstacle::Target | Obstacle::Keys => Status::invalid_argument(text),
    }
}

pub(crate) async fn list(
    context: Arc<Context>,
    request: pb::ListCallsRequest,
) -> Result<pb::ListCallsReply, Status> {
    list_for(&context, None, request).await
}

async fn list_for(
    context: &Context,
    tenant: Option<Tenant>,
    request: pb::ListCallsRequest,
) -> Result<pb::ListCallsReply, Status> {
    let pb::ListCallsRequest { limit, filter } = request;
    let limit = match usize::try_from(limit) {
        _ if limit == sbc_proto::WHOLE_TABLE => usize::MAX,
        Ok(0) | Err(_) => ROWS_MAX,
        Ok(limit) => limit.min(ROWS_MAX),
    };
    let filter = Filter::new(&filter);
    let names = peers::names(context);
    let now_ms = unix_ms();
    let answers = context
        .shards
        .ask(move |core, _, anchor| {
            let mut total = 0_u64;
            let mut rows = Vec::new();
            // An ending call is over for both peers; only the BYE to a dead one may still be
            // repeated.
            for call in core.calls().filter(|call| call.state != CallState::Ending) {
                let share = match tenant.as_ref().map(|tenant| tenant.share_of_live(&call)) {
                    Some(None) => continue,
                    share => share.flatten(),
                };
                total += 1;
                if rows.len() < limit {
                    let mut row = convert::call(&names, 0, &call, now_ms);
                    if let Some(share) = share {
                        row = share.row(row);
                    }
                    if matches(&row, &filter) {
                        let streams = call.media.map(|id| anchor.stats(id)).unwrap_or_default();
                        let unheard_sides = convert::unheard_sides(&call, &streams);
                        rows.push(pb::CallSummary { unheard_sides, ..row });
                    }
                }
            }
            (total, rows)
        })
        .await;
    let mut reply = pb::ListCallsReply::default();
    for (shard, (total, rows)) in answers {
        let shard = u32::try_from(shard).unwrap_or(u32::MAX);
        reply.total += total;
        reply.calls.extend(rows.into_iter().map(|row| pb::CallSummary { shard, ..row }));
    }
    reply.calls.sort_by_key(|call| call.started_ms);
    reply.calls.truncate(limit);
    Ok(reply)
}

pub(crate) async fn show(
    context: Arc<Context>,
    request: pb::ShowCallRequest,
) -> Result<pb::ShowCallReply, Status> {
    let id = call_id(&request.id)?;
    let now_ms = unix_ms();
    let answers = context
        .shards
        .ask(move |core, _, anchor| {
            let mut call = core.call(id)?;
            if call.may_be_watched && call.third_party.is_none() {
                let mut all = core.calls().filter(|it| it.state != CallState::Ending);
                call.third_party = all.find_map(|it| it.third_party.filter(|it| it.call == id));
            }
            let mut streams = call.media.map(|media| anchor.stats(media)).unwrap_or_default();
            call.describe_streams(&mut streams);
            Some((call, streams))
        })
        .await;
    let found = answers.into_iter().find_map(|(shard, answer)| Some((shard, answer?)));
    let (shard, (call, streams)) = found.ok_or_else(|| Status::not_found("no such call"))?;
    let legs = [("A", Some(&call.a)), ("B", call.b.as_ref())];
    let names = peers::names(&context);
    let legs = legs.into_iter().filter_map(|(side, l)| Some(convert::leg(&names, side, l?)));
    let unheard_sides = convert::unheard_sides(&call, &streams);
    // A cluster of one commits its calls too, but no other node could take them over.
    let has_others = context
        .cluster
        .as_ref()
        .is_some_and(|it| !sbc_store::members::others(&it.handle).is_empty());
    Ok(pb::ShowCallReply {
        summary: Some(pb::CallSummary {
            unheard_sides,
            ..convert::call(&names, shard, &call, now_ms)
        }),
        legs: legs.collect(),
        streams: convert::streams(&streams),
        protected: call.replicated && has_others,
        recording: call.recording.as_str().to_owned(),
    })
}

async fn explain(
    context: Arc<Context>,
    request: pb::ExplainCallRequest,
) -> Result<pb::ExplainCallReply, Status> {
    let id = request.id;
    if id.is_empty() {
        return Err(Status::invalid_argument("an id is needed"));
    }
    let CdrSearchResult { found, unsearched } = context.cdr_finder.find(call_id_of(&id)).await;
    let unsearched = unsearched.into_iter();
    let mut reply = pb::ExplainCallReply {
        unsearched: unsearched.map(|(node, reason)| pb::UnsearchedNode { node, reason }).collect(),
        ..pb::ExplainCallReply::default()
    };
    match found {
        Some((_, Found::Record(record))) => {
            let alarms = std::future::ready(context.monitor.entries());
            let call = peers::shown_call(&context, &record, move |_| alarms).await;
            reply.internal_peers = call.as_ref().map(peers::of_call).unwrap_or_default();
            reply.record = record;
        }
        Some((node, Found::Up(_))) => reply.up_on = node,
        Some((_, Found::Problem(_))) | None => {}
    }
    Ok(reply)
}

pub(crate) async fn hangup(
    context: Arc<Context>,
    request: pb::HangupRequest,
) -> Result<pb::HangupReply, Status> {
    let id = call_id(&request.id)?;
    let answers = context.shards.ask(move |core, _, _| core.call(id).is_some()).await;
    let found = answers.iter().any(|(_, found)| *found);
    if found {
        context.shards.broadcast(|| Input::Command(CoreCommand::Hangup(id))).await;
        tracing::info!(call = %id, "hung up by an operator");
    }
    let no_majority = found && context.cluster.as_ref().is_some_and(|it| !it.handle.lease_valid());
    Ok(pb::HangupReply { found, no_majority })
}

pub(crate) async fn change(
    context: Arc<Context>,
    request: pb::ChangeCallRequest,
) -> Result<pb::ChangeCallReply, Status> {
    call_id(&request.id)?;
    let change = control(&context, &request)?;
    apply(&context, &request, change).await
}

async fn apply(
    context: &Context,
    request: &pb::ChangeCallRequest,
    change: Control,
) -> Result<pb::ChangeCallReply, Status> {
    let id = call_id(&request.id)?;
    control_call(context, id, change).await.map_err(refused)?;
    tracing::info!(call = %id, action = request.action, "a call was changed through the API");
    Ok(pb::ChangeCallReply {})
}

/// Changes a call on whichever shard of this node has it.
pub(crate) async fn control_call(
    context: &Context,
    id: CallId,
    change: Control,
) -> Result<(), Obstacle> {
    let answers =
        context.shards.ask(move |core, now, anchor| core.control(now, anchor, id, &change)).await;
    let answers = answers.into_iter().map(|(_, answer)| answer);
    let result = answers.reduce(|one, other| match one {
        Err(Obstacle::Unknown) => other,
        one => one,
    });
    result.unwrap_or(Err(Obstacle::Unknown))
}

pub(crate) async fn start(
    context: Arc<Context>,
    request: pb::StartCallRequest,
) -> Result<pb::StartCallReply, Status> {
    if !request.trunk.is_empty() {
        return start_for_bot(&context, request).await;
    }
    let has_context = !request.headers.is_empty() || !request.parameters.is_empty();
    if request.from.is_empty() || !request.caller.is_empty() || has_context {
        return Err(Status::invalid_argument(START_KEYS));
    }
    let dial = Dial { user: request.from.trim().into(), to: request.to.trim().into() };
    let asked = dial.clone();
    let answer = context.shards.ask_any(move |core, now, anchor| core.dial(now, anchor, &dial));
    let answer = answer.await.ok_or_else(|| Status::unavailable("the node does not answer"))?;
    let id = answer.map_err(|why| match why {
        NotDialled::UnknownUser => Status::not_found(why.to_string()),
        NotDialled::Target | NotDialled::Ambiguous(_) => Status::invalid_argument(why.to_string()),
        NotDialled::NoRegistrar => MissingSection::Registrar.refusal(why.to_string()),
        NotDialled::Locked => Status::permission_denied(why.to_string()),
        NotDialled::Full => Status::resource_exhausted(why.to_string()),
    })?;
    tracing::info!(call = %id, from = %asked.user, to = %asked.to, "a call was started through the API");
    Ok(pb::StartCallReply { id: id.to_string() })
}

async fn start_for_bot(
    context: &Context,
    request: pb::StartCallRequest,
) -> Result<pb::StartCallReply, Status> {
    let pb::StartCallRequest { from, to, trunk, caller, headers, parameters } = request;
    if !from.is_empty() {
        return Err(Status::invalid_argument(START_KEYS));
    }
    let call = OutgoingCall {
        trunk: trunk.clone(),
        to: to.trim().to_owned(),
        caller: caller.trim().to_owned(),
        headers: headers.into_iter().collect(),
        parameters: parameters.into_iter().collect(),
    };
    let called = match &context.bots {
        Some(bots) => bots.call(call).await,
        None => Err(NotCalled::NoBot),
    };
    let id = called.map_err(|why| match why {
        NotCalled::NoBot => Status::not_found(why.to_string()),
        NotCalled::Number | NotCalled::Headers => Status::invalid_argument(why.to_string()),
        NotCalled::ForeignCaller => Status::permission_denied(why.to_string()),
        NotCalled::Unavailable(_) | NotCalled::Refused { status: 500..600, .. } => {
            Status::unavailable(why.to_string())
        }
        NotCalled::Refused { .. } => Status::failed_precondition(why.to_string()),
    })?;
    let to = sbc_contract::redact::uri(&to);
    tracing::info!(call = %id, %trunk, %to, "a call of a bot was started through the API");
    Ok(pb::StartCallReply { id })
}

async fn trace(
    context: Arc<Context>,
    request: pb::TraceRequest,
) -> Result<Replies<pb::TraceEvent>, Status> {
    let id = request.id;
    let call = if id.is_empty() { None } else { Some(call_id(&id)?) };
    if let Some(id) = call {
        let answers = context.shards.ask(move |core, _, _| core.call(id).is_some()).await;
        if !answers.iter().any(|(_, found)| *found) {
            return Err(Status::not_found("no such call"));
        }
    }
    let (events, first) = context
        .traces
        .watch(call)
        .ok_or_else(|| Status::resource_exhausted("too many watchers"))?;
    if first {
        context.shards.broadcast(|| Input::Command(CoreCommand::Trace { call, on: true })).await;
    }
    let (sender, receiver) = mpsc::channel(RUNGS_MAX);
    tokio::spawn(watch(context, call, events, sender));
    Ok(Box::pin(ReceiverStream::new(receiver)))
}

fn matches(row: &pb::CallSummary, filter: &Filter) -> bool {
    let parties = [&row.from, &row.from_name, &row.to, &row.dialled];
    let queue = row.queue.iter().flat_map(|queue| [&queue.name, &queue.agent]);
    [&row.id, &row.trunk_a, &row.trunk_b]
        .into_iter()
        .chain(parties)
        .chain(queue)
        .any(|text| filter.fits(text))
}

/// Copies events to one watcher until it or its call is gone.
async fn watch(
    context: Arc<Context>,
    call: Option<CallId>,
    mut events: broadcast::Receiver<Watched>,
    sender: mpsc::Sender<Result<pb::TraceEvent, Status>>,
) {
    let wanted = |id: CallId| call.is_none_or(|c| c == id);
    let note = |id: Option<CallId>, note: String| pb::TraceEvent {
        at_ms: unix_ms(),
        call: id.map(|id| id.to_string()).unwrap_or_default(),
        note,
        ..pb::TraceEvent::default()
    };
    // A call's CDR is written at its BYE, so the responses are still to come.
    let mut until = None;
    loop {
        let over = async {
            match until {
                Some(until) => tokio::time::sleep_until(until).await,
                None => std::future::pending().await,
            }
        };
        let event = tokio::select! {
            event = events.recv() => event,
            () = sender.closed() => break,
            () = over => {
                // This fails only if the watcher has gone.
                let _ = sender.send(Ok(note(call, "ended".to_owned()))).await;
                break;
            }
        };
        let message = match event {
            Ok(Watched::Message(trace)) if wanted(trace.call) => {
                convert::trace(&peers::names(&context), &trace)
            }
            Ok(Watched::Note(id, own)) if wanted(id) => {
                events::note(unix_ms(), id, own.side(), own.text().to_owned())
            }
            Ok(Watched::Ended(id)) if call == Some(id) => {
                until = Some(tokio::time::Instant::now() + LAST_RUNGS);
                continue;
            }
            Ok(Watched::Ended(id)) if wanted(id) => note(Some(id), "ended".to_owned()),
            Ok(Watched::Message(_) | Watched::Note(..) | Watched::Ended(_)) => continue,
            Err(broadcast::error::RecvError::Lagged(missed)) => {
                note(call, format!("{missed} messages missed"))
            }
            Err(broadcast::error::RecvError::Closed) => break,
        };
        if sender.send(Ok(message)).await.is_err() {
            break;
        }
    }
    if context.traces.unwatch(call) {
        context.shards.broadcast(|| Input::Command(CoreCommand::Trace { call, on: false })).await;
    }
}

/// A call of this node in which a tenant has a part.
pub(crate) async fn own_call(tenant: &Tenant, id: CallId) -> Option<(CallSummary, Share)> {
    let context = tenant.context();
    let answers = context.shards.ask(move |core, _, _| core.call(id)).await;
    let call = answers.into_iter().find_map(|(_, call)| call)?;
    let share = tenant.share_of_live(&call)?;
    Some((call, share))
}

async fn own_list(
    tenant: Tenant,
    request: pb::ListCallsRequest,
) -> Result<pb::ListCallsReply, Status> {
    list_for(&tenant.context(), Some(tenant), request).await
}

async fn own_show(
    tenant: Tenant,
    request: pb::ShowCallRequest,
) -> Result<pb::ShowCallReply, Status> {
    let id = call_id(&request.id)?;
    let mut reply = show(tenant.context(), request).await?;
    let (call, share) =
        own_call(&tenant, id).await.ok_or_else(|| Status::not_found("no such call"))?;
    // A call that still rings may have gone on to another target meanwhile.
    let names = peers::names(&tenant.context());
    let peer =
        call.b.and_then(|b| Some(names.address(&b.leg.trunk, b.leg.peer?))).unwrap_or_default();
    reply.legs.retain(|leg| leg.side == "A" || leg.peer == peer);
    Ok(share.live(reply))
}

async fn own_explain(
    tenant: Tenant,
    request: pb::ExplainCallRequest,
) -> Result<pb::ExplainCallReply, Status> {
    let found = explain(tenant.context(), request).await?;
    let record = tenant.record(&found.record).unwrap_or_default();
    Ok(pb::ExplainCallReply { record, ..Default::default() })
}

async fn own_hangup(tenant: Tenant, request: pb::HangupRequest) -> Result<pb::HangupReply, Status> {
    match own_call(&tenant, call_id(&request.id)?).await {
        Some(_) => hangup(tenant.context(), request).await,
        None => Ok(pb::HangupReply::default()),
    }
}

async fn own_change(
    tenant: Tenant,
    request: pb::ChangeCallRequest,
) -> Result<pb::ChangeCallReply, Status> {
    let call = own_call(&tenant, call_id(&request.id)?).await;
    let (_, share) = call.ok_or_else(|| refused(Obstacle::Unknown))?;
    let no_prompts = || Status::permission_denied("prompts and DTMF are for the operator");
    // The refusal of an unknown sound would list those of all tenants.
    if !request.sound.is_empty() || CallAction::named(&request.action) == Some(CallAction::Play) {
        return Err(no_prompts());
    }
    let context = tenant.context();
    let has_phone = [share.caller, share.callee].contains(&Party::Own);
    let change = match control(&context, &request)? {
        Control::Prompt(..) => return Err(no_prompts()),
        Control::Capture(_) => return Err(Status::permission_denied("this is for the operator")),
        change @ (Control::Hold | Control::Resume) if has_phone => change,
        _ if share.is_shared => {
            return Err(Status::permission_denied(
                "the other side of this call does not allow that",
            ));
        }
        change @ (Control::Hold | Control::Resume | Control::Record { .. }) => change,
        Control::ThirdParty(request) => third_party::for_tenant(&tenant, &share, request)?,
        Control::Connect { stays, to } => own_transfer(&tenant, &share, stays, to)?,
        Control::Refer { by, to } => own_transfer(&tenant, &share, by.other(), to)?,
    };
    apply(&context, &request, change).await
}

/// A phone of the tenant makes the new call, and never a carrier: its barrings and limits then apply.
fn own_transfer(
    tenant: &Tenant,
    share: &Share,
    stays: Side,
    to: Box<str>,
) -> Result<Control, Status> {
    tenant.check_target(&to)?;
    let is_own = |side| Party::Own == if side == Side::A { share.caller } else { share.callee };
    if is_own(stays) {
        return Ok(Control::Connect { stays, to });
    }
    if is_own(stays.other()) {
        return Ok(Control::Refer { by: stays.other(), to });
    }
    Err(Status::permission_denied("no phone of this tenant is in the call"))
}

async fn own_start(
    tenant: Tenant,
    request: pb::StartCallRequest,
) -> Result<pb::StartCallReply, Status> {
    if !request.trunk.is_empty() {
        return Err(Status::permission_denied("the calls of bots are for the operator"));
    }
    if request.from.is_empty() {
        return Err(Status::invalid_argument(START_KEYS));
    }
    tenant.check_target(&request.to)?;
    let from = tenant.address(request.from.trim())?;
    start(tenant.context(), pb::StartCallRequest { from, ..request }).await
}
