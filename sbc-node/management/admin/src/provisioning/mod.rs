//! `Provisioning`: the trunks, groups, numbers and blocked callers that programs and forms keep.
//!
//! `edits.rs` reads a request. Trunks and groups then go through `change/` as every version does,
//! and `rows.rs` writes numbers and blocked callers. `lists.rs` reads all four. `portal.rs` bounds
//! the edits of a portal, and `users.rs` has its users. `own_numbers.rs` has the numbers of a tenant.

mod edits;
mod lists;
mod own_numbers;
mod portal;
mod replaced;
mod rows;
pub(crate) mod users;

use std::sync::Arc;

use edits::{Edits, Made};
use parking_lot::Mutex;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::provisioning_server::Provisioning;
use sbc_proto::words::VerdictState;
use sbc_runtime::audit::ChangeOutcome;
use sbc_runtime::versions::queue::{ChangeError, ChangeOptions, ReplayScope};
use sbc_runtime::{Context, audit};
use sbc_store::journal::{Origin, Step};
use sbc_store::rows::plan::Plan;
use sbc_versions::Bundle;
use serde_json::json;
use tonic::Status;

use crate::access;
use crate::service::service;
use crate::tenant::Login;

pub(crate) use edits::{kind_of_subject, precondition, provisioned};
use lists::{list_blocked_callers, list_numbers, list_provisioned};
use own_numbers::{own_list_numbers, own_provision};
use portal::PortalGate;
pub(crate) use replaced::some_of;
use rows::await_rows;
pub(crate) use rows::{import_callers_of, import_numbers_of};

/// The largest request: an import of a full table.
pub(crate) const MESSAGE_BYTES_MAX: usize = 192 << 20;

service! {
    Provisioning {
        fn list_provisioned(pb::ListProvisionedRequest) -> pb::ListProvisionedReply =
            view() => Denied;
        fn list_numbers(pb::ListRowsRequest) -> pb::ListNumbersReply =
            view() => confined(own_list_numbers);
        fn list_blocked_callers(pb::ListRowsRequest) -> pb::ListBlockedCallersReply =
            view() => Denied;
        fn provision(pb::ProvisionRequest) -> pb::ProvisionReply =
            administer(outcome, Full) => confined(own_provision);
        fn import_numbers(pb::ImportNumbersRequest) -> pb::ProvisionReply =
            administer(outcome, Full) => Denied;
        fn import_blocked_callers(pb::ImportBlockedCallersRequest) -> pb::ProvisionReply =
            administer(outcome, Full) => Denied;
        fn await_rows(pb::AwaitRowsRequest) -> pb::AwaitRowsReply = node(done, Full) => Denied;
    }
}

pub(crate) fn outcome(reply: &pb::ProvisionReply) -> ChangeOutcome {
    match reply.notes.is_empty() {
        true => ChangeOutcome::Done,
        false => ChangeOutcome::Partly(reply.notes.join("; ")),
    }
}

/// The reason why a change was not made.
pub(crate) enum ProvisionError {
    Status(Status),
    /// A node cannot run it, or it would lose emergency calls.
    Refused(Box<pb::ConfigChange>),
}

impl From<Status> for ProvisionError {
    fn from(status: Status) -> ProvisionError {
        ProvisionError::Status(status)
    }
}

impl From<ProvisionError> for Status {
    fn from(error: ProvisionError) -> Status {
        match error {
            ProvisionError::Status(status) => status,
            ProvisionError::Refused(change) => Status::invalid_argument(change.refusal),
        }
    }
}

async fn provision(
    context: Arc<Context>,
    request: pb::ProvisionRequest,
) -> Result<pb::ProvisionReply, Status> {
    Ok(change(context, request, Origin::Operator).await?)
}

async fn import_numbers(
    context: Arc<Context>,
    request: pb::ImportNumbersRequest,
) -> Result<pb::ProvisionReply, Status> {
    import_numbers_of(context, request, Origin::Operator).await
}

async fn import_blocked_callers(
    context: Arc<Context>,
    request: pb::ImportBlockedCallersRequest,
) -> Result<pb::ProvisionReply, Status> {
    import_callers_of(context, request, Origin::Operator).await
}

/// `Provision` for a token of the HTTP API.
pub(crate) async fn change_by_token(
    login: Login,
    request: pb::ProvisionRequest,
) -> Result<pb::ProvisionReply, ProvisionError> {
    match login.is_bound() {
        true => Ok(gate::provision(login, request).await?),
        false => change(login.operator()?, request, Origin::Portal).await,
    }
}

/// `Provision`, with each node's problems.
async fn change(
    context: Arc<Context>,
    request: pb::ProvisionRequest,
    origin: Origin,
) -> Result<pb::ProvisionReply, ProvisionError> {
    let edits = Edits::read(&request.edits)?;
    let pb::ProvisionRequest { dry_run, parent, accept_losses, .. } = request;
    if accept_losses
        && origin == Origin::Portal
        && context.running.load().config.portal.is_bounded()
    {
        return Err(Status::permission_denied(
            "only an operator can accept a change that rejects or reroutes calls",
        )
        .into());
    }
    let message = match request.message.is_empty() {
        true => access::edits(&json!(request.edits)),
        false => request.message,
    };
    let authorship = audit::authorship(origin, message);
    let options =
        ChangeOptions { parent, dry_run, authorship, accept_losses, ..Default::default() };
    make(context, edits, options).await
}

/// Takes back steps of trunks, groups, numbers and blocked callers.
pub(crate) async fn take_back(
    context: Arc<Context>,
    steps: Vec<Step>,
    options: ChangeOptions,
) -> Result<pb::ProvisionReply, Status> {
    match Edits::undoing(&steps) {
        Some(edits) => Ok(make(context, edits, options).await?),
        None => rows::take_back(&context, steps, &options).await,
    }
}

async fn make(
    context: Arc<Context>,
    Edits { entries, rows }: Edits,
    options: ChangeOptions,
) -> Result<pb::ProvisionReply, ProvisionError> {
    if entries.is_empty() {
        return Ok(rows::edit(&context, rows, &options).await?);
    }
    let mut of_rows = Plan::default();
    if !rows.is_empty() {
        let store = context.cluster_rows()?;
        // The version's own check reports an edit that cannot be made, after a stale parent.
        of_rows = Plan::of(&rows, |table, index| store.bucket(table, index)).unwrap_or_default();
    }
    let origin = options.authorship.origin;
    let of_version = ChangeOptions {
        replay: ReplayScope::Provisioned,
        may_share: rows.is_empty(),
        rows: rows.clone(),
        ..options.clone()
    };
    // The edit may run several times, and its last run counts.
    let result = Arc::new(Mutex::new(Made::default()));
    let (last, node) = (Arc::clone(&result), Arc::clone(&context));
    let edit = move |bundle: &mut Bundle| {
        let portal = (origin == Origin::Portal).then(|| PortalGate::of(&node));
        let made = edits::apply(&entries, bundle, portal.as_ref())?;
        *last.lock() = made.clone();
        Ok(made.steps)
    };
    let change = context.change(edit, of_version).await.map_err(|e| status_of(e, origin))?;
    if !change.refusal.is_empty() {
        return Err(ProvisionError::Refused(Box::new(change)));
    }
    let Made { mut counts, mut steps } = std::mem::take(&mut *result.lock());
    let mut notes = shortfalls(&change);
    let losses = change.replay.iter().flat_map(|report| &report.losses);
    notes.extend(losses.map(|loss| format!("loss: {loss}")).chain(change.notes));
    if !rows.is_empty() && !change.changed {
        // No version was made that could have taken the rows along.
        let mut reply = rows::edit(&context, rows, &options).await?;
        reply.unchanged += counts.added + counts.changed + counts.removed + counts.unchanged;
        reply.notes.extend(notes);
        return Ok(reply);
    }
    if !rows.is_empty() && !options.dry_run {
        // Each node that runs the version has applied its entry of the log.
        notes.extend(rows::in_force(&context, 0).await);
    }
    counts += of_rows.counts;
    steps.extend(of_rows.steps());
    let reply = rows::reply(change.version, counts, replaced::replaced(&steps), notes);
    let reply = pb::ProvisionReply { warnings: change.warnings, ..reply };
    Ok(rows::with_warnings(&context, reply, steps).await)
}

fn status_of(error: ChangeError, origin: Origin) -> Status {
    match error {
        ChangeError::Off(_) => lists::off(),
        // The cause is about the operator's document, and may name the file of a secret.
        ChangeError::NodeFault { node, .. } if origin == Origin::Portal => {
            Status::unavailable(format!("node {node} has a fault that its operator must mend"))
        }
        error => error.into(),
    }
}

/// The living nodes that do not run a committed change.
fn shortfalls(change: &pb::ConfigChange) -> Vec<String> {
    let behind =
        |node: &&pb::NodeVerdict| node.is(VerdictState::Refused) || node.is(VerdictState::Unknown);
    let note = |node: &pb::NodeVerdict| {
        let cause = node.problems.first().map_or("", |first| &first.message);
        format!("node {} does not run version {}: {cause}", node.node, change.version)
    };
    change.nodes.iter().filter(behind).map(note).collect()
}
