//! Retransmitting a 2xx after a takeover. The caller may not have received it before its node died,
//! so the new node sends it until the ACK comes (RFC 3261 §13.3.1.4).
//!
//! The record does not say whether the ACK came, because that would double the writes of every
//! call. So the new node retransmits the 2xx of each call answered less than 64·T1 ago. A caller
//! that has sent its ACK already sends it again (§13.2.2.4). A caller that sends no ACK keeps its
//! call; if it is dead, the media timeout ends the call.

use std::time::Duration;

use bytes::Bytes;

use crate::b2bua::call::{Call, CallTimer, Repeat};
use crate::b2bua::env::{Cx, TIMER_LEFT};
use crate::b2bua::restore::wants_body;
use crate::contract::{Destination, ReplicatedCall};
use crate::media::Side;
use crate::net::{Target, Transport};
use crate::transaction::{OkDue, OkRetransmit};

impl Repeat {
    /// Whether this 2xx answers the INVITE with this CSeq.
    pub(crate) fn is_of(&self, seq: u32) -> bool {
        self.seq == seq
    }
}

impl Call {
    /// Starts to retransmit the 2xx of a call that was answered shortly before the takeover.
    pub(crate) fn repeat_answer(&mut self, cx: &mut Cx<'_>, record: &ReplicatedCall) {
        let Some(answer) = &record.answer else { return };
        let timers = cx.env.txn.config().timers;
        let age = Duration::from_millis(cx.unix_ms().saturating_sub(record.answered_ms));
        if age >= timers.t1 * 64 {
            return;
        }
        // The bytes are the same, so a caller that has the 2xx takes this for a retransmission.
        let body = self.a.sdp.local().map(|sdp| &sdp[..]).filter(|_| wants_body(&answer.head));
        let ok = Bytes::from([&answer.head, body.unwrap_or_default()].concat());
        let local = self.a.hop.target.local;
        let target = Target { local, ..Target::new(Transport::Udp, answer.source) };
        let dest = Destination::Target { interface: self.a.hop.interface, target };
        cx.transmit(self.recipient(Side::A), dest, ok.clone());
        let key = self.key;
        let Some(up) = self.up_mut() else { return };
        let schedule = OkRetransmit::new(cx.now, &timers);
        let timer = cx.arm(schedule.deadline(), key, CallTimer::Repeat);
        up.repeat = Some(Box::new(Repeat { ok, dest, seq: answer.seq, schedule, timer }));
    }

    /// The 2xx is due for retransmission, or 64·T1 have passed.
    pub(crate) fn repeat_timer(&mut self, cx: &mut Cx<'_>) {
        let timers = cx.env.txn.config().timers;
        let key = self.key;
        let Some(up) = self.up_mut() else { return cx.bug(TIMER_LEFT) };
        let Some(repeat) = &mut up.repeat else { return cx.bug(TIMER_LEFT) };
        let due = repeat.schedule.due(cx.now, &timers);
        if due == OkDue::GiveUp {
            up.repeat = None;
            return;
        }
        repeat.timer = cx.arm(repeat.schedule.deadline(), key, CallTimer::Repeat);
        if due == OkDue::Send {
            let dest = repeat.dest;
            let ok = repeat.ok.clone();
            cx.transmit(self.recipient(Side::A), dest, ok);
        }
    }

    /// Stops retransmitting the 2xx, because the ACK with this CSeq came.
    pub(crate) fn end_repeat(&mut self, cx: &mut Cx<'_>, seq: u32) {
        let is_acked = |repeat: &mut Box<Repeat>| repeat.is_of(seq);
        if let Some(repeat) = self.up_mut().and_then(|up| up.repeat.take_if(is_acked)) {
            cx.env.timers.cancel(repeat.timer);
        }
    }
}
