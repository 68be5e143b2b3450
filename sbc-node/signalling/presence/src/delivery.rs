//! The delivery policy for the NOTIFY and MESSAGE requests that the SBC itself sends to phones.
//!
//! - **Size.** A request above 1,300 bytes goes by TCP if its phone has no NAT (RFC 3261 §18.1.1). A phone
//!   behind NAT accepts no connection, so a document that has parts is spread over several NOTIFYs. Anything
//!   else leaves in IP fragments, which many routers drop.
//! - **Retry.** After a 500 or 503 the request is sent again, a bounded number of times.
//! - **No blocking.** A request in fragments gets only a short time for its response. Its loss says nothing
//!   about the phone, so later requests are still sent.

use std::time::Duration;

use super::WatcherRoute;
use crate::net::{Flow, Target};
use crate::registrar::{LocatedContact, Reach};
use crate::sip::Message;
use crate::transaction::UDP_LIMIT;

/// The first NOTIFY leaves this long after the answer to SUBSCRIBE, which another shard sends: some
/// phones ignore a NOTIFY that comes before it.
pub(super) const FIRST_NOTIFY_DELAY: Duration = Duration::from_millis(10);
/// The time for the response to a request in IP fragments. It covers four transmissions.
pub const FRAGMENTS_TIMEOUT: Duration = Duration::from_secs(5);
/// The bytes of watchers or contacts that leave room in a datagram for the headers and the rest of the document.
pub(super) const DATAGRAM_ELEMENTS_MAX: usize = 400;
/// The repetitions of one request.
pub(super) const RETRIES_MAX: u8 = 5;
/// A phone's Retry-After is cut to this range, so that it causes neither a loop nor a long silence.
const WAIT_MIN: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The result of a NOTIFY or of the delivery of a stored message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotifyResult {
    /// A final status other than 500 and 503.
    Answered(u16),
    /// 500 or 503, with its Retry-After: the phone cannot take the request now (RFC 3261 §21.5).
    Busy(Option<Duration>),
    /// No answer in time.
    Silent,
    /// No answer to a request that was sent in IP fragments.
    FragmentsLost,
    /// It could not be sent.
    Unsent,
}

impl NotifyResult {
    /// `None` for a provisional response.
    pub fn of_response(response: &Message) -> Option<NotifyResult> {
        match response.status().unwrap_or(500) {
            ..200 => None,
            500 | 503 => Some(NotifyResult::Busy(response.retry_after())),
            status => Some(NotifyResult::Answered(status)),
        }
    }

    /// Puts silence down to lost fragments, if the request `is_fragmented`.
    #[must_use]
    pub fn in_fragments(self, is_fragmented: bool) -> NotifyResult {
        if is_fragmented && self == NotifyResult::Silent {
            NotifyResult::FragmentsLost
        } else {
            self
        }
    }
}

/// The wait before a refused request is sent again; `None` if it has had all its `retries`.
pub(super) fn retry_delay(retries: u8, retry_after: Option<Duration>) -> Option<Duration> {
    if retries >= RETRIES_MAX {
        return None;
    }
    let backoff = WAIT_MIN * (1 << retries);
    Some(retry_after.unwrap_or(backoff).clamp(WAIT_MIN, WAIT_MAX))
}

impl WatcherRoute {
    /// Whether only datagrams reach the watcher, so that a large request cannot switch to TCP.
    pub fn is_datagram_only(&self) -> bool {
        !self.flow.transport.is_reliable() && (self.natted || self.flow.conn.is_some())
    }

    /// Whether a request may be split into IP fragments on this route.
    pub fn needs_fragments(&self, request: &[u8]) -> bool {
        self.is_datagram_only() && request.len() > UDP_LIMIT
    }

    /// The route to a registered contact, whose next hop is `target`.
    pub fn of_contact(contact: &LocatedContact, target: &Target) -> WatcherRoute {
        let flow = Flow {
            interface: contact.interface(),
            transport: target.transport,
            local: contact.local,
            remote: target.addr,
            conn: None,
        };
        WatcherRoute { flow, natted: matches!(contact.reach, Reach::Flow(_)) }
    }
}
