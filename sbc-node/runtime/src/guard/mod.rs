//! The guard's edge: passes bans on to the kernel and the cluster, and measures the node's load.
//!
//! `sbc_routing::guard` decides what is banned and why; the shards act on it. `keeper.rs` is the
//! thread that follows the guard, `load.rs` the measurement.

mod announced;
pub mod keeper;
mod load;

use std::sync::Arc;
use std::time::Instant;

use anyhow::Context as _;
use arc_swap::ArcSwap;
use keeper::Keeper;
use media_anchor::kernel::{BanConfig, BanStatus, Bans};
use sbc_base::metrics::{Sample, Source, samples};
use sbc_config::{BanList, Config};
use sbc_contract::guard::{Guard, Overload};
use sbc_edge::telemetry::events::EventHub;
use sbc_lists::bans;
use sbc_store::bans::ClusterBans;
use tokio::runtime::Runtime;

use crate::assembly::Assembly;
use crate::component::Component;
use crate::fence::table_name;
use crate::replication::Replication;

/// The guard of a running node, with its connections to the kernel and the cluster.
pub struct Border {
    pub guard: Arc<Guard>,
    overload: ArcSwap<Overload>,
    kernel: Arc<Bans>,
    keeper: Keeper,
    cluster: Option<ClusterBans>,
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let bans = node.find::<Arc<Replication>>().map(|cluster| cluster.bans.clone());
    let border = Border::new(&node.config, bans, node.events.clone()).context("guard")?;
    let border = node.add_with_metrics(border);
    let load = load::LoadWatch::new(border, node.shards.stats.clone(), node.member.clone());
    node.add(load.context("the thread that measures the load")?);
    Ok(())
}

impl Border {
    /// Starts the guard and the thread that follows it. Unless switched off, the kernel drops
    /// banned sources; if it cannot, bans are enforced in userspace alone.
    fn new(
        config: &Config,
        cluster: Option<ClusterBans>,
        events: EventHub,
    ) -> std::io::Result<Border> {
        let guard = Arc::new(Guard::new(config.guard.clone(), Instant::now()));
        let kernel = Arc::new(if config.ban_set.kernel {
            Bans::start(BanConfig {
                table: table_name("ban", &config.node.name),
                devices: config.ban_set.devices.clone(),
                bans_max: u32::try_from(config.guard.max_bans).unwrap_or(u32::MAX),
            })
        } else {
            Bans::off("switched off in the configuration")
        });
        if let Some(cluster) = &cluster {
            cluster.set_trusted(config.guard.trusted.clone());
        }
        let keeper =
            Keeper::start(Arc::clone(&guard), Arc::clone(&kernel), cluster.clone(), events)?;
        let overload = ArcSwap::from_pointee(Overload::new(config.overload));
        let border = Border { guard, overload, kernel, keeper, cluster };
        border.import(config, &[]);
        Ok(border)
    }

    /// Takes a new configuration; bans and the measured load stay. The lists in `known` are not
    /// banned again.
    pub fn configure(&self, config: &Config, known: &[BanList]) {
        self.guard.configure(config.guard.clone(), Instant::now());
        self.overload.store(Arc::new(self.overload.load().reconfigured(config.overload)));
        if let Some(cluster) = &self.cluster {
            cluster.set_trusted(config.guard.trusted.clone());
        }
        self.import(config, known);
    }

    /// Puts the guard and overload control into the shards' configuration.
    pub fn configure_core(&self, core: &mut sbc_contract::Config) {
        core.guard = Some(Arc::clone(&self.guard));
        core.overload = Some(self.overload.load_full());
    }

    fn overload(&self) -> Arc<Overload> {
        self.overload.load_full()
    }

    /// Whether the kernel drops banned packets, and how many it dropped.
    pub fn kernel(&self) -> BanStatus {
        self.kernel.status()
    }

    /// Adds the bans of the configured files. They hold until they are lifted, and are not proposed
    /// to the cluster, because the other nodes have the files as well.
    fn import(&self, config: &Config, known: &[BanList]) {
        for list in config.ban_set.lists.iter().filter(|list| !known.contains(list)) {
            let outcome = bans::apply(&self.guard, &list.bans, &list.name, None, true);
            tracing::info!(list = %list.name, bans = outcome.added, refused = outcome.refused.len(),
                "bans imported");
        }
    }
}

impl Component for Border {
    /// Lifts the kernel's bans and removes its table.
    fn stop(&self, _: &Runtime) {
        self.keeper.stop();
    }
}

impl Source for Border {
    fn samples(&self, out: &mut Vec<Sample>) {
        let counts = self.guard.counts();
        for (reason, count) in counts.dropped() {
            samples! { out;
                /// Messages and connections dropped in userspace: `ban-*`, `access`, `flood`,
                /// `scanner`, `rate-limit`, `handshake`.
                counter "sbc_guard_dropped_messages" {reason: reason.as_str()} = count;
            }
        }
        for (reason, count) in counts.refused() {
            samples! { out;
                /// Requests rejected by access rules and rate limits.
                counter "sbc_guard_refused_requests" {reason: reason.as_str()} = count;
            }
        }
        for (reason, count) in self.keeper.added() {
            samples! { out;
                /// New bans: `flood`, `scanner`, `dictionary`, `fraud`, `manual`.
                counter "sbc_guard_bans_added" {reason} = count;
            }
        }
        for (finding, count) in ["warning", "critical", "refused"].into_iter().zip(counts.fraud()) {
            samples! { out;
                /// Calls above a fraud profile's threshold (`warning`, `critical`), and calls
                /// blocked (`refused`).
                counter "sbc_guard_fraud_findings" {finding} = count;
            }
        }
        let overload = self.overload.load();
        for (work, count) in ["call", "other"].into_iter().zip(overload.shed()) {
            samples! { out;
                /// Requests rejected by overload control: `call`, `other`.
                counter "sbc_overload_shed_requests" {work} = count;
            }
        }
        let (pike_nodes, buckets) = self.guard.sizes();
        let kernel = self.kernel();
        samples! { out;
            /// Overload level: 0 is normal, 1 is full overload.
            gauge "sbc_overload_load" = overload.load();
            /// Overload level from the cluster's commit delay alone.
            gauge "sbc_overload_commit_load" = overload.commit_load();
            /// Sources blocked by flood detection (pike).
            counter "sbc_guard_pike_blocks" = counts.blocks();
            /// Entries in the flood detection tree.
            gauge "sbc_guard_pike_nodes" = pike_nodes;
            /// Buckets of rate limits in use.
            gauge "sbc_guard_buckets" = buckets;
            /// Healthy nodes that share the rate limits with `cluster = true`.
            gauge "sbc_guard_rate_nodes" = self.guard.nodes();
            /// Requests that escaped rate limiting because `max-buckets` was reached.
            counter "sbc_guard_unlimited_requests" = self.guard.unlimited();
            /// Active bans.
            gauge "sbc_guard_bans" = self.guard.banned();
            /// Bans that expired or were lifted.
            counter "sbc_guard_bans_ended" = self.keeper.ended();
            /// 1: bans are dropped by the kernel; 0: in userspace only.
            gauge "sbc_guard_kernel" = kernel.kernel;
            /// Bans in the kernel's set.
            gauge "sbc_guard_kernel_bans" = kernel.bans;
            /// Packets of banned sources that the kernel dropped.
            counter "sbc_guard_kernel_dropped_packets" = kernel.dropped;
            /// Bans that could not be installed in the kernel, and apply in userspace.
            counter "sbc_guard_kernel_refused_bans" = kernel.refused;
        }
    }
}
