//! The bots of a node and their calls. Gives each SIP message to its call, and ends the calls that the
//! shards no longer have.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source};
use sbc_base::supervisor::supervised;
use sbc_sip::sip::{self, Limits, Message, Method};
use tokio::sync::mpsc;

use crate::bot::Bot;
use crate::driver::{Driver, RtpPort};
use crate::sbc::{Path, Sbc};
use crate::session::{Budget, Session, Setup, role};

/// A call has two file descriptors, and a listener three.
const CALLS_MAX: usize = 10_000;
/// The SIP messages that wait for one call. The core repeats a request that is dropped.
const INBOX_MAX: usize = 32;
/// A call that the shards lack at two checks in a row has left this node.
const CHECK_EVERY: Duration = Duration::from_millis(500);
const STOP_WITHIN: Duration = Duration::from_millis(300);

/// The queue of each call, by the core's tag.
type Calls = HashMap<Arc<str>, mpsc::Sender<(Path, Message)>>;

/// See the crate's documentation. It has threads of its own, which last as long as the process.
pub struct Gateway {
    sbc: Arc<dyn Sbc>,
    /// The address of the calls' RTP ports.
    media: IpAddr,
    runtime: tokio::runtime::Handle,
    bots: RwLock<HashMap<SocketAddr, Arc<Bot>>>,
    calls: Mutex<Calls>,
    budget: Budget,
}

impl Gateway {
    /// # Errors
    /// The threads cannot be started.
    pub fn start(sbc: Arc<dyn Sbc>, media: IpAddr) -> io::Result<Arc<Gateway>> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().thread_name("bots").enable_all().build()?;
        let gateway = Arc::new(Gateway {
            sbc,
            media,
            runtime: runtime.handle().clone(),
            bots: RwLock::default(),
            calls: Mutex::default(),
            budget: Budget::default(),
        });
        let checks = supervised("bots", Arc::clone(&gateway).check_calls());
        std::thread::Builder::new()
            .name("bots".to_owned())
            .spawn(move || runtime.block_on(checks))?;
        Ok(gateway)
    }

    /// Replaces the bots. Calls that are up keep the settings with which they began.
    pub fn configure(&self, new: Vec<Bot>) {
        let mut bots = self.bots.write();
        let former = std::mem::take(&mut *bots);
        for mut bot in new {
            if let Some(former) = former.get(&bot.settings.peer) {
                bot.health = Arc::clone(&former.health);
                if former.settings != bot.settings {
                    *bot.health.failure.lock() = None;
                }
            }
            bots.insert(bot.settings.peer, Arc::new(bot));
        }
    }

    /// Takes a SIP message of a shard. It does not block.
    pub fn receive(self: &Arc<Self>, path: Path, data: Bytes) {
        let Ok(message) = sip::parse(data, &Limits::default()) else { return };
        let tag = if message.is_request() { Some(message.from_tag()) } else { message.to_tag() };
        let call = tag.and_then(|tag| self.calls.lock().get(tag).cloned());
        match (call, message.method()) {
            (Some(call), _) => _ = call.try_send((path, message)),
            (None, Some(Method::Invite)) => self.begin(path, message),
            (None, Some(Method::Ack) | None) => {}
            // After a takeover these may come before the re-INVITE, and 481 would end the call.
            (None, Some(_)) => self.respond(path, &message, 200, ""),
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
        let (sender, inbox) = mpsc::channel(INBOX_MAX);
        {
            let mut calls = self.calls.lock();
            if calls.len() >= CALLS_MAX {
                return self.respond(path, &invite, 503, "Too Many Calls To Bots");
            }
            calls.insert(Arc::clone(&tag), sender);
        }
        let gateway = Arc::clone(self);
        self.runtime.spawn(async move {
            gateway.carry(bot, path, invite, inbox).await;
            // A call that has left and come back has another task by now.
            let mut calls = gateway.calls.lock();
            if calls.get(&tag).is_some_and(mpsc::Sender::is_closed) {
                calls.remove(&tag);
            }
        });
    }

    async fn carry(
        &self,
        bot: Arc<Bot>,
        path: Path,
        invite: Message,
        inbox: mpsc::Receiver<(Path, Message)>,
    ) {
        let found = self.sbc.calls([invite.from_tag().into()].into()).await;
        // The core repeats the INVITE if it still has the call.
        let Some(call) = found.and_then(|mut calls| calls.pop().flatten()) else { return };
        let open = |_| RtpPort::open(SocketAddr::new(self.media, 0));
        let ports: Vec<RtpPort> = match role(&invite).tracks().iter().map(open).collect() {
            Ok(ports) => ports,
            Err(error) => {
                tracing::warn!(%error, "the gateway to bots cannot open a port");
                return self.respond(path, &invite, 503, "No Port For The Bot");
            }
        };
        let setup = Setup {
            settings: bot.settings.clone(),
            call,
            ports: ports.iter().map(|port| port.address).collect(),
            seed: rand::random(),
            stats: Arc::clone(&bot.health.stats),
            budget: self.budget.clone(),
        };
        match Session::new(Instant::now(), setup, &invite) {
            Ok(session) => {
                Driver { session, bot, sbc: Arc::clone(&self.sbc), path, ports, inbox }.run().await;
            }
            Err((status, reason)) => self.respond(path, &invite, status, reason),
        }
    }

    /// No SIP message says that a call has moved to another node.
    async fn check_calls(self: Arc<Self>) {
        let mut missed = HashSet::new();
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let tags: Arc<[Arc<str>]> = self.calls.lock().keys().cloned().collect();
            if tags.is_empty() {
                continue;
            }
            let Some(found) = self.sbc.calls(Arc::clone(&tags)).await else { continue };
            let missing = tags.iter().zip(found).filter(|(_, call)| call.is_none());
            let missing: HashSet<Arc<str>> = missing.map(|(tag, _)| Arc::clone(tag)).collect();
            let mut calls = self.calls.lock();
            for tag in missing.intersection(&missed) {
                calls.remove(tag);
            }
            missed = missing;
        }
    }

    /// Closes all WebSockets, and blocks for a moment so that the bots learn why.
    pub fn stop(&self) {
        self.calls.lock().clear();
        let is_open = |bot: &Arc<Bot>| bot.health.stats.open.load(Ordering::Relaxed) > 0;
        let until = Instant::now() + STOP_WITHIN;
        while Instant::now() < until && self.bots.read().values().any(is_open) {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// One for each bot to which the last attempt to connect has failed.
    pub fn alarms(&self) -> Vec<Alarm> {
        let alarm = |bot: &Arc<Bot>| {
            let cause = bot.health.failure.lock().clone()?;
            Some(Alarm::new(AlarmKind::Service, format!("bot {}", bot.settings.trunk), cause))
        };
        self.bots.read().values().filter_map(alarm).collect()
    }
}

impl Source for Gateway {
    fn samples(&self, out: &mut Vec<Sample>) {
        for bot in self.bots.read().values() {
            bot.health.stats.samples(&bot.settings.trunk, out);
        }
    }
}
