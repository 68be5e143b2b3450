//! Requests to HTTP services of the operator.
//!
//! Requests go only to the configured host. With a secret, each request is signed, so that the
//! service can verify its sender:
//!
//! ```text
//! Sbc-Signature: t=1767225600,v1=HEX(HMAC-SHA256(secret, "1767225600." + body))
//! ```
//!
//! A GET has no body; its signature covers the path with its query instead.

use std::fmt;
use std::path::PathBuf;

use anyhow::bail;
use hmac::{Hmac, KeyInit as _, Mac as _};
use reqwest::{RequestBuilder, Url};
use sbc_base::redact;
use sbc_base::secret::Secret;
use sbc_files::time::unix_ms;
use sha2::Sha256;

use crate::client::{Client, HttpResponse};

const BODY_BYTES_MAX: usize = 64 * 1024;

/// The address of a service, and the credentials for it.
#[derive(Clone, PartialEq, Eq)]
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

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").field("url", &redact::url(&self.url)).finish_non_exhaustive()
    }
}

/// A client of one service.
#[derive(Debug)]
pub struct Service {
    client: Client,
    endpoint: Endpoint,
}

/// Checks the URL of a service.
///
/// # Errors
/// The mistake in the URL, without its credentials.
pub fn check(url: &str) -> Result<(), String> {
    let shown = redact::url(url);
    let url = Url::parse(url).map_err(|error| format!("\"{shown}\" is no URL: {error}"))?;
    match url.scheme() {
        "https" | "http" if url.host_str().is_some() => Ok(()),
        _ => Err(format!("\"{shown}\" is neither https:// nor http://")),
    }
}

impl Service {
    /// # Errors
    /// The authorities cannot be read.
    pub fn new(endpoint: &Endpoint) -> anyhow::Result<Service> {
        Service::with_bound(endpoint, BODY_BYTES_MAX)
    }

    /// For a service with large responses.
    ///
    /// # Errors
    /// The authorities cannot be read.
    pub fn with_bound(endpoint: &Endpoint, body_bytes_max: usize) -> anyhow::Result<Service> {
        let client = Client::new(endpoint.ca.as_deref(), body_bytes_max)?;
        Ok(Service { client, endpoint: endpoint.clone() })
    }

    /// Requests a URL on the configured host.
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
        let request = self.with_credentials(self.client.get(url), signed.as_bytes());
        Ok(self.client.send(request).await?)
    }

    /// Sends a JSON document to the configured URL. The same `key` marks a repetition.
    ///
    /// # Errors
    /// The service has not answered. The caller bounds the time.
    pub async fn post(&self, key: &str, body: Vec<u8>) -> anyhow::Result<HttpResponse> {
        Ok(self.client.send(self.json_request(key, body)?).await?)
    }

    /// Delivers a JSON document like [`Service::post`]. Its status says whether it has arrived; of
    /// the body, only the beginning is read.
    ///
    /// # Errors
    /// The service has not answered. The caller bounds the time.
    pub async fn deliver(&self, key: &str, body: Vec<u8>) -> anyhow::Result<HttpResponse> {
        Ok(self.client.deliver(self.json_request(key, body)?).await?)
    }

    fn json_request(&self, key: &str, body: Vec<u8>) -> anyhow::Result<RequestBuilder> {
        let request = self
            .client
            .post(Url::parse(&self.endpoint.url)?)
            .header("Content-Type", "application/json")
            .header("Idempotency-Key", key);
        Ok(self.with_credentials(request, &body).body(body))
    }

    fn with_credentials(&self, mut request: RequestBuilder, signed: &[u8]) -> RequestBuilder {
        if let Some(secret) = &self.endpoint.secret {
            request = request.header("Sbc-Signature", signature(secret, unix_ms() / 1_000, signed));
        }
        if let Some(token) = &self.endpoint.token {
            request = request.bearer_auth(token.expose());
        }
        request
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
