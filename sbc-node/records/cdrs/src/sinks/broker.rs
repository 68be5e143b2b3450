//! Delivers CDRs or events to RabbitMQ, as one message each.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sbc_amqp::{BrokerConfig, Confirmation, Message, Publisher};
use sbc_record::CallRecord;

use super::spool::StoredEvent;
use super::target::{Fault, Opening, Target, TargetConfig};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AmqpConfig {
    pub broker: BrokerConfig,
    /// If there are any, it gets the events whose kinds begin like one of these, and no CDRs.
    pub events: Vec<String>,
}

impl TargetConfig for AmqpConfig {
    fn open(&self, _: Opening<'_>) -> anyhow::Result<Arc<dyn Target>> {
        let publisher = Publisher::new(&self.broker)?;
        Ok(Arc::new(Broker { publisher, has_events: !self.events.is_empty() }))
    }

    fn events(&self) -> &[String] {
        &self.events
    }
}

struct Broker {
    publisher: Publisher,
    /// The records are events, and not CDRs.
    has_events: bool,
}

impl Target for Broker {
    fn deliver<'a>(&'a self, records: &'a mut Vec<String>) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(self.publish(records))
    }

    fn judges_each_record(&self) -> bool {
        true
    }
}

impl Broker {
    /// Publishes the records, and removes those that are confirmed.
    async fn publish(&self, records: &mut Vec<String>) -> Result<(), Fault> {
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
