//! Documents that phones publish, their feature keys, and summaries of mailboxes.

use std::sync::Arc;

use crate::presence::{Document, KeyChange, Mwi, xml};
use crate::registrar::{ImsPhone, ImsRegistration, UserSettings};

/// A document that can be read is written again with the same meaning, whatever its texts are.
pub fn fuzz_presence(data: &[u8]) {
    if let Some(read) = Document::read(data) {
        let written = read.write("user@example.com");
        let again = Document::read(written.as_bytes()).expect("the SBC's document is read");
        assert_eq!(again.activities, read.activities);
        assert!(
            again.tuples.iter().any(|t| t.open) == read.tuples.iter().any(|t| t.open)
                || read.tuples.is_empty()
        );
        let blank = |text: &str| text.split_whitespace().collect::<String>();
        assert_eq!(blank(&again.note).len(), blank(&read.note).len());
    }
    if let Some(press) = KeyChange::read(data) {
        let before = UserSettings::default();
        let after = before.after(&press.settings_change(&before), &before);
        let target = [&after.always, &after.busy, &after.no_answer].into_iter().flatten().next();
        assert!(target.is_none_or(|target| UserSettings::is_target(target)));
        let written = press.confirmation(&after);
        let again = xml::read(written.as_bytes()).expect("the SBC's document is read");
        assert_eq!(xml::child(again.root_element(), "forwardTo").map(xml::text).as_ref(), target);
    }
    if let Some(waiting) = Mwi::read(data) {
        let written = waiting.write("user@example.com");
        assert_eq!(Mwi::read(written.as_bytes()), Some(waiting));
    }
    read_registrations(data);
}

/// The `reg` event of an IMS core ends a registration only if it has an attribute `state`.
fn read_registrations(data: &[u8]) {
    let identities = vec!["<sip:user@example.com>".into(), "<tel:+4930>".into()];
    let phone = ImsPhone {
        aor: "user@example.com".into(),
        contact: "sip:user@192.0.2.1".into(),
        held: "sip:user@10.0.0.9;rc=1".into(),
        device: 1,
        registration: Arc::new(ImsRegistration { service_route: Vec::new(), identities }),
    };
    if !crate::b2bua::ended_identities(data, &phone).is_empty() {
        assert!(String::from_utf8_lossy(data).contains("state"));
    }
}
