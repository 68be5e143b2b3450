//! Reads the XML of a script within limits. The parser recurses into each element and expands entities, so depth
//! and DOCTYPE are checked before it runs.

use roxmltree::{Document, Error, ParsingOptions};

use crate::encoding::BYTES_MAX;
use crate::fault::Fault;

pub(crate) const DEPTH_MAX: usize = 100;
pub(crate) const ELEMENTS_MAX: usize = 2_000;

/// Parses a text. Blank lines before the declaration are left out; the second value is their number.
pub(crate) fn read(text: &str) -> Result<(Document<'_>, usize), Fault> {
    if text.len() > BYTES_MAX {
        return Err(Fault::new(1, "the script is too large"));
    }
    check_limits(text)?;
    let trimmed = text.trim_start();
    if trimmed.is_empty() {
        return Err(Fault::new(1, "the script is empty"));
    }
    let skipped_lines = Fault::at(text, text.len() - trimmed.len(), "").line - 1;
    // No external DTD is fetched.
    let options = ParsingOptions { allow_dtd: true, ..Default::default() };
    match Document::parse_with_options(trimmed, options) {
        Ok(document) => Ok((document, skipped_lines)),
        // These errors have no position.
        Err(error @ (Error::UnclosedRootNode | Error::UnexpectedEndOfStream)) => {
            Err(Fault::at(text, text.trim_end().len(), format!("the XML ends too early: {error}")))
        }
        Err(error) => {
            let position = error.pos();
            let cause = error.to_string().replace(&format!(" at {position}"), "");
            let line = skipped_lines + position.row as usize;
            Err(Fault::new(line, format!("the XML is not well-formed: {cause}")))
        }
    }
}

/// Markup that does not end is left to the parser, which stops at the same place.
fn check_limits(text: &str) -> Result<(), Fault> {
    let mut depth = 0_usize;
    let mut elements = 0;
    let mut rest = text;
    while let Some((_, markup)) = rest.split_once('<') {
        let fault = |cause: String| Err(Fault::at(text, text.len() - markup.len(), cause));
        let after = |start: &str, end: &str| {
            let inner = markup.strip_prefix(start)?;
            Some(inner.split_once(end).map_or("", |(_, after)| after))
        };
        if let Some(after) = after("!--", "-->").or_else(|| after("![CDATA[", "]]>")) {
            rest = after;
            continue;
        }
        if let Some(after) = after("?", "?>") {
            rest = after;
            continue;
        }
        let is_doctype = markup.starts_with('!');
        let Some((tag, after)) = split_tag(markup, is_doctype) else { break };
        rest = after;
        if is_doctype {
            if after.starts_with('[') {
                return fault("a DOCTYPE may not have declarations of its own".to_owned());
            }
        } else if tag.starts_with('/') {
            depth = depth.saturating_sub(1);
        } else if depth == DEPTH_MAX {
            return fault(format!("elements may be nested {DEPTH_MAX} deep: use subactions"));
        } else if elements == ELEMENTS_MAX {
            return fault(format!("a script may have {ELEMENTS_MAX} elements"));
        } else {
            elements += 1;
            depth += usize::from(!tag.ends_with('/'));
        }
    }
    Ok(())
}

/// Splits markup before its first `>` outside quotes. In a DOCTYPE, `[` ends it too.
fn split_tag(markup: &str, is_doctype: bool) -> Option<(&str, &str)> {
    let mut quote = None;
    for (offset, byte) in markup.bytes().enumerate() {
        match (quote, byte) {
            (None, b'>') => return markup.split_at_checked(offset),
            (None, b'[') if is_doctype => return markup.split_at_checked(offset),
            (None, b'"' | b'\'') => quote = Some(byte),
            (Some(opening), _) if opening == byte => quote = None,
            _ => {}
        }
    }
    None
}
