//! Elements of XML. Writing escapes every text, so all that the gateway sends is well-formed.

use std::fmt::{self, Write as _};

/// A name keeps its prefix, and `xmlns` is an attribute like any other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Element {
    pub(crate) name: String,
    pub(crate) attributes: Vec<(String, String)>,
    pub(crate) children: Vec<Element>,
    pub(crate) text: String,
}

impl Element {
    pub(crate) fn new(name: &str) -> Element {
        Element { name: name.to_owned(), ..Element::default() }
    }

    /// Adds an attribute, unless its value is empty.
    pub(crate) fn with(mut self, name: &str, value: &str) -> Element {
        if !value.is_empty() {
            self.attributes.push((name.to_owned(), value.to_owned()));
        }
        self
    }

    pub(crate) fn with_text(mut self, text: &str) -> Element {
        text.clone_into(&mut self.text);
        self
    }

    pub(crate) fn and(mut self, child: Element) -> Element {
        self.children.push(child);
        self
    }

    /// Adds a child with a text, unless that is empty.
    pub(crate) fn and_text(self, name: &str, text: &str) -> Element {
        if text.is_empty() { self } else { self.and(Element::new(name).with_text(text)) }
    }

    /// Empty if there is none.
    pub(crate) fn attribute(&self, name: &str) -> &str {
        self.attributes.iter().find(|(own, _)| own == name).map_or("", |(_, value)| value)
    }

    /// The first child with this name that is no extension.
    pub(crate) fn child(&self, name: &str) -> Option<&Element> {
        let is_own = |child: &Element| {
            matches!(child.attribute("xmlns"), "" | "jabber:client" | "jabber:component:accept")
        };
        self.children.iter().find(|child| child.name == name && is_own(child))
    }

    /// The text of that child; empty if there is none.
    pub(crate) fn text_of(&self, name: &str) -> &str {
        self.child(name).map_or("", |child| &child.text)
    }

    /// The defined condition of an error (RFC 6120 §4.9.2, §8.3.2).
    pub(crate) fn condition(&self) -> &str {
        let is_defined = |child: &&Element| {
            child.name != "text" && child.attribute("xmlns").starts_with("urn:ietf:params:xml:ns:")
        };
        self.children.iter().find(is_defined).map_or("undefined-condition", |child| &child.name)
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{}", self.name)?;
        for (name, value) in &self.attributes {
            write!(f, " {name}=\"{}\"", Escaped(value))?;
        }
        if self.children.is_empty() && self.text.is_empty() {
            return f.write_str("/>");
        }
        write!(f, ">{}", Escaped(&self.text))?;
        self.children.iter().try_for_each(|child| child.fmt(f))?;
        write!(f, "</{}>", self.name)
    }
}

struct Escaped<'t>(&'t str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|c| match c {
            '&' => f.write_str("&amp;"),
            '<' => f.write_str("&lt;"),
            '>' => f.write_str("&gt;"),
            '"' => f.write_str("&quot;"),
            '\t' | '\n' | '\r' => write!(f, "&#{};", u32::from(c)),
            // XML 1.0 §2.2 has no form for these, and a server ends the stream for one.
            '\0'..='\x1f' | '\u{fffe}' | '\u{ffff}' => f.write_char(char::REPLACEMENT_CHARACTER),
            c => f.write_char(c),
        })
    }
}
