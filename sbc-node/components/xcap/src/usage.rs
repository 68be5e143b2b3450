//! The kinds of documents that the server has (RFC 4825 §5), and the one way to read them.

use roxmltree::{Document, Node};
use sbc_contract::presence::xml;

pub(crate) const CAPS: &str = "urn:ietf:params:xml:ns:xcap-caps";
pub(crate) const LISTS: &str = "urn:ietf:params:xml:ns:resource-lists";
pub(crate) const SERVICES: &str = "urn:ietf:params:xml:ns:rls-services";
pub(crate) const POLICY: &str = "urn:ietf:params:xml:ns:common-policy";
pub(crate) const RULES: &str = "urn:ietf:params:xml:ns:pres-rules";
pub(crate) const OMA_POLICY: &str = "urn:oma:xml:xdm:common-policy";

/// A document is one item of the cluster.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 65_536;
/// Elements and texts. A full list with one short entry a line has some 5,000.
const NODES_MAX: u32 = 8_000;

/// The document of `xcap-caps` (RFC 4825 §12).
pub(crate) const CAPABILITIES: &str = r#"<?xml version="1.0" encoding="UTF-8"?>
<xcap-caps xmlns="urn:ietf:params:xml:ns:xcap-caps">
<auids>
<auid>xcap-caps</auid>
<auid>pres-rules</auid>
<auid>org.openmobilealliance.pres-rules</auid>
<auid>resource-lists</auid>
<auid>rls-services</auid>
</auids>
<extensions/>
<namespaces>
<namespace>urn:ietf:params:xml:ns:xcap-caps</namespace>
<namespace>urn:ietf:params:xml:ns:xcap-error</namespace>
<namespace>urn:ietf:params:xml:ns:common-policy</namespace>
<namespace>urn:ietf:params:xml:ns:pres-rules</namespace>
<namespace>urn:oma:xml:xdm:common-policy</namespace>
<namespace>urn:ietf:params:xml:ns:resource-lists</namespace>
<namespace>urn:ietf:params:xml:ns:rls-services</namespace>
</namespaces>
</xcap-caps>
"#;

/// An application usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    Capabilities,
    Rules,
    Lists,
    Services,
}

impl Usage {
    pub(crate) fn of(auid: &str) -> Option<Usage> {
        match auid {
            "xcap-caps" => Some(Usage::Capabilities),
            "pres-rules" | "org.openmobilealliance.pres-rules" => Some(Usage::Rules),
            "resource-lists" => Some(Usage::Lists),
            "rls-services" => Some(Usage::Services),
            _ => None,
        }
    }

    /// Whether this is a name of its one document. OMA's clients call the rules `pres-rules`, and Jitsi
    /// `presrules`. Bria calls the lists `contacts-resource-list.xml`.
    pub(crate) fn has_document(self, name: &str) -> bool {
        match self {
            Usage::Capabilities | Usage::Services => name == "index",
            Usage::Rules => matches!(name, "index" | "pres-rules" | "presrules"),
            Usage::Lists => matches!(name, "index" | "contacts-resource-list.xml"),
        }
    }

    pub(crate) fn media_type(self) -> &'static str {
        match self {
            Usage::Capabilities => "application/xcap-caps+xml",
            Usage::Rules => "application/auth-policy+xml",
            Usage::Lists => "application/resource-lists+xml",
            Usage::Services => "application/rls-services+xml",
        }
    }

    /// The namespaces of names without a prefix in a node selector. RFC 5025 and OMA differ in theirs.
    pub(crate) fn default_namespaces(self) -> &'static [&'static str] {
        match self {
            Usage::Capabilities => &[CAPS],
            Usage::Rules => &[POLICY, RULES],
            Usage::Lists => &[LISTS],
            Usage::Services => &[SERVICES],
        }
    }
}

/// `None` if the text is not well-formed, has a DTD, or is too large or too deep.
pub(crate) fn read(text: &str) -> Option<Document<'_>> {
    xml::read_with_limit(text.as_bytes(), NODES_MAX)
}

/// The child elements with this namespace and name.
pub(crate) fn named<'a, 'i>(
    parent: Node<'a, 'i>,
    name: (&'static str, &'static str),
) -> impl Iterator<Item = Node<'a, 'i>> {
    parent.children().filter(move |child| child.has_tag_name(name))
}

/// The value of an attribute without a namespace. The parser's own method also finds those with one.
pub(crate) fn attribute<'a>(element: Node<'a, '_>, name: &str) -> Option<&'a str> {
    let found = element.attributes().find(|it| it.namespace().is_none() && it.name() == name);
    found.map(|it| it.value())
}
