//! Subscriptions to several users at once (RFC 4662): the operator or a user defines the members of a
//! list, and a phone gets their states in one dialog.
//!
//! Members may belong to other shards. The shard of the list follows them there: it gets their
//! documents at the start and after each change. It renews this request at intervals, so that a
//! member forgets a list that nobody watches any more.
//!
//! A NOTIFY carries the documents of as many members as fit. The others are pending, and follow in
//! the next ones (RFC 4662 §4.5).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::authorization::Excerpts;
use super::composed::{Composed, NotifiedState, Withheld, fingerprint};
use super::delivery::FIRST_NOTIFY_DELAY;
use super::resource::{Follower, Member, Resource, Subject};
use super::view::View;
use super::watchers::{EndReason, Watcher};
use super::{Due, Lists, Package, Presence, PresenceUpdate, uri_of, xml};
use crate::sip::{Part, write_multipart};

const TYPE: &str = "application/rlmi+xml";
/// The time for which a member remembers a list, and the interval at which the list renews its
/// request.
const FOLLOWED: Duration = Duration::from_secs(900);
const RENEWED: Duration = Duration::from_secs(600);
/// Bytes of documents in one NOTIFY. The loss of one IP fragment loses a datagram, and many phones
/// take no message above 64 KiB on a connection.
pub(super) const DATAGRAM_DOCUMENTS_MAX: usize = 8_000;
pub(super) const STREAM_DOCUMENTS_MAX: usize = 24_000;

/// The document that a watcher gets about a member.
type MemberState = Result<Bytes, Withheld>;
const PENDING: MemberState = Err(Withheld::Pending);

impl Resource {
    pub(super) fn is_list(&self) -> bool {
        !self.members.is_empty()
    }

    /// Writes the states of the members that a watcher has not seen, or of all.
    pub(super) fn list(
        &self,
        presence: &Presence,
        watcher: &Watcher,
        notified: Option<&NotifiedState>,
    ) -> Option<Composed> {
        let is_stream = watcher.route.flow.transport.is_reliable();
        let mut room = if is_stream { STREAM_DOCUMENTS_MAX } else { DATAGRAM_DOCUMENTS_MAX };
        let mut listed: Vec<(&str, MemberState)> = Vec::new();
        let identity = presence.judged(watcher);
        let mut conveyed = Vec::new();
        let mut has_more = false;
        let members = self.members.iter().filter(|member| member.package == watcher.package);
        for (at, member) in members.enumerate() {
            let before =
                notified.and_then(|notified| notified.get(at)).map(|(_, state_hash)| *state_hash);
            let Member { name, document, excerpts, .. } = member;
            let state = match &identity {
                Some(identity) => presence.disclose((name, name), identity, document, excerpts),
                None if document.is_empty() => PENDING,
                None => Ok(document.clone()),
            };
            let mut state_hash = fingerprint(&state);
            // A changed member is listed while the NOTIFY has room. Otherwise it keeps its old fingerprint, so
            // that the next NOTIFY carries it.
            if before != Some(state_hash) && room > 0 {
                room = room.saturating_sub(state.as_ref().map_or(0, Bytes::len));
                listed.push((name, state));
            } else if before != Some(state_hash) {
                has_more = true;
                // The full state names every member.
                if before.is_none() {
                    listed.push((name, PENDING));
                }
                state_hash = before.unwrap_or_else(|| fingerprint(PENDING));
            }
            conveyed.push((member.name.clone(), state_hash));
        }
        if notified.is_some() && listed.is_empty() {
            return None;
        }
        let (content_type, body) = write(watcher, notified.is_none(), &listed);
        Some(Composed {
            content_type,
            body,
            call_info: None,
            notified: conveyed.into(),
            has_more,
            withheld: None,
        })
    }
}

/// Writes a `multipart/related` body (RFC 4662 §5): the RLMI list first, then the document of each active
/// member, linked by `cid`. Returns the media type and the body.
fn write(watcher: &Watcher, is_full: bool, members: &[(&str, MemberState)]) -> (Box<str>, Bytes) {
    let mut list = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<list");
    xml::attribute(&mut list, "xmlns", "urn:ietf:params:xml:ns:rlmi");
    xml::attribute(&mut list, "uri", &uri_of(&watcher.aor));
    xml::attribute(&mut list, "version", &watcher.version.to_string());
    xml::attribute(&mut list, "fullState", if is_full { "true" } else { "false" });
    list.push_str(">\n");
    let mut heads = vec![head(TYPE, "list")];
    for (n, (name, state)) in members.iter().enumerate() {
        list.push_str("<resource");
        xml::attribute(&mut list, "uri", &uri_of(name));
        list.push('>');
        if let Err(withheld) = state {
            list.push_str(match withheld {
                Withheld::Pending => "<instance id=\"1\" state=\"pending\"/>",
                Withheld::Rejected => {
                    "<instance id=\"1\" state=\"terminated\" reason=\"rejected\"/>"
                }
            });
        } else {
            list.push_str(&format!("<instance id=\"1\" state=\"active\" cid=\"member{n}@list\"/>"));
            heads.push(head(watcher.package.media_type(), &format!("member{n}")));
        }
        list.push_str("</resource>\n");
    }
    list.push_str("</list>\n");
    let documents = members.iter().filter_map(|(_, state)| state.as_deref().ok());
    let bodies = std::iter::once(list.as_bytes()).chain(documents);
    let parts: Vec<Part<'_>> =
        heads.iter().zip(bodies).map(|(head, body)| Part { head, body }).collect();
    // No document contains the boundary line: they are XML, and every line that we write begins
    // with `<`.
    let (kind, body) = write_multipart("related", "list-of-states", &parts);
    (format!("{kind};type=\"{TYPE}\";start=\"<list@list>\"").into(), body)
}

fn head(media_type: &str, id: &str) -> String {
    format!(
        "Content-Transfer-Encoding: binary\r\nContent-ID: <{id}@list>\r\nContent-Type: {media_type}\r\n"
    )
}

impl Presence {
    /// Starts following the members if a new subscription is to a list.
    pub(super) fn begin_list(&mut self, now: Instant, aor: &Arc<str>, package: Package) {
        let Some(names) = self.members_of(aor).cloned() else { return };
        let Some(resource) = self.resources.get_mut(&**aor) else { return };
        if resource.members.iter().any(|member| member.package == package) {
            return;
        }
        for name in names {
            let document = Bytes::new();
            let excerpts = Excerpts::default();
            resource.members.push(Member { name: name.into(), package, document, excerpts });
        }
        self.ask_members(aor, package);
        self.expires_at(now + RENEWED, aor);
    }

    /// Applies changed lists to their subscriptions.
    pub(super) fn lists_changed(&mut self, now: Instant, before: &Lists) {
        let lists = self.policy.lists.clone();
        let added = lists.keys().filter(|name| !before.contains_key(*name));
        for name in before.keys().chain(added) {
            self.list_changed(now, name, before.get(name));
        }
    }

    /// Applies the present members of one list to its subscriptions.
    pub(super) fn list_changed(
        &mut self,
        now: Instant,
        name: &str,
        before: Option<&Vec<Box<str>>>,
    ) {
        if before == self.members_of(name) {
            return;
        }
        let members = self.members_of(name).cloned();
        self.members_changed(now, before.into_iter().chain(&members).flatten());
        let aor = self.name_of(name);
        let Some(resource) = self.resources.get_mut(&*aor) else { return };
        resource.members.clear();
        for index in resource.watchers.clone() {
            match (before.is_some(), members.is_some()) {
                (true, true) => self.begin_list_again(now, index),
                (true, false) => self.revoke(now, index, EndReason::NoResource),
                // The phone has not said that it understands lists.
                (false, _) => self.revoke(now, index, EndReason::Deactivated),
            }
        }
    }

    /// Sends a watcher the full state of the new members, once their documents have arrived.
    fn begin_list_again(&mut self, now: Instant, index: u32) {
        let Some(watcher) = self.watchers.get_mut(index).filter(|w| w.here) else { return };
        watcher.notified = None;
        let aor = watcher.aor.clone();
        let package = watcher.package;
        self.begin_list(now, &aor, package);
        self.pause(index, now + FIRST_NOTIFY_DELAY);
    }

    fn ask_members(&mut self, aor: &Arc<str>, package: Package) {
        let Some(resource) = self.resources.get(&**aor) else { return };
        for member in resource.members.iter().filter(|member| member.package == package) {
            let name = member.name.clone();
            let update = PresenceUpdate::Follow {
                package,
                shard: self.shard,
                list: aor.clone(),
                member: name,
            };
            self.due.push_back(Due::SendUpdate { aor: (*member.name).into(), update });
        }
    }

    /// Renews the requests to the members of a list, or forgets them if nobody watches the list.
    pub(super) fn renew_members(&mut self, now: Instant, aor: &Arc<str>) {
        let Some(resource) = self.resources.get_mut(&**aor) else { return };
        if resource.members.is_empty() {
            return;
        }
        if resource.watchers.is_empty() {
            resource.members.clear();
            return;
        }
        for &package in Package::ALL {
            self.ask_members(aor, package);
        }
        self.expires_at(now + RENEWED, aor);
    }

    /// Adds or renews a list as a follower of a user, so that it gets the user's documents.
    pub(super) fn follow(
        &mut self,
        now: Instant,
        aor: &str,
        package: Package,
        (shard, list): (u32, Arc<str>),
        member: Arc<str>,
    ) {
        let aor = self.name_of(aor);
        let followers = &mut self.resources.entry(aor.clone()).or_default().followers;
        let until = now + FOLLOWED;
        let is_known = |f: &&mut Follower| {
            (f.shard, &f.list, &f.member, f.package) == (shard, &list, &member, package)
        };
        match followers.iter_mut().find(is_known) {
            Some(known) => known.until = until,
            None => followers.push(Follower { shard, list, member, package, version: 0, until }),
        }
        self.expires_at(until, &aor);
        self.notify_followers(now, &aor, package);
    }

    /// Sends the document about a user to the lists that follow it.
    pub(super) fn notify_followers(&mut self, now: Instant, aor: &str, package: Package) {
        let Some(resource) = self.resources.get_mut(aor) else { return };
        for follower in resource.followers.iter_mut().filter(|it| it.package == package) {
            follower.version += 1;
        }
        let Some(resource) = self.resources.get(aor) else { return };
        for follower in resource.followers.iter().filter(|it| it.package == package) {
            let view = View::of_member(&follower.member, &self.outside);
            let member = (*follower.member).into();
            let subject = Subject { resource, view, version: follower.version, now, watcher: None };
            let document = (package.properties().write)(self, &subject).body;
            self.due.push_back(Due::SendUpdateToShard {
                shard: follower.shard,
                aor: (*follower.list).into(),
                update: PresenceUpdate::Followed { package, member, document },
            });
        }
    }

    /// Stores the document about a member of a list, and notifies the watchers of the list.
    pub(super) fn followed(
        &mut self,
        now: Instant,
        aor: &str,
        package: Package,
        name: &str,
        document: &Bytes,
    ) {
        let Some(resource) = self.resources.get_mut(aor) else { return };
        for member in &mut resource.members {
            if member.package == package && *member.name == *name {
                member.document = document.clone();
                member.excerpts.take();
            }
        }
        self.changed(now, aor, package);
    }
}
