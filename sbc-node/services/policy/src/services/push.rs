//! Wakes phones: passes push notifications (RFC 8599) to the operator's server, which knows the
//! push services.
//!
//! ```text
//! {"event": "wake", "reason": "call", "user": "alice@example.com",
//!  "provider": "apns", "param": "…", "device": "…",
//!  "call_id": "…", "caller": "+4930123", "caller_name": "Bob"}
//! ```

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sbc_contract::consult::{Wake, WakeReason};
use sbc_http::{Endpoint, Service};
use serde_json::json;

/// `[registrar.push]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushConfig {
    pub endpoint: Endpoint,
    /// The time that the server may take to answer.
    pub deadline: Duration,
}

/// The operator's server for push notifications.
pub struct Push {
    pub config: PushConfig,
    service: Service,
    pub sent: AtomicU64,
    pub failed: AtomicU64,
}

impl Push {
    /// # Errors
    /// The configuration of the service is invalid.
    pub fn new(config: &PushConfig) -> anyhow::Result<Push> {
        let service = Service::new(&config.endpoint)?;
        let (sent, failed) = Default::default();
        Ok(Push { config: config.clone(), service, sent, failed })
    }

    /// Whether the server has taken the notification.
    pub async fn wake(&self, wake: &Wake) -> bool {
        let body = body(wake);
        // Each notification has its own idempotency key.
        let key = format!("{:016x}", rand::random::<u64>());
        let sending = self.service.deliver(&key, body);
        let problem = match tokio::time::timeout(self.config.deadline, sending).await {
            Ok(Ok(answer)) if (200..300).contains(&answer.status) => None,
            Ok(Ok(answer)) => Some(format!("status {}", answer.status)),
            Ok(Err(error)) => Some(format!("{error:#}")),
            Err(_) => Some("no answer in time".to_owned()),
        };
        let count = if problem.is_none() { &self.sent } else { &self.failed };
        count.fetch_add(1, Ordering::Relaxed);
        if let Some(problem) = &problem {
            tracing::warn!(user = %wake.user, "a phone was not woken: {problem}");
        }
        problem.is_none()
    }
}

fn body(wake: &Wake) -> Vec<u8> {
    let Wake { user, target, reason, call } = wake;
    let reason = match reason {
        WakeReason::Call => "call",
        WakeReason::Message => "message",
        WakeReason::Refresh => "refresh",
    };
    let mut body = json!({
        "event": "wake",
        "reason": reason,
        "user": user,
        "provider": target.provider,
        "param": target.param,
        "device": target.device,
    });
    if let Some(call) = call {
        body["call_id"] = json!(call.call_id);
        body["caller"] = json!(call.caller);
        body["caller_name"] = json!(call.caller_name);
    }
    body.to_string().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sbc_contract::consult::WakeCall;
    use sbc_contract::registrar::PushTarget;

    #[test]
    fn the_server_gets_what_the_phone_has_registered() {
        let target =
            PushTarget { provider: "apns".into(), param: "T.app".into(), device: "00fc\"".into() };
        let user = "alice@example.com".into();
        let wake = Wake { user, target, reason: WakeReason::Refresh, call: None };
        let read = |wake| serde_json::from_slice::<serde_json::Value>(&body(wake)).expect("JSON");
        let wanted = json!({"event": "wake", "user": "alice@example.com", "provider": "apns",
            "reason": "refresh", "param": "T.app", "device": "00fc\""});
        assert_eq!(read(&wake), wanted);

        let call =
            WakeCall { call_id: "c1".into(), caller: "+4930123".into(), caller_name: "Bob".into() };
        let wake = Wake { reason: WakeReason::Call, call: Some(call), ..wake.clone() };
        let got = read(&wake);
        assert_eq!(
            [&got["call_id"], &got["caller"], &got["caller_name"]],
            ["c1", "+4930123", "Bob"]
        );
    }
}
