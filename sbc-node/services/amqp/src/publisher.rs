//! The connection to a broker: its choice, its timeouts, and its replacement.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use amq_protocol::uri::{AMQPQueryString, AMQPScheme, AMQPUri};
use anyhow::{Context as _, anyhow, ensure};
use parking_lot::Mutex;
use sbc_stream::{Stream, Tls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};

use crate::session::Session;
use crate::{BrokerConfig, Confirmation, Message};

const CONNECT_WITHIN: Duration = Duration::from_secs(5);
const CONFIRM_WITHIN: Duration = Duration::from_secs(10);
/// The time for which a connection is kept while its broker does not read. Each new one would leave another
/// copy of the batch there, but a broker that vanishes meanwhile is only noticed like this.
const BLOCKED_MAX: Duration = Duration::from_secs(600);

/// Whether a URL asks for TLS.
///
/// # Errors
/// The reason why it cannot be used, without its password.
pub fn is_secure(url: &str) -> Result<bool, String> {
    Ok(parse(url)?.scheme == AMQPScheme::AMQPS)
}

fn parse(url: &str) -> Result<AMQPUri, String> {
    const FORM: &str = "write amqp://USER:PASSWORD@HOST:PORT/VHOST or amqps://…, without options";
    let mut broker: AMQPUri = url.parse().map_err(|why| format!("{why}: {FORM}"))?;
    // The library would log in as `guest`.
    let has_password = url.split_once('@').is_some_and(|(user, _)| user.matches(':').count() > 1);
    if !has_password || broker.query != AMQPQueryString::default() {
        return Err(FORM.to_owned());
    }
    if broker.vhost.is_empty() {
        "/".clone_into(&mut broker.vhost);
    }
    Ok(broker)
}

/// Publishes one batch at a time.
pub struct Publisher {
    brokers: Vec<AMQPUri>,
    /// `None` if no broker has TLS.
    tls: Option<Tls>,
    exchange: String,
    pub(crate) confirm_within: Duration,
    /// The number of failures, which chooses the broker.
    failures: AtomicUsize,
    /// The connection between two batches.
    idle: Mutex<Option<Connection>>,
}

struct Connection {
    stream: Stream,
    session: Session,
    published_at: Instant,
}

impl Publisher {
    /// Connects with the first batch.
    ///
    /// # Errors
    /// A URL is wrong, or the authorities cannot be read.
    pub fn new(config: &BrokerConfig) -> anyhow::Result<Publisher> {
        let brokers = config.urls.iter().map(|url| parse(url.expose()).map_err(anyhow::Error::msg));
        let brokers = brokers.collect::<anyhow::Result<Vec<_>>>()?;
        let mut tls = None;
        if brokers.iter().any(|broker| broker.scheme == AMQPScheme::AMQPS) {
            tls = Some(Tls::new(sbc_files::tls::authorities(config.ca.as_deref())?)?);
        }
        let exchange = config.exchange.clone();
        Ok(Publisher {
            brokers,
            tls,
            exchange,
            confirm_within: CONFIRM_WITHIN,
            failures: AtomicUsize::new(0),
            idle: Mutex::new(None),
        })
    }

    /// Returns the confirmation of each message.
    ///
    /// # Errors
    /// The broker may or may not have the messages. Publish them again; another broker then gets them.
    pub async fn publish(&self, messages: &[Message<'_>]) -> anyhow::Result<Vec<Confirmation>> {
        let index = self.failures.load(Relaxed).checked_rem(self.brokers.len());
        let broker =
            index.and_then(|index| self.brokers.get(index)).context("there is no broker")?;
        let result = self.publish_to(broker, messages).await;
        if result.is_err() && self.idle.lock().is_none() {
            self.failures.fetch_add(1, Relaxed);
        }
        result.with_context(|| format!("{}:{}", broker.authority.host, broker.authority.port))
    }

    async fn publish_to(
        &self,
        broker: &AMQPUri,
        messages: &[Message<'_>],
    ) -> anyhow::Result<Vec<Confirmation>> {
        let idle = self.idle.lock().take();
        if let Some(connection) = idle {
            let result = self.exchange(connection, messages).await;
            // A connection may have ended long before its next batch. That says nothing about the broker.
            if result.is_ok() || self.idle.lock().is_some() {
                return result;
            }
        }
        let connection = timeout(CONNECT_WITHIN, self.connect(broker)).await;
        let connection =
            connection.map_err(|_| anyhow!("no answer within {} s", CONNECT_WITHIN.as_secs()))?;
        self.exchange(connection?, messages).await
    }

    async fn connect(&self, broker: &AMQPUri) -> anyhow::Result<Connection> {
        let host = &broker.authority.host;
        let mut stream: Stream = Box::new(sbc_stream::tcp(host, broker.authority.port).await?);
        if let Some(tls) = self.tls.as_ref().filter(|_| broker.scheme == AMQPScheme::AMQPS) {
            stream = tls.secure(stream, host).await?;
        }
        let mut connection =
            Connection { stream, session: Session::new(broker)?, published_at: Instant::now() };
        connection.run_until(|session| session.is_ready().then_some(())).await?;
        Ok(connection)
    }

    /// Publishes on a connection, and keeps it if it may still be used.
    async fn exchange(
        &self,
        mut connection: Connection,
        messages: &[Message<'_>],
    ) -> anyhow::Result<Vec<Confirmation>> {
        if !connection.session.has_batch(messages) {
            connection.session.publish(&self.exchange, messages)?;
            connection.published_at = Instant::now();
        }
        if let Ok(confirmations) =
            timeout(self.confirm_within, connection.run_until(Session::take_confirmations)).await
        {
            let confirmations = confirmations?;
            *self.idle.lock() = Some(connection);
            return Ok(confirmations);
        }
        let Some(reason) = connection.session.blocked.clone() else {
            return Err(anyhow!("no confirmation within {} s", self.confirm_within.as_secs()));
        };
        if connection.published_at.elapsed() < BLOCKED_MAX {
            *self.idle.lock() = Some(connection);
        }
        Err(anyhow!("it blocks publishers: {reason}"))
    }
}

impl Connection {
    /// Moves bytes in both directions until `result` has a value. It may be cancelled and called again.
    async fn run_until<T>(
        &mut self,
        result: impl Fn(&mut Session) -> Option<T>,
    ) -> anyhow::Result<T> {
        let (mut reader, mut writer) = tokio::io::split(&mut self.stream);
        let session = &mut self.session;
        let mut received = vec![0; 16 * 1024];
        let mut is_flushed = false;
        loop {
            if let Some(value) = result(session) {
                return Ok(value);
            }
            let has_work = !is_flushed || !session.output.is_empty();
            let output = &session.output;
            let write = async {
                match output.is_empty() {
                    true => writer.flush().await.map(|()| None),
                    false => writer.write(output).await.map(Some),
                }
            };
            tokio::select! {
                // The broker's reason for closing is worth more than the error of the next write.
                biased;
                count = reader.read(&mut received) => {
                    let count = count?;
                    ensure!(count > 0, "it has closed the connection");
                    session.receive(&received[..count])?;
                }
                written = write, if has_work => {
                    let written = written?;
                    is_flushed = written.is_none();
                    session.output.drain(..written.unwrap_or(0));
                }
            }
        }
    }
}
