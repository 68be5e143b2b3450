//! Values that name a side in a transfer (RFC 3515, RFC 3892, RFC 3891), as the other side may see them.

use std::borrow::Cow;
use std::fmt;

use super::dialect::contact_host;
use super::hide::{Crossing, or_written};
use super::ims;
use crate::contract::{DialogName, Replaced};
use crate::env::Cx;
use crate::net::{Listener, Transport};
use crate::routing::{Dialect, Field, Trunk};
use crate::sip::value::FromValue;
use crate::sip::{
    Builder, HeaderName, Message, Method, NameAddr, Scheme, UriRef, bare_user, percent_decode,
};

/// The Replaces in the Refer-To of a REFER.
pub(crate) fn replaces(message: &Message) -> Option<Cow<'_, str>> {
    let refer_to = message.first::<NameAddr<'_>>(HeaderName::ReferTo).ok().flatten()?;
    let uri = refer_to.uri().ok()?;
    let (_, value) = uri.headers().find(|(name, _)| name.eq_ignore_ascii_case("Replaces"))?;
    Some(percent_decode(value))
}

/// Like [`refer_to`], with the number and our host as the trunk that gets it knows them.
pub(crate) fn crossing(
    uri: UriRef<'_>,
    crossing: &Crossing<'_>,
    at: &Listener,
    replaces: Option<&str>,
    more: &str,
) -> String {
    let translated = crossing.translated(uri, Field::ReferTo);
    let at = Listener { advertise_host: contact_host(crossing.to, at), ..at.clone() };
    let uri = or_written(translated.as_deref(), uri);
    // An address may be our own Contact, to which the transferred call has to come.
    if let Some(host) = ims::host_of(uri, crossing.from, crossing.to)
        && uri.is_sip()
        && uri.ip().is_none()
    {
        let user = bare_user(uri.user().unwrap_or(""), uri.is_phone());
        return refer_to(&ims::public_uri(uri, &user, &host, &crossing.to.dialect), replaces, more);
    }
    refer_to(&AtOurs { uri, at: &at, dialect: &crossing.to.dialect }, replaces, more)
}

/// Writes Refer-To with the address of our Contact. The transferred call then comes to the listener
/// that the other side already uses, and is routed like any other. `more` are further headers for
/// that call.
fn refer_to(uri: &impl fmt::Display, replaces: Option<&str>, more: &str) -> String {
    let mut text = format!("<{uri}");
    if let Some(replaces) = replaces {
        text.push_str("?Replaces=");
        text.push_str(replaces);
    }
    if !more.is_empty() {
        text.push(if replaces.is_some() { '&' } else { '?' });
        text.push_str(more);
    }
    text.push('>');
    text
}

/// A URI with our address in place of its own. The default port (RFC 3261 §19.1.2) is left out.
/// `tel:` URIs and service URNs (`urn:service:sos`) have no host and stay as they are.
struct AtOurs<'a> {
    uri: UriRef<'a>,
    at: &'a Listener,
    dialect: &'a Dialect,
}

impl fmt::Display for AtOurs<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.uri.scheme() == Scheme::Tel || self.uri.service().is_some() {
            return f.write_str(self.uri.as_str());
        }
        let sips = self.uri.scheme() == Scheme::Sips;
        f.write_str(if sips { "sips:" } else { "sip:" })?;
        if let Some(user) = self.uri.user().filter(|u| !u.is_empty()) {
            write!(f, "{user}@")?;
        }
        write!(f, "{}", self.at.advertise_host)?;
        let transport = if sips { Transport::Tls } else { self.at.transport };
        if self.at.advertise_port != transport.default_port() {
            write!(f, ":{}", self.at.advertise_port)?;
        }
        // `sips:` already means TLS.
        if !sips && let Some(param) = transport.uri_param() {
            write!(f, ";transport={param}")?;
        }
        let mut params = String::new();
        self.uri.push_params(&mut params);
        self.dialect.mark_number(&mut params, 0, self.uri.user().unwrap_or(""));
        f.write_str(&params)
    }
}

/// The Referred-By of a REFER for the other side, unless the referrer withholds its identity from
/// it.
pub(crate) fn referred_by(
    message: &Message,
    crossing: &Crossing<'_>,
) -> Option<(HeaderName, String)> {
    let header = message.headers().find(|header| header.id == HeaderName::ReferredBy)?;
    let value = NameAddr::from_value(header.value).ok()?;
    if !crossing.passes(message, &header) {
        return None;
    }
    let uri = value.uri().ok()?;
    let translated = crossing.translated(uri, Field::Diversion);
    let uri = or_written(translated.as_deref(), uri);
    let shown = crossing.shown(uri, uri.user());
    let blank = if value.display_raw.is_empty() { "" } else { " " };
    Some((HeaderName::ReferredBy, format!("{}{blank}<{shown}>", value.display_raw)))
}

/// Escapes a header value for the header part of a URI (RFC 3261 §25.1 `hvalue`).
pub(crate) fn escape(value: &str) -> String {
    let mut out = String::with_capacity(value.len() + 16);
    for b in value.bytes() {
        match b {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'!' | b'~' | b'*' => {
                out.push(char::from(b));
            }
            b => out.push_str(&format!("%{b:02X}")),
        }
    }
    out
}

/// The dialog that a request names; `Err` if the value cannot be read.
pub(crate) fn named(cx: &Cx<'_>, message: &Message) -> Result<Option<DialogName>, ()> {
    let value = match message.method() {
        Some(Method::Invite) => message.header(HeaderName::Replaces).map(Into::into),
        Some(Method::Refer) => replaces(message),
        _ => None,
    };
    let name = value.map(|value| DialogName::parse(&value).ok_or(())).transpose()?;
    // A phone may know the dialog from a `dialog-info` body (RFC 4235).
    Ok(name.map(|name| match cx.env.txn.ids_ref().hints().unveil(&name.call_id) {
        Some(call_id) => DialogName { call_id, ..name },
        None => name,
    }))
}

/// Writes the Replaces of an INVITE for the trunk that it goes to.
pub(crate) fn write_replaces(out: &mut Builder, replaced: Option<&Replaced>, to: &Trunk) {
    if let Some(named) = replaced.and_then(|r| r.on(to)) {
        out.header(HeaderName::Replaces, named.value());
        out.header(HeaderName::Require, "replaces");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::Host;

    #[test]
    fn rfc3515_refer_to_names_the_listener_that_the_other_side_knows() {
        let at = |transport, port, host: &str| Listener {
            transport,
            local: ([192, 0, 2, 1], 5060).into(),
            advertise_host: host.parse().map_or_else(|_| Host::Name(host.into()), Host::Ip),
            advertise_port: port,
            retired: false,
            group: 0,
        };
        let dialect = &Dialect::default();
        let udp = Transport::Udp;
        let tcp = Transport::Tcp;
        let tls = Transport::Tls;
        for (uri, listener, wanted) in [
            (
                "sip:a@b.example:5099;transport=tcp",
                at(udp, 5060, "203.0.113.9"),
                "<sip:a@203.0.113.9>",
            ),
            ("sip:a@b.example", at(udp, 5080, "203.0.113.9"), "<sip:a@203.0.113.9:5080>"),
            ("sip:a@b.example", at(udp, 5080, "2001:db8::9"), "<sip:a@[2001:db8::9]:5080>"),
            (
                "sip:+49@b;user=phone",
                at(tcp, 5080, "sbc.example"),
                "<sip:+49@sbc.example:5080;transport=tcp;user=phone>",
            ),
            ("sip:b.example", at(tls, 5061, "sbc.example"), "<sip:sbc.example;transport=tls>"),
            ("sips:a@b.example", at(tls, 5061, "sbc.example"), "<sips:a@sbc.example>"),
            ("sips:a@b.example", at(tls, 5071, "sbc.example"), "<sips:a@sbc.example:5071>"),
            ("tel:+4940777", at(tcp, 5080, "sbc.example"), "<tel:+4940777>"),
            ("urn:service:sos", at(udp, 5060, "sbc.example"), "<urn:service:sos>"),
        ] {
            let parsed = UriRef::parse(uri).expect(uri);
            let ours = AtOurs { uri: parsed, at: &listener, dialect };
            assert_eq!(refer_to(&ours, None, ""), wanted, "{uri}");
        }
        let parsed = UriRef::parse("sip:a@b").expect("uri");
        let at = at(udp, 5080, "203.0.113.9");
        let ours = AtOurs { uri: parsed, at: &at, dialect };
        let named = refer_to(&ours, Some("x%3Bto-tag%3D1"), "User-to-User=56");
        assert_eq!(named, "<sip:a@203.0.113.9:5080?Replaces=x%3Bto-tag%3D1&User-to-User=56>");
        assert_eq!(refer_to(&ours, None, "X=1"), "<sip:a@203.0.113.9:5080?X=1>");
    }
}
