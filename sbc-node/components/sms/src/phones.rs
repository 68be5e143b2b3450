//! Sends texts and receipts to their users, as MESSAGEs for the core.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand::Rng as _;
use sbc_contract::DeliveryStatus;
use sbc_contract::sip::Message;

use crate::contract::{Output, Request};
use crate::shared::{ForUsers, SharedState, Step};
use crate::turns::Turns;

/// An older message is not tried again.
const WAIT_MAX_MS: u64 = 3 * 24 * 3_600_000;
/// The messages of a queue that are under way to users. One for a silent phone takes half a minute.
const MESSAGES_MAX: usize = 256;
/// Longer than timer F, after which the core answers for a silent phone.
const STATUS_WITHIN: Duration = Duration::from_secs(40);
const USER_AGAIN_AFTER: Duration = Duration::from_secs(30);
/// The pause before a deletion is repeated.
const UNWRITTEN_FOR: Duration = Duration::from_secs(1);
/// Beyond this number, the oldest message that could not be deleted is sent again.
const UNDELETED_MAX: usize = 20_000;

#[derive(Default)]
pub(crate) struct Phones {
    /// The gateway's own requests, by their tag.
    requests: BTreeMap<String, Pending>,
    /// The keys of the messages that users have had, and whose deletion has failed.
    undeleted: BTreeSet<String>,
}

struct Pending {
    queue: ForUsers,
    key: String,
    until: Instant,
}

impl Phones {
    pub(crate) fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    /// Takes the end of a [`Step::Finish`].
    pub(crate) fn finished(
        &mut self,
        shared: &mut SharedState,
        queue: ForUsers,
        key: &str,
        is_written: bool,
    ) {
        if is_written {
            return turns(shared, queue).release(key);
        }
        let until = shared.now.at + UNWRITTEN_FOR;
        turns(shared, queue).pause(key, until);
        if self.undeleted.len() >= UNDELETED_MAX {
            self.undeleted.pop_first();
        }
        self.undeleted.insert(key.to_owned());
    }

    /// Gives up on requests without a response. The holder also sends the messages whose turn it is.
    pub(crate) fn work(&mut self, shared: &mut SharedState, is_sender: bool) {
        let now = shared.now.at;
        for (_, pending) in self.requests.extract_if(.., |_, pending| pending.until <= now) {
            turns(shared, pending.queue).pause(&pending.key, now + USER_AGAIN_AFTER);
        }
        if !is_sender {
            return;
        }
        for queue in [ForUsers::Texts, ForUsers::Reports] {
            while let Some(key) = turns(shared, queue).next(now, MESSAGES_MAX) {
                self.send(shared, queue, key);
            }
        }
        debug_assert!(self.requests.len() <= 2 * MESSAGES_MAX, "the window is exceeded");
    }

    pub(crate) fn deadline(&self, shared: &SharedState, is_sender: bool) -> Option<Instant> {
        let pauses = [&shared.incoming.turns, &shared.reports.turns].map(Turns::deadline);
        let pauses = pauses.into_iter().flatten().filter(|_| is_sender);
        self.requests.values().map(|pending| pending.until).chain(pauses).min()
    }

    fn send(&mut self, shared: &mut SharedState, queue: ForUsers, key: String) {
        if self.undeleted.remove(&key) {
            return finish(shared, queue, key);
        }
        let message = match queue {
            ForUsers::Texts => shared.incoming.rows.get(&key),
            ForUsers::Reports => shared.reports.rows.get(&key).map(|report| report.0),
        };
        let Some(message) = message else { return finish(shared, queue, key) };
        let tag = format!("{:x}", shared.rng.next_u64());
        self.requests
            .insert(tag.clone(), Pending { queue, key, until: shared.now.at + STATUS_WITHIN });
        shared.out.push_back(Output::Request(Request { peer: shared.config.peer, tag, message }));
    }

    pub(crate) fn take_response(&mut self, shared: &mut SharedState, response: &Message) {
        let Some(status) = response.status().filter(|status| *status >= 200) else { return };
        let pending = self.requests.remove(response.from_tag());
        let Some(Pending { queue, key, .. }) = pending else { return };
        let is_overdue = shared.age_ms(&key).is_some_and(|age_ms| age_ms > WAIT_MAX_MS);
        let delivery_status = match status {
            200..=299 => DeliveryStatus::Received,
            408 | 480 | 486 | 500 | 502..=504 if is_overdue => DeliveryStatus::Expired,
            408 | 480 | 486 | 500 | 502..=504 => {
                let until = shared.now.at + USER_AGAIN_AFTER;
                return turns(shared, queue).pause(&key, until);
            }
            _ => DeliveryStatus::Dropped,
        };
        match delivery_status {
            DeliveryStatus::Received => shared.counts.received += 1,
            _ => shared.counts.dropped += 1,
        }
        if matches!(queue, ForUsers::Texts)
            && let Some(text) = shared.incoming.rows.get(&key)
        {
            let said = (status >= 300).then(|| status.to_string());
            shared.record_came(&key, [&text.from, &text.to], delivery_status, said);
        }
        finish(shared, queue, key);
    }
}

fn finish(shared: &mut SharedState, queue: ForUsers, key: String) {
    let write = match queue {
        ForUsers::Texts => shared.incoming.rows.delete(&key),
        ForUsers::Reports => shared.reports.rows.delete(&key),
    };
    shared.begin(Step::Finish(queue, key), write);
}

fn turns(shared: &mut SharedState, queue: ForUsers) -> &mut Turns {
    match queue {
        ForUsers::Texts => &mut shared.incoming.turns,
        ForUsers::Reports => &mut shared.reports.turns,
    }
}
