//! Reliable provisional responses (RFC 3262): the RSeq numbers that we send and receive. The call
//! sends, retransmits and handles PRACK.

use std::time::{Duration, Instant};

use bytes::Bytes;

/// Our reliable provisional response that waits for its PRACK.
#[derive(Clone, Debug)]
pub struct Unacknowledged {
    pub rseq: u32,
    pub status: u16,
    pub response: Bytes,
    /// Whether it carries an SDP.
    pub described: bool,
    /// Current retransmission interval (T1, doubled each time, RFC 3262 §3).
    pub interval: Duration,
    pub next: Instant,
    /// After 64·T1 the INVITE is refused with a 5xx.
    pub give_up: Instant,
}

/// The RSeq numbers that we send as UAS of an INVITE.
#[derive(Clone, Debug, Default)]
pub struct Outgoing {
    last: u32,
    pub waiting: Option<Unacknowledged>,
}

impl Outgoing {
    /// Continues after the last RSeq that another node sent.
    pub fn after(last: u32) -> Self {
        Outgoing { last, waiting: None }
    }

    /// The last RSeq sent; 0 before the first.
    pub fn last(&self) -> u32 {
        self.last
    }

    /// The next RSeq, starting at 1 (§3 requires 1 to 2^31 - 1).
    pub fn next_rseq(&mut self) -> u32 {
        self.last += 1;
        self.last
    }

    /// Stores a response that was just sent until its PRACK arrives.
    pub fn wait_for(
        &mut self,
        rseq: u32,
        status: u16,
        (response, described): (Bytes, bool),
        now: Instant,
        t1: Duration,
    ) {
        self.waiting = Some(Unacknowledged {
            rseq,
            status,
            response,
            described,
            interval: t1,
            next: now + t1,
            give_up: now + t1 * 64,
        });
    }

    /// Returns the response that a PRACK acknowledges, by its RAck number; the caller has checked
    /// CSeq and method. `None` if no response with that number waits: answer 481 (RFC 3262 §3).
    pub fn acknowledge(&mut self, rseq: u32) -> Option<Unacknowledged> {
        self.waiting.take_if(|waiting| waiting.rseq == rseq)
    }
}

/// The treatment of a received reliable provisional response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incoming {
    /// The next in order: process it and send PRACK.
    Next,
    /// A retransmission, or out of order: drop it. The peer retransmits a response that gets no
    /// PRACK (RFC 3262 §4).
    Drop,
}

/// Checks an RSeq received in an early dialog; `last` is the last one accepted there.
pub fn take_rseq(last: &mut Option<u32>, got: u32) -> Incoming {
    match *last {
        None => {}
        Some(seen) if got == seen.wrapping_add(1) => {}
        Some(_) => return Incoming::Drop,
    }
    *last = Some(got);
    Incoming::Next
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc3262_3_a_prack_acknowledges_only_what_waits() {
        let mut out = Outgoing::default();
        let now = Instant::now();
        let rseq = out.next_rseq();
        let response = (Bytes::from_static(b"x"), false);
        out.wait_for(rseq, 180, response, now, Duration::from_millis(500));
        assert!(out.acknowledge(rseq + 1).is_none());
        assert_eq!(out.acknowledge(rseq).map(|w| w.status), Some(180));
        assert!(out.acknowledge(rseq).is_none());
        assert_eq!(out.next_rseq(), rseq + 1);
    }

    #[test]
    fn rfc3262_4_out_of_order_is_dropped() {
        let mut last = None;
        assert_eq!(take_rseq(&mut last, 7), Incoming::Next);
        assert_eq!(take_rseq(&mut last, 7), Incoming::Drop);
        assert_eq!(take_rseq(&mut last, 9), Incoming::Drop);
        assert_eq!(take_rseq(&mut last, 8), Incoming::Next);
    }
}
