//! The shared lines of a PBX: entries of Call-Info with `appearance-index`, between the PBX and phones.

use super::crossing::{Crossing, Hosted, or_written};
use super::gate::Gate;
use crate::net::Host;
use crate::routing::{Field, TrunkConfig};
use crate::sip::value::{CallInfo, FromValue};
use crate::sip::{Builder, Header, HeaderName, List, NameAddr, UriRef, quote};

/// Writes the entries of a Call-Info that may cross. Returns `false`, and writes nothing, unless the
/// header is about a shared line and goes from phones to a server or back.
pub(super) fn cross(
    out: &mut Builder,
    header: Header<'_>,
    crossing: &Crossing<'_>,
    gate: &Gate<'_>,
) -> bool {
    let pbx = match (crossing.from.users, crossing.to.users) {
        (true, false) => crossing.to,
        (false, true) => crossing.from,
        (true, true) | (false, false) => return false,
    };
    if !List::new(header.value).any(|entry| appearance(entry).is_some()) {
        return false;
    }
    let is_named = gate.is_named(&header);
    let is_allowed = !crossing.is_apart && (is_named || pbx.core.is_some());
    let line = Line { crossing, gate, pbx, is_named };
    let mut entries = Vec::new();
    for value in List::new(header.value) {
        match appearance(value) {
            Some(entry) if is_allowed => entries.extend(line.entry(entry)),
            None if gate.passes(&Header { value, ..header }) => entries.push(value.to_owned()),
            Some(_) | None => {}
        }
    }
    if !entries.is_empty() {
        out.header(HeaderName::CallInfo, entries.join(","));
    }
    true
}

fn appearance(entry: &str) -> Option<CallInfo<'_>> {
    CallInfo::from_value(entry).ok().filter(CallInfo::is_appearance)
}

/// One Call-Info on its way.
struct Line<'a> {
    crossing: &'a Crossing<'a>,
    gate: &'a Gate<'a>,
    pbx: &'a TrunkConfig,
    /// The header policies of both trunks name the header.
    is_named: bool,
}

impl Line<'_> {
    /// The parameters keep their order, on which Kamailio's parser depends.
    fn entry(&self, entry: CallInfo<'_>) -> Option<String> {
        let mut text = format!("<{}>", self.address(UriRef::parse(entry.uri_str).ok()?));
        for (name, value) in entry.params.iter() {
            let is = |known: &str| name.eq_ignore_ascii_case(known);
            if is("appearance-uri") {
                if let Some(party) = self.party(entry) {
                    text.push_str(&format!(";{name}={}", quote(&party)));
                }
            // A parameter such as `answer-after` would make the phone take the call by itself.
            } else if is("appearance-index") || is("appearance-state") || self.is_named {
                text.extend([";", name]);
                text.extend(value.into_iter().flat_map(|value| ["=", value]));
            }
        }
        Some(text)
    }

    /// The other party of the call. One that cannot be read may name a host, so it is left out.
    fn party(&self, entry: CallInfo<'_>) -> Option<String> {
        if self.gate.withholds() {
            return None;
        }
        let written = entry.appearance_uri()?;
        let name = NameAddr::from_value(&written).ok()?;
        let uri = name.uri().ok()?;
        let translated = self.crossing.translated(uri, Field::From);
        let uri = self.address(or_written(translated.as_deref(), uri));
        Some(NameAddr::new(name.display_raw, &uri, "").to_string())
    }

    fn address(&self, uri: UriRef<'_>) -> String {
        Hosted { uri, user: uri.user(), host: &self.host(uri.host()) }.to_string()
    }

    /// The host that the reader gets for one that the writer has named. Both know the phones' domains.
    fn host(&self, written: &str) -> Host {
        let core = self.pbx.core.as_deref();
        if core.is_some_and(|core| core.has_domain(written)) {
            return Host::Name(written.into());
        }
        if self.crossing.to.users {
            return self.crossing.host.clone();
        }
        let message = self.gate.message;
        let phone = if message.is_request() { message.from() } else { message.to() };
        let domain = phone.ok().and_then(|name| name.uri().ok()).map(|uri| uri.host());
        let domain = domain.filter(|domain| core.is_some_and(|core| core.has_domain(domain)));
        let domain = domain.or_else(|| Some(&**core?.domains.first()?));
        match (self.pbx.domain.as_deref().or(domain), self.pbx.peers.first()) {
            (Some(domain), _) => Host::Name(domain.into()),
            (None, Some(peer)) => peer.ip().map_or_else(|| Host::Name(peer.host.clone()), Host::Ip),
            (None, None) => self.crossing.host.clone(),
        }
    }
}
