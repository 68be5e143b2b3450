//! Stands for `bots.rs` in a build without the feature `full`, whose configuration refuses a bot.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sbc_base::metrics::{Sample, Source};
use sbc_bot_types::{NotCalled, OutgoingCall};
use sbc_config::Config;
use sbc_edge::shard::shards::Shards;
use sbc_runtime::Component;
use sbc_runtime::bots::BotGateway;
use sbc_runtime::ports::Port;

pub(super) struct Bots;

impl Bots {
    pub(super) fn start(_: &Arc<Shards>, _: &Config) -> anyhow::Result<Arc<Bots>> {
        Ok(Arc::new(Bots))
    }

    pub(super) fn stop(&self) {}
}

impl Port for Bots {}

impl Component for Bots {}

impl BotGateway for Bots {
    fn call(&self, _: OutgoingCall) -> BoxFuture<'_, Result<String, NotCalled>> {
        Box::pin(std::future::ready(Err(NotCalled::NoBot)))
    }
}

impl Source for Bots {
    fn samples(&self, _: &mut Vec<Sample>) {}
}
