//! The way back to the sender of a MESSAGE, for the receipts of the gateway to SMS.
//!
//! The sender's number is no such way: users share a caller ID, and a trunk may write any From. So the
//! gateway gets the sender in a header, which it repeats unchanged in the receipt. Only the internal
//! interface has that header. The gateway stores its value, so the format stays. The gateway to XMPP
//! reads the verified user from it.

use std::fmt;

use crate::call::Initiation;
use crate::consult::{Decision, Destination};
use crate::contract::{RETURN_PATH_HEADER, user_of_return_path};
use crate::env::{Cx, Incoming, Refuse, Relay};
use crate::inbound::originator::Originator;
use crate::message::identity;
use crate::net::INTERNAL;
use crate::routing::{Field, Plan, RouteQuery, translate_number};
use crate::setup::users;
use crate::sip::{Message, bare_user, escape_user, percent_decode};
use crate::user_id::UserId;

/// The party that has sent a MESSAGE.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ReturnPath {
    trunk: String,
    /// The user part that it has written into From.
    name: String,
    /// `None` for the peer of a trunk.
    user: Option<UserId>,
}

impl ReturnPath {
    /// `None` if the SBC cannot send requests to the sender.
    pub(super) fn of_sender(cx: &Cx<'_>, relay: &Relay) -> Option<ReturnPath> {
        let trunk = &relay.from.config;
        // A receipt that went to an SMSC would get a receipt of its own.
        if trunk.peers.is_empty() || relay.pending.flow.local == INTERNAL {
            return None;
        }
        let request = &relay.pending.request;
        let from = request.from().ok()?.uri().ok()?;
        let mut name = bare_user(from.user().unwrap_or(""), from.is_phone()).into_owned();
        let user = match &relay.user {
            Some(user) => Some(address_in_use(cx, user, request)?),
            None if trunk.users => return None,
            None => {
                translate_number(&trunk.translate_in, Field::From, &mut name);
                None
            }
        };
        Some(ReturnPath { trunk: trunk.name.to_string(), name, user })
    }

    /// `None` unless the request is a receipt of the gateway.
    pub(super) fn of_receipt(incoming: &Incoming<'_>) -> Option<ReturnPath> {
        if incoming.flow.local != INTERNAL {
            return None;
        }
        let value = incoming.message.other(RETURN_PATH_HEADER)?;
        let mut fields = value.split(':').map(|field| percent_decode(field).into_owned());
        let trunk = fields.next().unwrap_or_default();
        let name = fields.next().unwrap_or_default();
        Some(ReturnPath { trunk, name, user: user_of_return_path(value) })
    }

    /// The plan that sends a receipt to the sender's trunk or user. It bypasses the routes, which would go by
    /// the number. Fails with 404 if the sender no longer exists.
    pub(super) fn plan(
        &self,
        cx: &mut Cx<'_>,
        by: &Originator,
        receipt: &Message,
    ) -> Result<Plan, Refuse> {
        let gone = || Refuse::new(404, "");
        let trunk = cx.env.routing.table().trunk_by_name(&self.trunk);
        if trunk.is_none_or(|trunk| trunk.config.users != self.user.is_some()) {
            return Err(gone());
        }
        let called = Some(self.name.as_str().into());
        let to = Destination { to: self.trunk.as_str().into(), called, ..Destination::default() };
        let query = RouteQuery { foreign: Field::ALL, ..by.query(cx, receipt)? };
        let mut plan = by.route(cx, Initiation::Receipt, &query, &Decision::Route(vec![to]))?;
        let Some(user) = &self.user else { return Ok(plan) };
        plan.tenant = Some(user.domain().into());
        // A PBX needs the number of its block. That number may have gone to another user since.
        for name in [self.name.clone(), escape_user(user.name())] {
            for hop in &mut plan.targets {
                hop.numbers.ruri.clone_from(&name);
                hop.numbers.to.clone_from(&name);
                hop.plain = None;
            }
            let is_sender = |hop| users::callee(cx, receipt, &plan, hop).as_ref() == Some(user);
            if plan.targets.iter().all(is_sender) {
                return Ok(plan);
            }
        }
        Err(gone())
    }
}

/// The address of record at which the sending phone is registered. A user may have several.
fn address_in_use(cx: &Cx<'_>, user: &UserId, request: &Message) -> Option<UserId> {
    let config = cx.env.config.registrar.as_ref()?;
    let Some(owner) = config.users.owner(user.aor()) else {
        return Some(UserId::new(cx.users.registrar.as_ref()?.aor(user.name(), user.domain())));
    };
    let named =
        identity::named(request).map(|aor| config.policy.domain_aliases.resolve(aor.to_string()));
    let own = named.filter(|named| owner.aors.iter().any(|aor| **aor == **named));
    Some(own.map_or_else(|| user.clone(), UserId::new))
}

impl fmt::Display for ReturnPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escaped = |field: &str| escape_user(field).replace(':', "%3A");
        write!(f, "{}:{}", escaped(&self.trunk), escaped(&self.name))?;
        self.user.iter().try_for_each(|user| write!(f, ":{}", escaped(user.aor())))
    }
}
