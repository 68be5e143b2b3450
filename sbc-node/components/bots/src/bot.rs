//! A configured bot, and the opening of a WebSocket to it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use hmac::{Hmac, KeyInit as _, Mac as _};
use media_dsp::Sound;
use parking_lot::Mutex;
use sbc_base::secret::Secret;
use sbc_bot_types::{BotSettings, Parameters};
use sbc_stream::{Stream, Tls};
use sha1::Sha1;
use socket2::SockRef;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::handshake::client::Request;
use tokio_tungstenite::tungstenite::http::{HeaderName, HeaderValue, Uri, header};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{WebSocketStream, client_async_with_config, tungstenite};

use crate::session::Handshake;
use crate::stats::{Stats, count};

pub(crate) const MESSAGE_BYTES_MAX: usize = 1024 * 1024;
/// The kernel would otherwise keep minutes of audio for a bot that does not read.
const SEND_BUFFER_BYTES: usize = 32 * 1024;
const READ_BUFFER_BYTES: usize = 4 * 1024;
/// The standard rules of web application firewalls refuse a request without one.
const USER_AGENT: &str = "sbc";

pub(crate) type Socket = WebSocketStream<Stream>;
/// An error for the caller, and its cause for the operator.
type Failure = (ConnectError, String);

/// The reason why a bot cannot be used. It never has the URL or the token.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error("its url cannot be used")]
    Url,
    #[error("its token cannot be sent in a header")]
    Token,
    #[error("one of its headers cannot be sent")]
    Header,
    #[error(transparent)]
    Authorities(#[from] io::Error),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

/// The reason why no WebSocket was opened. Callers may see these words, so they name no host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    #[error("Bot Cannot Be Reached")]
    Unreachable,
    #[error("Bot Does Not Answer In Time")]
    Timeout,
    #[error("TLS With The Bot Failed")]
    Tls,
    #[error("Bot Refuses The WebSocket With HTTP {0}")]
    Refused(u16),
    #[error("Bot Does Not Speak WebSocket")]
    Protocol,
}

/// The part of a bot that outlasts changes of its settings.
#[derive(Debug, Default)]
pub(crate) struct Health {
    pub(crate) stats: Arc<Stats>,
    /// The cause, if the last attempt to connect has failed.
    pub(crate) failure: Mutex<Option<String>>,
}

/// A bot that is ready for calls.
pub struct Bot {
    pub(crate) settings: BotSettings,
    pub(crate) health: Arc<Health>,
    pub(crate) music: Option<Sound>,
    /// `None` for `ws://`.
    tls: Option<Tls>,
}

impl Bot {
    /// Reads the authorities, so it may block.
    ///
    /// # Errors
    /// See [`SetupError`].
    pub fn new(settings: BotSettings) -> Result<Bot, SetupError> {
        let request = request(&settings, &settings.url, &settings.headers)?;
        let tls = match request.uri().scheme_str() {
            Some("ws") => None,
            Some("wss") => Some(Tls::new(sbc_files::tls::authorities(settings.ca.as_deref())?)?),
            Some(_) | None => return Err(SetupError::Url),
        };
        Ok(Bot { settings, health: Arc::default(), music: None, tls })
    }

    /// Gives it the sound that [`BotSettings::music`] names.
    pub fn with_music(self, music: Option<Sound>) -> Bot {
        Bot { music, ..self }
    }

    pub(crate) async fn connect(&self, handshake: &Handshake) -> Result<Socket, ConnectError> {
        let socket = self.attempt(handshake.within, self.open(handshake)).await?;
        count(&self.health.stats.connected);
        *self.health.failure.lock() = None;
        Ok(socket)
    }

    /// Finds out whether the bot's server takes connections. A WebSocket would begin a conversation.
    pub(crate) async fn probe(&self) -> Result<(), ConnectError> {
        let reached = async {
            let uri: Uri = self.settings.url.parse().map_err(unreachable)?;
            self.reach(&uri).await.map(drop)
        };
        self.attempt(self.settings.timeout, reached).await
    }

    /// Limits the time of an attempt, and notes its failure.
    async fn attempt<T>(
        &self,
        within: Duration,
        attempt: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, ConnectError> {
        let late = || (ConnectError::Timeout, format!("no answer in {} ms", within.as_millis()));
        let result = tokio::time::timeout(within, attempt).await.unwrap_or_else(|_| Err(late()));
        result.map_err(|(error, cause)| {
            count(&self.health.stats.failed);
            if self.health.failure.lock().replace(cause.clone()).is_none() {
                tracing::warn!(trunk = %self.settings.trunk, %cause, "cannot connect to a bot");
            }
            error
        })
    }

    async fn reach(&self, uri: &Uri) -> Result<Stream, Failure> {
        let is_secure = uri.scheme_str() != Some("ws");
        let host = uri.host().unwrap_or_default();
        let port = uri.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
        let tcp = sbc_stream::tcp(host, port).await.map_err(unreachable)?;
        SockRef::from(&tcp).set_send_buffer_size(SEND_BUFFER_BYTES).map_err(unreachable)?;
        let stream: Stream = Box::new(tcp);
        if !is_secure {
            return Ok(stream);
        }
        let Some(tls) = &self.tls else {
            return Err((ConnectError::Tls, "TLS: the bot has no authorities".to_owned()));
        };
        tls.secure(stream, host).await.map_err(|error| (ConnectError::Tls, format!("TLS: {error}")))
    }

    async fn open(&self, handshake: &Handshake) -> Result<Socket, Failure> {
        let request = request(&self.settings, &handshake.url, &handshake.headers);
        let request = request.map_err(unreachable)?;
        let stream = self.reach(request.uri()).await?;
        match client_async_with_config(request, stream, Some(limits())).await {
            Ok((socket, _)) => Ok(socket),
            Err(tungstenite::Error::Http(response)) => {
                let status = response.status();
                Err((ConnectError::Refused(status.as_u16()), format!("it answers HTTP {status}")))
            }
            Err(error) => Err((ConnectError::Protocol, error.to_string())),
        }
    }
}

pub(crate) fn limits() -> WebSocketConfig {
    WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .write_buffer_size(0)
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX))
}

fn unreachable(error: impl std::fmt::Display) -> Failure {
    (ConnectError::Unreachable, error.to_string())
}

fn request(settings: &BotSettings, url: &str, headers: &Parameters) -> Result<Request, SetupError> {
    let mut request = url.into_client_request().map_err(|_| SetupError::Url)?;
    request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
    for (name, value) in headers {
        let name = HeaderName::try_from(name).map_err(|_| SetupError::Header)?;
        let value = HeaderValue::try_from(value).map_err(|_| SetupError::Header)?;
        request.headers_mut().insert(name, value);
    }
    let value = |text: String| HeaderValue::try_from(text).map_err(|_| SetupError::Token);
    if let Some(token) = &settings.token {
        let bearer = value(format!("Bearer {}", token.expose()))?;
        request.headers_mut().insert(header::AUTHORIZATION, bearer);
    }
    if let Some(secret) = &settings.secret {
        request.headers_mut().insert("x-twilio-signature", value(signature(secret, url))?);
    }
    Ok(request)
}

/// Twilio's signature of a request without parameters.
fn signature(secret: &Secret, url: &str) -> String {
    // HMAC takes keys of any length.
    let Ok(mac) = Hmac::<Sha1>::new_from_slice(secret.expose().as_bytes()) else {
        return String::new();
    };
    BASE64.encode(&mac.chain_update(url).finalize().into_bytes())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn settings(url: &str) -> BotSettings {
        BotSettings::new("assistant".into(), ([127, 1, 2, 3], 5060).into(), url.to_owned())
    }

    #[test]
    fn the_request_has_the_headers_the_token_and_the_signature_that_twilios_library_computes() {
        let settings = BotSettings {
            secret: Some(Secret::new("12345")),
            token: Some(Secret::new("t0")),
            ..settings("wss://bot.example.net/ws?tenant={trunk}")
        };
        let headers = [("X-Api-Key".to_owned(), "k".to_owned())].into();
        let request = request(&settings, "wss://bot.example.net/ws?tenant=7", &headers);
        let request = request.expect("a request");
        assert_eq!(request.headers()["user-agent"], "sbc");
        assert_eq!(request.headers()["x-api-key"], "k");
        assert_eq!(request.headers()["authorization"], "Bearer t0");
        assert_eq!(request.headers()["x-twilio-signature"], "n+DHf+DYV6InS/xQYgnu3rtz4Nk=");
    }

    #[test]
    fn a_token_with_a_line_break_is_refused() {
        let token = Some(Secret::new("t0\r\nHost: x"));
        let bot = Bot::new(BotSettings { token, ..settings("ws://127.0.0.1/") });
        assert!(matches!(bot, Err(SetupError::Token)));
    }
}
