//! The calls in progress on all nodes, and changes to them.

use askama::Template;
use axum::Form;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_client::CallsClient;
use sbc_proto::words::CallAction;
use serde::Deserialize;

use super::calls;
use crate::ask::{Ask, rpc};
use crate::context::{Frame, SharedContext, back_to};
use crate::show::table::Table;
use crate::show::{respond, words};

#[derive(Template)]
#[template(path = "live.html")]
struct Page<'a> {
    frame: Frame,
    filter: &'a str,
    summary: String,
    calls: Table,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Filter {
    filter: String,
}

pub(crate) async fn show(context: SharedContext, Query(query): Query<Filter>) -> Response {
    let filter = query.filter.trim();
    let live = calls::live(&context, &calls::significant(filter)).await;
    let mut summary = match live.is_known {
        true => format!("{} in progress", words::several(live.total, "call")),
        false => "The calls in progress are not known".to_owned(),
    };
    if live.is_cut {
        summary += &format!("; at most {} of each node are shown", calls::LIVE_MAX);
    }
    let silent = live.calls.iter().filter(|live| calls::lacks_audio(&live.call)).count();
    if silent > 0 {
        summary += &format!("; audio is missing in {} of those shown", words::count(silent as u64));
    }
    let calls = calls::live_table(&context, &live.calls);
    let calls = if live.is_known { calls } else { calls.unknown() };
    let frame = context.frame("/calls", "Live calls");
    respond(StatusCode::OK, &Page { frame, filter, summary, calls })
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Change {
    back: String,
    node: String,
    id: String,
    action: String,
    side: String,
    to: String,
    mode: String,
}

pub(crate) async fn change(context: SharedContext, Form(change): Form<Change>) -> Response {
    back_to(&change.back, carry_out(&context.ask, &change).await)
}

async fn carry_out(ask: &Ask, change: &Change) -> Result<String, String> {
    let Change { node, id, action, side, to, mode, .. } = change;
    if action == "hangup" {
        let request = pb::HangupRequest { id: id.clone() };
        let reply = ask.change(node, rpc!(CallsClient.hangup(request))).await?;
        return match reply.found {
            true if reply.no_majority => Ok(format!(
                "Node {node} has no majority. If another node has taken over the call, hang it up there."
            )),
            true => Ok("The call is being hung up.".to_owned()),
            false => Err(format!("Node {node} no longer has this call.")),
        };
    }
    let done = match CallAction::named(action) {
        Some(CallAction::Hold) => "The call is being put on hold.".to_owned(),
        Some(CallAction::Resume) => "The call is being resumed.".to_owned(),
        Some(CallAction::Transfer) => format!("The {side} is being transferred to {to}."),
        Some(CallAction::Invite) => format!("{to} is being called."),
        Some(CallAction::Mode) => format!("The mode of the third party is {mode} now."),
        Some(CallAction::Dismiss) => "The third party is being hung up.".to_owned(),
        _ => return Err(format!("There is no action {action:?} for a call.")),
    };
    let request = pb::ChangeCallRequest {
        id: id.clone(),
        action: action.clone(),
        side: side.clone(),
        to: to.trim().to_owned(),
        mode: mode.clone(),
        ..Default::default()
    };
    ask.change(node, rpc!(CallsClient.change(request))).await?;
    Ok(done)
}
