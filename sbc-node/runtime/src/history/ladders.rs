//! The messages of calls in progress, in bounded memory. Only when a call ends is it known whether
//! its ladder is worth storing.
//!
//! Call [`Ladders::push`] for each message and [`Ladders::end`] for each CDR, then store what
//! [`Ladders::due`] returns and confirm it by [`Ladders::note_stored`].
//! Times are Unix milliseconds.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use hashbrown::HashMap;
use prost::Message as _;
use sbc_cluster::NodeId;
use sbc_contract::Trace;
use sbc_contract::call_id::CallId;
use sbc_proto::admin::v1 as pb;

use super::events;

/// The most messages kept per call. Beyond that, messages are dropped from the middle.
const RUNGS_MAX: usize = 100;
/// A longer message is cut. Every datagram stays whole, and with it its `Content-Length` in a capture.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// The memory that a rung or a ladder takes besides the text of messages.
const OVERHEAD_BYTES: usize = 192;
/// A call's CDR is written at its BYE or rejection. The last responses arrive within this time.
const LAST_ANSWERS_MS: u64 = 1_000;
/// The last retransmissions come within this time after a ladder was closed: a little more than
/// 64·T1.
const RETRANSMISSIONS_MS: u64 = 40_000;
/// Another node gets the messages of a call once they are this old. Most failed calls are over by then.
const SHARE_AFTER_MS: u64 = 1_000;

/// One line of a ladder. Most are never stored, so messages are converted late.
#[derive(Clone, Debug)]
pub(super) enum Rung {
    Message(Arc<Trace>),
    Event(Box<pb::TraceEvent>),
}

impl Rung {
    pub(super) fn message(mut trace: Arc<Trace>) -> Rung {
        Arc::make_mut(&mut trace).data.detach();
        Rung::Message(trace)
    }

    /// The rung as it is stored and shown.
    pub(super) fn event(&self) -> pb::TraceEvent {
        match self {
            Rung::Message(trace) => {
                let mut event = events::trace(trace);
                if event.message.len() > MESSAGE_BYTES_MAX {
                    event.message.truncate(MESSAGE_BYTES_MAX);
                    event.summary.push_str(", cut");
                }
                event
            }
            Rung::Event(event) => (**event).clone(),
        }
    }

    fn at_ms(&self) -> u64 {
        match self {
            Rung::Message(trace) => trace.at_ms,
            Rung::Event(event) => event.at_ms,
        }
    }

    fn bytes(&self) -> usize {
        OVERHEAD_BYTES
            + match self {
                Rung::Message(trace) => trace.data.size_bytes(),
                Rung::Event(event) => event.encoded_len(),
            }
    }
}

/// The rungs of a call in the form that is stored and sent.
pub(super) fn stored((call, rungs): &(CallId, Vec<Rung>)) -> pb::StoredLadder {
    pb::StoredLadder { call: call.to_string(), events: rungs.iter().map(Rung::event).collect() }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    InProgress,
    /// To be stored once the last answers have come.
    Ended,
    /// Its rungs so far are stored. Later ones, such as the retransmissions of a BYE that gets no
    /// answer, are stored as a second part.
    Stored,
    /// Complete or dropped. The ladder is empty and takes no more messages.
    Closed,
}

#[derive(Debug)]
struct Ladder {
    state: State,
    began_ms: u64,
    rungs: Vec<Rung>,
    /// Messages that were removed from the middle.
    left_out: u64,
    /// The number of trailing rungs that have not been sent to another node.
    unshared: usize,
    /// The node that has the call, if it is another one.
    origin: Option<NodeId>,
}

/// The ladders of many calls.
#[derive(Debug)]
pub(super) struct Ladders {
    ladders: HashMap<CallId, Ladder>,
    by_age: BTreeSet<(u64, CallId)>,
    /// The calls with unshared rungs, by the time of the first one.
    unshared: VecDeque<(u64, CallId)>,
    /// The ended, the stored and the closed calls, ordered by the time at which they entered that state.
    ended: VecDeque<(u64, CallId)>,
    stored: VecDeque<(u64, CallId)>,
    closed: VecDeque<(u64, CallId)>,
    bytes: usize,
    bytes_max: usize,
    evicted: u64,
    /// The last time at which messages of unknown calls were lost on their way here.
    overflowed_ms: u64,
}

impl Ladders {
    /// At `bytes_max` the oldest ladders are dropped: a call that has lasted is least likely to fail.
    pub(super) fn new(bytes_max: usize) -> Ladders {
        Ladders {
            ladders: HashMap::new(),
            by_age: BTreeSet::new(),
            unshared: VecDeque::new(),
            ended: VecDeque::new(),
            stored: VecDeque::new(),
            closed: VecDeque::new(),
            bytes: 0,
            bytes_max,
            evicted: 0,
            overflowed_ms: 0,
        }
    }

    /// The memory in use, and the number of ladders that were dropped for lack of it.
    pub(super) fn figures(&self) -> (usize, u64) {
        (self.bytes, self.evicted)
    }

    pub(super) fn note_overflow(&mut self, at_ms: u64) {
        self.overflowed_ms = at_ms;
    }

    pub(super) fn push(&mut self, now_ms: u64, call: CallId, rung: Rung) {
        let ladder = self.ladders.entry(call).or_insert_with(|| {
            self.by_age.insert((now_ms, call));
            self.bytes += OVERHEAD_BYTES;
            Ladder {
                state: State::InProgress,
                began_ms: now_ms,
                rungs: Vec::new(),
                left_out: 0,
                unshared: 0,
                origin: None,
            }
        });
        if ladder.state == State::Closed {
            return;
        }
        if ladder.rungs.len() >= RUNGS_MAX {
            self.bytes -= ladder.rungs.remove(RUNGS_MAX / 2).bytes();
            ladder.left_out += 1;
        }
        self.bytes += rung.bytes();
        ladder.rungs.push(rung);
        if ladder.unshared == 0 {
            // Bound the queue: nothing drains it on a node that shares no ladders.
            if self.unshared.len() >= self.bytes_max / OVERHEAD_BYTES {
                self.unshared.pop_front();
            }
            self.unshared.push_back((now_ms, call));
        }
        ladder.unshared = (ladder.unshared + 1).min(ladder.rungs.len());
        while self.bytes > self.bytes_max
            && let Some((_, oldest)) = self.by_age.first().copied()
        {
            let dropped = self.remove(oldest);
            self.evicted += u64::from(dropped.is_some_and(|ladder| !ladder.rungs.is_empty()));
        }
    }

    fn remove(&mut self, call: CallId) -> Option<Ladder> {
        let ladder = self.ladders.remove(&call)?;
        self.by_age.remove(&(ladder.began_ms, call));
        self.bytes -= OVERHEAD_BYTES + ladder.rungs.iter().map(Rung::bytes).sum::<usize>();
        Some(ladder)
    }

    pub(super) fn is_in_progress(&self, call: CallId) -> bool {
        self.ladders.get(&call).is_some_and(|ladder| ladder.state == State::InProgress)
    }

    /// The rungs of a call, with a note where some were left out.
    pub(super) fn rungs(&self, call: CallId) -> Vec<Rung> {
        let Some(ladder) = self.ladders.get(&call) else { return Vec::new() };
        let mut rungs = ladder.rungs.clone();
        if ladder.left_out > 0
            && let Some(before) = rungs.get(RUNGS_MAX / 2 - 1)
        {
            let text = format!("{} messages are left out", ladder.left_out);
            let note = events::note(before.at_ms(), call, None, text);
            rungs.insert(RUNGS_MAX / 2, Rung::Event(Box::new(note)));
        }
        if rungs.first().is_some_and(|first| first.at_ms() <= self.overflowed_ms) {
            let text = "Messages may be missing: the history was too busy".to_owned();
            rungs.push(Rung::Event(Box::new(events::note(self.overflowed_ms, call, None, text))));
        }
        rungs
    }

    /// The call is over here, and its ladder is to be stored.
    pub(super) fn end(&mut self, now_ms: u64, call: CallId) {
        if let Some(ladder) = self.ladders.get_mut(&call)
            && ladder.state == State::InProgress
        {
            ladder.state = State::Ended;
            self.ended.push_back((now_ms, call));
        }
    }

    /// The rungs that [`Ladders::due`] has returned are stored.
    pub(super) fn note_stored(&mut self, now_ms: u64, call: CallId) {
        let Some(ladder) = self.ladders.get_mut(&call) else { return };
        match ladder.state {
            State::Ended => {
                ladder.state = State::Stored;
                ladder.left_out = 0;
                let rungs = std::mem::take(&mut ladder.rungs);
                self.bytes -= rungs.iter().map(Rung::bytes).sum::<usize>();
                self.stored.push_back((now_ms, call));
            }
            State::Stored => self.close(now_ms, call),
            // It has come back from another node in the meantime.
            State::InProgress | State::Closed => {}
        }
    }

    /// The ladder is complete, or not wanted.
    pub(super) fn close(&mut self, now_ms: u64, call: CallId) {
        if let Some(ladder) = self.ladders.get_mut(&call)
            && ladder.state != State::Closed
        {
            ladder.state = State::Closed;
            self.bytes -= std::mem::take(&mut ladder.rungs).iter().map(Rung::bytes).sum::<usize>();
            self.closed.push_back((now_ms, call));
        }
    }

    /// A call that had ended here has come back from another node.
    pub(super) fn reopen(&mut self, call: CallId) {
        if let Some(ladder) = self.ladders.get_mut(&call) {
            ladder.state = State::InProgress;
        }
    }

    /// Forgets the calls whose last retransmissions are over.
    pub(super) fn forget_closed(&mut self, now_ms: u64) {
        while let Some((_, call)) =
            self.closed.pop_front_if(|(at_ms, _)| *at_ms + RETRANSMISSIONS_MS <= now_ms)
        {
            if self.ladders.get(&call).is_some_and(|ladder| ladder.state == State::Closed) {
                self.remove(call);
            }
        }
    }

    /// At most `max` ladders of ended calls whose last answers have come by `now_ms`, or their
    /// second parts.
    pub(super) fn due(&mut self, now_ms: u64, max: usize) -> Vec<(CallId, Vec<Rung>)> {
        let mut due = Vec::new();
        while due.len() < max
            && let Some((_, call)) =
                self.ended.pop_front_if(|(at_ms, _)| *at_ms + LAST_ANSWERS_MS <= now_ms)
        {
            if self.ladders.get(&call).is_some_and(|ladder| ladder.state == State::Ended) {
                due.push((call, self.rungs(call)));
            }
        }
        while due.len() < max
            && let Some((stored_ms, call)) =
                self.stored.pop_front_if(|(at_ms, _)| *at_ms + RETRANSMISSIONS_MS <= now_ms)
        {
            match self.ladders.get(&call).filter(|ladder| ladder.state == State::Stored) {
                Some(ladder) if ladder.rungs.is_empty() => self.close(stored_ms, call),
                Some(_) => due.push((call, self.rungs(call))),
                None => {}
            }
        }
        due
    }

    /// The rungs of calls in progress that no other node has got, up to about `bytes_max`.
    pub(super) fn take_unshared(
        &mut self,
        now_ms: u64,
        bytes_max: usize,
    ) -> Vec<(CallId, Vec<Rung>)> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some((_, call)) =
                self.unshared.pop_front_if(|(at_ms, _)| *at_ms + SHARE_AFTER_MS <= now_ms)
        {
            let Some(ladder) = self.ladders.get_mut(&call) else { continue };
            let first = ladder.rungs.len().saturating_sub(std::mem::take(&mut ladder.unshared));
            let rungs = ladder.rungs.get(first..).unwrap_or_default();
            if ladder.state == State::InProgress && !rungs.is_empty() {
                bytes += rungs.iter().map(Rung::bytes).sum::<usize>();
                taken.push((call, rungs.to_vec()));
            }
        }
        taken
    }

    pub(super) fn set_origin(&mut self, call: CallId, node: NodeId) {
        if let Some(ladder) = self.ladders.get_mut(&call) {
            ladder.origin = Some(node);
        }
    }

    /// Ends the calls in progress whose origin is not among the `live` nodes.
    pub(super) fn end_orphans(&mut self, now_ms: u64, live: &[NodeId]) {
        for (call, ladder) in &mut self.ladders {
            let is_orphan = ladder.origin.is_some_and(|origin| !live.contains(&origin));
            if is_orphan && ladder.state == State::InProgress {
                ladder.state = State::Ended;
                self.ended.push_back((now_ms, *call));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALL: CallId = CallId(7);

    fn rung(text: impl ToString) -> Rung {
        Rung::Event(Box::new(events::note(5, CALL, None, text.to_string())))
    }

    fn texts(ladders: &[(CallId, Vec<Rung>)]) -> Vec<String> {
        ladders.iter().flat_map(|ladder| stored(ladder).events).map(|event| event.note).collect()
    }

    #[test]
    fn a_ladder_waits_for_the_last_answer_and_later_retransmissions_are_a_second_part() {
        let mut ladders = Ladders::new(1 << 20);
        ladders.push(0, CALL, rung("BYE"));
        ladders.end(10, CALL);
        ladders.push(20, CALL, rung("200"));
        assert!(ladders.due(LAST_ANSWERS_MS, 9).is_empty());
        assert_eq!(texts(&ladders.due(10 + LAST_ANSWERS_MS, 9)), ["BYE", "200"]);
        ladders.note_stored(2_000, CALL);
        ladders.push(3_000, CALL, rung("BYE again"));
        assert!(!ladders.is_in_progress(CALL) && ladders.due(9_000, 9).is_empty());
        let later_ms = 2_000 + RETRANSMISSIONS_MS;
        assert_eq!(texts(&ladders.due(later_ms, 9)), ["BYE again"]);
        ladders.note_stored(later_ms, CALL);
        ladders.push(later_ms, CALL, rung("too late"));
        assert!(ladders.rungs(CALL).is_empty());
        ladders.forget_closed(later_ms + RETRANSMISSIONS_MS);
        assert_eq!((ladders.figures(), ladders.by_age.len()), ((0, 0), 0));
    }

    #[test]
    fn a_ladder_without_later_messages_has_no_second_part() {
        let mut ladders = Ladders::new(1 << 20);
        ladders.push(0, CALL, rung("BYE"));
        ladders.end(0, CALL);
        assert_eq!(ladders.due(LAST_ANSWERS_MS, 9).len(), 1);
        ladders.note_stored(0, CALL);
        assert!(ladders.due(RETRANSMISSIONS_MS, 9).is_empty());
        ladders.forget_closed(RETRANSMISSIONS_MS);
        assert_eq!(ladders.figures(), (0, 0));
    }

    #[test]
    fn a_long_ladder_keeps_its_beginning_and_its_end() {
        let mut ladders = Ladders::new(1 << 20);
        (0..130).for_each(|number| ladders.push(0, CALL, rung(number)));
        let texts = texts(&[(CALL, ladders.rungs(CALL))]);
        assert_eq!(texts[49..52], ["49", "30 messages are left out", "80"]);
        assert_eq!((texts.len(), texts[100].as_str()), (101, "129"));
    }

    #[test]
    fn a_ladder_says_that_messages_were_lost_after_its_beginning() {
        let mut ladders = Ladders::new(1 << 20);
        ladders.push(0, CALL, rung("INVITE"));
        for (overflowed_ms, rungs) in [(4, 1), (6, 2)] {
            ladders.note_overflow(overflowed_ms);
            assert_eq!(ladders.rungs(CALL).len(), rungs);
        }
    }

    #[test]
    fn the_oldest_ladders_make_room() {
        let mut ladders = Ladders::new(10_000);
        for call in 0..1_000 {
            ladders.push(call, CallId(call), rung("INVITE"));
            assert!(ladders.bytes <= 10_000 && ladders.unshared.len() <= 10_000 / OVERHEAD_BYTES);
        }
        assert!(ladders.is_in_progress(CallId(999)) && !ladders.is_in_progress(CallId(0)));
        assert_eq!(ladders.evicted + ladders.ladders.len() as u64, 1_000);
    }

    #[test]
    fn each_message_of_a_call_that_lasts_is_shared_once() {
        let mut ladders = Ladders::new(1 << 20);
        ladders.push(0, CALL, rung("INVITE"));
        ladders.push(0, CallId(8), rung("refused"));
        ladders.end(5, CallId(8));
        assert!(ladders.take_unshared(SHARE_AFTER_MS - 1, 1_000).is_empty());
        assert_eq!(texts(&ladders.take_unshared(SHARE_AFTER_MS, 1_000)), ["INVITE"]);
        ladders.push(2_000, CALL, rung("200"));
        ladders.push(2_001, CALL, rung("ACK"));
        assert_eq!(texts(&ladders.take_unshared(9_000, 1_000)), ["200", "ACK"]);
        assert!(ladders.take_unshared(99_000, 1_000).is_empty());
    }
}
