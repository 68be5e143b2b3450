//! Stands for `sbc-interconnect` in a build without the feature `full`, whose configuration refuses its parts.

use std::sync::Arc;

use bytes::Bytes;
use sbc_base::metrics::{Sample, Source};
use sbc_config::Config;
use sbc_core::media::{MediaId, MsrpStream, MsrpTerms};
use sbc_core::net::Flow;
use sbc_edge::shard::shards::Shards;
use sbc_policy::services::PendingQuestion;
use sbc_runtime::Component;

pub(crate) struct Interconnect;

impl Interconnect {
    pub(crate) fn new(
        _: &Config,
        _: &Arc<Shards>,
        _: Option<sbc_cluster::Handle>,
    ) -> anyhow::Result<Arc<Interconnect>> {
        Ok(Arc::new(Interconnect))
    }

    pub(crate) fn ask(&self, question: PendingQuestion) -> Option<PendingQuestion> {
        Some(question)
    }

    pub(crate) fn receive(&self, _shard: usize, _: &Flow, _: &Bytes) -> bool {
        false
    }

    pub(crate) fn msrp_terms(&self) -> Option<MsrpTerms> {
        None
    }

    pub(crate) fn relay_msrp(&self, _: MediaId, _: &[MsrpStream]) {}

    pub(crate) async fn stop(&self) {}
}

impl Component for Interconnect {}

impl Source for Interconnect {
    fn samples(&self, _: &mut Vec<Sample>) {}
}
