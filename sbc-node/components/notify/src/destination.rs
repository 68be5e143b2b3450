//! The webhook or syslog server of a receiver, behind one interface.

use std::sync::Arc;
use std::time::Duration;

use sbc_config::notify::{DestinationConfig, SyslogConfig, SyslogTransport, WebhookFormat};
use tokio::time::timeout;

use crate::failure::DeliveryError;
use crate::format::chat;
use crate::message::Message;
use crate::outbox::Pace;
use crate::syslog::{self, Connection};
use crate::webhook::Webhook;

/// `sbc-admin` waits a little longer for the tests of another node.
const ATTEMPT_WITHIN: Duration = Duration::from_secs(10);
const BATCH_MAX: usize = 100;

pub(crate) enum Destination {
    Webhook(Box<Webhook>),
    Syslog(SyslogConfig),
}

impl Destination {
    /// # Errors
    /// The authorities cannot be read.
    pub(crate) fn new(config: &DestinationConfig) -> anyhow::Result<Destination> {
        Ok(match config {
            DestinationConfig::Webhook(webhook) => {
                Destination::Webhook(Box::new(Webhook::new(webhook)?))
            }
            DestinationConfig::Syslog(syslog) => Destination::Syslog(syslog.clone()),
        })
    }

    pub(crate) fn pace(&self) -> Pace {
        match self {
            Destination::Webhook(webhook) => match webhook.format {
                WebhookFormat::Json => Pace { batch_max: BATCH_MAX, has_checks: false },
                WebhookFormat::Alertmanager => Pace { batch_max: BATCH_MAX, has_checks: true },
                WebhookFormat::Chat => Pace { batch_max: chat::LINES_MAX, has_checks: false },
            },
            Destination::Syslog(config) => {
                Pace { batch_max: BATCH_MAX, has_checks: config.transport != SyslogTransport::Udp }
            }
        }
    }

    /// Whether the receiver forgets an open alarm unless it is repeated.
    pub(crate) fn needs_repetition(&self) -> bool {
        matches!(self, Destination::Webhook(it) if it.format == WebhookFormat::Alertmanager)
    }

    /// Makes one attempt, and returns the receiver's answer. The caller keeps `connection` between attempts.
    pub(crate) async fn deliver(
        &self,
        connection: &mut Option<Connection>,
        node: &str,
        messages: &[Arc<Message>],
    ) -> Result<String, DeliveryError> {
        let attempt = async {
            match self {
                Destination::Webhook(webhook) => webhook.post(node, messages).await,
                Destination::Syslog(config) => {
                    let sent = syslog::send(config, connection, node, messages).await;
                    sent.map(str::to_owned).map_err(|error| DeliveryError::unavailable(&error))
                }
            }
        };
        let late = || format!("no answer within {} s", ATTEMPT_WITHIN.as_secs());
        let result = timeout(ATTEMPT_WITHIN, attempt).await;
        result.unwrap_or_else(|_| Err(DeliveryError::Unavailable(late())))
    }
}
