//! Carries out one request on the text of a document (RFC 4825 §8).

use bytes::Bytes;
use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

use crate::address::Address;
use crate::edit::{self, Edited};
use crate::fault::Fault;
use crate::schema;
use crate::selector::Terminal;
use crate::usage::{DOCUMENT_BYTES_MAX, read};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Get,
    Put,
    Delete,
}

/// Headers that the request lacks are empty.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) verb: Verb,
    pub(crate) address: Address,
    pub(crate) content_type: String,
    pub(crate) if_match: String,
    pub(crate) if_none_match: String,
    pub(crate) body: Bytes,
}

/// The result of a request that can be carried out.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Success {
    pub(crate) status: u16,
    /// The entity tag of the document afterwards; `None` if it is deleted.
    pub(crate) etag: Option<String>,
    pub(crate) effect: Effect,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The body of the response.
    Read(String),
    /// The next text of the document; `None` deletes it.
    Write(Option<String>),
}

/// A hash of the text, so that all nodes and a restored cluster have the same tag.
fn etag(text: &str) -> String {
    let mut hex = HEXLOWER.encode(&Sha256::digest(text));
    hex.truncate(32);
    format!("\"{hex}\"")
}

/// Whether If-Match or If-None-Match names a tag. Some clients drop its quotes.
fn names(header: &str, etag: Option<&str>) -> bool {
    let Some(etag) = etag else { return false };
    let mut tags = header.split(',').map(str::trim);
    tags.any(|tag| tag == "*" || tag.trim_matches('"') == etag.trim_matches('"'))
}

impl Request {
    /// The media type of the selected document or node.
    pub(crate) fn media_type(&self) -> &'static str {
        match self.address.selector.as_ref().map(|selector| &selector.terminal) {
            None => self.address.usage.media_type(),
            Some(Terminal::Element) => "application/xcap-el+xml",
            Some(Terminal::Attribute(_)) => "application/xcap-att+xml",
            Some(Terminal::Namespaces) => "application/xcap-ns+xml",
        }
    }

    /// `stored` is the present text of the document.
    pub(crate) fn apply(&self, stored: Option<&str>) -> Result<Success, Fault> {
        let terminal = self.address.selector.as_ref().map(|selector| &selector.terminal);
        let is_fixed = self.address.user.is_none() || terminal == Some(&Terminal::Namespaces);
        if is_fixed && self.verb != Verb::Get {
            return Err(Fault::ReadOnly);
        }
        if stored.is_none() && self.verb != Verb::Put {
            return Err(Fault::NotFound);
        }
        // §8.5: all nodes of a document have its tag.
        let tag = stored.map(etag);
        if !self.if_match.is_empty() && !names(&self.if_match, tag.as_deref()) {
            return Err(Fault::PreconditionFailed);
        }
        let is_known = names(&self.if_none_match.replace("W/", ""), tag.as_deref());
        let (status, text) = match self.verb {
            Verb::Get => {
                let body = self.get(stored.unwrap_or_default()).ok_or(Fault::NotFound)?;
                let (status, body) = if is_known { (304, String::new()) } else { (200, body) };
                return Ok(Success { status, etag: tag, effect: Effect::Read(body) });
            }
            Verb::Put | Verb::Delete if is_known => return Err(Fault::PreconditionFailed),
            Verb::Put => {
                let Edited { text, is_new } = self.put(stored)?;
                (if is_new { 201 } else { 200 }, Some(text))
            }
            Verb::Delete => (200, self.delete(stored.unwrap_or_default())?),
        };
        let text = text.map(|text| self.checked(&text)).transpose()?;
        Ok(Success { status, etag: text.as_deref().map(etag), effect: Effect::Write(text) })
    }

    fn get(&self, stored: &str) -> Option<String> {
        match &self.address.selector {
            Some(selector) => edit::get(read(stored)?.root(), selector),
            None => Some(stored.to_owned()),
        }
    }

    fn put(&self, stored: Option<&str>) -> Result<Edited, Fault> {
        let media_type = self.content_type.split(';').next().unwrap_or_default().trim();
        if !media_type.eq_ignore_ascii_case(self.media_type()) {
            return Err(Fault::WrongMediaType);
        }
        if self.body.len() > DOCUMENT_BYTES_MAX {
            return Err(Fault::TooLarge);
        }
        let body = str::from_utf8(&self.body).map_err(|_| Fault::NotUtf8)?;
        let Some(selector) = &self.address.selector else {
            return Ok(Edited { text: body.to_owned(), is_new: stored.is_none() });
        };
        let document = stored.and_then(read).ok_or(Fault::NoParent)?;
        edit::put(document.root(), selector, body.trim_start_matches('\u{feff}'))
    }

    fn delete(&self, stored: &str) -> Result<Option<String>, Fault> {
        let Some(selector) = &self.address.selector else { return Ok(None) };
        edit::delete(read(stored).ok_or(Fault::NotFound)?.root(), selector).map(Some)
    }

    /// The text to store. Every change passes here.
    fn checked(&self, text: &str) -> Result<String, Fault> {
        let document = read(text).ok_or(Fault::NotWellFormed)?;
        schema::check(self.address.usage, document.root_element())?;
        // The parser has skipped a byte order mark and blanks before the declaration.
        Ok(document.input_text().to_owned())
    }
}
