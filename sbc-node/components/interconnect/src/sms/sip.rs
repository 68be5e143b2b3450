//! The gateway as a SIP peer: it takes the core's MESSAGEs, and sends its own.

use std::time::Duration;

use bytes::Bytes;
use sbc_core::contract::{Input, RETURN_PATH_HEADER};
use sbc_core::net::{Flow, INTERNAL, Transport};
use sbc_core::shard::InternalCall;
use sbc_core::sip::push_escaped;
use sbc_core::sip::{self, Builder, HeaderName, MAX_FORWARDS, Message, Method};
use sbc_edge::shard::command::Command;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::centre::Centre;
use super::letter::Incoming;

/// Longer than timer F, after which the core answers for a silent phone.
const STATUS_WITHIN: Duration = Duration::from_secs(40);

impl Centre {
    /// With a full queue the message is lost, like a datagram.
    pub(super) fn send_to_core(&self, shard: usize, flow: Flow, data: Bytes) {
        if let Some(shard) = self.shards.handles.get(shard) {
            let _ = shard.command(Command::Input(Input::Here { flow, data }));
        }
    }

    /// Gives a message to the routes of the trunk, or a receipt to its sender. Returns the final status; `None` without one.
    pub(super) async fn send_to_user(&self, message: &Incoming) -> Option<u16> {
        let InternalCall { shard, interface, call_id, .. } =
            self.shards.ask_any(|core, _, _| core.name_internal_call()).await??;
        let peer = self.config.peer;
        let uri = |user: &str, host: std::net::IpAddr| {
            let mut uri = "sip:".to_owned();
            push_escaped(&mut uri, if user.is_empty() { "anonymous" } else { user });
            format!("{uri}@{host}")
        };
        let to = uri(&message.to, INTERNAL.ip());
        let token = rand::random::<u64>();
        let mut out = Builder::request(&Method::Message, &*to);
        out.header(HeaderName::Via, &*format!("SIP/2.0/UDP {peer};branch=z9hG4bK{token:x}"))
            .header(HeaderName::MaxForwards, MAX_FORWARDS)
            .header(
                HeaderName::From,
                &*format!("<{}>;tag={token:x}", uri(&message.from, peer.ip())),
            )
            .header(HeaderName::To, &*format!("<{to}>"))
            .header(HeaderName::CallId, &*call_id)
            .header(HeaderName::CSeq, "1 MESSAGE");
        if let Some(path) = &message.return_path {
            out.other(RETURN_PATH_HEADER, path.as_str());
        }
        let data = out.finish_with(&message.content_type, message.body.as_bytes());

        let (sender, status) = oneshot::channel();
        self.requests.lock().retain(|_, waiter| !waiter.is_closed());
        self.requests.lock().insert(call_id, sender);
        let flow = Flow {
            interface,
            transport: Transport::Udp,
            local: INTERNAL,
            remote: peer,
            conn: None,
        };
        self.send_to_core(usize::try_from(shard).ok()?, flow, data);
        timeout(STATUS_WITHIN, status).await.ok()?.ok()
    }

    /// Takes the response to a request of [`Centre::send_to_user`].
    pub(super) fn take_response(&self, response: &Message) -> Option<()> {
        let status = response.status().filter(|status| *status >= 200)?;
        self.requests.lock().remove(response.call_id().ok()?)?.send(status).ok()
    }
}

pub(super) fn response(request: &Message, (status, reason): (u16, &str)) -> Bytes {
    let mut out = sip::response(request, status, reason, Some("sms"), None);
    match status {
        405 => _ = out.header(HeaderName::Allow, "MESSAGE, OPTIONS"),
        415 => _ = out.header(HeaderName::Accept, "text/plain, message/cpim"),
        _ => {}
    }
    out.finish()
}
