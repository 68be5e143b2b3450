//! Applies a new configuration in two steps. [`Context::prepare`] builds everything: it can fail,
//! and changes nothing. [`Context::activate`] gives the result to the components, and cannot fail.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Instant;

use sbc_core::script::Source as _;
use sbc_core::stir::Signer;
use sbc_files::time::unix_ms;

use super::context::Context;
use super::interfaces::{self, merge, retiring};
use super::media;
use super::recordings::RecordingsChange;
use super::reload::Running;
use super::users::add_shared;
use super::versions::Sources;
use crate::config::{self, Config, Keys, Problem};
use sbc_edge::shard::listen::Opened;
use sbc_policy::accounting::Ready;
use sbc_policy::script::LuaSource;
use sbc_policy::services::PreparedServices;
use sbc_policy::stir::Key;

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

/// A configuration with all that it needs. Dropping it leaves the node as it was.
pub(crate) struct Prepared {
    /// The configuration that it was built on. It is of no use once another one is in force.
    pub(crate) base: Arc<Running>,
    pub(crate) config: Arc<Config>,
    /// The differences from `base`.
    pub(crate) changes: Vec<String>,
    core: sbc_core::contract::Config,
    /// The new listeners of each shard.
    opened: Vec<Vec<Opened>>,
    media: media_anchor::config::Config,
    recordings: RecordingsChange,
    services: PreparedServices,
    sinks: Ready,
}

impl Prepared {
    pub(super) fn has_listeners(&self) -> bool {
        self.opened.iter().any(|of_shard| !of_shard.is_empty())
    }
}

/// The refusal of a configuration for a cause that has no line.
pub(super) fn refused(cause: impl Display) -> Vec<Problem> {
    vec![Problem::general(format!("{cause:#}"))]
}

/// The differences between two configurations, unless a running node cannot make one of them.
fn changes(old: &Config, new: &Config) -> Result<Vec<String>, Vec<Problem>> {
    // All users of a file that has vanished would be locked out.
    if let (Some(before), Some(after)) = (&old.users, &new.users)
        && after.is_file_new
        && !before.is_file_new
        && before.file.is_some()
    {
        return Err(refused("the users file does not exist"));
    }
    let changes = config::diff(old, new);
    let restart: Vec<Problem> =
        changes.iter().filter(|change| change.restart).flat_map(refused).collect();
    if !restart.is_empty() {
        return Err(restart);
    }
    Ok(changes.iter().map(ToString::to_string).collect())
}

impl Context {
    /// Runs work that reads files or takes long, such as [`Context::prepare`].
    pub(super) async fn on_own_thread<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Context) -> Result<T, Vec<Problem>> + Send + 'static,
    ) -> Result<T, Vec<Problem>> {
        let context = Arc::clone(self);
        tokio::task::spawn_blocking(move || work(&context)).await.map_err(refused)?
    }

    /// Builds all that `config` needs in the place of `base`. Blocks.
    ///
    /// # Errors
    /// The reasons why this node cannot run it.
    pub(super) fn prepare(
        &self,
        base: Arc<Running>,
        mut config: Config,
    ) -> Result<Prepared, Vec<Problem>> {
        if let Some(cluster) = &self.cluster {
            add_shared(&mut config, cluster);
        }
        let changes = changes(&base.config, &config)?;
        let made = self.made(&base, &config).map_err(refused)?;
        let core = core_config(&config, Some(&base.core), &base.keys, made);
        let core = core.map_err(|errors| refused(errors.join("; ")))?;
        let opened = self.open_listeners(&base, &config, &core).map_err(refused)?;
        let recordings = RecordingsChange::new(&config).map_err(refused)?;
        let media = media::settings(&config);
        self.anchor.check(&media).map_err(refused)?;
        let services = self.services.prepare(&config.services).map_err(refused)?;
        // A new sink notes its position in the CDRs on disk, so no other refusal may follow it.
        let sinks = config.cdr.as_ref().map_or(&[][..], |cdr| &cdr.sinks);
        let sinks = self.sinks.prepare(sinks).map_err(refused)?;
        let config = Arc::new(config);
        Ok(Prepared { base, config, changes, core, opened, media, recordings, services, sinks })
    }

    /// Puts a prepared configuration in force. The caller holds the lock `reloading`, and the
    /// configuration in force is still `prepared.base`.
    pub(super) async fn activate(&self, prepared: Prepared, sources: Sources) {
        let Prepared { base, config, mut core, opened, .. } = prepared;
        let config = Arc::unwrap_or_clone(config);
        debug_assert!(Arc::ptr_eq(&base, &self.running.load()), "prepared on another base");
        if config.log.level != base.config.log.level
            && let Err(error) = self.log.set(&config.log.level)
        {
            tracing::error!(%error, "a log level that was checked is not applied");
        }
        if let Err(error) = self.anchor.update(&prepared.media) {
            tracing::error!(%error, "media settings that were checked are not applied");
        }
        self.services.replace(prepared.services);
        self.sinks.replace(prepared.sinks);
        prepared.recordings.apply(&self.recordings, &self.cdrs);
        // This also applies renewed certificates, whose files are read for every configuration.
        self.policies.replace(config.connection_policies.clone());
        // A version comes with every new customer, and must not bring back a ban that was lifted.
        let is_reload = sources.is_reloaded_since(&base.sources);
        self.border.configure(&config, if is_reload { &[] } else { &base.config.ban_set.lists });
        self.border.configure_core(&mut core);
        core.routing.succeed(&base.core.routing);
        self.switches.configured(&core.routing);
        let core = Arc::new(core);
        if let Some(cluster) = &self.cluster {
            cluster.configured(&core);
        }
        self.change_owners(&base.config, &config).await;
        self.give(&core, opened).await;
        let retiring = retiring(&core.interfaces, &base);
        self.running.store(Arc::new(Running {
            path: base.path.clone(),
            loaded_ms: unix_ms(),
            config,
            core,
            keys: base.keys.clone(),
            retiring,
            sources,
        }));
        self.note_sources(&base.sources, &prepared.changes);
    }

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
        // The trial has variables of its own: `on_startup` may write those of the running script.
        LuaSource::new(config.clone(), Arc::default()).begin(Instant::now(), u32::MAX)?;
        let source = LuaSource::new(config, Arc::clone(&self.scripts));
        Ok(Made { script: Some(Arc::new(source)), signer })
    }

    /// Opens the sockets that a new configuration needs. Existing calls are not affected.
    fn open_listeners(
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
