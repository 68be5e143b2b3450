//! Prepares an SDP for the other leg: declines streams that cannot be relayed, and makes an answer
//! fit its offer.

use super::line::{self, Line};
use super::media::{Media, Protocol};
use super::session::Sdp;

impl Media<'_> {
    /// Whether the stream is DTLS for something other than SRTP keys, and uses ICE. Its handshake
    /// does not pass the relay. Without ICE, its records pass like any other datagrams.
    fn is_raw_dtls_with_ice(&self, session: &[Line<'_>]) -> bool {
        let says =
            |name: &str| self.attribute(name).is_some() || line::attribute(session, name).is_some();
        self.is_raw_dtls() && says("ice-ufrag")
    }

    /// DTLS that carries something other than SRTP keys: fax, BFCP, data channels.
    pub fn is_raw_dtls(&self) -> bool {
        let raw = matches!(self.protocol(), Protocol::Udptl | Protocol::OtherUdp);
        let mut layers = self.protocol_str().split('/');
        raw && layers.any(|l| l.eq_ignore_ascii_case("TLS") || l.eq_ignore_ascii_case("DTLS"))
    }

    fn declined(&self) -> Media<'static> {
        let mut declined = self.clone().into_owned();
        declined.reject();
        declined
    }
}

impl Sdp<'_> {
    /// Declines the streams that the relay cannot carry: those over TCP other than MSRP, and data
    /// channels.
    pub fn decline_unrelayed(&mut self) {
        for media in &mut self.media {
            let on = media.port() != 0 || media.is_bundle_only();
            let unrelayed = media.protocol() == Protocol::Other;
            if on && (unrelayed || media.is_raw_dtls_with_ice(&self.session)) {
                media.reject();
            }
        }
        // A `bundle-only` stream is lost without the stream whose port it uses.
        for index in 0..self.media.len() {
            let alone = self.bundle_of(index).is_none();
            if let Some(media) = self.media.get_mut(index).filter(|m| alone && m.is_bundle_only()) {
                media.reject();
            }
        }
    }

    /// Declines the streams that have no port of their own, for a peer without BUNDLE.
    pub fn decline_bundled(&mut self) {
        self.media.iter_mut().filter(|m| m.is_bundle_only()).for_each(Media::reject);
    }

    /// Whether a stream has a DTLS handshake between the endpoints, which needs their fingerprints.
    pub fn has_raw_dtls(&self) -> bool {
        self.media.iter().any(|m| m.port() != 0 && m.is_raw_dtls())
    }

    /// Makes an answer fit its offer (RFC 3264 §6). Declines streams that are missing, of another
    /// media type, or off in the offer; removes those that were not offered.
    pub fn fit(&mut self, offer: &Sdp<'_>) {
        self.media.truncate(offer.media.len());
        for (index, offered) in offer.media.iter().enumerate() {
            let off = offered.port() == 0 && !offered.is_bundle_only();
            match self.media.get_mut(index) {
                None => self.media.push(offered.declined()),
                Some(media) if !media.kind_str().eq_ignore_ascii_case(offered.kind_str()) => {
                    *media = offered.declined();
                }
                Some(media) if off && media.port() != 0 => media.reject(),
                Some(_) => {}
            }
        }
    }
}
