//! Starts the media relay: in the kernel where it permits that, and in userspace.

use std::sync::Arc;

use anyhow::Context as _;
use media_anchor::MediaAnchor;
use media_anchor::kernel::{self, KernelMode};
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
    let settings_of: standby::StandbySettings = node.get()?;
    node.on_start(move || {
        standby::spawn(&running, cluster.as_deref(), &anchor, standby, settings_of)
    });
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
        backend: config.kernel,
        table: crate::fence::table_name("media", &config.node.name),
        flows_max: config.kernel_flows_max,
        devices: kernel_devices(config),
        ..kernel::KernelConfig::default()
    });
    if config.kernel == KernelMode::Required && opened.offload.is_none() {
        anyhow::bail!("media.kernel is required: {}", opened.report.status().reason);
    }
    node.add(KernelAlarms { mode: config.kernel, report: Arc::clone(&opened.report) });
    node.metrics.register(KernelMetrics(Arc::clone(&opened.report)));
    node.put(Arc::clone(&opened.report));
    node.put(opened);
    Ok(())
}

/// Raises an alarm while the kernel relay is not the one that the operator has asked for.
struct KernelAlarms {
    mode: KernelMode,
    report: Arc<kernel::Report>,
}

impl Component for KernelAlarms {
    fn alarms(&self) -> Vec<Alarm> {
        Vec::from_iter(kernel_alarm(self.mode, self.report.status()))
    }
}

fn kernel_alarm(mode: KernelMode, status: kernel::KernelStatus) -> Option<Alarm> {
    let (subject, problem) = match mode {
        KernelMode::Auto | KernelMode::Off => return None,
        _ if status.backend == "off" => ("kernel relay", status.reason),
        KernelMode::Ebpf => ("kernel bypass", status.intake_error?),
        KernelMode::Nftables | KernelMode::Required => return None,
    };
    Some(Alarm::new(AlarmKind::KernelRelay, subject, problem))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_kernel_relay_that_the_operator_has_asked_for_raises_an_alarm() {
        let alarm = |mode, backend, intake_error: Option<&str>| {
            let (reason, intake_error) = ("rejected".to_owned(), intake_error.map(str::to_owned));
            let status =
                kernel::KernelStatus { backend, reason, intake_error, ..Default::default() };
            kernel_alarm(mode, status).map(|alarm| alarm.text)
        };
        for mode in [KernelMode::Ebpf, KernelMode::Nftables, KernelMode::Required] {
            assert_eq!(alarm(mode, "off", None).unwrap(), "kernel relay: rejected");
        }
        assert_eq!(alarm(KernelMode::Ebpf, "ebpf", Some("no")).unwrap(), "kernel bypass: no");
        assert_eq!(alarm(KernelMode::Ebpf, "ebpf", None), None);
        assert_eq!(alarm(KernelMode::Nftables, "nftables", Some("not eBPF")), None);
        assert_eq!(alarm(KernelMode::Auto, "off", None), None);
    }
}
