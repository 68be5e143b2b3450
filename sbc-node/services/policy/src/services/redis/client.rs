//! Queries to Redis: one server, a Cluster, or the master that sentinels name.
//!
//! Any member of a Cluster names the one that has a key, and that is kept for the key's slot.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use parking_lot::{Mutex, MutexGuard};
use redis::cluster_routing::Slot;
use redis::{
    Arg, Cmd, ConnectionAddr, ConnectionInfo, ErrorKind, IntoConnectionInfo as _, RedisResult,
    ServerErrorKind,
};
use sbc_stream::Tls;

use super::RedisConfig;
use super::connection::{ended, moved_to};
use super::sentinels::Sentinels;
use super::server::{Server, Source};

/// The members of a Cluster that are kept beside the configured ones.
const MEMBERS_MAX: usize = 256;
/// The servers that one query goes to.
const TRIES_MAX: usize = 16;

/// Checks the URL of a server.
pub fn check(server: &str) -> bool {
    server.into_connection_info().is_ok()
}

/// A client of Redis.
pub(crate) struct Redis {
    tls: Tls,
    configured: usize,
    members: Mutex<Members>,
}

struct Members {
    /// At least one. The configured ones come first.
    all: Vec<Arc<Server>>,
    owners: HashMap<Slot, Arc<Server>>,
    /// While all fail, they are asked in turn.
    turn: usize,
}

impl Redis {
    /// Connects at the first query, not here.
    pub(crate) fn new(config: &RedisConfig) -> anyhow::Result<Redis> {
        let addresses: Result<Vec<ConnectionInfo>, _> =
            config.servers.iter().map(|server| server.expose().into_connection_info()).collect();
        let addresses = addresses.context("the address of Redis")?;
        ensure!(!addresses.is_empty(), "no server of Redis");
        let is_secure = |own: &ConnectionInfo| matches!(own.addr(), ConnectionAddr::TcpTls { .. });
        let tls = Tls::new(match &config.ca {
            Some(ca) => sbc_files::tls::certificates(ca).context("ca")?,
            // `SSL_CERT_FILE` and `SSL_CERT_DIR`, or else the places of all distributions.
            None if addresses.iter().any(is_secure) => {
                rustls_native_certs::load_native_certs().certs
            }
            None => Vec::new(),
        })?;
        let sources = match config.master.clone() {
            Some(master) => vec![Source::Sentinels(Sentinels { addresses, master })],
            None => addresses.into_iter().map(|own| Source::Address(Box::new(own))).collect(),
        };
        let all: Vec<_> = sources.into_iter().map(|source| Server::new(source, &tls)).collect();
        let configured = all.len();
        let members = Mutex::new(Members { all, owners: HashMap::new(), turn: 0 });
        Ok(Redis { tls, configured, members })
    }

    /// Runs the command that these words make. The caller bounds the time.
    pub(crate) async fn run(&self, words: Vec<String>) -> RedisResult<Option<String>> {
        self.ask(Cmd::new().arg(words)).await
    }

    async fn ask(&self, command: &Cmd) -> RedisResult<Option<String>> {
        let (slot, asking) = (slot_of(command), redis::cmd("ASKING"));
        let mut server = self.members().choose(slot);
        let mut commands = vec![command];
        let mut is_named = false;
        for _ in 0..TRIES_MAX {
            let error = match server.ask(&commands).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if let Some(named) = error.redirect_node().and_then(|to| self.member(&server, to.0)) {
                // `ASK` holds for one command, while the slot is on its way.
                if error.kind() == ErrorKind::Server(ServerErrorKind::Ask) {
                    commands = vec![&asking, command];
                } else {
                    commands = vec![command];
                    self.members().owners.insert(slot, Arc::clone(&named));
                }
                (server, is_named) = (named, true);
            } else if error.is_io_error() && !is_named {
                // Another member knows the successor of one that is gone.
                server = self.members().working().ok_or(error)?;
            } else {
                return Err(error);
            }
        }
        Err(ended("the members of the Cluster disagree"))
    }

    /// The member that a server names as `HOST:PORT`. An empty host is its own.
    fn member(&self, from: &Server, name: &str) -> Option<Arc<Server>> {
        let (from, (host, port)) = (from.address()?, name.rsplit_once(':')?);
        let host = match (host, from.addr()) {
            ("", ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. }) => {
                host.as_str()
            }
            (host, _) => host,
        };
        let address = moved_to(from, host, port.parse().ok()?);
        let mut members = self.members();
        let is_it =
            |own: &&Arc<Server>| own.address().is_some_and(|own| own.addr() == address.addr());
        if let Some(known) = members.all.iter().find(is_it) {
            return Some(Arc::clone(known));
        }
        if members.all.len() >= self.configured + MEMBERS_MAX {
            members.all.truncate(self.configured);
            members.owners.clear();
        }
        let new = Server::new(Source::Address(Box::new(address)), &self.tls);
        members.all.push(Arc::clone(&new));
        Some(new)
    }

    fn members(&self) -> MutexGuard<'_, Members> {
        self.members.lock()
    }
}

impl Members {
    fn choose(&mut self, slot: Slot) -> Arc<Server> {
        let owner = self.owners.get(&slot).filter(|owner| !owner.is_failing()).cloned();
        owner.or_else(|| self.working()).unwrap_or_else(|| {
            self.turn = (self.turn + 1) % self.all.len();
            Arc::clone(&self.all[self.turn])
        })
    }

    fn working(&self) -> Option<Arc<Server>> {
        self.all.iter().find(|server| !server.is_failing()).cloned()
    }
}

/// The slot of a command's first key. A wrong guess only costs a redirection.
fn slot_of(command: &Cmd) -> Slot {
    let word = |at| match command.args_iter().nth(at) {
        Some(Arg::Simple(word)) => word,
        _ => &[][..],
    };
    let name = word(0).to_ascii_uppercase();
    let is_script = name.starts_with(b"EVAL") || name.starts_with(b"FCALL");
    Slot::for_key(word(if is_script { 3 } else { 1 }))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::time::Duration;

    use sbc_base::secret::Secret;

    use super::*;

    /// A Redis that knows one key, and closes each connection after `answers` answers.
    async fn redis(answers: usize) -> (String, Arc<std::sync::atomic::AtomicUsize>) {
        use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("redis://{}", listener.local_addr().unwrap());
        let connections = Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let count = Arc::clone(&connections);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                count.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                let (read, mut write) = stream.into_split();
                let mut lines = BufReader::new(read).lines();
                let mut left = answers;
                // `*2`, then a length and a text for each word.
                while left > 0
                    && let Ok(Some(head)) = lines.next_line().await
                {
                    let mut words = Vec::new();
                    for _ in 0..head[1..].parse::<usize>().unwrap() {
                        lines.next_line().await.unwrap();
                        words.push(lines.next_line().await.unwrap().unwrap());
                    }
                    let answer = match (&*words[0], words.get(1).map(|word| &**word)) {
                        ("GET", Some("name:+49 1")) => "$5\r\nAlice\r\n",
                        ("GET", _) => "$-1\r\n",
                        _ => "+OK\r\n",
                    };
                    left -= usize::from(words[0] == "GET");
                    write.write_all(answer.as_bytes()).await.unwrap();
                }
            }
        });
        (url, connections)
    }

    #[tokio::test]
    async fn redis_is_asked_over_connections_that_stay_and_after_they_were_closed() {
        let (url, connections) = redis(3).await;
        let server = client(url, None, None);
        for number in 0..7 {
            let mut command = redis::Cmd::new();
            command.arg("GET").arg(if number == 1 { "name:+49 1" } else { "name:+49 2" });
            let wanted = (number == 1).then(|| "Alice".to_owned());
            assert_eq!(server.ask(&command).await.unwrap(), wanted);
        }
        assert_eq!(connections.load(std::sync::atomic::Ordering::Relaxed), 3);
    }

    /// A server that gives one answer to all but `CLIENT`, or none if that is empty. Returns its URL.
    async fn always(answer: impl Into<String>) -> String {
        use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let answer = answer.into().replace("SELF", &address.to_string());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (answer, (read, mut write)) = (answer.clone(), stream.into_split());
                tokio::spawn(async move {
                    let mut lines = BufReader::new(read).lines();
                    while let Some(line) = lines.next_line().await? {
                        match &*line {
                            "CLIENT" => write.write_all(b"+OK\r\n").await?,
                            "GET" | "SENTINEL" => write.write_all(answer.as_bytes()).await?,
                            _ => {}
                        }
                    }
                    std::io::Result::Ok(())
                });
            }
        });
        format!("redis://{address}")
    }

    async fn get(redis: &Redis) -> String {
        let answer = redis.ask(redis::cmd("GET").arg("k")).await;
        answer.map_or_else(|error| error.to_string(), Option::unwrap_or_default)
    }

    #[tokio::test]
    async fn no_answer_of_a_server_a_member_or_a_sentinel_is_read_without_end() {
        let long = always(format!("$999999999\r\n{}", "x".repeat(2 << 20))).await;
        let member =
            always(format!("-MOVED 7629 {}\r\n", &long["redis://127.0.0.1".len()..])).await;
        for (url, master, cause) in [
            (long.clone(), None, "the answer has more than"),
            (member, None, "the answer has more than"),
            (long, Some("calls"), "the answer has more than"),
            (always("-MOVED 7629 SELF\r\n").await, None, "disagree"),
        ] {
            let error = get(&client(url, master, None)).await;
            assert!(error.contains(cause), "{error}");
        }
        // The bound is for each answer, not for their sum.
        let part = always(format!("$400000\r\n{}\r\n", "x".repeat(400_000))).await;
        let redis = client(part, None, None);
        for _ in 0..4 {
            assert_eq!(get(&redis).await.len(), 400_000);
        }
    }

    #[tokio::test]
    async fn a_member_that_is_gone_costs_no_query_and_one_that_hangs_only_one() {
        // Its port refuses connections.
        let gone = tokio::net::TcpSocket::new_v4().unwrap();
        gone.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let gone = format!("redis://{}", gone.local_addr().unwrap());
        let urls = [gone, always("").await, always("+value\r\n").await];
        let cluster = |urls: &[&String]| {
            let servers = urls.iter().map(|url| Secret::new(url.as_str())).collect();
            Redis::new(&RedisConfig { servers, master: None, ca: None }).unwrap()
        };
        assert_eq!(get(&cluster(&[&urls[0], &urls[2]])).await, "value");
        let redis = cluster(&[&urls[1], &urls[2]]);
        assert_eq!(futures_util::FutureExt::now_or_never(get(&redis)), None);
        assert_eq!(get(&redis).await, "value");
    }

    /// A process of Redis, run as an unprivileged user.
    struct Server {
        dir: tempfile::TempDir,
        port: u16,
        child: std::process::Child,
    }

    impl Drop for Server {
        fn drop(&mut self) {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }

    fn free_port() -> u16 {
        sbc_kit::ports::free_local().port()
    }

    /// Starts `program` with a configuration that may name its port and its directory.
    fn start(program: &str, config: impl Fn(u16, &str) -> String) -> Server {
        use std::process::{Command, Stdio};
        let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
        let at = dir.path().to_str().unwrap().to_owned();
        let text = format!("bind 127.0.0.1\ndir {at}\n{}", config(port, &at));
        std::fs::write(dir.path().join("conf"), text).unwrap();
        let mut command = Command::new(program);
        if nix::unistd::geteuid().is_root() {
            assert!(Command::new("chown").args(["-R", "redis", &at]).status().unwrap().success());
            command = Command::new("setpriv");
            command.args(["--reuid=redis", "--regid=redis", "--clear-groups", program]);
        }
        command.arg(format!("{at}/conf")).stdout(Stdio::null());
        let child = command.spawn().expect("packages redis-server and redis-sentinel");
        Server { dir, port, child }
    }

    fn server(more: &str) -> Server {
        start("redis-server", |port, _| format!("port {port}\nsave \"\"\n{more}"))
    }

    /// Asks until the server is up.
    async fn asked(redis: &Redis, words: &str) -> Option<String> {
        let mut command = Cmd::new();
        command.arg(words.split(' ').collect::<Vec<_>>());
        let patience = std::time::Instant::now() + Duration::from_secs(20);
        loop {
            match redis.ask(&command).await {
                Ok(answer) => return answer,
                Err(error) if std::time::Instant::now() > patience => panic!("{words}: {error}"),
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }

    fn client(url: String, master: Option<&str>, ca: Option<PathBuf>) -> Redis {
        let servers = vec![Secret::new(&url)];
        Redis::new(&RedisConfig { servers, master: master.map(str::to_owned), ca }).unwrap()
    }

    #[tokio::test]
    async fn a_real_server_is_asked_over_tls_and_may_take_its_time() {
        // The second process of this test, which has the authority in its environment.
        if let Ok(url) = std::env::var("SBC_TEST_REDIS") {
            return assert_eq!(get(&client(url, None, None)).await, "1");
        }
        let pair = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
        let server = start("redis-server", |port, at| {
            std::fs::write(format!("{at}/pem"), pair.cert.pem()).unwrap();
            std::fs::write(format!("{at}/key"), pair.signing_key.serialize_pem()).unwrap();
            format!(
                "port 0\ntls-port {port}\ntls-cert-file {at}/pem\ntls-key-file {at}/key\n\
                 tls-ca-cert-file {at}/pem\ntls-auth-clients no\nrequirepass secret\n\
                 enable-debug-command yes\n"
            )
        });
        let url = format!("rediss://:secret@127.0.0.1:{}", server.port);
        let redis = client(url.clone(), None, Some(server.dir.path().join("pem")));
        assert_eq!(asked(&redis, "SET k 1").await.as_deref(), Some("OK"));
        // Longer than the library would wait by itself.
        assert_eq!(asked(&redis, "DEBUG SLEEP 0.7").await.as_deref(), Some("OK"));
        let mut second = std::process::Command::new(std::env::current_exe().unwrap());
        second.arg("a_real_server_is_asked_over_tls").env("SBC_TEST_REDIS", &url);
        let output = second.env("SSL_CERT_FILE", server.dir.path().join("pem")).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
        let stranger = client(url, None, None);
        assert!(stranger.ask(redis::cmd("GET").arg("a")).await.is_err(), "an unknown authority");
    }

    #[tokio::test]
    async fn any_member_of_a_cluster_leads_to_the_one_that_has_the_key() {
        let member = || {
            let bus = free_port();
            server(&format!("cluster-enabled yes\ncluster-port {bus}\ncluster-node-timeout 5000\n"))
        };
        let (first, second) = (member(), member());
        let [one, two] = [&first, &second]
            .map(|server| client(format!("redis://127.0.0.1:{}", server.port), None, None));
        asked(&one, "CLUSTER ADDSLOTSRANGE 0 8191").await;
        asked(&two, "CLUSTER ADDSLOTSRANGE 8192 16383").await;
        let info = asked(&two, "CLUSTER NODES").await.unwrap();
        let bus = info.split(['@', ' ']).nth(2).unwrap().to_owned();
        asked(&one, &format!("CLUSTER MEET 127.0.0.1 {} {bus}", second.port)).await;
        // Both halves of the slots.
        for key in ["a", "b", "c", "d", "e", "f"] {
            assert_eq!(asked(&one, &format!("SET {key} {key}")).await.as_deref(), Some("OK"));
        }
        for key in ["a", "b", "c", "d", "e", "f"] {
            assert_eq!(asked(&two, &format!("GET {key}")).await.as_deref(), Some(key));
        }

        // The slot of `b` is on its way to the second member, and a client knows only the first.
        let [from, to] = [&first, &second]
            .map(|server| client(format!("redis://127.0.0.1:{}", server.port), None, None));
        let from_id = asked(&from, "CLUSTER MYID").await.unwrap();
        let to_id = asked(&to, "CLUSTER MYID").await.unwrap();
        asked(&to, &format!("CLUSTER SETSLOT 3300 IMPORTING {from_id}")).await;
        asked(&from, &format!("CLUSTER SETSLOT 3300 MIGRATING {to_id}")).await;
        asked(&from, &format!("MIGRATE 127.0.0.1 {} b 0 20000", second.port)).await;
        assert_eq!(asked(&from, "GET b").await.as_deref(), Some("b"));
    }

    #[tokio::test]
    async fn sentinels_name_the_master_also_when_it_changes() {
        let [first, second] = ["first", "second"].map(|_| server("requirepass secret\n"));
        for server in [&first, &second] {
            let direct = client(format!("redis://:secret@127.0.0.1:{}", server.port), None, None);
            asked(&direct, &format!("SET port {}", server.port)).await;
        }
        let watch = |port: u16| format!("SENTINEL MONITOR calls 127.0.0.1 {port} 1");
        let sentinel = start("redis-sentinel", |port, _| {
            format!(
                "port {port}\nsentinel monitor calls 127.0.0.1 {} 1\nsentinel auth-pass calls secret\n",
                first.port
            )
        });
        let url = format!("redis://:secret@127.0.0.1:{}", sentinel.port);
        let redis = client(url, Some("calls"), None);
        assert_eq!(asked(&redis, "GET port").await, Some(first.port.to_string()));
        let control = client(format!("redis://127.0.0.1:{}", sentinel.port), None, None);
        asked(&control, "SENTINEL REMOVE calls").await;
        asked(&control, &watch(second.port)).await;
        asked(&control, "SENTINEL SET calls auth-pass secret").await;
        drop(first);
        assert_eq!(asked(&redis, "GET port").await, Some(second.port.to_string()));
    }
}
