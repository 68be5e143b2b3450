//! Connects the gateway to voice bots with the shards and the configuration. The gateway starts with the
//! first trunk that has a bot.
//!
//! This is a crate of its own, so that a change of the core does not rebuild the gateway.

mod rows;
mod successors;

use std::net::SocketAddr;
use std::sync::{Arc, Once, OnceLock};

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use media_sockets::InternalNetwork;
use sbc_base::alarm::Alarm;
use sbc_base::metrics::{Sample, Source};
use sbc_base::supervisor::supervised;
use sbc_bot_types::{
    BotReport, BotSettings, CallsError, CallsReply, CallsRequest, NotCalled, OutgoingCall,
};
use sbc_bots::{Bot, Gateway, Ledger, NewCall, Path, Sbc, Speech};
use sbc_cluster::Handle;
use sbc_config::{Config, SpeechConfig, SpeechEngine};
use sbc_contract::net::{Flow, INTERNAL, WAITING_ROOM};
use sbc_contract::{ComponentCommand, Event, Input, InternalCall, WatchReport};
use sbc_edge::shard::command::Command;
use sbc_edge::shard::shards::Shards;
use sbc_runtime::bots::BotGateway;
use sbc_runtime::ports::{Port, flow_of, name_call, send_to_core};
use sbc_runtime::{Activation, Assembly, Component};
use sbc_store::feed::Feed;
use tokio::runtime::Runtime;

use self::successors::Successors;

struct Bots {
    shards: Arc<Shards>,
    cluster: Option<Handle>,
    relay: Arc<InternalNetwork>,
    gateway: OnceLock<Arc<Gateway>>,
    /// The rows are followed from the first bot with a script on.
    rows: Once,
}

/// # Errors
/// A bot cannot be used as configured.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let bots = Bots {
        shards: Arc::clone(&node.shards),
        cluster: node.member.clone(),
        relay: node.get()?,
        gateway: OnceLock::new(),
        rows: Once::new(),
    };
    let bots: Arc<Bots> = node.add_with_metrics(bots);
    Arc::clone(&bots).prepare(&node.config, &node.config)?();
    node.put::<Arc<dyn BotGateway>>(bots.clone());
    node.add_port(bots);
    Ok(())
}

impl Bots {
    fn follow_rows(&self, gateway: &Arc<Gateway>) {
        let mut feed = Feed::new(self.cluster.clone(), Ledger::KINDS);
        // A takeover may need its row before the task runs.
        gateway.take_rows(&feed.updates());
        let task = rows::follow(Arc::clone(gateway), feed);
        gateway.runtime().spawn(supervised("rows of bots", task));
    }
}

impl Port for Bots {
    /// A bot's dialogs outlast its trunk, so the gateway takes every address that no other port has taken.
    fn receive(&self, shard: usize, flow: &Flow, data: &Bytes) -> bool {
        // The core plays this peer itself.
        if flow.remote == WAITING_ROOM {
            return false;
        }
        let Some(gateway) = self.gateway.get() else { return false };
        gateway.receive(Path { shard, interface: flow.interface, peer: flow.remote }, data.clone());
        true
    }

    fn event(&self, shard: usize, event: &Event) {
        if let Event::Watched(report) = event
            && let WatchReport::Dialog(tag, call) = &**report
            && let Some(gateway) = self.gateway.get()
        {
            gateway.follow_dialog(shard, tag, call.map(|call| call.to_string()));
        }
    }
}

impl Component for Bots {
    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let bots = new.bots.iter().map(|settings| bot(settings, new));
        let bots = bots.collect::<anyhow::Result<Vec<Bot>>>()?;
        let speech = new.speech.as_ref().map(speech).transpose()?;
        let has_scripts = new.bots.iter().any(BotSettings::has_script);
        // A gateway without bots does nothing, so it may stay if the configuration is refused.
        let media = new.media.policy.internal.filter(|_| !bots.is_empty());
        if let (Some(media), None) = (media, self.gateway.get()) {
            let shards = Arc::new(ToShards {
                shards: Arc::clone(&self.shards),
                cluster: self.cluster.clone(),
            });
            let node = self.cluster.as_ref().map_or(0, |cluster| cluster.id().0);
            let gateway = Gateway::start(shards, Arc::clone(&self.relay), media.peer, node)
                .context("the gateway to bots")?;
            self.gateway.get_or_init(|| gateway);
        }
        Ok(Box::new(move || {
            if let Some(gateway) = self.gateway.get() {
                if has_scripts {
                    self.rows.call_once(|| self.follow_rows(gateway));
                }
                gateway.configure(bots, speech);
            }
        }))
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.gateway.get().map(|gateway| gateway.alarms()).unwrap_or_default()
    }

    fn stop(&self, _: &Runtime) {
        if let Some(gateway) = self.gateway.get() {
            gateway.stop();
        }
    }
}

impl BotGateway for Bots {
    fn call(&self, call: OutgoingCall) -> BoxFuture<'_, Result<String, NotCalled>> {
        Box::pin(async move { self.gateway.get().ok_or(NotCalled::NoBot)?.call(call).await })
    }

    fn serve_calls<'a>(
        &'a self,
        trunk: &'a str,
        request: CallsRequest,
    ) -> BoxFuture<'a, CallsReply> {
        Box::pin(async move {
            let gateway = self.gateway.get();
            let gateway = gateway.ok_or_else(|| CallsError::of_status(404, NotCalled::NoBot))?;
            let caller = self.cluster.as_ref().and_then(rows::caller);
            let has_majority = self.cluster.as_ref().is_none_or(Handle::lease_valid);
            gateway.serve_calls(trunk, request, caller, has_majority).await
        })
    }
}

impl Source for Bots {
    fn samples(&self, out: &mut Vec<Sample>) {
        if let Some(gateway) = self.gateway.get() {
            gateway.samples(out);
        }
    }
}

fn bot(settings: &BotSettings, config: &Config) -> anyhow::Result<Bot> {
    let music = settings.music.as_ref().and_then(|name| config.media.sounds.get(name).cloned());
    let bot = Bot::new(settings.clone()).map(|bot| bot.with_music(music));
    bot.with_context(|| format!("the bot of trunk \"{}\"", settings.trunk))
}

fn speech(SpeechConfig { engine, language }: &SpeechConfig) -> anyhow::Result<Speech> {
    match engine {
        SpeechEngine::Command(words) => Ok(Speech::command(words.clone(), language.clone())),
        SpeechEngine::Service(url) => Speech::service(url, language.clone()).context("speech"),
    }
}

struct ToShards {
    shards: Arc<Shards>,
    cluster: Option<Handle>,
}

impl Sbc for ToShards {
    fn send(&self, Path { shard, interface, peer }: Path, data: Bytes) {
        send_to_core(&self.shards, shard, flow_of(interface, peer), data);
    }

    fn report(&self, path: Path, tag: String, report: BotReport) {
        if let Some(shard) = self.shards.handles.get(path.shard) {
            // With a full queue the CDR has an earlier report.
            let command = Box::new(ComponentCommand::Bot(tag.into(), report));
            let _ = shard.command(Command::Input(Input::Component(command)));
        }
    }

    fn third_party(&self, path: Path, tag: String, action: sbc_contract::SupervisionAction) {
        if let Some(shard) = self.shards.handles.get(path.shard) {
            // With a full queue the request is lost, as it is when the call ends first.
            let command = Box::new(ComponentCommand::ThirdParty(tag.into(), action));
            let _ = shard.command(Command::Input(Input::Component(command)));
        }
    }

    fn new_call(&self, peer: SocketAddr) -> BoxFuture<'_, Option<NewCall>> {
        Box::pin(async move {
            let (shard, InternalCall { interface, call_id, id, .. }) =
                name_call(&self.shards).await?;
            let path = Path { shard, interface, peer };
            Some(NewCall { path, sbc: INTERNAL, call_id, id: id.to_string() })
        })
    }

    fn new_call_beside(&self, path: Path, call: &str) -> BoxFuture<'_, Option<NewCall>> {
        let successors = call.parse().ok().map(|call| Successors::new(self.cluster.as_ref(), call));
        Box::pin(async move {
            let shard = u32::try_from(path.shard).ok()?;
            let successors = successors?;
            let named = self.shards.ask_any(move |core, _, _| {
                successors.closest(|| core.name_internal_call_at(shard), |call| call.id)
            });
            let named = named.await;
            let InternalCall { call_id, id, .. } = named??;
            Some(NewCall { path, sbc: INTERNAL, call_id, id: id.to_string() })
        })
    }

    fn watch(&self, path: Path, tag: Arc<str>) -> BoxFuture<'_, ()> {
        Box::pin(self.shards.send_command(path.shard, ComponentCommand::WatchDialog(tag)))
    }
}
