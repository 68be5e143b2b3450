//! Registrations at a core registrar, which the SBC makes on behalf of phones. Each is stored with
//! the binding of its phone and replicated with it.
//!
//! `b2bua/src/outside/cache.rs` decides when to send a REGISTER to the core, and handles the answers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::aor::join;
use super::binding::{Binding, contact_key};
use super::gruu::Device;
use super::ims::{ImsPhone, ImsRegistration};
use super::register::{self, RegistrarReply};
use super::{Access, Registrar};
use crate::net::Flow;
use crate::sip::value::{Contact, FromValue};
use crate::sip::{HeaderName, Message, UriRef, escape_user};

/// The mapping of phones' registrations to registrations at the core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpstreamMode {
    /// Every REGISTER goes to the core, with the expiry that the phone asks for.
    Mirror,
    /// One long registration per contact.
    #[default]
    Contact,
    /// One long registration per user, for all contacts together.
    Aor,
}

/// Domains with a core registrar behind the SBC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpstreamPolicy {
    /// In lower case; empty for all served domains.
    pub domains: Vec<Box<str>>,
    /// The trunk whose peers are the core registrars.
    pub trunk: Arc<str>,
    pub mode: UpstreamMode,
    /// Expiry in seconds that the SBC asks the core for.
    pub expires_s: u32,
    /// The core challenges every request of its phones, so the SBC may pass on those of phones that it
    /// does not recognise.
    pub challenges_all: bool,
}

/// A registration at the core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// URI of the SBC's Contact.
    pub contact: Box<str>,
    pub call_id: Box<str>,
    /// CSeq of the last request.
    pub cseq: u32,
    /// Expiry in Unix milliseconds.
    pub until_ms: u64,
    /// The time at which the core last accepted it, in Unix milliseconds; 0 if that is not known.
    pub since_ms: u64,
    /// Set if the core is an IMS.
    pub ims: Option<Arc<ImsRegistration>>,
}

/// A contact in a phone's REGISTER.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PhoneContact {
    pub contact: Box<str>,
    /// Identifies the device in the SBC's Contact at the core.
    pub key: u64,
    /// 0 removes the contact.
    pub seconds: u32,
}

/// The parts of a valid REGISTER that the core registrar needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedRegister {
    pub aor: String,
    pub contacts: Vec<PhoneContact>,
    /// `Contact: *`.
    pub all: bool,
}

impl CheckedRegister {
    /// The longest expiry among the contacts; 0 without any.
    pub fn longest_s(&self) -> u32 {
        self.contacts.iter().map(|c| c.seconds).max().unwrap_or(0)
    }
}

/// The result of a registration at the core.
pub(super) struct Granted<'a> {
    pub(super) seconds_max: u32,
    /// The registration, its mode, and host and port of the SBC's Contacts. `None` if the core was
    /// not queried this time.
    pub(super) upstream: Option<(&'a Upstream, UpstreamMode, &'a str)>,
}

impl Granted<'_> {
    /// The registration at the core that belongs to a new or refreshed binding.
    pub(super) fn of(&self, aor: &str, b: &Binding, old: Option<Upstream>) -> Option<Upstream> {
        match self.upstream {
            Some((new, mode, at)) => {
                Some(Upstream { contact: uri(aor, b.device_key(), mode, at).into(), ..new.clone() })
            }
            None => old,
        }
    }
}

/// The registrations at the core that represent this node's own bindings, each Contact once.
fn distinct(bindings: &[Binding]) -> Vec<Upstream> {
    let mut all: Vec<Upstream> = Vec::new();
    for upstream in bindings.iter().filter(|b| b.own).filter_map(|b| b.upstream.as_deref()) {
        if all.iter().all(|known| known.contact != upstream.contact) {
            all.push(upstream.clone());
        }
    }
    all
}

/// Key of a device in the SBC's Contact at the core. It stays the same when a device with
/// `+sip.instance` changes its address.
pub(super) fn device_key(contact: &str, instance: &str, reg_id: u32) -> u64 {
    match instance.is_empty() {
        true => contact_key(contact),
        false => contact_key(&format!("{instance} {reg_id}")),
    }
}

/// The SBC's Contact at the core. Its parameters `rd` (domain) and `rc` (device) map an incoming
/// call to the user and the device.
fn uri(aor: &str, key: u64, mode: UpstreamMode, at: &str) -> String {
    let (user, domain) = aor.rsplit_once('@').unwrap_or(("", aor));
    let user = escape_user(user);
    match mode {
        UpstreamMode::Aor => format!("sip:{user}@{at};rd={domain}"),
        UpstreamMode::Mirror | UpstreamMode::Contact => {
            format!("sip:{user}@{at};rd={domain};rc={key:016x}")
        }
    }
}

impl Registrar {
    /// The user and device behind a Contact that the SBC registered at the core; `None` for other
    /// URIs.
    pub(super) fn behind(&self, uri: &UriRef<'_>) -> Option<(String, Device)> {
        let domain = uri.params().get("rd").filter(|d| self.policy.upstream_of(d).is_some())?;
        let key = uri.params().get("rc").and_then(|key| u64::from_str_radix(key, 16).ok());
        Some((join(&uri.user_decoded(), domain), key.map_or(Device::Any, Device::Contact)))
    }

    /// Checks a REGISTER whose sender the core has to authenticate.
    ///
    /// # Errors
    /// The answer to an invalid request.
    pub fn check_register(
        &self,
        flow: &Flow,
        message: &Message,
    ) -> Result<CheckedRegister, RegistrarReply> {
        register::check_register(&self.policy, &self.users, flow, message)
    }

    /// The registration at the core for the contacts of a REGISTER; the most recent one if there
    /// are several.
    pub fn upstream(&self, checked: &CheckedRegister, mode: UpstreamMode) -> Option<Upstream> {
        let named = |b: &&Binding| {
            mode == UpstreamMode::Aor
                || checked.all
                || checked.contacts.iter().any(|c| c.key == b.device_key())
        };
        let all = self.bindings.of(&checked.aor).iter().filter(named);
        all.filter_map(|b| b.upstream.as_deref()).max_by_key(|u| u.cseq).cloned()
    }

    /// The registration at the core for a binding that a REGISTER only refreshes: same contact,
    /// Call-ID and flow, higher CSeq. `None` for any other REGISTER.
    pub fn refreshed(
        &self,
        now: Instant,
        flow: &Flow,
        message: &Message,
        checked: &CheckedRegister,
    ) -> Option<Upstream> {
        let [contact] = checked.contacts.as_slice() else { return None };
        let call_id = message.call_id().ok()?;
        let cseq = message.cseq().ok()?.number;
        let now_s = self.bindings.seconds(now);
        let same = |b: &&Binding| {
            b.device_key() == contact.key
                && b.contact() == &*contact.contact
                && b.call_id() == call_id
                && b.cseq < cseq
                && b.expires_s > now_s
                && b.flow() == *flow
        };
        let found = self.bindings.of(&checked.aor).iter().find(same)?;
        found.upstream.as_deref().filter(|_| contact.seconds > 0).cloned()
    }

    /// The Contacts of the REGISTER to the core, each with its expiry: `expires_s`, or 0 to remove
    /// it.
    pub fn mapped(
        &self,
        checked: &CheckedRegister,
        mode: UpstreamMode,
        at: &str,
        expires_s: u32,
    ) -> Vec<(String, u32)> {
        let bindings = self.bindings.of(&checked.aor);
        let named = |b: &Binding| checked.contacts.iter().any(|c| c.key == b.device_key());
        if mode == UpstreamMode::Aor {
            let asks = checked.all || !checked.contacts.is_empty();
            let stays = checked.longest_s() > 0 || (!checked.all && !bindings.iter().all(named));
            let seconds = if stays { expires_s } else { 0 };
            return Vec::from_iter(asks.then(|| (uri(&checked.aor, 0, mode, at), seconds)));
        }
        let mut out: Vec<(String, u32)> = Vec::new();
        for c in &checked.contacts {
            let seconds = if c.seconds == 0 { 0 } else { expires_s };
            out.push((uri(&checked.aor, c.key, mode, at), seconds));
        }
        // Also remove Contacts that the core has under another URI of the SBC: for `*` those of all
        // bindings, otherwise those of devices that came from another node.
        for b in bindings.iter().filter(|b| checked.all || named(b)) {
            let held = b.upstream.as_deref().map(|u| u.contact.to_string());
            if let Some(held) = held.filter(|held| out.iter().all(|(uri, _)| uri != held)) {
                out.push((held, 0));
            }
        }
        out
    }

    /// Forgets the registrations at the core that a REGISTER has just replaced or removed.
    pub fn settle_upstream(&mut self, checked: &CheckedRegister) {
        for b in self.bindings.of_mut(&checked.aor) {
            if checked.all || checked.contacts.iter().any(|c| c.key == b.device_key()) {
                b.upstream = None;
            }
        }
    }

    /// The registrations at the core for this node's own bindings in `slot_count` slots of the table
    /// from `from` on, each with its address of record, and the slot where the next page begins;
    /// `None` at the end.
    pub fn held(
        &self,
        from: usize,
        slot_count: usize,
    ) -> (Option<usize>, Vec<(Box<str>, Upstream)>) {
        let (next, page) = self.bindings.page(from, slot_count);
        let mut held = Vec::new();
        for (aor, bindings) in page {
            held.extend(distinct(bindings).into_iter().map(|upstream| (aor.into(), upstream)));
        }
        (next, held)
    }

    /// The registrations at the core for this node's own bindings of one user.
    pub fn held_of(&self, aor: &str) -> Vec<Upstream> {
        distinct(self.bindings.of(aor))
    }

    /// Updates a registration after an answer of the core at `now_ms`. With `until_ms` 0 the core does not have
    /// it any more, and the phone's next refresh goes there.
    pub fn set_held(
        &mut self,
        aor: &str,
        contact: &str,
        cseq: u32,
        (now_ms, until_ms): (u64, u64),
    ) {
        for b in self.bindings.of_mut(aor).iter_mut().filter(|b| b.is_held_as(contact)) {
            b.doubted = false;
            if let Some(upstream) = &mut b.upstream {
                upstream.cseq = upstream.cseq.max(cseq);
                upstream.since_ms = now_ms;
                upstream.until_ms = until_ms;
            }
        }
    }

    /// Notes that the core may have lost a contact, so that the phone's next refresh goes there.
    pub fn doubt(&mut self, aor: &str, contact: &str) {
        let all = self.bindings.of_mut(aor).iter_mut();
        all.filter(|b| b.is_held_as(contact)).for_each(|b| b.doubted = true);
    }

    /// See [`Registrar::doubt`].
    pub fn doubts(&self, aor: &str, contact: &str) -> bool {
        self.bindings.of(aor).iter().any(|b| b.doubted && b.is_held_as(contact))
    }

    /// The CSeq of the next REGISTER to the core. It must be above the last one that the core
    /// accepted with the same Call-ID (RFC 3261 §10.3). `last` is the last CSeq that the caller of
    /// this function used.
    ///
    /// The number is stored at once, since the core may accept a request although no response
    /// arrives. The clock gives a lower bound (§8.1.1.5), because another node may have used higher
    /// numbers than it replicated.
    pub fn next_cseq(&mut self, aor: &str, call_id: &str, last: u32, unix_ms: u64) -> u32 {
        let all = self.bindings.of(aor).iter().filter_map(|b| b.upstream.as_deref());
        let known = all.filter(|u| *u.call_id == *call_id).map(|u| u.cseq).max();
        let clock = u32::try_from(unix_ms / 2_000).unwrap_or(0);
        let next = last.max(known.unwrap_or(0)).saturating_add(1).max(clock);
        let all = self.bindings.of_mut(aor).iter_mut().filter_map(|b| b.upstream.as_deref_mut());
        all.filter(|u| *u.call_id == *call_id).for_each(|u| u.cseq = next);
        next
    }

    /// Copies the most recent registration at the core to all bindings of a user, for the mode in
    /// which they share one registration.
    pub fn share_upstream(&mut self, aor: &str) {
        let all = self.bindings.of(aor).iter().filter_map(|b| b.upstream.as_deref());
        let Some(last) = all.max_by_key(|u| u.cseq).cloned() else { return };
        for b in self.bindings.of_mut(aor) {
            b.upstream = Some(Box::new(last.clone()));
        }
    }

    /// Carries out a REGISTER that the core accepted, or that did not have to go there (`upstream`
    /// is `None`), and returns its answer. No contact gets more than `seconds_max`. `salt` is a
    /// fresh random number.
    pub fn granted(
        &mut self,
        now: Instant,
        salt: u64,
        flow: &Flow,
        message: &Message,
        upstream: Option<(&Upstream, UpstreamMode, &str)>,
        seconds_max: u32,
    ) -> RegistrarReply {
        let granted = Granted { seconds_max, upstream };
        let table = &mut self.bindings;
        let policy = &*self.policy;
        let users = &*self.users;
        let access = Access::Anyone;
        let granted = Some(&granted);
        register::register(table, policy, users, now, salt, flow, message, &access, granted)
    }

    /// The flows by which an IMS core has registered phones of a user.
    pub fn ims_flows(&self, aor: &str) -> Vec<Flow> {
        let is_ims = |b: &&Binding| b.upstream.as_ref().is_some_and(|it| it.ims.is_some());
        self.bindings.of(aor).iter().filter(is_ims).map(Binding::flow).collect()
    }

    /// Makes a user's registrations with an IMS core known to all shards, by their flows.
    pub fn note_ims_phones(&self, now: Instant, aor: &str) {
        let Some(flows) = &self.flows else { return };
        let now_s = self.bindings.seconds(now);
        for b in self.bindings.of(aor) {
            let Some(upstream) = b.upstream.as_deref() else { continue };
            let Some(registration) = upstream.ims.clone() else { continue };
            let phone = ImsPhone {
                aor: aor.into(),
                contact: b.contact().into(),
                held: upstream.contact.clone(),
                device: b.device_key(),
                registration,
            };
            // The copy of another node's binding may outlast the registration.
            let end_s = b.expires_s.min(self.bindings.seconds_of_unix(upstream.until_ms));
            let until = now + Duration::from_secs(end_s.saturating_sub(now_s).into());
            flows.insert_ims(&b.flow(), phone, until, now);
        }
    }

    /// Takes identities from a device of an IMS core. Returns `false`, and changes nothing, if none would be left.
    pub fn end_identities(
        &mut self,
        now: Instant,
        aor: &str,
        device: u64,
        ended: &[Box<str>],
    ) -> bool {
        let mut bindings: Vec<Binding> = self.bindings.of(aor).iter().map(Binding::copy).collect();
        let Some(b) = bindings.iter_mut().find(|b| b.device_key() == device) else { return false };
        let Some(ims) = b.upstream.as_mut().and_then(|it| it.ims.as_mut()) else { return false };
        Arc::make_mut(ims).identities.retain(|identity| !ended.contains(identity));
        if ims.identities.is_empty() {
            return false;
        }
        if b.own {
            // The replicated copy is outdated.
            b.stored_s = 0;
        }
        // A set of the same size always fits.
        let _ = self.bindings.replace(now, aor, bindings);
        self.note_ims_phones(now, aor);
        true
    }

    /// Removes the contacts of a REGISTER that the core refused; with `all` every contact of the
    /// user. Returns the flows of the removed contacts.
    pub fn drop_refused(
        &mut self,
        now: Instant,
        checked: &CheckedRegister,
        all: bool,
    ) -> Vec<Flow> {
        let named = |b: &Binding| all || checked.contacts.iter().any(|c| c.key == b.device_key());
        let mut flows = Vec::new();
        for b in self.bindings.of_mut(&checked.aor).iter_mut().filter(|b| named(b)) {
            b.upstream = None;
            flows.push(b.flow());
        }
        let bindings = self.bindings.of(&checked.aor);
        let kept: Vec<Binding> = bindings.iter().filter(|b| !named(b)).map(Binding::copy).collect();
        if kept.len() < bindings.len() {
            // A smaller set always fits.
            let _ = self.bindings.replace(now, &checked.aor, kept);
        }
        flows
    }
}

/// The seconds for which a registrar keeps our contact (RFC 3261 §10.2.4): the `expires` parameter
/// of this contact, else the Expires header, else the requested time.
pub fn expiry_of(message: &Message, contact: &str, requested: u32) -> u32 {
    let header = message.number(HeaderName::Expires).ok().flatten();
    let ours = UriRef::parse(contact).ok();
    let mut contacts = 0;
    let mut only = None;
    for value in message.values(HeaderName::Contact) {
        let Ok(Contact::Addr(addr)) = Contact::from_value(value) else { continue };
        let expires = addr.params.get("expires").and_then(|v| v.parse().ok()).or(header);
        let same = addr.uri().is_ok_and(|uri| ours.is_some_and(|ours| ours.is_equivalent(&uri)));
        if same {
            return expires.unwrap_or(requested);
        }
        contacts += 1;
        only = expires;
    }
    // Some registrars rewrite our URI. A single contact must then be ours.
    if contacts == 1 { only.unwrap_or(requested) } else { header.unwrap_or(requested) }
}
