//! Accounting by RADIUS (RFC 2866) or Diameter Rf: a session for each call.
//!
//! The Stop is made from the CDR, so that it survives a crash. Start and Interim-Update are made
//! from the live calls. While no server answers, Starts wait in memory, and one that still waits
//! when its call ends is sent just before the Stop.

mod diameter;
mod packet;
mod radius;
mod session;
mod starts;

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use packet::Report;
use radius::{Exchange, PACKETS_MAX, Unconfirmed};
use sbc_base::secret::Secret;
use sbc_edge::shard::shards::Shards;
use sbc_edge::telemetry::events::{EventHub, WatchItem};
use sbc_files::time::unix_ms;
use sbc_record::CallRecord;
use tokio::time::{Instant, interval, sleep};

use super::NodeParts;
use super::target::{Fault, Opening, Target, TargetConfig};
use diameter::Rf;
pub use diameter::RfConfig;

pub(super) use starts::Starts;

/// The interval at which to look for new Starts.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Pause before a Start is tried again.
const RETRY: Duration = Duration::from_secs(2);

/// The settings of RADIUS accounting; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountingConfig {
    /// Tried in this order when one is silent.
    pub servers: Vec<SocketAddr>,
    pub secret: Secret,
    pub nas_identifier: String,
    /// Packets to one server, and the wait after each.
    pub attempts: u32,
    pub timeout: Duration,
    /// Time between two Interim-Updates of a call; `None` sends none.
    pub interim: Option<Duration>,
    /// Calls that nobody answered have a Stop, too.
    pub unanswered: bool,
}

enum Protocol {
    Radius(Exchange),
    Diameter(Box<Rf>),
}

/// A client of the accounting servers.
struct Accountant {
    protocol: Protocol,
    /// Time between two Interim-Updates of a call; `None` sends none.
    interim: Option<Duration>,
    /// Calls that nobody answered are reported, too.
    unanswered: bool,
    starts: Arc<Starts>,
    /// NAS-IP-Address of calls that were answered here.
    nas: Option<IpAddr>,
    /// The count of confirmed packets at the last delivery that left a record unconfirmed.
    confirmed_before: AtomicU64,
}

/// The address of this node as a server sees it, unless there is a translation between them.
fn own_address(server: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match server {
        SocketAddr::V4(_) => std::net::Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => std::net::Ipv6Addr::UNSPECIFIED.into(),
    };
    // Connecting a UDP socket sends nothing.
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(server).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}

impl TargetConfig for AccountingConfig {
    fn open(&self, opening: Opening<'_>) -> anyhow::Result<Arc<dyn Target>> {
        Ok(Arc::new(Accountant::radius(self, Arc::clone(opening.starts), opening.nas)))
    }

    fn nas_address(&self) -> Option<IpAddr> {
        own_address(*self.servers.first()?)
    }
}

impl TargetConfig for RfConfig {
    fn open(&self, opening: Opening<'_>) -> anyhow::Result<Arc<dyn Target>> {
        Ok(Arc::new(Accountant {
            protocol: Protocol::Diameter(Box::new(Rf::new(self, opening.node)?)),
            interim: self.interim,
            unanswered: self.unanswered,
            starts: Arc::clone(opening.starts),
            nas: None,
            confirmed_before: AtomicU64::new(0),
        }))
    }
}

impl Target for Accountant {
    fn deliver<'a>(&'a self, records: &'a mut Vec<String>) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(self.stop_all(records))
    }

    fn judges_each_record(&self) -> bool {
        true
    }

    fn has_timeouts(&self) -> bool {
        true
    }

    fn follow_calls(self: Arc<Self>, node: &NodeParts) -> Option<BoxFuture<'static, ()>> {
        let (events, shards) = (node.events.clone(), Arc::clone(&node.shards));
        if let Protocol::Diameter(rf) = &self.protocol {
            rf.shards.get_or_init(|| Arc::clone(&shards));
        }
        Some(Box::pin(async move { self.report_calls(&events, &shards).await }))
    }

    fn faults(&self) -> Vec<String> {
        match &self.protocol {
            Protocol::Radius(_) => Vec::new(),
            Protocol::Diameter(rf) => rf.client.faults(),
        }
    }
}

impl Accountant {
    fn radius(config: &AccountingConfig, starts: Arc<Starts>, nas: Option<IpAddr>) -> Accountant {
        Accountant {
            protocol: Protocol::Radius(Exchange::new(config)),
            interim: config.interim,
            unanswered: config.unanswered,
            starts,
            nas,
            confirmed_before: AtomicU64::new(0),
        }
    }

    /// Reports the ends of calls, and removes the records that a server has confirmed.
    async fn stop_all(&self, records: &mut Vec<String>) -> Result<(), Fault> {
        let stops: Vec<_> = records.iter().map(|record| self.stop(record)).collect();
        let results: Vec<_> = stream::iter(stops).buffered(PACKETS_MAX).collect().await;
        let mut left = results.iter().map(Result::is_err);
        records.retain(|_| left.next().unwrap_or(true));
        if records.is_empty() {
            return Ok(());
        }
        let confirmed = match &self.protocol {
            Protocol::Radius(exchange) => exchange.confirmed(),
            Protocol::Diameter(rf) if results.contains(&Err(Unconfirmed::Silent)) => {
                return Err(Fault::Away(rf.failure.lock().clone()));
            }
            Protocol::Diameter(rf) => return Err(Fault::Refused(rf.failure.lock().clone())),
        };
        let alive = self.confirmed_before.swap(confirmed, Ordering::Relaxed) != confirmed;
        // FreeRADIUS does not answer when its database refuses a record.
        if alive && (records.len() == 1 || !results.contains(&Err(Unconfirmed::Silent))) {
            return Err(Fault::Unsure("the RADIUS server confirms other calls only".to_owned()));
        }
        Err(Fault::Away("no RADIUS server answers".to_owned()))
    }

    /// Reports the end of a call.
    async fn stop(&self, record: &str) -> Result<(), Unconfirmed> {
        // The follower has read it as JSON.
        let record = CallRecord::parse(record).unwrap_or_default();
        let Some(stop) = session::ended(&record, self.unanswered) else {
            return Ok(());
        };
        if let Some(start) = self.starts.of(&stop.session).await {
            let sent = self.send(start).await;
            let silent = sent == Err(Unconfirmed::Silent);
            // If a server ignores the Start, drop it: the Stop has all that the server needs.
            self.starts.settle(&stop.session, !silent);
            if silent {
                return sent;
            }
        }
        self.send(stop).await
    }

    async fn send(&self, report: Report) -> Result<(), Unconfirmed> {
        let nas = report.nas.or(self.nas);
        match &self.protocol {
            Protocol::Radius(exchange) => exchange.send(&Report { nas, ..report }).await,
            Protocol::Diameter(rf) => rf.send(report, self.interim).await,
        }
    }

    /// Reports new and ongoing calls, as long as it is polled.
    async fn report_calls(&self, events: &EventHub, shards: &Shards) {
        self.starts.recover();
        let interims = async {
            if let Some(every) = self.interim {
                self.send_interims(shards, every).await;
            }
        };
        let connections = async {
            if let Protocol::Diameter(rf) = &self.protocol {
                rf.client.run(&|_, _| false).await;
            }
        };
        tokio::join!(self.watch(events), self.send_starts(), interims, connections);
    }

    /// Notes the Start of each call that is answered.
    async fn watch(&self, events: &EventHub) {
        loop {
            // There may be too many watchers.
            let Some(mut watcher) = events.watch("") else {
                sleep(RETRY).await;
                continue;
            };
            while let Some(seen) = watcher.next().await {
                let WatchItem::Event(event) = seen else { continue };
                if event.kind == "call.answered" {
                    self.starts.add(session::begun(&event));
                }
            }
            return;
        }
    }

    async fn send_starts(&self) {
        let mut sending = FuturesUnordered::new();
        let mut not_before = Instant::now();
        loop {
            while sending.len() < PACKETS_MAX
                && Instant::now() >= not_before
                && let Some(start) = self.starts.next()
            {
                sending.push(async move {
                    let session = start.session.clone();
                    let sent = self.send(start).await;
                    self.starts.settle(&session, sent.is_ok());
                    sent
                });
            }
            tokio::select! {
                Some(sent) = sending.next() => {
                    if sent.is_err() {
                        not_before = Instant::now() + RETRY;
                    }
                }
                () = sleep(LOOK_EVERY) => {}
            }
        }
    }

    async fn send_interims(&self, shards: &Shards, every: Duration) {
        let mut ticks = interval(every);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        ticks.tick().await;
        loop {
            ticks.tick().await;
            let now_ms = unix_ms();
            let answers = shards
                .ask(move |core, _, _| {
                    let reports = core.calls().filter_map(|call| session::ongoing(&call, now_ms));
                    reports.collect::<Vec<_>>()
                })
                .await;
            // Not sent again: the next Interim-Update has newer values.
            let reports = answers.into_iter().flat_map(|(_, reports)| reports);
            let sending = stream::iter(reports).map(|report| self.send(report));
            sending.buffer_unordered(PACKETS_MAX).for_each(|_| async {}).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tokio::net::UdpSocket;

    use super::packet::answer;
    use super::*;
    use sbc_edge::telemetry::events::LiveEvent;

    async fn socket() -> (UdpSocket, SocketAddr) {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    fn accountant(servers: Vec<SocketAddr>) -> Accountant {
        let config = AccountingConfig {
            servers,
            secret: Secret::new("s3cret"),
            nas_identifier: "sbc".to_owned(),
            attempts: 2,
            timeout: Duration::from_millis(50),
            interim: None,
            unanswered: false,
        };
        Accountant::radius(&config, Arc::default(), "10.0.0.1".parse().ok())
    }

    fn has(packet: &[u8], attribute: &[u8]) -> bool {
        packet.windows(attribute.len()).any(|window| window == attribute)
    }

    /// Confirms packets, except those with `bad` in them, until it has seen a Stop with `last`.
    async fn serve(server: UdpSocket, bad: &'static [u8], last: &'static [u8]) -> Vec<Vec<u8>> {
        let mut seen = Vec::new();
        loop {
            let mut datagram = [0; 4_096];
            let (length, from) = server.recv_from(&mut datagram).await.unwrap();
            let request = datagram[..length].to_vec();
            if !bad.is_empty() && has(&request, bad) {
                continue;
            }
            server.send_to(&answer(&request, b"s3cret"), from).await.unwrap();
            let is_last = has(&request, last) && has(&request, &[40, 6, 0, 0, 0, 2]);
            seen.push(request);
            if is_last {
                return seen;
            }
        }
    }

    fn record(call: &str, more: &Value) -> String {
        let mut record = json!({
            "call": call, "answered": "2026-12-21T10:00:00.000Z",
            "ended": "2026-12-21T10:00:05.500Z", "duration_ms": 5_500, "from": "sip:+4930111@pbx",
            "dialled_number": "+4930222", "ended_by": "caller", "status": 200, "reason": "OK",
            "a": {"trunk": "pbx"}, "trunk": "carrier",
            "media": [{"a": {"bytes": 1_000, "packets": 5}, "b": {"bytes": 2_000, "packets": 10}}],
        });
        record.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());
        record.to_string()
    }

    #[tokio::test]
    async fn a_call_that_was_answered_has_a_start_and_a_stop() {
        let ((_silent, first), (server, second)) = (socket().await, socket().await);
        let accountant = accountant(vec![first, second]);
        let answers = tokio::spawn(serve(server, b"", b"00000000000000c1"));
        let details = vec![
            ("from", "sip:+4930111@pbx".to_owned()),
            ("dialled", "sip:+4930222;npdi@sbc".to_owned()),
        ];
        let (kind, subject) = ("call.answered", "00000000000000c1".to_owned());
        let event = LiveEvent { id: String::new(), at_ms: 1_000, kind, subject, details };
        accountant.starts.add(session::begun(&event));
        let mut records = vec![record("00000000000000c1", &Value::Null)];
        assert!(accountant.stop_all(&mut records).await.is_ok() && records.is_empty());
        assert!(accountant.starts.next().is_none());
        let seen = answers.await.unwrap();
        assert!(has(&seen[0], &[40, 6, 0, 0, 0, 1]), "a start: {:?}", seen[0]);
        assert!(has(&seen[1], &[46, 6, 0, 0, 0, 6]), "six seconds");
        assert!(has(&seen[1], b"h323-disconnect-time=10:00:05.500 UTC Mon Dec 21 2026"));
        assert!(has(&seen[1], b"out-trunkgroup-label=carrier"));
        for packet in &seen {
            assert!(has(packet, b"\x1f\x0a+4930111") && has(packet, b"\x1e\x0a+4930222"));
            assert!(has(packet, &[4, 6, 10, 0, 0, 1]), "NAS-IP-Address");
        }
    }

    #[tokio::test]
    async fn the_session_of_a_call_that_was_taken_over_stays_that_of_the_first_node() {
        let (server, address) = socket().await;
        let answers = tokio::spawn(serve(server, b"", b"c1"));
        let mut records = vec![record("c1", &json!({"nas": "10.0.0.9"}))];
        assert!(accountant(vec![address]).stop_all(&mut records).await.is_ok());
        assert!(has(&answers.await.unwrap()[0], &[4, 6, 10, 0, 0, 9]));
    }

    #[tokio::test]
    async fn a_record_that_the_server_ignores_does_not_stop_the_others() {
        let (server, address) = socket().await;
        let accountant = accountant(vec![address]);
        tokio::spawn(serve(server, b"bad", b"never"));
        let bad = record("bad", &Value::Null);
        let mut records = vec![bad.clone()];
        records.extend((0..40).map(|n| record(&format!("good{n}"), &Value::Null)));
        let fault = accountant.stop_all(&mut records).await;
        assert!(matches!(fault, Err(Fault::Unsure(_))), "{fault:?}");
        assert_eq!(records, [bad]);
        let fault = accountant.stop_all(&mut records).await;
        assert!(matches!(fault, Err(Fault::Away(_))), "now the server may be down: {fault:?}");
    }

    #[tokio::test]
    async fn an_unanswered_call_has_no_session_and_a_silent_server_is_an_error() {
        let (_silent, address) = socket().await;
        let accountant = accountant(vec![address]);
        let unanswered = record("1", &json!({"answered": null}));
        let answered = record("2", &Value::Null);
        let mut records = vec![unanswered, answered.clone()];
        let fault = accountant.stop_all(&mut records).await;
        assert!(matches!(fault, Err(Fault::Away(_))), "{fault:?}");
        assert_eq!(records, [answered]);
    }
}
