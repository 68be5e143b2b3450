//! The holder's side of the subscriptions of phones: it asks the contacts, and writes their presence into rows
//! (RFC 8048 §5.3, §6.2).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use sbc_runtime::timers::Timers;

use crate::address::{Jid, Pair};
use crate::availability::{Availability, Clients, Show};
use crate::errors::status_of;
use crate::pacer::Pacer;
use crate::rows::{Contact, EndReason, Watcher};
use crate::shared::Shared;
use crate::xml::Element;

/// The id of our requests. An error without it is about the user's own presence.
const REQUEST_ID: &str = "watch";
const CLIENTS_MAX: usize = 8;
/// A server need not answer the probe for a contact that is offline (RFC 6121 §4.3.2).
const PROBE_WITHIN: Duration = Duration::from_secs(5);
/// The changes of this time make one write.
const SETTLE: Duration = Duration::from_millis(200);
/// The distance between the requests and writes of all pairs. Calls use the same log.
const GAP: Duration = Duration::from_millis(2);
const REWRITE_EVERY: Duration = Duration::from_secs(3_600);
const APPROVAL_TTL: Duration = Duration::from_secs(3 * 3_600);
/// Long enough to end the subscriptions. A later one asks the contact again.
const REFUSAL_TTL: Duration = Duration::from_secs(30);

pub(crate) struct Contacts {
    /// By the keys of their rows, as the timers are.
    watched: BTreeMap<String, Watched>,
    timers: Timers<String>,
    pacer: Pacer,
}

struct Watched {
    pair: Pair,
    tags: BTreeSet<String>,
    /// Only polls have come so far, which must not bother the contact.
    is_polled: bool,
    stage: Stage,
    clients: Clients,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    WillProbe,
    WillAsk,
    Probed,
    Asked,
    Approved,
    Refused(EndReason),
}

impl Contacts {
    /// Goes on from the rows of the former holder. A probe shows whether an approval still holds.
    pub(crate) fn new(shared: &mut Shared) -> Contacts {
        let mut contacts = Contacts {
            watched: BTreeMap::new(),
            timers: Timers::default(),
            pacer: Pacer::new(GAP, shared.now),
        };
        for (tag, watcher) in shared.watchers.rows() {
            contacts.add(shared, tag, watcher);
        }
        for (key, watched) in &mut contacts.watched {
            if matches!(shared.contacts.get(key), Some(Contact::Approved(_))) {
                watched.stage = Stage::WillProbe;
            }
        }
        let unwatched =
            shared.contacts.keys_from("").filter(|it| !contacts.watched.contains_key(*it));
        for write in Vec::from_iter(unwatched.map(|key| shared.contacts.delete(key))) {
            shared.write(write);
        }
        contacts
    }

    pub(crate) fn watcher_changed(
        &mut self,
        shared: &mut Shared,
        tag: &str,
        former: Option<&Watcher>,
    ) {
        if let Some(watcher) = shared.watchers.get(tag) {
            return self.add(shared, tag, watcher);
        }
        let Some(key) = former.map(|former| former.pair.key()) else { return };
        let Some(watched) = self.watched.get_mut(&key) else { return };
        watched.tags.remove(tag);
        // The approval stays in the contact's roster (RFC 8048 §5.3.3).
        if watched.tags.is_empty() {
            self.watched.remove(&key);
            self.timers.cancel(&key);
            delete_row(shared, &key);
        }
    }

    /// Takes a presence of a contact, or its answer to our request.
    pub(crate) fn receive(&mut self, shared: &mut Shared, pair: &Pair, stanza: &Element) {
        let key = pair.key();
        let Some(watched) = self.watched.get_mut(&key) else { return };
        let before = (watched.stage, watched.clients.clone());
        match stanza.attribute("type") {
            "" | "unavailable" => {
                watched.note(stanza);
                // Prosody also sends `unavailable` for a request that the contact has not seen yet.
                if watched.stage == Stage::Probed {
                    watched.stage = Stage::Approved;
                }
            }
            "subscribed" if watched.stage != Stage::Approved => {
                watched.stage = Stage::Approved;
                // Not every server adds the presence when it repeats an approval.
                ask(shared, pair, "probe");
            }
            "unsubscribed" => watched.stage = Stage::Refused(EndReason::Rejected),
            "error" if stanza.attribute("id") == REQUEST_ID => {
                watched.stage = Stage::Refused(match status_of(stanza) {
                    403 | 603 => EndReason::Rejected,
                    400 | 410 | 604 => EndReason::NoResource,
                    _ => EndReason::Probation,
                });
            }
            _ => {}
        }
        let is_decided = matches!(watched.stage, Stage::Approved | Stage::Refused(_));
        if is_decided && (before.0 != watched.stage || before.1 != watched.clients) {
            self.timers.set_by(&key, shared.now + SETTLE);
        }
    }

    /// The write of a row has failed.
    pub(crate) fn write_again(&mut self, key: &str, at: Instant) {
        if self.watched.contains_key(key) {
            self.timers.set_by(key, at);
        }
    }

    pub(crate) fn work(&mut self, shared: &mut Shared) {
        while let Some(key) = self.pacer.take(shared.now, || self.timers.pop_due(shared.now)) {
            let Some(watched) = self.watched.get_mut(&key) else { continue };
            if let Some(pause) = watched.advance(shared, &key) {
                self.timers.set(&key, shared.now + pause);
            }
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.pacer.delay(self.timers.deadline())
    }

    fn add(&mut self, shared: &Shared, tag: &str, Watcher { pair, is_poll, .. }: Watcher) {
        let key = pair.key();
        let watched = self.watched.entry(key.clone()).or_insert_with(|| {
            self.timers.set(&key, shared.now);
            let (tags, clients) = (BTreeSet::new(), Clients::new());
            Watched { pair, tags, is_polled: true, stage: Stage::WillProbe, clients }
        });
        let is_new = watched.tags.insert(tag.to_owned());
        // A new subscription repeats an open request, which the server may have lost.
        if !is_poll && (watched.is_polled || (is_new && watched.stage == Stage::Asked)) {
            watched.is_polled = false;
            watched.stage = Stage::WillAsk;
            self.timers.set(&key, shared.now);
        }
    }
}

impl Watched {
    /// Does the work that is due. Returns the time until the next.
    fn advance(&mut self, shared: &mut Shared, key: &str) -> Option<Duration> {
        if !self.pair.is_allowed(&shared.config) {
            self.stage = Stage::Refused(EndReason::Rejected);
        }
        let (row, ttl) = match self.stage {
            Stage::WillProbe => {
                ask(shared, &self.pair, "probe");
                self.stage = Stage::Probed;
                return Some(PROBE_WITHIN);
            }
            Stage::WillAsk => {
                ask(shared, &self.pair, "subscribe");
                self.stage = Stage::Asked;
                delete_row(shared, key);
                return None;
            }
            Stage::Asked => return None,
            Stage::Probed | Stage::Approved => {
                self.stage = Stage::Approved;
                (Contact::Approved(self.clients.clone()), APPROVAL_TTL)
            }
            Stage::Refused(reason) => (Contact::Refused(reason), REFUSAL_TTL),
        };
        shared.write(shared.contacts.put(key, &row, Some(ttl)));
        Some(REWRITE_EVERY)
    }

    fn note(&mut self, presence: &Element) {
        let resource = Jid::parse(presence.attribute("from")).resource;
        let resource: String = resource.chars().take(128).collect();
        let client = Availability::of_stanza(presence);
        let is_offline = client.show == Show::Offline;
        // The bare address speaks for all clients.
        if is_offline && resource.is_empty() {
            self.clients.clear();
        }
        self.clients.retain(|own, it| *own != resource && it.show != Show::Offline);
        if self.clients.len() < if is_offline { 1 } else { CLIENTS_MAX } {
            self.clients.insert(resource, client);
        }
    }
}

fn ask(shared: &mut Shared, pair: &Pair, kind: &str) {
    let presence = pair.stanza("presence", &shared.config);
    shared.send(&presence.with("type", kind).with("id", REQUEST_ID));
}

fn delete_row(shared: &mut Shared, key: &str) {
    if shared.contacts.value(key).is_some() || shared.is_open(&shared.contacts.name(key)) {
        shared.write(shared.contacts.delete(key));
    }
}
