//! Topology hiding for BLF bodies (`dialog-info`, RFC 4235) and presence bodies (`pidf`, RFC 3863), and
//! for the registrations of an IMS core (`reginfo`, RFC 3680).
//!
//! Addresses get our host, and Call-IDs are veiled, because many contain an address. A phone that
//! picks up a call names the veiled Call-ID in Replaces.

use std::fmt::Write as _;
use std::sync::Arc;

use crate::ids::HintKey;
use crate::message::body::Body;
use crate::message::hide::Hosted;
use crate::net::Host;
use crate::registrar::ImsPhone;
use crate::sip::{HeaderName, Message, Scheme, UriRef};

/// The media types that are rewritten.
const KINDS: [&str; 2] = ["application/dialog-info+xml", "application/pidf+xml"];
/// Elements that only describe the path and media of the other side.
const LEFT_OUT: [&str; 4] = ["session-description", "route-set", "pub-gruu", "temp-gruu"];
/// Elements whose text is an address.
const ADDRESSES: [&str; 4] = ["identity", "referred-by", "contact", "uri"];

/// The recipient of a body, and the names that it may see.
pub(crate) struct Reader<'a> {
    /// Our host on its side.
    pub(crate) host: &'a Host,
    /// The address that it has subscribed to, as it wrote it.
    pub(crate) subscribed: Option<&'a str>,
    /// Its registrations with an IMS core. It knows them by its own Contacts.
    pub(crate) phones: &'a [Arc<ImsPhone>],
    pub(crate) hints: &'a HintKey,
}

/// The body for the other side; `None` if it is of another kind. One that cannot be read crosses empty.
pub(crate) fn rewritten(message: &Message, reader: &Reader<'_>) -> Body {
    let kind = message.header(HeaderName::ContentType)?;
    let main = kind.split(';').next().unwrap_or("").trim();
    if message.body().is_empty() || !KINDS.iter().any(|k| k.eq_ignore_ascii_case(main)) {
        return None;
    }
    Some((kind.to_owned(), for_reader(message.body(), reader).into()))
}

/// A document for the other side; empty if it cannot be read.
pub(super) fn for_reader(body: &[u8], reader: &Reader<'_>) -> String {
    let text = std::str::from_utf8(body).ok();
    text.and_then(|text| reader.rewrite(text)).unwrap_or_default()
}

impl Reader<'_> {
    /// Copies an XML document tag by tag, without its comments and the elements in [`LEFT_OUT`], and with
    /// addresses and Call-IDs hidden. `None` if a tag, a comment or an omitted element does not end.
    fn rewrite(&self, text: &str) -> Option<String> {
        let mut out = String::with_capacity(text.len() + text.len() / 4);
        let mut rest = text;
        // The element whose text comes next.
        let mut element = "";
        while let Some(at) = rest.find('<') {
            let (content, tag) = rest.split_at(at);
            if ADDRESSES.contains(&element) {
                self.push_address(&mut out, content);
            } else {
                out.push_str(content);
            }
            if let Some(comment) = tag.strip_prefix("<!--") {
                rest = comment.split_once("-->")?.1;
                continue;
            }
            let (markup, after) = tag.split_at(end_of_tag(tag)?);
            let mut names = markup.trim_start_matches('<').split([' ', '\t', '\r', '\n', '/', '>']);
            let full = names.next().unwrap_or("");
            let name = full.split_once(':').map_or(full, |(_, name)| name);
            let opens = !markup.starts_with("</") && !markup.ends_with("/>");
            if LEFT_OUT.contains(&name) {
                rest = match opens {
                    true => after.split_once(&*format!("</{full}>"))?.1,
                    false => after,
                };
                element = "";
                continue;
            }
            self.push_tag(&mut out, markup);
            element = if opens { name } else { "" };
            rest = after;
        }
        out.push_str(rest);
        Some(out)
    }

    /// Writes a tag with the attributes that its reader may see.
    fn push_tag(&self, out: &mut String, markup: &str) {
        let mut rest = markup;
        while let Some(at) = rest.find(['"', '\'']) {
            let (before, quoted) = rest.split_at(at);
            let Some(length) = quoted.get(1..).and_then(|q| q.find(quoted.get(..1)?)) else {
                break;
            };
            let value = quoted.get(1..=length).unwrap_or("");
            let name = before.trim_end().trim_end_matches('=').trim_end();
            let name = name.rsplit([' ', '\t', '\r', '\n']).next().unwrap_or("");
            let quote = quoted.get(..1).unwrap_or("\"");
            out.push_str(before);
            out.push_str(quote);
            match (name, self.subscribed) {
                ("entity", Some(subscribed)) => push_escaped(out, subscribed),
                ("entity" | "uri", _) => self.push_address(out, value),
                ("call-id" | "callid", _) => out.push_str(&self.hints.veil(&unescaped(value))),
                _ => out.push_str(value),
            }
            out.push_str(quote);
            rest = quoted.get(length + 2..).unwrap_or("");
        }
        out.push_str(rest);
    }

    /// Writes an address with our host. One that cannot be read may name a host, so it is left out.
    fn push_address(&self, out: &mut String, escaped: &str) {
        let text = unescaped(escaped.trim());
        if let Some(phone) = self.phones.iter().find(|phone| phone.is_held_as(&text)) {
            return push_escaped(out, &phone.contact);
        }
        let Ok(uri) = UriRef::parse(&text) else { return };
        if uri.scheme() != Scheme::Other {
            let shown = Hosted { uri, user: uri.user(), host: self.host };
            return push_escaped(out, &shown.to_string());
        }
        // `pres:alice@example.com` (RFC 3859).
        if let Some((scheme, rest)) = text.split_once(':')
            && let Some((user, _)) = rest.split_once('@')
        {
            push_escaped(out, &format!("{scheme}:{user}@{}", self.host));
        }
    }
}

/// The length of the tag at the start of `text`. A `>` between quotes does not end it.
fn end_of_tag(text: &str) -> Option<usize> {
    let mut quote = None;
    for (at, byte) in text.bytes().enumerate() {
        match (quote, byte) {
            (None, b'>') => return Some(at + 1),
            (None, b'"' | b'\'') => quote = Some(byte),
            (Some(open), byte) if byte == open => quote = None,
            (_, _) => {}
        }
    }
    None
}

const ESCAPES: [(char, &str); 5] =
    [('<', "&lt;"), ('>', "&gt;"), ('"', "&quot;"), ('\'', "&apos;"), ('&', "&amp;")];

fn unescaped(text: &str) -> String {
    let mut text = text.to_owned();
    for (plain, escaped) in ESCAPES {
        if text.contains(escaped) {
            text = text.replace(escaped, plain.encode_utf8(&mut [0; 4]));
        }
    }
    text
}

fn push_escaped(out: &mut String, text: &str) {
    for c in text.chars() {
        match ESCAPES.iter().find(|(plain, _)| *plain == c) {
            Some((_, escaped)) => out.push_str(escaped),
            None => {
                // Writing to a String cannot fail.
                let _ = out.write_char(c);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const BODY: &str = r#"<?xml version="1.0"?>
<dialog-info xmlns="urn:ietf:params:xml:ns:dialog-info" version="3" state="full" entity="sip:201@10.0.0.20">
  <!-- made by pbx.inside -->
  <dialog id="7" call-id="a84b4c@10.0.0.20" local-tag="l1" remote-tag='r1' direction="recipient">
    <state>early</state>
    <local><identity display="Bob">sip:201@pbx.inside;user=phone</identity><target uri="sip:201@10.0.0.31:5060"/></local>
    <remote><identity>tel:+4930123</identity></remote>
    <route-set><hop>sip:10.0.0.2;lr</hop></route-set>
  </dialog>
</dialog-info>
"#;

    #[test]
    fn rfc4235_no_host_of_the_pbx_crosses_and_a_dialog_can_be_named() {
        let hints = HintKey::new(7);
        let host = Host::Name("example.com".into());
        let reader = Reader {
            host: &host,
            subscribed: Some("sip:201@example.com"),
            phones: &[],
            hints: &hints,
        };
        let text = reader.rewrite(BODY).unwrap();
        for secret in ["10.0.0", "inside", "hop"] {
            assert!(!text.contains(secret), "{secret} in {text}");
        }
        for kept in [
            "entity=\"sip:201@example.com\"",
            "local-tag=\"l1\" remote-tag='r1' direction=\"recipient\"",
            "<identity display=\"Bob\">sip:201@example.com;user=phone</identity>",
            "<target uri=\"sip:201@example.com\"/>",
            "<identity>tel:+4930123</identity>",
            "<state>early</state>",
        ] {
            assert!(text.contains(kept), "{kept} in {text}");
        }
        let (_, rest) = text.split_once("call-id=\"").unwrap();
        let (veiled, _) = rest.split_once('"').unwrap();
        assert_eq!(hints.unveil(veiled).as_deref(), Some("a84b4c@10.0.0.20"));
        assert_eq!(HintKey::new(8).unveil(veiled), None, "another cluster");
    }

    #[test]
    fn presence_has_our_host_and_broken_text_does_not_cross() {
        let hints = HintKey::new(7);
        let host = Host::Name("example.com".into());
        let reader = Reader { host: &host, subscribed: None, phones: &[], hints: &hints };
        let pidf = "<presence entity='pres:bob@pbx.inside'><tuple id='a&amp;b'>\
                    <contact priority='1'>sip:bob@10.0.0.7</contact></tuple></presence>";
        let wanted = "<presence entity='pres:bob@example.com'><tuple id='a&amp;b'>\
                      <contact priority='1'>sip:bob@example.com</contact></tuple></presence>";
        assert_eq!(reader.rewrite(pidf).unwrap(), wanted);
        for broken in ["<presence entity='pres:bob@pbx.inside", "<a><!-- x", "<route-set><hop>"] {
            assert_eq!(reader.rewrite(broken), None, "{broken}");
        }
    }
}
