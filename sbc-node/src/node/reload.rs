//! Applies a new configuration: everything is built first, then given to every
//! shard, or nothing changes.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use sbc_core::script::Source as _;
use sbc_core::stir::Signer;
use sbc_files::time::unix_ms;

use super::context::Context;
use super::interfaces::{self, Retiring, merge, retiring};
use super::media;
use super::recordings::RecordingsChange;
use super::users::add_shared;
use crate::config::{self, Config, Keys, Problem};
use sbc_edge::shard::listen::Opened;
use sbc_edge::telemetry::metrics::{Sample, Source, samples};
use sbc_policy::script::LuaSource;
use sbc_policy::stir::Key;

/// The configuration in force.
#[derive(Clone)]
pub struct Running {
    pub path: PathBuf,
    pub loaded_ms: u64,
    pub config: Config,
    /// The configuration of the shards.
    pub core: Arc<sbc_core::contract::Config>,
    /// These keys never change while the node runs.
    pub keys: Keys,
    /// Interfaces with listeners that are only open for existing calls.
    pub retiring: Vec<Retiring>,
}

/// The result of a reload.
#[derive(Clone, Debug, Default)]
pub struct ReloadResult {
    pub applied: bool,
    pub problems: Vec<Problem>,
    pub changes: Vec<String>,
}

impl ReloadResult {
    /// Writes the result to the log.
    pub fn log(&self) {
        for problem in &self.problems {
            tracing::error!(line = problem.line, "configuration: {}", problem.message);
        }
        for change in &self.changes {
            tracing::info!("configuration: {change}");
        }
        if self.applied {
            tracing::info!(changes = self.changes.len(), "configuration reloaded");
        } else {
            tracing::error!("configuration not reloaded: the old one stays in force");
        }
    }
}

/// The number of reloads of the configuration, by SIGHUP or by an operator.
#[derive(Debug, Default)]
pub(crate) struct Reloads {
    applied: AtomicU64,
    refused: AtomicU64,
}

impl Reloads {
    fn count(&self, outcome: &ReloadResult) {
        let counter = if outcome.applied { &self.applied } else { &self.refused };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

impl Source for Reloads {
    fn samples(&self, out: &mut Vec<Sample>) {
        for (outcome, count) in [("applied", &self.applied), ("refused", &self.refused)] {
            samples! { out;
                /// Reloads of the configuration, `applied` or `refused` (the old one stays in
                /// force).
                counter "sbc_config_reloads" {outcome} = count;
            }
        }
    }
}

/// Parts of the shards' configuration that live longer than one reload, or are read from files.
#[derive(Default)]
pub struct Made {
    pub script: Option<Arc<dyn sbc_core::script::Source>>,
    pub signer: Option<Arc<dyn Signer>>,
}

/// Builds the configuration of the shards' cores. Trunks keep their counters and health from
/// `previous`, and interfaces that calls may still use are kept.
///
/// # Errors
/// Every reason why the routing does not build.
pub fn core_config(
    config: &Config,
    previous: Option<&sbc_core::contract::Config>,
    keys: &Keys,
    made: Made,
) -> Result<sbc_core::contract::Config, Vec<String>> {
    let core = config.core(previous.map(|p| &*p.routing), keys, Instant::now());
    let mut core =
        core.map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<String>>())?;
    (core.script, core.signer) = (made.script, made.signer);
    core.interfaces = merge(previous.map_or(&[], |p| &p.interfaces), &core.interfaces);
    if let Some(previous) = previous {
        core.elsewhere = Arc::clone(&previous.elsewhere);
        core.rules = Arc::new(config.rules.clone().continue_from(&previous.rules));
    }
    core.interfaces.iter_mut().for_each(|i| i.elsewhere = Arc::clone(&core.elsewhere));
    Ok(core)
}

impl Context {
    /// Reads the file and applies it completely or not at all. No call is dropped: existing calls
    /// keep the settings they were set up with.
    pub async fn reload(&self) -> ReloadResult {
        self.prepare_owners().await;
        let outcome = self.read_and_apply().await;
        self.reloads.count(&outcome);
        outcome
    }

    async fn read_and_apply(&self) -> ReloadResult {
        let _one_at_a_time = self.reloading.lock().await;
        let running = self.running.load_full();
        let path = running.path.clone();
        let names: Vec<Arc<str>> =
            running.core.interfaces.iter().map(|i| Arc::clone(&i.name)).collect();
        let loaded = tokio::task::spawn_blocking(move || config::load_known(&path, &names)).await;
        let mut new = match loaded {
            Ok(Ok(new)) => new,
            Ok(Err(problems)) => return ReloadResult { problems, ..ReloadResult::default() },
            Err(error) => return ReloadResult::refused(error.to_string()),
        };
        // Refuse the reload if the users file has vanished: all its users would be locked out.
        if let (Some(before), Some(after)) = (&running.config.users, &new.users)
            && after.is_file_new
            && !before.is_file_new
            && before.file.is_some()
        {
            return ReloadResult::refused("the users file does not exist".to_owned());
        }
        if let Some(cluster) = &self.cluster {
            add_shared(&mut new, cluster);
        }
        let mistakes = new.new_mistakes(&running.config);
        if !mistakes.is_empty() {
            return ReloadResult { problems: mistakes, ..ReloadResult::default() };
        }
        let changes = config::diff(&running.config, &new);
        let restart: Vec<Problem> = changes
            .iter()
            .filter(|change| change.restart)
            .map(|change| Problem { line: 0, message: change.to_string() })
            .collect();
        if !restart.is_empty() {
            return ReloadResult { problems: restart, ..ReloadResult::default() };
        }
        let changes = changes.iter().map(ToString::to_string).collect();
        let made = match self.made(&running, &new) {
            Ok(made) => made,
            Err(error) => return ReloadResult::refused(error),
        };
        let core = match core_config(&new, Some(&running.core), &running.keys, made) {
            Ok(core) => core,
            Err(errors) => return ReloadResult::refused(errors.join("; ")),
        };
        let opened = match self.prepare(&running, &new, &core) {
            Ok(opened) => opened,
            Err(error) => return ReloadResult::refused(format!("{error:#}")),
        };
        let recordings = match RecordingsChange::new(&new) {
            Ok(recordings) => recordings,
            Err(error) => return ReloadResult::refused(format!("{error:#}")),
        };
        if new.log.level != running.config.log.level
            && let Err(error) = self.log.set(&new.log.level)
        {
            return ReloadResult::refused(error.to_string());
        }
        if let Err(error) = self.anchor.update(&media::settings(&new)) {
            return ReloadResult::refused(error.to_string());
        }
        if let Err(error) = self.services.configure(&new.services) {
            return ReloadResult::refused(format!("{error:#}"));
        }
        let sinks = new.cdr.as_ref().map_or(&[][..], |cdr| &cdr.sinks);
        if let Err(error) = self.sinks.configure(sinks) {
            return ReloadResult::refused(format!("{error:#}"));
        }
        recordings.apply(&self.recordings, &self.cdrs);
        // This also applies renewed certificates, whose files are read at every reload.
        self.policies.replace(new.connection_policies.clone());
        self.border.configure(&new);
        let mut core = core;
        self.border.configure_core(&mut core);
        let core = Arc::new(core);
        if let Some(cluster) = &self.cluster {
            cluster.configured(&core);
        }
        self.change_owners(&running.config, &new).await;
        self.give(&core, opened).await;
        let retiring = retiring(&core.interfaces, &running);
        self.running.store(Arc::new(Running {
            path: running.path.clone(),
            loaded_ms: unix_ms(),
            config: new,
            core,
            keys: running.keys.clone(),
            retiring,
        }));
        ReloadResult { applied: true, problems: Vec::new(), changes }
    }
}

impl Context {
    /// The script and the signer of a new configuration. An unchanged script keeps running.
    ///
    /// # Errors
    /// The reason why one of them does not start.
    fn made(&self, running: &Running, new: &Config) -> Result<Made, String> {
        let key = new.signer.as_ref();
        let key = key.map(|config| Key::read(config, Arc::clone(&self.signatures)));
        let key = key.transpose().map_err(|error| format!("{error:#}"))?;
        let signer = key.map(|key| Arc::new(key) as Arc<dyn Signer>);
        if new.script == running.config.script {
            return Ok(Made { script: running.core.script.clone(), signer });
        }
        let Some(config) = new.script.clone() else { return Ok(Made { script: None, signer }) };
        let source = LuaSource::new(config, Arc::clone(&self.scripts));
        source.begin(Instant::now(), u32::MAX)?;
        Ok(Made { script: Some(Arc::new(source)), signer })
    }

    /// Opens the sockets that a new configuration needs. Existing calls are not affected.
    fn prepare(
        &self,
        running: &Running,
        new: &Config,
        core: &sbc_core::contract::Config,
    ) -> anyhow::Result<Vec<Vec<Opened>>> {
        let settings = new.transport_settings();
        interfaces::probe_media(&running.config.media, &new.media, &settings)?;
        let before = &running.core.interfaces;
        interfaces::open_new(before, &core.interfaces, self.shards.len(), &settings)
    }
}

impl ReloadResult {
    fn refused(message: String) -> ReloadResult {
        ReloadResult { problems: vec![Problem { line: 0, message }], ..ReloadResult::default() }
    }
}
