//! Cuts the server's stream into stanzas, and parses each by itself. The parser knows no DTD and no entities of its
//! own (RFC 6120 §11.1).
//!
//! Any XMPP user can make the server pass on a stanza that is large or deep, or that the parser refuses, such
//! as one with `xml:x='1'` after Prosody has written it. So no stanza ends the stream.

use rxml::{Options, Parse as _, RawEvent, RawParser, RawQName, WithOptions};

use crate::xml::Element;

pub(crate) const STANZA_BYTES_MAX: usize = 64 * 1024;
pub(crate) const DEPTH_MAX: usize = 32;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StreamPart {
    Header(Element),
    Stanza(Element),
    /// A stanza beyond the limits or the parser, with those of its attributes that could be read.
    Unreadable(Element),
    End,
}

#[derive(Debug, thiserror::Error)]
#[error("it has sent a DTD, a comment, an instruction, or text outside the stream")]
pub(crate) struct BadStream;

/// The kind of markup that the last byte belongs to.
#[derive(Clone, Copy, Debug, Default)]
enum MarkupKind {
    #[default]
    Text,
    /// Behind `<`.
    Markup,
    StartTag {
        is_empty: bool,
    },
    Value {
        quote: u8,
    },
    EndTag,
    /// Behind `<!`.
    Bang,
    Cdata {
        brackets: u8,
    },
    Declaration,
}

#[derive(Default)]
pub(crate) struct Reader {
    markup: MarkupKind,
    /// The number of open elements, with that of the stream.
    depth: usize,
    /// The present stanza, as far as it fits.
    bytes: Vec<u8>,
}

impl Reader {
    pub(crate) fn new() -> Reader {
        Reader::default()
    }

    /// Reads up to the end of the next part. `None` once all of `data` is used.
    pub(crate) fn read(&mut self, data: &mut &[u8]) -> Result<Option<StreamPart>, BadStream> {
        while let Some(&byte) = data.split_off_first() {
            let before = self.depth;
            let was_text = matches!(self.markup, MarkupKind::Text);
            self.markup = self.advance(byte)?;
            let is_between = self.depth <= 1 && matches!(self.markup, MarkupKind::Text);
            if is_between && was_text {
                continue;
            }
            if self.bytes.len() < STANZA_BYTES_MAX {
                self.bytes.push(byte);
            }
            if !is_between {
                continue;
            }
            let parsed = parse(&std::mem::take(&mut self.bytes));
            return Ok(Some(match (before, self.depth, parsed) {
                // The XML declaration
                (0, 0, _) => continue,
                (0, _, Ok(header) | Err(header)) => StreamPart::Header(header),
                (_, 0, _) => StreamPart::End,
                (_, _, Ok(stanza)) => StreamPart::Stanza(stanza),
                (_, _, Err(head)) => StreamPart::Unreadable(head),
            }));
        }
        Ok(None)
    }

    fn advance(&mut self, byte: u8) -> Result<MarkupKind, BadStream> {
        Ok(match (self.markup, byte) {
            (MarkupKind::Text, b'<') => MarkupKind::Markup,
            (MarkupKind::Text, _) if self.depth > 0 || byte.is_ascii_whitespace() => {
                MarkupKind::Text
            }
            (MarkupKind::Markup, b'/') => MarkupKind::EndTag,
            (MarkupKind::Markup, b'!') => MarkupKind::Bang,
            (MarkupKind::Markup, b'?') if self.depth == 0 => MarkupKind::Declaration,
            (MarkupKind::Bang, b'[') => MarkupKind::Cdata { brackets: 0 },
            (MarkupKind::Text | MarkupKind::Bang, _) | (MarkupKind::Markup, b'?') => {
                return Err(BadStream);
            }
            (MarkupKind::StartTag { is_empty }, b'>') => {
                self.depth += usize::from(!is_empty);
                MarkupKind::Text
            }
            (MarkupKind::StartTag { .. }, b'"' | b'\'') => MarkupKind::Value { quote: byte },
            (MarkupKind::Markup | MarkupKind::StartTag { .. }, _) => {
                MarkupKind::StartTag { is_empty: byte == b'/' }
            }
            (MarkupKind::Value { quote }, _) if byte == quote => {
                MarkupKind::StartTag { is_empty: false }
            }
            (MarkupKind::EndTag, b'>') => {
                self.depth = self.depth.checked_sub(1).ok_or(BadStream)?;
                MarkupKind::Text
            }
            (MarkupKind::Cdata { brackets: 2 } | MarkupKind::Declaration, b'>') => MarkupKind::Text,
            (MarkupKind::Cdata { brackets }, b']') => {
                MarkupKind::Cdata { brackets: brackets.min(1) + 1 }
            }
            (MarkupKind::Cdata { .. }, _) => MarkupKind::Cdata { brackets: 0 },
            (
                markup @ (MarkupKind::Value { .. } | MarkupKind::EndTag | MarkupKind::Declaration),
                _,
            ) => markup,
        })
    }
}

/// The error is the element without its content. Prefixes stay unresolved, because the stream declares some.
fn parse(mut bytes: &[u8]) -> Result<Element, Element> {
    let options = Options { max_token_length: STANZA_BYTES_MAX, ..Options::default() };
    let mut parser = <RawParser as WithOptions>::with_options(options);
    let mut open: Vec<Element> = Vec::new();
    while open.len() <= DEPTH_MAX
        && let Ok(Some(event)) = parser.parse(&mut bytes, false)
    {
        match (event, open.last_mut()) {
            (RawEvent::ElementHeadOpen(_, name), _) => open.push(Element::new(&written(&name))),
            (RawEvent::Attribute(_, name, value), Some(it)) => {
                it.attributes.push((written(&name), value))
            }
            (RawEvent::Text(_, text), Some(element)) => element.text.push_str(&text),
            (RawEvent::ElementFoot(_), _) => {
                let element = open.pop().unwrap_or_default();
                let Some(parent) = open.last_mut() else { return Ok(element) };
                parent.children.push(element);
            }
            _ => {}
        }
    }
    let first = open.into_iter().next().unwrap_or_default();
    Err(Element { children: Vec::new(), text: String::new(), ..first })
}

fn written((prefix, name): &RawQName) -> String {
    match prefix {
        Some(prefix) => format!("{}:{}", prefix.as_str(), name.as_str()),
        None => name.as_str().to_owned(),
    }
}
