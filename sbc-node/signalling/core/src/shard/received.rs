//! Reads what arrived from the network, then passes it to the part of the core that handles it.

use bytes::Bytes;

use super::guarded;
use super::stateless_register::StatelessRegister;
use super::stun_pings::StunPings;
use crate::b2bua::{
    Cx, Env, Refuse, acknowledge_inherited_failure, holds_back, is_emergency_arrival,
    record_refused, refused,
};
use crate::contract::{Input, MessageOwner};
use crate::ids::Branch;
use crate::net::Flow;
use crate::sip::{self, HeaderName, Limits, Message, Method, ParseError, Reject};
use crate::stun;

/// A received message, parsed and checked without any context.
pub(super) enum Received {
    Valid(Message),
    /// Parsed, but invalid: it gets an error response.
    Invalid(Message, Box<Reject>),
    /// Not parseable as a SIP message.
    Unparseable(Bytes, ParseError),
    Stun(Bytes),
}

impl Received {
    pub(super) fn read(mut data: Bytes, limits: &Limits) -> Received {
        if stun::is_stun(&data) {
            return Received::Stun(data);
        }
        match sip::parse_from(&mut data, limits).map(sip::with_tidy_names) {
            Ok(message) => match sip::validate(&message) {
                Ok(()) => Received::Valid(message),
                Err(reject) => Received::Invalid(message, Box::new(reject)),
            },
            Err(error) => Received::Unparseable(data, error),
        }
    }

    /// Like [`Received::read`], for a proxy: it checks only what it reads, and repairs only what it must.
    pub(super) fn read_for_proxy(mut data: Bytes, limits: &Limits) -> Received {
        if stun::is_stun(&data) {
            return Received::Stun(data);
        }
        let mut message = match sip::parse_from(&mut data, limits) {
            Ok(message) => message,
            Err(error) => return Received::Unparseable(data, error),
        };
        if message.from().is_err() || message.to().is_err() {
            message = sip::with_tidy_names(message);
        }
        match sip::validate_for_proxy(&message) {
            Ok(()) => Received::Valid(message),
            Err(reject) => Received::Invalid(message, Box::new(reject)),
        }
    }

    /// Passes the message to the transactions, to another node or to the REGISTERs that are
    /// answered statelessly, or refuses it.
    pub(super) fn dispatch(
        self,
        cx: &mut Cx<'_>,
        pings: &mut StunPings,
        registers: &mut Vec<StatelessRegister>,
        flow: Flow,
    ) {
        match self {
            Received::Valid(message) => valid(cx, registers, flow, message),
            Received::Stun(data) => pings.handle_response(cx, &flow, &data),
            Received::Invalid(..) | Received::Unparseable(..) => {
                if let Some((request, why)) = self.count_malformed(cx.env) {
                    cx.on_error(&request, &why.reason);
                    answer_alone(cx, &flow, &request, &why);
                }
            }
        }
    }

    /// Counts a malformed message. Returns it with its refusal, unless it gets none: a response, an ACK, or a
    /// text without a Via.
    pub(super) fn count_malformed(self, env: &mut Env) -> Option<(Message, Refuse)> {
        let (message, why) = match self {
            Received::Valid(_) | Received::Stun(_) => return None,
            Received::Invalid(message, reject) => {
                env.stats.malformed(reject.defect);
                (message, Refuse::new(reject.status, &reject.reason))
            }
            Received::Unparseable(data, error) => {
                env.stats.malformed(error.kind.into());
                let message = sip::salvage(data, &env.config.limits);
                env.stats.dropped += u64::from(message.is_none());
                (
                    message?,
                    Refuse::new(error.kind.status(), &format!("Bad Request: {}", error.kind)),
                )
            }
        };
        (*message.method()? != Method::Ack).then_some((message, why))
    }
}

fn valid(cx: &mut Cx<'_>, registers: &mut Vec<StatelessRegister>, flow: Flow, message: Message) {
    if let Some(shard) = shard_of_moved_dialog(cx, &message) {
        cx.env.tracer.take_back(&message);
        let data = message.as_written().clone();
        let input = match cx.env.node.is_sent_here {
            true => Input::Here { flow, data },
            false => Input::Message { flow, data },
        };
        return cx.send_to_shard(shard, input);
    }
    if holds_back(cx, &flow, &message) {
        return cx.env.tracer.take_back(&message);
    }
    if let Some(node) = node_of_branch(cx, &message) {
        return cx.find_node(MessageOwner::Node(node), flow, &message);
    }
    if asks_for_its_invite(cx, &message) {
        return cx.find_node_of_dialog(flow, &message);
    }
    let message = super::users::with_rport(cx, &flow, &message).unwrap_or(message);
    let key = cx.env.txn.key(&message);
    if !guarded::admits(cx, &flow, &message, key) {
        return;
    }
    #[cfg(feature = "full")]
    let message = match super::compressed::inflate(&message, &cx.env.config.limits) {
        Ok(plain) => plain.unwrap_or(message),
        Err(why) => return answer_alone(cx, &flow, &message, &why),
    };
    if acknowledge_inherited_failure(cx, &flow, &message).is_some() {
        return;
    }
    if cx.env.node.is_sent_here && cx.env.txn.answer_copy(&flow, &message, key) {
        return;
    }
    match StatelessRegister::is_possible(cx, &flow, &message, key) {
        true => registers.push(StatelessRegister::new(cx, flow, message, key)),
        false if cx.env.txn.is_short_of_servers() && is_emergency_arrival(cx, &flow, &message) => {
            cx.env.txn.handle_emergency_invite(cx.now, flow, message, key);
        }
        false => cx.env.txn.handle_keyed(cx.now, flow, message, key),
    }
}

/// The other shard to which an attended transfer has moved the dialog of a message. Transactions from
/// before the move end here, but a repeated 2xx needs the dialog for its ACK (RFC 3261 §13.2.2.4).
fn shard_of_moved_dialog(cx: &Cx<'_>, message: &Message) -> Option<u32> {
    let moved = &cx.env.node.moved_dialogs;
    if moved.is_empty() {
        return None;
    }
    let tag = match message.status() {
        None => message.to_tag()?,
        Some(200..300) if message.cseq().ok()?.method == "INVITE" => message.from_tag(),
        Some(_) => return None,
    };
    if cx.env.dialogs.find(tag).is_some() {
        return None;
    }
    let shard = moved.shard_of(tag).filter(|shard| *shard != cx.env.node.shard())?;
    let is_repeated = message.is_request() && cx.env.txn.is_retransmission(message);
    (!is_repeated).then_some(shard)
}

/// For a response that matches no transaction here: the node that sent the request. For an INVITE
/// that may be this node, because its call may have moved away since, or back.
fn node_of_branch(cx: &Cx<'_>, message: &Message) -> Option<u16> {
    let own = cx.env.config.node.filter(|_| !cx.env.node.is_sent_here && !message.is_request())?;
    let branch = Branch::parse(message.via().ok()?.branch().as_bytes())?;
    // A transaction of another node may have been taken over with its call. One that has its 2xx stays
    // behind when its call moves, and only the call's node may decide about that dialog.
    let is_left_behind =
        cx.env.txn.is_accepted(branch) && !cx.env.dialogs.knows(message.from_tag());
    if cx.env.txn.knows_branch(branch) && !is_left_behind {
        return None;
    }
    let is_invite = message.cseq().is_ok_and(|cseq| cseq.method == "INVITE");
    (branch.node() != own || is_invite).then(|| branch.node())
}

/// Whether another node may have received the INVITE that this request belongs to: a CANCEL of an
/// INVITE unknown here, or, while this node takes over calls, an INVITE that may be a
/// retransmission.
fn asks_for_its_invite(cx: &Cx<'_>, message: &Message) -> bool {
    let may = match message.method() {
        Some(Method::Cancel) => true,
        Some(Method::Invite) => message.to_tag().is_none() && cx.env.node.is_taking_over(cx.now),
        _ => false,
    };
    may && cx.may_be_on_another_node() && !cx.env.txn.is_retransmission(message)
}

/// Refuses a request without a transaction. A refused call is recorded.
pub(super) fn answer_alone(cx: &mut Cx<'_>, flow: &Flow, message: &Message, why: &Refuse) {
    if message.method() == Some(&Method::Ack) {
        return;
    }
    let with_rport = super::users::with_rport(cx, flow, message);
    let message = with_rport.as_ref().unwrap_or(message);
    let status = why.status;
    let reason = &*why.reason;
    let mut out = sip::response(message, status, reason, Some("refused"), Some(flow.remote));
    for (name, value) in &why.headers {
        out.header(*name, value);
    }
    if !cx.env.config.product.is_empty() {
        out.header(HeaderName::Server, &*cx.env.config.product);
    }
    let answer = out.finish();
    cx.env.txn.answer_apart(flow, message, answer.clone());
    match message.method() {
        Some(Method::Invite) if message.to_tag().is_none() => {
            record_refused(cx, flow, message, why, Some(&answer));
        }
        _ => refused::request(cx, flow, message, why, Some(&answer)),
    }
}
