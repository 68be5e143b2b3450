//! The component: it follows the configuration, and passes the node's messages to its receivers.

use std::sync::Arc;

use anyhow::Context as _;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use sbc_base::alarm::Alarm;
use sbc_base::metrics::{Sample, Source};
use sbc_base::supervisor::supervised;
use sbc_config::Config;
use sbc_config::notify::AUDIT;
use sbc_edge::telemetry::events::{EventHub, WatchItem, Watcher};
use sbc_health::log::LoggedAlarm;
use sbc_proto::admin::v1 as pb;
use sbc_runtime::notifications::Notifications;
use sbc_runtime::{Activation, Assembly, Component};
use tokio::runtime::{Handle, Runtime};
use tokio::task::JoinHandle;

use crate::message::{Class, Message};
use crate::receiver::{Receiver, Setup};

/// # Errors
/// The authorities of a receiver cannot be read.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let first = setups(&node.config)?;
    let receivers = node.add_with_metrics::<Receivers>(Receivers {
        node: Arc::clone(&node.config.node.name),
        events: node.events.clone(),
        runtime: Handle::current(),
        running: Mutex::default(),
        watching: Mutex::default(),
    });
    node.put::<Arc<dyn Notifications>>(receivers.clone());
    node.on_start(move || receivers.activate(first));
    Ok(())
}

fn setups(config: &Config) -> anyhow::Result<Vec<Setup>> {
    let all = config.notify.iter();
    all.map(|one| Setup::new(one).with_context(|| format!("receiver {}", one.name))).collect()
}

struct Receivers {
    node: Arc<str>,
    events: EventHub,
    runtime: Handle,
    running: Mutex<Vec<RunningReceiver>>,
    /// The task that reads the event hub. It runs only while a receiver wants events.
    watching: Mutex<Option<JoinHandle<()>>>,
}

struct RunningReceiver {
    receiver: Arc<Receiver>,
    task: JoinHandle<()>,
}

impl Receivers {
    fn all(&self) -> Vec<Arc<Receiver>> {
        self.running.lock().iter().map(|running| Arc::clone(&running.receiver)).collect()
    }

    /// A receiver is identified by its name.
    fn activate(self: &Arc<Self>, setups: Vec<Setup>) {
        let mut running = self.running.lock();
        let mut former = std::mem::take(&mut *running);
        for setup in setups {
            if let Some(at) = former.iter().position(|it| it.receiver.name == setup.config.name) {
                let known = former.remove(at);
                known.receiver.configure(setup);
                running.push(known);
                continue;
            }
            let receiver = Arc::new(Receiver::new(Arc::clone(&self.node), setup));
            let task = self.runtime.spawn(Arc::clone(&receiver).serve());
            running.push(RunningReceiver { receiver, task });
        }
        former.iter().for_each(|removed| removed.receiver.retire());
        let wants_events = running.iter().any(|it| it.receiver.wants_events());
        drop(running);
        self.watch_events(wants_events);
    }

    fn watch_events(self: &Arc<Self>, is_wanted: bool) {
        let mut watching = self.watching.lock();
        if is_wanted && watching.is_none() {
            let passing = Arc::clone(self).pass_events(self.events.watch_for_node());
            *watching = Some(self.runtime.spawn(supervised("events of notifications", passing)));
        }
        if let Some(task) = watching.take_if(|_| !is_wanted) {
            task.abort();
        }
    }

    async fn pass_events(self: Arc<Self>, mut watcher: Watcher) {
        while let Some(item) = watcher.next().await {
            match item {
                WatchItem::Event(event) if Class::of(event.kind) == Class::Event => {
                    self.offer(event.kind, || Message::of_event(&event));
                }
                // The monitor reports alarms directly.
                WatchItem::Event(_) => {}
                WatchItem::Missed(count) => {
                    let affected = self.all().into_iter().filter(|it| it.wants_events());
                    affected.for_each(|receiver| receiver.add_missed(count));
                }
            }
        }
    }

    /// Builds the message only if a receiver wants its kind.
    fn offer(&self, kind: &str, build: impl Fn() -> Message) {
        let mut message = None;
        for RunningReceiver { receiver, .. } in self.running.lock().iter() {
            if receiver.wants(kind) {
                receiver.push(Arc::clone(message.get_or_insert_with(|| Arc::new(build()))));
            }
        }
    }
}

impl Notifications for Receivers {
    fn alarms_compared(&self, changes: &[LoggedAlarm], open: &[LoggedAlarm]) {
        self.all().iter().for_each(|receiver| receiver.alarms_compared(changes, open));
    }

    fn audited(&self, entry: &pb::AuditEntry) {
        self.offer(AUDIT, || Message::of_audit(entry));
    }

    fn test(&self, name: &str) -> BoxFuture<'static, Vec<pb::NotificationTest>> {
        let mut chosen = self.all();
        chosen.retain(|receiver| name.is_empty() || receiver.name == name);
        Box::pin(join_all(chosen.into_iter().map(Receiver::test)))
    }
}

impl Component for Receivers {
    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let setups = setups(new)?;
        Ok(Box::new(move || self.activate(setups)))
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.all().iter().filter_map(|receiver| receiver.alarm()).collect()
    }

    fn is_undecided(&self, open: &Alarm) -> bool {
        self.all().iter().any(|receiver| receiver.is_undecided(open))
    }

    fn stop(&self, runtime: &Runtime) {
        let running = std::mem::take(&mut *self.running.lock());
        running.iter().for_each(|it| it.receiver.retire());
        runtime.block_on(join_all(running.into_iter().map(|it| it.task)));
    }
}

impl Source for Receivers {
    fn samples(&self, out: &mut Vec<Sample>) {
        self.all().iter().for_each(|receiver| receiver.samples(out));
    }
}
