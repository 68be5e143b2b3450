//! Prepares an SDP for the other leg: declines streams that cannot be relayed, and makes an answer
//! fit its offer.

use std::borrow::Cow;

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

    /// Whether port 0 does not decline this stream, because it uses the port of its BUNDLE
    /// group (RFC 9143 §6).
    pub fn is_bundle_only(&self) -> bool {
        self.port() == 0 && self.attribute("bundle-only").is_some() && self.mid().is_some()
    }

    /// The name of the stream in `a=group`.
    pub fn mid(&self) -> Option<&str> {
        self.attribute("mid").map(str::trim).filter(|mid| !mid.is_empty())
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

    /// The stream whose ports the BUNDLE group of stream `index` uses: the first of the group
    /// (RFC 9143 §2). `None` if the stream is in no such group, or the first one is off.
    pub fn bundle_of(&self, index: usize) -> Option<usize> {
        let mid = self.media.get(index)?.mid()?;
        let groups = self.session.iter().filter(|l| l.is_attribute("group"));
        let mut bundles = groups.filter_map(|l| l.value().get("group:".len()..)).filter_map(|g| {
            let mut words = g.split_ascii_whitespace();
            words.next().filter(|w| w.eq_ignore_ascii_case("BUNDLE")).map(|_| words)
        });
        let first = bundles.find_map(|mut mids| {
            let first = mids.clone().next()?;
            mids.any(|m| m == mid).then_some(first)
        })?;
        self.media.iter().position(|m| m.port() != 0 && m.mid() == Some(first))
    }

    /// Removes streams that are off from their groups (RFC 5888 §9.1, RFC 9143 §7.3.2).
    pub(super) fn prune_groups(&mut self) {
        if !self.session.iter().any(|l| l.is_attribute("group")) {
            return;
        }
        let media = &self.media;
        let on = |mid: &str| {
            let named = media.iter().find(|m| m.mid() == Some(mid));
            named.is_some_and(|m| m.port() != 0 || m.is_bundle_only())
        };
        let pruned = |line: Line<'_>| {
            let value = line.value().get("group:".len()..).unwrap_or("");
            let mut words = value.split_ascii_whitespace();
            let kind = words.next().unwrap_or("");
            let left: Vec<&str> = words.filter(|mid| on(mid)).collect();
            (!left.is_empty())
                .then(|| Line::new(b'a', Cow::Owned(format!("group:{kind} {}", left.join(" ")))))
        };
        self.session = std::mem::take(&mut self.session)
            .into_iter()
            .filter_map(|l| if l.is_attribute("group") { pruned(l) } else { Some(l) })
            .collect();
    }
}
