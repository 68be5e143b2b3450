//! Reports the logins and wrong passwords of strangers to the guard.
//!
//! The proxy checks no password itself, so it infers the outcome from the server's final response:
//!
//! | response to a request with credentials | meaning |
//! |---|---|
//! | 2xx, or a callee's 486, 600 or 603 | the password is right |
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
use crate::digest::refused_credentials;
use crate::guard::{Guard, login_of};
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
        let key = (login, purpose_of(self.response));
        let is_call = concerns(self.response, "INVITE");
        match self.response.status().unwrap_or(0) {
            // Only a callee is busy or declines, so the server has let the request pass.
            200..300 | 486 | 600 | 603 if self.credentials.has_any() => {
                guard.retry_accepted(source, key);
                // A PBX that never registers has no other way to clear its 403s for barred numbers.
                if is_call {
                    guard.call_accepted(source, login);
                }
            }
            // A 404 to other requests concerns their target, not their sender.
            404 if concerns(self.response, "REGISTER") => {
                let user = self.response.to().ok().and_then(|to| to.uri().ok()?.user());
                guard.unknown_user(now, source, user.unwrap_or(""));
            }
            403 if is_call && self.refuses_credentials() && !is_logged_in() => {
                guard.call_forbidden(now, source, login);
            }
            _ if self.refuses_credentials() && !is_logged_in() => {
                guard.credentials_refused(now, source, self.request, self.response, key);
            }
            _ => {}
        }
    }

    /// Whether the response refuses credentials that the request had, and does not call them stale.
    fn refuses_credentials(&self) -> bool {
        if self.response.status() == Some(403) {
            return self.credentials.has_any();
        }
        refused_credentials(self.response).is_some_and(|name| self.credentials.has(name))
    }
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
