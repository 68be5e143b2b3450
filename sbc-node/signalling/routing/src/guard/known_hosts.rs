//! Emergency calls from a banned address at which users have logged in.
//!
//! One phone with an old password can get a whole office banned. So an automatic ban of such an address is
//! *partial*. The kernel does not enforce it, because that would also drop the audio. The guard does, in two steps:
//!
//! 1. Before parsing, a registered flow passes within its own allowance, and all other flows of the address share
//!    one. So a flood is still dropped unread, and cannot crowd out a registered phone.
//! 2. After parsing, [`Guard::request_under_ban`] passes only the requests that an emergency call needs.
//!
//! The ban must go on stopping a guesser of passwords. Credentials pass freely only for a login that has been
//! accepted on the same flow. All others of the address share a small budget, and only in calls.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use hashbrown::HashMap;

use super::rechallenge::{credential_lines, login_of};
use super::stripe::{Sweep, take_token};
use super::{Ban, BanReason, Guard, Reason, Verdict};
use crate::net::Flow;
use crate::sip::{Message, Method};

/// The time for which an address stays known after a login.
const KNOWN_FOR: Duration = Duration::from_secs(86_400);
/// The messages of an address that are parsed, apart from those of its registered flows: 20 a second.
const MESSAGE_COST: Duration = Duration::from_millis(50);
const MESSAGE_BURST: u32 = 100;
/// Unproven credentials are checked at the rate that the default limit of failures allows anyway.
const ATTEMPT_COST: Duration = Duration::from_secs(15);
const ATTEMPT_BURST: u32 = 10;

#[derive(Debug)]
struct KnownHost {
    until: Instant,
    /// The times at which its two token buckets are full again.
    messages_full_at: Instant,
    attempts_full_at: Instant,
}

/// The addresses at which users have logged in, as pike counts them. If the table is full, new ones are not noted.
#[derive(Debug)]
pub(super) struct KnownHosts {
    max: usize,
    hosts: HashMap<IpAddr, KnownHost>,
    sweep: Sweep,
}

impl KnownHosts {
    pub(super) fn new(max: usize) -> KnownHosts {
        KnownHosts { max, hosts: HashMap::new(), sweep: Sweep::default() }
    }

    /// Returns whether the address has become known just now.
    fn add(&mut self, now: Instant, address: IpAddr) -> bool {
        let until = now + KNOWN_FOR;
        if let Some(host) = self.get(now, address) {
            host.until = until;
            return false;
        }
        if self.hosts.len() >= self.max && self.sweep.is_due(now) {
            self.hosts.retain(|_, host| host.until > now);
        }
        if self.hosts.len() >= self.max {
            return false;
        }
        let host = KnownHost { until, messages_full_at: now, attempts_full_at: now };
        self.hosts.insert(address, host);
        true
    }

    fn get(&mut self, now: Instant, address: IpAddr) -> Option<&mut KnownHost> {
        self.hosts.get_mut(&address).filter(|host| host.until > now)
    }
}

impl Guard {
    /// Notes that a user has proved its password from `source`.
    pub fn note_known_host(&self, now: Instant, source: IpAddr) {
        let is_new = self.stripe(source).hosts.add(now, self.counted_addr(source));
        // Another node may have accepted the login, and this one has had the ban first.
        if is_new
            && self.banned.load(Ordering::Relaxed) > 0
            && let Some(ban) = self.find(now, source)
            && self.is_partial(now, &ban)
        {
            self.change(|front| front.bans.note_partial(ban.net));
        }
    }

    /// Whether a ban lets emergency calls pass, and must therefore stay out of the kernel.
    pub fn is_partial(&self, now: Instant, ban: &Ban) -> bool {
        self.is_partial_for(now, ban.reason, ban.net.addr())
    }

    fn is_partial_for(&self, now: Instant, reason: BanReason, source: IpAddr) -> bool {
        reason != BanReason::Manual
            && self.stripe(source).hosts.get(now, self.counted_addr(source)).is_some()
    }

    /// Whether a message may be parsed although its source has an automatic ban.
    pub(super) fn passes_ban(&self, now: Instant, flow: &Flow) -> bool {
        let source = flow.remote.ip();
        let mut stripe = self.stripe(source);
        let stripe = &mut *stripe;
        let Some(host) = stripe.hosts.get(now, self.counted_addr(source)) else { return false };
        if stripe.users.has_allowance(now, flow) {
            return stripe.users.passes(now, flow);
        }
        take_token(&mut host.messages_full_at, now, MESSAGE_COST, MESSAGE_BURST)
    }

    /// The decision on a request from a source with a partial ban; `None` for any other source. `is_emergency`
    /// tells whether the request begins an emergency call, or asks for its dial tone. `is_proxied` says that a server
    /// behind the proxy gets the request, and may check a password even inside a call.
    pub fn request_under_ban(
        &self,
        now: Instant,
        flow: &Flow,
        request: &Message,
        is_proxied: bool,
        is_emergency: impl FnOnce() -> bool,
    ) -> Option<Verdict> {
        if self.banned.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let source = flow.remote.ip();
        let reason = self.front().bans.find(now, source)?.reason;
        // Like `passes_ban`, this asks about the source: the ban may be for a larger network.
        if !self.is_partial_for(now, reason, source) {
            return None;
        }
        let passes = if request.method() == Some(&Method::Register) {
            // A phone whose registration has ended may refuse to dial, and cannot be called back.
            self.is_proven(now, flow, request)
        } else if matches!(request.method(), Some(Method::Ack | Method::Cancel)) {
            true
        } else if is_in_call(request) {
            !is_proxied || self.may_authenticate(now, flow, request)
        } else {
            is_emergency() && self.may_authenticate(now, flow, request)
        };
        let verdict = if passes { Verdict::Pass } else { Verdict::Drop(Reason::Banned(reason)) };
        self.counts.count(&verdict);
        Some(verdict)
    }

    /// Whether a request comes by a registered flow that has sent no wrong password since, and has no other
    /// credentials than those of a login on that flow.
    fn is_proven(&self, now: Instant, flow: &Flow, request: &Message) -> bool {
        if !self.stripe(flow.remote.ip()).users.has_without_failure(now, flow) {
            return false;
        }
        !has_credentials(request)
            || login_of(request).is_some_and(|login| self.is_logged_in(now, flow, login))
    }

    fn may_authenticate(&self, now: Instant, flow: &Flow, request: &Message) -> bool {
        if !has_credentials(request) || self.is_proven(now, flow, request) {
            return true;
        }
        let source = flow.remote.ip();
        let mut stripe = self.stripe(source);
        stripe.hosts.get(now, self.counted_addr(source)).is_some_and(|host| {
            take_token(&mut host.attempts_full_at, now, ATTEMPT_COST, ATTEMPT_BURST)
        })
    }
}

fn has_credentials(request: &Message) -> bool {
    credential_lines(request).next().is_some()
}

/// Whether a request is inside the dialog of a call. The B2BUA checks no password in these.
fn is_in_call(request: &Message) -> bool {
    match request.method() {
        Some(Method::Subscribe | Method::Publish | Method::Message) | None => false,
        Some(_) => request.to_tag().is_some(),
    }
}
