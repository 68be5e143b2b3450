//! The warnings of the routing check that a change has introduced, for its reply.

use std::sync::Arc;

use sbc_config::Config;
use sbc_config::route_check::{self, Scope};
use sbc_runtime::{Context, Running, UserChange};
use sbc_store::journal::{Origin, Step, Subject};
use sbc_store::rows::bucket;

/// The warnings for the step from `base` to `new`.
pub(crate) async fn of_config(base: Arc<Running>, new: Arc<Config>, scope: Scope) -> Vec<String> {
    let check = move || {
        route_check::introduced(&base.config, &new, base.core.routing.rows(), scope).messages()
    };
    // The check only advises, so its failure must not stop a change.
    tokio::task::spawn_blocking(check).await.unwrap_or_default()
}

/// The warnings for a reload that has just replaced `base`.
pub(crate) async fn of_reload(context: &Context, base: Arc<Running>) -> Vec<String> {
    let new = context.running.load_full();
    let check = move || {
        let rows = new.core.routing.rows();
        route_check::introduced(&base.config, &new.config, rows, Scope::Everything).messages()
    };
    tokio::task::spawn_blocking(check).await.unwrap_or_default()
}

/// The warnings for the numbers that these steps set.
pub(crate) async fn of_numbers(context: &Context, mut steps: Vec<Step>) -> Vec<String> {
    steps.retain(|step| step.subject == Subject::Number && step.new.is_some());
    if steps.is_empty() {
        return Vec::new();
    }
    let running = context.running.load_full();
    let check = move || {
        let rows = steps.iter().filter_map(|it| Some((&*it.key, bucket::fields(it.new_text()?).0)));
        route_check::check_new_numbers(&running.config, &running.core.routing, rows).messages()
    };
    tokio::task::spawn_blocking(check).await.unwrap_or_default()
}

/// The warnings for a change of users by a request of the gRPC API. A tenant learns no names of routes.
pub(crate) fn of_users(change: &UserChange) -> Vec<String> {
    match crate::tenant::origin() {
        Origin::Portal => change.findings().messages_for_tenant(),
        Origin::Operator | Origin::Undo => change.findings().messages(),
    }
}
