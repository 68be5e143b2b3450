//! Call forwarding and do not disturb, as a registered user has set them by a feature code or
//! through the API.
//!
//! A forwarded call goes on as if a phone had answered it with 302 (`redirect.rs`): by the routes
//! of the user, within its limits, and with a Diversion.

use std::sync::Arc;

use crate::b2bua::call::{Call, Failure, Phase};
use crate::b2bua::env::Cx;
use crate::contract::AttemptCause;
use crate::registrar::{Unreached, UserSettings};

/// The settings of a registered user; `None` if it has none.
pub(crate) fn settings_of(cx: &Cx<'_>, aor: &str) -> Option<Arc<UserSettings>> {
    cx.env.config.registrar.as_ref()?.settings_of(aor)
}

/// The reason why the phones of a user did not take a call; `None` if the call is not forwarded for
/// it. `rang` says whether the phone has rung.
pub(super) fn unreached(failure: &Failure, rang: bool) -> Option<Unreached> {
    if failure.followed {
        return None;
    }
    match (&failure.cause, failure.status) {
        (Some(AttemptCause::DoNotDisturb), _) | (None, 486 | 600 | 603) => Some(Unreached::Busy),
        (Some(AttemptCause::NoAnswer), _) => Some(Unreached::NoAnswer),
        (None, 408 | 480) if rang => Some(Unreached::NoAnswer),
        // A phone that does not want to be disturbed.
        (None, 480) => Some(Unreached::Busy),
        (None, 404 | 408 | 410 | 500 | 503) => Some(Unreached::Offline),
        (
            Some(
                AttemptCause::Offline
                | AttemptCause::Silent
                | AttemptCause::Unreachable
                | AttemptCause::Unresolved(_)
                | AttemptCause::Tls(_),
            ),
            _,
        ) => Some(Unreached::Offline),
        (Some(_) | None, _) => None,
    }
}

impl Call {
    /// Looks at the settings of a called user before its phones ring. Returns `true` if they do not ring,
    /// because the attempt is over.
    pub(super) fn is_turned_away(&mut self, cx: &mut Cx<'_>, number: u16, aor: &str) -> bool {
        let settings = settings_of(cx, aor);
        self.facts.billing.called_user.get_or_insert_with(|| aor.into());
        let Phase::Setup(setup) = &mut self.phase else { return false };
        // The user itself has asked for the call.
        if setup.referred.as_ref().is_some_and(|referred| referred.dials.is_some()) {
            return false;
        }
        let Some(trying) = &mut setup.trying else { return false };
        let hop = trying.attempt(number).map(|attempt| attempt.hop);
        trying.users.push(aor.into());
        // Users that ring together stand in for one another, so that none of them forwards the call.
        let is_alone = trying.attempts.len() == 1;
        trying.ring = settings.as_ref().and_then(|settings| settings.ring());
        let (Some(settings), Some(hop)) = (settings, hop) else { return false };
        if let Some(to) = &settings.always {
            let followed = is_alone && self.forward(cx, hop, aor, to, "unconditional");
            let failure = Failure::own(480, AttemptCause::Forwarded);
            self.end_attempt(cx, number, Failure { followed, ..failure });
            return true;
        }
        if settings.do_not_disturb {
            self.end_attempt(cx, number, Failure::own(486, AttemptCause::DoNotDisturb));
            return true;
        }
        false
    }

    /// The phones of a user did not take the call: sends it where the user forwards such calls. Users that
    /// ring together stand in for one another, so that none of them forwards the call.
    pub(super) fn forward_unreached(
        &mut self,
        cx: &Cx<'_>,
        hop: usize,
        users: &[Box<str>],
        why: Option<Unreached>,
    ) {
        let ([aor], Some(why)) = (users, why) else { return };
        let settings = settings_of(cx, aor);
        let Some(to) = settings.as_ref().and_then(|settings| settings.target(why)) else { return };
        let reason = match why {
            Unreached::Busy => "user-busy",
            Unreached::NoAnswer => "no-answer",
            Unreached::Offline => "unavailable",
        };
        self.forward(cx, hop, aor, to, reason);
    }
}
