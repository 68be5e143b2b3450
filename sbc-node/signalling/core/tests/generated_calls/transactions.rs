//! The transactions of a model peer over UDP (RFC 3261 §17): retransmissions in both directions.

use crate::fault::{Checked, fail};
use crate::message::Message;

const T1_MS: u64 = 500;
const T2_MS: u64 = 4_000;
/// Timer B ends with a provisional response (RFC 3261 §17.1.1.2). This is longer than the SBC lets a phone ring.
const RINGING_MAX_MS: u64 = 200_000;

/// The message that ends the retransmissions of another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// The final response to the request with this branch and method.
    Response(String, String),
    /// The ACK for the INVITE with this Call-ID and CSeq.
    Ack(String, u32),
    /// The PRACK in the dialog with this Call-ID.
    Prack(String),
}

struct Pending {
    awaited: Awaited,
    message: Message,
    /// `None` for an INVITE that has a provisional response.
    repeat_at: Option<u64>,
    interval_ms: u64,
    gives_up_at: u64,
}

#[derive(Default)]
pub(crate) struct Transactions {
    pub(crate) now: u64,
    /// Messages for the network.
    pub(crate) outbox: Vec<Message>,
    pending: Vec<Pending>,
    /// The last response to each request of the SBC, and the ACK for each of its final responses.
    replies: Vec<(String, Message)>,
}

fn key(message: &Message) -> String {
    format!("{} {}", message.branch(), message.method())
}

fn ack_key(response: &Message) -> String {
    format!("{} {:?}", response.branch(), response.tag("To"))
}

impl Transactions {
    pub(crate) fn request(&mut self, request: Message) {
        let awaited = Awaited::Response(request.branch().to_owned(), request.method().to_owned());
        self.repeat(awaited, request);
    }

    pub(crate) fn respond(&mut self, response: Message) {
        self.replies.push((key(&response), response.clone()));
        let call_id = response.value("Call-ID").to_owned();
        if response.header("RSeq").is_some() {
            self.repeat(Awaited::Prack(call_id), response);
        } else if response.method() == "INVITE" && response.status() >= Some(200) {
            self.end(&Awaited::Prack(call_id.clone()));
            self.repeat(Awaited::Ack(call_id, response.seq()), response);
        } else {
            self.outbox.push(response);
        }
    }

    pub(crate) fn acknowledge(&mut self, response: &Message, ack: Message) {
        self.replies.push((ack_key(response), ack.clone()));
        self.outbox.push(ack);
    }

    fn repeat(&mut self, awaited: Awaited, message: Message) {
        self.outbox.push(message.clone());
        self.pending.push(Pending {
            awaited,
            message,
            repeat_at: Some(self.now + T1_MS),
            interval_ms: T1_MS,
            gives_up_at: self.now + 64 * T1_MS,
        });
    }

    /// The message that is repeated until `awaited` comes.
    pub(crate) fn repeated(&self, awaited: &Awaited) -> Option<&Message> {
        self.pending
            .iter()
            .find(|pending| pending.awaited == *awaited)
            .map(|pending| &pending.message)
    }

    /// Ends the retransmissions of a message, and returns it.
    pub(crate) fn end(&mut self, awaited: &Awaited) -> Option<Message> {
        let at = self.pending.iter().position(|pending| pending.awaited == *awaited)?;
        Some(self.pending.remove(at).message)
    }

    /// Repeats the reply to a message that has come before. Returns `false` for a new message.
    pub(crate) fn absorbs(&mut self, message: &Message) -> bool {
        let key = match message.status() {
            None => key(message),
            Some(200..) if message.method() == "INVITE" => ack_key(message),
            Some(_) => return false,
        };
        let reply = self.replies.iter().rfind(|(known, _)| *known == key);
        self.outbox.extend(reply.map(|(_, reply)| reply.clone()));
        reply.is_some()
    }

    /// The request that a response belongs to; `None` if it has had its final response.
    pub(crate) fn request_of(&mut self, response: &Message) -> Option<Message> {
        let awaited = Awaited::Response(response.branch().to_owned(), response.method().to_owned());
        if response.status() >= Some(200) {
            return self.end(&awaited);
        }
        let pending = self.pending.iter_mut().find(|pending| pending.awaited == awaited)?;
        if response.method() == "INVITE" {
            pending.repeat_at = None;
            if pending.message.tag("To").is_none() {
                pending.gives_up_at = self.now + RINGING_MAX_MS;
            }
        }
        Some(pending.message.clone())
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(crate) fn deadline(&self) -> Option<u64> {
        self.pending.iter().map(|pending| pending.repeat_at.unwrap_or(pending.gives_up_at)).min()
    }

    pub(crate) fn tick(&mut self) -> Checked {
        for pending in &mut self.pending {
            if pending.gives_up_at <= self.now {
                let rule = match pending.awaited {
                    Awaited::Response(..) => "a request gets no final response",
                    Awaited::Ack(..) => "a final response gets no ACK",
                    Awaited::Prack(_) => "a reliable response gets no PRACK",
                };
                fail!(rule, "{}", pending.message.title());
            }
            if pending.repeat_at.is_some_and(|at| at <= self.now) {
                pending.interval_ms = (2 * pending.interval_ms).min(T2_MS);
                pending.repeat_at = Some(self.now + pending.interval_ms);
                self.outbox.push(pending.message.clone());
            }
        }
        Ok(())
    }
}
