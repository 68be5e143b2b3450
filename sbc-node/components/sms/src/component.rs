//! The SMSCs as a component of a node: their configuration, alarms and metrics.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source};
use sbc_base::samples;
use sbc_config::Config;
use sbc_config::interconnect::SmscConfig;
use sbc_contract::net::Flow;
use sbc_history::PersonalNumber;
use sbc_runtime::ports::Port;
use sbc_runtime::texts::WaitingTexts;
use sbc_runtime::{Activation, Assembly, Component};
use sbc_store::feed::Feed;
use sbc_store::lasting_rows::LastingRows;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::contract::{DeliveryCounts, Input, Origin, Status};
use crate::driver::{NodeParts, Settings, SmscHandle};
use crate::erasure;
use crate::session::LEAVE_WITHIN;
use crate::shared::ALL_KINDS;

/// The time for the last writes of a stop, and for its `unbind`.
const STOP_WITHIN: Duration = Duration::from_secs(3);
const FILE: &str = "sms.redb";

struct Sms {
    rows: LastingRows,
    node: NodeParts,
    runtime: tokio::runtime::Handle,
    /// By the gateway's address. The task of a removed SMSC stays.
    smscs: Mutex<BTreeMap<SocketAddr, SmscHandle>>,
}

/// # Errors
/// The CA of an SMSC cannot be read.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let parts =
        NodeParts { shards: Arc::clone(&node.shards), cdrs: node.get()?, credit: node.find() };
    let sms: Arc<Sms> = node.add_with_metrics(Sms {
        rows: LastingRows::new(node.member.clone(), ALL_KINDS, node.config.state_file(FILE)),
        node: parts,
        runtime: tokio::runtime::Handle::current(),
        smscs: Mutex::default(),
    });
    Arc::clone(&sms).prepare(&node.config, &node.config)?();
    node.put::<Arc<dyn WaitingTexts>>(sms.clone());
    node.add_port(sms);
    Ok(())
}

impl Sms {
    /// An SMSC whose settings stay keeps its bind.
    fn settings(&self, config: &SmscConfig) -> anyhow::Result<Arc<Settings>> {
        let known = self.smscs.lock().get(&config.peer).and_then(|it| it.settings.borrow().clone());
        if let Some(known) = known.filter(|known| known.config == *config) {
            return Ok(known);
        }
        let settings = Settings::new(config).map(Arc::new);
        settings.with_context(|| format!("smpp of trunk \"{}\"", config.trunk))
    }

    fn feed(&self) -> std::io::Result<Feed> {
        self.rows.feed("waiting SMS")
    }

    /// `all` has a feed for each SMSC, in case it is new.
    fn activate(&self, all: Vec<(Arc<Settings>, Feed)>) {
        let mut smscs = self.smscs.lock();
        let (all, feeds): (Vec<_>, Vec<_>) = all.into_iter().unzip();
        for (settings, feed) in all.iter().zip(feeds) {
            let spawn = || SmscHandle::spawn(feed, self.node.clone(), &self.runtime);
            smscs.entry(settings.config.peer).or_insert_with(spawn);
        }
        for (peer, smsc) in smscs.iter() {
            let new = all.iter().find(|it| it.config.peer == *peer);
            if smsc.settings.borrow().as_ref().map(Arc::as_ptr) != new.map(Arc::as_ptr) {
                smsc.settings.send_replace(new.cloned());
            }
        }
    }

    /// The status of each SMSC, with the name of its trunk.
    fn statuses(&self) -> Vec<(Arc<str>, Status)> {
        let status = |smsc: &SmscHandle| {
            let trunk = Arc::clone(&smsc.settings.borrow().as_ref()?.config.trunk);
            Some((trunk, smsc.status.borrow().clone().unwrap_or_default()))
        };
        self.smscs.lock().values().filter_map(status).collect()
    }
}

impl Port for Sms {
    fn receive(&self, shard: usize, flow: &Flow, data: &Bytes) -> bool {
        let smscs = self.smscs.lock();
        let smsc = smscs.get(&flow.remote).filter(|it| it.settings.borrow().is_some());
        let Some(smsc) = smsc else { return false };
        let _ = smsc.inbox.try_send(Input::Sip(Origin { shard, flow: *flow }, data.clone()));
        true
    }
}

impl Component for Sms {
    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let all = new.interconnect.smscs.iter().map(|it| Ok((self.settings(it)?, self.feed()?)));
        let all = all.collect::<anyhow::Result<Vec<_>>>()?;
        Ok(Box::new(move || self.activate(all)))
    }

    fn alarms(&self) -> Vec<Alarm> {
        let alarm = |(trunk, status): (Arc<str>, Status)| {
            Some(Alarm::new(AlarmKind::Service, format!("message centre {trunk}"), &status.fault?))
        };
        let of_file =
            self.rows.fault().map(|why| Alarm::new(AlarmKind::Service, "file of SMS", why));
        self.statuses().into_iter().filter_map(alarm).chain(of_file).collect()
    }

    /// Ends the binds in good order, so that no text leaves twice and other nodes need not wait.
    fn stop(&self, runtime: &Runtime) {
        let is_bound = self.statuses().iter().any(|(_, status)| status.is_bound);
        let wait = STOP_WITHIN + if is_bound { LEAVE_WITHIN } else { Duration::ZERO };
        self.activate(Vec::new());
        let all: Vec<_> = self.smscs.lock().values().map(|it| it.status.clone()).collect();
        let stopped = async {
            for mut status in all {
                let _ = status.wait_for(Option::is_none).await;
            }
        };
        let _ = runtime.block_on(async { timeout(wait, stopped).await });
    }
}

impl WaitingTexts for Sms {
    fn erase(&self, number: PersonalNumber, dry_run: bool) -> BoxFuture<'_, Result<u64, String>> {
        Box::pin(async move {
            if !self.rows.may_exist() {
                return Ok(0);
            }
            let feed = self.feed().map_err(|error| error.to_string())?;
            let count = erasure::erase(feed, &number, dry_run).await?;
            self.rows.fault().map_or(Ok(count), Err)
        })
    }
}

impl Source for Sms {
    fn samples(&self, out: &mut Vec<Sample>) {
        for (trunk, status) in self.statuses() {
            let trunk = &trunk;
            let DeliveryCounts { submitted, delivered, failed, received, dropped } = status.counts;
            let results = ["submitted", "delivered", "failed", "received", "dropped"];
            for (result, count) in
                results.into_iter().zip([submitted, delivered, failed, received, dropped])
            {
                samples! { out;
                    /// SMS by result. Outbound: `submitted` to the SMSC, `delivered` or `failed`.
                    /// Inbound, including receipts: `received` or `dropped`.
                    counter "sbc_sms_messages" {trunk, result} = count;
                }
            }
            for (direction, waiting) in [("out", status.waiting_out), ("in", status.waiting_in)] {
                samples! { out;
                    /// SMS queued for the SMSC or for a user, cluster-wide.
                    gauge "sbc_sms_waiting" {trunk, direction} = waiting;
                }
            }
            samples! { out;
                /// 1 on the node that is bound to the SMSC.
                gauge "sbc_sms_bound" {trunk} = usize::from(status.is_bound);
            }
        }
    }
}
