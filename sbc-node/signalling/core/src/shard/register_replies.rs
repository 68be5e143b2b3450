//! Sends the responses to REGISTERs, at once or when their bindings are committed.

use super::users::made;
use crate::b2bua::{AnsweredRegister, Cx, Incoming, Recipient, ReplyPath, cache};
use crate::contract::StoreId;
use crate::net::Flow;
use crate::registrar::RegistrarReply;
use crate::sip::HeaderName;

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Commit {
    Done,
    /// It is not committed yet. The edge has it repeated.
    Late,
    /// Like `Late`, and the node has lost its floating addresses.
    NoLease,
}

/// Sends a response, or holds it until [`committed`].
pub(super) fn reply(cx: &mut Cx<'_>, answered: AnsweredRegister) {
    if let Some(answered) = cx.hold_register(answered) {
        send(cx, &answered);
    }
}

/// Sends the responses that waited for a write; false if it is not a write of bindings.
pub(super) fn committed(cx: &mut Cx<'_>, id: StoreId, commit: Commit) -> bool {
    let Some(write) = cx.users.held_registers.finish(id) else { return false };
    if commit == Commit::Done {
        cx.users.held_registers.majority_is_back();
    }
    // A refresh is not withheld, because that would take a contact away that calls can reach.
    let is_withheld = commit == Commit::NoLease
        && cx.users.held_registers.awaits_majority(cx.now)
        && !write.is_refresh;
    for answered in write.waiting {
        match commit {
            Commit::Done => send(cx, &answered),
            Commit::NoLease if is_withheld || floats(cx, &answered.flow) => {
                if let (Some(registrar), Ok(call_id)) =
                    (&mut cx.users.registrar, answered.request.call_id())
                {
                    registrar.bindings().take_back(cx.now, &write.aor, call_id, &write.contacts);
                }
                make_phone_repeat(cx, answered);
            }
            Commit::Late | Commit::NoLease => {
                cx.env.stats.registers_unreplicated += 1;
                send(cx, &answered);
            }
        }
    }
    true
}

fn send(cx: &mut Cx<'_>, answered: &AnsweredRegister) {
    let AnsweredRegister { flow, request, reply, path } = answered;
    match *path {
        ReplyPath::Stateless(None) => {
            let data = made(cx, flow, request, reply);
            cx.env.txn.answer_apart(flow, request, data);
        }
        ReplyPath::Stateless(Some(server)) => {
            let data = made(cx, flow, request, reply);
            cx.respond(Recipient::none(), server, reply.status, data);
        }
        ReplyPath::Registrar(server) => {
            let data = made(cx, flow, request, reply);
            let incoming = Incoming { server, flow: *flow, message: request, merged: false };
            cx.answer(&incoming, reply.status, data);
        }
        ReplyPath::Cache { .. } => cache::confirm(cx, answered),
    }
}

fn floats(cx: &Cx<'_>, flow: &Flow) -> bool {
    let interface = cx.env.config.interfaces.get(usize::from(flow.interface.0));
    let mut listeners = interface.into_iter().flat_map(|interface| &interface.listeners);
    listeners.any(|listener| listener.local == flow.local && listener.group != 0)
}

/// No other node knows the binding, so the phone must ask again: the next holder of the address, or this
/// node when it has a majority. Over UDP the retransmission does so without any delay by Retry-After.
fn make_phone_repeat(cx: &mut Cx<'_>, mut answered: AnsweredRegister) {
    if answered.flow.transport.is_reliable() {
        answered.reply = RegistrarReply::new(503, "");
        answered.reply.headers.push((HeaderName::RetryAfter, "1".to_owned()));
        send(cx, &answered);
    } else if let Some(server) = answered.path.server() {
        cx.env.txn.forget(server);
    }
}
