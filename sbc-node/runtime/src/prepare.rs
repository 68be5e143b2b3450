//! Applies a new configuration in two steps. [`Loader::prepare`] builds everything: it can fail,
//! and changes nothing. [`Loader::activate`] gives the result to the components, and cannot fail.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Instant;

use sbc_config as config;
use sbc_config::succession::{Made, core_config};
use sbc_config::{Config, Problem};
use sbc_contract::script::Source as _;
use sbc_contract::stir::Signer;
use sbc_edge::shard::listen::Opened;
use sbc_edge::shard::shards::Shards;
use sbc_files::time::unix_ms;
use sbc_policy::script::{LuaSource, Shared};
use sbc_policy::stir::{KeyRing, SignerStats};

use crate::assembly::Assembly;
use crate::component::{Activation, Components};
use crate::guard::Border;
use crate::in_force::{InForce, Running};
use crate::interfaces::{self, retiring};
use crate::proxy_key;
use crate::replication::{self, Replication};
use crate::sources::Sources;
use crate::switches::Switches;
use crate::users::{Users, add_shared};

/// A configuration with all that it needs. Dropping it leaves the node as it was.
pub(crate) struct Prepared {
    /// The configuration that it was built on. It is of no use once another one is in force.
    pub(crate) base: Arc<Running>,
    pub(crate) config: Arc<Config>,
    /// The differences from `base`.
    pub(crate) changes: Vec<String>,
    core: sbc_contract::Config,
    /// The new listeners of each shard.
    opened: Vec<Vec<Opened>>,
    activation: Activation,
}

impl Prepared {
    pub(crate) fn has_listeners(&self) -> bool {
        self.opened.iter().any(|of_shard| !of_shard.is_empty())
    }
}

/// The refusal of a configuration for a cause that has no line.
pub(crate) fn refused(cause: impl Display) -> Vec<Problem> {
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

/// Runs work that reads files or takes long, such as [`Loader::prepare`].
pub(crate) async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Vec<Problem>> + Send + 'static,
) -> Result<T, Vec<Problem>> {
    tokio::task::spawn_blocking(work).await.map_err(refused)?
}

/// Builds the first configuration of the shards.
pub fn for_shards(node: &mut Assembly) -> anyhow::Result<()> {
    let keys = match node.find::<Arc<Replication>>() {
        Some(cluster) => replication::keys(&cluster.handle)?,
        None => proxy_key::standalone_keys(&node.config)?,
    };
    let made = node.take().unwrap_or_default();
    let core = core_config(&node.config, None, &keys, made);
    let mut core = core.map_err(|errors| anyhow::anyhow!(errors.join("; ")))?;
    if let Some(border) = node.find::<Arc<Border>>() {
        border.configure_core(&mut core);
    }
    node.put(keys);
    node.put(Arc::new(core));
    Ok(())
}

/// The one way of a new configuration into a node.
pub(crate) struct Loader {
    pub(crate) running: Arc<InForce>,
    pub(crate) components: Components,
    // The fields below help to build the configuration of the shards. Their order matters, so
    // `prepare` and `activate` call them by name.
    pub(crate) shards: Arc<Shards>,
    pub(crate) cluster: Option<Arc<Replication>>,
    pub(crate) border: Arc<Border>,
    pub(crate) switches: Arc<Switches>,
    pub(crate) users: Arc<Users>,
    pub(crate) scripts: Arc<Shared>,
    pub(crate) signatures: Arc<SignerStats>,
}

impl Loader {
    /// It prepares the components that the node has so far.
    pub(crate) fn new(node: &Assembly) -> anyhow::Result<Loader> {
        Ok(Loader {
            running: node.get()?,
            components: node.components.clone(),
            shards: Arc::clone(&node.shards),
            cluster: Replication::for_components(node),
            border: node.get()?,
            switches: node.get()?,
            users: node.get()?,
            scripts: node.get()?,
            signatures: node.get()?,
        })
    }

    /// Builds all that `config` needs in the place of `base`. Blocks.
    ///
    /// # Errors
    /// The reasons why this node cannot run it.
    pub(crate) fn prepare(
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
        let activation = self.components.prepare(&base.config, &config).map_err(refused)?;
        proxy_key::keep(&base.config, &config, &base.keys).map_err(refused)?;
        Ok(Prepared { base, config: Arc::new(config), changes, core, opened, activation })
    }

    /// Puts a prepared configuration in force. The caller holds the lock of `InForce`, and the
    /// configuration in force is still `prepared.base`.
    pub(crate) async fn activate(&self, prepared: Prepared, sources: Sources) {
        let Prepared { base, config, mut core, opened, activation, .. } = prepared;
        let config = Arc::unwrap_or_clone(config);
        debug_assert!(Arc::ptr_eq(&base, &self.running.load()), "prepared on another base");
        activation();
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
        self.users.change_owners(&base.config, &config).await;
        self.running.give(&core, opened).await;
        let retiring = retiring(&core.interfaces, &base);
        self.running.store(Running {
            path: base.path.clone(),
            loaded_ms: unix_ms(),
            config,
            core,
            keys: base.keys.clone(),
            retiring,
            sources,
        });
    }

    /// The script and the signer of a new configuration. An unchanged script keeps running.
    ///
    /// # Errors
    /// The reason why one of them does not start.
    fn made(&self, running: &Running, new: &Config) -> Result<Made, String> {
        let key = new.signer.as_ref();
        let key = key.map(|config| KeyRing::read(config, Arc::clone(&self.signatures)));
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
        core: &sbc_contract::Config,
    ) -> anyhow::Result<Vec<Vec<Opened>>> {
        let settings = new.transport_settings();
        interfaces::probe_media(&running.config.media, &new.media, &settings)?;
        let before = &running.core.interfaces;
        interfaces::open_new(before, &core.interfaces, self.shards.len(), &settings)
    }
}
