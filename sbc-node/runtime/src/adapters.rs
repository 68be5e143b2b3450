//! Makes components of the types of lower crates, which do not know the whole configuration.

use std::sync::Arc;

use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::supervisor::supervised;
use sbc_cdrs::Archive;
use sbc_cdrs::sinks::Sinks;
use sbc_config::Config;
use sbc_edge::telemetry::log::LogControl;
use sbc_edge::transport::connection_policy::ConnectionPolicies;
use sbc_edge::transport::revocation;
use sbc_policy::decks;
use sbc_policy::services::Services;
use sbc_policy::users::lookup::Lookup;
use tokio::runtime::Runtime;

use crate::component::{Activation, Component};

impl Component for LogControl {
    fn prepare(self: Arc<Self>, old: &Config, new: &Config) -> anyhow::Result<Activation> {
        // An operator may have set another level by a command, which lasts until the file changes it.
        let is_changed = new.log.level != old.log.level;
        let level = new.log.level.clone();
        Ok(Box::new(move || {
            if is_changed && let Err(error) = self.set(&level) {
                tracing::error!(%error, "a log level that was checked is not applied");
            }
        }))
    }
}

impl Component for ConnectionPolicies {
    fn start(self: Arc<Self>) {
        tokio::spawn(supervised("revocation lists", revocation::watch()));
    }

    /// This also applies renewed certificates, whose files are read for every configuration.
    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let policies = new.connection_policies.clone();
        Ok(Box::new(move || self.replace(policies)))
    }

    fn alarms(&self) -> Vec<Alarm> {
        revocation::alarms()
    }
}

impl Component for Services {
    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let prepared = Services::prepare(&self, &new.services)?;
        Ok(Box::new(move || self.replace(prepared)))
    }

    fn alarms(&self) -> Vec<Alarm> {
        Services::alarms(self)
    }

    fn is_undecided(&self, open: &Alarm) -> bool {
        open.kind == AlarmKind::Service && self.is_unproven(&open.subject)
    }
}

impl Component for Lookup {
    fn alarms(&self) -> Vec<Alarm> {
        self.alarm().into_iter().collect()
    }

    fn is_undecided(&self, open: &Alarm) -> bool {
        open.kind == AlarmKind::Service && self.is_unproven(&open.subject)
    }
}

impl Component for Sinks {
    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let ready = Sinks::prepare(&self, new.cdr.as_ref().map_or(&[][..], |cdr| &cdr.sinks))?;
        Ok(Box::new(move || self.replace(ready)))
    }

    fn alarms(&self) -> Vec<Alarm> {
        Sinks::alarms(self)
    }

    fn stop(&self, runtime: &Runtime) {
        runtime.block_on(Sinks::stop(self));
    }
}

impl Component for Archive {
    fn alarms(&self) -> Vec<Alarm> {
        Archive::alarms(self)
    }
}

/// The rate decks of the process.
pub(crate) struct RateDecks;

impl Component for RateDecks {
    fn start(self: Arc<Self>) {
        tokio::spawn(supervised("rate decks", decks::watch()));
    }

    fn alarms(&self) -> Vec<Alarm> {
        decks::alarms()
    }
}
