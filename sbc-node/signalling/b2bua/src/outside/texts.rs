//! A MESSAGE for an SMSC: its limits, its payer, and what the gateway learns about it.

use crate::accounts::{Accounts, claimed_numbers};
use crate::consult::Payer;
use crate::contract::{SmscTarget, TextSender};
use crate::env::{Cx, Refuse, Relay};
use crate::inbound::originator::Originator;
use crate::inbound::permission;
use crate::message::numbers::internationalise;
use crate::net::INTERNAL;
use crate::routing::{Field, Hop, Plan};
use crate::sip::{Message, Method};

/// Whether a target is a gateway inside the process. Those to SMS and XMPP take a MESSAGE.
pub(super) fn is_gateway(cx: &Cx<'_>, hop: &Hop) -> bool {
    let interface = cx.env.config.interfaces.get(usize::from(hop.trunk.config.interface.0));
    interface.is_some_and(|it| it.listeners.iter().any(|listener| listener.local == INTERNAL))
}

/// Passes a request through the limits of texts. `None` if it cannot reach an SMSC.
pub(super) fn admit(
    cx: &Cx<'_>,
    by: &Originator,
    request: &Message,
    plan: &Plan,
) -> Result<Option<Box<TextSender>>, Refuse> {
    let mut smscs = plan.targets.iter().filter(|hop| is_gateway(cx, hop)).peekable();
    if request.method() != Some(&Method::Message) || smscs.peek().is_none() {
        return Ok(None);
    }
    permission::limit_text(cx, by.owner(), plan)?;
    let target = |hop: &Hop| SmscTarget {
        smsc: hop.peer().host.to_string(),
        from: hop.numbers.from.clone(),
        to: hop.numbers.ruri.clone(),
    };
    let trunk = &by.trunk().config;
    Ok(Some(Box::new(TextSender {
        trunk: trunk.name.to_string(),
        user: by.user().map(|user| user.aor().to_owned()).unwrap_or_default(),
        tenant: by.tenant(cx).unwrap_or("").to_owned(),
        route: plan.route.to_string(),
        call_id: request.call_id().unwrap_or("").to_owned(),
        payer: (trunk.is_prepaid && !plan.emergency).then(|| payer(cx, by, request)),
        has_next: false,
        targets: smscs.filter(|hop| !hop.numbers.anonymous).map(target).collect(),
    })))
}

/// The prepaid account that pays for a text: the sending user's, or else the trunk's.
fn payer(cx: &Cx<'_>, by: &Originator, request: &Message) -> Payer {
    let registrar = cx.env.config.registrar.as_ref().zip(cx.users.registrar.as_ref());
    let accounts = Accounts { table: cx.env.routing.table(), registrar };
    let trunk = &by.trunk().config;
    let Some(user) = by.user() else {
        let mut request = request.clone();
        internationalise(&mut request, trunk, Field::ALL);
        return accounts.of_trunk(trunk, &request);
    };
    // `auth` may challenge only calls, and not MESSAGE. An unverified sender is not charged to the user in its
    // From.
    if !trunk.trusted && by.caller_id().asserted.is_none() {
        return Payer::default();
    }
    accounts.of_user(trunk, user, by.caller_id().number.as_deref(), &claimed_numbers(request))
}

/// The value of the header for the current target of a relay.
pub(super) fn header(relay: &Relay, hop: &Hop) -> String {
    let Some(sender) = relay.text.as_deref() else { return String::new() };
    let mut rest = relay.plan.targets.iter().skip(relay.next_hop);
    let has_next = hop.trunk.config.failover.applies(503) && rest.any(|it| !it.trunk.config.users);
    TextSender { has_next, ..sender.clone() }.to_string()
}
