//! Every address of the console, with the role that it needs.

use std::sync::Arc;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::middleware::{from_fn_with_state, map_response};
use axum::routing::{get, post};

use crate::access::gate::Gate;
use crate::access::{guard, login, prefix};
use crate::assets;
use crate::pages::edit::rows::{BlockedCaller, Number};
use crate::pages::edit::trunk::Trunk;
use crate::pages::edit::user::User;
use crate::pages::edit::{self, Subject};
use crate::pages::{
    self, alarms, bans, call, charts, configuration, erase, export, live, nodes, numbers, overview,
    quality, queues, registrations, routing, search, trunk_list, trunks, users, versions,
};
use crate::role::Role;

const LOGIN_BYTES_MAX: usize = 16 * 1024;

pub(crate) fn router(gate: Arc<Gate>) -> Router {
    let needs = |role| from_fn_with_state((Arc::clone(&gate), role), guard::guard);
    let below_prefix = from_fn_with_state(gate.entrances.prefix.clone(), prefix::apply);
    let open = Router::new()
        .route("/login", get(login::show).post(login::with_password))
        .route("/login/sso", get(login::begin_sign_on))
        .route(login::CALLBACK, get(login::finish_sign_on))
        .route_layer(DefaultBodyLimit::max(LOGIN_BYTES_MAX));
    let view = Router::new()
        .route("/", get(overview::show))
        .route("/search", get(search::show))
        .route("/calls", get(live::show))
        .route("/calls/{id}", get(call::show))
        .route("/queues", get(queues::show))
        .route("/trunks", get(trunk_list::show))
        .route("/trunks/{name}", get(trunks::show))
        .route("/routes", get(routing::show))
        .route("/users", get(users::show))
        .route("/bans", get(bans::show))
        .route("/registrations", get(registrations::show))
        .route("/curves", get(charts::show))
        .route("/quality", get(quality::show))
        .route("/alarms", get(alarms::show))
        .route("/nodes", get(nodes::list))
        .route("/nodes/{name}", get(nodes::show))
        .route("/configuration", get(configuration::show))
        .route("/versions", get(versions::list))
        .route("/numbers", get(numbers::numbers))
        .route("/blocked-callers", get(numbers::blocked_callers))
        .route("/export/calls/{id}/{format}", get(export::call))
        .route("/export/search", get(export::search))
        // The node checks the right `recordings`, and audits a refusal too.
        .route("/export/recordings/{id}/{part}", get(export::recording))
        .route("/logout", post(login::sign_out))
        .route("/{*unknown}", get(pages::not_found))
        .route_layer(needs(Role::View));
    let operate = Router::new()
        .route("/change/call", post(live::change))
        .route("/change/agent", post(queues::change))
        .route("/change/trunk", post(trunks::change))
        .route("/change/registration", post(registrations::remove))
        .route("/change/ban", post(bans::lift))
        .route("/change/node", post(nodes::drain))
        .route_layer(needs(Role::Operate));
    let administer = Router::new()
        .route("/configuration/check", post(configuration::check))
        .route("/change/configuration", post(configuration::reload))
        .route("/erase", get(erase::show).post(erase::erase))
        .route("/versions/{version}", get(versions::show))
        .route("/change/version", post(versions::change))
        .route("/export/backup", post(export::backup))
        .merge(form::<Trunk>())
        .merge(form::<Number>())
        .merge(form::<BlockedCaller>())
        .merge(form::<User>())
        .route_layer(needs(Role::Administer));
    let pages = open.merge(view).merge(operate).merge(administer).with_state(gate);
    let routes = assets::router().merge(pages);
    Router::new().fallback_service(routes).layer(below_prefix).layer(map_response(guard::harden))
}

fn form<S: Subject>() -> Router<Arc<Gate>> {
    Router::new().route(S::PATH, get(edit::show::<S>).post(edit::submit::<S>))
}
