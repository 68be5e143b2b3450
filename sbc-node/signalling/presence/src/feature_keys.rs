//! The DND and forwarding keys of desk phones: BroadSoft's package `as-feature-event`, whose documents are
//! those of CSTA (ECMA-323).
//!
//! A phone reports a key in the body of a SUBSCRIBE, and changes its display only when a NOTIFY tells it
//! to. So every press is followed by the state in force, also one that was refused or changed nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use roxmltree::Node;

use super::composed::{Composed, NotifiedState, fingerprint};
use super::resource::Subject;
use super::watchers::Reachability;
use super::{Package, Presence, PresenceReply, xml};
use crate::net::Flow;
use crate::registrar::{SettingsChange, Unreached, UserSettings};
use crate::sip::value::{ContentType, FromValue};
use crate::sip::{HeaderName, Message, Method, Part, UriRef, write_multipart};

pub(super) const TYPE: &str = "application/x-as-feature-event+xml";
/// Poly's phones ignore a document with another namespace, and restart at one without.
const NAMESPACE: &str = "http://www.ecma-international.org/standards/ecma-323/csta/ed3";
/// The seconds of one ring in `ringCount`, and its highest value.
const RING_S: u64 = 6;
const RINGS_MAX: u64 = 100;

/// A setting that phones have a key for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Key {
    DoNotDisturb,
    Always,
    Busy,
    NoAnswer,
}

impl Key {
    const ALL: [Key; 4] = [Key::DoNotDisturb, Key::Always, Key::Busy, Key::NoAnswer];

    /// For a forwarding, this is its `forwardingType`.
    fn name(self) -> &'static str {
        match self {
            Key::DoNotDisturb => "doNotDisturb",
            Key::Always => "forwardImmediate",
            Key::Busy => "forwardBusy",
            Key::NoAnswer => "forwardNoAns",
        }
    }

    /// The document with the state of this key. `device` is mandatory, though no phone reads it.
    fn write(self, device: &str, settings: &UserSettings) -> String {
        let mut content = String::new();
        xml::element(&mut content, "device", device);
        let target = match self {
            Key::DoNotDisturb => {
                xml::element(&mut content, "doNotDisturbOn", &settings.do_not_disturb.to_string());
                return with_root("DoNotDisturbEvent", &content);
            }
            Key::Always => &settings.always,
            Key::Busy => &settings.busy,
            Key::NoAnswer => &settings.no_answer,
        };
        xml::element(&mut content, "forwardingType", self.name());
        xml::element(&mut content, "forwardStatus", &target.is_some().to_string());
        if let Some(target) = target {
            xml::element(&mut content, "forwardTo", target);
        }
        if self == Key::NoAnswer
            && let Some(ring) = settings.ring()
        {
            xml::element(&mut content, "ringCount", &rings(ring).to_string());
        }
        with_root("ForwardingEvent", &content)
    }
}

/// A whole document. It names the encoding that BroadSoft's server names, and has only ASCII.
fn with_root(name: &str, content: &str) -> String {
    let mut out = String::from("<?xml version=\"1.0\" encoding=\"ISO-8859-1\"?>\n");
    out.push_str(&format!("<{name} xmlns=\"{NAMESPACE}\">"));
    for c in content.chars() {
        if c.is_ascii() {
            out.push(c);
        } else {
            out.push_str(&format!("&#{};", u32::from(c)));
        }
    }
    out.push_str(&format!("</{name}>"));
    out
}

/// The number of rings that is nearest to a ring time.
fn rings(ring: Duration) -> u64 {
    ((ring.as_secs() + RING_S / 2) / RING_S).clamp(1, RINGS_MAX)
}

/// The change that a phone asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    key: Key,
    settings_change: SettingsChange,
}

impl KeyChange {
    /// Whether a request asks for a change, be its body readable or not.
    pub fn is_in(message: &Message) -> bool {
        message.method() == Some(&Method::Subscribe)
            && !message.body().trim_ascii().is_empty()
            && Package::of(message) == Some(Package::FeatureKeys)
    }

    /// Reads `SetDoNotDisturb` or `SetForwarding`; `None` for any other body.
    pub fn read(body: &[u8]) -> Option<KeyChange> {
        // BroadSoft's documents declare ISO-8859-1.
        let text: String = match std::str::from_utf8(body) {
            Ok(text) => text.to_owned(),
            Err(_) => body.iter().copied().map(char::from).collect(),
        };
        let document = xml::read(text.as_bytes())?;
        let root = document.root_element();
        match root.tag_name().name() {
            "SetDoNotDisturb" => {
                let settings_change =
                    SettingsChange::DoNotDisturb(boolean(root, "doNotDisturbOn")?);
                Some(KeyChange { key: Key::DoNotDisturb, settings_change })
            }
            "SetForwarding" => KeyChange::read_forwarding(root),
            _ => None,
        }
    }

    fn read_forwarding(root: Node<'_, '_>) -> Option<KeyChange> {
        let text = |name| xml::child(root, name).map(xml::text).unwrap_or_default();
        let kind = text("forwardingType");
        let key = Key::ALL.into_iter().find(|key| *key.name() == *kind)?;
        let when = match key {
            Key::DoNotDisturb => return None,
            Key::Always => None,
            Key::Busy => Some(Unreached::Busy),
            Key::NoAnswer => Some(Unreached::NoAnswer),
        };
        if !boolean(root, "activateForward")? {
            return Some(KeyChange {
                key,
                settings_change: SettingsChange::Forward { when, to: None, ring: None },
            });
        }
        // Phones send an empty `ringCount`, or 0, if their user has set none.
        let ring = match text("ringCount").parse() {
            Ok(count @ 1..) if key == Key::NoAnswer => {
                Some(Duration::from_secs(RINGS_MAX.min(count) * RING_S))
            }
            Ok(_) | Err(_) => None,
        };
        let settings_change = match target_of(&text("forwardDN")) {
            Some(to) => SettingsChange::Forward { when, to: Some(to), ring },
            None => SettingsChange::Incomplete,
        };
        Some(KeyChange { key, settings_change })
    }

    /// The change for a user with these settings. A phone that repeats the rings of a NOTIFY leaves a
    /// ring time as it is, which may be no multiple of a ring.
    pub fn settings_change(&self, settings: &UserSettings) -> SettingsChange {
        let mut settings_change = self.settings_change.clone();
        if let SettingsChange::Forward { ring, .. } = &mut settings_change
            && ring.map(rings) == settings.ring().map(rings)
        {
            *ring = None;
        }
        settings_change
    }

    /// The document that tells a phone the state of this key.
    pub fn confirmation(&self, settings: &UserSettings) -> String {
        self.key.write("device", settings)
    }
}

fn boolean(of: Node<'_, '_>, name: &str) -> Option<bool> {
    match &*xml::text(xml::child(of, name)?).to_ascii_lowercase() {
        "true" | "1" => Some(true),
        "false" | "0" => Some(false),
        _ => None,
    }
}

/// The target of a forwarding in `forwardDN`, which is the text that the user has typed, or a URI.
fn target_of(text: &str) -> Option<Box<str>> {
    let target = match UriRef::parse(text) {
        // A phone completes a number with the address of its server, which names no domain.
        Ok(uri) if uri.ip().is_some() || uri.host().is_empty() => uri.user_decoded().into_owned(),
        Ok(uri) => format!("{}@{}", uri.user_decoded(), uri.host()),
        Err(_) => text.to_owned(),
    };
    UserSettings::is_target(&target).then(|| target.into())
}

/// The keys that the watcher has not seen as they are. Several are the parts of one body, but over UDP
/// each gets its own NOTIFY, because together they exceed a datagram.
pub(super) fn document(_: &Presence, subject: &Subject<'_>) -> Composed {
    let settings = subject.resource.settings.clone().unwrap_or_default();
    let device = subject.view.name.rsplit_once('@').map_or("", |(user, _)| user);
    let mut state = Vec::new();
    let mut updates = Vec::new();
    // No NOTIFY follows the one that ends a subscription.
    let is_split = subject
        .watcher
        .is_some_and(|it| !it.route.flow.transport.is_reliable() && it.ends.is_none());
    let mut has_more = false;
    for key in Key::ALL {
        let body = key.write(device, &settings);
        let part = (Arc::from(key.name()), fingerprint(&body));
        if subject.notified().is_none_or(|known| !known.contains(&part)) {
            if is_split && !updates.is_empty() {
                has_more = true;
                continue;
            }
            updates.push(body);
        }
        state.push(part);
    }
    if let [body] = &*updates {
        return Composed { has_more, ..Composed::new(TYPE, body.clone(), state.into()) };
    }
    let head =
        |body: &String| format!("Content-Type: {TYPE}\r\nContent-Length: {}\r\n", body.len());
    let heads: Vec<String> = updates.iter().map(head).collect();
    let parts = heads.iter().zip(&updates).map(|(head, body)| Part { head, body: body.as_bytes() });
    // No document contains the boundary line: each of their lines begins with `<`.
    let (kind, body) = write_multipart("mixed", "feature-keys", &parts.collect::<Vec<_>>());
    Composed::new(&kind, body, state.into())
}

impl Presence {
    /// Shows the phones of a user its settings.
    pub fn set_settings(&mut self, now: Instant, aor: &str, settings: Option<Arc<UserSettings>>) {
        let Some(resource) = self.resources.get_mut(aor) else { return };
        if resource.settings != settings {
            resource.settings = settings;
            self.changed(now, aor, Package::FeatureKeys);
        }
    }

    /// The change that a request asks for, if any.
    ///
    /// # Errors
    /// The answer to a body that cannot be read.
    pub fn key_change(&mut self, message: &Message) -> Result<Option<KeyChange>, PresenceReply> {
        if !KeyChange::is_in(message) {
            return Ok(None);
        }
        let kind =
            message.header(HeaderName::ContentType).and_then(|it| ContentType::from_value(it).ok());
        let refusal = if !kind.is_some_and(|it| it.is("application", "x-as-feature-event+xml")) {
            PresenceReply::new(415, "").with(HeaderName::Accept, TYPE)
        } else if let Some(press) = KeyChange::read(message.body()) {
            return Ok(Some(press));
        } else {
            PresenceReply::new(400, "Bad Request: feature key")
        };
        self.count_refused_key();
        Err(refusal)
    }

    pub fn count_refused_key(&mut self) {
        self.stats.keys_refused += 1;
    }

    /// The user whose keys the subscription with one of our tags shows.
    pub fn user_of_keys(&self, tag: &str) -> Option<Arc<str>> {
        let watcher = self.watchers.get(self.watchers.with_tag(tag)?)?;
        (watcher.package == Package::FeatureKeys).then(|| watcher.aor.clone())
    }

    /// As [`Presence::refresh`], for a SUBSCRIBE with a key. Its NOTIFY has only that key, if the phone is
    /// known to have the others.
    pub fn refresh_with_key(
        &mut self,
        now: Instant,
        message: &Message,
        flow: &Flow,
        press: &KeyChange,
    ) -> Option<PresenceReply> {
        let index = self.watchers.with_tag(message.to_tag()?)?;
        let watcher = self.watchers.get(index)?;
        let has_all = watcher.underway.is_none() && watcher.reachability == Reachability::Answering;
        let others: Option<NotifiedState> = match &watcher.notified {
            Some(known) if has_all => {
                Some(known.iter().filter(|(key, _)| **key != *press.key.name()).cloned().collect())
            }
            Some(_) | None => None,
        };
        let answer = self.refresh(now, message, flow)?;
        if answer.status == 200 {
            self.watchers.get_mut(index)?.notified = others;
        }
        Some(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forwarding(kind: &str, rest: &str) -> Option<SettingsChange> {
        let body = format!(
            "<SetForwarding xmlns='{NAMESPACE}'><device>7</device>\
             <forwardingType>{kind}</forwardingType>{rest}</SetForwarding>"
        );
        KeyChange::read(body.as_bytes()).map(|press| press.settings_change)
    }

    #[test]
    fn a_key_may_be_in_iso_8859_1() {
        let body = b"<?xml version='1.0' encoding='ISO-8859-1'?><SetDoNotDisturb>\
            <device>B\xfcro</device><doNotDisturbOn>true</doNotDisturbOn></SetDoNotDisturb>";
        assert_eq!(
            KeyChange::read(body).map(|it| it.settings_change),
            Some(SettingsChange::DoNotDisturb(true))
        );
    }

    #[test]
    fn a_target_is_read_as_phones_write_it() {
        for (text, target) in [
            ("+4930123", Some("+4930123")),
            (" 11\n", Some("11")),
            ("bob@b.example", Some("bob@b.example")),
            ("sip:bob@b.example;user=phone", Some("bob@b.example")),
            ("sip:%2a98@192.0.2.9:5060", Some("*98")),
            ("tel:+4930123", Some("+4930123")),
            ("", None),
            ("sip:b.example", None),
            ("1&#13;&#10;Via: x", None),
            ("&lt;a&gt;", None),
        ] {
            let rest =
                format!("<activateForward>true</activateForward><forwardDN>{text}</forwardDN>");
            let on =
                |to: &str| SettingsChange::Forward { when: None, to: Some(to.into()), ring: None };
            let wanted = target.map_or(SettingsChange::Incomplete, on);
            assert_eq!(forwarding("forwardImmediate", &rest), Some(wanted), "{text}");
        }
    }

    #[test]
    fn only_forwarding_without_an_answer_has_rings() {
        for (kind, count, seconds) in [
            ("forwardNoAns", "3", Some(18)),
            ("forwardNoAns", "1000", Some(600)),
            ("forwardNoAns", "0", None),
            ("forwardNoAns", "", None),
            ("forwardBusy", "3", None),
        ] {
            let rest = format!(
                "<activateForward>1</activateForward><forwardDN>1</forwardDN><ringCount>{count}</ringCount>"
            );
            let Some(SettingsChange::Forward { ring, .. }) = forwarding(kind, &rest) else {
                panic!("{rest}")
            };
            assert_eq!(ring, seconds.map(Duration::from_secs), "{kind} {count}");
        }
    }

    #[test]
    fn other_documents_are_no_keys() {
        let off = "<activateForward>false</activateForward>";
        assert!(forwarding("forwardBusy", off).is_some());
        for (kind, rest) in [("forwardDND", off), ("doNotDisturb", off), ("forwardBusy", "")] {
            assert_eq!(forwarding(kind, rest), None, "{kind}");
        }
        for body in ["<SetAgentState/>", "<SetDoNotDisturb/>", "<SetDoNotDisturb>", "on"] {
            assert_eq!(KeyChange::read(body.as_bytes()), None, "{body}");
        }
    }

    #[test]
    fn a_document_has_the_namespace_and_only_ascii() {
        let settings =
            UserSettings { no_answer: Some("jürgen".into()), ..UserSettings::default() };
        let wanted = "<?xml version=\"1.0\" encoding=\"ISO-8859-1\"?>\n\
            <ForwardingEvent xmlns=\"http://www.ecma-international.org/standards/ecma-323/csta/ed3\">\
            <device>a&amp;b</device><forwardingType>forwardNoAns</forwardingType>\
            <forwardStatus>true</forwardStatus><forwardTo>j&#252;rgen</forwardTo>\
            <ringCount>3</ringCount></ForwardingEvent>";
        assert_eq!(Key::NoAnswer.write("a&b", &settings), wanted);
    }
}
