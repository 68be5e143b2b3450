//! Searches in the servers of a directory (RFC 4511).
//!
//! The servers are replicas. The next one is asked as soon as the one before it fails or has used its
//! share of the deadline, and the first answer counts. A server that has failed comes last until a
//! probe finds it working.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use sbc_files::tls::authorities;
use sbc_stream::{Stream, Tls};

use super::bind::Login;
use super::connection::{Connection, ResultCode, SUCCESS, SearchItem, SearchRequest};
use super::entry::Values;
use super::{LdapConfig, LdapServer};
use crate::services::pool::{self, Limits, LookupAnswer, Pool, Protocol};
use crate::services::template::fill;

/// Entries that are read of one search.
const ENTRIES_MAX: u8 = 16;
/// Messages that are read of one search, with continuation references.
const MESSAGES_MAX: usize = 256;
/// Longer arguments match nothing.
const ARGUMENT_BYTES_MAX: usize = 512;

// Result codes (RFC 4511 §4.1.9).
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const REFERRAL: u32 = 10;
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_DN_SYNTAX: u32 = 34;

/// A client of a directory.
pub(in crate::services) struct Ldap {
    config: Arc<LdapConfig>,
    servers: Vec<Arc<Pool<Server>>>,
    /// One for each server; none for anonymous searches.
    logins: Arc<[Arc<Login>]>,
}

impl Ldap {
    /// Connects at the first query, not here.
    pub(in crate::services) fn new(config: &LdapConfig) -> anyhow::Result<Ldap> {
        let tls = Tls::new(authorities(config.ca.as_deref()).context("ca")?)?;
        let config = Arc::new(config.clone());
        let limits = Limits {
            deadline: pool::time_within(config.deadline),
            connections: config.connections,
            has_others: config.servers.len() > 1,
        };
        let logins = config.bind.iter().flat_map(|account| {
            config.servers.iter().map(move |server| Login::shared(server.url(), account))
        });
        let logins: Arc<[Arc<Login>]> = logins.collect();
        let servers = config.servers.iter().enumerate().map(|(at, address)| {
            let server = Server {
                address: address.clone(),
                tls: tls.clone(),
                config: Arc::clone(&config),
                login: logins.get(at).cloned(),
                replicas: Arc::clone(&logins),
            };
            Pool::new(&address.url(), server, limits)
        });
        let servers = servers.collect();
        Ok(Ldap { config, servers, logins })
    }

    pub(in crate::services) fn note_reload(&self) {
        self.logins.iter().for_each(|login| login.note_reload(Instant::now()));
    }

    pub(in crate::services) async fn ask(&self, arguments: &[Box<str>]) -> LookupAnswer {
        let Some(search) = Search::of(&self.config.base, &self.config.filter, arguments) else {
            return Ok(None);
        };
        first_answer(&self.servers, &Arc::new(search), self.config.deadline).await
    }

    /// The servers that fail while others may answer.
    pub(in crate::services) fn alarm(&self) -> Option<String> {
        pool::alarm(&self.servers)
    }
}

async fn first_answer<P: Protocol>(
    servers: &[Arc<Pool<P>>],
    query: &P::Query,
    deadline: Duration,
) -> LookupAnswer {
    // The last server gets two shares, because it may have to connect and bind first.
    let share = deadline / u32::try_from(servers.len() + 1).unwrap_or(u32::MAX);
    let mut left: Vec<&Arc<Pool<P>>> = servers.iter().collect();
    left.sort_by_cached_key(|server| server.fault(query).is_some());
    let mut left = left.into_iter();
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        if let Some(server) = left.next() {
            running.push(server.ask(query));
        }
        match tokio::time::timeout(share, running.next()).await {
            Ok(Some(Ok(answer))) => return answer,
            Ok(Some(Err(error))) => errors.push(error.to_string()),
            Ok(None) => bail!("{}", errors.join("; ")),
            Err(_) => {}
        }
    }
}

/// A search with its arguments filled in.
#[derive(Debug, PartialEq, Eq)]
struct Search {
    base: String,
    filter: String,
}

impl Search {
    /// `None` if an argument can match nothing. An empty one would turn `{1}*` into a test for the
    /// presence of the attribute, which every entry passes.
    fn of(base: &str, filter: &str, arguments: &[Box<str>]) -> Option<Search> {
        let is_usable = Cell::new(true);
        let filled = |text: &str, escape: fn(&str) -> String| {
            fill(text, arguments, |argument| {
                if argument.trim().is_empty() || argument.len() > ARGUMENT_BYTES_MAX {
                    is_usable.set(false);
                }
                escape(argument)
            })
        };
        // RFC 4514 §2.4 and RFC 4515 §3.
        let base = filled(base, |text| ldap3::dn_escape(text).into_owned());
        let filter = filled(filter, |text| ldap3::ldap_escape(text).into_owned());
        is_usable.get().then_some(Search { base, filter })
    }
}

/// One server of the directory.
struct Server {
    address: LdapServer,
    tls: Tls,
    config: Arc<LdapConfig>,
    login: Option<Arc<Login>>,
    replicas: Arc<[Arc<Login>]>,
}

impl Protocol for Server {
    type Connection = Connection;
    type Query = Arc<Search>;

    async fn connect(&self) -> anyhow::Result<Connection> {
        let Some(login) = &self.login else { return self.open().await };
        login.check(&self.replicas, Instant::now())?;
        let mut connection = self.open().await?;
        login.bind(&mut connection, &self.replicas).await?;
        Ok(connection)
    }

    async fn ask(
        &self,
        connection: &mut Connection,
        search: &Arc<Search>,
    ) -> anyhow::Result<LookupAnswer> {
        let config = &*self.config;
        let request = SearchRequest {
            base: &search.base,
            scope: config.scope,
            entries_max: ENTRIES_MAX,
            seconds_max: i32::try_from(config.deadline.as_secs() + 1).unwrap_or(i32::MAX),
            filter: &search.filter,
            // RFC 4511 §4.5.1.8: "1.1" asks for no attribute.
            attribute: config.attribute.as_deref().unwrap_or("1.1"),
        };
        connection.search(&request).await?;
        let mut values = Values::new(config.attribute.as_deref(), config.separator.as_deref());
        let result = read_entries(connection, &mut values).await?;
        let is_base_of_caller = search.base != config.base;
        match result.code {
            SUCCESS | SIZE_LIMIT_EXCEEDED => Ok(values.answer()),
            NO_SUCH_OBJECT | INVALID_DN_SYNTAX | REFERRAL if is_base_of_caller => Ok(Ok(None)),
            NO_SUCH_OBJECT | INVALID_DN_SYNTAX | REFERRAL => {
                bail!("it does not have the base: {result}")
            }
            _ => bail!("it refuses the search: {result}"),
        }
    }
}

impl Server {
    async fn open(&self) -> anyhow::Result<Connection> {
        let LdapServer { is_ldaps, host, port } = &self.address;
        let mut stream: Stream = Box::new(sbc_stream::tcp(host, *port).await?);
        if self.config.starttls && !is_ldaps {
            let mut plain = Connection::new(stream);
            let result = plain.start_tls().await?;
            ensure!(result.code == SUCCESS, "it refuses StartTLS: {result}");
            stream = plain.into_stream();
        }
        if self.config.starttls || *is_ldaps {
            stream = self.tls.secure(stream, host).await?;
        }
        Ok(Connection::new(stream))
    }
}

async fn read_entries(
    connection: &mut Connection,
    values: &mut Values<'_>,
) -> anyhow::Result<ResultCode> {
    for _ in 0..=MESSAGES_MAX {
        match connection.next_item().await? {
            SearchItem::Entry(entry) => values.add(entry).context("an entry is malformed")?,
            // Active Directory adds references to its other partitions to each search from the root of a
            // domain. Following one would send the password to a host that is not configured.
            SearchItem::Other => {}
            SearchItem::Done(result) => return Ok(result),
        }
    }
    bail!("it ignores the size limit")
}

/// Entry point for fuzzing: the bytes are the answer to a bind, and then those to a search.
pub fn fuzz_ldap(data: &[u8]) {
    let stream = tokio::io::join(std::io::Cursor::new(data.to_vec()), tokio::io::sink());
    let mut connection = Connection::new(Box::new(stream));
    let mut values = Values::new(Some("cn"), Some(","));
    let reading = async {
        connection.bind("", "").await?;
        read_entries(&mut connection, &mut values).await
    };
    let read = reading.now_or_never().expect("the stream never waits");
    if let (Ok(_), Ok(Some(text))) = (read, values.answer()) {
        assert!(!text.is_empty() && text.len() <= pool::ANSWER_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::join_all;
    use ldap3::asn1::{ASNTag as _, PL};
    use proptest::prelude::*;
    use sbc_base::secret::Secret;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::services::ldap::{Scope, is_filter};
    use crate::services::pool::tests::{Fake, NEVER};

    proptest! {
        #[test]
        fn rfc4515_3_an_argument_stays_one_value(argument in r"[ -~ä\x00]{0,20}[a*()\\]") {
            let search = Search::of("uid={1},dc=x", "(cn={1})", &[argument.as_str().into()]).unwrap();
            let filter = ldap3::parse_filter(&search.filter).unwrap().into_structure();
            // An equality match of two texts.
            prop_assert_eq!(filter.id, 3);
            let parts = filter.expect_constructed().unwrap();
            prop_assert_eq!(&parts[1].payload, &PL::P(argument.into_bytes()));
            prop_assert_eq!(search.base.matches([',', '=', '+']).count(), 3);
        }
    }

    #[test]
    fn an_empty_or_missing_argument_matches_nobody() {
        for arguments in [vec![], vec!["".into()], vec![" ".into()], vec!["1".repeat(513).into()]] {
            assert_eq!(Search::of("dc=x", "(tel={1}*)", &arguments), None);
        }
        assert!(Search::of("dc=x", "(tel={2})", &["".into(), "1".into()]).is_some());
    }

    #[test]
    fn only_a_value_of_a_filter_may_be_an_argument() {
        assert!(is_filter("(|(line=tel:{1})(line=tel:{1};ext=*))"));
        for filter in ["({1}=x)", "(a={1}", "{1}", ""] {
            assert!(!is_filter(filter), "{filter}");
        }
    }

    #[tokio::test]
    async fn many_calls_of_two_lookups_send_a_wrong_password_once() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("ldap://{}", listener.local_addr().unwrap());
        let binds = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&binds);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let count = Arc::clone(&count);
                tokio::spawn(async move {
                    stream.read_u8().await?;
                    count.fetch_add(1, Ordering::Relaxed);
                    stream
                        .write_all(b"\x30\x0c\x02\x01\x01\x61\x07\x0a\x01\x31\x04\0\x04\0")
                        .await?;
                    stream.read_to_end(&mut Vec::new()).await
                });
            }
        });
        let config = LdapConfig {
            servers: vec![LdapServer::parse(&url).unwrap()],
            starttls: false,
            ca: None,
            bind: Some(("sbc".into(), Secret::new("mistyped"))),
            base: "dc=x".to_owned(),
            scope: Scope::Sub,
            filter: "(cn=a)".to_owned(),
            attribute: None,
            separator: None,
            deadline: NEVER,
            connections: 8,
        };
        let lookups = [(); 2].map(|()| Ldap::new(&config).unwrap());
        for wanted in [1, 2] {
            for answer in join_all((0..40).map(|call| lookups[call % 2].ask(&[]))).await {
                assert!(answer.unwrap_err().to_string().contains("invalidCredentials"));
            }
            assert_eq!(binds.load(Ordering::Relaxed), wanted);
            lookups.iter().for_each(Ldap::note_reload);
        }
    }

    #[tokio::test]
    async fn the_second_server_answers_if_the_first_hangs_or_has_failed() {
        let (first, first_pool) = Fake::pool("first", NEVER);
        let (second, second_pool) = Fake::pool("second", NEVER);
        let servers = [first_pool, second_pool];
        let ask = async |deadline| match first_answer(&servers, &(), deadline).await {
            Ok(found) => found.unwrap_or_default().into_string(),
            Err(error) => error.to_string(),
        };
        assert_eq!(ask(NEVER).await, "first");
        first.set("hangs");
        assert_eq!(ask(Duration::from_millis(30)).await, "second");
        // After a failure no call waits for the share of the first server.
        for mode in ["panics", "hangs"] {
            first.set(mode);
            assert_eq!(ask(NEVER).await, "second");
        }
        first.set("refuses");
        second.set("refuses");
        assert_eq!(ask(NEVER).await, "fake: refused; fake: refused");
    }
}
