//! Contacts for registrars that do not support Path.
//!
//! In a REGISTER, each Contact becomes a URI of the proxy. Its user part is the token that a Path would have, and
//! a parameter holds the phone's own URI. So the proxy stores nothing, and any node can undo the change.

use data_encoding::BASE64URL_NOPAD;

use super::directory::Directory;
use super::token::concerns;
use crate::sip::value::FromValue;
use crate::sip::{Edit, HeaderName, Message, NameAddr, UriRef};

/// The URI parameter that holds the phone's own Contact, in base64url.
const CONTACT_PARAM: &str = "pxc";

pub(super) fn is_rewritten(uri: &UriRef<'_>) -> bool {
    uri.params().has(CONTACT_PARAM)
}

/// Replaces the URI of each Contact in a REGISTER by `own_uri`.
pub(super) fn rewrite(edit: &mut Edit<'_>, register: &Message, own_uri: &str) {
    replace_uris(edit, register, |uri| {
        let encoded = BASE64URL_NOPAD.encode(uri.as_str().as_bytes());
        Some(format!("{own_uri};{CONTACT_PARAM}={encoded}"))
    });
}

/// Gives the bindings in the 2xx to a REGISTER their own URIs back, so that the phone recognises its own.
pub(super) fn restore(edit: &mut Edit<'_>, directory: &Directory, response: &Message) {
    if !concerns(response, "REGISTER") {
        return;
    }
    replace_uris(edit, response, |uri| {
        let contact = phones_uri(uri)?;
        // The URI may be that of another proxy, which is nearer to the phone.
        uri.user().is_some_and(|token| directory.signer.is_path(token)).then_some(contact)
    });
}

/// The Request-URI for a phone, in a request to its rewritten Contact or to its Path. A Path does not hold the
/// phone's Contact, so the address in To takes its place.
pub(super) fn request_uri(request: &Message) -> Option<String> {
    let contact = phones_uri(&request.request_uri().ok()?);
    let text = match &contact {
        Some(contact) => contact.as_str(),
        None => Some(request.to().ok()?.uri_str).filter(|to| is_plain_uri(to))?,
    };
    Some(without_headers(&UriRef::parse(text).ok()?).to_owned())
}

fn phones_uri(uri: &UriRef<'_>) -> Option<String> {
    let bytes = BASE64URL_NOPAD.decode(uri.params().get(CONTACT_PARAM)?.as_bytes()).ok()?;
    String::from_utf8(bytes).ok().filter(|text| is_plain_uri(text))
}

/// The parameter is not signed, so its content must not be able to break a request line or a header.
fn is_plain_uri(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic() && !b"<>\"".contains(&byte))
        && UriRef::parse(text).is_ok()
}

/// Replaces the URIs for which `change` returns another. `*` and unreadable values stay.
fn replace_uris(
    edit: &mut Edit<'_>,
    message: &Message,
    change: impl Fn(&UriRef<'_>) -> Option<String>,
) {
    let changed = |value: &str| {
        let contact = NameAddr::from_value(value).ok()?;
        let uri = change(&contact.uri().ok()?)?;
        Some(format!("{}<{uri}>{}", contact.display_raw, contact.params.0))
    };
    let values: Vec<_> = message.values(HeaderName::Contact).map(|it| (it, changed(it))).collect();
    if values.iter().all(|(_, new)| new.is_none()) {
        return;
    }
    edit.remove_first(HeaderName::Contact, usize::MAX);
    for (old, new) in &values {
        edit.append(HeaderName::Contact, new.as_deref().unwrap_or(old));
    }
}

/// A Request-URI has no headers (RFC 3261 §19.1.1).
pub(super) fn without_headers<'a>(uri: &UriRef<'a>) -> &'a str {
    let text = uri.as_str();
    text.strip_suffix(uri.headers_str()).and_then(|rest| rest.strip_suffix('?')).unwrap_or(text)
}
