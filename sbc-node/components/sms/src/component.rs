//! The message centres as a component of a node: their configuration, alarms and metrics.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source};
use sbc_base::samples;
use sbc_cluster::Handle;
use sbc_config::Config;
use sbc_config::interconnect::CentreConfig;
use sbc_core::net::Flow;
use sbc_edge::shard::shards::Shards;
use sbc_runtime::ports::{PeerKind, Port};
use sbc_runtime::{Activation, Assembly, Component};
use sbc_store::feed::Feed;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::contract::{Fates, Input, Origin, Status};
use crate::driver::{Centre, Settings};
use crate::folders::ALL_KINDS;

const STOP_WITHIN: Duration = Duration::from_secs(1);

struct Sms {
    cluster: Option<Handle>,
    shards: Arc<Shards>,
    runtime: tokio::runtime::Handle,
    /// By the gateway's address. A centre that is removed stays, with the rows of a node without a cluster.
    centres: Mutex<BTreeMap<SocketAddr, Centre>>,
}

/// # Errors
/// The CA of a centre cannot be read.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let sms: Arc<Sms> = node.add_with_metrics(Sms {
        cluster: node.member.clone(),
        shards: Arc::clone(&node.shards),
        runtime: tokio::runtime::Handle::current(),
        centres: Mutex::default(),
    });
    Arc::clone(&sms).prepare(&node.config, &node.config)?();
    node.add_port(sms);
    Ok(())
}

impl Sms {
    /// A centre whose settings stay keeps its bind.
    fn settings(&self, config: &CentreConfig) -> anyhow::Result<Arc<Settings>> {
        let known =
            self.centres.lock().get(&config.peer).and_then(|it| it.settings.borrow().clone());
        if let Some(known) = known.filter(|known| known.config == *config) {
            return Ok(known);
        }
        let settings = Settings::new(config).map(Arc::new);
        settings.with_context(|| format!("smpp of trunk \"{}\"", config.trunk))
    }

    fn activate(&self, all: &[Arc<Settings>]) {
        let mut centres = self.centres.lock();
        for settings in all {
            centres.entry(settings.config.peer).or_insert_with(|| {
                let feed = Feed::new(self.cluster.clone(), ALL_KINDS);
                Centre::spawn(feed, Arc::clone(&self.shards), &self.runtime)
            });
        }
        for (peer, centre) in centres.iter() {
            let new = all.iter().find(|it| it.config.peer == *peer);
            if centre.settings.borrow().as_ref().map(Arc::as_ptr) != new.map(Arc::as_ptr) {
                centre.settings.send_replace(new.cloned());
            }
        }
    }

    /// The status of each centre, with the name of its trunk.
    fn statuses(&self) -> Vec<(Arc<str>, Status)> {
        let status = |centre: &Centre| {
            let trunk = Arc::clone(&centre.settings.borrow().as_ref()?.config.trunk);
            Some((trunk, centre.status.borrow().clone().unwrap_or_default()))
        };
        self.centres.lock().values().filter_map(status).collect()
    }
}

impl Port for Sms {
    fn plays(&self) -> Option<PeerKind> {
        Some(PeerKind::Centre)
    }

    fn receive(&self, shard: usize, flow: &Flow, data: Bytes) -> bool {
        let centres = self.centres.lock();
        let centre = centres.get(&flow.remote).filter(|it| it.settings.borrow().is_some());
        let Some(centre) = centre else { return false };
        let _ = centre.inbox.try_send(Input::Sip(Origin { shard, flow: *flow }, data));
        true
    }
}

impl Component for Sms {
    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let all = new.interconnect.centres.iter().map(|config| self.settings(config));
        let all = all.collect::<anyhow::Result<Vec<_>>>()?;
        Ok(Box::new(move || self.activate(&all)))
    }

    fn alarms(&self) -> Vec<Alarm> {
        let alarm = |(trunk, status): (Arc<str>, Status)| {
            Some(Alarm::new(AlarmKind::Service, format!("message centre {trunk}"), &status.fault?))
        };
        self.statuses().into_iter().filter_map(alarm).collect()
    }

    /// Ends the binds, so that other nodes need not wait until this one is declared down.
    fn stop(&self, runtime: &Runtime) {
        self.activate(&[]);
        let all: Vec<_> = self.centres.lock().values().map(|it| it.status.clone()).collect();
        let stopped = async {
            for mut status in all {
                let _ = status.wait_for(Option::is_none).await;
            }
        };
        let _ = runtime.block_on(async { timeout(STOP_WITHIN, stopped).await });
    }
}

impl Source for Sms {
    fn samples(&self, out: &mut Vec<Sample>) {
        for (trunk, status) in self.statuses() {
            let trunk = &trunk;
            let Fates { submitted, delivered, failed, received, dropped } = status.fates;
            let results = ["submitted", "delivered", "failed", "received", "dropped"];
            for (result, count) in
                results.into_iter().zip([submitted, delivered, failed, received, dropped])
            {
                samples! { out;
                    /// Short messages: `submitted` to the centre, and there `delivered` or `failed`; from
                    /// it, with receipts, `received` by a user or `dropped`.
                    counter "sbc_sms_messages" {trunk, result} = count;
                }
            }
            for (direction, waiting) in [("out", status.waiting_out), ("in", status.waiting_in)] {
                samples! { out;
                    /// Short messages of the whole cluster that wait for the centre, or for their user.
                    gauge "sbc_sms_waiting" {trunk, direction} = waiting;
                }
            }
            samples! { out;
                /// 1 on the node that is bound to the message centre.
                gauge "sbc_sms_bound" {trunk} = usize::from(status.is_bound);
            }
        }
    }
}
