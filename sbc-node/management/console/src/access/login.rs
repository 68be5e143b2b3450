//! Signing in, with a password or through an OpenID Connect provider, and signing out.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::extract::{FromRequest as _, Query, Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Form};
use sbc_files::time::unix_ms;
use serde::Deserialize;
use tokio::time::timeout;

use super::cookie::Cookie;
use super::entrance::Entrance;
use super::gate::Gate;
use super::guard::FORM_WITHIN;
use super::sessions::{CheckedPassword, Session};
use crate::accounts::{Account, NAME_BYTES_MAX};
use crate::oidc::Callback;
use crate::role::Rights;
use crate::show::inline::prose;
use crate::show::table::Note;
use crate::show::tone::Tone;
use crate::show::{address, respond, words};

/// The redirect URI: the path to which the provider sends the browser back.
pub(crate) const CALLBACK: &str = "/login/sso/done";
/// The time for which an attempt waits while other passwords are checked.
const TURN_WITHIN: Duration = Duration::from_secs(10);
const WRONG: &str = "The name or the password is wrong.";
const UNREADABLE: &str = "The file of accounts cannot be read. The log of this node says why.";
const NO_ACCOUNTS: &str = "This node has no accounts yet. Make one with `sbcctl accounts add`, or \
                           set `accounts` in `[console]` and use `sbc-node account add`.";
const NO_TENANT: &str = "The tenant of this account is not served here.";
const NO_SIGN_ON: &str = "Single sign-on is not configured on this node.";

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage<'a> {
    note: Option<Note>,
    next: &'a str,
    name: &'a str,
    has_accounts: bool,
    /// Label and address of the button for single sign-on.
    sign_on: Option<(&'a str, String)>,
}

/// The reason why a sign-in is refused.
struct Refusal(StatusCode, String);

impl Refusal {
    fn forbidden(why: impl ToString) -> Refusal {
        Refusal(StatusCode::FORBIDDEN, words::sentence(&why.to_string()))
    }

    fn unavailable(why: impl ToString) -> Refusal {
        Refusal(StatusCode::SERVICE_UNAVAILABLE, words::sentence(&why.to_string()))
    }

    async fn page(self, gate: &Gate, next: &str, name: &str) -> Response {
        page(gate, self.0, Some(Note::new(Tone::Bad, prose(&self.1))), next, name).await
    }
}

async fn page(
    gate: &Gate,
    status: StatusCode,
    mut note: Option<Note>,
    next: &str,
    name: &str,
) -> Response {
    let next = address::local(next);
    let begin = address::with_query("/login/sso", &[("next", next)]);
    let sign_on = gate.sign_on.as_ref().map(|(settings, _)| (settings.label.as_str(), begin));
    // If the file cannot be read, the form is still shown, and a sign-in reports the error.
    let has_accounts = !gate.accounts().await.is_ok_and(|accounts| accounts.is_empty());
    if !has_accounts && sign_on.is_none() {
        note = Some(Note::new(Tone::Warn, prose(NO_ACCOUNTS)));
    }
    respond(status, &LoginPage { note, next, name, has_accounts, sign_on })
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Arrival {
    next: String,
    ended: String,
}

pub(crate) async fn show(
    State(gate): State<Arc<Gate>>,
    Query(arrival): Query<Arrival>,
) -> Response {
    let ended = Note::new(Tone::Info, "Your session has ended. Sign in to continue.");
    let note = (!arrival.ended.is_empty()).then_some(ended);
    page(&gate, StatusCode::OK, note, &arrival.next, "").await
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Credentials {
    name: String,
    password: String,
    next: String,
}

pub(crate) async fn with_password(
    State(gate): State<Arc<Gate>>,
    Extension(remote): Extension<SocketAddr>,
    request: Request,
) -> Response {
    let entrance = gate.entrances.of(request.headers());
    if let Err(why) = entrance.check_origin(request.headers()) {
        return Refusal::forbidden(why).page(&gate, "", "").await;
    }
    let form = timeout(FORM_WITHIN, Form::from_request(request, &())).await;
    let Ok(Ok(Form(Credentials { name, password, next }))) = form else {
        let refusal = Refusal(StatusCode::BAD_REQUEST, "The form cannot be read.".to_owned());
        return refusal.page(&gate, "", "").await;
    };
    match check_password(&gate, name.trim(), password, remote.ip()).await {
        Ok(account) if gate.has_lost_tenant(&account.rights) => {
            Refusal::forbidden(NO_TENANT).page(&gate, &next, &name).await
        }
        Ok(account) => {
            let mark = account.password_mark();
            let is_shared = gate.shared_account(&account.name, &mark).is_some();
            let checked = CheckedPassword { node: gate.node_name(), mark, is_shared };
            admit(&gate, &entrance, account.name, account.rights, Some(checked), remote, &next)
                .await
        }
        Err(refusal) => refusal.page(&gate, &next, &name).await,
    }
}

async fn check_password(
    gate: &Gate,
    name: &str,
    password: String,
    from: IpAddr,
) -> Result<Account, Refusal> {
    if name.len() > NAME_BYTES_MAX {
        return Err(Refusal::forbidden(WRONG));
    }
    let throttle = || gate.throttle.lock();
    throttle().attempt(unix_ms(), name, from).map_err(|wait_ms| {
        let why = format!("Too many wrong passwords. Try again in {} s.", wait_ms.div_ceil(1_000));
        Refusal(StatusCode::TOO_MANY_REQUESTS, why)
    })?;
    let turn = timeout(TURN_WITHIN, Arc::clone(&gate.password_checks).acquire_owned()).await;
    let Ok(Ok(turn)) = turn else {
        return Err(Refusal::unavailable("Too many people are signing in. Try again."));
    };
    let accounts = gate.accounts().await.map_err(|error| {
        tracing::warn!(%error, "the accounts of the console cannot be read");
        Refusal::unavailable(UNREADABLE)
    })?;
    let own = accounts.iter().find(|account| account.name == name).cloned();
    // An unknown name costs the same time, so that the delay does not reveal which names exist.
    let checked = own.clone().or(accounts.into_iter().next());
    let fits = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        checked.is_some_and(|account| account.has_password(&password))
    });
    let fits = fits.await.map_err(Refusal::unavailable)?;
    match own {
        Some(account) if fits => {
            throttle().succeeded(name, from);
            Ok(account)
        }
        // An unknown name may be a password in the wrong field, so it is not logged.
        own => {
            let account = own.map(|account| account.name);
            tracing::info!(account, %from, "wrong name or password at the console");
            Err(Refusal::forbidden(WRONG))
        }
    }
}

pub(crate) async fn begin_sign_on(
    State(gate): State<Arc<Gate>>,
    Query(arrival): Query<Arrival>,
    headers: HeaderMap,
) -> Response {
    let next = address::local(&arrival.next);
    let Some((_, provider)) = &gate.sign_on else {
        return Refusal::forbidden(NO_SIGN_ON).page(&gate, next, "").await;
    };
    let entrance = gate.entrances.of(&headers);
    let callback = [entrance.origin.as_str(), gate.entrances.prefix.as_str(), CALLBACK].concat();
    match provider.begin(&callback, next).await {
        Ok(begun) => {
            let mut response = Redirect::to(&begun.url).into_response();
            entrance.cookies.set(&mut response, Cookie::SignOn, &begun.cookie);
            response
        }
        Err(error) => {
            tracing::warn!(%error, "single sign-on cannot begin");
            Refusal::unavailable(error).page(&gate, next, "").await
        }
    }
}

pub(crate) async fn finish_sign_on(
    State(gate): State<Arc<Gate>>,
    Extension(remote): Extension<SocketAddr>,
    Query(callback): Query<Callback>,
    headers: HeaderMap,
) -> Response {
    let entrance = gate.entrances.of(&headers);
    let cookie = entrance.cookies.read(&headers, Cookie::SignOn);
    let mut response = match check_sign_on(&gate, &callback, cookie).await {
        Ok((account, rights, next)) => {
            admit(&gate, &entrance, account, rights, None, remote, &next).await
        }
        Err(refusal) => {
            tracing::info!(from = %remote.ip(), why = ?refusal.1, "single sign-on refused");
            refusal.page(&gate, "", "").await
        }
    };
    entrance.cookies.clear(&mut response, Cookie::SignOn);
    response
}

/// Returns the person's name and rights, and the page that was asked for.
async fn check_sign_on(
    gate: &Gate,
    callback: &Callback,
    cookie: Option<&str>,
) -> Result<(String, Rights, String), Refusal> {
    let (settings, provider) =
        gate.sign_on.as_ref().ok_or_else(|| Refusal::forbidden(NO_SIGN_ON))?;
    let identity = provider.finish(callback, cookie).await.map_err(Refusal::forbidden)?;
    let name = &identity.name[..identity.name.floor_char_boundary(NAME_BYTES_MAX)];
    if let Some(rights) = settings.rights_of(&identity.groups) {
        return Ok((name.to_owned(), rights, identity.return_to));
    }
    let claim = &settings.provider.groups_claim;
    let why = match identity.groups.join(", ").as_str() {
        "" => format!("names no group in the claim `{claim}`"),
        groups => format!("none of these groups has a role in `[console.oidc]`: {groups}"),
    };
    Err(Refusal::forbidden(format!("The provider knows you as {name}, but {why}")))
}

async fn admit(
    gate: &Gate,
    entrance: &Entrance,
    account: String,
    rights: Rights,
    password: Option<CheckedPassword>,
    remote: SocketAddr,
    next: &str,
) -> Response {
    tracing::info!(account, role = %rights, from = %remote.ip(), "signed in at the console");
    let now_ms = unix_ms();
    let clock_offset_ms = sbc_files::time::offset_ms();
    let session =
        Session { account, rights, password, began_ms: now_ms, used_ms: now_ms, clock_offset_ms };
    let cookie = gate.sessions.begin(session).await;
    let mut response = Redirect::to(address::local(next)).into_response();
    entrance.cookies.set(&mut response, Cookie::Session, &cookie);
    response
}

pub(crate) async fn sign_out(State(gate): State<Arc<Gate>>, headers: HeaderMap) -> Response {
    let entrance = gate.entrances.of(&headers);
    if let Some(cookie) = entrance.cookies.read(&headers, Cookie::Session) {
        gate.sessions.end(unix_ms(), cookie).await;
    }
    let mut response = Redirect::to("/login").into_response();
    entrance.cookies.clear(&mut response, Cookie::Session);
    response
}
