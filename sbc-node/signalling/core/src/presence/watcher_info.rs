//! The watchers of a user's presence, for the user itself: `presence.winfo` (RFC 3857, RFC 3858).
//!
//! Each node has the subscriptions of the whole cluster. Those to a list are on the list's shard, which
//! reports their watchers to all shards if presence rules are on.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use super::list::{DATAGRAM_DOCUMENTS_MAX, STREAM_DOCUMENTS_MAX};
use super::resource::{Composed, Resource, Subject, fingerprint};
use super::rules::{Handling, Identity};
use super::{Due, Package, Presence, PresenceUpdate, uri_of, xml};

pub(super) const TYPE: &str = "application/watcherinfo+xml";

/// Writes the full state, with one element for all subscriptions of a watcher.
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
    let is_stream = subject.watcher.is_some_and(|it| it.way.flow.transport.is_reliable());
    let room = if is_stream { STREAM_DOCUMENTS_MAX } else { DATAGRAM_DOCUMENTS_MAX };
    let mut elements = String::new();
    for (is_active, name) in watchers {
        if elements.len() > room {
            break;
        }
        elements.push_str("<watcher");
        xml::attribute(&mut elements, "id", &format!("w{:016x}", fingerprint(name)));
        xml::attribute(&mut elements, "status", if is_active { "active" } else { "pending" });
        xml::attribute(&mut elements, "event", if is_active { "approved" } else { "subscribe" });
        elements.push('>');
        xml::push(&mut elements, &uri_of(name));
        elements.push_str("</watcher>\n");
    }
    let mut out = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<watcherinfo");
    xml::attribute(&mut out, "xmlns", "urn:ietf:params:xml:ns:watcherinfo");
    xml::attribute(&mut out, "version", &subject.version.to_string());
    out.push_str(" state=\"full\">\n<watcher-list");
    xml::attribute(&mut out, "resource", &subject.view.entity);
    out.push_str(" package=\"presence\">\n");
    out.push_str(&elements);
    out.push_str("</watcher-list>\n</watcherinfo>\n");
    Composed::new(TYPE, out, [(Arc::default(), fingerprint(&elements))].into())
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
            let mut members = self.policy.lists.get(list).into_iter().flatten();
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
        (self.policy.without_rules.is_some() && self.policy.lists.contains_key(aor))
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
        let lists = self.policy.lists.clone();
        self.members_changed(now, lists.get(list).into_iter().flatten());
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
