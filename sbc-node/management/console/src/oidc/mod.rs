//! Single sign-on by OpenID Connect: the authorization code flow with PKCE (RFC 7636).
//!
//! [`Provider::begin`] gives the address to send the browser to, and a cookie. The provider sends
//! the browser back with a [`Callback`], and [`Provider::finish`] says who has signed in. All that
//! belongs to a sign-in is in the cookie, so any node can finish it and no table can fill up.

mod claims;
mod error;
mod google;
mod response;
#[cfg(test)]
mod tests;
mod token;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use claims::Claims;
use data_encoding::BASE64URL_NOPAD;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use sbc_base::redact;
use sbc_base::secret::Secret;
use sbc_files::time::unix_ms;
use sbc_http::{Client, Url};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::{Mutex, Semaphore};

pub use error::Error;
use error::quote;
use response::{ANSWER_BYTES_MAX, ProviderResponse, secure_url};

/// The time for which the provider's addresses are used before it is asked for them again.
const DISCOVERY_LIFETIME: Duration = Duration::from_secs(600);
/// Sign-ins that may wait for the provider at a time.
const AT_ONCE: usize = 32;
/// Browsers drop a cookie of more than 4,096 bytes. A longer address is forgotten.
const RETURN_TO_BYTES_MAX: usize = 2_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The provider's address, below which `/.well-known/openid-configuration` is.
    pub issuer: String,
    pub client_id: String,
    /// `None` for a public client.
    pub client_secret: Option<Secret>,
    /// Asked for beside `openid`.
    pub scopes: Vec<String>,
    /// The claim with the groups: its name, or a path such as `realm_access.roles`.
    pub groups_claim: String,
    /// The authorities for the provider's certificate; `None` for those of the system.
    pub ca: Option<PathBuf>,
}

/// A sign-in that has begun.
pub struct Begun {
    /// The URL to which the browser is redirected.
    pub url: String,
    /// The value of a short-lived cookie that scripts cannot read.
    pub cookie: String,
}

/// The query with which the provider sends the browser back.
#[derive(Default, Deserialize)]
pub struct Callback {
    pub code: Option<String>,
    pub state: Option<String>,
    pub error: Option<String>,
    pub error_description: Option<String>,
}

/// The person who has signed in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The user name, or else the e-mail address, the full name or the subject.
    pub name: String,
    /// The provider's stable id for the person.
    pub subject: String,
    pub groups: Vec<String>,
    /// As given to [`Provider::begin`]. The browser has kept it, and may have changed it.
    pub return_to: String,
}

/// The content of the cookie.
#[derive(Serialize, Deserialize)]
struct Pending {
    state: String,
    nonce: String,
    verifier: String,
    redirect_uri: String,
    return_to: String,
}

/// The provider's description of itself (OpenID Connect Discovery §3).
#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

/// [`Metadata`] that has been checked.
struct Endpoints {
    issuer: String,
    authorization: Url,
    token: Url,
    keys: Url,
    userinfo: Option<Url>,
    wants_secret_in_body: bool,
    fetched: Instant,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: String,
    access_token: Option<String>,
}

/// The console as a client of one provider.
pub struct Provider {
    settings: Settings,
    client: Client,
    discovery: Url,
    endpoints: Mutex<Option<Arc<Endpoints>>>,
    turns: Semaphore,
}

impl Provider {
    /// The provider is not asked yet, so the console starts without it.
    ///
    /// # Errors
    /// The issuer is not a secure URL, or the authorities cannot be read.
    pub fn new(settings: Settings) -> Result<Provider, Error> {
        secure_url(&settings.issuer).map_err(Error::Settings)?;
        let issuer = settings.issuer.trim_end_matches('/');
        let discovery = format!("{issuer}/.well-known/openid-configuration");
        Ok(Provider {
            discovery: secure_url(&discovery).map_err(Error::Settings)?,
            client: Client::new(settings.ca.as_deref(), ANSWER_BYTES_MAX)
                .map_err(|error| Error::Settings(error.to_string()))?,
            settings,
            endpoints: Mutex::default(),
            turns: Semaphore::new(AT_ONCE),
        })
    }

    /// # Errors
    /// The provider does not describe itself.
    pub async fn begin(&self, redirect_uri: &str, return_to: &str) -> Result<Begun, Error> {
        let _turn = self.turns.try_acquire().map_err(|_| Error::Busy)?;
        let mut url = self.endpoints().await?.authorization.clone();
        let return_to = if return_to.len() > RETURN_TO_BYTES_MAX { "/" } else { return_to };
        let pending = Pending {
            state: random()?,
            nonce: random()?,
            verifier: random()?,
            redirect_uri: redirect_uri.to_owned(),
            return_to: return_to.to_owned(),
        };
        let mut scopes = vec!["openid"];
        scopes.extend(self.settings.scopes.iter().map(String::as_str).filter(|s| *s != "openid"));
        let challenge = digest(&SHA256, pending.verifier.as_bytes());
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.settings.client_id)
            .append_pair("redirect_uri", redirect_uri)
            .append_pair("scope", &scopes.join(" "))
            .append_pair("state", &pending.state)
            .append_pair("nonce", &pending.nonce)
            .append_pair("code_challenge", &BASE64URL_NOPAD.encode(challenge.as_ref()))
            .append_pair("code_challenge_method", "S256");
        let cookie = serde_json::to_vec(&pending).map_err(|e| Error::Settings(e.to_string()))?;
        Ok(Begun { url: url.into(), cookie: BASE64URL_NOPAD.encode(&cookie) })
    }

    /// # Errors
    /// The first check that has failed.
    pub async fn finish(
        &self,
        callback: &Callback,
        cookie: Option<&str>,
    ) -> Result<Identity, Error> {
        let cookie = cookie.and_then(|cookie| BASE64URL_NOPAD.decode(cookie.as_bytes()).ok());
        let pending = cookie.and_then(|cookie| serde_json::from_slice::<Pending>(&cookie).ok());
        let pending = pending.ok_or(Error::NotBegun)?;
        // This comes first, so that a link cannot put its own text on the login page.
        if callback.state.as_ref() != Some(&pending.state) {
            return Err(Error::OtherState);
        }
        if let Some(error) = &callback.error {
            return Err(Error::Refused(error::oauth(error, callback.error_description.as_deref())));
        }
        let Some(code) = &callback.code else {
            return Err(Error::Refused("it has sent no code".to_owned()));
        };
        let _turn = self.turns.try_acquire().map_err(|_| Error::Busy)?;
        let endpoints = self.endpoints().await?;
        let tokens = self.redeem(&endpoints, code, &pending).await?;
        // Sign-ins are rare, so the keys are fetched each time. A key rotation then takes effect at
        // once.
        let keys = self.get(&endpoints.keys).await?.document("a set of keys")?;
        let claims = token::signed_claims(&tokens.id_token, &keys)?;
        let expected = token::Expected {
            issuer: &endpoints.issuer,
            client_id: &self.settings.client_id,
            nonce: &pending.nonce,
            now_ms: unix_ms(),
        };
        let subject = expected.check(&claims)?.to_owned();
        let mut claims = Claims::new(claims);
        let groups_claim = &self.settings.groups_claim;
        // Some providers keep their tokens small, and have the groups only in the user information.
        if !claims.has(groups_claim) {
            match self.user_information(&endpoints, &tokens, &subject).await {
                Ok(more) => claims.add(more),
                // The ID token says why the groups are missing. Report that instead of this
                // failure.
                Err(_) if claims.is_left_out(groups_claim) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Identity {
            name: quote(claims.name().unwrap_or(&subject)),
            groups: claims.groups(groups_claim)?,
            subject,
            return_to: pending.return_to,
        })
    }

    async fn get(&self, url: &Url) -> Result<ProviderResponse, Error> {
        ProviderResponse::to(&self.client, self.client.get(url.clone()), url).await
    }

    async fn endpoints(&self) -> Result<Arc<Endpoints>, Error> {
        let known = self.endpoints.lock().await.clone();
        if let Some(known) = known.filter(|known| known.fetched.elapsed() < DISCOVERY_LIFETIME) {
            return Ok(known);
        }
        let endpoints = Arc::new(self.discover().await?);
        *self.endpoints.lock().await = Some(Arc::clone(&endpoints));
        Ok(endpoints)
    }

    async fn discover(&self) -> Result<Endpoints, Error> {
        let answer = self.get(&self.discovery).await?;
        let metadata: Metadata = answer.document("the description of an OpenID provider")?;
        // Discovery §4.3. Operators leave out the last slash, or add one.
        let expected = &self.settings.issuer;
        if metadata.issuer.trim_end_matches('/') != expected.trim_end_matches('/') {
            return Err(Error::Issuer {
                found: quote(&metadata.issuer),
                expected: redact::url(expected),
            });
        }
        let url = |text: &str| secure_url(text).map_err(|why| answer.unusable(why));
        let methods = metadata.token_endpoint_auth_methods_supported.unwrap_or_default();
        let supports = |method: &str| methods.iter().any(|supported| supported == method);
        Ok(Endpoints {
            authorization: url(&metadata.authorization_endpoint)?,
            token: url(&metadata.token_endpoint)?,
            keys: url(&metadata.jwks_uri)?,
            userinfo: metadata.userinfo_endpoint.as_deref().map(url).transpose()?,
            wants_secret_in_body: supports("client_secret_post")
                && !supports("client_secret_basic"),
            issuer: metadata.issuer,
            fetched: Instant::now(),
        })
    }

    /// Exchanges the code for tokens (RFC 6749 §4.1.3).
    async fn redeem(
        &self,
        endpoints: &Endpoints,
        code: &str,
        pending: &Pending,
    ) -> Result<Tokens, Error> {
        let client_id = self.settings.client_id.as_str();
        let mut request = self.client.post(endpoints.token.clone());
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &pending.redirect_uri),
            ("code_verifier", &pending.verifier),
        ];
        match self.settings.client_secret.as_ref().map(Secret::expose) {
            None => form.push(("client_id", client_id)),
            Some(secret) if endpoints.wants_secret_in_body => {
                form.extend([("client_id", client_id), ("client_secret", secret)]);
            }
            Some(secret) => {
                // §2.3.1: both are form-encoded first.
                let encoded = form_encoded(&[(client_id, secret)]);
                let (client_id, secret) = encoded.split_once('=').unwrap_or_default();
                request = request.basic_auth(client_id, Some(secret));
            }
        }
        let request = request.header("Content-Type", "application/x-www-form-urlencoded");
        let request = request.body(form_encoded(&form));
        let answer = ProviderResponse::to(&self.client, request, &endpoints.token).await?;
        let refusal: Value = answer.body().unwrap_or_default();
        if let Some(error) = refusal["error"].as_str() {
            return Err(Error::NoToken(error::oauth(error, refusal["error_description"].as_str())));
        }
        answer.document("an answer with an ID token")
    }

    /// Further claims (Core §5.3); null if the provider offers none.
    async fn user_information(
        &self,
        endpoints: &Endpoints,
        tokens: &Tokens,
        subject: &str,
    ) -> Result<Value, Error> {
        let (Some(url), Some(token)) = (&endpoints.userinfo, &tokens.access_token) else {
            return Ok(Value::Null);
        };
        let request = self.client.get(url.clone()).bearer_auth(token);
        let answer = ProviderResponse::to(&self.client, request, url).await?;
        let claims: Value = answer.document("user information in JSON")?;
        if claims["sub"] != subject {
            return Err(Error::Subject);
        }
        Ok(claims)
    }
}

/// Encodes pairs as `application/x-www-form-urlencoded`.
fn form_encoded(pairs: &[(&str, &str)]) -> String {
    let url = Url::parse_with_params("form:", pairs).ok();
    url.as_ref().and_then(Url::query).unwrap_or_default().to_owned()
}

fn random() -> Result<String, Error> {
    let mut bytes = [0; 32];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| Error::Settings("the system gives no random numbers".to_owned()))?;
    Ok(BASE64URL_NOPAD.encode(&bytes))
}
