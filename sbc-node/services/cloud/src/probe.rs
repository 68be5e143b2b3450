//! The provider `probe`: a load balancer asks each node whether it wants the packets of a group.
//!
//! `GET /groups/N` is answered with 200 by a node that should get them, and with 503 by the others.
//! The balancer never says what it has decided, so its queries are the only sign of that.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use sbc_listen::Limits;
use sbc_listen::http::Server;
use socket2::SockRef;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use crate::provider::{Failure, Group, GroupLocation, IsWanted, Notes, Operation, Provider};
use crate::routing::admit_probes;

/// The time from the first 200 until a balancer counts this node as healthy. A number of answers says
/// nothing, because Google has five to ten probers. In this time each has asked twice, at intervals of 5 s.
const HEALTHY_AFTER: Duration = Duration::from_secs(10);
/// A balancer that has not asked for this time has forgotten this node.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The time that a check waits for a query, so that a node that has just started passes.
const CHECK_TIME: Duration = Duration::from_secs(8);
const LIMITS: Limits =
    Limits { server: "probe", connections_max: 256, wait_max: Duration::from_secs(5) };
const HEAD_BYTES_MAX: usize = 8_192;
const UNTRIED: &str = "not tried: whether the load balancer passes on more than its probes";

/// The queries about one group.
#[derive(Clone, Copy, Default)]
struct QueryTimes {
    last: Option<Instant>,
    /// The time of the first 200 since the last other answer.
    accepted_since: Option<Instant>,
}

impl QueryTimes {
    fn are_recent(&self, now: Instant) -> bool {
        self.last.is_some_and(|last| now.saturating_duration_since(last) < SILENCE_MAX)
    }

    fn answer(&mut self, now: Instant, is_wanted: bool) {
        let before = if self.are_recent(now) { self.accepted_since } else { None };
        self.accepted_since = is_wanted.then(|| before.unwrap_or(now));
        self.last = Some(now);
    }

    fn locate_group(&self, now: Instant, group: u32) -> Result<GroupLocation, Failure> {
        if !self.are_recent(now) {
            return Err(not_asked(group));
        }
        Ok(if self.accepted_since.is_some_and(|since| now >= since + HEALTHY_AFTER) {
            GroupLocation::Here
        } else {
            GroupLocation::elsewhere("the former machine")
        })
    }
}

fn not_asked(group: u32) -> Failure {
    Failure::new(format!("no load balancer asks this node for /groups/{group}"))
}

struct Answers {
    is_wanted: IsWanted,
    /// It has the configured groups only.
    queries: watch::Sender<BTreeMap<u32, QueryTimes>>,
}

/// See the [module](self).
pub(crate) struct Probe {
    answers: Arc<Answers>,
    server: AbortHandle,
    listen: SocketAddr,
}

impl Probe {
    pub(crate) fn open(
        listen: SocketAddr,
        groups: &[Group],
        is_wanted: IsWanted,
    ) -> Result<Probe, Failure> {
        let listener = std::net::TcpListener::bind(listen);
        let probe = listener.and_then(|listener| Probe::serve(listener, groups, is_wanted));
        probe.map_err(|error| Failure::new(format!("cannot listen on {listen}: {error}")))
    }

    fn serve(
        listener: std::net::TcpListener,
        groups: &[Group],
        is_wanted: IsWanted,
    ) -> std::io::Result<Probe> {
        listener.set_nonblocking(true)?;
        let listen = listener.local_addr()?;
        // Only a transparent socket may answer from an address that the machine does not have.
        let made_transparent = match listen.ip() {
            IpAddr::V4(_) => SockRef::from(&listener).set_ip_transparent_v4(true),
            IpAddr::V6(_) => SockRef::from(&listener).set_ip_transparent_v6(true),
        };
        if let Err(error) = made_transparent {
            tracing::warn!(%error, "cannot answer probes at the floating addresses of other nodes");
        }
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let queries = groups.iter().map(|group| (group.number, QueryTimes::default())).collect();
        let answers = Arc::new(Answers { is_wanted, queries: watch::Sender::new(queries) });
        let router =
            Router::new().route("/groups/{group}", get(answer)).with_state(Arc::clone(&answers));
        let server = Server {
            limits: LIMITS,
            head_bytes_max: HEAD_BYTES_MAX,
            keep_alive: false,
            tls: None,
            router,
        };
        let server = tokio::spawn(sbc_listen::http::serve(listener, server)).abort_handle();
        Ok(Probe { answers, server, listen })
    }

    /// Google sends its probes to the floating address, on every machine. A network manager may have
    /// removed the rules for that, so they are written again and again. Other balancers need none.
    async fn admit(&self, groups: &[Group]) {
        if !self.listen.ip().is_unspecified() {
            return;
        }
        for address in groups.iter().flat_map(|group| &group.addresses) {
            let probed = SocketAddr::new(address.ip, self.listen.port());
            if let Err(error) = admit_probes(probed).await {
                tracing::warn!(%probed, %error, "cannot admit probes to a floating address");
            }
        }
    }

    async fn wait_for_queries(&self, groups: &[Group]) -> Result<(), Failure> {
        let unasked = |all: &BTreeMap<u32, QueryTimes>| {
            let is_asked =
                |number: &u32| all.get(number).is_some_and(|one| one.are_recent(Instant::now()));
            groups.iter().map(|group| group.number).find(|number| !is_asked(number))
        };
        let mut queries = self.answers.queries.subscribe();
        // The result is read from the table.
        let _ = timeout(CHECK_TIME, queries.wait_for(|all| unasked(all).is_none())).await;
        unasked(&queries.borrow()).map_or(Ok(()), |group| Err(not_asked(group)))
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.server.abort();
    }
}

async fn answer(State(answers): State<Arc<Answers>>, Path(group): Path<u32>) -> StatusCode {
    if !answers.queries.borrow().contains_key(&group) {
        return StatusCode::NOT_FOUND;
    }
    let is_wanted = (answers.is_wanted)(group);
    answers
        .queries
        .send_modify(|all| all.entry(group).or_default().answer(Instant::now(), is_wanted));
    if is_wanted { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

impl Provider for Probe {
    /// The next query of the balancer gets the new answer.
    fn assign<'a>(&'a self, group: &'a Group, _: u64) -> Operation<'a, ()> {
        Box::pin(async move {
            self.admit(std::slice::from_ref(group)).await;
            Ok(())
        })
    }

    fn locate<'a>(&'a self, group: &'a Group) -> Operation<'a, GroupLocation> {
        let queries = self.answers.queries.borrow().get(&group.number).copied();
        Box::pin(std::future::ready(
            queries.unwrap_or_default().locate_group(Instant::now(), group.number),
        ))
    }

    fn check<'a>(&'a self, groups: &'a [Group]) -> Operation<'a, Notes> {
        Box::pin(async move {
            self.admit(groups).await;
            self.wait_for_queries(groups).await?;
            Ok(vec![UNTRIED.to_owned()])
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};
    use std::sync::atomic::{AtomicBool, Ordering};

    use sbc_http::{Client, Url};

    use super::*;
    use crate::routing::namespace::{self, ip};

    #[test]
    fn a_group_is_here_after_ten_seconds_of_200_however_many_probers_ask() {
        let (mut queries, begin) = (QueryTimes::default(), Instant::now());
        assert_eq!(queries.locate_group(begin, 1), Err(not_asked(1)));
        let at = |second| begin + Duration::from_secs(second);
        for (second, is_wanted, is_here) in [
            (0, true, false),
            (9, true, false),
            (10, true, true),
            (11, false, false),
            (12, true, false),
            (22, true, true),
            (82, true, false),
        ] {
            (0..10).for_each(|_| queries.answer(at(second), is_wanted));
            assert_eq!(
                queries.locate_group(at(second), 1) == Ok(GroupLocation::Here),
                is_here,
                "{second}"
            );
        }
        assert_eq!(queries.locate_group(at(82) + SILENCE_MAX, 1), Err(not_asked(1)));
    }

    /// The balancer is in a namespace of its own, and sends the packets of `floating` to the node.
    /// Returns the answer to its probe, and whether the SIP port accepts a connection.
    fn probe_from_outside(floating: SocketAddr) -> (String, bool) {
        ip("link set out up");
        for own in ["192.0.2.1/24", "2001:db8::1/64 nodad"] {
            ip(&format!("address add {own} dev out"));
        }
        let gateway = if floating.is_ipv4() { "192.0.2.2" } else { "2001:db8::2" };
        ip(&format!("route add {} via {gateway}", floating.ip()));
        let patience = Duration::from_secs(30);
        let mut stream = TcpStream::connect_timeout(&floating, patience).unwrap();
        stream.write_all(b"GET /groups/1 HTTP/1.1\r\nHost: balancer\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let other = SocketAddr::new(floating.ip(), 5060);
        (answer, TcpStream::connect_timeout(&other, Duration::from_millis(200)).is_ok())
    }

    #[test]
    fn a_node_answers_probes_and_nothing_else_at_an_address_that_it_does_not_hold() {
        for (listen, floating) in [("0.0.0.0:8086", "198.51.100.1"), ("[::]:8086", "2001:db8:1::1")]
        {
            namespace::run(async move || {
                let listen: SocketAddr = listen.parse().unwrap();
                let group = namespace::group(floating, "in");
                let probe =
                    Probe::open(listen, std::slice::from_ref(&group), Arc::new(|_| false)).unwrap();
                for _ in 0..2 {
                    probe.assign(&group, 0).await.unwrap();
                }
                let family = if listen.is_ipv4() { "-4" } else { "-6" };
                assert_eq!(ip(&format!("{family} rule")).matches(floating).count(), 1);
                let sip = TcpListener::bind((listen.ip(), 5060)).unwrap();
                SockRef::from(&sip).set_ip_transparent_v4(true).unwrap();
                let enter = || {
                    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
                    nix::unistd::gettid()
                };
                // The runtime keeps its one blocking thread, and with it the namespace.
                let outside = tokio::task::spawn_blocking(enter).await.unwrap();
                ip(&format!("link add in up type veth peer name out netns {outside}"));
                ip("address add 192.0.2.2/24 dev in");
                ip("address add 2001:db8::2/64 dev in nodad");
                let floating = SocketAddr::new(group.addresses[0].ip, listen.port());
                let balancer = tokio::task::spawn_blocking(move || probe_from_outside(floating));
                let (answer, reaches_sip) = balancer.await.unwrap();
                assert!(answer.starts_with("HTTP/1.1 503") && !reaches_sip, "{answer}");
            });
        }
    }

    #[tokio::test]
    async fn only_the_node_that_wants_a_group_answers_200() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let holds = Arc::new(AtomicBool::new(false));
        let wants = Arc::clone(&holds);
        let is_wanted: IsWanted =
            Arc::new(move |group| group == 1 && wants.load(Ordering::Relaxed));
        let groups = [1, 2].map(|number| Group { number, addresses: Vec::new() });
        let probe = Probe::serve(listener, &groups, Arc::clone(&is_wanted)).unwrap();
        let client = Client::new(None, 1_024).unwrap();
        let ask = async |path: &str| {
            let url = Url::parse(&format!("http://{address}{path}")).unwrap();
            client.send(client.get(url)).await.unwrap().status
        };
        assert_eq!(ask("/groups/1").await, 503);
        holds.store(true, Ordering::Relaxed);
        for (path, status) in [
            ("/groups/1", 200),
            ("/groups/2", 503),
            ("/groups/3", 404),
            ("/groups/x", 400),
            ("/", 404),
        ] {
            assert_eq!(ask(path).await, status, "{path}");
        }
        assert_eq!(probe.check(&groups).await, Ok(vec![UNTRIED.to_owned()]));
        let taken = Probe::open(address, &groups, is_wanted).err().unwrap();
        assert!(taken.to_string().starts_with("cannot listen on 127.0.0.1:"));
    }
}
