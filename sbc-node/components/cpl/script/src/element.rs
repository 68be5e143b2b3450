//! One element of a script: its attributes and children, with faults that name its line.

use roxmltree::Node;

use crate::fault::Fault;

const CPL: &str = "urn:ietf:params:xml:ns:cpl";
/// For `xsi:schemaLocation`, which the scripts of the RFC have.
const SCHEMA_INSTANCE: &str = "http://www.w3.org/2001/XMLSchema-instance";
const XML: &str = "http://www.w3.org/XML/1998/namespace";
pub(crate) const VALUE_BYTES_MAX: usize = 1_024;

#[derive(Clone, Copy)]
pub(crate) struct Element<'a> {
    node: Node<'a, 'a>,
    /// The lines of the file before the parsed text.
    skipped_lines: usize,
}

impl<'a> Element<'a> {
    pub(crate) fn new(node: Node<'a, 'a>, skipped_lines: usize) -> Result<Element<'a>, Fault> {
        let element = Element { node, skipped_lines };
        // RFC 3880 §11: a script that refers to an unknown namespace is rejected.
        let mut namespaces = node.namespaces().map(|namespace| namespace.uri());
        if let Some(uri) = namespaces.find(|uri| !["", CPL, SCHEMA_INSTANCE, XML].contains(uri)) {
            return Err(element.fault(format!("the extension {uri} is not supported")));
        }
        Ok(element)
    }

    pub(crate) fn name(self) -> &'a str {
        self.node.tag_name().name()
    }

    pub(crate) fn fault(self, cause: impl AsRef<str>) -> Fault {
        self.fault_at(self.node.range().start, cause.as_ref())
    }

    /// A fault in the value of an attribute, which may stand on a later line.
    pub(crate) fn bad_value(self, name: &str, cause: impl AsRef<str>) -> Fault {
        let Some(attribute) = self.node.attributes().find(|it| it.name() == name) else {
            return self.fault(cause);
        };
        let value: String = attribute.value().chars().take(80).collect();
        let cause = format!("{name}=\"{value}\": {}", cause.as_ref());
        self.fault_at(attribute.range().start, &cause)
    }

    fn fault_at(self, offset: usize, cause: &str) -> Fault {
        let line = self.skipped_lines + self.node.document().text_pos_at(offset).row as usize;
        Fault::new(line, format!("<{}>: {cause}", self.name()))
    }

    /// Refuses all other attributes than these, and values that are too long.
    pub(crate) fn allow(self, names: &[&str]) -> Result<(), Fault> {
        for attribute in self.node.attributes() {
            let name = attribute.name();
            if matches!(attribute.namespace(), Some(SCHEMA_INSTANCE | XML)) {
                continue;
            }
            if names.is_empty() {
                return Err(self.bad_value(name, "this element has no attributes"));
            }
            if !names.contains(&name) {
                return Err(
                    self.bad_value(name, format!("the attributes are {}", names.join(", ")))
                );
            }
            if attribute.value().len() > VALUE_BYTES_MAX {
                return Err(
                    self.bad_value(name, format!("a value may have {VALUE_BYTES_MAX} bytes"))
                );
            }
        }
        Ok(())
    }

    /// The value of an attribute, without blanks around it.
    pub(crate) fn get(self, name: &str) -> Option<&'a str> {
        self.exact(name).map(str::trim)
    }

    pub(crate) fn exact(self, name: &str) -> Option<&'a str> {
        let mut attributes = self.node.attributes();
        let found =
            attributes.find(|it| it.name() == name && matches!(it.namespace(), None | Some(CPL)));
        found.map(|attribute| attribute.value())
    }

    pub(crate) fn require(self, name: &str) -> Result<&'a str, Fault> {
        self.get(name).ok_or_else(|| self.missing(name))
    }

    pub(crate) fn missing(self, name: &str) -> Fault {
        self.fault(format!("the attribute {name} is missing"))
    }

    /// The name and value of the one attribute that the element has, of several that exclude each other.
    pub(crate) fn one_of(self, names: &[&'static str]) -> Result<(&'static str, &'a str), Fault> {
        let mut given = names.iter().filter_map(|name| Some((*name, self.exact(name)?)));
        match (given.next(), given.next()) {
            (Some(only), None) => Ok(only),
            _ => Err(self.fault(format!("write exactly one of {}", names.join(", ")))),
        }
    }

    /// An attribute whose value is one of some words, in any letter case.
    pub(crate) fn choice<T: Copy>(
        self,
        name: &str,
        words: &[(&str, T)],
    ) -> Result<Option<T>, Fault> {
        let Some(value) = self.get(name) else { return Ok(None) };
        match words.iter().find(|(word, _)| word.eq_ignore_ascii_case(value)) {
            Some((_, meaning)) => Ok(Some(*meaning)),
            None => {
                let words: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
                Err(self.bad_value(name, format!("write one of {}", words.join(", "))))
            }
        }
    }

    pub(crate) fn yes_or_no(self, name: &str) -> Result<Option<bool>, Fault> {
        self.choice(name, &[("yes", true), ("no", false)])
    }

    pub(crate) fn positive(self, name: &str) -> Result<Option<u32>, Fault> {
        match self.get(name).map(str::parse) {
            None => Ok(None),
            Some(Ok(number @ 1..)) => Ok(Some(number)),
            Some(Ok(0) | Err(_)) => Err(self.bad_value(name, "write a whole number above 0")),
        }
    }

    /// The child elements. CPL has no text between them.
    pub(crate) fn children(self) -> Result<Vec<Element<'a>>, Fault> {
        let mut elements = Vec::new();
        for child in self.node.children() {
            if child.is_element() {
                elements.push(Element::new(child, self.skipped_lines)?);
            } else if let Some(text) = child.text().filter(|_| child.is_text())
                && !text.trim().is_empty()
            {
                let offset = child.range().start + text.len() - text.trim_start().len();
                return Err(self.fault_at(offset, "there is text outside attributes and comments"));
            }
        }
        Ok(elements)
    }
}
