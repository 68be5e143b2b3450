//! Stored messages for users who are offline (RFC 3428): stored within limits, and delivered one
//! after the other when a phone registers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::notifier::NotifyResult;
use super::{Due, Presence, PresenceReply, StoredMessage, Value};
use crate::sip::{HeaderName, Message, NameAddr};

/// The bytes that one message takes besides its texts.
const OVERHEAD: usize = 128;
/// Typing notifications (RFC 3994), which are useless if delivered later.
const COMPOSING: &str = "application/im-iscomposing+xml";

/// The messages that wait for one user, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    waiting: VecDeque<Waits>,
    /// The first message is on its way.
    underway: bool,
}

#[derive(Debug)]
struct Waits {
    /// Ids increase with the time of sending.
    id: u64,
    until: Instant,
    kept: StoredMessage,
}

impl Waits {
    fn bytes(&self) -> usize {
        let StoredMessage { from, content_type, body, .. } = &self.kept;
        OVERHEAD + from.len() + content_type.len() + body.len()
    }
}

impl Inbox {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

/// A message to deliver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub aor: Arc<str>,
    pub id: u64,
    pub message: StoredMessage,
}

impl Presence {
    /// Stores a MESSAGE for an offline user. Returns 202 or a refusal. `salt` is a fresh random
    /// number.
    pub fn keep(&mut self, now: Instant, aor: &str, message: &Message, salt: u64) -> PresenceReply {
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
        let from = message.from().map(|f| NameAddr::new(f.display_raw, f.uri_str, "").to_string());
        let sent_ms = self.unix_ms(now);
        let kept = StoredMessage {
            from: from.unwrap_or_default().into(),
            content_type: content_type.into(),
            body: message.body_bytes(),
            sent_ms,
            until_ms: self.unix_ms(now + life),
        };
        // Two nodes may store messages in the same millisecond.
        let id = sent_ms << 16 | salt & 0xffff;
        let waits = Waits { id, until: now + life, kept };
        let bytes = waits.bytes();
        let aor = self.name_of(aor);
        let before = self.resources.get(&*aor).map(|r| &r.inbox.waiting);
        let count = before.map_or(0, VecDeque::len);
        let held: usize = before.into_iter().flatten().map(Waits::bytes).sum();
        let refusal = match () {
            () if bytes > policy.bytes => Some((413, "")),
            () if count >= policy.count || held + bytes > policy.bytes => {
                Some((480, "Too Many Messages Wait For This User"))
            }
            () if self.kept_bytes + bytes > policy.bytes_in_all => {
                Some((480, "Too Many Messages Wait"))
            }
            () => None,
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

    /// A phone of the user has registered: sends the first message that waits.
    pub fn deliver(&mut self, aor: &str) {
        let Some((aor, resource)) = self.resources.get_key_value(aor) else { return };
        let aor = aor.clone();
        let Some(first) = resource.inbox.waiting.front().filter(|_| !resource.inbox.underway)
        else {
            return;
        };
        let delivery = Delivery { aor: aor.clone(), id: first.id, message: first.kept.clone() };
        self.due.push_back(Due::Deliver(Box::new(delivery)));
        if let Some(resource) = self.resources.get_mut(&*aor) {
            resource.inbox.underway = true;
        }
    }

    /// Handles the result of a delivery. If the message was accepted or refused for good, the next
    /// one follows. Otherwise it waits until a phone registers.
    pub fn delivered(&mut self, aor: &Arc<str>, id: u64, outcome: NotifyResult) {
        if let Some(resource) = self.resources.get_mut(&**aor) {
            resource.inbox.underway = false;
        }
        match outcome {
            NotifyResult::Answered(200..=299) => self.stats.messages_delivered += 1,
            // The phone cannot accept this message, now or later.
            NotifyResult::Answered(400 | 405 | 406 | 413 | 415 | 488 | 493 | 501 | 513 | 606) => {
                self.stats.messages_dropped += 1;
            }
            NotifyResult::Answered(_) | NotifyResult::Silent | NotifyResult::Unsent => return,
        }
        self.take_out(aor, |waits| waits.id == id);
        self.store(aor, Value::Message { id, held: None }, None);
        self.deliver(aor);
        self.tidy(aor);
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
        let stored = self.resources.get(&**aor).into_iter().flat_map(|r| &r.inbox.waiting);
        let ids: Vec<u64> = stored.map(|message| message.id).collect();
        for id in ids {
            self.store(aor, Value::Message { id, held: None }, None);
        }
        self.stats.messages_dropped += self.take_out(aor, |_| true);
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
        self.take_out(aor, |waits| waits.id == id);
        if let Some(kept) = held {
            let until = self.instant(kept.until_ms);
            if until > now {
                self.put(aor, Waits { id, until, kept: *kept });
            }
        }
        self.tidy(aor);
    }
}
