//! The one interface by which a node starts and stops its components, gives them a new configuration and
//! asks for their alarms.
//!
//! A component gets what it needs when it is made, and never the [`Context`](crate::Context). It reports
//! metrics as a [`Source`](sbc_base::metrics::Source), which crates below this one can implement too.

use std::sync::Arc;

use sbc_base::alarm::Alarm;
use sbc_config::Config;
use tokio::runtime::Runtime;

/// The second step of a change of the configuration, which cannot fail.
pub type Activation = Box<dyn FnOnce() + Send>;

/// A part of a running node. Each method does nothing unless the component needs it.
pub trait Component: Send + Sync {
    /// Spawns its tasks, each of them [`supervised`](sbc_base::supervisor::supervised). Called once,
    /// inside the runtime, when the listeners are open and before the shards run.
    fn start(self: Arc<Self>) {}

    /// Builds all that it needs to go from `_old` to `_new`, and changes nothing. May block.
    ///
    /// # Errors
    /// It cannot run `_new`. No component then gets that configuration.
    fn prepare(self: Arc<Self>, _old: &Config, _new: &Config) -> anyhow::Result<Activation> {
        Ok(Box::new(|| ()))
    }

    /// Its current problems. Asked once a second, so it must not wait.
    fn alarms(&self) -> Vec<Alarm> {
        Vec::new()
    }

    /// Keeps an alarm open that is no longer reported, until the component has checked its cause.
    fn is_undecided(&self, _open: &Alarm) -> bool {
        false
    }

    /// Finishes its work, in a bounded time. Called once, when the shards have ended and while the
    /// components of earlier subsystems still run. It is called outside the runtime, and may block.
    fn stop(&self, _runtime: &Runtime) {}
}

/// Components in the order of the node's list.
#[derive(Clone, Default)]
pub(crate) struct Components(Vec<Arc<dyn Component>>);

impl Components {
    pub(crate) fn push(&mut self, component: Arc<dyn Component>) {
        self.0.push(component);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<dyn Component>> {
        self.0.iter()
    }

    /// Prepares the last one first. Preparing a new sink of CDRs writes its position to the disk, and a
    /// later refusal would leave that file behind.
    pub(crate) fn prepare(&self, old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let prepared = self.0.iter().rev().map(|component| Arc::clone(component).prepare(old, new));
        let activations = prepared.collect::<anyhow::Result<Vec<_>>>()?;
        Ok(Box::new(|| activations.into_iter().rev().for_each(|activate| activate())))
    }

    pub(crate) fn stop(&self, runtime: &Runtime) {
        self.0.iter().rev().for_each(|component| component.stop(runtime));
    }
}
