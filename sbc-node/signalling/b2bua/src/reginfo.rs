//! Reads the end of a phone's registration from the `reg` event of its IMS core (RFC 3680,
//! 3GPP TS 24.229 §5.2.5.2).

use roxmltree::Node;

use crate::presence::xml;
use crate::registrar::ImsPhone;
use crate::sip::UriRef;

/// The identities that a document takes from the phone. One that cannot be read ends nothing.
///
/// No document adds an identity: the core may have passed it on from whomever the phone has subscribed to.
pub fn ended_identities(body: &[u8], phone: &ImsPhone) -> Vec<Box<str>> {
    let Some(document) = xml::read(body) else { return Vec::new() };
    let root = document.root_element();
    let (mut active, mut ended) = (Vec::new(), Vec::new());
    for registration in named(root, "registration") {
        let aor = registration.attribute("aor").and_then(|aor| UriRef::parse(aor).ok());
        let Some(identity) = aor.and_then(|aor| phone.identity(aor)) else { continue };
        let mut contacts = named(registration, "contact").filter(|it| is_held(*it, phone));
        // A core may list the former registration of the same contact too.
        if contacts.clone().any(|contact| !is_terminated(contact)) {
            active.push(identity);
        } else if contacts.next().is_some() || is_terminated(registration) {
            // Kamailio leaves the contact out once it has deleted it.
            ended.push(identity);
        }
    }
    ended.retain(|identity| !active.contains(identity));
    // A partial document says nothing about the identities that it leaves out.
    let is_full = root.attribute("state") == Some("full");
    let ends_all = is_full && active.is_empty() && !ended.is_empty();
    let all = phone.registration.identities.iter();
    all.filter(|identity| ends_all || ended.contains(&&***identity)).cloned().collect()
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
