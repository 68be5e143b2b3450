//! The messages of contacts on their way to users. One of each pair is under way at a time, so they keep their
//! order (RFC 3428 §8). They outlast the connection by which they came.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use sbc_contract::sip::Method;
use sbc_runtime::timers::Timers;

use crate::address::Pair;
use crate::contract::Request;
use crate::errors::{Condition, reply_to};
use crate::shared::{STATUS_WITHIN, Shared};
use crate::text::Text;
use crate::xml::Element;

const WAITING_MAX: usize = 5_000;
pub(crate) const OF_CONTACT_MAX: usize = 100;
/// The bytes of the id and the addresses that an error has to repeat.
const REPLY_BYTES_MAX: usize = 4_096;

#[derive(Default)]
pub(crate) struct Deliveries {
    /// The first message of each pair is under way.
    waiting: BTreeMap<Pair, VecDeque<Delivery>>,
    count: usize,
    by_tag: BTreeMap<String, Pair>,
    /// By tag.
    timers: Timers<String>,
}

struct Delivery {
    text: Text,
    reply: Element,
}

impl Deliveries {
    pub(crate) fn add(
        &mut self,
        shared: &mut Shared,
        pair: &Pair,
        stanza: &Element,
    ) -> Result<(), Condition> {
        let Some(text) = Text::of_stanza(stanza)? else { return Ok(()) };
        let reply = reply_to(stanza);
        if reply.attributes.iter().map(|(_, value)| value.len()).sum::<usize>() > REPLY_BYTES_MAX {
            return Err(Condition::POLICY);
        }
        let from = self.waiting.range(pair.first_of_contact()..);
        let own = from.take_while(|(own, _)| own.contact == pair.contact);
        let of_contact: usize = own.map(|(_, waiting)| waiting.len()).sum();
        if self.count >= WAITING_MAX || of_contact >= OF_CONTACT_MAX {
            return Err(Condition::BUSY);
        }
        self.count += 1;
        let waiting = self.waiting.entry(pair.clone()).or_default();
        waiting.push_back(Delivery { text, reply });
        if waiting.len() == 1 {
            self.send_next(shared, pair);
        }
        Ok(())
    }

    pub(crate) fn take_response(&mut self, shared: &mut Shared, tag: &str, status: u16) {
        let Some(pair) = self.by_tag.remove(tag) else { return };
        self.timers.cancel(tag);
        let Some(done) = self.waiting.get_mut(&pair).and_then(VecDeque::pop_front) else { return };
        self.count -= 1;
        shared.counts.to_sip.count(status);
        if status >= 300 {
            shared.send(&Condition::of_status(status).into_error(done.reply));
        }
        self.send_next(shared, &pair);
    }

    pub(crate) fn work(&mut self, shared: &mut Shared) {
        while let Some(tag) = self.timers.pop_due(shared.now) {
            self.take_response(shared, &tag, 504);
        }
        debug_assert_eq!(self.by_tag.len(), self.waiting.len(), "each pair has one open MESSAGE");
        debug_assert_eq!(self.by_tag.len(), self.timers.count(), "a MESSAGE has no timer");
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timers.deadline()
    }

    fn send_next(&mut self, shared: &mut Shared, pair: &Pair) {
        let Some(Delivery { text, .. }) = self.waiting.get(pair).and_then(VecDeque::front) else {
            self.waiting.remove(pair);
            return;
        };
        let tag = shared.new_tag();
        self.by_tag.insert(tag.clone(), pair.clone());
        self.timers.set(&tag, shared.now + STATUS_WITHIN);
        shared.request(Request {
            method: Method::Message,
            from: pair.contact_uri(),
            to: pair.user_uri(&shared.config),
            tag,
            seq: 1,
            dialog: None,
            headers: text.headers(),
            body: Some(("text/plain;charset=UTF-8", text.body.clone())),
        });
    }
}
