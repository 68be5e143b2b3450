//! Gets a value from the servers of memcached.
//!
//! Each client library spreads its keys over the servers by a hash of its own. So all servers are asked
//! at once, and the first value counts. That also serves replicas.

use std::sync::Arc;

use anyhow::{anyhow, bail};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use sbc_stream::Stream;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::net::UnixStream;

use super::{MemcachedConfig, MemcachedServer, is_key};
use crate::services::pool::{self, ANSWER_BYTES_MAX, Limits, LookupAnswer, Pool, Protocol};
use crate::services::template::{fill, value};

/// Longest line of an answer. That of a value has the key and three numbers.
const LINE_BYTES_MAX: u64 = 1_024;

/// A client of memcached.
pub(in crate::services) struct Memcached {
    key: String,
    servers: Vec<Arc<Pool<MemcachedServer>>>,
}

impl Memcached {
    /// Connects at the first query, not here.
    pub(in crate::services) fn new(config: &MemcachedConfig) -> anyhow::Result<Memcached> {
        let limits = Limits {
            deadline: pool::time_within(config.deadline),
            connections: config.connections,
            has_others: config.servers.len() > 1,
        };
        let servers =
            config.servers.iter().map(|own| Pool::new(&own.to_string(), own.clone(), limits));
        Ok(Memcached { key: config.key.clone(), servers: servers.collect() })
    }

    pub(in crate::services) async fn ask(&self, arguments: &[Box<str>]) -> LookupAnswer {
        let key = fill(&self.key, arguments, str::to_owned);
        // No server can have a value under such a key.
        if !is_key(&key) {
            return Ok(None);
        }
        first_value(&self.servers, &key.into()).await
    }

    /// The servers that fail while others may answer.
    pub(in crate::services) fn alarm(&self) -> Option<String> {
        pool::alarm(&self.servers)
    }
}

/// A key that no server has is a failure while one of them fails, because that one may have it.
async fn first_value<P: Protocol>(servers: &[Arc<Pool<P>>], key: &P::Query) -> LookupAnswer {
    let mut errors = Vec::new();
    let mut running = FuturesUnordered::new();
    for server in servers {
        match server.fault(key) {
            // Probes find out when it is back, so that no call waits for it.
            Some(fault) => errors.push(fault),
            None => running.push(server.ask(key)),
        }
    }
    while let Some(result) = running.next().await {
        match result {
            Ok(Ok(Some(found))) => return Ok(Some(found)),
            Ok(Ok(None)) => {}
            Ok(Err(error)) | Err(error) => errors.push(error.to_string()),
        }
    }
    if errors.is_empty() { Ok(None) } else { Err(anyhow!(errors.join("; "))) }
}

impl Protocol for MemcachedServer {
    type Connection = BufReader<Stream>;
    type Query = Arc<str>;

    async fn connect(&self) -> anyhow::Result<Self::Connection> {
        Ok(BufReader::new(match self {
            MemcachedServer::Tcp { host, port } => Box::new(sbc_stream::tcp(host, *port).await?),
            MemcachedServer::Socket(path) => Box::new(UnixStream::connect(path).await?),
        }))
    }

    async fn ask(
        &self,
        stream: &mut Self::Connection,
        key: &Arc<str>,
    ) -> anyhow::Result<LookupAnswer> {
        stream.write_all(format!("get {key}\r\n").as_bytes()).await?;
        read_item(stream, key).await
    }
}

/// Reads `END`, or `VALUE KEY FLAGS BYTES` with the value and `END`. The flags mean something else to
/// each client library, so only the bytes count.
async fn read_item(
    stream: &mut (impl AsyncBufRead + Unpin),
    key: &str,
) -> anyhow::Result<LookupAnswer> {
    let head = read_line(stream).await?;
    let bytes: u64 = match head.split(' ').collect::<Vec<_>>()[..] {
        ["END"] => return Ok(Ok(None)),
        ["VALUE", other, ..] if other != key => bail!("it answers for another key"),
        ["VALUE", _, _, bytes, ..] => {
            bytes.parse().map_err(|_| anyhow!("its answer is malformed"))?
        }
        _ => bail!("it answers {head}"),
    };
    let mut data = Vec::new();
    let mut item = (&mut *stream).take(bytes);
    (&mut item).take(ANSWER_BYTES_MAX as u64 + 1).read_to_end(&mut data).await?;
    // A value that is too long is no fault of the server, so the connection stays in use.
    tokio::io::copy_buf(&mut item, &mut tokio::io::sink()).await?;
    if !read_line(stream).await?.is_empty() || read_line(stream).await? != "END" {
        bail!("its answer is malformed");
    }
    Ok(text(&data))
}

async fn read_line(stream: &mut (impl AsyncBufRead + Unpin)) -> anyhow::Result<String> {
    let mut line = Vec::new();
    if stream.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await? == 0 {
        bail!("the server has closed the connection");
    }
    let Some(line) = line.strip_suffix(b"\r\n") else { bail!("its answer is malformed") };
    Ok(String::from_utf8_lossy(line).into_owned())
}

fn text(data: &[u8]) -> LookupAnswer {
    if data.len() > ANSWER_BYTES_MAX {
        bail!("the value has more than {ANSWER_BYTES_MAX} bytes");
    }
    let Ok(text) = std::str::from_utf8(data) else { bail!("the value is not text") };
    Ok(value(text))
}

/// Entry point for fuzzing: the bytes are the answer for the key `k`.
pub fn fuzz_memcached(data: &[u8]) {
    let read = read_item(&mut &*data, "k").now_or_never().expect("the stream never waits");
    if let Ok(Ok(Some(text))) = read {
        assert!(text.len() <= ANSWER_BYTES_MAX && String::from_utf8_lossy(data).contains(&*text));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::pool::tests::{Fake, NEVER};

    /// The result for the key `k`, and the number of bytes that are left.
    fn read(mut answer: &[u8]) -> (String, usize) {
        let result = match read_item(&mut answer, "k").now_or_never().unwrap() {
            Ok(Ok(found)) => found.unwrap_or_default().into(),
            Ok(Err(useless)) => format!("useless: {useless}"),
            Err(error) => format!("failed: {error}"),
        };
        (result, answer.len())
    }

    #[test]
    fn an_answer_is_read_to_its_end_and_only_a_short_one_is_stored() {
        let long = format!("VALUE k 0 20000\r\n{}\r\nEND\r\n", "x".repeat(20_000));
        for (answer, result, left) in [
            ("END\r\n", "", 0),
            ("VALUE k 7 5 99\r\na\r\nb \r\nEND\r\n", "a\r\nb", 0),
            (&long, "useless: the value has more than 16384 bytes", 0),
            (
                "VALUE k 0 18446744073709551615\r\nx",
                "failed: the server has closed the connection",
                0,
            ),
            ("VALUE j 0 1\r\nx", "failed: it answers for another key", 1),
            ("SERVER_ERROR busy\r\n", "failed: it answers SERVER_ERROR busy", 0),
            ("VALUE k 0 1\r\nxy\r\nEND\r\n", "failed: its answer is malformed", 5),
            (&"x".repeat(5_024), "failed: its answer is malformed", 4_000),
        ] {
            assert_eq!(read(answer.as_bytes()), (result.to_owned(), left));
        }
    }

    #[tokio::test]
    async fn any_server_may_have_the_value_and_no_call_waits_for_one_that_has_failed() {
        let (first, first_pool) = Fake::pool("misses", NEVER);
        let (second, second_pool) = Fake::pool("misses", NEVER);
        let servers = [first_pool, second_pool];
        let ask = async || match first_value(&servers, &()).await {
            Ok(found) => found.unwrap_or_default().into_string(),
            Err(error) => error.to_string(),
        };
        assert_eq!(ask().await, "");
        for mode in ["refuses", "hangs"] {
            first.set(mode);
            assert_eq!(ask().await, "fake: refused");
        }
        second.set("value");
        assert_eq!(ask().await, "value");
    }
}
