//! The rooms as one node serves them: its requests in their order, and the writes that they wait for.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_contract::{ChatMessage, ChatPolicy, ChatReply, ResolveId, TextToUser};
use sbc_table::{RowUpdates, Table, Write};

use crate::actions::{Directory, Effect, effect_of, reviewed};
use crate::room::Room;

/// The requests that may wait for writes. Further ones are refused.
const WAITING_MAX: usize = 1_024;
/// A request is refused if it cannot be carried out within this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Each text becomes one for every member, so a user may send one in this time, with bursts of [`BURST`].
const MESSAGE_EVERY: Duration = Duration::from_millis(500);
const BURST: u32 = 20;
/// The users whose rate is known. Beyond it, further users are refused until the rates of others have decayed.
const SENDERS_MAX: usize = 10_000;

/// A review begins no further write while this many are open.
const REVIEWS_MAX: usize = 256;

/// The query of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    pub(crate) shard: usize,
    pub(crate) id: ResolveId,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Output {
    Write(Write),
    Reply(Ticket, ChatReply),
    Text(TextToUser),
}

/// The surroundings of one call of [`Rooms::handle`].
pub(crate) struct Turn<'a> {
    pub(crate) now: Instant,
    pub(crate) updates: &'a RowUpdates,
    /// The rows are current, and writes can be committed.
    pub(crate) has_lease: bool,
    /// `None` once the configuration has no chat rooms.
    pub(crate) policy: Option<&'a ChatPolicy>,
    pub(crate) directory: &'a dyn Directory,
}

#[derive(Debug)]
struct Request {
    ticket: Ticket,
    message: ChatMessage,
    expires: Instant,
}

/// Call [`Rooms::handle`] for each turn, and then drain [`Rooms::poll`].
#[derive(Debug, Default)]
pub(crate) struct Rooms {
    table: Table<Room>,
    has_all_rows: bool,
    waiting: VecDeque<Request>,
    /// By the name of the row. `None` for the write of a review.
    open_writes: BTreeMap<String, Option<(Request, Effect)>>,
    /// For each user, the time at which its rate will have decayed to nothing.
    spent_until: HashMap<Arc<str>, Instant>,
    /// The keys of the rooms whose members have yet to be compared with the users.
    unreviewed: BTreeSet<String>,
    outputs: VecDeque<Output>,
}

impl Rooms {
    pub(crate) fn handle(&mut self, turn: &Turn<'_>, messages: Vec<(Ticket, ChatMessage)>) {
        self.table.take(turn.updates);
        self.has_all_rows |= turn.updates.are_all;
        for (name, is_applied) in &turn.updates.written {
            match self.open_writes.remove(name) {
                Some(Some((request, effect))) if *is_applied => self.finish(&request, effect),
                // Another node has changed the room first. The command is judged again by the new row.
                Some(Some((request, _))) => self.waiting.push_front(request),
                // A review whose write has failed is repeated with the next one. Nodes that disagree about a
                // user must not overwrite each other without end.
                Some(None) | None => {}
            }
        }
        for (ticket, message) in messages {
            if self.waiting.len() >= WAITING_MAX {
                self.outputs.push_back(Output::Reply(ticket, ChatReply::Unavailable));
            } else if self.admits(turn.now, &message.sender) {
                self.waiting.push_back(Request {
                    ticket,
                    message,
                    expires: turn.now + REQUEST_TIMEOUT,
                });
            } else {
                self.outputs.push_back(Output::Reply(ticket, ChatReply::TooFast));
            }
        }
        let is_ready = self.has_all_rows && turn.has_lease;
        if is_ready {
            self.review(turn.directory);
        }
        // A sender's text must not overtake its own `#join`.
        let writers = self.open_writes.values().flatten();
        let mut held: BTreeSet<Arc<str>> = writers.map(|it| it.0.message.sender.clone()).collect();
        for request in std::mem::take(&mut self.waiting) {
            let sender = request.message.sender.clone();
            let policy = if turn.now < request.expires { turn.policy } else { None };
            let has_finished = match policy {
                Some(policy) if is_ready && !held.contains(&sender) => {
                    self.begin(policy, turn.directory, request)
                }
                Some(_) => {
                    self.waiting.push_back(request);
                    false
                }
                None => {
                    self.outputs.push_back(Output::Reply(request.ticket, ChatReply::Unavailable));
                    true
                }
            };
            if !has_finished {
                held.insert(sender);
            }
        }
    }

    pub(crate) fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The time at which a waiting request expires.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.waiting.iter().map(|request| request.expires).min()
    }

    pub(crate) fn is_writing(&self) -> bool {
        !self.open_writes.is_empty()
    }

    pub(crate) fn count(&self) -> usize {
        self.table.len()
    }

    /// Compares the members of all rooms with the users, in the next turns, so that a new user does not inherit the
    /// private rooms of its name. Returns `false` if the rooms are not known yet.
    pub(crate) fn begin_review(&mut self) -> bool {
        self.unreviewed.extend(self.table.keys_from("").map(str::to_owned));
        self.has_all_rows
    }

    fn review(&mut self, directory: &dyn Directory) {
        for key in std::mem::take(&mut self.unreviewed) {
            let Some(room) = self.table.get(&key) else { continue };
            let domain = key.split_once('/').map_or(&*key, |(domain, _)| domain);
            let next = reviewed(room.clone(), domain, directory);
            if next.as_ref() == Some(&room) {
                continue;
            }
            let write = self.table.swap(&key, next.as_ref());
            if self.open_writes.contains_key(&write.name) || self.open_writes.len() >= REVIEWS_MAX {
                self.unreviewed.insert(key);
            } else {
                self.open_writes.insert(write.name.clone(), None);
                self.outputs.push_back(Output::Write(write));
            }
        }
    }

    fn admits(&mut self, now: Instant, sender: &Arc<str>) -> bool {
        if self.spent_until.len() >= SENDERS_MAX {
            self.spent_until.retain(|_, until| now < *until);
        }
        let known = self.spent_until.get(sender).copied();
        let until = known.unwrap_or(now).max(now) + MESSAGE_EVERY;
        let has_room = known.is_some() || self.spent_until.len() < SENDERS_MAX;
        if until > now + MESSAGE_EVERY * BURST || !has_room {
            return false;
        }
        self.spent_until.insert(sender.clone(), until);
        true
    }

    /// Carries out a request. Returns `false` if it waits for a write: its own, or an earlier one of the same room.
    fn begin(&mut self, policy: &ChatPolicy, directory: &dyn Directory, request: Request) -> bool {
        let effect = effect_of(&self.table, policy, directory, &request.message);
        let Some((key, room)) = &effect.change else {
            self.finish(&request, effect);
            return true;
        };
        let write = self.table.swap(key, room.as_ref());
        if self.open_writes.contains_key(&write.name) {
            self.waiting.push_back(request);
        } else {
            self.open_writes.insert(write.name.clone(), Some((request, effect)));
            self.outputs.push_back(Output::Write(write));
        }
        false
    }

    fn finish(&mut self, request: &Request, effect: Effect) {
        self.outputs.push_back(Output::Reply(request.ticket, effect.reply));
        self.outputs.extend(effect.texts.into_iter().map(Output::Text));
    }
}
