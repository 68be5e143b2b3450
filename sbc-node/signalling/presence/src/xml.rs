//! XML from and for phones: reading with a parser that accepts neither a DTD nor entities of its
//! own, and writing with every text escaped.

use roxmltree::{Document, Node, ParsingOptions};

/// The limits of every document that is read. The parser recurses into each element.
const BYTES_MAX: usize = 65_536;
const DEPTH_MAX: usize = 32;
/// Elements and texts of a document in a SIP message. Real ones have some 30.
const NODES_MAX: u32 = 2_000;
/// Characters of a text that are kept.
const TEXT_MAX: usize = 256;

/// Reads the body of a SIP message; `None` if it is not well-formed UTF-8, has a DTD, or is too large
/// or too deep.
pub fn read(body: &[u8]) -> Option<Document<'_>> {
    read_with_limit(body, NODES_MAX)
}

/// Reads a document as [`read`] does, with another limit of elements and texts.
pub fn read_with_limit(body: &[u8], nodes_limit: u32) -> Option<Document<'_>> {
    // Phones put a byte order mark or empty lines before the declaration.
    let text = std::str::from_utf8(body).ok()?.trim_start_matches('\u{feff}').trim_start();
    if body.len() > BYTES_MAX || depth(text)? > DEPTH_MAX {
        return None;
    }
    let options = ParsingOptions { allow_dtd: false, nodes_limit, ..Default::default() };
    Document::parse_with_options(text, options).ok()
}

/// The deepest nesting of elements, for which the parser has no limit. `None` if markup does not end.
fn depth(mut rest: &str) -> Option<usize> {
    let mut open = 0usize;
    let mut deepest = 0;
    while let Some((_, markup)) = rest.split_once('<') {
        if let Some(comment) = markup.strip_prefix("!--") {
            rest = comment.split_once("-->")?.1;
        } else if let Some(data) = markup.strip_prefix("![CDATA[") {
            rest = data.split_once("]]>")?.1;
        } else if let Some(instruction) = markup.strip_prefix('?') {
            rest = instruction.split_once("?>")?.1;
        } else if let Some(end_tag) = markup.strip_prefix('/') {
            open = open.checked_sub(1)?;
            rest = end_tag;
        } else {
            let tag;
            (tag, rest) = markup.split_at_checked(end_of_tag(markup)?)?;
            deepest = deepest.max(open + 1);
            open += usize::from(!tag.ends_with('/'));
        }
    }
    Some(deepest)
}

/// The position of the first `>` outside the values of attributes.
fn end_of_tag(tag: &str) -> Option<usize> {
    let mut quote = None;
    for (at, byte) in tag.bytes().enumerate() {
        match (quote, byte) {
            (None, b'>') => return Some(at),
            (None, b'"' | b'\'') => quote = Some(byte),
            (Some(opening), _) if opening == byte => quote = None,
            _ => {}
        }
    }
    None
}

/// The first child element with this local name, whatever its namespace: phones often get the
/// namespaces of extensions wrong.
pub fn child<'a, 'i>(of: Node<'a, 'i>, name: &str) -> Option<Node<'a, 'i>> {
    children(of).find(|node| node.tag_name().name() == name)
}

pub fn children<'a, 'i>(of: Node<'a, 'i>) -> impl Iterator<Item = Node<'a, 'i>> {
    of.children().filter(Node::is_element)
}

/// The text of an element without blanks around it, shortened if it is very long.
pub fn text(of: Node<'_, '_>) -> Box<str> {
    of.text().unwrap_or_default().trim().chars().take(TEXT_MAX).collect()
}

/// Appends `text`, escaped for content and for attribute values in double quotes. Characters that
/// XML does not allow become `?`.
pub fn push(out: &mut String, text: &str) {
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\t' | '\n' | '\r' => out.push(' '),
            '\0'..='\x1f' | '\u{fffe}' | '\u{ffff}' => out.push('?'),
            c => out.push(c),
        }
    }
}

/// Appends ` name="value"`.
pub fn attribute(out: &mut String, name: &str, value: &str) {
    out.push(' ');
    out.push_str(name);
    out.push_str("=\"");
    push(out, value);
    out.push('"');
}

/// Appends `<name>text</name>`.
pub fn element(out: &mut String, name: &str, text: &str) {
    out.push('<');
    out.push_str(name);
    out.push('>');
    push(out, text);
    out.push_str("</");
    out.push_str(name);
    out.push('>');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_users_stay_texts() {
        let mut out = String::from("<a");
        attribute(&mut out, "b", "\"/><x y='&#0;");
        out.push('>');
        element(&mut out, "c", "</c>\u{1}&lt;\n\u{1f600}");
        out.push_str("</a>");
        let document = read(out.as_bytes()).expect("well-formed");
        let root = document.root_element();
        assert_eq!(root.attribute("b"), Some("\"/><x y='&#0;"));
        assert_eq!(&*text(child(root, "c").expect("c")), "</c>?&lt; \u{1f600}");
        assert_eq!(children(root).count(), 1);
    }

    #[test]
    fn neither_entities_nor_depth_nor_size_do_harm() {
        let read = |text: &str| read(text.as_bytes()).map(|_| ());
        let bomb = "<!DOCTYPE a [<!ENTITY x \"y\"><!ENTITY z \"&x;&x;\">]><a>&z;</a>";
        assert!(read(bomb).is_none());
        let file = "<!DOCTYPE a SYSTEM \"file:///etc/passwd\"><a/>";
        assert!(read(file).is_none());
        assert!(read("<a>&unknown;</a>").is_none());
        assert!(read(&"<a>".repeat(100_000)).is_none());
        let deep = format!("{}{}", "<a>".repeat(50_000), "</a>".repeat(50_000));
        assert!(read(&deep).is_none());
        assert!(read(&format!("<a>{}</a>", "<b/>".repeat(5_000))).is_none());
        assert!(read(&format!("<a>{}</a>", "b".repeat(BYTES_MAX))).is_none());
    }

    #[test]
    fn markup_in_comments_and_values_hides_no_depth() {
        for open in [
            "<a>",
            "<a b='/>' c=\"'/>\">",
            "<a><!--></a><b>-->",
            "<a><![CDATA[</a><b>]]>",
            "<a><?b </a><b> ?>",
        ] {
            let nested = |depth| format!("{}<b/><b/>{}", open.repeat(depth), "</a>".repeat(depth));
            assert!(read(nested(DEPTH_MAX - 1).as_bytes()).is_some(), "{open}");
            assert!(read(nested(DEPTH_MAX).as_bytes()).is_none(), "{open}");
        }
    }
}
