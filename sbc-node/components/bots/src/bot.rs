//! A configured bot, and the opening of a WebSocket to it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use data_encoding::BASE64;
use media_dsp::Sound;
use parking_lot::Mutex;
use sbc_bot_types::{BotSettings, Parameters};
use sbc_http::Url;
use sbc_sip::sip::percent_decode;
use sbc_stream::{Stream, Tls};
use socket2::SockRef;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::handshake::client::Request;
use tokio_tungstenite::tungstenite::http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{WebSocketStream, client_async_with_config, tungstenite};

use crate::script::web::{USER_AGENT, Web, signature};
use crate::stats::{Stats, count};

pub(crate) const MESSAGE_BYTES_MAX: usize = 1024 * 1024;
/// The kernel would otherwise keep minutes of audio for a bot that does not read.
const SEND_BUFFER_BYTES: usize = 32 * 1024;
const READ_BUFFER_BYTES: usize = 4 * 1024;
/// Messages that are due together leave in one write, up to this size.
const WRITE_BUFFER_BYTES: usize = 4 * 1024;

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
    #[error(transparent)]
    Http(#[from] sbc_http::Error),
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

/// The request that opens a WebSocket. The credentials of the trunk are added to it.
#[derive(PartialEq, Eq)]
pub struct Handshake {
    pub(crate) url: String,
    pub(crate) headers: Parameters,
    pub(crate) within: Duration,
}

/// The URL and the headers may hold credentials.
impl std::fmt::Debug for Handshake {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handshake").field("within", &self.within).finish_non_exhaustive()
    }
}

/// The part of a bot that outlasts changes of its settings.
#[derive(Debug, Default)]
pub(crate) struct Health {
    pub(crate) stats: Arc<Stats>,
    /// The cause, if the last attempt to connect has failed.
    pub(crate) failure: Mutex<Option<String>>,
    /// The server has refused a handshake since the last one that succeeded.
    refuses: AtomicBool,
    /// The cause, if the last document of its webhook has failed.
    pub(crate) webhook_failure: Mutex<Option<String>>,
}

/// A bot that is ready for calls.
pub struct Bot {
    pub(crate) settings: BotSettings,
    pub(crate) health: Arc<Health>,
    pub(crate) music: Option<Sound>,
    /// `None` unless its calls have a script.
    pub(crate) web: Option<Arc<Web>>,
    /// `None` if it can only have `ws://`.
    tls: Option<Tls>,
}

impl Bot {
    /// Reads the authorities, so it may block.
    ///
    /// # Errors
    /// See [`SetupError`].
    pub fn new(settings: BotSettings) -> Result<Bot, SetupError> {
        credentials(&settings, &settings.headers)?;
        if settings.script.webhook.is_none() {
            settings.url.as_str().into_client_request().map_err(|_| SetupError::Url)?;
        }
        let web = settings.has_script().then(|| Web::new(&settings)).transpose()?.map(Arc::new);
        let mut tls = None;
        if web.is_some() || !settings.url.starts_with("ws:") {
            tls = Some(Tls::new(sbc_files::tls::authorities(settings.ca.as_deref())?)?);
        }
        Ok(Bot { settings, health: Arc::default(), music: None, web, tls })
    }

    /// Gives it the sound that [`BotSettings::music`] names.
    pub fn with_music(self, music: Option<Sound>) -> Bot {
        Bot { music, ..self }
    }

    fn request(&self, url: &str, headers: &Parameters) -> Result<Request, SetupError> {
        // Twilio signs a URL without its user and password.
        let login = split_login(url);
        let url = login.as_ref().map_or(url, |(bare, _)| bare.as_str());
        let mut request = url.into_client_request().map_err(|_| SetupError::Url)?;
        request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
        if self.is_own(url) {
            request.headers_mut().extend(credentials(&self.settings, headers)?);
        }
        if let Some((_, basic)) = &login {
            request.headers_mut().insert(header::AUTHORIZATION, basic.clone());
        }
        if let Some(secret) = &self.settings.secret {
            let value = HeaderValue::try_from(signature(secret, url, &Parameters::new()));
            request
                .headers_mut()
                .insert("x-twilio-signature", value.map_err(|_| SetupError::Header)?);
        }
        Ok(request)
    }

    /// Whether a URL has a host of the configuration, and not one of its `hosts`.
    fn is_own(&self, url: &str) -> bool {
        self.web.as_ref().is_none_or(|web| Url::parse(url).is_ok_and(|url| web.hosts.is_own(&url)))
    }

    pub(crate) async fn connect(&self, handshake: &Handshake) -> Result<Socket, ConnectError> {
        let socket = self.attempt(handshake.within, self.open(handshake)).await;
        if let Err(ConnectError::Refused(_) | ConnectError::Protocol) = socket {
            self.health.refuses.store(true, Ordering::Relaxed);
        }
        let socket = socket?;
        self.health.refuses.store(false, Ordering::Relaxed);
        count(&self.health.stats.connected);
        *self.health.failure.lock() = None;
        Ok(socket)
    }

    /// Finds out whether the bot's server takes connections. A WebSocket makes some bots begin a conversation, so
    /// only a server that has refused one gets the handshake. Each callee would otherwise answer to silence.
    pub(crate) async fn probe(&self, handshake: &Handshake) -> Result<(), ConnectError> {
        if self.health.refuses.load(Ordering::Relaxed) {
            _ = self.connect(handshake).await?.close(None).await;
            return Ok(());
        }
        let reached = async {
            let uri: Uri = handshake.url.parse().map_err(unreachable)?;
            self.reach(&uri).await.map(drop)
        };
        self.attempt(handshake.within, reached).await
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
        let request = self.request(&handshake.url, &handshake.headers);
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
        .write_buffer_size(WRITE_BUFFER_BYTES)
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX))
}

fn unreachable(error: impl std::fmt::Display) -> Failure {
    (ConnectError::Unreachable, error.to_string())
}

/// A URL without its user and password, and these as Basic authentication (RFC 7617). `None` if it has neither.
fn split_login(url: &str) -> Option<(Url, HeaderValue)> {
    let mut url = Url::parse(url).ok()?;
    if url.username().is_empty() && url.password().is_none() {
        return None;
    }
    let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    let basic = format!("Basic {}", BASE64.encode(percent_decode(&login).as_bytes()));
    let mut basic = HeaderValue::try_from(basic).ok()?;
    basic.set_sensitive(true);
    url.set_password(None).ok()?;
    url.set_username("").ok()?;
    Some((url, basic))
}

/// The headers and the token of the trunk.
fn credentials(settings: &BotSettings, headers: &Parameters) -> Result<HeaderMap, SetupError> {
    let mut all = HeaderMap::new();
    for (name, value) in headers {
        let name = HeaderName::try_from(name).map_err(|_| SetupError::Header)?;
        all.insert(name, HeaderValue::try_from(value).map_err(|_| SetupError::Header)?);
    }
    if let Some(token) = &settings.token {
        let bearer = HeaderValue::try_from(format!("Bearer {}", token.expose()));
        all.insert(header::AUTHORIZATION, bearer.map_err(|_| SetupError::Token)?);
    }
    Ok(all)
}

#[cfg(test)]
pub(crate) mod tests {
    use sbc_base::secret::Secret;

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
        let request = Bot::new(settings)
            .expect("a bot")
            .request("wss://bot.example.net/ws?tenant=7", &headers);
        let request = request.expect("a request");
        assert_eq!(request.headers()["user-agent"], "sbc");
        assert_eq!(request.headers()["x-api-key"], "k");
        assert_eq!(request.headers()["authorization"], "Bearer t0");
        assert_eq!(request.headers()["x-twilio-signature"], "n+DHf+DYV6InS/xQYgnu3rtz4Nk=");
    }

    #[test]
    fn a_stream_to_another_host_gets_neither_the_token_nor_the_headers() {
        let mut settings = BotSettings { token: Some(Secret::new("t0")), ..settings("") };
        settings.script.webhook = Some("https://bot.example/twiml".to_owned());
        let bot = Bot::new(settings).expect("a bot");
        let headers = [("X-Api-Key".to_owned(), "k".to_owned())].into();
        for (url, is_own) in [("wss://bot.example/ws", true), ("wss://other.example/ws", false)] {
            let request = bot.request(url, &headers).expect("a request");
            let has = |name| request.headers().contains_key(name);
            assert_eq!([has("authorization"), has("x-api-key")], [is_own; 2]);
        }
    }

    #[test]
    fn rfc7617_the_login_of_a_url_replaces_the_token_and_is_in_no_other_part_of_the_request() {
        let (token, secret) = (Some(Secret::new("t0")), Secret::new("12345"));
        let mut settings = BotSettings { token, secret: Some(secret.clone()), ..settings("") };
        settings.script.webhook = Some("https://bot.example/twiml".to_owned());
        let bot = Bot::new(settings).expect("a bot");
        for (written, meant) in [("u:p%40%3A+%C3%A4", "u:p@:+ä"), ("key", "key:"), (":p", ":p")] {
            for host in ["bot.example", "other.example:8443"] {
                let request =
                    bot.request(&format!("wss://{written}@{host}/ws?a=@"), &Parameters::new());
                let (request, bare) = (request.expect("a request"), format!("wss://{host}/ws?a=@"));
                let (headers, basic) = (request.headers(), BASE64.encode(meant.as_bytes()));
                let sent = Vec::from_iter(headers.get_all("authorization"));
                assert_eq!(sent, [&format!("Basic {basic}")]);
                assert_eq!(
                    headers["x-twilio-signature"],
                    signature(&secret, &bare, &Parameters::new())
                );
                assert_eq!(headers["host"], host);
                assert_eq!(request.uri().to_string(), bare);
                assert!(!format!("{request:?}").contains(&basic));
            }
        }
    }

    #[test]
    fn a_token_with_a_line_break_is_refused() {
        let token = Some(Secret::new("t0\r\nHost: x"));
        let bot = Bot::new(BotSettings { token, ..settings("ws://127.0.0.1/") });
        assert!(matches!(bot, Err(SetupError::Token)));
    }
}
