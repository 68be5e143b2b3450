//! BUNDLE (RFC 9143): streams that share one transport, and the names by which SDP and RTP tell them apart.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::line::Line;
use super::media::{Media, Protocol};
use super::parse::STREAMS_MAX;
use super::session::Sdp;

const MID_EXTENSION: &str = "urn:ietf:params:rtp-hdrext:sdes:mid";

/// The streams of a BUNDLE group by `m=` line. The first one is *tagged*: the group uses its transport.
pub type Group = SmallVec<usize, 4>;

/// The ID and the URI in an `a=extmap` line (RFC 8285 §8).
pub(super) fn extension<'l>(line: &'l Line<'_>) -> Option<(u8, &'l str)> {
    let (_, value) = line.attribute().filter(|_| line.is_attribute("extmap"))?;
    let mut words = value.split_ascii_whitespace();
    let id = words.next()?.split('/').next()?.parse().ok().filter(|id| *id != 0)?;
    Some((id, words.next()?))
}

pub(super) fn is_mid_extension(line: &Line<'_>) -> bool {
    extension(line).is_some_and(|(_, uri)| uri == MID_EXTENSION)
}

impl Media<'_> {
    /// Whether port 0 does not decline this stream, because it uses the port of its BUNDLE
    /// group (RFC 9143 §6).
    pub fn is_bundle_only(&self) -> bool {
        self.port() == 0 && self.attribute("bundle-only").is_some() && self.mid().is_some()
    }

    /// The name of the stream in `a=group`.
    pub fn mid(&self) -> Option<&str> {
        self.attribute("mid").map(str::trim).filter(|mid| !mid.is_empty())
    }

    /// The sources that the writer announces in `a=ssrc` (RFC 5576), with repetitions.
    pub fn ssrcs(&self) -> impl Iterator<Item = u32> {
        self.attributes("ssrc")
            .filter_map(|value| value.split_ascii_whitespace().next()?.parse().ok())
    }

    /// Gives a declined stream the protocol and the name that its reader knows (RFC 8829 §5.2.2, §5.3.1).
    pub fn name_as(&mut self, known: &Media<'_>) {
        self.proto = Cow::Owned(known.protocol_str().to_owned());
        self.remove_attribute("mid");
        if let Some(mid) = known.mid() {
            self.push_attribute("mid", mid);
        }
    }

    /// Replaces the header extension for the MID. Another extension with the same ID gives way.
    pub(super) fn set_mid_extension(&mut self, id: Option<u8>) {
        let is_replaced = |(own, uri): (u8, &str)| uri == MID_EXTENSION || Some(own) == id;
        self.lines.retain(|line| !extension(line).is_some_and(is_replaced));
        if let Some(id) = id {
            self.push_attribute("extmap", &format!("{id} {MID_EXTENSION}"));
        }
    }

    /// Whether the stream is SRTP with keys from DTLS. The SBC bundles only such streams.
    fn has_dtls_keys(&self, sdp: &Sdp<'_>) -> bool {
        let has_fingerprint =
            || self.attribute("fingerprint").or_else(|| sdp.attribute("fingerprint")).is_some();
        self.protocol() == Protocol::DtlsSrtp
            || (self.protocol() == Protocol::Srtp
                && self.attribute("crypto").is_none()
                && has_fingerprint())
    }
}

impl<'a> Sdp<'a> {
    /// The MIDs of each `a=group:BUNDLE`. Surplus ones are ignored, because each costs a search.
    fn groups(&self) -> impl Iterator<Item = impl Iterator<Item = &str> + Clone> {
        let groups = self.session.iter().filter(|line| line.is_attribute("group"));
        groups
            .filter_map(|line| {
                let mut words = line.attribute()?.1.split_ascii_whitespace();
                words.next()?.eq_ignore_ascii_case("BUNDLE").then_some(words.take(STREAMS_MAX))
            })
            .take(STREAMS_MAX)
    }

    /// The stream whose ports the BUNDLE group of stream `index` uses: the first of the group
    /// (RFC 9143 §2). `None` if the stream is in no such group, or the first one is off.
    pub fn bundle_of(&self, index: usize) -> Option<usize> {
        let mid = self.media.get(index)?.mid()?;
        let first = self.groups().find(|mids| mids.clone().any(|other| other == mid))?.next()?;
        self.media.iter().position(|m| m.has_transport() && m.mid() == Some(first))
    }

    /// The tagged stream of the first BUNDLE group, if it has DTLS-SRTP. It may be a placeholder.
    pub fn tagged_stream(&self) -> Option<usize> {
        let first = self.groups().next()?.next()?;
        let is_tagged =
            |m: &Media<'_>| m.has_transport() && m.mid() == Some(first) && m.has_dtls_keys(self);
        self.media.iter().position(is_tagged)
    }

    /// The active DTLS-SRTP streams of the first BUNDLE group that has any.
    pub fn group(&self) -> Group {
        for mids in self.groups() {
            let mut group = Group::new();
            for mid in mids {
                let is_member =
                    |m: &Media<'_>| m.port != 0 && m.mid() == Some(mid) && m.has_dtls_keys(self);
                group
                    .extend(self.media.iter().position(is_member).filter(|at| !group.contains(at)));
            }
            if !group.is_empty() {
                return group;
            }
        }
        Group::new()
    }

    /// Adds a BUNDLE group, unless it is empty.
    pub fn set_group(&mut self, group: &[usize]) {
        let mids: Vec<&str> = group.iter().filter_map(|at| self.media.get(*at)?.mid()).collect();
        if !mids.is_empty() {
            self.session.push(Line::new(b'a', format!("group:BUNDLE {}", mids.join(" "))));
        }
    }

    /// Gives each `bundle-only` stream of WebRTC the port of its group, so that it counts as active.
    pub(super) fn share_group_port(&mut self) {
        for index in 0..self.media.len() {
            let Some(media) = self.media.get(index) else { continue };
            if !media.is_bundle_only() || !media.has_dtls_keys(self) {
                continue;
            }
            let port =
                self.bundle_of(index).and_then(|tagged| self.media.get(tagged)).map(Media::port);
            if let (Some(port), Some(media)) = (port, self.media.get_mut(index)) {
                (media.port, media.has_group_port) = (port, true);
            }
        }
    }

    /// The tagged stream of the BUNDLE group that `media` is in.
    pub(super) fn tagged_for(&self, media: &Media<'_>) -> Option<&Media<'a>> {
        let mid = media.mid()?;
        let index = self.media.iter().position(|other| other.mid() == Some(mid))?;
        self.media.get(self.bundle_of(index)?)
    }

    /// An attribute of ICE or DTLS. A bundled stream may leave these to the tagged one (RFC 9143 §7.1.3).
    pub(super) fn transport_attribute<'s>(
        &'s self,
        media: &'s Media<'_>,
        name: &str,
    ) -> Option<&'s str> {
        let of_group = || self.tagged_for(media)?.attribute(name);
        media.attribute(name).or_else(of_group).or_else(|| self.attribute(name))
    }

    /// The ID of the header extension for the MID in a stream.
    pub fn mid_extension(&self, media: &Media<'_>) -> Option<u8> {
        let line = media.lines.iter().chain(&self.session).find(|line| is_mid_extension(line))?;
        Some(extension(line)?.0)
    }

    /// An ID for the MID that no other header extension has, in the form of one byte if possible.
    pub fn free_extension_id(&self) -> Option<u8> {
        let lines = || self.session.iter().chain(self.media.iter().flat_map(|media| &media.lines));
        let is_free = |id: &u8| {
            lines().filter_map(extension).all(|(own, uri)| own != *id || uri == MID_EXTENSION)
        };
        (1..=14).chain(16..=u8::MAX).find(is_free)
    }

    /// Removes streams that are off from their groups (RFC 5888 §9.1, RFC 9143 §7.3.2).
    pub fn prune_groups(&mut self) {
        if !self.session.iter().any(|l| l.is_attribute("group")) {
            return;
        }
        let media = &self.media;
        let on = |mid: &str| {
            let named = media.iter().find(|m| m.mid() == Some(mid));
            named.is_some_and(|m| m.has_transport() || m.is_bundle_only())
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

#[cfg(test)]
mod tests {
    use super::*;

    /// An offer with `max-bundle` whose video leaves its whole transport to the audio.
    const OFFER: &str = "v=0\r\no=- 1 2 IN IP4 0.0.0.0\r\ns=-\r\nc=IN IP4 0.0.0.0\r\nt=0 0\r\n\
        a=group:BUNDLE a v v gone\r\n\
        m=video 0 UDP/TLS/RTP/SAVPF 96\r\na=mid:v\r\na=bundle-only\r\na=extmap:1 urn:3gpp:video-orientation\r\n\
        a=extmap:3/sendrecv urn:ietf:params:rtp-hdrext:sdes:mid\r\n\
        m=audio 9 UDP/TLS/RTP/SAVPF 0\r\na=mid:a\r\na=rtcp-mux\r\na=setup:actpass\r\n\
        a=ice-ufrag:abcd\r\na=ice-pwd:0123456789012345678901\r\n";

    #[test]
    fn rfc9143_7_2_a_bundle_only_stream_has_the_transport_of_its_group() {
        let sdp = Sdp::parse(OFFER.as_bytes()).unwrap();
        assert_eq!(sdp.group()[..], [1, 0]);
        let [video, audio] = [0, 1].map(|index| sdp.security(index).unwrap());
        assert_eq!((&video.ice, video.setup, video.rtcp_mux), (&audio.ice, audio.setup, true));
        assert_eq!((video.bundle_rank, video.mid_extension), (Some(1), Some(3)));
        assert!(sdp.stream(0).unwrap().direction.receives(), "0.0.0.0 is no hold with ICE");
        assert_eq!(sdp.free_extension_id(), Some(2));
        assert_eq!(sdp.to_string(), OFFER, "an unchanged SDP keeps its port 0");
    }
}
