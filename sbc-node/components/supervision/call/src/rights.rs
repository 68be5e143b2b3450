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

    /// Whether a party may hear users of these `domains`: its own tenant must be among them, unless there are none.
    /// A number belongs to no tenant.
    pub(crate) fn shares_tenant<'d>(
        cx: &dyn ServiceContext,
        party: &str,
        domains: impl Iterator<Item = &'d str>,
    ) -> bool {
        let Some(registrar) = &cx.config().registrar else { return true };
        if !registrar.policy.tenants || !party.contains('@') {
            return true;
        }
        let party = UserId::new(party);
        let mut domains = domains.peekable();
        domains.peek().is_none() || domains.any(|domain| domain == party.domain())
    }

    /// Whether a transfer has brought a user into the call whose tenant is none of the `former` ones. That tenant
    /// has not asked for the third party.
    pub(crate) fn enters_other_tenant(
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
        former: &[Box<str>],
    ) -> bool {
        cx.config().registrar.as_ref().is_some_and(|registrar| registrar.policy.tenants)
            && domains_in(call).any(|domain| former.iter().all(|known| **known != *domain))
    }
}

/// The domains of the users, queues and park slots in a call.
pub(crate) fn domains_in(call: ServedCall<'_>) -> impl Iterator<Item = &str> {
    Side::BOTH.into_iter().filter_map(move |side| Some(call.leg(side)?.user()?.domain()))
}
