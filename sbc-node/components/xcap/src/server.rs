//! The HTTP side: the login of a user, the limits, and the compare-and-set of a change.
//!
//! The listener serves nothing but XCAP, so a user's password opens nothing else.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{ConnectInfo, State};
use axum::http::header::{self, HeaderName};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use parking_lot::Mutex;
use sbc_contract::digest::{Credentials, Presented};
use sbc_contract::registrar::{DirectoryReply, WebLogin, WebRefusal};
use sbc_files::time::unix_ms;
use sbc_listen::Limits;
use sbc_policy::users::lookup::Lookup;
use sbc_runtime::{InForce, Running};
use sbc_table::{Terms, Write};

use crate::address::{Address, aor_in};
use crate::fault::Fault;
use crate::follower::has_rules;
use crate::request::{Effect, Request, Success, Verb};
use crate::store::{LISTS_PREFIX, RULES_PREFIX, SERVICES_PREFIX, Store};
use crate::usage::{CAPABILITIES, DOCUMENT_BYTES_MAX, Usage};

pub(crate) const LIMITS: Limits =
    Limits { server: "XCAP", connections_max: 512, wait_max: Duration::from_secs(15) };
pub(crate) const HEAD_BYTES_MAX: usize = 16_384;
/// The changes of one user at this node in a minute. Each puts the whole document into the log.
const WRITES_MAX: u32 = 120;
const MINUTE: Duration = Duration::from_secs(60);
/// A change starts again if another node has changed the document in the meantime.
const ATTEMPTS_MAX: usize = 8;
/// The longest address that fits into the name of an item.
const AOR_BYTES_MAX: usize = 110;

pub(crate) struct Server {
    running: Arc<InForce>,
    directory: Option<Arc<Lookup>>,
    /// Empty until the node has needed the documents.
    pub(crate) store: OnceLock<Arc<Store>>,
    /// The start of the present minute, and the changes of each user in it.
    writes: Mutex<(Instant, HashMap<String, u32>)>,
    /// By status.
    pub(crate) responses: Mutex<BTreeMap<u16, u64>>,
}

/// The reason why a request gets no document, or changes none.
enum Refusal {
    Fault(Fault),
    Login(WebRefusal),
    UnknownMethod,
    Unavailable,
    TooManyWrites,
    Full,
}

impl From<Fault> for Refusal {
    fn from(fault: Fault) -> Refusal {
        Refusal::Fault(fault)
    }
}

fn response(status: u16, headers: Vec<(HeaderName, String)>, body: String) -> Response {
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = (status, Body::from(body)).into_response();
    // RFC 4825 §9: a change of one node outdates other URLs, so caches must ask each time. A browser
    // must not run the markup of a user.
    let fixed = [(header::CACHE_CONTROL, "no-cache"), (header::CONTENT_SECURITY_POLICY, "sandbox")];
    for (name, value) in headers.into_iter().chain(fixed.map(|(name, it)| (name, it.to_owned()))) {
        if let Ok(value) = HeaderValue::try_from(value) {
            response.headers_mut().append(name, value);
        }
    }
    response
}

impl Refusal {
    fn response(self) -> Response {
        let with = |status, name, value: &str| {
            response(status, vec![(name, value.to_owned())], String::new())
        };
        let bare = |status| response(status, Vec::new(), String::new());
        match self {
            Refusal::Fault(Fault::ReadOnly) => with(405, header::ALLOW, "GET, HEAD"),
            Refusal::Fault(fault) => match fault.document() {
                Some(document) => {
                    let kind = (header::CONTENT_TYPE, "application/xcap-error+xml".to_owned());
                    response(fault.status(), vec![kind], document)
                }
                None => bare(fault.status()),
            },
            Refusal::Login(WebRefusal::Challenge { values, .. }) => {
                let challenges = values.into_iter().map(|it| (header::WWW_AUTHENTICATE, it));
                response(401, challenges.collect(), String::new())
            }
            Refusal::Login(WebRefusal::Malformed) => bare(400),
            Refusal::Login(WebRefusal::Forbidden) => bare(403),
            Refusal::UnknownMethod => with(405, header::ALLOW, "GET, HEAD, PUT, DELETE"),
            Refusal::Unavailable => with(503, header::RETRY_AFTER, "5"),
            Refusal::TooManyWrites => with(429, header::RETRY_AFTER, "60"),
            Refusal::Full => bare(507),
        }
    }
}

fn success(request: &Request, Success { status, etag, effect }: Success) -> Response {
    let mut headers = Vec::from_iter(etag.map(|etag| (header::ETAG, etag)));
    let Effect::Read(body) = effect else { return response(status, headers, String::new()) };
    headers.push((header::CONTENT_TYPE, request.media_type().to_owned()));
    response(status, headers, body)
}

/// All lines of a header. One that is not text stays a header that nothing matches.
fn text_of(head: &Parts, name: HeaderName) -> String {
    let lines = head.headers.get_all(name).into_iter();
    lines.map(|line| String::from_utf8_lossy(line.as_bytes())).collect::<Vec<_>>().join(",")
}

fn path_and_query(uri: &Uri) -> &str {
    uri.path_and_query().map_or("", |it| it.as_str())
}

/// The `uri` of credentials that are for this request. Some clients sign the whole URL.
fn signed_uri<'a>(authorization: &'a str, target: &'a str) -> &'a str {
    let Ok(Credentials { uri, .. }) = Credentials::parse(authorization) else { return target };
    let after_scheme = uri.strip_prefix("https://").or(uri.strip_prefix("http://"));
    let path = after_scheme.and_then(|rest| rest.get(rest.find('/')?..));
    if path == Some(target) { uri } else { target }
}

async fn handle(
    State(server): State<Arc<Server>>,
    ConnectInfo(remote): ConnectInfo<SocketAddr>,
    request: axum::extract::Request,
) -> Response {
    let (head, body) = request.into_parts();
    let answer = server.answer(remote.ip().to_canonical(), &head, body).await;
    let response = answer.unwrap_or_else(Refusal::response);
    *server.responses.lock().entry(response.status().as_u16()).or_default() += 1;
    response
}

impl Server {
    pub(crate) fn new(running: Arc<InForce>, directory: Option<Arc<Lookup>>) -> Server {
        let writes = Mutex::new((Instant::now(), HashMap::new()));
        Server { running, directory, store: OnceLock::new(), writes, responses: Mutex::default() }
    }

    pub(crate) fn router(self: Arc<Self>) -> Router {
        Router::new().fallback(handle).with_state(self)
    }

    async fn answer(&self, source: IpAddr, head: &Parts, body: Body) -> Result<Response, Refusal> {
        let body = to_bytes(body, DOCUMENT_BYTES_MAX).await.map_err(|_| Fault::TooLarge)?;
        let running = self.running.load_full();
        check_ban(&running, source)?;
        let verb = match head.method {
            Method::GET | Method::HEAD => Verb::Get,
            Method::PUT => Verb::Put,
            Method::DELETE => Verb::Delete,
            _ => return Err(Refusal::UnknownMethod),
        };
        let request = Arc::new(Request {
            verb,
            address: Address::parse(path_and_query(&head.uri))?,
            content_type: text_of(head, header::CONTENT_TYPE),
            if_match: text_of(head, header::IF_MATCH),
            if_none_match: text_of(head, header::IF_NONE_MATCH),
            body,
        });
        // The capabilities name no tenant whose realm could challenge, and are no secret.
        let Some(user) = &request.address.user else {
            return Ok(success(&request, request.apply(Some(CAPABILITIES))?));
        };
        let store = self.store.get().filter(|_| has_rules(&running.config));
        let store = store.ok_or(Refusal::Unavailable)?;
        let aor = self.log_in(&running, source, head, user, &request.body).await?;
        // The address under which the documents are stored shows only once they are known.
        let registrar = running.core.registrar.as_ref().filter(|_| store.can_serve(&aor));
        let aor = store.rows.lock().address_of(&registrar.ok_or(Refusal::Unavailable)?.users, &aor);
        Ok(success(&request, self.carry_out(store, &aor, &request).await?))
    }

    /// Returns the main address of the user with this XUI, if that user has sent the request.
    async fn log_in(
        &self,
        running: &Running,
        source: IpAddr,
        head: &Parts,
        xui: &str,
        body: &[u8],
    ) -> Result<String, Refusal> {
        let registrar = running.core.registrar.as_ref().ok_or(Refusal::Unavailable)?;
        let home = registrar.policy.domains.first().ok_or(Fault::NotFound)?;
        let aor = aor_in(xui, home, &registrar.policy).ok_or(Fault::NotFound)?;
        let authorization = text_of(head, header::AUTHORIZATION);
        let login = WebLogin {
            policy: &registrar.policy,
            users: &registrar.users,
            replays: &registrar.replays,
            aor: &aor,
            presented: Presented {
                authorization: &authorization,
                method: head.method.as_str(),
                request_uri: signed_uri(&authorization, path_and_query(&head.uri)),
                body,
                source: Some(source),
            },
            now: Instant::now(),
            now_s: unix_ms() / 1_000,
            salt: rand::random(),
        };
        let mut found = None;
        if let (Some(ask), Some(directory)) = (login.missing_user(), &self.directory) {
            match directory.find(&ask).await {
                DirectoryReply::Unavailable => return Err(Refusal::Unavailable),
                reply => found = Some((ask, reply)),
            }
            // Guesses that have waited together get no more answers than those in a row.
            check_ban(running, source)?;
        }
        let checked = login.check(found.as_ref().map(|(ask, reply)| (ask, reply)));
        if let (Err(WebRefusal::Challenge { wrong_password: true, .. }), Some(guard)) =
            (&checked, &running.core.guard)
        {
            guard.auth_failed(Instant::now(), source);
        }
        checked.map(str::to_owned).map_err(Refusal::Login)
    }

    async fn carry_out(
        &self,
        store: &Store,
        aor: &str,
        request: &Arc<Request>,
    ) -> Result<Success, Refusal> {
        if request.verb != Verb::Get {
            self.count_write(aor)?;
        }
        let key_prefix = match request.address.usage {
            Usage::Rules => RULES_PREFIX,
            Usage::Services => SERVICES_PREFIX,
            Usage::Lists | Usage::Capabilities => LISTS_PREFIX,
        };
        let key = [key_prefix, aor].concat();
        let lane = store.lane(aor).await.ok_or(Refusal::Unavailable)?;
        for _ in 0..ATTEMPTS_MAX {
            if !store.can_serve(aor) {
                break;
            }
            let old = store.document(key_prefix, aor);
            let (request, stored, held) = (Arc::clone(request), old.clone(), Arc::clone(&lane));
            let work = tokio::task::spawn_blocking(move || {
                let _lane = held;
                request.apply(stored.as_deref().map(String::from_utf8_lossy).as_deref())
            });
            let done = work.await.map_err(|_| Refusal::Unavailable)??;
            let Effect::Write(new) = &done.effect else { return Ok(done) };
            let new = new.clone().map(Bytes::from);
            let [old_bytes, new_bytes] = [&old, &new].map(|it| it.as_ref().map_or(0, Bytes::len));
            if aor.len() > AOR_BYTES_MAX || !store.rows.lock().has_room(&key, old_bytes, new_bytes)
            {
                return Err(Refusal::Full);
            }
            let name = store.rows.lock().documents.name(&key);
            let terms = Terms::InPlaceOf(old.clone().unwrap_or_default());
            if store.write(&lane, Write { name, value: new, terms }).await {
                return Ok(done);
            }
            // Nobody else has changed the document, so the log has not answered.
            if store.document(key_prefix, aor) == old {
                break;
            }
        }
        Err(Refusal::Unavailable)
    }

    fn count_write(&self, aor: &str) -> Result<(), Refusal> {
        let (began, counts) = &mut *self.writes.lock();
        if began.elapsed() > MINUTE {
            *began = Instant::now();
            counts.clear();
        }
        let count = counts.entry(aor.to_owned()).or_default();
        *count = count.saturating_add(1);
        if *count > WRITES_MAX { Err(Refusal::TooManyWrites) } else { Ok(()) }
    }
}

/// A source that the guard has banned gets no verdict on its password.
fn check_ban(running: &Running, source: IpAddr) -> Result<(), Refusal> {
    match running.core.guard.as_ref().and_then(|guard| guard.find(Instant::now(), source)) {
        Some(_) => Err(Refusal::Login(WebRefusal::Forbidden)),
        None => Ok(()),
    }
}
