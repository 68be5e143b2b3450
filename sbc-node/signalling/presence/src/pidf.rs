//! Presence documents (`application/pidf+xml`, RFC 3863, with activities of RFC 4480), as devices
//! publish them and watchers receive them.
//!
//! A published document is parsed into [`Document`] and written again, so no text of a device
//! reaches a watcher unparsed.

use super::{uri_of, xml};
use crate::registrar::without_push_params;

pub(super) const TYPE: &str = "application/pidf+xml";

/// Parts of one document that are read; further ones are ignored.
const TUPLES_MAX: usize = 8;
const ACTIVITIES_MAX: usize = 4;

/// The activities that are passed on (RFC 4480 §3.2).
const ACTIVITIES: [&str; 27] = [
    "appointment",
    "away",
    "breakfast",
    "busy",
    "dinner",
    "holiday",
    "in-transit",
    "looking-for-work",
    "lunch",
    "meal",
    "meeting",
    "on-the-phone",
    "performance",
    "permanent-absence",
    "playing",
    "presentation",
    "shopping",
    "sleeping",
    "spectator",
    "steering",
    "travel",
    "tv",
    "unknown",
    "vacation",
    "working",
    "worship",
    "other",
];

/// The document that one device has published.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Document {
    pub tuples: Vec<Tuple>,
    /// The activities, by their names in RFC 4480.
    pub activities: Vec<Box<str>>,
    /// A note about the person or the whole document.
    pub note: Box<str>,
}

/// One way to reach a person.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Tuple {
    pub id: Box<str>,
    pub open: bool,
    pub contact: Box<str>,
    pub note: Box<str>,
}

impl Document {
    /// Reads a published body; `None` if it is not a presence document.
    pub fn read(body: &[u8]) -> Option<Document> {
        let parsed = xml::read(body)?;
        let root = parsed.root_element();
        if root.tag_name().name() != "presence" {
            return None;
        }
        let mut document = Document::default();
        for node in xml::children(root) {
            match node.tag_name().name() {
                "tuple" if document.tuples.len() < TUPLES_MAX => {
                    let text = |name| xml::child(node, name).map(xml::text).unwrap_or_default();
                    let id: Box<str> =
                        node.attribute("id").unwrap_or_default().chars().take(64).collect();
                    if !id.is_empty() && document.tuples.iter().any(|known| known.id == id) {
                        continue;
                    }
                    let basic = xml::child(node, "status").and_then(|s| xml::child(s, "basic"));
                    // RFC 3863 §4.1.4 has only these two values. baresip also publishes "unknown", which
                    // must not take the place of the same tuple in its other publication.
                    let open =
                        match basic.map(|basic| xml::text(basic).to_ascii_lowercase()).as_deref() {
                            Some("open") => true,
                            Some("closed") | None => false,
                            Some(_) => continue,
                        };
                    document.tuples.push(Tuple {
                        id,
                        open,
                        contact: without_push_params(&text("contact")).into(),
                        note: text("note"),
                    });
                }
                "person" => {
                    let activities = xml::child(node, "activities");
                    let named = activities.into_iter().flat_map(xml::children);
                    let known = named.map(|a| a.tag_name().name());
                    let known = known.filter(|name| ACTIVITIES.contains(name));
                    document.activities = known.take(ACTIVITIES_MAX).map(Into::into).collect();
                    if let Some(note) = xml::child(node, "note") {
                        document.note = xml::text(note);
                    }
                }
                "note" if document.note.is_empty() => document.note = xml::text(node),
                _ => {}
            }
        }
        Some(document)
    }

    /// The document as a watcher gets it if no other device publishes.
    pub fn write(&self, aor: &str) -> String {
        write(aor, UserStatus { registered: true, ..UserStatus::default() }, &[self])
    }
}

/// The state of a user as the SBC itself observes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct UserStatus {
    /// A phone is registered.
    pub(super) registered: bool,
    pub(super) on_the_phone: bool,
    pub(super) do_not_disturb: bool,
}

impl UserStatus {
    /// The text for phones that read no activities.
    fn note(self) -> &'static str {
        match (self.on_the_phone, self.do_not_disturb) {
            (true, _) => "On the phone",
            (false, true) => "Do not disturb",
            (false, false) => "",
        }
    }
}

/// Writes the presence of a user from the documents of its devices, the newest first.
///
/// - Every tuple of every device is listed, open ones first. Of two with the same id, the newer is
///   used.
/// - Activities and the note about the person come from the newest document that has them.
/// - If no device has published a tuple, a generated one says whether a phone is registered.
/// - During a call, `on-the-phone` is added, and with do not disturb `busy`.
pub(super) fn write(aor: &str, user_status: UserStatus, published: &[&Document]) -> String {
    let entity = uri_of(aor);
    let mut tuples: Vec<&Tuple> = Vec::new();
    for tuple in published.iter().flat_map(|document| &document.tuples) {
        if tuple.id.is_empty() || !tuples.iter().any(|known| known.id == tuple.id) {
            tuples.push(tuple);
        }
    }
    tuples.sort_by_key(|tuple| !tuple.open);
    let registration = Tuple {
        id: "registration".into(),
        open: user_status.registered,
        contact: entity.as_str().into(),
        note: user_status.note().into(),
    };
    if tuples.is_empty() {
        tuples.push(&registration);
    }
    let mut out = String::with_capacity(1_024);
    out.push_str("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
    out.push_str("<presence xmlns=\"urn:ietf:params:xml:ns:pidf\"");
    out.push_str(" xmlns:dm=\"urn:ietf:params:xml:ns:pidf:data-model\"");
    out.push_str(" xmlns:rpid=\"urn:ietf:params:xml:ns:pidf:rpid\"");
    xml::attribute(&mut out, "entity", &entity);
    out.push_str(">\n");
    for (n, tuple) in tuples.iter().enumerate() {
        push_tuple(&mut out, n, tuple);
    }
    let active = published.iter().find(|document| !document.activities.is_empty());
    let mut activities: Vec<&str> =
        active.iter().flat_map(|document| &document.activities).map(|a| &**a).collect();
    if user_status.on_the_phone && !activities.contains(&"on-the-phone") {
        activities.push("on-the-phone");
    }
    if user_status.do_not_disturb && !activities.contains(&"busy") {
        activities.push("busy");
    }
    let note = published.iter().map(|document| &*document.note).find(|note| !note.is_empty());
    push_person(&mut out, &activities, note.unwrap_or_default());
    out.push_str("</presence>\n");
    out
}

fn push_tuple(out: &mut String, n: usize, tuple: &Tuple) {
    out.push_str("<tuple");
    // An XML id must begin with a letter, and devices may send anything, so we generate it.
    xml::attribute(out, "id", &format!("t{n}"));
    out.push_str("><status>");
    xml::element(out, "basic", if tuple.open { "open" } else { "closed" });
    out.push_str("</status>");
    if !tuple.contact.is_empty() {
        xml::element(out, "contact", &tuple.contact);
    }
    if !tuple.note.is_empty() {
        xml::element(out, "note", &tuple.note);
    }
    out.push_str("</tuple>\n");
}

fn push_person(out: &mut String, activities: &[&str], note: &str) {
    if activities.is_empty() && note.is_empty() {
        return;
    }
    out.push_str("<dm:person id=\"person\">");
    if !activities.is_empty() {
        out.push_str("<rpid:activities>");
        for activity in activities {
            out.push_str(&format!("<rpid:{activity}/>"));
        }
        out.push_str("</rpid:activities>");
    }
    if !note.is_empty() {
        xml::element(out, "dm:note", note);
    }
    out.push_str("</dm:person>\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A document as Linphone publishes it.
    const AWAY: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\" standalone=\"no\" ?>
<presence xmlns=\"urn:ietf:params:xml:ns:pidf\" entity=\"sip:bob@example.com\" \
xmlns:pidfonline=\"http://www.linphone.org/xsds/pidfonline.xsd\" \
xmlns:dm=\"urn:ietf:params:xml:ns:pidf:data-model\" xmlns:rpid=\"urn:ietf:params:xml:ns:pidf:rpid\">
<tuple id=\"7b1\"><status><basic>open</basic></status><contact>sip:bob@192.0.2.1</contact></tuple>
<dm:person id=\"p\"><rpid:activities><rpid:away/><evil/></rpid:activities><dm:note>Back &lt;soon&gt;</dm:note></dm:person>
</presence>";

    fn read(text: &str) -> Document {
        Document::read(text.as_bytes()).expect("a document")
    }

    #[test]
    fn the_newest_device_decides_and_an_open_one_comes_first() {
        let away = read(AWAY);
        assert_eq!(away.activities, ["away".into()]);
        let desk = read(
            "<presence xmlns='urn:ietf:params:xml:ns:pidf'><tuple id='d'><status><basic>closed</basic></status>\
             </tuple><note>At my desk</note></presence>",
        );
        let user_status =
            UserStatus { registered: true, on_the_phone: true, do_not_disturb: false };
        let written = write("bob@example.com", user_status, &[&desk, &away]);
        let again = read(&written);
        assert_eq!(again.tuples.iter().map(|t| t.open).collect::<Vec<_>>(), [true, false]);
        assert_eq!(again.activities, ["away".into(), "on-the-phone".into()]);
        assert_eq!(&*again.note, "At my desk");
        // A newer document of the same device replaces its tuple.
        let closed = read(&AWAY.replace("open", "closed"));
        let user_status = UserStatus { registered: true, ..UserStatus::default() };
        let written = write("bob@example.com", user_status, &[&closed, &away]);
        assert_eq!(read(&written).tuples.len(), 1);
        assert!(!read(&written).tuples[0].open);
    }

    #[test]
    fn rfc3863_4_1_4_a_status_that_is_neither_open_nor_closed_hides_nothing() {
        let user_status = UserStatus { registered: true, ..UserStatus::default() };
        let open = read(AWAY);
        for basic in ["unknown", "?", ""] {
            let other = read(&AWAY.replace("open", basic));
            for published in [&[&other, &open][..], &[&open, &other], &[&other]] {
                let tuples = read(&write("bob@example.com", user_status, published)).tuples;
                assert!(tuples.len() == 1 && tuples[0].open, "{basic}: {tuples:?}");
            }
        }
    }

    #[test]
    fn without_a_device_that_publishes_the_registration_counts() {
        for (registered, basic) in [(true, "open"), (false, "closed")] {
            let user_status = UserStatus { registered, ..UserStatus::default() };
            let written = write("bob@example.com", user_status, &[]);
            assert!(written.contains(&format!("<basic>{basic}</basic>")), "{written}");
            assert!(!written.contains("person"), "{written}");
        }
    }

    #[test]
    fn other_documents_are_none() {
        for bad in ["", "open", "<a/>", "<presence>", "<!DOCTYPE presence><presence/>"] {
            assert_eq!(Document::read(bad.as_bytes()), None, "{bad}");
        }
        assert_eq!(Document::read(b"<presence>\xff</presence>"), None);
    }
}
