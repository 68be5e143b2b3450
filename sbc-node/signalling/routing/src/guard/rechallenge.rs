//! Tells stale nonces from wrong passwords when a server challenges credentials again.
//!
//! Many servers omit `stale=true` (RFC 7616 §3.3), so one response cannot tell the two apart. The next
//! step does: a phone with the right password answers the new challenge at once and is accepted. A
//! challenge is therefore pending at first. It counts as a wrong password if the same request is
//! challenged again, or if it is not accepted within [`RETRY_WITHIN`].

use std::hash::{BuildHasher, Hash};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::{BanReason, Guard, Guessed};
use crate::digest::{Challenge, Credentials};
use crate::sip::{HeaderName, Message, Method};

/// The time that a phone has to get its request accepted. It allows for four retransmissions over UDP.
const RETRY_WITHIN: Duration = Duration::from_secs(8);
/// The pending challenges of one source. Further ones count at once.
const PENDING_MAX: usize = 256;

/// The pending challenges of one source: the hash of each request, and its deadline.
#[derive(Debug, Default)]
pub(super) struct PendingChallenges(Vec<(u64, Instant)>);

impl PendingChallenges {
    /// Notes a challenge, and returns the number of wrong passwords that are certain now.
    pub(super) fn add(&mut self, now: Instant, request: u64) -> u16 {
        let overdue = self.0.extract_if(.., |(_, deadline)| *deadline <= now).count();
        let is_repeated = self.0.iter().any(|(pending, _)| *pending == request);
        let counts = is_repeated || self.0.len() >= PENDING_MAX;
        if !counts {
            self.0.push((request, now + RETRY_WITHIN));
        }
        u16::try_from(overdue + usize::from(counts)).unwrap_or(u16::MAX)
    }

    pub(super) fn accept(&mut self, request: u64) {
        self.0.retain(|(pending, _)| *pending != request);
    }
}

pub(super) fn credential_lines(request: &Message) -> impl Iterator<Item = &str> {
    let names = [HeaderName::Authorization, HeaderName::ProxyAuthorization];
    names.into_iter().flat_map(|name| request.lines(name))
}

/// The name and realm in the only credentials of a request, and the domain in which a server may look it up.
pub fn login_of(request: &Message) -> Option<[&str; 3]> {
    let mut lines = credential_lines(request);
    let (Some(line), None) = (lines.next(), lines.next()) else { return None };
    let is_register = request.method() == Some(&Method::Register);
    let user = if is_register { request.to() } else { request.from() };
    let credentials = Credentials::parse(line).ok()?;
    Some([credentials.username, credentials.realm, user.ok()?.uri().ok()?.host()])
}

/// Whether a challenge offers a nonce that the request has used, which therefore was not stale.
fn is_nonce_current(request: &Message, response: &Message) -> bool {
    let names = [HeaderName::WwwAuthenticate, HeaderName::ProxyAuthenticate];
    let lines = names.into_iter().flat_map(|name| response.lines(name));
    lines.filter_map(|line| Challenge::parse(line).ok()).any(|challenge| {
        credential_lines(request)
            .filter_map(|line| Credentials::parse(line).ok())
            .any(|credentials| credentials.nonce == challenge.nonce)
    })
}

impl Guard {
    /// A server has answered credentials from `source` with 403, or with a challenge that does not call
    /// them stale. `request` is `None` without a transaction. `key` must be equal for a request and its retry.
    pub fn credentials_refused(
        &self,
        now: Instant,
        source: IpAddr,
        request: Option<&Message>,
        response: &Message,
        key: impl Hash,
    ) {
        if response.status() == Some(403)
            || request.is_some_and(|it| is_nonce_current(it, response))
        {
            return self.auth_failed(now, source);
        }
        let counted = self.counted_addr(source);
        let request = self.hasher.hash_one(key);
        if !self.is_trusted(source)
            && self.stripe(source).dictionary.challenged_again(now, counted, request)
        {
            let by = self.dictionary_author(Guessed::Passwords);
            self.ban_source(now, source, BanReason::Dictionary, &by);
        }
    }

    /// A server has answered a call with credentials with 403: the password is wrong, or the number is barred.
    pub fn call_forbidden(&self, now: Instant, source: IpAddr, login: impl Hash) {
        let counted = self.counted_addr(source);
        let login = self.hasher.hash_one(login);
        if !self.is_trusted(source)
            && self.stripe(source).dictionary.call_forbidden(now, counted, login)
        {
            let by = self.dictionary_author(Guessed::Passwords);
            self.ban_source(now, source, BanReason::Dictionary, &by);
        }
    }

    /// A server has passed a call with credentials on, so the 403s to that login's calls were for barred
    /// numbers. Other failures stay: servers pass calls to their own users on without checking credentials.
    pub fn call_accepted(&self, source: IpAddr, login: impl Hash) {
        let counted = self.counted_addr(source);
        let login = self.hasher.hash_one(login);
        self.stripe(source).dictionary.call_accepted(counted, login);
    }

    /// The server has accepted a request with credentials, so its pending challenge was for a stale nonce.
    pub fn retry_accepted(&self, source: IpAddr, key: impl Hash) {
        let counted = self.counted_addr(source);
        let request = self.hasher.hash_one(key);
        self.stripe(source).dictionary.retry_accepted(counted, request);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_challenge_counts_when_it_is_repeated_overdue_or_beyond_the_bound() {
        let t0 = Instant::now();
        let mut pending = PendingChallenges::default();
        assert_eq!([1, 2, 3, 1].map(|request| pending.add(t0, request)), [0, 0, 0, 1]);
        pending.accept(2);
        assert_eq!(pending.add(t0 + RETRY_WITHIN, 4), 2, "1 and 3 were never accepted");
        let counted: u16 = (5..305).map(|request| pending.add(t0 + RETRY_WITHIN, request)).sum();
        assert_eq!((counted, pending.0.len()), (45, PENDING_MAX));
    }
}
