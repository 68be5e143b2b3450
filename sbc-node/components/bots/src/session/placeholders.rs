//! Writes the facts of a call into the URL, the headers and the parameters of its bot.

use std::fmt::Write as _;

use super::Session;

/// The context of a text, which decides how a caller's number is written into it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TextContext {
    Url,
    Header,
    Parameter,
}

impl TextContext {
    fn append(self, value: &str, out: &mut String) {
        if self == TextContext::Parameter {
            return out.push_str(value);
        }
        for byte in value.bytes() {
            let is_plain = match self {
                TextContext::Url => byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'),
                TextContext::Header | TextContext::Parameter => {
                    byte.is_ascii_graphic() && byte != b'%'
                }
            };
            if is_plain {
                out.push(char::from(byte));
            } else {
                _ = write!(out, "%{byte:02X}");
            }
        }
    }
}

impl Session {
    /// Replaces `{call}`, `{trunk}`, `{from}` and `{to}`. Other braces stay, since a value may be JSON.
    pub(super) fn fill_in(&self, template: &str, context: TextContext) -> String {
        let number = |name: &str| self.dialog.parameters.get(name).map_or("", String::as_str);
        let call = self.setup.settings.call_sid(&self.setup.call);
        let facts = [
            ("call}", call.as_str()),
            ("trunk}", &*self.setup.settings.trunk),
            ("from}", number("from_number")),
            ("to}", number("to_number")),
        ];
        let mut parts = template.split('{');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            match facts.iter().find_map(|(name, value)| Some((value, part.strip_prefix(name)?))) {
                Some((value, rest)) => {
                    context.append(value, &mut text);
                    text.push_str(rest);
                }
                None => text.extend(["{", part]),
            }
        }
        text
    }
}
