//! Keeps a portal's edits of trunks and groups within its bounds. `names::check_numbers` of the
//! runtime does that for its numbers.

use std::sync::Arc;

use sbc_config::portal::Portal;
use sbc_config::provisioned::{Kind, Provisioned};
use sbc_runtime::Context;
use sbc_runtime::switches::Switches;
use serde_json::Value;
use tonic::Status;

pub(super) struct PortalGate {
    bounds: Arc<Portal>,
    switches: Arc<Switches>,
}

impl PortalGate {
    /// The gate of the configuration in force.
    pub(super) fn of(context: &Context) -> PortalGate {
        let bounds = Arc::clone(&context.running.load().config.portal);
        PortalGate { bounds, switches: Arc::clone(&context.switches) }
    }

    /// The keys that an entry gets if the portal asks for `wanted`; `None` removes it.
    pub(super) fn admit(
        &self,
        all: &Provisioned,
        (kind, name): (Kind, &str),
        old: Option<&Value>,
        wanted: Option<Value>,
    ) -> Result<Option<Value>, Status> {
        // A trunk that is removed and added again would have lost its switch.
        if kind == Kind::Trunk && wanted.is_none() && self.switches.is_off(name) {
            let message = format!("an operator has disabled trunk {name:?}, so it stays");
            return Err(Status::failed_precondition(message));
        }
        if !self.bounds.is_bounded() {
            return Ok(wanted);
        }
        let admitted = match (kind, wanted) {
            (Kind::Trunk, Some(keys)) => self.bounds.admit_trunk(old, keys).map(Some),
            (Kind::Trunk, None) => {
                old.map_or(Ok(()), |it| self.bounds.check_owner(it)).map(|()| None)
            }
            (Kind::Group, wanted) => {
                let mut groups = old.into_iter().chain(&wanted);
                groups.try_for_each(|group| self.check_members(all, group)).map(|()| wanted)
            }
        };
        admitted.map_err(|why| Status::permission_denied(format!("{kind} {name:?}: {why}")))
    }

    fn check_members(&self, all: &Provisioned, group: &Value) -> Result<(), String> {
        let members = &group["trunks"];
        let members = members.as_array().map_or(std::slice::from_ref(members), Vec::as_slice);
        for name in members.iter().filter_map(Value::as_str) {
            let trunk = all.get(Kind::Trunk, name).unwrap_or_default();
            self.bounds.check_owner(&trunk).map_err(|why| format!("trunk {name:?}: {why}"))?;
        }
        Ok(())
    }
}
