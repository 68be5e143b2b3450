//! The path of a message from one trunk to another, and its URIs as the second trunk sees them.

use std::fmt;

use super::gate::Gate;
use super::ims;
use super::numbers::translated_uri;
use crate::contract::ScreenedAs;
use crate::net::Host;
use crate::registrar::ANONYMOUS;
use crate::routing::{Dialect, Field, TrunkConfig};
use crate::sip::{Header, Message, Out, Scheme, UriRef, WriteValue, bare_user, push_escaped};

/// The two trunks that a message crosses between.
pub(crate) struct Crossing<'a> {
    pub(crate) from: &'a TrunkConfig,
    pub(crate) to: &'a TrunkConfig,
    /// Our own host name on the side that the message goes to.
    pub(crate) host: &'a Host,
    /// The caller's translated user part, for the first P-Asserted-Identity of a
    /// dialog-forming request.
    pub(crate) pai_user: Option<&'a str>,
    /// The sender has requested privacy earlier. The request also applies to messages that say
    /// nothing about privacy.
    pub(crate) private: bool,
    /// The message goes from one tenant to a phone of another.
    pub(crate) is_apart: bool,
    /// The sender is a screened caller, and the message follows its first INVITE.
    pub(crate) screened_as: Option<ScreenedAs>,
}

impl<'a> Crossing<'a> {
    /// A crossing without an asserted user, for a sender that has not withheld its identity.
    pub(crate) fn new(from: &'a TrunkConfig, to: &'a TrunkConfig, host: &'a Host) -> Self {
        Crossing {
            from,
            to,
            host,
            pai_user: None,
            private: false,
            is_apart: false,
            screened_as: None,
        }
    }

    pub(super) fn gate(&self, message: &'a Message, emergency: bool) -> Gate<'a> {
        Gate {
            private: self.private,
            is_apart: self.is_apart,
            screened_as: self.screened_as,
            ..Gate::new(message, self.from, self.to, emergency)
        }
    }

    /// A URI of the sender with its number in the format of the other trunk; `None` if it stays as it is.
    pub(crate) fn translated(&self, uri: UriRef<'_>, field: Field) -> Option<String> {
        translated_uri(uri, field, [&self.from.translate_in, &self.to.translate_out])
    }

    /// A URI with our host, in the dialect of the trunk that gets it.
    pub(crate) fn shown(&self, uri: UriRef<'_>, user: Option<&str>) -> String {
        let public = ims::host_of(uri, self.from, self.to);
        Hosted { uri, user, host: public.as_ref().unwrap_or(self.host) }.text(&self.to.dialect)
    }

    /// Like [`Crossing::shown`], for a party whose number is in the form used inside the SBC.
    pub(super) fn diverting(&self, uri: &str) -> Option<String> {
        let uri = UriRef::parse(uri).ok()?;
        let translated = translated_uri(uri, Field::Diversion, [&[], &self.to.translate_out]);
        let uri = or_written(translated.as_deref(), uri);
        Some(self.shown(uri, uri.user()))
    }

    /// Whether a header of a message crosses.
    pub(crate) fn passes(&self, message: &'a Message, header: &Header<'_>) -> bool {
        self.gate(message, false).passes(header)
    }
}

/// The URI after a translation, or as it was written if there is none, or if that is not a URI.
pub(crate) fn or_written<'u>(translated: Option<&'u str>, written: UriRef<'u>) -> UriRef<'u> {
    translated.and_then(|text| UriRef::parse(text).ok()).unwrap_or(written)
}

/// A URI with another host. The user part keeps the parameters of its number. Of the URI
/// parameters, those that describe the call stay, and those that describe the far side's hosts are
/// dropped. `tel:` URIs have no host.
pub(crate) struct Hosted<'a> {
    pub(crate) uri: UriRef<'a>,
    pub(crate) user: Option<&'a str>,
    pub(crate) host: &'a Host,
}

impl Hosted<'_> {
    /// Writes the URI, with `user=phone` as the receiving trunk's dialect wants it.
    fn text(&self, dialect: &Dialect) -> String {
        let uri = self.uri;
        let phone = self.uri.is_phone();
        let same = match (self.user, uri.user()) {
            (Some(user), Some(own)) => user == own || *user == *bare_user(own, phone),
            (user, own) => user == own,
        };
        if (uri.scheme() == Scheme::Tel && same) || uri.service().is_some() {
            return uri.as_str().to_owned();
        }
        let mut text = String::with_capacity(64);
        text.push_str(if uri.scheme() == Scheme::Sips { "sips:" } else { "sip:" });
        match self.user.filter(|u| !u.is_empty()) {
            Some(_) if same => push_escaped(&mut text, uri.user().unwrap_or("")),
            Some(user) => uri.push_user(&mut text, user),
            None => {}
        }
        if self.user.is_some_and(|u| !u.is_empty()) {
            text.push('@');
        }
        if uri.host().eq_ignore_ascii_case(ANONYMOUS) {
            text.push_str(ANONYMOUS);
            return text;
        }
        self.host.push_to(&mut text);
        let params_at = text.len();
        uri.push_params(&mut text);
        dialect.mark_number(&mut text, params_at, self.user.unwrap_or(""));
        // The URI headers with the diversion reason and the privacy request (RFC 7044 §5).
        let mut mark = '?';
        for (name, value) in uri.headers().filter(|(name, _)| {
            name.eq_ignore_ascii_case("Reason") || name.eq_ignore_ascii_case("Privacy")
        }) {
            text.push(mark);
            text.push_str(name);
            text.push('=');
            text.push_str(value);
            mark = '&';
        }
        text
    }
}

impl fmt::Display for Hosted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text(&Dialect::default()))
    }
}

impl WriteValue for Hosted<'_> {
    fn write_value(&self, out: &mut Out<'_>) {
        out.str(&self.text(&Dialect::default()));
    }
}
