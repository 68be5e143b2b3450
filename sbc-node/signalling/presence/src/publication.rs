//! PUBLISH (RFC 3903): documents of a user's devices. Each device has its own; `pidf.rs` says how
//! they are merged for watchers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::pidf::{self, Document};
use super::{Ask, HeldDocument, Package, Presence, PresenceReply, Value, bad_event, expires};
use crate::registrar::PasswordId;
use crate::sip::value::{ContentType, FromValue};
use crate::sip::{HeaderName, Message};

/// The document of one device.
#[derive(Debug)]
pub(super) struct Publication {
    /// The prefix of every entity tag of the document.
    id: Box<str>,
    /// The suffix of the entity tag.
    revision: u32,
    until: Instant,
    pub(super) published_ms: u64,
    pub(super) document: Document,
    /// The password of the last PUBLISH; `None` if a server has sent it.
    password: Option<PasswordId>,
    /// Another node has written the document, and this node does not know its password. Watchers do not
    /// see it.
    pub(super) is_suspended: bool,
}

impl Publication {
    fn etag(&self) -> String {
        format!("{}.{}", self.id, self.revision)
    }

    fn held(&self, until_ms: u64) -> HeldDocument {
        HeldDocument {
            revision: self.revision,
            document: self.document.clone(),
            password: self.password,
            published_ms: self.published_ms,
            until_ms,
        }
    }
}

impl Presence {
    /// Carries out a PUBLISH of a user's device in the order of RFC 3903 §6. `salt` is a fresh random
    /// number.
    pub fn publish(&mut self, now: Instant, ask: &Ask, salt: u64) -> PresenceReply {
        let answer = match Package::of(&ask.message) {
            _ if self.is_sender_revoked(ask) => PresenceReply::new(403, ""),
            Some(Package::Presence) => self.published(now, ask, salt),
            _ => bad_event(),
        };
        self.stats.publications_refused += u64::from(answer.status >= 400);
        answer
    }

    /// Creates, refreshes, modifies or removes a publication (RFC 3903 §6), and notifies the watchers.
    fn published(&mut self, now: Instant, ask: &Ask, salt: u64) -> PresenceReply {
        let message = &ask.message;
        let aor = self.name_of(&ask.aor);
        // Suspended documents must not use up the limit of a user who has the current password.
        self.delete_publications(&aor, |publication| publication.is_suspended);
        self.tidy(&aor);
        let known = self.resources.get(&*aor).map_or(&[][..], |r| &r.publications);
        // SIP-If-Match names an existing publication by its entity tag. Without it, the publication is new.
        let at = match message.header(HeaderName::SipIfMatch) {
            None => None,
            Some(wanted) => match known.iter().position(|p| p.etag() == wanted.trim()) {
                Some(at) => Some(at),
                None => return PresenceReply::new(412, ""),
            },
        };
        let seconds = match expires(&self.policy, message) {
            Ok(seconds) => seconds,
            Err(answer) => return answer,
        };
        // A PUBLISH without a body only refreshes or removes a publication.
        let document = match (message.body().is_empty(), at) {
            (true, None) => {
                return PresenceReply::new(400, "Bad Request: no document and no SIP-If-Match");
            }
            (true, Some(_)) => None,
            (false, _) => match self.read(message) {
                Ok(document) => Some(document),
                Err(answer) => return answer,
            },
        };
        if at.is_none() && seconds > 0 && known.len() >= self.policy.publications_max {
            return PresenceReply::new(403, "Too Many Publications");
        }
        let published_ms = self.unix_ms(now);
        let publications = &mut self.resources.entry(aor.clone()).or_default().publications;
        let mut publication = match at {
            Some(at) => publications.remove(at),
            None => Publication {
                id: format!("{salt:016x}").into(),
                revision: 0,
                until: now,
                published_ms,
                document: Document::default(),
                password: None,
                is_suspended: false,
            },
        };
        publication.revision = publication.revision.wrapping_add(1);
        publication.password = ask.password;
        publication.until = now + Duration::from_secs(seconds.into());
        if let Some(document) = document {
            publication.document = document;
            publication.published_ms = published_ms;
        }
        let etag = publication.etag();
        let is_new = at.is_none();
        // `Expires: 0` removes the publication, which was already taken out of the list above.
        match seconds {
            0 if is_new => {}
            0 => {
                self.stats.publications -= 1;
                let id = publication.id;
                self.store(&aor, Value::Publication { id, held: None }, None);
            }
            _ => {
                self.stats.publications += u64::from(is_new);
                self.hold(&aor, publication);
                self.store_publication(now, &aor, &etag);
            }
        }
        self.changed(now, &aor, Package::Presence);
        self.tidy(&aor);
        PresenceReply::new(200, "")
            .with(HeaderName::SipEtag, etag)
            .with(HeaderName::Expires, seconds)
    }

    fn read(&self, message: &Message) -> Result<Document, PresenceReply> {
        let kind = message.header(HeaderName::ContentType).map(ContentType::from_value);
        if !matches!(kind, Some(Ok(kind)) if kind.is("application", "pidf+xml")) {
            return Err(PresenceReply::new(415, "").with(HeaderName::Accept, pidf::TYPE));
        }
        if message.body().len() > self.policy.document_max {
            return Err(PresenceReply::new(413, ""));
        }
        Document::read(message.body())
            .ok_or(PresenceReply::new(400, "Bad Request: malformed document"))
    }

    /// Puts a document among those of its user, the newest first.
    fn hold(&mut self, aor: &Arc<str>, publication: Publication) {
        let until = publication.until;
        let publications = &mut self.resources.entry(aor.clone()).or_default().publications;
        publications.push(publication);
        publications.sort_by_key(|p| std::cmp::Reverse(p.published_ms));
        self.expires_at(until, aor);
    }

    fn store_publication(&mut self, now: Instant, aor: &Arc<str>, etag: &str) {
        let known = self.resources.get(&**aor).map_or(&[][..], |r| &r.publications);
        let Some(publication) = known.iter().find(|p| p.etag() == etag) else { return };
        let id = publication.id.clone();
        let ttl = publication.until.saturating_duration_since(now);
        let held = Some(Box::new(publication.held(self.unix_ms(publication.until))));
        self.store(aor, Value::Publication { id, held }, Some(ttl));
    }

    /// Deletes all documents of a user, on all nodes.
    pub(super) fn drop_publications(&mut self, aor: &Arc<str>) {
        self.delete_publications(aor, |_| true);
    }

    /// Deletes the documents whose password has been revoked, and resumes the suspended documents whose
    /// password is now known.
    pub(super) fn recheck_publications(&mut self, aor: &Arc<str>) {
        let known = self.resources.get(&**aor).map_or(&[][..], |r| &r.publications);
        let revoked = known.iter().filter(|p| self.is_publisher_revoked(aor, p.password));
        let revoked: Vec<Box<str>> = revoked.map(|p| p.id.clone()).collect();
        self.delete_publications(aor, |p| !p.is_suspended && revoked.contains(&p.id));
        let Some(resource) = self.resources.get_mut(&**aor) else { return };
        for publication in &mut resource.publications {
            publication.is_suspended = revoked.contains(&publication.id);
        }
    }

    fn delete_publications(&mut self, aor: &Arc<str>, is_gone: impl Fn(&Publication) -> bool) {
        let Some(resource) = self.resources.get_mut(&**aor) else { return };
        let gone: Vec<Publication> = resource.publications.extract_if(.., |p| is_gone(p)).collect();
        for Publication { id, .. } in gone {
            self.stats.publications -= 1;
            self.store(aor, Value::Publication { id, held: None }, None);
        }
    }

    pub(super) fn expire_publications(&mut self, now: Instant, aor: &Arc<str>) {
        let Some(resource) = self.resources.get_mut(&**aor) else { return };
        let before = resource.publications.len();
        resource.publications.retain(|publication| publication.until > now);
        let expired = before - resource.publications.len();
        if expired > 0 {
            self.stats.publications -= u64::try_from(expired).unwrap_or(0);
            self.changed(now, aor, Package::Presence);
        }
    }

    /// Another node has written or deleted a document.
    pub(super) fn publication_written(
        &mut self,
        now: Instant,
        aor: &Arc<str>,
        id: &str,
        held: Option<Box<HeldDocument>>,
    ) {
        let publications = &mut self.resources.entry(aor.clone()).or_default().publications;
        let before = publications.len();
        publications.retain(|publication| *publication.id != *id);
        self.stats.publications -= u64::try_from(before - publications.len()).unwrap_or(0);
        let full = publications.len() >= self.policy.publications_max;
        if !full && let Some(held) = held {
            let until = self.instant(held.until_ms);
            let HeldDocument { revision, document, password, published_ms, .. } = *held;
            let is_suspended = self.is_publisher_revoked(aor, password);
            self.stats.publications += 1;
            self.hold(
                aor,
                Publication {
                    id: id.into(),
                    revision,
                    until,
                    published_ms,
                    document,
                    password,
                    is_suspended,
                },
            );
        }
        self.changed(now, aor, Package::Presence);
        self.tidy(aor);
    }
}
