//! Twilio's Calls resource. Its credentials are those of one bot, open nothing else, and reach the node only
//! through the gateway to bots, with the name of that bot's trunk.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use axum::{Extension, Json, Router};
use bytes::Bytes;
use data_encoding::BASE64;
use sbc_bot_types::{BotSettings, CallsError, CallsReply, CallsRequest};
use sbc_runtime::Context;
use sbc_runtime::audit::ChangeOutcome;
use sha2::{Digest as _, Sha256};

use super::audit;
use super::scope::Holder;

/// Twilio's number for wrong credentials.
const NOT_AUTHENTICATED: u32 = 20_003;

/// The bot whose credentials a request has.
#[derive(Clone)]
struct Account {
    trunk: Arc<str>,
    sid: String,
}

pub(super) fn routes(context: &Arc<Context>) -> Router {
    Router::new()
        .route("/2010-04-01/{*rest}", any(serve))
        .route_layer(from_fn_with_state(Arc::clone(context), admit))
        .with_state(Arc::clone(context))
}

async fn admit(State(context): State<Arc<Context>>, mut request: Request, next: Next) -> Response {
    let account =
        account(&context.running.load().config.bots, request.headers(), request.uri().path());
    let Some(account) = account else {
        let reason = "the account-sid or the secret is missing or wrong";
        audit::refused(&context, &request, None, reason);
        let error = CallsError { code: NOT_AUTHENTICATED, ..CallsError::of_status(401, reason) };
        // Some clients send their credentials only after a challenge.
        return ([(header::WWW_AUTHENTICATE, "Basic realm=\"bots\"")], refusal(error))
            .into_response();
    };
    let holder = Holder::Bot(account.trunk.to_string());
    request.extensions_mut().insert(account);
    audit::audited(context, holder, request, next).await
}

/// It compares digests, so that the time reveals nothing about a secret.
fn account(bots: &[BotSettings], headers: &HeaderMap, path: &str) -> Option<Account> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("Basic") {
        return None;
    }
    let credentials = String::from_utf8(BASE64.decode(encoded.trim().as_bytes()).ok()?).ok()?;
    let (user, password) = credentials.split_once(':')?;
    // A client with an API key sends that key's SID as its user, and names its account only in the path.
    let user = if user.starts_with("SK") { path.split('/').nth(3)? } else { user };
    let given = Sha256::digest(password);
    let bot = bots.iter().find(|bot| {
        bot.credentials()
            .is_some_and(|(sid, secret)| sid == user && Sha256::digest(secret.expose()) == given)
    })?;
    Some(Account { trunk: Arc::clone(&bot.trunk), sid: user.to_owned() })
}

async fn serve(
    State(context): State<Arc<Context>>,
    Extension(account): Extension<Account>,
    method: Method,
    uri: Uri,
    body: Bytes,
) -> Response {
    let request = read(&account.sid, &method, uri.path(), &body);
    let is_new = matches!(request, Ok(CallsRequest::Create(_)));
    let reply: CallsReply = match (request, &context.bots) {
        (Ok(request), Some(bots)) => bots.serve_calls(&account.trunk, request).await,
        (Ok(_), None) => Err(CallsError::of_status(404, "this build has no gateway to bots")),
        (Err(error), _) => Err(error),
    };
    let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    match reply {
        Ok(call) => (status, [(header::CONTENT_TYPE, "application/json")], call).into_response(),
        Err(error) => refusal(error),
    }
}

fn read(own: &str, method: &Method, path: &str, body: &[u8]) -> Result<CallsRequest, CallsError> {
    let form = || form_urlencoded::parse(body).into_owned().collect();
    let parts: Vec<&str> = path.strip_suffix(".json").unwrap_or(path).split('/').collect();
    let below_account = match parts[..] {
        ["", _, "Accounts", account, ref rest @ ..] if account == own => rest,
        _ => &[],
    };
    match (below_account, method.as_str()) {
        (["Calls"], "POST") => Ok(CallsRequest::Create(form())),
        (["Calls", sid], "GET") => Ok(CallsRequest::Fetch((*sid).to_owned())),
        (["Calls", sid], "POST") => Ok(CallsRequest::Update((*sid).to_owned(), form())),
        (["Calls"] | ["Calls", _], _) => {
            Err(CallsError::of_status(405, "calls can be created, fetched and updated"))
        }
        (_, _) => Err(CallsError::of_status(404, "only the Calls of your own account exist here")),
    }
}

fn refusal(error: CallsError) -> Response {
    let status = StatusCode::from_u16(error.status).unwrap_or(StatusCode::BAD_REQUEST);
    (status, Extension(ChangeOutcome::Refused(error.message.clone())), Json(error)).into_response()
}

#[cfg(test)]
mod tests {
    use sbc_base::secret::Secret;

    use super::*;

    #[test]
    fn credentials_name_the_one_trunk_that_has_both() {
        let bot = |trunk: &str, account: Option<&str>, secret: Option<&str>| BotSettings {
            account: account.map(Arc::from),
            secret: secret.map(Secret::new),
            ..BotSettings::new(trunk.into(), ([127, 1, 1, 1], 5060).into(), String::new())
        };
        let bots = [
            bot("a", Some("AC1"), Some("one:1")),
            bot("b", Some("AC2"), Some("two")),
            bot("signs", None, Some("three")),
            bot("open", Some("AC4"), None),
        ];
        for (credentials, trunk) in [
            ("AC1:one:1", Some("a")),
            ("AC2:two", Some("b")),
            ("AC1:two", None),
            ("SK7:two", Some("b")),
            ("SK7:one:1", None),
            ("signs:three", None),
            (":three", None),
            ("AC4:", None),
        ] {
            let value = format!("basic {}", BASE64.encode(credentials.as_bytes()));
            let headers = HeaderMap::from_iter([(header::AUTHORIZATION, value.parse().unwrap())]);
            let found = account(&bots, &headers, "/2010-04-01/Accounts/AC2/Calls.json")
                .map(|account| account.trunk);
            assert_eq!(found.as_deref(), trunk, "{credentials}");
        }
    }

    #[test]
    fn only_the_calls_of_the_own_account_have_a_path() {
        let read = |method: Method, path: &str| {
            read("AC1", &method, &format!("/2010-04-01/Accounts/{path}"), b"To=%2B1&To=a+b")
        };
        let form =
            [("To", "+1"), ("To", "a b")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(read(Method::POST, "AC1/Calls.json"), Ok(CallsRequest::Create(form.into())));
        assert_eq!(read(Method::GET, "AC1/Calls/CA1.json"), Ok(CallsRequest::Fetch("CA1".into())));
        for (method, path, status) in [
            (Method::POST, "AC2/Calls.json", 404),
            (Method::POST, "AC1/Messages.json", 404),
            (Method::POST, "AC1/Calls/CA1/Recordings.json", 404),
            (Method::GET, "AC1/Calls.json", 405),
            (Method::DELETE, "AC1/Calls/CA1.json", 405),
        ] {
            assert_eq!(read(method, path).unwrap_err().status, status, "{path}");
        }
    }
}
