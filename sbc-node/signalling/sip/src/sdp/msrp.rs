//! The attributes of an MSRP stream (RFC 4975 §8, RFC 6135, RFC 6714).

use std::borrow::Cow;
use std::net::SocketAddr;

use media_crypto::Fingerprint;

use super::media::{Media, Protocol};
use super::security::Setup;
use super::session::Sdp;
use crate::sip::value::Host;

/// The longest `a=path`. It is repeated in each chunk.
const PATH_BYTES_MAX: usize = 1_024;
/// RFC 4975 §15.4.
const DEFAULT_PORT: u16 = 2_855;
const ATTRIBUTES: [&str; 5] = ["path", "setup", "connection", "fingerprint", "msrp-cema"];

/// One end of an MSRP session, as its SDP describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MsrpEnd {
    /// The URIs by which it is reached. The last one is its own.
    pub path: String,
    pub is_tls: bool,
    /// Without one, the maker of the offer connects.
    pub setup: Option<Setup>,
    pub fingerprint: Option<Fingerprint>,
    /// Connections go to the address of `c=` and `m=`, whatever the path says (RFC 6714).
    pub has_cema: bool,
}

impl MsrpEnd {
    /// An end of the SBC. [`Sdp::anchor`] gives it its address.
    pub fn own(session_id: &str, setup: Setup, fingerprint: Option<Fingerprint>) -> MsrpEnd {
        let path = format!("msrp://invalid/{session_id};tcp");
        let is_tls = fingerprint.is_some();
        MsrpEnd { path, is_tls, setup: Some(setup), fingerprint, has_cema: true }
    }

    /// The host and port of the first URI of the path: a relay, or else the end itself (RFC 4975 §5.4).
    pub fn first_hop(&self) -> Option<(&str, u16)> {
        let (_, rest) = self.path.split(' ').next()?.split_once("://")?;
        let authority = rest.split(['/', ';']).next()?;
        let host = Host::parse(authority.rsplit('@').next()?).ok()?;
        Some((host.host, host.port.unwrap_or(DEFAULT_PORT)))
    }

    pub fn session_id(&self) -> &str {
        MsrpEnd::session_id_of(self.path.rsplit(' ').next().unwrap_or(""))
    }

    /// The session id of an MSRP URI; empty if it has none.
    pub fn session_id_of(uri: &str) -> &str {
        let after_authority = uri.splitn(4, '/').nth(3).unwrap_or("");
        after_authority.split(';').next().unwrap_or("")
    }

    /// The same end without relays, at another address.
    pub(super) fn moved_to(self, address: SocketAddr) -> MsrpEnd {
        let scheme = if self.is_tls { "msrps" } else { "msrp" };
        MsrpEnd { path: format!("{scheme}://{address}/{};tcp", self.session_id()), ..self }
    }
}

impl Sdp<'_> {
    /// `None` unless stream `index` is active, uses MSRP and has a path.
    pub fn msrp(&self, index: usize) -> Option<MsrpEnd> {
        let media = self.media().get(index).filter(|m| m.port != 0 && m.protocol().is_msrp())?;
        let is_usable = |path: &&str| {
            let is_printable = path.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
            (1..=PATH_BYTES_MAX).contains(&path.len()) && is_printable
        };
        let value = |name: &str| media.attribute(name).or_else(|| self.attribute(name));
        Some(MsrpEnd {
            path: media.attribute("path").map(str::trim).filter(is_usable)?.to_owned(),
            is_tls: media.protocol() == Protocol::MsrpTls,
            setup: value("setup").and_then(Setup::parse),
            fingerprint: value("fingerprint").and_then(Fingerprint::parse),
            has_cema: value("msrp-cema").is_some(),
        })
    }
}

impl Media<'_> {
    /// Makes an MSRP stream describe this end.
    pub fn set_msrp(&mut self, end: &MsrpEnd) {
        self.proto = Cow::Borrowed(if end.is_tls { "TCP/TLS/MSRP" } else { "TCP/MSRP" });
        ATTRIBUTES.iter().for_each(|name| self.remove_attribute(name));
        self.push_attribute("path", &end.path);
        if let Some(setup) = end.setup {
            self.push_attribute("setup", setup.as_str());
        }
        if let Some(fingerprint) = &end.fingerprint {
            self.push_attribute("fingerprint", &fingerprint.to_string());
        }
        if end.has_cema {
            self.push_attribute("msrp-cema", "");
        }
    }
}
