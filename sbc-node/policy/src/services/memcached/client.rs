//! Gets a value from the servers of memcached.
//!
//! Each client library spreads its keys over the servers by a hash of its own. So all servers are asked
//! at once, and the first value counts. That also serves replicas.

use std::sync::Arc;

use anyhow::{anyhow, bail};
use async_memcached::{AsciiProtocol as _, Client};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::{MemcachedConfig, is_key};
use crate::services::pool::{self, ANSWER_BYTES_MAX, Limits, LookupAnswer, Pool, Protocol};
use crate::services::template::{fill, value};

/// A client of memcached.
pub(in crate::services) struct Memcached {
    key: String,
    servers: Vec<Arc<Pool<Server>>>,
}

impl Memcached {
    /// Connects at the first question, not here.
    pub(in crate::services) fn new(config: &MemcachedConfig) -> anyhow::Result<Memcached> {
        let limits = Limits {
            deadline: pool::time_within(config.deadline),
            connections: config.connections,
            has_others: config.servers.len() > 1,
        };
        let servers = config.servers.iter().map(|url| {
            let name = url.split_once("://").map_or(url.as_str(), |(_, name)| name);
            Pool::new(name, Server { url: url.clone() }, limits)
        });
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
async fn first_value<P: Protocol>(servers: &[Arc<Pool<P>>], key: &P::Question) -> LookupAnswer {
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

struct Server {
    url: String,
}

impl Protocol for Server {
    type Connection = Client;
    type Question = Arc<str>;

    async fn connect(&self) -> anyhow::Result<Client> {
        Client::new(self.url.clone()).await.map_err(|error| anyhow!("{error}"))
    }

    async fn ask(&self, client: &mut Client, key: &Arc<str>) -> anyhow::Result<LookupAnswer> {
        let item = client.get(key.as_bytes().to_vec()).await.map_err(|error| anyhow!("{error}"))?;
        let Some(item) = item else { return Ok(Ok(None)) };
        if item.key != key.as_bytes() {
            bail!("it answers for another key");
        }
        Ok(text(&item.data.unwrap_or_default()))
    }
}

/// The flags of an item mean something else to each client library, so only its bytes count.
fn text(data: &[u8]) -> LookupAnswer {
    if data.len() > ANSWER_BYTES_MAX {
        bail!("the value has more than {ANSWER_BYTES_MAX} bytes");
    }
    let Ok(text) = std::str::from_utf8(data) else { bail!("the value is not text") };
    Ok(value(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::pool::tests::{Fake, NEVER};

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
