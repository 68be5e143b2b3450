//! Runs the SIP core as the machine of a shard.

use std::time::Instant;

use bytes::Bytes;
use sbc_contract::media::Anchor;
use sbc_contract::net::Flow;
use sbc_contract::sip::{self, HeaderName, Limits, Method};
use sbc_contract::{DynCore, Input, Output, WallClock};

use super::Machine;

/// The Retry-After of a refused request, in seconds (RFC 3261 §20.33).
const RETRY_AFTER: u32 = 5;

impl Machine for DynCore {
    fn handle(&mut self, now: Instant, input: Input, anchor: &mut dyn Anchor) {
        self.as_mut().handle(now, input, anchor);
    }

    fn handle_messages(
        &mut self,
        now: Instant,
        messages: &mut Vec<(Flow, Bytes)>,
        anchor: &mut dyn Anchor,
    ) {
        self.as_mut().handle_batch(now, messages, anchor);
    }

    fn poll(&mut self) -> Option<Output> {
        self.as_mut().poll()
    }

    fn deadline(&self) -> Option<Instant> {
        self.as_ref().deadline()
    }

    fn follow_clock(&mut self, reading: WallClock) {
        self.as_mut().follow_clock(reading);
    }

    fn owner(&self, flow: &Flow, data: &[u8], shards: usize) -> Option<usize> {
        let shard = self.hint_at(flow, data).shard(u32::try_from(shards).unwrap_or(u32::MAX));
        usize::try_from(shard).ok()
    }

    fn accepts_data(&self, now: Instant, flow: &Flow) -> bool {
        self.as_ref().accepts_data(now, flow)
    }

    fn accepts_connection(&self, now: Instant, flow: &Flow) -> bool {
        self.as_ref().accepts_connection(now, flow)
    }

    fn overloaded(data: &[u8]) -> Option<Bytes> {
        let request = sip::salvage(Bytes::copy_from_slice(data), &Limits::default())?;
        if !request.is_request() || request.method() == Some(&Method::Ack) {
            return None;
        }
        let mut answer = sip::response(&request, 503, "", Some("overload"), None);
        answer.header(HeaderName::RetryAfter, RETRY_AFTER);
        Some(answer.finish())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc3261_20_33_an_overloaded_shard_answers_requests_with_retry_after_but_no_ack() {
        let request = "INVITE sip:x SIP/2.0\r\nVia: SIP/2.0/UDP h;branch=z9hG4bK1\r\n\
             From: <sip:a@x>;tag=1\r\nTo: <sip:b@x>\r\nCall-ID: 1\r\nCSeq: 1 INVITE\r\n\
             Content-Length: 0\r\n\r\n";
        let answer = <DynCore as Machine>::overloaded(request.as_bytes()).unwrap();
        let text = std::str::from_utf8(&answer).unwrap();
        assert!(text.starts_with("SIP/2.0 503 Service Unavailable\r\n"), "{text}");
        assert!(text.contains("Retry-After: 5\r\n"), "{text}");
        let ack = request.replace("INVITE", "ACK");
        assert_eq!(<DynCore as Machine>::overloaded(ack.as_bytes()), None);
        assert_eq!(<DynCore as Machine>::overloaded(b"SIP/2.0 200 OK\r\n\r\n"), None);
    }
}
