//! The sides of a call that a supervisor's rights cover, and the border of its tenant.

use sbc_b2bua::service::{ServedCall, ServiceContext};
use sbc_contract::SupervisionMode;
use sbc_contract::media::Side;
use sbc_contract::user_id::UserId;

/// The rights of a supervisor in one call.
pub(crate) struct Rights {
    pub(crate) highest_mode: SupervisionMode,
    /// Never empty.
    sides: Vec<Side>,
}

impl Rights {
    /// `None` unless `party` supervises the user on a side of the call, or the queue that has sent that side the call.
    pub(crate) fn of(cx: &dyn ServiceContext, call: ServedCall<'_>, party: &str) -> Option<Rights> {
        let config = cx.config();
        let supervisor = config.calls.supervision.as_ref()?.supervisors.get(party)?;
        let registrar = config.registrar.as_ref()?;
        let is_supervised = |aor: &str| supervisor.supervises.iter().any(|name| **name == *aor);
        let is_covered = |side: &Side| {
            let user = call.leg(*side).and_then(|leg| leg.user());
            user.is_some_and(|user| is_supervised(registrar.main_address(user)))
                || call.queue_of_agent(*side).is_some_and(|queue| is_supervised(&queue))
        };
        let sides: Vec<Side> = Side::BOTH.into_iter().filter(is_covered).collect();
        (!sides.is_empty()).then_some(Rights { highest_mode: supervisor.highest_mode, sides })
    }

    pub(crate) fn covers(&self, side: Side) -> bool {
        self.sides.contains(&side)
    }

    /// The side that hears a whisper: the `former` one, or else the only one that is covered.
    pub(crate) fn side_to_coach(&self, former: Option<Side>) -> Option<Side> {
        match (former, &*self.sides) {
            (Some(former), _) if self.covers(former) => Some(former),
            (_, [only]) => Some(*only),
            (_, _) => None,
        }
    }

    /// Whether a party may be in a call as far as tenants go. A user needs a user of its own tenant in the call,
    /// unless the call has no users. A number belongs to no tenant.
    pub(crate) fn shares_tenant(
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
        party: &str,
    ) -> bool {
        let Some(registrar) = &cx.config().registrar else { return true };
        if !registrar.policy.tenants || !party.contains('@') {
            return true;
        }
        let party = UserId::new(party);
        let mut users = Side::BOTH.into_iter().filter_map(|side| call.leg(side)?.user()).peekable();
        users.peek().is_none() || users.any(|user| user.domain() == party.domain())
    }
}
