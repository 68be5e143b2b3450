//! Chat rooms as a component of a node. It has no task and no file unless the configuration has `[chat]`.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source};
use sbc_base::samples;
use sbc_base::supervisor::supervised;
use sbc_config::Config;
use sbc_contract::consult::{Reply, ServiceQuery};
use sbc_contract::registrar::{UserSettings, Users};
use sbc_contract::{ChatMessage, ChatReply, ComponentCommand};
use sbc_edge::shard::shards::Shards;
use sbc_policy::services::PendingQuery;
use sbc_runtime::driver::{Driver, Inbox, Machine, Pace};
use sbc_runtime::ports::Port;
use sbc_runtime::users::next_replicated_record;
use sbc_runtime::{Activation, Assembly, Component, InForce};
use sbc_store::lasting_rows::LastingRows;
use sbc_store::users::Owner;
use sbc_table::item_kinds::CHAT_ROOMS;

use crate::actions::Directory;
use crate::room::Holder;
use crate::rooms::{Output, Rooms, Ticket, Turn};

const FILE: &str = "chat.redb";
/// The messages that may wait for a turn. Further ones get 503.
const INBOX_MAX: usize = 4_096;
/// The time between two looks at the configuration.
const TICK: Duration = Duration::from_secs(1);
/// The time between two reviews of the members while no user changes.
const REVIEW_EVERY: Duration = Duration::from_secs(3_600);

struct Chat {
    rows: LastingRows,
    shards: Arc<Shards>,
    running: Arc<InForce>,
    runtime: tokio::runtime::Handle,
    /// Set when the task begins, which then runs as long as the node.
    has_task: OnceLock<()>,
    inbox: Inbox<(Ticket, ChatMessage)>,
    rooms: AtomicUsize,
    accepted: AtomicU64,
    refused: AtomicU64,
}

/// # Errors
/// The file of a node without a cluster cannot be opened.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let chat: Arc<Chat> = node.add_with_metrics(Chat {
        rows: LastingRows::new(node.member.clone(), &[&CHAT_ROOMS], node.config.state_file(FILE)),
        shards: Arc::clone(&node.shards),
        running: node.get()?,
        runtime: tokio::runtime::Handle::current(),
        has_task: OnceLock::new(),
        inbox: Inbox::new(INBOX_MAX),
        rooms: AtomicUsize::new(0),
        accepted: AtomicU64::new(0),
        refused: AtomicU64::new(0),
    });
    Arc::clone(&chat).prepare(&node.config, &node.config)?();
    node.add_port(chat);
    Ok(())
}

impl Port for Chat {
    fn ask(&self, pending: PendingQuery) -> Option<PendingQuery> {
        let ServiceQuery::Chat(message) = &*pending.query else { return Some(pending) };
        if self.has_task.get().is_none() || !self.inbox.has_room() {
            return Some(pending);
        }
        self.inbox.push((Ticket { shard: pending.shard, id: pending.id }, message.clone()));
        None
    }
}

impl Component for Chat {
    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let is_first = new.calls.chat.is_some() && self.has_task.get().is_none();
        let feed = is_first.then(|| self.rows.feed("chat rooms")).transpose()?;
        Ok(Box::new(move || {
            let Some(feed) = feed else { return };
            self.has_task.get_or_init(|| {
                let mut driver = Driver::new(feed, Arc::clone(&self.shards));
                let task = Task {
                    chat: Arc::clone(&self),
                    rooms: Rooms::default(),
                    reviewed: None,
                    next_tick: Instant::now(),
                };
                self.runtime.spawn(supervised("chat rooms", async move { driver.run(task).await }));
            });
        }))
    }

    fn alarms(&self) -> Vec<Alarm> {
        let alarm = |why| Alarm::new(AlarmKind::Service, "file of chat rooms", why);
        Vec::from_iter(self.rows.fault().map(alarm))
    }
}

impl Source for Chat {
    fn samples(&self, out: &mut Vec<Sample>) {
        if self.has_task.get().is_none() {
            return;
        }
        samples! { out;
            /// Chat rooms of the whole cluster.
            gauge "sbc_chat_rooms" = self.rooms.load(Ordering::Relaxed);
        }
        for (result, count) in [("accepted", &self.accepted), ("refused", &self.refused)] {
            samples! { out;
                /// Texts and commands for chat rooms: `accepted` or `refused`.
                counter "sbc_chat_messages" {result} = count.load(Ordering::Relaxed);
            }
        }
    }
}

struct Task {
    chat: Arc<Chat>,
    rooms: Rooms,
    /// The users with which the members were compared last, and the time of that.
    reviewed: Option<(Arc<Users>, Instant)>,
    next_tick: Instant,
}

impl Task {
    fn review_if_due(&mut self, now: Instant, users: &Arc<Users>) {
        let is_reviewed = self
            .reviewed
            .as_ref()
            .is_some_and(|(former, at)| Arc::ptr_eq(former, users) && now < *at + REVIEW_EVERY);
        if !is_reviewed && self.rooms.begin_review() {
            self.reviewed = Some((Arc::clone(users), now));
        }
    }
}

impl Machine for Task {
    type Output = Output;

    const FOLLOWS_LEASE: bool = true;

    async fn handle(&mut self, driver: &mut Driver) {
        let running = self.chat.running.load_full();
        let now = Instant::now();
        self.next_tick = now + TICK;
        if let Some(registrar) = &running.config.registrar {
            self.review_if_due(now, &registrar.users);
        }
        // The lease comes first: the rows that are read after it are at least as new.
        let has_lease = driver.feed.has_lease() && self.chat.rows.fault().is_none();
        let turn = Turn {
            now,
            has_lease,
            updates: &driver.feed.updates(),
            policy: running.config.calls.chat.as_deref(),
            directory: &running.config,
        };
        self.rooms.handle(&turn, self.chat.inbox.take());
    }

    fn poll(&mut self) -> Option<Output> {
        self.rooms.poll()
    }

    fn carry_out(&mut self, driver: &mut Driver, output: Output) {
        match output {
            Output::Write(write) => driver.feed.write(write),
            Output::Reply(Ticket { shard, id }, reply) => {
                let Chat { accepted, refused, .. } = &*self.chat;
                let count = if reply == ChatReply::Done { accepted } else { refused };
                count.fetch_add(1, Ordering::Relaxed);
                driver.reply(shard, id, Reply::Chat(reply));
            }
            Output::Text(text) => driver.command_all(|| ComponentCommand::Text(text.clone())),
        }
    }

    fn end_turn(&mut self) -> Pace {
        self.chat.rooms.store(self.rooms.count(), Ordering::Relaxed);
        if self.rooms.is_writing() { Pace::Urgent } else { Pace::Batched }
    }

    fn deadline(&self) -> Option<Instant> {
        self.rooms.deadline().into_iter().chain([self.next_tick]).min()
    }

    async fn receive(&mut self) {
        self.chat.inbox.woken().await;
    }
}

impl Directory for Config {
    fn user(&self, name: &str, domain: &str) -> Option<String> {
        let registrar = self.registrar.as_ref()?;
        let users = &registrar.users;
        let typed = format!("{name}@{domain}");
        let aor = users.main_address(users.resolve(&typed));
        // Without a whole list of users, any name may belong to one.
        let exists =
            UserSettings::is_target(aor) && (users.has(aor) || !registrar.knows_all_users());
        // A public number may be an alias of another tenant's user.
        let (name, own_domain) = aor.rsplit_once('@')?;
        (exists && own_domain == domain).then(|| name.to_owned())
    }

    fn is_taken(&self, aor: &str) -> bool {
        self.registrar.as_ref().is_some_and(|registrar| registrar.users.knows(aor))
    }

    fn further_addresses(&self, aor: &str) -> Vec<Arc<str>> {
        let Some(users) = self.registrar.as_ref().map(|it| &it.users) else { return Vec::new() };
        let addresses = users.owner(aor).into_iter().flat_map(|user| &user.aors);
        // The phones at a shared address may belong to users outside the room.
        addresses
            .filter(|it| ***it != *aor && !users.is_shared(it))
            .map(|it| Arc::from(&**it))
            .collect()
    }

    fn next_holder(&self, aor: &str, former: Holder) -> Option<Holder> {
        let Holder { credentials, absent_since_ms } = former;
        let former = Owner { credentials, absent_since_ms, clock_offset_ms: None };
        let Owner { credentials, absent_since_ms, .. } = next_replicated_record(self, aor, former)?;
        Some(Holder { credentials, absent_since_ms })
    }
}
