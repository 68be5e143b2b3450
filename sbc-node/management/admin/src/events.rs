//! `Events`: a live stream of what happens on the node.

use std::sync::Arc;

use sbc_contract::{CallState, CallSummary};
use sbc_edge::telemetry::events::{KINDS, LiveEvent, WITH_DTMF, WatchItem, Watcher};
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::events_server::Events;
use sbc_runtime::Context;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use crate::service::{Api, MethodFuture, Replies};
use crate::tenant::{Login, Tenant, Usage, Work, confined};
use crate::{access, method};

/// Maximum number of events on their way to one watcher. Further ones wait in the hub, which is
/// bounded too.
const ON_THE_WAY: usize = 256;

type Sender = mpsc::Sender<Result<pb::NodeEvent, Status>>;

// Written without `service!`, because the answer depends on who asks.
impl Events for Api {
    type WatchStream = Replies<pb::NodeEvent>;

    fn watch<'s, 'f>(
        &'s self,
        request: Request<pb::WatchEventsRequest>,
    ) -> MethodFuture<'f, Self::WatchStream>
    where
        's: 'f,
        Self: 'f,
    {
        watch_as_allowed(self, request)
    }
}

fn watch_as_allowed(
    api: &Api,
    request: Request<pb::WatchEventsRequest>,
) -> MethodFuture<'static, Replies<pb::NodeEvent>> {
    let hides_keys = access::is_restricted(api.entrance, request.metadata());
    let is_shown = move |event: &Result<pb::NodeEvent, Status>| {
        !hides_keys || !event.as_ref().is_ok_and(|event| WITH_DTMF.contains(&event.kind.as_str()))
    };
    api.answer(("Events", "watch"), method::view(), request, move |login, wanted| {
        let events = watch_as(login, wanted);
        Box::pin(async move {
            let events: Replies<pb::NodeEvent> = Box::pin(events.await?.filter(is_shown));
            Ok(events)
        })
    })
}

pub(crate) fn watch_as(
    login: Login,
    wanted: pb::WatchEventsRequest,
) -> Work<Replies<pb::NodeEvent>> {
    login.pass(wanted, |node, wanted| Box::pin(watch(node, wanted)), confined(own_watch))
}

/// The stream ends when its tenant is removed, or gets another token.
async fn own_watch(
    tenant: Tenant,
    mut wanted: pb::WatchEventsRequest,
) -> Result<Replies<pb::NodeEvent>, Status> {
    let slot = tenant.slot(Usage::Events)?;
    let token = tenant.token();
    // No event has this id, so a guess cannot reveal how many there were.
    if !wanted.after.is_empty() {
        "unknown".clone_into(&mut wanted.after);
    }
    let events = watch(tenant.context(), wanted).await?.map_while(move |event| {
        let _held = &slot;
        let tenant = tenant.renewed().ok().filter(|now| now.token() == token)?;
        Some(tenant.event(event.ok()?))
    });
    Ok(Box::pin(events.filter_map(|event| event.map(Ok))))
}

async fn watch(
    context: Arc<Context>,
    wanted: pb::WatchEventsRequest,
) -> Result<Replies<pb::NodeEvent>, Status> {
    check_kinds(&wanted.kinds)?;
    let watcher = context.events.watch(&wanted.after);
    let watcher = watcher.ok_or_else(|| Status::resource_exhausted("too many watchers"))?;
    let (sender, receiver) = mpsc::channel(ON_THE_WAY);
    tokio::spawn(copy(context, watcher, wanted, sender));
    Ok(Box::pin(ReceiverStream::new(receiver)))
}

/// Refuses a prefix that no kind has: its watcher would wait for ever.
fn check_kinds(prefixes: &[String]) -> Result<(), Status> {
    let is_unknown = |prefix: &&String| !KINDS.iter().any(|kind| kind.starts_with(prefix.as_str()));
    let Some(unknown) = prefixes.iter().find(is_unknown) else { return Ok(()) };
    let kinds = KINDS.join(", ");
    Err(Status::invalid_argument(format!("no kind of event begins with {unknown:?}: {kinds}")))
}

async fn copy(
    context: Arc<Context>,
    mut watcher: Watcher,
    wanted: pb::WatchEventsRequest,
    sender: Sender,
) {
    if !watcher.resumed && begin(&context, &wanted, &sender).await.is_none() {
        return;
    }
    loop {
        let event = tokio::select! {
            event = watcher.next() => event,
            () = sender.closed() => return,
        };
        let event = match event {
            Some(WatchItem::Event(event)) if fits(&wanted, &event) => convert(&event),
            Some(WatchItem::Event(_)) => continue,
            Some(WatchItem::Missed(missed)) => pb::NodeEvent { missed, ..own("missed") },
            None => return,
        };
        if sender.send(Ok(event)).await.is_err() {
            return;
        }
    }
}

/// Sends `resync` to a watcher that cannot resume after its last event, and the current calls if it
/// wants them. `None` if the watcher has gone.
async fn begin(context: &Context, wanted: &pb::WatchEventsRequest, sender: &Sender) -> Option<()> {
    if !wanted.after.is_empty() {
        sender.send(Ok(own("resync"))).await.ok()?;
    }
    if !wanted.calls {
        return Some(());
    }
    let answers = context
        .shards
        .ask(|core, _, _| {
            core.calls().filter(|call| call.state == CallState::Up).collect::<Vec<_>>()
        })
        .await;
    for call in answers.iter().flat_map(|(_, calls)| calls) {
        let event = up(call);
        if event.subject.contains(&wanted.subject) {
            sender.send(Ok(event)).await.ok()?;
        }
    }
    Some(())
}

/// An event that concerns only this watcher.
fn own(kind: &str) -> pb::NodeEvent {
    pb::NodeEvent { at_ms: unix_ms(), kind: kind.to_owned(), ..pb::NodeEvent::default() }
}

/// A call that is up, with the details of its `call.answered`.
fn up(call: &CallSummary) -> pb::NodeEvent {
    let b = call.b.as_ref().map(|b| b.leg.trunk.to_string());
    let details = [
        ("from", Some(call.from.clone())),
        ("dialled", Some(call.dialled.clone())),
        ("trunk-a", Some(call.a.leg.trunk.to_string())),
        ("trunk-b", b),
        ("queue", call.queue.as_ref().map(|entry| entry.queue.to_string())),
        ("user", call.user.clone()),
        ("called-user", call.called_user.clone()),
        ("withheld", call.is_withheld.then(|| "true".to_owned())),
        ("answered-ms", call.answered_ms.map(|at| at.to_string())),
    ];
    let known = details.into_iter().filter_map(|(key, value)| Some(detail(key, &value?)));
    pb::NodeEvent { subject: call.id.to_string(), details: known.collect(), ..own("call.up") }
}

fn fits(wanted: &pb::WatchEventsRequest, event: &LiveEvent) -> bool {
    let kinds = &wanted.kinds;
    (kinds.is_empty() || kinds.iter().any(|k| event.kind.starts_with(k.as_str())))
        && event.subject.contains(wanted.subject.as_str())
}

/// A detail without the placeholders of bots, SMSCs and queues.
fn detail(key: &str, value: &str) -> (String, String) {
    let value = match key {
        "trunk-b" => crate::peers::trunk(value),
        "from" | "dialled" | "source" | "hangup" => crate::peers::text(value),
        _ => value.to_owned(),
    };
    (key.to_owned(), value)
}

fn convert(event: &LiveEvent) -> pb::NodeEvent {
    pb::NodeEvent {
        at_ms: event.at_ms,
        kind: event.kind.to_owned(),
        subject: crate::peers::text(&event.subject),
        details: event.details.iter().map(|(key, value)| detail(key, value)).collect(),
        missed: 0,
        id: event.id.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_that_no_kind_has_is_refused() {
        assert!(check_kinds(&["call", "registration.", "peer.up"].map(String::from)).is_ok());
        let refusal = check_kinds(&["ban", "calls"].map(String::from)).unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::InvalidArgument);
        assert!(refusal.message().contains("\"calls\""), "{refusal}");
    }
}
