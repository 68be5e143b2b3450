//! The gateways to XMPP as a component of a node: their configuration, alarms and metrics.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source};
use sbc_base::samples;
use sbc_config::Config;
use sbc_config::xmpp::XmppConfig;
use sbc_contract::net::Flow;
use sbc_edge::shard::shards::Shards;
use sbc_runtime::driver::Driver;
use sbc_runtime::ports::{Origin, Port};
use sbc_runtime::{Activation, Assembly, Component};
use sbc_store::lasting_rows::LastingRows;
use sbc_stream::Server;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::contract::{Input, Status};
use crate::driver::{Connect, Settings, Statuses, TCP, TaskEnds};
use crate::rows::ALL_KINDS;

/// The time for the last writes of a stop.
const STOP_WITHIN: Duration = Duration::from_secs(3);
const FILE: &str = "xmpp.redb";

struct Xmpp {
    rows: LastingRows,
    shards: Arc<Shards>,
    runtime: tokio::runtime::Handle,
    connect: Connect,
    /// The task begins with the first gateway.
    task: OnceLock<TaskEnds>,
}

/// The gateways connect by TCP, unless the node has a [`Connect`].
///
/// # Errors
/// The CA of a server cannot be read.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let xmpp: Arc<Xmpp> = node.add_with_metrics(Xmpp {
        rows: LastingRows::new(node.member.clone(), ALL_KINDS, node.config.state_file(FILE)),
        shards: Arc::clone(&node.shards),
        runtime: tokio::runtime::Handle::current(),
        connect: node.find().unwrap_or(TCP),
        task: OnceLock::new(),
    });
    Arc::clone(&xmpp).prepare(&node.config, &node.config)?();
    node.add_port(xmpp);
    Ok(())
}

impl Xmpp {
    fn statuses(&self) -> Statuses {
        self.task.get().map(|task| task.statuses.borrow().clone()).unwrap_or_default()
    }
}

fn settings(config: &XmppConfig) -> anyhow::Result<Settings> {
    let server = Server::new(config.server.clone(), config.has_tls, config.ca.as_deref());
    Ok((config.clone(), server.with_context(|| format!("xmpp of trunk \"{}\"", config.trunk))?))
}

impl Port for Xmpp {
    fn receive(&self, shard: usize, flow: &Flow, data: &Bytes) -> bool {
        let Some(task) = self.task.get() else { return false };
        if task.settings.borrow().iter().all(|(config, _)| config.peer != flow.remote) {
            return false;
        }
        let _ = task
            .inbox
            .try_send((flow.remote, Input::Sip(Origin { shard, flow: *flow }, data.clone())));
        true
    }
}

impl Component for Xmpp {
    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let all = new.xmpp.iter().map(settings).collect::<anyhow::Result<Vec<_>>>()?;
        let is_first = !all.is_empty() && self.task.get().is_none();
        let feed =
            is_first.then(|| self.rows.feed("the subscriptions of XMPP users")).transpose()?;
        Ok(Box::new(move || {
            if let Some(feed) = feed {
                let driver = Driver::new(feed, Arc::clone(&self.shards));
                self.task.get_or_init(|| TaskEnds::spawn(driver, self.connect, &self.runtime));
            }
            if let Some(task) = self.task.get() {
                task.settings.send_replace(all);
            }
        }))
    }

    fn alarms(&self) -> Vec<Alarm> {
        let alarm = |(trunk, status): (Arc<str>, Status)| {
            Some(Alarm::new(AlarmKind::Service, format!("XMPP server {trunk}"), &status.fault?))
        };
        let of_file =
            self.rows.fault().map(|why| Alarm::new(AlarmKind::Service, "file of XMPP", why));
        self.statuses().into_iter().filter_map(alarm).chain(of_file).collect()
    }

    /// Gives the connections up, so that other nodes need not wait.
    fn stop(&self, runtime: &Runtime) {
        let Some(task) = self.task.get() else { return };
        task.settings.send_replace(Vec::new());
        let mut statuses = task.statuses.clone();
        let stopped = async { statuses.wait_for(Vec::is_empty).await.is_ok() };
        let _ = runtime.block_on(async { timeout(STOP_WITHIN, stopped).await });
    }
}

impl Source for Xmpp {
    fn samples(&self, out: &mut Vec<Sample>) {
        for (trunk, Status { counts, watchers, subscribers, is_connected, .. }) in self.statuses() {
            let trunk = &trunk;
            for (to, results) in [("xmpp", counts.to_xmpp), ("sip", counts.to_sip)] {
                for (result, count) in [("passed", results.passed), ("failed", results.failed)] {
                    samples! { out;
                        /// Messages through the XMPP gateway, towards `xmpp` or `sip`: `passed` or
                        /// `failed`.
                        counter "sbc_xmpp_messages" {trunk, to, result} = count;
                    }
                }
            }
            for (of, count) in [("sip", watchers), ("xmpp", subscribers)] {
                samples! { out;
                    /// Presence subscriptions across the XMPP gateway, cluster-wide, by the
                    /// watcher's side: `sip` or `xmpp`.
                    gauge "sbc_xmpp_subscriptions" {trunk, of} = count;
                }
            }
            samples! { out;
                /// Stanzas rejected because of their domain, address or size, or a limit.
                counter "sbc_xmpp_stanzas_refused" {trunk} = counts.refused;
                /// 1 on the node that is connected to the XMPP server.
                gauge "sbc_xmpp_connected" {trunk} = usize::from(is_connected);
            }
        }
    }
}
