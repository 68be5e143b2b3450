//! Chooses the kernel relay at start (TC eBPF, nftables or none), and explains the choice.
//!
//! The implementations are in `ebpf/` and `nft/`.

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;

use super::backend::{Backend, Fault};
use super::ebpf::{Ebpf, LoadError};
use super::firewall::FlowCheck;
use super::network::Stack;
use super::nft::Nft;
use super::relay::{Relay, Settings};
use super::report::Report;
use crate::offload::Offload;

/// The value of `kernel = "…"` in the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KernelMode {
    /// TC eBPF if it works, else nftables, else userspace.
    #[default]
    Auto,
    Ebpf,
    Nftables,
    Off,
    /// As `Auto`, but the node does not start if only userspace relays.
    Required,
}

/// The configuration of the kernel relay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KernelConfig {
    pub backend: KernelMode,
    /// Name of the nftables table in the netdev family. An existing table of this name is replaced.
    pub table: String,
    /// Maximum number of flows (a flow is one direction of one component), for each address family.
    pub flows_max: u32,
    /// Further devices to attach, besides those of the flows' addresses. Needed where a standby
    /// node will receive its addresses.
    pub devices: Vec<String>,
    /// Further devices whose packets arrive with finished checksums, besides those on a PCI bus.
    /// Saves nftables one write per packet.
    pub wires: Vec<String>,
    /// The period in which the kernel's elements are compared with the flows.
    pub audit_every: Duration,
}

impl Default for KernelConfig {
    fn default() -> Self {
        KernelConfig {
            backend: KernelMode::Auto,
            table: "sbc_media".to_owned(),
            flows_max: 262_144,
            devices: Vec::new(),
            wires: Vec::new(),
            audit_every: Duration::from_secs(60),
        }
    }
}

/// The kernel relay, if any, and its status.
pub struct Opened {
    /// `None` if only userspace relays.
    pub offload: Option<Box<dyn Offload>>,
    pub report: Arc<Report>,
}

/// Opens the kernel relay in the calling thread's network namespace. Never fails: if no kernel
/// relay works, the reason is logged once and is in the report.
pub fn open(config: &KernelConfig) -> Opened {
    let report = Arc::new(Report::default());
    let (backend, reason) = choose(config);
    let opened = backend.map(|backend| match follow_host(config) {
        Ok(host) => Ok((backend, host)),
        Err(error) => {
            Err(format!("{} needs routes, IPsec policies and rules: {error}", backend.name()))
        }
    });
    let (backend_name, reason, ready) = match opened {
        Some(Ok((backend, host))) => (backend.name(), reason, Some((backend, host))),
        Some(Err(reason)) => ("off", reason, None),
        None => ("off", reason, None),
    };
    tracing::info!(way = backend_name, reason, "kernel relay");
    report.update(|status| {
        status.backend = backend_name;
        status.reason = reason;
    });
    let offload = ready.map(|(backend, (stack, firewall))| {
        let settings = Settings {
            flows_max: usize::try_from(config.flows_max).unwrap_or(usize::MAX),
            devices: config.devices.clone(),
            audit_every: config.audit_every,
            check_every: Duration::from_secs(1),
            review_every: Duration::from_secs(1),
            retry_after: Duration::from_secs(30),
        };
        let relay =
            Relay::new(backend, Box::new(stack), Some(firewall), settings, Arc::clone(&report));
        Box::new(relay) as Box<dyn Offload>
    });
    Opened { offload, report }
}

fn follow_host(config: &KernelConfig) -> std::io::Result<(Stack, FlowCheck)> {
    Ok((Stack::open(&config.wires)?.with_policies()?, FlowCheck::start()?))
}

/// The first kernel relay that works, with the reason for the choice.
fn choose(config: &KernelConfig) -> (Option<Box<dyn Backend>>, String) {
    match config.backend {
        KernelMode::Off => (None, "switched off in the configuration".to_owned()),
        KernelMode::Nftables => match nftables(config) {
            Ok(backend) => (Some(backend), "asked for in the configuration".to_owned()),
            Err(fault) => (None, format!("nftables: {fault}")),
        },
        KernelMode::Ebpf => match ebpf(config) {
            Ok(backend) => (Some(backend), "asked for in the configuration".to_owned()),
            Err(why) => (None, format!("ebpf: {why}")),
        },
        KernelMode::Auto | KernelMode::Required => match ebpf(config) {
            Ok(backend) => (Some(backend), "selected automatically".to_owned()),
            Err(why) => match nftables(config) {
                Ok(backend) => (Some(backend), format!("ebpf does not work here: {why}")),
                Err(fault) => (None, format!("ebpf: {why}; nftables: {fault}")),
            },
        },
    }
}

fn nftables(config: &KernelConfig) -> Result<Box<dyn Backend>, Fault> {
    Ok(Box::new(Nft::open(&config.table, config.flows_max)?))
}

fn ebpf(config: &KernelConfig) -> Result<Box<dyn Backend>, LoadError> {
    Ok(Box::new(Ebpf::open(config.flows_max)?))
}
