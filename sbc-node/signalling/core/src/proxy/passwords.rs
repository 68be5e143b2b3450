//! Reports the logins and wrong passwords of strangers to the guard.
//!
//! The proxy checks no password itself, so it infers the outcome from the server's final response:
//!
//! | response to a request with credentials | meaning |
//! |---|---|
//! | 2xx | the password is right |
//! | 403 | the password is wrong |
//! | 401 or 407 with `stale=true` | the nonce was stale |
//! | 401 or 407 with the nonce that the request has used | the password is wrong |
//! | any other 401 or 407 | either of the two; the guard waits for the retry |
//!
//! No refusal counts while the user is registered over the same flow. Its password is known to be right,
//! so a 403 concerns the target of the request.

use std::hash::Hash;
use std::time::Instant;

use super::token::{Credentials, concerns};
use crate::digest::{self, refused_credentials};
use crate::guard::Guard;
use crate::net::Flow;
use crate::sip::{HeaderName, Message};

/// A final response on its way to the sender of an open trunk.
pub(super) struct FinalResponse<'a> {
    pub(super) flow: &'a Flow,
    pub(super) credentials: Credentials,
    /// `None` without a transaction.
    pub(super) request: Option<&'a Message>,
    pub(super) response: &'a Message,
}

impl FinalResponse<'_> {
    /// `registered_until` is the expiry of the bindings, if the response accepts a REGISTER.
    pub(super) fn report(&self, guard: &Guard, now: Instant, registered_until: Option<Instant>) {
        let source = self.flow.remote.ip();
        let login = self.request.and_then(login_of);
        if let Some(until) = registered_until {
            guard.auth_succeeded(source);
            guard.registered(now, self.flow, until);
            if let Some(login) = login {
                guard.logged_in(now, self.flow, login, until);
            }
        }
        let is_logged_in = || login.is_some_and(|login| guard.is_logged_in(now, self.flow, login));
        match self.response.status().unwrap_or(0) {
            200..300 if self.credentials.has_any() => {
                guard.retry_accepted(source, (login, purpose_of(self.response)));
            }
            // A 404 to other requests concerns their target, not their sender.
            404 if concerns(self.response, "REGISTER") => {
                let user = self.response.to().ok().and_then(|to| to.uri().ok()?.user());
                guard.unknown_user(now, source, user.unwrap_or(""));
            }
            403 if self.credentials.has_any() && !is_logged_in() => guard.auth_failed(now, source),
            401 | 407 if self.is_challenged_again() && !is_logged_in() => {
                if self.is_nonce_current() {
                    guard.auth_failed(now, source);
                } else {
                    guard.challenged_again(now, source, (login, purpose_of(self.response)));
                }
            }
            _ => {}
        }
    }

    /// Whether the response challenges credentials that the request had, and does not call them stale.
    fn is_challenged_again(&self) -> bool {
        refused_credentials(self.response).is_some_and(|name| self.credentials.has(name))
    }

    /// Whether the challenge offers a nonce that the request has used, which therefore was not stale.
    fn is_nonce_current(&self) -> bool {
        let Some(request) = self.request else { return false };
        let names = [HeaderName::WwwAuthenticate, HeaderName::ProxyAuthenticate];
        let lines = names.into_iter().flat_map(|name| self.response.lines(name));
        lines.filter_map(|line| digest::Challenge::parse(line).ok()).any(|challenge| {
            credential_lines(request)
                .filter_map(|line| digest::Credentials::parse(line).ok())
                .any(|credentials| credentials.nonce == challenge.nonce)
        })
    }
}

fn credential_lines(request: &Message) -> impl Iterator<Item = &str> {
    let names = [HeaderName::Authorization, HeaderName::ProxyAuthorization];
    names.into_iter().flat_map(|name| request.lines(name))
}

/// The name and realm in the only credentials of a request, and the domain in which a server may look it up.
fn login_of(request: &Message) -> Option<[&str; 3]> {
    let mut lines = credential_lines(request);
    let (Some(line), None) = (lines.next(), lines.next()) else { return None };
    let user = if concerns(request, "REGISTER") { request.to() } else { request.from() };
    let credentials = digest::Credentials::parse(line).ok()?;
    Some([credentials.username, credentials.realm, user.ok()?.uri().ok()?.host()])
}

/// The parts of a response that its request shares with its retry. The method is among them, so that a
/// request which the server accepts without a check cannot excuse a guess by another method.
fn purpose_of(response: &Message) -> impl Hash {
    let method = response.header(HeaderName::CSeq).and_then(|it| it.split_whitespace().nth(1));
    let sender = response.from().ok().map(|from| from.uri_str);
    // A phone subscribes for all its BLF keys at once, with the same nonce.
    let watched = if concerns(response, "SUBSCRIBE") { response.to().ok() } else { None };
    (method, sender, watched.map(|to| to.uri_str))
}
