//! Every address of the console, with the people who may use it.

use std::sync::Arc;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::middleware::{from_fn, from_fn_with_state, map_response};
use axum::routing::{MethodRouter, get, post};

use crate::access::gate::Gate;
use crate::access::{cells, guard, login, prefix};
use crate::assets;
use crate::context::Audience::{self, Everybody, Operators};
use crate::pages::edit::account::Account;
use crate::pages::edit::group::Group;
use crate::pages::edit::queue::{Queue, RingGroup};
use crate::pages::edit::route::{self, Barring};
use crate::pages::edit::rows::{BlockedCaller, Number};
use crate::pages::edit::trunk::Trunk;
use crate::pages::edit::user::User;
use crate::pages::edit::{self, Subject};
use crate::pages::{
    self, accounts, alarms, bans, call, capture, charts, configuration, document, erase, export,
    live, nodes, numbers, overview, quality, queue_report, queue_setup, queues, registrations,
    routing, search, trunk_list, trunks, users, versions,
};
use crate::role::Role::{Administer, Operate, View};
use crate::show::address::CELLS;

const LOGIN_BYTES_MAX: usize = 16 * 1024;

/// An address behind the login, its audience and its handlers.
type Route = (&'static str, Audience, MethodRouter<Arc<Gate>>);

fn table() -> Vec<Route> {
    vec![
        ("/", Everybody(View), get(overview::show)),
        ("/search", Everybody(View), get(search::show)),
        ("/calls", Everybody(View), get(live::show)),
        ("/calls/{id}", Everybody(View), get(call::show)),
        ("/queues", Everybody(View), get(queues::show)),
        ("/queues/report", Everybody(View), get(queue_report::show)),
        ("/trunks", Operators(View), get(trunk_list::show)),
        ("/trunks/{name}", Operators(View), get(trunks::show)),
        ("/routes", Operators(View), get(routing::show)),
        ("/users", Everybody(View), get(users::show)),
        ("/bans", Operators(View), get(bans::show)),
        ("/registrations", Everybody(View), get(registrations::show)),
        ("/curves", Operators(View), get(charts::show)),
        ("/quality", Operators(View), get(quality::show)),
        ("/alarms", Operators(View), get(alarms::show)),
        ("/nodes", Operators(View), get(nodes::list)),
        ("/nodes/{name}", Operators(View), get(nodes::show)),
        ("/configuration", Operators(View), get(configuration::show)),
        ("/versions", Operators(View), get(versions::list)),
        ("/numbers", Everybody(View), get(numbers::numbers)),
        ("/blocked-callers", Operators(View), get(numbers::blocked_callers)),
        ("/export/calls/{id}/{format}", Everybody(View), get(export::call)),
        ("/export/search", Everybody(View), get(export::search)),
        ("/export/queues/{table}", Everybody(View), get(export::queues)),
        // The node checks the right `recordings`, and audits a refusal too.
        ("/export/recordings/{id}/{part}", Everybody(View), get(export::recording)),
        ("/export/captures/{id}/{content}", Operators(View), get(export::capture)),
        ("/logout", Everybody(View), post(login::sign_out)),
        ("/{*unknown}", Everybody(View), get(pages::not_found)),
        ("/change/call", Everybody(Operate), post(live::change)),
        ("/change/agent", Everybody(Operate), post(queues::change)),
        ("/change/capture", Operators(Operate), post(capture::change)),
        ("/change/trunk", Operators(Operate), post(trunks::change)),
        ("/change/registration", Everybody(Operate), post(registrations::remove)),
        ("/change/ban", Operators(Operate), post(bans::lift)),
        ("/change/node", Operators(Operate), post(nodes::drain)),
        ("/configuration/check", Operators(Administer), post(configuration::check)),
        ("/change/configuration", Operators(Administer), post(configuration::reload)),
        ("/erase", Operators(Administer), get(erase::show).post(erase::erase)),
        ("/versions/{version}", Operators(Administer), get(versions::show)),
        ("/change/version", Operators(Administer), post(versions::change)),
        ("/export/backup", Operators(Administer), post(export::backup)),
        ("/accounts", Operators(Administer), get(accounts::show)),
        (queue_setup::PATH, Operators(Administer), get(queue_setup::show)),
        ("/change/sound", Operators(Administer), post(queue_setup::remove_sound)),
        (guard::UPLOAD_PATH, Operators(Administer), post(queue_setup::upload)),
        (document::PATH, Operators(Administer), get(document::show).post(document::submit)),
        form::<route::Route>(),
        form::<Barring>(),
        form::<Group>(),
        form::<Queue>(),
        form::<RingGroup>(),
        form::<Account>(),
        form::<Trunk>(),
        form::<Number>(),
        form::<BlockedCaller>(),
        form::<User>(),
    ]
}

fn form<S: Subject>() -> Route {
    (S::PATH, edit::audience::<S>(), get(edit::show::<S>).post(edit::submit::<S>))
}

/// All addresses behind the login, such as `/calls/{id}`.
pub fn addresses() -> Vec<&'static str> {
    table().into_iter().map(|(address, ..)| address).collect()
}

pub(crate) fn router(gate: Arc<Gate>) -> Router {
    let below_prefix = from_fn_with_state(gate.entrances.prefix.clone(), prefix::apply);
    let mut pages = Router::new()
        .route("/login", get(login::show).post(login::with_password))
        .route("/login/sso", get(login::begin_sign_on))
        .route(login::CALLBACK, get(login::finish_sign_on))
        .route(CELLS, get(cells::leave))
        .route_layer(DefaultBodyLimit::max(LOGIN_BYTES_MAX));
    for (address, audience, handlers) in table() {
        let guard = from_fn_with_state((Arc::clone(&gate), audience), guard::guard);
        pages = pages.route(address, handlers.layer(guard));
    }
    let routes = assets::router().merge(pages.with_state(gate));
    let routes = Router::new().fallback_service(routes).layer(from_fn(cells::apply));
    Router::new().fallback_service(routes).layer(below_prefix).layer(map_response(guard::harden))
}
