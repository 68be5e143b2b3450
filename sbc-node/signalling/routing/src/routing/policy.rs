//! Policies of a trunk: codecs, headers, failover, session timers, credentials.
//!
//! Calls read these values; no code here touches a message.

use std::sync::Arc;
use std::time::Duration;

use sbc_base::secret::Secret;
use serde::Deserialize;

use super::headers::HeaderRule;
use crate::digest::Algorithm;
use crate::sip::HeaderName;

/// Credentials for challenges of a trunk (RFC 3261 §22). They are used for exactly one realm, so
/// that a peer cannot obtain them by challenging with the realm of another trunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credential {
    /// `*` answers every realm, for an account whose realm is not known.
    pub realm: Arc<str>,
    pub username: Arc<str>,
    pub password: Secret,
    /// `password` is the HA1 for MD5, and answers no other algorithm.
    pub is_ha1: bool,
}

impl Credential {
    pub fn is_for(&self, realm: &str) -> bool {
        &*self.realm == "*" || *self.realm == *realm
    }

    /// The HA1 for a challenge; `None` if these credentials do not answer it.
    pub fn ha1(&self, algorithm: Algorithm, realm: &str) -> Option<String> {
        if !self.is_for(realm) {
            return None;
        }
        let secret = self.password.expose();
        match self.is_ha1 {
            true => matches!(algorithm, Algorithm::Md5 | Algorithm::Md5Sess).then(|| secret.into()),
            false => Some(algorithm.ha1(&self.username, realm, secret)),
        }
    }
}

/// Selects and orders the codecs of an offer to the trunk. Names are encoding names of `a=rtpmap`
/// with an optional clock rate (`PCMA`, `telephone-event/8000`), compared without case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CodecPolicy {
    /// Allowed codecs; empty for all.
    pub allow: Vec<Box<str>>,
    /// Forbidden codecs; takes precedence over `allow`.
    pub deny: Vec<Box<str>>,
    /// Codecs to put first, in this order. The others keep their order.
    pub prefer: Vec<Box<str>>,
}

impl CodecPolicy {
    /// Whether nothing is configured, so that the codecs of an offer stay as they are.
    pub fn is_open(&self) -> bool {
        self.allow.is_empty() && self.deny.is_empty() && self.prefer.is_empty()
    }

    pub fn allows(&self, encoding: &str, clock_rate: u32) -> bool {
        let named = |list: &[Box<str>]| list.iter().any(|n| codec_is(n, encoding, clock_rate));
        !named(&self.deny) && (self.allow.is_empty() || named(&self.allow))
    }

    /// Rank for a stable sort: preferred codecs first.
    pub fn rank(&self, encoding: &str, clock_rate: u32) -> usize {
        let position = self.prefer.iter().position(|n| codec_is(n, encoding, clock_rate));
        position.unwrap_or(self.prefer.len())
    }
}

fn codec_is(name: &str, encoding: &str, clock_rate: u32) -> bool {
    match name.split_once('/') {
        Some((n, rate)) => {
            n.eq_ignore_ascii_case(encoding) && rate.parse::<u32>().is_ok_and(|r| r == clock_rate)
        }
        None => name.eq_ignore_ascii_case(encoding),
    }
}

/// Lets further headers cross the SBC, and adds some. A header crosses only if the trunk that it
/// comes from accepts it *and* the trunk that it goes to passes it, so that an untrusted side
/// cannot smuggle in headers that only trusted ones may set. [`HeaderRule`] says which headers need
/// such a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeaderPolicy {
    /// Headers accepted from this trunk. Names are compared without case; `*` at the end matches
    /// any rest.
    pub accept: Vec<Box<str>>,
    /// Headers passed on to this trunk, in the same notation.
    pub pass: Vec<Box<str>>,
    /// Names and values of headers to add to requests that start a dialog with this trunk.
    pub set: Vec<(Box<str>, Box<str>)>,
}

impl HeaderPolicy {
    /// Whether a policy may contain `pattern`, a header name that may end in `*`. It may not if the
    /// pattern covers a header that no policy can control, such as those that the SBC writes
    /// itself.
    pub fn may_name(pattern: &str) -> bool {
        match pattern.strip_suffix('*') {
            None => HeaderRule::of(HeaderName::from_bytes(pattern.as_bytes())).may_be_named(),
            Some(head) => {
                let mut covered = HeaderName::all().filter(|n| begins(n.as_str(), head));
                covered.all(|name| HeaderRule::of(name).may_be_named())
            }
        }
    }

    /// Whether the policies of both trunks let a header cross; `text` is its name as written in the
    /// message.
    pub fn crosses(from: &HeaderPolicy, to: &HeaderPolicy, name: HeaderName, text: &str) -> bool {
        let listed = |list: &[Box<str>]| list.iter().any(|p| is_listed(p, name, text));
        HeaderRule::of(name).may_be_named() && listed(&from.accept) && listed(&to.pass)
    }

    /// Whether the header is accepted from this trunk.
    pub fn accepts(&self, name: HeaderName) -> bool {
        self.accept.iter().any(|p| is_listed(p, name, name.as_str()))
    }

    /// Whether the header is passed on to this trunk, provided that its sender may set it.
    pub fn passes(&self, name: HeaderName) -> bool {
        self.pass.iter().any(|p| is_listed(p, name, name.as_str()))
    }
}

/// Whether a pattern of a policy matches a header. Known headers are compared by their full name,
/// because a message may have the compact form.
pub fn is_listed(pattern: &str, name: HeaderName, text: &str) -> bool {
    let text = if name == HeaderName::Other { text } else { name.as_str() };
    match pattern.strip_suffix('*') {
        Some(head) => HeaderRule::of(name).is_covered() && begins(text, head),
        None => {
            pattern.eq_ignore_ascii_case(text)
                || (pattern.len() == 1
                    && name != HeaderName::Other
                    && HeaderName::from_bytes(pattern.as_bytes()) == name)
        }
    }
}

/// Whether a text begins with `head`, in any case.
pub(super) fn begins(name: &str, head: &str) -> bool {
    name.as_bytes().get(..head.len()).is_some_and(|n| n.eq_ignore_ascii_case(head.as_bytes()))
}

/// The protection of media between the SBC and a trunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MediaSecurity {
    /// RTP without encryption.
    Plain,
    /// SRTP with keys in SDP (RFC 4568).
    Sdes,
    /// SRTP with keys from a DTLS handshake (RFC 5763).
    Dtls,
    /// SRTP if the peer answers with SRTP keys, else plain RTP (RFC 8643).
    Optional,
    /// As the other side of the call: SDES keys pass from one endpoint to the other.
    EndToEnd,
}

/// Reaction to a 3xx response to an INVITE (RFC 3261 §8.1.3.4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Redirects {
    /// The SBC tries the contacts of the response that are configured destinations.
    #[default]
    Follow,
    /// The caller gets the response and may follow it.
    Pass,
    /// The target counts as failed.
    Refuse,
}

/// The header that shows a trusted trunk who diverted a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Diversions {
    /// Diversion (RFC 5806).
    #[default]
    Diversion,
    /// History-Info (RFC 7044).
    HistoryInfo,
    Both,
}

/// The direction in SDP that puts a trunk on hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Hold {
    /// The direction that the other side has chosen (`sendonly` for music on hold).
    #[default]
    Pass,
    /// Always `inactive`: the trunk accepts no other form.
    Inactive,
}

/// The calls of a trunk whose media need not pass the SBC.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirectMedia {
    /// Those with peers of trunks that have the same zone.
    pub zone: Option<std::sync::Arc<str>>,
    /// Those between two phones behind one NAT.
    pub is_for_one_nat: bool,
}

/// The use of preconditions (RFC 3312) in calls to a trunk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PreconditionMode {
    /// It gets those of the caller. Its 420 or 421 chooses one of the other modes for that call.
    #[default]
    Pass,
    /// It gets none, and is called only once those of the caller are met.
    Never,
    /// It gets those of the caller, or else the SBC's own.
    Always,
}

/// The names of our network in P-Charging-Vector (RFC 7315 §4.6) for a trunk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VectorPolicy {
    /// `None` for the host that the trunk sees in our identity headers.
    pub ioi: Option<Box<str>>,
    /// For calls that have begun in another network.
    pub transit_ioi: Option<Box<str>>,
}

/// The media of a trunk's calls before their answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EarlyMedia {
    /// It flows as SDP says, unless a party uses P-Early-Media.
    #[default]
    Pass,
    /// It flows only as P-Early-Media authorises it (RFC 5009), and otherwise only to the caller.
    Gated,
}

/// The coding of the bodies that a trunk is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Compression {
    /// The zlib format (RFC 1950), which Kamailio's `gzcompress` reads.
    Deflate,
    /// The gzip format (RFC 1952).
    Gzip,
}

/// The treatment of a REFER (RFC 3515) from a trunk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Transfers {
    /// The other side of the call gets it.
    #[default]
    Pass,
    /// The SBC calls the transfer target and connects the other side of the call to it.
    CarryOut,
    /// It gets 403.
    Refuse,
}

/// Failures after which the SBC tries the next hop. Transport and DNS failures always fail over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailoverPolicy {
    /// Final statuses that lead to the next hop. 408 includes an expired timer B.
    pub codes: Vec<u16>,
    /// Without any response to an INVITE within this time, the hop counts as failed with 408.
    /// `None` waits for timer B.
    pub no_answer: Option<Duration>,
    pub no_progress: PostDialLimit,
    /// A number that has rung by this trunk may be rung again by the next one.
    pub after_ringing: bool,
}

/// The time that a target has from our INVITE to its first response above 100.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PostDialLimit {
    Off,
    /// Only if the call can go on to another target. Otherwise waiting is the caller's best chance.
    BeforeNextTarget(Duration),
    Always(Duration),
}

impl PostDialLimit {
    pub fn time(self, has_next_target: bool) -> Option<Duration> {
        match self {
            PostDialLimit::Off => None,
            PostDialLimit::BeforeNextTarget(time) => has_next_target.then_some(time),
            PostDialLimit::Always(time) => Some(time),
        }
    }
}

impl Default for FailoverPolicy {
    fn default() -> FailoverPolicy {
        FailoverPolicy {
            codes: vec![408, 500, 502, 503, 504],
            no_answer: Some(Duration::from_secs(5)),
            no_progress: PostDialLimit::BeforeNextTarget(Duration::from_secs(20)),
            after_ringing: false,
        }
    }
}

impl FailoverPolicy {
    pub fn applies(&self, status: u16) -> bool {
        self.codes.contains(&status)
    }
}

/// Use of session timers on a leg (RFC 4028).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SessionTimerMode {
    /// Neither offered nor answered.
    Off,
    /// Used if the peer asks for them.
    Accept,
    /// Offered; the SBC refreshes the session if the peer does not support them.
    Require,
}

/// Session-timer policy of a trunk (RFC 4028).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionTimerPolicy {
    pub mode: SessionTimerMode,
    /// Session-Expires that the SBC asks for.
    pub expires: Duration,
    /// Min-SE; a shorter Session-Expires gets 422.
    pub min_se: Duration,
}

impl Default for SessionTimerPolicy {
    fn default() -> SessionTimerPolicy {
        SessionTimerPolicy {
            mode: SessionTimerMode::Require,
            expires: Duration::from_secs(1800),
            min_se: Duration::from_secs(90),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_do_not_show() {
        let c = Credential {
            realm: "r".into(),
            username: "u".into(),
            password: Secret::new("hunter2"),
            is_ha1: false,
        };
        let shown = format!("{c:?}");
        assert!(!shown.contains("hunter2"), "{shown}");
        assert_eq!(c.password.expose(), "hunter2");
    }

    #[test]
    fn an_ha1_answers_md5_like_its_password_and_a_star_answers_every_realm() {
        let hash = Algorithm::Md5.ha1("u", "r", "hunter2");
        let (realm, username, password) = ("r".into(), "u".into(), Secret::new(&hash));
        let hashed = Credential { realm, username, password, is_ha1: true };
        let answer = |challenges: &[&str]| {
            let ha1 = |algorithm, realm: &str| hashed.ha1(algorithm, realm);
            let answerer = crate::digest::Answerer::with_ha1(challenges.iter().copied(), "u", ha1);
            answerer.ok().map(|mut answerer| answerer.authorize("REGISTER", "sip:r", b"", "c"))
        };
        let sha256 = r#"Digest realm="r", nonce="n", algorithm=SHA-256"#;
        assert!(answer(&[sha256, r#"Digest realm="r", nonce="n""#]).unwrap().contains("=MD5"));
        assert_eq!(answer(&[sha256, r#"Digest realm="other", nonce="n""#]), None);
        let password = Secret::new("hunter2");
        let any = Credential { realm: "*".into(), password, is_ha1: false, ..hashed.clone() };
        assert_eq!(any.ha1(Algorithm::Md5, "r"), Some(hash));
    }

    #[test]
    fn codecs_by_name_and_rate() {
        let p = CodecPolicy {
            allow: vec!["pcma".into(), "G722".into(), "telephone-event/8000".into()],
            deny: vec!["g722".into()],
            prefer: vec!["telephone-event".into()],
        };
        assert!(p.allows("PCMA", 8000));
        assert!(!p.allows("G722", 8000));
        assert!(p.allows("telephone-event", 8000));
        assert!(!p.allows("telephone-event", 48000));
        assert!(!p.allows("opus", 48000));
        assert!(p.rank("telephone-event", 8000) < p.rank("PCMA", 8000));
        assert!(CodecPolicy::default().is_open());
        assert!(CodecPolicy::default().allows("opus", 48000));
    }

    #[test]
    fn a_header_crosses_only_with_both_sides() {
        let open = HeaderPolicy {
            accept: vec!["X-Acme-*".into(), "Geolocation".into()],
            pass: vec!["x-acme-*".into()],
            set: vec![],
        };
        let closed = HeaderPolicy::default();
        let crosses = |from, to, name: &str| {
            HeaderPolicy::crosses(from, to, HeaderName::from_bytes(name.as_bytes()), name)
        };
        assert!(crosses(&open, &open, "x-ACME-id"));
        assert!(!crosses(&open, &open, "X-Acm"));
        assert!(!crosses(&open, &open, "Geolocation"));
        assert!(!crosses(&closed, &open, "X-Acme-Id"));
        assert!(!crosses(&open, &closed, "X-Acme-Id"));
    }

    #[test]
    fn a_pattern_covers_no_identities() {
        let all = HeaderPolicy {
            accept: vec!["P-*".into(), "Diversion".into()],
            pass: vec!["P-*".into(), "Diversion".into()],
            set: vec![],
        };
        let crosses = |name: HeaderName| HeaderPolicy::crosses(&all, &all, name, name.as_str());
        assert!(HeaderPolicy::may_name("P-*") && !HeaderPolicy::may_name("C*"));
        assert!(crosses(HeaderName::PChargingVector) && crosses(HeaderName::Diversion));
        assert!(!crosses(HeaderName::PAssertedIdentity));
    }
}
