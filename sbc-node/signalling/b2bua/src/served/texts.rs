//! The MESSAGEs that phones send to a service, and the texts that a component sends to users.

use std::sync::Arc;

use rand::Rng as _;

use super::addressee::named_by_uri;
use super::messages;
use super::requests::respond;
use crate::call::PendingRequest;
use crate::consult::Reply;
use crate::contract::TextToUser;
use crate::env::{Cx, Incoming, Refuse, Sender, Waiter};
use crate::presence::{Envelope, PresenceReply, uri_of};
use crate::routing::{Plan, RejectCause, Trunk};
use crate::service::{self, IncomingText, TextStep};
use crate::setup::users;
use crate::sip::{self, Builder, HeaderName, Limits, Method};
use crate::user_id::UserId;

/// The time for which a text waits for a registered phone that does not answer, unless it waits for its user.
const UNDELIVERED_FOR_S: u32 = 600;

/// Offers a phone's MESSAGE to the services; `false` if none takes it. The service's address needs no route, but
/// `plan`, the result of routing, may show that the sender is locked or barred, or that the script refuses it.
pub(crate) fn is_text_for_service(
    cx: &mut Cx<'_>,
    incoming: &Incoming<'_>,
    sender: &Sender,
    plan: &Result<Plan, Refuse>,
) -> bool {
    let message = incoming.message;
    let is_refused = plan.as_ref().is_err_and(|refuse| match refuse.cause {
        // A last route often rejects all unknown names with 404. That bars nobody.
        Some(RejectCause::Blocked) => refuse.status != 404 || refuse.about.barred.is_some(),
        cause => cause == Some(RejectCause::Script),
    });
    if message.method() != Some(&Method::Message) || !sender.trunk.config.users || is_refused {
        return false;
    }
    let Some((to, _)) = named_by_uri(cx, incoming, sender) else { return false };
    let has_passwords = cx.env.config.registrar.as_ref().is_some_and(|it| it.policy.auth.is_some());
    let is_proven = !has_passwords || sender.user.is_some();
    let user = if is_proven { sender.owner(message) } else { None };
    let text = IncomingText { sender: user.as_ref(), to: &UserId::new(to), message };
    let Some((_, step)) = service::find(cx, |service| service.take_text(cx, text)) else {
        return false;
    };
    let pending =
        PendingRequest { server: incoming.server, request: message.clone(), flow: incoming.flow };
    match step {
        TextStep::Respond(status, reason) => {
            respond(cx, &pending, &sender.trunk, &PresenceReply::new(status, reason));
        }
        TextStep::Wait(query) => {
            let unanswered = query.unanswered();
            let waiter = Waiter::HeldText(Box::new((pending, sender.trunk.clone())));
            if let Err(Waiter::HeldText(held)) = cx.ask(*query, waiter) {
                release_text(cx, &held, &unanswered);
            }
        }
    }
    true
}

/// Takes the reply for which a MESSAGE has waited.
pub(crate) fn release_text(
    cx: &mut Cx<'_>,
    (pending, trunk): &(PendingRequest, Arc<Trunk>),
    reply: &Reply,
) {
    let response = service::find(cx, |service| service.text_reply(reply));
    let (status, reason) = response.map_or((500, ""), |(_, response)| response);
    respond(cx, pending, trunk, &PresenceReply::new(status, reason));
}

/// Puts a text into the inbox of its user, if this shard owns the user. A full inbox drops it.
pub(crate) fn send_text(cx: &mut Cx<'_>, text: TextToUser) {
    if users::owner(cx, &text.to) != cx.env.node.shard() {
        return;
    }
    // The texts of a busy room would fill the inbox of an absent user, which then took no personal message.
    if !text.waits_for_user && messages::contacts(cx, &text.to).is_empty() {
        return;
    }
    let mut out = Builder::request(&Method::Message, &*uri_of(&text.to));
    if !text.waits_for_user {
        out.header(HeaderName::Expires, UNDELIVERED_FOR_S);
    }
    let data = out.finish_with("text/plain;charset=UTF-8", text.text.as_bytes());
    let Ok(message) = sip::parse(data, &Limits::NONE) else {
        return cx.bug("a text of the SBC cannot be parsed");
    };
    let from = format!("<{}>", text.from).into();
    let envelope = Envelope { from, called: "".into(), headers: "".into() };
    let salt = cx.ids().rng().next_u64();
    messages::store_for(cx, &text.to, (&message, &envelope), salt);
}
