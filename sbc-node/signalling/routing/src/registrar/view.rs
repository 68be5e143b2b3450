//! Registrations for operators: list, remove, export and import.

use std::net::SocketAddr;
use std::time::Instant;

use super::binding::{Binding, BindingRecord};
use super::{AorRecord, Registrar};
use crate::net::{InterfaceId, Transport};
use crate::redact;

/// One contact, as `sbcctl registrations` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    pub uri: Box<str>,
    /// Comma-separated Path values.
    pub path: Box<str>,
    /// The URN of `+sip.instance`; empty without the parameter.
    pub instance: Box<str>,
    pub reg_id: u32,
    /// Thousandths.
    pub q: u16,
    pub natted: bool,
    pub interface: InterfaceId,
    pub transport: Transport,
    /// Source address of its REGISTER.
    pub remote: SocketAddr,
    /// Whether a connection reaches it.
    pub connected: bool,
    /// Consecutive keepalives without an answer.
    pub missed: u8,
    pub expires_s: u32,
    /// Seconds since its last REGISTER.
    pub age_s: u32,
}

/// A user and the contacts that have not expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    pub aor: Box<str>,
    pub contacts: Vec<Contact>,
}

fn contact(b: &Binding, now_s: u32) -> Contact {
    Contact {
        uri: b.contact().into(),
        path: b.path().into(),
        instance: b.instance().into(),
        reg_id: b.reg_id,
        q: b.q,
        natted: b.natted,
        interface: b.interface,
        transport: b.transport,
        remote: b.remote,
        connected: b.conn.is_some(),
        missed: b.missed,
        expires_s: b.expires_s.saturating_sub(now_s),
        age_s: now_s.saturating_sub(b.refreshed_s),
    }
}

impl Registrar {
    /// The number of all users with contacts, and at most `limit` users that have `filter` in their
    /// address of record or in a contact.
    pub fn registrations(
        &self,
        now: Instant,
        filter: impl Fn(&str) -> bool,
        limit: usize,
    ) -> (usize, Vec<Registration>) {
        self.registrations_among(now, |_| true, filter, limit)
    }

    /// As [`Registrar::registrations`], as if only the addresses of record that `is_seen` accepts existed.
    pub fn registrations_among(
        &self,
        now: Instant,
        is_seen: impl Fn(&str) -> bool,
        filter: impl Fn(&str) -> bool,
        limit: usize,
    ) -> (usize, Vec<Registration>) {
        let now_s = self.bindings.seconds(now);
        let mut found = Vec::new();
        let mut total = 0;
        for (aor, bindings) in self.bindings.all() {
            let live = || bindings.iter().filter(|b| b.expires_s > now_s);
            if !is_seen(aor) || live().next().is_none() {
                continue;
            }
            total += 1;
            // A filter must not reveal a push token letter by letter.
            let fits = |uri: &str| filter(uri) && filter(&redact::uri(uri));
            if found.len() < limit && (filter(aor) || live().any(|b| fits(b.contact()))) {
                let contacts = live().map(|b| contact(b, now_s)).collect();
                found.push(Registration { aor: aor.into(), contacts });
            }
        }
        (total, found)
    }

    /// The users in `slot_count` slots of the table from `from` on, and the slot where the next page
    /// begins; `None` at the end. Users that register or leave between two pages may be missed.
    pub fn page(
        &self,
        now: Instant,
        from: usize,
        slot_count: usize,
    ) -> (Option<usize>, Vec<Registration>) {
        let now_s = self.bindings.seconds(now);
        let (next, page) = self.bindings.page(from, slot_count);
        let live = |(aor, bindings): (&str, &[Binding])| {
            let live = bindings.iter().filter(|b| b.expires_s > now_s);
            let contacts: Vec<Contact> = live.map(|b| contact(b, now_s)).collect();
            (!contacts.is_empty()).then(|| Registration { aor: aor.into(), contacts })
        };
        (next, page.filter_map(live).collect())
    }

    /// The contacts of one user; `None` if offline.
    pub fn registration(&self, now: Instant, aor: &str) -> Option<Registration> {
        let now_s = self.bindings.seconds(now);
        let live = self.bindings.of(aor).iter().filter(|b| b.expires_s > now_s);
        let contacts: Vec<Contact> = live.map(|b| contact(b, now_s)).collect();
        (!contacts.is_empty()).then(|| Registration { aor: aor.into(), contacts })
    }

    /// Whether a contact of a user has registered at this node.
    pub fn is_own(&self, aor: &str, contact: &str) -> bool {
        self.bindings.of(aor).iter().any(|b| b.own && b.contact() == contact)
    }

    /// Removes one contact of a user, or all of them if `uri` is empty, and returns how many it
    /// removed. The device is not notified and may register again.
    pub fn remove(&mut self, now: Instant, aor: &str, uri: &str) -> usize {
        // Operators see a contact only with its push token redacted.
        let is_named = |contact: &str| contact == uri || redact::uri(contact) == uri;
        let all = self.bindings.of(aor);
        let kept: Vec<Binding> = all
            .iter()
            .filter(|b| !uri.is_empty() && !is_named(b.contact()))
            .map(Binding::copy)
            .collect();
        let gone = all.len() - kept.len();
        // A smaller set always fits.
        if gone > 0 && self.bindings.replace(now, aor, kept).is_err() {
            return 0;
        }
        gone
    }

    /// Adds exported contacts to those of a user. Contacts that exist already stay as they are.
    ///
    /// # Errors
    /// [`super::Full`]: nothing changed.
    pub fn import(&mut self, now: Instant, record: &AorRecord) -> Result<usize, super::Full> {
        let (all, added) = self.with_imported(now, record);
        if added > 0 {
            self.bindings.replace(now, &record.aor, all)?;
        }
        Ok(added)
    }

    /// The number of contacts that an import of the record would add, if there is room for them.
    pub fn plan_import(&self, now: Instant, record: &AorRecord) -> usize {
        self.with_imported(now, record).1
    }

    /// The bindings of a user after an import, and the number of new ones.
    fn with_imported(&self, now: Instant, record: &AorRecord) -> (Vec<Binding>, usize) {
        let now_s = self.bindings.seconds(now);
        let mut all: Vec<Binding> =
            self.bindings.of(&record.aor).iter().map(Binding::copy).collect();
        let before = all.len();
        for b in &record.bindings {
            let until_s = self.bindings.seconds_of_unix(b.good_until_ms);
            let here = all.iter().any(|known| known.contact() == &*b.contact);
            // A connection cannot be moved: the device must register again.
            if here || until_s <= now_s || (b.natted && b.transport.is_reliable()) {
                continue;
            }
            all.extend(imported(b, now_s, until_s));
        }
        let added = all.len() - before;
        (all, added)
    }
}

fn imported(b: &BindingRecord, now_s: u32, until_s: u32) -> Option<Binding> {
    let said = super::binding::ContactInfo {
        contact: &b.contact,
        call_id: &b.call_id,
        cseq: b.cseq,
        is_authorized: false,
        path: &b.path,
        instance: &b.instance,
        reg_id: b.reg_id,
        q: b.q,
        methods: b.methods,
        natted: b.natted,
        push: super::PushTarget::of(&b.contact).is_some(),
        flow: crate::net::Flow {
            interface: b.interface,
            transport: b.transport,
            local: b.local,
            remote: b.remote,
            conn: None,
        },
    };
    Binding::new(&said, now_s, until_s)
}
