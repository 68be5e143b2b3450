//! Chooses the configuration with which a node starts.
//!
//! [`from_disk`] needs no cluster. [`assemble`] then replaces its choice by the version in force,
//! before the node opens a listener or adopts a call.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_cluster::{Handle, REMOVED};
use sbc_config as config;
use sbc_config::{Config, Problem};
use sbc_files::time::unix_ms;
use sbc_policy::stir::KeyRing;
use sbc_store::rows;
use sbc_versions::Bundle;

use super::own_copy::OwnCopy;
use crate::assembly::Assembly;
use crate::in_force::{InForce, Running};
use crate::prepare::refused;
use crate::recordings;
use crate::replication::Replication;
use crate::sources::{NodeFile, Shared, Sources, bundle_of, follows_cluster};
use crate::users::add_shared;

/// The time for which a starting node looks for a majority before it goes by its own copy.
const MAJORITY_WITHIN: Duration = Duration::from_secs(3);
/// The time for which it waits once it knows a leader, which may have to send it all tables.
const TABLES_WITHIN: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// A configuration with which a node can start.
pub struct Loaded {
    pub config: Config,
    pub sources: Sources,
    /// The reasons why the node has no shared part.
    pub problems: Vec<Problem>,
}

/// Loads the node's file, and its copy of the last good version if it follows the cluster.
///
/// # Errors
/// The problems of the file. In the shared sections of a node that follows the cluster, they are
/// no error.
pub fn from_disk(path: &Path) -> Result<Loaded, Vec<Problem>> {
    let text = config::read(path)?;
    let file = NodeFile { path, text: &text, interfaces: &[] };
    let (config, problems) = match file.load_whole() {
        Ok(config) => (config, Vec::new()),
        Err(problems) => match file.load_machine() {
            Ok(machine) if follows_cluster(&machine) => (machine, problems),
            Ok(_) | Err(_) => return Err(problems),
        },
    };
    let Some(cluster) = config.cluster.as_ref().filter(|_| follows_cluster(&config)) else {
        return Ok(Loaded { config, sources: Sources::plain(text.into()), problems });
    };
    let copy = OwnCopy::in_data(&cluster.data);
    // A node that was removed joins again, perhaps another cluster: a higher number of its copy would
    // hide that cluster's versions.
    let number = copy.number().filter(|_| !cluster.data.join(REMOVED).exists());
    let Some(number) = number else { return own_sections(&file) };
    let bundle = copy.read(number).map_err(|error| refused(format!("its copy: {error}")));
    match bundle.and_then(|bundle| version(&file, number, bundle)) {
        Ok(loaded) => Ok(loaded),
        Err(problems) => machine_alone(&file, problems),
    }
}

/// Gives a member its cluster's version and users. Earlier subsystems use only the machine's part of the
/// configuration.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let Some(cluster) = node.find::<Arc<Replication>>() else { return Ok(()) };
    let own = node.take()?;
    let mut loaded = from_cluster(&node.path, own, &cluster).map_err(|problems| {
        let located: Vec<String> = problems.iter().map(|each| each.located(&node.path)).collect();
        anyhow::anyhow!(located.join("; "))
    })?;
    cluster.set_own_version(loaded.sources.own_version(0));
    add_shared(&mut loaded.config, &cluster);
    node.config = loaded.config.clone();
    node.put(loaded);
    Ok(())
}

/// Puts the first configuration in force.
pub fn in_force(node: &mut Assembly) -> anyhow::Result<()> {
    let Loaded { config, sources, problems } = node.take()?;
    let running = Running {
        path: node.path.clone(),
        loaded_ms: unix_ms(),
        config,
        core: node.get()?,
        keys: node.get()?,
        retiring: Vec::new(),
        sources,
    };
    node.put(Arc::new(InForce::new(running, Arc::clone(&node.shards))));
    node.put::<Vec<Problem>>(problems);
    Ok(())
}

/// Waits for the cluster's tables, and returns the version in force if this node can load it. If
/// not, the follower of versions tries again and raises the alarm.
///
/// # Errors
/// The machine's part of the file does not load any more.
fn from_cluster(path: &Path, own: Loaded, cluster: &Replication) -> Result<Loaded, Vec<Problem>> {
    if !own.sources.follows_cluster() {
        // Numbers and blocked callers may have changed while the node was away.
        if rows::has_rows(&cluster.handle) {
            await_lease(&cluster.handle);
        }
        return Ok(own);
    }
    let has_lease = await_lease(&cluster.handle);
    let versions = cluster.versions.read();
    let text = Arc::clone(&own.sources.text);
    let file = NodeFile { path, text: &text, interfaces: &[] };
    let Some(in_force) = versions.in_force() else {
        // A copy that a cluster without versions finds is from an earlier cluster.
        let is_foreign = has_lease && !matches!(own.sources.shared, Shared::File);
        return if is_foreign { own_sections(&file) } else { Ok(own) };
    };
    // Until the first lease, the tables may be older than the copy.
    if !has_lease && in_force.number <= own.sources.version() {
        return Ok(own);
    }
    let bundle = bundle_of(&versions, &in_force.manifest);
    if let (Shared::Version { number, bundle: copy }, Ok(bundle)) = (&own.sources.shared, &bundle)
        && (*number, &**copy) == (in_force.number, bundle)
    {
        return Ok(own);
    }
    match bundle.and_then(|bundle| version(&file, in_force.number, bundle)) {
        Ok(loaded) => Ok(loaded),
        Err(_) if (1..in_force.number).contains(&own.sources.version()) => Ok(own),
        // The file's shared sections only seed the first version, and may be long outdated.
        Err(problems) => machine_alone(&file, problems),
    }
}

fn await_lease(handle: &Handle) -> bool {
    let began = Instant::now();
    while !handle.lease_valid() {
        let has_leader = handle.status().core.leader.is_some();
        if began.elapsed() >= if has_leader { TABLES_WITHIN } else { MAJORITY_WITHIN } {
            return false;
        }
        std::thread::sleep(LOOK_EVERY);
    }
    true
}

fn version(file: &NodeFile<'_>, number: u64, bundle: Bundle) -> Result<Loaded, Vec<Problem>> {
    let config = file.load_with(&bundle).and_then(startable)?;
    let sources = file.sources(Shared::Version { number, bundle: Arc::new(bundle) });
    Ok(Loaded { config, sources, problems: Vec::new() })
}

fn own_sections(file: &NodeFile<'_>) -> Result<Loaded, Vec<Problem>> {
    match file.load_whole().and_then(startable) {
        Ok(config) => Ok(Loaded { config, sources: file.sources(Shared::File), problems: vec![] }),
        Err(problems) => machine_alone(file, problems),
    }
}

fn machine_alone(file: &NodeFile<'_>, problems: Vec<Problem>) -> Result<Loaded, Vec<Problem>> {
    Ok(Loaded { config: file.load_machine()?, sources: file.sources(Shared::Missing), problems })
}

/// Tries the parts of a shared document whose failure would end the start.
fn startable(config: Config) -> Result<Config, Vec<Problem>> {
    if let Some(signer) = &config.signer {
        KeyRing::read(signer, Arc::default()).map_err(refused)?;
    }
    recordings::open_storage(&config).map_err(refused)?;
    Ok(config)
}
