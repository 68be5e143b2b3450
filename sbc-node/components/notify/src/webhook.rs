//! Posts messages to an HTTP receiver.

use std::sync::Arc;

use sbc_config::notify::{WebhookConfig, WebhookFormat};
use sbc_files::time::unix_ms;
use sbc_http::{Endpoint, Service, StatusCode};

use crate::failure::DeliveryError;
use crate::format::{alertmanager, chat, json};
use crate::message::Message;

pub(crate) struct Webhook {
    service: Service,
    pub(crate) format: WebhookFormat,
}

impl Webhook {
    /// # Errors
    /// The authorities cannot be read.
    pub(crate) fn new(config: &WebhookConfig) -> anyhow::Result<Webhook> {
        let WebhookConfig { url, format, secret, token, ca } = config.clone();
        let endpoint = Endpoint { url: url.expose().to_owned(), ca, secret, token };
        Ok(Webhook { service: Service::new(&endpoint)?, format })
    }

    /// Returns the status. The body of the response is not quoted, because it may repeat the URL.
    pub(crate) async fn post(
        &self,
        node: &str,
        messages: &[Arc<Message>],
    ) -> Result<String, DeliveryError> {
        let body = match self.format {
            WebhookFormat::Json => json::body(node, messages),
            WebhookFormat::Alertmanager => alertmanager::body(node, messages, unix_ms()),
            WebhookFormat::Chat => chat::body(node, messages),
        };
        let response = self.service.deliver(&key(messages), body.to_string().into_bytes()).await;
        outcome(response.map_err(|error| DeliveryError::unavailable(&error))?.status)
    }
}

/// The `Idempotency-Key`. A repeated batch may have grown, and is then another request.
fn key(messages: &[Arc<Message>]) -> String {
    match messages.first() {
        Some(first) => format!("{}-{}", first.id, messages.len()),
        None => format!("{:016x}-0", rand::random::<u64>()),
    }
}

fn outcome(status: u16) -> Result<String, DeliveryError> {
    let phrase = StatusCode::from_u16(status).ok().and_then(|code| code.canonical_reason());
    let answer = format!("HTTP {status} {}", phrase.unwrap_or_default()).trim_end().to_owned();
    match status {
        200..300 => Ok(answer),
        // These statuses blame the body. Any other may end when an operator repairs the receiver.
        400 | 413 | 422 => Err(DeliveryError::Rejected(answer)),
        _ => Err(DeliveryError::Unavailable(answer)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_of_the_body_is_final() {
        assert_eq!(outcome(204), Ok("HTTP 204 No Content".to_owned()));
        assert_eq!(outcome(400), Err(DeliveryError::Rejected("HTTP 400 Bad Request".to_owned())));
        for status in [302, 401, 404, 429, 503, 599] {
            assert!(matches!(outcome(status), Err(DeliveryError::Unavailable(_))), "{status}");
        }
    }
}
