//! The protection of the streams in an SDP: SDES keys (RFC 4568), a certificate for DTLS (RFC
//! 5763), and ICE credentials (RFC 8839).

use std::borrow::Cow;
use std::cmp::Reverse;

use media_crypto::ice::{self, Candidate, Credentials};
use media_crypto::sdes::Crypto;
use media_crypto::{Fingerprint, Role};
use media_types::Feedback;
use smallvec::SmallVec;

use super::bundle::is_mid_extension;
use super::line::{self, Line};
use super::media::{Direction, Media, Protocol};
use super::rewrite::StreamAnchor;
use super::session::Sdp;
use crate::lines::line_starts;

/// The scheme that protects the packets of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scheme {
    #[default]
    Plain,
    Sdes,
    Dtls,
}

/// The value of `a=setup` (RFC 4145 §4): who begins the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setup {
    /// An offer that leaves the choice to the answerer.
    ActPass,
    As(Role),
}

impl Setup {
    /// The end that opens the connection or begins the handshake.
    pub const ACTIVE: Setup = Setup::As(Role::Client);
    pub const PASSIVE: Setup = Setup::As(Role::Server);

    pub(super) fn parse(text: &str) -> Option<Setup> {
        let all = [Setup::ActPass, Setup::As(Role::Client), Setup::As(Role::Server)];
        all.into_iter().find(|setup| setup.as_str().eq_ignore_ascii_case(text.trim()))
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Setup::ActPass => "actpass",
            Setup::As(Role::Client) => "active",
            Setup::As(Role::Server) => "passive",
        }
    }
}

/// The protection of one stream according to an SDP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    /// The protocol of the `m=` line. An answer repeats that of its offer.
    pub protocol: Cow<'static, str>,
    pub scheme: Scheme,
    /// The lines with SDES keys that we can use. Plain RTP may have some, too (RFC 8643).
    pub keys: SmallVec<Crypto, 2>,
    pub fingerprints: SmallVec<Fingerprint, 1>,
    pub setup: Option<Setup>,
    pub ice: Option<Credentials>,
    /// The ICE candidates of the writer, the preferred address first.
    pub candidates: Vec<Candidate>,
    /// The writer is a lite agent, which sends no connectivity checks.
    pub lite: bool,
    pub rtcp_mux: bool,
    /// The writer also takes RTCP at the next port, because the peer may decline `rtcp_mux`.
    pub rtcp_fallback: bool,
    /// The name of the stream in `a=group`.
    pub mid: Option<Box<str>>,
    /// The position of the stream in its BUNDLE group. The first one has the group's transport.
    pub bundle_rank: Option<usize>,
    /// The ID of the RTP header extension for the MID.
    pub mid_extension: Option<u8>,
    /// The RTCP feedback that the SDP announces. For an SDP that we write: the kinds that it may announce.
    pub feedback: Feedback,
}

/// Attributes that only mean something between the two ends of one protected stream.
const REPLACED: [&str; 10] = [
    "crypto",
    "fingerprint",
    "setup",
    "tls-id",
    "connection",
    "rtcp-mux",
    "rtcp-mux-only",
    "rtcp-rsize",
    "mid",
    "bundle-only",
];

fn is_one_of(line: &Line<'_>, names: &[&str]) -> bool {
    names.iter().any(|name| line.is_attribute(name))
}

impl Media<'_> {
    /// Whether something other than plain RTP is offered or possible.
    pub fn may_be_secured(&self) -> bool {
        self.protocol().is_secure() || self.attribute("crypto").is_some()
    }
}

impl Sdp<'_> {
    /// The protection of stream `index`; `None` if the stream is off or not RTP.
    pub fn security(&self, index: usize) -> Option<Security> {
        let media = self.media().get(index).filter(|m| m.port() != 0 && m.protocol().is_rtp())?;
        let value = |name: &str| self.transport_attribute(media, name);
        let keys = media.lines().iter().filter(|l| l.is_attribute("crypto"));
        let keys = keys.filter_map(|l| Crypto::parse(l.attribute()?.1).ok()).collect();
        let fingerprints = |lines: &[Line<'_>]| -> SmallVec<Fingerprint, 1> {
            let lines = lines.iter().filter(|l| l.is_attribute("fingerprint"));
            lines.filter_map(|l| Fingerprint::parse(l.attribute()?.1)).take(4).collect()
        };
        let mut theirs = fingerprints(media.lines());
        if let Some(tagged) = self.tagged_for(media).filter(|_| theirs.is_empty()) {
            theirs = fingerprints(tagged.lines());
        }
        if theirs.is_empty() {
            theirs = fingerprints(self.session_lines());
        }
        let scheme = match media.protocol() {
            Protocol::DtlsSrtp => Scheme::Dtls,
            Protocol::Srtp
                if media.attribute("crypto").is_none() && value("fingerprint").is_some() =>
            {
                Scheme::Dtls
            }
            Protocol::Srtp => Scheme::Sdes,
            Protocol::Rtp
            | Protocol::Udptl
            | Protocol::OtherUdp
            | Protocol::Msrp
            | Protocol::MsrpTls
            | Protocol::Other => Scheme::Plain,
        };
        // RFC 8839 §5.4: the answerer found an address that is not a candidate, so it uses no ICE.
        let mismatch = media.attribute("ice-mismatch").is_some();
        let ice = value("ice-ufrag").zip(value("ice-pwd")).filter(|_| !mismatch);
        let candidates = candidates(media.lines());
        Some(Security {
            protocol: Cow::Owned(media.protocol_str().to_owned()),
            scheme,
            keys,
            fingerprints: theirs,
            setup: value("setup").and_then(Setup::parse),
            ice: ice.and_then(|(ufrag, password)| Credentials::new(ufrag.trim(), password.trim())),
            lite: self.attribute("ice-lite").is_some(),
            rtcp_mux: [Some(media), self.tagged_for(media)]
                .into_iter()
                .flatten()
                .any(|media| media.attribute("rtcp-mux").is_some()),
            rtcp_fallback: candidates.iter().any(|candidate| candidate.component == 2),
            candidates,
            mid: media.mid().map(Box::from),
            bundle_rank: self.group().iter().position(|member| *member == index),
            mid_extension: self.mid_extension(media),
            feedback: media.feedback(),
        })
    }

    /// Replaces the protection of the streams that have an entry in `securities`. Call it after
    /// [`Sdp::anchor`], with the same ports. [`Sdp::set_group`] may follow.
    pub fn secure(&mut self, securities: &[Option<Box<Security>>], anchors: &[StreamAnchor]) {
        if securities.iter().all(Option::is_none) {
            return;
        }
        // Remove the `a=group` lines of the other side.
        self.session.retain(|l| !l.is_attribute("group") && !is_mid_extension(l));
        for (index, (security, anchor)) in securities.iter().zip(anchors).enumerate() {
            if let Some(security) = security {
                self.secure_stream(index, security, *anchor);
            }
        }
    }

    fn secure_stream(&mut self, index: usize, security: &Security, anchor: StreamAnchor) {
        let raw = self.has_raw_dtls();
        let of_stream = |l: &Line<'_>| !raw && is_one_of(l, &["fingerprint", "setup", "tls-id"]);
        self.session.retain(|l| !of_stream(l));
        let (Some(media), StreamAnchor::Relay { rtp, rtcp }) = (self.media.get_mut(index), anchor)
        else {
            return;
        };
        if media.port() == 0 {
            return;
        }
        media.proto = Cow::Owned(security.protocol.as_ref().to_owned());
        if security.scheme == Scheme::Dtls {
            // RFC 8829 §5.2.1 wants a direction in each section: aiortc treats a missing one as
            // inactive.
            let direction = Direction::of(&media.lines).or_else(|| Direction::of(&self.session));
            media.set_direction(direction.unwrap_or(Direction::SendRecv));
        }
        media.lines.retain(|l| !is_one_of(l, &REPLACED));
        media.set_feedback(security.feedback);
        media.set_mid_extension(security.mid_extension);
        let mut add = |name: &str, value: &str| media.push_attribute(name, value);
        if let Some(mid) = &security.mid {
            add("mid", mid);
        }
        if security.rtcp_mux {
            add("rtcp-mux", "");
        }
        for key in &security.keys {
            add("crypto", &key.expose());
        }
        for fingerprint in &security.fingerprints {
            add("fingerprint", &fingerprint.to_string());
        }
        if let Some(setup) = security.setup {
            add("setup", setup.as_str());
        }
        let Some(ice) = &security.ice else { return };
        add("ice-ufrag", &ice.ufrag);
        add("ice-pwd", &ice.password);
        add("candidate", &ice::candidate(1, rtp));
        // RFC 5761 §5.1.3: an offer of rtcp-mux has both candidates, because it may be declined.
        if !security.rtcp_mux || security.rtcp_fallback {
            add("candidate", &ice::candidate(2, rtcp));
        }
        add("end-of-candidates", "");
        if security.lite && line::attribute(&self.session, "ice-lite").is_none() {
            self.session.push(Line::new(b'a', "ice-lite"));
        }
    }
}

/// The UDP candidates in `a=candidate` lines, by falling priority. Candidates beyond the number
/// that a full ICE agent checks are ignored.
fn candidates(lines: &[Line<'_>]) -> Vec<Candidate> {
    let lines = lines.iter().filter(|l| l.is_attribute("candidate"));
    let mut all: Vec<Candidate> = lines
        .filter_map(|l| Candidate::parse(l.attribute()?.1))
        .take(ice::CANDIDATES_MAX)
        .collect();
    all.sort_by_key(|candidate| Reverse(candidate.priority));
    all
}

/// The beginnings of SDP attributes with media secrets.
const SECRET_ATTRIBUTES: [&[u8]; 3] = [b"crypto:", b"ice-pwd:", b"key-mgmt:"];

/// Whether an SDP, or a message with one, contains secrets of its media, such as SRTP keys.
pub fn has_keys(text: &[u8]) -> bool {
    // Peers write the names of attributes in any letter case.
    line_starts(text).any(|start| match text.get(start..) {
        Some([b'k' | b'K', b'=', ..]) => true,
        Some([b'a' | b'A', b'=', attribute @ ..]) => SECRET_ATTRIBUTES.iter().any(|name| {
            attribute.get(..name.len()).is_some_and(|own| own.eq_ignore_ascii_case(name))
        }),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROWSER: &str = "v=0\r\no=- 1 2 IN IP4 127.0.0.1\r\ns=-\r\nt=0 0\r\na=group:BUNDLE 0 1\r\n\
        a=extmap-allow-mixed\r\nm=audio 9 UDP/TLS/RTP/SAVPF 111 0\r\nc=IN IP4 0.0.0.0\r\n\
        a=ice-ufrag:abcd\r\na=ice-pwd:0123456789012345678901\r\n\
        a=fingerprint:sha-256 00:11:22:33:44:55:66:77:88:99:AA:BB:CC:DD:EE:FF:00:11:22:33:44:55:66:77:88:99:AA:BB:CC:DD:EE:FF\r\n\
        a=setup:actpass\r\na=mid:0\r\na=rtcp-mux\r\na=rtcp-fb:111 transport-cc\r\na=sendrecv\r\n\
        a=rtpmap:111 opus/48000/2\r\n";

    fn anchor() -> StreamAnchor {
        let at = |port| ([192, 0, 2, 9], port).into();
        StreamAnchor::Relay { rtp: at(30_000), rtcp: at(30_001) }
    }

    #[test]
    fn a_browser_needs_a_handshake_and_checks() {
        let sdp = Sdp::parse(BROWSER.as_bytes()).unwrap();
        let security = sdp.security(0).unwrap();
        assert_eq!((security.scheme, security.setup), (Scheme::Dtls, Some(Setup::ActPass)));
        assert_eq!(security.fingerprints.len(), 1);
        assert!(security.ice.is_some() && security.rtcp_mux && security.feedback.other);
        assert!(sdp.stream(0).unwrap().direction.receives(), "0.0.0.0 is not hold with ICE");
    }

    fn secure(sdp: &mut Sdp<'_>, security: &Security) {
        sdp.secure(&[Some(Box::new(security.clone()))], &[anchor()]);
    }

    #[test]
    fn converting_to_plain_rtp_removes_all_webrtc_attributes() {
        let mut sdp = Sdp::parse(BROWSER.as_bytes()).unwrap();
        let plain = Security { protocol: "RTP/AVP".into(), ..Security::default() };
        sdp.media_mut()[0].set_port(30_000);
        secure(&mut sdp, &plain);
        let text = sdp.to_string();
        for gone in ["SAVP", "fingerprint", "setup", "mid", "group", "rtcp", "extmap:"] {
            assert!(!text.contains(gone), "{gone}: {text}");
        }
        assert!(text.contains("m=audio 30000 RTP/AVP 111 0\r\n"), "{text}");
    }

    #[test]
    fn written_security_is_read_again() {
        let read = Sdp::parse(BROWSER.as_bytes()).unwrap().security(0).unwrap();
        let plain = "v=0\r\no=- 1 2 IN IP4 192.0.2.1\r\ns=-\r\nc=IN IP4 192.0.2.1\r\nt=0 0\r\n\
            m=audio 4000 RTP/AVP 0\r\n";
        let mut sdp = Sdp::parse(plain.as_bytes()).unwrap();
        let full = sdp.clone();
        let lite = Security { lite: true, bundle_rank: None, ..read };
        secure(&mut sdp, &lite);
        let text = sdp.to_string();
        let session = text.split("m=").next().unwrap();
        assert!(session.contains("a=ice-lite\r\n"), "at session level: {text}");
        assert!(text.contains("a=candidate:1 1 UDP 2130706431 192.0.2.9 30000 typ host\r\n"));
        assert!(text.contains("a=sendrecv\r\n"), "RFC 8829 §5.2.1: {text}");
        let again = Sdp::parse(text.as_bytes()).unwrap().security(0).unwrap();
        let address = "192.0.2.9:30000".parse().unwrap();
        let candidates = vec![Candidate { priority: 2_130_706_431, component: 1, address }];
        assert_eq!(again, Security { candidates, ..lite.clone() });
        let mut sdp = full;
        secure(&mut sdp, &Security { lite: false, ..lite.clone() });
        assert!(!sdp.to_string().contains("ice-lite"));
        secure(&mut sdp, &Security { rtcp_fallback: true, ..lite });
        let text = sdp.to_string();
        assert!(text.contains("a=candidate:1 2 UDP 2130706430 192.0.2.9 30001"), "{text}");
    }

    #[test]
    fn srtp_keys_and_ice_passwords_are_noticed() {
        assert!(has_keys(b"v=0\r\na=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:abc\r\n"));
        assert!(has_keys(b"v=0\r\na=Crypto:1 AES_CM_128_HMAC_SHA1_80 inline:abc\r\n"));
        assert!(has_keys(b"v=0\nk=clear:abc"));
        assert!(has_keys(BROWSER.as_bytes()));
        assert!(!has_keys(b"v=0\r\na=mid:0\r\n"));
    }
}
