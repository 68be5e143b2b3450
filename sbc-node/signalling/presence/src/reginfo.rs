//! The contacts of a user as a document: the `reg` event, `application/reginfo+xml` (RFC 3680).
//!
//! The registrar of the same shard has the bindings. A copy is kept here only while somebody watches them,
//! and is not replicated. Every document has the full state, unless that is too large for a phone behind NAT.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::composed::{Composed, fingerprint};
use super::delivery::DATAGRAM_ELEMENTS_MAX;
use super::resource::Subject;
use super::watchers::Watcher;
use super::{Package, Presence, xml};
use crate::registrar::{Contact, contact_key, without_push_params};

pub(super) const TYPE: &str = "application/reginfo+xml";

/// Contacts that have ended are kept this long and up to this number, for a NOTIFY that is delayed.
const ENDED_FOR: Duration = Duration::from_secs(120);
const ENDED_MAX: usize = 64;
/// The registrar counts whole seconds, so two readings of one expiry differ by less than this.
const ROUNDING: Duration = Duration::from_secs(2);
/// A server learns of a refresh this long before the expiry that it knows.
const RENEWED_AHEAD: Duration = Duration::from_secs(5);

/// The event that has ended a contact (RFC 3680 §4.7.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContactEnd {
    Expired,
    /// A REGISTER has removed or replaced it.
    Unregistered,
    /// It cannot be reached any more, and its phone should register again.
    Deactivated,
    /// An operator has removed it, or its user.
    Rejected,
}

impl ContactEnd {
    /// `deactivated` and `rejected` tell a phone whether to register again. A server needs neither, and
    /// Kamailio 5.6 keeps a contact that has one of them.
    fn event(self, is_for_server: bool) -> &'static str {
        match self {
            ContactEnd::Deactivated | ContactEnd::Rejected if is_for_server => "unregistered",
            ContactEnd::Expired => "expired",
            ContactEnd::Unregistered => "unregistered",
            ContactEnd::Deactivated => "deactivated",
            ContactEnd::Rejected => "rejected",
        }
    }
}

/// The contacts of one watched user.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// In the order of their keys.
    active: Vec<Active>,
    /// The oldest first.
    ended: Vec<Ended>,
    /// The user has had a contact since it is watched.
    has_had_any: bool,
}

#[derive(Debug)]
struct Active {
    /// See [`contact_key`]. It is the same on every node.
    key: u64,
    /// Without push parameters.
    uri: Box<str>,
    /// Thousandths.
    q: u16,
    until: Instant,
    /// The earliest expiry that a watcher may know.
    known_until: Instant,
    /// Counts the moves of `known_until` to a later time, each of which is a change for a server.
    renewals: u32,
    is_refreshed: bool,
}

#[derive(Debug)]
struct Ended {
    key: u64,
    uri: Box<str>,
    cause: ContactEnd,
    at: Instant,
}

impl Contacts {
    /// Takes the present contacts. `cause` tells by its key why another one has ended.
    fn update(&mut self, now: Instant, present: &[Contact], cause: impl Fn(u64) -> ContactEnd) {
        self.has_had_any |= !present.is_empty();
        let mut before = std::mem::take(&mut self.active);
        for contact in present {
            let key = contact_key(&contact.uri);
            let until = now + Duration::from_secs(contact.expires_s.into());
            let known = before.iter().position(|it| it.key == key).map(|at| before.remove(at));
            self.active.push(Active {
                key,
                uri: without_push_params(&contact.uri).into(),
                q: contact.q,
                until,
                known_until: known.as_ref().map_or(until, |it| it.known_until.min(until)),
                renewals: known.as_ref().map_or(0, |it| it.renewals),
                is_refreshed: known
                    .is_some_and(|it| it.is_refreshed || until > it.until + ROUNDING),
            });
        }
        self.active.sort_by_key(|contact| contact.key);
        for Active { key, uri, until, .. } in before {
            let cause = if until <= now + ROUNDING { ContactEnd::Expired } else { cause(key) };
            self.ended.push(Ended { key, uri, cause, at: now });
        }
        let is_back = |key| self.active.iter().any(|contact| contact.key == key);
        self.ended.retain(|it| it.at + ENDED_FOR > now && !is_back(it.key));
        self.ended.drain(..self.ended.len().saturating_sub(ENDED_MAX));
    }
}

/// The `id` of a contact in documents.
fn id_of(key: u64) -> Arc<str> {
    format!("{key:016x}").into()
}

/// Whether a watcher has yet to learn that a contact has ended.
fn is_new(presence: &Presence, watcher: &Watcher, ended: &Ended) -> bool {
    match watcher.known_state() {
        Some(known) => known.iter().any(|(id, _)| *id == id_of(ended.key)),
        // It may know the contact from before a refresh, or from another node.
        None => watcher.version > 0 && presence.unix_ms(ended.at) > watcher.sent_ms,
    }
}

/// The `reg` document for a watcher: the active contacts, and those whose end it has not been told yet.
pub(super) fn document(presence: &Presence, subject: &Subject<'_>) -> Composed {
    let Subject { version, watcher, now, .. } = subject;
    let contacts = watcher.and_then(|watcher| presence.contacts.get(&watcher.aor));
    let active = contacts.map_or(&[][..], |it| &it.active);
    let mut ended: Vec<&Ended> = contacts.iter().flat_map(|it| &it.ended).collect();
    ended.retain(|it| it.at + ENDED_FOR > *now && watcher.is_some_and(|w| is_new(presence, w, it)));
    let is_server = watcher.is_some_and(|watcher| watcher.dialog.subscriber().is_none());
    // RFC 3680 §4.7.1: the return from `terminated` to `init` is not reported.
    let had_contacts = *version > 0 && contacts.is_some_and(|it| it.has_had_any);
    let state = match (active.is_empty(), had_contacts) {
        (false, _) => "active",
        (true, false) => "init",
        (true, true) => "terminated",
    };
    // Ended ones come first: a contact with a new push token has the URI of its former self.
    let ended = ended.into_iter().map(|it| Entry::of_ended(it, is_server));
    let active = active.iter().map(|it| Entry::of_active(it, *now, is_server));
    let entries: Vec<Entry> = ended.chain(active).collect();
    let elements: String = entries.iter().map(|entry| &*entry.element).collect();
    if let Some(watcher) = watcher
        && watcher.route.is_datagram_only()
        && elements.len() > DATAGRAM_ELEMENTS_MAX
    {
        return next_part(subject, watcher, state, entries);
    }
    let conveyed = entries.iter().filter_map(Entry::part).collect();
    Composed::new(TYPE, write(subject, "full", state, &elements), conveyed)
}

/// As many changes as fit into a datagram. The first document is full, and partial ones add the rest (RFC 3680 §5.2).
fn next_part(
    subject: &Subject<'_>,
    watcher: &Watcher,
    state: &str,
    mut entries: Vec<Entry>,
) -> Composed {
    // Only a full document can withdraw a contact whose end has been forgotten.
    let is_listed = |id: &Arc<str>| entries.iter().any(|entry| entry.id == *id);
    let known = subject.notified().filter(|known| known.iter().all(|(id, _)| is_listed(id)));
    if known.is_none() && entries.iter().any(|entry| entry.fingerprint.is_some()) {
        entries.retain(|entry| entry.fingerprint.is_some());
        // A phone that misses its own contact in a full document may register again.
        let own = id_of(contact_key(&watcher.dialog.unpack().target));
        entries.sort_by_key(|entry| entry.id != own);
    }
    let mut conveyed = known.map(|known| known.to_vec()).unwrap_or_default();
    let mut elements = String::new();
    let mut has_more = false;
    for entry in &entries {
        if entry.part().is_some_and(|part| conveyed.contains(&part)) {
            continue;
        }
        if !elements.is_empty() && elements.len() + entry.element.len() > DATAGRAM_ELEMENTS_MAX {
            has_more = true;
            break;
        }
        elements.push_str(&entry.element);
        conveyed.retain(|(id, _)| *id != entry.id);
        conveyed.extend(entry.part());
    }
    let body = write(subject, if known.is_some() { "partial" } else { "full" }, state, &elements);
    Composed { has_more, ..Composed::new(TYPE, body, conveyed.into()) }
}

fn write(subject: &Subject<'_>, extent: &str, state: &str, elements: &str) -> String {
    let entity = &subject.view.entity;
    let mut out = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
    out.push_str("<reginfo xmlns=\"urn:ietf:params:xml:ns:reginfo\"");
    xml::attribute(&mut out, "version", &subject.version.to_string());
    xml::attribute(&mut out, "state", extent);
    out.push_str(">\n<registration");
    xml::attribute(&mut out, "aor", entity);
    xml::attribute(&mut out, "id", &id_of(contact_key(entity)));
    xml::attribute(&mut out, "state", state);
    out.push_str(">\n");
    out.push_str(elements);
    out.push_str("</registration>\n</reginfo>\n");
    out
}

/// One contact in a document.
struct Entry {
    id: Arc<str>,
    /// The fingerprint of its state; `None` if it has ended.
    fingerprint: Option<u64>,
    element: String,
}

impl Entry {
    fn of_ended(Ended { key, uri, cause, .. }: &Ended, is_server: bool) -> Entry {
        // Kamailio skips a contact without `expires`.
        let attributes =
            [("state", "terminated"), ("event", cause.event(is_server)), ("expires", "0")];
        Entry::new(*key, uri, None, &attributes)
    }

    fn of_active(contact: &Active, now: Instant, is_server: bool) -> Entry {
        let event = if contact.is_refreshed { "refreshed" } else { "registered" };
        let expires = contact.until.saturating_duration_since(now).as_secs().max(1).to_string();
        let q = format!("{}.{:03}", contact.q / 1_000, contact.q % 1_000);
        let attributes = [("state", "active"), ("event", event), ("expires", &expires), ("q", &q)];
        // A phone refreshes its contact itself. A server drops one at the expiry that it knows.
        let fingerprint = fingerprint((contact.q, is_server.then_some(contact.renewals)));
        Entry::new(contact.key, &contact.uri, Some(fingerprint), &attributes)
    }

    fn new(key: u64, uri: &str, fingerprint: Option<u64>, attributes: &[(&str, &str)]) -> Entry {
        let id = id_of(key);
        let mut element = String::from("<contact");
        xml::attribute(&mut element, "id", &id);
        for (name, value) in attributes {
            xml::attribute(&mut element, name, value);
        }
        element.push('>');
        xml::element(&mut element, "uri", uri);
        element.push_str("</contact>\n");
        Entry { id, fingerprint, element }
    }

    fn part(&self) -> Option<(Arc<str>, u64)> {
        Some((self.id.clone(), self.fingerprint?))
    }
}

impl Presence {
    /// Whether the contacts of any user are watched.
    pub fn has_contacts(&self) -> bool {
        !self.contacts.is_empty()
    }

    /// Whether [`Presence::set_contacts`] has to follow each change of a user's contacts.
    pub fn watches_contacts(&self, aor: &str) -> bool {
        let watchers = self.resources.get(aor).map_or(&[][..], |resource| &resource.watchers);
        watchers.iter().any(|at| self.watchers.get(*at).is_some_and(|w| w.package == Package::Reg))
    }

    /// Whether the first watcher of a user's contacts waits for [`Presence::set_contacts`].
    pub fn lacks_contacts(&self, aor: &str) -> bool {
        self.watches_contacts(aor) && !self.contacts.contains_key(aor)
    }

    /// Takes the present contacts of a watched user. `cause` tells by its [`contact_key`] why another one has
    /// ended.
    pub fn set_contacts(
        &mut self,
        now: Instant,
        aor: &str,
        present: &[Contact],
        cause: impl Fn(u64) -> ContactEnd,
    ) {
        let aor = self.name_of(aor);
        self.contacts.entry(aor.clone()).or_default().update(now, present, cause);
        self.review_contacts(now, &aor);
    }

    /// Ends the contacts of a removed user, for the last NOTIFY of their watchers.
    pub(super) fn reject_contacts(&mut self, now: Instant, aor: &str) {
        if let Some(contacts) = self.contacts.get_mut(aor) {
            contacts.update(now, &[], |_| ContactEnd::Rejected);
        }
    }

    /// Notifies the watchers of a user's contacts of what is due, or forgets contacts that have no watcher.
    pub(super) fn review_contacts(&mut self, now: Instant, aor: &Arc<str>) {
        if !self.watches_contacts(aor) {
            self.contacts.remove(aor);
            return;
        }
        let Some(contacts) = self.contacts.get_mut(aor) else { return };
        // A subscribed server drops a contact at the expiry that it last saw. So a refresh is reported shortly
        // before that time, and not at each REGISTER.
        for contact in contacts.active.iter_mut().filter(|it| it.until > it.known_until + ROUNDING)
        {
            match contact.known_until.checked_sub(RENEWED_AHEAD) {
                Some(at) if at > now => {
                    self.expiries.insert((at, aor.clone()));
                }
                Some(_) | None => {
                    contact.known_until = contact.until;
                    contact.renewals = contact.renewals.wrapping_add(1);
                }
            }
        }
        self.changed(now, aor, Package::Reg);
    }

    /// A watcher of contacts is gone. They stay until the next tick, because a subscription that moves between
    /// nodes is removed and added again.
    pub(super) fn contacts_unwatched(&mut self, aor: &Arc<str>) {
        let (past, _) = self.clock;
        self.expires_at(past, aor);
    }
}
