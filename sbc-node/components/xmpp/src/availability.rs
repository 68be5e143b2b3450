//! The presence of a user or of one client, and its forms on both sides (RFC 8048 §6).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use sbc_contract::presence::{Document, xml};
use serde::{Deserialize, Serialize};

use crate::address::fingerprint;
use crate::xml::Element;

pub(crate) const PIDF: &str = "application/pidf+xml";
const NOTE_CHARS_MAX: usize = 256;

/// From the most available to the least.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Show {
    Chat,
    Online,
    Away,
    ExtendedAway,
    Busy,
    #[default]
    Offline,
}

impl Show {
    /// RFC 6121 §4.7.2.1
    fn word(self) -> &'static str {
        match self {
            Show::Chat => "chat",
            Show::Away => "away",
            Show::ExtendedAway => "xa",
            Show::Busy => "dnd",
            Show::Online | Show::Offline => "",
        }
    }

    fn of_word(word: &str) -> Option<Show> {
        let all = [Show::Chat, Show::Away, Show::ExtendedAway, Show::Busy];
        all.into_iter().find(|show| show.word() == word.trim())
    }

    /// RFC 4480 §3.2
    fn of_activity(activity: &str) -> Show {
        match activity {
            "busy" | "on-the-phone" | "meeting" | "appointment" | "presentation" => Show::Busy,
            "holiday" | "permanent-absence" | "sleeping" | "travel" | "vacation" => {
                Show::ExtendedAway
            }
            "away" | "breakfast" | "dinner" | "in-transit" | "lunch" | "meal" => Show::Away,
            _ => Show::Online,
        }
    }

    /// The two activities that phones know.
    fn activity(self) -> Option<&'static str> {
        match self {
            Show::Away | Show::ExtendedAway => Some("rpid:away"),
            Show::Busy => Some("rpid:busy"),
            Show::Chat | Show::Online | Show::Offline => None,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Availability {
    pub(crate) show: Show,
    note: String,
    /// From 0 to 127. A negative one has no form in SIP.
    priority: Option<u8>,
}

/// The clients of a contact, by their resources. One that is offline has only its last note.
pub(crate) type Clients = BTreeMap<String, Availability>;

impl Availability {
    pub(crate) fn of_stanza(presence: &Element) -> Availability {
        let show = match presence.attribute("type") {
            "" => Show::of_word(presence.text_of("show")).unwrap_or(Show::Online),
            _ => Show::Offline,
        };
        let note = presence.text_of("status").trim().chars().take(NOTE_CHARS_MAX).collect();
        let priority = presence.text_of("priority").trim().parse().ok().filter(|it| *it <= 127);
        Availability { show, note, priority }
    }

    /// All devices of a user count as one client. A body that is no document means offline.
    pub(crate) fn of_pidf(body: &[u8]) -> Availability {
        let Some(document) = Document::read(body) else { return Availability::default() };
        let open = document.tuples.iter().find(|tuple| tuple.open);
        let note = match open.or(document.tuples.first()) {
            Some(tuple) if document.note.is_empty() => tuple.note.to_string(),
            Some(_) | None => document.note.to_string(),
        };
        if open.is_none() {
            return Availability { note, ..Availability::default() };
        }
        let (show, priority) = extensions(body).unwrap_or_default();
        let of_activities = document.activities.iter().map(|it| Show::of_activity(it)).max();
        Availability { show: show.or(of_activities).unwrap_or(Show::Online), note, priority }
    }

    /// Fills an empty `<presence/>`.
    pub(crate) fn fill(&self, presence: Element) -> Element {
        let priority = self.priority.map(|it| it.to_string()).unwrap_or_default();
        presence
            .with("type", if self.show == Show::Offline { "unavailable" } else { "" })
            .and_text("show", self.show.word())
            .and_text("status", &self.note)
            .and_text("priority", &priority)
    }

    fn tuple(&self, resource: &str, entity: &str) -> Element {
        let basic = if self.show == Show::Offline { "closed" } else { "open" };
        let mut status = Element::new("status").and_text("basic", basic);
        if !self.show.word().is_empty() {
            let show = Element::new("show").with("xmlns", "jabber:client");
            status = status.and(show.with_text(self.show.word()));
        }
        let priority = self.priority.map(|it| format!("{:.3}", f32::from(it) / 127.0));
        let contact = Element::new("contact").with("priority", &priority.unwrap_or_default());
        // A resource may have any characters, and an ID may not.
        let id = format!("ID-{}", &fingerprint(&[resource])[..8]);
        let tuple = Element::new("tuple").with("id", &id).and(status);
        tuple.and(contact.with_text(entity)).and_text("note", &self.note)
    }
}

/// The `<show/>` and the priority in a document, which [`Document`] does not keep.
fn extensions(body: &[u8]) -> Option<(Option<Show>, Option<u8>)> {
    let document = xml::read(body)?;
    let show = document.descendants().find(|it| it.has_tag_name(("jabber:client", "show")));
    let priorities = document.descendants().filter_map(|it| it.attribute("priority"));
    let highest = priorities.filter_map(|it| it.parse::<f32>().ok()).reduce(f32::max);
    let priority = highest.and_then(|it| (0..=127).find(|own| f32::from(*own) + 0.5 > it * 127.0));
    Some((show.and_then(|it| Show::of_word(it.text()?)), priority))
}

/// The document about a contact. Simple phones read only the first tuple, so that is the most available one.
pub(crate) fn pidf(entity: &str, clients: &Clients) -> String {
    let offline = Availability::default();
    let mut all = Vec::from_iter(clients.iter().map(|(resource, it)| (resource.as_str(), it)));
    all.sort_by_key(|(_, it)| (it.show, Reverse(it.priority)));
    let first = *all.first().unwrap_or(&("", &offline));
    let mut presence = Element::new("presence")
        .with("xmlns", "urn:ietf:params:xml:ns:pidf")
        .with("xmlns:dm", "urn:ietf:params:xml:ns:pidf:data-model")
        .with("xmlns:rpid", "urn:ietf:params:xml:ns:pidf:rpid")
        .with("entity", entity);
    for (resource, client) in std::iter::once(first).chain(all.into_iter().skip(1)) {
        presence = presence.and(client.tuple(resource, entity));
    }
    if let Some(activity) = first.1.show.activity() {
        let activities = Element::new("rpid:activities").and(Element::new(activity));
        let person = Element::new("dm:person").with("id", "person").and(activities);
        presence = presence.and(person.and_text("dm:note", &first.1.note));
    }
    format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n{presence}\n")
}
