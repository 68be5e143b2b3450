//! The outcomes of authentications: failures lead to a ban, and logins make a source known.

use std::hash::{BuildHasher, Hash};
use std::net::IpAddr;
use std::time::Instant;

use super::{BanReason, Guard, Guessed};
use crate::net::Flow;

impl Guard {
    /// Wrong credentials came from `source`.
    pub fn auth_failed(&self, now: Instant, source: IpAddr) {
        let counted = self.counted_addr(source);
        if !self.is_trusted(source) && self.stripe(source).dictionary.auth_failed(now, counted) {
            let by = self.dictionary_author(Guessed::Passwords);
            self.ban_source(now, source, BanReason::Dictionary, &by);
        }
    }

    /// As [`Guard::auth_failed`]. Until its next registration, the flow counts as that of a guesser.
    pub fn wrong_password(&self, now: Instant, flow: &Flow) {
        self.stripe(flow.remote.ip()).users.note_failure(flow);
        self.auth_failed(now, flow.remote.ip());
    }

    /// Good credentials came from `source`.
    pub fn auth_succeeded(&self, source: IpAddr) {
        self.stripe(source).dictionary.auth_succeeded(self.counted_addr(source));
    }

    /// A request for a user that does not exist came from `source`.
    pub fn unknown_user(&self, now: Instant, source: IpAddr, user: &str) {
        let counted = self.counted_addr(source);
        if !self.is_trusted(source)
            && self.stripe(source).dictionary.unknown_user(now, counted, user)
        {
            let by = self.dictionary_author(Guessed::Users);
            self.ban_source(now, source, BanReason::Dictionary, &by);
        }
    }

    /// Records that a user registered over this flow. Until `until` the flow has an
    /// allowance of its own.
    pub fn registered(&self, now: Instant, flow: &Flow, until: Instant) {
        self.stripe(flow.remote.ip()).users.add(now, flow, until);
        self.note_known_host(now, flow.remote.ip());
    }

    /// A registrar has accepted the credentials of `user` over this flow, until `until`.
    pub fn logged_in(&self, now: Instant, flow: &Flow, user: impl Hash, until: Instant) {
        self.stripe(flow.remote.ip()).logins.add(now, self.login(flow, user), until);
    }

    pub fn is_logged_in(&self, now: Instant, flow: &Flow, user: impl Hash) -> bool {
        self.stripe(flow.remote.ip()).logins.has(now, self.login(flow, user))
    }

    fn login(&self, flow: &Flow, user: impl Hash) -> u64 {
        self.hasher.hash_one((flow.remote, flow.transport, user))
    }
}
