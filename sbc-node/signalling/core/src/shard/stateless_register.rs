//! Answers REGISTERs that arrive by UDP and need no other system, before a transaction exists. Most
//! of them are challenges and refreshes, and a retransmission can simply be answered again (RFC
//! 3261 §8.2.7). Only an answer that cannot be repeated gets a transaction.
//!
//! REGISTERs that arrived together go through each step together, like other messages (`received.rs`).

use rand::Rng;

use super::{register_replies, users};
use crate::b2bua::{AnsweredRegister, Cx, ReplyPath};
use crate::net::Flow;
use crate::registrar::{Access, Registrar, RegistrarReply};
use crate::sip::{Message, Method};
use crate::transaction::{Quota, RequestKey};

/// A REGISTER being answered.
pub(super) struct StatelessRegister {
    flow: Flow,
    message: Message,
    key: RequestKey,
    salt: u64,
    step: Step,
}

enum Step {
    New,
    Authorized(Access),
    Answered(RegistrarReply),
}

impl StatelessRegister {
    /// Whether a request can be answered this way.
    pub(super) fn is_possible(
        cx: &Cx<'_>,
        flow: &Flow,
        message: &Message,
        key: RequestKey,
    ) -> bool {
        let asks_nobody = |r: &Registrar| r.remote().is_none() && r.policy().upstream.is_empty();
        message.method() == Some(&Method::Register)
            && !flow.transport.is_reliable()
            && message.to_tag().is_none()
            && cx.users.registrar.as_ref().is_some_and(asks_nobody)
            && users::registers(cx, flow)
            && !message.wants_tls()
            && !cx.env.txn.knows(key)
    }

    pub(super) fn new(
        cx: &mut Cx<'_>,
        flow: Flow,
        message: Message,
        key: RequestKey,
    ) -> StatelessRegister {
        let salt = cx.ids().rng().next_u64();
        StatelessRegister { flow, message, key, salt, step: Step::New }
    }
}

/// Answers the REGISTERs of a batch, in order.
pub(super) fn answer(cx: &mut Cx<'_>, together: &mut Vec<StatelessRegister>) {
    if together.is_empty() {
        return;
    }
    let now_s = cx.unix_ms() / 1_000;
    let Some(registrar) = &mut cx.users.registrar else { return together.clear() };
    for index in 0..together.len() {
        let (before, rest) = together.split_at_mut(index);
        let Some(one) = rest.first_mut() else { break };
        let StatelessRegister { flow, message, salt, .. } = &*one;
        // Earlier REGISTERs of this batch have not changed the bindings yet, so look for a
        // retransmission among them.
        let again = || before.iter().any(|b| b.message.as_bytes() == message.as_bytes());
        one.step = match registrar.authenticate(cx.now, now_s, *salt, flow, message, again) {
            Ok(access) => Step::Authorized(access),
            Err(answer) => Step::Answered(answer),
        };
    }
    for StatelessRegister { flow, message, salt, step, .. } in &mut *together {
        if let Step::Authorized(access) = step {
            *step = Step::Answered(registrar.carry_out(cx.now, *salt, flow, message, access));
        }
    }
    for StatelessRegister { flow, message, key, step, .. } in together.drain(..) {
        let Step::Answered(reply) = step else { continue };
        // An earlier copy in this batch may just have begun the transaction.
        let keep =
            !reply.repeatable && reply.status != 401 && !cx.env.txn.is_retransmission(&message);
        let server = keep
            .then(|| cx.env.txn.begin(cx.now, &flow, &message, key, Quota::of(&message)))
            .flatten();
        let path = ReplyPath::Stateless(server);
        register_replies::reply(cx, AnsweredRegister { flow, request: message, reply, path });
    }
}
