//! Reads the core's INVITEs: those of calls, and those of SIPREC (RFC 7866), which make a bot a listener.

use sbc_bot_types::Parameters;
use sbc_sip::sip::value::ContentType;
use sbc_sip::sip::{self, HeaderName, Message, NameAddr, UriRef};

use crate::protocol::Role;

const FIELD_BYTES_MAX: usize = 128;

pub(crate) fn role(invite: &Message) -> Role {
    if invite.lists(HeaderName::Require, "siprec") { Role::Listener } else { Role::Party }
}

/// The SDP of a message. It is empty if there is none.
pub(super) fn sdp(invite: &Message) -> &[u8] {
    if invite.is_sdp() { invite.body() } else { part(invite, "sdp").unwrap_or_default() }
}

fn part<'a>(invite: &'a Message, subtype: &str) -> Option<&'a [u8]> {
    let kind = invite.first::<ContentType<'_>>(HeaderName::ContentType).ok()??;
    let mut parts = sip::parse_multipart(&kind, invite.body()).ok()?.into_iter();
    let part =
        parts.find(|part| part.content_type().is_some_and(|it| it.is("application", subtype)));
    Some(part?.body)
}

/// The headers that the trunks' policies have let cross.
pub(super) fn headers(invite: &Message) -> Parameters {
    let mut all = Parameters::new();
    let is_context =
        |id| matches!(id, HeaderName::Other | HeaderName::UserToUser | HeaderName::Diversion);
    for header in invite.headers().filter(|header| is_context(header.id)) {
        let value = all.entry(header.name.to_owned()).or_default();
        if !value.is_empty() {
            value.push_str(", ");
        }
        value.push_str(header.value);
    }
    all
}

pub(super) fn numbers(invite: &Message) -> Parameters {
    let [from, to] = match role(invite) {
        Role::Party => parties(invite),
        Role::Listener => participants(invite).unwrap_or_default(),
    };
    with_numbers(Parameters::new(), from, to)
}

pub(super) fn with_numbers(mut all: Parameters, from: String, to: String) -> Parameters {
    all.extend([("from_number".to_owned(), from), ("to_number".to_owned(), to)]);
    all
}

fn number(uri: Option<UriRef<'_>>) -> String {
    uri.map(|uri| uri.user_decoded().into_owned()).unwrap_or_default()
}

fn parties(invite: &Message) -> [String; 2] {
    let asserted = invite.first::<NameAddr<'_>>(HeaderName::PAssertedIdentity).ok().flatten();
    let from = asserted.or(invite.from().ok()).and_then(|from| from.uri().ok());
    [from, invite.request_uri().ok()].map(number)
}

/// The numbers in the metadata (RFC 7865), which names the senders of the two tracks first.
fn participants(invite: &Message) -> Option<[String; 2]> {
    let metadata = std::str::from_utf8(part(invite, "rs-metadata+xml")?).ok()?;
    let document = roxmltree::Document::parse(metadata).ok()?;
    let mut uris = document.descendants().filter_map(|node| node.attribute("aor"));
    Some([(); 2].map(|()| number(uris.next().and_then(|uri| UriRef::parse(uri).ok()))))
}

/// The number that has forwarded the call last (RFC 5806 §4.1).
pub(super) fn forwarded_from(invite: &Message) -> Option<String> {
    let diversion = invite.first::<NameAddr<'_>>(HeaderName::Diversion).ok()??;
    as_field(number(diversion.uri().ok()))
}

pub(super) fn caller_name(invite: &Message) -> Option<String> {
    as_field(invite.from().ok()?.display_name().into_owned())
}

/// Whether the caller withholds its identity (RFC 3323 §4.2, RFC 3325 §9.3).
pub(super) fn is_withheld(invite: &Message) -> bool {
    let mut values = invite.lines(HeaderName::Privacy).flat_map(|line| line.split([';', ',']));
    values.any(|value| {
        ["id", "user", "header"].iter().any(|it| value.trim().eq_ignore_ascii_case(it))
    })
}

/// The text, unless it is empty or too long for the row of a call.
fn as_field(text: String) -> Option<String> {
    (1..=FIELD_BYTES_MAX).contains(&text.len()).then_some(text)
}
