//! Ring groups and queues as the configuration has them, and the settings that take a member out of them.

use std::sync::Arc;

use super::Cx;
use crate::contract::RegistrarConfig;
use crate::queues::{Absence, QueuePlan};
use crate::registrar::UserSettings;

/// The setting that takes a user out of its groups and queues.
pub(crate) fn absence(
    config: &RegistrarConfig,
    aor: &str,
    settings: &UserSettings,
) -> Option<Absence> {
    if settings.do_not_disturb {
        return Some(Absence::DoNotDisturb);
    }
    let to = settings.always.as_deref()?;
    let (_, domain) = aor.rsplit_once('@')?;
    let to = if to.contains('@') { to.to_owned() } else { format!("{to}@{domain}") };
    // An agent forwards its number to its queue so that all callers wait in one line.
    let own = config.queues.queues_of(config.users.main_address(aor));
    let to = config.users.resolve(&to);
    own.iter().all(|queue| **queue != *to).then_some(Absence::Forwarded)
}

/// `None` without a registrar.
pub(crate) fn queue_plan<'a>(cx: &'a Cx<'_>) -> Option<&'a Arc<QueuePlan>> {
    cx.env.config.registrar.as_ref().map(|registrar| &registrar.queues)
}
