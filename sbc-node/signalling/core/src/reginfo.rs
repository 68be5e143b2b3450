//! Reads the end of a phone's registration from the `reg` event of its IMS core (RFC 3680,
//! 3GPP TS 24.229 §5.2.5.2).

use roxmltree::Node;

use crate::presence::xml;
use crate::registrar::ImsPhone;
use crate::sip::UriRef;

pub(crate) const MEDIA_TYPE: &str = "application/reginfo+xml";

/// Whether a document leaves the phone none of its identities. One that cannot be read ends nothing.
pub(crate) fn deregisters(body: &[u8], phone: &ImsPhone) -> bool {
    let Some(document) = xml::read(body) else { return false };
    let root = document.root_element();
    let is_full = root.attribute("state") == Some("full");
    let mut ended = Vec::new();
    for registration in named(root, "registration") {
        let aor = registration.attribute("aor").and_then(|aor| UriRef::parse(aor).ok());
        let Some(identity) = aor.and_then(|aor| phone.identity(aor)) else { continue };
        let mut contacts = named(registration, "contact").filter(|it| is_held(*it, phone));
        // A core may list the former registration of the same contact too.
        if contacts.clone().any(|contact| !is_terminated(contact)) {
            return false;
        }
        // Kamailio leaves the contact out once it has deleted it.
        if contacts.next().is_some() || is_terminated(registration) {
            ended.push(identity);
        }
    }
    let mut all = phone.registration.identities.iter();
    // A partial document says nothing about the identities that it leaves out.
    !ended.is_empty() && (is_full || all.all(|identity| ended.contains(&&**identity)))
}

fn named<'a, 'i>(
    of: Node<'a, 'i>,
    name: &'static str,
) -> impl Iterator<Item = Node<'a, 'i>> + Clone {
    of.children().filter(move |node| node.tag_name().name() == name)
}

fn is_terminated(node: Node<'_, '_>) -> bool {
    node.attribute("state") == Some("terminated")
}

fn is_held(contact: Node<'_, '_>, phone: &ImsPhone) -> bool {
    named(contact, "uri").filter_map(|uri| uri.text()).any(|uri| phone.is_held_as(uri.trim()))
}
