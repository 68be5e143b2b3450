//! The choice between connecting a call and answering it with 302 (RFC 3261 §8.3).
//!
//! `b2bua/src/setup/redirect_server.rs` writes the response.

use serde::Deserialize;

use super::{Hop, Numbers, Plan, RouteQuery, Trunk, is_service};

/// Something that a 302 carries besides its targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RedirectExtra {
    /// The caller's PASSporT, in an Identity header of the response.
    Identity,
    /// The same, as a header in the URI of each Contact (RFC 3261 §19.1.1).
    ContactIdentity,
    /// The result of the look-up of portability, as `npdi` and `rn` (RFC 4694).
    RoutingNumber,
}

/// The extras of a 302.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RedirectWith {
    pub identity: bool,
    pub contact_identity: bool,
    pub routing_number: bool,
}

impl RedirectWith {
    pub fn of(extras: &[RedirectExtra]) -> RedirectWith {
        RedirectWith {
            identity: extras.contains(&RedirectExtra::Identity),
            contact_identity: extras.contains(&RedirectExtra::ContactIdentity),
            routing_number: extras.contains(&RedirectExtra::RoutingNumber),
        }
    }

    pub fn signs(self) -> bool {
        self.identity || self.contact_identity
    }
}

/// Whether a request is answered with 302.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Redirecting {
    /// Nobody would follow it, as in a transfer. Routes with `redirect` lead to their targets, and
    /// those without targets do not match.
    #[default]
    Never,
    /// The route decides.
    AsRouted,
    /// The script, or the route whose application has chosen the targets, demands it.
    Always(RedirectWith),
}

impl Redirecting {
    /// For a call that a peer of `source` dials. A phone may ignore a 302 or ask its user first, so
    /// its emergency calls are connected.
    pub fn of_dialled(source: &Trunk, is_emergency: bool, demanded: Option<RedirectWith>) -> Self {
        if is_emergency && source.config.users {
            return Redirecting::Never;
        }
        demanded.map_or(Redirecting::AsRouted, Redirecting::Always)
    }

    /// The extras of the 302 for a call on a route with `redirect`; `None` if it is connected.
    pub(super) fn on_route(self, redirect: Option<RedirectWith>) -> Option<RedirectWith> {
        match self {
            Redirecting::Never => None,
            Redirecting::AsRouted => redirect,
            Redirecting::Always(with) => Some(with),
        }
    }
}

/// The 302 of a plan.
#[derive(Clone, Debug)]
pub struct Redirect {
    pub with: RedirectWith,
    /// The numbers of a call that is sent to its own Request-URI. Its plan has no targets.
    pub own_uri: Option<Box<Numbers>>,
}

impl Plan {
    /// The plan of a call that is sent to its own Request-URI.
    pub(super) fn to_own_uri(numbers: Numbers, with: RedirectWith, emergency: bool) -> Plan {
        let redirect = Redirect { with, own_uri: Some(Box::new(numbers)) };
        Plan { redirect: Some(redirect), emergency, ..Plan::default() }
    }

    /// The same, if the script asks for it; `None` if the request cannot be redirected.
    pub fn by_script(source: &Trunk, query: &RouteQuery<'_>) -> Option<Plan> {
        let with = query.redirecting.on_route(None)?;
        Some(Plan::to_own_uri(Numbers::of(query, &source.config), with, query.emergency))
    }

    /// Answers with the targets in place of calling them, unless only we can reach the best one.
    pub(super) fn redirect_to_targets(&mut self, with: Option<RedirectWith>) {
        let Some(with) = with else { return };
        if self.targets.first().is_some_and(Hop::has_public_uri) {
            self.targets.retain(|hop| hop.has_public_uri());
            self.fallback = None;
            self.redirect = Some(Redirect { with, own_uri: None });
        }
    }
}

impl Hop {
    /// Whether a Contact can name this target. The contacts of registered phones are private, and a
    /// service URN has no host.
    fn has_public_uri(&self) -> bool {
        !self.trunk.config.users && !is_service(&self.numbers.ruri)
    }
}
