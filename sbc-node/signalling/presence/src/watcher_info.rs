//! The watchers of a user's presence, for the user itself: `presence.winfo` (RFC 3857, RFC 3858).
//!
//! Each node has the subscriptions of the whole cluster. Those to a list are on the list's shard, which
//! reports their watchers to all shards if presence rules are on.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use super::composed::{Composed, fingerprint};
use super::delivery::DATAGRAM_ELEMENTS_MAX;
use super::list::{DATAGRAM_DOCUMENTS_MAX, STREAM_DOCUMENTS_MAX};
use super::resource::{Resource, Subject};
use super::rules::{Handling, Identity};
use super::{Due, Package, Presence, PresenceUpdate, uri_of, xml};

pub(super) const TYPE: &str = "application/watcherinfo+xml";

/// Writes the watchers, with one element for all subscriptions of a watcher.
pub(super) fn document(presence: &Presence, subject: &Subject<'_>) -> Composed {
    let aor = subject.watcher.map_or("", |watcher| &watcher.aor);
    let direct = presence.identities(subject.resource);
    let mut watchers = BTreeSet::new();
    for watcher in direct.iter().chain(presence.watchers_by_lists(aor)) {
        match presence.decide(aor, watcher).0 {
            Handling::Block => {}
            handling => drop(watchers.insert((handling != Handling::Confirm, &*watcher.name))),
        }
    }
    // The pending watchers come first, because there may be no room for all.
    let is_stream = subject.watcher.is_some_and(|it| it.route.flow.transport.is_reliable());
    let room = if is_stream { STREAM_DOCUMENTS_MAX } else { DATAGRAM_DOCUMENTS_MAX };
    let known = subject.notified().map_or(&[][..], |known| known);
    let mut entries = Vec::new();
    let mut bytes = 0;
    for (is_active, name) in watchers {
        if bytes > room {
            break;
        }
        let before =
            known.iter().find(|(other, _)| **other == *name).map(|(_, state_hash)| *state_hash);
        let entry = Entry::new(name, WatcherStatus::after(before, is_active));
        bytes += entry.element.len();
        entries.push(entry);
    }
    let is_datagram_only = subject.watcher.is_some_and(|it| it.route.is_datagram_only());
    if is_datagram_only && bytes > DATAGRAM_ELEMENTS_MAX {
        return next_part(subject, &entries);
    }
    let elements: String = entries.iter().map(|entry| &*entry.element).collect();
    Composed::new(
        TYPE,
        write(subject, "full", &elements),
        entries.iter().map(Entry::part).collect(),
    )
}

/// As many changes as fit into a datagram. The first document is full, and partial ones add the rest (RFC 3858 §4).
fn next_part(subject: &Subject<'_>, entries: &[Entry<'_>]) -> Composed {
    let mut conveyed = subject.notified().map(|known| known.to_vec()).unwrap_or_default();
    let known = subject.notified().into_iter().flatten();
    let gone = known.filter(|(name, _)| entries.iter().all(|entry| entry.name != &**name));
    let gone: Vec<_> = gone.map(|(name, _)| Entry::new(name, WatcherStatus::Gone)).collect();
    let mut elements = String::new();
    let mut has_more = false;
    for entry in entries.iter().chain(&gone) {
        if conveyed.contains(&entry.part()) {
            continue;
        }
        if !elements.is_empty() && elements.len() + entry.element.len() > DATAGRAM_ELEMENTS_MAX {
            has_more = true;
            break;
        }
        elements.push_str(&entry.element);
        conveyed.retain(|(name, _)| **name != *entry.name);
        if entry.watcher_status != WatcherStatus::Gone {
            conveyed.push(entry.part());
        }
    }
    let state = if subject.notified().is_some() { "partial" } else { "full" };
    Composed { has_more, ..Composed::new(TYPE, write(subject, state, &elements), conveyed.into()) }
}

fn write(subject: &Subject<'_>, state: &str, elements: &str) -> String {
    let mut out = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<watcherinfo");
    xml::attribute(&mut out, "xmlns", "urn:ietf:params:xml:ns:watcherinfo");
    xml::attribute(&mut out, "version", &subject.version.to_string());
    xml::attribute(&mut out, "state", state);
    out.push_str(">\n<watcher-list");
    xml::attribute(&mut out, "resource", &subject.view.entity);
    out.push_str(" package=\"presence\">\n");
    out.push_str(elements);
    out.push_str("</watcher-list>\n</watcherinfo>\n");
    out
}

/// The state of a watcher, with the event that has led to it (RFC 3857 §4.7.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum WatcherStatus {
    Pending,
    /// The rules have allowed it at once.
    Subscribed,
    /// It was pending before.
    Approved,
    Gone,
}

impl WatcherStatus {
    /// `before` is the fingerprint of the status that the user was last told.
    fn after(before: Option<u64>, is_active: bool) -> WatcherStatus {
        if !is_active {
            WatcherStatus::Pending
        } else if before
            .is_none_or(|state_hash| state_hash == fingerprint(WatcherStatus::Subscribed))
        {
            WatcherStatus::Subscribed
        } else {
            WatcherStatus::Approved
        }
    }
}

/// One watcher in a document.
struct Entry<'a> {
    name: &'a str,
    watcher_status: WatcherStatus,
    element: String,
}

impl<'a> Entry<'a> {
    fn new(name: &'a str, watcher_status: WatcherStatus) -> Entry<'a> {
        let (status, event) = match watcher_status {
            WatcherStatus::Pending => ("pending", "subscribe"),
            WatcherStatus::Subscribed => ("active", "subscribe"),
            WatcherStatus::Approved => ("active", "approved"),
            WatcherStatus::Gone => ("terminated", "timeout"),
        };
        let mut element = String::from("<watcher");
        xml::attribute(&mut element, "id", &format!("w{:016x}", fingerprint(name)));
        xml::attribute(&mut element, "status", status);
        xml::attribute(&mut element, "event", event);
        element.push('>');
        xml::push(&mut element, &uri_of(name));
        element.push_str("</watcher>\n");
        Entry { name, watcher_status, element }
    }

    fn part(&self) -> (Arc<str>, u64) {
        (self.name.into(), fingerprint(self.watcher_status))
    }
}

impl Presence {
    /// The watchers of the presence of a user or list.
    fn identities(&self, resource: &Resource) -> Vec<Identity> {
        let all = resource.watchers.iter().filter_map(|index| self.watchers.get(*index));
        let of_presence = all.filter(|it| it.package == Package::Presence && it.ends.is_none());
        of_presence.map(|watcher| self.rulebook.identity_of(watcher)).collect()
    }

    fn watchers_by_lists(&self, aor: &str) -> Vec<&Identity> {
        let user = self.rulebook.main_address(aor);
        let has_user = |list: &str| {
            let mut members = self.members_of(list).into_iter().flatten();
            members.any(|member| self.rulebook.main_address(member) == user)
        };
        let lists = self.list_watchers.iter().filter(|(list, _)| has_user(list));
        lists.flat_map(|(_, watchers)| watchers.iter()).collect()
    }

    /// Notes that a subscription has begun or ended. Its user learns of it once this step is complete.
    pub(super) fn note_watcher(&mut self, aor: &str, package: Package) {
        if package != Package::Presence {
            return;
        }
        let subscriptions = self.resources.get(aor).map_or(&[][..], |it| &it.watchers);
        let mut subscriptions = subscriptions.iter().filter_map(|index| self.watchers.get(*index));
        if self.is_reported_list(aor) || subscriptions.any(|it| it.package == Package::WatcherInfo)
        {
            let update = PresenceUpdate::WatchersChanged;
            self.due.push_back(Due::SendUpdateToShard {
                shard: self.shard,
                aor: aor.into(),
                update,
            });
        }
    }

    fn is_reported_list(&self, aor: &str) -> bool {
        (self.policy.without_rules.is_some() && self.members_of(aor).is_some())
            || self.list_watchers.contains_key(aor)
    }

    pub(super) fn watchers_changed(&mut self, now: Instant, aor: &str) {
        self.changed(now, aor, Package::WatcherInfo);
        if self.is_reported_list(aor) {
            let watchers = self.resources.get(aor).map(|list| self.identities(list));
            let watchers = watchers.unwrap_or_default().into();
            let update = PresenceUpdate::ListWatchers { list: aor.into(), watchers };
            self.due.push_back(Due::Broadcast(update));
        }
    }

    /// Takes the watchers of a list from its shard, and shows them to the members on this one.
    pub(super) fn list_watchers_changed(
        &mut self,
        now: Instant,
        list: &str,
        watchers: Arc<[Identity]>,
    ) {
        if watchers.is_empty() {
            self.list_watchers.remove(list);
        } else {
            self.list_watchers.insert(list.into(), watchers);
        }
        let members = self.members_of(list).cloned();
        self.members_changed(now, members.iter().flatten());
    }

    /// Notifies users whose watchers by a list may have changed.
    pub(super) fn members_changed<'a>(
        &mut self,
        now: Instant,
        members: impl Iterator<Item = &'a Box<str>>,
    ) {
        for member in members {
            let aor = self.rulebook.main_address(member).to_owned();
            self.changed(now, &aor, Package::WatcherInfo);
        }
    }
}
