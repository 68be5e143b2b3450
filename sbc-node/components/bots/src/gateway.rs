//! The bots of a node and their calls. Gives each SIP message to its call, and ends the calls that the
//! shards no longer have.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use media_sockets::{InternalNetwork, InternalSocket};
use parking_lot::{Mutex, RwLock};
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source};
use sbc_bot_types::{NotCalled, OutgoingCall, called_side};
use sbc_files::time::unix_ms;
use sbc_sip::sip::{self, Limits, Message, Method};
use tokio::sync::oneshot;

use crate::bot::Bot;
use crate::calls::{Calls, Inbox, Mail};
use crate::driver::{Driver, Others};
use crate::protocol::Role;
use crate::sbc::{Path, Sbc};
use crate::script::ledger::Ledger;
use crate::script::row::{self, CallRow};
use crate::script::speech::Speech;
use crate::script_worker::ScriptWorker;
use crate::session::{
    Budget, ConsultationRequest, Note, Session, Setup, first_call, prepare_sounds, role,
};

/// A dialog may be on no shard for a moment, and a call may need one to close its WebSocket.
const ABSENT_MAX: Duration = Duration::from_millis(500);
const STOP_WITHIN: Duration = Duration::from_millis(300);

/// See the crate's documentation. It has threads of its own, which last as long as the process.
pub struct Gateway {
    sbc: Arc<dyn Sbc>,
    relay: Arc<InternalNetwork>,
    /// The address of the calls' RTP ports.
    media: IpAddr,
    pub(crate) runtime: tokio::runtime::Handle,
    bots: RwLock<HashMap<SocketAddr, Arc<Bot>>>,
    calls: Mutex<Calls>,
    budget: Budget,
    pub(crate) ledger: Arc<Ledger>,
    speech: RwLock<Option<Arc<Speech>>>,
}

impl Gateway {
    /// `node` is the id of this node in its cluster.
    ///
    /// # Errors
    /// The threads cannot be started.
    pub fn start(
        sbc: Arc<dyn Sbc>,
        relay: Arc<InternalNetwork>,
        media: IpAddr,
        node: u64,
    ) -> io::Result<Arc<Gateway>> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().thread_name("bots").enable_all().build()?;
        runtime.spawn_blocking(prepare_sounds);
        let gateway = Arc::new(Gateway {
            sbc,
            relay,
            media,
            runtime: runtime.handle().clone(),
            bots: RwLock::default(),
            calls: Mutex::default(),
            budget: Budget::default(),
            ledger: Arc::new(Ledger::new(node)),
            speech: RwLock::default(),
        });
        std::thread::Builder::new()
            .name("bots".to_owned())
            .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(gateway)
    }

    /// The rows of calls with scripts. They need a task that passes their writes on, and gives their updates to
    /// [`Gateway::take_rows`].
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    pub fn runtime(&self) -> &tokio::runtime::Handle {
        &self.runtime
    }

    pub(crate) fn bot_of(&self, trunk: &str) -> Option<Arc<Bot>> {
        self.bots.read().values().find(|bot| *bot.settings.trunk == *trunk).cloned()
    }

    /// Replaces the bots. Calls that are up keep the settings with which they began.
    pub fn configure(&self, new: Vec<Bot>, speech: Option<Speech>) {
        *self.speech.write() = speech.map(Arc::new);
        let mut bots = self.bots.write();
        let former = std::mem::take(&mut *bots);
        for mut bot in new {
            if let Some(former) = former.get(&bot.settings.peer) {
                bot.health = Arc::clone(&former.health);
                if former.settings != bot.settings {
                    *bot.health.failure.lock() = None;
                    *bot.health.webhook_failure.lock() = None;
                }
            }
            bots.insert(bot.settings.peer, Arc::new(bot));
        }
    }

    /// Takes a SIP message of a shard. It does not block.
    pub fn receive(self: &Arc<Self>, path: Path, data: Bytes) {
        let Ok(message) = sip::parse(data, &Limits::default()) else { return };
        let found = self.calls.lock().find(&message);
        match (found, message.method()) {
            (Some((call, unwatched)), _) => {
                _ = call.try_send(Mail::Sip(path, Box::new(message)));
                if let Some(tag) = unwatched {
                    self.watch(path, tag);
                }
            }
            (None, Some(Method::Invite)) => self.begin(path, message),
            (None, Some(Method::Ack) | None) => {}
            // After a takeover these may come before the re-INVITE, and 481 would end the call.
            (None, Some(_)) => self.respond(path, &message, 200, ""),
        }
    }

    /// Asks for the reports of a dialog.
    fn watch(&self, path: Path, tag: Arc<str>) {
        let sbc = Arc::clone(&self.sbc);
        self.runtime.spawn(async move { sbc.watch(path, tag).await });
    }

    /// Takes a shard's report of the dialog in which the core has this tag: the id of its call, or `None` if
    /// the shard does not have it. No SIP message says that a call has moved to another node. It does not block.
    pub fn follow_dialog(self: &Arc<Self>, shard: usize, tag: &Arc<str>, call: Option<String>) {
        let now = Instant::now();
        if self.calls.lock().follow_dialog(now, shard, tag, call) {
            let (gateway, tag) = (Arc::clone(self), Arc::clone(tag));
            self.runtime.spawn(async move {
                tokio::time::sleep(ABSENT_MAX).await;
                gateway.calls.lock().drop_absent(&tag, now);
            });
        }
    }

    fn respond(&self, path: Path, request: &Message, status: u16, reason: &str) {
        self.sbc.send(path, sip::response(request, status, reason, Some("bot"), None).finish());
    }

    fn begin(self: &Arc<Self>, path: Path, invite: Message) {
        let Some(bot) = self.bots.read().get(&path.peer).cloned() else {
            // RFC 3261 §12.2.1.2: only 481 ends a dialog.
            let status = if invite.to_tag().is_some() { 481 } else { 503 };
            return self.respond(path, &invite, status, "Bot Is Not Configured");
        };
        let tag: Arc<str> = invite.from_tag().into();
        let Some(mut inbox) = self.calls.lock().admit_incoming(&tag) else {
            return self.respond(path, &invite, 503, "Too Many Calls To Bots");
        };
        self.watch(path, Arc::clone(&tag));
        let gateway = Arc::clone(self);
        self.spawn(tag, async move {
            // The core repeats the INVITE if it still has the call.
            let Ok(()) = inbox.call.changed().await else { return };
            // The bot and the call's row keep their first id, also after a transfer and a takeover.
            let call = match first_call(&invite) {
                Some(call) => call.to_owned(),
                None => gateway.id_of_callee(&bot.settings.trunk, &inbox.call.borrow()),
            };
            inbox.call.mark_changed();
            gateway.answer(bot, call, path, invite, inbox).await;
        });
    }

    /// A bot that calls its own number is on both sides of one call, and needs an id for each.
    pub(crate) fn id_of_callee(&self, trunk: &str, call: &str) -> String {
        if self.ledger.is_outgoing(&row::key(trunk, call)) {
            called_side(call)
        } else {
            call.to_owned()
        }
    }

    /// Runs the task of a call, which owns its inbox, and then removes the call.
    fn spawn(self: &Arc<Self>, key: Arc<str>, task: impl Future<Output = ()> + Send + 'static) {
        let gateway = Arc::clone(self);
        self.runtime.spawn(async move {
            task.await;
            gateway.calls.lock().task_ended(&key);
        });
    }

    /// Opens the ports of a call.
    fn prepare(&self, bot: &Bot, call: String, role: Role) -> Option<(Setup, Vec<InternalSocket>)> {
        let ports = role.tracks().iter().map(|_| self.relay.bind(self.media));
        let ports: Vec<InternalSocket> = ports.collect::<Option<_>>()?;
        let addresses = ports.iter().map(InternalSocket::address).collect();
        let setup = Setup {
            stats: Arc::clone(&bot.health.stats),
            budget: self.budget.clone(),
            music: bot.music.clone(),
            ..Setup::new(bot.settings.clone(), call, addresses, rand::random())
        };
        Some((setup, ports))
    }

    /// Gives a call its script, if its bot has one. `row` is that of a call that the Calls resource creates.
    fn attach_script(
        &self,
        bot: &Arc<Bot>,
        setup: &mut Setup,
        role: Role,
        row: Option<CallRow>,
    ) -> Option<ScriptWorker> {
        let mut key = row::key(&bot.settings.trunk, &setup.call);
        if role == Role::Listener {
            bot.settings.script.webhook.as_ref()?;
            // The trunk may also talk in the call, and then has the row.
            key.insert_str(0, "listener of ");
        }
        let speech = self.speech.read().clone();
        let (worker, stored) = ScriptWorker::new(key, bot, bot.web.as_ref()?, &self.ledger, speech);
        setup.script = Some((row.or(stored), unix_ms()));
        Some(worker)
    }

    async fn answer(
        self: Arc<Self>,
        bot: Arc<Bot>,
        call: String,
        path: Path,
        invite: Message,
        inbox: Inbox,
    ) {
        let Some((mut setup, ports)) = self.prepare(&bot, call, role(&invite)) else {
            return self.respond(path, &invite, 503, "No Port For The Bot");
        };
        let worker = self.attach_script(&bot, &mut setup, role(&invite), None);
        match Session::invited(Instant::now(), setup, &invite) {
            Ok(session) => {
                let sbc = Arc::clone(&self.sbc);
                Driver { session, bot, sbc, others: self, path, ports, inbox, worker, begun: None }
                    .run()
                    .await;
            }
            Err((status, reason)) => self.respond(path, &invite, status, reason),
        }
    }

    /// Connects to a bot and calls for it. Returns the id of the call once the core has responded.
    ///
    /// # Errors
    /// See [`NotCalled`].
    pub async fn call(self: &Arc<Self>, call: OutgoingCall) -> Result<String, NotCalled> {
        self.call_with(call, None).await
    }

    pub(crate) async fn call_with(
        self: &Arc<Self>,
        call: OutgoingCall,
        row: Option<CallRow>,
    ) -> Result<String, NotCalled> {
        let unavailable = |why: &str| NotCalled::Unavailable(why.to_owned());
        let bot = self.bot_of(&call.trunk).ok_or(NotCalled::NoBot)?;
        let new = self.sbc.new_call(bot.settings.peer).await;
        let new = new.ok_or_else(|| unavailable("the node does not answer"))?;
        let prepared = self.prepare(&bot, new.id.clone(), Role::Party);
        let (mut setup, ports) =
            prepared.ok_or_else(|| unavailable("the node has no free port"))?;
        let worker = self.attach_script(&bot, &mut setup, Role::Party, row);
        self.ledger.note_outgoing(&row::key(&call.trunk, &new.id));
        let session = Session::calling(Instant::now(), setup, &new, call)?;
        let key: Arc<str> = new.call_id.into();
        let inbox = self.calls.lock().admit_outgoing(&key);
        let inbox = inbox.ok_or_else(|| unavailable("the node has too many calls with bots"))?;
        let (sender, begun) = oneshot::channel();
        let (sbc, others, path) = (Arc::clone(&self.sbc), self.clone(), new.path);
        self.spawn(
            key,
            Driver { session, bot, sbc, others, path, ports, inbox, worker, begun: Some(sender) }
                .run(),
        );
        begun.await.unwrap_or_else(|_| Err(unavailable("the node stops")))?;
        Ok(new.id)
    }

    /// The error is the status for the bot.
    async fn begin_consultation(
        self: &Arc<Self>,
        bot: Arc<Bot>,
        path: Path,
        consultation_request: &ConsultationRequest,
    ) -> Result<(), u16> {
        let new = self.sbc.new_call_beside(path, &consultation_request.call).await.ok_or(503u16)?;
        let (setup, ports) = self.prepare(&bot, new.id.clone(), Role::Party).ok_or(503u16)?;
        let session = Session::consultation(Instant::now(), setup, &new, consultation_request)
            .map_err(|_| 400u16)?;
        let key: Arc<str> = new.call_id.into();
        let inbox = self.calls.lock().admit_outgoing(&key).ok_or(503u16)?;
        let (sbc, others) = (Arc::clone(&self.sbc), self.clone());
        self.spawn(
            key,
            Driver { session, bot, sbc, others, path, ports, inbox, worker: None, begun: None }
                .run(),
        );
        Ok(())
    }

    /// Closes all WebSockets, and blocks for a moment so that the bots learn why.
    pub fn stop(&self) {
        *self.calls.lock() = Calls::default();
        let is_open = |bot: &Arc<Bot>| bot.health.stats.open.load(Ordering::Relaxed) > 0;
        let until = Instant::now() + STOP_WITHIN;
        while Instant::now() < until && self.bots.read().values().any(is_open) {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// One for each bot to which the last attempt to connect has failed, or whose last document has.
    pub fn alarms(&self) -> Vec<Alarm> {
        let alarm = |bot: &Arc<Bot>| {
            let of_webhook = bot.health.webhook_failure.lock().clone();
            let cause = of_webhook.or_else(|| bot.health.failure.lock().clone())?;
            Some(Alarm::new(AlarmKind::Service, format!("bot {}", bot.settings.trunk), cause))
        };
        self.bots.read().values().filter_map(alarm).collect()
    }
}

impl Others for Gateway {
    fn start_consultation(
        self: Arc<Self>,
        bot: Arc<Bot>,
        path: Path,
        consultation_request: Box<ConsultationRequest>,
    ) {
        self.runtime.clone().spawn(async move {
            if let Err(status) = self.begin_consultation(bot, path, &consultation_request).await {
                self.pass_on(Box::new(consultation_request.failure(status)));
            }
        });
    }

    fn pass_on(&self, note: Box<Note>) {
        self.calls.lock().pass_on(note);
    }
}

impl Source for Gateway {
    fn samples(&self, out: &mut Vec<Sample>) {
        for bot in self.bots.read().values() {
            bot.health.stats.samples(&bot.settings.trunk, out);
        }
    }
}
