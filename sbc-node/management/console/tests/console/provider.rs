//! An OpenID Connect provider on the loopback interface.
//!
//! It asks for no password, but checks the client's secret, the code, the redirect URI and PKCE.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use axum::extract::{Form, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use parking_lot::{Mutex, MutexGuard};
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair};
use sbc_base::secret::Secret;
use sbc_console::oidc::{Callback, Settings};
use sbc_files::time::unix_ms;
use sbc_http::Url;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

const CLIENT_ID: &str = "console";
const CLIENT_SECRET: &str = "mock secret/+";
const BASIC_CREDENTIALS: &str = "console:mock+secret%2F%2B";

type Parameters = HashMap<String, String>;

struct Realm {
    issuer: String,
    key: EcdsaKeyPair,
    name: String,
    groups: Vec<String>,
    /// The requests whose code has not been used, by code.
    grants: HashMap<String, Parameters>,
    codes_issued: u64,
    /// Members that replace those of the documents `discovery`, `claims`, `keys` and `userinfo`.
    changes: Value,
}

#[derive(Clone)]
struct Shared(Arc<Mutex<Realm>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Realm> {
        self.0.lock()
    }
}

/// It stops when it is dropped.
pub(crate) struct MockProvider {
    realm: Shared,
    server: JoinHandle<io::Result<()>>,
}

impl MockProvider {
    pub(crate) async fn start() -> io::Result<MockProvider> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let realm = Shared(Arc::new(Mutex::new(Realm {
            issuer: format!("http://{}", listener.local_addr()?),
            key: new_key(),
            name: "nobody".to_owned(),
            groups: Vec::new(),
            grants: HashMap::new(),
            codes_issued: 0,
            changes: json!({}),
        })));
        let routes = Router::new()
            .route("/.well-known/openid-configuration", get(discovery))
            .route("/authorize", get(authorize))
            .route("/token", post(token))
            .route("/keys", get(keys))
            .route("/userinfo", get(userinfo))
            .with_state(realm.clone());
        let server = tokio::spawn(axum::serve(listener, routes).into_future());
        Ok(MockProvider { realm, server })
    }

    pub(crate) fn settings(&self) -> Settings {
        Settings {
            issuer: self.realm.lock().issuer.clone(),
            client_id: CLIENT_ID.to_owned(),
            client_secret: Some(Secret::new(CLIENT_SECRET)),
            scopes: vec!["profile".to_owned()],
            groups_claim: "groups".to_owned(),
            ca: None,
        }
    }

    /// Sets the person of the next sign-ins.
    pub(crate) fn sign_in_as(&self, name: &str, groups: &[&str]) {
        let mut realm = self.realm.lock();
        name.clone_into(&mut realm.name);
        realm.groups = groups.iter().map(|group| (*group).to_owned()).collect();
    }

    pub(crate) fn rotate_key(&self) {
        self.realm.lock().key = new_key();
    }

    /// Changes the next answers, as in `{"claims": {"aud": "another client"}}`. The other documents
    /// are `discovery`, `keys` and `userinfo`.
    pub(crate) fn change(&self, changes: Value) {
        self.realm.lock().changes = changes;
    }

    /// Does what a browser does with the URL of a sign-in. Returns the URL that leads back.
    pub(crate) async fn authorize(&self, url: &str) -> String {
        self.realm.lock().grant(parameters(url)).expect("a request for a code")
    }

    /// The query of a URL that leads back.
    pub(crate) fn callback(url: &str) -> Callback {
        serde_json::from_value(json!(parameters(url))).expect("all values are text")
    }
}

impl Drop for MockProvider {
    fn drop(&mut self) {
        self.server.abort();
    }
}

fn parameters(url: &str) -> Parameters {
    Url::parse(url).expect("a URL").query_pairs().into_owned().collect()
}

fn new_key() -> EcdsaKeyPair {
    let random = SystemRandom::new();
    let document = EcdsaKeyPair::generate_pkcs8(&ES256, &random).expect("random numbers");
    EcdsaKeyPair::from_pkcs8(&ES256, document.as_ref(), &random).expect("a key that ring has made")
}

impl Realm {
    fn changed(&self, name: &str, mut document: Value) -> Value {
        for (key, value) in self.changes[name].as_object().into_iter().flatten() {
            document[key] = value.clone();
        }
        document
    }

    fn grant(&mut self, request: Parameters) -> Option<String> {
        let is_valid = request.get("client_id")? == CLIENT_ID
            && request.get("response_type")? == "code"
            && request.get("code_challenge_method")? == "S256"
            && request.get("scope")?.split(' ').any(|scope| scope == "openid");
        if !is_valid {
            return None;
        }
        self.codes_issued += 1;
        let code = self.codes_issued.to_string();
        let answer = [("code", &code), ("state", request.get("state")?)];
        let url = Url::parse_with_params(request.get("redirect_uri")?, answer).ok()?;
        self.grants.insert(code, request);
        Some(url.into())
    }

    /// The ID token for a code, if the request fits the one that the code was issued for.
    fn redeem(&mut self, request: &Parameters) -> Option<String> {
        let grant = self.grants.remove(request.get("code")?)?;
        let challenge = digest(&SHA256, request.get("code_verifier")?.as_bytes());
        if *grant.get("code_challenge")? != BASE64URL_NOPAD.encode(challenge.as_ref())
            || grant.get("redirect_uri") != request.get("redirect_uri")
        {
            return None;
        }
        let claims = json!({
            "iss": self.issuer, "aud": CLIENT_ID, "exp": unix_ms() / 1_000 + 300,
            "nonce": grant.get("nonce"), "sub": format!("id of {}", self.name),
            "preferred_username": self.name, "groups": self.groups,
        });
        let parts = [json!({ "alg": "ES256" }), self.changed("claims", claims)];
        let message =
            parts.map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes())).join(".");
        let signature = self.key.sign(&SystemRandom::new(), message.as_bytes()).ok()?;
        Some(format!("{message}.{}", BASE64URL_NOPAD.encode(signature.as_ref())))
    }
}

async fn discovery(State(realm): State<Shared>) -> Json<Value> {
    let realm = realm.lock();
    let at = |path: &str| format!("{}/{path}", realm.issuer);
    let metadata = json!({
        "issuer": realm.issuer, "authorization_endpoint": at("authorize"),
        "token_endpoint": at("token"), "jwks_uri": at("keys"), "userinfo_endpoint": at("userinfo"),
    });
    Json(realm.changed("discovery", metadata))
}

async fn authorize(State(realm): State<Shared>, Query(request): Query<Parameters>) -> Response {
    match realm.lock().grant(request) {
        Some(url) => Redirect::to(&url).into_response(),
        None => StatusCode::BAD_REQUEST.into_response(),
    }
}

async fn token(
    State(realm): State<Shared>,
    headers: HeaderMap,
    Form(request): Form<Parameters>,
) -> (StatusCode, Json<Value>) {
    let mut realm = realm.lock();
    let methods = &realm.changes["discovery"]["token_endpoint_auth_methods_supported"];
    let is_client = if methods[0] == "client_secret_post" {
        request.get("client_secret").is_some_and(|secret| secret == CLIENT_SECRET)
    } else {
        let basic = format!("Basic {}", BASE64.encode(BASIC_CREDENTIALS.as_bytes()));
        headers.get(header::AUTHORIZATION).is_some_and(|given| *given == basic)
    };
    if !is_client {
        return (StatusCode::UNAUTHORIZED, Json(json!({ "error": "invalid_client" })));
    }
    match realm.redeem(&request) {
        Some(token) => {
            (StatusCode::OK, Json(json!({ "id_token": token, "access_token": "access" })))
        }
        None => (StatusCode::BAD_REQUEST, Json(json!({ "error": "invalid_grant" }))),
    }
}

async fn keys(State(realm): State<Shared>) -> Json<Value> {
    let realm = realm.lock();
    let (x, y) = realm.key.public_key().as_ref()[1..].split_at(32);
    let [x, y] = [x, y].map(|coordinate| BASE64URL_NOPAD.encode(coordinate));
    Json(
        realm.changed("keys", json!({ "keys": [{ "kty": "EC", "crv": "P-256", "x": x, "y": y }] })),
    )
}

async fn userinfo(State(realm): State<Shared>, headers: HeaderMap) -> Response {
    if headers.get(header::AUTHORIZATION).is_none_or(|given| given != "Bearer access") {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    let realm = realm.lock();
    Json(realm.changed("userinfo", json!({ "sub": format!("id of {}", realm.name) })))
        .into_response()
}
