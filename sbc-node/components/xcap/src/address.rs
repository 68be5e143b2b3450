//! The URL of a document or of a part of it (RFC 4825 §6), and the addresses of users.

use std::borrow::Cow;

use sbc_contract::registrar::RegistrarPolicy;
use sbc_contract::sip::{UriRef, percent_decode};

use crate::fault::Fault;
use crate::selector::Selector;
use crate::usage::Usage;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) usage: Usage,
    /// The XUI; `None` for the capabilities.
    pub(crate) user: Option<String>,
    pub(crate) selector: Option<Selector>,
}

impl Address {
    /// Reads a URL, or its path and query. Any path before the AUID is the XCAP root, because each client
    /// has another default.
    pub(crate) fn parse(url: &str) -> Result<Address, Fault> {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let segments: Vec<_> = path.split('/').map(percent_decode).collect();
        let segments: Vec<&str> = segments.iter().map(|segment| &**segment).collect();
        let (document, node) = match segments.iter().position(|segment| *segment == "~~") {
            Some(at) => segments.split_at(at),
            None => (&segments[..], &[][..]),
        };
        let (auid, user, name) = match *document {
            [.., auid, "users", user, name] => (auid, Some(user.to_owned()), name),
            [.., auid, "global", name] => (auid, None, name),
            _ => return Err(Fault::NotFound),
        };
        let usage = Usage::of(auid).ok_or(Fault::NotFound)?;
        if !usage.has_document(name) || user.is_none() != (usage == Usage::Capabilities) {
            return Err(Fault::NotFound);
        }
        let Some((_separator, steps)) = node.split_first() else {
            return Ok(Address { usage, user, selector: None });
        };
        let selector = Selector::parse(usage, &steps.join("/"), &percent_decode(query));
        Ok(Address { usage, user, selector: Some(selector.ok_or(Fault::BadSelector)?) })
    }
}

/// `user@host` of an XUI or of a watcher's URI. A telephone number, and a user at an IP address as some
/// phones know the SBC, belong to `home`.
pub(crate) fn aor_in(uri: &str, home: &str, policy: &RegistrarPolicy) -> Option<String> {
    let mut uri = Cow::Borrowed(uri.trim());
    // Blink escapes every URI as a whole: `sip%3Abob%40example.com`.
    if !uri.contains([':', '@']) {
        uri = percent_decode(&uri).into_owned().into();
    }
    let uri = &*uri;
    let (scheme, rest) = uri.split_once(':').unwrap_or(("sip", uri));
    let uri = match &*scheme.to_ascii_lowercase() {
        "sip" | "sips" | "pres" | "im" | "xmpp" => format!("sip:{rest}"),
        "tel" => {
            let number = rest.split(';').next().unwrap_or_default();
            return Some(format!("{}@{home}", number.replace(['-', '.', '(', ')'], "")));
        }
        _ => return None,
    };
    let uri = UriRef::parse(&uri).ok()?;
    let user = percent_decode(uri.user()?.split(';').next()?);
    // The gateway to XMPP names the contact `juliet@chat.example` `juliet*chat.example`, at its own domain.
    // A phone has that name at the SBC's host.
    let host = uri.host().to_ascii_lowercase();
    if scheme.eq_ignore_ascii_case("xmpp") {
        return Some(format!("{}*{host}@{host}", user.to_lowercase()));
    }
    if let Some((name, domain)) = user.rsplit_once('*').filter(|(_, it)| it.contains('.')) {
        let domain = domain.to_ascii_lowercase();
        return Some(format!("{}*{domain}@{domain}", name.to_lowercase()));
    }
    let host = policy.domain_aliases.domain(&host);
    let is_sbc = uri.ip().is_some() && !policy.serves(host);
    Some(format!("{user}@{}", if is_sbc { home } else { host }))
}
