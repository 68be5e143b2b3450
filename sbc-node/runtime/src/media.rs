//! Starts the media relay: in the kernel where it permits that, and in userspace.

use std::sync::Arc;

use anyhow::Context as _;
use media_anchor::{MediaAnchor, kernel};
use media_crypto::dtls::Identity;
use rand::Rng;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_config::{Config, Keys};
use sbc_edge::telemetry::media_metrics::KernelMetrics;

use crate::assembly::Assembly;
use crate::component::{Activation, Component};
use crate::in_force::InForce;
use crate::replication::Replication;
use crate::standby;

/// Starts the relay threads, and prepares them for the calls of other nodes.
pub fn relay(node: &mut Assembly) -> anyhow::Result<()> {
    let keys: Keys = node.get()?;
    let identity = Identity::from_secret(&keys.certificate).context("certificate for media")?;
    let config =
        media_anchor::config::Config { identity: Some(identity), ..settings(&node.config) };
    let offload = node.take::<kernel::Opened>()?.offload;
    let mut anchor = MediaAnchor::start(config, offload).context("media relay")?;
    let standby = anchor.take_standby();
    node.put(anchor.internal_network());
    let anchor: Arc<MediaAnchor> = node.add(anchor);
    let running: Arc<InForce> = node.get()?;
    let cluster = Replication::for_components(node);
    node.on_start(move || standby::spawn(&running, cluster.as_deref(), &anchor, standby));
    Ok(())
}

impl Component for MediaAnchor {
    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let settings = settings(new);
        self.check(&settings)?;
        Ok(Box::new(move || {
            if let Err(error) = self.update(&settings) {
                tracing::error!(%error, "media settings that were checked are not applied");
            }
        }))
    }

    fn alarms(&self) -> Vec<Alarm> {
        let problems = self.service_totals().recording_problem.into_iter();
        problems.map(|why| Alarm::new(AlarmKind::Recording, "recording-failing", why)).collect()
    }
}

/// The configuration of the media relay, at the start and after a reload.
fn settings(config: &Config) -> media_anchor::config::Config {
    media_anchor::config::Config {
        shards: config.node.shards,
        seed: rand::rng().next_u64(),
        // This path leads to the running binary also after an update has replaced its file.
        fax_program: Some(vec!["/proc/self/exe".into(), "fax-gateway".into()]),
        free_bind: config.has_floating_addresses(),
        ..config.media.clone()
    }
}

/// Opens the kernel relay that the configuration asks for. The relay logs its
/// own choice and the reason.
pub fn kernel(node: &mut Assembly) -> anyhow::Result<()> {
    let config = &node.config;
    let opened = kernel::open(&kernel::KernelConfig {
        way: config.kernel,
        table: crate::fence::table_name("media", &config.node.name),
        flows_max: config.kernel_flows_max,
        devices: kernel_devices(config),
        ..kernel::KernelConfig::default()
    });
    if config.kernel == kernel::KernelMode::Required && opened.offload.is_none() {
        anyhow::bail!("media.kernel is required: {}", opened.report.status().reason);
    }
    node.metrics.register(KernelMetrics(Arc::clone(&opened.report)));
    node.put(Arc::clone(&opened.report));
    node.put(opened);
    Ok(())
}

/// The devices to which the kernel relay is attached at the start: the configured ones, and those
/// of the floating addresses.
fn kernel_devices(config: &Config) -> Vec<String> {
    let floating = config.cluster.iter().flat_map(|c| &c.addresses).map(|a| a.device.clone());
    let mut devices: Vec<String> = config
        .kernel_devices
        .iter()
        .cloned()
        .chain(floating.filter(|_| config.has_floating_addresses()))
        .collect();
    devices.sort();
    devices.dedup();
    devices
}
