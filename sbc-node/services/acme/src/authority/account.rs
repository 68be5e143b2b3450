//! Registers an account (RFC 8555 §7.3) with a key that is stored already.
//!
//! Some external bindings work once, so a registration whose answer is lost has to be repeated with the
//! same key. `instant-acme` sends a binding only with a key that it has just drawn.

use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method};
use instant_acme::Problem;
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use sbc_http::HttpResponse;
use serde::Deserialize;
use serde_json::{Value, json};

use super::transport::{Transport, check_url, nonsense, words};
use crate::config::{AcmeConfig, decode_key};
use crate::fault::{Fault, FaultKind};
use crate::store::{AccountKey, StoredAccount};

/// The tries of a request whose nonce is refused (RFC 8555 §6.5).
const NONCES_MAX: usize = 3;

impl AccountKey {
    pub(crate) fn draw() -> Result<AccountKey, Fault> {
        let der = EcdsaKeyPair::generate_pkcs8(&ES256, &SystemRandom::new());
        Ok(AccountKey(encode(der.map_err(|_| Fault::passing("no new key for the account"))?)))
    }

    fn pair(&self) -> Result<EcdsaKeyPair, Fault> {
        let der = BASE64URL_NOPAD.decode(self.0.as_bytes()).unwrap_or_default();
        EcdsaKeyPair::from_pkcs8(&ES256, &der, &SystemRandom::new()).map_err(Fault::passing)
    }
}

/// A registration that has failed.
pub(crate) struct Unregistered {
    pub(crate) fault: Fault,
    /// The authority refuses the key itself, so the next attempt needs another.
    pub(crate) is_key_refused: bool,
}

impl From<Fault> for Unregistered {
    fn from(fault: Fault) -> Unregistered {
        Unregistered { fault, is_key_refused: false }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Resources {
    new_nonce: String,
    new_account: String,
}

/// Creates the account of a key, or finds the one that an earlier attempt has created.
pub(crate) async fn register(
    config: &AcmeConfig,
    transport: &Transport,
    key: &AccountKey,
) -> Result<StoredAccount, Unregistered> {
    let directory = send(transport, Method::GET, &config.directory, Bytes::new()).await?;
    let resources = serde_json::from_slice(&directory.body).map_err(nonsense)?;
    let registration = Registration { transport, resources, pair: key.pair()? };
    let url = match registration.post(&registration.new_account(config)).await {
        Ok(url) => url,
        // The authority may refuse the used binding before it looks for the key (RFC 8555 §7.3.1).
        Err(fault) if fault.kind.is_final() => {
            let found = registration.post(&json!({ "onlyReturnExisting": true })).await;
            found.map_err(|why| Unregistered {
                fault,
                is_key_refused: why.kind == FaultKind::Unauthorized,
            })?
        }
        Err(fault) => return Err(fault.into()),
    };
    let credentials = json!({ "id": url, "key_pkcs8": key.0, "directory": config.directory });
    Ok(StoredAccount { credentials, contacts: config.contacts.clone() })
}

/// The requests of one key to `newAccount`.
struct Registration<'a> {
    transport: &'a Transport,
    resources: Resources,
    pair: EcdsaKeyPair,
}

impl Registration<'_> {
    fn new_account(&self, config: &AcmeConfig) -> Value {
        let mut payload = json!({ "contact": config.contacts, "termsOfServiceAgreed": true });
        // RFC 8555 §7.3.4.
        if let Some(binding) = &config.binding {
            let secret = decode_key(binding.secret.expose()).unwrap_or_default();
            let url = &self.resources.new_account;
            let header = json!({ "alg": "HS256", "kid": binding.id, "url": url });
            let jws = Jws::new(&header, &self.public_key());
            let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), &jws.input());
            payload["externalAccountBinding"] = jws.with_signature(tag);
        }
        payload
    }

    /// RFC 7518 §6.2.1.
    fn public_key(&self) -> Value {
        let (x, y) = self.pair.public_key().as_ref()[1..].split_at(32);
        json!({ "crv": "P-256", "kty": "EC", "x": encode(x), "y": encode(y) })
    }

    /// Returns the URL of the account.
    async fn post(&self, payload: &Value) -> Result<String, Fault> {
        let Resources { new_nonce, new_account: url } = &self.resources;
        let mut answer = send(self.transport, Method::HEAD, new_nonce, Bytes::new()).await?;
        for _ in 0..NONCES_MAX {
            let nonce = answer.header("replay-nonce").ok_or_else(|| nonsense("it has no nonce"))?;
            let header =
                json!({ "alg": "ES256", "jwk": self.public_key(), "nonce": nonce, "url": url });
            let jws = Jws::new(&header, payload);
            let signature = self.pair.sign(&SystemRandom::new(), &jws.input());
            let body = jws.with_signature(signature.map_err(Fault::passing)?).to_string();
            answer = send(self.transport, Method::POST, url, body.into()).await?;
            if (200..300).contains(&answer.status) {
                let location = answer.header("location").unwrap_or_default();
                return check_url(location).map(|()| location.to_owned());
            }
        }
        let problem: Problem = serde_json::from_slice(&answer.body).map_err(nonsense)?;
        Err(Fault::passing(words(&problem)))
    }
}

/// The signed parts of a JWS (RFC 7515 §7.2.2).
struct Jws {
    protected: String,
    payload: String,
}

impl Jws {
    fn new(header: &Value, payload: &Value) -> Jws {
        Jws { protected: encode(header.to_string()), payload: encode(payload.to_string()) }
    }

    fn input(&self) -> Vec<u8> {
        format!("{}.{}", self.protected, self.payload).into_bytes()
    }

    fn with_signature(self, signature: impl AsRef<[u8]>) -> Value {
        let signature = encode(signature);
        json!({ "protected": self.protected, "payload": self.payload, "signature": signature })
    }
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64URL_NOPAD.encode(bytes.as_ref())
}

async fn send(
    transport: &Transport,
    method: Method,
    url: &str,
    body: Bytes,
) -> Result<HttpResponse, Fault> {
    // RFC 8555 §6.1 and §6.2.
    let mut headers = HeaderMap::new();
    headers.insert(USER_AGENT, HeaderValue::from_static("sbc"));
    if method == Method::POST {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/jose+json"));
    }
    transport.send(method, url, headers, body).await
}
