//! A message whose headers, SDP and status can be changed.
//!
//! Changes are limited to what the SBC does not write itself ([`HeaderPolicy::may_name`]), so no
//! change can break a dialog or reveal the other side of a call. In a request that begins a call,
//! the addresses (Request-URI, From, To, P-Asserted-Identity) can be changed as well
//! ([`Draft::renaming`]).

use bytes::Bytes;

use super::text::Name;
use crate::routing::{HeaderPolicy, is_listed};
use crate::sip::value::FromValue;
use crate::sip::{
    Builder, Header, HeaderName, List, Message, NameAddr, Repeat, Scheme, StartLine, UriRef,
    bare_user, escape_user, is_token, percent_decode, quote,
};

/// The headers and the body of a message, changed step by step.
#[derive(Clone, Debug)]
pub struct Draft {
    message: Message,
    lines: Vec<Line>,
    uri: Option<String>,
    status: Option<u16>,
    body: Option<Vec<u8>>,
    may_rename: bool,
    is_changed: bool,
}

#[derive(Clone, Debug)]
enum Line {
    /// The line at this position in the message.
    Kept(usize),
    Written {
        id: HeaderName,
        name: Box<str>,
        value: Box<str>,
    },
}

impl Line {
    fn view<'d>(&'d self, message: &'d Message) -> Header<'d> {
        match self {
            Line::Kept(position) => {
                let lost = Header { id: HeaderName::Other, name: "", value: "" };
                message.header_at(*position).unwrap_or(lost)
            }
            Line::Written { id, name, value } => Header { id: *id, name, value },
        }
    }
}

/// The reason why a change is not possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("this is not a header name")]
    NoName,
    #[error("the SBC writes this header itself")]
    Own,
    #[error("names change only in a request that begins a call")]
    TooLate,
    #[error("this is not a URI")]
    NoUri,
}

impl Draft {
    pub fn of(message: &Message) -> Draft {
        Draft {
            message: message.clone(),
            lines: (0..message.headers().count()).map(Line::Kept).collect(),
            uri: None,
            status: None,
            body: None,
            may_rename: false,
            is_changed: false,
        }
    }

    /// A draft of a received request that begins a call. Its Request-URI, From and To can be
    /// changed.
    pub fn renaming(message: &Message) -> Draft {
        Draft { may_rename: true, ..Draft::of(message) }
    }

    /// The message as it was.
    pub fn message(&self) -> &Message {
        &self.message
    }

    /// The status of a response, as changed so far.
    pub fn status(&self) -> Option<u16> {
        self.status.or(self.message.status())
    }

    /// Replaces a failure status by another failure status. Other responses keep their status,
    /// because transactions depend on it.
    pub fn set_status(&mut self, status: u16) {
        let is_failure = |status: u16| (300..700).contains(&status);
        if self.status().is_some_and(|old| is_failure(old) && old != status) && is_failure(status) {
            self.status = Some(status);
            self.is_changed = true;
        }
    }

    /// The values of all lines of a header. The name may be written in any case or form.
    pub fn values<'d>(&'d self, name: &'d str) -> impl Iterator<Item = &'d str> {
        let id = HeaderName::from_bytes(name.as_bytes());
        let is = move |line: &Header<'_>| match id {
            HeaderName::Other => line.name.eq_ignore_ascii_case(name),
            id => line.id == id,
        };
        self.lines.iter().map(|line| line.view(&self.message)).filter(is).map(|line| line.value)
    }

    /// The value of an address, as changed so far: the Request-URI, or the first value of its
    /// header.
    pub fn name(&self, name: Name) -> &str {
        let line = match name {
            Name::RequestUri => {
                return self.uri.as_deref().unwrap_or(self.message.request_uri_str());
            }
            name => self.values(name.header().as_str()).next().unwrap_or(""),
        };
        let is_list = name.header().repeat() == Repeat::List;
        if is_list { List::new(line).next().unwrap_or("") } else { line }
    }

    /// Removes the headers that match a pattern: a name, or a prefix followed by `*`.
    pub fn remove(&mut self, pattern: &str) -> usize {
        if !HeaderPolicy::may_name(pattern) {
            return 0;
        }
        let before = self.lines.len();
        let message = &self.message;
        self.lines.retain(|line| {
            let line = line.view(message);
            !is_listed(pattern, line.id, line.name)
        });
        let removed = before - self.lines.len();
        self.is_changed |= removed > 0;
        removed
    }

    /// Adds a header line after the others.
    ///
    /// # Errors
    /// The header may not be written.
    pub fn add(&mut self, name: &str, value: &str) -> Result<(), Refusal> {
        if !is_token(name) {
            return Err(Refusal::NoName);
        }
        if !HeaderPolicy::may_name(name) {
            return Err(Refusal::Own);
        }
        let id = HeaderName::from_bytes(name.as_bytes());
        if id != HeaderName::Other && id.repeat() == Repeat::Once {
            self.remove(name);
        }
        self.lines.push(Line::Written { id, name: name.into(), value: value.into() });
        self.is_changed = true;
        Ok(())
    }

    /// Writes a header in place of all its lines.
    ///
    /// # Errors
    /// The header may not be written.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), Refusal> {
        if self.values(name).eq([value]) {
            return Ok(());
        }
        self.remove(name);
        self.add(name, value)
    }

    /// Changes each value of a header.
    pub fn replace(&mut self, name: &str, change: impl Fn(&str) -> Option<String>) {
        if !HeaderPolicy::may_name(name) {
            return;
        }
        for line in &mut self.lines {
            let old = line.view(&self.message);
            if !is_listed(name, old.id, old.name) {
                continue;
            }
            if let Some(new) = change(old.value).filter(|new| new != old.value) {
                let id = old.id;
                let name = old.name.into();
                *line = Line::Written { id, name, value: new.into() };
                self.is_changed = true;
            }
        }
    }

    /// Changes the user part of an address.
    ///
    /// # Errors
    /// The address may not be changed any more, or is missing.
    pub fn set_user(&mut self, name: Name, user: &str) -> Result<(), Refusal> {
        let escaped = written_user(user);
        let with_user = |uri: &str| {
            let (scheme, rest) = uri.split_once(':')?;
            let rest = match scheme.eq_ignore_ascii_case("tel") {
                true => rest.find(';').and_then(|at| rest.get(at..)).unwrap_or("").to_owned(),
                false => format!("@{}", rest.split_once('@').map_or(rest, |(_, host)| host)),
            };
            Some(format!("{scheme}:{escaped}{rest}"))
        };
        self.change_name(name, |address| {
            Some((address.display_raw.to_owned(), with_user(address.uri_str)?))
        })
    }

    /// Changes the number in an address. Its parameters stay, but `phone-context` only if the digits do:
    /// it belongs to the old number (RFC 3966 §5.1.5).
    ///
    /// # Errors
    /// The address may not be changed any more, or is missing.
    pub fn set_number(&mut self, name: Name, number: &str) -> Result<(), Refusal> {
        let with_number = |text: &str| {
            let uri = UriRef::parse(text).ok()?;
            let mut user = written_user(number);
            let is_same = uri.user().is_some_and(|old| bare_user(old, uri.is_phone()) == number);
            for (name, value) in uri.number_params().iter() {
                if is_same || !name.eq_ignore_ascii_case("phone-context") {
                    user.push(';');
                    user.push_str(name);
                    user.extend(value.iter().flat_map(|value| ["=", value]));
                }
            }
            if uri.scheme() == Scheme::Tel {
                return Some(format!("tel:{user}"));
            }
            let (scheme, rest) = text.split_once(':')?;
            let host = rest.split_once('@').map_or(rest, |(_, host)| host);
            Some(format!("{scheme}:{user}@{host}"))
        };
        self.change_name(name, |address| {
            Some((address.display_raw.to_owned(), with_number(address.uri_str)?))
        })
    }

    /// Replaces a parameter of each number in a header. `value` gets the number; without a value the
    /// parameter is only removed.
    pub fn set_number_param(
        &mut self,
        header: HeaderName,
        param: &str,
        value: impl Fn(&str) -> Option<&'static str>,
    ) {
        for line in self.lines.iter_mut().filter(|_| self.may_rename) {
            let old = line.view(&self.message);
            if old.id != header {
                continue;
            }
            let change = |one| with_number_param(one, param, &value).unwrap_or_else(|| one.into());
            let new = List::new(old.value).map(change).collect::<Vec<String>>().join(", ");
            if new != old.value {
                let id = old.id;
                let name = old.name.into();
                *line = Line::Written { id, name, value: new.into() };
                self.is_changed = true;
            }
        }
    }

    /// Changes the display name of From, To or P-Asserted-Identity.
    ///
    /// # Errors
    /// The address may not be changed any more, or is missing.
    pub fn set_display(&mut self, name: Name, display: &str) -> Result<(), Refusal> {
        let quoted = if display.is_empty() { String::new() } else { quote(display) };
        self.change_name(name, |address| Some((quoted.clone(), address.uri_str.to_owned())))
    }

    /// Changes the whole Request-URI.
    ///
    /// # Errors
    /// It may not be changed any more, or the text is not a URI.
    pub fn set_request_uri(&mut self, uri: &str) -> Result<(), Refusal> {
        if crate::sip::UriRef::parse(uri).is_err() {
            return Err(Refusal::NoUri);
        }
        self.change_name(Name::RequestUri, |_| Some((String::new(), uri.to_owned())))
    }

    fn change_name(
        &mut self,
        name: Name,
        change: impl FnOnce(&NameAddr<'_>) -> Option<(String, String)>,
    ) -> Result<(), Refusal> {
        if !self.may_rename {
            return Err(Refusal::TooLate);
        }
        let old = self.name(name);
        if name == Name::RequestUri {
            let (_, uri) = change(&NameAddr::new("", old, "")).ok_or(Refusal::NoUri)?;
            self.is_changed |= uri != old;
            self.uri = Some(uri);
            return Ok(());
        }
        let address = NameAddr::from_value(old).map_err(|_| Refusal::NoUri)?;
        let (display, uri) = change(&address).ok_or(Refusal::NoUri)?;
        let blank = if display.is_empty() { "" } else { " " };
        let value = format!("{display}{blank}<{uri}>{}", address.params.0);
        if value == old {
            return Ok(());
        }
        let old = old.to_owned();
        let id = name.header();
        let message = &self.message;
        if let Some(line) = self.lines.iter_mut().find(|line| line.view(message).id == id) {
            // Further values of the line stay.
            let value = line.view(message).value.replacen(&old, &value, 1);
            *line = Line::Written { id, name: id.as_str().into(), value: value.into() };
            self.is_changed = true;
        }
        Ok(())
    }

    /// The body, as changed so far.
    pub fn body(&self) -> &[u8] {
        self.body.as_deref().unwrap_or_else(|| self.message.body())
    }

    /// Changes the attributes of an SDP. `change` gets each attribute (`ptime:20`), and returns
    /// what becomes of it. `more` is added to each stream. Other bodies stay as they are.
    pub fn change_attributes(
        &mut self,
        change: impl Fn(&str) -> Attribute,
        more: &[impl AsRef<str>],
    ) {
        if self.body().is_empty() || !self.message.is_sdp() {
            return;
        }
        let Ok(text) = std::str::from_utf8(self.body()) else { return };
        let mut out = String::with_capacity(text.len() + 64);
        let mut in_stream = false;
        let add = |out: &mut String| {
            for attribute in more {
                push_line(out, "a=", attribute.as_ref());
            }
        };
        for line in text.lines() {
            if line.starts_with("m=") {
                if in_stream {
                    add(&mut out);
                }
                in_stream = true;
            }
            match line.strip_prefix("a=").map(&change) {
                Some(Attribute::Removed) => {}
                Some(Attribute::Becomes(new)) => push_line(&mut out, "a=", &new),
                Some(Attribute::Stays) | None => push_line(&mut out, "", line),
            }
        }
        if in_stream {
            add(&mut out);
        }
        if out != text {
            self.body = Some(out.into_bytes());
            self.is_changed = true;
        }
    }

    /// The message with all changes; `None` if there are none.
    pub fn finish(&self) -> Option<Bytes> {
        if !self.is_changed {
            return None;
        }
        let mut out = match self.message.start_line() {
            StartLine::Request { method, uri } => {
                Builder::request(method, self.uri.as_deref().unwrap_or(uri))
            }
            StartLine::Response { status, reason } => match self.status {
                Some(status) => Builder::response(status, ""),
                None => Builder::response(status, reason),
            },
        };
        let with_body = |id| matches!(id, HeaderName::ContentType | HeaderName::ContentLength);
        for line in self.lines.iter().map(|line| line.view(&self.message)) {
            if !with_body(line.id) {
                out.other(line.name, line.value);
            }
        }
        let kind = self.message.header(HeaderName::ContentType).unwrap_or("application/sdp");
        let body = self.body();
        Some(if body.is_empty() { out.finish() } else { out.finish_with(kind, body) })
    }

    /// The message with all changes, read again; `None` if there are none.
    pub fn changed(&self) -> Option<Message> {
        let data = self.finish()?;
        let read = crate::sip::parse(data, &crate::sip::Limits::NONE);
        debug_assert!(read.is_ok(), "a change broke a message");
        read.ok()
    }
}

/// The change of an attribute of an SDP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attribute {
    Stays,
    Removed,
    Becomes(String),
}

/// An address with another value of a parameter of its number. Some peers write such a parameter after the
/// host or after the URI, so it is removed there as well. `None` if nothing changes.
fn with_number_param(
    one: &str,
    param: &str,
    value: impl Fn(&str) -> Option<&'static str>,
) -> Option<String> {
    let address = NameAddr::from_value(one).ok()?;
    let (scheme, rest) = address.uri_str.split_once(':')?;
    let (user, host) = match rest.split_once('@') {
        Some((user, host)) => (user, Some(host)),
        None if scheme.eq_ignore_ascii_case("tel") => (rest, None),
        None => return None,
    };
    let number = percent_decode(user.split(';').next()?);
    let value = value(&number);
    let had = [user, host.unwrap_or(""), address.params.0];
    if value.is_none() && !had.iter().any(|text| text.split(';').any(|one| is_param(one, param))) {
        return None;
    }
    let blank = if address.display_raw.is_empty() { "" } else { " " };
    let mut text = format!("{}{blank}<{scheme}:{}", address.display_raw, without(user, param));
    if let Some(value) = value {
        text.push_str(&format!(";{param}={value}"));
    }
    if let Some(host) = host {
        text.push('@');
        text.push_str(&without(host, param));
    }
    text.push('>');
    text.push_str(&without(address.params.0, param));
    Some(text)
}

fn is_param(text: &str, name: &str) -> bool {
    text.split('=').next().is_some_and(|own| own.trim().eq_ignore_ascii_case(name))
}

/// Removes one `;` parameter from a text. The part before the first `;` always stays.
fn without(text: &str, param: &str) -> String {
    let (first, rest) = text.split_once(';').unwrap_or((text, ""));
    let mut kept = first.to_owned();
    for one in rest.split(';').filter(|one| !one.is_empty() && !is_param(one, param)) {
        kept.push(';');
        kept.push_str(one);
    }
    kept
}

/// Escapes a user part for a URI. Existing escapes stay, because scripts and rules read user parts
/// as they are written.
fn written_user(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('%') {
        out.push_str(&escape_user(before));
        let code = after.as_bytes().get(..2);
        let is_escape = code.is_some_and(|code| code.iter().all(u8::is_ascii_hexdigit));
        out.push_str(if is_escape { "%" } else { "%25" });
        rest = after;
    }
    out.push_str(&escape_user(rest));
    out
}

fn push_line(out: &mut String, kind: &str, text: &str) {
    out.push_str(kind);
    // Replace control characters, so that a value cannot inject another line.
    out.extend(text.chars().map(|c| if c.is_control() && c != '\t' { ' ' } else { c }));
    out.push_str("\r\n");
}
