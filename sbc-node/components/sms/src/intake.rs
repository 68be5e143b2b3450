//! Takes the core's MESSAGEs. A text gets 202 when it is within its bounds, is paid for, and has its row.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use rand::Rng as _;
use sbc_contract::sip::{self, HeaderName, Message, Method};
use sbc_contract::{DeliveryStatus, TEXT_SENDER_HEADER, TextSender};
use sbc_runtime::text_credit::{TextCharge, TextDebit};

use crate::contract::{Origin, Output};
use crate::quota::Quota;
use crate::shared::{SharedState, Step, WAITING_TTL};
use crate::short_message::{Outgoing, Owner};
use crate::{record, text};

/// The requests whose retransmissions are recognised after their response. They come only while that is due.
const ANSWERED_MAX: usize = 16_384;

/// A status and its phrase, which is empty for the usual one.
type Status = (u16, &'static str);

#[derive(Default)]
pub(crate) struct Intake {
    /// The MESSAGEs that wait for their credit or their row, by their branch.
    accepting: BTreeMap<String, Accepting>,
    statuses: BTreeMap<String, Status>,
    /// The branches in `statuses`, the oldest first.
    answered: VecDeque<String>,
    quota: Quota,
}

struct Accepting {
    origin: Origin,
    request: Message,
    key: String,
    message: Outgoing,
    parts: u32,
}

impl Intake {
    pub(crate) fn is_idle(&self) -> bool {
        self.accepting.is_empty()
    }

    pub(crate) fn receive(&mut self, shared: &mut SharedState, origin: Origin, request: &Message) {
        let status = match request.method() {
            Some(Method::Message) => self.take_message(shared, origin, request),
            Some(Method::Ack) | None => None,
            Some(Method::Options | Method::Cancel) => Some((200, "")),
            Some(_) => Some((405, "")),
        };
        shared.out.extend(status.map(|it| Output::Response(origin, response(request, it))));
    }

    pub(crate) fn debited(
        &mut self,
        shared: &mut SharedState,
        branch: String,
        result: Result<Option<TextDebit>, u16>,
    ) {
        let Some(Accepting { key, message, .. }) = self.accepting.get_mut(&branch) else { return };
        match result {
            Ok(debit) => {
                message.debit = debit;
                let write = shared.outgoing.rows.put(key, message, WAITING_TTL);
                shared.begin(Step::Accept(branch), write);
            }
            Err(status) => {
                // After a failure of the charging system, the core may try another SMSC.
                if status < 500 {
                    shared.record_sent(
                        key,
                        message,
                        DeliveryStatus::NoCredit,
                        Some(status.to_string()),
                    );
                }
                self.answer(shared, branch, status);
            }
        }
    }

    /// Takes the end of a [`Step::Accept`].
    pub(crate) fn stored(&mut self, shared: &mut SharedState, branch: String, is_written: bool) {
        // A write that was not confirmed may still be applied. The writes of a node keep their order.
        if let Some(Accepting { key, .. }) = self.accepting.get(&branch).filter(|_| !is_written) {
            let write = shared.outgoing.rows.delete(key);
            shared.begin(Step::Withdraw, write);
        }
        // RFC 3428 §7: a gateway answers 202.
        self.answer(shared, branch, if is_written { 202 } else { 503 });
    }

    fn answer(&mut self, shared: &mut SharedState, branch: String, status: u16) {
        let Some(accepting) = self.accepting.remove(&branch) else { return };
        let Accepting { origin, request, message, parts, .. } = accepting;
        if status >= 300 {
            self.quota.give_back(sender_of(&message), parts);
            shared.out.extend(message.debit.map(|debit| Output::Refund(debit, parts)));
        }
        self.remember(branch, (status, ""));
        shared.out.push_back(Output::Response(origin, response(&request, (status, ""))));
    }

    /// Returns the response, unless that has to wait.
    fn take_message(
        &mut self,
        shared: &mut SharedState,
        origin: Origin,
        request: &Message,
    ) -> Option<Status> {
        let branch = request.via().ok()?.branch().to_owned();
        if self.accepting.contains_key(&branch) {
            return None;
        }
        if let Some(status) = self.statuses.get(&branch) {
            return Some(*status);
        }
        let sender = request.other(TEXT_SENDER_HEADER).and_then(TextSender::parse);
        let (message, parts) = match self.admit(shared, request, sender.as_ref()) {
            Ok(admitted) => admitted,
            Err(refusal) => {
                self.remember(branch, refusal);
                return Some(refusal);
            }
        };
        let key = shared.next_key(&message.to);
        let charge = sender.and_then(|TextSender { trunk, payer, .. }| {
            let id = record::id_of(&key).to_string();
            let called = message.to.clone();
            Some(TextCharge { id, trunk: trunk.into(), payer: payer?, called, parts })
        });
        let accepting = Accepting { origin, request: request.clone(), key, message, parts };
        self.accepting.insert(branch.clone(), accepting);
        match charge {
            Some(charge) => shared.out.push_back(Output::Debit(branch, charge)),
            None => self.debited(shared, branch, Ok(None)),
        }
        None
    }

    /// The text with the number of its parts.
    fn admit(
        &mut self,
        shared: &mut SharedState,
        request: &Message,
        sender: Option<&TextSender>,
    ) -> Result<(Outgoing, u32), Status> {
        let [reference, ..] = shared.rng.next_u32().to_le_bytes();
        let alphabet = shared.config.alphabet;
        let message = Outgoing { reference, ..Outgoing::of(request, sender, alphabet)? };
        // The last target of a route keeps the text, until any of the route's SMSCs is bound.
        if sender.is_some_and(|sender| sender.has_next) && !shared.is_bound(&shared.smsc) {
            return Err((503, "No Bind"));
        }
        if !shared.outgoing.has_room(message.share(), self.accepting.len()) {
            return Err((503, ""));
        }
        let parts = u32::try_from(text::split(&message.text, alphabet).1.len()).unwrap_or(u32::MAX);
        if let Some(max) = shared.config.max_per_day
            && !self.quota.take(shared.now.at, sender_of(&message), parts, max)
        {
            return Err((403, "Daily Limit Reached"));
        }
        Ok((message, parts))
    }

    fn remember(&mut self, branch: String, status: Status) {
        if self.answered.len() >= ANSWERED_MAX
            && let Some(oldest) = self.answered.pop_front()
        {
            self.statuses.remove(&oldest);
        }
        self.statuses.insert(branch.clone(), status);
        self.answered.push_back(branch);
        debug_assert_eq!(self.statuses.len(), self.answered.len(), "a MESSAGE is answered twice");
    }
}

fn sender_of(message: &Outgoing) -> &str {
    message.owner.as_ref().map_or("", Owner::name)
}

fn response(request: &Message, (status, reason): Status) -> Bytes {
    let mut out = sip::response(request, status, reason, Some("sms"), None);
    match status {
        405 => _ = out.header(HeaderName::Allow, "MESSAGE, OPTIONS"),
        415 => {
            out.header(HeaderName::Accept, "text/plain, message/cpim");
            out.header(HeaderName::AcceptEncoding, "identity");
        }
        _ => {}
    }
    out.finish()
}
