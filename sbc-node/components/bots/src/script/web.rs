//! The HTTP requests to the servers of a bot: for documents, for audio, and the callbacks. Each is signed as
//! Twilio signs it.

use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sbc_base::secret::Secret;
use sbc_bot_types::{BotSettings, HttpMethod, Parameters};
use sbc_http::{Client, RequestBuilder, Url};
use sha1::Sha1;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::clip::{self, FILE_BYTES_MAX};
use super::cookies::Cookies;
use super::fault::{Fault, Source, SourceError};
use super::hosts::{Hosts, Scheme};
use super::row::Request;
use super::speech::Speech;
use super::twiml::{self, DOCUMENT_BYTES_MAX};
use super::verb::{Clip, Target, Utterance, Verb};

/// The standard rules of web application firewalls refuse a request without one.
pub(crate) const USER_AGENT: &str = "sbc";
const REDIRECTIONS_MAX: usize = 3;
/// The cookies that are read of one response.
const COOKIES_MAX: usize = 16;
/// A file may be large, and its server may be making it while it is read.
const FILE_WITHIN: Duration = Duration::from_secs(15);
/// Each call may load this much at any time, so a server that is silent or slow delays no other call.
const SMALL_BYTES_MAX: usize = 256 * 1024;
/// The larger files of one bot that are loaded at once, and its texts that are spoken. This bounds their memory.
const CLIPS_MAX: usize = 32;
/// The callbacks of one bot that wait or are being sent. Further ones are dropped.
const CALLBACKS_MAX: usize = 1_000;

/// The documents and the clips that a node reads at once. They must not take the processors from the audio.
static PARSERS: Semaphore = Semaphore::const_new(2);
static DECODERS: Semaphore = Semaphore::const_new(2);

pub(crate) struct Web {
    client: Client,
    pub(crate) hosts: Arc<Hosts>,
    secret: Option<Secret>,
    token: Option<Secret>,
    timeout: Duration,
    large_files: Semaphore,
    texts: Semaphore,
    /// One file of a bot at a time asks for the decoders, so speech and other bots wait behind no queue of files.
    decoding: Semaphore,
    /// The permits of the callbacks that are under way.
    pub(crate) callbacks: Arc<Semaphore>,
}

/// The response at the end of a request's redirections.
struct Reply<'a> {
    url: Url,
    /// The Content-Type.
    kind: String,
    body: Vec<u8>,
    /// The permit of a large file.
    permit: Option<SemaphorePermit<'a>>,
}

impl Web {
    /// Reads the authorities, so it may block.
    pub(crate) fn new(settings: &BotSettings) -> Result<Web, sbc_http::Error> {
        Ok(Web {
            client: Client::new(settings.ca.as_deref(), DOCUMENT_BYTES_MAX)?,
            hosts: Arc::new(Hosts::of(settings)),
            secret: settings.secret.clone(),
            token: settings.token.clone(),
            timeout: settings.script.timeout,
            large_files: Semaphore::new(CLIPS_MAX),
            texts: Semaphore::new(CLIPS_MAX),
            decoding: Semaphore::new(1),
            callbacks: Arc::new(Semaphore::new(CALLBACKS_MAX)),
        })
    }

    /// It leaves the new cookies in the request.
    pub(crate) async fn document(&self, request: &mut Request) -> Result<Vec<Verb>, Fault> {
        let fetching = self.fetch(Source::Webhook, request, DOCUMENT_BYTES_MAX);
        let Reply { url, body, .. } = within(self.timeout, Source::Webhook, fetching).await?;
        let hosts = Arc::clone(&self.hosts);
        let verbs = parsed(move || twiml::read(&body, Some(&url), &hosts)).await;
        verbs.unwrap_or(Err(Fault::NotXml))
    }

    /// Returns µ-law.
    pub(crate) async fn clip(&self, clip: Clip, speech: Option<&Speech>) -> Result<Vec<u8>, Fault> {
        match clip {
            Clip::Speech(utterance) => self.say(&utterance, speech.ok_or(Fault::NoSpeech)?).await,
            Clip::File(target) => self.play(target).await,
        }
    }

    async fn say(&self, utterance: &Utterance, speech: &Speech) -> Result<Vec<u8>, Fault> {
        let speaking = async {
            let permit = self.texts.acquire().await;
            let file = speech.speak(utterance).await;
            Ok((permit, file.map_err(|error| Source::Speech.fault(error))?))
        };
        let (_permit, file) = within(self.timeout, Source::Speech, speaking).await?;
        decoded(Source::Speech, file, String::new()).await
    }

    async fn play(&self, target: Target) -> Result<Vec<u8>, Fault> {
        let mut request =
            Request { target, fields: Parameters::new(), cookies: Cookies::default() };
        let fetching = self.fetch(Source::Play, &mut request, FILE_BYTES_MAX);
        let Reply { kind, body, permit: _permit, .. } =
            within(self.timeout.max(FILE_WITHIN), Source::Play, fetching).await?;
        let _turn = self.decoding.acquire().await;
        decoded(Source::Play, body, kind).await
    }

    /// Sends a callback, whose reply means nothing.
    pub(crate) async fn notify(&self, mut request: Request) -> Result<(), Fault> {
        let sending = self.fetch(Source::Webhook, &mut request, DOCUMENT_BYTES_MAX);
        within(self.timeout, Source::Webhook, sending).await.map(drop)
    }

    /// Follows redirections, and reads only the body of a success.
    async fn fetch(
        &self,
        source: Source,
        Request { target, fields, cookies }: &mut Request,
        bytes_max: usize,
    ) -> Result<Reply<'_>, Fault> {
        let failed = |error: sbc_http::Error| source.fault(SourceError::of_http(&error));
        let mut url = self.hosts.admit(None, &target.url, Scheme::Http)?;
        let mut method = target.method;
        for _ in 0..=REDIRECTIONS_MAX {
            let mut request = self.request(url.clone(), method, fields);
            if let Some(header) = cookies.header(&url) {
                request = request.header("Cookie", header);
            }
            let mut response = request.send().await.map_err(|error| failed(error.into()))?;
            let (status, headers) = (response.status().as_u16(), response.headers().clone());
            let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
            for cookie in headers.get_all("set-cookie").iter().take(COOKIES_MAX) {
                cookies.set(&url, cookie.to_str().unwrap_or_default());
            }
            if (200..300).contains(&status) {
                let kind = header("content-type").unwrap_or_default().to_owned();
                let mut reply = Reply { url, kind, body: Vec::new(), permit: None };
                while let Some(chunk) =
                    response.chunk().await.map_err(|error| failed(error.into()))?
                {
                    self.append(&mut reply, &chunk, bytes_max).await.map_err(failed)?;
                }
                return Ok(reply);
            }
            let (301..=303 | 307 | 308, Some(location)) = (status, header("location")) else {
                return Err(source.fault(SourceError::Status(status)));
            };
            url = self.hosts.admit(Some(&url), location, Scheme::Http)?;
            // RFC 9110 §15.4: only 307 and 308 keep the method. The new URL of a GET has its own query.
            if method == HttpMethod::Get || status < 307 {
                method = HttpMethod::Get;
                fields.clear();
            }
        }
        Err(source.fault(SourceError::Redirects))
    }

    /// A body that becomes large waits for a permit.
    async fn append<'a>(
        &'a self,
        reply: &mut Reply<'a>,
        chunk: &[u8],
        bytes_max: usize,
    ) -> Result<(), sbc_http::Error> {
        let bytes = reply.body.len() + chunk.len();
        if bytes > bytes_max {
            return Err(sbc_http::Error::TooLong(bytes_max));
        }
        if bytes > SMALL_BYTES_MAX && reply.permit.is_none() {
            reply.permit = self.large_files.acquire().await.ok();
        }
        reply.body.extend_from_slice(chunk);
        Ok(())
    }

    fn request(&self, mut url: Url, method: HttpMethod, fields: &Parameters) -> RequestBuilder {
        let no_fields = Parameters::new();
        let (mut request, signed) = match method {
            HttpMethod::Get => {
                if !fields.is_empty() {
                    url.query_pairs_mut().extend_pairs(fields);
                }
                (self.client.get(url.clone()), &no_fields)
            }
            HttpMethod::Post => {
                let mut body = form_urlencoded::Serializer::new(String::new());
                let request = self.client.post(url.clone());
                let request = request.header("Content-Type", "application/x-www-form-urlencoded");
                (request.body(body.extend_pairs(fields).finish()), fields)
            }
        };
        // The user and password of a URL go into Authorization, and Twilio signs without them.
        let has_login = !url.username().is_empty() || url.password().is_some();
        let _ = (url.set_username(""), url.set_password(None));
        if let Some(secret) = &self.secret {
            request = request.header("X-Twilio-Signature", signature(secret, url.as_str(), signed));
        }
        if let (Some(token), false, true) = (&self.token, has_login, self.hosts.is_own(&url)) {
            request = request.bearer_auth(token.expose());
        }
        request.header("User-Agent", USER_AGENT)
    }
}

/// The value of `X-Twilio-Signature`. The fields are those of a POST.
pub(crate) fn signature(secret: &Secret, url: &str, fields: &Parameters) -> String {
    // HMAC takes keys of any length.
    let Ok(mut mac) = Hmac::<Sha1>::new_from_slice(secret.expose().as_bytes()) else {
        return String::new();
    };
    mac.update(url.as_bytes());
    for (name, value) in fields {
        mac.update(name.as_bytes());
        mac.update(value.as_bytes());
    }
    BASE64.encode(&mac.finalize().into_bytes())
}

/// Reads TwiML beside the threads that carry audio. `None` if the reader has panicked.
pub(crate) async fn parsed<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    computed(&PARSERS, read).await
}

async fn decoded(source: Source, file: Vec<u8>, kind: String) -> Result<Vec<u8>, Fault> {
    let audio = computed(&DECODERS, move || clip::decode(&file, &kind)).await;
    let audio = audio.unwrap_or_else(|| Err(SourceError::NoAudio("it is damaged".into())));
    audio.map_err(|error| source.fault(error))
}

async fn computed<T: Send + 'static>(
    turns: &'static Semaphore,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let turn = turns.acquire().await;
    // The work keeps its turn if its call ends meanwhile.
    let work = move || {
        let _turn = turn;
        work()
    };
    tokio::task::spawn_blocking(work).await.ok()
}

async fn within<T>(
    time: Duration,
    source: Source,
    work: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    let result = tokio::time::timeout(time, work).await;
    result.unwrap_or_else(|_| Err(source.fault(SourceError::Timeout)))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;
    use tokio::task::JoinSet;

    use super::*;
    use crate::bot::tests::settings;
    use crate::script::mock_server::{audio, read_request, server};

    const TWIML: &str = "200 OK\r\n\r\n<Response><Redirect>next</Redirect></Response>";

    fn file(url: &str) -> Clip {
        Clip::File(Target { url: url.to_owned(), method: HttpMethod::Get })
    }

    fn web(url: &str, timeout: Duration) -> Web {
        let mut settings = settings(url);
        settings.script.timeout = timeout;
        settings.script.hosts = vec!["127.0.0.1".parse().unwrap()];
        settings.secret = Some(Secret::new("12345"));
        settings.token = Some(Secret::new("t0"));
        Web::new(&settings).unwrap()
    }

    fn request(url: String, method: HttpMethod) -> Request {
        let fields = [("To".to_owned(), "+1".to_owned())].into();
        Request { target: Target { url, method }, fields, cookies: Cookies::default() }
    }

    #[test]
    fn the_signature_is_the_one_that_twilios_library_computes() {
        let fields = [("To", "+1 ä"), ("CallSid", "CA1"), ("Caller", "")];
        let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let signature = signature(&Secret::new("12345"), "https://bot.example/a?b=1", &fields);
        assert_eq!(signature, "3u8X+FOx8pdevJ6wn1+vSH0Qa2I=");
    }

    #[tokio::test]
    async fn a_redirection_is_signed_again_and_only_the_bots_own_host_gets_the_token() {
        let (other, mut at_other) = server(vec![TWIML.into()]).await;
        let moved = format!("307 Moved\r\nLocation: {other}/b/c\r\n\r\n");
        let (own, mut at_own) = server(vec![moved.into()]).await;
        let mut request = request(format!("{own}/a"), HttpMethod::Post);
        let signed = signature(&Secret::new("12345"), &format!("{other}/b/c"), &request.fields);
        let verbs = web(&own, FILE_WITHIN).document(&mut request).await;
        let next = Target { url: format!("{other}/b/next"), method: HttpMethod::Post };
        assert_eq!(verbs, Ok(vec![Verb::redirect(next)]));
        assert!(at_own.recv().await.unwrap().contains("Bearer t0"));
        let second = at_other.recv().await.unwrap();
        assert!(second.contains(&signed) && !second.contains("Bearer"), "{second}");
    }

    #[tokio::test]
    async fn another_host_cannot_send_a_request_with_the_token_back_to_the_bot() {
        let (own, mut at_own) = server(vec![TWIML.into()]).await;
        let moved = format!("307 Moved\r\nLocation: {own}/a\r\n\r\n");
        let twiml = TWIML.replace("next", &own);
        let responses = [twiml, moved.clone(), moved.clone(), moved];
        let (other, _at_other) = server(responses.map(Vec::from).into()).await;
        let (web, request) = (web(&own, FILE_WITHIN), request(other.clone(), HttpMethod::Post));
        for _ in 0..2 {
            assert_eq!(web.document(&mut request.clone()).await, Err(Fault::LeadsBack));
        }
        assert_eq!(web.notify(request).await, Err(Fault::LeadsBack));
        assert_eq!(web.clip(file(&other), None).await, Err(Fault::LeadsBack));
        assert!(at_own.try_recv().is_err());
    }

    #[tokio::test]
    async fn calls_whose_server_stalls_delay_no_document_speech_or_file_of_another_call() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let web = Arc::new(web(&url, Duration::from_secs(60)));
        let accept = async || {
            let (mut stream, _) = listener.accept().await.unwrap();
            read_request(&mut stream).await;
            stream
        };
        let (mut stalled, mut servers) = (JoinSet::new(), JoinSet::new());
        // A document, or a file: the server is silent, or stops after this many bytes of the body.
        for (is_file, bytes) in
            [(false, None), (true, None), (true, Some(1)), (true, Some(SMALL_BYTES_MAX + 1))]
        {
            for _ in 0..=CLIPS_MAX {
                let (web, url) = (Arc::clone(&web), url.clone());
                stalled.spawn(async move {
                    match is_file {
                        true => web.clip(file(&url), None).await.is_ok(),
                        false => web.document(&mut request(url, HttpMethod::Post)).await.is_ok(),
                    }
                });
                let mut stream = accept().await;
                servers.spawn(async move {
                    if let Some(bytes) = bytes {
                        stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").await.unwrap();
                        stream.write_all(&vec![0; bytes]).await.unwrap();
                    }
                    stream
                });
            }
        }
        while web.large_files.available_permits() > 0 {
            tokio::task::yield_now().await;
        }

        let respond = async |response: Vec<u8>| {
            accept().await.write_all(&[b"HTTP/1.0 ", &response[..]].concat()).await.unwrap();
        };
        let mut request = request(url.clone(), HttpMethod::Post);
        assert!(tokio::join!(web.document(&mut request), respond(TWIML.into())).0.is_ok());
        assert!(tokio::join!(web.clip(file(&url), None), respond(audio())).0.is_ok());
        let endpoint = sbc_http::Endpoint { url, ca: None, secret: None, token: None };
        let speech = Speech::service(&endpoint, "en".to_owned()).unwrap();
        let text = Clip::Speech(Utterance { text: "a".to_owned(), language: None, voice: None });
        assert!(tokio::join!(web.clip(text, Some(&speech)), respond(audio())).0.is_ok());
        assert!(stalled.try_join_next().is_none());
    }

    #[tokio::test]
    async fn a_get_has_its_fields_in_the_signed_url_and_a_file_has_none() {
        let (url, mut requests) = server(vec![TWIML.into(), audio()]).await;
        let web = web(&url, FILE_WITHIN);
        let with_user = format!("{}/a?b=1", url.replace("//", "//u:p@"));
        web.document(&mut request(with_user, HttpMethod::Get)).await.unwrap();
        let whole = format!("{url}/a?b=1&To=%2B1");
        let signed = signature(&Secret::new("12345"), &whole, &Parameters::new());
        let first = requests.recv().await.unwrap();
        assert!(first.contains(&signed) && first.contains("Basic dTpw"), "{first}");
        assert_eq!(web.clip(file(&format!("{url}/f")), None).await, Ok(vec![0xff; 160]));
        assert!(requests.recv().await.unwrap().starts_with("GET /f HTTP"));
    }

    #[tokio::test]
    async fn a_cookie_of_one_document_goes_with_the_next_request() {
        let first = TWIML.replace("OK", "OK\r\nSet-Cookie: session=abc; Path=/");
        let (url, mut requests) = server(vec![first.into(), TWIML.into()]).await;
        let web = web(&url, FILE_WITHIN);
        let mut request = request(url, HttpMethod::Post);
        for has_cookie in [false, true] {
            web.document(&mut request).await.unwrap();
            let sent = requests.recv().await.unwrap();
            assert_eq!(sent.contains("cookie: session=abc\r\n"), has_cookie, "{sent}");
        }
    }

    #[tokio::test]
    async fn a_bad_webhook_fails_with_its_cause() {
        let moved = |to: &str| format!("302 Moved\r\nLocation: {to}\r\n\r\n");
        let huge = format!("200 OK\r\n\r\n{}", " ".repeat(DOCUMENT_BYTES_MAX + 1));
        for (responses, cause) in [
            (vec![], "Webhook Does Not Answer In Time"),
            (vec!["500 Error\r\n\r\n".to_owned()], "Webhook Answers HTTP 500"),
            (vec![huge.replace("200", "500")], "Webhook Answers HTTP 500"),
            (vec![huge], "Webhook Sends Too Much"),
            (vec![moved("/"); 4], "Webhook Redirects Too Often"),
            (vec![moved("http://other.invalid/")], "Host Is Not Among The Hosts Of The Bot"),
            (vec!["200 OK\r\n\r\n{}".to_owned()], "TwiML Is Not XML"),
        ] {
            let timeout =
                if responses.is_empty() { Duration::from_millis(20) } else { FILE_WITHIN };
            let (url, _requests) = server(responses.into_iter().map(Vec::from).collect()).await;
            let verbs =
                web(&url, timeout).document(&mut request(url.clone(), HttpMethod::Post)).await;
            assert_eq!(verbs.unwrap_err().to_string(), cause);
        }
    }
}
