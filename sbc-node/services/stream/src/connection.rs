//! A connection in a task of its own, for a machine without I/O that must never wait for its server.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::{Stream, Tls, tcp};

const CONNECT_WITHIN: Duration = Duration::from_secs(10);
const WRITE_WITHIN: Duration = Duration::from_secs(20);
/// The pieces that may wait in each direction of a connection.
pub const PIECES_MAX: usize = 1_024;
const READ_BYTES: usize = 4 * 1024;
const ENDED: &str = "the connection has ended";
const STUCK: &str = "it takes no data";

#[derive(Clone)]
pub struct Server {
    host: String,
    port: u16,
    tls: Option<Tls>,
}

impl Server {
    /// `ca` replaces the system's authorities.
    ///
    /// # Errors
    /// The authorities cannot be read.
    pub fn new(
        (host, port): (String, u16),
        has_tls: bool,
        ca: Option<&Path>,
    ) -> anyhow::Result<Server> {
        let tls = || anyhow::Ok(Tls::new(sbc_files::tls::authorities(ca)?)?);
        Ok(Server { host, port, tls: has_tls.then(tls).transpose()? })
    }

    async fn connect(&self) -> std::io::Result<Stream> {
        let stream = Box::new(tcp(&self.host, self.port).await?);
        match &self.tls {
            Some(tls) => tls.secure(stream, &self.host).await,
            None => Ok(stream),
        }
    }
}

#[derive(Debug)]
pub enum ConnectionEvent {
    Connected,
    Received(Bytes),
    /// The connection has failed or ended, for this reason.
    Closed(String),
}

/// Dropping it ends the connection, after the bytes that were sent.
pub struct Connection {
    unsent: mpsc::Sender<Bytes>,
}

impl Connection {
    /// Its events go to `inputs`, in the form that `wrap` gives them.
    pub fn open<I: Send + 'static>(
        server: Server,
        inputs: mpsc::Sender<I>,
        wrap: impl Fn(ConnectionEvent) -> I + Send + Sync + 'static,
    ) -> Connection {
        let (unsent, own_unsent) = mpsc::channel(PIECES_MAX);
        tokio::spawn(async move {
            if let Err(error) = run(&server, own_unsent, &inputs, &wrap).await {
                let _ = inputs.send(wrap(ConnectionEvent::Closed(format!("{error:#}")))).await;
            }
        });
        Connection { unsent }
    }

    /// Returns the end of the connection, if too much waits already.
    pub fn send(&self, data: Bytes) -> Option<ConnectionEvent> {
        let is_full = matches!(self.unsent.try_send(data), Err(mpsc::error::TrySendError::Full(_)));
        is_full.then(|| ConnectionEvent::Closed(STUCK.to_owned()))
    }
}

/// Returns without an error when the [`Connection`] is dropped.
async fn run<I>(
    server: &Server,
    mut unsent: mpsc::Receiver<Bytes>,
    inputs: &mpsc::Sender<I>,
    wrap: &impl Fn(ConnectionEvent) -> I,
) -> anyhow::Result<()> {
    let stream = timeout(CONNECT_WITHIN, server.connect()).await.context("no connection")??;
    let _ = inputs.send(wrap(ConnectionEvent::Connected)).await;
    let (mut reader, mut writer) = tokio::io::split(stream);
    let writing = async {
        while let Some(data) = unsent.recv().await {
            let write = async { writer.write_all(&data).await.and(writer.flush().await) };
            timeout(WRITE_WITHIN, write).await.context(STUCK)??;
        }
        Ok(())
    };
    let reading = async {
        loop {
            let mut data = BytesMut::with_capacity(READ_BYTES);
            if reader.read_buf(&mut data).await.context(ENDED)? == 0 {
                bail!(ENDED);
            }
            let _ = inputs.send(wrap(ConnectionEvent::Received(data.freeze()))).await;
        }
    };
    tokio::select! {
        biased;
        end = writing => end,
        end = reading => end,
    }
}
