//! The rules for every request: no proxy, no redirection, every certificate is checked, and responses
//! are bounded. No error names the URL, which may hold credentials or the numbers of callers.

use std::path::Path;
use std::time::Duration;

use http_body_util::BodyExt as _;
use reqwest::header::HeaderMap;
use reqwest::{Body, RequestBuilder, Url};
use sbc_files::tls;

use crate::upload::{self, UploadPool};

const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// Longest wait for the body of a response whose status is all that matters.
const BODY_WITHIN: Duration = Duration::from_secs(1);
/// Connections to one host that are kept for the next requests.
const IDLE_MAX: usize = 32;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the HTTP client: {0}")]
    Setup(String),
    #[error(transparent)]
    NoResponse(reqwest::Error),
    #[error("the answer is longer than {0} bytes")]
    TooLong(usize),
    #[error(transparent)]
    Upload(hyper_util::client::legacy::Error),
    #[error("no response in time")]
    Stalled,
}

impl From<reqwest::Error> for Error {
    fn from(error: reqwest::Error) -> Error {
        Error::NoResponse(error.without_url())
    }
}

/// The response of a server.
#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl HttpResponse {
    /// The value of a header, if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// A pool of connections with the authorities that it trusts. The caller bounds the time of a request.
#[derive(Debug)]
pub struct Client {
    pool: reqwest::Client,
    uploads: UploadPool,
    body_bytes_max: usize,
}

impl Client {
    /// `ca` is a PEM file of authorities; `None` for those of the system.
    ///
    /// # Errors
    /// The authorities cannot be read.
    pub fn new(ca: Option<&Path>, body_bytes_max: usize) -> Result<Client, Error> {
        let setup = |error: &dyn std::error::Error| Error::Setup(error.to_string());
        let authorities = tls::authorities(ca).map_err(|error| setup(&error))?;
        let tls = tls::anonymous_client(authorities).map_err(|error| setup(&error))?;
        let uploads = upload::pool(tls.clone(), CONNECT_WITHIN, IDLE_MAX);
        let pool = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .http1_only()
            .connect_timeout(CONNECT_WITHIN)
            .pool_max_idle_per_host(IDLE_MAX)
            .build()
            .map_err(|error| setup(&error))?;
        Ok(Client { pool, uploads, body_bytes_max })
    }

    pub fn get(&self, url: Url) -> RequestBuilder {
        self.pool.get(url)
    }

    pub fn post(&self, url: Url) -> RequestBuilder {
        self.pool.post(url)
    }

    pub fn put(&self, url: Url) -> RequestBuilder {
        self.pool.put(url)
    }

    pub fn head(&self, url: Url) -> RequestBuilder {
        self.pool.head(url)
    }

    pub fn delete(&self, url: Url) -> RequestBuilder {
        self.pool.delete(url)
    }

    /// Sends a request, and reads the whole response.
    ///
    /// # Errors
    /// The server has not answered, or its body is too long.
    pub async fn send(&self, request: RequestBuilder) -> Result<HttpResponse, Error> {
        self.send_bounded(request, self.body_bytes_max).await
    }

    /// Like [`Client::send`], with another bound for the body.
    ///
    /// # Errors
    /// The server has not answered, or its body is too long.
    pub async fn send_bounded(
        &self,
        request: RequestBuilder,
        body_bytes_max: usize,
    ) -> Result<HttpResponse, Error> {
        let mut response = request.send().await?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            if body.len() + chunk.len() > body_bytes_max {
                return Err(Error::TooLong(body_bytes_max));
            }
            body.extend_from_slice(&chunk);
        }
        let headers = response.headers().clone();
        Ok(HttpResponse { status: response.status().as_u16(), headers, body })
    }

    /// Sends a request whose status is all that matters. Of the body, only the beginning is read.
    ///
    /// # Errors
    /// The server has not answered.
    pub async fn deliver(&self, request: RequestBuilder) -> Result<HttpResponse, Error> {
        Ok(self.beginning_of(request.send().await?.into()).await)
    }

    /// Delivers a long request, however slowly its bytes flow.
    ///
    /// # Errors
    /// For the time `patience`, the server has neither taken a byte nor answered.
    pub async fn upload(
        &self,
        request: RequestBuilder,
        patience: Duration,
    ) -> Result<HttpResponse, Error> {
        let mut request = http::Request::try_from(request.build()?)?;
        let stalled = upload::stalled(&mut request, patience);
        let response = tokio::select! {
            response = self.uploads.request(request) => response.map_err(Error::Upload)?,
            () = stalled => return Err(Error::Stalled),
        };
        Ok(self.beginning_of(response.map(Body::wrap)).await)
    }

    async fn beginning_of(&self, response: http::Response<Body>) -> HttpResponse {
        let (head, mut frames) = response.into_parts();
        let mut body = Vec::new();
        let reading = async {
            while body.len() < self.body_bytes_max
                && let Some(Ok(frame)) = frames.frame().await
            {
                body.extend_from_slice(&frame.into_data().unwrap_or_default());
            }
        };
        // A body that does not end changes nothing about the status.
        let _ = tokio::time::timeout(BODY_WITHIN, reading).await;
        HttpResponse { status: head.status.as_u16(), headers: head.headers, body }
    }
}
