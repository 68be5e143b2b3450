//! Finds the master that sentinels name.

use std::collections::HashMap;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use redis::{ConnectionInfo, RedisConnectionInfo, RedisResult, Value, cmd};
use sbc_stream::Tls;

use super::connection::{Connection, ended, moved_to};

pub(super) struct Sentinels {
    /// User, password and database of the first are those of the master.
    pub(super) addresses: Vec<ConnectionInfo>,
    pub(super) master: String,
}

impl Sentinels {
    /// Asks all at once, so that one that hangs costs no time.
    pub(super) async fn connect(&self, tls: &Tls) -> RedisResult<Connection> {
        let mut failure = ended("no sentinels");
        let Some(first) = self.addresses.first() else { return Err(failure) };
        let mut answers = FuturesUnordered::new();
        for sentinel in &self.addresses {
            answers.push(self.ask(sentinel, first, tls));
        }
        while let Some(answer) = answers.next().await {
            let opening = async { open_master(&answer?, tls).await };
            match opening.await {
                Ok(connection) => return Ok(connection),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn ask(
        &self,
        sentinel: &ConnectionInfo,
        first: &ConnectionInfo,
        tls: &Tls,
    ) -> RedisResult<ConnectionInfo> {
        let open = RedisConnectionInfo::default();
        let mut masters = masters_of(sentinel, open.clone(), tls).await;
        // Sentinels with and without the password of Redis are both common.
        if let (Err(error), Some(password)) = (&masters, first.redis_settings().password())
            && !error.is_io_error()
        {
            masters = masters_of(sentinel, open.set_password(password), tls).await;
        }
        let usable = masters?.into_iter().find_map(|about| {
            let is_up = !about.get("flags")?.contains("_down");
            let master = moved_to(first, about.get("ip")?, about.get("port")?.parse().ok()?);
            (is_up && *about.get("name")? == self.master).then_some(master)
        });
        usable.ok_or_else(|| ended(format!("the sentinels know no healthy master {}", self.master)))
    }
}

async fn masters_of(
    sentinel: &ConnectionInfo,
    login: RedisConnectionInfo,
    tls: &Tls,
) -> RedisResult<Vec<HashMap<String, String>>> {
    let mut connection = Connection::open(&sentinel.clone().set_redis_settings(login), tls).await?;
    connection.ask(cmd("SENTINEL").arg("MASTERS")).await
}

/// A sentinel may not know of the last failover yet.
async fn open_master(server: &ConnectionInfo, tls: &Tls) -> RedisResult<Connection> {
    let mut connection = Connection::open(server, tls).await?;
    let is_master = match connection.ask::<Vec<Value>>(&cmd("ROLE")).await {
        Ok(role) => role.first() == Some(&Value::BulkString(b"master".to_vec())),
        // The user may lack the right to that command.
        Err(_) => {
            let about: String = connection.ask(cmd("INFO").arg("replication")).await?;
            about.contains("role:master")
        }
    };
    if is_master { Ok(connection) } else { Err(ended("the sentinels name a replica")) }
}
