//! The declaration of a method: the permission that it needs, and the audit and reach of its change.
//!
//! Each line of a `service!` ends in one, and then in `=> Denied` or `=> confined(HANDLER)` for tenants' logins.
//! Both are written with the names of this module.

use sbc_console::Role;
use sbc_runtime::audit::ChangeOutcome;

use crate::reach::Reach;
pub(crate) use crate::reach::Reach::{ByReply, ByRequest, Full, Limited};
pub(crate) use crate::reach::Sharing::{NoItems, NoMajority, Standalone};
pub(crate) use crate::tenant::ForTenants::Denied;
pub(crate) use crate::tenant::confined;

/// The permission that a method needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    Role(Role),
    /// The right to hear recordings, which no role includes.
    Recordings,
    /// Only another node may call the method, on its own behalf and not for an account.
    Node,
}

/// Reads from a reply whether the change was made.
type ReadOutcome<R> = fn(&R) -> ChangeOutcome;

/// A method with the request `Q` and the reply `R`.
pub(crate) struct Method<Q, R> {
    pub(crate) needs: Needs,
    pub(crate) is_audited: bool,
    pub(crate) only_asks: fn(&Q) -> bool,
    pub(crate) hears_audio: fn(&Q) -> bool,
    pub(crate) outcome: ReadOutcome<R>,
    pub(crate) reach: Reach<Q, R>,
}

impl<Q, R> Method<Q, R> {
    fn audited(needs: Needs, outcome: ReadOutcome<R>, reach: Reach<Q, R>) -> Self {
        Method {
            needs,
            is_audited: true,
            only_asks: |_| false,
            hears_audio: |_| false,
            outcome,
            reach,
        }
    }

    /// Requests that name no new state only ask for the present one. They are audited only if refused.
    pub(crate) fn only_asks_if(self, only_asks: fn(&Q) -> bool) -> Self {
        Method { only_asks, ..self }
    }

    /// Requests for the audio of calls need the right to hear recordings, besides the method's role.
    pub(crate) fn hears_audio_if(self, hears_audio: fn(&Q) -> bool) -> Self {
        Method { hears_audio, ..self }
    }
}

/// The outcome of a method that reports each shortfall as an error.
pub(crate) fn done<R>(_: &R) -> ChangeOutcome {
    ChangeOutcome::Done
}

/// Only reads, and is not audited.
pub(crate) fn view<Q, R>() -> Method<Q, R> {
    Method { is_audited: false, ..audited_view() }
}

pub(crate) fn audited_view<Q, R>() -> Method<Q, R> {
    Method::audited(Needs::Role(Role::View), done, Full)
}

pub(crate) fn recordings<Q, R>() -> Method<Q, R> {
    Method::audited(Needs::Recordings, done, Full)
}

pub(crate) fn operate<Q, R>(outcome: ReadOutcome<R>, reach: Reach<Q, R>) -> Method<Q, R> {
    Method::audited(Needs::Role(Role::Operate), outcome, reach)
}

pub(crate) fn administer<Q, R>(outcome: ReadOutcome<R>, reach: Reach<Q, R>) -> Method<Q, R> {
    Method::audited(Needs::Role(Role::Administer), outcome, reach)
}

/// The requests of nodes are not audited, but those of an operator who calls the method are.
pub(crate) fn node<Q, R>(outcome: ReadOutcome<R>, reach: Reach<Q, R>) -> Method<Q, R> {
    Method::audited(Needs::Node, outcome, reach)
}
