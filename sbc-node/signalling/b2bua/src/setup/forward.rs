//! Call forwarding and do not disturb, as a registered user has set them by a feature code or
//! through the API.
//!
//! A forwarded call goes on as if a phone had answered it with 302 (`redirect.rs`): by the routes
//! of the user, within its limits, and with a Diversion.

use std::sync::Arc;

use super::clearance::target_uri;
use super::loops;
use crate::call::{CallAccount, CalledUser, Failure, Search, Setup, Trying};
use crate::contract::{AttemptCause, Replaced};
use crate::env::{Cx, users_trunk_on};
use crate::parts::Dialer;
use crate::registrar::{LocatedContact, Unreached, UserSettings};
use crate::routing::Trunk;

/// The settings of a registered user; `None` if it has none.
pub(crate) fn settings_of(cx: &Cx<'_>, aor: &str) -> Option<Arc<UserSettings>> {
    cx.env.config.registrar.as_ref()?.settings_of(aor)
}

/// The reason why the phones of a user did not take a call; `None` if the call is not forwarded for
/// it. `rang` says whether the phone has rung.
fn unreached(failure: &Failure, rang: bool) -> Option<Unreached> {
    if failure.followed {
        return None;
    }
    match (&failure.cause, failure.status) {
        (Some(AttemptCause::DoNotDisturb | AttemptCause::LineBusy), _)
        | (None, 486 | 600 | 603) => Some(Unreached::Busy),
        (Some(AttemptCause::NoAnswer), _) => Some(Unreached::NoAnswer),
        (None, 408 | 480) if rang => Some(Unreached::NoAnswer),
        // A phone that does not want to be disturbed.
        (None, 480) => Some(Unreached::Busy),
        (None, 404 | 408 | 410 | 500 | 503) => Some(Unreached::Offline),
        (
            Some(
                AttemptCause::Offline
                | AttemptCause::Silent
                | AttemptCause::NoProgress
                | AttemptCause::Unreachable
                | AttemptCause::Unresolved(_)
                | AttemptCause::Tls(_),
            ),
            _,
        ) => Some(Unreached::Offline),
        (Some(_) | None, _) => None,
    }
}

impl Trying {
    /// Remembers the failure of a phone for the forwarding. `rang` says whether the phone has rung.
    pub(super) fn note_unreached(&mut self, failure: &Failure, rang: bool) {
        if let Some(why) = unreached(failure, rang).filter(|why| !self.unreached.contains(why)) {
            self.unreached.push(why);
        }
    }

    /// The conditions of forwarding that hold, the best first. A phone that is silenced or offline does
    /// not speak for one that has rung.
    fn conditions(&self) -> impl Iterator<Item = Unreached> {
        let is_offline = *self.unreached == [Unreached::Offline];
        let of_reached = [Unreached::NoAnswer, Unreached::Busy].into_iter();
        let of_reached = of_reached.filter(|why| self.unreached.contains(why));
        // The caller has heard ringback for an app that did not wake.
        let has_waited = !self.woken.is_empty() && self.unreached.contains(&Unreached::Offline);
        let of_offline = is_offline.then_some(Unreached::Offline);
        of_reached.chain(of_offline).chain(has_waited.then_some(Unreached::NoAnswer))
    }
}

/// The trunk of a user's best contact, if none of its phones is on the route's trunk `named`.
pub(super) fn own_trunk(
    cx: &Cx<'_>,
    named: &Trunk,
    contacts: &[LocatedContact],
) -> Option<Arc<Trunk>> {
    if contacts.iter().any(|contact| contact.interface() == named.config.interface) {
        return None;
    }
    contacts.iter().find_map(|contact| users_trunk_on(cx, contact.interface())).cloned()
}

impl Dialer<'_> {
    /// Applies the settings of a called user once its `contacts` are known. Returns `true` if the phones do
    /// not ring, because the attempt is over.
    pub(super) fn is_turned_away(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        contacts: &[LocatedContact],
    ) -> bool {
        let is_click_to_dial =
            self.setup.is_click_to_dial() && !self.account.facts.billing().is_offer();
        let is_pickup = self.setup.replaced.as_ref().is_some_and(Replaced::is_pickup);
        let Some(trying) = self.setup.trying_mut() else { return false };
        // The user itself has asked for this call, or for the one that it replaces, so its settings do
        // not apply.
        if is_click_to_dial || is_pickup {
            trying.users.clear();
            return false;
        }
        // An attempt without an entry is one that waits for a sleeping phone.
        let Some(called) = trying.users.iter_mut().find(|called| called.attempt == number) else {
            return false;
        };
        let Some(settings) = settings_of(cx, called.user.aor()) else { return false };
        if let Some(trunk) = own_trunk(cx, &called.trunk, contacts) {
            called.trunk = trunk;
        }
        let called = called.clone();
        // The settings are for new calls, not for one that replaces a call of this user.
        if self.setup.replaced.as_ref().is_some_and(|it| it.users.contains(&called.user)) {
            if let Some(trying) = self.setup.trying_mut() {
                trying.users.clear();
            }
            return false;
        }
        // A member that is away is left out of its group.
        let is_member = self.setup.search.redirections.member_ring.is_some();
        let config = cx.env.config.registrar.as_ref();
        let away = if settings.do_not_disturb {
            Some(AttemptCause::DoNotDisturb)
        } else if is_member
            && config.is_some_and(|it| it.is_forwarded_away(called.user.aor(), &settings))
        {
            Some(AttemptCause::Forwarded)
        } else {
            None
        };
        let Some(trying) = self.setup.trying_mut() else { return false };
        // If several users ring together, they cover for one another and none of them forwards the
        // call.
        let is_alone = trying.attempts.len() == 1 && trying.users.len() == 1;
        trying.ring = settings.ring();
        if !is_member
            && let Some(to) = settings.always.as_ref()
            && !self.is_from_target(cx, &called, to)
        {
            let followed = is_alone
                && self.setup.search.forward(cx, self.account.facts, &called, to, "unconditional");
            let failure = Failure::own(480, AttemptCause::Forwarded);
            self.end_attempt(cx, number, Failure { followed, ..failure });
            return true;
        }
        if let Some(cause) = away {
            self.end_attempt(cx, number, Failure::own(486, cause));
            return true;
        }
        false
    }

    /// Whether the party to which a user forwards its calls has made or transferred this one. A secretary
    /// puts calls through in this way.
    fn is_from_target(&self, cx: &Cx<'_>, called: &CalledUser, to: &str) -> bool {
        let target = target_uri(&called.user, to);
        let redirections = &self.setup.search.redirections;
        let is_transfer = self.setup.is_transfer() && redirections.diverted.is_empty();
        let sender = redirections.forwarder.as_ref().and_then(|by| by.user.as_ref());
        if is_transfer && sender.is_some_and(|by| loops::is_user(cx, by, &called.user, &target)) {
            return true;
        }
        loops::is_caller(cx, self.account.a, self.setup.invite(), &called.user, &target)
    }
}

impl Setup {
    /// After a takeover, the settings of the user whose phones ring apply again.
    pub(crate) fn restore_called_users(&mut self, cx: &Cx<'_>) {
        let Some(Trying { attempts, users, ring, .. }) = self.trying_mut() else { return };
        for attempt in attempts {
            let Some(leg) = &attempt.leg else { continue };
            let Some(user) = leg.user.clone() else { continue };
            if users.iter().all(|called| called.user != user) {
                users.push(CalledUser { user, attempt: attempt.number, trunk: leg.trunk.clone() });
            }
        }
        if let [called] = &**users {
            *ring = settings_of(cx, called.user.aor()).and_then(|settings| settings.ring());
        }
    }
}

impl Search {
    /// Forwards a call that the phones of a user did not take, as the user's settings say. If
    /// several users ring together, they cover for one another and none of them forwards the call.
    pub(super) fn forward_unreached(
        &mut self,
        cx: &Cx<'_>,
        account: &CallAccount<'_>,
        tried: &Trying,
    ) {
        let [called] = &*tried.users else { return };
        let Some(settings) = settings_of(cx, called.user.aor()) else { return };
        // The user's own steering decides what follows.
        if self.steering_of(cx, &called.user).is_some() {
            return;
        }
        let mut targets = tried.conditions().filter_map(|why| Some((why, settings.target(why)?)));
        let found = targets.find(|(_, to)| {
            let target = target_uri(&called.user, to);
            !loops::is_caller(cx, account.a, &self.invite, &called.user, &target)
        });
        let Some((why, to)) = found else { return };
        let reason = match why {
            Unreached::Busy => "user-busy",
            Unreached::NoAnswer => "no-answer",
            Unreached::Offline => "unavailable",
        };
        self.forward(cx, account.facts, called, to, reason);
    }
}
