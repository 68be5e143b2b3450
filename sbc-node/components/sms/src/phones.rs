//! The gateway as a SIP peer: it takes the core's MESSAGEs, and sends its own.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::Rng as _;
use sbc_core::sip::{self, HeaderName, Limits, Message, Method, parse};

use crate::contract::{Origin, Output, Request};
use crate::folders::{Folders, ForUsers, ROW_TTL, Step};
use crate::letter::Outgoing;
use crate::turns::Turns;

/// The requests whose retransmissions are recognised after their response. They come only while that is due.
const ANSWERED_MAX: usize = 16_384;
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
    /// The MESSAGEs whose rows are being written, by their branch.
    accepting: BTreeMap<String, (Origin, Message)>,
    statuses: BTreeMap<String, u16>,
    /// The branches in `statuses`, the oldest first.
    answered: VecDeque<String>,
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
    pub(crate) fn receive(&mut self, folders: &mut Folders, origin: Origin, data: Bytes) {
        let Ok(message) = parse(data, &Limits::NONE) else { return };
        let status = match message.method() {
            None => return self.take_response(folders, &message),
            Some(Method::Message) => self.take_message(folders, origin, &message),
            Some(Method::Ack) => None,
            Some(Method::Options | Method::Cancel) => Some((200, "")),
            Some(_) => Some((405, "")),
        };
        folders
            .out
            .extend(status.map(|status| Output::Response(origin, response(&message, status))));
    }

    /// Takes the end of a [`Step::Accept`].
    pub(crate) fn accepted(&mut self, folders: &mut Folders, branch: String, is_written: bool) {
        let Some((origin, request)) = self.accepting.remove(&branch) else { return };
        // RFC 3428 §7: a gateway answers 202.
        let status = if is_written { 202 } else { 503 };
        self.remember(branch, status);
        folders.out.push_back(Output::Response(origin, response(&request, (status, ""))));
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

    pub(crate) fn inherit(&mut self, former: Phones) {
        *self = Phones { requests: BTreeMap::new(), ..former };
    }

    /// Gives up on requests without a response. The holder also sends the messages whose turn it is.
    pub(crate) fn work(&mut self, folders: &mut Folders, is_bound: bool) {
        let now = folders.now.at;
        for (_, pending) in self.requests.extract_if(.., |_, pending| pending.until <= now) {
            turns(folders, pending.folder).pause(&pending.key, now + USER_AGAIN_AFTER);
        }
        if !is_bound {
            return;
        }
        for folder in [ForUsers::Texts, ForUsers::Reports] {
            while let Some(key) = turns(folders, folder).next(now, MESSAGES_MAX) {
                self.send(folders, folder, key);
            }
        }
        debug_assert!(self.requests.len() <= 2 * MESSAGES_MAX, "the window is exceeded");
    }

    pub(crate) fn deadline(&self, folders: &Folders, is_bound: bool) -> Option<Instant> {
        let pauses = [&folders.incoming.turns, &folders.reports.turns].map(Turns::deadline);
        let pauses = pauses.into_iter().flatten().filter(|_| is_bound);
        self.requests.values().map(|pending| pending.until).chain(pauses).min()
    }

    /// Returns the response, unless that waits for the row.
    fn take_message(
        &mut self,
        folders: &mut Folders,
        origin: Origin,
        request: &Message,
    ) -> Option<(u16, &'static str)> {
        let branch = request.via().ok()?.branch().to_owned();
        if self.accepting.contains_key(&branch) {
            return None;
        }
        if let Some(status) = self.statuses.get(&branch) {
            return Some((*status, ""));
        }
        let [reference, ..] = folders.rng.next_u32().to_le_bytes();
        let message = match Outgoing::of(request) {
            Ok(message) => Outgoing { reference, ..message },
            Err(refusal) => return Some(refusal),
        };
        if self.accepting.len() >= folders.outgoing.rows.room() {
            self.remember(branch, 503);
            return Some((503, ""));
        }
        let key = folders.next_key(&message.to);
        folders.begin(
            Step::Accept(branch.clone()),
            folders.outgoing.rows.put(&key, &message, ROW_TTL),
        );
        self.accepting.insert(branch, (origin, request.clone()));
        None
    }

    fn remember(&mut self, branch: String, status: u16) {
        if self.answered.len() >= ANSWERED_MAX
            && let Some(oldest) = self.answered.pop_front()
        {
            self.statuses.remove(&oldest);
        }
        self.statuses.insert(branch.clone(), status);
        self.answered.push_back(branch);
        debug_assert_eq!(self.statuses.len(), self.answered.len(), "a MESSAGE is answered twice");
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

    fn take_response(&mut self, folders: &mut Folders, response: &Message) {
        let Some(status) = response.status().filter(|status| *status >= 200) else { return };
        let pending = self.requests.remove(response.from_tag());
        let Some(Pending { folder, key, .. }) = pending else { return };
        match status {
            200..=299 => folders.fates.received += 1,
            408 | 480 | 486 | 500 | 502..=504 => {
                let until = folders.now.at + USER_AGAIN_AFTER;
                return turns(folders, folder).pause(&key, until);
            }
            _ => {
                folders.fates.dropped += 1;
                tracing::info!(trunk = %folders.config.trunk, status, "a short message finds no user");
            }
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

fn response(request: &Message, (status, reason): (u16, &str)) -> Bytes {
    let mut out = sip::response(request, status, reason, Some("sms"), None);
    match status {
        405 => _ = out.header(HeaderName::Allow, "MESSAGE, OPTIONS"),
        415 => _ = out.header(HeaderName::Accept, "text/plain, message/cpim"),
        _ => {}
    }
    out.finish()
}
