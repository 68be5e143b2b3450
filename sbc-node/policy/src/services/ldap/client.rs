//! Searches in the servers of a directory (RFC 4511).
//!
//! The servers are replicas. The next one is asked as soon as the one before it fails or has used its
//! share of the deadline, and the first answer counts. A server that has failed comes last until a
//! probe finds it working.

use std::cell::Cell;
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use ldap3::{LdapConnAsync, LdapConnSettings, LdapError, LdapResult, SearchOptions};
use rustls::{ClientConfig, RootCertStore};
use sbc_files::tls;

use super::entry::Values;
use super::{LdapConfig, Scope};
use crate::services::pool::{self, Limits, LookupAnswer, Pool, Protocol};
use crate::services::template::fill;

/// Entries that are read of one search.
const ENTRIES_MAX: u8 = 16;
/// Messages that are read of one search, with continuation references.
const MESSAGES_MAX: usize = 256;
/// Longer arguments match nothing.
const ARGUMENT_BYTES_MAX: usize = 512;

// Result codes (RFC 4511 §4.1.9).
const SUCCESS: u32 = 0;
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const REFERRAL: u32 = 10;
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_DN_SYNTAX: u32 = 34;

/// A client of a directory.
pub(in crate::services) struct Ldap {
    config: Arc<LdapConfig>,
    servers: Vec<Arc<Pool<Server>>>,
}

impl Ldap {
    /// Connects at the first question, not here.
    pub(in crate::services) fn new(config: &LdapConfig) -> anyhow::Result<Ldap> {
        let tls = Arc::new(tls_config(config.ca.as_deref())?);
        let config = Arc::new(config.clone());
        let limits = Limits {
            deadline: pool::time_within(config.deadline),
            connections: config.connections,
            has_others: config.servers.len() > 1,
        };
        let servers = config.servers.iter().map(|server| {
            let url = server.url();
            let server =
                Server { url: url.clone(), tls: Arc::clone(&tls), config: Arc::clone(&config) };
            Pool::new(&url, server, limits)
        });
        let servers = servers.collect();
        Ok(Ldap { config, servers })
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
    question: &P::Question,
    deadline: Duration,
) -> LookupAnswer {
    // The last server gets two shares, because it may have to connect and bind first.
    let share = deadline / u32::try_from(servers.len() + 1).unwrap_or(u32::MAX);
    let mut left: Vec<&Arc<Pool<P>>> = servers.iter().collect();
    left.sort_by_cached_key(|server| server.fault(question).is_some());
    let mut left = left.into_iter();
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        if let Some(server) = left.next() {
            running.push(server.ask(question));
        }
        match tokio::time::timeout(share, running.next()).await {
            Ok(Some(Ok(answer))) => return answer,
            Ok(Some(Err(error))) => errors.push(error.to_string()),
            Ok(None) => bail!("{}", errors.join("; ")),
            Err(_) => {}
        }
    }
}

fn tls_config(ca: Option<&Path>) -> anyhow::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match ca {
        Some(ca) => tls::certificates(ca).context("ca")?,
        // Without them no server is trusted, which is safe and noticed at once.
        None => tls::certificates(Path::new(tls::SYSTEM_ROOTS)).unwrap_or_default(),
    });
    let builder = ClientConfig::builder_with_provider(tls::provider());
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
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
    url: String,
    tls: Arc<ClientConfig>,
    config: Arc<LdapConfig>,
}

/// The library's loop owns the socket. It runs only within an operation, so that its errors and panics
/// are those of the operation, and so that dropping the connection closes the socket. That abandons the
/// operation (RFC 4511 §3.1).
struct Connection {
    handle: ldap3::Ldap,
    io: BoxFuture<'static, Result<(), LdapError>>,
}

/// Runs an operation of a connection.
async fn drive<T>(
    io: &mut BoxFuture<'static, Result<(), LdapError>>,
    operation: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    tokio::select! {
        biased;
        result = operation => result,
        ended = io => match ended {
            Ok(()) => bail!("the server has closed the connection"),
            Err(error) => Err(plain(error)),
        },
    }
}

/// The library repeats the source of an error in its text.
fn plain(error: LdapError) -> anyhow::Error {
    match error {
        LdapError::Io { source } => anyhow!("{source}"),
        LdapError::LdapResult { result } => anyhow!("it refuses StartTLS: {}", described(&result)),
        other => anyhow!("{other}"),
    }
}

/// `rc=49 (invalidCredentials)`, with the server's own words.
fn described(result: &LdapResult) -> String {
    let text = result.to_string();
    let code = text.split(',').next().unwrap_or_default();
    if result.text.is_empty() { code.to_owned() } else { format!("{code}, {}", result.text) }
}

impl Protocol for Server {
    type Connection = Connection;
    type Question = Arc<Search>;

    async fn connect(&self) -> anyhow::Result<Connection> {
        let settings = LdapConnSettings::new().set_config(Arc::clone(&self.tls));
        let settings = settings.set_starttls(self.config.starttls);
        let (io, mut handle) =
            LdapConnAsync::with_settings(settings, &self.url).await.map_err(plain)?;
        let mut io: BoxFuture<'static, _> = Box::pin(io.drive());
        if let Some((name, password)) = &self.config.bind {
            let bind = async { handle.simple_bind(name, password.expose()).await.map_err(plain) };
            let result = drive(&mut io, bind).await?;
            if result.rc != SUCCESS {
                bail!("it refuses the bind: {}", described(&result));
            }
        }
        Ok(Connection { handle, io })
    }

    async fn ask(
        &self,
        connection: &mut Connection,
        search: &Arc<Search>,
    ) -> anyhow::Result<LookupAnswer> {
        let Connection { handle, io } = connection;
        drive(io, self.search(handle, search)).await
    }
}

impl Server {
    async fn search(
        &self,
        handle: &mut ldap3::Ldap,
        search: &Search,
    ) -> anyhow::Result<LookupAnswer> {
        let config = &*self.config;
        let scope = match config.scope {
            Scope::Base => ldap3::Scope::Base,
            Scope::One => ldap3::Scope::OneLevel,
            Scope::Sub => ldap3::Scope::Subtree,
        };
        let seconds = i32::try_from(config.deadline.as_secs() + 1).unwrap_or(i32::MAX);
        let options = SearchOptions::new().sizelimit(ENTRIES_MAX.into()).timelimit(seconds);
        // RFC 4511 §4.5.1.8: "1.1" asks for no attribute.
        let attributes = vec![config.attribute.clone().unwrap_or_else(|| "1.1".to_owned())];
        let handle = handle.with_search_options(options);
        let stream = handle.streaming_search(&search.base, scope, &search.filter, attributes);
        let mut stream = stream.await.map_err(plain)?;
        let mut values = Values::new(config.attribute.as_deref(), config.separator.as_deref());
        let mut messages = 0;
        while let Some(message) = stream.next().await.map_err(plain)? {
            messages += 1;
            if messages > MESSAGES_MAX {
                bail!("it ignores the size limit");
            }
            // Active Directory adds references to its other partitions to each search from the root of a
            // domain. Following one would send the password to a host that is not configured.
            if !message.is_ref() && !message.is_intermediate() {
                values.add(message.0).context("an entry is malformed")?;
            }
        }
        let result = stream.finish().await;
        let is_base_of_caller = search.base != config.base;
        match result.rc {
            SUCCESS | SIZE_LIMIT_EXCEEDED => Ok(values.answer()),
            NO_SUCH_OBJECT | INVALID_DN_SYNTAX | REFERRAL if is_base_of_caller => Ok(Ok(None)),
            NO_SUCH_OBJECT | INVALID_DN_SYNTAX | REFERRAL => {
                bail!("it does not have the base: {}", described(&result))
            }
            _ => bail!("it refuses the search: {}", described(&result)),
        }
    }
}

#[cfg(test)]
mod tests {
    use ldap3::asn1::{ASNTag as _, PL};
    use proptest::prelude::*;

    use super::*;
    use crate::services::ldap::is_filter;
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
