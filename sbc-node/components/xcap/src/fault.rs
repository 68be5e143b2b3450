//! The reasons why a request for a document fails, and their error documents (RFC 4825 §11).

use sbc_contract::presence::xml;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    BadSelector,
    NotFound,
    ReadOnly,
    PreconditionFailed,
    TooLarge,
    WrongMediaType,
    NotUtf8,
    NotWellFormed,
    NotFragment,
    NotAttributeValue,
    NoParent,
    CannotInsert,
    CannotDelete,
    /// The document would break this rule of its schema.
    Invalid(&'static str),
    /// The node selector of an attribute whose value a sibling has too.
    NotUnique(String),
    /// The change would make the document too large.
    Outgrown,
}

impl Fault {
    pub(crate) fn status(&self) -> u16 {
        match self {
            Fault::BadSelector => 400,
            Fault::NotFound => 404,
            Fault::ReadOnly => 405,
            Fault::PreconditionFailed => 412,
            Fault::TooLarge => 413,
            Fault::WrongMediaType => 415,
            _ => 409,
        }
    }

    /// The body of a 409, of the type `application/xcap-error+xml`.
    pub(crate) fn document(&self) -> Option<String> {
        let (name, phrase) = match self {
            Fault::NotUtf8 => ("not-utf-8", ""),
            Fault::NotWellFormed => ("not-well-formed", "or it has a DTD, or is too deep"),
            Fault::NotFragment => ("not-xml-frag", ""),
            Fault::NotAttributeValue => ("not-xml-att-value", ""),
            Fault::NoParent => ("no-parent", ""),
            Fault::CannotInsert => ("cannot-insert", ""),
            Fault::CannotDelete => ("cannot-delete", ""),
            Fault::Invalid(rule) => ("schema-validation-error", *rule),
            Fault::NotUnique(_) => ("uniqueness-failure", ""),
            Fault::Outgrown => ("constraint-failure", "a document has at most 64 KiB"),
            Fault::BadSelector
            | Fault::NotFound
            | Fault::ReadOnly
            | Fault::PreconditionFailed
            | Fault::TooLarge
            | Fault::WrongMediaType => return None,
        };
        let mut out = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
        out.push_str("<xcap-error xmlns=\"urn:ietf:params:xml:ns:xcap-error\"><");
        out.push_str(name);
        if !phrase.is_empty() {
            xml::attribute(&mut out, "phrase", phrase);
        }
        if let Fault::NotUnique(field) = self {
            out.push_str("><exists");
            xml::attribute(&mut out, "field", field);
            out.push_str("/></uniqueness-failure>");
        } else {
            out.push_str("/>");
        }
        out.push_str("</xcap-error>\n");
        Some(out)
    }
}
