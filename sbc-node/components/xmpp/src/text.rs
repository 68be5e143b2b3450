//! An instant message, and its forms on both sides (RFC 7572).

use sbc_contract::TextContent;
use sbc_contract::sip::{HeaderName, Message};
use serde::{Deserialize, Serialize};

use crate::errors::{Condition, Refusal};
use crate::xml::Element;

pub(crate) const TEXT_BYTES_MAX: usize = 8 * 1024;
const SUBJECT_CHARS_MAX: usize = 128;
/// Phones send these unasked, and some fail their next text after a 415.
const DROPPED_TYPES: [&str; 2] = ["application/im-iscomposing+xml", "message/imdn+xml"];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Text {
    pub(crate) body: String,
    subject: String,
    language: String,
}

impl Text {
    /// `None` for a message without a text.
    pub(crate) fn of_request(request: &Message) -> Result<Option<Text>, Refusal> {
        let header = |name| request.header(name).unwrap_or("");
        let body = str::from_utf8(request.body());
        let content = TextContent::of(header(HeaderName::ContentType), body.unwrap_or(""));
        let content = content.ok_or((415, ""))?;
        if DROPPED_TYPES.iter().any(|it| content.is(it)) {
            return Ok(None);
        }
        if body.is_err() || !content.is("text/plain") {
            return Err((415, ""));
        }
        if content.text.len() > TEXT_BYTES_MAX {
            return Err((413, "Text Too Long"));
        }
        Ok(Text::new(
            content.text,
            header(HeaderName::Subject),
            header(HeaderName::ContentLanguage),
        ))
    }

    /// `None` for a message without a text, such as a chat state or a receipt.
    pub(crate) fn of_stanza(stanza: &Element) -> Result<Option<Text>, Condition> {
        let body = stanza.text_of("body");
        if body.len() > TEXT_BYTES_MAX {
            return Err(Condition::POLICY);
        }
        Ok(Text::new(body, stanza.text_of("subject"), stanza.attribute("xml:lang")))
    }

    fn new(body: &str, subject: &str, language: &str) -> Option<Text> {
        let subject = subject.chars().take(SUBJECT_CHARS_MAX);
        let subject: String = subject.map(|c| if c.is_control() { ' ' } else { c }).collect();
        // RFC 5646 §4.4.1
        let is_tag = language.len() <= 35
            && language.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let language = if is_tag { language.to_owned() } else { String::new() };
        let subject = subject.trim().to_owned();
        (!body.is_empty()).then(|| Text { body: body.to_owned(), subject, language })
    }

    /// Fills an empty `<message/>`. Only one of the type `chat` reaches all clients of a user.
    pub(crate) fn fill(&self, message: Element) -> Element {
        let message = message.with("type", "chat").with("xml:lang", &self.language);
        message.and_text("subject", &self.subject).and_text("body", &self.body)
    }

    pub(crate) fn headers(&self) -> Vec<(HeaderName, String)> {
        let all =
            [(HeaderName::Subject, &self.subject), (HeaderName::ContentLanguage, &self.language)];
        all.into_iter()
            .filter(|(_, it)| !it.is_empty())
            .map(|(name, it)| (name, it.clone()))
            .collect()
    }
}
