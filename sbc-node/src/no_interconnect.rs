//! Stands for `sbc-interconnect` in a build without the feature `full`, whose configuration refuses its parts.

use std::sync::Arc;

use sbc_base::metrics::{Sample, Source};
use sbc_config::Config;
use sbc_edge::shard::shards::Shards;
use sbc_runtime::Component;
use sbc_runtime::ports::Port;

pub(crate) struct Interconnect;

impl Interconnect {
    pub(crate) fn new(
        _: &Config,
        _: &Arc<Shards>,
        _: Option<sbc_cluster::Handle>,
    ) -> anyhow::Result<Arc<Interconnect>> {
        Ok(Arc::new(Interconnect))
    }

    pub(crate) async fn stop(&self) {}
}

impl Port for Interconnect {}

impl Component for Interconnect {}

impl Source for Interconnect {
    fn samples(&self, _: &mut Vec<Sample>) {}
}
