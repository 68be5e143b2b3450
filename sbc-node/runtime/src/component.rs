//! The one interface by which a node starts its components, gives them a new configuration and asks for
//! their alarms.
//!
//! A component gets what it needs when it is made, and never the [`Context`](crate::Context). It reports
//! metrics as a [`Source`](sbc_base::metrics::Source), which crates below this one can implement too.

use std::sync::Arc;

use sbc_base::alarm::Alarm;
use sbc_config::Config;

/// The second step of a change of the configuration, which cannot fail.
pub type Activation = Box<dyn FnOnce() + Send>;

/// A part of a running node. Each method does nothing unless the component needs it.
pub trait Component: Send + Sync {
    /// Spawns its tasks, each of them [`supervised`](sbc_base::supervisor::supervised). Called once,
    /// inside the runtime and before the shards run.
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
}
