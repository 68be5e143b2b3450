//! Topology hiding: which parts of a message are copied to the other side, and how headers that
//! name hosts are changed. `routing/headers.rs` has the table of headers and rules.
//!
//! Via, Contact, tags and everything else that identifies our own messages is written by `wire.rs`,
//! never copied.

use std::fmt;

use super::gate::{Gate, is_emergency_data};
use super::numbers::translated_uri;
use super::{appearances, body, dialect, gate, identity, ims};
use crate::b2bua::call::Diverted;
use crate::net::Host;
use crate::registrar::ANONYMOUS;
use crate::routing::{Dialect, Diversions, Field, HeaderRule, TrunkConfig, is_emergency};
use crate::sip::value::{CallInfo, FromValue};
use crate::sip::{
    Builder, Header, HeaderName, Lines, List, Message, Method, NameAddr, Out, Params, Scheme,
    UriRef, WriteValue, bare_user, is_token, percent_decode, push_escaped,
};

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
}

impl<'a> Crossing<'a> {
    /// A crossing without an asserted user, for a sender that has not withheld its identity.
    pub(crate) fn new(from: &'a TrunkConfig, to: &'a TrunkConfig, host: &'a Host) -> Self {
        Crossing { from, to, host, pai_user: None, private: false, is_apart: false }
    }

    fn gate(&self, message: &'a Message, emergency: bool) -> Gate<'a> {
        Gate {
            private: self.private,
            is_apart: self.is_apart,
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
    fn diverting(&self, uri: &str) -> Option<String> {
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

/// Copies the headers that may cross from `message` into `out`. In a session's requests and
/// responses it also attaches the body parts other than SDP; `out` writes them together with its
/// own body.
pub(crate) fn cross(out: &mut Builder, message: &Message, way: &Crossing<'_>) {
    cross_all(out, message, way, HeaderName::Via, is_emergency(message));
}

/// The key of one phone means nothing to another. Its wish for an intercom call does.
fn without_line_keys(out: &mut Builder, header: Header<'_>) {
    let key = |one| CallInfo::from_value(one).ok().filter(CallInfo::is_appearance);
    if List::new(header.value).all(|one| key(one).is_none()) {
        out.crossing(header);
        return;
    }
    for one in List::new(header.value) {
        let Some(entry) = key(one) else {
            out.header(HeaderName::CallInfo, one);
            continue;
        };
        let wish = entry.params.iter().find(|(name, _)| name.eq_ignore_ascii_case("answer-after"));
        if let Some((name, Some(seconds))) = wish {
            out.header(
                HeaderName::CallInfo,
                format!("<{}>;{name}={seconds}", entry.uri_str).as_str(),
            );
        }
    }
}

/// Copies what may cross, except for one header that the caller writes itself.
pub(crate) fn cross_but(out: &mut Builder, message: &Message, way: &Crossing<'_>, but: HeaderName) {
    cross_all(out, message, way, but, is_emergency(message));
}

/// Copies what may cross, except for one header. The caller knows whether the call is an emergency.
pub(crate) fn cross_all(
    out: &mut Builder,
    message: &Message,
    way: &Crossing<'_>,
    but: HeaderName,
    emergency: bool,
) {
    let gate = way.gate(message, emergency);
    let mut pai_user = way.pai_user;
    let asserts_own = pai_user.is_some()
        && gate.asserts()
        && !emergency
        && !message.has(HeaderName::PAssertedIdentity);
    for header in message.headers().filter(|h| h.id != but) {
        if matches!(header.id, HeaderName::CallInfo) && appearances::cross(out, header, way, &gate)
        {
            continue;
        }
        if !gate.passes(&header) {
            continue;
        }
        match header.id {
            HeaderName::Warning => warning(out, header.value, way.host),
            // Other entries of a Call-Info do not concern the emergency.
            HeaderName::CallInfo if !gate.is_named(&header) => {
                for one in List::new(header.value).filter(|one| is_emergency_data(one)) {
                    out.header(HeaderName::CallInfo, one);
                }
            }
            HeaderName::CallInfo if way.from.users && way.to.users => {
                without_line_keys(out, header)
            }
            HeaderName::Privacy if !way.to.trusted => privacy(out, header.value),
            // RFC 3325 §9.3: only `id` makes the next network withhold the number that we assert.
            HeaderName::Privacy if asserts_own && lacks_id(header.value) => {
                out.header(HeaderName::Privacy, ("id;", header.value));
            }
            // `refer.rs` writes the Referred-By of a REFER.
            HeaderName::ReferredBy if message.method() == Some(&Method::Refer) => {}
            HeaderName::ReferredBy => identities(out, header, way, &mut None),
            HeaderName::PCalledPartyId => called_party(out, header, way),
            id if HeaderRule::of(id) == HeaderRule::Identity => {
                identities(out, header, way, &mut pai_user);
            }
            id if HeaderRule::of(id) == HeaderRule::Product => {
                out.remove(id).crossing(header);
            }
            _ => {
                out.crossing(header);
            }
        }
    }
    if message.is_request() && gate.asserts() {
        if let Some(user) = pai_user {
            let uri = dialect::number_uri(way.to, user, way.host);
            out.header(HeaderName::PAssertedIdentity, ("<", &*uri, ">"));
        }
        // A caller with an anonymous From or a private Remote-Party-ID wants this header withheld too
        // (RFC 3325 §7).
        if !message.has(HeaderName::Privacy)
            && (pai_user.is_some() || message.has(HeaderName::PAssertedIdentity))
            && identity::privacy(message) == Some(true)
        {
            out.header(HeaderName::Privacy, "id");
        }
    }
    if body::has_others(message) {
        gate::attach(out, message, &gate);
    }
}

/// Whether a trunk sees the identity that we assert for the sender of a message.
pub(crate) fn asserts(message: &Message, from: &TrunkConfig, to: &TrunkConfig) -> bool {
    Gate::new(message, from, to, false).asserts()
}

/// The headers of the CANCEL or BYE that ended a call, for our CANCEL to the other side.
pub(crate) fn cancel_headers(message: &Message, way: &Crossing<'_>) -> Lines {
    let mut out = Builder::lines();
    cross(&mut out, message, way);
    out.into_lines()
}

/// Writes every identity in a header with our host in place of its own, and its number translated.
fn identities(
    out: &mut Builder,
    header: Header<'_>,
    way: &Crossing<'_>,
    pai_user: &mut Option<&str>,
) {
    let field = match header.id {
        HeaderName::Diversion | HeaderName::HistoryInfo | HeaderName::ReferredBy => {
            Field::Diversion
        }
        _ => Field::Pai,
    };
    for value in List::new(header.value) {
        let Ok(identity) = NameAddr::from_value(value) else { continue };
        let Ok(uri) = identity.uri() else { continue };
        let shown = match pai_user.take_if(|_| header.id == HeaderName::PAssertedIdentity) {
            Some(user) => way.shown(uri, Some(user)),
            None => {
                let translated = way.translated(uri, field);
                let uri = or_written(translated.as_deref(), uri);
                way.shown(uri, uri.user())
            }
        };
        let name = Display(identity.display_raw);
        out.header(header.id, (name, "<", &*shown, ">", identity.params.0));
    }
}

/// Writes P-Called-Party-ID, which keeps its host if it crosses by policy.
fn called_party(out: &mut Builder, header: Header<'_>, way: &Crossing<'_>) {
    let called = NameAddr::from_value(header.value).ok();
    let translated = called.and_then(|called| way.translated(called.uri().ok()?, Field::Diversion));
    let written = called.and_then(|called| called.uri().ok());
    let public = written.filter(|uri| ims::host_of(*uri, way.from, way.to).is_some());
    let public = public.map(|uri| or_written(translated.as_deref(), uri));
    let translated = public.map(|uri| way.shown(uri, uri.user())).or(translated);
    match called.zip(translated.as_deref()) {
        Some((called, uri_str)) => out.header(header.id, NameAddr { uri_str, ..called }),
        None => out.crossing(header),
    };
}

/// Whether a Privacy value withholds the caller without naming P-Asserted-Identity.
fn lacks_id(privacy: &str) -> bool {
    let has = |name| identity::privacy_values(privacy).any(|one| one.eq_ignore_ascii_case(name));
    (has("user") || has("header")) && !has("id") && !has("none")
}

/// Writes Privacy for an untrusted trunk, without the values that we have applied already (RFC 3323
/// §5).
fn privacy(out: &mut Builder, value: &str) {
    const DONE: [&str; 6] = ["id", "user", "header", "session", "history", "critical"];
    let mut left = String::new();
    for one in identity::privacy_values(value) {
        if !one.is_empty() && !DONE.iter().any(|done| one.eq_ignore_ascii_case(done)) {
            left.push_str(if left.is_empty() { "" } else { ";" });
            left.push_str(one);
        }
    }
    if !left.is_empty() {
        out.header(HeaderName::Privacy, left);
    }
}

/// Writes a Diversion for each party that diverted the call, the latest first, if the trunk is
/// trusted. Diversions of the caller's INVITE come after these (RFC 5806 §5).
pub(crate) fn diverted(out: &mut Builder, parties: &[Diverted], way: &Crossing<'_>) {
    if !way.to.trusted || way.is_apart || way.to.diversions == Diversions::HistoryInfo {
        return;
    }
    for Diverted { uri, reason, .. } in parties.iter().rev() {
        let Some(shown) = way.diverting(uri) else { continue };
        out.header(HeaderName::Diversion, ("<", &*shown, ">;reason=", &**reason, ";counter=1"));
    }
}

/// Writes History-Info for each party that diverted the call and for the current target, if the
/// trunk is trusted and wants it. The entries continue those of the caller's INVITE.
pub(crate) fn history(
    out: &mut Builder,
    message: &Message,
    parties: &[Diverted],
    called: &str,
    way: &Crossing<'_>,
) {
    let wanted = way.to.trusted && way.to.diversions != Diversions::Diversion;
    if !wanted || way.is_apart || parties.is_empty() {
        return;
    }
    let known = message.values(HeaderName::HistoryInfo).last().filter(|_| way.from.trusted);
    let known = known.and_then(|value| NameAddr::from_value(value).ok()?.params.get("index"));
    let mut index = known.map_or_else(|| "1".to_owned(), |index| format!("{index}.1"));
    let mut cause = String::new();
    for Diverted { uri, reason, .. } in parties {
        let Some(shown) = way.diverting(uri) else { continue };
        out.header(HeaderName::HistoryInfo, ("<", &*shown, &*cause, ">;index=", &*index));
        index.push_str(".1");
        // RFC 4458 §2.1.
        let code = match &**reason {
            "user-busy" => 486,
            "no-answer" => 408,
            "unavailable" => 404,
            "deflection" => 480,
            _ => 302,
        };
        cause = format!(";cause={code}");
    }
    let target = dialect::number_uri(way.to, called, way.host);
    out.header(HeaderName::HistoryInfo, ("<", &*target, &*cause, ">;index=", &*index));
}

/// A display name with a blank after it.
pub(crate) struct Display<'a>(pub(crate) &'a str);

impl WriteValue for Display<'_> {
    fn write_value(&self, out: &mut Out<'_>) {
        if !self.0.is_empty() {
            (self.0, " ").write_value(out);
        }
    }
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

/// The headers in a URI that may cross with it, in their escaped form (`User-to-User=…&X-Id=…`).
/// The rules are those for headers of the message. `Replaces` names a dialog and is written
/// elsewhere.
pub(crate) fn uri_headers(uri: UriRef<'_>, message: &Message, way: &Crossing<'_>) -> String {
    let gate = way.gate(message, false);
    let mut text = String::new();
    for (name, value) in uri.headers() {
        let header = Header { id: HeaderName::from_bytes(name.as_bytes()), name, value };
        let hosts = matches!(HeaderRule::of(header.id), HeaderRule::Identity)
            || header.id == HeaderName::ReferredBy;
        if is_token(name) && !hosts && gate.passes(&header) {
            text.push_str(if text.is_empty() { "" } else { "&" });
            text.push_str(name);
            text.push('=');
            text.push_str(value);
        }
    }
    text
}

/// Writes the headers in a URI that may be part of a new request.
pub(crate) fn uri_headers_as_lines(out: &mut Builder, uri: UriRef<'_>) {
    for (name, value) in uri.headers() {
        let id = HeaderName::from_bytes(name.as_bytes());
        let rule = HeaderRule::of(id);
        let ours = matches!(rule, HeaderRule::Own | HeaderRule::Identity | HeaderRule::Body)
            || id == HeaderName::ReferredBy;
        if is_token(name) && !ours && !name.eq_ignore_ascii_case("body") {
            out.other(name, &*percent_decode(value));
        }
    }
}

/// Writes a Warning (`code agent "text"`) with our host as the agent (RFC 3261 §20.43).
fn warning(out: &mut Builder, value: &str, host: &Host) {
    for one in List::new(value) {
        let mut parts = one.splitn(3, ' ');
        let (Some(code), Some(_agent), Some(text)) = (parts.next(), parts.next(), parts.next())
        else {
            continue;
        };
        if code.len() == 3 && code.bytes().all(|b| b.is_ascii_digit()) && text.starts_with('"') {
            out.header(HeaderName::Warning, (code, " ", host, " ", text));
        }
    }
}

/// Appends the parameters of a header, except for tags.
pub(crate) fn push_without_tag(kept: &mut String, params: Params<'_>) {
    for (name, value) in params.iter() {
        if name.eq_ignore_ascii_case("tag") {
            continue;
        }
        kept.push(';');
        kept.push_str(name);
        if let Some(value) = value {
            kept.push('=');
            kept.push_str(value);
        }
    }
}
