//! Delivers CDRs or events to RabbitMQ, as one message each.

use sbc_amqp::{Confirmation, Message, Publisher};
use sbc_record::CallRecord;

use super::spool::StoredEvent;
use super::target::Fault;

pub(super) struct Broker {
    pub(super) publisher: Publisher,
    /// The records are events, and not CDRs.
    pub(super) has_events: bool,
}

impl Broker {
    /// Publishes the records, and removes those that are confirmed.
    pub(super) async fn deliver(&self, records: &mut Vec<String>) -> Result<(), Fault> {
        let messages: Vec<Message<'_>> =
            records.iter().map(|record| self.message(record)).collect();
        let confirmations = self.publisher.publish(&messages).await;
        let confirmations = confirmations.map_err(|error| Fault::Away(format!("{error:#}")))?;
        let first_key = |wanted| {
            let mut all = messages.iter().zip(&confirmations);
            all.find(|(_, confirmation)| **confirmation == wanted)
                .map(|(message, _)| &message.routing_key)
        };
        let result = match (first_key(Confirmation::Rejected), first_key(Confirmation::Unroutable))
        {
            (Some(key), _) => Err(Fault::Away(format!("a queue for {key} is full or has failed"))),
            (None, Some(key)) => Err(Fault::Refused(format!("no queue is bound for {key}"))),
            (None, None) => Ok(()),
        };
        let mut confirmations = confirmations.into_iter();
        records.retain(|_| confirmations.next() != Some(Confirmation::Stored));
        result
    }

    fn message<'r>(&self, body: &'r str) -> Message<'r> {
        if self.has_events {
            let StoredEvent { id, kind, .. } = serde_json::from_str(body).unwrap_or_default();
            return Message { routing_key: format!("event.{kind}"), id, body };
        }
        Message {
            routing_key: "cdr".to_owned(),
            id: CallRecord::parse(body).unwrap_or_default().call,
            body,
        }
    }
}
