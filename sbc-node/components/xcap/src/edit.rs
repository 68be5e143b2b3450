//! Reads, replaces, inserts and deletes elements and attributes (RFC 4825 §8.2 to §8.4).
//!
//! An edit changes one range of the stored text, so comments, prefixes and layout stay as the client
//! wrote them. The result is parsed again, which proves that the body has not reached outside its range.

use std::ops::Range;

use roxmltree::{NS_XML_URI, Node};
use sbc_contract::presence::xml;

use crate::fault::Fault;
use crate::selector::{Name, Selector, Terminal, unquoted};
use crate::usage::{DOCUMENT_BYTES_MAX, read};

/// The new text of a document.
pub(crate) struct Edited {
    pub(crate) text: String,
    /// The selected node did not exist before.
    pub(crate) is_new: bool,
}

fn source<'i>(node: Node<'_, 'i>, range: Range<usize>) -> &'i str {
    node.document().input_text().get(range).unwrap_or_default()
}

/// The name of an element with its prefix.
fn qualified_name<'i>(element: Node<'_, 'i>) -> &'i str {
    let tag = source(element, element.range()).trim_start_matches('<');
    tag.split([' ', '\t', '\r', '\n', '/', '>']).next().unwrap_or_default()
}

/// The text of the document of `node`, with `new` in place of a range.
fn replaced(node: Node<'_, '_>, range: Range<usize>, new: &str) -> Result<String, Fault> {
    let length = node.document().input_text().len();
    let text = [source(node, 0..range.start), new, source(node, range.end..length)].concat();
    if text.len() > DOCUMENT_BYTES_MAX { Err(Fault::Outgrown) } else { Ok(text) }
}

pub(crate) fn get(root: Node<'_, '_>, selector: &Selector) -> Option<String> {
    let element = selector.element(root)?;
    match &selector.terminal {
        Terminal::Element => Some(source(root, element.range()).to_owned()),
        Terminal::Attribute(name) => {
            let value = name.attribute(element)?.range_value();
            Some(source(root, value.start - 1..value.end + 1).to_owned())
        }
        Terminal::Namespaces => {
            let mut out = format!("<{}", qualified_name(element));
            for namespace in element.namespaces() {
                let name = namespace.name().map_or("xmlns".into(), |it| format!("xmlns:{it}"));
                xml::attribute(&mut out, &name, namespace.uri());
            }
            Some(out + "/>")
        }
    }
}

pub(crate) fn put(root: Node<'_, '_>, selector: &Selector, body: &str) -> Result<Edited, Fault> {
    match &selector.terminal {
        Terminal::Element => put_element(root, selector, body),
        Terminal::Attribute(name) => put_attribute(root, selector, name, body),
        Terminal::Namespaces => Err(Fault::ReadOnly),
    }
}

fn put_element(root: Node<'_, '_>, selector: &Selector, body: &str) -> Result<Edited, Fault> {
    // Clients that write the element with an XML library begin with a declaration.
    let declared = body.strip_prefix("<?xml ").and_then(|rest| rest.split_once("?>"));
    let body = declared.map_or(body, |(_, element)| element).trim();
    let parent = selector.parent(root).ok_or(Fault::NoParent)?;
    let present = selector.element(root);
    let (at, text) = match present {
        Some(element) => (element.range().start, replaced(root, element.range(), body)?),
        None => insert(parent, selector, body)?,
    };
    let document = read(&text).ok_or(Fault::NotFragment)?;
    let is_body = |node: &Node<'_, '_>| node.is_element() && node.range() == (at..at + body.len());
    let element = document.descendants().find(is_body).ok_or(Fault::NotFragment)?;
    // §8.2.3: a GET of the same URL must return the body.
    if selector.element(document.root()) != Some(element) {
        return Err(Fault::CannotInsert);
    }
    Ok(Edited { text, is_new: present.is_none() })
}

/// The position of a new element by §8.2.3, and the text with it.
fn insert(parent: Node<'_, '_>, selector: &Selector, body: &str) -> Result<(usize, String), Fault> {
    if parent.is_root() {
        return Err(Fault::CannotInsert);
    }
    let siblings = selector.siblings(parent);
    let beside = match selector.last.position {
        None if selector.last.name.is_none() => None,
        None => siblings.last().map(|last| last.range().end),
        Some(0) => return Err(Fault::CannotInsert),
        Some(1) => siblings.first().map(|first| first.range().start),
        Some(nth) => Some(siblings.get(nth - 2).ok_or(Fault::CannotInsert)?.range().end),
    };
    let Range { start, end } = parent.range();
    let markup = source(parent, start..end);
    if markup.ends_with("/>") {
        let content = format!(">{body}</{}>", qualified_name(parent));
        return Ok((end - 1, replaced(parent, end - 2..end, &content)?));
    }
    let end_tag = markup.rfind("</").map(|at| start + at);
    let at = beside.or(end_tag).ok_or(Fault::CannotInsert)?;
    Ok((at, replaced(parent, at..at, body)?))
}

fn put_attribute(
    root: Node<'_, '_>,
    selector: &Selector,
    name: &Name,
    body: &str,
) -> Result<Edited, Fault> {
    let element = selector.element(root).ok_or(Fault::NoParent)?;
    // §7.7 has the value in quotes, which some clients leave out.
    let has_quotes = body.starts_with(['"', '\'']);
    let quoted = if has_quotes { body.trim_end().to_owned() } else { format!("\"{body}\"") };
    let value = unquoted(&quoted).ok_or(Fault::NotAttributeValue)?;
    let present = name.attribute(element);
    let text = match present.map(|attribute| attribute.range_value()) {
        Some(old) => replaced(root, old.start - 1..old.end + 1, &quoted)?,
        None => {
            let prefix = match name.namespace.as_deref() {
                None => String::new(),
                Some(NS_XML_URI) => "xml:".to_owned(),
                Some(uri) => format!("{}:", prefix_of(element, uri).ok_or(Fault::CannotInsert)?),
            };
            let at = element.range().start + 1 + qualified_name(element).len();
            replaced(root, at..at, &format!(" {prefix}{}={quoted}", name.local))?
        }
    };
    // §8.2.4: the selector must still lead to the value.
    let document = read(&text).ok_or(Fault::CannotInsert)?;
    let found = selector.element(document.root()).and_then(|element| name.attribute(element));
    if found.is_none_or(|attribute| attribute.value() != value) {
        return Err(Fault::CannotInsert);
    }
    Ok(Edited { text, is_new: present.is_none() })
}

fn prefix_of<'i>(element: Node<'_, 'i>, uri: &str) -> Option<&'i str> {
    element.namespaces().filter(|it| it.uri() == uri).find_map(|it| it.name())
}

pub(crate) fn delete(root: Node<'_, '_>, selector: &Selector) -> Result<String, Fault> {
    let element = selector.element(root).ok_or(Fault::NotFound)?;
    let range = match &selector.terminal {
        Terminal::Element => element.range(),
        Terminal::Attribute(name) => name.attribute(element).ok_or(Fault::NotFound)?.range(),
        Terminal::Namespaces => return Err(Fault::ReadOnly),
    };
    let text = replaced(root, range, "")?;
    // §8.4: a repeated DELETE must not take the next element.
    let document = read(&text).ok_or(Fault::CannotDelete)?;
    if get(document.root(), selector).is_some() {
        return Err(Fault::CannotDelete);
    }
    Ok(text)
}
