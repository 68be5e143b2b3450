//! Subscriptions to several users at once (RFC 4662): the operator configures the members of a
//! list, and a phone gets their states in one dialog.
//!
//! Members may belong to other shards. The shard of the list follows them there: it gets their
//! documents at the start and after each change. It renews this request at intervals, so that a
//! member forgets a list that nobody watches any more.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::resource::{Composed, NotifiedState, Resource, fingerprint};
use super::{Due, Package, Presence, PresenceUpdate, uri_of, xml};
use crate::sip::{Part, write_multipart};

const TYPE: &str = "application/rlmi+xml";
/// The time for which a member remembers a list, and the interval at which the list renews its
/// request.
const FOLLOWED: Duration = Duration::from_secs(900);
const RENEWED: Duration = Duration::from_secs(600);

/// A list that wants the documents about a user.
#[derive(Debug)]
pub(super) struct Follower {
    shard: u32,
    list: Arc<str>,
    package: Package,
    version: u32,
    pub(super) until: Instant,
}

/// One member of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    aor: Box<str>,
    package: Package,
    document: Bytes,
}

impl Resource {
    /// Writes the states of the members that a watcher has not seen, or of all.
    pub(super) fn list(
        &self,
        aor: &str,
        package: Package,
        version: u32,
        notified: Option<&NotifiedState>,
    ) -> Option<Composed> {
        let members: Vec<&Member> = self.members.iter().filter(|m| m.package == package).collect();
        let print = |member: &&Member| (member.aor.clone(), fingerprint(&*member.document));
        let now: NotifiedState = members.iter().map(print).collect();
        let is_new =
            |said: &(Box<str>, u64)| notified.is_none_or(|notified| !notified.contains(said));
        let said: Vec<&Member> = members
            .into_iter()
            .zip(&now)
            .filter(|(_, said)| is_new(said))
            .map(|(m, _)| m)
            .collect();
        if notified.is_some() && said.is_empty() {
            return None;
        }
        let mut list = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<list");
        xml::attribute(&mut list, "xmlns", "urn:ietf:params:xml:ns:rlmi");
        xml::attribute(&mut list, "uri", &uri_of(aor));
        xml::attribute(&mut list, "version", &version.to_string());
        xml::attribute(&mut list, "fullState", if notified.is_none() { "true" } else { "false" });
        list.push_str(">\n");
        let mut heads = vec![head(TYPE, "list")];
        for (n, member) in said.iter().enumerate() {
            list.push_str("<resource");
            xml::attribute(&mut list, "uri", &uri_of(&member.aor));
            list.push('>');
            if member.document.is_empty() {
                list.push_str("<instance id=\"1\" state=\"pending\"/>");
            } else {
                list.push_str(&format!(
                    "<instance id=\"1\" state=\"active\" cid=\"member{n}@list\"/>"
                ));
                heads.push(head(package.media_type(), &format!("member{n}")));
            }
            list.push_str("</resource>\n");
        }
        list.push_str("</list>\n");
        let documents = said.iter().map(|m| &*m.document).filter(|document| !document.is_empty());
        let bodies = std::iter::once(list.as_bytes()).chain(documents);
        let parts: Vec<Part<'_>> =
            heads.iter().zip(bodies).map(|(head, body)| Part { head, body }).collect();
        // No document contains the boundary line: they are XML, and every line that we write begins
        // with `<`.
        let (kind, body) = write_multipart("related", "list-of-states", &parts);
        let content_type = format!("{kind};type=\"{TYPE}\";start=\"<list@list>\"").into();
        Some(Composed { content_type, body, notified: now })
    }
}

fn head(media_type: &str, id: &str) -> String {
    format!(
        "Content-Transfer-Encoding: binary\r\nContent-ID: <{id}@list>\r\nContent-Type: {media_type}\r\n"
    )
}

impl Presence {
    /// Starts following the members if a new subscription is to a list.
    pub(super) fn begin_list(&mut self, now: Instant, aor: &Arc<str>, package: Package) {
        let lists = self.policy.lists.clone();
        let Some(names) = lists.get(&**aor) else { return };
        let Some(resource) = self.resources.get_mut(&**aor) else { return };
        if resource.members.iter().any(|member| member.package == package) {
            return;
        }
        for name in names {
            let document = Bytes::new();
            resource.members.push(Member { aor: name.clone(), package, document });
        }
        self.ask_members(aor, package);
        self.expires_at(now + RENEWED, aor);
    }

    fn ask_members(&mut self, aor: &Arc<str>, package: Package) {
        let Some(resource) = self.resources.get(&**aor) else { return };
        for member in resource.members.iter().filter(|member| member.package == package) {
            let update = PresenceUpdate::Follow { package, shard: self.shard, list: aor.clone() };
            self.due.push_back(Due::SendUpdate { aor: member.aor.clone(), update });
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
        for package in [Package::Dialog, Package::Presence] {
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
    ) {
        let aor = self.name_of(aor);
        let followers = &mut self.resources.entry(aor.clone()).or_default().followers;
        let until = now + FOLLOWED;
        let is_known = |f: &&mut Follower| (f.shard, &f.list, f.package) == (shard, &list, package);
        match followers.iter_mut().find(is_known) {
            Some(known) => known.until = until,
            None => followers.push(Follower { shard, list, package, version: 0, until }),
        }
        self.expires_at(until, &aor);
        self.notify_followers(&aor, package);
    }

    /// Sends the document about a user to the lists that follow it.
    pub(super) fn notify_followers(&mut self, aor: &str, package: Package) {
        let Some(resource) = self.resources.get_mut(aor) else { return };
        let mut followers = std::mem::take(&mut resource.followers);
        for follower in followers.iter_mut().filter(|follower| follower.package == package) {
            follower.version += 1;
            let composed = resource.document(aor, package, follower.version, None);
            let Some(Composed { body: document, .. }) = composed else { continue };
            self.due.push_back(Due::SendUpdateToShard {
                shard: follower.shard,
                aor: (*follower.list).into(),
                update: PresenceUpdate::Followed { package, member: aor.into(), document },
            });
        }
        resource.followers = followers;
    }

    /// Stores the document about a member of a list, and notifies the watchers of the list.
    pub(super) fn followed(
        &mut self,
        now: Instant,
        aor: &str,
        package: Package,
        name: &str,
        document: Bytes,
    ) {
        let Some(resource) = self.resources.get_mut(aor) else { return };
        let mut members = resource.members.iter_mut();
        let Some(member) = members.find(|m| m.package == package && *m.aor == *name) else {
            return;
        };
        member.document = document;
        self.changed(now, aor, package);
    }
}
