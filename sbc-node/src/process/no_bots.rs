//! Stands for `bots.rs` in a build without the feature `full`, whose configuration refuses a bot.

use std::sync::Arc;

use bytes::Bytes;
use sbc_base::metrics::{Sample, Source};
use sbc_config::Config;
use sbc_core::net::Flow;
use sbc_edge::shard::shards::Shards;
use sbc_runtime::Component;

pub(super) struct Bots;

impl Bots {
    pub(super) fn start(_: &Arc<Shards>, _: &Config) -> anyhow::Result<Arc<Bots>> {
        Ok(Arc::new(Bots))
    }

    pub(super) fn receive(&self, _shard: usize, _: &Flow, _: Bytes) -> bool {
        false
    }

    pub(super) fn stop(&self) {}
}

impl Component for Bots {}

impl Source for Bots {
    fn samples(&self, _: &mut Vec<Sample>) {}
}
