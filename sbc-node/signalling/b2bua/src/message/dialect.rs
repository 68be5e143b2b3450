//! Writes and reads the headers whose form depends on the dialect of a trunk.

use super::identity;
use crate::env::names::contact_at;
use crate::net::{Host, Listener};
use crate::routing::{Numbers, OwnUser, TrunkConfig, is_dialable};
use crate::rules::{Draft, Name};
use crate::sip::value::FromValue;
use crate::sip::{Builder, HeaderName, Message, NameAddr, UriRef, bare_user, push_escaped};

/// Our Contact towards a trunk. `own_uri` is our address in the dialog, or empty outside one.
pub fn contact(to: &TrunkConfig, at: &Listener, own_uri: &str, secure: bool) -> String {
    let own = UriRef::parse(own_uri).ok();
    let number = own.and_then(|own| Some(bare_user(own.user()?, own.is_phone())));
    let name = to.contact_user(number.as_deref().unwrap_or(""));
    let group = if name.is_empty() { None } else { to.dialect.trunk_group.as_deref() };
    let mut user = String::new();
    push_escaped(&mut user, name);
    user.push_str(group.unwrap_or(""));
    // RFC 3261 §19.1.6: without this mark, the trunk group would be part of a name.
    let is_phone = to.dialect.user_phone.unwrap_or(group.is_some()) && is_dialable(name);
    let params = if is_phone { ";user=phone" } else { "" };
    contact_at(at, &user, &contact_host(to, at), params, secure)
}

/// The host by which a trunk knows a listener.
pub fn contact_host(to: &TrunkConfig, at: &Listener) -> Host {
    to.dialect.contact_host.clone().map_or_else(|| at.advertise_host.clone(), Host::Name)
}

/// Whether a URI has the user part of our Contact towards a trunk, and so names no party.
pub(crate) fn names_nobody(uri: UriRef<'_>, to: &TrunkConfig) -> bool {
    let Some(user) = uri.user() else { return true };
    let user = bare_user(user.split(';').next().unwrap_or(user), false);
    *user == *to.contact_user("") || to.register.iter().any(|it| *it.contact_user == *user)
}

/// The SIP URI of a number at our `host` towards a trunk.
pub(crate) fn number_uri(to: &TrunkConfig, number: &str, host: &Host) -> String {
    let mut uri = String::from("sip:");
    push_escaped(&mut uri, number);
    uri.push('@');
    host.push_to(&mut uri);
    let params_at = uri.len();
    to.dialect.mark_number(&mut uri, params_at, number);
    uri
}

/// Writes the caller into the header that a trunk wants besides From. `host` is ours towards it.
pub(crate) fn write_caller(
    out: &mut Builder,
    request: &Message,
    (to, numbers): (&TrunkConfig, &Numbers),
    host: &Host,
) {
    let header = to.dialect.caller_in.name();
    if header.is_none() && to.dialect.from_user.is_none() {
        return;
    }
    let is_withheld = numbers.anonymous || identity::privacy(request) == Some(true);
    if is_withheld {
        // RFC 3325 §7: From has the account, whose number the carrier would show otherwise.
        let asked = request.lines(HeaderName::Privacy).flat_map(identity::privacy_values);
        let is_further = |it: &&str| !["", "id", "none"].iter().any(|w| it.eq_ignore_ascii_case(w));
        let values: Vec<&str> = ["id"].into_iter().chain(asked.filter(is_further)).collect();
        out.remove(HeaderName::Privacy).header(HeaderName::Privacy, values.join(";"));
    }
    // The From of a withheld caller may be anonymous, so its asserted number is used.
    let number: &str = match numbers.pai.as_deref() {
        Some(asserted) if is_withheld => asserted,
        Some(_) | None => &numbers.from,
    };
    let is_shown = (to.trusted || !is_withheld) && !identity::is_nobody_at(number, "");
    if !is_shown || number.is_empty() {
        return;
    }
    let Some(header) = header else { return };
    // The identity that we assert may be another one than the caller's, such as a forwarder's.
    if header == HeaderName::PAssertedIdentity && to.trusted && numbers.pai.is_some() {
        return;
    }
    let uri = number_uri(to, number, host);
    let params = match (header, is_withheld) {
        (HeaderName::RemotePartyId, true) => ";party=calling;privacy=full",
        (HeaderName::RemotePartyId, false) => ";party=calling;privacy=off",
        (_, _) => "",
    };
    let hides_name = is_withheld || numbers.is_apart;
    let name = if hides_name { "" } else { request.from().map_or("", |from| from.display_raw) };
    out.remove(header).header(header, NameAddr::new(name, &uri, params));
}

/// Whether our name in a dialog with a trunk is an account, and so names no party.
pub(crate) fn is_account(name: &str, to: &TrunkConfig) -> bool {
    let Some(own) = &to.dialect.from_user else { return false };
    let uri = NameAddr::from_value(name).ok().and_then(|name| name.uri().ok());
    let user = uri.and_then(|uri| Some(bare_user(uri.user()?, uri.is_phone())));
    *own != OwnUser::Number && user.is_some_and(|user| *user == *to.own_user(own, &user))
}

/// The From that a callee would have got without the account in it. `from` is the one that it has got.
pub(crate) fn caller_behind(from: &str, to: &TrunkConfig, numbers: &Numbers) -> Option<Box<str>> {
    let name = NameAddr::from_value(from).ok()?;
    if identity::ANONYMOUS.split(' ').next() == Some(name.display_raw) {
        return Some(identity::ANONYMOUS.into());
    }
    let host = Host::Name(name.uri().ok()?.host().into());
    let uri = number_uri(to, &numbers.from, &host);
    Some(NameAddr::new(name.display_raw, &uri, "").to_string().into())
}

/// Puts the dialled number into the Request-URI, if the trunk has it in another header.
pub(crate) fn read_dialled(message: &mut Message, from: &TrunkConfig) {
    let Some(header) = from.dialect.dialled_in.name() else { return };
    let named = message.first::<NameAddr<'_>>(header).ok().flatten();
    let Some(uri) = named.and_then(|named| named.uri().ok()) else { return };
    // A service URN, such as `urn:service:sos`, is never replaced.
    if message.request_uri().is_ok_and(|ruri| ruri.service().is_some()) {
        return;
    }
    let Some(user) = uri.user() else { return };
    let mut draft = Draft::renaming(message);
    if header == HeaderName::PPreferredIdentity {
        // The callee would take it for the caller's.
        draft.remove(header.as_str());
    }
    if draft.set_number(Name::RequestUri, &bare_user(user, uri.is_phone())).is_ok()
        && let Some(changed) = draft.changed()
    {
        *message = changed;
    }
}

/// The Request-URI of an INVITE as it came, with the dialled number.
pub(crate) fn dialled_uri(received: &Message, from: &TrunkConfig) -> Box<str> {
    if from.dialect.dialled_in.name().is_none() {
        return received.request_uri_str().into();
    }
    let mut invite = received.clone();
    read_dialled(&mut invite, from);
    invite.request_uri_str().into()
}
