//! One `[[notify]]` while the node runs: it selects its messages, and its task delivers them.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, samples};
use sbc_base::printable;
use sbc_base::supervisor::supervised;
use sbc_config::notify::ReceiverConfig;
use sbc_files::time::unix_ms;
use sbc_health::log::LoggedAlarm;
use sbc_proto::admin::v1 as pb;
use tokio::sync::Notify;
use tokio::time::{sleep, sleep_until, timeout};

use crate::destination::Destination;
use crate::message::{ALARM_RAISED, Class, Message};
use crate::outbox::{Outbox, Step};
use crate::syslog::Connection;

/// The time for the last messages, when the node stops or a reload removes the receiver.
const DRAIN_WITHIN: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(20);

/// A receiver's settings, with the client for them. Each reload makes them again, and so reads `ca`.
pub(crate) struct Setup {
    pub(crate) config: ReceiverConfig,
    destination: Destination,
}

impl Setup {
    /// # Errors
    /// The authorities cannot be read.
    pub(crate) fn new(config: &ReceiverConfig) -> anyhow::Result<Setup> {
        Ok(Setup { config: config.clone(), destination: Destination::new(&config.destination)? })
    }

    fn wants(&self, kind: &str) -> bool {
        self.config.kinds.contains(&kind)
    }
}

pub(crate) struct Receiver {
    pub(crate) name: String,
    node: Arc<str>,
    /// The alarm of this receiver, without its problem.
    own_alarm: Alarm,
    state: Mutex<State>,
    /// Wakes the task.
    changed: Notify,
    retired: Notify,
}

struct State {
    setup: Arc<Setup>,
    outbox: Outbox,
    /// Whether this destination has been given the alarms that were open before it was configured.
    is_introduced: bool,
}

fn alarm(name: &str, problem: &str) -> Alarm {
    Alarm::new(AlarmKind::Service, format!("receiver {name}"), printable::line(problem))
}

impl Receiver {
    pub(crate) fn new(node: Arc<str>, setup: Setup) -> Receiver {
        let name = setup.config.name.clone();
        let outbox = Outbox::new(&name, Instant::now());
        Receiver {
            own_alarm: alarm(&name, ""),
            name,
            node,
            state: Mutex::new(State { setup: Arc::new(setup), outbox, is_introduced: false }),
            changed: Notify::new(),
            retired: Notify::new(),
        }
    }

    /// The queues stay, so that a corrected address receives the messages that have waited.
    pub(crate) fn configure(&self, setup: Setup) {
        let mut state = self.state.lock();
        if state.setup.config.destination != setup.config.destination {
            state.outbox.redirected(Instant::now());
            state.is_introduced = false;
        }
        state.setup = Arc::new(setup);
        self.changed.notify_one();
    }

    pub(crate) fn wants(&self, kind: &str) -> bool {
        self.state.lock().setup.wants(kind)
    }

    pub(crate) fn wants_events(&self) -> bool {
        self.state.lock().setup.config.kinds.iter().any(|kind| Class::of(kind) == Class::Event)
    }

    pub(crate) fn push(&self, message: Arc<Message>) {
        self.state.lock().outbox.push(message);
        self.changed.notify_one();
    }

    pub(crate) fn add_missed(&self, count: u64) {
        self.state.lock().outbox.add_missed(count);
        self.changed.notify_one();
    }

    /// One lock covers the changes and the open alarms, so no repetition follows an alarm's end.
    pub(crate) fn alarms_compared(&self, changes: &[LoggedAlarm], open: &[LoggedAlarm]) {
        // The receiver's own alarm could reach it only when that alarm is about to end.
        let is_foreign = |logged: &&LoggedAlarm| !self.is_own(&logged.alarm);
        let foreign_open = || open.iter().filter(is_foreign).cloned().collect::<Vec<_>>();
        let State { setup, outbox, is_introduced } = &mut *self.state.lock();
        for message in changes.iter().filter(is_foreign).map(Message::of_alarm) {
            if setup.wants(message.kind) {
                outbox.push(Arc::new(message));
            }
        }
        let wants_open = setup.wants(ALARM_RAISED);
        if wants_open && !*is_introduced {
            outbox.introduce(&foreign_open());
        }
        *is_introduced = wants_open;
        let repeats = wants_open && setup.destination.needs_repetition();
        outbox.set_open(if repeats { foreign_open() } else { Vec::new() });
        if outbox.queued() > 0 {
            self.changed.notify_one();
        }
    }

    fn is_own(&self, alarm: &Alarm) -> bool {
        alarm.kind == self.own_alarm.kind && alarm.subject == self.own_alarm.subject
    }

    pub(crate) fn alarm(&self) -> Option<Alarm> {
        Some(alarm(&self.name, self.state.lock().outbox.problem()?))
    }

    /// An alarm from before the node's start ends only when the receiver has answered.
    pub(crate) fn is_undecided(&self, open: &Alarm) -> bool {
        self.is_own(open) && !self.state.lock().outbox.is_working()
    }

    /// Bypasses the queues, and uses a connection of its own.
    pub(crate) async fn test(self: Arc<Self>) -> pb::NotificationTest {
        let setup = Arc::clone(&self.state.lock().setup);
        let messages = [Arc::new(Message::test(unix_ms(), &self.name))];
        let mut connection = None;
        let result = setup.destination.deliver(&mut connection, &self.node, &messages).await;
        close(&mut connection).await;
        if result.is_ok() {
            self.state.lock().outbox.has_answered();
            self.changed.notify_one();
        }
        pb::NotificationTest {
            node: self.node.to_string(),
            receiver: self.name.clone(),
            failed: result.is_err(),
            answer: result.unwrap_or_else(|error| printable::line(error.reason()).into_owned()),
        }
    }

    /// Lets [`Receiver::serve`] return, after a short time for the messages that wait.
    pub(crate) fn retire(&self) {
        self.retired.notify_one();
    }

    pub(crate) async fn serve(self: Arc<Self>) {
        let mut connection = None;
        tokio::select! {
            () = supervised("notifications", self.deliver(&mut connection)) => {}
            () = self.drained() => {}
        }
        close(&mut connection).await;
        let lost = self.state.lock().outbox.queued();
        if lost > 0 {
            tracing::warn!(receiver = %self.name, lost, "notifications were not delivered");
        }
    }

    async fn drained(&self) {
        self.retired.notified().await;
        // A receiver whose last attempt failed gets this time too: that attempt may be long ago.
        let emptied = async {
            while self.state.lock().outbox.queued() > 0 {
                sleep(DRAIN_POLL).await;
            }
        };
        // `serve` logs the messages that remain.
        let _ = timeout(DRAIN_WITHIN, emptied).await;
    }

    async fn deliver(&self, connection: &mut Option<Connection>) {
        let mut previous = Arc::clone(&self.state.lock().setup);
        loop {
            let (setup, step) = self.next_step();
            if setup.config.destination != previous.config.destination {
                close(connection).await;
            }
            match step {
                Step::Send(batch) => {
                    let sent = setup.destination.deliver(connection, &self.node, &batch.messages);
                    let result = sent.await.map(drop);
                    self.state.lock().outbox.sent(Instant::now(), batch, result);
                }
                Step::Check(open) => {
                    let open: Vec<_> = open.iter().map(Message::of_alarm).map(Arc::new).collect();
                    let result = setup.destination.deliver(connection, &self.node, &open).await;
                    self.state.lock().outbox.checked(Instant::now(), result.map(drop));
                }
                Step::Wait(until) => self.wait(connection, until).await,
            }
            // An attempt that a reload has overtaken says nothing about the new destination.
            let mut state = self.state.lock();
            if state.setup.config.destination != setup.config.destination {
                state.outbox.redirected(Instant::now());
            }
            previous = setup;
        }
    }

    fn next_step(&self) -> (Arc<Setup>, Step) {
        let State { setup, outbox, .. } = &mut *self.state.lock();
        (Arc::clone(setup), outbox.next(Instant::now(), unix_ms(), setup.destination.pace()))
    }

    async fn wait(&self, connection: &mut Option<Connection>, until: Option<Instant>) {
        let closed = async {
            match connection.as_mut() {
                Some(open) => open.closed().await,
                None => pending().await,
            }
        };
        let due = async {
            match until {
                Some(until) => sleep_until(until.into()).await,
                None => pending().await,
            }
        };
        tokio::select! {
            // A message must not go to a connection that is known to be closed.
            biased;
            _ = closed => {}
            () = self.changed.notified() => return,
            () = due => return,
        }
        // RFC 5425 §4.4: the sender answers the server's `close_notify` with its own.
        close(connection).await;
        self.state.lock().outbox.disconnected(Instant::now());
    }

    pub(crate) fn samples(&self, out: &mut Vec<Sample>) {
        let receiver = &self.name;
        let outbox = &self.state.lock().outbox;
        let totals = outbox.totals();
        samples! { out;
            /// Messages delivered to a receiver of `[[notify]]`.
            counter "sbc_notify_sent" {receiver} = totals.sent;
            /// Messages lost because a queue was full, or because the receiver rejected them.
            counter "sbc_notify_missed" {receiver} = totals.missed;
            /// Failed attempts to reach a receiver.
            counter "sbc_notify_failures" {receiver} = totals.failures;
            /// Messages that wait for a receiver.
            gauge "sbc_notify_queued" {receiver} = outbox.queued();
        }
    }
}

async fn close(connection: &mut Option<Connection>) {
    if let Some(open) = connection.take() {
        open.close().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use sbc_config::notify::{DestinationConfig, SyslogConfig, SyslogFacility, SyslogTransport};

    use super::*;
    use crate::failure::DeliveryError;
    use crate::message::samples::alarm;

    #[tokio::test]
    async fn a_retired_receiver_waits_for_its_messages_also_after_an_earlier_failure() {
        // Nothing is sent: the receiver's task does not run.
        let destination = DestinationConfig::Syslog(SyslogConfig {
            host: "127.0.0.1".to_owned(),
            port: 514,
            transport: SyslogTransport::Udp,
            facility: SyslogFacility::Daemon,
        });
        let config = ReceiverConfig { name: "noc".to_owned(), kinds: Vec::new(), destination };
        let receiver = Receiver::new("n1".into(), Setup::new(&config).unwrap());
        let rejection = Err(DeliveryError::Rejected("HTTP 400".to_owned()));
        receiver.state.lock().outbox.checked(Instant::now(), rejection);
        receiver.push(Arc::new(alarm("t", None)));
        receiver.retire();
        assert!(receiver.drained().now_or_never().is_none());
    }
}
