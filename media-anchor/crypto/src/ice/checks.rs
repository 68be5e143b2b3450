//! The connectivity checks that a full ICE agent sends (RFC 8445 §7.2), and consent (RFC 7675).
//! Part of [`Agent`](super::Agent), which answers the peer's checks.
//!
//! There is one local candidate, so a pair is the same as a remote address. Each call of
//! [`Checks::poll`] sends one check at most, and only a few addresses that have not answered are
//! tried at a time: nobody can use an SDP to flood others.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hmac::{Hmac, KeyInit, Mac};
use sha1::Sha1;

use super::sdp::Credentials;
use crate::stun::{self, Message, TransactionId, Writer};

/// Number of the peer's addresses that a full agent checks.
pub const CANDIDATES_MAX: usize = 16;
/// Time to the first retransmission (RFC 8445 §14.3). It doubles with each further one.
const RETRANSMIT: Duration = Duration::from_millis(500);
/// Number of doublings of [`RETRANSMIT`].
const DOUBLINGS_MAX: u32 = 5;
/// Maximum number of unanswered checks to one address, which take about 80 s. The peer's next check
/// allows another.
const TRIES_MAX: u32 = 10;
/// After this many unanswered checks to an address, checks to the next address may begin.
const TRIES_FIRST: u32 = 3;
/// Number of addresses that get their first checks at a time.
const ADDRESSES_MAX: usize = 4;
/// Media stops when consent is this old (RFC 7675 §5.1).
const CONSENT_MAX: Duration = Duration::from_secs(30);
/// The PRIORITY that a candidate learnt from a check would have (RFC 8445 §7.1.1).
const PRIORITY: u32 = (110 << 24) + (65_535 << 8) + 255;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Unanswered,
    /// A check was answered, so media may be sent there.
    Valid,
    /// Both agents use the address.
    Nominated,
}

/// A candidate pair: our port and an address of the peer.
#[derive(Clone, Debug)]
struct Pair {
    address: SocketAddr,
    state: State,
    /// The controlling agent nominates the address with its next check.
    chosen: bool,
    /// The check that waits for an answer. Retransmissions have the same id.
    transaction: Option<TransactionId>,
    /// Checks since the last answer.
    tries: u32,
    sent: Option<Instant>,
    /// Time of the next check; `None` for at once.
    due: Option<Instant>,
}

impl Pair {
    fn new(address: SocketAddr) -> Pair {
        Pair {
            address,
            state: State::Unanswered,
            chosen: false,
            transaction: None,
            tries: 0,
            sent: None,
            due: None,
        }
    }

    /// Begins another series of checks.
    fn renew(&mut self) {
        (self.transaction, self.tries, self.due) = (None, 0, None);
    }

    /// Whether the next check only refreshes consent and NAT bindings.
    fn is_settled(&self) -> bool {
        match self.state {
            State::Unanswered => false,
            State::Valid => !self.chosen,
            State::Nominated => true,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Checks {
    /// We are the controlling agent, which nominates.
    controls: bool,
    /// Decides a conflict of roles (§7.3.1.1).
    tie_breaker: u64,
    /// Makes transaction ids unique.
    count: u64,
    theirs: Option<Credentials>,
    pairs: Vec<Pair>,
    /// The time of the last answer from the media destination.
    consented: Option<Instant>,
}

/// Pseudo-random bytes that only the owner of the password can predict.
fn derive(ours: &Credentials, count: u64, address: Option<SocketAddr>) -> [u8; 20] {
    let mut mac = <Hmac<Sha1> as KeyInit>::new_from_slice(ours.password.as_bytes())
        .expect("HMAC takes keys of any length");
    mac.update(format!("{count} {address:?}").as_bytes());
    mac.finalize().into_bytes().into()
}

fn tie_breaker(ours: &Credentials, count: u64) -> u64 {
    derive(ours, count, None).first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

impl Checks {
    pub(super) fn new(ours: &Credentials, controls: bool) -> Checks {
        Checks {
            controls,
            tie_breaker: tie_breaker(ours, 0),
            count: 0,
            theirs: None,
            pairs: Vec::new(),
            consented: None,
        }
    }

    /// Schedules checks of the addresses in an SDP. Changes nothing if the credentials are the same
    /// and an address has already answered.
    pub(super) fn peer(
        &mut self,
        theirs: &Credentials,
        addresses: impl Iterator<Item = SocketAddr>,
    ) {
        if self.theirs.as_ref() != Some(theirs) {
            self.theirs = Some(theirs.clone());
            self.pairs.clear();
        }
        if self.valid().is_some() {
            return;
        }
        self.pairs.iter_mut().for_each(Pair::renew);
        for address in addresses {
            self.add(address);
        }
    }

    /// Forgets the peer; another SDP follows.
    pub(super) fn restart(&mut self) {
        self.theirs = None;
        self.pairs.clear();
    }

    /// Goes on with the address that another node had found.
    pub(super) fn resume(&mut self, address: SocketAddr) {
        let state = State::Nominated;
        self.pairs = vec![Pair { state, chosen: true, ..Pair::new(address) }];
    }

    /// The best address that has answered.
    pub(super) fn valid(&self) -> Option<SocketAddr> {
        self.pairs.iter().find(|p| p.state != State::Unanswered).map(|p| p.address)
    }

    fn add(&mut self, address: SocketAddr) -> Option<&mut Pair> {
        if let Some(known) = self.pairs.iter().position(|p| p.address == address) {
            return self.pairs.get_mut(known);
        }
        if self.pairs.len() >= CANDIDATES_MAX {
            let idle = |p: &Pair| p.state == State::Unanswered && p.tries >= TRIES_FIRST;
            let idle = self.pairs.iter().position(idle)?;
            self.pairs.remove(idle);
        }
        self.pairs.push(Pair::new(address));
        self.pairs.last_mut()
    }

    /// Resolves a role conflict (§7.3.1.1). Returns true if the request claims our role and we keep
    /// it. If the peer wins the tie-break, we switch roles.
    pub(super) fn conflicts(&mut self, request: &Message<'_>) -> bool {
        let same = if self.controls { stun::ICE_CONTROLLING } else { stun::ICE_CONTROLLED };
        let Some(theirs) = request.get(same).and_then(|value| value.try_into().ok()) else {
            return false;
        };
        let we_control = self.tie_breaker >= u64::from_be_bytes(theirs);
        if we_control != self.controls {
            self.change_role();
            return false;
        }
        true
    }

    fn change_role(&mut self) {
        self.controls = !self.controls;
        for pair in &mut self.pairs {
            pair.chosen = false;
            pair.renew();
        }
    }

    /// An authentic request came from `from`. Checks that address soon (§7.3.1.4). Returns whether the
    /// peer has nominated it.
    pub(super) fn requested(&mut self, from: SocketAddr, theirs: &str, nominates: bool) -> bool {
        if self.theirs.as_ref().is_none_or(|known| *known.ufrag != *theirs) {
            return false;
        }
        let nominates = nominates && !self.controls;
        let Some(pair) = self.add(from) else { return false };
        pair.chosen |= nominates;
        if pair.state == State::Unanswered {
            pair.tries = pair.tries.clamp(1, TRIES_MAX - 1);
            pair.due = pair.due.min(pair.sent.map(|at| at + RETRANSMIT));
        }
        pair.state == State::Valid && nominates
    }

    /// Handles the answer to a check. `None` if it is not authentic or not expected, else whether the
    /// address is now nominated.
    pub(super) fn answered(
        &mut self,
        now: Instant,
        from: SocketAddr,
        answer: &Message<'_>,
        ours: &Credentials,
        used: Option<SocketAddr>,
    ) -> Option<bool> {
        let theirs = self.theirs.as_ref()?;
        // An answer from elsewhere proves nothing about the address (§7.2.5.2.1).
        let expected =
            |p: &&mut Pair| p.address == from && p.transaction == Some(answer.transaction);
        let pair = self.pairs.iter_mut().find(expected)?;
        if !answer.is_authentic(&theirs.password) {
            return None;
        }
        if answer.kind == stun::BINDING_ERROR {
            if answer.get(stun::ERROR_CODE).and_then(|code| code.get(2..4)) == Some(&[4, 87]) {
                self.count += 1;
                self.tie_breaker = tie_breaker(ours, self.count);
                self.change_role();
            }
            return Some(false);
        }
        let nominated = pair.chosen && pair.state != State::Nominated;
        if pair.state == State::Unanswered {
            pair.state = State::Valid;
        }
        (pair.transaction, pair.tries) = (None, 0);
        pair.due = Some(now + pause(&answer.transaction));
        if used.is_none_or(|used| used == from) {
            self.consented = Some(now);
        }
        if !nominated && self.controls {
            self.choose(from);
        }
        Some(nominated)
    }

    /// As the controlling agent, nominates the first address that answers. The best ones were tried
    /// first.
    fn choose(&mut self, address: SocketAddr) {
        if self.pairs.iter().any(|p| p.chosen && p.tries < TRIES_FIRST) {
            return;
        }
        for pair in &mut self.pairs {
            pair.chosen = pair.address == address;
            if pair.chosen {
                pair.renew();
            }
        }
    }

    /// Both agents use this address from now on. The others are no longer checked.
    pub(super) fn nominate(&mut self, now: Instant, address: SocketAddr) {
        self.pairs.retain(|p| p.address == address);
        self.pairs.iter_mut().for_each(|p| p.state = State::Nominated);
        self.consented = Some(now);
    }

    /// Whether the peer's consent for the current media destination has expired.
    pub(super) fn is_lost(&mut self, now: Instant) -> bool {
        let since = *self.consented.get_or_insert(now);
        let lost = now.saturating_duration_since(since) >= CONSENT_MAX;
        if lost {
            self.consented = None;
            for pair in &mut self.pairs {
                pair.state = State::Unanswered;
                pair.renew();
            }
        }
        lost
    }

    /// The next check that is due, and its destination.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        ours: &Credentials,
    ) -> Option<(SocketAddr, Vec<u8>)> {
        let theirs = self.theirs.as_ref()?;
        let first = |p: &&Pair| p.state == State::Unanswered && (1..TRIES_FIRST).contains(&p.tries);
        let may_begin = self.pairs.iter().filter(first).count() < ADDRESSES_MAX;
        let is_due = |p: &&mut Pair| {
            let allowed = p.tries < TRIES_MAX && (p.tries > 0 || may_begin);
            p.due.is_none_or(|at| at <= now) && (allowed || p.state != State::Unanswered)
        };
        let pair = self.pairs.iter_mut().filter(is_due).min_by_key(|p| p.due)?;
        if pair.is_settled() {
            pair.transaction = None;
        }
        let transaction = *pair.transaction.get_or_insert_with(|| {
            self.count += 1;
            let random = derive(ours, self.count, Some(pair.address));
            random.first_chunk().copied().unwrap_or_default()
        });
        let wait = RETRANSMIT * (1 << pair.tries.min(DOUBLINGS_MAX));
        let wait = if pair.is_settled() { pause(&transaction) } else { wait };
        pair.tries = pair.tries.saturating_add(1);
        (pair.sent, pair.due) = (Some(now), Some(now + wait));

        let role = if self.controls { stun::ICE_CONTROLLING } else { stun::ICE_CONTROLLED };
        let name = format!("{}:{}", theirs.ufrag, ours.ufrag);
        let mut request = Writer::new(stun::BINDING_REQUEST, transaction)
            .attribute(stun::USERNAME, name.as_bytes())
            .attribute(stun::PRIORITY, &PRIORITY.to_be_bytes())
            .attribute(role, &self.tie_breaker.to_be_bytes());
        if self.controls && pair.chosen {
            request = request.attribute(stun::USE_CANDIDATE, &[]);
        }
        Some((pair.address, request.finish(Some(&theirs.password))))
    }
}

/// Time between checks for consent: 4 to 6 s, at random (RFC 7675 §5.1).
fn pause(random: &TransactionId) -> Duration {
    let byte = random.last().copied().unwrap_or_default();
    Duration::from_millis(4_000 + u64::from(byte) * 2_000 / 255)
}
