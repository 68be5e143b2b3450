//! Finds the transaction of a request: RFC 3261 §17.2.3, with its rules for RFC 2543 peers, and
//! §8.2.2.2 for merged requests. Responses are matched by the branch that we created (§17.1.3).

use std::borrow::Cow;
use std::fmt;

use std::hash::Hasher as _;

use siphasher::sip128::{Hash128, Hasher128 as _, SipHasher13};

use crate::sip::{HeaderError, HeaderName, List, Message, Method};

/// A 128-bit keyed SipHash of the fields that a match compares. Peers choose those fields, so the
/// key is random: nobody can make two transactions collide.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Fingerprint(u64, u64);

/// The hash key of one shard.
#[derive(Clone, Copy)]
pub(super) struct Matcher {
    key: (u64, u64),
}

impl fmt::Debug for Matcher {
    /// The key is a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Matcher")
    }
}

impl Matcher {
    pub(super) fn new(key: (u64, u64)) -> Self {
        Matcher { key }
    }

    /// The fingerprint of a request's server transaction. ACK and CANCEL yield that of their INVITE
    /// (RFC 3261 §9.2 and §17.2.3).
    pub(super) fn server(&self, request: &Message) -> Result<Fingerprint, HeaderError> {
        let via = request.via()?;
        let method = match request.method() {
            None | Some(Method::Ack | Method::Cancel) => &Method::Invite,
            Some(method) => method,
        };
        let branch = request.branch();
        if crate::sip::has_cookie(branch) {
            let host = match via.host.bytes().any(|b| b.is_ascii_uppercase()) {
                true => Cow::Owned(via.host.to_ascii_lowercase()),
                false => Cow::Borrowed(via.host),
            };
            return Ok(self.fingerprint(
                1,
                &[branch, &host, method.as_str()],
                via.port.unwrap_or(0).into(),
            ));
        }
        // RFC 2543: the To tag is left out, because the ACK has the one of the response. Two
        // requests that differ only in the To tag do not occur.
        let line = request.header(HeaderName::Via).unwrap_or("");
        let top = List::new(line).next().unwrap_or("");
        let cseq = request.cseq()?.number;
        let uri = request.request_uri_str();
        Ok(self.fingerprint(
            2,
            &[uri, request.from_tag(), request.call_id()?, top, method.as_str()],
            cseq,
        ))
    }

    /// The fingerprint that merged requests share (RFC 3261 §8.2.2.2); `None` for a request within
    /// a dialog.
    ///
    /// It includes the Request-URI, unlike in the RFC, which assumes a user agent with one address.
    /// Behind us there are many: a proxy that forks to two of them sends requests that differ only
    /// in the Request-URI.
    pub(super) fn merged(&self, request: &Message) -> Option<Fingerprint> {
        if request.to_tag().is_some() {
            return None;
        }
        let call_id = request.call_id().ok()?;
        let cseq = request.cseq().ok()?;
        let parts = [request.request_uri_str(), request.from_tag(), call_id, cseq.method];
        Some(self.fingerprint(3, &parts, cseq.number))
    }

    /// `rule` numbers the matching rule, and each part ends with a byte that UTF-8 does not have. So
    /// different arguments never give the same input of the hash.
    fn fingerprint(&self, rule: u8, parts: &[&str], number: u32) -> Fingerprint {
        let mut hasher = SipHasher13::new_with_keys(self.key.0, self.key.1);
        hasher.write_u64(u64::from(rule) << 32 | u64::from(number));
        for part in parts {
            hasher.write(part.as_bytes());
            hasher.write_u8(0xff);
        }
        let Hash128 { h1, h2 } = hasher.finish128();
        Fingerprint(h1, h2)
    }
}
