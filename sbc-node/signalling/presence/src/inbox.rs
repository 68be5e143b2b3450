//! Stored messages for users who are offline (RFC 3428): stored within limits, and delivered to each
//! phone one after the other. A message stays until all phones have it that the user had when the
//! first one got it. The caller names each phone by a key.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::delivery::{NotifyResult, retry_delay};
use super::{Due, Presence, PresenceReply, StoredMessage, Value};
use crate::sip::{HeaderName, Message};

/// The bytes that one message takes besides its texts.
const OVERHEAD: usize = 128;
/// Typing notifications (RFC 3994), which are useless if delivered later.
const COMPOSING: &str = "application/im-iscomposing+xml";

/// The messages that wait for one user, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    waiting: VecDeque<Waits>,
    /// The phones to which a message is on its way.
    underway: Vec<u64>,
    /// The phones that have answered 500 or 503.
    retries: Vec<Retry>,
}

/// The repetition of a message for a phone that could not take it.
#[derive(Debug)]
struct Retry {
    phone: u64,
    count: u8,
    /// The phone gets no message before this time, so that its messages keep their order.
    at: Option<Instant>,
}

#[derive(Debug)]
struct Waits {
    /// Ids increase with the time of sending.
    id: u64,
    until: Instant,
    kept: StoredMessage,
    /// The phones that get later messages first. They get this one again after the next REGISTER.
    skipped_for: Vec<u64>,
}

impl Waits {
    fn bytes(&self) -> usize {
        let StoredMessage { envelope, content_type, body, .. } = &self.kept;
        let Envelope { from, called, headers } = envelope;
        OVERHEAD + from.len() + called.len() + headers.len() + content_type.len() + body.len()
    }
}

impl Inbox {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

/// The parts of a MESSAGE besides its body, as the phones of its user may see them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Envelope {
    /// The sender, a name-addr.
    pub from: Box<str>,
    /// The number that was called; empty if it is not known.
    pub called: Box<str>,
    /// Further header lines, each with its CRLF.
    pub headers: Box<str>,
}

/// A message to deliver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub id: u64,
    pub message: StoredMessage,
}

impl Presence {
    /// Stores a MESSAGE, and returns 202 or a refusal. `only_for` names the phones that lack it, if
    /// other phones have got it already. `salt` is a fresh random number.
    pub fn keep(
        &mut self,
        now: Instant,
        aor: &str,
        (message, envelope): (&Message, &Envelope),
        only_for: Option<Vec<u64>>,
        salt: u64,
    ) -> PresenceReply {
        let policy = self.policy.messages;
        let life = message.number(HeaderName::Expires).ok().flatten();
        let life = life.map_or(policy.age, |s| policy.age.min(Duration::from_secs(s.into())));
        let content_type = message.header(HeaderName::ContentType).unwrap_or("text/plain");
        let fleeting = content_type.get(..COMPOSING.len());
        if policy.count == 0
            || life.is_zero()
            || fleeting.is_some_and(|kind| kind.eq_ignore_ascii_case(COMPOSING))
        {
            return PresenceReply::new(480, "");
        }
        let sent_ms = self.unix_ms(now);
        let kept = StoredMessage {
            envelope: envelope.clone(),
            is_seen: only_for.is_some(),
            awaited: only_for.unwrap_or_default(),
            content_type: content_type.into(),
            body: message.body_bytes(),
            sent_ms,
            until_ms: self.unix_ms(now + life),
        };
        // The messages of one millisecond keep their order. The salt keeps those of two nodes apart.
        let last_id = self.waiting(aor).last().map_or(0, |waits| waits.id);
        let id = last_id.max(sent_ms << 16).saturating_add(1 + (salt & 0xffff));
        let waits = Waits { id, until: now + life, kept, skipped_for: Vec::new() };
        let bytes = waits.bytes();
        let aor = self.name_of(aor);
        if bytes <= policy.bytes {
            self.make_room(&aor, bytes);
        }
        let refusal = if bytes > policy.bytes {
            Some((413, ""))
        } else if !self.fits_in_inbox(&aor, bytes) {
            Some((480, "Too Many Messages Wait For This User"))
        } else if self.kept_bytes + bytes > policy.bytes_in_all {
            Some((480, "Too Many Messages Wait"))
        } else {
            None
        };
        if let Some((status, reason)) = refusal {
            self.stats.messages_refused += 1;
            return PresenceReply::new(status, reason);
        }
        self.stats.messages_kept += 1;
        let held = Some(Box::new(waits.kept.clone()));
        self.put(&aor, waits);
        self.store(&aor, Value::Message { id, held }, Some(life));
        PresenceReply::new(202, "")
    }

    fn waiting(&self, aor: &str) -> impl Iterator<Item = &Waits> {
        self.resources.get(aor).into_iter().flat_map(|resource| &resource.inbox.waiting)
    }

    fn fits_in_inbox(&self, aor: &str, bytes: usize) -> bool {
        let policy = self.policy.messages;
        let held: usize = self.waiting(aor).map(Waits::bytes).sum();
        self.waiting(aor).count() < policy.count && held + bytes <= policy.bytes
    }

    /// Drops messages that the user has seen, the oldest first, so that a phone which never wakes
    /// does not fill the inbox.
    fn make_room(&mut self, aor: &Arc<str>, bytes: usize) {
        while !self.fits_in_inbox(aor, bytes) {
            let oldest = self.waiting(aor).find(|waits| waits.kept.is_seen).map(|waits| waits.id);
            let Some(id) = oldest else { return };
            self.stats.messages_dropped += 1;
            self.delete(aor, id);
        }
    }

    fn put(&mut self, aor: &Arc<str>, waits: Waits) {
        self.kept_bytes += waits.bytes();
        self.stats.messages += 1;
        self.expires_at(waits.until, aor);
        let waiting = &mut self.resources.entry(aor.clone()).or_default().inbox.waiting;
        let at = waiting.partition_point(|known| known.id < waits.id);
        waiting.insert(at, waits);
    }

    /// Whether messages wait for any user.
    pub fn has_messages(&self) -> bool {
        self.kept_bytes > 0
    }

    /// A phone of the user has registered: it gets the messages that wait.
    pub fn deliver(&mut self, aor: &str) {
        if let Some(resource) = self.resources.get_mut(aor) {
            resource.inbox.waiting.iter_mut().for_each(|waits| waits.skipped_for.clear());
        }
        if self.waiting(aor).next().is_some() {
            self.due.push_back(Due::Deliver(self.name_of(aor)));
        }
    }

    /// Addresses the messages of a user to the phones that it has now, awake or not.
    pub fn address_messages(&mut self, aor: &Arc<str>, phones: &[u64]) {
        let Some(resource) = self.resources.get_mut(&**aor) else { return };
        resource.inbox.retries.retain(|retry| phones.contains(&retry.phone));
        for Waits { kept, .. } in &mut resource.inbox.waiting {
            match kept.is_seen {
                true => kept.awaited.retain(|phone| phones.contains(phone)),
                false => kept.awaited = phones.to_vec(),
            }
        }
        self.delete_finished(aor);
    }

    /// The next message for a phone; `None` while one is on its way there. The caller reports the
    /// result to [`Presence::delivered`].
    pub fn next_message(&mut self, aor: &str, phone: u64) -> Option<Delivery> {
        let inbox = &mut self.resources.get_mut(aor)?.inbox;
        let is_paused = inbox.retries.iter().any(|it| it.phone == phone && it.at.is_some());
        if is_paused || inbox.underway.contains(&phone) {
            return None;
        }
        let next = inbox.waiting.iter().find(|waits| {
            waits.kept.awaited.contains(&phone) && !waits.skipped_for.contains(&phone)
        })?;
        inbox.underway.push(phone);
        Some(Delivery { id: next.id, message: next.kept.clone() })
    }

    /// Handles the result of a delivery. Returns whether the phone's next message may follow. Otherwise
    /// this one waits for its retry, or until the phone registers.
    pub fn delivered(
        &mut self,
        now: Instant,
        aor: &Arc<str>,
        (id, phone): (u64, u64),
        outcome: NotifyResult,
    ) -> bool {
        let mut retries = 0;
        if let Some(inbox) = self.resources.get_mut(&**aor).map(|resource| &mut resource.inbox) {
            inbox.underway.retain(|other| *other != phone);
            if let Some(at) = inbox.retries.iter().position(|retry| retry.phone == phone) {
                retries = inbox.retries.swap_remove(at).count;
            }
        }
        match outcome {
            NotifyResult::Busy(retry_after) => {
                let Some(delay) = retry_delay(retries, retry_after) else {
                    self.skip_message(aor, id, phone);
                    return true;
                };
                if let Some(resource) = self.resources.get_mut(&**aor) {
                    let retry = Retry { phone, count: retries + 1, at: Some(now + delay) };
                    resource.inbox.retries.push(retry);
                    self.expires_at(now + delay, aor);
                }
                return false;
            }
            NotifyResult::FragmentsLost => {
                self.skip_message(aor, id, phone);
                return true;
            }
            NotifyResult::Answered(200..=299) => self.stats.messages_delivered += 1,
            // The phone cannot accept this message, now or later.
            NotifyResult::Answered(400 | 405 | 406 | 413 | 415 | 488 | 493 | 501 | 513 | 606) => {
                self.stats.messages_dropped += 1;
            }
            NotifyResult::Answered(_) | NotifyResult::Silent | NotifyResult::Unsent => {
                return false;
            }
        }
        // This phone is done with the message. Replicate which phones still lack it, or else delete it.
        let now_ms = self.unix_ms(now);
        let inbox = self.resources.get_mut(&**aor).map(|resource| &mut resource.inbox);
        let found = inbox.and_then(|inbox| inbox.waiting.iter_mut().find(|waits| waits.id == id));
        let Some(Waits { kept, until, .. }) = found else { return true };
        kept.is_seen = true;
        kept.awaited.retain(|other| *other != phone);
        if !kept.awaited.is_empty() {
            let life = until.saturating_duration_since(now).max(Duration::from_secs(1));
            // The time of day may have stepped since the last write.
            kept.until_ms = now_ms + u64::try_from(life.as_millis()).unwrap_or(0);
            let held = Some(Box::new(kept.clone()));
            self.store(aor, Value::Message { id, held }, Some(life));
        }
        self.delete_finished(aor);
        true
    }

    /// Lets the later messages for a phone overtake one that does not reach it.
    fn skip_message(&mut self, aor: &str, id: u64, phone: u64) {
        let Some(resource) = self.resources.get_mut(aor) else { return };
        if let Some(waits) = resource.inbox.waiting.iter_mut().find(|waits| waits.id == id) {
            waits.skipped_for.push(phone);
        }
    }

    /// Resumes the delivery to the phones whose wait after a 500 or 503 is over.
    pub(super) fn retry_messages(&mut self, now: Instant, aor: &Arc<str>) {
        let Some(resource) = self.resources.get_mut(&**aor) else { return };
        for retry in &mut resource.inbox.retries {
            if retry.at.take_if(|at| *at <= now).is_some() {
                self.due.push_back(Due::RetryMessage { aor: aor.clone(), phone: retry.phone });
            }
        }
    }

    /// Deletes the messages that no phone lacks any more.
    fn delete_finished(&mut self, aor: &Arc<str>) {
        let finished = self.waiting(aor).filter(|w| w.kept.is_seen && w.kept.awaited.is_empty());
        let ids: Vec<u64> = finished.map(|waits| waits.id).collect();
        for id in ids {
            self.delete(aor, id);
        }
        self.tidy(aor);
    }

    /// Deletes a message on all nodes.
    fn delete(&mut self, aor: &Arc<str>, id: u64) {
        self.take_out(aor, |waits| waits.id == id);
        self.store(aor, Value::Message { id, held: None }, None);
    }

    /// Removes messages and returns how many there were.
    fn take_out(&mut self, aor: &str, gone: impl Fn(&Waits) -> bool) -> u64 {
        let Some(resource) = self.resources.get_mut(aor) else { return 0 };
        let mut count = 0;
        let mut bytes = 0;
        resource.inbox.waiting.retain(|waits| {
            let goes = gone(waits);
            count += u64::from(goes);
            bytes += if goes { waits.bytes() } else { 0 };
            !goes
        });
        self.kept_bytes -= bytes;
        self.stats.messages -= count;
        count
    }

    /// Deletes all messages of a user, on all nodes.
    pub(super) fn drop_messages(&mut self, aor: &Arc<str>) {
        let ids: Vec<u64> = self.waiting(aor).map(|waits| waits.id).collect();
        for id in ids {
            self.stats.messages_dropped += 1;
            self.delete(aor, id);
        }
    }

    /// The user and the id of each message that `is_wanted` selects.
    pub fn find_messages(
        &self,
        is_wanted: impl Fn(&str, &StoredMessage) -> bool,
    ) -> Vec<(Arc<str>, u64)> {
        let mut found = Vec::new();
        for (aor, resource) in &self.resources {
            let wanted = resource.inbox.waiting.iter().filter(|waits| is_wanted(aor, &waits.kept));
            found.extend(wanted.map(|waits| (aor.clone(), waits.id)));
        }
        found
    }

    /// Deletes one message, on all nodes.
    pub fn drop_message(&mut self, aor: &Arc<str>, id: u64) {
        self.stats.messages_dropped += 1;
        self.delete(aor, id);
        self.tidy(aor);
    }

    pub(super) fn expire_messages(&mut self, now: Instant, aor: &Arc<str>) {
        self.stats.messages_dropped += self.take_out(aor, |waits| waits.until <= now);
    }

    /// Another node has stored or delivered a message.
    pub(super) fn message_written(
        &mut self,
        now: Instant,
        aor: &Arc<str>,
        id: u64,
        held: Option<Box<StoredMessage>>,
    ) {
        let known = self.waiting(aor).find(|waits| waits.id == id && waits.kept.is_seen);
        let lacking = known.map(|waits| waits.kept.awaited.clone());
        self.take_out(aor, |waits| waits.id == id);
        if let Some(mut kept) = held {
            // Two nodes may have delivered the message to different phones at the same time.
            if kept.is_seen
                && let Some(lacking) = lacking
            {
                kept.awaited.retain(|phone| lacking.contains(phone));
            }
            let until = self.instant(kept.until_ms);
            if until > now {
                self.put(aor, Waits { id, until, kept: *kept, skipped_for: Vec::new() });
            }
        }
        self.delete_finished(aor);
    }
}
