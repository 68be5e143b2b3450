//! The port of the SMS gateway: its queries on their way to the charger, and the replies on their way back.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sbc_runtime::driver::Inbox;
use sbc_runtime::text_credit::{TextCharge, TextCredit, TextDebit};
use tokio::sync::oneshot;

use crate::contract::Input;

type Payment = Result<Option<Box<TextDebit>>, u16>;

pub(crate) struct Texts {
    inbox: Arc<Inbox<Input>>,
    /// The inbox and the sessions bound them.
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<Payment>>>,
}

/// The wait for a reply. It gives back a payment that nobody has taken.
struct Awaited {
    reply: oneshot::Receiver<Payment>,
    inbox: Arc<Inbox<Input>>,
}

impl Drop for Awaited {
    fn drop(&mut self) {
        self.reply.close();
        if let Ok(Ok(Some(debit))) = self.reply.try_recv() {
            self.inbox.push(Input::Refund(rand::random(), debit));
        }
    }
}

impl Texts {
    pub(crate) fn new(inbox: Arc<Inbox<Input>>) -> Texts {
        Texts { inbox, waiting: Mutex::default() }
    }

    pub(crate) fn reply(&self, id: u64, payment: Payment) {
        let Some(waiter) = self.waiting.lock().remove(&id) else { return };
        if let Err(Ok(Some(debit))) = waiter.send(payment) {
            self.inbox.push(Input::Refund(rand::random(), debit));
        }
    }
}

impl TextCredit for Texts {
    fn debit(&self, text: TextCharge) -> BoxFuture<'static, Result<Option<TextDebit>, u16>> {
        let (waiter, reply) = oneshot::channel();
        if self.inbox.has_room() {
            let id = rand::random();
            self.waiting.lock().insert(id, waiter);
            self.inbox.push(Input::Debit(id, Box::new(text)));
        }
        let awaited = Awaited { reply, inbox: Arc::clone(&self.inbox) };
        Box::pin(async move {
            let mut awaited = awaited;
            let payment = (&mut awaited.reply).await.unwrap_or(Err(503));
            payment.map(|debit| debit.map(|it| *it))
        })
    }

    fn refund(&self, debit: TextDebit, parts: u32) {
        let parts = parts.min(debit.parts);
        // Each refund follows a debit, which has had room.
        if parts > 0 {
            self.inbox.push(Input::Refund(rand::random(), Box::new(TextDebit { parts, ..debit })));
        }
    }
}

#[cfg(test)]
mod tests {
    use sbc_contract::consult::Payer;

    use super::*;

    #[test]
    fn a_payment_that_the_gateway_no_longer_waits_for_is_given_back() {
        for is_dropped_first in [true, false] {
            let inbox = Arc::new(Inbox::new(10));
            let texts = Texts::new(Arc::clone(&inbox));
            let (id, trunk, called) = (String::new(), "phones".into(), String::new());
            let text = TextCharge { id, trunk, payer: Payer::default(), called, parts: 1 };
            let mut wait = Some(texts.debit(text));
            let [Input::Debit(id, _)] = inbox.take()[..] else { panic!("one question") };
            drop(wait.take_if(|_| is_dropped_first));
            texts.reply(id, Ok(Some(Box::default())));
            drop(wait);
            assert!(matches!(inbox.take()[..], [Input::Refund(..)]));
        }
    }
}
