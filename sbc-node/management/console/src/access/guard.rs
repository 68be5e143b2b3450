//! The checks before each page, and the headers after it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{FromRequest as _, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Form};
use data_encoding::BASE64URL_NOPAD;
use sbc_files::time::unix_ms;

use super::audit::Attempt;
use super::cells::{self, Chosen};
use super::cookie::Cookie;
use super::entrance::Entrance;
use super::gate::{Gate, PAGES_MAX};
use super::prefix::FromRoot;
use crate::ask::{Ask, Person};
use crate::context::{Audience, ChangeNotice, FleetView, RequestContext};
use crate::role::Role;
use crate::secret::{self, SessionKey};
use crate::show::address;
use crate::show::inline::prose;
use crate::show::table::Note;
use crate::show::tone::Tone;

/// Enough for a configuration that is pasted to be checked.
const FORM_BYTES_MAX: usize = 1 << 20;
/// The only address that takes a file, and its limits.
pub(crate) const UPLOAD_PATH: &str = "/upload/sound";
const UPLOAD_BYTES_MAX: usize = 65 << 20;
const UPLOAD_WITHIN: Duration = Duration::from_secs(180);
const UPLOAD_FIELDS_MAX: usize = 8;
pub(super) const FORM_WITHIN: Duration = Duration::from_secs(15);
/// The outcome has to fit into a cookie.
const OUTCOME_CHARS_MAX: usize = 450;
/// The script sets this header when it refreshes a page. That is not use of the session.
const REFRESH: &str = "sbc-refresh";

const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         media-src 'self'; connect-src 'self'; form-action 'self'; frame-ancestors 'none'; \
         base-uri 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    // With `no-referrer`, browsers would not name the origin of a form.
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// Adds the headers that a response has not set itself.
pub(crate) async fn harden(mut response: Response) -> Response {
    for (name, value) in HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

/// Passes on the requests of the people in the audience, with a [`RequestContext`] as an extension.
pub(crate) async fn guard(
    State((gate, audience)): State<(Arc<Gate>, Audience)>,
    Extension(remote): Extension<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, mut body) = request.into_parts();
    let entrance = gate.entrances.of(&parts.headers);
    let is_change = audience.role() > Role::View && !is_reading(&parts);
    let log = is_change.then_some(&*gate.cluster);
    let mut attempt = Attempt::new(log, &parts, remote.ip().to_canonical());
    let Some(mut context) = identify(&gate, &entrance, &parts, remote).await else {
        attempt.refused("There is no session.");
        return to_login(&gate, &entrance, &parts);
    };
    attempt.account = Some(context.ask.person.account.clone());
    let Ok(_permit) = gate.pages.try_acquire() else {
        let what = format!("This node is already serving its limit of {PAGES_MAX} pages at once.");
        attempt.refused(&what);
        let note = Note::new(Tone::Warn, what).advice("Try again, or use another node.");
        return context.problem(StatusCode::SERVICE_UNAVAILABLE, "Busy", note);
    };
    let mut checked = check_audience(&context, audience);
    if !is_reading(&parts) {
        // Only a person who may upload makes the node hold a large body.
        let is_upload = parts.uri.path() == UPLOAD_PATH
            && checked.is_ok()
            && entrance.check_origin(&parts.headers).is_ok();
        let form = match is_upload {
            true => read_upload(&parts.headers, body).await.ok_or(UPLOAD_FAULT),
            false => read_form(&parts.headers, body).await.ok_or(FORM_FAULT),
        };
        checked = checked.and(check_form(&entrance, &context, &parts.headers, &form));
        let (bytes, fields) = form.unwrap_or_default();
        if is_upload {
            parts.extensions.insert(Upload { file: bytes, fields: fields.clone() });
            body = Body::empty();
        } else {
            body = Body::from(bytes);
        }
        attempt.form = fields;
    }
    if let Err(why) = checked {
        attempt.refused(&why);
        return refuse(&context, &why);
    }
    if let Err((status, why)) = cells::reach(&gate, &mut context, &parts).await {
        attempt.refused(&why);
        return context.problem(status, "Not available", Note::new(Tone::Bad, why));
    }
    let shows_outcome = context.outcome.is_some();
    let context = Arc::new(context);
    parts.extensions.insert(Arc::clone(&context));
    let mut response = next.run(Request::from_parts(parts, body)).await;
    attempt.handled(&context.ask, &response);
    if let Some(mut outcome) = response.extensions_mut().remove::<ChangeNotice>() {
        for note in context.ask.notes() {
            outcome.text = format!("{} {note}", outcome.text.trim_end());
        }
        entrance.cookies.set(&mut response, Cookie::Outcome, &encode(outcome));
    } else if shows_outcome {
        entrance.cookies.clear(&mut response, Cookie::Outcome);
    }
    response
}

async fn identify(
    gate: &Gate,
    entrance: &Entrance,
    parts: &Parts,
    remote: SocketAddr,
) -> Option<RequestContext> {
    let now_ms = unix_ms();
    let cookie = entrance.cookies.read(&parts.headers, Cookie::Session)?;
    let session = gate.sessions.find(now_ms, cookie)?;
    let rights = gate.rights_of(&session).await?;
    let mut outcome = None;
    if !parts.headers.contains_key(REFRESH) {
        gate.sessions.note_use(now_ms, cookie, &session);
        outcome = entrance.cookies.read(&parts.headers, Cookie::Outcome).and_then(decode);
    }
    let person = Person { account: session.account, rights, source: remote.ip().to_canonical() };
    Some(RequestContext {
        ask: Ask::new(gate.cluster.nodes(), person),
        fleet: FleetView::default(),
        token: secret::hash("form", cookie),
        session_key: SessionKey::new(cookie),
        address: page_of(gate, entrance, parts),
        outcome,
    })
}

fn is_reading(parts: &Parts) -> bool {
    [Method::GET, Method::HEAD].contains(&parts.method)
}

/// The page that is asked for, or the one that has sent a form.
fn page_of(gate: &Gate, entrance: &Entrance, parts: &Parts) -> String {
    let page = if is_reading(parts) {
        parts.uri.path_and_query().map(ToString::to_string)
    } else {
        let page = entrance.referrer(&parts.headers).map(|page| gate.entrances.prefix.strip(page));
        page.map(|page| cells::prefix_of(&page).unwrap_or_default().strip(&page))
    };
    address::local(&page.unwrap_or_default()).to_owned()
}

fn to_login(gate: &Gate, entrance: &Entrance, parts: &Parts) -> Response {
    let had_session = entrance.cookies.read(&parts.headers, Cookie::Session).is_some();
    let cell = parts.extensions.get::<Chosen>().map_or("", |Chosen(prefix)| prefix.as_str());
    let page = format!("{cell}{}", page_of(gate, entrance, parts));
    let next = if page == "/" { "" } else { &page };
    let ended = if had_session { "yes" } else { "" };
    let login = address::with_query("/login", &[("next", next), ("ended", ended)]);
    (Extension(FromRoot), Redirect::to(&login)).into_response()
}

fn refuse(context: &RequestContext, why: &str) -> Response {
    let note = Note::new(Tone::Bad, prose(why)).advice("Nothing was changed.");
    context.problem(StatusCode::FORBIDDEN, "Not allowed", note)
}

fn check_audience(context: &RequestContext, audience: Audience) -> Result<(), String> {
    let (needed, role) = (audience.role(), context.ask.person.rights.role);
    if context.is_in(audience) {
        return Ok(());
    }
    if role >= needed {
        return Err("This is for the operator, and not for a tenant's login.".to_owned());
    }
    Err(format!("This needs the role {needed}, and yours is {role}."))
}

/// A form as it has arrived, and its fields.
type SentForm = (Bytes, BTreeMap<String, String>);

const FORM_FAULT: &str = "The form is larger than 1 MiB, or did not arrive completely.";
const UPLOAD_FAULT: &str = "The file is larger than 64 MiB, or did not arrive completely.";

/// A form with a file.
#[derive(Clone)]
pub(crate) struct Upload {
    pub(crate) file: Bytes,
    pub(crate) fields: BTreeMap<String, String>,
}

/// The file and the other fields of `multipart/form-data` (RFC 7578).
async fn read_upload(headers: &HeaderMap, body: Body) -> Option<SentForm> {
    let boundary = multer::parse_boundary(headers.get(CONTENT_TYPE)?.to_str().ok()?).ok()?;
    let whole = tokio::time::timeout(UPLOAD_WITHIN, to_bytes(body, UPLOAD_BYTES_MAX)).await.ok()?;
    let mut parts = multer::Multipart::new(futures_util::stream::iter([whole]), boundary);
    let (mut file, mut fields) = SentForm::default();
    for _ in 0..=UPLOAD_FIELDS_MAX {
        let Some(part) = parts.next_field().await.ok()? else { return Some((file, fields)) };
        let name = part.name()?.to_owned();
        let value = part.bytes().await.ok()?;
        match name.as_str() {
            "file" => file = value,
            _ if value.len() > FORM_BYTES_MAX => return None,
            _ => _ = fields.insert(name, String::from_utf8_lossy(&value).into_owned()),
        }
    }
    None
}

/// `None` if the form is too large or incomplete. A body of another type has no fields.
async fn read_form(headers: &HeaderMap, body: Body) -> Option<SentForm> {
    let form =
        tokio::time::timeout(FORM_WITHIN, to_bytes(body, FORM_BYTES_MAX)).await.ok()?.ok()?;
    let mut copy = Request::new(Body::from(form.clone()));
    *copy.method_mut() = Method::POST;
    *copy.headers_mut() = headers.clone();
    let fields = Form::<BTreeMap<String, String>>::from_request(copy, &()).await;
    Some((form, fields.map(|Form(fields)| fields).unwrap_or_default()))
}

/// Checks that a page of this session has sent the form.
fn check_form(
    entrance: &Entrance,
    context: &RequestContext,
    headers: &HeaderMap,
    form: &Result<SentForm, &str>,
) -> Result<(), String> {
    entrance.check_origin(headers)?;
    let (_, fields) = form.as_ref().map_err(|fault| (*fault).to_owned())?;
    match fields.get("token").is_some_and(|token| secret::same(token, &context.token)) {
        true => Ok(()),
        false => Err("The form belongs to another session. Reload the page.".to_owned()),
    }
}

fn encode(outcome: ChangeNotice) -> String {
    let text = outcome.text.chars().take(OUTCOME_CHARS_MAX).collect();
    BASE64URL_NOPAD
        .encode(&serde_json::to_vec(&ChangeNotice { text, ..outcome }).unwrap_or_default())
}

fn decode(cookie: &str) -> Option<ChangeNotice> {
    serde_json::from_slice(&BASE64URL_NOPAD.decode(cookie.as_bytes()).ok()?).ok()
}
