//! The tracer: finds the call of each message that enters or leaves the shard.
//!
//! No operation reports its messages, so a ladder is the wire: it also has retransmissions, and what
//! the transaction layer sends by itself. A message belongs to a call by our tag in it. The caller's
//! INVITE has no such tag and comes before its call, so its transaction is held until
//! [`Tracer::begin`] names the call. The challenges before it are held in the same way.
//!
//! On a shard that traces no call, the tracer reads no message.

use std::collections::VecDeque;
use std::hash::{BuildHasher, Hash};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hashbrown::{DefaultHashBuilder, HashMap, HashSet};

use crate::call::RecorderId;
use crate::call_id::CallId;
use crate::contract::{Destination, Direction, TraceSide};
use crate::rules::Names;
use crate::sip::Message;

/// Retransmissions end after 64·T1 (RFC 3261 §17). Dialogs and INVITEs are known a little longer.
const REMEMBERED_FOR: Duration = Duration::from_secs(40);
/// The most dialogs and INVITEs that are remembered. The oldest are forgotten first.
const REMEMBERED_MAX: usize = 200_000;
/// The most callers whose messages are held, and their size. The oldest are dropped first.
const CALLERS_MAX: usize = 16_384;
const HELD_BYTES_MAX: usize = 8 << 20;
/// The most messages that are held of one caller. Further ones are dropped.
const HELD_MAX: usize = 32;

/// The call and the side that a message belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Traced {
    pub(crate) call: CallId,
    pub(crate) side: TraceSide,
}

/// A message as it was on the wire.
#[derive(Debug)]
pub struct Sighting {
    pub(crate) at: Instant,
    pub(crate) direction: Direction,
    pub(crate) destination: Destination,
    pub(crate) data: Bytes,
    /// The rules that have changed it: before it was sent, or after it was received.
    pub(crate) rules: Names,
}

impl Sighting {
    pub fn new(at: Instant, direction: Direction, destination: Destination, data: Bytes) -> Self {
        Sighting { at, direction, destination, data, rules: Names::new() }
    }
}

/// Something that is remembered with its call.
#[derive(Hash)]
pub(super) enum Known<'a> {
    /// Our tag in a dialog that has ended.
    Tag(&'a str),
    Recorder(RecorderId),
    /// A caller's INVITE, with its responses, its CANCEL and the ACK of its failure.
    Invite(u64),
}

/// The hashes by which a message is found again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Keys {
    /// Call-ID and From tag, which a caller keeps after a challenge (RFC 3261 §8.1.3.5).
    caller: u64,
    /// The same with branch and CSeq number (RFC 3261 §9.1, §17.1.1.3).
    transaction: u64,
    cseq: u32,
    /// The same with method and status.
    message: u64,
}

/// The messages of a caller that has no call yet.
struct Held {
    since: Instant,
    messages: Vec<(Keys, Sighting)>,
}

/// Call [`Tracer::observe`] for each message, then drain [`Tracer::poll`].
#[derive(Default)]
pub struct Tracer {
    /// An operator watches all calls.
    pub watches_all: bool,
    /// The calls with a lower id are traced, which samples a share. The largest value traces all.
    pub sample_below: u64,
    /// The same for the ladders of the proxy.
    pub proxied_below: u64,
    /// The calls that operators watch, whose number the edge limits.
    watched: HashSet<CallId>,
    hasher: DefaultHashBuilder,
    remembered: HashMap<u64, (Instant, Traced)>,
    remembered_order: VecDeque<(Instant, u64)>,
    held: HashMap<u64, Held>,
    held_order: VecDeque<(Instant, u64)>,
    held_bytes: usize,
    /// The rules that have changed messages that are about to leave.
    outbound_rules: Vec<(Keys, Names)>,
    ready: VecDeque<(Traced, Keys, Sighting)>,
}

impl Tracer {
    pub fn is_on(&self) -> bool {
        self.sample_below > 0 || self.watches_all || !self.watched.is_empty()
    }

    pub(crate) fn traces(&self, call: CallId) -> bool {
        let is_sampled = call.0 < self.sample_below || self.sample_below == u64::MAX;
        is_sampled || self.watches_all || self.watched.contains(&call)
    }

    pub fn has_watchers(&self) -> bool {
        self.watches_all || !self.watched.is_empty()
    }

    pub fn traces_proxied(&self, ladder: CallId) -> bool {
        let is_sampled = ladder.0 < self.proxied_below || self.proxied_below == u64::MAX;
        is_sampled || self.watches_all || self.watched.contains(&ladder)
    }

    /// An operator begins or ceases to watch a call, or all calls.
    pub(crate) fn watch(&mut self, call: Option<CallId>, on: bool) {
        match (call, on) {
            (None, _) => self.watches_all = on,
            (Some(call), true) => _ = self.watched.insert(call),
            (Some(call), false) => _ = self.watched.remove(&call),
        }
        if !self.is_on() {
            *self = Tracer { proxied_below: self.proxied_below, ..Tracer::default() };
        }
    }

    fn keys(&self, message: &Message) -> Keys {
        let (cseq, method) = message.cseq().map_or((0, ""), |cseq| (cseq.number, cseq.method));
        let caller = self.hasher.hash_one((message.call_id().unwrap_or(""), message.from_tag()));
        let transaction = self.hasher.hash_one((caller, message.branch(), cseq));
        let message = self.hasher.hash_one((transaction, method, message.status()));
        Keys { caller, transaction, cseq, message }
    }

    /// Takes a message from the wire. `live` finds a dialog that has not ended by our tag.
    pub(super) fn observe(
        &mut self,
        message: &Message,
        mut sighting: Sighting,
        live: impl FnOnce(&str) -> Option<Traced>,
    ) {
        let is_peers = message.is_request() == (sighting.direction == Direction::Received);
        let our_tag = if is_peers { message.to_tag() } else { Some(message.from_tag()) };
        let of_dialog = our_tag.and_then(|tag| live(tag).or_else(|| self.ended_dialog(tag)));
        let is_of_invite = is_peers
            && message.cseq().is_ok_and(|cseq| matches!(cseq.method, "INVITE" | "CANCEL" | "ACK"));
        if !is_of_invite && !of_dialog.is_some_and(|traced| self.traces(traced.call)) {
            return;
        }
        let keys = self.keys(message);
        if sighting.direction == Direction::Sent
            && let Some(at) = self.outbound_rules.iter().position(|(own, _)| *own == keys)
        {
            sighting.rules = self.outbound_rules.swap_remove(at).1;
        }
        if !is_of_invite {
            return self.report(of_dialog, keys, sighting);
        }
        let traced = self.recall(&Known::Invite(keys.transaction)).or(of_dialog);
        match traced {
            None => self.hold(keys, sighting, message.is_request() && our_tag.is_none()),
            Some(traced) => {
                // The INVITE is not remembered if it has rung for long, or began on another node.
                // Its CANCEL is then held until a response names the dialog.
                if self.holds(keys) {
                    self.release(sighting.at, keys, traced);
                }
                self.report(Some(traced), keys, sighting);
            }
        }
    }

    /// Names the call of a caller's INVITE, which was received at or before `now`.
    pub(crate) fn begin(
        &mut self,
        now: Instant,
        call: CallId,
        destination: Destination,
        invite: &Message,
    ) {
        if !self.is_on() {
            return;
        }
        let traced = Traced { call, side: TraceSide::A };
        let keys = self.keys(invite);
        let known = self.recall(&Known::Invite(keys.transaction));
        let is_seen = self.holds(keys) || known.is_some_and(|known| known.call == call);
        self.release(now, keys, traced);
        self.remember(now, &Known::Invite(keys.transaction), traced);
        // A flood of other INVITEs has displaced it, it cannot be parsed completely, or it repeats one
        // that was refused without a transaction.
        if !is_seen {
            self.take_back(invite);
            let sighting =
                Sighting::new(now, Direction::Received, destination, invite.as_written().clone());
            self.report(Some(traced), keys, sighting);
        }
    }

    /// Notes the rules that have changed a message after it was received.
    pub(super) fn note_inbound_rules(&mut self, received: &Message, rules: Names) {
        if !self.is_on() {
            return;
        }
        let keys = self.keys(received);
        let held = self.held.get_mut(&keys.caller).into_iter().flat_map(|held| &mut held.messages);
        let held = held.map(|(own, sighting)| (*own, sighting));
        let ready = self.ready.iter_mut().map(|(_, own, sighting)| (*own, sighting));
        if let Some((_, sighting)) = ready.chain(held).find(|(own, _)| *own == keys) {
            sighting.rules = rules;
        }
    }

    /// Notes the rules that have made a message that is about to leave.
    pub(super) fn note_outbound_rules(&mut self, changed: &Message, rules: Names) {
        if self.is_on() {
            let keys = self.keys(changed);
            self.outbound_rules.push((keys, rules));
        }
    }

    /// Takes back a message that was just received, because it will be received again: by the node
    /// that has its call, or by this one.
    pub fn take_back(&mut self, received: &Message) {
        if !self.is_on() {
            return;
        }
        let keys = self.keys(received);
        if let Some(at) = self.ready.iter().rposition(|(_, own, _)| *own == keys) {
            self.ready.remove(at);
        } else if let Some(held) = self.held.get_mut(&keys.caller)
            && let Some(at) = held.messages.iter().rposition(|(own, _)| *own == keys)
        {
            self.held_bytes -= held.messages.remove(at).1.data.len();
        }
    }

    /// The next message of a traced call. Call it when no message waits to be sent.
    pub(super) fn poll(&mut self) -> Option<(Traced, Sighting)> {
        self.outbound_rules.clear();
        self.ready.pop_front().map(|(traced, _, sighting)| (traced, sighting))
    }

    fn report(&mut self, traced: Option<Traced>, keys: Keys, sighting: Sighting) {
        if let Some(traced) = traced
            && self.traces(traced.call)
        {
            self.ready.push_back((traced, keys, sighting));
        }
    }

    fn ended_dialog(&self, tag: &str) -> Option<Traced> {
        let of_recorder = || self.recall(&Known::Recorder(RecorderId::of_tag(tag)?));
        self.recall(&Known::Tag(tag)).or_else(of_recorder)
    }

    /// Keeps the call of a dialog that has ended, for its last messages.
    pub(super) fn dialog_ended(&mut self, now: Instant, dialog: &Known<'_>, traced: Traced) {
        if self.traces(traced.call) {
            self.remember(now, dialog, traced);
        }
    }

    fn remember(&mut self, now: Instant, known: &Known<'_>, traced: Traced) {
        let key = self.hasher.hash_one(known);
        self.remembered.insert(key, (now, traced));
        self.remembered_order.push_back((now, key));
    }

    fn recall(&self, known: &Known<'_>) -> Option<Traced> {
        self.remembered.get(&self.hasher.hash_one(known)).map(|(_, traced)| *traced)
    }

    fn holds(&self, keys: Keys) -> bool {
        let mut held = self.held.get(&keys.caller).into_iter().flat_map(|held| &held.messages);
        held.any(|(own, _)| own.transaction == keys.transaction)
    }

    /// Only a request outside a dialog `may_begin` a call.
    fn hold(&mut self, keys: Keys, mut sighting: Sighting, may_begin: bool) {
        if may_begin && !self.held.contains_key(&keys.caller) {
            self.held.insert(keys.caller, Held { since: sighting.at, messages: Vec::new() });
            self.held_order.push_back((sighting.at, keys.caller));
        }
        if let Some(held) = self.held.get_mut(&keys.caller)
            && held.messages.len() < HELD_MAX
        {
            // A received message is part of a much larger buffer.
            sighting.data = Bytes::copy_from_slice(&sighting.data);
            self.held_bytes += sighting.data.len();
            held.messages.push((keys, sighting));
        }
    }

    /// Gives a call the held messages of an INVITE and of those before it. Another INVITE with the
    /// same CSeq is a fork, and makes a call of its own.
    fn release(&mut self, now: Instant, invite: Keys, traced: Traced) {
        let Some(mut held) = self.held.remove(&invite.caller) else { return };
        let is_own = |(own, _): &mut (Keys, Sighting)| {
            own.transaction == invite.transaction || own.cseq < invite.cseq
        };
        // They came before all that this input has sent.
        let is_sent = |(_, _, own): &(Traced, Keys, Sighting)| own.direction == Direction::Sent;
        let first_sent = self.ready.iter().position(is_sent).unwrap_or(self.ready.len());
        let mut later = self.ready.split_off(first_sent);
        for (keys, sighting) in held.messages.extract_if(.., is_own) {
            self.held_bytes -= sighting.data.len();
            // The ACK of a challenge may come after the next INVITE.
            if keys.transaction != invite.transaction {
                self.remember(now, &Known::Invite(keys.transaction), traced);
            }
            self.report(Some(traced), keys, sighting);
        }
        self.ready.append(&mut later);
        if !held.messages.is_empty() {
            self.held.insert(invite.caller, held);
        }
    }

    /// Forgets what is too old or too much. Call it after each input.
    pub(super) fn expire(&mut self, now: Instant) {
        let is_old = |since: Instant| now.saturating_duration_since(since) >= REMEMBERED_FOR;
        while let Some(&(since, key)) = self.remembered_order.front()
            && (is_old(since) || self.remembered_order.len() > REMEMBERED_MAX)
        {
            self.remembered_order.pop_front();
            if self.remembered.get(&key).is_some_and(|(latest, _)| *latest == since) {
                self.remembered.remove(&key);
            }
        }
        while let Some(&(since, caller)) = self.held_order.front()
            && (is_old(since)
                || self.held_order.len() > CALLERS_MAX
                || self.held_bytes > HELD_BYTES_MAX)
        {
            self.held_order.pop_front();
            if self.held.get(&caller).is_some_and(|held| held.since == since)
                && let Some(held) = self.held.remove(&caller)
            {
                let sizes = held.messages.iter().map(|(_, sighting)| sighting.data.len());
                self.held_bytes -= sizes.sum::<usize>();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::{InterfaceId, Target, Transport};
    use crate::sip::{Limits, parse};

    fn destination() -> Destination {
        let target = Target::new(Transport::Udp, "192.0.2.1:5060".parse().unwrap());
        Destination::Target { interface: InterfaceId(0), target }
    }

    fn invite(caller: usize, branch: &str) -> Message {
        let text = format!(
            "INVITE sip:b@h SIP/2.0\r\nVia: SIP/2.0/UDP a;branch=z9hG4bK{branch}\r\n\
             From: <sip:a@h>;tag=1\r\nTo: <sip:b@h>\r\nCall-ID: {caller}\r\nCSeq: 1 INVITE\r\n\
             Content-Length: 0\r\n\r\n"
        );
        parse(text.into(), &Limits::NONE).unwrap()
    }

    fn receive(tap: &mut Tracer, now: Instant, message: &Message) {
        let sighting =
            Sighting::new(now, Direction::Received, destination(), message.as_written().clone());
        tap.observe(message, sighting, |_| None);
        tap.expire(now);
    }

    fn calls(tap: &mut Tracer) -> Vec<u64> {
        std::iter::from_fn(|| tap.poll()).map(|(traced, _)| traced.call.0).collect()
    }

    #[test]
    fn the_forks_of_one_invite_keep_their_own_calls() {
        let (mut tap, now) = (Tracer { sample_below: 3, ..Tracer::default() }, Instant::now());
        let forks = ["a", "b", "unsampled"].map(|branch| invite(0, branch));
        forks.iter().for_each(|fork| receive(&mut tap, now, fork));
        for (call, fork) in (1..).zip(&forks) {
            tap.begin(now, CallId(call), destination(), fork);
        }
        forks.iter().for_each(|fork| receive(&mut tap, now, fork));
        assert_eq!(calls(&mut tap), [1, 2, 1, 2]);
        assert_eq!((tap.held.len(), tap.held_bytes), (0, 0));
    }

    #[test]
    fn a_flood_of_invites_is_bounded_and_costs_no_call_its_invite() {
        let (mut tap, now) = (Tracer { watches_all: true, ..Tracer::default() }, Instant::now());
        for caller in 0..CALLERS_MAX + 10 {
            receive(&mut tap, now, &invite(caller, "a"));
        }
        assert_eq!(tap.held.len(), CALLERS_MAX);
        tap.begin(now, CallId(7), destination(), &invite(0, "a"));
        assert_eq!(calls(&mut tap), [7]);
        tap.expire(now + REMEMBERED_FOR);
        assert_eq!((tap.held.len(), tap.held_bytes, tap.remembered.len()), (0, 0, 0));
    }
}
