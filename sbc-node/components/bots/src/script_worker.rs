//! The I/O of a call's script: its requests, its row, and the WebSockets of `<Start>`.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, select_all};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;

use crate::bot::Bot;
use crate::link::Link;
use crate::script::fault::{Fault, SourceError};
use crate::script::ledger::Ledger;
use crate::script::row::{CallRow, Request, Update};
use crate::script::speech::Speech;
use crate::script::web::Web;
use crate::session::{LinkCommand, ScriptCommand, ScriptEvent};
use crate::stats::count;

/// The pause before the second attempt of a callback whose server could not be reached.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// The callbacks of one call that wait or are being sent, so that its script cannot take all permits of its bot.
const CALLBACKS_MAX: usize = 32;

pub(crate) struct ScriptWorker {
    key: String,
    bot: Arc<Bot>,
    ledger: Arc<Ledger>,
    speech: Option<Arc<Speech>>,
    updates: watch::Receiver<Option<Update>>,
    /// The document or the clip that the script waits for.
    job: Option<BoxFuture<'static, ScriptEvent>>,
    callbacks: Callbacks,
    links: Vec<(u32, Link)>,
}

impl ScriptWorker {
    /// Returns the row of the call too, if a node has written one.
    pub(crate) fn new(
        key: String,
        bot: &Arc<Bot>,
        web: &Arc<Web>,
        ledger: &Arc<Ledger>,
        speech: Option<Arc<Speech>>,
    ) -> (ScriptWorker, Option<CallRow>) {
        let (row, updates) = ledger.attach(&key);
        let worker = ScriptWorker {
            key,
            bot: Arc::clone(bot),
            ledger: Arc::clone(ledger),
            speech,
            updates,
            job: None,
            callbacks: Callbacks::new(bot, web),
            links: Vec::new(),
        };
        (worker, row)
    }

    pub(crate) fn carry_out(&mut self, command: ScriptCommand) -> Option<ScriptEvent> {
        let (bot, web) = (Arc::clone(&self.bot), Arc::clone(&self.callbacks.web));
        match command {
            ScriptCommand::Fetch(mut request) => {
                self.job = Some(Box::pin(async move {
                    let verbs = web.document(&mut request).await;
                    *bot.health.webhook_failure.lock() = verbs.as_ref().err().map(Fault::in_full);
                    ScriptEvent::Fetched(verbs, request.cookies)
                }));
            }
            ScriptCommand::Load(clip) => {
                let speech = self.speech.clone();
                self.job = Some(Box::pin(async move {
                    ScriptEvent::Loaded(web.clip(clip, speech.as_deref()).await)
                }));
            }
            ScriptCommand::Abandon => self.job = None,
            ScriptCommand::Notify(request) => self.callbacks.send(request),
            ScriptCommand::Save(row) => self.ledger.save(&self.key, *row),
            ScriptCommand::Leave => self.ledger.abandon(&self.key),
            ScriptCommand::Link(id, command) => return self.command_link(id, command),
        }
        None
    }

    fn command_link(&mut self, id: u32, command: LinkCommand) -> Option<ScriptEvent> {
        if matches!(command, LinkCommand::Connect(_)) {
            self.links.push((id, Link::default()));
        }
        let is_last = matches!(command, LinkCommand::Close(_));
        let (_, link) = self.links.iter_mut().find(|(own, _)| *own == id)?;
        let event = link.carry_out(command, &self.bot);
        self.links.retain(|(own, _)| *own != id || !is_last);
        Some(ScriptEvent::Link(id, event?))
    }

    /// Call it for each frame.
    pub(crate) fn refill(&mut self) {
        self.links.iter_mut().for_each(|(_, link)| link.refill());
    }

    /// It may be cancelled.
    pub(crate) async fn next(&mut self) -> ScriptEvent {
        let ScriptWorker { updates, job, links, .. } = self;
        let update = async {
            while updates.changed().await.is_ok() {
                let update = updates.borrow_and_update().clone();
                if let Some(update) = update {
                    return ScriptEvent::Update(Box::new(update));
                }
            }
            pending().await
        };
        let done = async {
            let Some(running) = job else { return pending().await };
            let event = running.await;
            *job = None;
            event
        };
        let linked = async {
            if links.is_empty() {
                return pending().await;
            }
            let events = links.iter_mut().map(|(id, link)| {
                let id = *id;
                link.next().map(move |event| ScriptEvent::Link(id, event)).boxed()
            });
            let events: Vec<BoxFuture<'_, ScriptEvent>> = events.collect();
            select_all(events).await.0
        };
        tokio::select! {
            biased;
            event = update => event,
            event = done => event,
            event = linked => event,
        }
    }
}

/// Sends the callbacks of one call in their order. They outlast the call, and never delay it.
pub(crate) struct Callbacks {
    bot: Arc<Bot>,
    web: Arc<Web>,
    permits: Arc<Semaphore>,
    last: Option<JoinHandle<()>>,
}

impl Callbacks {
    pub(crate) fn new(bot: &Arc<Bot>, web: &Arc<Web>) -> Callbacks {
        let permits = Arc::new(Semaphore::new(CALLBACKS_MAX));
        Callbacks { bot: Arc::clone(bot), web: Arc::clone(web), permits, last: None }
    }

    pub(crate) fn send(&mut self, request: Request) {
        let permit = |of: &Arc<Semaphore>| Arc::clone(of).try_acquire_owned();
        let of_call = (!request.is_status_callback()).then(|| permit(&self.permits)).transpose();
        let (Ok(of_call), Ok(of_bot)) = (of_call, permit(&self.web.callbacks)) else {
            return count(&self.bot.health.stats.callbacks_failed);
        };
        let (bot, web, former) = (Arc::clone(&self.bot), Arc::clone(&self.web), self.last.take());
        self.last = Some(tokio::spawn(async move {
            let _permits = (of_call, of_bot);
            if let Some(former) = former {
                let _ = former.await;
            }
            let mut result = web.notify(request.clone()).await;
            if matches!(result, Err(Fault::Source(_, SourceError::Unreachable(_)))) {
                tokio::time::sleep(AGAIN_AFTER).await;
                result = web.notify(request).await;
            }
            if let Err(fault) = result {
                count(&bot.health.stats.callbacks_failed);
                let (trunk, cause) = (&bot.settings.trunk, fault.in_full());
                tracing::info!(%trunk, %cause, "a callback to a bot has failed");
            }
        }));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use sbc_bot_types::HttpMethod;

    use super::*;
    use crate::bot::tests::settings;
    use crate::script::mock_server::server;
    use crate::script::verb::Target;

    #[tokio::test]
    async fn a_flood_of_callbacks_costs_neither_the_status_of_its_call_nor_those_of_another() {
        let (silent, _unanswered) = server(Vec::new()).await;
        let (url, mut requests) = server(vec!["204 No Content\r\n\r\n".into()]).await;
        let mut settings = settings(&silent);
        settings.script.status_callback = Some(url.clone());
        let bot = Arc::new(Bot::new(settings).unwrap());
        let send = |url: &str, call: &str, times: usize| {
            let target = Target { url: url.to_owned(), method: HttpMethod::Post };
            let request = CallRow::default().request(target, &bot.settings, call);
            let mut callbacks = Callbacks::new(&bot, bot.web.as_ref().unwrap());
            (0..times).for_each(|_| callbacks.send(request.clone()));
            let fields = [("CallbackSource".to_owned(), String::new())].into();
            callbacks.send(Request { fields, ..request });
        };
        send(&silent, "flood", 2_000 + CALLBACKS_MAX);
        send(&url, "other", 1);
        assert_eq!(bot.health.stats.callbacks_failed.load(Ordering::Relaxed), 2_000);
        assert!(requests.recv().await.unwrap().contains("CallSid=other"));
    }
}
