//! Requests to HTTP services of the operator.
//!
//! Requests go only to configured hosts: no proxy, no redirection, and every certificate is
//! checked. With a secret, each request is signed, so that the service can authenticate the SBC:
//!
//! ```text
//! Sbc-Signature: t=1767225600,v1=HEX(HMAC-SHA256(secret, "1767225600." + body))
//! ```
//!
//! A GET has no body; its signature covers the path with its query instead.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use hmac::{Hmac, KeyInit as _, Mac as _};
use reqwest::{Client, Url};
use sbc_core::routing::Secret;
use sbc_files::time::unix_ms;
use sha2::Sha256;

/// Largest answer that is read.
const ANSWER_BYTES_MAX: usize = 64 * 1024;
/// Longest wait for the body of an answer whose status is all that matters.
const BODY_TIME: Duration = Duration::from_secs(1);
/// Connections that are kept for the next requests.
const IDLE_MAX: usize = 32;

/// The address of a service, and the credentials for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// `https://…`, or `http://…` for a service on the same machine or network.
    pub url: String,
    /// CA certificates for the service's certificate; `None` for the system's.
    pub ca: Option<PathBuf>,
    /// Key of the signature.
    pub secret: Option<Secret>,
    /// Sent as `Authorization: Bearer`.
    pub token: Option<Secret>,
}

/// A client of one service.
#[derive(Debug)]
pub struct Service {
    client: Client,
    endpoint: Endpoint,
}

/// The answer of a service.
#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    /// The value of `Cache-Control`.
    pub cache_control: Option<Box<str>>,
    pub body: Vec<u8>,
}

impl HttpResponse {
    fn new(response: &reqwest::Response, body: Vec<u8>) -> HttpResponse {
        let cache_control = response.headers().get("Cache-Control");
        let cache_control = cache_control.and_then(|value| value.to_str().ok()).map(Into::into);
        HttpResponse { status: response.status().as_u16(), cache_control, body }
    }
}

/// Checks the URL of a service.
///
/// # Errors
/// The mistake in the URL.
pub fn check(url: &str) -> Result<(), String> {
    let url = Url::parse(url).map_err(|error| format!("\"{url}\" is no URL: {error}"))?;
    match url.scheme() {
        "https" | "http" if url.host_str().is_some() => Ok(()),
        _ => Err(format!("\"{url}\" is neither https:// nor http://")),
    }
}

impl Service {
    /// # Errors
    /// The authorities cannot be read.
    pub fn new(endpoint: &Endpoint) -> anyhow::Result<Service> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(crate::transport::tls::roots(endpoint.ca.as_deref())?)
            .with_no_client_auth();
        let client = Client::builder()
            .tls_backend_preconfigured(tls)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .http1_only()
            .connect_timeout(Duration::from_secs(5))
            .pool_max_idle_per_host(IDLE_MAX)
            .build()
            .context("the HTTP client")?;
        Ok(Service { client, endpoint: endpoint.clone() })
    }

    /// Asks for a URL, which begins like the configured one.
    ///
    /// # Errors
    /// The service has not answered. The caller bounds the time.
    pub async fn get(&self, url: &str) -> anyhow::Result<HttpResponse> {
        let url = Url::parse(url)?;
        let configured = Url::parse(&self.endpoint.url)?;
        if url.origin() != configured.origin() {
            bail!("the URL leads to another host");
        }
        let signed = url
            .query()
            .map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()));
        let request = self.client.get(url);
        self.send(request, signed.as_bytes()).await
    }

    /// Sends a JSON document to the configured URL. The same `key` marks a repetition.
    ///
    /// # Errors
    /// The service has not answered. The caller bounds the time.
    pub async fn post(&self, key: &str, body: Vec<u8>) -> anyhow::Result<HttpResponse> {
        let request = self
            .client
            .post(&self.endpoint.url)
            .header("Content-Type", "application/json")
            .header("Idempotency-Key", key);
        let signed = body.clone();
        self.send(request.body(body), &signed).await
    }

    /// Delivers a JSON document like [`Service::post`]. Its status says whether it has arrived; of
    /// the body, only the beginning is read.
    ///
    /// # Errors
    /// The service has not answered. The caller bounds the time.
    pub async fn deliver(&self, key: &str, body: Vec<u8>) -> anyhow::Result<HttpResponse> {
        let request = self
            .client
            .post(&self.endpoint.url)
            .header("Content-Type", "application/json")
            .header("Idempotency-Key", key);
        let signed = body.clone();
        let mut response = self.begin(request.body(body), &signed).await?;
        let mut body = Vec::new();
        let reading = async {
            while body.len() < ANSWER_BYTES_MAX
                && let Ok(Some(chunk)) = response.chunk().await
            {
                body.extend_from_slice(&chunk);
            }
        };
        // A body that does not end changes nothing about the status.
        let _ = tokio::time::timeout(BODY_TIME, reading).await;
        Ok(HttpResponse::new(&response, body))
    }

    async fn send(
        &self,
        request: reqwest::RequestBuilder,
        signed: &[u8],
    ) -> anyhow::Result<HttpResponse> {
        let mut response = self.begin(request, signed).await?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(reqwest::Error::without_url)? {
            if body.len() + chunk.len() > ANSWER_BYTES_MAX {
                bail!("the answer is longer than {ANSWER_BYTES_MAX} bytes");
            }
            body.extend_from_slice(&chunk);
        }
        Ok(HttpResponse::new(&response, body))
    }

    /// Sends a request with its credentials, and waits for the head of the answer.
    async fn begin(
        &self,
        mut request: reqwest::RequestBuilder,
        signed: &[u8],
    ) -> anyhow::Result<reqwest::Response> {
        if let Some(secret) = &self.endpoint.secret {
            let value = signature(secret, unix_ms() / 1_000, signed);
            request = request.header("Sbc-Signature", value);
        }
        if let Some(token) = &self.endpoint.token {
            request = request.bearer_auth(token.expose());
        }
        // The URL may have numbers of callers in it.
        request.send().await.map_err(|error| error.without_url().into())
    }
}

/// The value of `Sbc-Signature`.
pub fn signature(secret: &Secret, unix_s: u64, body: &[u8]) -> String {
    // HMAC takes keys of any length.
    let Ok(mut mac) = Hmac::<Sha256>::new_from_slice(secret.expose().as_bytes()) else {
        return String::new();
    };
    mac.update(format!("{unix_s}.").as_bytes());
    mac.update(body);
    let digest: String = mac.finalize().into_bytes().iter().map(|b| format!("{b:02x}")).collect();
    format!("t={unix_s},v1={digest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_can_be_checked_by_other_tools() {
        // printf '1700000000.{}' | openssl dgst -sha256 -hmac key
        let value = signature(&Secret::new("key"), 1_700_000_000, b"{}");
        let wanted =
            "t=1700000000,v1=9d713ed406bb7076d4123f0dc2c39d2df5c654ed4b0cd56b52c8b4c940bd63ae";
        assert_eq!(value, wanted);
    }

    #[test]
    fn only_web_addresses_are_services() {
        assert!(check("https://crm.example/x").is_ok());
        assert!(check("file:///etc/passwd").unwrap_err().contains("neither https"));
        assert!(check("crm.example").unwrap_err().contains("no URL"));
    }
}
