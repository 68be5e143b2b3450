//! Delivers records to one kind of system each.

use std::net::IpAddr;
use std::sync::Arc;

use sbc_amqp::Publisher;
use sbc_record::CallRecord;
use sbc_sql::{Database, json_array};

use super::accounting::{Accountant, Starts};
use super::broker::Broker;
use super::{Statement, TargetConfig};
use sbc_http::{HttpResponse, Service};

/// Bytes of an answer that go into alarms and logs.
const EXCERPT: usize = 160;

/// The reason why records were not delivered.
#[derive(Debug)]
pub(super) enum Fault {
    /// The system takes nothing now.
    Away(String),
    /// The system fails on these records, or fails altogether.
    Unsure(String),
    /// The system does not want some of these records.
    Refused(String),
    /// The system says that it has these records.
    Known,
}

pub(super) enum Target {
    Http(Box<Service>),
    Sql { database: Database, statement: Statement },
    Accounting(Arc<Accountant>),
    Amqp(Box<Broker>),
}

impl Target {
    /// `starts` are the sessions whose Start waits, `node` and `nas` name this node in Diameter and RADIUS.
    pub(super) fn new(
        config: &TargetConfig,
        starts: &Arc<Starts>,
        (node, nas): (&str, Option<IpAddr>),
    ) -> anyhow::Result<Target> {
        Ok(match config {
            TargetConfig::Http(endpoint) => Target::Http(Box::new(Service::new(endpoint)?)),
            TargetConfig::Sql { database, statement } => {
                Target::Sql { database: Database::new(database)?, statement: statement.clone() }
            }
            TargetConfig::Radius(config) => {
                Target::Accounting(Arc::new(Accountant::radius(config, Arc::clone(starts), nas)))
            }
            TargetConfig::Diameter(config) => Target::Accounting(Arc::new(Accountant::diameter(
                config,
                node,
                Arc::clone(starts),
            )?)),
            TargetConfig::Amqp { broker, events } => {
                let publisher = Publisher::new(broker)?;
                Target::Amqp(Box::new(Broker { publisher, has_events: !events.is_empty() }))
            }
        })
    }

    /// `None` unless the system also follows the calls that are up.
    pub(super) fn accountant(&self) -> Option<Arc<Accountant>> {
        let Target::Accounting(accountant) = self else { return None };
        Some(Arc::clone(accountant))
    }

    /// Whether the system answers for each record by itself, and not for a batch.
    pub(super) fn judges_each_record(&self) -> bool {
        match self {
            Target::Http(_) | Target::Sql { .. } => false,
            Target::Accounting(_) | Target::Amqp(_) => true,
        }
    }

    /// Delivers the records, and removes those that have arrived.
    pub(super) async fn deliver(&self, sink: &str, records: &mut Vec<String>) -> Result<(), Fault> {
        match self {
            Target::Http(service) => {
                let body = json_array(records).into_bytes();
                let answer = service.deliver(&key(sink, records), body).await;
                let answer = answer.map_err(|error| Fault::Away(format!("{error:#}")))?;
                match answer.status {
                    200..=299 => {}
                    409 => return Err(Fault::Known),
                    400 | 413 | 422 => return Err(Fault::Refused(shown(&answer))),
                    // A service may answer 500 because of a single bad record.
                    500 => return Err(Fault::Unsure(shown(&answer))),
                    _ => return Err(Fault::Away(shown(&answer))),
                }
            }
            Target::Sql { database, statement } => {
                let delivery = match statement {
                    Statement::Table(table) => database.insert(table, records).await,
                    Statement::Own(sql) => database.execute(sql, &[&json_array(records)]).await,
                };
                delivery.map_err(|error| match sbc_sql::is_about_data(&error) {
                    true => Fault::Refused(sbc_sql::reason(&error)),
                    false => Fault::Away(sbc_sql::reason(&error)),
                })?;
            }
            Target::Accounting(accountant) => return accountant.stop_all(records).await,
            Target::Amqp(broker) => return broker.deliver(records).await,
        }
        records.clear();
        Ok(())
    }
}

/// The status of an answer and the beginning of its text.
fn shown(answer: &HttpResponse) -> String {
    let text = String::from_utf8_lossy(answer.body.get(..EXCERPT).unwrap_or(&answer.body));
    let text: Vec<&str> = text.split(|c: char| c.is_whitespace() || c.is_control()).collect();
    let text = text.join(" ");
    match text.trim() {
        "" => format!("answered {}", answer.status),
        text => format!("answered {}: {text}", answer.status),
    }
}

/// The key of a batch: records that are sent again have the same key.
fn key(sink: &str, records: &[String]) -> String {
    let call = |record: Option<&String>| {
        let record = record.and_then(|text| CallRecord::parse(text));
        record.unwrap_or_default().call
    };
    format!("{sink}-{}-{}-{}", call(records.first()), call(records.last()), records.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_shown_as_one_short_line() {
        let answer = |status, body: &[u8]| HttpResponse {
            status,
            headers: Default::default(),
            body: body.into(),
        };
        let refusal = answer(422, b"{\n\"error\": \"no price\"\n}\r\n");
        assert_eq!(shown(&refusal), "answered 422: { \"error\": \"no price\" }");
        assert_eq!(shown(&answer(500, b"")), "answered 500");
    }
}
