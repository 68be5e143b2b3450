//! Requests to the provider, bounded in time and size.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use reqwest::{Client, RequestBuilder, StatusCode, Url};
use rustls::RootCertStore;
use sbc_files::tls;
use serde::de::DeserializeOwned;

use super::error::{Error, quote};

const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 256 * 1024;
const SYSTEM_ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";

pub(super) fn client(ca: Option<&Path>) -> Result<Client, Error> {
    let mistake = |error: &dyn std::error::Error| Error::Settings(error.to_string());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match ca {
        Some(ca) => tls::certificates(ca).map_err(|e| mistake(&e))?,
        // Without them no provider is trusted, and the login page says so.
        None => tls::certificates(Path::new(SYSTEM_ROOTS)).unwrap_or_default(),
    });
    let config = rustls::ClientConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()
        .map_err(|e| mistake(&e))?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let client = Client::builder()
        .tls_backend_preconfigured(config)
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .http1_only()
        .timeout(ANSWER_WITHIN);
    client.build().map_err(|e| mistake(&e))
}

/// Reads an address of the provider. Plain HTTP is accepted only on this machine.
pub(super) fn secure_url(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|_| format!("\"{}\" is not a URL", quote(text)))?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_here = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    if url.scheme() == "https" || (url.scheme() == "http" && is_here) {
        return Ok(url);
    }
    Err(format!("\"{}\" does not begin with https://", quote(text)))
}

/// Encodes pairs as `application/x-www-form-urlencoded`.
pub(super) fn form(pairs: &[(&str, &str)]) -> String {
    let url = Url::parse_with_params("form:", pairs).ok();
    url.as_ref().and_then(Url::query).unwrap_or_default().to_owned()
}

pub(super) struct Answer {
    url: String,
    status: StatusCode,
    body: Vec<u8>,
}

impl Answer {
    pub(super) async fn to(request: RequestBuilder, url: &Url) -> Result<Answer, Error> {
        let unreachable = |error: reqwest::Error| {
            // The innermost cause is the most precise.
            let mut cause: &dyn std::error::Error = &error;
            while let Some(inner) = cause.source() {
                cause = inner;
            }
            Error::Unreachable { url: quote(url.as_str()), why: cause.to_string() }
        };
        let request = request.header("Accept", "application/json");
        let mut response = request.send().await.map_err(unreachable)?;
        let mut answer =
            Answer { url: quote(url.as_str()), status: response.status(), body: Vec::new() };
        while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
            if answer.body.len() + chunk.len() > ANSWER_BYTES_MAX {
                return Err(answer.unusable("it is too large".to_owned()));
            }
            answer.body.extend_from_slice(&chunk);
        }
        Ok(answer)
    }

    pub(super) fn unusable(&self, why: String) -> Error {
        Error::BadAnswer { url: self.url.clone(), why }
    }

    /// The body, whatever the status is.
    pub(super) fn body<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&self.body).ok()
    }

    /// The body of a successful answer. `what` names the expected document.
    pub(super) fn document<T: DeserializeOwned>(&self, what: &str) -> Result<T, Error> {
        if !self.status.is_success() {
            return Err(self.unusable(format!("its status is {}", self.status)));
        }
        // The message of the parser could quote a token.
        self.body().ok_or_else(|| self.unusable(format!("it is not {what}")))
    }
}
