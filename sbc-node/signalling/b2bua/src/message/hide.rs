//! Topology hiding: which parts of a message are copied to the other side, and how headers that
//! name hosts are changed. `routing/headers.rs` has the table of headers and rules.
//!
//! Via, Contact, tags and everything else that identifies our own messages is written by `wire.rs`,
//! never copied.

pub(crate) use super::crossing::{Crossing, Hosted, or_written};
use super::gate::{Gate, is_emergency_data};
use super::{appearances, body, dialect, gate, identity, ims};
use crate::call::Diverted;
use crate::net::Host;
use crate::routing::{Diversions, Field, HeaderRule, TrunkConfig, is_emergency};
use crate::sip::value::{CallInfo, FromValue};
use crate::sip::{
    Builder, Header, HeaderName, Lines, List, Message, Method, NameAddr, Out, Params, UriRef,
    WriteValue, is_token, percent_decode,
};

/// Copies the headers that may cross from `message` into `out`. In a session's requests and
/// responses it also attaches the body parts other than SDP; `out` writes them together with its
/// own body.
pub(crate) fn cross(out: &mut Builder, message: &Message, crossing: &Crossing<'_>) {
    cross_all(out, message, crossing, HeaderName::Via, is_emergency(message));
}

/// Copies a Call-Info from phone to phone without its shared-line appearances, which mean nothing to the other
/// phone. `answer-after`, the request for an intercom call, stays.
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
        let intercom =
            entry.params.iter().find(|(name, _)| name.eq_ignore_ascii_case("answer-after"));
        if let Some((name, Some(seconds))) = intercom {
            out.header(
                HeaderName::CallInfo,
                format!("<{}>;{name}={seconds}", entry.uri_str).as_str(),
            );
        }
    }
}

/// Copies what may cross, except for one header that the caller writes itself.
pub(crate) fn cross_but(
    out: &mut Builder,
    message: &Message,
    crossing: &Crossing<'_>,
    but: HeaderName,
) {
    cross_all(out, message, crossing, but, is_emergency(message));
}

/// Copies what may cross, except for one header. The caller knows whether the call is an emergency.
pub(crate) fn cross_all(
    out: &mut Builder,
    message: &Message,
    crossing: &Crossing<'_>,
    but: HeaderName,
    emergency: bool,
) {
    let gate = crossing.gate(message, emergency);
    let mut pai_user = crossing.pai_user;
    let asserts_own = pai_user.is_some()
        && gate.asserts()
        && !emergency
        && !message.has(HeaderName::PAssertedIdentity);
    // Most headers are our own, which the gate never lets pass.
    for header in
        message.headers().filter(|h| h.id != but && HeaderRule::of(h.id) != HeaderRule::Own)
    {
        if matches!(header.id, HeaderName::CallInfo)
            && appearances::cross(out, header, crossing, &gate)
        {
            continue;
        }
        if !gate.passes(&header) {
            continue;
        }
        match header.id {
            HeaderName::Warning => warning(out, header.value, crossing.host),
            // Other entries of a Call-Info do not concern the emergency.
            HeaderName::CallInfo if !gate.is_named(&header) => {
                for one in List::new(header.value).filter(|one| is_emergency_data(one)) {
                    out.header(HeaderName::CallInfo, one);
                }
            }
            HeaderName::CallInfo if crossing.from.users && crossing.to.users => {
                without_line_keys(out, header)
            }
            HeaderName::Privacy if !crossing.to.trusted => privacy(out, header.value),
            // RFC 3325 §9.3: only `id` makes the next network withhold the number that we assert.
            HeaderName::Privacy if asserts_own && lacks_id(header.value) => {
                out.header(HeaderName::Privacy, ("id;", header.value));
            }
            // `refer.rs` writes the Referred-By of a REFER.
            HeaderName::ReferredBy if message.method() == Some(&Method::Refer) => {}
            HeaderName::ReferredBy => identities(out, header, crossing, &mut None),
            HeaderName::PCalledPartyId => called_party(out, header, crossing),
            id if HeaderRule::of(id) == HeaderRule::Identity => {
                identities(out, header, crossing, &mut pai_user);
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
        // `identities` takes `pai_user` when it rewrites a P-Asserted-Identity. If it is still here, none was
        // copied, so we write our own.
        if let Some(user) = pai_user {
            let uri = dialect::number_uri(crossing.to, user, crossing.host);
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
pub(crate) fn cancel_headers(message: &Message, crossing: &Crossing<'_>) -> Lines {
    let mut out = Builder::lines();
    cross(&mut out, message, crossing);
    out.into_lines()
}

/// Writes every identity in a header with our host in place of its own, and its number translated.
fn identities(
    out: &mut Builder,
    header: Header<'_>,
    crossing: &Crossing<'_>,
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
            Some(user) => crossing.shown(uri, Some(user)),
            None => {
                let translated = crossing.translated(uri, field);
                let uri = or_written(translated.as_deref(), uri);
                crossing.shown(uri, uri.user())
            }
        };
        let name = Display(identity.display_raw);
        out.header(header.id, (name, "<", &*shown, ">", identity.params.0));
    }
}

/// Writes P-Called-Party-ID, which keeps its host if it crosses by policy.
fn called_party(out: &mut Builder, header: Header<'_>, crossing: &Crossing<'_>) {
    let called = NameAddr::from_value(header.value).ok();
    let translated =
        called.and_then(|called| crossing.translated(called.uri().ok()?, Field::Diversion));
    let written = called.and_then(|called| called.uri().ok());
    let public = written.filter(|uri| ims::host_of(*uri, crossing.from, crossing.to).is_some());
    let public = public.map(|uri| or_written(translated.as_deref(), uri));
    let translated = public.map(|uri| crossing.shown(uri, uri.user())).or(translated);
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
pub(crate) fn diverted(out: &mut Builder, parties: &[Diverted], crossing: &Crossing<'_>) {
    if !crossing.to.trusted
        || crossing.is_apart
        || crossing.to.diversions == Diversions::HistoryInfo
    {
        return;
    }
    for Diverted { uri, reason, .. } in parties.iter().rev() {
        let Some(shown) = crossing.diverting(uri) else { continue };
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
    crossing: &Crossing<'_>,
) {
    let wanted = crossing.to.trusted && crossing.to.diversions != Diversions::Diversion;
    if !wanted || crossing.is_apart || parties.is_empty() {
        return;
    }
    // RFC 7044: each retargeting adds a level to the index of the previous entry.
    let known =
        if crossing.from.trusted { message.values(HeaderName::HistoryInfo).last() } else { None };
    let known = known.and_then(|value| NameAddr::from_value(value).ok()?.params.get("index"));
    let mut index = known.map_or_else(|| "1".to_owned(), |index| format!("{index}.1"));
    let mut cause = String::new();
    for Diverted { uri, reason, .. } in parties {
        let Some(shown) = crossing.diverting(uri) else { continue };
        out.header(HeaderName::HistoryInfo, ("<", &*shown, &*cause, ">;index=", &*index));
        index.push_str(".1");
        // RFC 4458: the next entry has the reason for this diversion as its `cause`.
        let code = match &**reason {
            "user-busy" => 486,
            "no-answer" => 408,
            "unavailable" => 404,
            "deflection" => 480,
            _ => 302,
        };
        cause = format!(";cause={code}");
    }
    let target = dialect::number_uri(crossing.to, called, crossing.host);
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

/// The headers in a URI that may cross with it, in their escaped form (`User-to-User=…&X-Id=…`).
/// The rules are those for headers of the message. `Replaces` names a dialog and is written
/// elsewhere.
pub(crate) fn uri_headers(uri: UriRef<'_>, message: &Message, crossing: &Crossing<'_>) -> String {
    let gate = crossing.gate(message, false);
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
