//! Sends texts and receipts to their users, as MESSAGEs for the core.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand::Rng as _;
use sbc_contract::TextFate;
use sbc_contract::sip::Message;

use crate::contract::{Output, Request};
use crate::folders::{Folders, ForUsers, Step};
use crate::turns::Turns;

/// An older message is not tried again.
const WAIT_MAX_MS: u64 = 3 * 24 * 3_600_000;
/// The messages of a folder that are under way to users. One for a silent phone takes half a minute.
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
    folder: ForUsers,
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
        folders: &mut Folders,
        folder: ForUsers,
        key: &str,
        is_written: bool,
    ) {
        if is_written {
            return turns(folders, folder).release(key);
        }
        let until = folders.now.at + UNWRITTEN_FOR;
        turns(folders, folder).pause(key, until);
        if self.undeleted.len() >= UNDELETED_MAX {
            self.undeleted.pop_first();
        }
        self.undeleted.insert(key.to_owned());
    }

    /// Gives up on requests without a response. The holder also sends the messages whose turn it is.
    pub(crate) fn work(&mut self, folders: &mut Folders, is_sender: bool) {
        let now = folders.now.at;
        for (_, pending) in self.requests.extract_if(.., |_, pending| pending.until <= now) {
            turns(folders, pending.folder).pause(&pending.key, now + USER_AGAIN_AFTER);
        }
        if !is_sender {
            return;
        }
        for folder in [ForUsers::Texts, ForUsers::Reports] {
            while let Some(key) = turns(folders, folder).next(now, MESSAGES_MAX) {
                self.send(folders, folder, key);
            }
        }
        debug_assert!(self.requests.len() <= 2 * MESSAGES_MAX, "the window is exceeded");
    }

    pub(crate) fn deadline(&self, folders: &Folders, is_sender: bool) -> Option<Instant> {
        let pauses = [&folders.incoming.turns, &folders.reports.turns].map(Turns::deadline);
        let pauses = pauses.into_iter().flatten().filter(|_| is_sender);
        self.requests.values().map(|pending| pending.until).chain(pauses).min()
    }

    fn send(&mut self, folders: &mut Folders, folder: ForUsers, key: String) {
        if self.undeleted.remove(&key) {
            return finish(folders, folder, key);
        }
        let message = match folder {
            ForUsers::Texts => folders.incoming.rows.get(&key),
            ForUsers::Reports => folders.reports.rows.get(&key).map(|report| report.0),
        };
        let Some(message) = message else { return finish(folders, folder, key) };
        let tag = format!("{:x}", folders.rng.next_u64());
        self.requests
            .insert(tag.clone(), Pending { folder, key, until: folders.now.at + STATUS_WITHIN });
        folders.out.push_back(Output::Request(Request { peer: folders.config.peer, tag, message }));
    }

    pub(crate) fn take_response(&mut self, folders: &mut Folders, response: &Message) {
        let Some(status) = response.status().filter(|status| *status >= 200) else { return };
        let pending = self.requests.remove(response.from_tag());
        let Some(Pending { folder, key, .. }) = pending else { return };
        let is_overdue = folders.age_ms(&key).is_some_and(|age_ms| age_ms > WAIT_MAX_MS);
        let fate = match status {
            200..=299 => TextFate::Received,
            408 | 480 | 486 | 500 | 502..=504 if is_overdue => TextFate::Expired,
            408 | 480 | 486 | 500 | 502..=504 => {
                let until = folders.now.at + USER_AGAIN_AFTER;
                return turns(folders, folder).pause(&key, until);
            }
            _ => TextFate::Dropped,
        };
        match fate {
            TextFate::Received => folders.fates.received += 1,
            _ => folders.fates.dropped += 1,
        }
        if matches!(folder, ForUsers::Texts)
            && let Some(text) = folders.incoming.rows.get(&key)
        {
            let said = (status >= 300).then(|| status.to_string());
            folders.record_came(&key, [&text.from, &text.to], fate, said);
        }
        finish(folders, folder, key);
    }
}

fn finish(folders: &mut Folders, folder: ForUsers, key: String) {
    let write = match folder {
        ForUsers::Texts => folders.incoming.rows.delete(&key),
        ForUsers::Reports => folders.reports.rows.delete(&key),
    };
    folders.begin(Step::Finish(folder, key), write);
}

fn turns(folders: &mut Folders, folder: ForUsers) -> &mut Turns {
    match folder {
        ForUsers::Texts => &mut folders.incoming.turns,
        ForUsers::Reports => &mut folders.reports.turns,
    }
}
