//! Shared lines as phones see them: the appearance states (`call-info`) and the seizure of an appearance
//! (`line-seize`). Both packages are BroadSoft's, and have their state in Call-Info instead of a body.
//!
//! The switchboard (`sbc-lines`) decides who holds an appearance. A seizure lasts as long as its subscription.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::composed::{Composed, fingerprint};
use super::resource::Subject;
use super::view::View;
use super::watchers::{EndReason, Watcher};
use super::{Due, Package, Presence, PresenceReply};
use crate::lines::{Appearance, Holder, LineName, LineReport, PhoneId, SEIZURE};
use crate::sip::value::{CallInfo, FromValue};
use crate::sip::{HeaderName, Message, UriRef, quote};

/// The entry of a message's Call-Info that is about a shared line.
pub fn appearance_in(message: &Message) -> Option<CallInfo<'_>> {
    let mut entries = message.values(HeaderName::CallInfo).flat_map(CallInfo::from_value);
    entries.find(CallInfo::is_appearance)
}

/// The appearance index in a message's Call-Info. A number above 255 becomes 255, so it stays out of range.
pub fn index_in(message: &Message) -> Option<u8> {
    Some(u8::try_from(appearance_in(message)?.appearance_index()?).unwrap_or(u8::MAX))
}

/// The value of a Call-Info that names an appearance. `name` is that of the line, as `user@host`.
pub fn call_info(name: &str, index: impl std::fmt::Display) -> String {
    format!("<sip:{}>;appearance-index={index}", name.rsplit('@').next().unwrap_or_default())
}

/// The refusal of both packages for a user without a shared line (RFC 6665 §4.2.1.1).
pub fn without_shared_line() -> PresenceReply {
    let others = Package::ALL.iter().filter(|package| !package.is_of_shared_line());
    let events: Vec<_> = others.map(|package| package.properties().event).collect();
    PresenceReply::new(489, "").with(HeaderName::AllowEvents, events.join(", "))
}

/// The lifetime of a `line-seize` subscription. The usual minimum does not apply, because it would block the
/// appearance for the other phones too long.
pub(super) fn seizure_s(requested: Option<u32>) -> u32 {
    let max = u32::try_from(SEIZURE.as_secs()).unwrap_or(u32::MAX);
    requested.unwrap_or(max).min(max)
}

pub(super) fn seized_index(package: Package, subscribe: &Message) -> u8 {
    if package == Package::LineSeize { index_in(subscribe).unwrap_or(0) } else { 0 }
}

/// The `call-info` state of a shared line: an entry for each appearance in use, and `*` for the idle rest.
pub(super) fn appearance_states(presence: &Presence, subject: &Subject<'_>) -> Composed {
    let line = subject.watcher.map_or("", |watcher| &watcher.aor);
    let view = &subject.view;
    let mut entries: Vec<_> =
        presence.appearances(line).iter().map(|it| appearance_state(view, it)).collect();
    entries.push(call_info(&view.name, "*") + ";appearance-state=idle");
    in_header(entries.join(","))
}

/// The Call-Info entry for one appearance: its index, its state, and the other party if known.
fn appearance_state(view: &View<'_>, appearance: &Appearance) -> String {
    let Appearance { index, state, party, .. } = appearance;
    let mut entry = format!("{};appearance-state={}", call_info(&view.name, index), state.as_str());
    let Some(party) = party else { return entry };
    let address = view.address(&party.uri);
    if !address.is_empty() {
        let name = if party.name.is_empty() { String::new() } else { quote(&party.name) + " " };
        entry.push_str(";appearance-uri=");
        entry.push_str(&quote(&format!("{name}<{address}>")));
    }
    entry
}

pub(super) fn seizure(_: &Presence, subject: &Subject<'_>) -> Composed {
    let index = subject.watcher.map_or(0, |watcher| watcher.seized_index);
    in_header(call_info(&subject.view.name, index))
}

fn in_header(call_info: String) -> Composed {
    let notified = [(Arc::default(), fingerprint(&call_info))].into();
    Composed { call_info: Some(call_info), ..Composed::new("", Bytes::new(), notified) }
}

impl Package {
    pub fn is_of_shared_line(self) -> bool {
        matches!(self, Package::CallInfo | Package::LineSeize)
    }
}

impl Presence {
    /// The appearances of a line that are in use.
    pub fn appearances(&self, line: &str) -> &[Appearance] {
        self.lines.get(line).map_or(&[], |appearances| appearances)
    }

    pub fn appearance_of(&self, line: &str, holder: Holder) -> Option<&Appearance> {
        self.appearances(line).iter().find(|it| it.holder == holder)
    }

    /// The holder for a phone's dialog in a call.
    pub fn holder_of_dialog(&self, call_id: &str, phones_tag: &str) -> Holder {
        Holder(self.outside.hints.token(&format!("dialog {call_id} {phones_tag}")))
    }

    /// The holder for a subscription to `line-seize`.
    pub fn holder_of_seizure(&self, call_id: &str, phones_tag: &str, index: u8) -> Holder {
        Holder(self.outside.hints.token(&format!("seizure {call_id} {phones_tag} {index}")))
    }

    /// Identifies a phone by its source address and the host, port and GRUU of its Contact. The Contact alone
    /// is not enough: phones behind two NATs may share it, and its other parameters change between requests.
    pub fn phone_id(&self, source: IpAddr, contact: &str) -> PhoneId {
        let location = UriRef::parse(contact).ok().map(|uri| {
            // The GRUUs of a user differ only in `gr`, or in the user part (RFC 5627 §3.1).
            let gr = uri.params().iter().find(|(name, _)| name.eq_ignore_ascii_case("gr"));
            let gruu = gr.and_then(|(_, instance)| instance.or(uri.user()));
            format!("{} {} {}", uri.host(), uri.port().unwrap_or(0), gruu.unwrap_or_default())
        });
        PhoneId(
            self.outside.hints.token(&format!("phone {source} {}", location.unwrap_or_default())),
        )
    }

    /// Takes the state of a line from the switchboard.
    pub fn line_changed(&mut self, now: Instant, line: &LineName, appearances: Arc<[Appearance]>) {
        if appearances.is_empty() {
            self.lines.remove(line);
        } else {
            self.lines.insert(line.clone(), appearances);
        }
        // A seizure whose appearance has passed to the phone's call, or has been lost, is over.
        let watchers = self.resources.get(line).map(|resource| resource.watchers.clone());
        for index in watchers.unwrap_or_default() {
            let holder = self.watchers.get(index).and_then(|watcher| self.seizure_of(watcher));
            if holder.is_some_and(|holder| self.appearance_of(line, holder).is_none()) {
                self.revoke(now, index, EndReason::NoResource);
            }
        }
        self.changed(now, line, Package::CallInfo);
    }

    /// Ends this node's shared-line subscriptions to addresses that are no longer shared lines, so that their
    /// phones subscribe again.
    pub fn keep_lines(&mut self, now: Instant, is_line: impl Fn(&str) -> bool) {
        let all = self.resources.values().flat_map(|resource| &resource.watchers).copied();
        let is_stale = |it: &Watcher| {
            it.package.is_of_shared_line() && it.here && it.ends.is_none() && !is_line(&it.aor)
        };
        let stale: Vec<_> = all.filter(|at| self.watchers.get(*at).is_some_and(is_stale)).collect();
        for index in stale {
            self.revoke(now, index, EndReason::Deactivated);
        }
    }

    /// The seizure of a subscription that this node serves, unless it has ended.
    fn seizure_of(&self, watcher: &Watcher) -> Option<Holder> {
        if watcher.package != Package::LineSeize || !watcher.here || watcher.ends.is_some() {
            return None;
        }
        let dialog = watcher.dialog.unpack();
        Some(self.holder_of_seizure(&dialog.call_id, &dialog.remote_tag, watcher.seized_index))
    }

    /// Reports the refresh of a `line-seize` subscription to the switchboard, or ends the subscription if
    /// another phone holds its appearance by now.
    pub(super) fn renew_seizure(&mut self, index: u32) {
        let Some(watcher) = self.watchers.get(index) else { return };
        let Some(holder) = self.seizure_of(watcher) else { return };
        let is_others = |it: &Appearance| it.index == watcher.seized_index && it.holder != holder;
        if self.appearances(&watcher.aor).iter().any(is_others) {
            return self.end(index, EndReason::NoResource);
        }
        self.due.push_back(Due::Line(LineReport::Renewed(watcher.aor.clone(), holder)));
    }

    /// A subscription is about to end. That of a seizure frees its appearance.
    pub(super) fn end_seizure(&mut self, index: u32) {
        let Some(watcher) = self.watchers.get(index) else { return };
        if let Some(holder) = self.seizure_of(watcher) {
            self.due.push_back(Due::Line(LineReport::Released(watcher.aor.clone(), holder)));
        }
    }
}
